# The eviction policy `s3fifo`: S3-FIFO (Yang et al., SOSP 2023) with an adaptive small queue.
#
#   new key ---> small queue ---- hit ----> main part <--- new key that is a ghost
#                    | no hit                   | no hits left
#                    v                          v
#                  ghost                      ghost
#
# - The small queue is a FIFO queue. It evicts while it has more than its share of the primary records or of their memory.
# - Otherwise a clock hand visits the main part. It lowers each record's hit counter (0 to 3) and evicts a record that has none.
# - A ghost is the fingerprint of an evicted key. If the key returns, the part that evicted it was too small and grows, as in ARC
#   (Megiddo and Modha, FAST 2003). With a fixed share, a moving working set has up to twice the misses of LRU.
# - Hits right after the insertion often belong to the same task and predict little. So the queue is divided into phases, and only a
#   hit in a later phase than the insertion lets a key survive the first visit of the hand.
#
# Replica records are in the main part, so a new primary starts with an empty queue. Nothing here is persisted.
#
# The data structures:
#
# - The small queue is a list of blocks, so it grows and shrinks without copying. An entry names a record by its slot and hash,
#   because records move and are freed without notice. An entry whose record is gone is skipped.
# - The main part has no queue: the table's clock hand (eviction.pxi) visits its records.
# - The ghost table has buckets of 16-bit fingerprints. Each bucket is a FIFO queue.
#
#   Record.used:  | 1 | 1 | time of last access, in 1,024 ms: 24 bits | phase: 3 bits | IN_SMALL | hits: 2 bits |
#
# A record with another layout is in the main part and has no hits. Every record with `IN_SMALL` has an entry in the queue.

cdef enum:
    S3FIFO_LAYOUT = 0xC0000000
    HITS_MASK = 3
    IN_SMALL = 4
    PHASE_MASK = 0x38
    PHASE_STEP = 8
    STATE_BITS = 6
    ACCESS_SHIFT = 4  # converts ticks to the unit of the access time
    ACCESS_MASK = 0xFFFFFF
    # Values of `hits` in the small queue, other than 0.
    EARLY_HIT = 1
    LATE_HIT = 2
    AWAITS_READER = 3

    PHASES_PER_QUEUE_COUNT = 3
    ADAPTATION_KEYS_COUNT = 4  # keys by which a returning ghost moves the queue's share
    VICTIM_STEPS_COUNT = 64  # limit of the queue entries, and of the records at the hand, that one eviction visits
    OVERFLOW_STEPS_COUNT = 2
    RECOUNT_MIN_COUNT = 1024
    BLOCK_ENTRIES_COUNT = 84  # a block takes 1 KiB
    ENTRY_WEIGHT_MAX = 0x3FFFFFF
    GHOSTS_PER_BUCKET_COUNT = 8
    LOOKAHEAD_COUNT = 8  # distance between the prefetch stages of the queue
    HAND_BATCH_COUNT = 16

cdef double SMALL_MIN_SHARE = 0.1
cdef double SMALL_MAX_SHARE = 0.8
# If nothing is evicted, the queue exceeds its share by this much. Then its oldest keys move to the main part.
cdef double OVERFLOW_SHARE = 0.1


cdef struct QueueEntry:
    uint32_t hash_low   # selects the leaf in a slot that has split
    uint16_t hash_high  # selects the bucket
    uint16_t slot
    uint32_t state      # the record's memory use on insertion << STATE_BITS | its phase | IN_SMALL


cdef struct QueueBlock:
    QueueBlock* next
    QueueEntry entries[BLOCK_ENTRIES_COUNT]


cdef struct GhostBucket:
    # Four fingerprints each, the newest in the low bits, of keys evicted from the small queue and from the main part.
    uint64_t small
    uint64_t main


cdef struct S3Fifo:
    # All zeros is the initial state.
    QueueBlock* first
    QueueBlock* last
    uint32_t head           # index of the oldest entry in `first`
    uint32_t tail           # number of entries written to `last`
    Py_ssize_t length       # entries in the queue
    Py_ssize_t weight       # sum of their weights
    GhostBucket* ghosts
    uint32_t buckets
    uint32_t phase          # in the position of `PHASE_MASK`
    Py_ssize_t phase_left   # insertions until the next phase
    double extra_share      # what adaptation has added to `SMALL_MIN_SHARE`
    double replica_share    # share of the records whose primary is another node
    int recount_left        # evictions until `replica_share` is measured again


# Records

cdef inline uint32_t s3fifo_state(Record* record) noexcept:
    """Return a record's phase, `IN_SMALL` flag and hits."""
    return record.used & (1 << STATE_BITS) - 1 if record.used >= S3FIFO_LAYOUT else 0


cdef inline void s3fifo_touch(Table table, Record* record, uint32_t state) noexcept:
    record.used = S3FIFO_LAYOUT | (table.tick >> ACCESS_SHIFT & ACCESS_MASK) << STATE_BITS | state


cdef inline uint32_t s3fifo_idle(Table table, Record* record) noexcept:
    """Return the ticks since the last access of a record that has `S3FIFO_LAYOUT`."""
    cdef uint32_t mask = (<uint32_t>ACCESS_MASK + 1 << ACCESS_SHIFT) - 1
    cdef uint32_t ticks = table.tick - (record.used >> STATE_BITS << ACCESS_SHIFT) & mask
    return 0 if ticks > mask >> 1 else ticks


cdef inline void s3fifo_hit(Table table, Record* record) noexcept:
    cdef uint32_t state = s3fifo_state(record)
    cdef uint32_t hits = state & HITS_MASK
    if not state & IN_SMALL:
        hits += hits < HITS_MASK
    elif hits == AWAITS_READER:
        hits = 0
    elif hits != LATE_HIT:
        hits = EARLY_HIT if state & PHASE_MASK == table.s3fifo.phase else LATE_HIT
    s3fifo_touch(table, record, state & ~<uint32_t>HITS_MASK | hits)


cdef void s3fifo_admit(Table table, Record* record, uint32_t slot, uint64_t hashed) noexcept:
    """Put a new record into the small queue or the main part."""
    cdef S3Fifo* fifo = &table.s3fifo
    cdef uint32_t state = fifo.phase | IN_SMALL
    cdef uint32_t weight = <uint32_t>min(record_memory(record), <Py_ssize_t>ENTRY_WEIGHT_MAX)
    if not is_flagged(table.owned, slot):
        s3fifo_touch(table, record, 0)
    elif readmit_ghost(table, hashed):
        s3fifo_touch(table, record, 1)
    elif not push_entry(table, QueueEntry(<uint32_t>hashed, hashed >> 48, slot, weight << STATE_BITS | state)):
        s3fifo_touch(table, record, 0)
    else:
        s3fifo_touch(table, record, state)
        fifo.phase_left -= 1
        if fifo.phase_left <= 0:
            fifo.phase = fifo.phase + PHASE_STEP & PHASE_MASK
            fifo.phase_left = fifo.length // PHASES_PER_QUEUE_COUNT
            resize_ghosts(table)
        drain_overflow(table, OVERFLOW_STEPS_COUNT)


# Eviction

cdef int s3fifo_evict(Table table, slots, int wanted) except -1:
    """Evict about `wanted` records, which is at most `EVICTED_MAX_COUNT`. Return their number."""
    cdef Victim found[HAND_BATCH_COUNT]
    cdef int i, evicted = 0
    while wanted and take_from_queue(table, slots, found):
        evicted += evict_unless_pinned(table, found)
        wanted -= 1
    if wanted:
        for i in range(turn_hand(table, slots, found, 2 * wanted - 1)):
            evicted += evict_unless_pinned(table, &found[i])
    return evicted


cdef bint take_from_queue(Table table, slots, Victim* found) except -1:
    """Shorten the queue to its share until it yields a victim in the flagged slots (None: all). Return whether it did."""
    cdef S3Fifo* fifo = &table.s3fifo
    cdef QueueEntry entry
    cdef Record* record
    cdef int _
    measure_replica_share(table)
    for _ in range(VICTIM_STEPS_COUNT):
        if not is_queue_above(table, 0):
            break
        entry = pop_entry(table)
        if slots is not table.owned and not is_flagged(slots, entry.slot) and push_entry(table, entry):
            continue
        found.entry, found.slot = find_queued(table, &entry), entry.slot
        record = record_in(found.entry)
        if record == NULL:
            continue
        if not is_flagged(slots, entry.slot):
            move_to_main(record)
        elif table.has_expired(record):
            move_to_main(record)
            return True
        elif not move_to_main(record):
            add_ghost(fifo, hash_in(&entry), False)
            return True
    return False


cdef int turn_hand(Table table, slots, Victim* found, int batch) except -1:
    """Visit `batch` records at a time and lower their hits, until some have none. Return the number of these victims.

    After a full turn or the step limit, the victim is the best record seen. Return 0 if the flagged slots have no records.
    """
    cdef Victim sample[HAND_BATCH_COUNT]
    cdef uint64_t hashes[HAND_BATCH_COUNT]
    cdef Victim best
    cdef Record* record
    cdef uint64_t first = 0
    cdef uint32_t rank, lowest = (IN_SMALL | HITS_MASK) + 1
    cdef int i, count, steps = 0, victims = 0
    while not victims and steps < VICTIM_STEPS_COUNT:
        count = next_sample(table, sample, batch, slots)
        if not count or sample[0].entry == first:
            break
        if not steps:
            first = sample[0].entry
        steps += count
        # A separate loop, so that the cache misses overlap.
        for i in range(count):
            prefetch(record_in(sample[i].entry))
        for i in range(count):
            record = record_in(sample[i].entry)
            rank = 0 if table.has_expired(record) else s3fifo_state(record) & (IN_SMALL | HITS_MASK)
            if rank < lowest:
                best, lowest = sample[i], rank
            if not rank:
                found[victims] = sample[i]
                victims += 1
            elif rank < IN_SMALL:
                record.used -= 1
    if steps and not victims:
        found[0], victims = best, 1
    for i in range(victims):
        record = record_in(found[i].entry)
        hashes[i] = hash_of(key_ptr(record), key_size(record))
        prefetch_ghosts(&table.s3fifo, hashes[i])
    for i in range(victims):
        if not table.has_expired(record_in(found[i].entry)):
            add_ghost(&table.s3fifo, hashes[i], lowest < IN_SMALL)
    return victims


cdef inline int measure_replica_share(Table table) except -1:
    cdef S3Fifo* fifo = &table.s3fifo
    fifo.recount_left -= 1
    if fifo.recount_left <= 0:
        fifo.recount_left = max(<uint32_t>RECOUNT_MIN_COUNT, table.root.count >> 6)
        fifo.replica_share = 0
        if table.owned is not None and table.root.count:
            fifo.replica_share = 1 - <double>table.count_among(table.owned) / table.root.count
    return 0


cdef inline double primary_count(Table table) noexcept:
    return table.root.count * (1 - table.s3fifo.replica_share)


# The small queue

cdef inline bint is_queue_above(Table table, double margin) noexcept:
    """Return whether the queue exceeds its share plus a margin, of either the primary records or their memory."""
    cdef S3Fifo* fifo = &table.s3fifo
    cdef double share = (SMALL_MIN_SHARE + fifo.extra_share + margin) * (1 - fifo.replica_share)
    return fifo.length > 0 and (fifo.length > share * table.root.count or fifo.weight > share * table.bytes_used)


cdef inline uint64_t hash_in(QueueEntry* entry) noexcept:
    """Return the bits of a key's hash that its entry has."""
    return <uint64_t>entry.hash_high << 48 | entry.hash_low


cdef inline bint push_entry(Table table, QueueEntry entry) noexcept:
    """Append an entry. Return False if out of memory."""
    cdef S3Fifo* fifo = &table.s3fifo
    cdef QueueBlock* block
    if fifo.last == NULL or fifo.tail == BLOCK_ENTRIES_COUNT:
        block = <QueueBlock*>hc_alloc(sizeof(QueueBlock))
        if block == NULL:
            return False
        table.account(allocation_size(sizeof(QueueBlock)))
        block.next = NULL
        if fifo.last == NULL:
            fifo.first = block
        else:
            fifo.last.next = block
        fifo.last, fifo.tail = block, 0
    fifo.last.entries[fifo.tail] = entry
    fifo.tail += 1
    fifo.length += 1
    fifo.weight += entry.state >> STATE_BITS
    return True


cdef inline QueueEntry* queued_entry(S3Fifo* fifo, uint32_t index) noexcept:
    """Return an entry by its distance from the head, which must be less than a block."""
    index += fifo.head
    return &fifo.first.entries[index] if index < BLOCK_ENTRIES_COUNT else &fifo.first.next.entries[index - BLOCK_ENTRIES_COUNT]


cdef QueueEntry pop_entry(Table table) noexcept:
    """Remove the oldest entry, and prefetch for the following ones."""
    cdef S3Fifo* fifo = &table.s3fifo
    cdef QueueEntry entry = queued_entry(fifo, 0)[0]
    cdef QueueEntry* ahead
    fifo.head += 1
    fifo.length -= 1
    fifo.weight -= entry.state >> STATE_BITS
    if fifo.head == BLOCK_ENTRIES_COUNT or not fifo.length:
        free_first_block(table)
    if fifo.length > 3 * LOOKAHEAD_COUNT:
        prefetch_slot(&table.root, queued_entry(fifo, 3 * LOOKAHEAD_COUNT).slot)
        ahead = queued_entry(fifo, 2 * LOOKAHEAD_COUNT)
        prefetch_bucket(&table.root, ahead.slot, hash_in(ahead))
        ahead = queued_entry(fifo, LOOKAHEAD_COUNT)
        prefetch_record(&table.root, ahead.slot, hash_in(ahead))
        prefetch_ghosts(fifo, hash_in(ahead))
    return entry


cdef void free_first_block(Table table) noexcept:
    cdef S3Fifo* fifo = &table.s3fifo
    cdef QueueBlock* block = fifo.first
    fifo.first, fifo.head = block.next, 0
    if fifo.first == NULL:
        fifo.last = NULL
    hc_free(block)
    table.account(-allocation_size(sizeof(QueueBlock)))


cdef uint64_t find_queued(Table table, QueueEntry* entry) noexcept:
    """Return the index entry of a queue entry's record, or 0 if the record has left the queue."""
    cdef Node* leaf
    cdef uint64_t* entries
    cdef Record* record
    cdef uint32_t pos
    if table.flushed:
        restore(table, entry.slot)
    leaf = leaf_of(&table.root, entry.slot, hash_in(entry))
    if leaf == NULL:
        return 0
    entries = <uint64_t*>leaf.ptr
    pos = home_bucket(hash_in(entry), leaf.size)
    while entries[pos]:
        if entries[pos] >> 48 == entry.hash_high:
            record = record_in(entries[pos])
            # Another phase means that the key was deleted and inserted again, with a later entry.
            if not (s3fifo_state(record) ^ entry.state) & (PHASE_MASK | IN_SMALL):
                if <uint32_t>hash_of(key_ptr(record), key_size(record)) == entry.hash_low:
                    return entries[pos]
        pos += 1
        if pos == leaf.size:
            pos = 0
    return 0


cdef inline bint move_to_main(Record* record) noexcept:
    """Move a record out of the small queue. Return whether it had a hit there."""
    cdef uint32_t hits = record.used & HITS_MASK
    record.used = record.used >> STATE_BITS << STATE_BITS | (hits == LATE_HIT)
    return hits == EARLY_HIT or hits == LATE_HIT


cdef inline bint drain_overflow(Table table, int limit) noexcept:
    """Move up to `limit` records to the main part while the queue is too long. Return whether it was."""
    cdef QueueEntry entry
    cdef Record* record
    cdef int steps = 0
    while steps < limit and (is_queue_above(table, OVERFLOW_SHARE) if table.policy == S3FIFO else table.s3fifo.length > 0):
        entry = pop_entry(table)
        record = record_in(find_queued(table, &entry))
        if record != NULL:
            move_to_main(record)
        steps += 1
    return steps > 0


# The ghost table

cdef inline GhostBucket* ghost_bucket(S3Fifo* fifo, uint64_t hashed) noexcept:
    return &fifo.ghosts[<uint64_t><uint32_t>hashed * fifo.buckets >> 32]


cdef inline void prefetch_ghosts(S3Fifo* fifo, uint64_t hashed) noexcept:
    if fifo.buckets:
        prefetch(ghost_bucket(fifo, hashed))


cdef inline uint64_t ghost_fingerprint(uint64_t hashed) noexcept:
    """Return a key's fingerprint, which is never 0."""
    return max(hashed >> 48, <uint64_t>1)


cdef inline void add_ghost(S3Fifo* fifo, uint64_t hashed, bint from_main) noexcept:
    cdef uint64_t* ghosts
    if fifo.buckets:
        ghosts = &ghost_bucket(fifo, hashed).main if from_main else &ghost_bucket(fifo, hashed).small
        ghosts[0] = ghosts[0] << 16 | ghost_fingerprint(hashed)


cdef inline bint remove_ghost(uint64_t* ghosts, uint64_t fingerprint) noexcept:
    """Remove a fingerprint from four. Return whether it was among them."""
    cdef int shift
    for shift in range(0, 64, 16):
        if ghosts[0] >> shift & 0xFFFF == fingerprint:
            ghosts[0] = ghosts[0] >> shift >> 16 << shift | ghosts[0] & (<uint64_t>1 << shift) - 1
            return True
    return False


cdef inline bint readmit_ghost(Table table, uint64_t hashed) noexcept:
    """Return whether a new key was evicted recently. If so, enlarge the part that evicted it."""
    cdef S3Fifo* fifo = &table.s3fifo
    cdef double keys
    if not fifo.buckets:
        return False
    if remove_ghost(&ghost_bucket(fifo, hashed).small, ghost_fingerprint(hashed)):
        keys = ADAPTATION_KEYS_COUNT
    elif remove_ghost(&ghost_bucket(fifo, hashed).main, ghost_fingerprint(hashed)):
        keys = -<double>ADAPTATION_KEYS_COUNT
    else:
        return False
    fifo.extra_share = min(max(fifo.extra_share + keys / (primary_count(table) + 1), 0.0), SMALL_MAX_SHARE - SMALL_MIN_SHARE)
    return True


cdef void resize_ghosts(Table table) noexcept:
    """Replace the ghost table with an empty one if its capacity is far from the number of primary records."""
    cdef S3Fifo* fifo = &table.s3fifo
    cdef uint64_t wanted = <uint64_t>primary_count(table) // GHOSTS_PER_BUCKET_COUNT if table.policy == S3FIFO else 0
    if 2 * wanted <= 3 * <uint64_t>fifo.buckets <= 6 * wanted:
        return
    free_ghosts(table)
    if wanted:
        fifo.ghosts = <GhostBucket*>hc_calloc(wanted, sizeof(GhostBucket))
    if fifo.ghosts != NULL:
        fifo.buckets = <uint32_t>wanted
        table.account(allocation_size(wanted * sizeof(GhostBucket)))


cdef void free_ghosts(Table table) noexcept:
    cdef S3Fifo* fifo = &table.s3fifo
    if fifo.ghosts != NULL:
        table.account(-allocation_size(fifo.buckets * sizeof(GhostBucket)))
        hc_free(fifo.ghosts)
        fifo.ghosts, fifo.buckets = NULL, 0


# Cleanup

cdef bint s3fifo_trim(Table table, int limit) noexcept:
    """Shrink the state after records were removed or the policy has changed. Return whether the queue was too long."""
    if table.s3fifo.buckets:
        resize_ghosts(table)
    return drain_overflow(table, limit)


cdef void s3fifo_clear(Table table) noexcept:
    """Free the state of a table that has no records."""
    while table.s3fifo.first != NULL:
        free_first_block(table)
    free_ghosts(table)
    memset(&table.s3fifo, 0, sizeof(S3Fifo))
