# Dispatch for large collections. Each is an object of a compiled class with the same interface as the Python class of its type.

cdef enum:
    FULL_SCAN_MAX_COUNT = 128
    RANDOM_SOURCE_MAX_COUNT = 1 << 30
    OBJECT_BYTES = 128  # size of the object itself
    # Hysteresis: a collection is packed again only well below the size at which it was unpacked, so that it is not converted back
    # and forth.
    PACKED_AGAIN_MAX_COUNT = 64

cdef int64_t _DELTA_MIN_BYTES = DELTA_VALUE_MIN_BYTES


cdef object to_large(object value):
    """Convert a Python collection to its large compiled class. Return other values unchanged."""
    kind = type(value)
    if kind is Hash:
        return LargeHash(value.items())
    if kind is Set:
        return LargeSet(value, value._only_integers is False)
    if kind is SortedSet:
        return LargeSortedSet((member, score) for score, member in value.order)
    return LargeList(value) if kind is List else value


# Indexed by type code.
cdef tuple _LARGE_CLASSES = (None, LargeList, LargeSet, LargeSortedSet, LargeHash)
_LARGE = frozenset(_LARGE_CLASSES[1:])
for _code, _large in enumerate(_LARGE_CLASSES[1:], 1):
    stand_in(_large, type_coded(_code))


cdef inline bint is_compiled_object(object value) except -1:
    """Return whether a value is a stream or a large collection, which the core changes in place."""
    return type(value) is Stream or type(value) in _LARGE


cdef int64_t collection_memory(object value) except -1:
    """Return a collection's memory use."""
    kind = type(value)
    if kind is LargeHash or kind is LargeExpiringHash:
        return hash_bytes(<LargeHash>value) + OBJECT_BYTES
    if kind is LargeSet:
        return (<LargeSet>value).entries.bytes_used + OBJECT_BYTES
    if kind is LargeSortedSet:
        return (<LargeSortedSet>value).entries.bytes_used + score_index_bytes(&(<LargeSortedSet>value).ranks) + OBJECT_BYTES
    if kind is LargeList:
        return (<LargeList>value).chunks.bytes_used + OBJECT_BYTES
    return stream_memory(value) if kind is Stream else measured(value)


cdef bint run_on_large(Engine engine, Request* request, Argument* a, Record* record, OutputBuffer* out) except -1:
    """Run a command on an object value. Return False, with nothing changed, to fall back to Python."""
    cdef int op = request.op, outcome
    cdef size_t replies = out.size
    cdef object value = value_of(record)
    if family_of(op) == FAMILY_STREAM:
        return type(value) is Stream and run_on_stream(engine, request, a, record, value, out)
    if engine.core.writes[op]:
        if engine.table.copies or (
            op in (LPUSH, RPUSH, LPUSHX, RPUSHX, ZADD, ZINCRBY, GEOADD) and has_blocked_client(engine, &a[1])
        ):
            return False
    engine.core.replicate_as = None
    outcome = run_on_kind(engine, request, a, value, out)
    if not outcome:
        out.size = replies
        return False
    engine.table.hits += 1
    if outcome == UNCHANGED:
        engine.table.count_use(record)
    else:
        command = engine.core.replicate_as or command_to_replicate(engine, request)
        commit_in_place(engine, &a[1], request.slot, request.hashed, record, value, command)
    return True


cdef int run_on_kind(Engine engine, Request* request, Argument* a, object value, OutputBuffer* out) except -1:
    """Dispatch by the collection's class. Return `FALLBACK` if the command is for another type."""
    cdef int code = code_for(request.op)
    cdef object kind = type(value)
    if kind is LargeHash or kind is LargeExpiringHash:
        return run_on_large_hash(engine, request, a, value, out) if code == HASH_CODE else FALLBACK
    if kind is LargeSet:
        return run_on_large_set(engine, request, a, value, out) if code == SET_CODE else FALLBACK
    if kind is LargeList:
        return run_on_large_list(engine, request, a, value, out) if code == LIST_CODE else FALLBACK
    return run_on_large_zset(engine, request, a, value, out) if kind is LargeSortedSet and code == ZSET_CODE else FALLBACK


cdef bint may_outgrow(Request* request, Argument* a, Record* record) noexcept nogil:
    """Return whether a command's additions may exceed the limits of the packed encoding."""
    cdef size_t size = 0 if record == NULL else value_size(record)
    cdef PackedReader value
    cdef int i
    for i in range(2, request.count):
        size += packed_size(a[i].size) + SCORE_BYTES
    if size > COMPACT_MAX_BYTES - PACKED_HEAD_BYTES or <uint32_t>request.count > COMPACT_MAX_COUNT:
        return True
    return (
        record != NULL
        and open_record(record, value_ptr(record)[0], &value)
        and value.count + <uint32_t>request.count > COMPACT_MAX_COUNT
    )


cdef bint outgrow(Engine engine, Request* request, Argument* a, Record* record, OutputBuffer* out) except -1:
    """Run a command that may turn a packed or missing value into a large one.

    Return False, with nothing changed, to fall back to Python.
    """
    cdef size_t replies = out.size
    cdef int64_t deadline = 0
    cdef object value
    if record == NULL:
        value = _LARGE_CLASSES[code_for(request.op)]()
    else:
        value = to_large(value_of(record))
        deadline = deadline_of(record)
    if run_on_kind(engine, request, a, value, out) != CHANGED:
        out.size = replies
        return False
    engine.count_lookup(record)
    return put_object(engine.table, &a[1], request.slot, value, deadline)


cdef bint put_object(Table table, Argument* name, uint32_t slot, object value, int64_t deadline) except -1:
    """Store a new object as a key's value, and journal the change. Return True."""
    cdef bytes key = bytes_of(name)
    table.clock += 1
    if table.put(key, value, deadline, stamp_from(table.clock, table.own), True):
        discard_tombstone(table, slot, name.ptr, name.size)
    if table.dirty is not None:
        table.dirty[key] = 0
    return True


cdef inline list command_to_replicate(Engine engine, Request* request):
    """Return the command to replicate, or None if changes are not journaled."""
    return None if engine.table.dirty is None else engine.list_of(request)


cdef int commit_in_place(
    Engine engine, Argument* key, uint32_t slot, uint64_t hashed, Record* record, object value, list by
) except -1:
    """Record an in-place change of a collection, or delete the key if it is empty.

    ``by`` is a command that repeats the change on a replica.
    """
    cdef Table table = engine.table
    cdef int64_t weight
    cdef Stamp base = record_stamp(table, record)
    cdef bytes name
    if type(value) is not Stream and not len(value):
        return remove_key(engine, key, slot, hashed)
    weight = collection_memory(value)
    table.clock += 1
    if record.key_size & FOREIGN or not restamp(table, slot, record, value, weight, table.clock):
        table.put(bytes_of(key), value, deadline_of(record), stamp_from(table.clock, table.own), True)
    if table.dirty is not None:
        name = bytes_of(key)
        table.dirty[name] = 0
        if weight >= _DELTA_MIN_BYTES:
            # Replicas and the log get only the command, not the whole value.
            operation_log_of(engine.store).add_command(name, base, Stamp(table.clock, table.own), by)
    return 0


cdef bint restamp(Table table, uint32_t slot, Record* record, object value, int64_t weight, uint64_t clock) except -1:
    """Update the record of a collection that has changed in place. Return False, with nothing done, if it must be written again."""
    cdef ObjectRef stored = object_ref_of(record)
    if table.flushed or table.reader != NULL or (type(value) is not Stream and is_small_again(len(value), weight)):
        return False
    table.account(<Py_ssize_t>(weight - stored.weight))
    stored.weight = weight
    memcpy(value_ptr(record), &stored, sizeof(ObjectRef))
    mark_changed(table, slot, record, clock)
    return True


cdef inline void mark_changed(Table table, uint32_t slot, Record* record, uint64_t clock) noexcept:
    """Give a record that has changed in place a new clock, and count the write."""
    cdef Node* node = child_at(child_at(&table.root, slot >> 7), slot & 127)
    cdef RunningDigest* digest = digest_without(table, running_digest(table, slot, node), record)
    record.clock = clock
    table.count_use(record)
    note_change(table, record)
    table.changes += 1
    node.version = table.changes
    digest_with(table, digest, record)


cdef inline bint is_small_again(int64_t count, int64_t weight) noexcept nogil:
    return count <= PACKED_AGAIN_MAX_COUNT and weight <= <int64_t>COMPACT_MAX_BYTES


cdef bint pack_large(object value, char* buffer, Argument* string) except -1:
    """Like `pack`, for a large collection that has become small."""
    cdef object kind = type(value)
    cdef PackedBuilder builder
    cdef PackedReader all
    cdef Dict* entries
    cdef Argument each, other
    cdef ListPosition element
    cdef ScorePosition spot
    cdef ScoreItem* scored
    cdef uint32_t index, _
    cdef double score
    cdef int code
    if not is_small_again(len(value), collection_memory(value)):
        return False
    begin_empty(&builder, buffer)
    if kind is LargeList:
        code = LIST_CODE
        element.chunk, element.offset = 0, 0
        if (<LargeList>value).chunks.used:
            element.offset = chunk_at(&(<LargeList>value).chunks, 0).begin
        while next_element(&(<LargeList>value).chunks, &element, &each):
            if not splice(&builder, builder.size, 0, &each):
                return False
            builder.count += 1
    elif kind is LargeSortedSet:
        code = ZSET_CODE
        spot.block = spot.offset = 0
        for _ in range((<LargeSortedSet>value).entries.count):
            scored = next_item(&(<LargeSortedSet>value).ranks, &spot)
            view_member(scored.row, &each)
            score = scored.score
            if not splice(&builder, builder.size, 0, &each, &score):
                return False
            builder.count += 2
    else:
        code = HASH_CODE if kind is LargeHash else SET_CODE
        entries = &(<LargeHash>value).entries if kind is LargeHash else &(<LargeSet>value).entries
        for index in range(entries.count):
            view_member(entries.ptr[index], &each)
            if not splice(&builder, builder.size, 0, &each):
                return False
            builder.count += 1
            if code == HASH_CODE:
                view_value(entries.ptr[index], &other)
                if not splice(&builder, builder.size, 0, &other):
                    return False
                builder.count += 1
        view(&builder, &all)
        if code == SET_CODE and (<LargeSet>value).has_non_integers and not has_non_integer(&all):
            # A packed set cannot record that it once had non-integer members.
            return False
    finish(&builder, code, string)
    return True


# Shared by hashes, sets and sorted sets

cdef int scan_dict(Engine engine, Request* request, Argument* a, Dict* entries, int op, OutputBuffer* out) except -1:
    """Run ``HSCAN|SSCAN|ZSCAN key cursor [MATCH pattern] [COUNT count]``, from last to first (`hypercache.values.members`)."""
    cdef int64_t cursor = 0, count = SCAN_DEFAULT_COUNT, end, index
    cdef int64_t matching
    cdef int code = HASH_CODE if op == HSCAN else SET_CODE if op == SSCAN else ZSET_CODE
    cdef size_t longest = 0
    cdef char[NUMBER_MAX_BYTES] digits
    cdef Argument string, pattern
    cdef DictEntry* entry
    if not to_int64(a[2].ptr, a[2].size, &cursor) or cursor < 0 or not read_scan(request, a, &count, &pattern):
        return FALLBACK
    if cursor >> 30:
        # `hypercache.resp.commands.types.scan` goes through a small collection in the order of checksums.
        return FALLBACK
    if entries.count <= FULL_SCAN_MAX_COUNT:
        for index in range(entries.count):
            longest = max(longest, <size_t>entries.ptr[index].size)
            if op == HSCAN:
                view_value(entries.ptr[index], &string)
                longest = max(longest, string.size)
        if entries.count > count and not fits_listpack(engine, code, entries.count, longest):
            return FALLBACK
        cursor, count = 0, FULL_SCAN_MAX_COUNT
    end = min(cursor, <int64_t>entries.count) if cursor else entries.count
    cursor = max(<int64_t>0, end - count)
    matching = end - cursor
    if pattern.ptr != NULL:
        matching = 0
        for index in range(cursor, end):
            entry = entries.ptr[index]
            string.ptr, string.size = entry_member(entry), entry.size
            matching += is_match(&pattern, &string)
    add(out, b"*2\r\n", 4)
    add_bulk(out, digits, format_int64(cursor, digits))
    add_number(out, c"*", matching * (1 if op == SSCAN else 2))
    for index in range(cursor, end):
        entry = entries.ptr[index]
        string.ptr, string.size = entry_member(entry), entry.size
        if pattern.ptr != NULL and not is_match(&pattern, &string):
            continue
        add_bulk(out, entry_member(entry), entry.size)
        if op == HSCAN:
            view_value(entry, &string)
            add_bulk(out, string.ptr, string.size)
        elif op == ZSCAN:
            add_score(entry_score(entry), out)
    return UNCHANGED


cdef int reply_random_entries(Engine engine, Request* request, Argument* a, Dict* entries, int op, OutputBuffer* out) except -1:
    """Run ``SRANDMEMBER key [count]`` or ``HRANDFIELD key [count [WITHVALUES]]``."""
    cdef int64_t wanted = 0
    cdef bint paired = False
    cdef size_t start = out.size
    cdef Argument string
    cdef DictEntry* entry
    if entries.count > <uint32_t>RANDOM_SOURCE_MAX_COUNT:
        return FALLBACK
    if request.count == 2:
        entry = entries.ptr[random_index(engine.core.server.rng, <int>entries.count)]
        add_bulk(out, entry_member(entry), entry.size)
        return UNCHANGED
    if request.count == 4 and op == HRANDFIELD:
        paired = is_word(&a[3], b"WITHVALUES", 10)
    if (
        request.count != 3 + paired
        or not to_int64(a[2].ptr, a[2].size, &wanted)
        or not -RANDOM_MAX_COUNT < wanted < RANDOM_MAX_COUNT
    ):
        return FALLBACK
    positions = random_positions(engine.core.server.rng, <int>entries.count, wanted)
    add_number(out, c"*", len(positions) * (2 if paired and not engine.resp3 else 1))
    for index in positions:
        if wanted < 0 and out.size - start > REPLY_UNCHECKED_BYTES:
            out.size = start
            return FALLBACK
        entry = entries.ptr[<uint32_t>index]
        if paired and engine.resp3:
            add(out, b"*2\r\n", 4)
        add_bulk(out, entry_member(entry), entry.size)
        if paired:
            view_value(entry, &string)
            add_bulk(out, string.ptr, string.size)
    return UNCHANGED
