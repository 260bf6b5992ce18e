# The two passes over all records that a replicated SWAPDB needs (`hypercache.store._relocation`). Each waits mostly for memory, so
# the records of a leaf are prefetched together.


cdef inline void prefetch_leaf(Node* leaf) noexcept:
    cdef uint64_t* entries = <uint64_t*>leaf.ptr
    cdef uint32_t i
    for i in range(leaf.size):
        # Branchless: an empty bucket prefetches the leaf again.
        prefetch(record_in(entries[i] | (<uint64_t>entries & -<uint64_t>(entries[i] == 0))))


cdef inline void prefetch_child(Node* node, int depth, int which) noexcept:
    """Prefetch the records of the child after ``which``, and the buckets of a later one."""
    if which + 3 < fanout(depth):
        prefetch(child_at(node, which + 3).ptr)
    if which + 1 < fanout(depth) and depth + 1 >= SLOT_DEPTH and child_at(node, which + 1).size != FORK:
        prefetch_leaf(child_at(node, which + 1))


cdef uint64_t sum_clocks(Node* node, int depth, uint64_t above, int64_t until_ms) noexcept:
    cdef uint64_t* entries = <uint64_t*>node.ptr
    cdef uint64_t total = 0
    cdef Record* record
    cdef uint32_t i
    if not node.count:
        return 0
    if depth < SLOT_DEPTH or node.size == FORK:
        for i in range(<uint32_t>fanout(depth)):
            prefetch_child(node, depth, i)
            total += sum_clocks(child_at(node, i), depth + 1, above, until_ms)
        return total
    for i in range(node.size):
        if entries[i]:
            record = record_in(entries[i])
            if record.clock > above and not (record.key_size & EXPIRES and deadline_of(record) <= until_ms):
                total += record.clock
    return total


cdef void set_clocks(Table table, Node* node, int depth, uint64_t clock) noexcept:
    """Change the records in place. No snapshot may need their stamps."""
    cdef uint64_t* entries = <uint64_t*>node.ptr
    cdef uint32_t i
    if not node.count:
        return
    if depth == SLOT_DEPTH:
        table.changes += 1
        node.version = table.changes
    if depth < SLOT_DEPTH or node.size == FORK:
        for i in range(<uint32_t>fanout(depth)):
            prefetch_child(node, depth, i)
            set_clocks(table, child_at(node, i), depth + 1, clock)
        return
    for i in range(node.size):
        if entries[i]:
            record_in(entries[i]).clock = clock


cdef int restamp_all(Table table, uint64_t clock) except -1:
    cdef RecordArray found
    cdef Record* record
    cdef uint32_t slot, i
    restore_all(table)
    if table.flushed:
        raise MemoryError
    table.clock = max(table.clock, clock)
    if table.reader == NULL or not (<Snapshot>table.reader).needs_stamps:
        set_clocks(table, &table.root, 0, clock)
        return 0
    for slot in range(SLOT_MASK + 1):
        found = RecordArray()
        found.gather(table.slot_node(slot))
        for i in range(found.count):
            record = found.ptr[i]
            hashed = hash_of(key_ptr(record), key_size(record))
            table.change_deadline(
                key_ptr(record), key_size(record), slot, hashed, deadline_of(record), clock, origin_of(record, table.own)
            )
    return 0
