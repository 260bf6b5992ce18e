# Record table: the keyspace of one store. Policy (eviction rights, tombstones, conflicts) is in `hypercache.store.store`.
#
# - Lookup by key, and counts, digests and removal by slot.
# - A hybrid logical clock for stamps, LRU and LFU data, and memory accounting.
# - Flushes, snapshots and the freeing of large values are incremental; `release` does the background work.
#
#   Table
#     root ------> index (index.pxi) ---> records (record.pxi)
#     reader ----> the active `Snapshot`, if any (snapshot.pxi)
#     flushed ---> detached trees that may still have live records (lazy_flush.pxi)
#     garbage ---> detached trees waiting to be freed
#     lazy_free -> large values waiting to be freed
#     tagged ----> the records of each tag (tag_index.pxi)
#
#   Record.used, LRU:  | 0 | time of last access, in 64 ms ticks: 31 bits         |
#   Record.used, LFU:  | 1 | 0 | minute of last access: 22 bits | counter: 8 bits |
#   Record.used, S3-FIFO: see s3fifo.pxi

cdef enum:
    COUNTED = 0x80000000  # `Record.used` has the LFU or the S3-FIFO layout
    TICK_MASK = 0x7FFFFFFF
    MINUTE_MASK = 0x3FFFFF
    USES_FIRST = 5  # the initial LFU counter. As in Redis, it keeps a new key from being evicted at once
    USES_MAX = 255
    USES_FACTOR = 10
    SLOTS_COUNT = 16384
    BUCKET_SHARE_BYTES = 12  # a record's share of its leaf, at the average load
    RESTORE_STEP_COUNT = 512
    FLUSHED_MAX_COUNT = 4  # flushed trees that may wait for `release`; one more flush frees the oldest at once
    PREFETCH_DISTANCE = 8  # prefetch distance


@cython.final
cdef class Memory:
    """Memory use of all tables of a node, so that the limit can be checked without visiting each table.

    Attributes:
        used: bytes used by records.
        overhead: other bytes that count towards the limit.
        bound: the limit in bytes; 0 for none.
        is_capped: whether the limit is that of a replica, which refuses writes and evicts nothing.
        evicting: the table that was last chosen to evict for the limit, or None.
    """

    cdef public Py_ssize_t used, overhead, bound
    cdef public bint is_capped
    cdef public Table evicting
    # Usage after the last write that left it over the limit, and the usage up to which writes need no eviction.
    cdef int64_t minimum, ahead

    def __cinit__(self):
        self.minimum = MAX_INT64


@cython.final
@cython.no_gc_clear
cdef class Table:
    """Records by key.

    Args:
        origin: the node's id, the lower half of each stamp made here.
        rng: seeds the table's random number generator.
        memory: the node's shared memory counter, or None.
    """

    cdef Node root
    cdef Py_ssize_t bytes_used
    cdef Memory memory
    cdef uint64_t clock, own, rng_state
    cdef int64_t now
    cdef uint32_t tick, minute
    cdef readonly uint32_t changes
    cdef int expiring_from
    # The active snapshot. A borrowed reference: the snapshot owns the table.
    cdef PyObject* reader
    # After an aborted snapshot, records from this cursor on may still have `AFTER_SNAPSHOT` set.
    cdef bint marked
    cdef IndexCursor marks
    # Detached trees: those that may have survivors of a replicated flush, and those waiting to be freed.
    cdef list flushed, garbage
    # Weak references to the snapshots that read a detached tree. Such a tree counts towards `bytes_used`.
    cdef list tree_readers
    # Large removed values, to be freed in steps.
    cdef list lazy_free
    # None until it is needed.
    cdef TagIndex tagged
    # None unless a plug-in has subscribed.
    cdef public ChangedKeys changed_keys
    cdef public tuple feed_keys  # the ChangedKeys of the outbound feeds; None if there are none
    # Clock hand of eviction: the leaf and bucket after the last sample.
    cdef IndexCursor hand
    cdef uint32_t hand_bucket
    cdef public object dirty, received, invalidated, owned
    # Sends the keys in `dirty` to replicas (`peers/change_sender.pxi`), or None.
    cdef public ChangeSender change_sender
    # What its output waits for (`peers/commits.pxi`); None if the store has no replicas. With `awaits_commit` that includes the
    # commit of its writes, the last of which has `write_position`. Otherwise it is only the lease.
    cdef public Commits commits
    cdef public bint awaits_commit
    cdef uint64_t write_position
    cdef object deleted
    # Cached from the tombstones: calling Python for their count took 10% of an insert.
    cdef dict deleted_by_slot
    cdef list removals
    # Whether a removed key with a deadline, or any removed key, leaves no tombstone (`Store.is_full_cache`).
    cdef public bint forgets_volatile, forgets_any
    # The store's `MissingKeys` and its byte for each slot; None until a missing key is watched.
    cdef object missing
    cdef bytearray missing_slots
    # The store's `FillLeases` and its byte for each slot; None while there is no lease.
    cdef object leases
    cdef bytearray leased_slots
    cdef public bint alone, direct, guarded, logged, readable, notifies, backed, importing, counts_uses
    # Whether removing a field of a hash with field TTLs must keep the order of the others, which `LargeExpiringHash` does not.
    # A Raft store requires it: the order determines the digests in its log, which must be equal in all releases.
    cdef public bint keeps_field_order
    cdef public int source_needs, event_classes
    cdef public object origin
    cdef public int64_t refresh_window_ms, ttl_ms
    # While evictions have keyspace events: each removed key, and whether it had expired. Otherwise None.
    cdef list victims
    cdef public dict pinned
    # Number of open snapshots. While there are any, objects must not be changed in place.
    cdef public int copies
    cdef public int64_t hits, misses, expired, evicted
    cdef public int policy, samples
    # Evictions until `Keyspace` compares the stores again; positive only for the store that it chose.
    cdef public int64_t evictions_left
    # The store's memory limit, and its use in addition to the records when that was last measured.
    cdef public Py_ssize_t limit, overhead
    cdef S3Fifo s3fifo
    cdef RunningDigest* digests  # by slot (digests.pxi); NULL until they are needed

    def __cinit__(self, origin, rng, Memory memory=None):
        self.root.due = NEVER
        self.own = origin
        self.rng_state = <uint64_t>rng.getrandbits(64) | 1
        self.memory = memory
        self.flushed = []
        self.garbage = []
        self.tree_readers = []
        self.lazy_free = []
        self.samples = 5

    def __dealloc__(self):
        cdef Py_ssize_t used = 0
        s3fifo_clear(self)
        free(self.digests)
        free_subtree(&self.root, 0, -1, &used, NO_MINIMUM, None)
        if self.memory is not None:
            self.memory.used -= self.bytes_used

    @property
    def tombstones(self):
        return self.deleted

    @tombstones.setter
    def tombstones(self, tombstones):
        self.deleted, self.deleted_by_slot, self.removals = tombstones, tombstones.by_slot, tombstones.removals

    def report_writes(self, missing):
        """Call ``missing.discard`` with each key that is written in one of ``missing.slots``."""
        self.missing, self.missing_slots = missing, missing.slots

    def track_leases(self, leases):
        """Call ``leases.discard`` with each key that is set or gets a new deadline in one of ``leases.slots``. None stops that."""
        self.leases, self.leased_slots = leases, None if leases is None else leases.slots

    # Time and stamps

    def advance(self, int64_t now_ms):
        """Set the current time. The stamp clock follows it but never goes back."""
        self.now = now_ms
        self.tick = <uint32_t>(now_ms >> 6 & TICK_MASK)
        self.minute = <uint32_t>(now_ms // 60000 & MINUTE_MASK)
        if <uint64_t>now_ms << 16 > self.clock and now_ms > 0:
            self.clock = <uint64_t>now_ms << 16

    @property
    def now_ms(self):
        return self.now

    @now_ms.setter
    def now_ms(self, int64_t now_ms):
        self.now = now_ms

    @property
    def stamp(self):
        """The highest stamp made or observed here."""
        return stamp_from(self.clock, self.own)

    def observe(self, stamp):
        """Make every later stamp exceed this one."""
        cdef uint64_t clock = stamp >> 64
        if clock > self.clock:
            self.clock = clock

    def rewind_clock(self, stamp):
        """Reset the clock to this stamp, even if higher ones were made."""
        self.clock = stamp >> 64

    def next_stamp(self):
        """Return a new stamp."""
        self.clock += 1
        return stamp_from(self.clock, self.own)

    # Statistics

    @property
    def count(self):
        return self.root.count

    @property
    def volatile(self):
        """Number of records with a deadline."""
        return self.root.expiring

    @property
    def soonest(self):
        """Lower bound of all deadlines."""
        return self.root.due

    @property
    def used_bytes(self):
        return self.bytes_used

    @property
    def settles(self):
        """Whether survivors of a flush still have to be restored."""
        return bool(self.flushed)

    # Single records

    def get(self, bytes key not None):
        """Return a key's value, or None if it is absent."""
        cdef Record* record = self.find(key)
        return None if record == NULL else value_of(record)

    def record(self, bytes key not None):
        """Return (value, deadline, stamp), or None if the key is absent."""
        cdef Record* record = self.find(key)
        if record == NULL:
            return None
        return tagged_value_of(record), deadline_of(record), stamp_from(record.clock, origin_of(record, self.own))

    def packed_record(self, bytes key not None):
        """Like `record`, but a value that the table keeps packed is not decoded: it is returned as `Encoded`."""
        cdef Record* record = self.find(key)
        if record == NULL or record.value_size == OBJECT or not record.value_size & PACKED or tags_of(record).size:
            return self.record(key)
        value = Encoded(PyBytes_FromStringAndSize(value_ptr(record), value_size(record)))
        return value, deadline_of(record), stamp_from(record.clock, origin_of(record, self.own))

    def tags(self, bytes key not None):
        """Return a record's tag list; empty if the key is absent."""
        cdef Record* record = self.find(key)
        cdef Argument tags
        if record == NULL:
            return b""
        tags = tags_of(record)
        return bytes_of(&tags)

    def swap_tag_entries(self, bytes first not None, bytes second not None):
        """Swap the entries of two keys in the tag index, if they have the same tags."""
        tags = self.tags(first)
        if tags and tags == self.tags(second):
            self.tagged.swap(self.find(first), self.find(second))

    @property
    def tag_index(self):
        return tag_index_of(self)

    def stamp_of(self, bytes key not None):
        """Return a record's stamp, or 0 if the key is absent."""
        cdef Record* record = self.find(key)
        return 0 if record == NULL else stamp_from(record.clock, origin_of(record, self.own))

    def deadline(self, bytes key not None):
        """Return a record's deadline (0 for none), or None if the key is absent."""
        cdef Record* record = self.find(key)
        return None if record == NULL else deadline_of(record)

    def size_of(self, bytes key not None):
        """Return a record's memory use in bytes, or 0 if the key is absent."""
        cdef Record* record = self.find(key)
        return 0 if record == NULL else record_memory(record) + BUCKET_SHARE_BYTES

    def put(self, bytes key not None, value not None, int64_t deadline, stamp, bint modifies=False):
        """Set a record; return whether the key is new.

        A `Tagged` value sets the tags. Any other value removes them, unless the write ``modifies`` the previous value.
        """
        cdef const char* at
        cdef Argument tag_list
        cdef Argument* tags = NULL
        cdef size_t size = PyBytes_GET_SIZE(key)
        cdef uint64_t clock = stamp >> 64
        cdef uint64_t origin = stamp & 0xFFFFFFFFFFFFFFFF
        cdef uint32_t slot
        cdef ObjectRef held
        cdef char[COMPACT_BUFFER_BYTES] room
        cdef Argument packed
        cdef uint64_t hashed
        cdef int new
        at = PyBytes_AS_STRING(key)
        slot, hashed = slot_of(at, size), hash_of(at, size)
        if type(value) is not bytes and type(value) is Tagged:
            value, given = value.value, value.tags
            view_bytes(given, &tag_list)
            if count_tags(tag_list) < 0:
                raise ValueError("the tag list is damaged")
            tags = &tag_list
        if type(value) is bytes and PyBytes_GET_SIZE(value) <= INLINE_MAX_BYTES:
            return self.write(
                at, size, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value), 0,
                deadline, clock, origin, slot, hashed, tags, modifies
            ) == 1
        if type(value) is not bytes and pack(value, room, &packed):
            return self.write(at, size, packed.ptr, packed.size, PACKED, deadline, clock, origin, slot, hashed, tags, modifies) == 1
        if type(value) is LargeExpiringHash and (self.keeps_field_order or is_small_again(len(value), collection_memory(value))):
            value = EXPIRING_HASH.copy(value)
        text = None if type(value) is bytes or is_compiled_object(value) else compacted(value)
        if text is not None:
            return self.write(
                at, size, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text), PACKED,
                deadline, clock, origin, slot, hashed, tags, modifies
            ) == 1
        if type(value) is bytes:
            held.weight = allocation_size(PyBytes_GET_SIZE(value) + BYTES_HEAD)
        else:
            value = to_large_expiring(value) if type(value) is ExpiringHash and not self.keeps_field_order else to_large(value)
            held.weight = collection_memory(value)
        held.value = <PyObject*>value
        new = self.write(
            at, size, <const char*>&held, sizeof(ObjectRef), OBJECT, deadline, clock, origin, slot, hashed, tags, modifies
        )
        Py_INCREF(value)
        return new == 1

    def patch(self, bytes key not None, Py_ssize_t at, bytes piece not None):
        """Overwrite part of a large string in place, padding with zeros if needed. Return the new length.

        The caller must then call `put`. Return -1 and change nothing if the string is stored inline or is shared.
        """
        cdef Record* record = self.find(key)
        cdef ObjectRef stored
        cdef PyObject* text
        cdef Py_ssize_t size
        if record == NULL or record.value_size != OBJECT:
            return -1
        if self.reader != NULL:
            # This gives the snapshot its own reference, if it still needs the string.
            self.retime(key, deadline_of(record), self.stamp_of(key))
            record = self.find(key)
        stored = object_ref_of(record)
        if type(<object>stored.value) is not bytes or Py_REFCNT(stored.value) != 1:
            return -1
        size = PyBytes_GET_SIZE(<object>stored.value)
        text = hc_resize(stored.value, max(size, at + PyBytes_GET_SIZE(piece)))
        if text == NULL:
            raise MemoryError
        stored.value = text
        memcpy(value_ptr(record), &stored, sizeof(ObjectRef))
        if at > size:
            memset(PyBytes_AS_STRING(<object>stored.value) + size, 0, at - size)
        memcpy(PyBytes_AS_STRING(<object>stored.value) + at, PyBytes_AS_STRING(piece), PyBytes_GET_SIZE(piece))
        return PyBytes_GET_SIZE(<object>stored.value)

    def retime(self, bytes key not None, int64_t deadline, stamp):
        """Set the deadline and stamp of an existing record."""
        cdef const char* ptr = PyBytes_AS_STRING(key)
        cdef size_t size = PyBytes_GET_SIZE(key)
        self.change_deadline(ptr, size, slot_of(ptr, size), hash_of(ptr, size), deadline, stamp >> 64, stamp & 0xFFFFFFFFFFFFFFFF)

    def delete(self, bytes key not None):
        """Remove a record. Return whether it existed."""
        cdef const char* ptr = PyBytes_AS_STRING(key)
        cdef size_t size = PyBytes_GET_SIZE(key)
        return self.remove(ptr, size, slot_of(ptr, size), hash_of(ptr, size))

    # Access tracking

    def use(self, bytes key not None):
        """Record an access to a key."""
        cdef Record* record = self.find(key)
        if record != NULL:
            self.count_use(record)

    def idle_ticks(self, bytes key not None):
        """Return the time since a key's last access, in units of 64 ms."""
        cdef Record* record = self.find(key)
        return 0 if record == NULL else self.idle(record)

    def frequency(self, bytes key not None):
        """Return a key's logarithmic LFU counter, 0 to 255. It decays by one per idle minute."""
        cdef Record* record = self.find(key)
        return 0 if record == NULL else self.uses(record)

    def address_of(self, bytes key not None):
        """Return the address of a record, or 0 if the key is absent."""
        return <size_t>self.find(key)

    def set_use(self, bytes key not None, uint32_t idle_ticks, uint32_t frequency):
        """Set a record's idle time or, under LFU, its counter."""
        cdef Record* record = self.find(key)
        if record != NULL:
            record.used = COUNTED | self.minute << 8 | frequency if self.counts_uses else self.tick - idle_ticks & TICK_MASK

    def await_reader(self, bytes key not None):
        """Do not count the first access to a new record as a hit."""
        cdef Record* record = self.find(key) if self.policy == S3FIFO else NULL
        if record != NULL and s3fifo_state(record) & (IN_SMALL | HITS_MASK) == IN_SMALL:
            record.used |= AWAITS_READER

    def victim(self, slots):
        """Return the key that `s3fifo` evicts next from the flagged slots (None: all), or None if they have no records.

        The caller deletes the key. If it does not, the key stays in the main part.
        """
        cdef Victim found
        if take_from_queue(self, slots, &found) or turn_hand(self, slots, &found, 1):
            return key_of(record_in(found.entry))
        return None

    def evict_among(self, slots, int count, Py_ssize_t size, list victims):
        """Evict from the flagged slots until `count` keys or `size` bytes are gone. Return the number of keys.

        Unless it is None, `victims` gets each key, and whether it had expired.
        """
        cdef Py_ssize_t before = self.bytes_used
        cdef int evicted = 0, some = 1
        self.victims = victims
        try:
            while some and evicted < count and before - self.bytes_used < size:
                some = evict(self, slots, count - evicted)
                evicted += some
        finally:
            self.victims = None
        return evicted

    # Slots

    def slots(self, bint sure=True):
        """Return one byte per slot: 1 if it has records. Unless `sure`, also 1 if it may have survivors of a flush."""
        cdef bytearray flags = bytearray(SLOT_MASK + 1)
        cdef DetachedTree tree
        if sure:
            restore_all(self)
        mark_slots(&self.root, flags, None)
        for tree in self.flushed:
            mark_slots(&tree.root, flags, tree.restored)
        return flags

    def count_in(self, uint32_t slot):
        """Return the number of records in a slot."""
        cdef Node* node = self.slot_node(slot)
        return 0 if node == NULL else node.count

    def volatile_in(self, uint32_t slot):
        """Return how many records of a slot have a deadline."""
        cdef Node* node = self.slot_node(slot)
        return 0 if node == NULL else node.expiring

    def decode(self, value not None):
        """Return an `Encoded` value in a form that `put` accepts. Raises MalformedMessageError if it is damaged."""
        cdef const uint8_t* data = <const uint8_t*>PyBytes_AsString(value)
        collection = decode_large(data, PyBytes_GET_SIZE(value))
        return decoded(value) if collection is None else collection

    def count_among(self, owned):
        """Return the number of records in the slots flagged in `owned`."""
        cdef bytes flags = bytes(owned)
        cdef Node* group
        cdef Py_ssize_t slot
        cdef int64_t count = 0
        if self.root.count:
            for slot in range(min(PyBytes_GET_SIZE(flags), SLOTS_COUNT)):
                group = child_at(&self.root, slot >> 7)
                if group.count and PyBytes_AS_STRING(flags)[slot]:
                    count += child_at(group, slot & 127).count
        return count

    def version(self, uint32_t slot):
        """Return a number that changes whenever the slot changes."""
        cdef Node* node = self.slot_node(slot)
        return 0 if node == NULL else node.version

    def keys(self, uint32_t slot, int64_t now_ms=0):
        """Return the keys of a slot. With `now_ms`, omit those expired by then."""
        cdef uint32_t pos
        cdef RecordArray found = RecordArray()
        cdef int64_t deadline
        cdef list keys = []
        found.gather(self.slot_node(slot))
        for pos in range(found.count):
            deadline = deadline_of(found.ptr[pos]) if now_ms else 0
            if not deadline or deadline > now_ms:
                keys.append(key_of(found.ptr[pos]))
        return keys

    def scan(self, uint32_t slot, int64_t wanted, int64_t now_ms, bytes pattern not None):
        """List the keys of whole slots until enough keys have been examined.

        Args:
            slot: the first slot.
            wanted: number of keys to examine.
            now_ms: omit keys expired by this time; 0 to omit none.
            pattern: a glob (`hypercache.resp.glob`) of at most `PATTERN_MAX_BYTES`.

        Returns:
            The next slot (0 at the end) and the matching keys.
        """
        cdef IndexCursor position
        cdef Node* leaf
        cdef Argument glob, key
        cdef Record* record
        cdef uint64_t* entries
        cdef uint32_t index, next = slot
        cdef int64_t seen = 0, deadline
        cdef list found = []
        cdef bint matches_all = pattern == b"*"
        glob.ptr, glob.size = PyBytes_AS_STRING(pattern), PyBytes_GET_SIZE(pattern)
        restore_all(self)
        position.digits[0], position.digits[1], position.length = slot >> 7, slot & 127, SLOT_DEPTH
        while True:
            leaf = seek(&self.root, 0, &position, position.length, False)
            if leaf != NULL:
                next = position.digits[0] << 7 | position.digits[1]
            if seen >= wanted and (leaf == NULL or next != slot):
                return (slot + 1) % SLOTS_COUNT, found
            if leaf == NULL:
                return 0, found
            slot = next
            entries = <uint64_t*>leaf.ptr
            for index in range(leaf.size):
                if not entries[index]:
                    continue
                record = record_in(entries[index])
                deadline = deadline_of(record) if now_ms else 0
                if deadline and deadline <= now_ms:
                    continue
                seen += 1
                key.ptr, key.size = key_ptr(record), key_size(record)
                if matches_all or is_match(&glob, &key):
                    found.append(key_of(record))
            if not advance_cursor(&position):
                return (slot + 1) % SLOTS_COUNT if seen >= wanted else 0, found

    def stamps(self, uint32_t slot):
        """Return (xxh64 of the key, stamp) for each record of a slot."""
        cdef uint32_t pos
        cdef RecordArray found = RecordArray()
        cdef Record* record
        cdef list summary = []
        found.gather(self.slot_node(slot))
        for pos in range(found.count):
            record = found.ptr[pos]
            summary.append(
                (hc_xxh64(<const uint8_t*>key_ptr(record), key_size(record)), stamp_from(record.clock, origin_of(record, self.own)))
            )
        return summary

    def digest(self, uint32_t slot, int64_t now_ms):
        """Return the sum of xxh64(stamp + key) over a slot's records, and the start and end of the time in which it is valid.

        Records expired at ``now_ms`` are omitted; 0 omits none.
        """
        cdef uint32_t pos
        cdef RecordArray found = RecordArray()
        cdef Record* record
        cdef uint64_t total = 0
        cdef int64_t since = 0, until = NEVER, deadline
        found.gather(self.slot_node(slot))
        for pos in range(found.count):
            record = found.ptr[pos]
            deadline = deadline_of(record) if now_ms else 0
            if deadline and deadline <= now_ms:
                since = max(since, deadline)
                continue
            if deadline:
                until = min(until, deadline)
            total += record_digest(record, self.own)
        return total, since, until

    # Sampling

    def sample(self, int count, bint expiring=False, owned=None):
        """Return up to `count` random keys, each about equally likely.

        The keys are neighbors in the index, which hashing has already randomized.

        Args:
            count: number of keys.
            expiring: sample only keys with a deadline.
            owned: 1 for each slot to sample from; None for all slots.
        """
        cdef Record* found[256]
        cdef int number = sample_records(self, found, min(count, 256), expiring, owned)
        return [key_of(found[pos]) for pos in range(number)]

    # Expiry

    def expire(self, int limit, bint named, owned=None, int64_t others_ms=0):
        """Remove expired records, slot by slot, continuing from the previous call.

        Args:
            limit: stop after removing this many records, or after examining 10 times as many.
            named: whether to return the removed keys.
            owned: 1 for each slot in which all expired records are removed; None for all slots.
            others_ms: the latest deadline of the records to remove from the other slots.

        Returns:
            The number examined, the number removed and, if `named`, (key, stamp) of each removed record. If none was examined, none
            has expired.
        """
        cdef Expiry work = Expiry(self, limit, named, owned, others_ms)
        cdef Py_ssize_t used = 0
        cdef int which, step
        restore_all(self)
        if self.root.ptr == NULL or self.root.due > self.now:
            return 0, 0, work.removed_keys
        for step in range(128):
            which = (self.expiring_from + step) & 127
            if child_at(&self.root, which).due <= self.now:
                work.expire_below(child_at(&self.root, which), 1, which << 7, &used)
                if work.left <= 0:
                    break
        self.expiring_from = which
        self.root.count -= work.removed
        self.root.expiring -= work.removed
        self.root.due = earliest_deadline(&self.root, 0)
        if not self.root.count:
            used -= allocation_size(128 * sizeof(Node))
            hc_free(self.root.ptr)
            self.root.ptr = NULL
        self.account(used)
        return work.seen, work.removed, work.removed_keys

    def due(self, int limit, owned=None):
        """Return expired keys of the ``owned`` slots without removing them."""
        cdef RecordArray found
        cdef list keys = []
        cdef Node* group
        cdef Node* node
        cdef int which, slot
        cdef uint32_t pos
        cdef int64_t deadline, soonest
        restore_all(self)
        if self.root.ptr == NULL or self.root.due > self.now:
            return keys
        for which in range(128):
            group = child_at(&self.root, which)
            if group.due > self.now:
                continue
            for slot in range(128):
                node = child_at(group, slot)
                if node.due > self.now or (owned is not None and not owned[which << 7 | slot]):
                    continue
                found = RecordArray()
                found.gather(node)
                soonest = NEVER
                for pos in range(found.count):
                    deadline = deadline_of(found.ptr[pos])
                    if deadline:
                        soonest = min(soonest, deadline)
                        if deadline <= self.now:
                            keys.append(key_of(found.ptr[pos]))
                            if len(keys) >= limit:
                                return keys
                if node.size != FORK:
                    node.due = soonest
            group.due = earliest_deadline(group, 1)
        self.root.due = earliest_deadline(&self.root, 0)
        return keys

    # The whole table

    def freeze(self):
        """Return a snapshot of the records."""
        while self.marked:
            clear_snapshot_flags(self)
        if self.reader != NULL:
            # Only one copy-on-write snapshot can be active. A second one is rare, so copy it eagerly.
            rows = [(key, *self.record(key)) for slot in range(SLOT_MASK + 1) for key in self.keys(slot)]
            return EagerSnapshot([(key, type_of(value).copy(value), deadline, stamp) for key, value, deadline, stamp in rows])
        return Snapshot(self)

    def empty(self):
        """Remove all records; `release` frees them."""
        note_all_changed(self)
        if self.root.count or self.reader != NULL:
            self.flushed.append(self.detach())
        s3fifo_clear(self)
        flushed, self.flushed = self.flushed, []
        self.marked = False
        for tree in flushed:
            self.garbage.append(tree)
            self.limit_garbage()

    def sift(self, floor):
        """Remove all records stamped at or below ``floor``. Newer records are restored lazily, slot by slot."""
        cdef DetachedTree tree
        cdef uint64_t clock = floor >> 64
        cdef uint64_t origin = floor & 0xFFFFFFFFFFFFFFFF
        note_all_changed(self, True)
        for tree in self.flushed:
            if clock > tree.floor_clock or (clock == tree.floor_clock and origin > tree.floor_origin):
                tree.floor_clock, tree.floor_origin = clock, origin
        if self.root.count:
            self.marked = False
            tree = self.detach()
            tree.floor_clock, tree.floor_origin = clock, origin
            tree.restored = bytearray(SLOTS_COUNT)
            self.flushed.append(tree)
            if len(self.flushed) > FLUSHED_MAX_COUNT:
                restore_some(self, 1 << 30)
                self.limit_garbage()

    def adopt(self, Table other not None):
        """Replace this table's records with those of another table. Open snapshots of both stay valid."""
        cdef int which, slot
        cdef Node* group
        restore_all(other)
        self.empty()
        self.root = other.root
        discard_tag_index(self)
        self.tagged, other.tagged = other.tagged, None
        other.root = Node(NULL, NEVER, 0, 0, 0, 0)
        self.s3fifo, other.s3fifo = other.s3fifo, self.s3fifo
        self.garbage += other.garbage
        other.garbage = []
        self.account(other.bytes_used)
        other.account(-other.bytes_used)
        self.marked, self.marks = other.marked, other.marks
        other.marked = False
        self.reader, other.reader = other.reader, NULL
        if self.reader != NULL:
            (<Snapshot>self.reader).table = self
            self.copies += 1
            other.copies -= 1
        if self.root.ptr == NULL:
            return
        for which in range(128):
            group = child_at(&self.root, which)
            if group.count:
                for slot in range(128):
                    self.changes += 1
                    child_at(group, slot).version = self.changes

    def exchange(self, Table other not None):
        """Swap the records of two tables, with their metadata. Open snapshots of both stay valid."""
        cdef int moved = (other.reader != NULL) - (self.reader != NULL)
        note_all_changed(self)
        note_all_changed(other)
        self.root, other.root = other.root, self.root
        self.tagged, other.tagged = other.tagged, self.tagged
        self.bytes_used, other.bytes_used = other.bytes_used, self.bytes_used
        self.changes, other.changes = other.changes, self.changes
        self.digests, other.digests = other.digests, self.digests
        self.expiring_from, other.expiring_from = other.expiring_from, self.expiring_from
        self.marked, other.marked = other.marked, self.marked
        self.marks, other.marks = other.marks, self.marks
        self.flushed, other.flushed = other.flushed, self.flushed
        self.garbage, other.garbage = other.garbage, self.garbage
        self.lazy_free, other.lazy_free = other.lazy_free, self.lazy_free
        self.s3fifo, other.s3fifo = other.s3fifo, self.s3fifo
        self.hand, other.hand = other.hand, self.hand
        self.hand_bucket, other.hand_bucket = other.hand_bucket, self.hand_bucket
        self.clock = other.clock = max(self.clock, other.clock)
        self.reader, other.reader = other.reader, self.reader
        self.copies += moved
        other.copies -= moved
        if self.reader != NULL:
            (<Snapshot>self.reader).table = self
        if other.reader != NULL:
            (<Snapshot>other.reader).table = other
        self.tree_readers, other.tree_readers = other.tree_readers, self.tree_readers
        adopt_tree_readers(self)
        adopt_tree_readers(other)

    def sum_clocks(self, uint64_t above, int64_t until_ms):
        """Return the sum modulo 2^64 of the records' clocks above a limit, without the records that expire by ``until_ms``."""
        restore_all(self)
        return sum_clocks(&self.root, 0, above, until_ms)

    def restamp(self, uint64_t clock):
        """Set the clock of every record's stamp. Open snapshots stay valid."""
        note_all_changed(self)
        restamp_all(self, clock)

    def drop(self, uint32_t slot):
        """Remove the records of a slot; `release` frees them."""
        cdef Path path
        cdef DetachedTree tree
        cdef Node* node
        cdef Node* group
        cdef Py_ssize_t used = 0
        node = self.slot_node(slot)
        if node == NULL or not node.count:
            return
        # A detached tree for this slot alone.
        tree = DetachedTree()
        if not fork(&tree.root, 0, &used) or not fork(child_at(&tree.root, slot >> 7), 1, &used):
            free_subtree(&tree.root, 0, -1, &used, NO_MINIMUM, None)
            raise MemoryError
        note_slot_changed(self, node)
        unindex_below(self, node)
        group = child_at(&self.root, slot >> 7)
        path.nodes[0] = &self.root
        path.nodes[1] = group
        path.nodes[2] = node
        path.last = SLOT_DEPTH
        self.root.count -= node.count
        group.count -= node.count
        self.root.expiring -= node.expiring
        group.expiring -= node.expiring
        if self.reader != NULL:
            (<Snapshot>self.reader).save_slot(node, SLOT_DEPTH, slot)
        child_at(child_at(&tree.root, slot >> 7), slot & 127)[0] = node[0]
        child_at(&tree.root, slot >> 7).count = tree.root.count = node.count
        node[0] = Node(NULL, NEVER, 0, 0, 0, 0)
        shrink_path(&path, &used)
        self.account(used)
        self.garbage.append(tree)

    def free_later(self, value not None):
        """Take a reference to a large value that may be the last one. `release` frees the value in steps if it is."""
        self.lazy_free.append(value)

    def release(self, int limit):
        """Do one step of background freeing or of restoring after a flush. Return False if there is nothing to do."""
        cdef DetachedTree tree
        cdef Py_ssize_t used = 0
        if self.marked:
            clear_snapshot_flags(self)
            return True
        if self.lazy_free:
            lazy_free_step(self.lazy_free)
            return True
        while self.garbage:
            tree = self.garbage[len(self.garbage) - 1]
            if tree.readers:
                # The snapshot that reads the tree puts it back when it ends.
                self.garbage.pop()
                continue
            free_subtree(&tree.root, 0, limit, &used, -LAZY_FREE_BYTES, self.lazy_free)
            if not tree.root.count:
                self.garbage.pop()
            self.account(used)
            return True
        if self.flushed:
            restore_some(self, limit)
            return True
        return s3fifo_trim(self, limit)

    # Used by the commands

    cdef inline bint has_cleanup(self) noexcept:
        """Return whether `release` has work to do."""
        return self.marked or len(self.garbage) > 0 or len(self.lazy_free) > 0 or len(self.flushed) > 0

    cdef inline void account(self, Py_ssize_t size) noexcept:
        self.bytes_used += size
        if self.memory is not None:
            self.memory.used += size

    cdef inline bint is_leased(self, Argument* key, uint32_t slot) except -1:
        """Return whether a key has a fill lease. Python runs the commands that may end it without storing a record."""
        if self.leased_slots is None or not PyByteArray_AS_STRING(self.leased_slots)[slot]:
            return False
        return self.leases.get(PyBytes_FromStringAndSize(key.ptr, key.size)) is not None

    cdef inline int end_lease(self, const char* key, size_t size, uint32_t slot) except -1:
        """End the fill lease of a key that is being written, if it has one."""
        if self.leased_slots is not None and PyByteArray_AS_STRING(self.leased_slots)[slot]:
            self.leases.discard(PyBytes_FromStringAndSize(key, size))
        return 0

    cdef inline Record* find(self, bytes key) noexcept:
        cdef const char* ptr = PyBytes_AS_STRING(key)
        cdef size_t size = PyBytes_GET_SIZE(key)
        return self.find_in(slot_of(ptr, size), hash_of(ptr, size), ptr, size)

    cdef inline Record* find_in(self, uint32_t slot, uint64_t hashed, const char* key, size_t size) noexcept:
        cdef Node* leaf
        cdef uint64_t* entry
        if self.flushed:
            restore(self, slot)
        leaf = leaf_of(&self.root, slot, hashed)
        if leaf == NULL:
            return NULL
        entry = entry_of(leaf, hashed, key, size)
        return NULL if entry == NULL else record_in(entry[0])

    cdef int write(
        self,
        const char* key,
        size_t size,
        const char* value,
        size_t length,
        uint32_t kind,
        int64_t deadline,
        uint64_t clock,
        uint64_t origin,
        uint32_t slot,
        uint64_t hashed,
        Argument* tags,
        bint modifies,
    ) except -1:
        """Set a record. Return 1 if the key is new, otherwise 0.

        Key and value must not point into the record being replaced, unless it is extended. ``kind`` is 0 for a string, `PACKED` or
        `OBJECT`. ``tags`` is a valid tag list. If it is NULL, the record has no tags, or keeps them if the write ``modifies`` it.
        """
        cdef Path path
        cdef Py_ssize_t used = 0
        cdef uint64_t* entry
        cdef Record* record = NULL
        cdef Record* old = NULL
        cdef Node* node
        cdef RunningDigest* digest
        cdef int had = 0
        cdef uint32_t flags = <uint32_t>size | (EXPIRES if deadline else 0) | (FOREIGN if origin != self.own else 0)
        cdef size_t whole = HEAD_BYTES + size + length + tail_size(flags)
        cdef bint younger = self.reader != NULL and not (<Snapshot>self.reader).passed(slot, hashed)
        cdef Argument tag_list = Argument(NULL, 0)
        cdef bint is_extended = tags != NULL or origin == EXTENSION_MARK
        if size > KEY_MAX_BYTES or length >= PACKED:
            raise OverflowError("a key or a value is too long")
        prepare_write(self, key, size, slot)
        if not walk(&self.root, slot, hashed, True, &path, &used):
            return abort_write(self, &path, used)
        node = path.nodes[path.last]
        entry = entry_of(node, hashed, key, size) if node.ptr != NULL else NULL
        if entry != NULL:
            old = record_in(entry[0])
            had = 1 if old.key_size & EXPIRES else 0
            if extension_of(old) != NULL:
                if modifies:
                    tag_list, is_extended = tags_of(old), True
            elif not is_extended and is_reusable(old, kind, whole, younger):
                record = old
        if is_extended:
            if tags != NULL:
                tag_list = tags[0]
            flags |= FOREIGN
            whole = HEAD_BYTES + size + length + tail_size(flags) + extension_size(tag_list.size, count_tags(tag_list))
        if record == NULL:
            record = <Record*>hc_alloc(whole)
            if (
                record == NULL
                or (entry == NULL and not reserve_bucket(node, &used))
                or (is_extended and not reserve_tags(self, tag_list))
            ):
                hc_free(record)
                return abort_write(self, &path, used)
            memcpy(<char*>record + HEAD_BYTES, key, size)
            if old != NULL:
                record.used = old.used
                used -= record_memory(old)
        digest = digest_without(self, running_digest(self, slot, path.nodes[SLOT_DEPTH]), old)
        fill_record(record, flags | AFTER_SNAPSHOT if younger else flags, clock, value, length, kind)
        set_tail(record, deadline, EXTENSION_MARK if is_extended else origin)
        if is_extended:
            extend_record(self, record, origin, tag_list, old, modifies)
        if record != old:
            used += record_memory(record)
        index_record(self, node, entry, record, old, hashed)
        count_write(self, &path, entry == NULL, had, deadline)
        digest_with(self, digest, record)
        note_change(self, record)
        if used:
            self.account(used)
        if old != NULL and record != old:
            self.retire_record(old, younger)
        if entry == NULL and self.policy == S3FIFO:
            s3fifo_admit(self, record, slot, hashed)
        return 1 if entry == NULL else 0

    cdef inline int set(
        self, Argument* key, Argument* value, int64_t deadline, uint32_t slot, uint64_t hashed, uint32_t kind, bint modifies
    ) except -1:
        """Write an inline value with a new stamp and mark the key dirty. Without a deadline, the default TTL applies."""
        self.clock += 1
        if self.ttl_ms and not deadline:
            deadline = self.now + self.ttl_ms
        if not deadline and self.overwrite(key, value, kind, slot, hashed):
            return self.note_set(key, slot, False)
        return self.note_set(
            key,
            slot,
            self.write(
                key.ptr, key.size, value.ptr, value.size, kind, deadline, self.clock, self.own, slot, hashed, NULL, modifies
            ),
        )

    cdef inline int note_set(self, Argument* key, uint32_t slot, bint new) except -1:
        if new:
            discard_tombstone(self, slot, key.ptr, key.size)
        if self.dirty is not None:
            self.dirty[bytes_of(key)] = 0
        return 0

    cdef inline bint overwrite(self, Argument* key, Argument* value, uint32_t kind, uint32_t slot, uint64_t hashed) noexcept:
        """Fast path for most writes: overwrite in place if the record has no deadline and its allocation size stays the same."""
        cdef Node* node = &self.root
        cdef Node* leaf
        cdef uint64_t* entry
        cdef Record* record
        cdef RunningDigest* digest
        if self.flushed or self.reader != NULL or node.ptr == NULL or child_at(node, slot >> 7).ptr == NULL:
            return False
        node = child_at(child_at(node, slot >> 7), slot & 127)
        leaf = node if node.size != FORK else leaf_of(&self.root, slot, hashed)
        if leaf == NULL or leaf.ptr == NULL:
            return False
        entry = entry_of(leaf, hashed, key.ptr, key.size)
        if entry == NULL:
            return False
        record = record_in(entry[0])
        # The first comparison also fails if any flag is set.
        if record.key_size != key.size or record.value_size == OBJECT or value.size >= PACKED:
            return False
        if value_size(record) != value.size and allocation_size(size_of(record)) != allocation_size(
            HEAD_BYTES + key.size + value.size
        ):
            return False
        digest = digest_without(self, running_digest(self, slot, node), record)
        record.clock = self.clock
        record.value_size = <uint32_t>value.size | kind
        memcpy(value_ptr(record), value.ptr, value.size)
        self.count_use(record)
        self.changes += 1
        node.version = self.changes
        digest_with(self, digest, record)
        note_change(self, record)
        return True

    cdef bint remove(self, const char* key, size_t size, uint32_t slot, uint64_t hashed) except -1:
        """Remove a record. Return whether it existed."""
        cdef Path path
        cdef Py_ssize_t used = 0
        cdef uint64_t* entry
        cdef Node* node
        cdef bint needed
        if self.flushed:
            restore(self, slot)
        if not walk(&self.root, slot, hashed, False, &path, &used):
            return False
        node = path.nodes[path.last]
        entry = entry_of(node, hashed, key, size) if node.ptr != NULL else NULL
        if entry == NULL:
            return False
        needed = self.reader != NULL and not (<Snapshot>self.reader).passed(slot, hashed)
        self.remove_at(slot, &path, <uint32_t>(entry - <uint64_t*>node.ptr), needed)
        return True

    cdef inline void remove_at(self, uint32_t slot, Path* path, uint32_t pos, bint needed) noexcept:
        """Remove the record in a bucket of the path's leaf.

        ``needed`` is true if the active snapshot has not read that leaf yet.
        """
        cdef Node* leaf = path.nodes[path.last]
        cdef Record* record = record_in((<uint64_t*>leaf.ptr)[pos])
        cdef Py_ssize_t used = 0
        cdef int depth, had = 1 if record.key_size & EXPIRES else 0
        cdef RunningDigest* digest
        note_change(self, record)
        digest = digest_without(self, running_digest(self, slot, path.nodes[SLOT_DEPTH]), record)
        remove_entry(<uint64_t*>leaf.ptr, leaf.size, pos)
        self.changes += 1
        path.nodes[SLOT_DEPTH].version = self.changes
        digest_with(self, digest, NULL)
        for depth in range(path.last + 1):
            path.nodes[depth].count -= 1
            path.nodes[depth].expiring -= had
        shrink_path(path, &used)
        self.account(used - record_memory(record))
        self.retire_record(record, needed)

    cdef int change_deadline(
        self, const char* key, size_t size, uint32_t slot, uint64_t hashed, int64_t deadline, uint64_t clock, uint64_t origin
    ) except -1:
        """Set the deadline of an existing record."""
        cdef Path path
        cdef Py_ssize_t used = 0
        cdef uint64_t* entry = NULL
        cdef Record* record
        cdef Record* old
        cdef Node* node
        cdef int depth, had, has = 1 if deadline else 0
        cdef uint32_t flags
        cdef size_t whole
        cdef RunningDigest* digest
        cdef bint kept
        cdef bint younger = self.reader != NULL and not (<Snapshot>self.reader).passed(slot, hashed)
        self.end_lease(key, size, slot)
        if self.flushed:
            restore(self, slot)
        if walk(&self.root, slot, hashed, False, &path, &used) and path.nodes[path.last].ptr != NULL:
            entry = entry_of(path.nodes[path.last], hashed, key, size)
        if entry == NULL:
            raise KeyError(PyBytes_FromStringAndSize(key, size))
        record = old = record_in(entry[0])
        if extension_of(old) != NULL or origin == EXTENSION_MARK:
            return rewrite_record(self, old, slot, hashed, deadline, clock, origin)
        had = 1 if old.key_size & EXPIRES else 0
        flags = (
            old.key_size & (KEY_MAX_BYTES | AFTER_SNAPSHOT) | (EXPIRES if deadline else 0) | (FOREIGN if origin != self.own else 0)
        )
        whole = HEAD_BYTES + key_size(old) + value_size(old) + tail_size(flags)
        used = allocation_size(whole) - allocation_size(size_of(old))
        digest = digest_without(self, running_digest(self, slot, path.nodes[SLOT_DEPTH]), old)
        kept = younger and not old.key_size & AFTER_SNAPSHOT
        if kept:
            record = <Record*>hc_alloc(whole)
            if record == NULL:
                raise MemoryError
            memcpy(record, old, HEAD_BYTES + key_size(old) + value_size(old))
            if record.value_size == OBJECT:
                Py_INCREF(value_of(record))
            flags |= AFTER_SNAPSHOT
        elif used:
            record = <Record*>hc_realloc(old, whole)
            if record == NULL:
                raise MemoryError
        if record != old:
            entry[0] = <uint64_t>record | hashed >> 48 << 48
        record.key_size = flags
        record.clock = clock
        set_tail(record, deadline, origin)
        note_change(self, record)
        self.changes += 1
        path.nodes[SLOT_DEPTH].version = self.changes
        digest_with(self, digest, record)
        for depth in range(path.last + 1):
            node = path.nodes[depth]
            node.expiring += has - had
            if has and deadline < node.due:
                node.due = deadline
        self.account(used)
        if kept:
            (<Snapshot>self.reader).save(old)
        return 0

    cdef inline void count_use(self, Record* record) noexcept:
        cdef uint32_t uses
        if self.policy == S3FIFO:
            s3fifo_hit(self, record)
            return
        if not self.counts_uses:
            record.used = self.tick
            return
        uses = self.uses(record)
        if uses <= USES_FIRST or (uses < USES_MAX and self.next_random() % ((uses - USES_FIRST) * USES_FACTOR + 1) == 0):
            uses += 1
        record.used = COUNTED | self.minute << 8 | uses

    cdef inline uint32_t uses(self, Record* record) noexcept:
        """Return a record's LFU counter, decayed by 1 per minute since the last access."""
        cdef uint32_t uses, minutes
        if record.used & S3FIFO_LAYOUT != COUNTED:
            return USES_FIRST
        uses = record.used & USES_MAX
        minutes = self.minute - (record.used >> 8) & MINUTE_MASK
        # A difference in the upper half of the range is negative: the wall clock went back.
        if minutes > MINUTE_MASK >> 1:
            return uses
        return uses - minutes if uses > minutes else 0

    cdef inline uint32_t idle(self, Record* record) noexcept:
        cdef uint32_t ticks
        if record.used & COUNTED:
            if record.used >= S3FIFO_LAYOUT:
                return s3fifo_idle(self, record)
            ticks = self.minute - (record.used >> 8) & MINUTE_MASK
            return 0 if ticks > MINUTE_MASK >> 1 else min(ticks, <uint32_t>1000000) * 937
        ticks = self.tick - record.used & TICK_MASK
        return 0 if ticks > TICK_MASK >> 1 else ticks

    cdef inline uint64_t next_random(self) noexcept:
        """Return a random number (xorshift64*)."""
        self.rng_state ^= self.rng_state >> 12
        self.rng_state ^= self.rng_state << 25
        self.rng_state ^= self.rng_state >> 27
        return self.rng_state * 0x2545F4914F6CDD1DULL >> 11

    cdef bint has_expired(self, Record* record) noexcept:
        return record.key_size & EXPIRES != 0 and deadline_of(record) <= self.now

    # Internals

    cdef inline void retire_record(self, Record* record, bint needed) noexcept:
        """Free a removed record, or give it to the active snapshot if that still needs it."""
        if extension_of(record) != NULL:
            unindex_record(self, record)
        if needed and not record.key_size & AFTER_SNAPSHOT:
            (<Snapshot>self.reader).save(record)
        else:
            free_record(record, self.lazy_free)

    cdef inline Node* slot_node(self, uint32_t slot) noexcept:
        cdef Node* group
        if self.flushed:
            restore(self, slot)
        if slot > SLOT_MASK or self.root.ptr == NULL:
            return NULL
        group = child_at(&self.root, slot >> 7)
        return NULL if group.ptr == NULL else child_at(group, slot & 127)

    cdef int limit_garbage(self) except -1:
        """Free the oldest removed tree if too many wait: clients can flush faster than `release` is called."""
        cdef DetachedTree tree
        cdef Py_ssize_t used = 0
        if len(self.garbage) > FLUSHED_MAX_COUNT:
            tree = self.garbage.pop(0)
            # A snapshot that still reads the tree puts it back when it ends.
            if not tree.readers:
                free_subtree(&tree.root, 0, -1, &used, NO_MINIMUM, None)
                self.account(used)
        return 0

    cdef DetachedTree detach(self):
        """Detach the index and return it. The active snapshot continues in the detached tree."""
        cdef DetachedTree tree = DetachedTree()
        discard_tag_index(self)
        tree.root = self.root
        self.root = Node(NULL, NEVER, 0, 0, 0, 0)
        if self.reader != NULL:
            (<Snapshot>self.reader).move_to(tree)
            self.reader = NULL
        return tree
