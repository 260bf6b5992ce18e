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


cdef int copy_for_snapshot(Snapshot reader, uint64_t* entry, uint32_t slot) except -1:
    """Replace a record without tags by a copy, if the snapshot has yet to read it."""
    cdef Record* old = record_in(entry[0])
    cdef Record* copy
    if old.key_size & AFTER_SNAPSHOT or reader.passed(slot, hash_of(key_ptr(old), key_size(old))):
        return 0
    copy = <Record*>hc_alloc(size_of(old))
    if copy == NULL:
        raise MemoryError
    memcpy(copy, old, size_of(old))
    if copy.value_size == OBJECT:
        Py_INCREF(value_of(copy))
    copy.key_size |= AFTER_SNAPSHOT
    entry[0] = <uint64_t>copy | entry[0] >> 48 << 48
    reader.save(old)
    return 0


cdef int set_clocks(Table table, Snapshot reader, Node* node, int depth, uint32_t slot, uint64_t clock) except -1:
    """Change the records. `reader` is the snapshot that needs their stamps, or None."""
    cdef uint64_t* entries = <uint64_t*>node.ptr
    cdef uint32_t i
    if not node.count:
        return 0
    if depth == SLOT_DEPTH:
        table.changes += 1
        node.version = table.changes
    if depth < SLOT_DEPTH or node.size == FORK:
        for i in range(<uint32_t>fanout(depth)):
            prefetch_child(node, depth, i)
            set_clocks(table, reader, child_at(node, i), depth + 1, slot << 7 | i if depth < SLOT_DEPTH else slot, clock)
        return 0
    for i in range(node.size):
        if entries[i]:
            if reader is not None:
                copy_for_snapshot(reader, &entries[i], slot)
            record_in(entries[i]).clock = clock
    return 0


cdef int restamp_all(Table table, uint64_t clock) except -1:
    cdef RecordArray found
    cdef Record* record
    cdef uint32_t slot, i
    restore_all(table)
    if table.flushed:
        raise MemoryError
    table.clock = max(table.clock, clock)
    if table.reader == NULL or not (<Snapshot>table.reader).needs_stamps:
        return set_clocks(table, None, &table.root, 0, 0, clock)
    if table.tagged is None:
        return set_clocks(table, <Snapshot>table.reader, &table.root, 0, 0, clock)
    # The tag index points to records, so each takes the path of a write.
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
