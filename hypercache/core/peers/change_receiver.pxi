# Receives replicated records and their acks. `hypercache.replication.stream.handler` and `hypercache.changes.apply` are the Python
# equivalent and handle the rare cases.

from hypercache.limits import ANSWERS_DELAY_SECONDS, JOINT_ANSWERS_COUNT

cdef enum:
    SET_OPERATION = 1
    RECORDS_OPERATION = 6
    # Operation, lengths of store name, key and value, and TTL.
    REPLICATE_HEAD_BYTES = 18

cdef double ACK_DELAY_SECONDS = ANSWERS_DELAY_SECONDS
cdef size_t UNACKED_MAX_COUNT = JOINT_ANSWERS_COUNT


@cython.final
cdef class ApplyTarget:
    """The store that receives a link's records, and its acceptance limits (`hypercache.changes.apply.Applier.open_batch`)."""

    cdef bytes name
    cdef object keyspace, store, has_room
    cdef Table table
    cdef int64_t skew_ms

    cdef bint is_valid_for(self, const uint8_t* name, size_t size, int64_t now_ms) except -1:
        """Return whether this target is valid for another message: the store is the same and has no memory limit."""
        cdef Table table = self.table
        if not is_named(self.name, name, size) or not table.direct or table.limit or table.memory is None or table.memory.bound:
            return False
        if self.has_room is not None or self.keyspace.aside or self.keyspace.stores.get(self.store.name) is not self.store:
            return False
        if table.now != now_ms:
            self.keyspace.advance(now_ms)
        return True


cdef ApplyTarget target_for(PeerConnection line, const uint8_t* head):
    """Return the target for a message's records, or None to fall back to Python."""
    cdef ApplyTarget target = line.target
    if target is not None and target.is_valid_for(head + REPLICATE_HEAD_BYTES, head[1], line.now_ms):
        return target
    line.target = None
    handler, name = line.handler_for(REPLICATE_DATA), PyBytes_FromStringAndSize(<const char*>head + REPLICATE_HEAD_BYTES, head[1])
    found = handler.store_for(line.peer, name, hc_u32(head + 6), line.now_ms) if isinstance(handler, ReplicationFastPath) else None
    if found is None or type(found[0].table) is not Table:
        return None
    target = line.target = ApplyTarget()
    target.store, latest_ms, target.has_room = found
    target.name, target.keyspace, target.table, target.skew_ms = name, handler.keyspace, target.store.table, latest_ms - line.now_ms
    return target


cdef bint handle_replicate_data(PeerConnection line, Frame* frame) except -1:
    """Apply a message's records. If any needs Python, the whole message falls back; Python skips those already applied."""
    cdef const uint8_t* at = frame.body
    cdef const uint8_t* told
    cdef ApplyTarget target
    if frame.flags != IS_NUMBERED or frame.size < REPLICATE_HEAD_BYTES or at[0] != RECORDS_OPERATION or hc_u32(at + 2):
        return False
    told = at + REPLICATE_HEAD_BYTES + at[1]
    # A message without records requests acks.
    if hc_u32(at + 6) <= BATCH_HEAD_BYTES or frame.size != <size_t>(told - at) + hc_u32(at + 6):
        return False
    target = target_for(line, at)
    if target is None or apply_batch(target.store, told, at + frame.size, line.now_ms + target.skew_ms, target.has_room) >= 0:
        return False
    queue_ack(line, frame.exchange)
    line.note_change(target.table)
    return True


cdef int queue_ack(PeerConnection line, uint32_t number) except -1:
    """Queue the ack for a request whose records were applied (`hypercache.replication.stream.batched_acks`)."""
    if not line.unacked.size:
        line.unacked_since = line.now
    hc_put32(<uint8_t*>reserve(&line.unacked, 4), number)
    line.unacked.size += 4
    if line.now >= line.unacked_since + ACK_DELAY_SECONDS or line.unacked.size >= 4 * UNACKED_MAX_COUNT:
        line.add_acks()
    elif not line.is_watched:
        line.handler_for(REPLICATE_DATA).watch(line)
    return 0


cdef bint handle_base_set(PeerConnection line, Frame* frame) except -1:
    """Apply a SET from a base peer that is not a member, as a local write."""
    cdef const uint8_t* at = frame.body
    cdef Argument name, key, value
    cdef uint64_t life
    if frame.size < REPLICATE_HEAD_BYTES or at[0] != SET_OPERATION:
        return False
    name = Argument(<const char*>at + REPLICATE_HEAD_BYTES, at[1])
    if frame.size != REPLICATE_HEAD_BYTES + name.size + <size_t>hc_u32(at + 2) + hc_u32(at + 6) or hc_u32(at + 6) > INLINE_MAX_BYTES:
        return False
    key = Argument(name.ptr + name.size, hc_u32(at + 2))
    value = Argument(key.ptr + key.size, hc_u32(at + 6))
    if line.table is None:
        handler = line.handler_for(REPLICATE_DATA)
        line.store = bytes_of(&name)
        store = handler.store_of_stranger(line.peer, line.store, line.now_ms) if isinstance(handler, ReplicationFastPath) else None
        if store is None or type(store.table) is not Table or not (<Table>store.table).direct:
            return False
        line.table = store.table
    elif not is_named(line.store, <const uint8_t*>name.ptr, name.size):
        return False
    life = hc_u64(at + 10)
    line.table.set(
        &key,
        &value,
        line.now_ms + <int64_t>((life - 1) // NS_PER_MS) + 1 if life else 0,
        slot_of(key.ptr, key.size),
        hash_of(key.ptr, key.size),
        0,
    )
    line.out.size = line.complete_size
    add(&line.out, PyBytes_AS_STRING(line.success_frame), PyBytes_GET_SIZE(line.success_frame))
    line.complete_size = line.out.size
    return True


cdef bint handle_batched_ack(PeerConnection line, Frame* frame) except -1:
    """Handle a batched ack: complete each listed request with success."""
    cdef size_t at
    cdef uint32_t number
    if frame.flags or frame.size % 4:
        return False
    for at in range(0, frame.size, 4):
        number = hc_u32(frame.body + at)
        sink = line.sink_of(number, REPLICATE_RESPONSE, line.now)
        if sink is None:
            line.exchanges.now = line.now
            line.exchanges.answer(number, line.success)
        elif type(sink) is not ReplicaSender or not (<ReplicaSender>sink).acknowledge(number):
            line.deliver(sink, number, line.success)
    return True
