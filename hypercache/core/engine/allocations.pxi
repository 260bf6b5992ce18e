# Decides whether a compiled command that declares `Command.allocates` may run (`hypercache.resp.state._command_memory`).
#
# The size of its keys and arguments gives an upper bound. Python makes the estimate only if that bound is not enough.

from hypercache.limits import UNMEASURED_MAX_BYTES

cdef size_t UNMEASURED_BYTES = UNMEASURED_MAX_BYTES

cdef enum:
    # No declaration exceeds this multiple of the stored size, which is a few bytes for the shortest elements of a list.
    ALLOCATION_MAX_FACTOR = 128


cdef bint has_memory_for(Engine engine, Request* request) except -1:
    """Return whether a command may run. If not, its Python function replies with the error."""
    cdef SharedState core = engine.core
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef Record* record
    cdef size_t bound = 0
    cdef int i
    for i in range(1, request.count):
        bound += a[i].size
        if i == 1 or not core.has_one_key[request.op]:
            record = engine.table.find_in(slot_of(a[i].ptr, a[i].size), hash_of(a[i].ptr, a[i].size), a[i].ptr, a[i].size)
            bound += 0 if record == NULL else record_memory(record)
    bound *= ALLOCATION_MAX_FACTOR
    if core.grows[request.op]:
        core.unmeasured += bound
        if core.unmeasured <= UNMEASURED_BYTES:
            return True
    elif bound <= core.reply_max:
        return True
    allocates = core.entries[request.op].allocates
    if not core.server.admission.memory.admits(allocates, engine.store, engine.list_of(request), core.unmeasured):
        return False
    if core.grows[request.op]:
        core.unmeasured = 0
    return True
