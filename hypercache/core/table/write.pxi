# The steps of `Table.write`, in order.

from hypercache.limits import RECENT_REMOVALS_MAX_BYTES

cdef Py_ssize_t _REMOVALS_MAX_BYTES = RECENT_REMOVALS_MAX_BYTES


cdef inline int prepare_write(Table table, const char* key, size_t size, uint32_t slot) except -1:
    """Stop waiting for a key, end its fill lease, and restore its slot after a lazy flush."""
    if table.missing_slots is not None and PyByteArray_AS_STRING(table.missing_slots)[slot]:
        table.missing.discard(PyBytes_FromStringAndSize(key, size))
    table.end_lease(key, size, slot)
    if table.flushed:
        restore(table, slot)
    return 0


cdef inline bint find_tombstone(Table table, uint32_t slot, const char* key, size_t size, Stamp* stamp) except -1:
    """Return whether a key has a tombstone or was removed recently. If so, set `stamp`."""
    cdef KeyStamps stamps = table.deleted_by_slot.get(slot) if table.deleted_by_slot else None
    if stamps is not None and stamps.find(key, size, stamp):
        return True
    if table.removals:
        for stamps in table.removals:
            if stamps.find(key, size, stamp):
                return True
    return False


cdef inline bint find_deletion(store, Table table, bytes key, Stamp* stamp) except -1:
    """Like `find_tombstone`, but ignore a deletion that a flush covers."""
    cdef const char* name = PyBytes_AS_STRING(key)
    if not find_tombstone(table, slot_of(name, PyBytes_GET_SIZE(key)), name, PyBytes_GET_SIZE(key), stamp):
        return False
    floor = store.floor
    return not floor or is_later_stamp(stamp[0], unboxed_stamp(floor))


cdef inline int discard_tombstone(Table table, uint32_t slot, const char* key, size_t size) except -1:
    """Remove the tombstone of a key that was written again, if it has one."""
    cdef Py_ssize_t before
    cdef Stamp stamp
    cdef KeyStamps stamps
    if table.removals:
        for stamps in table.removals:
            stamps.remove(key, size)
    stamps = table.deleted_by_slot.get(slot) if table.deleted_by_slot else None
    if stamps is None or not stamps.find(key, size, &stamp):
        return 0
    before = table.deleted.used_bytes
    table.deleted.discard(slot, PyBytes_FromStringAndSize(key, size))
    return account_tombstones(table, before)


cdef inline int note_removal(Table table, uint32_t slot, const char* key, size_t size, Stamp stamp, bint had_deadline) except -1:
    """Remember that a key without a tombstone was removed (`hypercache.store.replica.note_removal`)."""
    cdef KeyStamps latest
    cdef Py_ssize_t before
    if table.forgets_any or (table.forgets_volatile and had_deadline):
        latest = table.removals[0]
        if latest.entries.bytes_used < _REMOVALS_MAX_BYTES:
            return latest.put(key, size, stamp)
        table.deleted.add_removal(PyBytes_FromStringAndSize(key, size), boxed_stamp(stamp))
        return 0
    before = table.deleted.used_bytes
    table.deleted.bury(slot, PyBytes_FromStringAndSize(key, size), boxed_stamp(stamp))
    return account_tombstones(table, before)


cdef inline int account_tombstones(Table table, Py_ssize_t before) except -1:
    """Count a change of the tombstones' size towards the store's and the node's memory limit."""
    cdef Py_ssize_t growth = <Py_ssize_t>table.deleted.used_bytes - before
    table.overhead += growth
    if table.memory is not None:
        table.memory.overhead += growth
    return 0


cdef int abort_write(Table table, Path* path, Py_ssize_t used) except -1:
    """Free the index nodes that were created for a write, and raise MemoryError."""
    shrink_path(path, &used)
    table.account(used)
    raise MemoryError


cdef inline bint is_reusable(Record* old, uint32_t kind, size_t size, bint snapshot_pending) noexcept:
    """Return whether a record of this kind and size can overwrite the old one. A snapshot may still have to read that."""
    return (
        old.value_size != OBJECT
        and kind != OBJECT
        and allocation_size(size_of(old)) == allocation_size(size)
        and (not snapshot_pending or old.key_size & AFTER_SNAPSHOT != 0)
    )


cdef inline void fill_record(
    Record* record, uint32_t flags, uint64_t clock, const char* value, size_t size, uint32_t kind
) noexcept:
    """Write a record's header and value. ``flags`` includes the size of the key."""
    record.key_size = flags
    record.clock = clock
    record.value_size = OBJECT if kind == OBJECT else <uint32_t>size | kind
    memcpy(value_ptr(record), value, size)


cdef inline void index_record(Table table, Node* leaf, uint64_t* entry, Record* record, Record* old, uint64_t hashed) noexcept:
    """Point the key's index entry at a record, and count the access. ``entry`` is NULL for a new key."""
    if entry == NULL:
        add_entry(<uint64_t*>leaf.ptr, leaf.size, <uint64_t>record | hashed >> 48 << 48)
        record.used = (COUNTED | table.minute << 8 | USES_FIRST) if table.counts_uses else table.tick
    else:
        table.count_use(record)
        if record != old:
            entry[0] = <uint64_t>record | hashed >> 48 << 48


cdef inline void count_write(Table table, Path* path, bint is_new, int had_deadline, int64_t deadline) noexcept:
    """Update the slot's version, and the key counts and earliest deadlines from the root to the leaf."""
    cdef Node* node
    cdef int depth, has_deadline = 1 if deadline else 0
    table.changes += 1
    path.nodes[SLOT_DEPTH].version = table.changes
    if is_new or has_deadline or had_deadline:
        for depth in range(path.last + 1):
            node = path.nodes[depth]
            if is_new:
                node.count += 1
            node.expiring += has_deadline - had_deadline
            if has_deadline and deadline < node.due:
                node.due = deadline
