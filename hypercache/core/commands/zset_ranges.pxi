# Ranges of packed and large sorted sets: by rank, by score and lexicographic.

cdef struct Member:
    Argument string
    double score

cdef struct Ranked:
    # A sorted view: the `members` array of a packed sorted set or, if it is not NULL, the score index of a large one.
    Member* members
    int64_t count
    ScoreIndex* order

cdef struct Span:
    # A half-open range of ranks.
    int64_t begin
    int64_t end


cdef bint to_bound(Argument* string, double* score, bint* without) except -1:
    """Parse a score bound. A leading ``(`` makes it exclusive."""
    cdef size_t head = string.size > 0 and string.ptr[0] == c"("
    cdef Argument rest
    without[0] = head > 0
    rest.ptr, rest.size = string.ptr + head, string.size - head
    if rest.size == 4 and rest.ptr[0] in (c"+", c"-"):
        score[0] = -INFINITY if rest.ptr[0] == c"-" else INFINITY
        rest.ptr, rest.size = rest.ptr + 1, 3
        return is_word(&rest, b"INF", 3)
    return to_score(rest.ptr, rest.size, score)


cdef int64_t before_score(Ranked* ranked, double score, bint with_it) noexcept nogil:
    """Return the number of members with a lower score, optionally including equal scores."""
    cdef const char* text = b""
    cdef int64_t index = 0
    if with_it:
        text = NULL
    if ranked.order != NULL:
        return rank_of_position(ranked.order, seek_score(ranked.order, score, text, 0, False))
    while index < ranked.count and (ranked.members[index].score < score or (with_it and ranked.members[index].score == score)):
        index += 1
    return index


cdef bint by_score(Argument* lowest, Argument* highest, Ranked* ranked, Span* span) except -1:
    """Find a range by score. Return False if Python must parse the bounds."""
    cdef double low = 0, high = 0
    cdef bint without_low = False, without_high = False
    if not to_bound(lowest, &low, &without_low) or not to_bound(highest, &high, &without_high):
        return False
    span.begin = before_score(ranked, low, without_low)
    span.end = max(span.begin, before_score(ranked, high, not without_high))
    return True


cdef inline bint is_lex_bound(Argument* string) noexcept nogil:
    return string.size > 0 and (string.ptr[0] in (c"[", c"(") or (string.size == 1 and string.ptr[0] in (c"-", c"+")))


cdef int64_t rank_of_lex_bound(Argument* bound, Ranked* ranked, bint with_it) noexcept nogil:
    """Return the number of members before a lexicographic bound, optionally including it."""
    cdef Argument text
    cdef int64_t index = 0
    if bound.ptr[0] in (c"-", c"+"):
        return 0 if bound.ptr[0] == c"-" else ranked.count
    text.ptr, text.size = bound.ptr + 1, bound.size - 1
    if ranked.order != NULL:
        return rank_of_position(ranked.order, seek_score(ranked.order, ranked.order.firsts[0].score, text.ptr, text.size, with_it))
    while index < ranked.count and (
        comes_before(&ranked.members[index].string, &text) or (with_it and is_same(&ranked.members[index].string, &text))
    ):
        index += 1
    return index


cdef inline bint has_one_score(Ranked* ranked) noexcept nogil:
    """Return whether all members have the same score."""
    cdef ScoreIndex* order = ranked.order
    if order == NULL:
        return ranked.members[0].score == ranked.members[ranked.count - 1].score
    return order.firsts[0].score == order.blocks[order.used - 1][order.counts[order.used - 1] - 1].score


cdef bint by_member(Argument* lowest, Argument* highest, Ranked* ranked, Span* span) noexcept nogil:
    """Find a lexicographic range, which is defined only if all scores are equal. Return False to fall back to Python."""
    if not is_lex_bound(lowest) or not is_lex_bound(highest) or not has_one_score(ranked):
        return False
    span.begin = rank_of_lex_bound(lowest, ranked, lowest.ptr[0] == c"(")
    span.end = max(span.begin, rank_of_lex_bound(highest, ranked, highest.ptr[0] == c"["))
    return True


cdef bint by_rank(Argument* first, Argument* last, int64_t count, Span* span) noexcept nogil:
    """Find a range by rank."""
    if not to_int64(first.ptr, first.size, &span.begin) or not to_int64(last.ptr, last.size, &span.end):
        return False
    bound(&span.begin, &span.end, count)
    return True


cdef bint read_range(Request* request, Argument* a, int pos, Ranked* ranked, Span* span, bint* backwards, bint* scores) except -1:
    """Find a range, given the index of the first option after its two bounds. Return False to fall back to Python."""
    cdef int op = request.op, count = request.count, first = pos - 2
    cdef bint reverse = op in (ZREVRANGE, ZREVRANGEBYSCORE, ZREVRANGEBYLEX), chooses = op in (ZRANGE, ZRANGESTORE)
    cdef bint scored = op in (ZRANGEBYSCORE, ZREVRANGEBYSCORE), strings = op in (ZRANGEBYLEX, ZREVRANGEBYLEX)
    cdef bint with_scores = False, limited = False
    cdef int64_t skipped = 0, limit = -1
    while pos < count:
        if is_word(&a[pos], b"WITHSCORES", 10):
            with_scores = True
        elif chooses and not reverse and is_word(&a[pos], b"REV", 3):
            reverse = True
        elif chooses and not scored and not strings and is_word(&a[pos], b"BYSCORE", 7):
            scored = True
        elif chooses and not scored and not strings and is_word(&a[pos], b"BYLEX", 5):
            strings = True
        elif is_word(&a[pos], b"LIMIT", 5) and pos + 2 < count:
            if not to_int64(a[pos + 1].ptr, a[pos + 1].size, &skipped) or not to_int64(a[pos + 2].ptr, a[pos + 2].size, &limit):
                return False
            limited = True
            pos += 2
        else:
            return False
        pos += 1
    if scored:
        if not by_score(&a[first + reverse], &a[first + 1 - reverse], ranked, span):
            return False
    elif strings:
        if with_scores or not by_member(&a[first + reverse], &a[first + 1 - reverse], ranked, span):
            return False
    elif limited or not by_rank(&a[first], &a[first + 1], ranked.count, span):
        return False
    elif reverse:
        span.begin, span.end = ranked.count - span.end, ranked.count - span.begin
    if skipped < 0 or skipped >= span.end - span.begin:
        span.end = span.begin
    elif reverse:
        span.end -= skipped
        if 0 <= limit < span.end - span.begin:
            span.begin = span.end - limit
    else:
        span.begin += skipped
        if 0 <= limit < span.end - span.begin:
            span.end = span.begin + limit
    backwards[0], scores[0] = reverse, with_scores
    return True


cdef bint reply_range(Engine engine, Request* request, Argument* a, Ranked* ranked, OutputBuffer* out) except -1:
    """Run ``ZRANGE key first last [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`` or one of its older variants."""
    cdef bint reverse = False, with_scores = False
    cdef Span span
    if request.count < 4 or not read_range(request, a, 4, ranked, &span, &reverse, &with_scores):
        return False
    add_number(out, c"*", (span.end - span.begin) * (2 if with_scores and not engine.resp3 else 1))
    return add_span(engine, ranked, &span, reverse, with_scores, engine.resp3, out) == 0


cdef int add_span(
    Engine engine, Ranked* ranked, Span* span, bint reverse, bint with_scores, bint nested, OutputBuffer* out
) except -1:
    """Append the members of a range. With ``nested``, each member and its score form an array."""
    cdef int64_t index
    cdef Argument string
    cdef double score
    cdef ScorePosition spot
    cdef ScoreItem* each
    if ranked.order != NULL and span.begin < span.end:
        spot = position_of_rank(ranked.order, span.end if reverse else span.begin)
    for index in range(span.end - span.begin):
        if ranked.order != NULL:
            each = previous_item(ranked.order, &spot) if reverse else next_item(ranked.order, &spot)
            view_member(each.row, &string)
            score = each.score
        else:
            string = ranked.members[span.end - 1 - index if reverse else span.begin + index].string
            score = ranked.members[span.end - 1 - index if reverse else span.begin + index].score
        if with_scores and nested:
            add(out, b"*2\r\n", 4)
        add_bulk(out, string.ptr, string.size)
        if with_scores:
            reply_score(engine, score, out)
    return 0


cdef bint reply_random_scored(Engine engine, Request* request, Argument* a, Ranked* ranked, OutputBuffer* out) except -1:
    """Run ``ZRANDMEMBER key [count [WITHSCORES]]`` without repetitions. Return False to fall back to Python."""
    cdef bint with_scores = request.count == 4 and is_word(&a[3], b"WITHSCORES", 10)
    cdef int64_t wanted = 1
    cdef Span span
    if request.count > 3 + with_scores or ranked.count > RANDOM_SOURCE_MAX_COUNT:
        return False
    if request.count > 2:
        if not to_int64(a[2].ptr, a[2].size, &wanted) or not 0 <= wanted < RANDOM_MAX_COUNT:
            return False
        add_number(out, c"*", min(wanted, ranked.count) * (2 if with_scores and not engine.resp3 else 1))
    for rank in random_positions(engine.core.server.rng, <int>ranked.count, wanted):
        span.begin = rank
        span.end = span.begin + 1
        add_span(engine, ranked, &span, False, with_scores, engine.resp3, out)
    return True
