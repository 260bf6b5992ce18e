# Peer receive fast path: parses and verifies frames, and handles the frequent message types without entering Python.
#
# A link passes its input here, or has the event loop read its socket. If it has frame layers, the frames go through them first
# (`layers.pxi`). Frames that `PeerConnection.handle` declines go to Python in order: other types, rare extensions, damaged frames,
# and everything before the peer is a member.
# `hypercache.wire.decoder` and `hypercache.net.peers.dispatcher` are the reference implementation.
#
# To handle another message type here:
# 1. Add its type to the enum in `sender.pxi`, and a branch to `PeerConnection.has_fast_path` and `PeerConnection.handle`.
# 2. In that branch, call a new function `bint handle_x(PeerConnection conn, Frame* frame) except -1`. It finds the body in `frame`
# and may respond through `Sender`. It returns False, with nothing done, to fall back to Python.

from hypercache.limits import BEGUN_WINDOW_COUNT, FORWARD_REPLIES_BYTES, HELD_RESPONSES_MAX_BYTES, LARGE_REPLY_BYTES

cdef size_t LARGE_REPLIES_BYTES = LARGE_REPLY_BYTES, RESPONSE_FULL_BYTES = FORWARD_REPLIES_BYTES
cdef uint32_t BEGUN_WINDOW = BEGUN_WINDOW_COUNT


cdef struct Frame:
    uint8_t type
    # The extension's flags and fields; absent fields are 0. Frames with other extension fields go to Python.
    uint8_t flags
    uint32_t exchange
    uint64_t hlc, origin
    # The message body.
    const uint8_t* body
    size_t size
    # Total size, including header and extension.
    size_t length
    # The size of the input that follows it in the same buffer.
    size_t following


@cython.final
cdef class PeerConnection(Sender):
    """Receives frames from a member.

    Args:
        link: the link's adapter from `hypercache.net.peers.fast_path`.
    """

    cdef object responder, unsealer, handler_for
    cdef dict layouts
    # The CommandReply class, and the success response for applied records.
    cdef object reply, success
    # The executor of the last commands and the target of the last records; None if Python must look them up.
    cdef CommandExecutor executor
    cdef ApplyTarget target
    # The event loop that read the current input; None if Python read it.
    cdef EventLoop loop
    # Maximum accepted payload size by type.
    cdef uint32_t[256] longest
    # Time of the read: Unix milliseconds, and reactor time.
    cdef int64_t now_ms
    cdef double now
    # Whether no frame has gone to Python: in this read, and since the link last enabled the fast path.
    cdef bint fast_path_only, fast_path_enabled
    # The start of an incomplete frame, and the frame's total size.
    cdef OutputBuffer partial
    cdef size_t needed
    # The same for a seal together with the frames that it covers. The size is 0 while unknown.
    cdef OutputBuffer unverified
    cdef size_t seal_size
    # Handled messages not yet in the metrics: their type, their number, and when the first was started.
    cdef uint8_t handled_type
    cdef int handled_count
    cdef int64_t since_ns

    def __cinit__(self, link):
        cdef int type
        self.responder, self.unsealer, self.handler_for = link.responder, self.peer.unsealer, self.peer.factory.router.handler_for
        self.layouts = {}
        self.reply, self.success = link.REPLY, link.TAKEN
        for type, limit in enumerate(self.peer.decoder.limits):
            self.longest[type] = min(<uint64_t>limit, <uint64_t>0xFFFFFFFF)

    def __dealloc__(self):
        free(self.partial.ptr)
        free(self.unverified.ptr)

    def feed(self, bytes data not None, int64_t now_ms):
        """Process received data.

        Args:
            data: the bytes.
            now_ms: time of the read in Unix milliseconds.
        """
        self.receive(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), now_ms)

    def handle_frames(self, list frames not None):
        """Handle the frames that the highest layer passed up.

        Return False, with nothing done, unless the core is calling the layers.
        """
        if self.in_layers:
            handle_layer_output(self, frames)
            return True
        return False

    def deliver_responses(self, list events not None, Py_ssize_t pos, double now):
        """Deliver consecutive decoded responses of one class to their requests. Return the index of the first other event."""
        event_class, message_class = type(events[pos]), type(events[pos].message)
        cdef uint8_t answer_type = events[pos].message.TYPE
        while pos < len(events) and type(events[pos]) is event_class and not self.peer.ended:
            message, extension = events[pos].message, events[pos].extension
            if type(message) is not message_class or not extension.reply or extension.exchange is None:
                break
            sink = self.sink_of(extension.exchange, answer_type, now)
            if sink is None:
                break
            pos += 1
            self.deliver(sink, extension.exchange, message)
        return pos

    def take_unverified(self):
        """Remove and return the start of an incomplete seal, because Python has read what follows it."""
        data = PyBytes_FromStringAndSize(self.unverified.ptr, self.unverified.size)
        release_input(&self.unverified)
        return data

    cdef inline size_t missing_bytes(self) noexcept:
        """Return how much to read next of an incomplete large frame, or of a seal's frames; 0 if there is none."""
        cdef size_t have = self.partial.size if self.unsealer is None else self.unverified.size
        cdef size_t needed = self.needed if self.unsealer is None else self.seal_size
        if not have or needed < LARGE_DATA_BYTES or needed <= have:
            return 0
        # Grow with the data received rather than trust the announced size.
        return min(needed - have, max(have, <size_t>PEER_READ_BYTES))

    cdef bint is_receiving(self) except -1:
        """Record that data was received. Return whether the fast path may handle its frames."""
        now = self.seconds()
        self.now = now
        if self.now - <double>self.peer.last_received > <double>self.peer.max_gap:
            self.peer.note_traffic(now)
        self.peer.last_received = now
        if self.fast_path_enabled and self.peer.member and self.peer.usable and not self.peer.ended:
            return True
        self.fast_path_enabled = self.link.is_receiving()
        return self.fast_path_enabled

    cdef int pass_to_python(self, const char* data, size_t size) except -1:
        """Pass data to Python."""
        self.fast_path_only = self.fast_path_enabled = False
        self.peer.receive(PyBytes_FromStringAndSize(data, size))
        return 0

    cdef int receive(self, const char* data, size_t size, int64_t now_ms) except -1:
        cdef size_t used
        cdef bint was_buffered = self.partial.size > 0
        self.now_ms = now_ms
        self.fast_path_only = True
        if was_buffered:
            append_input(&self.partial, data, size, 0)
            data, size = self.partial.ptr, self.partial.size
        is_receiving = self.is_receiving()
        if not is_receiving and not was_buffered:
            # Give Python only what completes its current frame, first the header and then the rest: reads seldom end at a frame
            # boundary.
            for _ in range(2):
                used = self.link.lacking()
                if not 0 < used < size:
                    break
                self.pass_to_python(data, used)
                data, size = data + used, size - used
                is_receiving = self.is_receiving()
        if not is_receiving:
            self.partial.size = self.needed = 0
            return self.pass_to_python(data, size)
        if size < self.needed:
            self.peer.note_unfinished(self.partial.size, self.needed, progress=False)
            return 0
        self.needed = 0
        used = self.run(data, size) if self.layers is None else receive_through_layers(self, data, size)
        if was_buffered:
            self.partial.size = size - used
            memmove(self.partial.ptr, self.partial.ptr + used, self.partial.size)
            if not self.partial.size:
                release_input(&self.partial)
        elif used < size:
            append_input(&self.partial, data + used, size - used, self.needed)
        if was_buffered or self.partial.size:
            self.peer.note_unfinished(self.partial.size, self.needed, progress=True)
        return 0

    cdef size_t run(self, const char* data, size_t size) except? 0xFFFFFFFF:
        """Process all complete frames. Return the offset of the first incomplete one."""
        cdef Frame frame
        cdef size_t pos = 0, begin
        cdef int status = PARSE_COMPLETE
        self.since_ns = monotonic_ns()
        while pos < size:
            begin = pos
            if pos and self.peer.ended:
                self.count_handled()
                return size
            status = self.read(data + pos, size - pos, &frame)
            self.is_reading = status == PARSE_COMPLETE and pos + frame.length < size
            if status == PARSE_COMPLETE and self.has_fast_path(frame.type) and self.handle_and_count(&frame):
                pos += frame.length
                continue
            if status == PARSE_INCOMPLETE and self.has_fast_path(frame.type):
                self.needed = frame.length
                break
            # Pass consecutive frames to Python in one call.
            while status == PARSE_COMPLETE:
                pos += frame.length
                if pos == size:
                    break
                status = self.read(data + pos, size - pos, &frame)
                if status != PARSE_UNUSUAL and self.has_fast_path(frame.type):
                    break
            if status == PARSE_UNUSUAL or (status == PARSE_INCOMPLETE and not self.has_fast_path(frame.type)):
                pos = size
            self.settle()
            self.pass_to_python(data + begin, pos - begin)
            self.since_ns = monotonic_ns()
            if pos < size and not self.is_receiving():
                # The fast path is now off, so Python gets the rest.
                self.pass_to_python(data + pos, size - pos)
                return size
        self.settle()
        return pos

    cdef int read(self, const char* data, size_t size, Frame* frame) except -2:
        """Parse one frame. Return PARSE_COMPLETE or PARSE_INCOMPLETE with `frame.type` set, or PARSE_UNUSUAL."""
        cdef int status = self.read_header(data, size, frame)
        if status != PARSE_COMPLETE or not self.has_fast_path(frame.type):
            # Python checks the rest.
            return status
        if not has_valid_checksum(data, frame):
            return PARSE_UNUSUAL
        if not self.read_payload(<const uint8_t*>data + FRAME_HEAD_BYTES, frame.length - FRAME_HEAD_BYTES, frame):
            return PARSE_UNUSUAL
        frame.following = size - frame.length
        return PARSE_COMPLETE

    cdef inline int read_header(self, const char* data, size_t size, Frame* frame) noexcept:
        """Set a frame's type and length. The result is as for `read`."""
        cdef const uint8_t* ptr = <const uint8_t*>data
        cdef size_t length
        if size < FRAME_HEAD_BYTES or hc_u32(ptr) != MAGIC or ptr[4] != EXTENDED:
            return PARSE_UNUSUAL
        frame.type = ptr[5]
        length = hc_u32(ptr + 6)
        if not length or length > self.longest[frame.type]:
            return PARSE_UNUSUAL
        frame.length = FRAME_HEAD_BYTES + length
        return PARSE_INCOMPLETE if size < frame.length else PARSE_COMPLETE

    cdef inline bint read_payload(self, const uint8_t* payload, size_t size, Frame* frame) noexcept:
        """Set a frame's extension fields and body from a payload that is not empty. Return False if it is truncated."""
        cdef size_t head = 1
        frame.flags = payload[0]
        frame.exchange = 0
        frame.hlc = frame.origin = frame.following = 0
        if frame.flags & IS_NUMBERED:
            if size < head + 4:
                return False
            frame.exchange = hc_u32(payload + head)
            head += 4
        if frame.flags & IS_STAMPED:
            if size < head + 16:
                return False
            frame.hlc, frame.origin = hc_u64(payload + head), hc_u64(payload + head + 8)
            head += 16
        frame.body = payload + head
        frame.size = size - head
        return True

    cdef inline bint has_fast_path(self, uint8_t type) noexcept:
        if concerns_subscriptions(type):
            return True
        return type in (COMMAND, COMMAND_REPLY, REPLICATE_DATA, RECORDS_TAKEN) or is_raft_request(type) or is_raft_response(type)

    cdef inline bint handle_and_count(self, Frame* frame) except -1:
        if frame.type != self.handled_type:
            self.count_handled()
            self.handled_type = frame.type
        if not self.handle(frame):
            return False
        self.handled_count += 1
        return True

    cdef bint handle(self, Frame* frame) except -1:
        """Handle a message. Return False, with nothing done, to fall back to Python."""
        if frame.flags & ~(IS_NUMBERED | IS_REPLY | IS_STAMPED):
            return frame.type == REPLICATE_DATA and handle_unit_with_deltas(self, frame)
        if frame.type == COMMAND:
            return handle_command(self, frame)
        if frame.type == COMMAND_REPLY:
            return handle_command_reply(self, frame)
        if frame.type == REPLICATE_DATA:
            return handle_replicate_data(self, frame)
        if frame.type == RECORDS_TAKEN:
            return handle_batched_ack(self, frame)
        if concerns_subscriptions(frame.type):
            return handle_subscription_message(self, frame)
        return handle_raft_request(self, frame) if is_raft_request(frame.type) else handle_raft_response(self, frame)

    cdef int deliver(self, sink, uint32_t number, response) except -1:
        """Pass a response to its sink."""
        try:
            sink(number, response)
        except Exception:
            self.link.sink_failed()
        return 0

    cdef int note_change(self, Table table) except -1:
        """Schedule replication and notification of a table's changes, if it has any."""
        if not (table.dirty or table.received or table.invalidated):
            return 0
        if self.loop is not None:
            return self.loop.note_change(table, self.link)
        # The responses are sent together with the resulting messages.
        self.fast_path_only = False
        self.link.changed()
        return 0

    cdef int settle(self) except -1:
        """Send the responses to the handled messages and update the metrics."""
        self.is_reading = False
        if self.complete_size and self.gate is not None:
            self.gate.open(self.loop is not None)
        self.send(self.fast_path_only)
        return self.count_handled()

    cdef int count_handled(self) except -1:
        cdef int64_t now
        if not self.handled_count:
            return 0
        now = monotonic_ns()
        meter = self.meter(self.handled_type)
        meter.received += self.handled_count
        if not is_raft_request(self.handled_type):
            # Raft requests are timed until their response.
            (<Durations?>meter.handling).note(<double>(now - self.since_ns) / self.handled_count / 1e9, self.handled_count)
        self.handled_count, self.since_ns = 0, now
        return 0


cdef char* reserve_input(OutputBuffer* buffer, size_t size) except NULL:
    """Like `reserve`, but at most 25 % larger than needed: the input of all links has a budget."""
    cdef size_t capacity = max(buffer.size + size, buffer.capacity + buffer.capacity // 4, <size_t>1)
    cdef char* ptr
    if buffer.size + size > buffer.capacity or buffer.ptr == NULL:
        ptr = <char*>realloc(buffer.ptr, capacity)
        if ptr == NULL:
            raise MemoryError
        buffer.ptr, buffer.capacity = ptr, capacity
    return buffer.ptr + buffer.size


cdef inline int append_input(OutputBuffer* buffer, const char* data, size_t size, size_t total) except -1:
    """Append part of an input of `total` bytes, 0 if unknown. Space for the next read is reserved too, which avoids a move."""
    cdef size_t missing = total - min(total, buffer.size + size)
    if size:
        memcpy(
            reserve_input(buffer, size + (min(missing, <size_t>PEER_READ_BYTES) + 2 * TLS_RECORD_BYTES if missing else 0)),
            data,
            size,
        )
        buffer.size += size
    return 0


cdef inline void release_input(OutputBuffer* buffer) noexcept:
    free(buffer.ptr)
    buffer[0] = OutputBuffer(NULL, 0, 0)


cdef inline bint has_valid_checksum(const char* data, Frame* frame) except -1:
    cdef const uint8_t* ptr = <const uint8_t*>data
    return crc32_of(ptr + FRAME_HEAD_BYTES, frame.length - FRAME_HEAD_BYTES) == hc_u32(ptr + 10)


cdef inline bint is_named(bytes name, const uint8_t* ptr, size_t size) noexcept:
    return <size_t>PyBytes_GET_SIZE(name) == size and not memcmp(PyBytes_AS_STRING(name), ptr, size)


@cython.final
cdef class CommandExecutor:
    """Cached executor for a link's commands, reused while messages have the same store and RESP version."""

    cdef object runner, reply_budget, departures
    # The link's `hypercache.net.peers._reply_keeper.ReplyKeeper`, and whether the current message has `KEEP_REPLY`.
    cdef object reply_keeper
    cdef bint keeps_reply
    cdef Engine engine
    cdef bytes store
    cdef uint8_t resp
    # The table of begun requests, and the offset of the link's number in it; 0 if it has none.
    cdef bytearray begun
    cdef size_t begun_at
    # The replies for the units, and the link's id in them; None without that table.
    cdef RecentReplies recent
    cdef uint64_t link_id

    cdef inline void record_begun(self, uint32_t number) noexcept:
        """Record a request that is about to run (`hypercache.replication.stream._begun_requests.BegunRequests.record`)."""
        cdef uint8_t* latest
        if self.begun_at:
            latest = <uint8_t*>PyByteArray_AS_STRING(self.begun) + self.begun_at
            if <uint32_t>(hc_u32(latest) - number) >= BEGUN_WINDOW:
                hc_put32(latest, number)

    cdef inline int record_replies(self, uint32_t number, OutputBuffer* out) except -1:
        """Record the replies so far for the unit that has their writes (`BegunRequests.record_replies`)."""
        cdef Engine engine = self.engine
        cdef PendingBatch pending = engine.pending
        cdef size_t size = out.size
        if not self.keeps_reply or self.recent is None or engine.table.commits is None or engine.large_strings is not None:
            return 0
        if pending is not None and awaits_only_fsync(engine, pending) and pending.own.size <= RECENT_REPLY_MAX_BYTES:
            # The unit leaves before they are released.
            add(out, pending.own.ptr, pending.own.size)
        self.recent.append(self.link_id, number, out.ptr, out.size)
        out.size = size
        return 0

    cdef inline int keep_reply(self, uint32_t number, OutputBuffer* out) except -1:
        """Keep the replies to the current message, if its sender has asked for that."""
        if self.keeps_reply:
            self.reply_keeper.keep(number, PyBytes_FromStringAndSize(out.ptr, out.size))
        return 0

    cdef bint serves(self, PeerConnection conn, const uint8_t* head) except -1:
        """Return whether the command handler would return this executor for a message."""
        if (
            self.resp != head[1]
            or not is_named(self.store, head + 3, head[0])
            or not (self.engine.table.direct or self.engine.table.readable or self.engine.table.guarded)
        ):
            return False
        if self.engine.core.keyspace.stores.get(self.engine.store.name) is not self.engine.store:
            return False
        held_bytes = conn.peer.held_bytes
        if held_bytes and (held_bytes > HELD_RESPONSES_MAX_BYTES or held_bytes > conn.peer.buffer_bytes):
            return False
        return not (self.reply_budget.is_in_use or self.departures.waiting_bytes) and conn.outgoing.writable


cdef inline bint awaits_only_fsync(Engine engine, PendingBatch pending) except -1:
    """Return whether all commands of a batch have run here, and have their replies in `PendingBatch.own`."""
    if not engine.table.guarded or engine.table.source_needs or engine.store.backing is not None:
        return False
    return not pending.forwarded_batches and pending.large_strings is None


cdef CommandExecutor executor_for(PeerConnection conn, const uint8_t* head):
    """Return the executor for a message's commands, or None to fall back to Python."""
    cdef CommandExecutor executor = conn.executor
    conn.executor = None
    if executor is not None:
        if executor.serves(conn, head):
            return executor
        executor.runner.served(0)
    handler, store = conn.handler_for(COMMAND), PyBytes_FromStringAndSize(<const char*>head + 3, head[0])
    found = handler.runner_for(conn.peer, store, head[1]) if isinstance(handler, CommandFastPath) else None
    if found is None:
        return None
    executor = CommandExecutor()
    executor.runner, executor.engine, executor.store, executor.resp = found, found.engine, store, head[1]
    executor.reply_budget, executor.departures = handler.reply_budget, conn.peer.departures
    executor.reply_keeper = conn.peer.reply_keeper
    if handler.begun is not None:
        executor.begun, executor.begun_at = handler.begun.table, handler.begun.offset_of(conn.peer)
        executor.recent, executor.link_id = handler.begun.replies, handler.begun.id_of(conn.peer)
    executor.engine.refresh_cached_state()
    return executor


cdef bint handle_command(PeerConnection conn, Frame* frame) except -1:
    """Run forwarded commands and respond with their replies (`hypercache.routing.command_handler`)."""
    cdef const uint8_t* ptr = frame.body
    cdef CommandExecutor executor
    cdef Engine engine
    cdef OutputBuffer out
    cdef FanOut fan_out
    cdef int64_t sent_count
    cdef size_t head, slice_size
    cdef bint fits, is_complete
    # The header is the store name's length, the RESP version and flags.
    if frame.flags != IS_NUMBERED or frame.size < 3 or ptr[2] & ~KEEP_REPLY or conn.peer.is_late:
        return False
    head = 3 + ptr[0]
    executor = executor_for(conn, ptr) if head <= frame.size else None
    if executor is None:
        return False
    executor.record_begun(frame.exchange)
    executor.keeps_reply = ptr[2] == KEEP_REPLY
    engine = executor.engine
    engine.message_number = frame.exchange
    fan_out = engine.core.fan_out
    sent_count = fan_out.sent_count
    out = engine.core.acquire_buffer()
    # Run commands until the response is full. Python needs smaller slices, because it may have to cut the replies to size.
    slice_size = engine.replies_max
    engine.replies_max = max(slice_size, min(RESPONSE_FULL_BYTES, <size_t>conn.max_payload[COMMAND_REPLY] // 4))
    try:
        engine.run_and_flush(<const char*>ptr + head, frame.size - head, conn.now_ms, &out)
        engine.replies_max = slice_size
        executor.record_replies(frame.exchange, &out)
        if conn.loop is not None:
            conn.loop.check_python_calls(engine.core)
        fits = engine.large_strings is None and out.size + NUMBERED_BYTES + POSITION_BYTES <= conn.max_payload[COMMAND_REPLY]
        if fan_out.note_changes(engine):
            fan_out.send_invalidations()
        # Python delays the response until the notifications of the commands have arrived.
        is_complete = fits and not engine.stalled and fan_out.sent_count == sent_count
        if is_complete and respond_or_hold(conn, executor, frame.exchange, &out):
            if out.size > LARGE_REPLIES_BYTES and conn.fast_path_only:
                conn.send(True)
            # Replies count against the budget until they are written.
            is_queued = out.size > LARGE_REPLIES_BYTES and (conn.complete_size or not conn.is_clear())
            if is_queued or engine.closing or engine.buffered_size or engine.arriving is not None:
                executor.runner.served(out.size)
            else:
                conn.executor = executor
            conn.note_change(engine.table)
        elif fan_out.sent_count == sent_count and defer_response(conn, executor, frame.exchange, &out):
            if engine.table.direct:
                conn.note_change(engine.table)
            else:
                # The barrier has taken the changes from the journal, but the other sinks may not have ended the iteration.
                executor.runner.handler.changed()
        else:
            conn.fast_path_only = False
            respond_in_python(conn, executor, frame.exchange, &out, sent_count)
            executor.runner.handler.changed()
    except Exception:
        # A command's bug must not break the link: the peer gets an internal error.
        if executor.keeps_reply:
            executor.reply_keeper.keep(frame.exchange, None)
        conn.send(False)
        conn.link.answer(None, COMMAND, frame.exchange)
    finally:
        engine.large_strings, engine.replies_max = None, slice_size
        engine.core.release_buffer(&out)
    return True


cdef int respond_in_python(
    PeerConnection conn, CommandExecutor executor, uint32_t exchange, OutputBuffer* out, sent_count
) except -1:
    """Give the replies so far to the executor's runner, which runs the remaining commands and responds."""
    cdef Engine engine = executor.engine
    # The response may be ready at once and must follow the earlier ones.
    conn.send(False)
    executor.runner.keeps_reply = executor.keeps_reply
    response = executor.runner.answer(b"".join(engine.reply_chunks(out)), sent_count)
    if executor.keeps_reply:
        executor.reply_keeper.keep_response(exchange, response)
    conn.link.answer(response, COMMAND, exchange)
    return 0


cdef bint handle_command_reply(PeerConnection conn, Frame* frame) except -1:
    """Pass forwarded replies to the sink of their request."""
    sink = conn.sink_of(frame.exchange, COMMAND_REPLY, conn.now) if frame.flags == IS_NUMBERED | IS_REPLY else None
    if sink is None:
        return False
    replies = PyBytes_FromStringAndSize(<const char*>frame.body, frame.size)
    conn.deliver(sink, frame.exchange, replies if type(sink) is NodeBatch else conn.reply(replies))
    return True
