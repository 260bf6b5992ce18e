# Commands on packed lists.

cdef bint read_list(Engine engine, Request* request, Argument* a, PackedReader* value, OutputBuffer* out) except -1:
    cdef int op = request.op, count = request.count
    cdef int64_t first = 0, last = 0, size = value.count, index, _
    cdef Argument string
    if op == LLEN:
        if count != 2:
            return False
        add_number(out, c":", size)
    elif op == LINDEX:
        if count != 3 or not to_int64(a[2].ptr, a[2].size, &first):
            return False
        if not -size <= first < size:
            engine.reply_nil(out)
            return True
        for _ in range((first + size if first < 0 else first) + 1):
            next_string(value, &string)
        add_bulk(out, string.ptr, string.size)
    elif op == LPOS:
        if count != 3:
            return False
        if find_string(value, &a[2], 1, &string):
            add_number(out, c":", size - value.count - 1)
        else:
            engine.reply_nil(out)
    else:
        if count != 4 or not to_int64(a[2].ptr, a[2].size, &first) or not to_int64(a[3].ptr, a[3].size, &last):
            return False
        bound(&first, &last, size)
        add_number(out, c"*", last - first)
        for index in range(last):
            next_string(value, &string)
            if index >= first:
                add_bulk(out, string.ptr, string.size)
    return True


cdef int change_list(Request* request, Argument* a, PackedBuilder* builder, OutputBuffer* out) except -1:
    cdef int op = request.op, count = request.count, i
    cdef int64_t first = 0, last = 0, _
    cdef PackedReader value
    cdef Argument string
    if op in (LPUSH, RPUSH, LPUSHX, RPUSHX):
        if count < 3:
            return FALLBACK
        for i in range(2, count):
            if not splice(builder, 0 if op in (LPUSH, LPUSHX) else builder.size, 0, &a[i]):
                return FALLBACK
            builder.count += 1
        add_number(out, c":", builder.count)
        return CHANGED
    view(builder, &value)
    if op in (LPOP, RPOP):
        if count == 3 and to_int64(a[2].ptr, a[2].size, &first) and first >= 0:
            pop_packed(builder, first, op == LPOP, out)
            return CHANGED if first else UNCHANGED
        if count != 2:
            return FALLBACK
        next_string(&value, &string)
        while op == RPOP and value.count:
            next_string(&value, &string)
        add_bulk(out, string.ptr, string.size)
        splice(builder, start_of(builder, &string), packed_size(string.size), NULL)
        builder.count -= 1
        return CHANGED
    if op == LINSERT:
        return insert(a, count, builder, &value, out)
    if count != 4 or not to_int64(a[2].ptr, a[2].size, &first):
        return FALLBACK
    if op == LREM:
        return drop(&a[3], first, builder, &value, out)
    if op == LSET:
        if not -<int64_t>value.count <= first < <int64_t>value.count:
            return FALLBACK
        for _ in range((first + value.count if first < 0 else first) + 1):
            next_string(&value, &string)
        if not splice(builder, start_of(builder, &string), packed_size(string.size), &a[3]):
            return FALLBACK
    else:
        if not to_int64(a[3].ptr, a[3].size, &last):
            return FALLBACK
        trim(builder, &value, first, last)
    add(out, b"+OK\r\n", 5)
    return CHANGED


cdef int insert(Argument* a, int count, PackedBuilder* builder, PackedReader* value, OutputBuffer* out) except -1:
    """Run ``LINSERT key BEFORE|AFTER pivot element``."""
    cdef Argument found
    cdef bint before = is_word(&a[2], b"BEFORE", 6)
    if count != 5 or not (before or is_word(&a[2], b"AFTER", 5)):
        return FALLBACK
    if not find_string(value, &a[3], 1, &found):
        add(out, b":-1\r\n", 5)
        return UNCHANGED
    if not splice(builder, start_of(builder, &found) + (0 if before else packed_size(found.size)), 0, &a[4]):
        return FALLBACK
    builder.count += 1
    add_number(out, c":", builder.count)
    return CHANGED


cdef int drop(Argument* wanted, int64_t limit, PackedBuilder* builder, PackedReader* value, OutputBuffer* out) except -1:
    """Remove a number of occurrences of an element, from the head or, if it is negative, from the tail. 0 removes all."""
    cdef PackedReader left = value[0]
    cdef Argument found
    cdef int64_t there = 0, skipped = 0, gone = 0
    while find_string(&left, wanted, 1, &found):
        there += 1
    if limit < 0:
        skipped = max(<int64_t>0, there + limit)
    elif limit:
        there = min(there, limit)
    while skipped + gone < there:
        view(builder, &left)
        for _ in range(skipped + 1):
            find_string(&left, wanted, 1, &found)
        splice(builder, start_of(builder, &found), packed_size(found.size), NULL)
        builder.count -= 1
        gone += 1
    add_number(out, c":", gone)
    return CHANGED if gone else UNCHANGED


cdef void trim(PackedBuilder* builder, PackedReader* value, int64_t first, int64_t last) noexcept nogil:
    """Keep only the elements in a range."""
    cdef size_t begin = 0, end = 0
    cdef int64_t index
    cdef Argument string
    bound(&first, &last, value.count)
    for index in range(last):
        if index == first:
            begin = <const char*>value.ptr - builder.ptr
        next_string(value, &string)
    end = <const char*>value.ptr - builder.ptr if last else 0
    builder.size = end - begin
    builder.count = <uint32_t>(last - first)
    memmove(builder.ptr, builder.ptr + begin, builder.size)


cdef int pop_packed(PackedBuilder* builder, int64_t wanted, bint left, OutputBuffer* out) except -1:
    """Pop up to `wanted` elements from one end and reply with them, outermost first."""
    cdef Argument[MEMBERS_MAX_COUNT] elements
    cdef PackedReader value
    cdef int count = 0, taken, i
    view(builder, &value)
    while value.count:
        next_string(&value, &elements[count])
        count += 1
    taken = <int>min(<int64_t>count, wanted)
    add_number(out, c"*", taken)
    for i in range(taken):
        add_bulk(out, elements[i if left else count - 1 - i].ptr, elements[i if left else count - 1 - i].size)
    if taken == count:
        builder.size = 0
    elif not left:
        builder.size = start_of(builder, &elements[count - taken])
    elif taken:
        splice(builder, 0, start_of(builder, &elements[taken]), NULL)
    builder.count -= taken
    return 0


cdef bint run_on_lists(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a command on several lists. Return False to fall back to Python; only `out` may have changed."""
    cdef int op = request.op, count = request.count, first = 1
    cdef int64_t keys = 0, wanted = 1
    cdef bint from_left = False, to_left = True
    if op in (LMOVE, BLMOVE):
        if count != (5 if op == LMOVE else 6) or not is_side(&a[3], &from_left) or not is_side(&a[4], &to_left):
            return False
        if op == BLMOVE and not is_timeout(&a[5]):
            return False
        return move_element(engine, a, from_left, to_left, op == LMOVE, out)
    if op in (RPOPLPUSH, BRPOPLPUSH):
        if count != (3 if op == RPOPLPUSH else 4) or (op == BRPOPLPUSH and not is_timeout(&a[3])):
            return False
        return move_element(engine, a, False, True, op == RPOPLPUSH, out)
    if op in (BLPOP, BRPOP):
        return count > 2 and is_timeout(&a[count - 1]) and pop_first(engine, &a[1], count - 2, 0, op == BLPOP, False, out)
    if op == BLMPOP:
        first = 2
        if not is_timeout(&a[1]):
            return False
    if not to_int64(a[first].ptr, a[first].size, &keys) or not 0 < keys < count - first - 1:
        return False
    count -= first + <int>keys + 1
    if not is_side(&a[first + keys + 1], &from_left) or count not in (1, 3):
        return False
    if count == 3:
        if not is_word(&a[first + keys + 2], b"COUNT", 5):
            return False
        if not to_int64(a[first + keys + 3].ptr, a[first + keys + 3].size, &wanted) or wanted < 1:
            return False
    return pop_first(engine, &a[first + 1], <int>keys, wanted, from_left, op == LMPOP, out)


cdef bint is_side(Argument* word, bint* left) noexcept nogil:
    left[0] = is_word(word, b"LEFT", 4)
    return left[0] or is_word(word, b"RIGHT", 5)


cdef bint is_timeout(Argument* seconds) noexcept nogil:
    """Return True if an argument is certainly a valid timeout."""
    cdef int64_t number = 0
    return to_int64(seconds.ptr, seconds.size, &number) and 0 <= number < 1 << 30


cdef bint pop_first(
    Engine engine, Argument* keys, int count, int64_t wanted, bint left, bint is_empty_reply, OutputBuffer* out
) except -1:
    """Pop from the first non-empty list. If `wanted` is 0, pop one element and do not wrap it in an array."""
    cdef KeyLookup found
    cdef PackedReader value
    cdef PackedBuilder builder
    cdef int i
    cdef size_t head
    for i in range(count):
        if not lookup_key(engine, &keys[i], &found):
            return False
        if found.record != NULL:
            break
    else:
        if not is_empty_reply:
            # The client blocks.
            return False
        engine.table.misses += count
        if engine.resp3:
            add(out, b"_\r\n", 3)
        else:
            add(out, b"*-1\r\n", 5)
        return True
    if found.record.value_size == OBJECT:
        if not pop_large_first(engine, &found, wanted, left, out):
            return False
        engine.table.misses += i
        engine.table.hits += 1
        return True
    if not open_record(found.record, LIST_CODE, &value):
        return False
    engine.table.misses += i
    engine.table.hits += 1
    begin_with(&builder, engine.core.scratch, &value)
    add(out, b"*2\r\n", 4)
    add_bulk(out, keys[i].ptr, keys[i].size)
    head = out.size
    pop_packed(&builder, max(wanted, 1), left, out)
    if not wanted:
        # Remove the array header.
        out.size -= 4
        memmove(out.ptr + head, out.ptr + head + 4, out.size - head)
    store_packed(engine, &found, &builder, LIST_CODE)
    return True


cdef bint move_element(Engine engine, Argument* a, bint from_left, bint to_left, bint is_empty_reply, OutputBuffer* out) except -1:
    """Pop an element from one list and push it onto another list or the same one."""
    cdef KeyLookup source, target
    cdef PackedReader value, other
    cdef PackedBuilder rest, builder
    cdef Argument element
    cdef bint same
    if not lookup_key(engine, &a[1], &source) or not lookup_key(engine, &a[2], &target) or has_blocked_client(engine, &a[2]):
        return False
    if source.record == NULL:
        if is_empty_reply:
            engine.table.misses += 1
            engine.reply_nil(out)
        return is_empty_reply
    if source.record.value_size == OBJECT or (target.record != NULL and target.record.value_size == OBJECT):
        return move_large_element(engine, &source, &target, from_left, to_left, out)
    same = source.record == target.record
    if not open_record(source.record, LIST_CODE, &value):
        return False
    begin_with(&rest, engine.core.scratch, &value)
    next_string(&value, &element)
    while value.count and not from_left:
        next_string(&value, &element)
    splice(&rest, 0 if from_left else rest.size - packed_size(element.size), packed_size(element.size), NULL)
    rest.count -= 1
    if same:
        builder = rest
    elif target.record == NULL:
        begin_empty(&builder, engine.core.scratch + 2 * COMPACT_BUFFER_BYTES)
    elif open_record(target.record, LIST_CODE, &other):
        begin_with(&builder, engine.core.scratch + 2 * COMPACT_BUFFER_BYTES, &other)
    else:
        return False
    builder.count += 1
    if not splice(&builder, 0 if to_left else builder.size, 0, &element) or not fits(&builder, LIST_CODE):
        return False
    add_bulk(out, element.ptr, element.size)
    engine.table.hits += 1
    if not same:
        engine.count_lookup(target.record)
        store_packed(engine, &source, &rest, LIST_CODE)
    store_packed(engine, &target, &builder, LIST_CODE)
    return True
