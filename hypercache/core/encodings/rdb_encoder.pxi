# Encoder of Redis' RDB value format. It writes the same bytes as `hypercache.values.rdb`.

cdef enum:
    DUMP_VERSION = 10
    CHECKSUM_BYTES = 8
    DUMP_FOOTER_BYTES = 10

assert DUMP_VERSION == _DUMP_VERSION
cdef const char* DUMP_CODES = b"\0\1\2\5\4"


cdef inline int add_length(OutputBuffer* out, size_t size) except -1:
    """Append an RDB-encoded length below 2 ** 32."""
    cdef uint8_t[5] text
    if size < 1 << 6:
        text[0] = <uint8_t>size
        return add(out, <char*>text, 1)
    if size < 1 << 14:
        text[0], text[1] = <uint8_t>(0x40 | size >> 8), <uint8_t>size
        return add(out, <char*>text, 2)
    text[0], text[1], text[2], text[3], text[4] = (
        0x80,
        <uint8_t>(size >> 24),
        <uint8_t>(size >> 16),
        <uint8_t>(size >> 8),
        <uint8_t>size,
    )
    return add(out, <char*>text, 5)


cdef bint add_rdb_value(Record* record, bint with_key, OutputBuffer* out) except -1:
    """Append the RDB type, the key if wanted, and the value. Return False unless it is a string or a packed collection."""
    cdef PackedReader value
    cdef Argument string
    cdef double score
    cdef int code = 0
    if record.value_size == OBJECT:
        return False
    if record.value_size & PACKED:
        code = value_ptr(record)[0]
        if not LIST_CODE <= code <= HASH_CODE or not open_record(record, code, &value):
            return False
    # The RDB type codes equal ours, except for sorted sets.
    add(out, &DUMP_CODES[code], 1)
    if with_key:
        add_length(out, key_size(record))
        add(out, key_ptr(record), key_size(record))
    if not code:
        add_length(out, record.value_size)
        add(out, value_ptr(record), record.value_size)
        return True
    add_length(out, value.count // (2 if code >= ZSET_CODE else 1))
    while value.count:
        next_string(&value, &string)
        add_rdb_string(out, &string)
        if code == ZSET_CODE:
            score = next_score(&value)
            add(out, <char*>&score, 8)
    return True


cdef inline int add_rdb_string(OutputBuffer* out, Argument* string) except -1:
    add_length(out, string.size)
    return add(out, string.ptr, string.size)


cdef int add_dump_footer(OutputBuffer* out, size_t begin) except -1:
    """Append the version and the checksum to the value that starts at the offset `begin`."""
    cdef uint16_t version = DUMP_VERSION
    add(out, <char*>&version, 2)
    cdef uint64_t checksum = hc_crc64(0, <const uint8_t*>out.ptr + begin, out.size - begin)
    return add(out, <char*>&checksum, CHECKSUM_BYTES)


cdef int add_large_elements(object value, int code, OutputBuffer* out) except -1:
    """Append the elements of a large collection."""
    cdef Argument string
    cdef ChunkList* chunks
    cdef ListPosition element
    cdef ScorePosition position
    cdef ScoreItem* item
    cdef Dict* entries
    cdef uint32_t index, _
    if code == LIST_CODE:
        chunks = &(<LargeList>value).chunks
        element.chunk, element.offset = 0, chunk_at(chunks, 0).begin if chunks.used else 0
        while next_element(chunks, &element, &string):
            add_rdb_string(out, &string)
    elif code == ZSET_CODE:
        position.block = position.offset = 0
        for _ in range((<LargeSortedSet>value).entries.count):
            item = next_item(&(<LargeSortedSet>value).ranks, &position)
            view_member(item.row, &string)
            add_rdb_string(out, &string)
            add(out, <char*>&item.score, 8)
    else:
        entries = &(<LargeHash>value).entries if code == HASH_CODE else &(<LargeSet>value).entries
        for index in range(entries.count):
            view_member(entries.ptr[index], &string)
            add_rdb_string(out, &string)
            if code == HASH_CODE:
                view_value(entries.ptr[index], &string)
                add_rdb_string(out, &string)
    return 0


def rdb_encode(value):
    """Return the RDB type and the encoding of a large collection, or None for any other value."""
    cdef OutputBuffer out
    if type(value) not in _LARGE or len(value) >> 32:
        return None
    cdef int code = _LARGE_CLASSES.index(type(value))
    out.ptr, out.size, out.capacity = NULL, 0, 0
    try:
        add_length(&out, len(value))
        add_large_elements(value, code, &out)
        return [PyBytes_FromStringAndSize(&DUMP_CODES[code], 1), PyBytes_FromStringAndSize(out.ptr, out.size)]
    finally:
        free(out.ptr)


def rdb_items(list items not None):
    """Encode the strings, scores and unsigned numbers of a collection."""
    cdef OutputBuffer out
    cdef Argument string
    cdef double score
    cdef uint64_t number
    cdef uint8_t[9] wide
    out.ptr, out.size, out.capacity = NULL, 0, 0
    try:
        for item in items:
            if type(item) is bytes:
                view_bytes(item, &string)
                add_rdb_string(&out, &string)
            elif type(item) is float:
                score = item
                add(&out, <char*>&score, 8)
            else:
                number = item
                if number >> 32:
                    wide[0] = 0x81
                    hc_put64(&wide[1], number)
                    add(&out, <char*>wide, 9)
                else:
                    add_length(&out, number)
        return PyBytes_FromStringAndSize(out.ptr, out.size)
    finally:
        free(out.ptr)
