# Large hashes and their commands.

cdef enum:
    LENGTH_BYTES = 4  # size of the length prefix of a value


@cython.final
cdef class LargeHash:
    """Equivalent of `hypercache.values.hashes.Hash` for many or long fields.

    Args:
        pairs: the initial (field, value) pairs.
    """

    cdef Dict entries

    def __cinit__(self, pairs=()):
        if not dict_init(&self.entries):
            raise MemoryError
        for field, value in pairs:
            self.put(field, value)

    def __dealloc__(self):
        dict_free(&self.entries)

    def __len__(self):
        return self.entries.count

    def __contains__(self, field):
        return field in self.fields

    def __iter__(self):
        return iter(self.fields)

    def __getitem__(self, bytes field not None):
        value = self.get(field)
        if value is None:
            raise KeyError(field)
        return value

    def get(self, bytes field not None, other=None):
        """Return a field's value, or the default if it is absent."""
        cdef Argument text
        cdef DictEntry* row
        view_bytes(field, &text)
        row = dict_find(&self.entries, &text)
        if row == NULL:
            return other
        view_value(row, &text)
        return bytes_of(&text)

    def items(self):
        """Yield each field and its value."""
        cdef Argument text
        cdef uint32_t place = 0
        while place < self.entries.count:
            view_value(self.entries.ptr[place], &text)
            yield member_bytes(self.entries.ptr[place]), bytes_of(&text)
            place += 1

    def keys(self):
        """Return the fields."""
        return self.fields

    def values(self):
        """Yield each value."""
        return (value for _, value in self.items())

    @property
    def fields(self):
        """The fields, for sampling and scanning."""
        return member_view(self, &self.entries)

    @property
    def size(self):
        """Approximate memory use in bytes."""
        return self.entries.bytes_used

    def put(self, bytes field not None, bytes value not None):
        """Set a field; return whether it is new."""
        cdef Argument name, text
        view_bytes(field, &name)
        view_bytes(value, &text)
        return hash_set(&self.entries, &name, &text) == 1

    def put_keeping_ttl(self, bytes field not None, bytes value not None):
        """Set a field's value, adding the field if needed."""
        self.put(field, value)

    def discard(self, bytes field not None):
        """Remove a field. Return whether it existed."""
        cdef Argument text
        view_bytes(field, &text)
        return drop_field(&self.entries, &text)

    def copied(self):
        """Return a copy."""
        cdef LargeHash copy = LargeHash()
        if not dict_copy(&self.entries, &copy.entries, hash_payload_size):
            raise MemoryError
        return copy

    def encoded(self):
        """Serialize as `HASH.encode` does."""
        cdef OutputBuffer out
        cdef Argument text
        cdef uint32_t place
        begin_encoding(&out, 2 * <uint64_t>self.entries.count)
        for place in range(self.entries.count):
            encode_string(&out, entry_member(self.entries.ptr[place]), self.entries.ptr[place].size)
            view_value(self.entries.ptr[place], &text)
            encode_string(&out, text.ptr, text.size)
        return end_encoding(&out)

    def shed(self, int most):
        """Free up to this many fields, leaving the hash unusable. Return whether any remain."""
        return dict_free_some(&self.entries, most)


cdef inline void view_value(DictEntry* row, Argument* text) noexcept nogil:
    """Get the value of a hash entry."""
    cdef uint32_t size
    memcpy(&size, entry_payload(row), LENGTH_BYTES)
    text.ptr, text.size = entry_payload(row) + LENGTH_BYTES, size


cdef size_t hash_payload_size(DictEntry* row) noexcept nogil:
    cdef Argument text
    view_value(row, &text)
    return LENGTH_BYTES + text.size


cdef int hash_set(Dict* rows, Argument* field, Argument* value) except -1:
    """Set a field. Return 1 if it is new, otherwise 0."""
    cdef uint64_t hashed = hash_of(field.ptr, field.size)
    cdef uint64_t* entry = dict_bucket(rows, hashed, field)
    cdef size_t before, after = DICT_ENTRY_HEAD_BYTES + field.size + LENGTH_BYTES + value.size
    cdef uint32_t size = <uint32_t>value.size
    cdef DictEntry* row = bucket_entry(entry[0])
    cdef bint is_new = row == NULL
    if is_new:
        row = dict_add(rows, hashed, field, LENGTH_BYTES + value.size)
    else:
        before = DICT_ENTRY_HEAD_BYTES + field.size + hash_payload_size(row)
        if allocation_size(before) != allocation_size(after):
            row = <DictEntry*>realloc(row, usable_size(after))
            if row != NULL:
                rows.ptr[row.index] = row
                entry[0] = make_bucket(row, hashed)
                rows.bytes_used += allocation_size(after) - allocation_size(before)
    if row == NULL:
        raise MemoryError
    memcpy(entry_payload(row), &size, LENGTH_BYTES)
    memcpy(entry_payload(row) + LENGTH_BYTES, value.ptr, value.size)
    return is_new


cdef bint drop_field(Dict* rows, Argument* field) noexcept nogil:
    """Remove a field. Return whether it existed."""
    cdef DictEntry* row = dict_unlink(rows, field)
    cdef Argument value
    if row == NULL:
        return False
    view_value(row, &value)
    dict_free_entry(rows, row, LENGTH_BYTES + value.size)
    return True


cdef int run_on_large_hash(Engine engine, Request* request, Argument* a, LargeHash value, OutputBuffer* out) except -1:
    cdef int op = request.op, count = request.count, i = 2
    cdef Dict* rows = &value.entries
    cdef DictEntry* row
    cdef size_t start = out.size
    cdef bint checked = False
    cdef Argument text
    cdef int64_t answer = 0
    if op == HGET or op == HSTRLEN or op == HEXISTS:
        if count != 3:
            return FALLBACK
        row = dict_find(rows, &a[2])
        if row != NULL:
            view_value(row, &text)
        if op != HGET:
            add_number(out, c":", 0 if row == NULL else 1 if op == HEXISTS else <int64_t>text.size)
        elif row == NULL:
            engine.reply_nil(out)
        else:
            add_bulk(out, text.ptr, text.size)
        return UNCHANGED
    if op == HMGET:
        add_number(out, c"*", count - 2)
        for i in range(2, count):
            if not checked and out.size - start > REPLY_UNCHECKED_BYTES:
                checked = True
                if has_repeats(a, 2, count):
                    out.size = start
                    return FALLBACK
            row = dict_find(rows, &a[i])
            if row == NULL:
                engine.reply_nil(out)
            else:
                view_value(row, &text)
                add_bulk(out, text.ptr, text.size)
        return UNCHANGED if count > 2 else FALLBACK
    if op == HLEN:
        add_number(out, c":", rows.count)
        return UNCHANGED if count == 2 else FALLBACK
    if op in (HGETALL, HKEYS, HVALS):
        return reply_fields(engine, request, rows, out)
    if op == HSCAN:
        return scan_dict(request, a, rows, op, out)
    if op == HRANDFIELD:
        return reply_random_entries(engine, request, a, rows, op, out)
    if op == HDEL:
        if count < 3 or (rows.count <= <uint32_t>count and not can_delete(engine)):
            return FALLBACK
        for i in range(2, count):
            answer += drop_field(rows, &a[i])
        add_number(out, c":", answer)
        return CHANGED if answer else UNCHANGED
    if op in (HINCRBY, HINCRBYFLOAT):
        return increment_large_field(request, a, rows, out)
    if count < 4 or count & 1 or (op == HSETNX and count != 4):
        return FALLBACK
    if op == HSETNX and dict_find(rows, &a[2]) != NULL:
        add(out, b":0\r\n", 4)
        return UNCHANGED
    while i < count:
        answer += hash_set(rows, &a[i], &a[i + 1])
        i += 2
    if op == HMSET:
        add(out, b"+OK\r\n", 5)
    else:
        add_number(out, c":", answer)
    return CHANGED


cdef int reply_fields(Engine engine, Request* request, Dict* rows, OutputBuffer* out) except -1:
    """Run HGETALL, HKEYS or HVALS."""
    cdef int op = request.op
    cdef uint32_t index
    cdef Argument text
    if request.count != 2:
        return FALLBACK
    if op == HGETALL and engine.resp3:
        add_number(out, c"%", rows.count)
    else:
        add_number(out, c"*", 2 * <int64_t>rows.count if op == HGETALL else rows.count)
    for index in range(rows.count):
        if op != HVALS:
            add_bulk(out, entry_member(rows.ptr[index]), rows.ptr[index].size)
        if op != HKEYS:
            view_value(rows.ptr[index], &text)
            add_bulk(out, text.ptr, text.size)
    return UNCHANGED


cdef int increment_large_field(Request* request, Argument* a, Dict* rows, OutputBuffer* out) except -1:
    """Run ``HINCRBY key field integer`` or ``HINCRBYFLOAT key field number``."""
    cdef char[FLOAT_BUFFER_BYTES] sum
    cdef DictEntry* row
    cdef Argument text
    cdef int64_t number = 0, by = 0
    if request.count != 4:
        return FALLBACK
    text.ptr, text.size = b"0", 1
    row = dict_find(rows, &a[2])
    if row != NULL:
        view_value(row, &text)
    if request.op == HINCRBYFLOAT:
        text.size = add_float_strings(&text, &a[3], sum)
        if not text.size:
            return FALLBACK
    else:
        if not to_int64(a[3].ptr, a[3].size, &by) or not to_int64(text.ptr, text.size, &number):
            return FALLBACK
        if (by > 0 and number > MAX_INT64 - by) or (by < 0 and number < -MAX_INT64 - 1 - by):
            return FALLBACK
        text.size = format_int64(number + by, sum)
    text.ptr = sum
    hash_set(rows, &a[2], &text)
    if request.op == HINCRBY:
        add_number(out, c":", number + by)
    else:
        add_bulk(out, text.ptr, text.size)
    return CHANGED
