# Operations on whole subtrees of the index, and trees that are detached from their table.


@cython.final
cdef class DetachedTree:
    """An index detached from its table, waiting to be read by a snapshot, filtered after a flush, or freed."""

    cdef Node root
    # Number of snapshots that read this tree.
    cdef int readers
    # After a flush, records with a stamp at or below the floor are deleted. `restored` flags the slots whose survivors are back in
    # the table.
    cdef uint64_t floor_clock, floor_origin
    cdef bytearray restored

    def __cinit__(self):
        self.root.due = NEVER

    def __dealloc__(self):
        cdef Py_ssize_t used = 0
        free_subtree(&self.root, 0, -1, &used, NO_MINIMUM, None)


cdef void mark_slots(Node* root, bytearray flags, bytearray sifted):
    """Set the flag of each slot that has records, except slots already restored after a flush."""
    cdef Node* group
    cdef int which, slot
    if root.ptr == NULL:
        return
    for which in range(128):
        group = child_at(root, which)
        if group.count:
            for slot in range(128):
                if child_at(group, slot).count and (sifted is None or not sifted[which << 7 | slot]):
                    flags[which << 7 | slot] = 1


cdef Py_ssize_t NO_MINIMUM = -0x7FFFFFFFFFFFFFFF


cdef void free_subtree(Node* node, int depth, int limit, Py_ssize_t* used, Py_ssize_t minimum, list lazy_free):
    """Free records and emptied nodes. Stop after `limit` records (negative: no limit) or when `used` falls below `minimum`."""
    cdef uint64_t* entries
    cdef uint32_t i, before
    cdef int which
    if node.ptr == NULL:
        return
    if depth < SLOT_DEPTH or node.size == FORK:
        for which in range(fanout(depth)):
            before = child_at(node, which).count
            if before or child_at(node, which).ptr != NULL:
                free_subtree(child_at(node, which), depth + 1, limit, used, minimum, lazy_free)
                before -= child_at(node, which).count
                node.count -= before
                if limit >= 0:
                    limit -= before
                    if (limit <= 0 or used[0] < minimum) and node.count:
                        return
        used[0] -= allocation_size(fanout(depth) * sizeof(Node))
    else:
        entries = <uint64_t*>node.ptr
        for i in range(node.size):
            if entries[i]:
                used[0] -= record_memory(record_in(entries[i]))
                free_record(record_in(entries[i]), lazy_free)
                entries[i] = 0
                node.count -= 1
                limit -= 1
                if (not limit or used[0] < minimum) and node.count:
                    return
        used[0] -= allocation_size(node.size * sizeof(uint64_t))
    hc_free(node.ptr)
    node.ptr = NULL
    node.size = 0


@cython.final
cdef class RecordArray:
    """Array of the records below a node. Valid only until one of them changes."""

    cdef Record** ptr
    cdef uint32_t count

    def __dealloc__(self):
        free(self.ptr)

    cdef int gather(self, Node* node) except -1:
        if node == NULL or not node.count:
            return 0
        self.ptr = <Record**>malloc(node.count * sizeof(Record*))
        if self.ptr == NULL:
            raise MemoryError
        self.add(node, SLOT_DEPTH)
        return 0

    cdef void add(self, Node* node, int depth) noexcept:
        cdef uint32_t which
        cdef uint64_t* entries
        if node.ptr == NULL:
            return
        if node.size == FORK:
            for which in range(<uint32_t>fanout(depth)):
                self.add(child_at(node, which), depth + 1)
            return
        entries = <uint64_t*>node.ptr
        for which in range(node.size):
            if entries[which]:
                self.ptr[self.count] = record_in(entries[which])
                self.count += 1
