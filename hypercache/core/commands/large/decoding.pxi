# Large collections decoded straight into the core's classes.
#
# By way of Python objects that takes about a second per million elements. `hypercache.values._decoded_ahead` uses the steps.

cdef enum:
    DECODED_BATCH_COUNT = 32  # members whose buckets are prefetched together
    DECODED_STEP_BYTES = 128 * 1024
    DECODED_STEP_COUNT = 8192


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
    cdef const uint8_t* cursor = data
    cdef size_t length = large_length(&cursor, data + size)
    return large_from_items(data[0], cursor, data + size, length) if length else None


cdef object large_from_items(int code, const uint8_t* data, const uint8_t* end, size_t length):
    """Build a collection of `length` elements from its encoded items. Return None if they are damaged or a member is repeated."""
    collection = reserved_large(code, length)
    return collection if add_items(collection, code, &data, end, end, &length, length) and data == end else None


def decode_large_in_steps(bytes data not None, size_t start):
    """Like `decode_large` for the data from an offset on. Yield the collection after each step, or raise ValueError."""
    cdef const uint8_t* end = <const uint8_t*>PyBytes_AS_STRING(data) + PyBytes_GET_SIZE(data)
    cdef const uint8_t* cursor = <const uint8_t*>PyBytes_AS_STRING(data) + min(start, <size_t>PyBytes_GET_SIZE(data))
    cdef const uint8_t* stop
    cdef size_t length = large_length(&cursor, end)
    collection = reserved_large(data[start], length) if length else None
    while length:
        stop = cursor + min(<size_t>(end - cursor), <size_t>DECODED_STEP_BYTES)
        if not add_items(collection, data[start], &cursor, stop, end, &length, DECODED_STEP_COUNT):
            break
        yield collection
        if not length and cursor == end:
            return
    raise ValueError("this is no large collection, or it is damaged")


cdef size_t large_length(const uint8_t** cursor, const uint8_t* end) noexcept nogil:
    """Read the head of an encoded value, and return its number of elements; 0 if it is no large collection."""
    cdef const uint8_t* data = cursor[0]
    cdef uint32_t count, width
    if end - data < 6 or data[1] not in (ARRAY_16, ARRAY_32) or not LIST_CODE <= data[0] <= HASH_CODE:
        return 0
    count = hc_u32(data + 2) if data[1] == ARRAY_32 else data[2] << 8 | data[3]
    width = 1 if data[0] in (LIST_CODE, SET_CODE) else 2
    cursor[0] += 6 if data[1] == ARRAY_32 else 4
    return count // width if not count % width and COMPACT_MAX_COUNT < count // width <= <size_t>(end - cursor[0]) // 2 else 0


cdef object reserved_large(int code, size_t length):
    """Return an empty collection with room for `length` elements."""
    collection = _LARGE_CLASSES[code]()
    if code != LIST_CODE and not dict_reserve(entries_in(collection, code), length):
        raise MemoryError
    return collection


cdef inline Dict* entries_in(object collection, int code) noexcept:
    """Return the hash table of a large collection; NULL for a list."""
    if code == SET_CODE:
        return &(<LargeSet>collection).entries
    if code == HASH_CODE:
        return &(<LargeHash>collection).entries
    return &(<LargeSortedSet>collection).entries if code == ZSET_CODE else NULL


cdef bint add_items(
    object collection, int code, const uint8_t** cursor, const uint8_t* stop, const uint8_t* end, size_t* length, size_t most
) except -1:
    """Add about `most` of the `length` elements that are left, or those up to about `stop`.

    Return False if they are damaged or a member is repeated.
    """
    cdef Argument[DECODED_BATCH_COUNT] members, values
    cdef double[DECODED_BATCH_COUNT] scores
    cdef Dict* entries = entries_in(collection, code)
    cdef size_t count, i, left = length[0] - min(most, length[0])
    while length[0] > left and cursor[0] <= stop:
        count = 0
        while count < min(length[0], <size_t>DECODED_BATCH_COUNT) and cursor[0] <= stop:
            if not unpack_binary(cursor, end, &members[count]):
                return False
            if code == HASH_CODE and not unpack_binary(cursor, end, &values[count]):
                return False
            if code == ZSET_CODE and not unpack_score(cursor, end, &scores[count]):
                return False
            if entries != NULL:
                dict_prefetch(entries, &members[count])
            count += 1
        length[0] -= count
        for i in range(count):
            if not add_new_element(collection, code, &members[i], &values[i], &scores[i]):
                return False
    return True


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


def skip_items(bytes data not None, size_t start, size_t width, size_t most, size_t maximum):
    """Skip up to `most` groups of `width` MessagePack items, or fewer once they have `maximum` bytes.

    Returns the offset after them and their number. Raises ValueError for anything but nil, numbers, binaries and arrays.
    """
    cdef const uint8_t* first = <const uint8_t*>PyBytes_AS_STRING(data)
    cdef const uint8_t* end = first + PyBytes_GET_SIZE(data)
    cdef const uint8_t* cursor = first + min(start, <size_t>PyBytes_GET_SIZE(data))
    cdef size_t count = 0
    while count < most and <size_t>(cursor - first) < start + maximum:
        if not skip_group(&cursor, end, width):
            raise ValueError("an item is damaged")
        count += 1
    return cursor - first, count


cdef bint skip_group(const uint8_t** cursor, const uint8_t* end, uint64_t items) noexcept nogil:
    cdef Argument string
    cdef const uint8_t* ptr
    cdef Py_ssize_t size
    while items:
        items -= 1
        if unpack_binary(cursor, end, &string):
            continue
        ptr = cursor[0]
        if ptr == end:
            return False
        if ptr[0] < 0x80 or ptr[0] >= 0xE0 or ptr[0] == 0xC0 or ptr[0] >> 4 == 9:  # a small integer, nil or a short array
            size = 1
        elif 0xCC <= ptr[0] <= 0xD3:  # an integer of 1, 2, 4 or 8 bytes
            size = 1 + (1 << (ptr[0] & 3))
        elif ptr[0] in (ARRAY_16, ARRAY_32):
            size = 3 if ptr[0] == ARRAY_16 else 5
        else:
            return False
        if end - ptr < size:
            return False
        if ptr[0] >> 4 == 9:
            items += ptr[0] & 15
        elif ptr[0] in (ARRAY_16, ARRAY_32):
            items += hc_u32(ptr + 1) if ptr[0] == ARRAY_32 else <uint32_t>(ptr[1] << 8 | ptr[2])
        cursor[0] += size
        if items > <uint64_t>(end - cursor[0]):
            return False
    return True
