# Pushes for blocked clients without leaving the event loop. `hypercache.resp.execution.blocking` does the waiting.


cdef bint push_for_waiters(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Run a push to a key that clients are blocked on, and serve them. Return False, with nothing done, to fall back to Python."""
    cdef SharedState core = engine.core
    cdef Argument* key = &engine.reader.arguments[request.first + 1]
    if request.op not in (LPUSH, RPUSH, ZADD, XADD) or request.count < 3 or not has_blocked_client(engine, key):
        return False
    engine.serves_waiters = True
    try:
        if not engine.execute(request, out):
            return False
    finally:
        engine.serves_waiters = False
    core.ran[core.ran_count] = engine.last_op = request.op
    core.ran_count += 1
    core.record_batch_time()
    engine.runs += 1
    core.has_called = True
    engine.store.awaited.changed(engine.store, bytes_of(key))
    core.server.waiting.serve()
    core.since_ns = monotonic_ns()
    if out.size + engine.large_bytes > engine.replies_max:
        engine.large = True
    return True
