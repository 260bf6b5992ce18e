# Fast path for the messages that each SUBSCRIBE and UNSUBSCRIBE causes: Interests, Barrier and its response.
# `hypercache.net.peers.dispatcher` is the Python equivalent.


cdef inline bint concerns_subscriptions(uint8_t type) noexcept:
    return type == INTERESTS or type == BARRIER or type == BARRIER_PASSED


cdef bint handle_subscription_message(PeerConnection conn, Frame* frame) except -1:
    """Pass a message to its handler and send the response, or pass a response to the sink of its request."""
    if frame.flags != (0 if frame.type == INTERESTS else IS_NUMBERED if frame.type == BARRIER else IS_NUMBERED | IS_REPLY):
        return False
    if frame.type == BARRIER_PASSED:
        message = message_in(conn, frame)
        sink = None if message is None else conn.sink_of(frame.exchange, frame.type, conn.now)
        if sink is None:
            return False
        # The sink may run the commands of clients, whose messages must follow the earlier responses.
        conn.send(conn.fast_path_only)
        conn.deliver(sink, frame.exchange, message)
        return True
    handler = conn.handler_for(frame.type)
    message = message_in(conn, frame) if isinstance(handler, ImmediateFastPath) else None
    try:
        response = NotImplemented if message is None else handler.handle_at_once(conn.peer, message)
    except Exception:
        # A handler's bug must not break the link: the peer gets an internal error.
        response = conn.responder.internal_error(frame.type)
    if response is NotImplemented:
        return False
    if response is not None and not conn.put(response, IS_NUMBERED | IS_REPLY, frame.exchange):
        conn.link.answer(response, frame.type, frame.exchange)
    return True
