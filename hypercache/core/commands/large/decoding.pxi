# Large collections decoded straight into the core's classes.
#
# A replica is blocked while it decodes a value. By way of Python objects that takes about a second per million elements, which is
# long enough for its peers to suspect it.

cdef enum:
    DECODED_BATCH_COUNT = 32  # members whose buckets are prefetched together


cdef inline bint unpack_binary(const uint8_t** cursor, const uint8_t* end, Argument* string) noexcept nogil:
    """Read one MessagePack binary; return False if the input has none there, or is cut short."""
    cdef const uint8_t* ptr = cursor[0]
    cdef size_t left = end - ptr, head
    if left >= 2 and ptr[0] == BIN_8:
        head, string.size = 2, ptr[1]
    elif left >= 3 and ptr[0] == BIN_16:
        head, string.size = 3, ptr[1] << 8 | ptr[2]
    elif left >= 5 and ptr[0] == BIN_32:
        head, string.size = 5, hc_u32(ptr + 1)
    else:
        return False
    if <size_t>string.size > left - head:
        return False
    string.ptr = <const char*>ptr + head
    cursor[0] = ptr + head + string.size
    return True


cdef inline bint unpack_score(const uint8_t** cursor, const uint8_t* end, double* score) noexcept nogil:
    """Read one MessagePack float; return False if the input has none there, or it is NaN."""
    cdef uint64_t bits
    if end - cursor[0] < SCORE_BYTES or cursor[0][0] != FLOAT_64:
        return False
    bits = hc_u64(cursor[0] + 1)
    memcpy(score, &bits, 8)
    cursor[0] += SCORE_BYTES
    return score[0] == score[0]


cdef object decode_large(const uint8_t* data, size_t size):
    """Return an encoded list, set, hash or sorted set that has too many elements to be packed.

    Returns None for any other input, damaged input included: `hypercache.values.decoded` decodes it or raises the error.
    """
    cdef uint32_t count
    cdef int code, width
    if size < 6 or data[1] not in (ARRAY_16, ARRAY_32) or not LIST_CODE <= data[0] <= HASH_CODE:
        return None
    code, count = data[0], hc_u32(data + 2) if data[1] == ARRAY_32 else data[2] << 8 | data[3]
    width = 1 if code in (LIST_CODE, SET_CODE) else 2
    if count % width or count // width <= COMPACT_MAX_COUNT:
        return None
    return large_from_items(code, data + (6 if data[1] == ARRAY_32 else 4), data + size, count // width)


cdef object large_from_items(int code, const uint8_t* data, const uint8_t* end, size_t length):
    """Build a collection of `length` elements from its encoded items. Return None if they are damaged or a member is repeated."""
    cdef Argument[DECODED_BATCH_COUNT] members, values
    cdef double[DECODED_BATCH_COUNT] scores
    cdef Dict* entries = NULL
    cdef size_t count, i
    if length > <size_t>(end - data) // 2:
        return None
    collection = _LARGE_CLASSES[code]()
    if code == SET_CODE:
        entries = &(<LargeSet>collection).entries
    elif code != LIST_CODE:
        entries = &(<LargeHash>collection).entries if code == HASH_CODE else &(<LargeSortedSet>collection).entries
    if entries != NULL and not dict_reserve(entries, length):
        raise MemoryError
    while length:
        count = min(length, <size_t>DECODED_BATCH_COUNT)
        length -= count
        for i in range(count):
            if not unpack_binary(&data, end, &members[i]) or (code == HASH_CODE and not unpack_binary(&data, end, &values[i])):
                return None
            if code == ZSET_CODE and not unpack_score(&data, end, &scores[i]):
                return None
            if entries != NULL:
                dict_prefetch(entries, &members[i])
        for i in range(count):
            if not add_new_element(collection, code, &members[i], &values[i], &scores[i]):
                return None
    return collection if data == end else None


cdef inline bint add_new_element(object collection, int code, Argument* member, Argument* value, double* score) except -1:
    """Add an element to a large collection. Return False if it repeats a member."""
    if code == SET_CODE:
        return put_in_set(<LargeSet>collection, member)
    if code == HASH_CODE:
        return hash_set(&(<LargeHash>collection).entries, member, value)
    if code == ZSET_CODE:
        return put_score(<LargeSortedSet>collection, member, score[0])
    if not push_element(&(<LargeList>collection).chunks, member, False):
        raise MemoryError
    return True
