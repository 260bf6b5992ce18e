# Reply buffer: a growable, contiguous byte buffer with RESP encoders. Peer frames and log records use it too.
#
# - The capacity starts at `OUTPUT_FIRST_BYTES` and doubles, so appends take amortized constant time.
# - A writer calls `reserve`, writes in place and then adds to `size`. `reserve` may move the data.
# - An all-zero `OutputBuffer` is valid and empty. The owner frees `ptr`.
#
#   ptr
#    v
#    | bytes written      | free             |
#    0                    size               capacity

cdef struct OutputBuffer:
    char* ptr
    size_t size
    size_t capacity

cdef enum:
    OUTPUT_FIRST_BYTES = 16384
    NUMBER_MAX_BYTES = 24
    # As in `hypercache.limits`. A larger reply that may repeat data is left to Python (`hypercache.resp.reply_limit`).
    REPLY_UNCHECKED_BYTES = 1 << 20


cdef inline char* reserve(OutputBuffer* out, size_t size) except NULL:
    """Ensure space for `size` more bytes and return a pointer to it. The caller then increases `out.size`."""
    cdef size_t room
    cdef char* at
    if out.size + size > out.capacity:
        room = max(<size_t>OUTPUT_FIRST_BYTES, 2 * out.capacity)
        while room < out.size + size:
            room *= 2
        at = <char*>realloc(out.ptr, room)
        if at == NULL:
            raise MemoryError
        out.ptr, out.capacity = at, room
    return out.ptr + out.size


cdef inline int add(OutputBuffer* out, const char* text, size_t size) except -1:
    if not size:
        return 0
    memcpy(reserve(out, size), text, size)
    out.size += size
    return 0


cdef inline int format_int64(int64_t number, char* text) noexcept nogil:
    """Write a number in decimal and return its length."""
    cdef char[NUMBER_MAX_BYTES] digits
    cdef uint64_t left = <uint64_t>number if number >= 0 else 0 - <uint64_t>number
    cdef int at = NUMBER_MAX_BYTES
    while True:
        at -= 1
        digits[at] = <char>(c"0" + left % 10)
        left //= 10
        if not left:
            break
    if number < 0:
        at -= 1
        digits[at] = c"-"
    memcpy(text, &digits[at], NUMBER_MAX_BYTES - at)
    return NUMBER_MAX_BYTES - at


cdef inline int add_number(OutputBuffer* out, char kind, int64_t number) except -1:
    """Append an integer reply, or the header of an array or a bulk string."""
    cdef char* at = reserve(out, NUMBER_MAX_BYTES + 3)
    cdef int size
    at[0] = kind
    size = 1 + format_int64(number, at + 1)
    at[size] = c"\r"
    at[size + 1] = c"\n"
    out.size += size + 2
    return 0


cdef inline int add_bulk(OutputBuffer* out, const char* text, size_t size) except -1:
    cdef char* at = reserve(out, size + NUMBER_MAX_BYTES + 5)
    cdef size_t head
    at[0] = c"$"
    head = 1 + format_int64(size, at + 1)
    at[head] = c"\r"
    at[head + 1] = c"\n"
    memcpy(at + head + 2, text, size)
    at += head + 2 + size
    at[0] = c"\r"
    at[1] = c"\n"
    out.size += head + size + 4
    return 0
