# What replicas compare: the digests of slots, and the lists of their records. `hypercache.store.slot_ops` defines both.
#
# A slot that has been hashed once gets a *running digest*, which each write updates. It is valid while it has the slot's version,
# so a change that does not update it only causes the slot to be hashed again.

cdef enum:
    DIGESTED_STAMP_BYTES = 16
    # The hash of a key, and a stamp.
    LISTED_BYTES = 24
    SHORT_KEY_BYTES = 256
    DIGEST_PREFETCH_COUNT = 16
    # A write does not update the digest of a smaller slot. Hashing that slot once per repair round costs less under load.
    UPDATED_SLOT_MIN_COUNT = 16


cdef struct RunningDigest:
    uint64_t total  # including expired records
    uint32_t version


cdef struct ListedRecord:
    uint64_t key_hash
    Stamp stamp
    bint is_used, is_matched


cdef inline uint64_t digest_in(uint8_t* text, Record* record, uint64_t own) noexcept:
    """Return a record's digest. `text` has room for its stamp and key."""
    hc_put64(text, record.clock)
    hc_put64(text + 8, origin_of(record, own))
    memcpy(text + DIGESTED_STAMP_BYTES, key_ptr(record), key_size(record))
    return hc_xxh64(text, DIGESTED_STAMP_BYTES + key_size(record))


cdef uint64_t short_digest(Record* record, uint64_t own) noexcept:
    cdef uint8_t[DIGESTED_STAMP_BYTES + SHORT_KEY_BYTES] text
    return digest_in(text, record, own)


cdef uint64_t record_digest(Record* record, uint64_t own) except? 0:
    if key_size(record) <= SHORT_KEY_BYTES:
        return short_digest(record, own)
    text = bytearray(DIGESTED_STAMP_BYTES + key_size(record))
    return digest_in(<uint8_t*>PyByteArray_AS_STRING(text), record, own)


cdef inline bint has_digest(Table table, uint32_t slot, Node* node) noexcept:
    return table.digests != NULL and node.version != 0 and table.digests[slot].version == node.version


cdef inline RunningDigest* running_digest(Table table, uint32_t slot, Node* node) noexcept:
    """Return the digest that a write to a slot must update, or NULL."""
    return &table.digests[slot] if node.count >= UPDATED_SLOT_MIN_COUNT and has_digest(table, slot, node) else NULL


cdef inline void prefetch_digest(Table table, uint32_t slot) noexcept:
    if table.digests != NULL and table.root.count >= SLOTS_COUNT * UPDATED_SLOT_MIN_COUNT:
        prefetch(&table.digests[slot])


cdef inline RunningDigest* digest_without(Table table, RunningDigest* digest, Record* old) noexcept:
    """Subtract a record, or NULL, that is about to change. The digest is invalid until `digest_with` gets the result."""
    if digest == NULL or old == NULL:
        return digest
    digest.version = 0
    if key_size(old) > SHORT_KEY_BYTES:
        return NULL
    digest.total -= short_digest(old, table.own)
    return digest


cdef inline void digest_with(Table table, RunningDigest* digest, Record* record) noexcept:
    """Add a record, or NULL, once its slot has the new version."""
    if digest == NULL or (record != NULL and key_size(record) > SHORT_KEY_BYTES):
        return
    if record != NULL:
        digest.total += short_digest(record, table.own)
    digest.version = table.changes


cdef inline Record* prefetched(RecordArray records, uint32_t index) noexcept:
    """Return a record, and prefetch both ends of later ones."""
    cdef Record* ahead
    if index + DIGEST_PREFETCH_COUNT < records.count:
        prefetch(records.ptr[index + DIGEST_PREFETCH_COUNT])
        ahead = records.ptr[index + DIGEST_PREFETCH_COUNT // 2]
        prefetch(value_ptr(ahead) + value_size(ahead))
    return records.ptr[index]


def count_unhashed(Table table not None, uint32_t slot, int64_t now_ms):
    """Return the number of records that `sum_digests` would hash for a slot."""
    cdef Node* node = table.slot_node(slot)
    return 0 if node == NULL or (node.due > now_ms and has_digest(table, slot, node)) else node.count


def sum_digests(Table table not None, slots, int64_t now_ms, Py_ssize_t rehash_max):
    """Return the sum of the digests of some slots, or None if that takes hashing more than `rehash_max` records."""
    cdef uint64_t total = 0, each
    cdef uint32_t slot, index
    cdef Node* node
    cdef Record* record
    cdef RecordArray records
    if table.digests == NULL:
        table.digests = <RunningDigest*>calloc(SLOTS_COUNT, sizeof(RunningDigest))
        if table.digests == NULL:
            raise MemoryError
    for slot in slots:
        node = table.slot_node(slot)
        if node == NULL or not node.count:
            continue
        if node.due <= now_ms or not has_digest(table, slot, node):
            rehash_max -= node.count
            if rehash_max < 0:
                return None
            records = RecordArray()
            records.gather(node)
            table.digests[slot] = RunningDigest(0, 0)
            for index in range(records.count):
                record = prefetched(records, index)
                each = record_digest(record, table.own)
                table.digests[slot].total += each
                if 0 < deadline_of(record) <= now_ms:
                    total -= each
            table.digests[slot].version = node.version
        total += table.digests[slot].total
    return total


def list_records(Table table not None, slots):
    """Return the records of some slots as encoded `hypercache.wire.messages.KnownRecord` entries."""
    cdef OutputBuffer out = OutputBuffer(NULL, 0, 0)
    cdef uint8_t* ptr
    cdef uint32_t index
    cdef Record* record
    cdef RecordArray records
    try:
        for slot in slots:
            records = RecordArray()
            records.gather(table.slot_node(slot))
            for index in range(records.count):
                record = prefetched(records, index)
                ptr = <uint8_t*>reserve(&out, LISTED_BYTES)
                hc_put64(ptr, listed_hash(record))
                hc_put64(ptr + 8, record.clock)
                hc_put64(ptr + 16, origin_of(record, table.own))
                out.size += LISTED_BYTES
        return PyBytes_FromStringAndSize(out.ptr, out.size)
    finally:
        free(out.ptr)


def keys_with_hashes(Table table not None, uint32_t slot, hashes):
    """Return the keys of a slot's records that `list_records` lists with one of these hashes."""
    cdef list keys = []
    cdef uint32_t index
    cdef Record* record
    cdef RecordArray records = RecordArray()
    records.gather(table.slot_node(slot))
    for index in range(records.count):
        record = prefetched(records, index)
        if listed_hash(record) in hashes:
            keys.append(key_of(record))
    return keys


def unmatched_records(Table table not None, slots, bytes listed not None):
    """Compare some slots with a peer's `list_records`, and leave out the records that both have.

    Returns:
        This table's other records as (hash of the key, stamp, key), and the peer's as (hash of the key, stamp).
    """
    cdef size_t count = PyBytes_GET_SIZE(listed) // LISTED_BYTES, size = 2 * count + 1, at
    cdef const uint8_t* ptr
    cdef ListedRecord* buckets = <ListedRecord*>calloc(size, sizeof(ListedRecord))
    cdef ListedRecord* found
    cdef list own = []
    cdef uint32_t index
    cdef uint64_t key_hash
    cdef Record* record
    cdef RecordArray records
    if buckets == NULL:
        raise MemoryError
    try:
        for at in range(count):
            ptr = <const uint8_t*>PyBytes_AS_STRING(listed) + at * LISTED_BYTES
            key_hash = hc_u64(ptr)
            found = listed_bucket(buckets, size, key_hash)
            found[0] = ListedRecord(key_hash, Stamp(hc_u64(ptr + 8), hc_u64(ptr + 16)), True, False)
        for slot in slots:
            records = RecordArray()
            records.gather(table.slot_node(slot))
            for index in range(records.count):
                record = prefetched(records, index)
                key_hash = listed_hash(record)
                found = listed_bucket(buckets, size, key_hash)
                if found.is_used and found.stamp.clock == record.clock and found.stamp.origin == origin_of(record, table.own):
                    found.is_matched = True
                else:
                    own.append((key_hash, stamp_from(record.clock, origin_of(record, table.own)), key_of(record)))
        return own, [
            (buckets[at].key_hash, boxed_stamp(buckets[at].stamp))
            for at in range(size)
            if buckets[at].is_used and not buckets[at].is_matched
        ]
    finally:
        free(buckets)


cdef inline uint64_t listed_hash(Record* record) noexcept:
    return hc_xxh64(<const uint8_t*>key_ptr(record), key_size(record))


cdef inline ListedRecord* listed_bucket(ListedRecord* buckets, size_t size, uint64_t key_hash) noexcept:
    """Return the bucket of a hash, or the free one for it, by linear probing."""
    cdef size_t at = (key_hash >> 32) * size >> 32
    while buckets[at].is_used and buckets[at].key_hash != key_hash:
        at = at + 1 if at + 1 < size else 0
    return &buckets[at]
