# Receives replicated records and their acks. `hypercache.replication.stream.handler` and `hypercache.changes.apply` are the Python
# equivalent and handle the rare cases.

from hypercache.limits import ANSWERS_DELAY_SECONDS, JOINT_ANSWERS_COUNT, MEMORY_HEADROOM_SHARE

cdef enum:
    RECORDS_OPERATION = 6
    UNIT_OPERATION = 9
    # Position, previous position, settled position and number of parts, which precede the begun requests
    # (`hypercache.changes.units.UnitHead`).
    UNIT_HEAD_BYTES = 28
    # Operation, lengths of store name, key and value, and TTL.
    REPLICATE_HEAD_BYTES = 18

cdef double ACK_DELAY_SECONDS = ANSWERS_DELAY_SECONDS
cdef size_t UNACKED_MAX_COUNT = JOINT_ANSWERS_COUNT
cdef Py_ssize_t HEADROOM_SHARE = MEMORY_HEADROOM_SHARE


cdef inline bint is_nearly_full(Py_ssize_t used, Py_ssize_t limit) noexcept:
    return limit != 0 and used > limit - limit // HEADROOM_SHARE


@cython.final
cdef class ApplyTarget:
    """The store that receives a link's records, and its acceptance limits (`hypercache.changes.apply.Applier.open_batch`)."""

    cdef bytes name
    cdef object keyspace, store, has_room
    # The sender's `hypercache.replication.stream.inbound.InboundStream`; None if it is no member.
    cdef object stream
    # The handler's function that runs the commands of the current unit's deltas.
    cdef object replay
    cdef Table table
    cdef int64_t skew_ms

    cdef bint is_valid_for(self, const uint8_t* name, size_t size, int64_t now_ms) except -1:
        """Return whether this target is valid for another message: the store is the same, and memory is not nearly full."""
        cdef Table table = self.table
        if not is_named(self.name, name, size) or table.memory is None:
            return False
        if is_nearly_full(table.memory.used + table.memory.overhead, table.memory.bound):
            return False
        if is_nearly_full(table.bytes_used + table.overhead, table.limit):
            return False
        if not table.direct and self.store.conflict_resolver is not None:
            return False
        if self.has_room is not None or self.keyspace.undefined or self.keyspace.stores.get(self.store.name) is not self.store:
            return False
        if table.now != now_ms:
            self.keyspace.advance(now_ms)
        return True


cdef ApplyTarget target_for(PeerConnection conn, const uint8_t* head, size_t parts_size=0):
    """Return the target for a message's records and the parts before it, or None to fall back to Python."""
    cdef ApplyTarget target = conn.target
    if target is not None and target.is_valid_for(head + REPLICATE_HEAD_BYTES, head[1], conn.now_ms):
        return target
    conn.target = None
    handler, name = conn.handler_for(REPLICATE_DATA), PyBytes_FromStringAndSize(<const char*>head + REPLICATE_HEAD_BYTES, head[1])
    size = hc_u32(head + 6) + parts_size
    found = handler.store_for(conn.peer, name, size, conn.now_ms) if isinstance(handler, ReplicationFastPath) else None
    if found is None or type(found[0].table) is not Table:
        return None
    target = conn.target = ApplyTarget()
    target.store, latest_ms, target.has_room = found
    target.name, target.keyspace, target.table, target.skew_ms = name, handler.keyspace, target.store.table, latest_ms - conn.now_ms
    target.stream = handler.stream_of(conn.peer)
    return target


cdef const uint8_t* batch_in(Frame* frame) noexcept:
    """Return the batch of records at the end of a frame, or NULL unless the frame is a valid commit or message of records."""
    cdef const uint8_t* ptr = frame.body
    cdef size_t head_size
    if frame.flags != IS_NUMBERED or frame.size < REPLICATE_HEAD_BYTES or ptr[0] not in (UNIT_OPERATION, RECORDS_OPERATION):
        return NULL
    head_size = hc_u32(ptr + 2)
    if head_size < UNIT_HEAD_BYTES if ptr[0] == UNIT_OPERATION else head_size != 0:
        return NULL
    if frame.size != REPLICATE_HEAD_BYTES + ptr[1] + head_size + hc_u32(ptr + 6):
        return NULL
    return ptr + REPLICATE_HEAD_BYTES + ptr[1] + head_size


cdef bint handle_replicate_data(PeerConnection conn, Frame* frame) except -1:
    """Apply a unit without parts, or answer an ack request."""
    cdef const uint8_t* ptr = frame.body
    cdef const uint8_t* batch = batch_in(frame)
    cdef ApplyTarget target
    cdef size_t head_size
    if batch == NULL:
        return False
    head_size = hc_u32(ptr + 2)
    if hc_u32(ptr + 6) <= BATCH_HEAD_BYTES:
        # A message without records requests acks or only reports a position.
        is_request = not head_size and hc_u32(ptr + 6) == BATCH_HEAD_BYTES and not batch[0] and not hc_u32(batch + 1)
        return is_request and handle_ack_request(conn, frame)
    if not head_size:
        # Records outside a unit tear the copy, which Python records.
        return False
    target = target_for(conn, ptr)
    if target is None or target.stream is None or not apply_unit(conn, target, ptr, batch, ptr + frame.size, NULL, 0):
        return False
    queue_ack(conn, frame.exchange)
    conn.note_change(target.table)
    return True


cdef bint handle_ack_request(PeerConnection conn, Frame* frame) except -1:
    """Send the pending acks, together with one for the request itself."""
    if target_for(conn, frame.body) is None or conn.handler_for(REPLICATE_DATA).owes_acks(conn.peer):
        return False
    hc_put32(<uint8_t*>reserve(&conn.unacked, 4), frame.exchange)
    conn.unacked.size += 4
    conn.add_acks()
    return True


cdef bint apply_unit(
    PeerConnection conn,
    ApplyTarget target,
    const uint8_t* commit,
    const uint8_t* batch,
    const uint8_t* end,
    IncomingDelta* deltas,
    uint32_t deltas_count,
) except -1:
    """Apply a unit if it is next in order and memory is within the reserve. Otherwise return False, so that Python checks it."""
    cdef size_t head_size = hc_u32(commit + 2)
    cdef const uint8_t* head = batch - head_size
    cdef uint64_t latest_ms = hc_u64(commit + 10)
    cdef int64_t first
    cdef bytes data
    cdef uint32_t i
    stream = target.stream
    if hc_u32(head + 24) != deltas_count or not hc_u64(head + 8) or hc_u64(head + 8) != <uint64_t>stream.fast_position:
        return False
    if target.has_room is not None or latest_ms > <uint64_t>(conn.now_ms + target.skew_ms) or not is_complete_batch(batch, end):
        return False
    for i in range(deltas_count):
        if not has_base(target, &deltas[i], conn.now_ms + target.skew_ms):
            return False
    keys = [bytes_of(&deltas[i].key) for i in range(deltas_count)]
    for i in range(deltas_count):
        if not apply_delta(target.store, target.table, &deltas[i], target.replay):
            # Some of its commands may have run, so Python must not try again.
            stream.abandon_unit()
            return False
        if target.table.dirty and target.table.dirty.get(keys[i]):
            # An earlier deadline change is still waiting to be replicated. Replicate the whole record instead.
            target.table.dirty[keys[i]] = 0
    first = apply_batch(target.store, batch, end, conn.now_ms + target.skew_ms, None, True)
    data = PyBytes_FromStringAndSize(<const char*>batch, end - batch)
    if first >= 0 and not conn.handler_for(REPLICATE_DATA).finish_unit(conn.peer, data, first, conn.now_ms):
        return False
    stream.begun = (<RecentReplies?>stream.replies).receive_at(head + UNIT_HEAD_BYTES, head_size - UNIT_HEAD_BYTES)
    stream.applied_batch(hc_u64(head), hc_u64(head + 16), target.store.name, data, keys)
    return True


cdef int queue_ack(PeerConnection conn, uint32_t number) except -1:
    """Queue the ack for a request whose records were applied (`hypercache.replication.stream.batched_acks`)."""
    if not conn.unacked.size:
        conn.unacked_since = conn.now
    hc_put32(<uint8_t*>reserve(&conn.unacked, 4), number)
    conn.unacked.size += 4
    if conn.now >= conn.unacked_since + ACK_DELAY_SECONDS or conn.unacked.size >= 4 * UNACKED_MAX_COUNT:
        conn.add_acks()
    elif not conn.is_watched:
        conn.handler_for(REPLICATE_DATA).watch(conn)
    return 0


cdef bint handle_batched_ack(PeerConnection conn, Frame* frame) except -1:
    """Handle a batched ack: complete each listed request with success."""
    cdef size_t i
    cdef uint32_t number
    if frame.flags or frame.size % 4:
        return False
    for i in range(0, frame.size, 4):
        number = hc_u32(frame.body + i)
        sink = conn.sink_of(number, REPLICATE_RESPONSE, conn.now)
        if sink is None:
            conn.exchanges.now = conn.now
            conn.exchanges.answer(number, conn.success)
        elif type(sink) is not ReplicaSender or not (<ReplicaSender>sink).acknowledge(number):
            conn.deliver(sink, number, conn.success)
    return True
