# Commands on several sorted sets: union, intersection and difference, their STORE variants, and multi-key pops.

cdef enum:
    SCORED_MAX_COUNT = 1024

cdef enum Aggregate:
    SUM_OF_SCORES
    LOWEST_SCORE
    HIGHEST_SCORE

cdef struct Source:
    Request key
    Record* record
    int count
    Member[MEMBERS_MAX_COUNT] members
    # Set by `open_any_source`. A large value has `entries` instead of `members`; those of a set have no scores.
    Dict* entries
    bint has_scores
    double weight

cdef struct Combination:
    # The sources in the order in which they are combined, and the options.
    Source** sources
    int count
    Aggregate aggregate
    bint with_scores
    int64_t maximum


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


cdef bint open_any_source(Engine engine, Request* request, int index, Source* source) except -1:
    """Like `open_source`, but the value may be large."""
    source.entries, source.weight = NULL, 1
    if open_source(engine, request, index, source):
        return True
    value = None if source.record == NULL or source.record.value_size != OBJECT else value_of(source.record)
    if (type(value) is not LargeSortedSet and type(value) is not LargeSet) or len(value) > INT_MAX:
        return False
    source.has_scores = type(value) is LargeSortedSet
    source.entries = &(<LargeSortedSet>value).entries if source.has_scores else &(<LargeSet>value).entries
    source.count = <int>source.entries.count
    return True


cdef inline Member member_at(Source* source, int index) noexcept nogil:
    """Return one of a source's members, with its weighted score."""
    cdef Member member
    if source.entries == NULL:
        member = source.members[index]
    else:
        view_member(source.entries.ptr[index], &member.string)
        member.score = entry_score(source.entries.ptr[index]) if source.has_scores else 1
    member.score *= source.weight
    return member


cdef inline int index_in(Source* source, Argument* member) noexcept nogil:
    """Return a member's index in a source, or -1 if it is absent."""
    cdef DictEntry* entry
    if source.entries == NULL:
        return member_index(source.members, source.count, member)
    entry = dict_find(source.entries, member)
    return -1 if entry == NULL else <int>entry.index


cdef bint combine_scored(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``ZUNION|ZINTER|ZDIFF numkeys key … [option …]``, ZINTERCARD or a STORE variant."""
    cdef int first = numkeys_index(request.op) + 1, i
    cdef int64_t number = 0
    cdef Source* sources
    cdef Source* order[SCORED_MAX_COUNT]
    cdef Combination combination = Combination(&order[0], 0, SUM_OF_SCORES, False, 0)
    if request.count <= first or not to_int64(a[first - 1].ptr, a[first - 1].size, &number):
        return False
    if not 1 <= number <= SCORED_MAX_COUNT or first + number > request.count:
        return False
    combination.count = <int>number
    sources = <Source*>malloc(combination.count * sizeof(Source))
    if sources == NULL:
        raise MemoryError
    try:
        for i in range(combination.count):
            order[i] = &sources[i]
            if not open_any_source(engine, request, first + i, &sources[i]):
                return False
        return parse_combination(request, a, first + combination.count, &combination) and run_combination(
            engine, request.op, a, &combination, out
        )
    finally:
        free(sources)


cdef bint parse_combination(Request* request, Argument* a, int i, Combination* combination) except -1:
    """Parse WEIGHTS, AGGREGATE, WITHSCORES and LIMIT, from an index on. Return False to fall back to Python."""
    cdef int op = request.op, index
    cdef bint weighs = op in (ZUNION, ZINTER, ZUNIONSTORE, ZINTERSTORE)
    while i < request.count:
        if op in (ZUNION, ZINTER, ZDIFF) and is_word(&a[i], b"WITHSCORES", 10):
            combination.with_scores = True
        elif weighs and is_word(&a[i], b"WEIGHTS", 7) and i + combination.count < request.count:
            for index in range(combination.count):
                i += 1
                if not to_score(a[i].ptr, a[i].size, &combination.sources[index].weight):
                    return False
        elif i + 1 == request.count:
            return False
        elif weighs and is_word(&a[i], b"AGGREGATE", 9):
            i += 1
            if not (is_word(&a[i], b"SUM", 3) or is_word(&a[i], b"MIN", 3) or is_word(&a[i], b"MAX", 3)):
                return False
            combination.aggregate = (
                LOWEST_SCORE if is_word(&a[i], b"MIN", 3) else HIGHEST_SCORE if is_word(&a[i], b"MAX", 3) else SUM_OF_SCORES
            )
        elif op == ZINTERCARD and is_word(&a[i], b"LIMIT", 5):
            i += 1
            if not to_int64(a[i].ptr, a[i].size, &combination.maximum) or combination.maximum < 0:
                return False
        else:
            return False
        i += 1
    return True


cdef bint run_combination(Engine engine, int op, Argument* a, Combination* combination, OutputBuffer* out) except -1:
    """Combine the sources, and reply with the result or store it."""
    cdef Source** sources = combination.sources
    cdef bint subtracts = op in (ZDIFF, ZDIFFSTORE)
    cdef LargeSortedSet united = None
    cdef Member* found
    cdef int size, i, index
    # Order the sources by size, as Redis does: the order affects how scores are rounded.
    for i in range(0 if subtracts else combination.count):
        index = i
        while index and sources[index - 1].count > sources[index].count:
            sources[index - 1], sources[index] = sources[index], sources[index - 1]
            index -= 1
    if op in (ZUNION, ZUNIONSTORE):
        united = unite(combination)
    size = sources[0].count if united is None else <int>united.entries.count
    found = allocate_members(size)
    try:
        if united is None:
            size = filter_scored(combination, not subtracts, found)
        for i in range(0 if united is None else size):
            view_member(united.entries.ptr[i], &found[i].string)
            found[i].score = entry_score(united.entries.ptr[i])
        if op != ZINTERCARD:
            qsort(found, size, sizeof(Member), by_rank_order)
        for i in range(combination.count):
            use_source(engine, sources[i])
        if key_layout(op) == KEYS_DESTINATION_NUMKEYS and not store_any_members(engine, a, found, size):
            return False
        if op in (ZUNION, ZINTER, ZDIFF):
            reply_scored(engine, found, size, combination.with_scores, engine.resp3, out)
        else:
            add_number(out, c":", size)
    finally:
        free(found)
    for i in range(combination.count):
        engine.count_lookup(sources[i].record)
    return True


cdef Member* allocate_members(size_t count) except NULL:
    cdef Member* members = <Member*>malloc((count + 1) * sizeof(Member))
    if members == NULL:
        raise MemoryError
    return members


cdef int by_rank_order(const void* one, const void* other) noexcept nogil:
    cdef const Member* first = <const Member*>one
    cdef const Member* second = <const Member*>other
    if first.score != second.score:
        return 1 if first.score > second.score else -1
    return compare_strings(&first.string, &second.string)


cdef inline double or_zero(double score) noexcept nogil:
    """Map NaN to 0. It results from opposite infinities, or from an infinity with the weight 0."""
    return 0 if score != score else score


cdef inline double aggregated(Aggregate aggregate, double total, double score) noexcept nogil:
    if aggregate == SUM_OF_SCORES:
        return or_zero(total + score)
    return score if (score < total if aggregate == LOWEST_SCORE else score > total) else total


cdef LargeSortedSet unite(Combination* combination):
    """Return the union. It has only its entries, and no score index."""
    cdef LargeSortedSet united = LargeSortedSet()
    cdef DictEntry* entry
    cdef Member member
    cdef uint64_t hashed
    cdef int i, index
    if not dict_reserve(&united.entries, combination.sources[combination.count - 1].count):
        raise MemoryError
    for i in range(combination.count):
        for index in range(combination.sources[i].count):
            member = member_at(combination.sources[i], index)
            member.score, hashed = or_zero(member.score), hash_of(member.string.ptr, member.string.size)
            entry = bucket_entry(dict_bucket(&united.entries, hashed, &member.string)[0])
            if entry != NULL:
                member.score = aggregated(combination.aggregate, entry_score(entry), member.score)
            elif united.entries.count < <uint32_t>INT_MAX:
                entry = dict_add(&united.entries, hashed, &member.string, DOUBLE_BYTES)
            if entry == NULL:
                raise MemoryError
            memcpy(entry_payload(entry), &member.score, DOUBLE_BYTES)
    return united


cdef int filter_scored(Combination* combination, bint intersects, Member* found) noexcept nogil:
    """Find the members of the first source that are in all others or, unless it ``intersects``, in none. Return their number."""
    cdef int size = 0, i, index, there
    cdef Member other
    for index in range(combination.sources[0].count):
        found[size] = member_at(combination.sources[0], index)
        found[size].score = or_zero(found[size].score)
        for i in range(1, combination.count):
            there = index_in(combination.sources[i], &found[size].string)
            if (there >= 0) != intersects:
                break
            if intersects:
                other = member_at(combination.sources[i], there)
                found[size].score = aggregated(combination.aggregate, found[size].score, other.score)
        else:
            size += 1
            if size == combination.maximum:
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


cdef bint store_any_members(Engine engine, Argument* a, Member* members, int count) except -1:
    """Like `store_members`, but the result may be large."""
    cdef LargeSortedSet value
    cdef int i
    if store_members(engine, a, members, count):
        return True
    if not count or has_blocked_client(engine, &a[1]):
        return False
    value = LargeSortedSet()
    if not dict_reserve(&value.entries, count):
        raise MemoryError
    for i in range(count):
        put_score(value, &members[i].string, members[i].score)
    set_object(engine.table, &a[1], slot_of(a[1].ptr, a[1].size), value, 0)
    return True


cdef bint put_sorted_set(
    Engine engine, Argument* key, uint32_t slot, uint64_t hashed, PackedBuilder* builder, Record* modified
) except -1:
    """Store a sorted set, or delete the key if it is empty. Return False if the key to delete has expired or has a fill lease.

    The key keeps the deadline and the tags of `modified`, which is its record or NULL.
    """
    cdef Argument string
    cdef KeyLookup found
    if builder.count:
        finish(builder, ZSET_CODE, &string)
        engine.set(key, &string, 0 if modified == NULL else deadline_of(modified), slot, hashed, PACKED, modified != NULL)
    elif not lookup_key(engine, key, &found):
        return False
    elif found.record != NULL:
        remove_key(engine, key, slot, hashed)
    return True


cdef bint store_range(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``ZRANGESTORE target key first last [option …]``."""
    cdef Source source
    cdef Ranked ranked
    cdef Span span
    cdef PackedReader value
    cdef bint reverse = False, with_scores = False
    cdef Member* members
    cdef ScorePosition spot
    cdef ScoreItem* each
    cdef int count, i
    if request.count < 5 or not open_any_source(engine, request, 2, &source) or source.record == NULL:
        return False
    # A set is a valid source for unions, but not here.
    if not (source.has_scores if source.entries != NULL else open_record(source.record, ZSET_CODE, &value)):
        return False
    ranked = Ranked(&source.members[0], source.count, NULL)
    if source.entries != NULL:
        ranked = (<LargeSortedSet>value_of(source.record)).ranked()
    if not read_range(request, a, 5, &ranked, &span, &reverse, &with_scores) or with_scores:
        return False
    count = <int>(span.end - span.begin)
    members = allocate_members(count)
    if count and ranked.order != NULL:
        spot = position_of_rank(ranked.order, span.begin)
    for i in range(count):
        if ranked.order == NULL:
            members[i] = source.members[span.begin + i]
        else:
            each = next_item(ranked.order, &spot)
            view_member(each.row, &members[i].string)
            members[i].score = each.score
    use_source(engine, &source)
    try:
        if not store_any_members(engine, a, members, count):
            return False
    finally:
        free(members)
    engine.count_lookup(source.record)
    add_number(out, c":", count)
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
