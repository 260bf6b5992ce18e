# Fast path for the writes of quorum stores: their records stay encoded between the primary's table and a replica's.
# `hypercache.replication.quorum.records` and `hypercache.net.peers.dispatcher` are the Python equivalent.

cdef enum:
    # QuorumWritten: the status and the number of refused records, which are all zero after a plain success.
    QUORUM_WRITTEN_BYTES = 5


def pack_changes(store, list keys not None, Py_ssize_t max_bytes, size_t longest, deletion_of):
    """Encode the state of keys as a SlotRecords. Return None if a value has ``longest`` bytes, or all have ``max_bytes``."""
    cdef RecordBatch batch
    cdef Table table = store.table
    cdef bytes key
    try:
        begin_batch(&batch, "", max_bytes)
        for key in keys:
            if not encode_key(&batch, store, table, key, None, longest, deletion_of) or is_batch_full(&batch):
                return None
        return batch_bytes(&batch)
    finally:
        free_batch(&batch)


def latest_time_in(bytes data not None, size_t longest):
    """Return the latest stamp time of a SlotRecords, in Unix milliseconds; -1 if it is damaged or a value has ``longest`` bytes."""
    cdef const uint8_t* ptr = <const uint8_t*>PyBytes_AS_STRING(data)
    cdef uint64_t latest = 0
    cdef uint32_t count
    if not is_complete_batch(ptr, ptr + PyBytes_GET_SIZE(data)):
        return -1
    count = hc_u32(ptr + 1)
    ptr += BATCH_HEAD_BYTES + ptr[0]
    for _ in range(count):
        if hc_u32(ptr + 4) >= longest:
            return -1
        latest = max(latest, hc_u64(ptr + 9) & ~TYPED_CLOCK)
        ptr += ENTRY_HEAD_BYTES + <size_t>hc_u32(ptr) + hc_u32(ptr + 4)
    return latest >> 16


cdef bint handle_quorum_write(PeerConnection conn, Frame* frame) except -1:
    """Pass a QuorumWrite to its handler without decoding the records."""
    handler = conn.handler_for(QUORUM_WRITE)
    if not isinstance(handler, QuorumFastPath) or frame.flags != IS_NUMBERED:
        return False
    try:
        answer = handler.write_packed(conn.peer, PyBytes_FromStringAndSize(<const char*>frame.body, frame.size), conn.now_ms)
    except Exception:
        # A handler's bug must not break the link: the peer gets an internal error.
        answer = conn.responder.internal_error(QUORUM_WRITE)
    if answer is None:
        return False
    conn.link.changed()
    conn.check_scheduled()
    if answer is not handler.success or not conn.put(answer, IS_NUMBERED | IS_REPLY, frame.exchange):
        conn.fast_path_only = False
        conn.send(False)
        conn.link.answer(answer, QUORUM_WRITE, frame.exchange)
    return True


cdef bint handle_quorum_written(PeerConnection conn, Frame* frame) except -1:
    """Pass a plain success to the sink of its request."""
    handler = conn.handler_for(QUORUM_WRITE)
    if frame.flags != IS_NUMBERED | IS_REPLY or frame.size != QUORUM_WRITTEN_BYTES or frame.body[0] or hc_u32(frame.body + 1):
        return False
    sink = conn.sink_of(frame.exchange, QUORUM_WRITTEN, conn.now) if isinstance(handler, QuorumFastPath) else None
    if sink is None:
        return False
    conn.deliver(sink, frame.exchange, handler.success)
    # The released clients may have run their next commands.
    conn.link.changed()
    conn.check_scheduled()
    return True
