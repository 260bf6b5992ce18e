# Active expiry: incremental removal of expired records.


@cython.final
cdef class Expiry:
    """State of one call of `Table.expire`."""

    cdef Table table
    cdef int limit, left, seen, removed
    cdef list removed_keys
    cdef RunningDigest* digest  # of the current slot
    cdef bytes owned  # None for all slots
    cdef int64_t others_ms

    def __cinit__(self, Table table, int limit, bint named, owned, int64_t others_ms):
        self.table = table
        self.owned = None if owned is None else bytes(owned)
        self.others_ms = others_ms
        self.limit = self.left = limit
        self.removed_keys = [] if named else None

    cdef inline int64_t latest_in(self, uint32_t slot) noexcept:
        """Return the latest deadline of the records to remove from a slot."""
        if self.owned is None or (slot < PyBytes_GET_SIZE(self.owned) and PyBytes_AS_STRING(self.owned)[slot]):
            return self.table.now
        return self.others_ms

    cdef void expire_below(self, Node* node, int depth, uint32_t slot, Py_ssize_t* used):
        """Remove the expired records below a node and update its earliest deadline."""
        cdef int which, before = self.removed
        cdef uint32_t below
        cdef int64_t due = NEVER
        if depth == SLOT_DEPTH:
            self.digest = running_digest(self.table, slot, node)
        if depth >= SLOT_DEPTH and node.size != FORK:
            self.expire_leaf(node, slot, used)
        else:
            for which in range(fanout(depth)):
                below = slot | which if depth == 1 else slot
                if self.left > 0 and child_at(node, which).due <= self.latest_in(below):
                    self.expire_below(child_at(node, which), depth + 1, below, used)
                due = min(due, child_at(node, which).due)
            node.count -= self.removed - before
            node.expiring -= self.removed - before
            node.due = due
            if not node.count and node.ptr != NULL:
                used[0] -= allocation_size(fanout(depth) * sizeof(Node))
                hc_free(node.ptr)
                node.ptr = NULL
                node.size = 0
                node.due = NEVER
        if depth == SLOT_DEPTH and self.removed > before:
            self.table.changes += 1
            node.version = self.table.changes
            digest_with(self.table, self.digest, NULL)

    cdef void expire_leaf(self, Node* leaf, uint32_t slot, Py_ssize_t* used):
        cdef Table table = self.table
        cdef uint64_t* entries = <uint64_t*>leaf.ptr
        cdef Record* record
        cdef uint32_t pos = 0
        cdef int64_t deadline, due = NEVER, latest = self.latest_in(slot)
        cdef bint needed = False
        while pos < leaf.size:
            if not entries[pos]:
                pos += 1
                continue
            record = record_in(entries[pos])
            if pos + PREFETCH_DISTANCE < leaf.size and entries[pos + PREFETCH_DISTANCE]:
                prefetch(record_in(entries[pos + PREFETCH_DISTANCE]))
                prefetch(<char*>record_in(entries[pos + PREFETCH_DISTANCE]) + 64)
            self.seen += 1
            deadline = deadline_of(record)
            if not deadline or deadline > latest:
                if deadline:
                    due = min(due, deadline)
                pos += 1
                continue
            if self.left <= 0:
                due = leaf.due
                break
            if self.removed_keys is not None:
                self.removed_keys.append((key_of(record), stamp_from(record.clock, origin_of(record, table.own))))
            if table.reader != NULL:
                needed = not (<Snapshot>table.reader).passed(slot, hash_of(key_ptr(record), key_size(record)))
            # Removal may shift another entry into this bucket, so do not advance.
            remove_entry(entries, leaf.size, pos)
            leaf.count -= 1
            leaf.expiring -= 1
            self.removed += 1
            self.left -= 1
            used[0] -= record_memory(record)
            self.digest = digest_without(table, self.digest, record)
            note_change(table, record)
            table.retire_record(record, needed)
        leaf.due = due
        if not leaf.count:
            drop_leaf(leaf, used)
        elif leaf.size > LEAF_MIN_SIZE and leaf.count * 4 < leaf.size:
            resize(leaf, max(<uint32_t>LEAF_MIN_SIZE, leaf.size >> 1), used)
        if self.seen >= 10 * self.limit:
            self.left = 0
