# Decoder of one node of a stream in Redis' RDB format. The input is untrusted.
#
# As in `rdb_decoder.pxi`, damaged and unusual input is declined, and `hypercache.values.rdb` decodes or refuses it.

cdef enum:
    # The flags of an entry, named as in Redis' t_stream.c.
    STREAM_ITEM_DELETED = 1
    STREAM_ITEM_SAME_FIELDS = 2
    STREAM_ID_BYTES = 16


@cython.final
@cython.no_gc
cdef class StreamNodeDecoder:
    """Reads the listpack of a node: the first entry's field names, then each entry. Methods return False or None to decline it."""

    cdef const uint8_t* ptr
    cdef const uint8_t* end  # the listpack's last byte
    cdef size_t count  # of the elements that were read
    cdef char[NUMBER_MAX_BYTES] digits

    cdef tuple decode(self, Argument* packed, uint64_t first_ms, uint64_t first_number):
        """Return the ids and the rows of the entries that are not deleted."""
        cdef const uint8_t* head = <const uint8_t*>packed.ptr
        cdef int64_t flags = 0, number = 0
        cdef uint64_t ms = 0, sequence = 0
        cdef list ids = [], rows = [], fields, row
        if packed.size <= LISTPACK_HEAD_BYTES or <uint32_t>little_endian(head, 4) != packed.size:
            return None
        self.ptr, self.end = head + LISTPACK_HEAD_BYTES, head + packed.size - 1
        if self.end[0] != LISTPACK_END or not (self.read_number(&number) and self.read_number(&number)):
            return None
        fields = self.read_strings(1)
        if fields is None or not self.read_number(&number):
            return None
        while self.ptr < self.end:
            if not (self.read_number(&flags) and self.read_sum(first_ms, &ms) and self.read_sum(first_number, &sequence)):
                return None
            row = self.read_values(fields) if flags & STREAM_ITEM_SAME_FIELDS else self.read_strings(2)
            if row is None or not self.read_number(&number):
                return None
            if not flags & STREAM_ITEM_DELETED:
                ids.append((ms, sequence))
                rows.append(tuple(row))
        number = <uint16_t>little_endian(head + LISTPACK_HEAD_BYTES - 2, 2)
        return (ids, rows) if <size_t>number == self.count or number == LISTPACK_UNKNOWN_COUNT else None

    cdef inline bint read(self, Argument* string) noexcept:
        cdef size_t used = read_listpack_element(self.ptr, self.end - self.ptr, self.digits, string)
        self.ptr += used
        self.count += 1
        return used != 0

    cdef inline bint read_number(self, int64_t* number) noexcept:
        cdef Argument string
        return self.read(&string) and to_int64(string.ptr, string.size, number)

    cdef inline bint read_sum(self, uint64_t first, uint64_t* total) noexcept:
        """Read a part of an id, as a difference from ``first``. Decline one that wraps around: Raft log entries differ on those."""
        cdef int64_t difference = 0
        if not self.read_number(&difference):
            return False
        total[0] = first + <uint64_t>difference
        return (total[0] < first) == (difference < 0)

    cdef list read_strings(self, int width):
        """Read a count, and ``width`` times as many strings."""
        cdef int64_t count = 0, _
        cdef Argument string
        cdef list strings = []
        if not self.read_number(&count) or not 0 <= count <= self.end - self.ptr:
            return None
        for _ in range(count * width):
            if not self.read(&string):
                return None
            strings.append(bytes_of(&string))
        return strings

    cdef list read_values(self, list fields):
        """Read a value for each field, and return them alternately."""
        cdef Argument string
        cdef list row = []
        for field in fields:
            if not self.read(&string):
                return None
            row.append(field)
            row.append(bytes_of(&string))
        return row


def rdb_stream_node(bytes data not None, Py_ssize_t pos):
    """Return the ids and rows of the node at `pos` and the position after it, or None if Python must decode or refuse it."""
    cdef RdbDecoder strings = RdbDecoder.__new__(RdbDecoder)
    cdef StreamNodeDecoder decoder = StreamNodeDecoder.__new__(StreamNodeDecoder)
    cdef const uint8_t* start = <const uint8_t*>PyBytes_AS_STRING(data)
    cdef uint64_t first_ms, first_number
    cdef Argument string
    if not 0 <= pos <= len(data):
        return None
    strings.ptr, strings.end = start + pos, start + len(data)
    if not strings.read_string(&string) or string.size != STREAM_ID_BYTES:
        return None
    first_ms, first_number = hc_u64(<const uint8_t*>string.ptr), hc_u64(<const uint8_t*>string.ptr + 8)
    entries = decoder.decode(&string, first_ms, first_number) if strings.read_string(&string) else None
    return None if entries is None else (*entries, strings.ptr - start)
