# Replication fast path: sends one store's changes to the replicas' sockets, as one unit each: its deltas, and one batch.
#
# The replicator calls it at the end of an iteration, whichever other sinks get the changes. If there are none but the log, the
# event loop calls it directly. Each message enters the replica's send window like any other, so Python handles all failures.
# `hypercache.replication.stream.unit_feed` is the reference implementation, and sends all other units.

from hypercache.limits import REQUEST_TIMEOUT_SECONDS, UNIT_DEADLINE_ONLY_MIN_BYTES, UNIT_MAX_BYTES, UNIT_REPLIES_FRAME_DIVISOR
from hypercache.values import encoded as serialized

cdef Py_ssize_t UNIT_BATCH_MAX_BYTES = UNIT_MAX_BYTES // 4
cdef size_t BATCHED_VALUE_MAX_BYTES = DELTA_VALUE_MIN_BYTES
cdef size_t REPLIES_FRAME_DIVISOR = UNIT_REPLIES_FRAME_DIVISOR
cdef size_t RETIMED_VALUE_MAX_BYTES = UNIT_DEADLINE_ONLY_MIN_BYTES


@cython.final
cdef class ReplicaSender:
    """Sends changes to one replica. Also the sink for its responses.

    Args:
        peer: the replica's `hypercache.replication.stream.peer_feed.PeerFeed`.
        plans: the replicator's cached plans. It empties the dict when a feed has work.
        progress: the `hypercache.waiters.Waiters` that an ack may wake; None for none.
    """

    cdef Sender conn
    cdef object window, versions, on_response
    # Methods of the window, looked up once.
    cdef object stays_open, add_unit, confirm_unit
    cdef dict plans
    cdef object progress
    cdef dict waiting
    cdef double timeout
    cdef bint backs_off
    # The unit being built for it: its batch, all its keys, its deltas with their size, and the batch's large values.
    cdef RecordBatch batch
    cdef list keys, deltas, full_values
    cdef size_t deltas_size
    # `UnitHead.begun` of that unit.
    cdef bytes begun

    def __cinit__(self, peer, dict plans not None, progress=None):
        self.progress, self.waiting = progress, None if progress is None else progress.waiting
        self.conn, self.window, self.on_response = peer.link.conn, peer.feed.window, peer.on_response
        self.versions = peer.feed.writer.versions
        self.stays_open, self.add_unit, self.confirm_unit = self.window.stays_open, self.window.add_unit, self.window.confirm_unit
        self.plans, self.timeout, self.backs_off = plans, peer.link.factory.settings.bulk_timeout, peer.feed.backs_off

    def __call__(self, number, response):
        self.on_response(number, response)

    cdef bint acknowledge(self, uint32_t number) except -1:
        """Remove an acknowledged unit from the window. Return False if Python must do more than that."""
        if not self.plans or self.backs_off:
            return False
        self.confirm_unit(number)
        if self.waiting:
            self.progress.check_soon()
        return True

    cdef bint can_send(self, size_t size) except -1:
        """Return True if `size` bytes fit without filling the window. Otherwise the Python path must request acks."""
        if not self.stays_open(size):
            return False
        return size <= self.conn.max_payload[REPLICATE_DATA] and self.conn.can_request() and self.conn.outgoing.writable

    cdef bint add_part(self, OutgoingDelta delta) except -1:
        """Add a delta to the unit that is being built. Return False if that gets too large."""
        self.deltas.append(delta)
        self.deltas_size += NUMBERED_BYTES + PyBytes_GET_SIZE(delta.payload)
        return len(self.deltas) <= UNIT_DELTAS_MAX_COUNT and self.deltas_size < <size_t>UNIT_BATCH_MAX_BYTES

    cdef int add_deltas(self, str store, list deltas, uint32_t commit_number) except -1:
        """Append the parts of a unit. They are in no window: if one fails, so does the commit."""
        cdef OutgoingDelta delta
        cdef uint32_t number = commit_number - <uint32_t>len(deltas)
        for delta in deltas:
            self.conn.begin(REPLICATE_DATA, DELTA_FLAGS, number)
            add(&self.conn.out, PyBytes_AS_STRING(delta.payload), PyBytes_GET_SIZE(delta.payload))
            self.conn.end()
            self.conn.expect(number, REPLICATE_DATA, REPLICATE_RESPONSE, _ignore_response, self.timeout)
            self.versions.record_sent(store, delta.key, delta.stamp, is_full_value=False)
            number += 1
        return 0


@cython.final
cdef class ReplicationPlan:
    """The replicas that get one store's changes from the compiled core.

    Args:
        senders: their senders by node id. Other nodes in ``targets`` are skipped.
        targets: the node ids by slot; None if all slots have the same.

    Attributes:
        replicas: the store's replica count when the plan was made.
    """

    cdef readonly object replicas
    cdef readonly dict senders
    cdef object store, targets
    # All senders, and those that build a batch. If all slots have the same replicas, one batch serves all.
    cdef list recipients, builders

    def __cinit__(self, store, dict senders not None, targets):
        self.store, self.replicas, self.senders, self.targets = store, store.replicas, senders, targets
        self.recipients = list(senders.values())
        self.builders = self.recipients[: 1 if targets is None else None]

    cdef int send_units(self) except -1:
        cdef ReplicaSender sender
        for sender in self.recipients:
            sender.conn.send_soon()
        return 0


@cython.final
cdef class ChangeSender:
    """Sends changes to replicas whenever the fast path applies.

    Args:
        stores: the node's stores by name.
        changes: the node's `hypercache.changes.dispatcher.Changes`, which caches the plans for the event loop.
        replicator: the node's `hypercache.replication.stream.replicator.RingReplicator`.
        traced: the changed keys that are traced.
        deletion_of: as in `hypercache.changes.message_builder`.
        make_change, make_keys, make_sent: the classes of window entries: `Change`, `KeyBatch` and `Sent`.
    """

    cdef dict plans, stores
    cdef object changes, plan_for, route_for, complete_plan, next_round, traced, deletion_of, begun
    cdef object make_change, make_keys, make_sent
    cdef int64_t units_count

    def __cinit__(self, dict stores not None, changes, replicator, traced, deletion_of, make_change, make_keys, make_sent):
        self.changes, self.plans, self.traced, self.deletion_of = changes, changes.plans, traced, deletion_of
        self.plan_for, self.next_round = replicator.plan_for, replicator.next_round
        self.route_for, self.complete_plan, self.begun = replicator.route_for, replicator.complete_plan, replicator.begun
        self.stores, self.make_change, self.make_keys, self.make_sent = stores, make_change, make_keys, make_sent

    cpdef send_journal(self, Table table, bint requests_acks=False):
        """Send a table's whole journal and empty it, or leave all of it to Python. ``requests_acks`` is as for `send`."""
        cdef ReplicationPlan plan
        if not table.dirty or not self.has_only_changes_of(table) or table.received:
            return
        plan = self.plans.get(table)
        if plan is None or plan.replicas != plan.store.replicas:
            plan = self.plan_for(table)
            if plan is None:
                return
            self.plans[table] = plan
        if self.send_dirty(plan, table.dirty, requests_acks, True):
            table.dirty.clear()

    cpdef int64_t flush_journals(self, Table table) except -1:
        """Like `send_journal`, and also pass the table's journals to the log. Return the number of units sent.

        Only the event loop may call it, between commands.
        """
        cdef int64_t before = self.units_count
        self.route_journals(table)
        return self.units_count - before

    cdef route_journals(self, Table table):
        cdef ReplicationPlan plan = None
        cdef tuple route = self.plans.get((table,))
        if route is None:
            route = self.route_for(table)
            if route is None:
                return
            self.plans[table,] = route
        store, sinks, is_replicated = route
        if not sinks:
            self.send_journal(table)
            return
        if not self.has_only_changes_of(table):
            return
        if table.dirty and is_replicated:
            plan = self.plans.get(store)
            if plan is None or plan.replicas != store.replicas:
                plan = self.plans[store] = self.complete_plan(store)
            if plan is None or not self.send_dirty(plan, table.dirty, False, False):
                return
        try:
            self.changes.report_directly(store, sinks)
        finally:
            # The units follow the log's write, because they take acks and responses along.
            if plan is not None:
                plan.send_units()

    cdef bint has_only_changes_of(self, Table table) except -1:
        """Return whether the table's journals have all local changes, and only those of whole commands."""
        if table.invalidated or self.traced.traces or self.changes.script_suspended():
            return False
        for store in self.stores.values():
            # A transaction may have changed both stores.
            if store.table is not table and store.table.dirty:
                return False
        return True

    cdef bint send_dirty(self, ReplicationPlan plan, dict dirty, bint requests_acks, bint writes) except -1:
        retimed = {key: follows for key, follows in dirty.items() if follows}
        # A revision needs a change with its own stamp (`hypercache.changes.journal`).
        if retimed and min(retimed.values()) < 0:
            return False
        cdef Table table = plan.store.table
        if table.commits is not None:
            table.commits.note_keys(table, dirty)
        return self.send(plan, list(dirty), retimed, requests_acks or table.awaits_commit, writes)

    cpdef bint has_left(self, Table table) except -1:
        """Return whether changes remain for Python. A command may also have changed other stores."""
        if table.received or table.invalidated or not self.plans or self.traced.traces:
            return True
        for store in self.stores.values():
            if store.table.dirty:
                return True
        return False

    cpdef bint send(self, ReplicationPlan plan, list keys, dict retimed, bint requests_acks=False, bint writes=True) except -1:
        """Send each replica a unit with the current state of its keys. Return False if Python must send the keys instead.

        ``retimed`` has the keys of which only the deadline has changed, each with the stamp that it had before. With
        ``requests_acks``, an ack request follows each unit in the same write. Without ``writes``, the caller calls
        `ReplicationPlan.send_units`.
        """
        cdef Table table = plan.store.table
        cdef ReplicaSender sender
        if plan.store.conflict_resolver is not None:
            return False
        change = self.make_change(0, table.next_stamp(), plan.store.floor)
        try:
            for sender in plan.builders:
                sender.keys = keys if plan.targets is None else []
                sender.deltas, sender.deltas_size, sender.full_values = [], 0, []
                begin_batch(&sender.batch, plan.store.name, UNIT_BATCH_MAX_BYTES)
            if not (self.encode(plan, table, keys, retimed, change) and self.transmit(plan, table, change, requests_acks)):
                return False
            if writes:
                plan.send_units()
            return True
        finally:
            for sender in plan.builders:
                sender.keys = sender.deltas = sender.full_values = None
                free_batch(&sender.batch)
                memset(&sender.batch, 0, sizeof(RecordBatch))

    cdef bint encode(self, ReplicationPlan plan, Table table, list keys, dict retimed, change) except -1:
        """Build the units. Return False if a key needs a message with its full value, or a unit gets too large."""
        cdef ReplicaSender sender = plan.builders[0]
        cdef bytes key
        for key in keys:
            follows = retimed.get(key) if retimed else None
            if plan.targets is None:
                if not self.add(sender, plan, table, key, follows, change, len(keys)):
                    return False
                continue
            for node in plan.targets[slot_of(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))]:
                sender = plan.senders.get(node)
                if sender is not None:
                    if not self.add(sender, plan, table, key, follows, change, len(keys)):
                        return False
                    sender.keys.append(key)
        return True

    cdef inline bint add(
        self, ReplicaSender sender, ReplicationPlan plan, Table table, bytes key, follows, change, size_t count
    ) except -1:
        cdef Record* record = NULL if follows is None else table.find(key)
        if record != NULL and content_size(record) >= RETIMED_VALUE_MAX_BYTES and not table.has_expired(record):
            return sender.add_part(outgoing_delta(key, deadline_change(store_name_of(&sender.batch), table, record, follows)))
        if not encode_key(&sender.batch, plan.store, table, key, change, BATCHED_VALUE_MAX_BYTES, self.deletion_of):
            if not (encode_large_string(&sender.batch, plan.store, table, key, count) or self.add_other(sender, plan, table, key)):
                return False
        return not is_batch_full(&sender.batch)

    cdef bint add_other(self, ReplicaSender builder, ReplicationPlan plan, Table table, bytes key) except -1:
        """Add a small object, or a change to a large value of which all the unit's recipients have the same version."""
        cdef Record* record = table.find(key)
        cdef ReplicaSender sender
        cdef OutgoingDelta delta
        if record == NULL:
            return False
        if record.value_size == OBJECT and <size_t>object_ref_of(record).weight < BATCHED_VALUE_MAX_BYTES:
            return encode_full_value(&builder.batch, table, key, record)
        name = plan.store.name
        base = builder.versions.of(name, key)
        for sender in plan.recipients if plan.targets is None else ():
            if sender is not builder and sender.versions.of(name, key) != base:
                return False
        if not base:
            return False
        delta = delta_since(plan.store, store_name_of(&builder.batch), table, key, record, base)
        if delta is None:
            builder.full_values.append((key, boxed_stamp(record_stamp(table, record))))
            return content_size(record) <= INLINE_MAX_BYTES and encode_full_value(&builder.batch, table, key, record)
        return builder.add_part(delta)

    cdef bint transmit(self, ReplicationPlan plan, Table table, change, bint requests_acks) except -1:
        """Append the units to the links' output. Return False, with nothing done, if a replica cannot take its unit now."""
        cdef ReplicaSender sender, builder, source = None
        cdef uint64_t position, settled, previous, source_previous = 0
        cdef size_t size, begin = 0
        cdef bint is_shared
        cdef uint32_t number = reserve_numbers(plan)
        cdef bytes begun, source_begun = None, requests = bytes(self.begun.table)
        cdef RecentReplies recent = self.begun.replies
        for sender in plan.recipients:
            builder = plan.builders[0] if plan.targets is None else sender
            sender.begun = requests
            if builder.deltas or builder.batch.count:
                size = <size_t>sender.conn.max_payload[REPLICATE_DATA] // REPLIES_FRAME_DIVISOR
                sender.begun = recent.encode(requests, sender.window.replies_sent, size)
            if not number or not sender.can_send(unit_bytes(&builder.batch, sender.begun) + builder.deltas_size):
                return False
        boxed_position, settled = self.next_round()
        position = boxed_position
        for sender in plan.recipients:
            builder = plan.builders[0] if plan.targets is None else sender
            if builder.deltas:
                sender.add_deltas(plan.store.name, builder.deltas, number)
            elif not builder.batch.count:
                continue
            begun, sender.begun = sender.begun, None
            size, previous = unit_bytes(&builder.batch, begun) + builder.deltas_size, sender.window.last_sent
            is_shared = plan.targets is None and builder.batch.records.size < LARGE_DATA_BYTES
            if is_shared and source is not None and previous == source_previous and begun == source_begun:
                # The frame is the same, including its checksum.
                sender.conn.out.size = sender.conn.complete_size
                add(&sender.conn.out, source.conn.out.ptr + begin, source.conn.complete_size - begin)
                sender.conn.keep(REPLICATE_DATA)
            else:
                source, source_previous, source_begun, begin = sender, previous, begun, sender.conn.complete_size
                sender.conn.begin(REPLICATE_DATA, IS_NUMBERED, number)
                begin_unit(
                    &sender.conn.out, &builder.batch, position, previous, settled, len(builder.deltas), begun, table.clock >> 16
                )
                sender.conn.end_with(builder.batch.records.ptr, builder.batch.records.size)
                keys = self.make_keys(builder.keys, change)
                sent = self.make_sent(plan.store.name, b"", UNIT_OPERATION, size, boxed_position, change, None, keys)
            for key, stamp in builder.full_values:
                sender.versions.record_sent(plan.store.name, key, stamp, is_full_value=True)
            sender.add_unit(number, sent)
            sender.window.replies_sent = recent.end
            self.units_count += 1
            sender.conn.expect(number, REPLICATE_DATA, REPLICATE_RESPONSE, sender, sender.timeout)
        for sender in plan.recipients:
            if requests_acks and sender.window.last_sent == boxed_position:
                add_ack_request(sender.conn, plan.store.name, position)
        return True


cdef uint32_t reserve_numbers(ReplicationPlan plan) except? 0:
    """Reserve consecutive request numbers for the parts and the commit of the longest unit. Return the last, or 0 on failure."""
    cdef ReplicaSender sender
    cdef uint32_t number = 0
    cdef Py_ssize_t parts = 0, _
    for sender in plan.builders:
        parts = max(parts, len(sender.deltas))
    for _ in range(parts + 1):
        number = (<ReplicaSender>plan.builders[0]).conn.next_number()
        for sender in plan.recipients:
            if not number or number in sender.conn.awaited:
                return 0
    return number


cdef int add_ack_request(Sender conn, str store, uint64_t position) except -1:
    """Append a batch without records, which makes the peer send its pending acks. It needs no retry, so it is in no window."""
    cdef uint32_t number = conn.next_number()
    cdef bytes name = store.encode()
    cdef size_t size = REPLICATE_HEAD_BYTES + PyBytes_GET_SIZE(name) + BATCH_HEAD_BYTES
    cdef uint8_t* ptr
    if number:
        conn.begin(REPLICATE_DATA, IS_NUMBERED, number)
        ptr = <uint8_t*>reserve(&conn.out, size)
        memset(ptr, 0, size)
        ptr[0], ptr[1] = RECORDS_OPERATION, <uint8_t>PyBytes_GET_SIZE(name)
        hc_put32(ptr + 6, BATCH_HEAD_BYTES)
        memcpy(ptr + REPLICATE_HEAD_BYTES, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
        conn.out.size += size
        conn.end()
        conn.expect(number, REPLICATE_DATA, REPLICATE_RESPONSE, _ignore_response, REQUEST_TIMEOUT_SECONDS)
        conn.prompted_position = position
    return 0


def _ignore_response(number, response):
    """The sink of an ack request."""


cdef inline bint has_chain(store, Table table, bytes key, Record* record) except -1:
    return operation_log_of(store).chain_to(key, record_stamp(table, record)) is not None


cdef bint encode_large_string(RecordBatch* batch, store, Table table, bytes key, size_t count) except -1:
    """Append the record of one of `count` keys. Return False if its value is an object, or can be replicated as a delta."""
    cdef Record* record = table.find(key)
    if record == NULL or record.value_size == OBJECT:
        return False
    if has_chain(store, table, key, record):
        return False
    if batch.records.size < BATCHED_VALUE_MAX_BYTES:
        # The other values are probably as large, and growing would copy the earlier ones.
        reserve(&batch.records, min(count * value_size(record), <size_t>batch.maximum))
    return encode_full_value(batch, table, key, record)


cdef bint encode_full_value(RecordBatch* batch, Table table, bytes key, Record* record) except -1:
    """Append an inline record, or that of a stream or a large collection. Return False for other objects, and those with tags."""
    cdef bytes value
    if record.value_size != OBJECT:
        encode_record(&batch.records, record, table.own)
        batch.count += 1
        return True
    if tags_of(record).size or not is_compiled_object(value_of(record)):
        return False
    value = bytes(serialized(value_of(record)))
    add_entry_head(&batch.records, record, table.own, PyBytes_GET_SIZE(value), True)
    add(&batch.records, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
    add(&batch.records, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
    batch.count += 1
    return True


cdef inline size_t unit_bytes(RecordBatch* batch, bytes begun) noexcept:
    """Return the payload size of a batch's unit, which contains the store name twice."""
    cdef size_t heads = NUMBERED_BYTES + REPLICATE_HEAD_BYTES + UNIT_HEAD_BYTES + 2 * batch.head.size - BATCH_HEAD_BYTES
    return heads + PyBytes_GET_SIZE(begun) + batch.deletions.size + batch.records.size


cdef int begin_unit(
    OutputBuffer* out,
    RecordBatch* batch,
    uint64_t position,
    uint64_t previous,
    uint64_t settled,
    uint32_t parts,
    bytes begun,
    uint64_t latest_ms,
) except -1:
    """Append the ReplicateData message that commits a unit, up to its records (`hypercache.changes.units.commit_request`)."""
    cdef size_t name_size = batch.head.size - BATCH_HEAD_BYTES
    cdef uint8_t* ptr = <uint8_t*>reserve(out, REPLICATE_HEAD_BYTES + name_size + UNIT_HEAD_BYTES)
    ptr[0], ptr[1] = UNIT_OPERATION, <uint8_t>name_size
    hc_put32(ptr + 2, <uint32_t>(UNIT_HEAD_BYTES + PyBytes_GET_SIZE(begun)))
    hc_put32(ptr + 6, <uint32_t>(batch.head.size + batch.deletions.size + batch.records.size))
    hc_put64(ptr + 10, latest_ms)
    memcpy(ptr + REPLICATE_HEAD_BYTES, batch.head.ptr + BATCH_HEAD_BYTES, name_size)
    ptr += REPLICATE_HEAD_BYTES + name_size
    hc_put64(ptr, position)
    hc_put64(ptr + 8, previous)
    hc_put64(ptr + 16, settled)
    hc_put32(ptr + 24, parts)
    out.size += REPLICATE_HEAD_BYTES + name_size + UNIT_HEAD_BYTES
    add(out, PyBytes_AS_STRING(begun), PyBytes_GET_SIZE(begun))
    hc_put32(<uint8_t*>batch.head.ptr + 1, batch.count)
    add(out, batch.head.ptr, batch.head.size)
    return add(out, batch.deletions.ptr, batch.deletions.size)
