# Pub/sub fan-out: buffers published messages while requests run, then sends them to each subscriber in one write.

cdef enum:
    # Subscription kinds, as numbered in `hypercache.resp.pubsub.channels`.
    CHANNEL_KIND = 0
    PATTERN_KIND = 1
    SHARD_KIND = 2
    # The buffer is flushed at these sizes at the latest.
    FAN_OUT_MAX_BYTES = 65536
    FAN_OUT_MAX_COUNT = 1024
    # Number of channels whose subscribers are cached.
    ROUTES_MAX_COUNT = 4096
    ROUTED_NAME_MAX_BYTES = 256
    # Check the time budget after this many clients.
    CLOCK_CHECK_COUNT = 16
    # Backlogged messages are joined up to this size.
    JOINED_OUTPUT_MAX_BYTES = 32768
    # The time budget grows with the backlog, up to this factor.
    FAN_OUT_BUDGET_MAX_FACTOR = 5
    # Above this backlog, publishers wait for delivery.
    FAN_OUT_BACKLOG_MAX_BYTES = 1 << 20

# The shortest delay that makes the reactor serve other sockets first.
cdef double FAN_OUT_PAUSE_SECONDS = 1e-6

cdef struct BufferedMessage:
    # One message for the subscribers of one channel or pattern.
    int subscriber_set
    # The next message for the same subscribers.
    int next
    size_t offset, size


@cython.final
cdef class Subscribers:
    """The subscribers of one channel or pattern, shared with `hypercache.resp.pubsub.channels.Channels`."""

    cdef dict listeners
    # The encoded start of their messages, up to the channel.
    cdef bytes head
    # Its index in `FanOut.due` (-1 if it has no buffered messages), and its first and last message.
    cdef int number, first, last

    def __cinit__(self, int kind, bytes name, dict listeners):
        self.listeners = listeners
        if kind == PATTERN_KIND:
            self.head = b"*4\r\n$8\r\npmessage\r\n$%d\r\n%b\r\n" % (len(name), name)
        else:
            self.head = b"*3\r\n$8\r\nsmessage\r\n" if kind == SHARD_KIND else b"*3\r\n$7\r\nmessage\r\n"
        self.number = -1


@cython.final
cdef class Route:
    """The subscriber sets that match a channel, and whether other nodes have subscribers."""

    cdef list subscriber_sets
    # For a channel with an alias, the encoded start of each set's messages, including the channel. Otherwise None.
    cdef list heads
    cdef bint elsewhere
    # The links to those nodes and their number of subscribers, while it is an `Engine.published_route`. None if Python must send.
    cdef list links
    cdef Py_ssize_t remote_count


@cython.final
cdef class SubscriberGroup:
    """Clients that get the same buffered messages: those of subscriber set `number` and those of the parent groups."""

    cdef SubscriberGroup before
    cdef int number
    cdef dict behind
    cdef list sessions

    def __cinit__(self, SubscriberGroup before, int number):
        self.before = before
        self.number = number
        self.behind = {}
        self.sessions = []


@cython.final
cdef class FanOut:
    """Delivers the messages of one reactor iteration to their subscribers.

    Output is encoded once for all clients that get the same messages, in publication order. A large fan-out is interleaved with
    other work; a subscriber that sends a command meanwhile gets its messages first.

    Args:
        channels: the subscriptions (`hypercache.resp.pubsub.channels.Channels`).
    """

    cdef object channels
    # Keyed by (kind, name).
    cdef dict routes, subscriber_sets
    # Shared with `channels`.
    cdef dict subscribers
    cdef GlobSet patterns
    cdef set key_event_names
    cdef bint has_stale_counts
    # Copies of the attributes of `channels`.
    cdef public int64_t sent_count
    cdef public bint is_tracked
    # Whether commands may have changed keys since `send_invalidations`.
    cdef bint has_changes
    # The `EventChannels` by store name.
    cdef dict event_channels
    cdef list due
    cdef OutputBuffer buffer
    cdef BufferedMessage[FAN_OUT_MAX_COUNT] messages
    cdef int count
    # Whether `flush` is scheduled for the end of this iteration, and `resume` for a later one.
    cdef bint scheduled, resume_scheduled
    # Undelivered output by session: bytes or a list of bytes.
    cdef dict backlog
    # Those sessions in order, each with `published_bytes` at the time it was queued, and the current total.
    cdef object waiting
    cdef int64_t published_bytes

    def __cinit__(self, channels):
        self.channels = channels
        self.subscribers, self.patterns, self.key_event_names = channels.subscribers, channels.patterns, channels.key_event_names
        self.event_channels, self.has_stale_counts = {}, channels.has_stale_counts
        self.sent_count, self.is_tracked = channels.sent_count, channels.is_tracked
        self.routes = {}
        self.subscriber_sets = {}
        self.due = []
        self.backlog = {}
        self.waiting = deque()

    def __dealloc__(self):
        free(self.buffer.ptr)

    def forget(self, tuple name=None):
        """Invalidate cached routes after a name gained its first subscriber or lost its last.

        None stands for any number of names.
        """
        if name is None:
            self.event_channels.clear()
            self.has_stale_counts = self.channels.has_stale_counts
        if name is None or name[0] == PATTERN_KIND:
            self.routes.clear()
        else:
            self.routes.pop(name, None)
        self.subscriber_sets.pop(name, None)

    cdef inline bint note_changes(self, Engine engine) noexcept:
        """Return whether an engine's last commands may have changed tracked keys."""
        cdef bint may_have_changed = engine.may_have_changed or engine.write_marks & IS_WRITE
        engine.may_have_changed = False
        if self.is_tracked and may_have_changed:
            self.has_changes = True
            return True
        return False

    cdef inline int send_invalidations(self) except -1:
        """Send the invalidations of the noted changes. One call serves all clients of a round."""
        if self.has_changes:
            self.has_changes = False
            self.channels.send_invalidations()
        return 0

    def publish(self, int kind, bytes channel not None, bytes message not None):
        """Publish to this node's subscribers. Return their number."""
        return self.buffer_message(self.route_to(kind, channel), channel, PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message))

    cdef Py_ssize_t send(self, Route route, int kind, bytes channel, Argument* message) except -1:
        """Publish to the subscribers on all nodes. Return their number."""
        cdef Py_ssize_t receivers = self.buffer_message(route, channel, message.ptr, message.size)
        return receivers + self.channels.remote.publish(kind, channel, bytes_of(message)) if route.elsewhere else receivers

    cdef Route route_to(self, int kind, bytes channel):
        cdef tuple name = (kind, channel)
        cdef Route route = <Route>self.routes.get(name)
        if route is not None:
            return route
        route = self.find_route(kind, channel, channel.startswith(b"__key"))
        if len(self.routes) >= ROUTES_MAX_COUNT:
            self.routes.clear()
        if PyBytes_GET_SIZE(channel) <= ROUTED_NAME_MAX_BYTES:
            self.routes[name] = route
        return route

    cdef Route find_route(self, int kind, bytes channel, bint may_have_alias):
        """Find a channel's subscribers (`hypercache.resp.pubsub.channels.Channels.subscribers_of`)."""
        cdef Route route = Route.__new__(Route)
        cdef tuple name = (kind, channel)
        if self.channels.may_have_remote_subscribers or (self.channels.records_published and not is_event_channel(channel)):
            route.elsewhere = self.channels.remote.has_subscribers(kind, channel)
        if may_have_alias and kind == CHANNEL_KIND and self.channels.alias_of(channel):
            found = self.channels.subscribers_of(kind, channel)
            route.subscriber_sets, route.heads = [self.subscribers_to(each[0]) for each in found], [each[2] for each in found]
            return route
        route.subscriber_sets = [self.subscribers_to(name)] if name in self.subscribers else []
        if kind == CHANNEL_KIND and self.patterns.globs:
            for pattern in self.patterns.matching(channel):
                route.subscriber_sets.append(self.subscribers_to((PATTERN_KIND, pattern)))
        return route

    cdef Subscribers subscribers_to(self, tuple name):
        subscribers = self.subscriber_sets.get(name)
        if subscribers is None:
            subscribers = self.subscriber_sets[name] = Subscribers(name[0], name[1], self.subscribers[name])
        return subscribers

    cdef Py_ssize_t buffer_message(self, Route route, bytes channel, const char* text, size_t size) except -1:
        cdef Py_ssize_t receivers = 0, index
        cdef Subscribers subscribers
        cdef bytes head
        cdef BufferedMessage* message
        for index in range(len(route.subscriber_sets)):
            subscribers = route.subscriber_sets[index]
            head = subscribers.head if route.heads is None else route.heads[index]
            receivers += len(subscribers.listeners)
            if self.count == FAN_OUT_MAX_COUNT or self.buffer.size >= FAN_OUT_MAX_BYTES:
                self.flush()
            message = &self.messages[self.count]
            message.offset, message.next = self.buffer.size, -1
            add(&self.buffer, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head))
            if route.heads is None:
                add_bulk(&self.buffer, PyBytes_AS_STRING(channel), PyBytes_GET_SIZE(channel))
            add_bulk(&self.buffer, text, size)
            message.size = self.buffer.size - message.offset
            if subscribers.number < 0:
                subscribers.number, subscribers.first = len(self.due), self.count
                self.due.append(subscribers)
            else:
                self.messages[subscribers.last].next = self.count
            subscribers.last = self.count
            message.subscriber_set = subscribers.number
            self.count += 1
        if self.count and not self.scheduled:
            clock = self.channels.clock
            if clock is None:
                self.flush()
            else:
                self.scheduled = True
                clock.callLater(0, self.on_iteration_end)
        return receivers

    def on_iteration_end(self):
        """Send the messages buffered in this iteration."""
        self.scheduled = False
        self.flush()

    cpdef flush(self, session=None):
        """Send the buffered messages, at the end of an iteration or before subscriptions change.

        Args:
            session: a session whose backlog must be sent now, because other output follows.
        """
        if self.count:
            self.deliver()
        if session is not None and self.backlog:
            self.settle(session)

    cdef int deliver(self) except -1:
        """Send the buffered messages, or add them to the backlog once the time budget is spent."""
        cdef list shares
        cdef SubscriberGroup share
        cdef bytes message, as_push
        cdef int64_t before = self.published_bytes, end
        cdef int delivered = 0
        cdef bint in_turn = self.channels.clock is not None, at_once
        while self.behind() > FAN_OUT_BACKLOG_MAX_BYTES:
            self.send_backlog()
        try:
            shares = [(share, self.encode_for(share, False), self.encode_for(share, True)) for share in self.groups()]
        finally:
            # Reset first: a client that is disconnected for not reading unsubscribes, which re-enters this method.
            self.published_bytes += self.buffer.size
            self.drop()
        at_once = not self.backlog
        end = monotonic_ns() + ITERATION_NS
        for share, message, as_push in shares:
            for session in share.sessions:
                if at_once:
                    session.push(message if session.resp == 2 else as_push)
                    delivered += 1
                    at_once = not in_turn or delivered % CLOCK_CHECK_COUNT or monotonic_ns() < end
                else:
                    self.add_to_backlog(session, message if session.resp == 2 else as_push, before)
        if self.backlog and not self.resume_scheduled:
            self.resume_scheduled = True
            self.channels.clock.callLater(FAN_OUT_PAUSE_SECONDS, self.resume)
        return 0

    cdef int add_to_backlog(self, session, bytes text, int64_t before) except -1:
        """Add output to a client's backlog."""
        cdef object strings = self.backlog.get(session)
        if strings is None:
            self.backlog[session] = text
            self.waiting.append((session, before))
        elif type(strings) is list:
            strings.append(text)
        else:
            self.backlog[session] = [strings, text]
        return 0

    cdef int settle(self, session) except -1:
        """Send a client its whole backlog."""
        cdef object strings = self.backlog.pop(session, None)
        cdef list together
        cdef size_t size = 0
        cdef bytes text
        if type(strings) is not list:
            if strings is not None:
                session.push(strings)
            return 0
        together = []
        for text in strings:
            # Do not join for a client that is not reading, so that all such clients share the same buffers.
            if together and (size + PyBytes_GET_SIZE(text) > JOINED_OUTPUT_MAX_BYTES or not is_served(session)):
                session.push(b"".join(together))
                together, size = [], 0
            together.append(text)
            size += PyBytes_GET_SIZE(text)
        session.push(b"".join(together))
        return 0

    cdef int64_t behind(self) except -1:
        """Return the bytes published since the oldest backlog entry was queued."""
        return self.published_bytes - <int64_t>self.waiting[0][1] if self.waiting else 0

    cdef int send_backlog(self) except -1:
        """Send backlogged output for one time budget."""
        cdef int64_t end = monotonic_ns() + ITERATION_NS * min(FAN_OUT_BUDGET_MAX_FACTOR, 1 + self.behind() // FAN_OUT_MAX_BYTES)
        cdef int delivered = 0
        while self.waiting:
            self.settle(self.waiting.popleft()[0])
            delivered += 1
            if delivered % CLOCK_CHECK_COUNT == 0 and monotonic_ns() > end:
                break
        return 0

    def resume(self):
        """Continue with the backlog after the reactor has served other sockets."""
        self.resume_scheduled = False
        self.send_backlog()
        if self.waiting and not self.resume_scheduled:
            self.resume_scheduled = True
            self.channels.clock.callLater(FAN_OUT_PAUSE_SECONDS, self.resume)

    cdef void drop(self):
        cdef Subscribers subscribers
        for subscribers in self.due:
            subscribers.number = -1
        self.due.clear()
        self.count = 0
        self.buffer.size = 0
        if self.buffer.capacity > SPARE_MAX_BYTES:
            free(self.buffer.ptr)
            self.buffer.ptr, self.buffer.capacity = NULL, 0

    cdef list groups(self):
        """Group the recipients by the messages that they get."""
        cdef Subscribers audience
        cdef SubscriberGroup nothing, share
        cdef dict found
        cdef list all_shares
        if len(self.due) == 1:
            share = SubscriberGroup(None, 0)
            share.sessions = list((<Subscribers>self.due[0]).listeners)
            return [share]
        nothing, found, all_shares = SubscriberGroup(None, -1), {}, []
        for audience in self.due:
            for session in audience.listeners:
                before = found.get(session, nothing)
                share = (<SubscriberGroup>before).behind.get(audience.number)
                if share is None:
                    share = (<SubscriberGroup>before).behind[audience.number] = SubscriberGroup(
                        None if before is nothing else before, audience.number
                    )
                    all_shares.append(share)
                found[session] = share
        for session, share in found.items():
            share.sessions.append(session)
        for share in all_shares:
            # Break the reference cycles rather than wait for the garbage collector.
            share.behind = None
        return all_shares

    cdef bytes encode_for(self, SubscriberGroup share, bint as_push):
        """Encode a group's messages as RESP2 arrays or as RESP3 pushes."""
        cdef OutputBuffer out = OutputBuffer(NULL, 0, 0)
        cdef BufferedMessage* message
        cdef uint8_t[FAN_OUT_MAX_COUNT] is_subscribed
        cdef int pos
        cdef bint only = share.before is None
        if not any([(session.resp != 2) == as_push for session in share.sessions]):
            # Also the case if all sessions have moved on to a child group.
            return None
        memset(is_subscribed, 0, FAN_OUT_MAX_COUNT)
        pos = (<Subscribers>self.due[share.number]).first if only else 0
        while share is not None:
            is_subscribed[share.number] = 1
            share = share.before
        try:
            while 0 <= pos < self.count:
                message = &self.messages[pos]
                if is_subscribed[message.subscriber_set]:
                    add(&out, self.buffer.ptr + message.offset, message.size)
                    if as_push:
                        out.ptr[out.size - message.size] = c">"
                pos = message.next if only else pos + 1
            return PyBytes_FromStringAndSize(out.ptr, out.size)
        finally:
            free(out.ptr)


cdef inline bint is_event_channel(bytes channel) except -1:
    return channel.startswith(b"__keyspace@") or channel.startswith(b"__keyevent@")


cdef inline bint may_publish(Engine engine, Request* request, Argument* a) noexcept:
    """Return whether `publish` runs a command. It does not for a subscriber, whose own message must follow the reply."""
    if request.count != 3 or engine.listens:
        return False
    # Python refuses the channels of Sentinel's events.
    return not (a[1].size > 1 and (a[1].ptr[0] == c"+" or a[1].ptr[0] == c"-") and c"a" <= a[1].ptr[1] <= c"z")


cdef bint publish(Engine engine, int kind, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run PUBLISH or SPUBLISH. Return False to fall back to Python."""
    cdef FanOut fan_out = engine.core.fan_out
    cdef Route route
    # Python holds a message that may follow an uncommitted write.
    if engine.scripted or engine.dependencies.write_position or not may_publish(engine, request, a):
        return False
    channel = engine.reader.bytes_of(&a[1])
    route = fan_out.route_to(kind, channel)
    if route.elsewhere and gather_for_other_nodes(engine, route, kind, channel, &a[2]):
        add_number(out, c":", route.remote_count + fan_out.buffer_message(route, channel, a[2].ptr, a[2].size))
    else:
        add_number(out, c":", fan_out.send(route, kind, channel, &a[2]))
    return True


cdef bint gather_for_other_nodes(Engine engine, Route route, int kind, bytes channel, Argument* message) except -1:
    """Add a message to the next write of each link (`ClusterPubSub.publish`). Return False, with nothing done, for Python."""
    cdef Sender conn
    cdef uint8_t[9] head
    cdef size_t size = sizeof(head) + PyBytes_GET_SIZE(channel) + message.size
    if size >= LARGE_DATA_BYTES:
        return False
    if route is not engine.published_route:
        route.remote_count, route.links = engine.core.fan_out.channels.remote.begin_publishing(kind, channel)
        engine.published_route = route
    if route.links is None:
        return False
    for link in route.links:
        conn = link.conn
        if conn is None or size >= conn.max_payload[PUBLISH_MESSAGE]:
            return False
    head[0] = kind
    hc_put32(head + 1, <uint32_t>PyBytes_GET_SIZE(channel))
    hc_put32(head + 5, <uint32_t>message.size)
    for link in route.links:
        conn = link.conn
        conn.begin(PUBLISH_MESSAGE, 0, 0)
        add(&conn.out, <char*>head, sizeof(head))
        add(&conn.out, PyBytes_AS_STRING(channel), PyBytes_GET_SIZE(channel))
        add(&conn.out, message.ptr, message.size)
        conn.end()
    return True


cdef bint change_subscriptions(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run SUBSCRIBE, UNSUBSCRIBE or their forms for patterns, with at least one name. Return False to fall back to Python."""
    cdef str command = engine.core.entries[request.op].name
    cdef int kind = PATTERN_KIND if command[0] == "p" else CHANNEL_KIND, i
    cdef bint leaves = "un" in command, waits = False
    cdef bytes word = command.encode()
    cdef dict subscribed = engine.session.channels
    cdef Py_ssize_t shard_count = engine.session.listens[SHARD_KIND]
    channels, session = engine.core.fan_out.channels, engine.session
    for i in range(1, request.count):
        if a[i].size > PATTERN_MAX_BYTES:
            return False
    for i in range(1, request.count):
        name = (kind, bytes_of(&a[i]))
        if leaves == (name in subscribed):
            waits |= channels.leave(session, name) if leaves else channels.listen(session, name)
        add_number(out, c">" if engine.resp3 else c"*", 3)
        add_bulk(out, PyBytes_AS_STRING(word), PyBytes_GET_SIZE(word))
        add_bulk(out, a[i].ptr, a[i].size)
        add_number(out, c":", len(subscribed) - shard_count)
    if waits:
        engine.python_engine.hold_until_confirmed()
    if waits or engine.listens != bool(subscribed):
        engine.refresh_modes()
        engine.follow_ring()
    return request.count > 1


cdef bint is_served(session) except -1:
    """Return whether a session's push messages go directly to its socket."""
    cdef object conn = getattr(session.push, "__self__", None)
    return type(conn) is ClientConnection and (<ClientConnection>conn).is_open()
