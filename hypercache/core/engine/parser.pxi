# Incremental RESP request parser. Unusual requests go to `hypercache.resp.parser`, which has Redis' limits and error texts.

cdef struct Argument:
    const char* at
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
    WHOLE = 1
    MORE = 0
    ODD = -1
    LENGTH_MAX_DIGITS = 10
    NO_LENGTH = -1
    IS_TEXT = -2  # as a length: the argument is the last of `RequestParser.large_args`


cdef inline int read_head(const char* base, size_t size, size_t* cursor, char kind, int64_t most, int64_t* number) noexcept nogil:
    """Parse an array or bulk string header and advance the cursor. Return PARSE_UNUSUAL unless it is canonical."""
    cdef size_t first = cursor[0] + 1, at = first
    cdef int64_t value = 0
    if first > size:
        return MORE
    if base[first - 1] != kind:
        return ODD
    while at < size and c"0" <= base[at] <= c"9":
        if at - first >= LENGTH_MAX_DIGITS:
            return ODD
        value = value * 10 + (base[at] - c"0")
        at += 1
    if at == size:
        return MORE
    if base[at] != c"\r" or at == first or (base[first] == c"0" and at > first + 1):
        return ODD
    if at + 2 > size:
        return MORE
    if value > most:
        return ODD
    number[0] = value
    cursor[0] = at + 2
    return WHOLE


cdef bint find_key(const char* base, size_t size, Argument* key) noexcept nogil:
    """Find the second argument of what looks like a request. That is usually a key."""
    cdef size_t cursor = 0
    cdef int64_t length = 0
    if read_head(base, size, &cursor, c"*", size, &length) != WHOLE or read_head(base, size, &cursor, c"$", size, &length) != WHOLE:
        return False
    cursor += <size_t>length + 2
    if read_head(base, size, &cursor, c"$", size, &length) != WHOLE or <size_t>length > size - cursor:
        return False
    key.at, key.size = base + cursor, <size_t>length
    return True


@cython.final
cdef class Reader:
    """Parses the requests of one connection, however they are split across reads.

    The parser keeps the complete arguments of an incomplete request, so it examines each byte once.
    """

    cdef Argument* arguments
    cdef int room
    # The current request: its start, the parse position, its arguments so far, and what is still missing.
    cdef size_t begin, cursor
    cdef int first, count
    cdef int64_t missing, length
    cdef int64_t arguments_max, length_max
    # Its large arguments, which are separate bytes objects, or None.
    cdef list texts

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

    cdef inline void keep_arguments(self) noexcept:
        """Discard the complete requests and move the arguments of the incomplete one to the front."""
        if self.first and self.count:
            memmove(self.arguments, &self.arguments[self.first], self.count * sizeof(Argument))
        self.first = 0

    cdef inline int read(self, const char* base, size_t size, Request* request) except -2:
        """Parse one request. Return PARSE_COMPLETE, PARSE_INCOMPLETE or PARSE_UNUSUAL."""
        # Use locals: the compiler must assume that the input bytes alias this object's fields.
        cdef size_t cursor = self.cursor
        cdef int64_t missing = self.missing, length = self.length
        cdef int status = WHOLE, place = self.first + self.count
        if not missing:
            status = read_head(base, size, &cursor, c"*", self.arguments_max, &missing)
            if status != WHOLE or not missing:
                return ODD if status == WHOLE else status
        while missing:
            if place == self.room:
                self.grow()
            if length == IS_TEXT:
                self.take_text(&self.arguments[place])
            else:
                if length == NO_LENGTH:
                    status = read_head(base, size, &cursor, c"$", self.length_max, &length)
                if status == WHOLE and size - cursor < <size_t>length + 2:
                    status = MORE
                if status != WHOLE:
                    self.cursor, self.missing, self.length, self.count = cursor, missing, length, place - self.first
                    return status
                self.arguments[place] = Argument(base + cursor, <size_t>length)
                cursor += <size_t>length + 2
            place += 1
            missing -= 1
            length = NO_LENGTH
        request.first = self.first
        request.count = place - self.first
        request.begin = self.begin
        request.end = cursor
        self.first = place
        self.restart(cursor)
        return WHOLE

    cdef inline int add_argument(self, const char* at, size_t size) except -1:
        """Append an argument that does not come from the input."""
        if self.first + self.count == self.room:
            self.grow()
        self.arguments[self.first + self.count] = Argument(at, size)
        self.count += 1
        return 0

    cdef int grow(self) except -1:
        cdef Argument* arguments = <Argument*>realloc(self.arguments, (2 * self.room + 64) * sizeof(Argument))
        if arguments == NULL:
            raise MemoryError
        self.arguments = arguments
        self.room = 2 * self.room + 64
        return 0

    cdef int take_text(self, Argument* argument) except -1:
        text = self.texts[len(self.texts) - 1]
        argument.at, argument.size = PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text)
        return 0

    cdef inline bytes text_of(self, Argument* argument):
        """Return an argument as bytes. A large argument is not copied."""
        if self.texts is not None:
            for text in self.texts:
                if PyBytes_AS_STRING(text) == argument.at:
                    return text
        return PyBytes_FromStringAndSize(argument.at, argument.size)

    cdef size_t texts_bytes(self):
        """Return the total size of the large arguments."""
        return 0 if self.texts is None else sum(map(len, self.texts))

    cdef inline void shift(self, size_t by) noexcept:
        """Adjust the offsets after the incomplete request moved to the front of the buffer."""
        self.begin -= by
        self.cursor -= by

    cdef inline void move(self, const char* before, const char* after) noexcept:
        """Adjust the argument pointers after the incomplete request moved in memory."""
        cdef int at
        for at in range(self.count):
            if self.texts is None or not self.is_text(&self.arguments[at]):
                self.arguments[at].at = after + (self.arguments[at].at - before)

    cdef bint is_text(self, Argument* argument) noexcept:
        for text in self.texts:
            if PyBytes_AS_STRING(text) == argument.at:
                return True
        return False
