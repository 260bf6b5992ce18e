# Large sets and their commands.


@cython.final
cdef class LongSet:
    """Equivalent of `hypercache.values.sets.Set` for many or long members.

    Args:
        members: the initial members, without duplicates.
        has_words: whether the set has ever had a non-integer member.
    """

    cdef Rows rows
    cdef bint has_words

    def __cinit__(self, members=(), has_words=False):
        self.has_words = has_words
        if not begin_rows(&self.rows):
            raise MemoryError
        for member in members:
            self.put(member)

    def __dealloc__(self):
        end_rows(&self.rows)

    def __len__(self):
        return self.rows.count

    def __contains__(self, member):
        return member in texts_of(self, &self.rows)

    def __getitem__(self, places):
        return texts_of(self, &self.rows)[places]

    def __iter__(self):
        return iter(texts_of(self, &self.rows))

    @property
    def size(self):
        """Approximate memory use in bytes."""
        return self.rows.taken

    def put(self, bytes member not None):
        """Add a member. Return whether it is new."""
        cdef Argument text
        see_bytes(member, &text)
        return put_in_set(self, &text) == 1

    def discard(self, bytes member not None):
        """Remove a member. Return whether it existed."""
        cdef Argument text
        see_bytes(member, &text)
        return drop_from_set(self, &text)

    def scan(self, cursor, count):
        """Return the next cursor (0 at the end) and some members."""
        return texts_of(self, &self.rows).scan(cursor, count)

    @property
    def says_its_encoding(self):
        """Whether the members alone determine the encoding. A set that once had non-integers never becomes an intset again."""
        return not self.has_words or any(not is_integer(member) for member in self)

    def is_intset(self, packing):
        """Return whether Redis would use the intset encoding."""
        return not self.has_words and self.rows.count <= <int64_t>packing.set_max_intset_entries

    def shown(self, packing):
        """Return the members in the order in which Redis would return them, if that is defined."""
        return sorted(self, key=int) if self.is_intset(packing) else list(self)

    def copied(self):
        """Return a copy."""
        cdef LongSet copy = LongSet((), self.has_words)
        if not copy_rows(&self.rows, &copy.rows, behind_member):
            raise MemoryError
        return copy

    def encoded(self):
        """Serialize as `SET.encode` does."""
        cdef Output out
        cdef uint32_t place
        begin_telling(&out, self.rows.count)
        for place in range(self.rows.count):
            tell_text(&out, row_text(self.rows.at[place]), self.rows.at[place].size)
        return end_telling(&out)

    def shed(self, int most):
        """Free up to this many members, leaving the set unusable. Return whether any remain."""
        return shed_rows(&self.rows, most)


Sequence.register(LongSet)


cdef bint is_integer(bytes member) noexcept:
    cdef int64_t number
    return to_int64(PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member), &number)


cdef size_t behind_member(Row* row) noexcept nogil:
    return 0


cdef int put_in_set(LongSet value, Argument* member) except -1:
    """Add a member. Return 1 if it is new, otherwise 0."""
    cdef uint64_t hashed = hash_of(member.at, member.size)
    cdef int64_t number
    if entry_for(&value.rows, hashed, member)[0]:
        return 0
    if new_row(&value.rows, hashed, member, 0) == NULL:
        raise MemoryError
    value.has_words = value.has_words or not to_int64(member.at, member.size, &number)
    return 1


cdef bint drop_from_set(LongSet value, Argument* member) noexcept nogil:
    """Remove a member. Return whether it existed."""
    cdef Row* row = take_row(&value.rows, member)
    if row != NULL:
        free_row(&value.rows, row, 0)
    return row != NULL


cdef int on_long_set(Engine engine, Request* request, Argument* a, LongSet value, Output* out) except -1:
    cdef int op = request.op, count = request.count, at
    cdef Rows* rows = &value.rows
    cdef int64_t answer = 0
    cdef uint32_t place
    if op == SISMEMBER:
        if count != 3:
            return NOT_HERE
        add_number(out, c":", find_row(rows, &a[2]) != NULL)
        return SAME
    if op == SMISMEMBER:
        add_number(out, c"*", count - 2)
        for at in range(2, count):
            add_number(out, c":", find_row(rows, &a[at]) != NULL)
        return SAME if count > 2 else NOT_HERE
    if op == SCARD:
        add_number(out, c":", rows.count)
        return SAME if count == 2 else NOT_HERE
    if op == SMEMBERS:
        if count != 2 or not value.has_words:
            return NOT_HERE
        add_number(out, c"~" if engine.resp3 else c"*", rows.count)
        for place in range(rows.count):
            add_bulk(out, row_text(rows.at[place]), rows.at[place].size)
        return SAME
    if op == SSCAN:
        return answer_part(request, a, rows, op, out)
    if op == SRANDMEMBER:
        return answer_drawn(engine, request, a, rows, op, out)
    if op == SPOP:
        return take_drawn(engine, request, a, value, out)
    if count < 3 or (op == SREM and rows.count <= <uint32_t>count and not may_remove(engine)):
        return NOT_HERE
    for at in range(2, count):
        answer += put_in_set(value, &a[at]) if op == SADD else drop_from_set(value, &a[at])
    add_number(out, c":", answer)
    return CHANGED if answer else SAME


cdef int take_drawn(Engine engine, Request* request, Argument* a, LongSet value, Output* out) except -1:
    """Run ``SPOP key [count]``."""
    cdef Rows* rows = &value.rows
    cdef int64_t wanted = 1
    cdef Argument text
    cdef list taken = []
    if request.count > 3 or (request.count == 3 and not (to_int64(a[2].at, a[2].size, &wanted) and 0 <= wanted < DRAWN_MAX_COUNT)):
        return NOT_HERE
    if rows.count > <uint32_t>DRAWN_FROM_MAX_COUNT or (wanted >= rows.count and not may_remove(engine)):
        return NOT_HERE
    rng = engine.core.server.rng
    if request.count == 3:
        add_number(out, c"~" if engine.resp3 else c"*", min(wanted, <int64_t>rows.count))
    for place in drawn(rng, range(rows.count), wanted) if request.count == 3 else (any_place(rng, <int>rows.count),):
        taken.append(text_in(rows.at[<uint32_t>place]))
    for member in taken:
        see_bytes(member, &text)
        add_bulk(out, text.at, text.size)
        drop_from_set(value, &text)
    if not taken:
        return SAME
    # Replicate the result, because the choice is random.
    engine.core.told = [b"srem", text_of(&a[1]), *taken]
    return CHANGED


cdef bint combine_long(Engine engine, Request* request, Argument* a, Found* found, int count, int64_t most, Output* out) except -1:
    """`run_on_sets` if any of the sets is large. Return False to fall back to Python."""
    cdef int op = request.op, at, smallest = 0
    cdef bint stores = op in (SINTERSTORE, SUNIONSTORE, SDIFFSTORE)
    cdef list sets = []
    cdef LongSet value, result
    cdef int64_t kept = 0
    for at in range(count):
        held = None if found[at].record == NULL else value_of(found[at].record)
        if held is not None and type(held) is not LongSet and type(held) is not Set:
            return False
        sets.append(held if type(held) is LongSet else LongSet(held or ()))
        if len(sets[at]) < len(sets[smallest]):
            smallest = at
    if op in (SUNION, SUNIONSTORE):
        result = LongSet()
        for value in sets:
            keep_members(result, value, (), False, 0)
    else:
        smallest = 0 if op in (SDIFF, SDIFFSTORE) else smallest
        value = sets.pop(smallest)
        packing = engine.core.server.packing
        if op == SINTERSTORE and value.is_intset(packing):
            # Redis iterates an intset in sorted order.
            value = LongSet(value.shown(packing))
        result = None if op == SINTERCARD else LongSet()
        kept = keep_members(result, value, tuple(sets), op not in (SDIFF, SDIFFSTORE), most)
    if op == SINTERCARD:
        add_number(out, c":", kept)
    elif stores:
        if is_awaited(engine, &a[1]):
            return False
        add_number(out, c":", result.rows.count)
    else:
        members = result.shown(engine.core.server.packing) if not result.has_words else None
        add_number(out, c"~" if engine.resp3 else c"*", result.rows.count)
        for at in range(<int>result.rows.count):
            if members is None:
                add_bulk(out, row_text(result.rows.at[at]), result.rows.at[at].size)
            else:
                member = members[at]
                add_bulk(out, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member))
    for at in range(count):
        count_read(engine, &found[at])
    if stores and result.rows.count:
        engine.store.put(text_of(&a[1]), result)
    elif stores:
        engine.store.delete(text_of(&a[1]))
    return True


cdef int64_t keep_members(LongSet result, LongSet value, tuple others, bint wanted, int64_t most) except -1:
    """Add to `result` the members that all `others` have or, if not ``wanted``, that none has.

    Stops at the given maximum (0: no limit) and returns their number. If `result` is None, they are only counted.
    """
    cdef Argument text
    cdef uint32_t place
    cdef LongSet other
    cdef int64_t kept = 0
    for place in range(value.rows.count):
        see_text(value.rows.at[place], &text)
        for other in others:
            if (find_row(&other.rows, &text) != NULL) != wanted:
                break
        else:
            kept += 1
            if result is not None:
                put_in_set(result, &text)
            if kept == most:
                break
    return kept


cdef bint move_long_member(Engine engine, Found* source, Found* target, Argument* member, Output* out) except -1:
    """`move_member` for a large source. Return False to fall back to Python."""
    cdef object value = value_of(source.record), other = None
    cdef Packed packed
    cdef Making made
    cdef Argument found
    cdef bint is_new = True
    if type(value) is not LongSet or engine.table.copies or (len(value) == 1 and not may_remove(engine)):
        return False
    if target.record == NULL:
        begin_empty(&made, engine.core.scratch)
    elif target.record.value_size == OBJECT:
        other = value_of(target.record)
        if type(other) is not LongSet:
            return False
    elif open_record(target.record, SET_CODE, &packed):
        begin_with(&made, engine.core.scratch, &packed)
        is_new = not find_text(&packed, member, 1, &found)
    else:
        return False
    if other is None and is_new:
        made.count += 1
        if not splice(&made, made.size, 0, member) or not fits(&made, SET_CODE):
            return False
    engine.count_look(source.record)
    if source.record != target.record:
        engine.count_look(target.record)
    if other is value or not drop_from_set(value, member):
        add_number(out, c":", find_row(&(<LongSet>value).rows, member) != NULL)
        return True
    add(out, b":1\r\n", 4)
    by = None if engine.table.dirty is None else [b"srem", text_of(source.key), text_of(member)]
    take_back(engine, source.key, source.slot, source.hashed, source.record, value, by)
    if other is None:
        if is_new:
            put_back(engine, target, &made, SET_CODE)
    elif put_in_set(other, member):
        by = None if engine.table.dirty is None else [b"sadd", text_of(target.key), text_of(member)]
        take_back(engine, target.key, target.slot, target.hashed, target.record, other, by)
    return True
