# ACL checks that need no Python. They may only allow: `hypercache.resp.acl.permissions.Permissions.denial` decides all other cases.

cdef enum:
    # The values of the mask that `SharedState.allowed_by` returns. 0 means that Python must check.
    ALLOWED = 1
    IF_KEYS_MATCH
    IF_CHANNEL_MATCHES


cdef int permission_for(SharedState core, int op, grants) except -1:
    """Return the condition under which a user may run a command."""
    entry = core.entries[op]
    if entry.channels:
        return ALLOWED if entry.name in grants.all_channels else IF_CHANNEL_MATCHES if entry.name in grants.publishing else 0
    if entry.name in grants.free or core.logs_in[op]:
        return ALLOWED
    if entry.name not in grants.prefixed or core.reaches_keys[op] or op == core.batch_op:
        return 0
    if core.is_connection[op] or op in (core.multi_op, core.exec_op, core.discard_op):
        return ALLOWED
    return IF_KEYS_MATCH if core.has_keys[op] else 0


cdef bint has_allowed_keys(Engine engine, Request* request, Argument* a) except -1:
    """Return whether all keys of a command match the user's key patterns."""
    cdef SharedState core = engine.core
    cdef GlobSet patterns = engine.readable_keys if core.only_reads[request.op] else engine.writable_keys
    cdef KeyRange keys
    cdef int i
    if not core.minimum[request.op] <= request.count <= core.maximum[request.op]:
        return False
    if find_keys(core, request, a, &keys):
        while keys.first <= keys.last and patterns.matches_any(&a[keys.first]):
            keys.first += keys.step
        return keys.first > keys.last
    finder = core.entries[request.op].find_keys
    if finder is None or core.runs_scripts[request.op]:
        return False
    for i in finder([bytes_of(&a[i]) for i in range(request.count)]):
        if not 0 < i < request.count or not patterns.matches_any(&a[i]):
            return False
    return True
