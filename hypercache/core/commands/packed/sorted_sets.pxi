# Commands on packed sorted sets.

cdef enum:
    MEMBERS_MAX_COUNT = 128

assert COMPACT_MAX_COUNT <= MEMBERS_MAX_COUNT


cdef int load_members(PackedReader* value, Member* members) noexcept nogil:
    """Read all members of a packed sorted set in ascending order. Return their number."""
    cdef int count = 0
    while value.count:
        next_string(value, &members[count].string)
        members[count].score = next_score(value)
        count += 1
    return count


cdef int member_index(Member* members, int count, Argument* wanted) noexcept nogil:
    """Return a member's index, or -1 if it is absent."""
    cdef int index
    for index in range(count):
        if is_same(&members[index].string, wanted):
            return index
    return -1


cdef inline bint asks_for_one_member(Request* request, Argument* a) noexcept nogil:
    """Return whether the arguments of ZSCORE, ZRANK or ZREVRANK are valid."""
    return request.count == 3 or (request.count == 4 and request.op != ZSCORE and is_word(&a[3], b"WITHSCORE", 9))


cdef int reply_member(Engine engine, Request* request, int64_t rank, int64_t size, double score, OutputBuffer* out) except -1:
    """Reply to ZSCORE, ZRANK or ZREVRANK. The rank of a missing member is -1."""
    if rank < 0:
        return add(out, b"*-1\r\n", 5) if request.count == 4 and not engine.resp3 else engine.reply_nil(out)
    if request.count == 4:
        add(out, b"*2\r\n", 4)
    if request.op != ZSCORE:
        add_number(out, c":", rank if request.op == ZRANK else size - 1 - rank)
    return reply_score(engine, score, out) if request.op == ZSCORE or request.count == 4 else 0


cdef bint read_zset(Engine engine, Request* request, Argument* a, PackedReader* value, OutputBuffer* out) except -1:
    cdef int op = request.op, count = request.count, size, i, index, matching = 0
    cdef int64_t wanted = SCAN_DEFAULT_COUNT
    cdef size_t longest = 0
    cdef Argument pattern
    cdef Member[MEMBERS_MAX_COUNT] members
    cdef Ranked ranked
    cdef Span span
    if op == ZCARD:
        if count != 2:
            return False
        add_number(out, c":", value.count // 2)
        return True
    size = load_members(value, members)
    ranked.members, ranked.count, ranked.order = members, size, NULL
    if op == ZMSCORE:
        if count < 3:
            return False
        add_number(out, c"*", count - 2)
        for i in range(2, count):
            index = member_index(members, size, &a[i])
            if index < 0:
                engine.reply_nil(out)
            else:
                reply_score(engine, members[index].score, out)
    elif op in (ZSCORE, ZRANK, ZREVRANK):
        if not asks_for_one_member(request, a):
            return False
        index = member_index(members, size, &a[2])
        reply_member(engine, request, index, size, 0 if index < 0 else members[index].score, out)
    elif op == ZRANDMEMBER:
        return reply_random_scored(engine, request, a, &ranked, out)
    elif op == ZCOUNT:
        if count != 4 or not by_score(&a[2], &a[3], &ranked, &span):
            return False
        add_number(out, c":", span.end - span.begin)
    elif op == ZLEXCOUNT:
        if count != 4 or not by_member(&a[2], &a[3], &ranked, &span):
            return False
        add_number(out, c":", span.end - span.begin)
    elif op in (GEOPOS, GEOHASH, GEODIST):
        return reply_locations(engine, request, a, members, size, out)
    elif op == ZSCAN:
        if a[2].size != 1 or a[2].ptr[0] != c"0" or not read_scan(request, a, &wanted, &pattern):
            return False
        for i in range(size):
            matching += pattern.ptr == NULL or is_match(&pattern, &members[i].string)
            longest = max(longest, members[i].string.size)
        if size > wanted and not fits_listpack(engine, ZSET_CODE, size, longest):
            return False
        add(out, b"*2\r\n$1\r\n0\r\n", 11)
        add_number(out, c"*", 2 * matching)
        for i in range(size):
            if pattern.ptr == NULL or is_match(&pattern, &members[i].string):
                add_bulk(out, members[i].string.ptr, members[i].string.size)
                add_score(members[i].score, out)
    else:
        return reply_range(engine, request, a, &ranked, out)
    return True


cdef int change_zset(Engine engine, Request* request, Argument* a, PackedBuilder* builder, OutputBuffer* out) except -1:
    cdef int op = request.op, count = request.count, i, size
    cdef int64_t result = 0
    cdef double score = 0, before = 0
    cdef PackedReader value
    cdef Member[MEMBERS_MAX_COUNT] members
    cdef Ranked ranked
    cdef Span span
    if op == ZADD:
        return add_members(engine, request, a, builder, out)
    if op == GEOADD:
        return run_geoadd(engine, request, a, builder, out)
    if op == ZREM:
        if count < 3:
            return FALLBACK
        for i in range(2, count):
            result += remove_member(builder, &a[i], &before)
        add_number(out, c":", result)
        return CHANGED if result else UNCHANGED
    if op == ZINCRBY:
        if count != 4 or not to_score(a[2].ptr, a[2].size, &score):
            return FALLBACK
        result = remove_member(builder, &a[3], &before)
        if result:
            score += before
        if not put_member(builder, &a[3], score):
            return FALLBACK
        reply_score(engine, score, out)
        return UNCHANGED if result and score == before else CHANGED
    view(builder, &value)
    size = load_members(&value, members)
    ranked.members, ranked.count, ranked.order = members, size, NULL
    if op in (ZPOPMIN, ZPOPMAX):
        result = 1
        if count > 3 or (count == 3 and not (to_int64(a[2].ptr, a[2].size, &result) and result > 0)):
            return FALLBACK
        result = min(result, <int64_t>size)
        span.begin = 0 if op == ZPOPMIN else size - result
        span.end = span.begin + result
        add_number(out, c"*", result if engine.resp3 and count == 3 else 2 * result)
        add_span(engine, &ranked, &span, op == ZPOPMAX, True, engine.resp3 and count == 3, out)
    else:
        if count != 4:
            return FALLBACK
        if op == ZREMRANGEBYSCORE:
            if not by_score(&a[2], &a[3], &ranked, &span):
                return FALLBACK
        elif op == ZREMRANGEBYLEX:
            if not by_member(&a[2], &a[3], &ranked, &span):
                return FALLBACK
        elif not by_rank(&a[2], &a[3], size, &span):
            return FALLBACK
        add_number(out, c":", span.end - span.begin)
    if span.begin == span.end:
        return UNCHANGED
    cut_members(builder, members, &span)
    return CHANGED


cdef void cut_members(PackedBuilder* builder, Member* members, Span* span) noexcept nogil:
    """Remove a non-empty range of members."""
    cdef Argument* last = &members[span.end - 1].string
    cdef size_t begin = start_of(builder, &members[span.begin].string)
    splice(builder, begin, last.ptr - builder.ptr + last.size + SCORE_BYTES - begin, NULL)
    builder.count -= 2 * <uint32_t>(span.end - span.begin)


cdef struct ZaddOptions:
    # The options of ZADD, and the index of its first score.
    bint new_only, old_only, greater, less, counts_changed, sums
    int first_score


cdef bint parse_zadd(Request* request, Argument* a, ZaddOptions* adding) noexcept nogil:
    """Parse the options of ``ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member …``. Return False to fall back to Python."""
    cdef int count = request.count, i = 2
    memset(adding, 0, sizeof(ZaddOptions))
    while i < count:
        if is_word(&a[i], b"NX", 2):
            adding.new_only = True
        elif is_word(&a[i], b"XX", 2):
            adding.old_only = True
        elif is_word(&a[i], b"GT", 2):
            adding.greater = True
        elif is_word(&a[i], b"LT", 2):
            adding.less = True
        elif is_word(&a[i], b"CH", 2):
            adding.counts_changed = True
        elif is_word(&a[i], b"INCR", 4):
            adding.sums = True
        else:
            break
        i += 1
    adding.first_score = i
    if i >= count or (count - i) & 1 or adding.new_only + adding.old_only > 1:
        return False
    return adding.new_only + adding.greater + adding.less <= 1 and not (adding.sums and count - i > 2)


cdef inline bint allows_update(ZaddOptions* adding, double score, double before) noexcept nogil:
    """Return whether the options allow updating an existing member's score."""
    return not adding.new_only and not (adding.less and score >= before) and not (adding.greater and score <= before)


cdef int add_members(Engine engine, Request* request, Argument* a, PackedBuilder* builder, OutputBuffer* out) except -1:
    """Run ``ZADD``."""
    cdef int count = request.count, i
    cdef bint there, is_set = False
    cdef int64_t added = 0, updated = 0
    cdef double score = 0, before = 0
    cdef ZaddOptions adding
    if not parse_zadd(request, a, &adding):
        return FALLBACK
    for i in range(adding.first_score, count, 2):
        if not to_score(a[i].ptr, a[i].size, &score):
            return FALLBACK
        there = find_score(builder, &a[i + 1], &before)
        if adding.sums and there:
            score += before
            if score != score:
                return FALLBACK
        is_set = allows_update(&adding, score, before) if there else not adding.old_only
        if not is_set or (there and score == before):
            continue
        if there:
            remove_member(builder, &a[i + 1], &before)
            updated += 1
        else:
            added += 1
        if not put_member(builder, &a[i + 1], score):
            return FALLBACK
    reply_zadd(engine, &adding, score, is_set, added, updated, out)
    return CHANGED if added + updated else UNCHANGED


cdef int reply_zadd(
    Engine engine, ZaddOptions* adding, double score, bint is_set, int64_t added, int64_t updated, OutputBuffer* out
) except -1:
    if not adding.sums:
        add_number(out, c":", added + updated if adding.counts_changed else added)
    elif is_set:
        reply_score(engine, score, out)
    else:
        engine.reply_nil(out)
    return 0


cdef bint find_score(PackedBuilder* builder, Argument* member, double* score) noexcept nogil:
    """Find a member's score. Return False if it is absent."""
    cdef PackedReader value
    cdef Argument found
    view(builder, &value)
    while value.count:
        next_string(&value, &found)
        score[0] = next_score(&value)
        if is_same(&found, member):
            return True
    return False


cdef bint remove_member(PackedBuilder* builder, Argument* member, double* score) noexcept nogil:
    """Remove a member. Return False if it is absent."""
    cdef PackedReader value
    cdef Argument found
    view(builder, &value)
    while value.count:
        next_string(&value, &found)
        score[0] = next_score(&value)
        if is_same(&found, member):
            splice(builder, start_of(builder, &found), packed_size(found.size) + SCORE_BYTES, NULL)
            builder.count -= 2
            return True
    return False


cdef bint put_member(PackedBuilder* builder, Argument* member, double score) noexcept nogil:
    """Insert a new member in order. Return False if it does not fit."""
    cdef PackedReader value
    cdef Argument found
    cdef double other
    cdef size_t pos = 0
    if builder.count >= 2 * COMPACT_MAX_COUNT:
        return False
    view(builder, &value)
    while value.count:
        next_string(&value, &found)
        other = next_score(&value)
        if other > score or (other == score and comes_before(member, &found)):
            break
        pos = <const char*>value.ptr - builder.ptr
    builder.count += 2
    return splice(builder, pos, 0, member, &score)


cdef inline bint comes_before(Argument* a, Argument* b) noexcept nogil:
    cdef int order = memcmp(a.ptr, b.ptr, min(a.size, b.size))
    return order < 0 or (order == 0 and a.size < b.size)
