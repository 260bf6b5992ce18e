# Dispatch for large collections. Each is an object of a compiled class with the same interface as the Python class of its type.

cdef enum:
    SCANNED_WHOLE_COUNT = 128
    DRAWN_FROM_MAX_COUNT = 1 << 30
    OBJECT_BYTES = 128  # size of the object itself
    # Hysteresis: a collection is packed again only well below the size at which it was unpacked, so that it is not converted back
    # and forth.
    PACKED_AGAIN_MAX_COUNT = 64

cdef int64_t _TOLD_MIN_BYTES = AMENDED_VALUE_MIN_BYTES


cdef object enlarged(object value):
    """Convert a Python collection to its large compiled class. Return other values unchanged."""
    kind = type(value)
    if kind is Hash:
        return LongHash(value.items())
    if kind is Set:
        return LongSet(value, value._only_integers is False)
    if kind is SortedSet:
        return LongSortedSet((member, score) for score, member in value.order)
    return LongList(value) if kind is List else value


# Indexed by type code.
cdef tuple _LONG_CLASSES = (None, LongList, LongSet, LongSortedSet, LongHash)
_LONG = frozenset(_LONG_CLASSES[1:])
for _code, _long in enumerate(_LONG_CLASSES[1:], 1):
    stand_in(_long, type_coded(_code))


cdef int64_t long_weight(object value) except -1:
    """Return a collection's memory use."""
    kind = type(value)
    if kind is LongHash:
        return (<LongHash>value).rows.taken + OBJECT_BYTES
    if kind is LongSet:
        return (<LongSet>value).rows.taken + OBJECT_BYTES
    if kind is LongSortedSet:
        return (<LongSortedSet>value).rows.taken + order_bytes(&(<LongSortedSet>value).ranks) + OBJECT_BYTES
    if kind is LongList:
        return (<LongList>value).chunks.taken + OBJECT_BYTES
    return stream_weight(value) if kind is Stream else measured(value)


cdef bint run_on_long(Engine engine, Request* request, Argument* a, Record* record, Output* out) except -1:
    """Run a command on an object value. Return False, with nothing changed, to fall back to Python."""
    cdef int op = request.op, outcome
    cdef size_t replies = out.size
    cdef object value = value_of(record)
    if family_of(op) == FAMILY_STREAM:
        return type(value) is Stream and run_on_stream(engine, request, a, record, value, out)
    if engine.core.writes[op]:
        if engine.table.copies or (op in (LPUSH, RPUSH, LPUSHX, RPUSHX, ZADD, ZINCRBY, GEOADD) and is_awaited(engine, &a[1])):
            return False
    engine.core.told = None
    outcome = run_on_kind(engine, request, a, value, out)
    if not outcome:
        out.size = replies
        return False
    engine.table.hits += 1
    if outcome == SAME:
        engine.table.count_use(record)
    else:
        take_back(engine, &a[1], request.slot, request.hashed, record, value, engine.core.told or told_of(engine, request))
    return True


cdef int run_on_kind(Engine engine, Request* request, Argument* a, object value, Output* out) except -1:
    """Dispatch by the collection's class. Return `FALLBACK` if the command is for another type."""
    cdef int code = code_for(request.op)
    cdef object kind = type(value)
    if kind is LongHash:
        return on_long_hash(engine, request, a, value, out) if code == HASH_CODE else NOT_HERE
    if kind is LongSet:
        return on_long_set(engine, request, a, value, out) if code == SET_CODE else NOT_HERE
    if kind is LongList:
        return on_long_list(engine, request, a, value, out) if code == LIST_CODE else NOT_HERE
    return on_long_sorted_set(engine, request, a, value, out) if kind is LongSortedSet and code == ZSET_CODE else NOT_HERE


cdef bint may_outgrow(Request* request, Argument* a, Record* record) noexcept nogil:
    """Return whether a command's additions may exceed the limits of the packed encoding."""
    cdef size_t size = 0 if record == NULL else value_size(record)
    cdef Packed value
    cdef int at
    for at in range(2, request.count):
        size += text_bytes(a[at].size) + SCORE_BYTES
    if size > COMPACT_MAX_BYTES - PACKED_HEAD_BYTES or <uint32_t>request.count > COMPACT_MAX_COUNT:
        return True
    return record != NULL and open_record(record, value_at(record)[0], &value) and value.count + <uint32_t>request.count > COMPACT_MAX_COUNT


cdef bint outgrow(Engine engine, Request* request, Argument* a, Record* record, Output* out) except -1:
    """Run a command that may turn a packed or missing value into a large one.

    Return False, with nothing changed, to fall back to Python.
    """
    cdef Table table = engine.table
    cdef size_t replies = out.size
    cdef int64_t deadline = 0
    cdef bytes key = text_of(&a[1])
    cdef object value
    if record == NULL:
        value = _LONG_CLASSES[code_for(request.op)]()
    else:
        value = enlarged(value_of(record))
        deadline = deadline_of(record)
    if run_on_kind(engine, request, a, value, out) != CHANGED:
        out.size = replies
        return False
    engine.count_look(record)
    table.clock += 1
    if table.put(key, value, deadline, stamp_from(table.clock, table.own)) and table.deleted_by_slot:
        table.deleted.discard(request.slot, key)
    if table.dirty is not None:
        table.dirty[key] = 0
    return True


cdef inline list told_of(Engine engine, Request* request):
    """Return the command to replicate, or None if changes are not journaled."""
    return None if engine.table.dirty is None else engine.list_of(request)


cdef int take_back(
    Engine engine, Argument* key, uint32_t slot, uint64_t hashed, Record* record, object value, list by
) except -1:
    """Record an in-place change of a collection, or delete the key if it is empty.

    ``by`` is a command that repeats the change on a replica.
    """
    cdef Table table = engine.table
    cdef Node* node
    cdef Held held
    cdef int64_t weight, count = len(value)
    cdef object follows = None
    cdef bytes name = None
    cdef bint packs = type(value) is not Stream
    if packs and not count:
        return remove_key(engine, key, slot, hashed)
    weight = long_weight(value)
    if table.dirty is not None:
        name = text_of(key)
        if weight >= _TOLD_MIN_BYTES:
            # Replicas and the log get only the command, not the whole value.
            follows = stamp_from(record.clock, origin_of(record, table.own))
    table.clock += 1
    if table.old or table.reader != NULL or record.key_size & FOREIGN or (packs and is_small_again(count, weight)):
        table.put(text_of(key), value, deadline_of(record), stamp_from(table.clock, table.own))
    else:
        held = held_in(record)
        table.take(<Py_ssize_t>(weight - held.weight))
        held.weight = weight
        memcpy(value_at(record), &held, sizeof(Held))
        record.clock = table.clock
        table.count_use(record)
        node = below(below(&table.root, slot >> 7), slot & 127)
        table.changes += 1
        node.version = table.changes
    if name is not None:
        table.dirty[name] = 0
        if follows is not None:
            engine.store.operation_log.note(name, follows, stamp_from(table.clock, table.own), by)
    return 0


cdef inline bint is_small_again(int64_t count, int64_t weight) noexcept nogil:
    return count <= PACKED_AGAIN_MAX_COUNT and weight <= <int64_t>COMPACT_MAX_BYTES


cdef bint pack_long(object value, char* room, Argument* text) except -1:
    """Like `pack`, for a large collection that has become small."""
    cdef object kind = type(value)
    cdef Making made
    cdef Packed all
    cdef Rows* rows
    cdef Argument each, other
    cdef Element element
    cdef Spot spot
    cdef Scored* scored
    cdef uint32_t place
    cdef double score
    cdef int code
    if not is_small_again(len(value), long_weight(value)):
        return False
    begin_empty(&made, room)
    if kind is LongList:
        code = LIST_CODE
        element.chunk, element.at = 0, 0
        if (<LongList>value).chunks.used:
            element.at = chunk_at(&(<LongList>value).chunks, 0).begin
        while next_element(&(<LongList>value).chunks, &element, &each):
            if not splice(&made, made.size, 0, &each):
                return False
            made.count += 1
    elif kind is LongSortedSet:
        code = ZSET_CODE
        spot.block = spot.at = 0
        for place in range((<LongSortedSet>value).rows.count):
            scored = next_scored(&(<LongSortedSet>value).ranks, &spot)
            see_text(scored.row, &each)
            score = scored.score
            if not splice(&made, made.size, 0, &each, &score):
                return False
            made.count += 2
    else:
        code = HASH_CODE if kind is LongHash else SET_CODE
        rows = &(<LongHash>value).rows if kind is LongHash else &(<LongSet>value).rows
        for place in range(rows.count):
            see_text(rows.at[place], &each)
            if not splice(&made, made.size, 0, &each):
                return False
            made.count += 1
            if code == HASH_CODE:
                see_value(rows.at[place], &other)
                if not splice(&made, made.size, 0, &other):
                    return False
                made.count += 1
        view(&made, &all)
        if code == SET_CODE and (<LongSet>value).has_words and not any_word(&all):
            # A packed set cannot record that it once had non-integer members.
            return False
    finish(&made, code, text)
    return True


# Shared by hashes, sets and sorted sets

cdef int answer_part(Request* request, Argument* a, Rows* rows, int op, Output* out) except -1:
    """Run ``HSCAN|SSCAN|ZSCAN key cursor [MATCH pattern] [COUNT count]``, from last to first (`hypercache.values.members`)."""
    cdef int64_t cursor = 0, count = 10, end, place
    cdef int64_t matching
    cdef char[NUMBER_MAX_BYTES] digits
    cdef Argument text, pattern
    cdef Row* row
    if not to_int64(a[2].at, a[2].size, &cursor) or cursor < 0 or not read_scan(request, a, &count, &pattern):
        return NOT_HERE
    if rows.count <= SCANNED_WHOLE_COUNT:
        count = max(count, <int64_t>SCANNED_WHOLE_COUNT)
    end = min(cursor, <int64_t>rows.count) if cursor else rows.count
    cursor = max(<int64_t>0, end - count)
    matching = end - cursor
    if pattern.at != NULL:
        matching = 0
        for place in range(cursor, end):
            row = rows.at[place]
            text.at, text.size = row_text(row), row.size
            matching += is_match(&pattern, &text)
    add(out, b"*2\r\n", 4)
    add_bulk(out, digits, number_text(cursor, digits))
    add_number(out, c"*", matching * (1 if op == SSCAN else 2))
    for place in range(cursor, end):
        row = rows.at[place]
        text.at, text.size = row_text(row), row.size
        if pattern.at != NULL and not is_match(&pattern, &text):
            continue
        add_bulk(out, row_text(row), row.size)
        if op == HSCAN:
            see_value(row, &text)
            add_bulk(out, text.at, text.size)
        elif op == ZSCAN:
            add_score(row_score(row), out)
    return SAME


cdef int answer_drawn(Engine engine, Request* request, Argument* a, Rows* rows, int op, Output* out) except -1:
    """Run ``SRANDMEMBER key [count]`` or ``HRANDFIELD key [count [WITHVALUES]]``."""
    cdef int64_t wanted = 0
    cdef bint paired = False
    cdef size_t start = out.size
    cdef Argument text
    cdef Row* row
    if rows.count > <uint32_t>DRAWN_FROM_MAX_COUNT:
        return NOT_HERE
    if request.count == 2:
        row = rows.at[any_place(engine.core.server.rng, <int>rows.count)]
        add_bulk(out, row_text(row), row.size)
        return SAME
    if request.count == 4 and op == HRANDFIELD:
        paired = is_word(&a[3], b"WITHVALUES", 10)
    if request.count != 3 + paired or not to_int64(a[2].at, a[2].size, &wanted) or not -DRAWN_MAX_COUNT < wanted < DRAWN_MAX_COUNT:
        return NOT_HERE
    places = drawn(engine.core.server.rng, range(rows.count), wanted) if wanted else ()
    add_number(out, c"*", len(places) * (2 if paired and not engine.resp3 else 1))
    for place in places:
        if wanted < 0 and out.size - start > REPLY_UNCHECKED_BYTES:
            out.size = start
            return NOT_HERE
        row = rows.at[<uint32_t>place]
        if paired and engine.resp3:
            add(out, b"*2\r\n", 4)
        add_bulk(out, row_text(row), row.size)
        if paired:
            see_value(row, &text)
            add_bulk(out, text.at, text.size)
    return SAME
