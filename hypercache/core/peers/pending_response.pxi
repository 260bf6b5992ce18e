# The response to forwarded commands whose last replies wait in a pending batch: for the Raft log, an fsync or a replica count.
# `hypercache.routing.command_handler` is the Python equivalent, and sends the responses that are large or late.


@cython.final
cdef class PendingResponse:
    """The replies so far to a Command message."""

    cdef PeerConnection conn
    cdef CommandExecutor executor
    cdef uint32_t exchange
    cdef bytes replies
    cdef int64_t since_ns

    cdef int send(self) except -1:
        """Add the replies of the pending batch, which has completed, and respond."""
        cdef PeerConnection conn = self.conn
        cdef Engine engine = self.executor.engine
        cdef OutputBuffer out = engine.core.acquire_buffer()
        conn.responder.later -= 1
        (<Durations?>conn.meter(COMMAND).handling).note((monotonic_ns() - self.since_ns) / 1e9, 1)
        try:
            add(&out, PyBytes_AS_STRING(self.replies), PyBytes_GET_SIZE(self.replies))
            finish_pending_batch(engine, &out)
            if is_small_response(conn, engine, &out) and conn.peer.usable and not is_delayed(engine.last_ms):
                conn.begin(COMMAND_REPLY, IS_NUMBERED | IS_REPLY, self.exchange)
                add_position(conn, engine)
                conn.end_with(out.ptr, out.size)
                self.executor.keep_reply(self.exchange, &out)
                conn.send_soon()
                if conn.executor is None and not engine.closing:
                    conn.executor = self.executor
                else:
                    self.executor.runner.served(0)
            else:
                respond_in_python(conn, self.executor, self.exchange, &out, engine.core.fan_out.sent_count)
        finally:
            engine.large_strings = None
            engine.core.release_buffer(&out)
        if not (conn.peer.reading and conn.peer.usable):
            # The link may be waiting for this response to resume reading or to close.
            conn.send(True)
            conn.peer.answered()
        return 0


cdef inline bint is_small_response(PeerConnection conn, Engine engine, OutputBuffer* out) noexcept:
    """Return whether replies fit in one frame, and need not count against the reply budget."""
    return engine.large_strings is None and out.size <= min(LARGE_REPLIES_BYTES, <size_t>conn.max_payload[COMMAND_REPLY] // 2)


cdef bint defer_response(PeerConnection conn, CommandExecutor executor, uint32_t exchange, OutputBuffer* out) except -1:
    """Respond when the engine's pending batch completes. Return False, with nothing done, to fall back to Python."""
    cdef Engine engine = executor.engine
    cdef PendingResponse response
    # Reads of a Raft store run only when their batch completes.
    if engine.pending is None or engine.buffered_size or engine.table.logged or not is_small_response(conn, engine, out):
        return False
    # Python handles the request that reaches the limit and pauses reading.
    if conn.responder.later >= PROMISES_MAX_COUNT - 1:
        return False
    response = engine.pending.response = PendingResponse()
    response.conn, response.executor, response.exchange, response.since_ns = conn, executor, exchange, monotonic_ns()
    response.replies = PyBytes_FromStringAndSize(out.ptr, out.size)
    conn.responder.later += 1
    if executor.keeps_reply:
        executor.reply_keeper.table.begin(exchange)
    return True
