# WAIT without leaving the event loop. `hypercache.resp.wait.service` decides what the command asks and replies.
#
# The core only makes the first query early, for many clients at once, and leaves the count in each client's session:
#
# - After local writes, the WAITs of a round stay in their clients' input until one `ReplicaCount` has ended. The replies
#   to those writes wait with them.
# - If WAIT follows forwarded writes in a client's input, the message with those writes ends with HYPERCACHE.COPIED. The primary
#   answers that with a `ReplicaCount` too.
#
# Without a sufficient count, WAIT sends queries of its own. So the count is simply dropped after anything unusual.

from hypercache.levels import ASYNC as ASYNC_LEVEL
from hypercache.limits import WAIT_RESPONSE_SECONDS

cdef int64_t WAIT_RESPONSE_MS = int(WAIT_RESPONSE_SECONDS * 1000)

cdef enum:
    QUERIED_REPLICAS_MAX_COUNT = 255
    # As in `hypercache.wire.positions`.
    POSITION_BYTES = 9


@cython.final
cdef class DeferredReply:
    """The callback for the reply of a command that `start_deferred` has started."""

    cdef PendingBatch pending

    def __call__(self, bytes reply not None):
        cdef PendingBatch pending = self.pending
        self.pending = None
        add(&pending.own, PyBytes_AS_STRING(reply), PyBytes_GET_SIZE(reply))
        pending.missing = 0
        pending.end()
        # The client's next commands may be for other nodes.
        (<ForwardQueue>pending.engine.router.forward_queue).flush()


cdef PendingBatch stall_for(Engine engine, int op):
    """Stall a connection until a command has its one reply."""
    cdef PendingBatch pending = PendingBatch(engine)
    pending.add(-1, op)
    pending.missing = 1
    engine.last_op = op
    engine.runs += 1
    pending.begin()
    return pending


cdef int start_deferred(Engine engine, int op) except -1:
    """Stall a connection for a command that has set `Session.later`. It must not reply before that function has returned."""
    cdef DeferredReply done = DeferredReply()
    done.pending = stall_for(engine, op)
    done.pending.blocks = True
    engine.python_engine.start_deferred(done)
    return 0


@cython.final
cdef class ReplicaCount:
    """Counts the replicas that have a store's local writes, for all connections that ask in one round. Also the callback."""

    cdef ForwardQueue forward_queue
    cdef object store, copies
    cdef int64_t replicas, timeout_ms
    cdef list batches
    # `is_queued`: the queue has not been flushed yet, and will release the batches if there is a count by then.
    cdef bint is_started, is_queued
    cdef object count

    cdef int start(self) except -1:
        if not self.is_started:
            self.is_started = True
            try:
                self.copies.written.count(self.store, self.replicas, self.timeout_ms / 1000.0, self)
            except BaseException:
                # The connections must not stay stalled.
                self.count = 0
                raise
        return 0

    def __call__(self, count):
        self.count = count
        if not self.is_queued:
            self.release()
            self.forward_queue.flush()

    cdef int release(self) except -1:
        """Resume the connections, if the count has arrived."""
        cdef PendingBatch pending
        self.is_queued = False
        if self.count is None:
            return 0
        self.forward_queue.busy += 1
        try:
            for pending in self.batches:
                if pending.count:
                    add_number(&pending.own, c":", self.count)
                else:
                    pending.engine.session.writes.counted(self.count, pending.engine.last_ms)
                pending.missing = 0
                pending.end()
        finally:
            self.forward_queue.busy -= 1
        return 0


cdef bint start_replica_count(Engine engine, Request* request) except -1:
    """Stall a connection for the count that a WAIT or a HYPERCACHE.COPIED needs. Return False, with nothing done, to run it."""
    cdef SharedState core = engine.core
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef int64_t replicas = 0, timeout_ms = 0
    cdef PendingBatch pending
    if not engine.plain or core.paused or engine.router is None:
        return False
    if request.op == core.wait_op:
        if not engine.write_marks & (IS_WRITE | HAS_WRITTEN) or not parse_wait(engine, request, &replicas, &timeout_ms):
            return False
    elif not engine.forwarded or request.count != 2 or not to_int64(a[1].ptr, a[1].size, &replicas):
        return False
    copies = core.server.cluster.copies
    if copies is None:
        return False
    core.record_batch_time()
    if request.op == core.wait_op:
        engine.end_writes()
        engine.report_writes()
        pending = PendingBatch(engine)
        pending.missing, pending.replicas, pending.end_at = 1, <int>replicas, request.begin
        pending.begin()
    else:
        pending = stall_for(engine, request.op)
        pending.end_at = request.end
    timeout_ms = min(timeout_ms or WAIT_RESPONSE_MS, WAIT_RESPONSE_MS)
    count_for(engine, copies, replicas, timeout_ms).batches.append(pending)
    return True


cdef int hold_earlier_replies(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Keep the replies before a stalled WAIT, so that they share a write with its reply. No push message may overtake them."""
    if engine.pending.count:
        # A batch of commands has parsed on, and the request is a later one.
        return 0
    if 0 < out.size <= READ_BYTES and engine.large_strings is None and not (engine.tracks or engine.listens):
        if replicas_to_query(engine, request):
            add(&engine.pending.own, out.ptr, out.size)
            out.size = 0
    return 0


cdef ReplicaCount count_for(Engine engine, copies, int64_t replicas, int64_t timeout_ms):
    """Return the count of this round that has these parameters."""
    cdef ForwardQueue queue = engine.router.forward_queue
    cdef ReplicaCount count
    for count in queue.replica_counts:
        if count.store is engine.store and count.replicas == replicas and count.timeout_ms == timeout_ms and not count.is_started:
            return count
    count = ReplicaCount()
    count.forward_queue, count.copies, count.store = queue, copies, engine.store
    count.replicas, count.timeout_ms, count.batches, count.is_queued = replicas, timeout_ms, [], True
    queue.replica_counts.append(count)
    engine.core.forward_queue = queue
    return count


cdef bint reply_to_wait(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Reply to a WAIT whose count has arrived. Return False to run the command in Python."""
    cdef int64_t replicas = 0, timeout_ms = 0
    if not parse_wait(engine, request, &replicas, &timeout_ms) or engine.scripted or not engine.session.writes.queried_ms:
        return False
    engine.end_writes()
    engine.report_writes()
    count = engine.core.server.cluster.copies.count_if_known(engine.session, replicas)
    if count is not None:
        add_number(out, c":", count)
    return count is not None


cdef bint parse_wait(Engine engine, Request* request, int64_t* replicas, int64_t* timeout_ms) except -1:
    """Read the arguments of a request. Return whether it is a WAIT that will certainly need a count."""
    cdef Argument* a = &engine.reader.arguments[request.first]
    if request.op != engine.core.wait_op or request.count != 3 or not (engine.allows == NULL or engine.is_permitted(request)):
        return False
    if not to_int64(a[1].ptr, a[1].size, replicas) or not to_int64(a[2].ptr, a[2].size, timeout_ms):
        return False
    return 0 < replicas[0] <= QUERIED_REPLICAS_MAX_COUNT and timeout_ms[0] >= 0 and engine.store.level == ASYNC_LEVEL


cdef int replicas_to_query(Engine engine, Request* request) except -1:
    """Return the number of replicas that a WAIT asks for, if the replies before it may wait for the count. Otherwise return 0."""
    cdef int64_t replicas = 0, timeout_ms = 0
    if not parse_wait(engine, request, &replicas, &timeout_ms) or 0 < timeout_ms < WAIT_RESPONSE_MS:
        return 0
    return <int>replicas


cdef inline int add_copies_query(NodeBatch batch) except -1:
    """End a complete node batch with the query for the replica count, if its clients need that."""
    if batch.replicas:
        add(&batch.out, b"*2\r\n$17\r\nhypercache.copied\r\n", 28)
        add_decimal(&batch.out, batch.replicas)
    return 0


cdef int64_t split_copies_reply(NodeBatch batch, const char* replies, size_t begin, size_t* size) noexcept:
    """Return the replica count that ends a node's replies, or -1 if there is none. Reduce ``size`` to the clients' replies."""
    cdef size_t end = size[0]
    cdef int64_t count = 0
    for _ in range(batch.count):
        begin = reply_end(replies, begin, end)
        if not begin:
            return -1
    if reply_end(replies, begin, end) != end:
        return -1
    size[0] = begin
    return count if replies[begin] == c":" and to_int64(replies + begin + 1, end - begin - 3, &count) and count >= 0 else -1


cdef inline int report_copies(ForwardedBatch batch, int64_t count) except -1:
    """Tell a client's session how many replicas have its writes on a node."""
    cdef Engine engine = batch.pending.engine
    engine.session.writes.counted(count, engine.last_ms, batch.bundle.node)
    return 0


cdef inline int add_position(PeerConnection conn, uint64_t position) except -1:
    """Begin the replies to forwarded commands with the position that covers their writes, if the sender has asked for that."""
    cdef uint8_t* ptr
    if conn.peer.reports_positions and position:
        ptr = <uint8_t*>reserve(&conn.out, POSITION_BYTES)
        ptr[0] = 0
        hc_put64(ptr + 1, position)
        conn.out.size += POSITION_BYTES
    return 0
