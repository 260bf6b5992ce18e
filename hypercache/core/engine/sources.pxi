# Stores with a source of missing keys: a loader or the storage tier. The core runs every command for which the source has nothing
# to do, and leaves the others to `hypercache.resp.execution.local_run`, which fetches their keys and protects them from eviction.

cdef enum:
    # `hypercache.resp.table.Needs.VALUE`.
    NEEDS_VALUE = 2


cdef bint needs_source(Engine engine, Request* request, Argument* a) except -1:
    """Return whether the store's source may have to act on a command: load or refresh a key, or notice its deletion."""
    cdef SharedState core = engine.core
    cdef Table table = engine.table
    cdef int op = request.op, needs = needs_of(core, request, a)
    cdef int first = core.key_range[op][0], last = core.key_range[op][1], step = core.key_range[op][2], i
    cdef bint reads = needs >= table.source_needs, deletes = core.deletes[op] and table.origin is not None
    cdef int64_t count = 0
    if not (reads or deletes):
        return False
    if reads and (core.grows[op] or core.runs_scripts[op]) and must_evict(engine):
        # The eviction could remove the very key that the command is about to read.
        return True
    if not core.minimum[op] <= request.count <= core.maximum[op] or core.reaches_keys[op]:
        return True
    if core.runs_scripts[op]:
        if not to_int64(a[2].ptr, a[2].size, &count) or not 0 <= count <= request.count - 3:
            return True
        first, last, step = 3, 2 + <int>count, 1
    elif not first:
        find_keys = core.entries[op].find_keys
        for i in () if find_keys is None else find_keys([bytes_of(&a[i]) for i in range(request.count)]):
            if (
                not 0 < i < request.count
                or (reads and not is_cached(engine, request, a, i, needs))
                or (deletes and is_tracked(engine, &a[i]))
            ):
                return True
        return False
    last = min(last, request.count - 1) if last >= 0 else request.count + last
    while first <= last:
        if (reads and not is_cached(engine, request, a, first, needs)) or (deletes and is_tracked(engine, &a[first])):
            return True
        first += max(step, 1)
    return False


cdef inline int needs_of(SharedState core, Request* request, Argument* a) except -1:
    """Return the key state that a request needs (`hypercache.resp.table.Command.needs_of`)."""
    cdef int i, needs = core.needs[request.op]
    cdef bytes word
    if request.count > core.minimum[request.op]:
        for word, raised in <tuple>core.need_options[request.op]:
            for i in range(core.minimum[request.op], request.count):
                if is_word(&a[i], PyBytes_AS_STRING(word), PyBytes_GET_SIZE(word)):
                    needs = max(needs, <int>raised)
    return needs


cdef inline bint is_cached(Engine engine, Request* request, Argument* a, int index, int needs) except -1:
    """Return whether the key at an argument index is live and certainly not due for a refresh."""
    cdef Table table = engine.table
    cdef Argument* key = &a[index]
    cdef Record* record
    if index == engine.core.key_index[request.op]:
        record = table.find_in(request.slot, request.hashed, key.ptr, key.size)
    else:
        record = table.find_in(slot_of(key.ptr, key.size), hash_of(key.ptr, key.size), key.ptr, key.size)
    if record == NULL:
        return False
    if not record.key_size & EXPIRES or deadline_of(record) - table.now > table.refresh_window_ms:
        return True
    if deadline_of(record) <= table.now:
        return False
    if needs < NEEDS_VALUE or table.origin is None:
        return True
    freshness = table.origin.freshness.get((engine.store.name, bytes_of(key)))
    return freshness is None or table.now < <int64_t>freshness.refresh_from_ms


cdef inline bint is_tracked(Engine engine, Argument* key) except -1:
    """Return whether the loader has cached that a key is absent, which a deletion invalidates."""
    absent = engine.table.origin.absent_keys
    return bool(absent) and (engine.store.name, bytes_of(key)) in absent


cdef inline bint has_memory_limit(Engine engine) noexcept:
    return engine.table.limit != 0 or engine.core.memory.bound != 0


cdef inline bint must_evict(Engine engine) noexcept:
    """Return whether a write may evict before it runs."""
    cdef Py_ssize_t bound = engine.core.memory.bound
    return exceeds_limit(engine.table) or (bound != 0 and engine.core.memory.used + engine.core.memory.overhead > bound)


cdef inline bint exceeds_limit(Table table) noexcept:
    """Return whether a store may exceed its own memory limit. With a storage tier, only Python can tell."""
    return table.limit != 0 and (table.backed or table.bytes_used + table.overhead > table.limit)


cdef bint runs_without_source(Engine engine, Request* request) except -1:
    """Return whether a local command of a pending batch may run now. With a storage tier, a write may have to wait for memory."""
    cdef int op = request.op
    if engine.table.backed and engine.core.writes[op] and has_memory_limit(engine):
        pressure = engine.store.pressure
        if pressure is not None and not pressure.admits(engine.store, engine.core.entries[op]):
            return False
    return not needs_source(engine, request, &engine.reader.arguments[request.first])


cdef bint may_wait_for_source(Engine engine, Request* requests, int count) except -1:
    """Return whether a remote command may wait for the source on its primary, judging by the local replica if there is one."""
    cdef int i
    for i in range(count):
        if not is_own(engine, &requests[i]) and needs_source(engine, &requests[i], &engine.reader.arguments[requests[i].first]):
            return True
    return False


cdef bint transaction_needs_source(Engine engine, Transaction queue) except -1:
    """Like `needs_source`, for all commands of a transaction. One of them could evict a key that a later one reads."""
    cdef bint may_evict = queue.grows and has_memory_limit(engine)
    cdef Request* request
    cdef Argument* a = <Argument*>engine.core.scratch
    cdef int i, k
    for i in range(queue.count):
        request = &queue.requests[i]
        if request.count * sizeof(Argument) > SCRATCH_BYTES:
            return True
        # Until the transaction runs, its arguments are offsets.
        for k in range(request.count):
            a[k] = queue.reader.arguments[request.first + k]
            a[k].ptr = queue.data + <size_t>a[k].ptr
        if (may_evict and needs_of(engine.core, request, a) >= engine.table.source_needs) or needs_source(engine, request, a):
            return True
    return False
