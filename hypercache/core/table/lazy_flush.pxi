# Lazy flush, and cleanup after an aborted snapshot.
#
# A flush replicated from another node deletes only records stamped at or below its floor. The table detaches its whole index, and
# newer records are moved back slot by slot, on access or in the background.


cdef void restore_all(Table table):
    cdef int before
    while table.flushed:
        before = len(table.flushed)
        restore_some(table, 1 << 30)
        if len(table.flushed) == before:
            # Out of memory: the rest is restored later.
            return


cdef void restore_some(Table table, int limit):
    """Restore slots of the oldest flushed tree, up to about `limit` slots and records."""
    cdef DetachedTree tree = table.flushed[0]
    cdef Py_ssize_t before
    cdef int slot
    for slot in range(SLOT_MASK + 1):
        if not tree.restored[slot]:
            before = tree.root.count
            if not restore_from(table, tree, slot):
                return
            limit -= 1 + <int>(before - tree.root.count)
            if limit <= 0:
                return
    table.flushed.remove(tree)
    table.garbage.append(tree)


cdef void restore(Table table, uint32_t slot):
    """Restore a slot from all flushed trees."""
    cdef DetachedTree tree
    if slot <= SLOT_MASK:
        for tree in table.flushed:
            if not tree.restored[slot]:
                restore_from(table, tree, slot)


cdef bint restore_from(Table table, DetachedTree tree, uint32_t slot):
    """Move a slot's records above the floor back into the table. Return False if out of memory; a later call retries."""
    cdef Node* group
    cdef Node* node
    cdef uint32_t gone
    cdef Py_ssize_t used = 0
    cdef bint whole = True
    if tree.root.ptr != NULL and child_at(&tree.root, slot >> 7).ptr != NULL:
        group = child_at(&tree.root, slot >> 7)
        node = child_at(group, slot & 127)
        gone = node.count
        whole = restore_below(table, tree, node, SLOT_DEPTH, slot, &used)
        gone -= node.count
        group.count -= gone
        tree.root.count -= gone
        table.account(used)
    if whole:
        tree.restored[slot] = 1
    return whole


cdef bint restore_below(Table table, DetachedTree tree, Node* node, int depth, uint32_t slot, Py_ssize_t* used):
    cdef uint64_t* entries
    cdef Record* record
    cdef uint32_t i, gone
    cdef uint64_t origin
    if node.size == FORK:
        for i in range(<uint32_t>fanout(depth)):
            gone = child_at(node, i).count
            if not restore_below(table, tree, child_at(node, i), depth + 1, slot, used):
                node.count -= gone - child_at(node, i).count
                return False
            node.count -= gone - child_at(node, i).count
        return True
    entries = <uint64_t*>node.ptr
    for i in range(node.size):
        if not entries[i]:
            continue
        record = record_in(entries[i])
        origin = origin_of(record, table.own)
        if record.clock > tree.floor_clock or (record.clock == tree.floor_clock and origin > tree.floor_origin):
            if not reinsert(table, record, slot, tree.readers != 0, used):
                return False
        elif not tree.readers:
            used[0] -= record_memory(record)
            free_record(record, table.lazy_free)
        if not tree.readers:
            entries[i] = 0
            node.count -= 1
    return True


cdef bint reinsert(Table table, Record* record, uint32_t slot, bint as_copy, Py_ssize_t* used):
    """Insert a record, or a copy of it, into the table unless the key already exists. Return False if out of memory."""
    cdef Path path
    cdef Record* copy = record
    cdef Node* node
    cdef uint64_t hashed = hash_of(key_ptr(record), key_size(record))
    cdef int64_t deadline = deadline_of(record)
    cdef int depth
    if not walk(&table.root, slot, hashed, True, &path, used):
        shrink_path(&path, used)
        return False
    node = path.nodes[path.last]
    if node.ptr != NULL and entry_of(node, hashed, key_ptr(record), key_size(record)) != NULL:
        return True
    if as_copy:
        copy = <Record*>hc_alloc(size_of(record))
        if copy != NULL:
            memcpy(copy, record, size_of(record))
            used[0] += record_memory(record)
    if copy == NULL or not reserve_bucket(node, used) or (extension_of(copy) != NULL and not reserve_tags(table, tags_of(copy))):
        if as_copy and copy != NULL:
            used[0] -= record_memory(copy)
            hc_free(copy)
        shrink_path(&path, used)
        return False
    if as_copy and copy.value_size == OBJECT:
        Py_INCREF(value_of(copy))
    copy.key_size &= ~<uint32_t>AFTER_SNAPSHOT
    if extension_of(copy) != NULL:
        extension_of(copy).sequence = 0
        table.tagged.link(copy, NULL)
    add_entry(<uint64_t*>node.ptr, node.size, <uint64_t>copy | hashed >> 48 << 48)
    table.changes += 1
    path.nodes[SLOT_DEPTH].version = table.changes
    for depth in range(path.last + 1):
        node = path.nodes[depth]
        node.count += 1
        if deadline:
            node.expiring += 1
            node.due = min(node.due, deadline)
    return True


cdef void clear_snapshot_flags(Table table):
    """Clear, in one leaf, the `AFTER_SNAPSHOT` flags left by an aborted snapshot."""
    cdef Node* leaf = seek(&table.root, 0, &table.marks, table.marks.length, False)
    cdef uint64_t* entries
    cdef uint32_t i
    if leaf == NULL:
        table.marked = False
        return
    entries = <uint64_t*>leaf.ptr
    for i in range(leaf.size):
        if entries[i]:
            record_in(entries[i]).key_size &= ~<uint32_t>AFTER_SNAPSHOT
    table.marked = advance_cursor(&table.marks)
