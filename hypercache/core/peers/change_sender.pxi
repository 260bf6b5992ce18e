# Replication fast path: sends a table's changes from the journal directly to the replicas' sockets.
#
# It is used while a change needs no other processing (`hypercache.replication.stream.replicator.RingReplicator.plan_for`). Each
# message enters the replica's send window like any other, so Python handles all failures.
# `hypercache.replication.stream.replicator` and `hypercache.replication.stream.feed` are the reference implementation.

from hypercache.limits import REPLICATION_RUN_BYTES

cdef Py_ssize_t RECORD_BATCH_BYTES = REPLICATION_RUN_BYTES
cdef size_t BATCHED_VALUE_MAX_BYTES = AMENDED_VALUE_MIN_BYTES


@cython.final
cdef class ReplicaSender:
    """Sends changes to one replica. Also the sink for its responses.

    Args:
        peer: the replica's `hypercache.replication.stream.peer_feed.PeerFeed`.
    """

    cdef Sender conn
    cdef object feed, answered
    cdef dict window, plans
    cdef Py_ssize_t window_count, window_bytes
    cdef double timeout
    cdef bint backs_off
    # The message being built for it, and the keys in that message.
    cdef RecordBatch run
    cdef list keys

    def __cinit__(self, ChangeSender teller not None, peer):
        self.conn, self.feed, self.answered = peer.link.line, peer.feed, peer.answered
        self.window, self.window_count, self.window_bytes = self.feed.window, self.feed.window_count, self.feed.window_bytes
        self.plans, self.timeout, self.backs_off = teller.plans, peer.link.factory.settings.bulk_timeout, self.feed.backs_off

    def __call__(self, number, answer):
        self.answered(number, answer)

    cdef bint acknowledge(self, uint32_t number) except -1:
        """Remove an acknowledged request from the window. Return False if Python must do more than that."""
        if not self.plans or self.backs_off:
            return False
        self.feed.unanswered_bytes -= self.window.pop(number).size
        return True

    cdef bint can_send(self, size_t size) except -1:
        """Return True if `size` bytes fit without filling the window. Otherwise the Python path must request acks."""
        if len(self.window) + 1 >= self.window_count or self.feed.unanswered_bytes + size >= self.window_bytes:
            return False
        return size <= self.conn.max_payload[REPLICATE_DATA] and self.conn.can_request() and self.conn.outgoing.writable


@cython.final
cdef class ReplicationPlan:
    """The replicas that get one store's changes.

    Args:
        listeners: their senders by node id.
        targets: the node ids by slot; None if every node has every slot.
    """

    cdef object store, replicas, targets
    cdef dict listeners
    # The senders that build a message. If every node has every slot, one message serves all.
    cdef list builders

    def __cinit__(self, store, dict listeners not None, targets):
        self.store, self.replicas, self.listeners, self.targets = store, store.replicas, listeners, targets
        self.builders = list(listeners.values())[: 1 if targets is None else None]


@cython.final
cdef class ChangeSender:
    """Sends changes to replicas whenever the fast path applies.

    Args:
        stores: the node's stores by name.
        changes: the node's `hypercache.changes.dispatcher.Changes`, which caches the plans.
        plan_for: returns a table's `ReplicationPlan`, or None if the fast path does not apply now.
        traced: the changed keys that are traced.
        deletion_of: as in `hypercache.changes.message_builder`.
        make_change, make_keys, make_sent: the classes of window entries: `Change`, `KeyBatch` and `Sent`.
    """

    cdef dict plans, stores
    cdef object changes, plan_for, traced, deletion_of
    cdef object make_change, make_keys, make_sent

    def __cinit__(self, dict stores not None, changes, plan_for, traced, deletion_of, make_change, make_keys, make_sent):
        self.changes, self.plans, self.plan_for, self.traced, self.deletion_of = changes, changes.plans, plan_for, traced, deletion_of
        self.stores, self.make_change, self.make_keys, self.make_sent = stores, make_change, make_keys, make_sent

    cpdef tell(self, Table table):
        """Send as much of a table's journal as possible."""
        cdef ReplicationPlan plan
        cdef dict dirty = table.dirty
        cdef list keys, left
        if (not table.direct or table.received or table.lapsed or dirty is None or self.traced.held
                or self.changes.script_suspended()):
            return
        plan = self.plans.get(table)
        if plan is None or plan.replicas != plan.store.replicas:
            plan = self.plan_for(table)
            if plan is None:
                return
            self.plans[table] = plan
        # For the other keys, only the deadline changed.
        left = keys = [key for key, follows in dirty.items() if not follows]
        if len(keys) == len(dirty):
            dirty.clear()
        else:
            for key in keys:
                del dirty[key]
        try:
            left = self.tell_keys(plan, table, keys, self.make_change(0, table.next_stamp(), plan.store.floor))
        finally:
            for key in left:
                dirty[key] = 0

    cpdef bint has_left(self, Table told) except -1:
        """Return whether changes remain for Python. A command may also have changed other stores."""
        if told.received or told.lapsed or not self.plans or self.traced.held:
            return True
        for store in self.stores.values():
            if store.table.dirty:
                return True
        return False

    cpdef list tell_keys(self, ReplicationPlan plan, Table table, list keys, change):
        """Send keys that were set or deleted. Return those that need their own message or do not fit in the window."""
        cdef list left = []
        cdef Py_ssize_t at = 0, end
        while at < len(keys):
            end = self.send_next(plan, table, keys, at, change, left)
            if end == at:
                return left + keys[at:]
            at = end
        return left

    cdef Py_ssize_t send_next(self, ReplicationPlan plan, Table table, list keys, Py_ssize_t first, change, list left) except -1:
        """Send each replica one message with the next keys. Return the index of the first unsent key."""
        cdef ReplicaSender listener
        cdef Py_ssize_t pos = first
        cdef bint is_full = False
        cdef bytes key
        try:
            for listener in plan.builders:
                listener.keys = []
                begin_batch(&listener.run, plan.store.name, RECORD_BATCH_BYTES)
            while pos < len(keys) and not is_full:
                key = keys[pos]
                pos += 1
                if plan.targets is None:
                    is_full = self.add(plan.builders[0], plan, table, key, change, left)
                    continue
                for node in plan.targets[slot_of(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))]:
                    is_full |= self.add(plan.listeners[node], plan, table, key, change, left)
            for listener in plan.listeners.values():
                if not listener.can_send(payload_bytes(&(<ReplicaSender>plan.builders[0] if plan.targets is None else listener).run)):
                    return first
            for listener in plan.builders:
                if listener.run.count and not self.send(plan, listener, change):
                    # Sending a key twice is harmless.
                    return first
            return pos
        finally:
            for listener in plan.builders:
                free_batch(&listener.run)
                memset(&listener.run, 0, sizeof(RecordBatch))

    cdef bint add(self, ReplicaSender listener, ReplicationPlan plan, Table table, bytes key, change, list left) except -1:
        """Add a key to a replica's message, unless it needs its own. Return whether the message is full."""
        if encode_key(&listener.run, plan.store, table, key, change, BATCHED_VALUE_MAX_BYTES, self.deletion_of):
            listener.keys.append(key)
        else:
            left.append(key)
        return is_batch_full(&listener.run)

    cdef bint send(self, ReplicationPlan plan, ReplicaSender maker, change) except -1:
        """Send a message to its recipients. Return False if no request number is available."""
        cdef ReplicaSender listener
        cdef Sender conn = maker.conn
        cdef size_t size = payload_bytes(&maker.run), begin = conn.complete_size
        cdef uint32_t number = conn.next_number()
        cdef list listeners = list(plan.listeners.values()) if plan.targets is None else [maker]
        for listener in listeners:
            if not number or number in listener.conn.awaited:
                return False
        sent = self.make_sent(plan.store.name, b"", RECORDS_OPERATION, size, 0, change, None, self.make_keys(maker.keys, change))
        conn.begin(REPLICATE_DATA, IS_NUMBERED, number)
        add_records_request(&conn.out, &maker.run)
        conn.end()
        for listener in listeners:
            if listener is not maker:
                listener.conn.out.size = listener.conn.complete_size
                add(&listener.conn.out, conn.out.ptr + begin, conn.complete_size - begin)
                listener.conn.keep(REPLICATE_DATA)
            listener.window[number] = sent
            listener.feed.unanswered_bytes += size
            listener.conn.expect(number, REPLICATE_DATA, REPLICATE_RESPONSE, listener, listener.timeout)
        for listener in listeners:
            listener.conn.send(True)
        return True


cdef inline size_t payload_bytes(RecordBatch* run) noexcept:
    """Return the payload size of a batch's request, which contains the store name twice."""
    return NUMBERED_BYTES + REPLICATE_HEAD_BYTES + 2 * run.head.size - BATCH_HEAD_BYTES + run.deletions.size + run.records.size


cdef int add_records_request(OutputBuffer* out, RecordBatch* run) except -1:
    """Append the ReplicateData message for a batch (`hypercache.changes.message_builder.records_request`)."""
    cdef uint8_t* ptr = <uint8_t*>reserve(out, REPLICATE_HEAD_BYTES)
    memset(ptr, 0, REPLICATE_HEAD_BYTES)
    ptr[0], ptr[1] = RECORDS_OPERATION, <uint8_t>run.head.ptr[0]
    hc_put32(ptr + 6, <uint32_t>(run.head.size + run.deletions.size + run.records.size))
    out.size += REPLICATE_HEAD_BYTES
    hc_put32(<uint8_t*>run.head.ptr + 1, run.count)
    add(out, run.head.ptr + BATCH_HEAD_BYTES, run.head.size - BATCH_HEAD_BYTES)
    add(out, run.head.ptr, run.head.size)
    add(out, run.deletions.ptr, run.deletions.size)
    return add(out, run.records.ptr, run.records.size)
