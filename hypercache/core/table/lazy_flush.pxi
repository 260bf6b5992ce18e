# Lazy flush, and cleanup after an aborted snapshot.
#
# A flush replicated from another node deletes only records stamped at or below its floor. The table detaches its whole index, and
# newer records are moved back slot by slot, on access or in the background.


cdef void sift_all(Table table):
    cdef int before
    while table.old:
        before = len(table.old)
        sift_some(table, 1 << 30)
        if len(table.old) == before:
            # Out of memory: the rest is restored later.
            return


cdef void sift_some(Table table, int limit):
    """Restore slots of the oldest flushed tree, up to about `limit` slots and records."""
    cdef Tree tree = table.old[0]
    cdef Py_ssize_t before
    cdef int slot
    for slot in range(SLOT_MASK + 1):
        if not tree.sifted[slot]:
            before = tree.root.count
            if not restore_from(table, tree, slot):
                return
            limit -= 1 + <int>(before - tree.root.count)
            if limit <= 0:
                return
    table.old.remove(tree)
    table.buried.append(tree)


cdef void restore(Table table, uint32_t slot):
    """Restore a slot from all flushed trees."""
    cdef Tree tree
    if slot <= SLOT_MASK:
        for tree in table.old:
            if not tree.sifted[slot]:
                restore_from(table, tree, slot)


cdef bint restore_from(Table table, Tree tree, uint32_t slot):
    """Move a slot's records above the floor back into the table. Return False if out of memory; a later call retries."""
    cdef Node* group
    cdef Node* node
    cdef uint32_t gone
    cdef Py_ssize_t used = 0
    cdef bint whole = True
    if tree.root.at != NULL and below(&tree.root, slot >> 7).at != NULL:
        group = below(&tree.root, slot >> 7)
        node = below(group, slot & 127)
        gone = node.count
        whole = restore_below(table, tree, node, SLOT_DEPTH, slot, &used)
        gone -= node.count
        group.count -= gone
        tree.root.count -= gone
        table.take(used)
    if whole:
        tree.sifted[slot] = 1
    return whole


cdef bint restore_below(Table table, Tree tree, Node* node, int depth, uint32_t slot, Py_ssize_t* used):
    cdef uint64_t* entries
    cdef Record* record
    cdef uint32_t at, gone
    cdef uint64_t origin
    if node.size == FORK:
        for at in range(<uint32_t>fanout(depth)):
            gone = below(node, at).count
            if not restore_below(table, tree, below(node, at), depth + 1, slot, used):
                node.count -= gone - below(node, at).count
                return False
            node.count -= gone - below(node, at).count
        return True
    entries = <uint64_t*>node.at
    for at in range(node.size):
        if not entries[at]:
            continue
        record = record_in(entries[at])
        origin = origin_of(record, table.own)
        if record.clock > tree.floor_clock or (record.clock == tree.floor_clock and origin > tree.floor_origin):
            if not bring_back(table, record, slot, tree.readers != 0, used):
                return False
        elif not tree.readers:
            used[0] -= weight_of(record)
            release(record, table.bulky)
        if not tree.readers:
            entries[at] = 0
            node.count -= 1
    return True


cdef bint bring_back(Table table, Record* record, uint32_t slot, bint as_copy, Py_ssize_t* used):
    """Insert a record, or a copy of it, into the table unless the key already exists. Return False if out of memory."""
    cdef Path path
    cdef Record* copy = record
    cdef Node* node
    cdef uint64_t hashed = hash_of(key_at(record), key_size(record))
    cdef int64_t deadline = deadline_of(record)
    cdef int depth
    if not walk(&table.root, slot, hashed, True, &path, used):
        tidy(&path, used)
        return False
    node = path.nodes[path.last]
    if node.at != NULL and entry_of(node, hashed, key_at(record), key_size(record)) != NULL:
        return True
    if as_copy:
        copy = <Record*>hc_alloc(room_for(size_of(record)))
        if copy != NULL:
            memcpy(copy, record, size_of(record))
            used[0] += weight_of(record)
    if copy == NULL or not has_place(node, used):
        if as_copy and copy != NULL:
            used[0] -= weight_of(copy)
            free(copy)
        tidy(&path, used)
        return False
    if as_copy and copy.value_size == OBJECT:
        Py_INCREF(value_of(copy))
    copy.key_size &= ~<uint32_t>YOUNGER
    add_entry(<uint64_t*>node.at, node.size, <uint64_t>copy | hashed >> 48 << 48)
    table.changes += 1
    path.nodes[SLOT_DEPTH].version = table.changes
    for depth in range(path.last + 1):
        node = path.nodes[depth]
        node.count += 1
        if deadline:
            node.expiring += 1
            node.due = min(node.due, deadline)
    return True


cdef void unmark(Table table):
    """Clear, in one leaf, the `AFTER_SNAPSHOT` flags left by an aborted snapshot."""
    cdef Node* leaf = seek(&table.root, 0, &table.marks, table.marks.length, False)
    cdef uint64_t* entries
    cdef uint32_t at
    if leaf == NULL:
        table.marked = False
        return
    entries = <uint64_t*>leaf.at
    for at in range(leaf.size):
        if entries[at]:
            record_in(entries[at]).key_size &= ~<uint32_t>YOUNGER
    table.marked = step_over(&table.marks)
