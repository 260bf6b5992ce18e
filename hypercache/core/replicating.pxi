# Records that a member tells of, and the answers to that, taken off a link; `hypercache.replicas.replicate_handler` and
# `hypercache.replication.apply` have the same in Python, and do what is rare.

cdef enum:
    REPLICATE_DATA = 0x20
    REPLICATE_RESPONSE = 0x21
    RECORDS_TAKEN = 0x25
    SET_OPERATION = 1
    RECORDS_OPERATION = 6
    # Operation, lengths of the store's name, of key and value, time to live.
    REPLICATE_HEAD_BYTES = 18


cdef bint take_replicate_data(PeerLine line, Frame* frame) except -1:
    """Put records into their store. Where some are for Python, so is the message: it finds the others taken."""
    cdef const uint8_t* at = frame.body
    cdef const uint8_t* told
    if frame.flags != IS_NUMBERED or frame.size < REPLICATE_HEAD_BYTES or at[0] != RECORDS_OPERATION or hc_u32(at + 2):
        return False
    told = at + REPLICATE_HEAD_BYTES + at[1]
    # One that tells of nothing asks for answers.
    if hc_u32(at + 6) <= RUN_HEAD_BYTES or frame.size != <size_t>(told - at) + hc_u32(at + 6):
        return False
    handler = line.link.handler_for(REPLICATE_DATA)
    if not hasattr(handler, "store_for"):
        return False
    name = PyBytes_FromStringAndSize(<const char*>at + REPLICATE_HEAD_BYTES, at[1])
    found = handler.store_for(line.link.peer, name, hc_u32(at + 6), line.now_ms)
    if found is None:
        return False
    store, latest_ms, has_room = found
    if take_run(store, told, at + frame.size, latest_ms, has_room) >= 0:
        return False
    handler.took(line.link.peer, frame.exchange)
    line.note_change(store.table)
    return True


cdef bint take_base_set(PeerLine line, Frame* frame) except -1:
    """Take a SET of a base peer that is no member: it is a write of this node."""
    cdef const uint8_t* at = frame.body
    cdef Argument name, key, value
    cdef uint64_t life
    if frame.size < REPLICATE_HEAD_BYTES or at[0] != SET_OPERATION:
        return False
    name = Argument(<const char*>at + REPLICATE_HEAD_BYTES, at[1])
    if frame.size != REPLICATE_HEAD_BYTES + name.size + <size_t>hc_u32(at + 2) + hc_u32(at + 6) or hc_u32(at + 6) > LONG_VALUE_BYTES:
        return False
    key = Argument(name.at + name.size, hc_u32(at + 2))
    value = Argument(key.at + key.size, hc_u32(at + 6))
    if line.table is None:
        handler = line.link.handler_for(REPLICATE_DATA)
        line.store = text_of(&name)
        store = handler.store_of_stranger(line.link.peer, line.store, line.now_ms) if hasattr(handler, "store_of_stranger") else None
        if store is None or type(store.table) is not Table or not (<Table>store.table).direct:
            return False
        line.table = store.table
    elif name.size != <size_t>len(line.store) or memcmp(name.at, PyBytes_AS_STRING(line.store), name.size):
        return False
    life = hc_u64(at + 10)
    line.table.set(
        &key,
        &value,
        line.now_ms + <int64_t>((life - 1) // NS_PER_MS) + 1 if life else 0,
        slot_of(key.at, key.size),
        hash_of(key.at, key.size),
        0,
    )
    add(&line.out, PyBytes_AS_STRING(line.success_frame), PyBytes_GET_SIZE(line.success_frame))
    line.answers[REPLICATE_RESPONSE] += 1
    return True


cdef bint take_records_taken(PeerLine line, Frame* frame) except -1:
    """Give all who have told of these records the answer that they were taken."""
    cdef size_t at
    if frame.flags or frame.size % 4:
        return False
    for at in range(0, frame.size, 4):
        line.link.exchanges.answer(hc_u32(frame.body + at), line.success)
    return True
