# Compiled request engine: parses a client's requests and runs them on the table of the selected store.
#
# Each connection has this engine and a Python one (`hypercache.resp.execution.engine.Engine`). A request falls back to the Python
# engine, in pipeline order, if it is not implemented here or depends on more than the table. Throughout the core, a function that
# returns False to fall back has changed nothing.

from hypercache.limits import PIPELINE_SPLIT_MIN_BYTES, REPLY_ESTIMATE_FIRST_BYTES, REQUEST_UNCHECKED_BYTES

cdef size_t PIPELINE_SPLIT_BYTES = PIPELINE_SPLIT_MIN_BYTES
cdef size_t UNCHECKED_REQUEST_BYTES = REQUEST_UNCHECKED_BYTES


@cython.final
cdef class Engine:
    """Runs the requests of one connection.

    Args:
        core: the state shared by the node's engines; None for an engine that only runs commands on values (`DeltaReplayer`).
        session: the connection's state.
        other: the Python engine.
        parser: the Python parser, for unusual requests.
        replies_max: bytes of replies after which the engine stops so that they can be sent.

    Attributes:
        stalled, waiting, has_yielded, behind, returns_chunks, shares_memory, message_number: as in
            `hypercache.resp.execution.engine.Engine`.
        held: the client's output that waits for a commit.
    """

    cdef SharedState core
    cdef object session, python_engine, parser, store, router
    cdef ReplyDependencies dependencies
    cdef readonly HeldReplies held
    # 1 for each slot that this node serves; NULL if it serves all.
    cdef object owned
    cdef const uint8_t* owns
    # Whether the store is unsharded and not served here, so that commands go to its primary whatever their keys.
    cdef bint sends_whole
    # The inputs of `owned`, which stays valid while these objects are the same.
    cdef object ring, view, handover, waiting
    # The primary of each slot for batched forwarding (None until needed), and the batch in flight.
    cdef tuple primaries
    cdef PendingBatch pending
    # The user's mask from `SharedState.allowed_by` and allowed patterns. `allows` is NULL for an unrestricted user.
    cdef object permissions, grants, allowed
    cdef const uint8_t* allows
    cdef GlobSet readable_keys, writable_keys, allowed_channels
    cdef RequestParser reader
    cdef Table table
    # The commands queued since MULTI; None outside a transaction or if Python has them.
    cdef Transaction queue
    # Input that has not run yet: an incomplete request, or requests that must wait.
    cdef char* buffered
    cdef size_t buffered_size, buffer_capacity
    # A large incomplete argument, received directly into its final object, and the bytes received so far, including CRLF.
    cdef bytes arriving
    cdef size_t arrived
    # The size of the last large request, and for how many more reads another one is expected.
    cdef size_t large_request_size
    cdef int large_reads_left
    # `relays`: the session qualifies for the fast path, but the router forwards all commands (a proxy).
    cdef bint plain, relays, clustered, scripted, authenticated, resp3, waits, closing, large, finishing, listens, tracks, forwarded
    # `greets`: the session's modes allow connection commands here. `follows`: it would be plain if its reads were not tracked.
    cdef bint greets, follows
    # Whether `Session.may_subscribe_plainly` has been true since Python last ran.
    cdef bint may_subscribe
    # The keys that such a client has read, until they are recorded (`tracking.pxi`); or None.
    cdef list read_keys
    # On a proxy, whether GETs are simply forwarded too. Otherwise they go to Python, for its near cache or replica reads.
    cdef bint relays_gets
    # The sampler for tracing, or None; and how many of `runs` it has counted.
    cdef object sampler
    cdef int64_t sampled_runs
    # True while `run_and_flush` flushes the pending batch.
    cdef bint feeding
    # True while a command runs for which memory was already ensured.
    cdef bint has_memory
    cdef int64_t runs, last_ms
    # `own_replies_max`: the argument, which `SharedState.replies_share` may lower.
    cdef size_t replies_max, own_replies_max
    # The expected size of a forwarded command's reply, in batches without and with writes (`hypercache.resp.state._reply_limits`).
    cdef size_t[2] reply_estimates
    cdef int last_op
    # The `SharedState.write_marks` of the local commands that the session does not know of yet.
    cdef uint8_t write_marks
    cdef uint64_t position
    # Whether a command may have changed a key since `FanOut.note_changes`.
    cdef bint may_have_changed
    # Whether the current command may change a key that clients are blocked on, because its caller serves them.
    cdef bint serves_waiters
    # The `Route` of the last PUBLISH for other nodes, during one call of `run`.
    cdef object published_route
    # Whether `ClientWrites.is_pipelined` must be cleared because new input has begun, and whether that input has had a local write.
    cdef bint begins_input, input_writes
    # Whether `ClientWrites.begin_pipeline` must be called, and whether `ClientWrites.input_wrote` must be set after that.
    cdef bint begins_pipeline, pipeline_wrote
    # The bytes received since the connection last had no running command and no incomplete request.
    cdef size_t received_bytes
    cdef public bint returns_chunks, shares_memory
    cdef public uint32_t message_number
    # For `running_offset`: the size of the input; the offset of the request that was last made a list, or 0 if the Python engine
    # has got requests since; and the bytes of input after those.
    cdef size_t input_size, listed_offset, python_offset
    # Large strings in the replies, as bytes or memoryviews, each with its offset in the reply buffer; or None.
    cdef list large_strings
    cdef size_t large_bytes
    # Whether the client has sent READONLY, and then 1 for each slot that it may read at the local replica; NULL if there are none.
    cdef bint readonly
    cdef bytes replica_map
    cdef const uint8_t* replica_slots
    # The further inputs of `replica_slots`, and the values for which it is valid (`replica_reads.pxi`).
    cdef object halted

    def __cinit__(self, SharedState core, session, other, parser, size_t replies_max):
        if core is None:
            return
        self.replies_max = self.own_replies_max = replies_max
        self.reply_estimates[0] = self.reply_estimates[1] = REPLY_ESTIMATE_FIRST_BYTES
        self.core = core
        self.session = session
        self.dependencies, self.held = session.dependencies, HeldReplies()
        self.python_engine = other
        self.parser = parser
        self.sampler = other.sampler
        self.reader = RequestParser()
        self.last_op = -1
        other.returns_chunks = True
        self.refresh_cached_state()

    def __dealloc__(self):
        free(self.buffered)

    @property
    def stalled(self):
        """Whether requests wait for a pause to end, for replies, or for large replies to be sent. An empty `feed` retries."""
        return self.waits or (self.large and self.buffered_size > 0)

    @property
    def waiting(self):
        """Whether the stalled requests wait for deferred replies."""
        return self.waits and (self.pending is not None or self.python_engine.waiting)

    @property
    def has_yielded(self):
        """Whether the requests wait only because the earlier replies were large."""
        if self.waits:
            return self.pending is None and self.python_engine.has_yielded
        return self.large and self.buffered_size > 0

    @property
    def blocked(self):
        """Whether the request that waits is a blocking command, which may wait without limit."""
        return self.waits and (self.python_engine.blocked if self.pending is None else self.pending.blocks)

    @property
    def behind(self):
        """Whether more input arrived while requests were stalled."""
        return self.waits and self.buffered_size > 0

    @property
    def buffered_bytes(self):
        """Number of bytes received but not yet run."""
        return self.buffered_size + self.arrived + self.reader.large_args_bytes()

    def finish(self):
        """Accept no more requests; complete only those that already wait for replies."""
        self.finishing = True
        self.python_engine.finish()

    def close(self):
        """Release all buffers after the connection has closed."""
        free(self.buffered)
        self.buffered = NULL
        self.buffered_size = self.buffer_capacity = 0
        self.arriving = None
        self.arrived = 0
        self.reader = RequestParser()
        self.pending = None
        self.python_engine.close()

    def note(self):
        """Copy the command count, the last command and its time, and the writes to the session."""
        session = self.session
        if self.runs:
            if self.sampler is not None:
                self.commands_until_sample()
                self.sampled_runs = 0
            session.commands += self.runs
            if self.last_op >= 0:
                session.last_command = self.core.entries[self.last_op].name
            self.runs, self.last_op = 0, -1
        session.last_ms = max(session.last_ms, self.last_ms)
        self.report_writes()
        self.report_pipeline()

    cdef inline int report_writes(self) except -1:
        """Tell the session that commands may have written here. Those that may still be running have no position."""
        if self.write_marks & (IS_WRITE | HAS_WRITTEN):
            self.session.writes.wrote_earlier(self.store.name, 0 if self.write_marks & IS_WRITE else self.position)
        elif self.write_marks:
            self.session.writes.may_have_written()
        if self.write_marks & IS_WRITE:
            self.input_writes = self.may_have_changed = True
        self.write_marks = 0
        return self.report_input()

    cdef inline int report_input(self) except -1:
        """Tell the session whether a WAIT would be pipelined behind a write."""
        if self.begins_input or self.input_writes:
            self.session.writes.is_pipelined = self.input_writes
            self.begins_input = self.input_writes = False
        return 0

    cdef inline int report_pipeline(self) except -1:
        """Update `ClientWrites.input_wrote`, before Python reads or sets it."""
        if self.begins_pipeline:
            self.session.writes.begin_pipeline()
        if self.pipeline_wrote:
            self.session.writes.input_wrote = True
        self.begins_pipeline = self.pipeline_wrote = False
        return 0

    cdef inline int end_writes(self) except -1:
        """Note the position of the local writes so far. None of them may be running."""
        if self.write_marks & IS_WRITE:
            self.position = self.core.position_of(self.table)
            self.input_writes = self.may_have_changed = True
            self.write_marks = self.write_marks & ~IS_WRITE | HAS_WRITTEN
        return 0

    def feed(self, bytes data not None, int64_t now_ms):
        """Run received data. Return the replies as bytes or, with `returns_chunks` and large strings, as a list of chunks."""
        cdef OutputBuffer out = self.core.acquire_buffer()
        try:
            # The caller may have changed the session.
            self.refresh_cached_state()
            self.run_and_flush(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), now_ms, &out)
            if self.large_strings is None:
                return PyBytes_FromStringAndSize(out.ptr, out.size)
            chunks = self.reply_chunks(&out)
            return chunks if self.returns_chunks else b"".join(chunks)
        finally:
            self.large_strings = None
            self.core.release_buffer(&out)

    cdef list reply_chunks(self, OutputBuffer* out):
        """Return the replies as a list in which each large string is a separate item: bytes, or a view of a very large one."""
        cdef list chunks = []
        cdef size_t pos = 0, end
        for end, text in self.large_strings or ():
            if end > pos:
                chunks.append(PyBytes_FromStringAndSize(out.ptr + pos, end - pos))
            # A view keeps its whole response in memory, but a copy for each of many clients would take more.
            chunks.append(text if type(text) is bytes or len(text) > REPLY_UNCHECKED_BYTES else bytes(text))
            pos = end
        if out.size > pos:
            chunks.append(PyBytes_FromStringAndSize(out.ptr + pos, out.size - pos))
        self.large_strings = None
        return chunks

    cdef int run_and_flush(self, const char* data, size_t size, int64_t now_ms, OutputBuffer* out) except -1:
        """Run received data and flush forwarded requests. Continue if their replies are available at once."""
        self.run(data, size, now_ms, out)
        while self.pending is not None:
            self.feeding = True
            try:
                (<ForwardQueue>self.router.forward_queue).flush()
            finally:
                self.feeding = False
            if self.pending is None or self.pending.missing:
                break
            self.run(NULL, 0, now_ms, out)
        return 0

    cdef inline int run(self, const char* data, size_t size, int64_t now_ms, OutputBuffer* out) except -1:
        """Run buffered input, then the received data."""
        self.published_route = None
        if self.listens:
            # Earlier pub/sub messages must precede the replies.
            self.core.fan_out.flush(self.session)
        if self.tracks:
            return run_tracking_client(self, data, size, now_ms, out)
        return self.run_input(data, size, now_ms, out)

    cdef int run_input(self, const char* data, size_t size, int64_t now_ms, OutputBuffer* out) except -1:
        cdef size_t used
        cdef int64_t previous_ms = self.last_ms
        self.last_ms = now_ms
        # A Raft store gets its time from the log, and this function does not read its records.
        if (self.core.empty_table if self.table.logged else self.table).now != now_ms:
            self.core.keyspace.advance(now_ms)
            if not self.table.direct:
                self.core.empty_table.now = now_ms
        self.large = False
        self.large_bytes = 0
        if self.shares_memory:
            self.replies_max = min(self.own_replies_max, self.core.replies_share)
        if size and not (self.waits or self.buffered_size or self.held.size):
            # The client may have waited for the earlier replies.
            self.end_writes()
            self.begins_input, self.input_writes = True, False
            if self.received_bytes + size < PIPELINE_SPLIT_BYTES or self.forwarded:
                self.begins_pipeline, self.pipeline_wrote = True, False
            else:
                self.report_pipeline()
                self.session.writes.continue_pipeline(previous_ms, now_ms)
            self.received_bytes = 0
        self.received_bytes += size
        if self.arriving is not None:
            used = self.receive_large_arg(data, size)
            if self.arriving is not None:
                return 0
            data, size = data + used, size - used
        if self.pending is not None:
            self.append_to_buffer(data, size)
            size = 0
            if not finish_pending_batch(self, out):
                return 0
        if self.waits:
            self.append_to_buffer(data, size)
            size = 0
            self.report_pipeline()
            self.add_python_replies(self.python_engine.feed(b"", now_ms), out)
        if self.finishing or self.must_stop():
            return 0
        self.follow_ring()
        if self.buffered_size:
            self.append_to_buffer(data, size)
            data, size = self.buffered, self.buffered_size
        used = self.run_all(data, size, out)
        record_read_keys(self)
        if not self.waits:
            self.end_writes()
        if self.sampler is not None:
            self.commands_until_sample()
        if used:
            # The large arguments belonged to the first request.
            self.reader.large_args = None
        if self.closing:
            self.buffered_size = 0
        elif data == self.buffered:
            self.buffered_size = size - used
            if used:
                self.reader.move(self.buffered + used, self.buffered)
                self.reader.shift(used)
                memmove(self.buffered, self.buffered + used, self.buffered_size)
            if not self.buffered_size:
                free(self.buffered)
                self.buffered = NULL
                self.buffer_capacity = 0
        elif used < size:
            self.append_to_buffer(data + used, size - used)
            self.reader.move(data + used, self.buffered)
            self.reader.shift(used)
        else:
            self.reader.restart(0)
        if self.must_stop():
            return 0
        error = self.input_refusal() if self.buffered_size else None
        if error is not None:
            self.refuse(error, out)
        elif self.reader.length > INLINE_MAX_BYTES:
            self.arriving = PyBytes_FromStringAndSize(NULL, self.reader.length)
            if self.parser.awaits_memory:
                # The block may be one that was just freed, and so be resident.
                discard_pages(PyBytes_AS_STRING(self.arriving), self.reader.length)
            self.receive_large_arg(self.buffered + self.reader.cursor, self.buffered_size - self.reader.cursor)
            self.buffered_size = self.reader.cursor
        elif self.reader.capacity > ARGUMENTS_KEPT_COUNT and not self.buffered_size:
            self.reader.release()
        return 0

    cdef object input_refusal(self):
        """Return the protocol error for an incomplete request that is too large, or None."""
        cdef size_t received = self.buffered_size + self.reader.large_args_bytes()
        cdef size_t size = received + (self.reader.length if self.reader.length > INLINE_MAX_BYTES else 0)
        if size > UNCHECKED_REQUEST_BYTES or received > <size_t>self.parser.buffer_max_bytes:
            return self.parser.refusal(size, received)
        return None

    cdef inline int follow_ring(self) except -1:
        """Reload the slots that this node serves, if they may have changed and commands may run here."""
        if (self.plain or self.relays or self.follows) and self.router is not None and (
            self.ring.view is not self.view
            or (self.handover is not None and self.handover.waiting is not self.waiting)
            or (self.readonly and has_replica_changed(self))
        ):
            self.refresh_owned_slots()
        return 0

    cdef size_t receive_large_arg(self, const char* data, size_t size) except? 0xFFFFFFFF:
        """Receive more of a large argument. Return the number of bytes consumed."""
        cdef size_t length = PyBytes_GET_SIZE(self.arriving)
        cdef size_t some = min(size, length + 2 - self.arrived)
        if some and self.arrived < length:
            memcpy(PyBytes_AS_STRING(self.arriving) + self.arrived, data, min(some, length - self.arrived))
        self.arrived += some
        if self.arrived == length + 2:
            if self.reader.large_args is None:
                self.reader.large_args = []
            self.reader.large_args.append(self.arriving)
            self.reader.length = IS_LARGE_ARG
            self.arriving = None
            self.arrived = 0
        return some

    cdef inline bint must_stop(self) noexcept:
        """Return whether the engine must stop running requests for now."""
        return self.waits or self.closing or self.large

    cdef int append_to_buffer(self, const char* data, size_t size) except -1:
        """Append data to the input buffer."""
        if size:
            memcpy(self.reserve_input(size), data, size)
            self.buffered_size += size
        return 0

    cdef char* reserve_input(self, size_t size) except NULL:
        """Ensure space for `size` more bytes of input, at least 1, and return a pointer to it."""
        cdef size_t capacity
        cdef char* stored
        if self.buffered_size + size > self.buffer_capacity:
            capacity = max(self.buffered_size + size, min(2 * self.buffer_capacity, self.buffer_capacity + (64 << 20)))
            stored = <char*>realloc(self.buffered, capacity)
            if stored == NULL:
                raise MemoryError
            if self.buffered_size:
                self.reader.move(self.buffered, stored)
            self.buffered, self.buffer_capacity = stored, capacity
        return self.buffered + self.buffered_size

    cdef inline size_t expected_bytes(self) noexcept:
        """Return how many bytes of a large request are missing or probably come next; 0 if none."""
        cdef RequestParser reader = self.reader
        if self.arriving is not None:
            return PyBytes_GET_SIZE(self.arriving) - min(self.arrived, <size_t>PyBytes_GET_SIZE(self.arriving))
        if not self.buffered_size:
            return self.large_request_size if self.large_reads_left else 0
        if reader.length < LARGE_DATA_BYTES or self.must_stop() or reader.cursor + reader.length + 2 <= self.buffered_size:
            return 0
        return reader.cursor + reader.length + 2 - self.buffered_size

    cdef size_t run_all(self, const char* base, size_t size, OutputBuffer* out) except? 0xFFFFFFFF:
        """Run all complete requests. Return the offset of the first request that did not run."""
        cdef Request requests[BATCH_COUNT]
        cdef RequestParser reader = self.reader
        cdef list others = None
        cdef int found, i, ran, to_skip = 0, status = PARSE_COMPLETE
        cdef bint mine, stops
        cdef size_t read = 0
        self.input_size = size
        while status == PARSE_COMPLETE:
            found = self.read_batch(base, size, requests, &status)
            self.core.record_batch_time()
            self.core.serves_peer = self.forwarded
            for i in range(found):
                self.prefetch_ahead(requests, i, found)
                if to_skip:
                    to_skip -= 1
                    continue
                if others is None and self.try_pending_batch(base, size, requests, i, found):
                    if requests[i].op == self.core.wait_op:
                        hold_earlier_replies(self, &requests[i], out)
                    return reader.leave(self.pending.end_at)
                # On a sharded store or one with a source, once a request has fallen back the following ones do too, so that they
                # are forwarded or loaded together.
                mine = self.runs_here(&requests[i]) and not (others and (self.owns != NULL or self.table.source_needs))
                if mine and others:
                    self.run_in_python(others, read, out)
                    read = 0
                    others = None
                    if self.must_stop():
                        return reader.leave(requests[i].begin)
                    mine = self.runs_here(&requests[i])
                stops = False
                if mine and self.follows:
                    ran = run_tracked(self, &requests[i], out, &stops)
                else:
                    ran = run_in_core(self, &requests[i], found - i, out, &stops) if mine else 0
                if ran and self.core.write_marks[requests[i].op] & IS_WRITE and self.queue is None and not self.waits:
                    self.pipeline_wrote = True
                if stops:
                    return reader.leave(requests[i + ran - 1].end)
                if ran:
                    to_skip = ran - 1
                    continue
                if others is None:
                    others = []
                others.append(self.list_of(&requests[i]))
                self.python_offset = size - requests[i].end
                read += requests[i].end - requests[i].begin + (0 if requests[i].begin else reader.large_args_bytes())
                if not self.authenticated or len(others) >= FALLBACK_MAX_COUNT:
                    self.run_in_python(others, read, out)
                    read = 0
                    others = None
                    if self.must_stop():
                        return reader.leave(requests[i].end)
            self.core.record_batch_time()
            reader.discard_complete()
            # The next batch depends on how many commands the sampler has seen.
            if others and (status == PARSE_UNUSUAL or (status == PARSE_COMPLETE and self.sampler is not None)):
                self.run_in_python(others, read, out)
                read = 0
                others = None
                if self.must_stop():
                    return reader.leave(reader.begin)
            if status == PARSE_UNUSUAL:
                status = self.run_unusual(base, size, out)
                if self.must_stop():
                    return reader.begin
        if others:
            self.run_in_python(others, read, out)
        return reader.begin

    cdef inline bint try_pending_batch(self, const char* base, size_t size, Request* requests, int pos, int found) except -1:
        """Try to start a pending batch with requests that are for other nodes, a reply barrier or a Raft log."""
        if self.queue is not None:
            if self.owns == NULL or requests[pos].op != self.core.exec_op or not self.table.direct:
                return False
            return start_remote_exec(self, base, size, requests, pos, found)
        if self.gets_own_events():
            return False
        if self.table.direct:
            if requests[pos].op == self.core.wait_op or requests[pos].op == self.core.copied_op:
                return start_replica_count(self, &requests[pos])
            if self.owns == NULL or not is_remote(self, &requests[pos]):
                return False
            return start_pending_batch(self, base, size, requests, pos, found)
        if self.table.readable or (self.table.notifies and not self.listens):
            if self.owns == NULL or not needs_forwarding(self, requests, pos, found):
                return False
            return start_pending_batch(self, base, size, requests, pos, found)
        if self.router is None:
            return False
        if self.table.logged:
            return start_log_batch(self, base, size, requests, pos, found)
        return self.table.guarded and start_pending_batch(self, base, size, requests, pos, found)

    cdef int run_unusual(self, const char* base, size_t size, OutputBuffer* out) except -2:
        """Parse an unusual request with the Python parser. Return PARSE_COMPLETE on success."""
        cdef RequestParser reader = self.reader
        cdef size_t begin = reader.begin
        cdef size_t length = size - begin
        cdef const char* end = NULL
        if reader.large_args is not None and not begin:
            # Earlier large arguments are not in the buffer. Any unusual argument is an error, so parse only that one.
            error = self.parser.first(b"*1\r\n" + PyBytes_FromStringAndSize(base + reader.cursor, size - reader.cursor))[2]
            if error is None:
                return PARSE_INCOMPLETE
            self.refuse(error, out)
            return PARSE_UNUSUAL
        if not reader.missing:
            # Pass only the first line, which is decisive: the rest may be large.
            end = <const char*>memchr(base + begin, c"\r" if base[begin] == c"*" else c"\n", length)
        if (
            length >= 6
            and not reader.missing
            and not memcmp(base + begin, b"PING\r\n", 6)
            and self.plain
            and self.table.direct
            and self.queue is None
        ):
            # Inline PING, as sent by people and health checks.
            if (
                not self.core.paused
                and self.sampler is None
                and self.core.entries[PING] is not None
                and (self.allows == NULL or self.allows[PING] == ALLOWED)
            ):
                reader.restart(begin + 6)
                self.core.ran[self.core.ran_count] = self.last_op = PING
                self.core.ran_count += 1
                self.core.record_batch_time()
                self.runs += 1
                add(out, b"+PONG\r\n", 7)
                return PARSE_COMPLETE
        if end != NULL:
            length = min(length, <size_t>(end - base) - begin + 2)
        request, used, error = self.parser.first(PyBytes_FromStringAndSize(base + begin, length))
        if error is not None:
            reader.restart(size)
            self.refuse(error, out)
            return PARSE_UNUSUAL
        if request is None:
            reader.restart(begin)
            return PARSE_INCOMPLETE
        reader.restart(begin + <size_t>used)
        if request:
            self.python_offset = size - reader.begin
            self.run_in_python([request], <size_t>used, out)
        return PARSE_COMPLETE

    cdef int refuse(self, error, OutputBuffer* out) except -1:
        """Reply with a protocol error and close the connection."""
        self.add_python_replies(self.python_engine.refuse(error), out)
        return 0

    cdef list list_of(self, Request* request):
        cdef Argument* arguments = &self.reader.arguments[request.first]
        cdef int i
        self.listed_offset = self.input_size - request.begin
        return [self.reader.bytes_of(&arguments[i]) for i in range(request.count)]

    cdef list heads_of(self, Request* request):
        """Like `list_of`, for the command logs."""
        cdef Argument* arguments = &self.reader.arguments[request.first]
        cdef int i
        self.listed_offset = self.input_size - request.begin
        return [head_of(&arguments[i]) for i in range(request.count)]

    def running_offset(self):
        """Return the bytes of input from the start of the request that has called Python, or whose reply is deferred."""
        return self.listed_offset or self.python_offset + self.python_engine.running_offset()

    cdef int run_in_python(self, list requests, size_t size, OutputBuffer* out) except -1:
        """Run requests in the Python engine."""
        record_read_keys(self)
        self.note()
        if self.queue is not None:
            move_transaction_to_python(self)
        self.core.record_batch_time()
        self.core.has_called = self.may_have_changed = True
        self.listed_offset = 0
        self.add_python_replies(self.python_engine.run(requests, self.last_ms, size), out)
        self.core.since_ns = monotonic_ns()
        return 0

    cdef int add_python_replies(self, replies, OutputBuffer* out) except -1:
        cdef bytes text
        for text in (replies if type(replies) is list else (replies,)):
            self.add_reply_data(text, out)
        if out.size + self.large_bytes > self.replies_max:
            self.large = True
        self.refresh_cached_state()
        return 0

    cdef int add_reply_data(self, bytes text, OutputBuffer* out) except -1:
        """Append reply data. A large string is passed on without a copy."""
        if PyBytes_GET_SIZE(text) <= INLINE_MAX_BYTES:
            return add(out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        return self.add_large_string(text, out)

    cdef int add_large_string(self, data, OutputBuffer* out) except -1:
        if self.large_strings is None:
            self.large_strings = []
        self.large_strings.append((out.size, data))
        self.large_bytes += len(data)
        return 0

    cdef int refresh_cached_state(self) except -1:
        """Reload the cached connection state after Python code has run."""
        session = self.session
        self.router = self.core.server.router
        self.authenticated = session.authenticated
        self.permissions = session.account.permissions
        self.resp3 = session.resp == 3
        self.clustered = session.clustered
        # The Redis Cluster port marks a session after its engine was created.
        self.sends_whole = self.sends_whole and not self.clustered
        self.readonly = session.readonly
        self.scripted = session.scripted
        self.closing = session.closing
        self.waits = self.pending is not None or self.python_engine.stalled
        self.forwarded = session.forwarded
        self.tracks = session.tracking is not None and not self.forwarded
        self.reader.arguments_max = INT_MAX if self.authenticated else 1024
        self.reader.length_max = self.parser.value_max_bytes if self.authenticated else min(16384, self.parser.value_max_bytes)
        self.may_subscribe = False
        self.refresh_modes()
        if self.router is not None:
            self.ring, self.handover = self.router.ownership_inputs
        return self.refresh_store()

    cdef int refresh_modes(self) except -1:
        """Reload the part of the cached state that depends on subscriptions, transactions and held output."""
        session = self.session
        self.listens = bool(session.channels)
        transaction = session.transaction
        self.queue = <Transaction>transaction if type(transaction) is Transaction else None
        self.greets = session.is_plain and transaction is self.queue
        self.plain = self.authenticated and self.greets
        self.follows = self.tracks and self.authenticated and transaction is None and session.has_only_tracked_reads
        if self.router is not None:
            self.relays = self.plain and self.router.relays
            self.plain = self.plain and not self.relays
            self.follows = self.follows and not self.router.relays
            self.relays_gets = self.relays and (<ForwardQueue>self.router.forward_queue).relays_gets
        return 0

    cdef int refresh_store(self) except -1:
        """Reload the selected store, and what the user may run in it."""
        if self.write_marks & (IS_WRITE | HAS_WRITTEN) and self.store is not self.session.store:
            # The marks concern the store that was selected until now.
            self.end_writes()
            self.report_writes()
        if self.core.watches_writes:
            self.refresh_modes()
        self.store = self.session.store
        grants = None if self.permissions is None else self.permissions.grants(self.store.name)
        if grants is not self.grants:
            self.refresh_grants(grants)
        self.table = getattr(self.store, "table", self.core.empty_table)
        if self.router is not None:
            self.refresh_owned_slots()
        return 0

    cdef int refresh_grants(self, grants) except -1:
        """Cache what the client's user may run without a check in Python."""
        self.grants = grants
        self.allows = NULL
        if grants is None:
            return 0
        self.allowed = self.core.allowed_by(grants)
        self.allows = <const uint8_t*>PyBytes_AS_STRING(self.allowed)
        self.readable_keys, self.writable_keys, self.allowed_channels = grants.readable_keys, grants.writable_keys, grants.channels
        return 0

    cdef inline int refresh_owned_slots(self) except -1:
        """Reload the slots that this node serves, and those that the client may read at the local replica."""
        view, waiting = self.ring.view, None if self.handover is None else self.handover.waiting
        if view is not self.view and self.view is not None:
            # The writes so far precede the failure that may have changed the view, and the next ones follow it.
            self.report_writes()
            self.session.writes.follow_failures()
        self.view, self.waiting, self.primaries = view, waiting, None
        owned = self.router.owned(self.store)
        if owned is not self.owned or owned is None:
            self.owned = owned
            self.owns = NULL
            self.sends_whole = owned is not None and not self.clustered and self.router.is_unsharded(self.store)
            if type(owned) is bytearray:
                self.owns = <const uint8_t*>PyByteArray_AS_STRING(owned)
            elif owned is not None:
                self.owned = bytes(owned)
                self.owns = <const uint8_t*>PyBytes_AS_STRING(self.owned)
        return refresh_replica_slots(self)

    cdef int read_batch(self, const char* base, size_t size, Request* requests, int* status) except -1:
        """Parse a batch of requests and prefetch for the first ones; `prefetch_ahead` does the rest. Return their number."""
        cdef Node* root = &self.table.root
        # Before AUTH, each request may change the limits for the next one.
        cdef int i, found = 0, maximum = BATCH_COUNT if self.authenticated else 1
        cdef int64_t unsampled = maximum if self.sampler is None else self.commands_until_sample()
        # A sampled command is a batch of its own, which goes to Python.
        maximum = <int>max(<int64_t>1, min(<int64_t>maximum, unsampled))
        while found < maximum:
            status[0] = self.reader.read(base, size, &requests[found])
            if status[0] != PARSE_COMPLETE:
                break
            self.identify(&requests[found])
            prefetch_slot(root, requests[found].slot)
            if self.table.s3fifo.buckets and requests[found].op == SET:
                prefetch_ghosts(&self.table.s3fifo, requests[found].hashed)
            found += 1
        if found and requests[0].end - requests[0].begin >= LARGE_DATA_BYTES:
            self.large_request_size = min(requests[0].end - requests[0].begin, <size_t>INLINE_MAX_BYTES)
            self.large_reads_left = LARGE_READS_COUNT
        if not unsampled:
            requests[0].op = -1
        if found > 1:
            for i in range(min(found, <int>BUCKET_LEAD_COUNT)):
                prefetch_bucket(root, requests[i].slot, requests[i].hashed)
            for i in range(min(found, <int>RECORD_LEAD_COUNT)):
                prefetch_record(root, requests[i].slot, requests[i].hashed)
        return found

    cdef int64_t commands_until_sample(self) except -1:
        """Report the commands that ran here to the sampler. Return how many more may run before one is sampled."""
        cdef int64_t ran = self.runs - self.sampled_runs, left = self.sampler.to_skip
        self.sampled_runs = self.runs
        if ran > 0:
            left = max(<int64_t>0, left - ran)
            self.sampler.to_skip = left
        return left

    cdef inline void prefetch_ahead(self, Request* requests, int pos, int count) noexcept:
        """Prefetch for requests later in the batch."""
        if pos + BUCKET_LEAD_COUNT < count:
            prefetch_bucket(&self.table.root, requests[pos + BUCKET_LEAD_COUNT].slot, requests[pos + BUCKET_LEAD_COUNT].hashed)
        if pos + RECORD_LEAD_COUNT < count:
            prefetch_record(&self.table.root, requests[pos + RECORD_LEAD_COUNT].slot, requests[pos + RECORD_LEAD_COUNT].hashed)

    cdef inline int identify(self, Request* request) except -1:
        """Set a request's opcode and the slot and hash of its first key."""
        cdef Argument* arguments = &self.reader.arguments[request.first]
        cdef Argument* key
        cdef int index
        request.op = self.core.op_of(arguments)
        request.slot = request.hashed = 0
        if request.op >= 0 and request.count > 1 and self.core.subcommand_ops[request.op] is not None:
            request.op = self.core.subcommand_op(request.op, &arguments[1])
        if request.op >= 0 and request.count > 1:
            index = self.core.key_index[request.op]
            key = &arguments[min(index, request.count - 1) if index > 0 else max(1, request.count + index)]
            request.slot = slot_of(key.ptr, key.size)
            request.hashed = hash_of(key.ptr, key.size)
        return 0

    cdef int prepare_keys(self, Request* request, int first, int step, Request* keys) noexcept:
        """Describe each key of a command as a request of its own and prefetch its record. Return the number of keys."""
        cdef Argument* a = &self.reader.arguments[request.first]
        cdef int i = first, count = 0
        if request.count <= 1 + step:
            keys[0] = request[0]
            return 1
        while i < request.count and count < KEYS_COUNT:
            keys[count].op = request.op
            keys[count].count = 2
            keys[count].first = request.first + i - 1
            keys[count].slot = slot_of(a[i].ptr, a[i].size)
            keys[count].hashed = hash_of(a[i].ptr, a[i].size)
            count += 1
            i += step
        self.prefetch_all(keys, count)
        return count

    cdef void prefetch_all(self, Request* requests, int count) noexcept:
        """Prefetch the records of several requests together."""
        cdef int i
        if count < 3:
            return
        for i in range(count):
            prefetch_slot(&self.table.root, requests[i].slot)
        for i in range(count):
            prefetch_bucket(&self.table.root, requests[i].slot, requests[i].hashed)
        for i in range(count):
            prefetch_record(&self.table.root, requests[i].slot, requests[i].hashed)

    cdef inline bint runs_here(self, Request* request) except -1:
        """Return whether a command may run on the local table, judging without a key lookup."""
        cdef Argument* arguments
        cdef uint32_t slot
        cdef int pos
        if request.op < 0 or self.core.paused:
            return False
        if self.core.counts_subscribers[request.op] and self.core.fan_out.has_stale_counts:
            return False
        if self.core.subscribes[request.op]:
            if self.queue is not None or not self.authenticated or self.forwarded:
                return False
            self.may_subscribe = self.may_subscribe or self.session.may_subscribe_plainly
            return self.may_subscribe and (self.allows == NULL or self.is_permitted(request))
        if self.core.is_connection[request.op] and self.queue is None:
            return (
                (self.greets or self.follows)
                and (self.authenticated or self.core.logs_in[request.op])
                and (self.allows == NULL or self.is_permitted(request))
            )
        if not (self.plain or (self.follows and may_run_tracked(self.core, request.op))) or not self.uses_table(request.op):
            if self.relays and self.table.direct:
                # A proxy only queues transactions and runs WAIT.
                return self.queue is not None or (
                    request.op in (self.core.multi_op, self.core.wait_op) and (self.allows == NULL or self.is_permitted(request))
                )
            return (
                request.op == self.core.publish_op
                and self.plain
                and self.queue is None
                and (self.allows == NULL or self.is_permitted(request))
            )
        if self.queue is not None:
            return True
        if (self.allows != NULL and not self.is_permitted(request)) or competes_with_waiters(self, request):
            return False
        if self.table.source_needs and needs_source(self, request, &self.reader.arguments[request.first]):
            return False
        if request.op == self.core.batch_op or request.op == self.core.wait_op:
            # `run_batch` checks its keys, and WAIT has none.
            return True
        if names_other_store(self, request):
            return False
        if (self.owns == NULL and not self.clustered) or request.count < 2 or self.core.runs_scripts[request.op]:
            return True
        arguments = &self.reader.arguments[request.first]
        if reads_replica(self, request, arguments):
            return True
        if not (self.core.has_slot[request.op] or family_of(request.op) == FAMILY_MULTI_KEY):
            if key_layout(request.op) != KEYS_STREAMS:
                return request.op == self.core.publish_op or keys_in_one_owned_slot(self, request, arguments)
            if not names_one_stream(request, arguments):
                return False
        if self.owns != NULL and not self.owns[request.slot]:
            return False
        if family_of(request.op) == FAMILY_MULTI_KEY:
            pos = 3 if key_layout(request.op) == KEYS_PAIRS else 2
            while pos < request.count:
                slot = slot_of(arguments[pos].ptr, arguments[pos].size)
                # In Redis Cluster mode all keys must share a slot. The keys of MSETNX always must.
                if (self.clustered or request.op == MSETNX) and slot != request.slot:
                    return False
                if self.owns != NULL and not self.owns[slot]:
                    return False
                pos += 2 if key_layout(request.op) == KEYS_PAIRS else 1
        return True

    cdef inline bint uses_table(self, int op) noexcept:
        """Return whether a command needs nothing of the store but its table."""
        return (self.table.direct or (self.table.readable and self.core.only_reads[op])) and not self.gets_own_events()

    cdef inline bint gets_own_events(self) noexcept:
        """Return whether the client may get events of its own commands. They must follow the reply, which only Python ensures."""
        return self.listens and self.table.event_classes != 0 and PySet_GET_SIZE(self.core.fan_out.key_event_names) > 0

    cdef inline bint is_permitted(self, Request* request) except -1:
        """Return True if the user is certainly allowed to run a command."""
        return self.permits(request, &self.reader.arguments[request.first])

    cdef inline bint permits(self, Request* request, Argument* a) except -1:
        """Like `is_permitted`, for a command whose arguments another engine has, such as that of a script."""
        if self.allows[request.op] == IF_KEYS_MATCH:
            return has_allowed_keys(self, request, a)
        if self.allows[request.op] == IF_CHANNEL_MATCHES:
            return request.count == 3 and self.allowed_channels.matches_any(&a[1])
        return self.allows[request.op]

    # Commands

    cdef bint call(self, Request* request, OutputBuffer* out) except -1:
        """Call the command's Python function directly. Return False if it needs the full Python engine."""
        cdef SharedState core = self.core
        cdef int op = request.op
        cdef int64_t took, now, hits, misses
        function = core.functions[op]
        if (
            function is None
            or not core.minimum[op] <= request.count <= core.maximum[op]
            # If it finds nothing, it runs again in the Python engine, and would publish `keymiss` twice.
            or (core.blocks[op] and subscribed_events(self) & KEY_MISS_EVENTS)
            or (core.grows[op] and not self.ensure_memory())
        ):
            return False
        if core.ran_count:
            core.record_batch_time()
        hits, misses = self.table.hits, self.table.misses
        session, arguments = self.session, self.list_of(request)
        core.has_called = True
        session.current_request = arguments
        session.last_ms = self.last_ms
        if core.changes_session[op]:
            if not core.write_marks[op] & IS_WRITE:
                self.end_writes()
            self.note()
            session.last_command = core.entries[op].name
        elif op == core.wait_op:
            self.end_writes()
            self.report_writes()
        try:
            reply = function(session, arguments)
        except Exception as failure:
            reply = core.explain(session, core.entries[op], failure)
        self.refresh_after(op)
        now = monotonic_ns()
        took = max(<int64_t>0, now - core.since_ns)
        core.since_ns = now
        if reply is None and op == core.wait_op and self.router is not None:
            start_deferred(self, op)
            return True
        if reply is None:
            self.report_pipeline()
            self.add_python_replies(self.python_engine.defer_reply(arguments, took), out)
            return True
        if (
            core.blocks[op]
            and reply in core.entries[op].blocks.empty_replies
            and core.entries[op].blocks.seconds(arguments) is not None
        ):
            # The Python engine retries the command and blocks.
            self.table.hits, self.table.misses = hits, misses
            return False
        core.record_time(op, took)
        self.last_op = op
        self.runs += 1
        if took >= core.slow_ns:
            core.server.monitor.note_slow(session, arguments, took // 1000)
        if core.writes[op]:
            waiting = core.server.waiting
            if waiting is not None and waiting.pending:
                waiting.serve()
        self.note_if_large(request, len(reply) if type(reply) is bytes else sum(map(len, reply)))
        if type(reply) is bytes:
            if PyBytes_AS_STRING(reply)[0] == c"-":
                core.server.stats.count_error(core.entries[op])
            self.add_reply_data(reply, out)
        else:
            for text in reply:
                self.add_reply_data(text, out)
        if out.size + self.large_bytes > self.replies_max:
            self.large = True
        return True

    cdef inline int refresh_after(self, int op) except -1:
        """Reload the cached state that a command's function may have changed."""
        cdef SharedState core = self.core
        session = self.session
        if op == core.select_op:
            self.refresh_store()
        elif core.logs_in[op] and self.authenticated and not self.listens and session.account.permissions is self.permissions:
            self.resp3 = session.resp == 3
        elif core.changes_session[op] and core.is_connection[op] and not core.logs_in[op]:
            # READONLY and READWRITE affect only the routing.
            self.readonly = session.readonly
            if self.router is not None:
                self.refresh_owned_slots()
        elif core.changes_session[op]:
            self.refresh_cached_state()
        return 0

    cdef inline int note_if_large(self, Request* request, size_t reply_bytes) except -1:
        """Report a command to the monitor if its request or reply reaches a size threshold."""
        cdef size_t request_bytes = request.end - request.begin
        if self.reader.large_args is not None and not request.begin:
            request_bytes += self.reader.large_args_bytes()
        if reply_bytes >= self.core.reply_bytes or request_bytes >= self.core.request_bytes:
            self.session.last_ms = max(self.session.last_ms, self.last_ms)
            self.core.server.monitor.note_sizes(self.session, self.heads_of(request), reply_bytes)
        return 0

    cdef inline bint execute(self, Request* request, OutputBuffer* out) except -1:
        """Run a compiled command. Return False, with nothing changed, to fall back to Python."""
        cdef size_t before = out.size + self.large_bytes
        cdef bint is_exact = self.core.slow_ns < TIMED_MAX_NS
        cdef int64_t began = monotonic_ns() if is_exact else 0 if request.op == GET or request.op == SET else coarse_ns()
        if self.core.reply_max != UNLIMITED and 0 < self.core.allocates_from[request.op] <= request.count:
            if not has_memory_for(self, request):
                return False
        if request.op != GET and self.core.reply_max != UNLIMITED and self.core.is_readonly[request.op]:
            if not self.dispatch_limited(request, out):
                return False
        elif not self.dispatch_any(request, out):
            return False
        if is_exact:
            self.note_if_slow(request, monotonic_ns() - began)
        elif began and coarse_ns() != began:
            self.note_if_slow(request, least_ns_since(began))
        self.note_if_large(request, out.size + self.large_bytes - before)
        return True

    cdef inline bint dispatch_any(self, Request* request, OutputBuffer* out) except -1:
        return dispatch_with_events(self, request, out) if self.table.event_classes else dispatch_with_ttl(self, request, out)

    cdef bint dispatch_limited(self, Request* request, OutputBuffer* out) except -1:
        """Run a read command, and replace its reply by an error as soon as that exceeds `SharedState.reply_max`."""
        global limited_buffer, limited_size
        cdef size_t size = out.size, large_bytes = self.large_bytes
        cdef Py_ssize_t strings_count = 0 if self.large_strings is None else len(self.large_strings)
        limited_buffer, limited_size = out, size + self.core.reply_max
        try:
            if not self.dispatch_any(request, out):
                return False
            # Only a client's own connection sends large strings without a copy.
            if self.shares_memory or self.large_bytes - large_bytes <= self.core.reply_max:
                return True
        except ReplyTooLargeError:
            pass
        finally:
            limited_buffer = NULL
        out.size, self.large_bytes = size, large_bytes
        self.large_strings = self.large_strings[:strings_count] if strings_count else None
        self.add_reply_data(self.python_engine.reply_refusal(self.core.entries[request.op]), out)
        return True

    cdef int note_if_slow(self, Request* request, int64_t took) except -1:
        if took >= self.core.slow_ns:
            self.session.last_ms = max(self.session.last_ms, self.last_ms)
            self.core.server.monitor.note_slow(self.session, self.heads_of(request), took // 1000)
        return 0

    cdef bint dispatch(self, Request* request, OutputBuffer* out) except -1:
        """The part of `execute` that depends on the command."""
        cdef Argument* a = &self.reader.arguments[request.first]
        cdef int op = request.op, count = request.count
        cdef Record* record
        if op == GET:
            if count != 2 or not self.find(request, &record):
                return False
            return self.reply_value(record, out)
        if op == SET:
            if count < 3 or not self.ensure_memory():
                return False
            if count > 3:
                return set_with_options(self, request, a, out)
            self.set(&a[1], &a[2], 0, request.slot, request.hashed)
            add(out, b"+OK\r\n", 5)
            return True
        if op == PING:
            if count == 1:
                add(out, b"+PONG\r\n", 7)
            elif count == 2:
                add_bulk(out, a[1].ptr, a[1].size)
            else:
                return False
            return True
        if self.core.lacks_features and self.core.wants_feature[op]:
            return False
        if op >= OPS_COUNT:
            if op == self.core.publish_op:
                return publish(self, CHANNEL_KIND, request, a, out)
            if self.core.subscribes[op]:
                return change_subscriptions(self, request, a, out)
            return self.core.subcommand_id[op] and run_subcommand(self, self.core.subcommand_id[op], request, a, out)
        if count < 2 and key_layout(op) != KEYS_NONE:
            return False
        cdef int family = family_of(op)
        if family == FAMILY_MULTI_KEY:
            return run_on_many(self, request, a, out)
        if family == FAMILY_STRING_WRITE:
            return self.ensure_memory() and change_string(self, request, a, out)
        if family == FAMILY_EXPIRY:
            return run_expiry_command(self, request, a, out)
        if family in (FAMILY_SET_ALGEBRA, FAMILY_LIST_MOVE, FAMILY_BITMAP, FAMILY_KEYSPACE):
            return run_multi_key(self, request, a, out)
        if family in (FAMILY_ZSET_ALGEBRA, FAMILY_ZSET_POP, FAMILY_GEO_SEARCH):
            return run_on_sorted_sets(self, request, a, out)
        if family == FAMILY_STREAM_READ:
            return read_stream(self, request, a, out)
        if family == FAMILY_FILL_LEASE:
            return fetch_hit(self, request, a, out)
        if family == FAMILY_HYPERLOGLOG:
            return run_hyperloglog(self, request, a, out)
        if family in (FAMILY_HASH, FAMILY_SET, FAMILY_LIST, FAMILY_ZSET, FAMILY_STREAM):
            return run_on_packed(self, request, a, out)
        return read_string(self, request, a, out)

    # Helpers for commands

    cdef inline bint find(self, Request* request, Record** found) except -1:
        """Look up the first key and set `found` to its live record or NULL. Return False to fall back to Python."""
        cdef Table table = self.table
        cdef Argument* key = &self.reader.arguments[request.first + 1]
        cdef Record* record = table.find_in(request.slot, request.hashed, key.ptr, key.size)
        if table.leased_slots is not None and self.core.writes[request.op] and table.is_leased(key, request.slot):
            return False
        if record != NULL and record.key_size & EXPIRES and deadline_of(record) <= table.now:
            if table.importing or table.event_classes & EXPIRED_EVENTS:
                return False
            if table.invalidated is not None or table.guarded or table.readable or (table.dirty is not None and not table.alone):
                return False
            table.remove(key.ptr, key.size, request.slot, request.hashed)
            table.expired += 1
            record = NULL
        found[0] = record
        return True

    cdef inline int set(
        self, Argument* key, Argument* value, int64_t deadline, uint32_t slot, uint64_t hashed, uint32_t kind=0, bint modifies=False
    ) except -1:
        """Write a value with a new stamp. The key loses its tags, unless the command ``modifies`` its value."""
        cdef Table table = self.table
        if value.size <= INLINE_MAX_BYTES:
            return table.set(key, value, deadline, slot, hashed, kind, modifies)
        # `put` stores it as an object.
        table.clock += 1
        stamp = stamp_from(table.clock, table.own)
        return table.note_set(key, slot, table.put(bytes_of(key), self.reader.bytes_of(value), deadline, stamp, modifies))

    cdef inline void count_lookup(self, Record* record) noexcept:
        if record == NULL:
            self.table.misses += 1
        else:
            self.table.hits += 1

    cdef inline int reply_nil(self, OutputBuffer* out) except -1:
        if self.resp3:
            return add(out, b"_\r\n", 3)
        return add(out, b"$-1\r\n", 5)

    cdef inline bint reply_value(self, Record* record, OutputBuffer* out) except -1:
        """Reply with a string value and record the access. Return False to fall back to Python."""
        if record == NULL:
            self.table.misses += 1
            self.reply_nil(out)
            return True
        if not is_string(record):
            return False
        self.table.hits += 1
        self.table.count_use(record)
        if record.value_size == OBJECT:
            text = value_of(record)
            add_number(out, c"$", PyBytes_GET_SIZE(text))
            self.add_reply_data(text, out)
            add(out, b"\r\n", 2)
        else:
            add_bulk(out, value_ptr(record), record.value_size)
        return True

    cdef inline bint ensure_memory(self) except -1:
        """Evict if needed before a write. Return False if memory is full or Python must decide."""
        if must_evict(self):
            return self.ensure_memory_slow()
        return True

    cdef bint ensure_memory_slow(self) except -1:
        """The slow path of `ensure_memory`."""
        if self.scripted or self.has_memory:
            # Memory was checked when the script or command began, and its keys must not be evicted while it runs.
            return True
        return self.evict_to_fit()

    cdef bint evict_to_fit(self) except -1:
        cdef Memory memory = self.core.memory
        cdef Table table = self.table
        cdef int64_t before
        cdef int tries, gone
        if exceeds_limit(table) and self.evict_to_store_limit() and not must_evict(self):
            return True
        if exceeds_limit(table) or table.backed or memory.is_capped:
            table = None
        elif table.bytes_used != memory.used:
            # With several stores, `Keyspace` chooses the one to evict from.
            table = memory.evicting
            if table is not None and (table.evictions_left <= 0 or (table is not self.table and not may_evict_for_others(table))):
                table = None
        if table is not None and table.policy:
            if memory.used <= memory.ahead:
                return True
            for tries in range(1, EVICTIONS_MAX_COUNT + 1):
                before, gone = memory.used, 0
                # Free removed data before evicting live records.
                if not (table.has_cleanup() and table.release(RELEASED_COUNT)) and not (
                    table is self.table and self.shed_tombstones()
                ):
                    gone = evict_with_events(self, table)
                    if not gone:
                        break
                    table.evictions_left -= gone
                if memory.used + memory.overhead <= memory.bound:
                    memory.minimum, memory.ahead = MAX_INT64, 0
                    return True
                if (tries >= EVICTIONS_MIN_COUNT or gone > EVICTIONS_MIN_COUNT) and memory.used <= memory.minimum:
                    # The limit was lowered, and a write must not wait until it is met. Each write reduces usage, as does
                    # `Keyspace.maintain`. One sample of a large table frees enough that the next few writes need no eviction.
                    memory.minimum = memory.used
                    memory.ahead = memory.used + (before - memory.used) // 2 if gone > 2 * EVICTIONS_MIN_COUNT else 0
                    return True
            memory.minimum, memory.ahead = memory.used, 0
        return self.core.keyspace.make_room(self.session.store)

    cdef bint evict_to_store_limit(self) except -1:
        """Evict a few keys for the store's own limit. Return whether it is met; otherwise `Keyspace.make_room` must continue."""
        cdef Table table = self.table
        for _ in range(STORE_EVICTIONS_MAX_COUNT):
            if not table.policy or table.backed or table.has_cleanup() or has_excess_tombstones(table):
                return False
            if not evict_with_events(self, table):
                return False
            if not exceeds_limit(table):
                return True
        return False

    cdef inline bint shed_tombstones(self) except -1:
        """Drop some tombstones if they use too much memory. Return whether any were dropped."""
        cdef Table table = self.table
        cdef Py_ssize_t before
        cdef bint shed
        if not has_excess_tombstones(table):
            return False
        before = table.deleted.used_bytes
        shed = self.store.shed_tombstones()
        account_tombstones(table, before)
        return shed


cdef inline int run_in_core(Engine engine, Request* request, int count, OutputBuffer* out, bint* stops) except -1:
    """Run the first of ``count`` requests, or several consecutive scripts. Return how many ran; 0 to fall back to Python.

    Sets ``stops`` if the requests after them must wait.
    """
    cdef int ran
    engine.write_marks |= engine.core.write_marks[request.op]
    if engine.queue is not None:
        ran = 1 if run_in_multi(engine, request, out) else 0
    elif request.op == engine.core.multi_op:
        return 1 if run_multi(engine, request, out) else 0
    elif request.op == engine.core.batch_op:
        ran = 1 if run_batch(engine, request, out) else 0
    elif engine.core.runs_scripts[request.op] and not engine.listens:
        # A subscriber's own messages must follow the reply, which only Python ensures.
        ran = run_scripts(engine, request, count, out)
    elif engine.execute(request, out) or (request.op == engine.core.wait_op and reply_to_wait(engine, request, out)):
        engine.core.ran[engine.core.ran_count] = request.op
        engine.core.ran_count += 1
        engine.last_op = request.op
        engine.runs += 1
        if engine.table.commits is not None:
            add_dependency(engine, request, True)
        if out.size + engine.large_bytes > engine.replies_max:
            engine.large = stops[0] = True
            engine.core.record_batch_time()
        return 1
    else:
        ran = 1 if push_for_waiters(engine, request, out) or engine.call(request, out) else 0
    if ran and engine.table.commits is not None:
        add_dependency(engine, request, False)
    if ran and engine.must_stop():
        stops[0] = True
    return ran


cdef inline bint has_excess_tombstones(Table table) except -1:
    """Return whether a full store drops tombstones before it evicts."""
    return (
        table.dirty is not None
        and not table.alone
        and <Py_ssize_t>table.deleted.used_bytes * (TOMBSTONES_SHARE - 1) > table.bytes_used
    )


cdef inline bint may_evict_for_others(Table table) except -1:
    """Return whether a write to another store may evict from a table without Python."""
    return table.direct and table.invalidated is None and not has_excess_tombstones(table)
