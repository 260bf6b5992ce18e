# Batched forwarding: all requests of one round for the same node, from all connections, share one message and one response.
#
# This applies to single-key commands, and to those of `atomic_forwarding.pxi`, in sessions without special state
# (`hypercache.routing.router.Router.fast_path_primaries`). Other commands, and error replies, go through
# `hypercache.routing.forwarding`. A proxy forwards all single-key commands this way. A connection has one pending batch at a time,
# and its commands for one node travel in one message.
#
#                                  NodeBatch (node 2)   NodeBatch (node 3)
#   PendingBatch (connection A)    ForwardedBatch       ForwardedBatch       + commands run locally
#   PendingBatch (connection B)    ForwardedBatch

from hypercache.limits import FORWARD_BATCH_BYTES, FORWARD_MAX_BYTES, FORWARDS_MAX_COUNT, KEPT_VALUE_MIN_BYTES
from hypercache.limits import REPLY_ESTIMATE_DECAY_FACTOR

cdef size_t SMALL_BATCH_BYTES = FORWARD_BATCH_BYTES
cdef size_t IN_FLIGHT_MAX_BYTES = FORWARD_MAX_BYTES, IN_FLIGHT_MAX_COUNT = FORWARDS_MAX_COUNT
cdef size_t KEPT_BYTES = KEPT_VALUE_MIN_BYTES, ESTIMATE_DECAY_FACTOR = REPLY_ESTIMATE_DECAY_FACTOR

cdef enum:
    # Flush at this size: a node can fit the replies to about this many commands in one message.
    QUEUED_MAX_COUNT = 1024
    QUEUED_MAX_BYTES = 1 << 18
    PENDING_BATCH_BYTES = 1 << 20


cdef struct ReplySlot:
    int forwarded_batch  # index of the forwarded batch that has the reply; -1 if the command ran locally
    int op  # -1 if the command is already in the statistics
    # For a local command: the end of its reply in `PendingBatch.own`, and the number of large strings up to there.
    size_t own_end
    int long_count


@cython.final
cdef class ForwardQueue:
    """Requests waiting to be forwarded to other nodes.

    Args:
        other: the Python fallback for batches that need more than a send and a response (`hypercache.routing.bundles.Bundles`).
        forwarding: counts the requests in flight.
        timeout: the command timeout in seconds.
        relays_gets: on a proxy, whether GETs need nothing but forwarding.

    Attributes:
        connections: the connection last used for each node.
    """

    cdef object fallback, forwarding
    cdef bint relays_gets
    cdef double timeout
    cdef public dict connections
    cdef dict failing_nodes
    # The Raft log that has admitted a simple SET since the last flush, or None.
    cdef object admitting
    # The log that has accepted a GET in this round, or None.
    cdef object reading
    cdef dict bundles
    # Batches to submit to reply barriers and Raft logs (`reply_barrier.pxi`).
    cdef list barrier_batches
    # The counts that clients of this round wait for (`wait.pxi`).
    cdef list replica_counts
    # The connections with a batch that waits for the changes which these send, so that both share a write.
    cdef list unsent
    # Number and total size of the queued commands.
    cdef int count
    cdef size_t size
    # Non-zero while a caller is adding commands.
    cdef int busy
    # The event loop will flush at the end of its round; it is flushing now.
    cdef bint loop_will_flush, ends_round

    def __cinit__(self, other, forwarding, double timeout, bint relays_gets=False):
        self.fallback, self.forwarding, self.failing_nodes = other, forwarding, forwarding.failing_nodes
        self.timeout, self.relays_gets = timeout, relays_gets
        self.connections = {}
        self.bundles = {}
        self.barrier_batches = []
        self.replica_counts = []
        self.unsent = []

    cdef NodeBatch bundle_for(self, node, store, bint resp3, bint writes, int replicas, PendingBatch owner):
        """Return the batch for a node: the one that all connections share, or with an `owner`, one of its own."""
        key = (node, store, resp3, writes, replicas, owner)
        batch = self.bundles.get(key)
        if batch is None:
            batch = self.bundles[key] = NodeBatch(self, node, store, resp3, writes, replicas)
        return <NodeBatch>batch

    cdef bint send(self, NodeBatch batch) except -1:
        """Send a small batch to a healthy node. Return False, with nothing done, to fall back to Python.

        The batch is sent now, or with the changes that are replicated to that node at the end of this round or iteration.
        """
        cdef Sender conn = self.connections.get(batch.node)
        cdef size_t size = batch.out.size, waiting, waiting_bytes
        cdef uint8_t[3] head
        cdef uint32_t number
        cdef bytes store
        if conn is None or not conn.peer.member or batch.node in self.failing_nodes:
            return False
        waiting, waiting_bytes = self.forwarding.waiting + batch.count, self.forwarding.waiting_bytes + size
        if (
            size > SMALL_BATCH_BYTES
            or size >= batch.count * KEPT_BYTES
            or waiting > IN_FLIGHT_MAX_COUNT
            or waiting_bytes > IN_FLIGHT_MAX_BYTES
        ):
            return False
        number, store = conn.next_number(), batch.store.encode()
        if not number:
            return False
        head[0], head[1], head[2] = <uint8_t>PyBytes_GET_SIZE(store), <uint8_t>batch.resp, 0
        if batch.may_write and conn.peer.peer_keeps_replies:
            head[2] = KEEP_REPLY
        conn.begin(COMMAND, IS_NUMBERED, number)
        add(&conn.out, <char*>head, 3)
        add(&conn.out, PyBytes_AS_STRING(store), PyBytes_GET_SIZE(store))
        if not conn.end_with(batch.out.ptr, size):
            return False
        batch.deadline, batch.link = <double>conn.seconds() + self.timeout, conn.peer
        conn.expect(number, COMMAND, COMMAND_REPLY, batch, self.timeout)
        self.forwarding.waiting, self.forwarding.waiting_bytes = waiting, waiting_bytes
        self.forwarding.sent += batch.count
        if self.ends_round and (self.barrier_batches or self.replica_counts):
            self.unsent.append(conn)
        else:
            conn.send(self.ends_round or not batch.writes)
        return True

    cdef int hand_in(self) except -1:
        """Submit all complete batches to their barriers and logs, and start the counts. No connection resumes meanwhile."""
        cdef ReplicaCount count
        self.busy += 1
        self.admitting = self.reading = None
        try:
            submit_all(self.barrier_batches)
            for count in self.replica_counts:
                count.start()
        finally:
            self.busy -= 1
            while self.unsent:
                (<Sender>self.unsent.pop()).send(True)
        return 0

    cdef int flush(self) except -1:
        """Send everything, unless a caller is still adding commands; that caller flushes later."""
        cdef dict bundles
        cdef BarrierBatch batch
        cdef ReplicaCount count
        while (self.bundles or self.barrier_batches or self.replica_counts) and not (self.busy or self.loop_will_flush):
            bundles, self.bundles = self.bundles, {}
            self.count = self.size = 0
            for bundle in bundles.values():
                add_copies_query(bundle)
                if not self.send(bundle):
                    self.fallback.send(bundle)
            self.hand_in()
            gated, self.barrier_batches = self.barrier_batches, []
            counts, self.replica_counts = self.replica_counts, []
            self.busy += 1
            try:
                for batch in gated:
                    if batch.is_answered:
                        batch.released(batch.outcome)
                for count in counts:
                    count.release()
            finally:
                self.busy -= 1
        return 0


@cython.final
cdef class NodeBatch:
    """Commands of several connections that go to one node in one message. Also the sink for the response.

    Attributes:
        node: the node's id.
        store: the store's name.
        resp: the RESP version of the replies.
        count: number of commands.
        writes: whether any command writes.
        may_write: whether any command writes, or is a script or a transaction.
        written: the keys written; only on a proxy.
        deadline: the reactor time after which nothing is retried.
        link: the link on which it was sent.
    """

    cdef ForwardQueue forward_queue
    cdef readonly object node, store
    cdef readonly int resp, count
    cdef readonly bint writes, may_write
    cdef readonly list written
    cdef public double deadline
    cdef public object link
    # The number of replicas that its clients' next command, WAIT, asks for; 0 if there is no such command (`wait.pxi`).
    cdef int replicas
    cdef list forwarded_batches
    cdef OutputBuffer out

    def __cinit__(self, ForwardQueue queue, node, store, bint resp3, bint writes, int replicas=0):
        self.forward_queue = queue
        self.node = node
        self.store = store
        self.resp = 3 if resp3 else 2
        self.writes = writes
        self.replicas = replicas
        self.written = []
        self.forwarded_batches = []

    def __dealloc__(self):
        free(self.out.ptr)

    @property
    def commands(self):
        """The encoded commands."""
        return PyBytes_FromStringAndSize(self.out.ptr, self.out.size)

    @property
    def size(self):
        """Size of the encoded commands in bytes."""
        return self.out.size

    @property
    def session(self):
        """The session of one of the clients."""
        return (<ForwardedBatch>self.forwarded_batches[0]).pending.engine.session

    def sessions(self):
        """Return the offset of each client's first command (`hypercache.routing._origins`), with its session."""
        cdef ForwardedBatch each
        cdef list found = []
        for each in self.forwarded_batches or ():
            found.append((self.out.size - each.first, each.session))
        return found

    def __call__(self, number, response):
        """Handle the response: raw replies, a message with replies, or a failure."""
        forwarding = self.forward_queue.forwarding
        if self.out.size > SMALL_BATCH_BYTES:
            forwarding.count(-self.count, -self.size)
        else:
            forwarding.waiting -= self.count
            forwarding.waiting_bytes -= self.out.size
        replies = response if type(response) is bytes else getattr(response, "replies", None)
        if replies is None:
            self.forward_queue.fallback.handle_failure(self, response, number)
            return
        if self.written or self.node in self.forward_queue.failing_nodes:
            forwarding.delivered(self.node, self.session, self.written)
        forwarding.answered += self.count
        self.distribute(replies)

    cdef int distribute(self, bytes replies) except -1:
        """Distribute replies to the forwarded batches.

        Python handles a batch that has an error reply or too few replies. It gets None instead of the replies if they are
        malformed.
        """
        cdef ForwardedBatch forwarded_batch
        cdef const char* ptr = PyBytes_AS_STRING(replies)
        cdef size_t size = PyBytes_GET_SIZE(replies), begin = 0, end = 0, next
        cdef int found
        cdef bint valid = True, plain
        cdef list left = []
        position = None
        if size >= POSITION_BYTES and not ptr[0]:
            position, end = hc_u64(<const uint8_t*>ptr + 1), POSITION_BYTES
        cdef int64_t copies = split_copies_reply(self, ptr, end, &size) if self.replicas else -1
        self.forward_queue.busy += 1
        try:
            for forwarded_batch in self.forwarded_batches:
                begin = end
                found = 0
                plain = True
                while valid and found < forwarded_batch.count and end < size:
                    plain = plain and ptr[end] != c"-"
                    next = reply_end(ptr, end, size)
                    if not next:
                        valid = False
                        break
                    end = next
                    found += 1
                if forwarded_batch.may_write and position is not None:
                    forwarded_batch.pending.engine.session.writes.ended_at(self.store, self.node, position)
                if valid and plain and found == forwarded_batch.count:
                    if copies >= 0 and forwarded_batch.may_write:
                        report_copies(forwarded_batch, copies)
                    forwarded_batch.settle(replies, begin, end)
                else:
                    left.append((forwarded_batch, replies[begin:end] if valid else None))
        finally:
            self.forward_queue.busy -= 1
            self.forwarded_batches = None
        self.forward_queue.flush()
        if left or not valid or end != size:
            self.forward_queue.fallback.handle_remaining(self, left, valid=valid and end == size)
        return 0

    def untaken(self):
        """Detach and return all forwarded batches, because no replies arrived."""
        forwarded_batches, self.forwarded_batches = self.forwarded_batches, None
        return forwarded_batches


@cython.final
cdef class ForwardedBatch:
    """The commands of one connection's pending batch that go to one node, in order.

    Attributes:
        count: number of commands.
    """

    cdef PendingBatch pending
    cdef NodeBatch bundle
    cdef readonly int count
    # Whether the client's session knows that the node may run a write.
    cdef bint may_write
    cdef size_t first, last  # range of the commands in the node batch
    cdef bytes replies
    cdef size_t begin, end   # range of their replies

    @property
    def commands(self):
        """The encoded commands."""
        return PyBytes_FromStringAndSize(self.bundle.out.ptr + self.first, self.last - self.first)

    @property
    def session(self):
        """The client's session."""
        return self.pending.engine.session

    @property
    def call(self):
        """Function that runs a command locally for the client."""
        return self.pending.engine.python_engine.call_here

    def answer(self, bytes replies not None):
        """Complete the batch with concatenated replies that Python has processed."""
        self.pending.may_have_errors = True
        self.settle(replies, 0, PyBytes_GET_SIZE(replies))
        self.bundle.forward_queue.flush()

    cdef int settle(self, bytes replies, size_t begin, size_t end) except -1:
        self.replies, self.begin, self.end = replies, begin, end
        self.pending.missing -= 1
        if not self.pending.missing:
            self.pending.end()
        return 0


@cython.final
cdef class PendingBatch:
    """Commands of one connection that run in parallel on the nodes that own their keys."""

    cdef Engine engine
    cdef list forwarded_batches
    cdef ReplySlot* reply_slots
    cdef int count, capacity, missing
    # Input offset of the first request after this batch.
    cdef size_t end_at
    cdef bint writes
    # The node that gets its forwarded writes: None if there are none, 0 if there are several. Only in a sharded store.
    cdef object write_node
    # Whether a command may wait for a loader or the storage tier on its primary. It must not delay those of other connections.
    cdef bint may_wait
    # Whether it is a single command that may wait without limit, and the replicas to count for a WAIT that follows it.
    cdef bint blocks
    cdef int replicas
    # Whether Python has supplied some of the replies, which may then close the connection.
    cdef bint may_have_errors
    # Replies of the commands that ran locally, and their large strings in the format that `Engine` uses.
    cdef OutputBuffer own
    cdef list large_strings
    # Reads that the Raft log has cleared to run, or None.
    cdef BarrierBatch reads
    # When it began, by the clock and by `FanOut.sent_count`.
    cdef int64_t since_ns, sent_count
    # The event loop that resumes the connection; None if Python does.
    cdef EventLoop loop
    cdef ClientConnection conn
    cdef int fd
    # For forwarded commands, the response that it completes; None if Python responds.
    cdef PendingResponse response

    def __cinit__(self, Engine engine):
        self.engine = engine
        self.forwarded_batches = []

    def __dealloc__(self):
        free(self.reply_slots)
        free(self.own.ptr)

    cdef int add(self, int forwarded_batch, int op) except -1:
        cdef ReplySlot* stops
        if self.count == self.capacity:
            stops = <ReplySlot*>realloc(self.reply_slots, (4 * self.capacity + 4) * sizeof(ReplySlot))
            if stops == NULL:
                raise MemoryError
            self.reply_slots, self.capacity = stops, 4 * self.capacity + 4
        self.reply_slots[self.count] = ReplySlot(forwarded_batch, op, 0, 0)
        self.count += 1
        return 0

    cdef bint is_last(self):
        """Return whether its commands are still last in their node batches. A local command may have resumed other connections."""
        cdef ForwardedBatch forwarded_batch
        for forwarded_batch in self.forwarded_batches:
            if forwarded_batch.last != forwarded_batch.bundle.out.size:
                return False
        return True

    cdef int begin(self) except -1:
        """Stall the connection until the batch completes."""
        self.since_ns, self.sent_count = monotonic_ns(), self.engine.core.fan_out.sent_count
        self.engine.pending = self
        self.engine.waits = True
        return 0

    cdef int end(self) except -1:
        """Resume the connection: all replies have arrived."""
        cdef Engine engine = self.engine
        if engine.pending is not self:
            # The connection has closed.
            self.forwarded_batches = None
            return 0
        if engine.feeding:
            # `run_and_flush` resumes it, after the replies that it already has.
            return 0
        if self.response is not None:
            self.response.send()
        elif self.loop is not None and not engine.finishing and self.loop.clients[self.fd] is self.conn:
            self.loop.run(self.fd, self.conn, NULL, 0)
        else:
            engine.python_engine.wake()
        return 0


cdef bint start_pending_batch(Engine engine, const char* base, size_t size, Request* requests, int pos, int found) except -1:
    """Start a pending batch with these requests and those that follow. Return False, with nothing done, to fall back to Python."""
    cdef PendingBatch pending
    cdef ForwardQueue queue
    cdef list long_texts = engine.large_strings
    cdef size_t long_bytes = engine.large_bytes
    cdef int index, replicas = 0, status = PARSE_COMPLETE
    cdef bint writes = False
    cdef bint guarded = engine.table.guarded
    if not (engine.plain or engine.relays) or engine.core.paused or engine.queue is not None:
        return False
    if not find_primaries(engine, &requests[pos], guarded):
        return False
    for index in range(pos, found):
        if index > pos and requests[index].op in (engine.core.multi_op, engine.core.wait_op):
            # It starts the next pending batch.
            replicas = 0 if guarded else replicas_to_query(engine, &requests[index])
            found, status = index, PARSE_INCOMPLETE
            break
        if not is_batchable(engine, &requests[index]):
            return False
        writes = writes or engine.core.writes[requests[index].op]
    engine.core.record_batch_time()
    queue = engine.router.forward_queue
    if queue.count > QUEUED_MAX_COUNT or queue.size > QUEUED_MAX_BYTES:
        queue.flush()
    pending = PendingBatch(engine)
    pending.writes, pending.replicas = writes, replicas
    if engine.table.source_needs:
        pending.may_wait = may_wait_for_source(engine, &requests[pos], found - pos)
        # That holds only for these requests.
        status = PARSE_INCOMPLETE
    queue.busy += 1
    engine.dependencies.begin_deferred()
    # The saved large strings belong to earlier replies.
    engine.large_strings = None
    try:
        fill_pending_batch(engine, pending, queue, base, size, requests, pos, found, status, guarded)
    finally:
        queue.busy -= 1
        pending.large_strings = engine.large_strings
        engine.large_strings, engine.large_bytes = long_texts, long_bytes
    if not pending.missing and not engine.session.forwarded:
        # Forwarded commands run in `run_and_flush`, which continues at once.
        resume_after_round(pending, queue)
    pending.begin()
    return True


cdef inline bint find_primaries(Engine engine, Request* first, bint guarded) except -1:
    """Update `Engine.primaries` for a pending batch. Return False if Python must route the requests."""
    if guarded:
        if not is_on_one_key(engine, first):
            return False
        engine.refresh_owned_slots()
        engine.primaries = engine.router.guarded_fast_path_primaries(engine.session)
    elif engine.clustered:
        return False
    elif engine.primaries is None:
        engine.primaries = engine.router.fast_path_primaries(engine.session)
    return bool(engine.primaries)


cdef inline int fill_pending_batch(
    Engine engine, PendingBatch pending, ForwardQueue queue,
    const char* base, size_t size, Request* requests, int pos, int found, int status, bint guarded,
) except -1:
    """Forward or run requests until the batch is full. Parse further requests while ``status`` is PARSE_COMPLETE."""
    cdef RequestParser reader = engine.reader
    cdef BarrierBatch gated = None
    cdef size_t begin = requests[pos].begin
    cdef int end, in_order
    cdef size_t count_max = UNLIMITED
    if engine.shares_memory and engine.core.replies_share != UNLIMITED:
        count_max = 1 + engine.core.replies_share // engine.reply_estimates[pending.writes]
    while pos < found:
        while found > pos and (
            requests[found - 1].end - begin > PENDING_BATCH_BYTES or <size_t>(pending.count + found - pos) > count_max
        ):
            # The rest goes into the next pending batch.
            found -= 1
            status = PARSE_INCOMPLETE
        if found == pos:
            break
        # A write may evict the key of a later command, which then needs the source after all.
        end = pos + 1 if pending.writes and engine.table.source_needs and has_memory_limit(engine) else found
        in_order = pos + count_in_order(pending, &requests[pos], end - pos)
        if in_order == pos:
            break
        if in_order < end:
            # The rest goes into the next pending batch.
            found = end = in_order
            status = PARSE_INCOMPLETE
        if queue_forwarded(queue, pending, base, &requests[pos], end - pos):
            run_all_local(pending, &requests[pos], end - pos)
            if guarded:
                gated = add_to_barrier(pending, gated, queue, &requests[pos], end - pos)
        pending.end_at = requests[end - 1].end
        if not pending.is_last() or pending.own.size + engine.large_bytes > engine.replies_max:
            break
        if end < found and is_batchable(engine, &requests[end]):
            pos = end
            continue
        if end < found or status != PARSE_COMPLETE:
            break
        reader.discard_complete()
        pos = 0
        end = engine.read_batch(base, size, requests, &status)
        found = count_batchable(engine, requests, end, pending.writes)
        if found < end:
            # Parsing on would skip the requests that were left out.
            status = PARSE_INCOMPLETE
    return 0


cdef inline int count_in_order(PendingBatch pending, Request* requests, int count) except -1:
    """Return how many of the leading requests `keeps_order` admits. Call it before they are added."""
    cdef Engine engine = pending.engine
    cdef int index
    if engine.sends_whole:
        return count
    for index in range(count):
        node = None if is_own(engine, &requests[index]) else engine.primaries[requests[index].slot]
        if not keeps_order(pending, requests[index].op, node):
            return index
    return count


cdef inline bint keeps_order(PendingBatch pending, int op, node) except -1:
    """Return False if a command must wait for a batch's writes at other nodes (`hypercache.routing._write_order`).

    Otherwise record it as the batch's next command. ``node`` is None if it runs locally, and so before all forwarded ones.
    """
    cdef SharedState core = pending.engine.core
    if core.follows_writes[op] and pending.write_node is not None and pending.write_node != node:
        return False
    if core.write_marks[op] and node is not None:
        pending.write_node = node if pending.write_node is None or pending.write_node == node else 0
    return True


cdef inline int count_batchable(Engine engine, Request* requests, int found, bint writes) except -1:
    """Return how many of the leading requests may extend a pending batch.

    Writes stay out of a read batch, where they could delay the reads.
    """
    cdef int index
    for index in range(found):
        if not is_batchable(engine, &requests[index]) or (engine.core.writes[requests[index].op] and not writes):
            return index
    return found


cdef inline bytes sole_key(Engine engine, Request* request):
    cdef Argument* key = &engine.reader.arguments[request.first + engine.core.key_index[request.op]]
    return PyBytes_FromStringAndSize(key.ptr, key.size)


cdef inline bint is_remote(Engine engine, Request* request) noexcept:
    """Return whether a known command's key is on another node. An unknown command has no slot."""
    return request.op >= 0 and request.count > 1 and not engine.owns[request.slot] and not reads_replica_slot(engine, request)


cdef bint needs_forwarding(Engine engine, Request* requests, int pos, int found) except -1:
    """Return whether a request is remote, or would take a later remote one with it when it falls back to Python."""
    cdef int index
    if is_remote(engine, &requests[pos]):
        return True
    if requests[pos].op < 0 or engine.uses_table(requests[pos].op) or engine.table.source_needs:
        return False
    for index in range(pos + 1, found):
        if is_remote(engine, &requests[index]):
            return True
    return False


cdef inline bint is_own(Engine engine, Request* request) noexcept:
    """Return whether a known command runs on this node, judging by its first key."""
    return engine.owns == NULL or engine.owns[request.slot] or reads_replica_slot(engine, request)


cdef inline bint is_on_one_key(Engine engine, Request* request) except -1:
    """Return whether a command has exactly one key, does not block, and is certainly permitted."""
    cdef SharedState core = engine.core
    cdef int op = request.op
    if op < 0 or not core.on_data[op] or engine.reader.large_args is not None:
        return False
    if core.blocks[op] and not (op == HYPERCACHE_FETCH and is_plain_fetch(request, &engine.reader.arguments[request.first])):
        return False
    if (
        request.end - request.begin > PENDING_BATCH_BYTES
        or request.count < 2
        or not core.minimum[op] <= request.count <= core.maximum[op]
    ):
        return False
    if not (core.has_slot[op] or (family_of(op) == FAMILY_MULTI_KEY and request.count == 2)):
        return False
    return (engine.allows == NULL or engine.is_permitted(request)) and not competes_with_waiters(engine, request)


cdef inline bint awaits_messages(SharedState core, int op) except -1:
    """Return whether Python must delay the forwarding of a command (`hypercache.cluster.clients._deliveries`)."""
    return op >= 0 and core.may_publish[op] and core.fan_out.channels.is_unconfirmed


cdef inline bint is_batchable(Engine engine, Request* request) except -1:
    if awaits_messages(engine.core, request.op):
        return False
    if not is_on_one_key(engine, request):
        return is_forwarded_whole(engine, request)
    if is_own(engine, request):
        return not engine.table.source_needs or runs_without_source(engine, request)
    if has_replica_of(engine, request):
        return False
    return <bint>engine.primaries[request.slot] and (request.op != GET or engine.relays_gets or not engine.relays)


cdef inline int forwarded_batch_for(ForwardQueue forward_queue, PendingBatch pending, node) except -1:
    """Return the index of a pending batch's commands for a node."""
    cdef Engine engine = pending.engine
    cdef ForwardedBatch forwarded_batch
    cdef int index
    for index in range(len(pending.forwarded_batches)):
        if (<ForwardedBatch>pending.forwarded_batches[index]).bundle.node == node:
            return index
    forwarded_batch = ForwardedBatch()
    forwarded_batch.pending = pending
    forwarded_batch.bundle = forward_queue.bundle_for(
        node, engine.store.name, engine.resp3, pending.writes, pending.replicas, pending if pending.may_wait else None
    )
    forwarded_batch.first = forwarded_batch.last = forwarded_batch.bundle.out.size
    forwarded_batch.bundle.forwarded_batches.append(forwarded_batch)
    pending.forwarded_batches.append(forwarded_batch)
    pending.missing += 1
    return len(pending.forwarded_batches) - 1


cdef inline int count_forwarded(ForwardQueue queue, PendingBatch pending, int index, int op) except -1:
    """Account for the command that has just been appended to the node batch of a pending batch's forwarded batch."""
    cdef ForwardedBatch forwarded_batch = pending.forwarded_batches[index]
    cdef size_t end = forwarded_batch.bundle.out.size
    forwarded_batch.bundle.count += 1
    queue.count += 1
    queue.size += end - forwarded_batch.last
    forwarded_batch.count += 1
    forwarded_batch.last = end
    pending.engine.last_op = op
    if pending.engine.core.write_marks[op] and not forwarded_batch.may_write:
        forwarded_batch.may_write = forwarded_batch.bundle.may_write = True
        # `wrote` sets `ClientWrites.is_pipelined`.
        pending.engine.begins_input = False
        pending.engine.session.writes.wrote(forwarded_batch.bundle.store, forwarded_batch.bundle.node)
    return pending.add(index, op)


cdef bint queue_forwarded(ForwardQueue queue, PendingBatch pending, const char* base, Request* requests, int count) except -1:
    """Add remote commands to their node batches. Return whether any command is local."""
    cdef Engine engine = pending.engine
    cdef NodeBatch batch
    cdef Request* request
    cdef int i, index
    cdef bint own = False
    for i in range(count):
        request = &requests[i]
        if is_own(engine, request):
            engine.last_op = request.op
            pending.add(-1, request.op)
            own = True
            continue
        index = forwarded_batch_for(queue, pending, engine.primaries[request.slot])
        batch = (<ForwardedBatch>pending.forwarded_batches[index]).bundle
        add(&batch.out, base + request.begin, request.end - request.begin)
        count_forwarded(queue, pending, index, request.op)
        if engine.relays and engine.core.writes[request.op]:
            if engine.core.has_slot[request.op]:
                batch.written.append(sole_key(engine, request))
            else:
                note_written(engine, batch, request)
    engine.runs += count
    return own


cdef int run_all_local(PendingBatch pending, Request* requests, int count) except -1:
    """Run the local commands."""
    cdef Engine engine = pending.engine
    cdef ReplySlot* stop
    cdef int pos
    for pos in range(count):
        engine.prefetch_ahead(requests, pos, count)
        if is_own(engine, &requests[pos]):
            run_local(engine, &requests[pos], &pending.own)
            stop = &pending.reply_slots[pending.count - count + pos]
            stop.own_end, stop.long_count = pending.own.size, 0 if engine.large_strings is None else len(engine.large_strings)
    return 0


cdef int run_local(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Run one local command."""
    cdef SharedState core = engine.core
    cdef bytes text
    engine.write_marks |= core.write_marks[request.op]
    if engine.table.notifies or (engine.table.readable and not core.only_reads[request.op]) or not engine.execute(request, out):
        core.has_called = True
        reply = engine.python_engine.call_at_once(core.entries[request.op], engine.list_of(request))
        for text in ((reply,) if type(reply) is bytes else reply):
            engine.add_reply_data(text, out)
        if type(reply) is bytes and PyBytes_AS_STRING(reply)[0] == c"-":
            core.server.stats.count_error(core.entries[request.op], reply)
    elif engine.table.commits is not None:
        add_dependency(engine, request, True)
    return 0


cdef bint finish_pending_batch(Engine engine, OutputBuffer* out) except -1:
    """Append the replies of the pending batch in request order. Return False if some are still missing."""
    cdef PendingBatch pending = engine.pending
    cdef ForwardedBatch forwarded_batch
    cdef SharedState core = engine.core
    cdef int64_t took
    cdef const char* replies
    cdef int pos, which, text = 0
    cdef size_t begin = 0, end, before = out.size + engine.large_bytes
    if pending.missing:
        return False
    engine.pending = None
    engine.dependencies.end_deferred()
    if pending.writes and core.fan_out.is_tracked:
        # Their invalidations have preceded the replies, and this node may have redirected some to a third one.
        engine.may_have_changed = True
        if core.fan_out.sent_count != pending.sent_count:
            engine.session.await_deliveries(pending.sent_count)
    engine.waits = len(<list>engine.python_engine.stalled_requests) > 0
    if pending.reads is not None:
        run_cleared(engine, pending, out)
    note_answered_writes(engine, pending)
    took = max(<int64_t>0, monotonic_ns() - pending.since_ns)
    if took >= core.slow_ns and not (pending.blocks or pending.replicas):
        core.server.monitor.note_cluster_wait(wall_ms(), took)
    core.serves_peer = engine.forwarded
    for pos in range(pending.count):
        if pending.reply_slots[pos].op >= 0:
            core.record_time(pending.reply_slots[pos].op, took)
    cdef bint in_one_piece = pending.large_strings is None and not pending.may_have_errors
    if in_one_piece and not pending.forwarded_batches:
        add(out, pending.own.ptr, pending.own.size)
    elif in_one_piece and len(pending.forwarded_batches) == 1 and pending.own.ptr == NULL:
        forwarded_batch = pending.forwarded_batches[0]
        add_slice(engine, forwarded_batch, forwarded_batch.end, out)
    else:
        for pos in range(pending.count):
            which = pending.reply_slots[pos].forwarded_batch
            if which < 0:
                while text < pending.reply_slots[pos].long_count:
                    end, long_text = pending.large_strings[text]
                    add(out, pending.own.ptr + begin, end - begin)
                    engine.add_reply_data(long_text, out)
                    begin, text = end, text + 1
                end = pending.reply_slots[pos].own_end
                if pending.may_have_errors and closes_connection(engine, pending.own.ptr + begin, end - begin):
                    break
                add(out, pending.own.ptr + begin, end - begin)
                begin = end
            else:
                forwarded_batch = pending.forwarded_batches[which]
                replies = PyBytes_AS_STRING(forwarded_batch.replies)
                end = reply_end(replies, forwarded_batch.begin, forwarded_batch.end)
                if (
                    pending.may_have_errors
                    and closes_connection(engine, replies + forwarded_batch.begin, end - forwarded_batch.begin)
                ):
                    break
                add_slice(engine, forwarded_batch, end, out)
    # Break the reference cycle with the forwarded batches.
    pending.forwarded_batches = None
    if core.replies_share != UNLIMITED and pending.count:
        engine.reply_estimates[pending.writes] = 1 + max(
            (out.size + engine.large_bytes - before) // pending.count,
            engine.reply_estimates[pending.writes] // ESTIMATE_DECAY_FACTOR,
        )
    if out.size + engine.large_bytes > engine.replies_max:
        engine.large = True
    return True


cdef bint closes_connection(Engine engine, const char* reply, size_t size) except -1:
    """Return whether the connection closes in place of a reply (`hypercache.resp.execution.failover`)."""
    if size and reply[0] == c"-" and engine.python_engine.closes_connection(PyBytes_FromStringAndSize(reply, size)):
        engine.closing = True
    return engine.closing


cdef inline int note_answered_writes(Engine engine, PendingBatch pending) except -1:
    """Record whether a write of a completed batch may have run. The connection then stays open, whatever the other replies are."""
    cdef ForwardedBatch each
    cdef bint has_own = (pending.writes or pending.blocks) and pending.own.size > 0
    if not pending.may_have_errors:
        engine.pipeline_wrote |= has_own
        for each in pending.forwarded_batches:
            engine.pipeline_wrote |= each.may_write
        return 0
    engine.report_pipeline()
    if has_own:
        engine.python_engine.note_write_replies(PyBytes_FromStringAndSize(pending.own.ptr, pending.own.size))
    for each in pending.forwarded_batches:
        if each.may_write:
            engine.python_engine.note_write_replies(each.replies[each.begin:each.end])
    return 0


cdef inline int add_slice(Engine engine, ForwardedBatch forwarded_batch, size_t end, OutputBuffer* out) except -1:
    """Append the next replies of a forwarded batch. A large one is not copied."""
    cdef size_t begin = forwarded_batch.begin
    forwarded_batch.begin = end
    if end - begin < LARGE_DATA_BYTES:
        return add(out, PyBytes_AS_STRING(forwarded_batch.replies) + begin, end - begin)
    return engine.add_large_string(memoryview(forwarded_batch.replies)[begin:end], out)


cdef size_t reply_end(const char* data, size_t pos, size_t size) noexcept nogil:
    """Return the end of the reply at an offset, or 0 if it is incomplete (`hypercache.resp.reply_scanner.reply_end`)."""
    cdef int64_t missing = 1, number
    cdef size_t begin
    cdef char kind
    cdef bint negative
    while missing:
        missing -= 1
        if pos >= size:
            return 0
        kind = data[pos]
        pos += 1
        if kind in (c"+", c"-", c":", c"_", c",", c"#", c"("):
            while pos < size and data[pos] != c"\r":
                pos += 1
            if size - pos < 2 or pos >= size:
                return 0
            pos += 2
            continue
        negative = pos < size and data[pos] == c"-"
        pos += negative
        number = 0
        begin = pos
        while pos < size and c"0" <= data[pos] <= c"9" and pos - begin < 18:
            number = number * 10 + (data[pos] - c"0")
            pos += 1
        if pos == begin or pos + 2 > size or data[pos] != c"\r":
            return 0
        pos += 2
        if negative:
            number = -1
        if kind in (c"$", c"=", c"!"):
            if number >= 0:
                if <uint64_t>number + 2 > size - pos:
                    return 0
                pos += <size_t>number + 2
        elif kind in (c"*", c"~", c">"):
            missing += max(<int64_t>0, number)
        elif kind in (c"%", c"|"):
            missing += 2 * max(<int64_t>0, number) + (kind == c"|")
        else:
            return 0
    return pos
