# Decoder of Redis' RDB value format, for strings, lists, sets, sorted sets and hashes. The input is untrusted.
#
# - A collection is first converted to the items of our own encoding (`packed.pxi`), whichever of Redis' encodings it has.
#   A small one is then complete. A large one is built from the items, as on a replica.
# - The decoder reports no errors. It declines damaged and unusual input, and `hypercache.values.rdb` decodes or refuses that.

cdef enum:
    # Value types, named as in Redis' rdb.h.
    RDB_STRING = 0
    RDB_LIST = 1
    RDB_SET = 2
    RDB_HASH = 4
    RDB_ZSET_2 = 5
    RDB_LIST_ZIPLIST = 10
    RDB_SET_INTSET = 11
    RDB_ZSET_ZIPLIST = 12
    RDB_HASH_ZIPLIST = 13
    RDB_LIST_QUICKLIST = 14
    RDB_HASH_LISTPACK = 16
    RDB_ZSET_LISTPACK = 17
    RDB_LIST_QUICKLIST_2 = 18
    RDB_SET_LISTPACK = 20

cdef enum:
    # The first byte of a string that is not raw. Integers of 2 and 4 bytes lie between the two.
    RDB_INT_8 = 0xC0
    RDB_LZF = 0xC3
    LZF_MAX_RATIO = 88  # a back reference of 3 bytes yields at most 264
    QUICKLIST_PLAIN = 1
    QUICKLIST_PACKED = 2
    INTSET_HEAD_BYTES = 8

cdef struct RdbString:
    uint8_t encoding  # its first byte
    const uint8_t* ptr
    size_t size
    size_t raw_size   # if it is compressed


cdef inline int collection_code(int kind) noexcept nogil:
    """Return our type code for an RDB type, or 0 unless it is a collection that the core reads."""
    if kind in (RDB_LIST, RDB_LIST_ZIPLIST, RDB_LIST_QUICKLIST, RDB_LIST_QUICKLIST_2):
        return LIST_CODE
    if kind in (RDB_SET, RDB_SET_INTSET, RDB_SET_LISTPACK):
        return SET_CODE
    if kind in (RDB_ZSET_2, RDB_ZSET_ZIPLIST, RDB_ZSET_LISTPACK):
        return ZSET_CODE
    return HASH_CODE if kind in (RDB_HASH, RDB_HASH_ZIPLIST, RDB_HASH_LISTPACK) else 0


cdef bint read_rdb_length(const uint8_t** cursor, const uint8_t* end, size_t* length) noexcept nogil:
    """Read a length of up to 32 bits. Return False if the data is incomplete or has another encoding."""
    cdef const uint8_t* ptr = cursor[0]
    cdef int size
    if ptr >= end or ptr[0] > 0x80:
        return False
    size = 1 if ptr[0] < 0x40 else 2 if ptr[0] < 0x80 else 5
    if end - ptr < size:
        return False
    if size == 5:
        length[0] = <size_t>ptr[1] << 24 | ptr[2] << 16 | ptr[3] << 8 | ptr[4]
    else:
        length[0] = ptr[0] if size == 1 else (ptr[0] & 63) << 8 | ptr[1]
    cursor[0] = ptr + size
    return True


cdef bint lzf_decompress(const uint8_t* ptr, const uint8_t* end, char* out, size_t size) noexcept nogil:
    """Decompress LZF data to exactly `size` bytes. Return False if it is damaged."""
    cdef size_t done = 0, count, back, i
    cdef uint8_t control
    while ptr < end:
        control = ptr[0]
        ptr += 1
        if control < 32:
            count = control + 1
            if count > <size_t>(end - ptr) or count > size - done:
                return False
            memcpy(out + done, ptr, count)
            ptr += count
        else:
            count = control >> 5
            if end - ptr < (2 if count == 7 else 1):
                return False
            if count == 7:
                count += ptr[0]
                ptr += 1
            count += 2
            back = ((control & 31) << 8 | ptr[0]) + 1
            ptr += 1
            if back > done or count > size - done:
                return False
            for i in range(done, done + count):
                out[i] = out[i - back]
        done += count
    return done == size


cdef inline bint read_element_count(const uint8_t** cursor, const uint8_t* end, int kind, size_t* count) noexcept nogil:
    """Read how many elements a collection has. A whole listpack, ziplist or intset counts as one."""
    if kind in (RDB_LIST, RDB_SET, RDB_HASH, RDB_ZSET_2, RDB_LIST_QUICKLIST, RDB_LIST_QUICKLIST_2):
        return read_rdb_length(cursor, end, count)
    count[0] = 1
    return True


cdef inline bint locate_rdb_string(const uint8_t** cursor, const uint8_t* end, RdbString* string) noexcept nogil:
    """Find the data of a string and pass over it. Return False if it is incomplete or unusual."""
    cdef const uint8_t* ptr = cursor[0]
    if ptr >= end:
        return False
    string.encoding, string.size, string.raw_size = ptr[0], 0, 0
    if RDB_INT_8 <= ptr[0] < RDB_LZF:
        string.size = 1 << (ptr[0] - RDB_INT_8)
        ptr += 1
    elif ptr[0] == RDB_LZF:
        ptr += 1
        if not read_rdb_length(&ptr, end, &string.size) or not read_rdb_length(&ptr, end, &string.raw_size):
            return False
    elif not read_rdb_length(&ptr, end, &string.size):
        return False
    if string.size > <size_t>(end - ptr):
        return False
    string.ptr, cursor[0] = ptr, ptr + string.size
    return True


cdef int compare_members(const void* one, const void* other) noexcept nogil:
    cdef const Member* first = <const Member*>one
    cdef const Member* second = <const Member*>other
    if first.score != second.score:
        return 1 if first.score > second.score else -1
    return compare_strings(&first.string, &second.string)


cdef bint may_have_duplicates(Argument* packed) noexcept nogil:
    """Return whether two members of a packed set, sorted set or hash have the same hash value."""
    cdef uint64_t[MEMBERS_MAX_COUNT] seen
    cdef PackedReader value
    cdef Argument string
    cdef int code = packed.ptr[0], count = 0, i
    if not open_packed(packed.ptr, packed.size, code, &value):
        return True
    while value.count:
        next_string(&value, &string)
        seen[count] = hash_of(string.ptr, string.size)
        for i in range(count):
            if seen[i] == seen[count]:
                return True
        count += 1
        if code == ZSET_CODE:
            next_score(&value)
        elif code == HASH_CODE:
            next_string(&value, &string)
    return False


@cython.final
@cython.no_gc
cdef class RdbDecoder:
    """Decodes one value, or any number of strings. Each method returns False to decline the input."""

    cdef const uint8_t* ptr
    cdef const uint8_t* end
    # The last string, if it was compressed or an integer.
    cdef OutputBuffer text
    cdef char[NUMBER_MAX_BYTES] digits
    # The items of a collection, after room for the header of a packed value, and their number.
    cdef OutputBuffer items
    cdef size_t count
    # The result: the type code (0 for a string), and either a large collection or the bytes of a string or packed value.
    cdef int code
    cdef object large
    cdef Argument data

    def __dealloc__(self):
        free(self.text.ptr)
        free(self.items.ptr)

    cdef bint decode(self, Argument* dump) except -1:
        """Decode a DUMP payload, ignoring its footer."""
        cdef size_t elements = 0, _
        if dump.size <= DUMP_FOOTER_BYTES:
            return False
        cdef int kind = <uint8_t>dump.ptr[0]
        self.ptr, self.end = <const uint8_t*>dump.ptr + 1, <const uint8_t*>dump.ptr + dump.size - DUMP_FOOTER_BYTES
        if kind == RDB_STRING:
            return self.read_string(&self.data) and self.ptr == self.end
        self.code = collection_code(kind)
        if not self.code or not read_element_count(&self.ptr, self.end, kind, &elements):
            return False
        reserve(&self.items, dump.size)
        self.items.size = PACKED_HEAD_BYTES
        for _ in range(elements):
            if not self.read_element(kind):
                return False
        if self.ptr != self.end or not self.count or (self.code >= ZSET_CODE and self.count & 1):
            return False
        return (self.code != ZSET_CODE or self.sort()) and self.build()

    cdef inline bint read_string(self, Argument* string) except -1:
        """Read a string, which is valid until the next one is read."""
        cdef RdbString found
        if not locate_rdb_string(&self.ptr, self.end, &found):
            return False
        if found.encoding < RDB_INT_8:
            string.ptr, string.size = <const char*>found.ptr, found.size
            return True
        if found.encoding < RDB_LZF:
            view_number(little_endian(found.ptr, found.size), self.digits, string)
            return True
        if not 0 < found.raw_size <= found.size * LZF_MAX_RATIO:
            return False
        string.ptr, string.size = reserve(&self.text, found.raw_size), found.raw_size
        return lzf_decompress(found.ptr, found.ptr + found.size, self.text.ptr, found.raw_size)

    cdef inline bint read_element(self, int kind) except -1:
        cdef Argument string
        cdef size_t container = QUICKLIST_PACKED
        if kind == RDB_LIST_QUICKLIST_2 and not read_rdb_length(&self.ptr, self.end, &container):
            return False
        if container not in (QUICKLIST_PLAIN, QUICKLIST_PACKED) or not self.read_string(&string):
            return False
        if kind in (RDB_LIST, RDB_SET) or container == QUICKLIST_PLAIN:
            return self.add_item(&string)
        if kind == RDB_HASH:
            return self.add_item(&string) and self.read_string(&string) and self.add_item(&string)
        if kind == RDB_ZSET_2:
            return self.add_item(&string) and self.read_score()
        if kind == RDB_SET_INTSET:
            return self.add_intset(<const uint8_t*>string.ptr, string.size)
        return self.add_listpack(<const uint8_t*>string.ptr, string.size, kind <= RDB_LIST_QUICKLIST)

    cdef inline bint read_score(self) except -1:
        cdef double score
        if self.end - self.ptr < 8:
            return False
        memcpy(&score, self.ptr, 8)
        self.ptr += 8
        encode_score(&self.items, score)
        self.count += 1
        return True

    cdef inline bint add_item(self, Argument* string) except -1:
        """Append an item. Every second item of a sorted set is the text of a score."""
        cdef double score = 0
        if self.code != ZSET_CODE or not self.count & 1:
            encode_string(&self.items, string.ptr, string.size)
        elif to_score(string.ptr, string.size, &score):
            encode_score(&self.items, score)
        else:
            try:
                encode_score(&self.items, float(bytes_of(string)))
            except ValueError:
                return False
        self.count += 1
        return True

    cdef bint add_listpack(self, const uint8_t* ptr, size_t size, bint is_ziplist) except -1:
        """Append the elements of a listpack or a ziplist."""
        cdef size_t pos = ZIPLIST_HEAD_BYTES if is_ziplist else LISTPACK_HEAD_BYTES, before = self.count, used
        cdef char[NUMBER_MAX_BYTES] digits
        cdef Argument string
        if size <= pos or <uint32_t>little_endian(ptr, 4) != size or ptr[size - 1] != LISTPACK_END:
            return False
        cdef size_t count = <uint16_t>little_endian(ptr + pos - 2, 2)
        while pos < size - 1:
            if is_ziplist:
                used = read_ziplist_element(ptr + pos, size - 1 - pos, digits, &string)
            else:
                used = read_listpack_element(ptr + pos, size - 1 - pos, digits, &string)
            if not used or not self.add_item(&string):
                return False
            pos += used
        return count == self.count - before or count == LISTPACK_UNKNOWN_COUNT

    cdef bint add_intset(self, const uint8_t* ptr, size_t size) except -1:
        """Append the elements of an intset: their width, their count, and the integers in ascending order."""
        cdef char[NUMBER_MAX_BYTES] digits
        cdef Argument string
        cdef int64_t number, previous = 0
        if size < INTSET_HEAD_BYTES:
            return False
        cdef size_t width = <uint32_t>little_endian(ptr, 4), count = <uint32_t>little_endian(ptr + 4, 4), i
        if width not in (2, 4, 8) or size != INTSET_HEAD_BYTES + width * count:
            return False
        for i in range(count):
            number = little_endian(ptr + INTSET_HEAD_BYTES + i * width, width)
            if i and number <= previous:
                return False
            view_number(number, digits, &string)
            self.add_item(&string)
            previous = number
        return True

    cdef bint sort(self) except -1:
        """Put the items of a sorted set in ascending order, and decline NaN. Redis writes a large one in descending order."""
        cdef size_t count = self.count // 2, descents = 0, i
        cdef const uint8_t* ptr = <const uint8_t*>self.items.ptr + PACKED_HEAD_BYTES
        cdef const uint8_t* end = <const uint8_t*>self.items.ptr + self.items.size
        cdef Member* member
        cdef Member* members = <Member*>malloc(count * sizeof(Member))
        if members == NULL:
            raise MemoryError
        try:
            for i in range(count):
                if not unpack_binary(&ptr, end, &members[i].string) or not unpack_score(&ptr, end, &members[i].score):
                    return False
                if i and compare_members(&members[i - 1], &members[i]) > 0:
                    descents += 1
            if not descents:
                return True
            if descents < count - 1:
                qsort(members, count, sizeof(Member), compare_members)
            # All strings have been read, so their buffer is free.
            reserve(&self.text, self.items.size)
            self.text.size = PACKED_HEAD_BYTES
            for i in range(count):
                member = &members[i if descents < count - 1 else count - 1 - i]
                encode_string(&self.text, member.string.ptr, member.string.size)
                encode_score(&self.text, member.score)
            self.items, self.text = self.text, self.items
            return True
        finally:
            free(members)

    cdef bint build(self) except -1:
        """Make a packed value of the items if they fit, as `Table.put` would, and otherwise a large collection."""
        cdef size_t length = self.count // (2 if self.code >= ZSET_CODE else 1)
        cdef PackedBuilder builder
        builder.ptr, builder.size = self.items.ptr + PACKED_HEAD_BYTES, self.items.size - PACKED_HEAD_BYTES
        if length <= COMPACT_MAX_COUNT:
            builder.count = <uint32_t>self.count
            finish(&builder, self.code, &self.data)
            if self.data.size <= COMPACT_MAX_BYTES:
                return self.code == LIST_CODE or not may_have_duplicates(&self.data)
        self.large = large_from_items(self.code, <const uint8_t*>builder.ptr, <const uint8_t*>builder.ptr + builder.size, length)
        return self.large is not None


def rdb_decode(bytes dump not None):
    """Return the value of a DUMP payload whose checksum has been verified, or None if Python must decode or refuse it."""
    cdef RdbDecoder decoder = RdbDecoder.__new__(RdbDecoder)
    cdef Argument payload
    view_bytes(dump, &payload)
    if not decoder.decode(&payload):
        return None
    if decoder.large is not None:
        return decoder.large
    return unpacked(decoder.data.ptr, decoder.data.size) if decoder.code else bytes_of(&decoder.data)
