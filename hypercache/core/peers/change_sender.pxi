# What has changed in a table, told to the members that hold it: from the journal to their sockets.
#
# That is so while nothing else is to be done about a change (`hypercache.replication.stream.replicator.RingReplicator.plan_for`). What is told
# stands in each member's window like any message of its feed, so whatever goes wrong with it is Python's. `hypercache.replication.stream.replicator`
# and `hypercache.replication.stream.feed` are the specification.

from hypercache.limits import REPLICATION_RUN_BYTES

cdef Py_ssize_t RUN_BYTES = REPLICATION_RUN_BYTES
cdef size_t TOLD_VALUE_BYTES = AMENDED_VALUE_MIN_BYTES


@cython.final
cdef class Listener:
    """A member that is told. It is called with the answers, like the sink that it stands for.

    Args:
        peer: its `hypercache.replication.stream.peer_feed.PeerFeed`.
    """

    cdef Sender line
    cdef object feed, answered
    cdef dict window, plans
    cdef Py_ssize_t window_count, window_bytes
    cdef double timeout
    cdef bint backs_off
    # The message that is made for it, and the keys in that.
    cdef Run run
    cdef list keys

    def __cinit__(self, Teller teller not None, peer):
        self.line, self.feed, self.answered = peer.link.line, peer.feed, peer.answered
        self.window, self.window_count, self.window_bytes = self.feed.window, self.feed.window_count, self.feed.window_bytes
        self.plans, self.timeout, self.backs_off = teller.plans, peer.link.factory.settings.bulk_timeout, self.feed.backs_off

    def __call__(self, number, answer):
        self.answered(number, answer)

    cdef bint acknowledge(self, uint32_t number) except -1:
        """Take the member's success at a request; False where more may follow from that than room in the window."""
        if not self.plans or self.backs_off:
            return False
        self.feed.unanswered_bytes -= self.window.pop(number).size
        return True

    cdef bint takes(self, size_t size) except -1:
        """Say whether it can be sent so long a payload, and has room for more then: else it must be prompted for answers."""
        if len(self.window) + 1 >= self.window_count or self.feed.unanswered_bytes + size >= self.window_bytes:
            return False
        return size <= self.line.carried[REPLICATE_DATA] and self.line.may_ask() and self.line.outgoing.writable


@cython.final
cdef class Plan:
    """Who is told of one store's changes.

    Args:
        listeners: by their ids.
        targets: by slot, the ids of those that hold it; None where all hold all.
    """

    cdef object store, replicas, targets
    cdef dict listeners
    # Those for whom a message is made: where all hold all, one for all.
    cdef list made_for

    def __cinit__(self, store, dict listeners not None, targets):
        self.store, self.replicas, self.listeners, self.targets = store, store.replicas, listeners, targets
        self.made_for = list(listeners.values())[: 1 if targets is None else None]


@cython.final
cdef class Teller:
    """Tells members of changes, where it can.

    Args:
        stores: all of the node, by name.
        changes: its `hypercache.changes.dispatcher.Changes`, which keeps the plans.
        plan_for: returns the `Plan` of a table; None where there can be none now.
        traced: the changed keys that are traced.
        deletion_of: as `hypercache.changes.message_builder` has it.
        make_change, make_keys, make_sent: the classes of what stands in a window: `Change`, `Alike` and `Sent`.
    """

    cdef dict plans, stores
    cdef object changes, plan_for, traced, deletion_of
    cdef object make_change, make_keys, make_sent

    def __cinit__(self, dict stores not None, changes, plan_for, traced, deletion_of, make_change, make_keys, make_sent):
        self.changes, self.plans, self.plan_for, self.traced, self.deletion_of = changes, changes.plans, plan_for, traced, deletion_of
        self.stores, self.make_change, self.make_keys, self.make_sent = stores, make_change, make_keys, make_sent

    cpdef tell(self, Table table):
        """Tell what a table's journal has, as far as that can be."""
        cdef Plan plan
        cdef dict dirty = table.dirty
        cdef list keys, left
        if not table.direct or table.received or table.lapsed or dirty is None or self.traced.held or self.changes.halfway():
            return
        plan = self.plans.get(table)
        if plan is None or plan.replicas != plan.store.replicas:
            plan = self.plan_for(table)
            if plan is None:
                return
            self.plans[table] = plan
        # Of the others the deadline alone has changed.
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
        """Say whether there is something for Python: a command may have changed other stores than its own."""
        if told.received or told.lapsed or not self.plans or self.traced.held:
            return True
        for store in self.stores.values():
            if store.table.dirty:
                return True
        return False

    cpdef list tell_keys(self, Plan plan, Table table, list keys, change):
        """Tell of keys that were set or deleted; return those that must be told by themselves, or for which there is no room."""
        cdef list left = []
        cdef Py_ssize_t at = 0, end
        while at < len(keys):
            end = self.tell_some(plan, table, keys, at, change, left)
            if end == at:
                return left + keys[at:]
            at = end
        return left

    cdef Py_ssize_t tell_some(self, Plan plan, Table table, list keys, Py_ssize_t first, change, list left) except -1:
        """Send each member one message of the next keys; return where the first one stands that was not told."""
        cdef Listener listener
        cdef Py_ssize_t at = first
        cdef bint is_full = False
        cdef bytes key
        try:
            for listener in plan.made_for:
                listener.keys = []
                begin_run(&listener.run, plan.store.name, RUN_BYTES)
            while at < len(keys) and not is_full:
                key = keys[at]
                at += 1
                if plan.targets is None:
                    is_full = self.add(plan.made_for[0], plan, table, key, change, left)
                    continue
                for node in plan.targets[slot_of(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))]:
                    is_full |= self.add(plan.listeners[node], plan, table, key, change, left)
            for listener in plan.listeners.values():
                if not listener.takes(payload_bytes(&(<Listener>plan.made_for[0] if plan.targets is None else listener).run)):
                    return first
            for listener in plan.made_for:
                if listener.run.count and not self.send(plan, listener, change):
                    # To hear of a key twice does no harm.
                    return first
            return at
        finally:
            for listener in plan.made_for:
                end_run(&listener.run)
                memset(&listener.run, 0, sizeof(Run))

    cdef bint add(self, Listener listener, Plan plan, Table table, bytes key, change, list left) except -1:
        """Add a key to a member's message, unless it must be told by itself; return whether that is full."""
        if tell_one(&listener.run, plan.store, table, key, change, TOLD_VALUE_BYTES, self.deletion_of):
            listener.keys.append(key)
        else:
            left.append(key)
        return is_run_full(&listener.run)

    cdef bint send(self, Plan plan, Listener maker, change) except -1:
        """Send a message to whom it was made for; False where no number could be had."""
        cdef Listener listener
        cdef Sender line = maker.line
        cdef size_t size = payload_bytes(&maker.run), begin = line.whole
        cdef uint32_t number = line.next_number()
        cdef list listeners = list(plan.listeners.values()) if plan.targets is None else [maker]
        for listener in listeners:
            if not number or number in listener.line.awaited:
                return False
        sent = self.make_sent(plan.store.name, b"", RECORDS_OPERATION, size, 0, change, None, self.make_keys(maker.keys, change))
        line.begin(REPLICATE_DATA, IS_NUMBERED, number)
        add_records_request(&line.out, &maker.run)
        line.end()
        for listener in listeners:
            if listener is not maker:
                listener.line.out.size = listener.line.whole
                add(&listener.line.out, line.out.at + begin, line.whole - begin)
                listener.line.keep(REPLICATE_DATA)
            listener.window[number] = sent
            listener.feed.unanswered_bytes += size
            listener.line.expect(number, REPLICATE_DATA, REPLICATE_RESPONSE, listener, listener.timeout)
        for listener in listeners:
            listener.line.send(True)
        return True


cdef inline size_t payload_bytes(Run* run) noexcept:
    """Return how long the payload of a run's request is, which names the store once more."""
    return NUMBERED_BYTES + REPLICATE_HEAD_BYTES + 2 * run.head.size - RUN_HEAD_BYTES + run.gone.size + run.records.size


cdef int add_records_request(Output* out, Run* run) except -1:
    """Add the ReplicateData of a run (`hypercache.changes.message_builder.records_request`)."""
    cdef uint8_t* at = <uint8_t*>room_in(out, REPLICATE_HEAD_BYTES)
    memset(at, 0, REPLICATE_HEAD_BYTES)
    at[0], at[1] = RECORDS_OPERATION, <uint8_t>run.head.at[0]
    hc_put32(at + 6, <uint32_t>(run.head.size + run.gone.size + run.records.size))
    out.size += REPLICATE_HEAD_BYTES
    hc_put32(<uint8_t*>run.head.at + 1, run.count)
    add(out, run.head.at + RUN_HEAD_BYTES, run.head.size - RUN_HEAD_BYTES)
    add(out, run.head.at, run.head.size)
    add(out, run.gone.at, run.gone.size)
    return add(out, run.records.at, run.records.size)
