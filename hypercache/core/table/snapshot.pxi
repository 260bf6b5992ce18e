# Snapshot: an incremental, copy-on-write view of a table at one point in time, without fork().
#
# A cursor scans the index leaf by leaf while writes continue:
#
#            already read             cursor             not yet read
#   [ leaf | leaf | leaf | leaf ]       ^       [ leaf | leaf | leaf | leaf ]
#   writes need no extra work                   a replaced or removed record moves to `saved`;
#                                               a new record gets `AFTER_SNAPSHOT`
#
# The scan returns the saved records, skips flagged records and clears their flag. Only records that change before they are read
# cost extra memory. If the table is flushed, the scan continues in the detached tree. A table has at most one such snapshot
# attached.

cdef enum:
    # In the limit of a read, a record counts once more for each of this many bytes.
    SNAPSHOT_RECORD_BYTES = 4096


# no_gc_clear: `__dealloc__` needs the table even if the snapshot is collected as part of a cycle.
@cython.final
@cython.no_gc_clear
cdef class Snapshot:
    """The records of a table at one point in time.

    Args:
        table: the table.

    Attributes:
        count: number of records.
        table: the table that has its records, or had them last.
        saved_bytes: the memory of the old versions that only this snapshot still needs.
        needs_stamps: if False, `Table.restamp` does not preserve its stamps.
    """

    cdef readonly Table table
    # The detached index after a flush; None while the records are still in the table.
    cdef DetachedTree tree
    cdef IndexCursor position
    cdef bint ended, out_of_memory
    # Old versions of records that changed before they were read.
    cdef Record** saved
    cdef size_t saved_count, saved_capacity
    # The large values that were returned. Python's reference may become the last one, and dropping that would free them at once.
    cdef list returned
    cdef readonly Py_ssize_t count, saved_bytes
    cdef public bint needs_stamps
    cdef object __weakref__

    def __cinit__(self, Table table):
        restore_all(table)
        self.table = table
        self.count = table.root.count
        self.needs_stamps = True
        self.position.length = 0
        self.returned = []
        table.reader = <PyObject*>self
        table.copies += 1

    def __dealloc__(self):
        cdef size_t pos
        for pos in range(self.saved_count):
            free_record(self.saved[pos], self.table.lazy_free)
        free(self.saved)
        if self.returned and self.table.lazy_free is not None:
            self.table.lazy_free.extend(self.returned)
        self.detach(False)
        self.table.copies -= 1

    def take(self, int limit=256):
        """Return (key, value, deadline, stamp) of about `limit` more records; an empty list at the end."""
        return self.read(limit, NULL)

    cdef list read(self, int limit, FrameWriter* frames, RdbPage page=None):
        """Return the next records. With `frames` or `page`, encode them there and return those that Python must encode."""
        cdef list rows = []
        cdef Node* root
        cdef Node* leaf
        cdef uint64_t* entries
        cdef uint32_t i
        cdef Record* record
        cdef IndexCursor before
        cdef bint later
        self.release_unused()
        while self.saved_count and limit > 0 and not (frames != NULL and is_full(frames)):
            self.saved_count -= 1
            record = self.saved[self.saved_count]
            limit -= 1 + <int>(size_of(record) // SNAPSHOT_RECORD_BYTES)
            self.saved_bytes -= record_memory(record)
            try:
                self.emit(record, frames, page, rows)
            finally:
                free_record(record, None)
        while not self.ended and limit > 0 and not (frames != NULL and is_full(frames)):
            root = &self.table.root if self.tree is None else &self.tree.root
            before = self.position
            leaf = seek(root, 0, &self.position, before.length, False)
            if leaf == NULL:
                self.detach(True)
                break
            # The cursor was below this node, so the node was emptied and refilled: all its records are new.
            later = is_ancestor(&self.position, &before)
            entries = <uint64_t*>leaf.ptr
            for i in range(leaf.size):
                if entries[i]:
                    record = record_in(entries[i])
                    if later or record.key_size & AFTER_SNAPSHOT:
                        record.key_size &= ~<uint32_t>AFTER_SNAPSHOT
                    else:
                        limit -= 1 + <int>(size_of(record) // SNAPSHOT_RECORD_BYTES)
                        self.emit(record, frames, page, rows)
            if not advance_cursor(&self.position):
                self.detach(True)
        if self.out_of_memory:
            raise MemoryError("not enough memory to save the records that changed during a snapshot")
        return rows

    def records(self):
        """Yield (key, value, deadline) of each remaining record."""
        rows = self.take()
        while rows:
            for key, value, deadline, _ in rows:
                yield key, value, deadline
            rows = self.take()

    cdef inline int emit(self, Record* record, FrameWriter* frames, RdbPage page, list rows) except -1:
        if page is not None and page.add_record(record):
            return 0
        if frames == NULL or not add_frame(frames, record, self.table.own):
            rows.append(self.tuple_of(record))
            if record.value_size == OBJECT and object_ref_of(record).weight > LAZY_FREE_BYTES:
                self.returned.append(value_of(record))
        return 0

    cdef int release_unused(self) except -1:
        """Pass the returned values that nothing else refers to on to the table, which frees them in steps."""
        cdef Py_ssize_t index
        for index in range(len(self.returned) - 1, -1, -1):
            if Py_REFCNT(PyList_GET_ITEM(self.returned, index)) == 1:
                self.table.lazy_free.append(self.returned.pop(index))
        return 0

    cdef tuple tuple_of(self, Record* record):
        return (
            key_of(record),
            tagged_value_of(record),
            deadline_of(record),
            stamp_from(record.clock, origin_of(record, self.table.own)),
        )

    cdef inline bint passed(self, uint32_t slot, uint64_t hashed) noexcept:
        """Return whether the cursor has passed a key's leaf."""
        return is_before_cursor(&self.position, slot, hashed)

    cdef void save(self, Record* record) noexcept:
        """Take ownership of a record that was removed from the table."""
        cdef Record** kept
        if self.saved_count == self.saved_capacity:
            kept = <Record**>realloc(self.saved, 2 * (self.saved_capacity + 32) * sizeof(Record*))
            if kept == NULL:
                # Out of memory: fail the snapshot rather than leave it incomplete.
                self.out_of_memory = True
                free_record(record, None)
                return
            self.saved = kept
            self.saved_capacity = 2 * (self.saved_capacity + 32)
        self.saved[self.saved_count] = record
        self.saved_count += 1
        self.saved_bytes += record_memory(record)

    cdef void move_to(self, DetachedTree tree):
        """Continue in a tree that the table has detached."""
        if not self.ended:
            self.tree = tree
            tree.readers += 1
            self.table.tree_readers = [each for each in self.table.tree_readers if each() is not None] + [weak_reference(self)]

    cdef void save_slot(self, Node* node, int depth, uint32_t slot) noexcept:
        """Take ownership of the unread records of a slot that the table is dropping."""
        cdef uint64_t* entries = <uint64_t*>node.ptr
        cdef uint32_t i, before
        cdef Record* record
        if node.ptr == NULL:
            return
        if node.size == FORK:
            for i in range(<uint32_t>fanout(depth)):
                before = child_at(node, i).count
                self.save_slot(child_at(node, i), depth + 1, slot)
                node.count -= before - child_at(node, i).count
            return
        for i in range(node.size):
            if entries[i]:
                record = record_in(entries[i])
                if not record.key_size & AFTER_SNAPSHOT and not self.passed(slot, hash_of(key_ptr(record), key_size(record))):
                    entries[i] = 0
                    node.count -= 1
                    self.table.account(-record_memory(record))
                    self.save(record)

    cdef void detach(self, bint whole):
        """Detach from the table. If the scan is not complete, the table must clear the remaining flags."""
        cdef Table table = self.table
        if self.ended:
            return
        if self.tree is not None:
            self.tree.readers -= 1
            if self.tree not in table.flushed:
                table.garbage.append(self.tree)
            self.tree = None
        else:
            table.reader = NULL
            table.marks = self.position
            table.marked = not whole
        self.ended = True


cdef int adopt_tree_readers(Table table) except -1:
    """After an exchange, let the snapshots of detached trees return them to the table that now accounts for them."""
    cdef Snapshot snapshot
    for each in table.tree_readers:
        snapshot = each()
        if snapshot is not None:
            snapshot.table.copies -= 1
            snapshot.table = table
            table.copies += 1
    return 0


class EagerSnapshot(list):
    """Eager alternative to `Snapshot`: a list of (key, value, deadline, stamp)."""

    count = property(len)
    saved_bytes = property(lambda self: 0)
    __hash__ = object.__hash__

    def take(self, limit=256):
        """Return the next records; an empty list at the end."""
        rows = self[:limit]
        del self[:limit]
        return rows

    def records(self):
        """Yield (key, value, deadline) of each remaining record."""
        while self:
            yield self.pop()[:3]
