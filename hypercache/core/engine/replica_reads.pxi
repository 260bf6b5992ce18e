# Reads at the local replica, for a client that has sent READONLY.
#
# `hypercache.routing.router.Router.replica_slots` extends the slots that this node serves, for reads only. Such a read then takes
# the same path as at a primary. A read that Python may run here, but the core may not, must never be forwarded by the core.


cdef inline bint has_replica_changed(Engine engine) except -1:
    """Return whether an input of `Engine.replica_slots` has changed, other than the ring."""
    return engine.router.halted is not engine.halted


cdef int refresh_replica_slots(Engine engine) except -1:
    """Reload the slots that the client may read at the local replica."""
    engine.replica_slots = NULL
    if not engine.readonly:
        return 0
    engine.halted = engine.router.halted
    engine.replica_map = engine.router.replica_slots(engine.store)
    if engine.replica_map is not None:
        engine.replica_slots = <const uint8_t*>PyBytes_AS_STRING(engine.replica_map)
    return 0


cdef inline bint has_replica_of(Engine engine, Request* request) noexcept:
    """Return whether a command is a read that Python would run at the local replica, judging by its first key."""
    return engine.replica_slots != NULL and engine.replica_slots[request.slot] and engine.core.is_readonly[request.op]


cdef inline bint reads_replica_slot(Engine engine, Request* request) noexcept:
    """Return whether the core may run a command at the local replica, judging by its first key."""
    return engine.replica_slots != NULL and engine.replica_slots[request.slot] and engine.core.runs_at_replica[request.op]


cdef inline bint reads_replica(Engine engine, Request* request, Argument* a) noexcept:
    """Like `reads_replica_slot`, for all keys of a command. In a sharded store they must share a slot."""
    cdef int slot
    if engine.replica_slots == NULL or not engine.core.runs_at_replica[request.op]:
        return False
    if engine.core.has_slot[request.op] or engine.sends_whole:
        return engine.replica_slots[request.slot]
    if key_layout(request.op) == KEYS_STREAMS:
        return names_one_stream(request, a) and engine.replica_slots[request.slot]
    slot = common_slot(engine, request, a)
    return slot >= 0 and engine.replica_slots[slot]
