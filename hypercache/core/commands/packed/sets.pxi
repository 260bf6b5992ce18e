# Commands on one packed set.

cdef bint read_set(Engine engine, Request* request, Argument* a, Packed* all, Output* out) except -1:
    cdef int op = request.op, count = request.count, at
    cdef Packed value = all[0]
    cdef Argument text
    if op == SMISMEMBER:
        if count < 3:
            return False
        add_number(out, c"*", count - 2)
        for at in range(2, count):
            value = all[0]
            add_number(out, c":", find_text(&value, &a[at], 1, &text))
        return True
    if op == SSCAN:
        return answer_scan(request, a, &value, 1, out)
    if op == SRANDMEMBER:
        return answer_any(engine, request, a, &value, 1, out)
    if count != (3 if op == SISMEMBER else 2):
        return False
    if op == SISMEMBER:
        add_number(out, c":", find_text(&value, &a[2], 1, &text))
    elif op == SCARD:
        add_number(out, c":", value.count)
    elif any_word(&value):
        add_number(out, c"~" if engine.resp3 else c"*", value.count)
        add_texts(out, &value)
    else:
        answer_set(engine, &value, out)
    return True


cdef bint any_word(Packed* value) noexcept nogil:
    """Return whether a set has a non-integer member."""
    cdef Packed left = value[0]
    cdef Argument text
    cdef int64_t number
    while left.count:
        next_text(&left, &text)
        if not to_int64(text.at, text.size, &number):
            return True
    return False


cdef int change_set(Request* request, Argument* a, Making* made, Output* out) except -1:
    cdef int at
    cdef int64_t number, answer = 0
    cdef Packed value
    cdef Argument found
    if request.count < 3:
        return NOT_HERE
    for at in range(2, request.count):
        view(made, &value)
        if find_text(&value, &a[at], 1, &found) == (request.op == SADD):
            continue
        if request.op == SADD:
            if not splice(made, made.size, 0, &a[at]):
                return NOT_HERE
            made.count += 1
        else:
            take_from_set(made, &value, &found)
            view(made, &value)
            if not to_int64(a[at].at, a[at].size, &number) and made.count and not any_word(&value):
                # Only integers remain, and a packed set cannot record that it is not an intset.
                return NOT_HERE
        answer += 1
    add_number(out, c":", answer)
    return CHANGED if answer else SAME


cdef void take_from_set(Making* made, Packed* left, Argument* found) noexcept nogil:
    """Remove the member just read. The last member takes its position, as in `hypercache.values.members.Members`."""
    cdef char[COMPACT_ROOM_BYTES] room
    cdef Argument last
    cdef size_t place = start_of(made, found)
    last.at = NULL
    while left.count:
        next_text(left, &last)
    made.count -= 1
    if last.at == NULL:
        splice(made, place, text_bytes(found.size), NULL)
        return
    memcpy(room, last.at, last.size)
    last.at = room
    made.size -= text_bytes(last.size)
    splice(made, place, text_bytes(found.size), &last)
