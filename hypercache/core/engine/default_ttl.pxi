# Stores with a default TTL: a key that is written without a deadline gets one (`hypercache.store.store.Store.put`).
#
# `Table.set` applies it to inline values. For all other writes, the engine checks the keys before and after the command.


cdef inline bint dispatch_with_ttl(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Run a command as `Engine.dispatch` does, and apply the store's default TTL if it has one."""
    cdef int op = request.op
    if not engine.table.ttl_ms or engine.core.only_reads[op] or family_of(op) == FAMILY_EXPIRY or op in (DEL, UNLINK):
        return engine.dispatch(request, out)
    return dispatch_expiring_write(engine, request, out)


cdef bint dispatch_expiring_write(Engine engine, Request* request, OutputBuffer* out) except -1:
    cdef Table table = engine.table
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef KeyRange keys = possible_keys(engine.core, request)
    cdef uint64_t clock = table.clock
    cdef KeyLookup found
    cdef int i = keys.first
    while i <= keys.last:
        find_argument(engine, request, a, i, &found)
        if found.record != NULL and found.record.value_size == OBJECT and not found.deadline:
            # A change in place would be journaled with the old deadline. Once Python has changed the key, it has one.
            return False
        i += keys.step
    if not engine.dispatch(request, out):
        return False
    i = keys.first
    while i <= keys.last and table.clock != clock:
        find_argument(engine, request, a, i, &found)
        if found.record != NULL and not found.deadline and clock < found.record.clock <= table.clock:
            table.change_deadline(
                a[i].ptr, a[i].size, found.slot, found.hashed, table.now + table.ttl_ms, found.record.clock, table.own
            )
        i += keys.step
    return True


cdef inline KeyRange possible_keys(SharedState core, Request* request) noexcept:
    """Return the arguments that may be keys: all of them if their positions vary."""
    cdef KeyRange keys
    if not find_fixed_keys(core, request, &keys):
        keys = KeyRange(1, request.count - 1 if core.has_keys[request.op] else 0, 1)
    return keys


cdef inline void find_argument(Engine engine, Request* request, Argument* a, int index, KeyLookup* found) noexcept:
    """Look up the key at an argument index, even if it has expired."""
    found.key = &a[index]
    if index == 1 and engine.core.key_index[request.op] == 1:
        found.slot, found.hashed = request.slot, request.hashed
    else:
        found.slot, found.hashed = slot_of(a[index].ptr, a[index].size), hash_of(a[index].ptr, a[index].size)
    found.record = engine.table.find_in(found.slot, found.hashed, a[index].ptr, a[index].size)
    found.deadline = 0 if found.record == NULL else deadline_of(found.record)
