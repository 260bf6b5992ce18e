# Packed encoding of small lists, sets, sorted sets and hashes, stored inline in the record. The counterpart of Redis' listpack.
#
# - It is also the wire and disk encoding: a type code, then a MessagePack array.
# - Lookups are linear scans. Writes edit a copy in a `PackedBuilder` and store that.
# - `COMPACT_MAX_BYTES` and `COMPACT_MAX_COUNT` limit its size.
#
#   | type code 1 | array header | item | item | ... |
#
#   array header  | 0x90 + count | for under 16 items, otherwise | 0xDC | count 2 |
#   string        | 0xC4 | length 1 | data |  or  | 0xC5 | length 2 | data |
#   score         | 0xCB | double 8 |                                           numbers are big-endian
#
#   list, set     element, element, ...
#   hash          field, value, field, value, ...
#   sorted set    member, score, member, score, ...     lowest score first

cdef enum:
    LIST_CODE = 1
    SET_CODE = 2
    ZSET_CODE = 3
    HASH_CODE = 4
    STREAM_CODE = 5
    EXPIRING_CODE = 6
    ARRAY = 0x90       # plus the count, for under 16 items
    ARRAY_16 = 0xDC
    BIN_8 = 0xC4
    ARRAY_32 = 0xDD
    BIN_16 = 0xC5
    BIN_32 = 0xC6
    FLOAT_64 = 0xCB
    SCORE_BYTES = 9
    PACKED_HEAD_BYTES = 4
    EXPIRING_HEAD_BYTES = 8
    COMPACT_BUFFER_BYTES = 4096


cdef size_t COMPACT_MAX_BYTES = _MOST_BYTES
cdef uint32_t COMPACT_MAX_COUNT = _MOST_COUNT
assert COMPACT_MAX_BYTES <= COMPACT_BUFFER_BYTES


cdef struct PackedReader:
    # Read cursor: the unread part of a packed value.
    const uint8_t* ptr
    const uint8_t* end
    uint32_t count


cdef inline bint open_packed(const char* text, size_t size, int code, PackedReader* value) noexcept nogil:
    """Start reading a packed value. Return False if it has another type."""
    cdef const uint8_t* ptr = <const uint8_t*>text
    if size < 2 or ptr[0] != code:
        return False
    value.end = ptr + size
    if ptr[1] & 0xF0 == ARRAY:
        value.count = ptr[1] & 15
        value.ptr = ptr + 2
        return True
    if ptr[1] != ARRAY_16 or size < 4:
        return False
    value.count = ptr[2] << 8 | ptr[3]
    value.ptr = ptr + 4
    return True


cdef inline bint open_record(Record* record, int code, PackedReader* value) noexcept nogil:
    """Start reading a record's value. Return False if it has another type or is not packed."""
    if record.value_size < PACKED or record.value_size == OBJECT:
        return False
    return open_packed(value_ptr(record), value_size(record), code, value)


cdef bint open_expiring(Record* record, int64_t now, PackedReader* value) noexcept nogil:
    """Start reading a packed hash with field TTLs. Return False for any other value, or if a field has expired."""
    cdef PackedReader left
    cdef Argument string
    cdef uint32_t count
    cdef const uint8_t* ptr = <const uint8_t*>value_ptr(record)
    cdef size_t size
    # The value is two arrays: fields with their values, then deadlines (`hypercache.values.expiring_hashes`).
    if record.value_size < PACKED or record.value_size == OBJECT or ptr[0] != EXPIRING_CODE:
        return False
    if not open_packed(<const char*>ptr + 1, value_size(record) - 1, ARRAY | 2, value):
        return False
    left, count = value[0], value.count // 2
    while left.count:
        if left.end - left.ptr < 3:
            return False
        next_string(&left, &string)
        if left.ptr >= left.end:
            return False
    ptr = left.ptr + (1 if count < 16 else 3)
    while count and ptr < left.end:
        size = 9 if ptr[0] == 0xCF else 1
        if (ptr[0] and size == 1) or ptr + size > left.end or (size == 9 and <int64_t>hc_u64(ptr + 1) <= now):
            return False
        ptr += size
        count -= 1
    value.end = left.ptr
    return count == 0


cdef inline void next_string(PackedReader* value, Argument* string) noexcept nogil:
    if value.ptr[0] == BIN_8:
        string.size = value.ptr[1]
        string.ptr = <const char*>value.ptr + 2
    else:
        string.size = value.ptr[1] << 8 | value.ptr[2]
        string.ptr = <const char*>value.ptr + 3
    value.ptr = <const uint8_t*>string.ptr + string.size
    value.count -= 1


cdef inline double next_score(PackedReader* value) noexcept nogil:
    cdef uint64_t bits = hc_u64(value.ptr + 1)
    cdef double score
    memcpy(&score, &bits, 8)
    value.ptr += SCORE_BYTES
    value.count -= 1
    return score


cdef inline bint is_same(Argument* a, Argument* b) noexcept nogil:
    return a.size == b.size and not memcmp(a.ptr, b.ptr, a.size)


cdef bint is_packed(const char* text, size_t size) noexcept nogil:
    """Validate untrusted bytes as a complete packed value. Later readers do not check bounds."""
    cdef PackedReader value
    cdef int code = text[0] if size else 0
    if size > COMPACT_MAX_BYTES or not LIST_CODE <= code <= HASH_CODE or not open_packed(text, size, code, &value):
        return False
    return skip_valid_items(&value, code) and value.ptr == value.end


cdef int64_t soonest_in_packed(const char* text, size_t size) noexcept nogil:
    """Validate untrusted bytes as a packed hash with field TTLs. Return its earliest deadline, or 0 to leave it to Python."""
    cdef PackedReader value
    cdef uint8_t[3] head
    cdef uint32_t count, _
    cdef size_t head_size
    cdef int64_t soonest = 0, deadline
    if not 0 < size <= COMPACT_MAX_BYTES or text[0] != EXPIRING_CODE or not open_packed(text + 1, size - 1, ARRAY | 2, &value):
        return 0
    count = value.count // 2
    head_size = put_count(head, count)
    if not skip_valid_items(&value, HASH_CODE) or <size_t>(value.end - value.ptr) < head_size or memcmp(value.ptr, head, head_size):
        return 0
    value.ptr += head_size
    for _ in range(count):
        if value.ptr < value.end and not value.ptr[0]:
            value.ptr += 1
            continue
        if value.end - value.ptr < 9 or value.ptr[0] != UINT_64:
            return 0
        deadline = <int64_t>hc_u64(value.ptr + 1)
        if deadline < FIELD_DEADLINE_MIN_MS:
            return 0
        soonest = min(soonest, deadline) if soonest else deadline
        value.ptr += 9
    return soonest if value.ptr == value.end else 0


cdef bint skip_valid_items(PackedReader* value, int code) noexcept nogil:
    """Advance past the items of an untrusted value. Return False if they are invalid."""
    cdef Argument each
    cdef uint32_t index, count = value.count
    if not count or count > 2 * COMPACT_MAX_COUNT or (code >= ZSET_CODE and count & 1):
        return False
    for index in range(count):
        if value.end - value.ptr < 3:
            # An empty string takes only 2 bytes, but is rare enough to leave to Python.
            return False
        if code == ZSET_CODE and index & 1:
            if value.ptr[0] != FLOAT_64 or value.end - value.ptr < SCORE_BYTES:
                return False
            value.ptr += SCORE_BYTES
            continue
        if value.ptr[0] != BIN_8 and value.ptr[0] != BIN_16:
            return False
        next_string(value, &each)
        if value.ptr > value.end:
            return False
    return True


# Large collections are serialized in the same format, with longer headers.

cdef int begin_encoding(OutputBuffer* out, uint64_t count) except -1:
    """Initialize a buffer with an array header."""
    cdef uint8_t* ptr
    out.ptr, out.size, out.capacity = NULL, 0, 0
    ptr = <uint8_t*>reserve(out, 5)
    if count < 16:
        ptr[0] = <uint8_t>(ARRAY | count)
        out.size = 1
        return 0
    out.size = 5 if count >> 16 else 3
    ptr[0] = ARRAY_32 if count >> 16 else ARRAY_16
    put_size(ptr, <uint32_t>count, out.size)
    return 0


cdef inline void put_size(uint8_t* ptr, uint32_t size, size_t end) noexcept nogil:
    """Write a big-endian number into the bytes from offset 1 up to `end`."""
    while end > 1:
        end -= 1
        ptr[end] = <uint8_t>size
        size >>= 8


cdef int encode_string(OutputBuffer* out, const char* text, size_t size) except -1:
    cdef uint8_t* ptr = <uint8_t*>reserve(out, size + 5)
    cdef size_t head = 2 if size < 256 else 3 if size < 65536 else 5
    ptr[0] = BIN_8 if head == 2 else BIN_16 if head == 3 else BIN_32
    put_size(ptr, <uint32_t>size, head)
    memcpy(ptr + head, text, size)
    out.size += head + size
    return 0


cdef int encode_score(OutputBuffer* out, double score) except -1:
    cdef uint8_t* ptr = <uint8_t*>reserve(out, SCORE_BYTES)
    cdef uint64_t bits
    memcpy(&bits, &score, 8)
    ptr[0] = FLOAT_64
    hc_put64(ptr + 1, bits)
    out.size += SCORE_BYTES
    return 0


cdef bytes end_encoding(OutputBuffer* out):
    try:
        return PyBytes_FromStringAndSize(out.ptr, out.size)
    finally:
        free(out.ptr)


# A mutable copy of a packed value.

cdef struct PackedBuilder:
    char* ptr        # the first element, preceded by space for the header
    size_t size
    uint32_t count


cdef inline void begin_empty(PackedBuilder* builder, char* buffer) noexcept nogil:
    builder.ptr = buffer + PACKED_HEAD_BYTES
    builder.size = 0
    builder.count = 0


cdef inline void begin_with(PackedBuilder* builder, char* buffer, PackedReader* value) noexcept nogil:
    begin_empty(builder, buffer)
    builder.size = value.end - value.ptr
    builder.count = value.count
    memcpy(builder.ptr, value.ptr, builder.size)


cdef inline size_t packed_size(size_t size) noexcept nogil:
    """Return the encoded size of a string."""
    return size + (2 if size < 256 else 3)


cdef inline bint splice(PackedBuilder* builder, size_t index, size_t gone, Argument* string, double* score=NULL) noexcept nogil:
    """Replace some bytes with a string and a score, either of which may be NULL. Return False if the result is too large."""
    cdef size_t size = 0 if string == NULL else packed_size(string.size)
    cdef size_t whole = size + (SCORE_BYTES if score != NULL else 0)
    cdef uint8_t* ptr = <uint8_t*>builder.ptr + index
    cdef uint64_t bits
    if builder.size + whole - gone > COMPACT_MAX_BYTES - PACKED_HEAD_BYTES:
        return False
    if whole != gone:
        memmove(ptr + whole, ptr + gone, builder.size - index - gone)
        builder.size += whole - gone
    if string != NULL:
        if string.size < 256:
            ptr[0] = BIN_8
            ptr[1] = <uint8_t>string.size
        else:
            ptr[0] = BIN_16
            ptr[1] = <uint8_t>(string.size >> 8)
            ptr[2] = <uint8_t>string.size
        memcpy(ptr + size - string.size, string.ptr, string.size)
    if score != NULL:
        memcpy(&bits, score, 8)
        ptr[size] = FLOAT_64
        hc_put64(ptr + size + 1, bits)
    return True


cdef inline void view(PackedBuilder* builder, PackedReader* value) noexcept nogil:
    value.ptr = <const uint8_t*>builder.ptr
    value.end = value.ptr + builder.size
    value.count = builder.count


cdef inline void finish(PackedBuilder* builder, int code, Argument* string) noexcept nogil:
    """Write the header before the elements and return the complete encoding in the last argument."""
    cdef size_t head = 2 if builder.count < 16 else 4
    cdef uint8_t* ptr = <uint8_t*>builder.ptr - head
    ptr[0] = <uint8_t>code
    if head == 2:
        ptr[1] = <uint8_t>(ARRAY | builder.count)
    else:
        ptr[1] = ARRAY_16
        ptr[2] = <uint8_t>(builder.count >> 8)
        ptr[3] = <uint8_t>builder.count
    string.ptr, string.size = <const char*>ptr, builder.size + head
