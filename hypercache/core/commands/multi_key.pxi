# Helpers and dispatch for multi-key commands. All keys are looked up and checked before any of them changes.

cdef struct KeyLookup:
    # The result of a key lookup.
    Argument* key
    uint32_t slot
    uint64_t hashed
    Record* record
    int64_t deadline


cdef bint lookup_key(Engine engine, Argument* key, KeyLookup* found) except -1:
    """Look up a key. Return False if it has expired or has a fill lease, which Python handles."""
    found.key = key
    found.slot, found.hashed = slot_of(key.ptr, key.size), hash_of(key.ptr, key.size)
    found.record = engine.table.find_in(found.slot, found.hashed, key.ptr, key.size)
    found.deadline = 0 if found.record == NULL else deadline_of(found.record)
    return (not found.deadline or found.deadline > engine.table.now) and not engine.table.is_leased(key, found.slot)


cdef inline void count_read(Engine engine, KeyLookup* found) noexcept:
    engine.count_lookup(found.record)
    if found.record != NULL:
        engine.table.count_use(found.record)


cdef int store_packed(Engine engine, KeyLookup* found, PackedBuilder* builder, int code, bint modifies=True) except -1:
    """Store a packed value, or delete the key if it is empty. The key keeps its deadline and tags if the command `modifies` it."""
    cdef Argument string
    if builder.count:
        finish(builder, code, &string)
        engine.set(found.key, &string, found.deadline if modifies else 0, found.slot, found.hashed, PACKED, modifies)
    elif found.record != NULL:
        remove_key(engine, found.key, found.slot, found.hashed)
    return 0


cdef int set_object(Table table, Argument* key, uint32_t slot, object value, int64_t deadline) except -1:
    """Replace a key's value and tags with an object, and journal the change."""
    table.clock += 1
    return table.note_set(key, slot, table.put(bytes_of(key), value, deadline, stamp_from(table.clock, table.own)))


cdef inline int numkeys_index(int op) noexcept nogil:
    """Return the index of a command's numkeys argument, or 0 if it has none."""
    if key_layout(op) == KEYS_NUMKEYS:
        return 1
    return 2 if key_layout(op) in (KEYS_DESTINATION_NUMKEYS, KEYS_TIMEOUT_NUMKEYS) else 0


cdef bint keys_in_one_owned_slot(Engine engine, Request* request, Argument* a) noexcept:
    """Return whether all keys of a command are in one slot that this node serves."""
    cdef int slot = common_slot(engine, request, a)
    return slot >= 0 and (engine.owns == NULL or engine.owns[slot])


cdef int common_slot(Engine engine, Request* request, Argument* a) noexcept:
    """Return the slot that all keys of a command share; -1 if there is none, or only Python can tell."""
    cdef int op = request.op, number = numkeys_index(request.op)
    cdef int i = engine.core.key_range[op][0], last = engine.core.key_range[op][1]
    cdef int step = engine.core.key_range[op][2]
    cdef int64_t count = 0
    cdef uint32_t slot
    if number:
        if number >= request.count or not to_int64(a[number].ptr, a[number].size, &count) or not 0 < count < request.count - number:
            return -1
        i, last, step = number + 1, number + <int>count, 1
    elif last < 0:
        last += request.count
    if i < 1 or step < 1 or last >= request.count or last < i:
        return -1
    slot = slot_of(a[i].ptr, a[i].size)
    if key_layout(op) == KEYS_DESTINATION_NUMKEYS and slot_of(a[1].ptr, a[1].size) != slot:
        return -1
    while i <= last:
        if slot_of(a[i].ptr, a[i].size) != slot:
            return -1
        i += step
    return slot


cdef bint run_multi_key(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a multi-key command. Return False, with nothing changed, to fall back to Python."""
    cdef int op = request.op
    cdef size_t replies = out.size
    cdef bint done
    if not engine.core.minimum[op] <= request.count <= engine.core.maximum[op] or (
        engine.core.grows[op] and not engine.ensure_memory()
    ):
        return False
    if family_of(op) == FAMILY_SET_ALGEBRA:
        done = run_on_sets(engine, request, a, out)
    elif family_of(op) == FAMILY_LIST_MOVE:
        done = run_on_lists(engine, request, a, out)
    elif family_of(op) == FAMILY_BITMAP:
        done = run_on_bits(engine, request, a, out)
    else:
        done = run_on_keys(engine, request, a, out)
    if not done:
        out.size = replies
    return done
