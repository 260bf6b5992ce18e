# Deltas as the parts of a unit: their frames, and the fast path of the replica. `hypercache.changes.message_builder` and
# `hypercache.changes.unit_applier` are the reference implementation.
#
#   extension | flags 1 | number 4 | stamp 16 | 18, 5, 16 (the tagged field `follows`) | base stamp 16 |
#   message   | APPLY + PART 1 | store size 1 | key size 4 | commands size 4 | ttl 8 | store | key | commands |

cdef enum:
    DELTA_FLAGS = IS_NUMBERED | IS_STAMPED | HAS_TAGGED_FIELDS
    DELTA_OPERATION = 0x84
    STAMP_BYTES = 16
    FOLLOWS_HEAD_BYTES = 3
    # Python sends and applies a unit with more deltas.
    UNIT_DELTAS_MAX_COUNT = 64

cdef const char* FOLLOWS_HEAD = b"\x12\x05\x10"


@cython.final
cdef class OutgoingDelta:
    """The commands that bring a replica's version of a large value up to date."""

    cdef bytes key
    cdef object stamp
    # The frame's payload after the request number.
    cdef bytes payload


cdef OutgoingDelta delta_since(store, Table table, bytes key, Record* record, base):
    """Return the delta from the stamp ``base`` to a record. Return None if it is not logged, or the full value is better."""
    cdef OutgoingDelta delta = OutgoingDelta()
    cdef OutputBuffer out = OutputBuffer(NULL, 0, 0)
    cdef bytes name = store.name.encode(), argument
    cdef size_t size = <size_t>object_ref_of(record).weight if record.value_size == OBJECT else value_size(record), head
    cdef uint8_t* ptr
    delta.key, delta.stamp = key, stamp_from(record.clock, origin_of(record, table.own))
    commands = store.operation_log.since(key, base, delta.stamp)
    if commands is None:
        return None
    try:
        head = 2 * STAMP_BYTES + FOLLOWS_HEAD_BYTES + REPLICATE_HEAD_BYTES
        reserve(&out, head)
        out.size = head
        add(&out, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
        add(&out, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        head = out.size
        for command in commands:
            add_number(&out, c"*", len(command))
            for argument in command:
                add_bulk(&out, PyBytes_AS_STRING(argument), PyBytes_GET_SIZE(argument))
        if out.size - head >= size // 2:
            return None
        ptr = <uint8_t*>out.ptr
        hc_put64(ptr, record.clock)
        hc_put64(ptr + 8, origin_of(record, table.own))
        memcpy(ptr + STAMP_BYTES, FOLLOWS_HEAD, FOLLOWS_HEAD_BYTES)
        ptr += STAMP_BYTES + FOLLOWS_HEAD_BYTES
        hc_put64(ptr, base >> 64)
        hc_put64(ptr + 8, base & 0xFFFFFFFFFFFFFFFF)
        ptr += STAMP_BYTES
        ptr[0], ptr[1] = DELTA_OPERATION, <uint8_t>PyBytes_GET_SIZE(name)
        hc_put32(ptr + 2, <uint32_t>PyBytes_GET_SIZE(key))
        hc_put32(ptr + 6, <uint32_t>(out.size - head))
        hc_put64(ptr + 10, ttl_ns(deadline_of(record), record.clock))
        delta.payload = PyBytes_FromStringAndSize(out.ptr, out.size)
    finally:
        free(out.ptr)
    return delta


cdef struct IncomingDelta:
    Argument store, key, commands
    uint64_t clock, origin, base_clock, base_origin
    int64_t deadline


cdef bint read_delta(Frame* frame, IncomingDelta* delta) noexcept:
    """Parse a frame. Return False unless it is a delta that is part of a unit."""
    cdef const uint8_t* ptr = frame.body
    cdef size_t head = FOLLOWS_HEAD_BYTES + STAMP_BYTES + REPLICATE_HEAD_BYTES
    if frame.flags != DELTA_FLAGS or frame.size < head or memcmp(ptr, FOLLOWS_HEAD, FOLLOWS_HEAD_BYTES):
        return False
    delta.clock, delta.origin = frame.hlc, frame.origin
    delta.base_clock, delta.base_origin = hc_u64(ptr + FOLLOWS_HEAD_BYTES), hc_u64(ptr + FOLLOWS_HEAD_BYTES + 8)
    ptr += FOLLOWS_HEAD_BYTES + STAMP_BYTES
    if ptr[0] != DELTA_OPERATION or frame.size != head + ptr[1] + <size_t>hc_u32(ptr + 2) + hc_u32(ptr + 6):
        return False
    delta.store = Argument(<const char*>ptr + REPLICATE_HEAD_BYTES, ptr[1])
    delta.key = Argument(delta.store.ptr + delta.store.size, hc_u32(ptr + 2))
    delta.commands = Argument(delta.key.ptr + delta.key.size, hc_u32(ptr + 6))
    delta.deadline = deadline_from(hc_u64(ptr + 10), delta.clock) if hc_u64(ptr + 10) else 0
    return True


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
    if not apply_unit(conn, target, hc_u64(frame.body + 10), batch, frame.body + frame.size, deltas, count):
        return False
    for i in range(count + 1):
        queue_ack(conn, first.exchange + i)
    conn.note_change(target.table)
    conn.handled_count += count
    first.length = length + frame.length
    return True


cdef bint has_base(ApplyTarget target, IncomingDelta* delta, int64_t latest_ms) except -1:
    """Return whether a delta is acceptable, and builds on the local record."""
    cdef Record* record = target.table.find(bytes_of(&delta.key))
    if record == NULL or not is_named(target.name, <const uint8_t*>delta.store.ptr, delta.store.size):
        return False
    is_base = record.clock == delta.base_clock and origin_of(record, target.table.own) == delta.base_origin
    return is_base and delta.clock > delta.base_clock and <int64_t>(delta.clock >> 16) <= latest_ms


cdef bint apply_delta(ApplyTarget target, IncomingDelta* delta, bytes key) except -1:
    """Apply a delta (`hypercache.store.replica.apply_commands`). Return False if its commands do not run."""
    cdef Table table = target.table
    cdef Record* record = table.find(key)
    cdef size_t done = 0
    cdef uint32_t slot
    cdef bint is_complete = False, is_same_layout
    stamp = stamp_from(delta.clock, delta.origin)
    # The value stays the same object, unless a snapshot shares it or it has expired.
    if record != NULL and record.clock == delta.base_clock and record.value_size == OBJECT and not table.copies:
        value = value_of(record)
        if is_compiled_object(value) and not 0 < delta.deadline <= table.now:
            if target.replayer is None:
                target.replayer = DeltaReplayer()
            done = target.replayer.replay(&delta.key, value, &delta.commands)
            is_complete = done == delta.commands.size
            if type(value) is not Stream and not len(value):
                return False
    if is_complete:
        table.clock = max(table.clock, delta.clock)
        is_same_layout = delta.deadline == deadline_of(record) and delta.origin == origin_of(record, table.own)
        slot = slot_of(delta.key.ptr, delta.key.size)
        if not (is_same_layout and restamp(table, slot, record, value, collection_memory(value), delta.clock)):
            table.put(key, value, delta.deadline, stamp, True)
        if table.received is not None:
            table.received[key] = 0
    else:
        rest = PyBytes_FromStringAndSize(delta.commands.ptr + done, delta.commands.size - done)
        base = stamp_from(delta.base_clock, delta.base_origin)
        if target.store.apply_commands(key, rest, delta.deadline, stamp, base, target.replay) is None:
            return False
    if table.dirty and table.dirty.get(key):
        # An earlier deadline change is still waiting to be replicated. Replicate the whole record instead.
        table.dirty[key] = 0
    return True
