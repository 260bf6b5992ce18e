# Small edits of large strings: APPEND, SETRANGE, SETBIT, BITFIELD, and PFADD to a dense HyperLogLog.
#
# The bytes are changed in place, and the command is replicated as a delta, which `DeltaReplayer` runs with the same functions.


cdef bint edit_large_string(Engine engine, Request* request, Argument* a, Record* record, OutputBuffer* out) except -1:
    """Run a command on the record of its first key. Return False, with nothing changed, unless it edits a large string."""
    cdef Table table = engine.table
    cdef StringLookup string
    cdef size_t replies = out.size, maximum = engine.reader.length_max
    cdef Stamp base
    cdef int outcome
    string.found = KeyLookup(&a[1], request.slot, request.hashed, record, 0)
    if not view_string(&string) or string.size < DELTA_VALUE_BYTES:
        return False
    maximum = min(maximum, <size_t>engine.core.server.value_max_bytes)
    if engine.core.reply_max != UNLIMITED:
        # Python admits more padding.
        maximum = min(maximum, string.size + a[request.count - 1].size + DELTA_VALUE_BYTES)
    base = record_stamp(table, record)
    outcome = edit_string(engine, request, a, &string, maximum, out)
    if not outcome:
        out.size = replies
        return False
    if request.op == PFADD:
        count_read(engine, &string.found)
    elif outcome == UNCHANGED:
        table.count_use(string.found.record)
    if outcome == CHANGED:
        table.clock += 1
        restamp_string(table, &string.found, string.found.deadline, Stamp(table.clock, table.own))
        if table.dirty is not None:
            name = bytes_of(&a[1])
            table.dirty[name] = 0
            operation_log_of(engine.store).add_command(name, base, Stamp(table.clock, table.own), engine.list_of(request))
    return True


cdef bint view_string(StringLookup* string) noexcept:
    """Set a lookup's deadline and bytes from its record. Return False unless that has a string."""
    cdef Record* record = string.found.record
    if record == NULL or not is_string(record):
        return False
    string.found.deadline = deadline_of(record)
    if record.value_size == OBJECT:
        string.ptr = <const uint8_t*>PyBytes_AS_STRING(<object>object_ref_of(record).value)
        string.size = PyBytes_GET_SIZE(<object>object_ref_of(record).value)
    else:
        string.ptr, string.size = <const uint8_t*>value_ptr(record), record.value_size
    return True


cdef uint8_t* writable_bytes(Table table, StringLookup* string, size_t end) except NULL:
    """Return a string's bytes for a change in place, padded with zeros up to `end`. The record keeps its stamp, but may move."""
    cdef KeyLookup* found = &string.found
    cdef Stamp stamp = record_stamp(table, found.record)
    cdef size_t size = string.size
    cdef bytes copy
    if table.reader != NULL:
        # This gives the snapshot its own record, if it still needs one.
        table.change_deadline(found.key.ptr, found.key.size, found.slot, found.hashed, found.deadline, stamp.clock, stamp.origin)
        found.record = table.find_in(found.slot, found.hashed, found.key.ptr, found.key.size)
    end = max(end, size)
    if not resize_string(table, found.record, size, end):
        view_string(string)
        copy = PyBytes_FromStringAndSize(NULL, end)
        memcpy(PyBytes_AS_STRING(copy), string.ptr, size)
        table.put(bytes_of(found.key), copy, found.deadline, boxed_stamp(stamp), True)
        found.record = table.find_in(found.slot, found.hashed, found.key.ptr, found.key.size)
    view_string(string)
    memset(<uint8_t*>string.ptr + size, 0, end - size)
    return <uint8_t*>string.ptr


cdef bint resize_string(Table table, Record* record, size_t size, size_t end) except -1:
    """Extend a string of `size` bytes to `end` without a copy. Return False if it has no space, or is shared."""
    cdef int64_t deadline = deadline_of(record)
    cdef uint64_t origin = origin_of(record, table.own)
    cdef ObjectRef stored
    if record.value_size == OBJECT:
        stored = object_ref_of(record)
        if Py_REFCNT(stored.value) != 1:
            return False
        stored.value = hc_resize(stored.value, end)
        if stored.value == NULL:
            raise MemoryError
        table.account(allocation_size(end + BYTES_HEAD) - stored.weight)
        stored.weight = allocation_size(end + BYTES_HEAD)
        memcpy(value_ptr(record), &stored, sizeof(ObjectRef))
    elif end > size:
        if end > INLINE_MAX_BYTES or extension_of(record) != NULL:
            return False
        if not is_reusable(record, 0, size_of(record) + end - size, False):
            return False
        record.value_size = <uint32_t>end
        set_tail(record, deadline, origin)
    return True


cdef int restamp_string(Table table, KeyLookup* found, int64_t deadline, Stamp stamp) except -1:
    """Update the record of a string that has changed in place."""
    cdef Record* record = found.record
    if table.reader == NULL and deadline == deadline_of(record) and stamp.origin == origin_of(record, table.own):
        mark_changed(table, found.slot, record, stamp.clock)
        return 0
    table.count_use(record)
    return table.change_deadline(found.key.ptr, found.key.size, found.slot, found.hashed, deadline, stamp.clock, stamp.origin)


cdef int edit_string(
    Engine engine, Request* request, Argument* a, StringLookup* string, size_t maximum, OutputBuffer* out
) except -1:
    """Change a string's bytes, but not its stamp. It may grow to `maximum` bytes. Return `CHANGED`, `UNCHANGED` or `FALLBACK`."""
    cdef int op = request.op, count = request.count
    cdef int64_t offset = string.size
    cdef Argument* chunk = &a[count - 1]
    # Python does not touch the pages of a long gap.
    maximum = min(maximum, string.size + chunk.size + INLINE_MAX_BYTES)
    if op == PFADD:
        return add_to_dense(engine.table, a, count, string, out)
    if op == BITFIELD:
        return edit_fields(engine, a, count, string, maximum, out)
    if op == SETBIT:
        return edit_bit(engine.table, a, string, maximum, out) if count == 4 else FALLBACK
    if op == SETRANGE:
        if count != 4 or not to_int64(a[2].ptr, a[2].size, &offset) or offset < 0:
            return FALLBACK
    elif op != APPEND or count != 3:
        return FALLBACK
    if not chunk.size or <size_t>offset + chunk.size > maximum:
        return FALLBACK
    memcpy(writable_bytes(engine.table, string, offset + chunk.size) + offset, chunk.ptr, chunk.size)
    add_number(out, c":", string.size)
    return CHANGED


cdef int edit_bit(Table table, Argument* a, StringLookup* string, size_t maximum, OutputBuffer* out) except -1:
    """Run ``SETBIT key offset value``."""
    cdef int64_t offset = 0
    cdef size_t index
    cdef uint8_t mask
    cdef uint8_t* byte
    cdef bint was_set
    if not to_int64(a[2].ptr, a[2].size, &offset) or offset < 0 or a[3].size != 1 or not c"0" <= a[3].ptr[0] <= c"1":
        return FALLBACK
    index, mask = <size_t>offset >> 3, 0x80 >> (offset & 7)
    if index >= maximum:
        return FALLBACK
    was_set = index < string.size and string.ptr[index] & mask != 0
    add_number(out, c":", was_set)
    if index < string.size and was_set == (a[3].ptr[0] == c"1"):
        return UNCHANGED
    byte = writable_bytes(table, string, index + 1) + index
    byte[0] = byte[0] | mask if a[3].ptr[0] == c"1" else byte[0] & ~mask
    return CHANGED


cdef int edit_fields(Engine engine, Argument* a, int count, StringLookup* string, size_t maximum, OutputBuffer* out) except -1:
    """Run a BITFIELD that has a write."""
    cdef Field[FIELDS_MAX_COUNT] fields
    cdef size_t end = 0, before = string.size
    cdef int steps = read_fields(a, count, maximum, fields, &end)
    cdef uint8_t* buffer
    if steps < 0 or not end:
        return FALLBACK
    buffer = writable_bytes(engine.table, string, end)
    return CHANGED if apply_fields(engine, fields, steps, buffer, string.size, out) or end > before else UNCHANGED


cdef int add_to_dense(Table table, Argument* a, int count, StringLookup* string, OutputBuffer* out) except -1:
    """Run ``PFADD key element …``."""
    cdef uint8_t* ptr = NULL
    cdef uint64_t hashed
    cdef uint32_t three, run
    cdef size_t index, pos
    cdef int i, shift
    if string.size != DENSE_BYTES or memcmp(string.ptr, b"HYLL", 4) or string.ptr[4] != DENSE:
        return FALLBACK
    for i in range(2, count):
        hashed = hc_murmur(<const uint8_t*>a[i].ptr, a[i].size, 0xADC83B19ULL)
        index, run = hashed & (REGISTERS_COUNT - 1), __builtin_ctzll(hashed >> 14 | 1ULL << RUN_BITS) + 1
        # Three bytes have four registers.
        pos, shift = HLL_HEAD_BYTES + index // 4 * 3, index % 4 * 6
        three = string.ptr[pos] | string.ptr[pos + 1] << 8 | string.ptr[pos + 2] << 16
        if three >> shift & 63 < run:
            if ptr == NULL:
                ptr = writable_bytes(table, string, 0)
                memcpy(ptr, b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80", HLL_HEAD_BYTES)
            three = three & ~(<uint32_t>63 << shift) | run << shift
            ptr[pos], ptr[pos + 1], ptr[pos + 2] = <uint8_t>three, <uint8_t>(three >> 8), <uint8_t>(three >> 16)
    add_number(out, c":", ptr != NULL)
    return UNCHANGED if ptr == NULL else CHANGED
