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


cdef bint to_bound(Argument* text, double* score, bint* without) except -1:
    """Parse a score bound. A leading ``(`` makes it exclusive."""
    cdef size_t head = text.size > 0 and text.ptr[0] == c"("
    cdef Argument rest
    without[0] = head > 0
    rest.ptr, rest.size = text.ptr + head, text.size - head
    if rest.size == 4 and rest.ptr[0] in (c"+", c"-"):
        score[0] = -INFINITY if rest.ptr[0] == c"-" else INFINITY
        rest.ptr, rest.size = rest.ptr + 1, 3
        return is_word(&rest, b"INF", 3)
    return to_score(rest.ptr, rest.size, score)


cdef int64_t before_score(Ranked* ranked, double score, bint with_it) noexcept nogil:
    """Return the number of members with a lower score, optionally including equal scores."""
    cdef const char* text = b""
    cdef int64_t place = 0
    if with_it:
        text = NULL
    if ranked.order != NULL:
        return rank_of_position(ranked.order, seek_score(ranked.order, score, text, 0, False))
    while place < ranked.count and (ranked.members[place].score < score or (with_it and ranked.members[place].score == score)):
        place += 1
    return place


cdef bint by_score(Argument* lowest, Argument* highest, Ranked* ranked, Span* span) except -1:
    """Find a range by score. Return False if Python must parse the bounds."""
    cdef double low = 0, high = 0
    cdef bint without_low = False, without_high = False
    if not to_bound(lowest, &low, &without_low) or not to_bound(highest, &high, &without_high):
        return False
    span.begin = before_score(ranked, low, without_low)
    span.end = max(span.begin, before_score(ranked, high, not without_high))
    return True


cdef inline bint is_lex_bound(Argument* text) noexcept nogil:
    return text.size > 0 and (text.ptr[0] in (c"[", c"(") or (text.size == 1 and text.ptr[0] in (c"-", c"+")))


cdef int64_t rank_of_lex_bound(Argument* bound, Ranked* ranked, bint with_it) noexcept nogil:
    """Return the number of members before a lexicographic bound, optionally including it."""
    cdef Argument text
    cdef int64_t place = 0
    if bound.ptr[0] in (c"-", c"+"):
        return 0 if bound.ptr[0] == c"-" else ranked.count
    text.ptr, text.size = bound.ptr + 1, bound.size - 1
    if ranked.order != NULL:
        return rank_of_position(ranked.order, seek_score(ranked.order, ranked.order.firsts[0].score, text.ptr, text.size, with_it))
    while place < ranked.count and (
        comes_before(&ranked.members[place].string, &text) or (with_it and is_same(&ranked.members[place].string, &text))
    ):
        place += 1
    return place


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


cdef bint read_range(Request* request, Argument* a, int at, Ranked* ranked, Span* span, bint* backwards, bint* scores) except -1:
    """Find a range, given the index of the first option after its two bounds. Return False to fall back to Python."""
    cdef int op = request.op, count = request.count, first = at - 2
    cdef bint reverse = op in (ZREVRANGE, ZREVRANGEBYSCORE, ZREVRANGEBYLEX), chooses = op in (ZRANGE, ZRANGESTORE)
    cdef bint scored = op in (ZRANGEBYSCORE, ZREVRANGEBYSCORE), texts = op in (ZRANGEBYLEX, ZREVRANGEBYLEX)
    cdef bint with_scores = False, limited = False
    cdef int64_t skipped = 0, most = -1
    while at < count:
        if is_word(&a[at], b"WITHSCORES", 10):
            with_scores = True
        elif chooses and not reverse and is_word(&a[at], b"REV", 3):
            reverse = True
        elif chooses and not scored and not texts and is_word(&a[at], b"BYSCORE", 7):
            scored = True
        elif chooses and not scored and not texts and is_word(&a[at], b"BYLEX", 5):
            texts = True
        elif is_word(&a[at], b"LIMIT", 5) and at + 2 < count:
            if not to_int64(a[at + 1].ptr, a[at + 1].size, &skipped) or not to_int64(a[at + 2].ptr, a[at + 2].size, &most):
                return False
            limited = True
            at += 2
        else:
            return False
        at += 1
    if scored:
        if not by_score(&a[first + reverse], &a[first + 1 - reverse], ranked, span):
            return False
    elif texts:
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
        if 0 <= most < span.end - span.begin:
            span.begin = span.end - most
    else:
        span.begin += skipped
        if 0 <= most < span.end - span.begin:
            span.end = span.begin + most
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


cdef int add_span(Engine engine, Ranked* ranked, Span* span, bint reverse, bint with_scores, bint nested, OutputBuffer* out) except -1:
    """Append the members of a range. With ``nested``, each member and its score form an array."""
    cdef int64_t place
    cdef Argument text
    cdef double score
    cdef ScorePosition spot
    cdef ScoreItem* each
    if ranked.order != NULL and span.begin < span.end:
        spot = position_of_rank(ranked.order, span.end if reverse else span.begin)
    for place in range(span.end - span.begin):
        if ranked.order != NULL:
            each = previous_item(ranked.order, &spot) if reverse else next_item(ranked.order, &spot)
            view_member(each.row, &text)
            score = each.score
        else:
            text = ranked.members[span.end - 1 - place if reverse else span.begin + place].string
            score = ranked.members[span.end - 1 - place if reverse else span.begin + place].score
        if with_scores and nested:
            add(out, b"*2\r\n", 4)
        add_bulk(out, text.ptr, text.size)
        if with_scores:
            reply_score(engine, score, out)
    return 0
