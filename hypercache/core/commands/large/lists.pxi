# Large lists and their commands.


@cython.final
cdef class LargeList:
    """Equivalent of `hypercache.values.lists.List` for many or long elements.

    Args:
        elements: the initial elements.
    """

    cdef ChunkList chunks

    def __cinit__(self, elements=()):
        self.push(elements, left=False)

    def __dealloc__(self):
        free_chunks(&self.chunks)

    def __len__(self):
        return self.chunks.total

    def __getitem__(self, int64_t place):
        cdef Argument string
        cdef ListPosition element
        if place < 0:
            place += self.chunks.total
        if not 0 <= place < self.chunks.total:
            raise IndexError("index out of range")
        element = element_at(&self.chunks, place)
        next_element(&self.chunks, &element, &string)
        return bytes_of(&string)

    def __iter__(self):
        cdef int64_t index = 0
        while index < self.chunks.total:
            yield from self.cut(index, index + ITERATION_STEP_COUNT)
            index += ITERATION_STEP_COUNT

    def __reversed__(self):
        cdef int64_t index = self.chunks.total
        while index > 0:
            yield from reversed(self.cut(max(<int64_t>0, index - ITERATION_STEP_COUNT), index))
            index -= ITERATION_STEP_COUNT

    @property
    def size(self):
        """Approximate memory use in bytes."""
        return self.chunks.bytes_used

    def push(self, elements, *, bint left):
        """Push elements at one end, one by one."""
        cdef Argument string
        for element in elements:
            view_bytes(element, &string)
            if not push_element(&self.chunks, &string, left):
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
        cdef Argument string
        cdef ListPosition element
        end = min(end, self.chunks.total)
        if begin < end:
            element = element_at(&self.chunks, begin)
        while begin < end:
            next_element(&self.chunks, &element, &string)
            found.append(bytes_of(&string))
            begin += 1
        return found

    def set(self, int64_t place, bytes element not None):
        """Replace an element."""
        cdef Argument string
        view_bytes(element, &string)
        replace_element(&self.chunks, place + self.chunks.total if place < 0 else place, &string)

    def insert_next_to(self, bytes pivot not None, bytes element not None, *, bint before):
        """Insert an element next to the first occurrence of `pivot`. Return False if there is none."""
        cdef Argument string, other
        view_bytes(pivot, &other)
        view_bytes(element, &string)
        return insert_at_pivot(&self.chunks, &other, &string, before)

    def drop(self, bytes element not None, int64_t count):
        """Remove the first `count` occurrences of an element (negative: the last; 0: all). Return the number removed."""
        cdef Argument string
        view_bytes(element, &string)
        return remove_equal(&self.chunks, &string, count)

    def copied(self):
        """Return a copy. It costs one pointer per chunk."""
        cdef LargeList copy = LargeList()
        if not copy_chunks(&self.chunks, &copy.chunks):
            raise MemoryError
        return copy

    def encoded(self):
        """Serialize as `LIST.encode` does."""
        cdef OutputBuffer out
        cdef Argument string
        cdef ListPosition element
        element.chunk, element.offset = 0, chunk_at(&self.chunks, 0).begin if self.chunks.used else 0
        begin_encoding(&out, self.chunks.total)
        while next_element(&self.chunks, &element, &string):
            encode_string(&out, string.ptr, string.size)
        return end_encoding(&out)

    def shed(self, int most):
        """Free up to this many chunks, leaving the list unusable. Return whether any remain."""
        return free_some_chunks(&self.chunks, most)


cdef enum:
    ITERATION_STEP_COUNT = 256


cdef int replace_element(ChunkList* chunks, int64_t index, Argument* string) except -1:
    cdef ListPosition element = element_at(chunks, index)
    cdef Argument old
    read_element(chunk_data(chunk_at(chunks, element.chunk)) + element.offset, &old)
    if not splice_element(chunks, element, element_bytes(old.size), string):
        raise MemoryError
    split_chunk(chunks, element.chunk)
    trim_chunk(chunks, element.chunk)
    return 0


cdef bint insert_at_pivot(ChunkList* chunks, Argument* pivot, Argument* string, bint before) except -1:
    """Insert an element next to the first occurrence of `pivot`. Return False if there is none."""
    cdef ListPosition element, next
    cdef Argument found
    next.chunk, next.offset = 0, chunk_at(chunks, 0).begin
    while True:
        element = next
        if not next_element(chunks, &next, &found):
            return False
        if is_same(&found, pivot):
            break
    if not before:
        element.offset += <uint32_t>element_bytes(found.size)
    if not splice_element(chunks, element, 0, string):
        raise MemoryError
    chunk_at(chunks, element.chunk).count += 1
    chunks.total += 1
    split_chunk(chunks, element.chunk)
    return True


cdef int64_t remove_equal(ChunkList* chunks, Argument* wanted, int64_t count) except -1:
    """Remove occurrences of an element as LREM does. Return the number removed."""
    cdef int64_t left = chunks.total, gone = 0
    cdef uint32_t which = chunks.used - 1 if count < 0 else 0, pos
    cdef ListPosition element
    cdef Argument string
    cdef Chunk* chunk
    cdef size_t size
    if count and -left < count < left:
        left = count if count > 0 else -count
    while left:
        chunk = chunk_at(chunks, which)
        pos = chunk.end if count < 0 else chunk.begin
        while left and pos != (chunk.begin if count < 0 else chunk.end):
            if count < 0:
                pos -= <uint32_t>bytes_before(chunk_data(chunk) + pos)
            read_element(chunk_data(chunk) + pos, &string)
            size = element_bytes(string.size)
            if is_same(&string, wanted):
                element.chunk, element.offset = which, pos
                if not splice_element(chunks, element, size, NULL):
                    raise MemoryError
                chunk = chunk_at(chunks, which)
                chunk.count -= 1
                chunks.total -= 1
                left -= 1
                gone += 1
            elif count >= 0:
                pos += <uint32_t>size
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
    return gone


cdef int run_on_large_list(Engine engine, Request* request, Argument* a, LargeList value, OutputBuffer* out) except -1:
    cdef int op = request.op, count = request.count, i
    cdef ChunkList* chunks = &value.chunks
    cdef int64_t first = 0, last = 0, size = chunks.total
    cdef ListPosition element
    cdef Argument string
    if op == LLEN:
        add_number(out, c":", size)
        return UNCHANGED if count == 2 else FALLBACK
    if op in (LPUSH, RPUSH, LPUSHX, RPUSHX):
        if count < 3:
            return FALLBACK
        for i in range(2, count):
            if not push_element(chunks, &a[i], op in (LPUSH, LPUSHX)):
                raise MemoryError
        add_number(out, c":", chunks.total)
        return CHANGED
    if op in (LPOP, RPOP):
        return pop_large(engine, request, a, chunks, out)
    if op == LPOS:
        if count != 3:
            return FALLBACK
        element.chunk, element.offset = 0, chunk_at(chunks, 0).begin
        while next_element(chunks, &element, &string):
            if is_same(&string, &a[2]):
                add_number(out, c":", first)
                return UNCHANGED
            first += 1
        engine.reply_nil(out)
        return UNCHANGED
    if op == LINSERT:
        if count != 5 or not (is_word(&a[2], b"BEFORE", 6) or is_word(&a[2], b"AFTER", 5)):
            return FALLBACK
        if not insert_at_pivot(chunks, &a[3], &a[4], is_word(&a[2], b"BEFORE", 6)):
            add(out, b":-1\r\n", 5)
            return UNCHANGED
        add_number(out, c":", chunks.total)
        return CHANGED
    if count != (3 if op == LINDEX else 4) or not to_int64(a[2].ptr, a[2].size, &first):
        return FALLBACK
    if op == LINDEX:
        if -size <= first < size:
            element = element_at(chunks, first + size if first < 0 else first)
            next_element(chunks, &element, &string)
            add_bulk(out, string.ptr, string.size)
        else:
            engine.reply_nil(out)
        return UNCHANGED
    if op == LREM:
        first = remove_equal(chunks, &a[3], first)
        add_number(out, c":", first)
        return CHANGED if first else UNCHANGED
    if op == LSET:
        if not -size <= first < size:
            return FALLBACK
        replace_element(chunks, first + size if first < 0 else first, &a[3])
        add(out, b"+OK\r\n", 5)
        return CHANGED
    if not to_int64(a[3].ptr, a[3].size, &last):
        return FALLBACK
    bound(&first, &last, size)
    if op == LTRIM:
        drop_elements(chunks, size - last, False)
        drop_elements(chunks, first, True)
        add(out, b"+OK\r\n", 5)
        return CHANGED
    if op != LRANGE:
        return FALLBACK
    add_number(out, c"*", last - first)
    if first < last:
        element = element_at(chunks, first)
    while first < last:
        next_element(chunks, &element, &string)
        add_bulk(out, string.ptr, string.size)
        first += 1
    return UNCHANGED


cdef int pop_large(Engine engine, Request* request, Argument* a, ChunkList* chunks, OutputBuffer* out) except -1:
    """Run ``LPOP|RPOP key [count]``."""
    cdef int64_t wanted = 1
    if request.count > 3 or (request.count == 3 and not (to_int64(a[2].ptr, a[2].size, &wanted) and wanted >= 0)):
        return FALLBACK
    wanted = min(wanted, chunks.total)
    if request.count == 3:
        add_number(out, c"*", wanted)
    pop_elements(chunks, wanted, request.op == LPOP, out)
    return CHANGED if wanted else UNCHANGED


cdef int pop_elements(ChunkList* chunks, int64_t count, bint left, OutputBuffer* out) except -1:
    """Pop `count` elements from one end and append them to the reply. The list must have that many."""
    cdef Argument string
    while count:
        peek_end(chunks, left, &string)
        add_bulk(out, string.ptr, string.size)
        drop_elements(chunks, 1, left)
        count -= 1
    return 0


cdef bint pop_large_first(Engine engine, KeyLookup* found, int64_t wanted, bint left, OutputBuffer* out) except -1:
    """`pop_first` (BLPOP and similar) for a large list. Return False to fall back to Python."""
    cdef object value = value_of(found.record)
    cdef ChunkList* chunks
    if type(value) is not LargeList or engine.table.copies:
        return False
    chunks = &(<LargeList>value).chunks
    add(out, b"*2\r\n", 4)
    add_bulk(out, found.key.ptr, found.key.size)
    if wanted:
        wanted = min(wanted, chunks.total)
        add_number(out, c"*", wanted)
    wanted = max(wanted, <int64_t>1)
    pop_elements(chunks, wanted, left, out)
    commit_in_place(engine, found.key, found.slot, found.hashed, found.record, value, pop_command(engine, found.key, wanted, left))
    return True


cdef list pop_command(Engine engine, Argument* key, int64_t count, bint left):
    """Return the pop command to replicate, or None if changes are not journaled."""
    return None if engine.table.dirty is None else [b"lpop" if left else b"rpop", bytes_of(key), b"%d" % count]


cdef bint move_large_element(
    Engine engine, KeyLookup* source, KeyLookup* target, bint from_left, bint to_left, OutputBuffer* out
) except -1:
    """`move_element` if either list is large. Return False, with nothing changed, to fall back to Python."""
    cdef PackedReader packed
    cdef PackedBuilder rest, builder
    cdef Argument element
    cdef LargeList one = None, other = None
    cdef bytes text
    if engine.table.copies:
        return False
    if source.record.value_size == OBJECT:
        value = value_of(source.record)
        if type(value) is not LargeList:
            return False
        one = value
        peek_end(&one.chunks, from_left, &element)
    elif not open_record(source.record, LIST_CODE, &packed):
        return False
    else:
        begin_with(&rest, engine.core.scratch, &packed)
        next_string(&packed, &element)
        while packed.count and not from_left:
            next_string(&packed, &element)
    # Copy the element, because its storage may be freed.
    text = bytes_of(&element)
    if source.record == target.record:
        drop_elements(&one.chunks, 1, from_left)
        view_bytes(text, &element)
        if not push_element(&one.chunks, &element, to_left):
            raise MemoryError
        by = None
        if engine.table.dirty is not None:
            by = [
                b"lmove",
                bytes_of(source.key),
                bytes_of(source.key),
                b"left" if from_left else b"right",
                b"left" if to_left else b"right",
            ]
        commit_in_place(engine, source.key, source.slot, source.hashed, source.record, one, by)
    else:
        if target.record != NULL and target.record.value_size == OBJECT:
            value = value_of(target.record)
            if type(value) is not LargeList:
                return False
            other = value
        elif target.record == NULL:
            begin_empty(&builder, engine.core.scratch + 2 * COMPACT_BUFFER_BYTES)
        elif open_record(target.record, LIST_CODE, &packed):
            begin_with(&builder, engine.core.scratch + 2 * COMPACT_BUFFER_BYTES, &packed)
        else:
            return False
        view_bytes(text, &element)
        if other is None:
            builder.count += 1
            if not splice(&builder, 0 if to_left else builder.size, 0, &element) or not fits(&builder, LIST_CODE):
                return False
        engine.count_lookup(target.record)
        if one is None:
            splice(&rest, 0 if from_left else rest.size - packed_size(element.size), packed_size(element.size), NULL)
            rest.count -= 1
            store_packed(engine, source, &rest, LIST_CODE)
        else:
            drop_elements(&one.chunks, 1, from_left)
            commit_in_place(
                engine, source.key, source.slot, source.hashed, source.record, one, pop_command(engine, source.key, 1, from_left)
            )
        if other is None:
            store_packed(engine, target, &builder, LIST_CODE)
        else:
            if not push_element(&other.chunks, &element, to_left):
                raise MemoryError
            by = None if engine.table.dirty is None else [b"lpush" if to_left else b"rpush", bytes_of(target.key), text]
            commit_in_place(engine, target.key, target.slot, target.hashed, target.record, other, by)
    add_bulk(out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
    engine.table.hits += 1
    return True
