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


cdef bint open_source(Engine engine, Request* request, int place, Source* source) except -1:
    """Load a key's members; those of a set get the score 1. Return False to fall back to Python."""
    cdef Argument* key = &engine.reader.arguments[request.first + place]
    cdef PackedReader value
    source.key = request[0]
    source.key.first = request.first + place - 1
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
    cdef int op = request.op, count = request.count, at, size = 0, place
    cdef bint stores = key_layout(op) == KEYS_DESTINATION_NUMKEYS, with_scores = False
    cdef int first = 2 if stores else 1
    cdef int64_t number = 0, most = 0
    cdef Source[SCORED_MAX_COUNT] sources
    cdef Source* order[SCORED_MAX_COUNT]
    cdef Member[MEMBERS_MAX_COUNT] found
    if count < first + 2 or not to_int64(a[first].ptr, a[first].size, &number):
        return False
    if not 1 <= number <= SCORED_MAX_COUNT or first + 1 + number > count:
        return False
    at = first + 1 + <int>number
    if op == ZINTERCARD and count == at + 2:
        if not is_word(&a[at], b"LIMIT", 5) or not to_int64(a[at + 1].ptr, a[at + 1].size, &most) or most < 0:
            return False
    elif not stores and op != ZINTERCARD and count == at + 1:
        with_scores = is_word(&a[at], b"WITHSCORES", 10)
        if not with_scores:
            return False
    elif count != at:
        return False
    for at in range(<int>number):
        if not open_source(engine, request, first + 1 + at, &sources[at]):
            return False
        # Order the sources by size, as Redis does: the order affects how scores are rounded.
        place = at
        while place and op not in (ZDIFF, ZDIFFSTORE) and order[place - 1].count > sources[at].count:
            order[place] = order[place - 1]
            place -= 1
        order[place] = &sources[at]
    if op in (ZUNION, ZUNIONSTORE):
        size = unite(order, <int>number, found)
    elif op in (ZDIFF, ZDIFFSTORE):
        size = subtract(order, <int>number, found)
    else:
        size = intersect(order, <int>number, found, most)
    if size < 0:
        return False
    for at in range(<int>number):
        use_source(engine, &sources[at])
    if stores:
        if not store_members(engine, a, found, size):
            return False
        add_number(out, c":", size)
    elif op == ZINTERCARD:
        add_number(out, c":", size)
    else:
        reply_scored(engine, found, size, with_scores, engine.resp3, out)
    for at in range(<int>number):
        engine.count_lookup(sources[at].record)
    return True


cdef inline double sum_of(double a, double b) noexcept nogil:
    """Add two scores. Opposite infinities give 0."""
    cdef double total = a + b
    return 0 if total != total else total


cdef int put_in_order(Member* found, int count, Member* one) noexcept nogil:
    """Insert a member in order and return the new count."""
    cdef int place = count
    while place and (
        found[place - 1].score > one.score or (found[place - 1].score == one.score and comes_before(&one.string, &found[place - 1].string))
    ):
        found[place] = found[place - 1]
        place -= 1
    found[place] = one[0]
    return count + 1


cdef int unite(Source** sources, int number, Member* found) noexcept nogil:
    """Compute the union. Return its size, or -1 if it is too large."""
    cdef Member[MEMBERS_MAX_COUNT] all
    cdef int size = 0, at, place, there
    for at in range(number):
        for place in range(sources[at].count):
            there = member_index(all, size, &sources[at].members[place].string) if at else -1
            if there >= 0:
                all[there].score = sum_of(all[there].score, sources[at].members[place].score)
                continue
            if size == MEMBERS_MAX_COUNT:
                return -1
            all[size] = sources[at].members[place]
            size += 1
    for at in range(size):
        put_in_order(found, at, &all[at])
    return size


cdef int subtract(Source** sources, int number, Member* found) noexcept nogil:
    """Compute the difference and return its size."""
    cdef int size = 0, at, place
    for place in range(sources[0].count):
        at = 1
        while at < number and member_index(sources[at].members, sources[at].count, &sources[0].members[place].string) < 0:
            at += 1
        if at == number:
            size = put_in_order(found, size, &sources[0].members[place])
    return size


cdef int intersect(Source** sources, int number, Member* found, int64_t most) noexcept nogil:
    """Compute the intersection, up to a maximum size (0: no limit). Return its size."""
    cdef int size = 0, at, place, there
    cdef Member one
    for place in range(sources[0].count):
        one = sources[0].members[place]
        at = 1
        while at < number:
            there = member_index(sources[at].members, sources[at].count, &one.string)
            if there < 0:
                break
            one.score = sum_of(one.score, sources[at].members[there].score)
            at += 1
        if at == number:
            size = put_in_order(found, size, &one)
            if size == most:
                break
    return size


cdef int reply_scored(Engine engine, Member* members, int count, bint with_scores, bint nested, OutputBuffer* out) except -1:
    """Reply with members and, optionally, their scores. With `nested`, each pair is an array."""
    cdef int at
    add_number(out, c"*", 2 * count if with_scores and not nested else count)
    for at in range(count):
        if with_scores and nested:
            add(out, b"*2\r\n", 4)
        add_bulk(out, members[at].string.ptr, members[at].string.size)
        if with_scores:
            reply_score(engine, members[at].score, out)
    return 0


cdef bint store_members(Engine engine, Argument* a, Member* members, int count) except -1:
    """Store a sorted set at the first key, or delete the key if it is empty. Return False to fall back to Python."""
    cdef PackedBuilder made
    cdef int at
    cdef uint32_t slot = slot_of(a[1].ptr, a[1].size)
    cdef uint64_t hashed = hash_of(a[1].ptr, a[1].size)
    if count > <int>COMPACT_MAX_COUNT or has_blocked_client(engine, &a[1]):
        return False
    begin_empty(&made, engine.core.scratch)
    for at in range(count):
        if not splice(&made, made.size, 0, &members[at].string, &members[at].score):
            return False
        made.count += 2
    return put_sorted_set(engine, &a[1], slot, hashed, &made, 0)


cdef bint put_sorted_set(Engine engine, Argument* key, uint32_t slot, uint64_t hashed, PackedBuilder* made, int64_t deadline) except -1:
    """Store a sorted set, or delete the key if it is empty. Return False if that would need a tombstone."""
    cdef Argument text
    if made.count:
        finish(made, ZSET_CODE, &text)
        engine.set(key, &text, deadline, slot, hashed, PACKED)
    elif engine.table.find_in(slot, hashed, key.ptr, key.size) != NULL:
        if not can_delete(engine):
            return False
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
    cdef int op = request.op, count = request.count, first = 1, last = count - 1, at, size, place
    cdef int64_t number = 0, most = 1, timeout = 0
    cdef bint highest = op == BZPOPMAX, nested = op in (ZMPOP, BZMPOP)
    cdef Source source
    cdef PackedBuilder made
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
            if not is_word(&a[last + 1], b"COUNT", 5) or not to_int64(a[last + 2].ptr, a[last + 2].size, &most) or most <= 0:
                return False
        elif count != last + 1:
            return False
    at = first
    while at < last:
        if not open_source(engine, request, at, &source):
            if source.record == NULL or source.record.value_size != OBJECT:
                return False
            if not pop_large_scored(engine, &a[at], &source, most, highest, nested, out):
                return False
            engine.table.misses += at - first
            engine.table.hits += 1
            return True
        if source.record != NULL:
            break
        at += 1
    if at == last and op == ZMPOP:
        engine.table.misses += at - first
        if engine.resp3:
            add(out, b"_\r\n", 3)
        else:
            add(out, b"*-1\r\n", 5)
        return True
    if at == last or not open_record(source.record, ZSET_CODE, &value):
        return False
    begin_with(&made, engine.core.scratch, &value)
    view(&made, &value)
    size = load_members(&value, members)
    most = min(most, size)
    span.begin = size - most if highest else 0
    span.end = span.begin + most
    for place in range(<int>most):
        taken[place] = members[span.end - 1 - place if highest else place]
    if nested:
        add(out, b"*2\r\n", 4)
        add_bulk(out, a[at].ptr, a[at].size)
        reply_scored(engine, taken, <int>most, True, True, out)
    else:
        add(out, b"*3\r\n", 4)
        add_bulk(out, a[at].ptr, a[at].size)
        add_bulk(out, taken[0].string.ptr, taken[0].string.size)
        reply_score(engine, taken[0].score, out)
    cut_members(&made, members, &span)
    if not put_sorted_set(engine, &a[at], source.key.slot, source.key.hashed, &made, deadline_of(source.record)):
        out.size = replies
        return False
    engine.table.misses += at - first
    engine.table.hits += 1
    return True


cdef inline bint read_timeout(Argument* text) noexcept nogil:
    """Return whether a timeout is a whole number of seconds. Python handles other forms."""
    cdef int64_t seconds = 0
    return to_int64(text.ptr, text.size, &seconds) and 0 <= seconds < 1 << 30
