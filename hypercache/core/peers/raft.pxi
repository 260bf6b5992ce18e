# Raft's frequent messages, from the link to the driver and back; `hypercache.net.peers.dispatcher` and `hypercache.net.peers.responder` have the same
# in Python.

from hypercache.limits import PENDING_ANSWERS_MAX_COUNT

cdef Py_ssize_t PROMISES_MAX_COUNT = PENDING_ANSWERS_MAX_COUNT


@cython.final
cdef class Promise:
    """The answer to a request, which comes later. It is called back like a Deferred, and leaves with the line's next `flush`."""

    cdef PeerLine line
    cdef uint8_t type
    cdef uint32_t exchange
    cdef int64_t since_ns

    def callback(self, answer):
        """Answer, unless that was done."""
        cdef PeerLine line = self.line
        if line is None:
            return
        self.line = None
        line.answering.later -= 1
        (<Durations?>line.meter(self.type).handling).note((monotonic_ns() - self.since_ns) / 1e9, 1)
        if not line.put(answer, IS_NUMBERED | IS_REPLY, self.exchange):
            line.link.answer(answer, self.type, self.exchange)
        if not (line.peer.reading and line.peer.usable):
            # The link may have waited for this: to read on, or to end behind it.
            line.send(True)
            line.peer.answered()


cdef inline bint is_raft_request(uint8_t type) noexcept:
    return type == APPEND_ENTRIES or type == PROPOSE or type == READ_INDEX


cdef inline bint is_raft_answer(uint8_t type) noexcept:
    return type == APPEND_RESPONSE or type == PROPOSE_RESPONSE or type == READ_INDEX_RESPONSE


cdef object message_in(PeerLine line, Frame* frame):
    """Return the message of a frame; None where it holds none."""
    cdef size_t at = 0
    layout = line.layouts.get(frame.type)
    if layout is None:
        layout = line.layouts[frame.type] = line.peer.factory.router.schema.by_type(frame.type).LAYOUT
    return (<Layout?>layout).read(frame.body, &at, frame.size)


cdef bint take_raft_request(PeerLine line, Frame* frame) except -1:
    """Give a request to its handler, with the promise of an answer (`hypercache.raft_driver.links.RaftHandler.take`)."""
    cdef Promise promise
    handler = line.handler_for(frame.type)
    # The one at which reading stops is for Python.
    if not isinstance(handler, RaftFastPath) or frame.flags != IS_NUMBERED or line.answering.later >= PROMISES_MAX_COUNT - 1:
        return False
    message = message_in(line, frame)
    if message is None:
        return False
    promise = Promise()
    promise.line, promise.type, promise.exchange, promise.since_ns = line, frame.type, frame.exchange, monotonic_ns()
    line.answering.later += 1
    line.calm = False
    try:
        answer = handler.take(line.peer, message, promise)
    except Exception:
        # A handler's bug is its own; the peer hears that there was one.
        answer = line.answering.internal_error(frame.type)
    if answer is not None and answer is not promise:
        promise.callback(answer)
    return True


cdef bint take_raft_answer(PeerLine line, Frame* frame) except -1:
    """Give an answer to who waits for it."""
    message = message_in(line, frame) if frame.flags == IS_NUMBERED | IS_REPLY else None
    sink = None if message is None else line.sink_of(frame.exchange, frame.type, line.now)
    if sink is None:
        return False
    line.calm = False
    line.tell(sink, frame.exchange, message)
    return True
