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
    # From this size on, data is read into its final buffer and written from where it is, even if that takes a system call more.
    LARGE_DATA_BYTES = 1 << 15
    # As in `hypercache.limits`. A larger reply that may repeat data is left to Python (`hypercache.resp.reply_limit`).
    REPLY_UNCHECKED_BYTES = 1 << 20

# While a read command runs under a memory limit: its buffer, and the size that this may not exceed.
cdef OutputBuffer* limited_buffer = NULL
cdef size_t limited_size = 0


class ReplyTooLargeError(Exception):
    """`limited_buffer` would exceed `limited_size`."""


cdef inline char* reserve(OutputBuffer* out, size_t size) except NULL:
    """Ensure space for `size` more bytes and return a pointer to it. The caller then increases `out.size`."""
    if out.size + size > out.capacity:
        grow_buffer(out, out.size + size)
    return out.ptr + out.size


cdef int grow_buffer(OutputBuffer* out, size_t needed) except -1:
    cdef size_t capacity = max(<size_t>OUTPUT_FIRST_BYTES, 2 * out.capacity)
    cdef char* ptr
    while capacity < needed:
        capacity *= 2
    if out == limited_buffer:
        if needed > limited_size:
            raise ReplyTooLargeError
        capacity = min(capacity, limited_size)
    ptr = <char*>realloc(out.ptr, capacity)
    if ptr == NULL:
        raise MemoryError
    out.ptr, out.capacity = ptr, capacity
    return 0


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
    cdef int pos = NUMBER_MAX_BYTES
    while True:
        pos -= 1
        digits[pos] = <char>(c"0" + left % 10)
        left //= 10
        if not left:
            break
    if number < 0:
        pos -= 1
        digits[pos] = c"-"
    memcpy(text, &digits[pos], NUMBER_MAX_BYTES - pos)
    return NUMBER_MAX_BYTES - pos


cdef inline int add_number(OutputBuffer* out, char kind, int64_t number) except -1:
    """Append an integer reply, or the header of an array or a bulk string."""
    cdef char* ptr = reserve(out, NUMBER_MAX_BYTES + 3)
    cdef int size
    ptr[0] = kind
    size = 1 + format_int64(number, ptr + 1)
    ptr[size] = c"\r"
    ptr[size + 1] = c"\n"
    out.size += size + 2
    return 0


cdef inline int add_bulk(OutputBuffer* out, const char* text, size_t size) except -1:
    cdef char* ptr = reserve(out, size + NUMBER_MAX_BYTES + 5)
    cdef size_t head
    ptr[0] = c"$"
    head = 1 + format_int64(size, ptr + 1)
    ptr[head] = c"\r"
    ptr[head + 1] = c"\n"
    memcpy(ptr + head + 2, text, size)
    ptr += head + 2 + size
    ptr[0] = c"\r"
    ptr[1] = c"\n"
    out.size += head + size + 4
    return 0
