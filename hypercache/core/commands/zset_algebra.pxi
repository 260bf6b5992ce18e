# Commands on several packed sorted sets: union, intersection and difference, their STORE variants, and multi-key pops.

cdef enum:
    SCORED_MAX_COUNT = 8

cdef struct Source:
    Request key
    Record* record
    int count
    Member[MEMBERS_MAX_COUNT] members


cdef bint run_on_sorted_sets(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a command on several sorted sets. Return False, with nothing changed, to fall back to Python."""
    cdef int op = request.op
    if engine.core.grows[op] and not engine.ensure_memory():
        return False
    if family_of(op) == FAMILY_GEO_SEARCH:
        return run_geo_search(engine, request, a, out)
    if family_of(op) == FAMILY_ZSET_POP:
        return pop_scored(engine, request, a, out)
    if op == ZRANGESTORE:
        return store_range(engine, request, a, out)
    return combine_scored(engine, request, a, out)


cdef bint open_source(Engine engine, Request* request, int index, Source* source) except -1:
    """Load a key's members; those of a set get the score 1. Return False to fall back to Python."""
    cdef Argument* key = &engine.reader.arguments[request.first + index]
    cdef PackedReader value
    source.key = request[0]
    source.key.first = request.first + index - 1
    source.key.slot, source.key.hashed = slot_of(key.ptr, key.size), hash_of(key.ptr, key.size)
    source.count = 0
    source.record = NULL
    if not engine.find(&source.key, &source.record):
        return False
    if source.record == NULL:
        return True
    if open_record(source.record, ZSET_CODE, &value):
        source.count = load_members(&value, source.members)
        return True
    if not open_record(source.record, SET_CODE, &value) or value.count > MEMBERS_MAX_COUNT:
        return False
    while value.count:
        next_string(&value, &source.members[source.count].string)
        source.members[source.count].score = 1
        source.count += 1
    return True


cdef inline void use_source(Engine engine, Source* source) noexcept:
    """Record the access now, because a later store may free the record."""
    if source.record != NULL:
        engine.table.count_use(source.record)


cdef bint combine_scored(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``ZUNION|ZINTER|ZDIFF numkeys key … [WITHSCORES]``, ZINTERCARD or a STORE variant."""
    cdef int op = request.op, count = request.count, i, size = 0, index
    cdef bint stores = key_layout(op) == KEYS_DESTINATION_NUMKEYS, with_scores = False
    cdef int first = 2 if stores else 1
    cdef int64_t number = 0, maximum = 0
    cdef Source[SCORED_MAX_COUNT] sources
    cdef Source* order[SCORED_MAX_COUNT]
    cdef Member[MEMBERS_MAX_COUNT] found
    if count < first + 2 or not to_int64(a[first].ptr, a[first].size, &number):
        return False
    if not 1 <= number <= SCORED_MAX_COUNT or first + 1 + number > count:
        return False
    i = first + 1 + <int>number
    if op == ZINTERCARD and count == i + 2:
        if not is_word(&a[i], b"LIMIT", 5) or not to_int64(a[i + 1].ptr, a[i + 1].size, &maximum) or maximum < 0:
            return False
    elif not stores and op != ZINTERCARD and count == i + 1:
        with_scores = is_word(&a[i], b"WITHSCORES", 10)
        if not with_scores:
            return False
    elif count != i:
        return False
    for i in range(<int>number):
        if not open_source(engine, request, first + 1 + i, &sources[i]):
            return False
        # Order the sources by size, as Redis does: the order affects how scores are rounded.
        index = i
        while index and op not in (ZDIFF, ZDIFFSTORE) and order[index - 1].count > sources[i].count:
            order[index] = order[index - 1]
            index -= 1
        order[index] = &sources[i]
    if op in (ZUNION, ZUNIONSTORE):
        size = unite(order, <int>number, found)
    elif op in (ZDIFF, ZDIFFSTORE):
        size = subtract(order, <int>number, found)
    else:
        size = intersect(order, <int>number, found, maximum)
    if size < 0:
        return False
    for i in range(<int>number):
        use_source(engine, &sources[i])
    if stores:
        if not store_members(engine, a, found, size):
            return False
        add_number(out, c":", size)
    elif op == ZINTERCARD:
        add_number(out, c":", size)
    else:
        reply_scored(engine, found, size, with_scores, engine.resp3, out)
    for i in range(<int>number):
        engine.count_lookup(sources[i].record)
    return True


cdef inline double sum_of(double a, double b) noexcept nogil:
    """Add two scores. Opposite infinities give 0."""
    cdef double total = a + b
    return 0 if total != total else total


cdef int put_in_order(Member* found, int count, Member* one) noexcept nogil:
    """Insert a member in order and return the new count."""
    cdef int index = count
    while index and (
        found[index - 1].score > one.score
        or (found[index - 1].score == one.score and comes_before(&one.string, &found[index - 1].string))
    ):
        found[index] = found[index - 1]
        index -= 1
    found[index] = one[0]
    return count + 1


cdef int unite(Source** sources, int number, Member* found) noexcept nogil:
    """Compute the union. Return its size, or -1 if it is too large."""
    cdef Member[MEMBERS_MAX_COUNT] all
    cdef int size = 0, i, index, there
    for i in range(number):
        for index in range(sources[i].count):
            there = member_index(all, size, &sources[i].members[index].string) if i else -1
            if there >= 0:
                all[there].score = sum_of(all[there].score, sources[i].members[index].score)
                continue
            if size == MEMBERS_MAX_COUNT:
                return -1
            all[size] = sources[i].members[index]
            size += 1
    for i in range(size):
        put_in_order(found, i, &all[i])
    return size


cdef int subtract(Source** sources, int number, Member* found) noexcept nogil:
    """Compute the difference and return its size."""
    cdef int size = 0, pos, index
    for index in range(sources[0].count):
        pos = 1
        while pos < number and member_index(sources[pos].members, sources[pos].count, &sources[0].members[index].string) < 0:
            pos += 1
        if pos == number:
            size = put_in_order(found, size, &sources[0].members[index])
    return size


cdef int intersect(Source** sources, int number, Member* found, int64_t maximum) noexcept nogil:
    """Compute the intersection, up to a maximum size (0: no limit). Return its size."""
    cdef int size = 0, pos, index, there
    cdef Member one
    for index in range(sources[0].count):
        one = sources[0].members[index]
        pos = 1
        while pos < number:
            there = member_index(sources[pos].members, sources[pos].count, &one.string)
            if there < 0:
                break
            one.score = sum_of(one.score, sources[pos].members[there].score)
            pos += 1
        if pos == number:
            size = put_in_order(found, size, &one)
            if size == maximum:
                break
    return size


cdef int reply_scored(Engine engine, Member* members, int count, bint with_scores, bint nested, OutputBuffer* out) except -1:
    """Reply with members and, optionally, their scores. With `nested`, each pair is an array."""
    cdef int i
    add_number(out, c"*", 2 * count if with_scores and not nested else count)
    for i in range(count):
        if with_scores and nested:
            add(out, b"*2\r\n", 4)
        add_bulk(out, members[i].string.ptr, members[i].string.size)
        if with_scores:
            reply_score(engine, members[i].score, out)
    return 0


cdef bint store_members(Engine engine, Argument* a, Member* members, int count) except -1:
    """Store a sorted set at the first key, or delete the key if it is empty. Return False to fall back to Python."""
    cdef PackedBuilder builder
    cdef int i
    cdef uint32_t slot = slot_of(a[1].ptr, a[1].size)
    cdef uint64_t hashed = hash_of(a[1].ptr, a[1].size)
    if count > <int>COMPACT_MAX_COUNT or has_blocked_client(engine, &a[1]):
        return False
    begin_empty(&builder, engine.core.scratch)
    for i in range(count):
        if not splice(&builder, builder.size, 0, &members[i].string, &members[i].score):
            return False
        builder.count += 2
    return put_sorted_set(engine, &a[1], slot, hashed, &builder, NULL)


cdef bint put_sorted_set(
    Engine engine, Argument* key, uint32_t slot, uint64_t hashed, PackedBuilder* builder, Record* modified
) except -1:
    """Store a sorted set, or delete the key if it is empty. Return False if that would need a tombstone or end a fill lease.

    The key keeps the deadline and the tags of `modified`, which is its record or NULL.
    """
    cdef Argument string
    if builder.count:
        finish(builder, ZSET_CODE, &string)
        engine.set(key, &string, 0 if modified == NULL else deadline_of(modified), slot, hashed, PACKED, modified != NULL)
    elif engine.table.is_leased(key, slot):
        return False
    elif engine.table.find_in(slot, hashed, key.ptr, key.size) != NULL:
        remove_key(engine, key, slot, hashed)
    return True


cdef bint store_range(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``ZRANGESTORE target key first last [option …]``."""
    cdef Source source
    cdef Ranked ranked
    cdef Span span
    cdef PackedReader value
    cdef bint reverse = False, with_scores = False
    # A set is a valid source for unions, but not here.
    if request.count < 5 or not open_source(engine, request, 2, &source):
        return False
    if source.record == NULL or not open_record(source.record, ZSET_CODE, &value):
        return False
    ranked.members, ranked.count, ranked.order = source.members, source.count, NULL
    if not read_range(request, a, 5, &ranked, &span, &reverse, &with_scores) or with_scores:
        return False
    use_source(engine, &source)
    if not store_members(engine, a, &source.members[span.begin], <int>(span.end - span.begin)):
        return False
    engine.count_lookup(source.record)
    add_number(out, c":", span.end - span.begin)
    return True


cdef bint pop_scored(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``ZMPOP numkeys key … MIN|MAX [COUNT count]``, or BZMPOP, BZPOPMIN or BZPOPMAX if they need not block."""
    cdef int op = request.op, count = request.count, first = 1, last = count - 1, i, size, index
    cdef int64_t number = 0, maximum = 1
    cdef bint highest = op == BZPOPMAX, nested = op in (ZMPOP, BZMPOP)
    cdef Source source
    cdef PackedBuilder builder
    cdef PackedReader value
    cdef Member[MEMBERS_MAX_COUNT] members
    cdef Member[MEMBERS_MAX_COUNT] taken
    cdef Span span
    cdef size_t replies = out.size
    if count < 3 or (op != ZMPOP and (not read_timeout(&a[1] if op == BZMPOP else &a[count - 1]))):
        return False
    if nested:
        first = 2 if op == ZMPOP else 3
        if not to_int64(a[first - 1].ptr, a[first - 1].size, &number) or not 0 < number < count - first:
            return False
        last = first + <int>number
        highest = is_word(&a[last], b"MAX", 3)
        if not highest and not is_word(&a[last], b"MIN", 3):
            return False
        if count == last + 3:
            if not is_word(&a[last + 1], b"COUNT", 5) or not to_int64(a[last + 2].ptr, a[last + 2].size, &maximum) or maximum <= 0:
                return False
        elif count != last + 1:
            return False
    i = first
    while i < last:
        if not open_source(engine, request, i, &source):
            if source.record == NULL or source.record.value_size != OBJECT:
                return False
            if not pop_large_scored(engine, &a[i], &source, maximum, highest, nested, out):
                return False
            engine.table.misses += i - first
            engine.table.hits += 1
            return True
        if source.record != NULL:
            break
        i += 1
    if i == last and op == ZMPOP:
        engine.table.misses += i - first
        if engine.resp3:
            add(out, b"_\r\n", 3)
        else:
            add(out, b"*-1\r\n", 5)
        return True
    if i == last or not open_record(source.record, ZSET_CODE, &value):
        return False
    begin_with(&builder, engine.core.scratch, &value)
    view(&builder, &value)
    size = load_members(&value, members)
    maximum = min(maximum, size)
    span.begin = size - maximum if highest else 0
    span.end = span.begin + maximum
    for index in range(<int>maximum):
        taken[index] = members[span.end - 1 - index if highest else index]
    if nested:
        add(out, b"*2\r\n", 4)
        add_bulk(out, a[i].ptr, a[i].size)
        reply_scored(engine, taken, <int>maximum, True, True, out)
    else:
        add(out, b"*3\r\n", 4)
        add_bulk(out, a[i].ptr, a[i].size)
        add_bulk(out, taken[0].string.ptr, taken[0].string.size)
        reply_score(engine, taken[0].score, out)
    cut_members(&builder, members, &span)
    if not put_sorted_set(engine, &a[i], source.key.slot, source.key.hashed, &builder, source.record):
        out.size = replies
        return False
    engine.table.misses += i - first
    engine.table.hits += 1
    return True


cdef inline bint read_timeout(Argument* string) noexcept nogil:
    """Return whether a timeout is a whole number of seconds. Python handles other forms."""
    cdef int64_t seconds = 0
    return to_int64(string.ptr, string.size, &seconds) and 0 <= seconds < 1 << 30
