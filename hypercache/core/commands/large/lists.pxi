# Large lists and their commands.


@cython.final
cdef class LongList:
    """Equivalent of `hypercache.values.lists.List` for many or long elements.

    Args:
        elements: the initial elements.
    """

    cdef Chunks chunks

    def __cinit__(self, elements=()):
        self.push(elements, left=False)

    def __dealloc__(self):
        end_chunks(&self.chunks)

    def __len__(self):
        return self.chunks.total

    def __getitem__(self, int64_t place):
        cdef Argument text
        cdef Element element
        if place < 0:
            place += self.chunks.total
        if not 0 <= place < self.chunks.total:
            raise IndexError("index out of range")
        element = element_at(&self.chunks, place)
        next_element(&self.chunks, &element, &text)
        return text_of(&text)

    def __iter__(self):
        cdef int64_t place = 0
        while place < self.chunks.total:
            yield from self.cut(place, place + LOOKED_AT_COUNT)
            place += LOOKED_AT_COUNT

    def __reversed__(self):
        cdef int64_t place = self.chunks.total
        while place > 0:
            yield from reversed(self.cut(max(<int64_t>0, place - LOOKED_AT_COUNT), place))
            place -= LOOKED_AT_COUNT

    @property
    def size(self):
        """Approximate memory use in bytes."""
        return self.chunks.taken

    def push(self, elements, *, bint left):
        """Push elements at one end, one by one."""
        cdef Argument text
        for element in elements:
            see_bytes(element, &text)
            if not push_element(&self.chunks, &text, left):
                raise MemoryError

    def take(self, int64_t count, *, bint left):
        """Pop up to `count` elements from one end and return them, outermost first."""
        cdef int64_t size = self.chunks.total
        count = max(<int64_t>0, min(count, size))
        taken = self.cut(0, count) if left else self.cut(size - count, size)[::-1]
        drop_elements(&self.chunks, count, left)
        return taken

    def cut(self, int64_t begin, int64_t end):
        """Return the slice from `begin` to `end`, which must not be negative."""
        cdef list found = []
        cdef Argument text
        cdef Element element
        end = min(end, self.chunks.total)
        if begin < end:
            element = element_at(&self.chunks, begin)
        while begin < end:
            next_element(&self.chunks, &element, &text)
            found.append(text_of(&text))
            begin += 1
        return found

    def set(self, int64_t place, bytes element not None):
        """Replace an element."""
        cdef Argument text
        see_bytes(element, &text)
        replace_element(&self.chunks, place + self.chunks.total if place < 0 else place, &text)

    def put_beside(self, bytes pivot not None, bytes element not None, *, bint before):
        """Insert an element next to the first occurrence of `pivot`. Return False if there is none."""
        cdef Argument text, other
        see_bytes(pivot, &other)
        see_bytes(element, &text)
        return insert_beside(&self.chunks, &other, &text, before)

    def drop(self, bytes element not None, int64_t count):
        """Remove the first `count` occurrences of an element (negative: the last; 0: all). Return the number removed."""
        cdef Argument text
        see_bytes(element, &text)
        return drop_same(&self.chunks, &text, count)

    def copied(self):
        """Return a copy."""
        cdef LongList copy = LongList()
        if not copy_chunks(&self.chunks, &copy.chunks):
            raise MemoryError
        return copy

    def encoded(self):
        """Serialize as `LIST.encode` does."""
        cdef Output out
        cdef Argument text
        cdef Element element
        element.chunk, element.at = 0, chunk_at(&self.chunks, 0).begin if self.chunks.used else 0
        begin_telling(&out, self.chunks.total)
        while next_element(&self.chunks, &element, &text):
            tell_text(&out, text.at, text.size)
        return end_telling(&out)

    def shed(self, int most):
        """Free up to this many chunks, leaving the list unusable. Return whether any remain."""
        return shed_chunks(&self.chunks, most)


cdef enum:
    LOOKED_AT_COUNT = 256


cdef int replace_element(Chunks* chunks, int64_t place, Argument* text) except -1:
    cdef Element element = element_at(chunks, place)
    cdef Argument old
    see_element(room_of(chunk_at(chunks, element.chunk)) + element.at, &old)
    if not splice_element(chunks, element, element_bytes(old.size), text):
        raise MemoryError
    divide_chunk(chunks, element.chunk)
    trim_chunk(chunks, element.chunk)
    return 0


cdef bint insert_beside(Chunks* chunks, Argument* pivot, Argument* text, bint before) except -1:
    """Insert an element next to the first occurrence of `pivot`. Return False if there is none."""
    cdef Element element, next
    cdef Argument found
    next.chunk, next.at = 0, chunk_at(chunks, 0).begin
    while True:
        element = next
        if not next_element(chunks, &next, &found):
            return False
        if is_same(&found, pivot):
            break
    if not before:
        element.at += <uint32_t>element_bytes(found.size)
    if not splice_element(chunks, element, 0, text):
        raise MemoryError
    chunk_at(chunks, element.chunk).count += 1
    chunks.total += 1
    divide_chunk(chunks, element.chunk)
    return True


cdef int64_t drop_same(Chunks* chunks, Argument* wanted, int64_t count) noexcept nogil:
    """Remove occurrences of an element as LREM does. Return the number removed."""
    cdef int64_t left = chunks.total, gone = 0
    cdef uint32_t which = chunks.used - 1 if count < 0 else 0, at
    cdef Element element
    cdef Argument text
    cdef Chunk* chunk
    cdef size_t size
    if count and -left < count < left:
        left = count if count > 0 else -count
    while left:
        chunk = chunk_at(chunks, which)
        at = chunk.end if count < 0 else chunk.begin
        while left and at != (chunk.begin if count < 0 else chunk.end):
            if count < 0:
                at -= <uint32_t>bytes_before(room_of(chunk) + at)
            see_element(room_of(chunk) + at, &text)
            size = element_bytes(text.size)
            if is_same(&text, wanted):
                element.chunk, element.at = which, at
                # Shrinking cannot fail.
                splice_element(chunks, element, size, NULL)
                chunk.count -= 1
                left -= 1
                gone += 1
            elif count >= 0:
                at += <uint32_t>size
        if chunk.count:
            trim_chunk(chunks, which)
        else:
            remove_chunk(chunks, which)
            if count >= 0:
                which -= 1
        if count < 0 and not which:
            break
        which = which - 1 if count < 0 else which + 1
        if which == chunks.used:
            break
    chunks.total -= gone
    return gone


cdef int on_long_list(Engine engine, Request* request, Argument* a, LongList value, Output* out) except -1:
    cdef int op = request.op, count = request.count, at
    cdef Chunks* chunks = &value.chunks
    cdef int64_t first = 0, last = 0, size = chunks.total
    cdef Element element
    cdef Argument text
    if op == LLEN:
        add_number(out, c":", size)
        return SAME if count == 2 else NOT_HERE
    if op in (LPUSH, RPUSH, LPUSHX, RPUSHX):
        if count < 3:
            return NOT_HERE
        for at in range(2, count):
            if not push_element(chunks, &a[at], op in (LPUSH, LPUSHX)):
                raise MemoryError
        add_number(out, c":", chunks.total)
        return CHANGED
    if op in (LPOP, RPOP):
        return pop_long(engine, request, a, chunks, out)
    if op == LPOS:
        if count != 3:
            return NOT_HERE
        element.chunk, element.at = 0, chunk_at(chunks, 0).begin
        while next_element(chunks, &element, &text):
            if is_same(&text, &a[2]):
                add_number(out, c":", first)
                return SAME
            first += 1
        engine.answer_nil(out)
        return SAME
    if op == LINSERT:
        if count != 5 or not (is_word(&a[2], b"BEFORE", 6) or is_word(&a[2], b"AFTER", 5)):
            return NOT_HERE
        if not insert_beside(chunks, &a[3], &a[4], is_word(&a[2], b"BEFORE", 6)):
            add(out, b":-1\r\n", 5)
            return SAME
        add_number(out, c":", chunks.total)
        return CHANGED
    if count != (3 if op == LINDEX else 4) or not to_int64(a[2].at, a[2].size, &first):
        return NOT_HERE
    if op == LINDEX:
        if -size <= first < size:
            element = element_at(chunks, first + size if first < 0 else first)
            next_element(chunks, &element, &text)
            add_bulk(out, text.at, text.size)
        else:
            engine.answer_nil(out)
        return SAME
    if op == LREM:
        # The list may become empty.
        if not may_remove(engine):
            return NOT_HERE
        first = drop_same(chunks, &a[3], first)
        add_number(out, c":", first)
        return CHANGED if first else SAME
    if op == LSET:
        if not -size <= first < size:
            return NOT_HERE
        replace_element(chunks, first + size if first < 0 else first, &a[3])
        add(out, b"+OK\r\n", 5)
        return CHANGED
    if not to_int64(a[3].at, a[3].size, &last):
        return NOT_HERE
    bound(&first, &last, size)
    if op == LTRIM:
        if first == last and not may_remove(engine):
            return NOT_HERE
        drop_elements(chunks, size - last, False)
        drop_elements(chunks, first, True)
        add(out, b"+OK\r\n", 5)
        return CHANGED
    if op != LRANGE:
        return NOT_HERE
    add_number(out, c"*", last - first)
    if first < last:
        element = element_at(chunks, first)
    while first < last:
        next_element(chunks, &element, &text)
        add_bulk(out, text.at, text.size)
        first += 1
    return SAME


cdef int pop_long(Engine engine, Request* request, Argument* a, Chunks* chunks, Output* out) except -1:
    """Run ``LPOP|RPOP key [count]``."""
    cdef int64_t wanted = 1
    if request.count > 3 or (request.count == 3 and not (to_int64(a[2].at, a[2].size, &wanted) and wanted >= 0)):
        return NOT_HERE
    wanted = min(wanted, chunks.total)
    if wanted == chunks.total and not may_remove(engine):
        return NOT_HERE
    if request.count == 3:
        add_number(out, c"*", wanted)
    pop_elements(chunks, wanted, request.op == LPOP, out)
    return CHANGED if wanted else SAME


cdef int pop_elements(Chunks* chunks, int64_t count, bint left, Output* out) except -1:
    """Pop `count` elements from one end and append them to the reply. The list must have that many."""
    cdef Argument text
    while count:
        see_end(chunks, left, &text)
        add_bulk(out, text.at, text.size)
        drop_elements(chunks, 1, left)
        count -= 1
    return 0


cdef bint pop_long_first(Engine engine, Found* found, int64_t wanted, bint left, Output* out) except -1:
    """`pop_first` (BLPOP and similar) for a large list. Return False to fall back to Python."""
    cdef object value = value_of(found.record)
    cdef Chunks* chunks
    if type(value) is not LongList or engine.table.copies:
        return False
    chunks = &(<LongList>value).chunks
    if chunks.total <= max(wanted, <int64_t>1) and not may_remove(engine):
        return False
    add(out, b"*2\r\n", 4)
    add_bulk(out, found.key.at, found.key.size)
    if wanted:
        wanted = min(wanted, chunks.total)
        add_number(out, c"*", wanted)
    wanted = max(wanted, <int64_t>1)
    pop_elements(chunks, wanted, left, out)
    take_back(engine, found.key, found.slot, found.hashed, found.record, value, taking(engine, found.key, wanted, left))
    return True


cdef list taking(Engine engine, Argument* key, int64_t count, bint left):
    """Return the pop command to replicate, or None if changes are not journaled."""
    return None if engine.table.dirty is None else [b"lpop" if left else b"rpop", text_of(key), b"%d" % count]


cdef bint move_long_element(Engine engine, Found* source, Found* target, bint from_left, bint to_left, Output* out) except -1:
    """`move_element` if either list is large. Return False, with nothing changed, to fall back to Python."""
    cdef Packed packed
    cdef Making rest, made
    cdef Argument element
    cdef LongList one = None, other = None
    cdef bytes text
    if engine.table.copies:
        return False
    if source.record.value_size == OBJECT:
        value = value_of(source.record)
        if type(value) is not LongList:
            return False
        one = value
        see_end(&one.chunks, from_left, &element)
    elif not open_record(source.record, LIST_CODE, &packed):
        return False
    else:
        begin_with(&rest, engine.core.scratch, &packed)
        next_text(&packed, &element)
        while packed.count and not from_left:
            next_text(&packed, &element)
    # Copy the element, because its storage may be freed.
    text = text_of(&element)
    if source.record == target.record:
        drop_elements(&one.chunks, 1, from_left)
        see_bytes(text, &element)
        if not push_element(&one.chunks, &element, to_left):
            raise MemoryError
        by = None
        if engine.table.dirty is not None:
            by = [b"lmove", text_of(source.key), text_of(source.key), b"left" if from_left else b"right", b"left" if to_left else b"right"]
        take_back(engine, source.key, source.slot, source.hashed, source.record, one, by)
    else:
        if (rest.count if one is None else one.chunks.total) == 1 and not may_remove(engine):
            return False
        if target.record != NULL and target.record.value_size == OBJECT:
            value = value_of(target.record)
            if type(value) is not LongList:
                return False
            other = value
        elif target.record == NULL:
            begin_empty(&made, engine.core.scratch + 2 * COMPACT_ROOM_BYTES)
        elif open_record(target.record, LIST_CODE, &packed):
            begin_with(&made, engine.core.scratch + 2 * COMPACT_ROOM_BYTES, &packed)
        else:
            return False
        see_bytes(text, &element)
        if other is None:
            made.count += 1
            if not splice(&made, 0 if to_left else made.size, 0, &element) or not fits(&made, LIST_CODE):
                return False
        engine.count_look(target.record)
        if one is None:
            splice(&rest, 0 if from_left else rest.size - text_bytes(element.size), text_bytes(element.size), NULL)
            rest.count -= 1
            put_back(engine, source, &rest, LIST_CODE)
        else:
            drop_elements(&one.chunks, 1, from_left)
            take_back(engine, source.key, source.slot, source.hashed, source.record, one, taking(engine, source.key, 1, from_left))
        if other is None:
            put_back(engine, target, &made, LIST_CODE)
        else:
            if not push_element(&other.chunks, &element, to_left):
                raise MemoryError
            by = None if engine.table.dirty is None else [b"lpush" if to_left else b"rpush", text_of(target.key), text]
            take_back(engine, target.key, target.slot, target.hashed, target.record, other, by)
    add_bulk(out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
    engine.table.hits += 1
    return True
