# Sampled eviction (approximate LRU, LFU, TTL or random). `hypercache.store.maintenance` is the Python equivalent.

cdef enum:
    SAMPLED_MAX_COUNT = 64
    EVICTED_SHARE_BITS = 10  # one sample evicts at most 1 + count / 1,024 records
    EVICTED_MAX_COUNT = 7    # the allocator caches 7 chunks per size; each further free, and each later allocation, costs a search
    # Policies, as `hypercache.store.eviction.code_of` numbers them.
    LRU = 1
    LFU = 2
    RANDOM = 3
    TTL_FIRST = 4
    S3FIFO = 5
    VOLATILE = 8


cdef struct Victim:
    # An eviction candidate.
    uint64_t entry  # its entry in the leaf
    uint64_t score  # the highest score is evicted first
    uint32_t slot


cdef inline bint is_flagged(slots, uint32_t slot) except -1:
    """Return whether a sequence with one flag per slot, or None for all, includes a slot."""
    if slots is None:
        return True
    if type(slots) is bytearray and slot < PyByteArray_GET_SIZE(slots):
        return PyByteArray_AS_STRING(slots)[slot] != 0
    if type(slots) is bytes and slot < PyBytes_GET_SIZE(slots):
        return PyBytes_AS_STRING(slots)[slot] != 0
    return slots[slot]


cdef int evict(Table table, slots, int most) except -1:
    """Evict the worst records of one sample of the flagged slots. Return their number, or 0 if no record is eligible.

    A large table evicts several records at once and samples `table.samples` records for each. It evicts only one if evictions
    leave tombstones, because that costs more than sampling.
    """
    cdef Victim found[SAMPLED_MAX_COUNT]
    cdef Victim worst[SAMPLED_MAX_COUNT]
    cdef Victim* each
    cdef int samples = min(max(table.samples, 1), SAMPLED_MAX_COUNT)
    cdef int wanted = <int>min(
        <uint32_t>min(SAMPLED_MAX_COUNT // samples, EVICTED_MAX_COUNT, most), 1 + (table.root.count >> EVICTED_SHARE_BITS)
    )
    cdef int i, index, count, chosen = 0, evicted = 0
    if table.dirty is not None and not (table.alone or table.forgets_volatile):
        wanted = 1
    if table.policy == S3FIFO:
        return s3fifo_evict(table, slots, wanted)
    count = next_sample(table, found, samples * wanted, slots)
    # A separate loop: no branch depends on a record, so the cache misses overlap.
    for i in range(count):
        found[i].score = score_of(table, record_in(found[i].entry))
    for i in range(count):
        each = &found[i]
        if chosen < wanted:
            chosen += 1
        elif each.score <= worst[chosen - 1].score:
            continue
        index = chosen - 1
        while index and worst[index - 1].score < each.score:
            worst[index] = worst[index - 1]
            index -= 1
        worst[index] = each[0]
    for i in range(chosen):
        evicted += evict_unless_pinned(table, &worst[i])
    prefetch_next_sample(table, count, slots)
    return evicted


cdef void prefetch_next_sample(Table table, int count, slots) noexcept:
    """Prefetch about `count` records for the next sample, as long as they are in small slots of the same group."""
    cdef Node* group
    cdef Node* leaf
    cdef uint64_t* entries
    cdef uint32_t i
    cdef int which
    if table.hand.length != SLOT_DEPTH or table.root.ptr == NULL or table.policy & VOLATILE:
        return
    group = child_at(&table.root, table.hand.digits[0])
    if group.ptr == NULL:
        return
    for which in range(table.hand.digits[1], fanout(1)):
        if not is_flagged(slots, table.hand.digits[0] << 7 | which):
            continue
        leaf = child_at(group, which)
        if count <= 0 or leaf.size > SAMPLED_MAX_COUNT // 2:
            return
        entries = <uint64_t*>leaf.ptr
        for i in range(leaf.size):
            # Branchless, as in `next_sample`: an empty bucket prefetches the leaf again.
            prefetch(record_in(entries[i] | (<uint64_t>entries & -<uint64_t>(entries[i] == 0))))
        count -= leaf.count
        if which + 2 * PREFETCH_DISTANCE < fanout(1):
            prefetch((leaf + 2 * PREFETCH_DISTANCE).ptr)


cdef int next_sample(Table table, Victim* found, int count, owned) except -1:
    """Collect up to `count` candidates of the `owned` slots (None: all), continuing from the clock hand. Return their number.

    Hashing already randomizes the order of keys, so a sequential scan is a random sample. It also visits each record once per cycle
    and allows prefetching.
    """
    cdef Node* leaf
    cdef uint64_t* entries
    cdef uint32_t pos, slot
    cdef int have = 0, resumed = table.hand.digits[table.hand.length - 1] if table.hand_bucket else 0
    cdef bint around = False, expiring = table.policy & VOLATILE != 0
    if table.flushed:
        restore_some(table, RESTORE_STEP_COUNT)
    while have < count:
        leaf = seek(&table.root, 0, &table.hand, table.hand.length, expiring)
        if leaf == NULL:
            if around:
                break
            around = True
            table.hand.length = 0
            table.hand_bucket = 0
            continue
        if table.hand.digits[table.hand.length - 1] != resumed:
            # The hand has left its leaf, perhaps because an eviction has emptied it.
            table.hand_bucket = 0
        if table.hand.digits[table.hand.length - 1] + PREFETCH_DISTANCE < fanout(table.hand.length - 1):
            prefetch((leaf + PREFETCH_DISTANCE).ptr)
        slot = table.hand.digits[0] << 7 | table.hand.digits[1]
        entries = <uint64_t*>leaf.ptr
        pos = table.hand_bucket if is_flagged(owned, slot) else leaf.size
        while pos < leaf.size and have < count and not (expiring or around):
            # Branchless: occupancy is random, and a misprediction costs as much as scanning 10 buckets.
            found[have].entry, found[have].slot = entries[pos], slot
            have += entries[pos] != 0
            pos += 1
        while pos < leaf.size and have < count:
            if entries[pos] and (not expiring or record_in(entries[pos]).key_size & EXPIRES):
                if around and have and entries[pos] == found[0].entry:
                    return have
                found[have].entry, found[have].slot = entries[pos], slot
                have += 1
            pos += 1
        table.hand_bucket = pos
        if pos >= leaf.size:
            table.hand_bucket = 0
            if not advance_cursor(&table.hand):
                if around:
                    break
                around = True
    return have


cdef inline uint64_t score_of(Table table, Record* record) noexcept:
    """Return a record's eviction score. The highest score is evicted first."""
    cdef int policy = table.policy & ~VOLATILE
    if table.has_expired(record):
        return 0xFFFFFFFFFFFFFFFFULL
    if policy == LRU:
        return table.idle(record)
    if policy == LFU:
        return <uint64_t>(USES_MAX - table.uses(record)) << 32 | table.idle(record)
    if policy == TTL_FIRST:
        return <uint64_t>(NEVER - deadline_of(record))
    return table.next_random()


cdef inline bint evict_unless_pinned(Table table, Victim* found) except -1:
    """Return whether the record was evicted."""
    if table.pinned and key_of(record_in(found.entry)) in table.pinned:
        return False
    evict_victim(table, found)
    return True


cdef int evict_victim(Table table, Victim* found) except -1:
    """Remove an expired or evicted record, and record the deletion for replication and client invalidation."""
    cdef Record* record = record_in(found.entry)
    cdef bint expired = table.has_expired(record) and not table.importing
    cdef bint had_deadline = record.key_size & EXPIRES != 0
    cdef Stamp stamp = Stamp(record.clock, origin_of(record, table.own))
    cdef bytes key
    table.expired += expired
    table.evicted += not expired
    if table.victims is not None:
        table.victims.append((key_of(record), expired))
    if expired and table.invalidated is not None:
        table.invalidated[key_of(record)] = 0
    if table.dirty is None:
        return unlink_victim(table, found)
    key = key_of(record)
    unlink_victim(table, found)
    if not expired or table.commits is not None:
        table.clock += 1
        stamp = Stamp(table.clock, table.own)
        table.dirty[key] = 0
    if not table.alone:
        note_removal(table, found.slot, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), stamp, had_deadline)
    return 0


cdef int unlink_victim(Table table, Victim* found) except -1:
    """Remove a record without a key lookup."""
    cdef Path path
    cdef Node* group = child_at(&table.root, found.slot >> 7)
    cdef Node* leaf = child_at(group, found.slot & 127)
    cdef Record* record = record_in(found.entry)
    cdef uint32_t pos
    if leaf.size == FORK or table.reader != NULL:
        table.remove(key_ptr(record), key_size(record), found.slot, hash_of(key_ptr(record), key_size(record)))
        return 0
    path.nodes[0], path.nodes[1], path.nodes[2] = &table.root, group, leaf
    path.last = SLOT_DEPTH
    pos = home_bucket(found.entry, leaf.size)
    while (<uint64_t*>leaf.ptr)[pos] != found.entry:
        pos += 1
        if pos == leaf.size:
            pos = 0
    table.remove_at(found.slot, &path, pos, False)
    return 0


cdef int sample_records(Table table, Record** found, int count, bint expiring, owned) except -1:
    """Collect up to `count` records from a random position. Return their number."""
    cdef IndexCursor position
    cdef Node* leaf
    cdef Node* node
    cdef uint64_t left
    cdef int have = 0, tries = 0, first, which, depth
    cdef bint around = False
    if table.flushed:
        restore_some(table, RESTORE_STEP_COUNT)
    while True:
        left = table.root.expiring if expiring else table.root.count
        if not left or count <= 0:
            return 0
        left = table.next_random() % left
        node = &table.root
        depth = 0
        while depth < SLOT_DEPTH or node.size == FORK:
            for which in range(fanout(depth)):
                leaf = child_at(node, which)
                if left < (leaf.expiring if expiring else leaf.count):
                    break
                left -= leaf.expiring if expiring else leaf.count
            position.digits[depth] = which
            node = leaf
            depth += 1
        position.length = depth
        tries += 1
        if is_flagged(owned, position.digits[0] << 7 | position.digits[1]) or tries == 8:
            break
    first = position.digits[0] << 7 | position.digits[1]
    leaf = node
    while True:
        which = position.digits[0] << 7 | position.digits[1]
        if around and which > first:
            return have
        if position.digits[position.length - 1] + PREFETCH_DISTANCE < fanout(position.length - 1):
            prefetch((leaf + PREFETCH_DISTANCE).ptr)
        if is_flagged(owned, which):
            have = sample_leaf(table, leaf, found, have, count, expiring, around)
            if have >= count:
                return have
        leaf = seek(&table.root, 0, &position, position.length, False) if advance_cursor(&position) else NULL
        if leaf == NULL:
            if around:
                return have
            around = True
            position.length = 0
            leaf = seek(&table.root, 0, &position, 0, False)


cdef int sample_leaf(Table table, Node* leaf, Record** found, int have, int count, bint expiring, bint around) noexcept:
    """Add records of a leaf to `found`, starting at a random bucket, until it has `count`. Return the new total."""
    cdef uint64_t* entries = <uint64_t*>leaf.ptr
    cdef uint32_t pos = <uint32_t>(table.next_random() % leaf.size), _
    # A scan that wraps around visits a leaf twice, so skip duplicates.
    cdef int before = have if around else 0, known
    cdef Record* record
    for _ in range(leaf.size):
        if entries[pos]:
            record = record_in(entries[pos])
            if not expiring or record.key_size & EXPIRES:
                for known in range(before):
                    if found[known] == record:
                        break
                else:
                    prefetch(record)
                    found[have] = record
                    have += 1
                    if have == count:
                        return have
        pos += 1
        if pos == leaf.size:
            pos = 0
    return have
