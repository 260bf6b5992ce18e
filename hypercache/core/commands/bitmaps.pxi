# Bitmap commands, SETRANGE and LCS on short strings. Bit 0 is the highest bit of the first byte.

cdef enum:
    FIELDS_MAX_COUNT = 16
    SOURCES_MAX_COUNT = 8

cdef extern from *:
    ctypedef long long Wide "__int128"

cdef enum Overflow:
    WRAPS
    SATURATES
    FAILS


cdef struct Field:
    # One BITFIELD operation: the integer's bit offset and width, and GET, SET or INCRBY.
    size_t offset
    int width, step
    bint signed
    int64_t number
    Overflow overflow


cdef struct StringLookup:
    # A key lookup and its string value.
    KeyLookup found
    const uint8_t* ptr
    size_t size


cdef bint lookup_string(Engine engine, Argument* key, StringLookup* string) except -1:
    """Look up a short string; a missing key counts as empty. Return False for any other value."""
    string.ptr, string.size = NULL, 0
    if not lookup_key(engine, key, &string.found):
        return False
    if string.found.record != NULL:
        if string.found.record.value_size >= DELTA_VALUE_BYTES:
            return False
        string.ptr, string.size = <const uint8_t*>value_ptr(string.found.record), string.found.record.value_size
    return True


cdef bint run_on_bits(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a bitmap command. Return False to fall back to Python; only `out` may have changed."""
    cdef int op = request.op, count = request.count
    cdef int64_t number = 0
    cdef size_t index
    cdef uint8_t byte = 0, mask
    cdef StringLookup string
    cdef Argument chunk
    if op == BITOP:
        return combine_bits(engine, a, count, out)
    if op in (GETBIT, BITCOUNT, BITPOS, BITFIELD_RO):
        return read_bits(engine, request, a, out)
    if op == LCS:
        return run_lcs(engine, a, count, out)
    if not lookup_string(engine, &a[1], &string):
        return lookup_key(engine, &a[1], &string.found) and edit_large_string(engine, request, a, string.found.record, out)
    if op == BITFIELD:
        return run_on_fields(engine, a, count, &string, out)
    if not to_int64(a[2].ptr, a[2].size, &number) or not 0 <= number >> 3 < DELTA_VALUE_BYTES:
        return False
    if op == SETRANGE:
        if not a[3].size:
            add_number(out, c":", string.size)
            return True
        return patch(engine, &string, <size_t>number, &a[3], out)
    index, mask = <size_t>number >> 3, 0x80 >> (number & 7)
    byte = string.ptr[index] if index < string.size else 0
    add_number(out, c":", byte & mask != 0)
    if a[3].size != 1 or not c"0" <= a[3].ptr[0] <= c"1":
        return False
    byte = byte | mask if a[3].ptr[0] == c"1" else byte & ~mask
    if index < string.size and byte == string.ptr[index]:
        engine.table.count_use(string.found.record)
        return True
    chunk.ptr, chunk.size = <const char*>&byte, 1
    return patch(engine, &string, index, &chunk, NULL)


cdef bint patch(Engine engine, StringLookup* string, size_t index, Argument* chunk, OutputBuffer* out) except -1:
    """Overwrite part of a string, padding with zeros if needed. Reply with the new length unless `out` is NULL."""
    cdef char* buffer = engine.core.scratch
    cdef Argument value
    value.ptr, value.size = buffer, max(string.size, index + chunk.size)
    if value.size >= DELTA_VALUE_BYTES or value.size > <size_t>engine.reader.length_max:
        return False
    if string.size:
        memcpy(buffer, string.ptr, string.size)
    memset(buffer + string.size, 0, value.size - string.size)
    memcpy(buffer + index, chunk.ptr, chunk.size)
    if out != NULL:
        add_number(out, c":", value.size)
    engine.set(string.found.key, &value, string.found.deadline, string.found.slot, string.found.hashed, 0, True)
    return True


cdef bint combine_bits(Engine engine, Argument* a, int count, OutputBuffer* out) except -1:
    """Run ``BITOP AND|OR|XOR|NOT destination key …``."""
    cdef StringLookup[SOURCES_MAX_COUNT] strings
    cdef KeyLookup target
    cdef Argument value
    cdef uint8_t* buffer = <uint8_t*>engine.core.scratch
    cdef int how, i
    cdef int64_t total = 0
    count -= 3
    if is_word(&a[1], b"AND", 3):
        how = 0
    elif is_word(&a[1], b"OR", 2):
        how = 1
    elif is_word(&a[1], b"XOR", 3):
        how = 2
    elif is_word(&a[1], b"NOT", 3) and count == 1:
        how = 3
    else:
        return False
    if not 0 < count <= SOURCES_MAX_COUNT or not lookup_key(engine, &a[2], &target) or has_blocked_client(engine, &a[2]):
        return False
    value.ptr, value.size = <const char*>buffer, 0
    for i in range(count):
        if not lookup_any_string(engine, &a[3 + i], &strings[i]) or strings[i].size > INLINE_MAX_BYTES:
            return False
        value.size = max(value.size, strings[i].size)
        total += strings[i].size
    if total > BIT_RANGE_MAX_BYTES:
        return False
    for i in range(count):
        count_read(engine, &strings[i].found)
        if i or how == 3:
            hc_combine(how, buffer, strings[i].ptr, strings[i].size)
            if how == 0:
                memset(buffer + strings[i].size, 0, value.size - strings[i].size)
        else:
            if strings[0].size:
                memcpy(buffer, strings[0].ptr, strings[0].size)
            memset(buffer + strings[0].size, 0, value.size - strings[0].size)
    add_number(out, c":", value.size)
    if value.size:
        engine.set(&a[2], &value, 0, target.slot, target.hashed)
    elif target.record != NULL:
        remove_key(engine, &a[2], target.slot, target.hashed)
    return True


# BITFIELD

cdef bint read_field(Argument* kind, Argument* index, size_t maximum, Field* field) noexcept nogil:
    """Parse a field's type and offset. Return False if either is unusual, or the field is not well within `maximum` bytes."""
    cdef int64_t number = 0
    cdef bint multiplied = index.size > 1 and index.ptr[0] == c"#"
    field.signed = kind.size > 1 and kind.ptr[0] == c"i"
    if kind.size < 2 or not (field.signed or kind.ptr[0] == c"u") or not to_int64(kind.ptr + 1, kind.size - 1, &number):
        return False
    if not 0 < number <= (64 if field.signed else 63):
        return False
    field.width = <int>number
    if not to_int64(index.ptr + multiplied, index.size - multiplied, &number) or not 0 <= number < <int64_t>(8 * maximum):
        return False
    field.offset = <size_t>number * (field.width if multiplied else 1)
    return field.offset + 64 < 8 * maximum


cdef Wide integer_at(const uint8_t* text, size_t size, Field* field) noexcept nogil:
    """Read a field's integer. Bits past the end count as 0."""
    cdef uint64_t number = 0
    cdef size_t bit
    for bit in range(field.offset, field.offset + field.width):
        number <<= 1
        if bit >> 3 < size:
            number |= text[bit >> 3] >> (7 - (bit & 7)) & 1
    return wrap_to_field(field, <Wide>number)


cdef inline Wide wrap_to_field(Field* field, Wide number) noexcept nogil:
    """Wrap a number to a field's width and signedness."""
    cdef Wide end = <Wide>1 << field.width
    number &= end - 1
    return number - end if field.signed and number >> (field.width - 1) else number


cdef bint run_on_fields(Engine engine, Argument* a, int count, StringLookup* string, OutputBuffer* out) except -1:
    cdef Field[FIELDS_MAX_COUNT] fields
    cdef uint8_t* buffer = <uint8_t*>engine.core.scratch
    cdef Argument value
    cdef size_t end = 0
    cdef int steps = read_fields(a, count, DELTA_VALUE_BYTES, fields, &end)
    if steps < 0:
        return False
    if not end:
        count_read(engine, &string.found)
    value.ptr, value.size = <const char*>buffer, max(string.size, end)
    if string.size:
        memcpy(buffer, string.ptr, string.size)
    memset(buffer + string.size, 0, value.size - string.size)
    if apply_fields(engine, fields, steps, buffer, value.size, out) or end > string.size:
        engine.set(string.found.key, &value, string.found.deadline, string.found.slot, string.found.hashed, 0, True)
    elif end:
        engine.table.count_use(string.found.record)
    return True


cdef int read_fields(Argument* a, int count, size_t maximum, Field* fields, size_t* end) noexcept:
    """Parse the operations, and raise `end` to the string size that the writes need. Return their number, or -1 if unusual."""
    cdef Field* field
    cdef Overflow overflow = WRAPS
    cdef int i = 2, steps = 0
    while i < count:
        if steps == FIELDS_MAX_COUNT or i + 1 == count:
            return -1
        field = &fields[steps]
        if is_word(&a[i], b"OVERFLOW", 8):
            if is_word(&a[i + 1], b"WRAP", 4):
                overflow = WRAPS
            elif is_word(&a[i + 1], b"SAT", 3):
                overflow = SATURATES
            elif is_word(&a[i + 1], b"FAIL", 4):
                overflow = FAILS
            else:
                return -1
            i += 2
            continue
        field.step = GET if is_word(&a[i], b"GET", 3) else SET if is_word(&a[i], b"SET", 3) else INCRBY
        if field.step == INCRBY and not is_word(&a[i], b"INCRBY", 6):
            return -1
        if i + (2 if field.step == GET else 3) >= count or not read_field(&a[i + 1], &a[i + 2], maximum, field):
            return -1
        field.overflow = overflow
        steps += 1
        i += 3
        if field.step != GET:
            if not to_int64(a[i].ptr, a[i].size, &field.number):
                return -1
            i += 1
            end[0] = max(end[0], field.offset + field.width + 7 >> 3)
    return steps


cdef bint apply_fields(Engine engine, Field* fields, int steps, uint8_t* buffer, size_t size, OutputBuffer* out) except -1:
    """Run the operations on a string that is long enough for the writes, and reply. Return whether it has changed."""
    cdef Field* field
    cdef int i, index
    cdef size_t bit
    cdef bint changed = False
    cdef Wide old, number, lowest, highest
    add_number(out, c"*", steps)
    for index in range(steps):
        field = &fields[index]
        old = integer_at(buffer, size, field)
        if field.step == GET:
            add_number(out, c":", <int64_t>old)
            continue
        if field.step == INCRBY:
            number = old + field.number
        elif field.signed:
            number = field.number
        else:
            # A negative value is reinterpreted as unsigned.
            number = <uint64_t>field.number
        lowest = -(<Wide>1 << (field.width - 1)) if field.signed else 0
        highest = lowest + (<Wide>1 << field.width) - 1
        if not lowest <= number <= highest:
            if field.overflow == FAILS:
                engine.reply_nil(out)
                continue
            if field.overflow == SATURATES:
                number = highest if number > highest else lowest
            else:
                number = wrap_to_field(field, number)
        changed = changed or number != old
        for bit in range(field.width):
            i = 7 - <int>(field.offset + bit & 7)
            buffer[field.offset + bit >> 3] &= ~(1 << i)
            buffer[field.offset + bit >> 3] |= <uint8_t>((number >> (field.width - 1 - bit) & 1) << i)
        add_number(out, c":", <int64_t>(old if field.step == SET else number))
    return changed


# LCS

cdef enum:
    CELLS_MAX_COUNT = 1 << 17
    REDIS_CELL_BYTES = 4


cdef bint run_lcs(Engine engine, Argument* a, int count, OutputBuffer* out) except -1:
    """Run ``LCS key key [LEN]``, backtracking through the table in the same order as Redis."""
    cdef StringLookup first, second
    cdef uint16_t* lengths = <uint16_t*>engine.core.scratch
    cdef size_t i, j, width, left
    cdef char* ptr
    if count > 4 or (count == 4 and not is_word(&a[3], b"LEN", 3)):
        return False
    if not lookup_string(engine, &a[1], &first) or not lookup_string(engine, &a[2], &second):
        return False
    width = second.size + 1
    if (first.size + 1) * width > min(<size_t>CELLS_MAX_COUNT, <size_t>engine.core.server.value_max_bytes // REDIS_CELL_BYTES):
        return False
    count_read(engine, &first.found)
    count_read(engine, &second.found)
    memset(lengths, 0, width * sizeof(uint16_t))
    for i in range(1, first.size + 1):
        lengths[i * width] = 0
        for j in range(1, width):
            if first.ptr[i - 1] == second.ptr[j - 1]:
                lengths[i * width + j] = lengths[(i - 1) * width + j - 1] + 1
            else:
                lengths[i * width + j] = max(lengths[(i - 1) * width + j], lengths[i * width + j - 1])
    i, j = first.size, second.size
    left = lengths[i * width + j]
    if count == 4:
        add_number(out, c":", left)
        return True
    add_number(out, c"$", left)
    ptr = reserve(out, left + 2)
    out.size += left + 2
    ptr[left], ptr[left + 1] = c"\r", c"\n"
    while left:
        if first.ptr[i - 1] == second.ptr[j - 1]:
            i, j, left = i - 1, j - 1, left - 1
            ptr[left] = <char>first.ptr[i]
        elif lengths[(i - 1) * width + j] > lengths[i * width + j - 1]:
            i -= 1
        else:
            j -= 1
    return True
