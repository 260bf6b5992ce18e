# Deltas as the parts of a unit: their frames, and the fast path of the replica. `hypercache.changes.message_builder` and
# `hypercache.changes.unit_applier` are the reference implementation.
#
#   extension | flags 1 | number 4 | stamp 16 | 18, 5, 16 (the tagged field `follows`) | base stamp 16 |
#   message   | APPLY + PART 1 | store size 1 | key size 4 | commands size 4 | ttl 8 | store | key | commands |
#
# A deadline change has the same frame, with the operation EXPIRE and no commands.

cdef enum:
    DELTA_FLAGS = IS_NUMBERED | IS_STAMPED | HAS_TAGGED_FIELDS
    EXPIRE_OPERATION = 3
    APPLY_OPERATION = 4
    # The flag of the operation. A delta in the store log lacks it.
    UNIT_PART = 0x80
    STAMP_BYTES = 16
    FOLLOWS_HEAD_BYTES = 3
    # Python sends and applies a unit with more deltas.
    UNIT_DELTAS_MAX_COUNT = 1024

cdef const char* FOLLOWS_HEAD = b"\x12\x05\x10"


@cython.final
cdef class OutgoingDelta:
    """The commands that bring a replica's version of a large value up to date."""

    cdef bytes key
    cdef object stamp
    # The frame's payload after the request number.
    cdef bytes payload


cdef OutgoingDelta outgoing_delta(bytes key, IncomingDelta fields):
    cdef OutgoingDelta delta = OutgoingDelta()
    delta.key, delta.stamp = key, boxed_stamp(fields.stamp)
    delta.payload = PyBytes_FromStringAndSize(NULL, delta_size(&fields))
    write_delta(&fields, UNIT_PART, <uint8_t*>PyBytes_AS_STRING(delta.payload))
    return delta


cdef OutgoingDelta delta_since(store, Argument name, Table table, bytes key, Record* record, base):
    """Return the delta from the stamp ``base`` to a record. Return None if it is not logged, or the full value is better."""
    cdef Chain chain = operation_log_of(store).chain_to(key, record_stamp(table, record))
    cdef Py_ssize_t index = -1 if chain is None else chain.index_of(unboxed_stamp(base))
    if index < 0 or chain.commands_of(index, chain.count).size >= content_size(record) // 2:
        return None
    return outgoing_delta(key, chain_delta(chain, index, chain.count, name, deadline_of(record)))


cdef IncomingDelta deadline_change(Argument store, Table table, Record* record, follows) except *:
    """Return the delta for a record of which only the deadline has changed since the stamp ``follows``."""
    cdef Argument key = Argument(key_ptr(record), key_size(record)), no_commands = Argument(key.ptr, 0)
    return IncomingDelta(store, key, no_commands, record_stamp(table, record), unboxed_stamp(follows), deadline_of(record), True)


cdef inline size_t content_size(Record* record) noexcept:
    """Return the size of an inline value, or the memory use of an object."""
    return <size_t>object_ref_of(record).weight if record.value_size == OBJECT else value_size(record)


cdef inline IncomingDelta chain_delta(Chain chain, size_t index, size_t end, Argument store, int64_t deadline) noexcept:
    """Return the delta for a range of a chain's steps."""
    cdef Argument key = Argument(PyBytes_AS_STRING(chain.key), PyBytes_GET_SIZE(chain.key))
    cdef Argument commands = chain.commands_of(index, end)
    return IncomingDelta(store, key, commands, chain.stamp_after(end - 1), chain.step(index).base, deadline, False)


cdef inline size_t delta_size(IncomingDelta* delta) noexcept:
    """Return the size of a delta's payload after the request number."""
    return 2 * STAMP_BYTES + FOLLOWS_HEAD_BYTES + REPLICATE_HEAD_BYTES + delta.store.size + delta.key.size + delta.commands.size


cdef void write_delta(IncomingDelta* delta, uint8_t flag, uint8_t* ptr) noexcept:
    """Write the `delta_size` bytes of a delta."""
    hc_put64(ptr, delta.stamp.clock)
    hc_put64(ptr + 8, delta.stamp.origin)
    memcpy(ptr + STAMP_BYTES, FOLLOWS_HEAD, FOLLOWS_HEAD_BYTES)
    ptr += STAMP_BYTES + FOLLOWS_HEAD_BYTES
    hc_put64(ptr, delta.base.clock)
    hc_put64(ptr + 8, delta.base.origin)
    ptr += STAMP_BYTES
    ptr[0], ptr[1] = flag | (EXPIRE_OPERATION if delta.is_deadline_change else APPLY_OPERATION), <uint8_t>delta.store.size
    hc_put32(ptr + 2, <uint32_t>delta.key.size)
    hc_put32(ptr + 6, <uint32_t>delta.commands.size)
    hc_put64(ptr + 10, ttl_ns(delta.deadline, delta.stamp.clock))
    ptr += REPLICATE_HEAD_BYTES
    memcpy(ptr, delta.store.ptr, delta.store.size)
    memcpy(ptr + delta.store.size, delta.key.ptr, delta.key.size)
    memcpy(ptr + delta.store.size + delta.key.size, delta.commands.ptr, delta.commands.size)


cdef bint parse_delta(const uint8_t* ptr, size_t size, Stamp stamp, uint8_t flag, IncomingDelta* delta) noexcept:
    """Parse a payload after its stamp. Return False unless it is a delta whose operation has this flag."""
    cdef size_t head = FOLLOWS_HEAD_BYTES + STAMP_BYTES + REPLICATE_HEAD_BYTES
    if size < head or memcmp(ptr, FOLLOWS_HEAD, FOLLOWS_HEAD_BYTES):
        return False
    delta.stamp, delta.base = stamp, Stamp(hc_u64(ptr + FOLLOWS_HEAD_BYTES), hc_u64(ptr + FOLLOWS_HEAD_BYTES + 8))
    ptr += FOLLOWS_HEAD_BYTES + STAMP_BYTES
    delta.is_deadline_change = ptr[0] == flag | EXPIRE_OPERATION and not hc_u32(ptr + 6)
    if not (delta.is_deadline_change or ptr[0] == flag | APPLY_OPERATION):
        return False
    if size != head + ptr[1] + <size_t>hc_u32(ptr + 2) + hc_u32(ptr + 6):
        return False
    delta.store = Argument(<const char*>ptr + REPLICATE_HEAD_BYTES, ptr[1])
    delta.key = Argument(delta.store.ptr + delta.store.size, hc_u32(ptr + 2))
    delta.commands = Argument(delta.key.ptr + delta.key.size, hc_u32(ptr + 6))
    delta.deadline = deadline_from(hc_u64(ptr + 10), stamp.clock) if hc_u64(ptr + 10) else 0
    return True


cdef inline bint read_delta(Frame* frame, IncomingDelta* delta) noexcept:
    """Parse a frame. Return False unless it is a delta that is part of a unit."""
    cdef Stamp stamp = Stamp(frame.hlc, frame.origin)
    return frame.flags == DELTA_FLAGS and parse_delta(frame.body, frame.size, stamp, UNIT_PART, delta)


cdef bint handle_unit_with_deltas(PeerConnection conn, Frame* first) except -1:
    """Apply a unit that starts with this frame, if it has arrived completely and all its parts are deltas of the commit's store.

    On success, the frame's length is that of the whole unit.
    """
    cdef IncomingDelta[UNIT_DELTAS_MAX_COUNT] deltas
    cdef Frame frame = first[0]
    cdef const uint8_t* batch
    cdef ApplyTarget target
    cdef uint32_t count = 0, i
    cdef size_t length = 0
    while count < UNIT_DELTAS_MAX_COUNT and read_delta(&frame, &deltas[count]):
        count += 1
        length += frame.length
        if conn.read(<const char*>frame.body + frame.size, frame.following, &frame) != PARSE_COMPLETE:
            return False
        if frame.type != REPLICATE_DATA or frame.exchange != first.exchange + count:
            return False
    batch = batch_in(&frame)
    if not count or batch == NULL or frame.body[0] != UNIT_OPERATION:
        return False
    target = target_for(conn, frame.body, length)
    if target is None or target.stream is None:
        return False
    target.replay = conn.handler_for(REPLICATE_DATA).replay_function()
    if target.replay is None:
        return False
    if not apply_unit(conn, target, frame.body, batch, frame.body + frame.size, deltas, count):
        return False
    for i in range(count + 1):
        queue_ack(conn, first.exchange + i)
    conn.note_change(target.table)
    conn.handled_count += count
    first.length = length + frame.length
    return True


cdef bint has_base(ApplyTarget target, IncomingDelta* delta, int64_t latest_ms) except -1:
    """Return whether a delta is acceptable, and builds on the local record."""
    if not is_named(target.name, <const uint8_t*>delta.store.ptr, delta.store.size):
        return False
    return builds_on_record(target.table, delta) and <int64_t>(delta.stamp.clock >> 16) <= latest_ms


cdef bint builds_on_record(Table table, IncomingDelta* delta) noexcept:
    """Return whether the key's record is the base of a delta, and older."""
    cdef Argument* key = &delta.key
    cdef Record* record = table.find_in(slot_of(key.ptr, key.size), hash_of(key.ptr, key.size), key.ptr, key.size)
    return record != NULL and is_same_stamp(record_stamp(table, record), delta.base) and is_later_stamp(delta.stamp, delta.base)
