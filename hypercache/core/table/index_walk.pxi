# Trees as a whole: records that a table has let go of, and what is done with all that is below a node.


@cython.final
cdef class Tree:
    """Records that a table has let go of: to be read, sifted or freed."""

    cdef Node root
    # How many frozen copies read it.
    cdef int readers
    # After a flush: what is not above this stamp is gone; and by slot, whether the rest was brought back.
    cdef uint64_t floor_clock, floor_origin
    cdef bytearray sifted

    def __cinit__(self):
        self.root.due = NEVER

    def __dealloc__(self):
        cdef Py_ssize_t used = 0
        free_below(&self.root, 0, -1, &used, NOTHING_LEFT, None)


cdef void mark_slots(Node* root, bytearray flags, bytearray sifted):
    """Set a 1 for each slot that holds records, but for those of a flush that were brought back."""
    cdef Node* group
    cdef int which, slot
    if root.at == NULL:
        return
    for which in range(128):
        group = below(root, which)
        if group.count:
            for slot in range(128):
                if below(group, slot).count and (sifted is None or not sifted[which << 7 | slot]):
                    flags[which << 7 | slot] = 1


cdef Py_ssize_t NOTHING_LEFT = -0x7FFFFFFFFFFFFFFF


cdef void free_below(Node* node, int depth, int limit, Py_ssize_t* used, Py_ssize_t least, list bulky):
    """Free up to so many records (all where it is negative) or until ``used`` is below ``least``, and the nodes that are empty then."""
    cdef uint64_t* entries
    cdef uint32_t at, before
    cdef int which
    if node.at == NULL:
        return
    if depth < SLOT_DEPTH or node.size == FORK:
        for which in range(fanout(depth)):
            before = below(node, which).count
            if before or below(node, which).at != NULL:
                free_below(below(node, which), depth + 1, limit, used, least, bulky)
                before -= below(node, which).count
                node.count -= before
                if limit >= 0:
                    limit -= before
                    if (limit <= 0 or used[0] < least) and node.count:
                        return
        used[0] -= cost_of(fanout(depth) * sizeof(Node))
    else:
        entries = <uint64_t*>node.at
        for at in range(node.size):
            if entries[at]:
                used[0] -= weight_of(record_in(entries[at]))
                release(record_in(entries[at]), bulky)
                entries[at] = 0
                node.count -= 1
                limit -= 1
                if (not limit or used[0] < least) and node.count:
                    return
        used[0] -= cost_of(node.size * sizeof(uint64_t))
    free(node.at)
    node.at = NULL
    node.size = 0


@cython.final
cdef class Records:
    """Those below a node, for as long as none of them changes."""

    cdef Record** at
    cdef uint32_t count

    def __dealloc__(self):
        free(self.at)

    cdef int gather(self, Node* node) except -1:
        if node == NULL or not node.count:
            return 0
        self.at = <Record**>malloc(node.count * sizeof(Record*))
        if self.at == NULL:
            raise MemoryError
        self.add(node, SLOT_DEPTH)
        return 0

    cdef void add(self, Node* node, int depth) noexcept:
        cdef uint32_t which
        cdef uint64_t* entries
        if node.at == NULL:
            return
        if node.size == FORK:
            for which in range(<uint32_t>fanout(depth)):
                self.add(below(node, which), depth + 1)
            return
        entries = <uint64_t*>node.at
        for which in range(node.size):
            if entries[which]:
                self.at[self.count] = record_in(entries[which])
                self.count += 1
