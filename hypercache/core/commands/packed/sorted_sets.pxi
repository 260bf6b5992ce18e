# Commands on packed sorted sets.

cdef extern from "Python.h":
    # These are independent of the locale.
    char* PyOS_double_to_string(double value, char format, int precision, int flags, int* kind) except NULL
    double PyOS_string_to_double(const char* text, char** end, object overflow) except? -1.0

cdef enum:
    MEMBERS_MAX_COUNT = 128
    SCORE_MAX_BYTES = 40

assert COMPACT_MAX_COUNT <= MEMBERS_MAX_COUNT

# Below this, every integer is an exact double and is formatted with all its digits.
cdef double INTEGRAL_SCORE_MAX = 1e15
cdef double[16] TENS
for _place in range(16):
    TENS[_place] = 10.0**_place


cdef inline bint is_integral(double score) noexcept nogil:
    """Return whether a score is formatted as an integer."""
    return (
        -INTEGRAL_SCORE_MAX < score < INTEGRAL_SCORE_MAX and <double><int64_t>score == score and (score != 0 or not signbit(score))
    )


cdef int add_score(double score, OutputBuffer* out) except -1:
    """Add a score as a bulk string."""
    cdef char[NUMBER_MAX_BYTES] digits
    cdef char* text
    if is_integral(score):
        return add_bulk(out, digits, format_int64(<int64_t>score, digits))
    text = PyOS_double_to_string(score, c"g", 17, 0, NULL)
    add_bulk(out, text, strlen(text))
    PyMem_Free(text)
    return 0


cdef int reply_score(Engine engine, double score, OutputBuffer* out) except -1:
    """Reply with a score: a bulk string in RESP2, a double in RESP3."""
    cdef char* text
    if not engine.resp3:
        return add_score(score, out)
    if is_integral(score):
        return add_number(out, c",", <int64_t>score)
    text = PyOS_double_to_string(score, c"g", 17, 0, NULL)
    add(out, b",", 1)
    add(out, text, strlen(text))
    add(out, b"\r\n", 2)
    PyMem_Free(text)
    return 0


cdef bint to_score(const char* text, size_t size, double* score) except -1:
    """Parse a simple decimal number. Return False for any other form."""
    cdef char[SCORE_MAX_BYTES] whole
    cdef int64_t digits = 0
    cdef int behind = 0, count = 0
    cdef bint pointed = False, negative = size > 0 and text[0] == c"-"
    cdef size_t pos
    if size >= SCORE_MAX_BYTES:
        return False
    for pos in range(1 if negative else 0, size):
        if text[pos] == c"." and not pointed:
            pointed = True
        elif c"0" <= text[pos] <= c"9":
            count += 1
            behind += pointed
            if count <= 18:
                digits = 10 * digits + (text[pos] - c"0")
        else:
            return False
    if not count:
        return False
    if digits <= 1LL << 53 and count <= 18 and behind < 16:
        # Both operands are exact, so the quotient is correctly rounded.
        score[0] = <double>digits / TENS[behind]
        if negative:
            score[0] = -score[0]
        return True
    memcpy(whole, text, size)
    whole[size] = 0
    score[0] = PyOS_string_to_double(whole, NULL, OverflowError)
    return True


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


cdef bint read_zset(Engine engine, Request* request, Argument* a, PackedReader* value, OutputBuffer* out) except -1:
    cdef int op = request.op, count = request.count, size, i, index, matching = 0
    cdef int64_t wanted = 0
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
        if count != 3:
            return False
        index = member_index(members, size, &a[2])
        if index < 0:
            engine.reply_nil(out)
        elif op == ZSCORE:
            reply_score(engine, members[index].score, out)
        else:
            add_number(out, c":", index if op == ZRANK else size - 1 - index)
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
        if remove_member(builder, &a[3], &before):
            score += before
        if not put_member(builder, &a[3], score):
            return FALLBACK
        reply_score(engine, score, out)
        return CHANGED
    view(builder, &value)
    size = load_members(&value, members)
    ranked.members, ranked.count, ranked.order = members, size, NULL
    if op in (ZPOPMIN, ZPOPMAX):
        if count != 2:
            return FALLBACK
        span.begin = 0 if op == ZPOPMIN else size - 1
        span.end = span.begin + 1
        add(out, b"*2\r\n", 4)
        add_bulk(out, members[span.begin].string.ptr, members[span.begin].string.size)
        reply_score(engine, members[span.begin].score, out)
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
