# The responses to forwarded commands that wait: for a commit, or because their last replies are in a pending batch.
# `hypercache.routing.command_handler` is the Python equivalent, and sends the responses that are large.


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
        cdef bint is_small
        conn.responder.later -= 1
        (<Durations?>conn.meter(COMMAND).handling).note((monotonic_ns() - self.since_ns) / 1e9, 1)
        try:
            add(&out, PyBytes_AS_STRING(self.replies), PyBytes_GET_SIZE(self.replies))
            finish_pending_batch(engine, &out)
            is_small = is_small_response(conn, engine, &out)
            if is_small and conn.peer.usable and respond_or_hold(conn, self.executor, self.exchange, &out):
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


@cython.final
cdef class HeldResponse:
    """A complete response that waits for a commit or for the lease. Also the callback of its `CommitWait`."""

    cdef PeerConnection conn
    # The link's `ReplyKeeper` if the sender has asked for it, otherwise None.
    cdef object reply_keeper
    cdef uint32_t exchange
    cdef uint64_t position
    cdef bytes replies

    def __call__(self, bint is_committed):
        cdef PeerConnection conn = self.conn
        conn.responder.later -= 1
        conn.peer.held_count -= 1
        conn.peer.held_bytes -= len(self.replies)
        if self.reply_keeper is not None:
            self.reply_keeper.keep(self.exchange, self.replies if is_committed else None)
        if is_committed and conn.peer.usable:
            add_response(conn, self.exchange, self.position, PyBytes_AS_STRING(self.replies), PyBytes_GET_SIZE(self.replies))
            if conn.gate is not None:
                conn.gate.open(True)
            conn.send_soon()
        else:
            conn.link.answer(conn.reply(self.replies) if is_committed else conn.link.GIVEN_UP, COMMAND, self.exchange)
        if not (conn.peer.reading and conn.peer.usable):
            conn.peer.answered()


cdef bint respond_or_hold(PeerConnection conn, CommandExecutor executor, uint32_t exchange, OutputBuffer* out) except -1:
    """Queue the response to complete replies, or hold it. Return False, with nothing done, if Python must hold it."""
    cdef Engine engine = executor.engine
    cdef uint64_t position = engine.core.position_of(engine.table)
    cdef HeldResponse response
    if not engine.dependencies.must_wait():
        add_response(conn, exchange, position, out.ptr, out.size)
        executor.keep_reply(exchange, out)
        return True
    if not is_small_response(conn, engine, out):
        return False
    response = HeldResponse.__new__(HeldResponse)
    response.conn, response.exchange, response.position = conn, exchange, position
    response.replies = PyBytes_FromStringAndSize(out.ptr, out.size)
    if executor.keeps_reply:
        response.reply_keeper = executor.reply_keeper
        executor.reply_keeper.table.begin(exchange)
    conn.responder.later += 1
    # The link must go on reading, because it may carry the ack that the response waits for.
    conn.peer.held_count += 1
    conn.peer.held_bytes += out.size
    engine.dependencies.pop().hold(response)
    return True


cdef inline int add_response(PeerConnection conn, uint32_t exchange, uint64_t position, const char* replies, size_t size) except -1:
    conn.begin(COMMAND_REPLY, IS_NUMBERED | IS_REPLY, exchange)
    add_position(conn, position)
    conn.end_with(replies, size)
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
