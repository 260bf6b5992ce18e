# Fast path for the writes of quorum stores: their records stay encoded between the primary's table (`quorum_sender.pxi`) and a
# replica's. `hypercache.replication.quorum.records` and `hypercache.net.peers.dispatcher` are the Python equivalent.

from hypercache.limits import CLOCK_SKEW_MAX_SECONDS

cdef int64_t QUORUM_SKEW_MAX_MS = int(CLOCK_SKEW_MAX_SECONDS * 1000)

cdef enum:
    # QuorumWritten: the status and the number of refused records, which are all zero after a plain success.
    QUORUM_WRITTEN_BYTES = 5
    # QuorumWrite: the ring version, which follows the length of the store's name.
    VIEW_BYTES = 8


def pack_changes(store, list keys not None, Py_ssize_t max_bytes, size_t longest, deletion_of):
    """Encode the state of keys as a SlotRecords. Return None if a value has ``longest`` bytes, or all have ``max_bytes``."""
    cdef RecordBatch batch
    try:
        begin_batch(&batch, "", max_bytes)
        return batch_bytes(&batch) if encode_changes(&batch, store, keys, longest, deletion_of) else None
    finally:
        free_batch(&batch)


cdef bint encode_changes(RecordBatch* batch, store, list keys, size_t longest, deletion_of) except -1:
    """Append the state of keys. Return False if a value has ``longest`` bytes, or the batch gets full."""
    cdef Table table = store.table
    cdef bytes key
    for key in keys:
        if not encode_key(batch, store, table, key, None, longest, deletion_of) or is_batch_full(batch):
            return False
    return True


cpdef int64_t latest_time_in(bytes data, size_t longest) except -2:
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


cdef inline object quorum_handler_of(PeerConnection conn):
    """Return the handler of QuorumWrite if the core may bypass it, otherwise None."""
    if conn.quorum_handler is None:
        handler = conn.handler_for(QUORUM_WRITE)
        conn.quorum_handler = handler if isinstance(handler, QuorumFastPath) else None
    return conn.quorum_handler


cdef bint apply_quorum_write(PeerConnection conn, Frame* frame) except -1:
    """Apply records that are small and newer than the local ones. Python may repeat those that were applied before a False."""
    cdef const uint8_t* ptr = frame.body
    cdef int64_t latest_ms
    if frame.size < <size_t>VIEW_BYTES + BATCH_HEAD_BYTES or frame.size < <size_t>VIEW_BYTES + BATCH_HEAD_BYTES + ptr[0]:
        return False
    name = PyBytes_FromStringAndSize(<const char*>ptr + VIEW_BYTES + BATCH_HEAD_BYTES, ptr[0]).decode("utf-8", "replace")
    store = conn.quorum_handler.store_for(name, hc_u64(ptr + 1), frame.size, conn.now_ms)
    if store is None:
        return False
    # Without the view, the message is a SlotRecords.
    cdef bytes records = PyBytes_FromStringAndSize(<const char*>ptr + VIEW_BYTES, frame.size - VIEW_BYTES)
    PyBytes_AS_STRING(records)[0] = ptr[0]
    latest_ms = conn.now_ms + QUORUM_SKEW_MAX_MS
    if not 0 <= latest_time_in(records, BATCHED_VALUE_MAX_BYTES) < latest_ms:
        return False
    ptr = <const uint8_t*>PyBytes_AS_STRING(records)
    is_applied = apply_batch(store, ptr, ptr + PyBytes_GET_SIZE(records), latest_ms, None, True) < 0
    conn.note_change(store.table)
    return is_applied


cdef bint handle_quorum_write(PeerConnection conn, Frame* frame) except -1:
    """Apply a QuorumWrite, or pass it to its handler without decoding the records."""
    handler = quorum_handler_of(conn)
    if handler is None or frame.flags != IS_NUMBERED:
        return False
    try:
        if apply_quorum_write(conn, frame):
            answer = handler.success
        else:
            answer = handler.write_packed(conn.peer, PyBytes_FromStringAndSize(<const char*>frame.body, frame.size), conn.now_ms)
            conn.link.changed()
    except Exception:
        # A handler's bug must not break the link: the peer gets an internal error.
        answer = conn.responder.internal_error(QUORUM_WRITE)
        conn.link.changed()
    if answer is None:
        return False
    conn.check_scheduled()
    if answer is not handler.success or not conn.put(answer, IS_NUMBERED | IS_REPLY, frame.exchange):
        conn.fast_path_only = False
        conn.send(False)
        conn.link.answer(answer, QUORUM_WRITE, frame.exchange)
    return True


cdef bint handle_quorum_written(PeerConnection conn, Frame* frame) except -1:
    """Pass a plain success to the sink of its request."""
    handler = quorum_handler_of(conn)
    if frame.flags != IS_NUMBERED | IS_REPLY or frame.size != QUORUM_WRITTEN_BYTES or frame.body[0] or hc_u32(frame.body + 1):
        return False
    sink = None if handler is None else conn.sink_of(frame.exchange, QUORUM_WRITTEN, conn.now)
    if sink is None:
        return False
    conn.deliver(sink, frame.exchange, handler.success)
    if type(sink) is not GroupRequest:
        conn.link.changed()
    conn.check_scheduled()
    return True
