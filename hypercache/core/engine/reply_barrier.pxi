# Requests whose replies wait for a reply barrier (an fsync or the storage tier's queue, after they run) or for the Raft log.
#
# They form a pending batch, as forwarded requests do (`forwarding.pxi`). The batches of all connections are submitted at the end of
# the event loop's round, so a round produces one write to the disk, or one Raft entry. `hypercache.resp.execution.local_run` and
# `hypercache.resp.execution.engine` are the Python equivalent, and handle multi-key commands and sessions with special state.

cdef enum:
    # Writes of several connections are merged into one unit of a log entry, up to this size.
    MERGED_WRITES_BYTES = 1 << 16

cdef str _LOST_WRITE = "UNKNOWN another node serves the key by now; the write may or may not have happened"
cdef str _LOST_READ = "TRYAGAIN another node serves the key by now"


@cython.final
cdef class BarrierBatch:
    """The local commands of a pending batch, on a store with a reply barrier or a Raft log."""

    cdef PendingBatch pending
    cdef ForwardQueue forward_queue
    cdef object guard, log
    # The slots that this node served when the commands ran.
    cdef object owned
    cdef list entries, requests, slots
    cdef int resp
    cdef size_t size
    # `is_answered`: there is nothing to wait for, and `released` is to be called with `outcome`.
    cdef bint is_submitted, is_answered
    cdef object outcome

    def __cinit__(self, PendingBatch pending, ForwardQueue queue):
        cdef Engine engine = pending.engine
        self.pending, self.forward_queue = pending, queue
        self.guard, self.log, self.owned = engine.store.guard, engine.store.log, engine.owned
        self.resp = 3 if engine.resp3 else 2
        self.entries, self.requests, self.slots = [], [], []
        pending.missing += 1
        queue.barrier_batches.append(self)
        engine.core.forward_queue = queue

    cdef int add(self, Request* request, list arguments) except -1:
        self.entries.append(self.pending.engine.core.entries[request.op])
        self.requests.append(arguments)
        if self.pending.engine.owns == NULL or self.pending.engine.owns[request.slot]:
            # Otherwise it has read the local replica, so there is no slot to lose.
            self.slots.append(request.slot)
        self.size += request.end - request.begin
        return 0

    cdef inline bint is_mergeable(self) except -1:
        """Return whether the batch may be submitted together with those of other connections."""
        return self.log is not None and self.pending.writes

    cdef int hand_in(self) except -1:
        """Have the barrier hold the replies, or submit the commands to the log. No connection resumes meanwhile."""
        self.is_submitted = True
        try:
            if self.log is None:
                # The barrier does not track the changes of a slot that this node has lost since.
                if self.owned is not None and not all([self.owned[slot] for slot in self.slots]):
                    self.outcome = _LOST_WRITE if self.pending.writes else _LOST_READ
                self.is_answered = self.outcome is not None or not self.guard.hold(self.entries, self.requests, self.released)
            elif self.pending.writes:
                self.log.write(self.resp, self.requests, self.applied)
            else:
                self.log.read(self.cleared)
        except Exception as failure:
            self.fail(failure)
        return 0

    cdef int fail(self, failure) except -1:
        """Reply with an error, so that one bug does not leave the round's other clients without replies."""
        cdef Engine engine = self.pending.engine
        self.is_answered = True
        self.outcome = [engine.core.explain(engine.session, self.entries[0], failure)] * len(self.entries)
        return 0

    def released(self, fault):
        """Release the replies.

        On an error, replace them as `applied` does, or retry reads (`hypercache.resp.execution.failover`).
        """
        cdef Engine engine = self.pending.engine
        if fault is None:
            self.end()
        elif type(fault) is str and fault == _LOST_READ and not (engine.clustered or engine.session.forwarded):
            self.forward_queue.fallback.retry_reads(
                engine.session, self.entries, self.requests, engine.python_engine.call_here, self.applied
            )
        else:
            self.applied(fault)

    def applied(self, outcome):
        """Complete the batch with one reply per command, or with one error text for all."""
        cdef PendingBatch pending = self.pending
        cdef Engine engine = pending.engine
        cdef bytes reply
        cdef int i, pos = 0
        if type(outcome) is str:
            outcome = [b"-%b\r\n" % outcome.encode()] * len(self.entries)
        entries = self.entries
        if self.log is None:
            # A barrier's error also replaces the replies of earlier reads that needed no barrier.
            entries = [
                engine.core.entries[pending.reply_slots[i].op]
                for i in range(pending.count)
                if pending.reply_slots[i].forwarded_batch < 0
            ]
            outcome = outcome[:1] * len(entries)
        pending.own.size, pending.large_strings, pending.may_have_errors = 0, None, True
        for entry, reply in zip(entries, outcome):
            while pending.reply_slots[pos].forwarded_batch >= 0:
                pos += 1
            add_reply(engine, entry, reply, &pending.own)
            pending.reply_slots[pos].own_end, pending.reply_slots[pos].long_count = pending.own.size, 0
            pos += 1
        self.end()

    def cleared(self, fault):
        """The read barrier has passed: run the reads when their connection resumes."""
        if fault is None:
            self.pending.reads = self
        self.released(fault)

    cdef int end(self) except -1:
        cdef PendingBatch pending = self.pending
        # Break a possible reference cycle.
        self.pending = None
        pending.missing -= 1
        if not pending.missing:
            pending.end()
        return self.forward_queue.flush()


@cython.final
cdef class MergedWrites:
    """Writes of several connections that are proposed as one unit, which costs each member more than a SET does."""

    cdef list batches
    cdef size_t size

    def __cinit__(self):
        self.batches = []

    cdef int add(self, BarrierBatch batch) except -1:
        batch.is_submitted = True
        self.batches.append(batch)
        self.size += batch.size
        return 0

    cdef bint can_merge(self, BarrierBatch batch) except -1:
        cdef BarrierBatch first = self.batches[0]
        return batch.log is first.log and batch.resp == first.resp and self.size + batch.size <= MERGED_WRITES_BYTES

    cdef int hand_in(self) except -1:
        cdef BarrierBatch batch = self.batches[0]
        cdef list requests = []
        if len(self.batches) == 1:
            return batch.hand_in()
        try:
            for batch in self.batches:
                requests += batch.requests
            batch.log.write(batch.resp, requests, self.applied, len(self.batches))
        except Exception as failure:
            for batch in self.batches:
                batch.fail(failure)
        return 0

    def applied(self, outcome):
        """Complete the batches with one reply per command, or with one error text for all."""
        cdef BarrierBatch batch
        cdef Py_ssize_t pos = 0
        error = None
        for batch in self.batches:
            pos += len(batch.requests)
            try:
                batch.applied(outcome if type(outcome) is str else outcome[pos - len(batch.requests) : pos])
            except Exception as failure:
                # One connection's bug must not leave the others without replies.
                error = failure
        if error is not None:
            raise error


cdef BarrierBatch add_to_barrier(PendingBatch pending, BarrierBatch batch, ForwardQueue queue, Request* requests, int count):
    """Add local commands that have just run to a batch, creating it if necessary."""
    cdef Engine engine = pending.engine
    cdef int i
    if batch is None:
        batch = BarrierBatch(pending, queue)
    for i in range(count):
        if is_own(engine, &requests[i]):
            batch.add(&requests[i], engine.list_of(&requests[i]))
    return batch


cdef int resume_after_round(PendingBatch pending, ForwardQueue queue) except -1:
    """Have a pending batch that waits for nothing end when the queue is flushed."""
    cdef BarrierBatch batch = BarrierBatch(pending, queue)
    batch.is_submitted = batch.is_answered = True
    return 0


cdef int submit_all(list batches) except -1:
    """Submit all complete batches, including any added meanwhile because a log refused an earlier one at once."""
    cdef BarrierBatch batch
    cdef MergedWrites joint = None
    cdef Py_ssize_t pos = 0
    while pos < len(batches) or joint is not None:
        batch = batches[pos] if pos < len(batches) else None
        if batch is not None and (batch.is_submitted or not batch.pending.since_ns):
            pos += 1
        elif batch is not None and not batch.is_mergeable():
            batch.hand_in()
        elif batch is not None and (joint is None or joint.can_merge(batch)):
            joint = joint or MergedWrites()
            joint.add(batch)
        else:
            joint.hand_in()
            joint = None
    return 0


cdef int add_reply(Engine engine, entry, bytes reply, OutputBuffer* out) except -1:
    if PyBytes_AS_STRING(reply)[0] == c"-":
        engine.core.server.stats.count_error(entry, reply)
    return add(out, PyBytes_AS_STRING(reply), PyBytes_GET_SIZE(reply))


cdef bint start_log_batch(Engine engine, const char* base, size_t size, Request* requests, int pos, int found) except -1:
    """Start a pending batch for the Raft log: all writes or all reads. Return False, with nothing done, to fall back to Python."""
    cdef SharedState core = engine.core
    cdef PendingBatch pending = None
    cdef BarrierBatch gated
    cdef Request* request
    cdef size_t begin = requests[pos].begin
    cdef int index, status = PARSE_COMPLETE
    cdef bint writes
    if not engine.plain or engine.tracks or core.paused or engine.queue is not None or not is_on_one_key(engine, &requests[pos]):
        return False
    writes = core.writes[requests[pos].op]
    for index in range(pos, found):
        if not is_on_one_key(engine, &requests[index]) or core.writes[requests[index].op] != writes:
            return False
    log = engine.store.log
    while pos < found:
        request = &requests[pos]
        if not is_on_one_key(engine, request) or core.writes[request.op] != writes or request.end - begin > PENDING_BATCH_BYTES:
            break
        arguments = engine.list_of(request)
        if not is_admitted(engine, log, request, arguments) or (core.grows[request.op] and not has_memory_for_log(engine)):
            break
        if pending is None:
            core.record_batch_time()
            pending = PendingBatch(engine)
            pending.writes = writes
            gated = BarrierBatch(pending, engine.router.forward_queue)
        gated.add(request, arguments)
        pending.add(-1, request.op)
        pending.end_at = request.end
        pos += 1
        if pos == found and status == PARSE_COMPLETE:
            engine.reader.discard_complete()
            pos, found = 0, engine.read_batch(base, size, requests, &status)
    if pending is None:
        return False
    engine.last_op = pending.reply_slots[pending.count - 1].op
    engine.runs += pending.count
    pending.begin()
    return True


cdef bint is_admitted(Engine engine, log, Request* request, list arguments) except -1:
    """Return whether a log accepts a command. The result for one simple SET is reused for the round, and that for a GET too."""
    cdef ForwardQueue queue = engine.router.forward_queue
    cdef bint is_plain = request.op == SET and request.count == 3
    if (request.op == GET and queue.reading is log) or (is_plain and queue.admitting is log):
        return True
    entry = engine.core.entries[request.op]
    if engine.core.writes[request.op] and (not entry.logged or entry.name == "restore"):
        return False  # it may need a draft (`hypercache.resp.execution.plugin_writes.needs_draft`)
    if log.refuses(entry, arguments) is not None:
        return False
    if is_plain:
        queue.admitting = log
    elif request.op == GET:
        queue.reading = log
    return True


cdef inline bint has_memory_for_log(Engine engine) except -1:
    """Return whether there is memory for a write. On a Raft store, only log entries evict."""
    return not (engine.table.limit or engine.core.memory.bound) or engine.core.keyspace.make_room(engine.store)


cdef inline bint reply_get(Engine engine, bytes key, OutputBuffer* out) except -1:
    """Reply to a GET. Return False to fall back to Python."""
    cdef Record* record = engine.table.find(key)
    return (record == NULL or not engine.table.has_expired(record)) and engine.reply_value(record, out)


cdef int run_cleared(Engine engine, PendingBatch pending, OutputBuffer* out) except -1:
    """Run the reads that the log has cleared. If that is interrupted, Python repeats the read barrier for the rest."""
    cdef BarrierBatch reads = pending.reads
    cdef int pos = 0
    cdef bint is_unwatched = engine.store.is_silent("m")
    call = engine.python_engine.call_at_once
    while pos < pending.count and not engine.core.paused and engine.store.log is reads.log:
        if out.size + engine.large_bytes > engine.replies_max:
            break
        if pending.reply_slots[pos].op == GET and is_unwatched and reply_get(engine, reads.requests[pos][1], out):
            pos += 1
            continue
        reply = call(reads.entries[pos], reads.requests[pos])
        if type(reply) is bytes and PyBytes_AS_STRING(reply)[0] == c"-":
            add_reply(engine, reads.entries[pos], reply, out)
        else:
            for text in (reply,) if type(reply) is bytes else reply:
                engine.add_reply_data(text, out)
        pos += 1
    if pos < pending.count:
        engine.runs -= pending.count - pos
        pending.count = pos
        engine.run_in_python(reads.requests[pos:], PENDING_BATCH_BYTES, out)
    return 0
