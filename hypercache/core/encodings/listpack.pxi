# Readers of the elements of Redis' listpacks and ziplists, for untrusted input. `hypercache.values.listpack` is the Python
# equivalent.
#
#   listpack  | size 4 | count 2 | element | ... | 255 |              element  | encoding | data | its own size 1-5 |
#   ziplist   | size 4 | tail 4 | count 2 | element | ... | 255 |     element  | previous size 1 or 5 | encoding | data |
#
# Each reader gets at least one byte. It returns the element's size, or 0 if it is damaged, and formats an integer into `digits`.

cdef enum:
    LISTPACK_HEAD_BYTES = 6
    ZIPLIST_HEAD_BYTES = 10
    LISTPACK_END = 255
    LISTPACK_UNKNOWN_COUNT = 0xFFFF


cdef inline int64_t little_endian(const uint8_t* ptr, size_t size) noexcept nogil:
    """Read a signed integer of 1 to 8 bytes."""
    cdef int64_t number = <int8_t>ptr[size - 1]
    while size > 1:
        size -= 1
        number = number * 256 + ptr[size - 1]
    return number


cdef inline void view_number(int64_t number, char* digits, Argument* string) noexcept nogil:
    string.ptr, string.size = digits, format_int64(number, digits)


cdef size_t read_listpack_element(const uint8_t* ptr, size_t left, char* digits, Argument* string) noexcept nogil:
    cdef uint8_t code = ptr[0]
    cdef size_t size, rest
    if code > 0xF4:
        return 0
    size = 1 if code < 0xC0 else 2 if code < 0xF0 else 5 if code == 0xF0 else 9 if code == 0xF4 else code - 0xF1 + 3
    if size > left:
        return 0
    if code < 0x80:
        view_number(code, digits, string)
    elif 0xC0 <= code < 0xE0:
        view_number(((code & 31) << 8 | ptr[1]) - (8192 if code & 16 else 0), digits, string)
    elif code > 0xF0:
        view_number(little_endian(ptr + 1, size - 1), digits, string)
    else:
        string.ptr = <const char*>ptr + size
        string.size = code & 63 if size == 1 else (code & 15) << 8 | ptr[1] if size == 2 else <uint32_t>little_endian(ptr + 1, 4)
        size += string.size
    if size >= left or not ptr[size]:
        # Python reads a size with a leading zero.
        return 0
    rest = size
    while rest:
        size += 1
        rest >>= 7
    return size if size <= left else 0


cdef size_t read_ziplist_element(const uint8_t* ptr, size_t left, char* digits, Argument* string) noexcept nogil:
    cdef size_t head = 2 if ptr[0] < 254 else 6, size
    if ptr[0] == LISTPACK_END or head > left:
        return 0
    cdef uint8_t code = ptr[head - 1]
    ptr += head
    left -= head
    if 0xF1 <= code <= 0xFD:
        view_number(code - 0xF1, digits, string)
        return head
    if code >= 0xC0:
        size = 1 if code == 0xFE else 2 if code == 0xC0 else 3 if code == 0xF0 else 4 if code == 0xD0 else 8 if code == 0xE0 else 0
        if not 0 < size <= left:
            return 0
        view_number(little_endian(ptr, size), digits, string)
        return head + size
    size = 0 if code < 0x40 else 1 if code < 0x80 else 4
    if size > left:
        return 0
    string.ptr = <const char*>ptr + size
    string.size = code if size == 0 else (code & 63) << 8 | ptr[0] if size == 1 else hc_u32(ptr)
    return head + size + string.size if string.size <= left - size else 0
