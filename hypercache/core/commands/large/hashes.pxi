# Large hashes and their commands.

cdef enum:
    LENGTH_BYTES = 4  # size of the length prefix of a value


@cython.final
cdef class LongHash:
    """Equivalent of `hypercache.values.hashes.Hash` for many or long fields.

    Args:
        pairs: the initial (field, value) pairs.
    """

    cdef Rows rows

    def __cinit__(self, pairs=()):
        if not begin_rows(&self.rows):
            raise MemoryError
        for field, value in pairs:
            self.put(field, value)

    def __dealloc__(self):
        end_rows(&self.rows)

    def __len__(self):
        return self.rows.count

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
        cdef Row* row
        see_bytes(field, &text)
        row = find_row(&self.rows, &text)
        if row == NULL:
            return other
        see_value(row, &text)
        return text_of(&text)

    def items(self):
        """Yield each field and its value."""
        cdef Argument text
        cdef uint32_t place = 0
        while place < self.rows.count:
            see_value(self.rows.at[place], &text)
            yield text_in(self.rows.at[place]), text_of(&text)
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
        return texts_of(self, &self.rows)

    @property
    def size(self):
        """Approximate memory use in bytes."""
        return self.rows.taken

    def put(self, bytes field not None, bytes value not None):
        """Set a field; return whether it is new."""
        cdef Argument name, text
        see_bytes(field, &name)
        see_bytes(value, &text)
        return put_under(&self.rows, &name, &text) == 1

    def amend(self, bytes field not None, bytes value not None):
        """Set a field's value, adding the field if needed."""
        self.put(field, value)

    def discard(self, bytes field not None):
        """Remove a field. Return whether it existed."""
        cdef Argument text
        see_bytes(field, &text)
        return drop_field(&self.rows, &text)

    def copied(self):
        """Return a copy."""
        cdef LongHash copy = LongHash()
        if not copy_rows(&self.rows, &copy.rows, behind_field):
            raise MemoryError
        return copy

    def encoded(self):
        """Serialize as `HASH.encode` does."""
        cdef Output out
        cdef Argument text
        cdef uint32_t place
        begin_telling(&out, 2 * <uint64_t>self.rows.count)
        for place in range(self.rows.count):
            tell_text(&out, row_text(self.rows.at[place]), self.rows.at[place].size)
            see_value(self.rows.at[place], &text)
            tell_text(&out, text.at, text.size)
        return end_telling(&out)

    def shed(self, int most):
        """Free up to this many fields, leaving the hash unusable. Return whether any remain."""
        return shed_rows(&self.rows, most)


cdef inline void see_value(Row* row, Argument* text) noexcept nogil:
    """Get the value of a hash entry."""
    cdef uint32_t size
    memcpy(&size, behind_text(row), LENGTH_BYTES)
    text.at, text.size = behind_text(row) + LENGTH_BYTES, size


cdef size_t behind_field(Row* row) noexcept nogil:
    cdef Argument text
    see_value(row, &text)
    return LENGTH_BYTES + text.size


cdef int put_under(Rows* rows, Argument* field, Argument* value) except -1:
    """Set a field. Return 1 if it is new, otherwise 0."""
    cdef uint64_t hashed = hash_of(field.at, field.size)
    cdef uint64_t* entry = entry_for(rows, hashed, field)
    cdef size_t before, after = ROW_HEAD_BYTES + field.size + LENGTH_BYTES + value.size
    cdef uint32_t size = <uint32_t>value.size
    cdef Row* row = row_in(entry[0])
    cdef bint is_new = row == NULL
    if is_new:
        row = new_row(rows, hashed, field, LENGTH_BYTES + value.size)
    else:
        before = ROW_HEAD_BYTES + field.size + behind_field(row)
        if cost_of(before) != cost_of(after):
            row = <Row*>realloc(row, room_for(after))
            if row != NULL:
                rows.at[row.place] = row
                entry[0] = entry_with(row, hashed)
                rows.taken += cost_of(after) - cost_of(before)
    if row == NULL:
        raise MemoryError
    memcpy(behind_text(row), &size, LENGTH_BYTES)
    memcpy(behind_text(row) + LENGTH_BYTES, value.at, value.size)
    return is_new


cdef bint drop_field(Rows* rows, Argument* field) noexcept nogil:
    """Remove a field. Return whether it existed."""
    cdef Row* row = take_row(rows, field)
    cdef Argument value
    if row == NULL:
        return False
    see_value(row, &value)
    free_row(rows, row, LENGTH_BYTES + value.size)
    return True


cdef int on_long_hash(Engine engine, Request* request, Argument* a, LongHash value, Output* out) except -1:
    cdef int op = request.op, count = request.count, at = 2
    cdef Rows* rows = &value.rows
    cdef Row* row
    cdef size_t start = out.size
    cdef bint checked = False
    cdef Argument text
    cdef int64_t answer = 0
    if op == HGET or op == HSTRLEN or op == HEXISTS:
        if count != 3:
            return NOT_HERE
        row = find_row(rows, &a[2])
        if row != NULL:
            see_value(row, &text)
        if op != HGET:
            add_number(out, c":", 0 if row == NULL else 1 if op == HEXISTS else <int64_t>text.size)
        elif row == NULL:
            engine.answer_nil(out)
        else:
            add_bulk(out, text.at, text.size)
        return SAME
    if op == HMGET:
        add_number(out, c"*", count - 2)
        for at in range(2, count):
            if not checked and out.size - start > REPLY_UNCHECKED_BYTES:
                checked = True
                if has_repeats(a, 2, count):
                    out.size = start
                    return NOT_HERE
            row = find_row(rows, &a[at])
            if row == NULL:
                engine.answer_nil(out)
            else:
                see_value(row, &text)
                add_bulk(out, text.at, text.size)
        return SAME if count > 2 else NOT_HERE
    if op == HLEN:
        add_number(out, c":", rows.count)
        return SAME if count == 2 else NOT_HERE
    if op in (HGETALL, HKEYS, HVALS):
        return answer_fields(engine, request, rows, out)
    if op == HSCAN:
        return answer_part(request, a, rows, op, out)
    if op == HRANDFIELD:
        return answer_drawn(engine, request, a, rows, op, out)
    if op == HDEL:
        if count < 3 or (rows.count <= <uint32_t>count and not may_remove(engine)):
            return NOT_HERE
        for at in range(2, count):
            answer += drop_field(rows, &a[at])
        add_number(out, c":", answer)
        return CHANGED if answer else SAME
    if op in (HINCRBY, HINCRBYFLOAT):
        return add_to_long(request, a, rows, out)
    if count < 4 or count & 1 or (op == HSETNX and count != 4):
        return NOT_HERE
    if op == HSETNX and find_row(rows, &a[2]) != NULL:
        add(out, b":0\r\n", 4)
        return SAME
    while at < count:
        answer += put_under(rows, &a[at], &a[at + 1])
        at += 2
    if op == HMSET:
        add(out, b"+OK\r\n", 5)
    else:
        add_number(out, c":", answer)
    return CHANGED


cdef int answer_fields(Engine engine, Request* request, Rows* rows, Output* out) except -1:
    """Run HGETALL, HKEYS or HVALS."""
    cdef int op = request.op
    cdef uint32_t place
    cdef Argument text
    if request.count != 2:
        return NOT_HERE
    if op == HGETALL and engine.resp3:
        add_number(out, c"%", rows.count)
    else:
        add_number(out, c"*", 2 * <int64_t>rows.count if op == HGETALL else rows.count)
    for place in range(rows.count):
        if op != HVALS:
            add_bulk(out, row_text(rows.at[place]), rows.at[place].size)
        if op != HKEYS:
            see_value(rows.at[place], &text)
            add_bulk(out, text.at, text.size)
    return SAME


cdef int add_to_long(Request* request, Argument* a, Rows* rows, Output* out) except -1:
    """Run ``HINCRBY key field integer`` or ``HINCRBYFLOAT key field number``."""
    cdef char[FLOATS_ROOM_BYTES] sum
    cdef Row* row
    cdef Argument text
    cdef int64_t number = 0, by = 0
    if request.count != 4:
        return NOT_HERE
    text.at, text.size = b"0", 1
    row = find_row(rows, &a[2])
    if row != NULL:
        see_value(row, &text)
    if request.op == HINCRBYFLOAT:
        text.size = add_texts_as_floats(&text, &a[3], sum)
        if not text.size:
            return NOT_HERE
    else:
        if not to_int64(a[3].at, a[3].size, &by) or not to_int64(text.at, text.size, &number):
            return NOT_HERE
        if (by > 0 and number > INT64_MOST - by) or (by < 0 and number < -INT64_MOST - 1 - by):
            return NOT_HERE
        text.size = number_text(number + by, sum)
    text.at = sum
    put_under(rows, &a[2], &text)
    if request.op == HINCRBY:
        add_number(out, c":", number + by)
    else:
        add_bulk(out, text.at, text.size)
    return CHANGED
