# Fast path for frequent Raft messages between a link and the driver. `hypercache.net.peers.dispatcher` and
# `hypercache.net.peers.responder` are the Python equivalent.

from hypercache.limits import PENDING_ANSWERS_MAX_COUNT

cdef Py_ssize_t PROMISES_MAX_COUNT = PENDING_ANSWERS_MAX_COUNT


@cython.final
cdef class Promise:
    """A deferred response. It is fired like a Deferred and sent with the connection's next `flush`."""

    cdef PeerConnection conn
    cdef uint8_t type
    cdef uint32_t exchange
    cdef int64_t since_ns

    def callback(self, response):
        """Send the response. Later calls are ignored."""
        cdef PeerConnection conn = self.conn
        if conn is None:
            return
        self.conn = None
        conn.responder.later -= 1
        (<Durations?>conn.meter(self.type).handling).note((monotonic_ns() - self.since_ns) / 1e9, 1)
        if not conn.put(response, IS_NUMBERED | IS_REPLY, self.exchange):
            conn.link.answer(response, self.type, self.exchange)
        if not (conn.peer.reading and conn.peer.usable):
            # The link may be waiting for this response to resume reading or to close.
            conn.send(True)
            conn.peer.answered()


cdef inline bint is_raft_request(uint8_t type) noexcept:
    return type == APPEND_ENTRIES or type == PROPOSE or type == READ_INDEX


cdef inline bint is_raft_response(uint8_t type) noexcept:
    return type == APPEND_RESPONSE or type == PROPOSE_RESPONSE or type == READ_INDEX_RESPONSE


cdef object message_in(PeerConnection conn, Frame* frame):
    """Decode a frame's message, or return None if it is invalid."""
    cdef size_t pos = 0
    layout = conn.layouts.get(frame.type)
    if layout is None:
        layout = conn.layouts[frame.type] = conn.peer.factory.router.schema.by_type(frame.type).LAYOUT
    return (<Layout?>layout).read(frame.body, &pos, frame.size)


cdef bint handle_raft_request(PeerConnection conn, Frame* frame) except -1:
    """Pass a request to its handler with a promise for the response (`hypercache.raft_driver.links.RaftHandler.take`)."""
    cdef Promise promise
    handler = conn.handler_for(frame.type)
    # Python handles the request that reaches the limit and pauses reading.
    if not isinstance(handler, RaftFastPath) or frame.flags != IS_NUMBERED or conn.responder.later >= PROMISES_MAX_COUNT - 1:
        return False
    message = message_in(conn, frame)
    if message is None:
        return False
    promise = Promise()
    promise.conn, promise.type, promise.exchange, promise.since_ns = conn, frame.type, frame.exchange, monotonic_ns()
    conn.responder.later += 1
    conn.fast_path_only = False
    try:
        response = handler.take(conn.peer, message, promise)
    except Exception:
        # A handler's bug must not break the link: the peer gets an internal error.
        response = conn.responder.internal_error(frame.type)
    if response is not None and response is not promise:
        promise.callback(response)
    return True


cdef bint handle_raft_response(PeerConnection conn, Frame* frame) except -1:
    """Pass a response to the sink of its request."""
    message = message_in(conn, frame) if frame.flags == IS_NUMBERED | IS_REPLY else None
    sink = None if message is None else conn.sink_of(frame.exchange, frame.type, conn.now)
    if sink is None:
        return False
    conn.fast_path_only = False
    conn.deliver(sink, frame.exchange, message)
    return True
