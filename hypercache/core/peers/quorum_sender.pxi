# Fast path for the primary of a quorum store: admits commands, sends each round's changes as one group, and counts the acks.
#
# A `QuorumPlan` is a snapshot of the epochs, which Python withdraws before any of them changes. Groups and held replies stay in the
# primary's `PendingWrites`, so Python handles every timeout, failure and change of role.
# `hypercache.replication.quorum.group_writer` and `hypercache.replication.quorum.guard` are the reference implementation.

from hypercache.limits import QUORUM_BATCH_BYTES, QUORUM_WINDOW_COUNT

cdef Py_ssize_t GROUP_MAX_BYTES = 2 * QUORUM_BATCH_BYTES, GROUPS_IN_FLIGHT_MAX_COUNT = QUORUM_WINDOW_COUNT


@cython.final
cdef class QuorumSender:
    """Sends groups to one replica.

    Args:
        feed: the replica's `hypercache.replication.quorum.feed.QuorumFeed`.
        conn: the connection to it.
    """

    cdef Sender conn
    cdef object feed, window
    # The message being built for it, and the keys in that message.
    cdef RecordBatch batch
    cdef list keys

    def __cinit__(self, feed, Sender conn not None):
        self.feed, self.window, self.conn = feed, feed.window, conn

    cdef bint is_ready(self, size_t size) except -1:
        """Return whether a message can be sent now, without overtaking queued keys."""
        feed = self.feed
        if feed.outbox.count or feed.refused or feed.large or len(self.window.requests) >= GROUPS_IN_FLIGHT_MAX_COUNT:
            return False
        return size <= self.conn.max_payload[QUORUM_WRITE] and self.conn.can_request() and self.conn.outgoing.writable


@cython.final
cdef class ReplicaSet:
    """The other replicas of some slots, and how many of them must acknowledge a change."""

    cdef list senders
    cdef int needed

    def __cinit__(self, list senders not None, int needed):
        self.senders, self.needed = senders, needed


@cython.final
cdef class GroupRequest:
    """One replica's message of a group. It is the entry in the feed's window, and the sink for the response.

    Attributes:
        size: 0, because the window limits only the number of messages.
    """

    cdef readonly int size
    cdef QuorumPlan plan
    cdef QuorumSender sender
    cdef list keys
    cdef object group
    # The acks that each replica set still needs. The requests of a group share it.
    cdef dict missing

    def __call__(self, number, response):
        cdef ReplicaSet replicas
        self.sender.window.pop(-number)
        if response is not self.plan.success and response != self.plan.success:
            self.plan.groups.on_failure(self.group, self.sender.feed, self.keys, response)
        elif self.missing:
            for replicas in list(self.missing):
                if self.sender in replicas.senders:
                    self.missing[replicas] -= 1
                    if not self.missing[replicas]:
                        del self.missing[replicas]
            if not self.missing:
                self.plan.groups.on_majority(self.group)


@cython.final
cdef class QuorumPlan:
    """What the core needs to serve a quorum store while its epochs stay as they are. It is valid while it is the table's plan.

    Args:
        node: the node's `hypercache.replication.quorum.manager.QuorumStores`.
        primary: the store's `hypercache.replication.quorum.primary.QuorumPrimary`.
        changes: the node's `hypercache.changes.dispatcher.Changes`.
        replica_sets: the replicas by epoch. Python sends the changes of other epochs.
        deletion_of: as in `hypercache.changes.message_builder`.
        success: the response if a replica has stored all records.
        seconds: returns the time on the lease's clock.
        timeout: how long a reply may wait, in seconds.
    """

    cdef Table table
    cdef object node, store, guard, groups, pending, lease, changes, deletion_of, success, seconds
    cdef dict epochs, replica_sets, pauses
    cdef uint64_t view
    cdef double timeout

    def __cinit__(self, node, primary, changes, dict replica_sets not None, deletion_of, success, seconds, double timeout):
        self.node, self.view, self.lease, self.pauses = node, node.version, node.lease, node.pause.requests
        self.store, self.epochs, self.groups, self.pending = primary.store, primary.epochs, primary.groups, primary.pending
        self.table, self.guard = self.store.table, self.store.guard
        self.changes, self.replica_sets, self.deletion_of, self.success = changes, replica_sets, deletion_of, success
        self.seconds, self.timeout = seconds, timeout

    cdef inline bint is_valid(self) except -1:
        return self.table.quorum_plan is self and self.store.guard is self.guard

    cdef inline bint holds_lease(self) except -1:
        return <double>self.seconds() < <double>self.lease.until

    cdef bint admits(self) except -1:
        """Return whether commands may still run, if Python has admitted earlier ones under this plan."""
        if not self.is_valid() or self.pauses or self.store.pressure is not None:
            return False
        return self.holds_lease() and not (self.pending.count and self.pending.is_full)

    cdef bint may_reveal(self, Engine engine, Request* requests, int count) except -1:
        """Return whether a majority has what the local reads among some requests have just read."""
        cdef Py_ssize_t single_count = self.pending.count
        cdef int i
        if not single_count and not self.table.dirty:
            return self.holds_lease()
        keys = [sole_key(engine, &requests[i]) for i in range(count) if is_own(engine, &requests[i])]
        for group in self.pending.groups:
            if not group.keys.isdisjoint(keys):
                return False
            single_count -= len(group.keys)
        return not single_count and self.table.dirty.keys().isdisjoint(keys) and self.holds_lease()

    cdef bint hold(self, MergedWrites writes) except -1:
        """Send the journal and hold the replies of writes that have run. Return False if Python must hold them."""
        cdef BarrierBatch batch
        cdef list keys = [], slots = []
        if not (self.send_journal() and self.holds_lease()):
            return False
        for batch in writes.batches:
            keys += batch.keys
            slots += batch.slots
        if not self.pending.hold(zip(slots, keys), writes.applied, <double>self.seconds() + self.timeout, keys, wrote=True):
            for batch in writes.batches:
                batch.is_answered = True
        return True

    cdef bint send_journal(self) except -1:
        """Send the table's whole journal and empty it. Return False, with nothing done, to leave it to Python."""
        cdef dict dirty = self.table.dirty
        if not self.is_valid():
            return False
        if not dirty:
            return True
        if self not in self.changes.plans:
            if not self.changes.is_sole_reader(self.node, self.store):
                return False
            self.changes.plans[self] = self
        if self.changes.script_suspended() or not self.send(list(dirty), None):
            return False
        dirty.clear()
        return True

    def covers(self, keys):
        """Return whether the plan has the replicas of all these keys."""
        return all([self.replicas_of(key) is not None for key in keys])

    cdef inline ReplicaSet replicas_of(self, bytes key):
        return self.replica_sets.get(self.epochs.get(slot_of(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))))

    cpdef bint send(self, list keys, group) except -1:
        """Send the current state of keys to all their replicas. Return False, with nothing done, if Python must.

        ``group`` is their `WriteGroup`; None to create one.
        """
        cdef ReplicaSet replicas
        cdef QuorumSender sender
        cdef dict missing = {}
        cdef list senders = []
        for key in keys:
            replicas = self.replicas_of(key)
            if replicas is None:
                return False
            if replicas not in missing:
                missing[replicas] = replicas.needed
                senders += [sender for sender in replicas.senders if sender not in senders]
        # If all keys have the same replicas, one batch serves all.
        builders = senders[:1] if len(missing) == 1 else senders
        try:
            for sender in builders:
                sender.keys = keys if len(missing) == 1 else [key for key in keys if sender in self.replicas_of(key).senders]
                if not self.encode(sender):
                    return False
            return self.transmit(senders, builders[0] if len(missing) == 1 else None, keys, group, missing)
        finally:
            for sender in builders:
                sender.keys = None
                free_batch(&sender.batch)
                memset(&sender.batch, 0, sizeof(RecordBatch))

    cdef bint encode(self, QuorumSender sender) except -1:
        """Build a sender's batch. Return False if a value is large, or the message would be."""
        begin_batch(&sender.batch, self.store.name, GROUP_MAX_BYTES)
        return encode_changes(&sender.batch, self.store, sender.keys, BATCHED_VALUE_MAX_BYTES, self.deletion_of)

    cdef bint transmit(self, list senders, QuorumSender shared, list keys, group, dict missing) except -1:
        """Send each replica its own batch, or that of ``shared``. Return False, with nothing sent, if one cannot take it now."""
        cdef QuorumSender sender, builder
        cdef GroupRequest request
        cdef uint32_t number = (<QuorumSender>senders[0]).conn.next_number()
        for sender in senders:
            builder = sender if shared is None else shared
            if not number or number in sender.conn.awaited or not sender.is_ready(quorum_write_bytes(&builder.batch)):
                return False
        if group is None:
            group = self.groups.track(keys)
        for sender in senders:
            builder = sender if shared is None else shared
            request = GroupRequest.__new__(GroupRequest)
            request.plan, request.sender, request.keys, request.group, request.missing = self, sender, builder.keys, group, missing
            # The feed's own requests have numbers from 0 up.
            sender.window.add(-<int64_t>number, request)
            sender.conn.expect(number, QUORUM_WRITE, QUORUM_WRITTEN, request, REQUEST_TIMEOUT_SECONDS)
            put_quorum_write(sender.conn, number, self.view, &builder.batch)
            sender.conn.send_soon()
        return True


cdef inline size_t quorum_write_bytes(RecordBatch* batch) noexcept:
    return NUMBERED_BYTES + VIEW_BYTES + batch.head.size + batch.deletions.size + batch.records.size


cdef int put_quorum_write(Sender conn, uint32_t number, uint64_t view, RecordBatch* batch) except -1:
    """Append a QuorumWrite. It is a SlotRecords with the view after the first byte."""
    cdef uint8_t* ptr
    conn.begin(QUORUM_WRITE, IS_NUMBERED, number)
    ptr = <uint8_t*>reserve(&conn.out, VIEW_BYTES + batch.head.size)
    memcpy(ptr + VIEW_BYTES, batch.head.ptr, batch.head.size)
    ptr[0] = batch.head.ptr[0]
    hc_put64(ptr + 1, view)
    hc_put32(ptr + 1 + VIEW_BYTES, batch.count)
    conn.out.size += VIEW_BYTES + batch.head.size
    add(&conn.out, batch.deletions.ptr, batch.deletions.size)
    conn.end_with(batch.records.ptr, batch.records.size)
    return 0
