# Reads of a bitmap of any size.

# Python reads a longer range in a thread.
cdef int64_t BIT_RANGE_MAX_BYTES = WORK_AT_ONCE_BYTES

cdef extern from *:
    int __builtin_clz(unsigned int bits) noexcept nogil


cdef bint read_bits(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run GETBIT, BITCOUNT, BITPOS or BITFIELD_RO. Return False to fall back to Python."""
    cdef int op = request.op, count = request.count
    cdef int64_t number = 0
    cdef StringLookup string
    if not lookup_any_string(engine, &a[1], &string):
        return False
    if op == BITCOUNT:
        return count_set_bits(engine, a, count, &string, out)
    if op == BITFIELD_RO:
        return read_integers(engine, a, count, &string, out)
    if not to_int64(a[2].ptr, a[2].size, &number) or not 0 <= number >> 3 < <int64_t>engine.core.server.value_max_bytes:
        return False
    if op == BITPOS:
        return number <= 1 and find_bit(engine, a, count, number == 1, &string, out)
    count_read(engine, &string.found)
    add_number(out, c":", <size_t>number >> 3 < string.size and string.ptr[number >> 3] & 0x80 >> (number & 7) != 0)
    return True


cdef bint lookup_any_string(Engine engine, Argument* key, StringLookup* string) except -1:
    """Look up a string of any size; a missing key counts as empty. Return False for any other value."""
    string.ptr, string.size = NULL, 0
    return lookup_key(engine, key, &string.found) and (string.found.record == NULL or view_string(string))


cdef bint read_integers(Engine engine, Argument* a, int count, StringLookup* string, OutputBuffer* out) except -1:
    """Run ``BITFIELD_RO key [GET type offset …]``."""
    cdef Field[FIELDS_MAX_COUNT] fields
    cdef size_t end = 0
    cdef int steps = read_fields(a, count, engine.core.server.value_max_bytes, fields, &end), i
    if steps < 0 or end:
        return False
    count_read(engine, &string.found)
    add_number(out, c"*", steps)
    for i in range(steps):
        add_number(out, c":", <int64_t>integer_at(string.ptr, string.size, &fields[i]))
    return True


cdef inline void clamp_range(int64_t* first, int64_t* last, int64_t size) noexcept nogil:
    """Resolve negative indexes, and limit an inclusive range to a string. It is empty if ``first`` then exceeds ``last``."""
    first[0] = max(<int64_t>0, first[0] + size) if first[0] < 0 else first[0]
    last[0] = min(max(<int64_t>0, last[0] + size) if last[0] < 0 else last[0], size - 1)


cdef bint count_set_bits(Engine engine, Argument* a, int count, StringLookup* string, OutputBuffer* out) except -1:
    """Run ``BITCOUNT key [start end]``."""
    cdef int64_t first = 0, last = -1
    if count != 2 and (count != 4 or not to_int64(a[2].ptr, a[2].size, &first) or not to_int64(a[3].ptr, a[3].size, &last)):
        return False
    if first < 0 and last < first:
        last = first = string.size
    clamp_range(&first, &last, string.size)
    if first <= last and last - first >= BIT_RANGE_MAX_BYTES:
        return False
    count_read(engine, &string.found)
    add_number(out, c":", hc_ones(string.ptr + first, last - first + 1) if first <= last else 0)
    return True


cdef bint find_bit(Engine engine, Argument* a, int count, bint bit, StringLookup* string, OutputBuffer* out) except -1:
    """Run ``BITPOS key bit [start [end]]``."""
    cdef int64_t first = 0, last = -1, position = -1, size, skipped
    cdef uint8_t dull = 0 if bit else 0xFF
    if count > 5 or (count > 3 and not to_int64(a[3].ptr, a[3].size, &first)):
        return False
    if count > 4 and not to_int64(a[4].ptr, a[4].size, &last):
        return False
    clamp_range(&first, &last, string.size)
    if string.found.record == NULL:
        position = -1 if bit else 0
    elif first <= last:
        # Of a range that is too long, try only the start.
        size = last - first + 1 if last - first < BIT_RANGE_MAX_BYTES else BIT_RANGE_MAX_BYTES // 64
        skipped = hc_skip(string.ptr + first, size, dull)
        if skipped < size:
            position = 8 * (first + skipped) + __builtin_clz(string.ptr[first + skipped] ^ dull) - 24
        elif first + size <= last:
            return False
        elif not bit and count < 5:
            # Without an end, the string counts as padded with zeros.
            position = 8 * string.size
    count_read(engine, &string.found)
    add_number(out, c":", position)
    return True
