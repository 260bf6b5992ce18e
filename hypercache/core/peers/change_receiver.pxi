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


cdef ApplyTarget target_for(PeerConnection conn, const uint8_t* head):
    """Return the target for a message's records, or None to fall back to Python."""
    cdef ApplyTarget target = conn.target
    if target is not None and target.is_valid_for(head + REPLICATE_HEAD_BYTES, head[1], conn.now_ms):
        return target
    conn.target = None
    handler, name = conn.handler_for(REPLICATE_DATA), PyBytes_FromStringAndSize(<const char*>head + REPLICATE_HEAD_BYTES, head[1])
    found = handler.store_for(conn.peer, name, hc_u32(head + 6), conn.now_ms) if isinstance(handler, ReplicationFastPath) else None
    if found is None or type(found[0].table) is not Table:
        return None
    target = conn.target = ApplyTarget()
    target.store, latest_ms, target.has_room = found
    target.name, target.keyspace, target.table, target.skew_ms = name, handler.keyspace, target.store.table, latest_ms - conn.now_ms
    return target


cdef bint handle_replicate_data(PeerConnection conn, Frame* frame) except -1:
    """Apply a message's records. If any needs Python, the whole message falls back; Python skips those already applied."""
    cdef const uint8_t* ptr = frame.body
    cdef const uint8_t* told
    cdef ApplyTarget target
    if frame.flags != IS_NUMBERED or frame.size < REPLICATE_HEAD_BYTES or ptr[0] != RECORDS_OPERATION or hc_u32(ptr + 2):
        return False
    told = ptr + REPLICATE_HEAD_BYTES + ptr[1]
    # A message without records requests acks.
    if hc_u32(ptr + 6) <= BATCH_HEAD_BYTES or frame.size != <size_t>(told - ptr) + hc_u32(ptr + 6):
        return False
    target = target_for(conn, ptr)
    if target is None or apply_batch(target.store, told, ptr + frame.size, conn.now_ms + target.skew_ms, target.has_room) >= 0:
        return False
    queue_ack(conn, frame.exchange)
    conn.note_change(target.table)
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


cdef bint handle_base_set(PeerConnection conn, Frame* frame) except -1:
    """Apply a SET from a base peer that is not a member, as a local write."""
    cdef const uint8_t* ptr = frame.body
    cdef Argument name, key, value
    cdef uint64_t life
    if frame.size < REPLICATE_HEAD_BYTES or ptr[0] != SET_OPERATION:
        return False
    name = Argument(<const char*>ptr + REPLICATE_HEAD_BYTES, ptr[1])
    if frame.size != REPLICATE_HEAD_BYTES + name.size + <size_t>hc_u32(ptr + 2) + hc_u32(ptr + 6) or hc_u32(ptr + 6) > INLINE_MAX_BYTES:
        return False
    key = Argument(name.ptr + name.size, hc_u32(ptr + 2))
    value = Argument(key.ptr + key.size, hc_u32(ptr + 6))
    if conn.table is None:
        handler = conn.handler_for(REPLICATE_DATA)
        conn.store = bytes_of(&name)
        store = handler.store_of_stranger(conn.peer, conn.store, conn.now_ms) if isinstance(handler, ReplicationFastPath) else None
        if store is None or type(store.table) is not Table or not (<Table>store.table).direct:
            return False
        conn.table = store.table
    elif not is_named(conn.store, <const uint8_t*>name.ptr, name.size):
        return False
    life = hc_u64(ptr + 10)
    conn.table.set(
        &key,
        &value,
        conn.now_ms + <int64_t>((life - 1) // NS_PER_MS) + 1 if life else 0,
        slot_of(key.ptr, key.size),
        hash_of(key.ptr, key.size),
        0,
    )
    conn.out.size = conn.complete_size
    add(&conn.out, PyBytes_AS_STRING(conn.success_frame), PyBytes_GET_SIZE(conn.success_frame))
    conn.complete_size = conn.out.size
    return True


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
