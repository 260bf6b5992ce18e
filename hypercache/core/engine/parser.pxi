# Requests found in what was read. What is unusual about one is left to `hypercache.resp.parser`, which knows Redis' limits and
# texts.

cdef struct Argument:
    const char* at
    size_t size

cdef struct Request:
    int first      # of its arguments
    int count
    int op         # which command; -1 for one that Python runs
    uint32_t slot  # of its first key
    uint64_t hashed
    size_t begin   # where it begins, and the next one does
    size_t end

cdef enum:
    WHOLE = 1
    MORE = 0
    ODD = -1
    LENGTH_MAX_DIGITS = 10
    NO_LENGTH = -1
    IS_TEXT = -2  # in the place of a length: the argument is the last of `Reader.texts`


cdef inline int read_head(const char* base, size_t size, size_t* cursor, char kind, int64_t most, int64_t* number) noexcept nogil:
    """Read a line that says how many arguments follow, or how long one is, and go behind it; ODD where it is none that is plain."""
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
    """Find the second argument of what seems to be a request; most often that is a key."""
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
    """Finds the requests of one connection, however they are cut.

    A request that is not whole is remembered by the arguments that are, so that each byte is looked at once.
    """

    cdef Argument* arguments
    cdef int room
    # The request that is being read: where it begins, up to where it was read, its arguments, and what is still to come of it.
    cdef size_t begin, cursor
    cdef int first, count
    cdef int64_t missing, length
    cdef int64_t arguments_max, length_max
    # Those of its arguments that do not lie where it does, each an object; None where there are none.
    cdef list texts

    def __cinit__(self):
        self.length = NO_LENGTH

    def __dealloc__(self):
        free(self.arguments)

    cdef inline void restart(self, size_t begin) noexcept:
        """Read the next request from there on."""
        self.begin = self.cursor = begin
        self.count = 0
        self.missing = 0
        self.length = NO_LENGTH

    cdef inline size_t leave(self, size_t begin) noexcept:
        """Forget all that was read; the next request is read from there on, which is returned."""
        self.first = 0
        self.restart(begin)
        return begin

    cdef inline void keep_arguments(self) noexcept:
        """Forget the requests that were read; the arguments of the unfinished one move to the front."""
        if self.first and self.count:
            memmove(self.arguments, &self.arguments[self.first], self.count * sizeof(Argument))
        self.first = 0

    cdef inline int read(self, const char* base, size_t size, Request* request) except -2:
        """Read one request: WHOLE, or MORE of it must come, or it is ODD."""
        # Not in the object meanwhile: each byte that is read could be a part of that, for all that the compiler knows.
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
        """Take an argument that was not read."""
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
        """Return an argument as an object: a long one is one already."""
        if self.texts is not None:
            for text in self.texts:
                if PyBytes_AS_STRING(text) == argument.at:
                    return text
        return PyBytes_FromStringAndSize(argument.at, argument.size)

    cdef size_t texts_bytes(self):
        """Return how much long arguments take."""
        return 0 if self.texts is None else sum(map(len, self.texts))

    cdef inline void shift(self, size_t by) noexcept:
        """Count from where the unfinished request begins."""
        self.begin -= by
        self.cursor -= by

    cdef inline void move(self, const char* before, const char* after) noexcept:
        """Follow the bytes of an unfinished request to another place."""
        cdef int at
        for at in range(self.count):
            if self.texts is None or not self.is_text(&self.arguments[at]):
                self.arguments[at].at = after + (self.arguments[at].at - before)

    cdef bint is_text(self, Argument* argument) noexcept:
        for text in self.texts:
            if PyBytes_AS_STRING(text) == argument.at:
                return True
        return False
