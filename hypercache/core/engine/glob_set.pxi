# A set of glob patterns that is matched against a string at once.

cdef struct ListedGlob:
    Argument pattern
    # The size of its literal prefix, which rejects most strings.
    size_t prefix_size


@cython.final
cdef class GlobSet:
    """Glob patterns in the order of their addition."""

    # The `hypercache.resp.glob.Glob` of each pattern.
    cdef dict globs
    # The patterns, and an entry for each. None after a change, until the next match.
    cdef list patterns
    cdef ListedGlob* entries

    def __cinit__(self):
        self.globs = {}

    def __dealloc__(self):
        free(self.entries)

    def __len__(self):
        return len(self.globs)

    def add(self, glob):
        """Add a pattern."""
        self.globs[<bytes?>glob.text], self.patterns = glob, None

    def discard(self, bytes pattern not None):
        """Remove a pattern, if it is in the set."""
        self.globs.pop(pattern, None)
        self.patterns = None

    cpdef list matching(self, bytes text):
        """Return the patterns that match a string."""
        cdef Argument string = Argument(PyBytes_AsString(text), len(text))
        cdef list found = []
        cdef Py_ssize_t index = self.next_match(&string, 0)
        while index < len(self.patterns):
            found.append(self.patterns[index])
            index = self.next_match(&string, index + 1)
        return found

    cdef inline bint matches_any(self, Argument* string) except -1:
        cdef Py_ssize_t index = self.next_match(string, 0)
        return index < len(self.patterns)

    cdef Py_ssize_t next_match(self, Argument* string, Py_ssize_t first) except -1:
        """Return the index of the next pattern that matches a string, or the number of patterns if none does."""
        cdef ListedGlob* entry
        cdef Py_ssize_t index
        cdef size_t size
        if self.patterns is None:
            self.list_patterns()
        for index in range(first, len(self.patterns)):
            entry = &self.entries[index]
            size = entry.prefix_size
            # Related patterns differ at the end of their prefixes.
            if size and (
                size > string.size
                or string.ptr[size - 1] != entry.pattern.ptr[size - 1]
                or memcmp(string.ptr, entry.pattern.ptr, size)
            ):
                continue
            if size + 1 == entry.pattern.size and entry.pattern.ptr[size] == c"*":
                return index
            if entry.pattern.size <= PATTERN_MAX_BYTES:
                if is_match(&entry.pattern, string):
                    return index
            elif self.globs[self.patterns[index]].matches(bytes_of(string)):
                return index
        return len(self.patterns)

    cdef int list_patterns(self) except -1:
        cdef ListedGlob* entry = <ListedGlob*>realloc(self.entries, (len(self.globs) + 1) * sizeof(ListedGlob))
        cdef bytes pattern
        if entry == NULL:
            raise MemoryError
        self.entries = entry
        self.patterns = list(self.globs)
        for pattern in self.patterns:
            entry[0] = ListedGlob(Argument(PyBytes_AS_STRING(pattern), PyBytes_GET_SIZE(pattern)), 0)
            while entry.prefix_size < entry.pattern.size and entry.pattern.ptr[entry.prefix_size] not in b"*?[\\":
                entry.prefix_size += 1
            entry += 1
        return 0
