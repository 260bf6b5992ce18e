# Incremental RESP request parser. Unusual requests go to `hypercache.resp.parser`, which has Redis' limits and error texts.

from libc.limits cimport INT_MAX

cdef struct Argument:
    const char* ptr
    size_t size

cdef struct Request:
    int first      # index of its first argument
    int count
    int op         # opcode; -1 if only the Python engine knows the command
    uint32_t slot  # of its first key
    uint64_t hashed
    size_t begin   # offsets of this request and of the next one
    size_t end

cdef enum:
    PARSE_COMPLETE = 1
    PARSE_INCOMPLETE = 0
    PARSE_UNUSUAL = -1
    LENGTH_MAX_DIGITS = 10
    ARGUMENTS_KEPT_COUNT = 8192  # an idle connection keeps room for at most this many arguments
    NO_LENGTH = -1
    IS_LARGE_ARG = -2  # as a length: the argument is the last of `RequestParser.large_args`


cdef inline int read_head(const char* base, size_t size, size_t* cursor, char kind, int64_t limit, int64_t* number) noexcept nogil:
    """Parse an array or bulk string header and advance the cursor. Return PARSE_UNUSUAL unless it is canonical."""
    cdef size_t first = cursor[0] + 1, pos = first
    cdef int64_t value = 0
    if first > size:
        return PARSE_INCOMPLETE
    if base[first - 1] != kind:
        return PARSE_UNUSUAL
    while pos < size and c"0" <= base[pos] <= c"9":
        if pos - first >= LENGTH_MAX_DIGITS:
            return PARSE_UNUSUAL
        value = value * 10 + (base[pos] - c"0")
        pos += 1
    if pos == size:
        return PARSE_INCOMPLETE
    if base[pos] != c"\r" or pos == first or (base[first] == c"0" and pos > first + 1):
        return PARSE_UNUSUAL
    if pos + 2 > size:
        return PARSE_INCOMPLETE
    if value > limit:
        return PARSE_UNUSUAL
    number[0] = value
    cursor[0] = pos + 2
    return PARSE_COMPLETE


cdef bint find_key(const char* base, size_t size, Argument* key) noexcept nogil:
    """Find the second argument of what looks like a request. That is usually a key."""
    cdef size_t cursor = 0
    cdef int64_t length = 0
    if (
        read_head(base, size, &cursor, c"*", size, &length) != PARSE_COMPLETE
        or read_head(base, size, &cursor, c"$", size, &length) != PARSE_COMPLETE
    ):
        return False
    cursor += <size_t>length + 2
    if read_head(base, size, &cursor, c"$", size, &length) != PARSE_COMPLETE or <size_t>length > size - cursor:
        return False
    key.ptr, key.size = base + cursor, <size_t>length
    return True


class _ArgumentHead(bytes):
    """The start of a large argument, with the length of the whole. That is all that the command logs need."""

    def __len__(self):
        return self.size


cdef object head_of(Argument* argument):
    """Return an argument for the command logs, without copying a large one."""
    if argument.size <= INLINE_MAX_BYTES:
        return PyBytes_FromStringAndSize(argument.ptr, argument.size)
    head = _ArgumentHead(PyBytes_FromStringAndSize(argument.ptr, INLINE_MAX_BYTES))
    head.size = argument.size
    return head


@cython.final
cdef class RequestParser:
    """Parses the requests of one connection, however they are split across reads.

    The parser keeps the complete arguments of an incomplete request, so it examines each byte once.
    """

    cdef Argument* arguments
    cdef int capacity
    # The current request: its start, the parse position, its arguments so far, and what is still missing.
    cdef size_t begin, cursor
    cdef int first, count
    cdef int64_t missing, length
    cdef int64_t arguments_max, length_max
    # Its large arguments, which are separate bytes objects, or None.
    cdef list large_args

    def __cinit__(self):
        self.length = NO_LENGTH

    def __dealloc__(self):
        free(self.arguments)

    cdef inline void restart(self, size_t begin) noexcept:
        """Start the next request at `begin`."""
        self.begin = self.cursor = begin
        self.count = 0
        self.missing = 0
        self.length = NO_LENGTH

    cdef inline size_t leave(self, size_t begin) noexcept:
        """Discard all parsed requests and restart at `begin`. Return `begin`."""
        self.first = 0
        self.restart(begin)
        return begin

    cdef inline void discard_complete(self) noexcept:
        """Discard the complete requests and move the arguments of the incomplete one to the front."""
        if self.first and self.count:
            memmove(self.arguments, &self.arguments[self.first], self.count * sizeof(Argument))
        self.first = 0

    cdef inline int read(self, const char* base, size_t size, Request* request) except -2:
        """Parse one request. Return PARSE_COMPLETE, PARSE_INCOMPLETE or PARSE_UNUSUAL."""
        # Use locals: the compiler must assume that the input bytes alias this object's fields.
        cdef size_t cursor = self.cursor
        cdef int64_t missing = self.missing, length = self.length
        cdef int status = PARSE_COMPLETE, index = self.first + self.count
        if not missing:
            status = read_head(base, size, &cursor, c"*", self.arguments_max, &missing)
            if status != PARSE_COMPLETE or not missing:
                return PARSE_UNUSUAL if status == PARSE_COMPLETE else status
        while missing:
            if index == self.capacity:
                self.grow()
            if length == IS_LARGE_ARG:
                self.use_large_arg(&self.arguments[index])
            else:
                if length == NO_LENGTH:
                    status = read_head(base, size, &cursor, c"$", self.length_max, &length)
                if status == PARSE_COMPLETE and size - cursor < <size_t>length + 2:
                    status = PARSE_INCOMPLETE
                if status != PARSE_COMPLETE:
                    self.cursor, self.missing, self.length, self.count = cursor, missing, length, index - self.first
                    return status
                self.arguments[index] = Argument(base + cursor, <size_t>length)
                cursor += <size_t>length + 2
            index += 1
            missing -= 1
            length = NO_LENGTH
        request.first = self.first
        request.count = index - self.first
        request.begin = self.begin
        request.end = cursor
        self.first = index
        self.restart(cursor)
        return PARSE_COMPLETE

    cdef inline int add_argument(self, const char* ptr, size_t size) except -1:
        """Append an argument that does not come from the input."""
        if self.first + self.count == self.capacity:
            self.grow()
        self.arguments[self.first + self.count] = Argument(ptr, size)
        self.count += 1
        return 0

    cdef int grow(self) except -1:
        cdef size_t capacity = 2 * <size_t>self.capacity + 64
        cdef Argument* arguments = NULL if capacity > INT_MAX else <Argument*>realloc(self.arguments, capacity * sizeof(Argument))
        if arguments == NULL:
            raise MemoryError
        self.arguments = arguments
        self.capacity = <int>capacity
        return 0

    cdef void release(self) noexcept:
        """Free the room for arguments. No request may be in progress."""
        free(self.arguments)
        self.arguments, self.capacity = NULL, 0
        self.leave(0)

    cdef int use_large_arg(self, Argument* argument) except -1:
        text = self.large_args[len(self.large_args) - 1]
        argument.ptr, argument.size = PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text)
        return 0

    cdef inline bytes bytes_of(self, Argument* argument):
        """Return an argument as bytes. A large argument is not copied."""
        if self.large_args is not None:
            for text in self.large_args:
                if PyBytes_AS_STRING(text) == argument.ptr:
                    return text
        return PyBytes_FromStringAndSize(argument.ptr, argument.size)

    cdef size_t large_args_bytes(self):
        """Return the total size of the large arguments."""
        return 0 if self.large_args is None else sum(map(len, self.large_args))

    cdef inline void shift(self, size_t by) noexcept:
        """Adjust the offsets after the incomplete request moved to the front of the buffer."""
        self.begin -= by
        self.cursor -= by

    cdef inline void move(self, const char* before, const char* after) noexcept:
        """Adjust the argument pointers after the incomplete request moved in memory."""
        cdef int i
        for i in range(self.count):
            if self.large_args is None or not self.is_large_arg(&self.arguments[i]):
                self.arguments[i].ptr = after + (self.arguments[i].ptr - before)

    cdef bint is_large_arg(self, Argument* argument) noexcept:
        for text in self.large_args:
            if PyBytes_AS_STRING(text) == argument.ptr:
                return True
        return False
