# Large sorted sets and their commands.

cdef enum:
    DOUBLE_BYTES = 8  # size of the score after a member


@cython.final
cdef class LongSortedSet:
    """Equivalent of `hypercache.values.sorted_sets.SortedSet` for many or long members.

    Args:
        pairs: the initial (member, score) pairs.
    """

    cdef Rows rows
    cdef Order ranks

    def __cinit__(self, pairs=()):
        if not begin_rows(&self.rows):
            raise MemoryError
        for member, score in pairs:
            self.put(member, score)

    def __dealloc__(self):
        end_order(&self.ranks)
        end_rows(&self.rows)

    def __len__(self):
        return self.rows.count

    def __contains__(self, member):
        return member in self.members

    def __iter__(self):
        return iter(self.members)

    def __getitem__(self, bytes member not None):
        score = self.get(member)
        if score is None:
            raise KeyError(member)
        return score

    def get(self, bytes member not None, other=None):
        """Return a member's score, or the default if it is absent."""
        cdef Argument text
        cdef Row* row
        see_bytes(member, &text)
        row = find_row(&self.rows, &text)
        return other if row == NULL else row_score(row)

    def items(self):
        """Yield each member and its score, unsorted."""
        cdef uint32_t place = 0
        while place < self.rows.count:
            yield text_in(self.rows.at[place]), row_score(self.rows.at[place])
            place += 1

    @property
    def members(self):
        """The members, in an order that score changes do not affect, for scanning."""
        return texts_of(self, &self.rows)

    @property
    def order(self):
        """The (score, member) pairs in ascending order."""
        cdef Ranking ranking = Ranking.__new__(Ranking)
        ranking.owner = self
        return ranking

    @property
    def size(self):
        """Approximate memory use in bytes."""
        return self.rows.taken + order_bytes(&self.ranks)

    def put(self, bytes member not None, double score):
        """Set a member's score."""
        cdef Argument text
        see_bytes(member, &text)
        put_score(self, &text, score)

    def discard(self, bytes member not None):
        """Remove a member. Return whether it existed."""
        cdef Argument text
        see_bytes(member, &text)
        return drop_scored(self, &text)

    def rank(self, bytes member not None):
        """Return a member's rank, or None if it is absent."""
        cdef Argument text
        cdef Row* row
        see_bytes(member, &text)
        row = find_row(&self.rows, &text)
        return None if row == NULL else rank_of(&self.ranks, row)

    def between(self, double low, double high):
        """Return the (score, member) pairs with low <= score < high."""
        return self.order[self.before_score(low, with_it=False) : self.before_score(high, with_it=False)]

    def before_score(self, double score, *, bint with_it):
        """Return the number of members with a lower score, including equal scores if ``with_it``."""
        cdef Ranked ranked = self.ranked()
        return before_score(&ranked, score, with_it)

    def before_member(self, bytes member not None, *, bint with_it):
        """Return the number of members that sort before `member`, assuming that all scores are equal."""
        cdef Ranked ranked = self.ranked()
        if has_one_score(&ranked):
            return place_of_spot(
                &self.ranks,
                seek_score(&self.ranks, self.ranks.firsts[0].score, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member), with_it),
            )
        # Appending a zero byte gives the next string in order.
        return bisect_left(self.order, member + b"\0" if with_it else member, key=itemgetter(1))

    def copied(self):
        """Return a copy."""
        cdef LongSortedSet copy = LongSortedSet()
        cdef Scored* each
        cdef Spot spot
        cdef Argument text
        cdef int64_t place
        if not copy_rows(&self.rows, &copy.rows, behind_scored):
            raise MemoryError
        spot.block = spot.at = 0
        for place in range(self.ranks.total):
            each = next_scored(&self.ranks, &spot)
            see_text(each.row, &text)
            if not put_scored(&copy.ranks, each.score, find_row(&copy.rows, &text)):
                raise MemoryError
        return copy

    def encoded(self):
        """Serialize as `SORTED_SET.encode` does."""
        cdef Output out
        cdef Scored* each
        cdef Spot spot
        cdef int64_t place
        spot.block = spot.at = 0
        begin_telling(&out, 2 * self.ranks.total)
        for place in range(self.ranks.total):
            each = next_scored(&self.ranks, &spot)
            tell_text(&out, row_text(each.row), each.row.size)
            tell_score(&out, each.score)
        return end_telling(&out)

    def shed(self, int most):
        """Free up to this many members, leaving the set unusable. Return whether any remain."""
        end_order(&self.ranks)
        return shed_rows(&self.rows, most)

    cdef Ranked ranked(self) noexcept:
        cdef Ranked ranked
        ranked.members, ranked.count, ranked.order = NULL, self.ranks.total, &self.ranks
        return ranked


@cython.final
cdef class Ranking:
    """Sequence view of a sorted set's (score, member) pairs in ascending order."""

    cdef LongSortedSet owner

    def __len__(self):
        return self.owner.rows.count

    def __getitem__(self, places):
        cdef Order* order = &self.owner.ranks
        cdef int64_t begin, end, step
        cdef list found = []
        cdef Spot spot
        cdef Scored* each
        if not isinstance(places, slice):
            begin = places + order.total if places < 0 else places
            if not 0 <= begin < order.total:
                raise IndexError("index out of range")
            return self[begin : begin + 1][0]
        begin, end, step = places.indices(order.total)
        if step != 1:
            return [self[place] for place in range(begin, end, step)]
        if begin < end:
            spot = spot_of_place(order, begin)
        while begin < end:
            each = next_scored(order, &spot)
            found.append((each.score, text_in(each.row)))
            begin += 1
        return found

    def __iter__(self):
        cdef int64_t place = 0
        while place < self.owner.ranks.total:
            yield from self[place : place + BLOCK_COUNT]
            place += BLOCK_COUNT


Sequence.register(Ranking)


cdef inline double row_score(Row* row) noexcept nogil:
    cdef double score
    memcpy(&score, behind_text(row), DOUBLE_BYTES)
    return score


cdef size_t behind_scored(Row* row) noexcept nogil:
    return DOUBLE_BYTES


cdef inline int64_t rank_of(Order* order, Row* row) noexcept nogil:
    return place_of_spot(order, seek_score(order, row_score(row), row_text(row), row.size, False))


cdef int put_score(LongSortedSet value, Argument* member, double score) except -1:
    """Set a member's score. Return 1 if it is new, otherwise 0."""
    cdef uint64_t hashed = hash_of(member.at, member.size)
    cdef Row* row = row_in(entry_for(&value.rows, hashed, member)[0])
    cdef bint is_new = row == NULL
    if is_new:
        row = new_row(&value.rows, hashed, member, DOUBLE_BYTES)
        if row == NULL:
            raise MemoryError
    else:
        take_scored(&value.ranks, row_score(row), row)
    memcpy(behind_text(row), &score, DOUBLE_BYTES)
    if not put_scored(&value.ranks, score, row):
        free_row(&value.rows, take_row(&value.rows, member), DOUBLE_BYTES)
        raise MemoryError
    return is_new


cdef bint drop_scored(LongSortedSet value, Argument* member) noexcept nogil:
    """Remove a member. Return whether it existed."""
    cdef Row* row = take_row(&value.rows, member)
    if row == NULL:
        return False
    take_scored(&value.ranks, row_score(row), row)
    free_row(&value.rows, row, DOUBLE_BYTES)
    return True


cdef void drop_span(LongSortedSet value, Span* span) noexcept nogil:
    """Remove a non-empty range of members."""
    cdef Spot spot = spot_of_place(&value.ranks, span.begin)
    cdef Argument text
    cdef int64_t place
    for place in range(span.end - span.begin):
        see_text(next_scored(&value.ranks, &spot).row, &text)
        free_row(&value.rows, take_row(&value.rows, &text), DOUBLE_BYTES)
    cut_order(&value.ranks, span.begin, span.end)


cdef int on_long_sorted_set(Engine engine, Request* request, Argument* a, LongSortedSet value, Output* out) except -1:
    cdef int op = request.op, count = request.count, at, found = 0
    cdef Rows* rows = &value.rows
    cdef Member[MEMBERS_MAX_COUNT] members
    cdef Row* row
    cdef Span span
    cdef Ranked ranked = value.ranked()
    if op in (ZSCORE, ZRANK, ZREVRANK):
        if count != 3:
            return NOT_HERE
        row = find_row(rows, &a[2])
        if row == NULL:
            engine.answer_nil(out)
        elif op == ZSCORE:
            answer_score(engine, row_score(row), out)
        else:
            add_number(out, c":", rank_of(&value.ranks, row) if op == ZRANK else rows.count - 1 - rank_of(&value.ranks, row))
        return SAME
    if op == ZMSCORE:
        add_number(out, c"*", count - 2)
        for at in range(2, count):
            row = find_row(rows, &a[at])
            if row == NULL:
                engine.answer_nil(out)
            else:
                answer_score(engine, row_score(row), out)
        return SAME if count > 2 else NOT_HERE
    if op == ZCARD:
        add_number(out, c":", rows.count)
        return SAME if count == 2 else NOT_HERE
    if op in (GEOPOS, GEOHASH, GEODIST):
        if count > 2 + <int>MEMBERS_MAX_COUNT:
            return NOT_HERE
        # Treat the requested members as a small sorted set.
        for at in range(2, count):
            row = find_row(rows, &a[at])
            if row != NULL:
                see_text(row, &members[found].text)
                members[found].score = row_score(row)
                found += 1
        return SAME if answer_places(engine, request, a, members, found, out) else NOT_HERE
    if op == ZSCAN:
        return answer_part(request, a, rows, op, out)
    if op in (ZCOUNT, ZLEXCOUNT):
        if count != 4 or not (by_score(&a[2], &a[3], &ranked, &span) if op == ZCOUNT else by_member(&a[2], &a[3], &ranked, &span)):
            return NOT_HERE
        add_number(out, c":", span.end - span.begin)
        return SAME
    if op in (ZRANGE, ZREVRANGE, ZRANGEBYSCORE, ZREVRANGEBYSCORE, ZRANGEBYLEX, ZREVRANGEBYLEX):
        return SAME if answer_range(engine, request, a, &ranked, out) else NOT_HERE
    return change_long_sorted_set(engine, request, a, value, out)


cdef int change_long_sorted_set(Engine engine, Request* request, Argument* a, LongSortedSet value, Output* out) except -1:
    cdef int op = request.op, count = request.count, at
    cdef int64_t answer = 0
    cdef double score = 0
    cdef Row* row
    cdef Span span
    cdef Placing placing
    cdef Ranked ranked = value.ranked()
    if op == ZADD:
        return add_long_members(engine, request, a, value, out)
    if op == GEOADD:
        return add_long_members(engine, &placing.request, placing.texts, value, out) if read_placing(request, a, &placing) else NOT_HERE
    if op == ZINCRBY:
        if count != 4 or not to_score(a[2].at, a[2].size, &score):
            return NOT_HERE
        row = find_row(&value.rows, &a[3])
        if row != NULL:
            score += row_score(row)
        if score != score:
            return NOT_HERE
        if row == NULL or score != row_score(row):
            put_score(value, &a[3], score)
            answer = 1
        answer_score(engine, score, out)
        return CHANGED if answer else SAME
    if op == ZREM:
        if count < 3 or (value.rows.count <= <uint32_t>count and not may_remove(engine)):
            return NOT_HERE
        for at in range(2, count):
            answer += drop_scored(value, &a[at])
        add_number(out, c":", answer)
        return CHANGED if answer else SAME
    if op in (ZPOPMIN, ZPOPMAX):
        return pop_long_members(engine, request, a, value, out)
    if count != 4:
        return NOT_HERE
    if op == ZREMRANGEBYSCORE:
        if not by_score(&a[2], &a[3], &ranked, &span):
            return NOT_HERE
    elif op == ZREMRANGEBYLEX:
        if not by_member(&a[2], &a[3], &ranked, &span):
            return NOT_HERE
    elif op != ZREMRANGEBYRANK or not by_rank(&a[2], &a[3], ranked.count, &span):
        return NOT_HERE
    if span.end - span.begin == ranked.count and not may_remove(engine):
        return NOT_HERE
    add_number(out, c":", span.end - span.begin)
    if span.begin == span.end:
        return SAME
    drop_span(value, &span)
    return CHANGED


cdef int add_long_members(Engine engine, Request* request, Argument* a, LongSortedSet value, Output* out) except -1:
    """Run ``ZADD``. All arguments are validated before anything changes."""
    cdef int count = request.count, at
    cdef bint is_set = False
    cdef int64_t added = 0, updated = 0
    cdef double score = 0, before = 0
    cdef Adding adding
    cdef Row* row
    if not read_adding(request, a, &adding):
        return NOT_HERE
    for at in range(adding.at, count, 2):
        if not to_score(a[at].at, a[at].size, &score):
            return NOT_HERE
    for at in range(adding.at, count, 2):
        to_score(a[at].at, a[at].size, &score)
        row = find_row(&value.rows, &a[at + 1])
        if row == NULL:
            is_set = not adding.old_only
            if is_set:
                put_score(value, &a[at + 1], score)
                added += 1
            continue
        before = row_score(row)
        if adding.sums:
            score += before
            if score != score:
                return NOT_HERE
        is_set = is_wanted(&adding, score, before)
        if is_set and score != before:
            put_score(value, &a[at + 1], score)
            updated += 1
    answer_added(engine, &adding, score, is_set, added, updated, out)
    return CHANGED if added + updated else SAME


cdef int pop_long_members(Engine engine, Request* request, Argument* a, LongSortedSet value, Output* out) except -1:
    """Run ``ZPOPMIN|ZPOPMAX key [count]``."""
    cdef int64_t wanted = 1, size = value.ranks.total
    cdef bint highest = request.op == ZPOPMAX, nested = engine.resp3 and request.count == 3
    if request.count > 3 or (request.count == 3 and not (to_int64(a[2].at, a[2].size, &wanted) and wanted >= 0)):
        return NOT_HERE
    wanted = min(wanted, size)
    if wanted == size and not may_remove(engine):
        return NOT_HERE
    add_number(out, c"*", wanted if nested else 2 * wanted)
    if wanted:
        engine.core.told = pop_scores(engine, &a[1], value, wanted, highest, nested, out)
    return CHANGED if wanted else SAME


cdef list pop_scores(Engine engine, Argument* key, LongSortedSet value, int64_t count, bint highest, bint nested, Output* out):
    """Pop `count` members, which must exist, into the reply. Return the command to replicate."""
    cdef Ranked ranked = value.ranked()
    cdef Span span
    cdef list told = None
    span.begin = ranked.count - count if highest else 0
    span.end = span.begin + count
    add_span(engine, &ranked, &span, highest, True, nested, out)
    if engine.table.dirty is not None:
        told = [b"zrem", text_of(key), *(member for _, member in value.order[span.begin : span.end])]
    drop_span(value, &span)
    return told


cdef bint pop_long_scored(
    Engine engine, Argument* key, Source* source, int64_t most, bint highest, bint nested, Output* out
) except -1:
    """`pop_scored` (BZPOPMIN and similar) for a large sorted set. Return False to fall back to Python."""
    cdef object value = value_of(source.record)
    cdef list told
    if type(value) is not LongSortedSet or engine.table.copies:
        return False
    most = min(most, (<LongSortedSet>value).ranks.total)
    if most == (<LongSortedSet>value).ranks.total and not may_remove(engine):
        return False
    add(out, b"*2\r\n" if nested else b"*3\r\n", 4)
    add_bulk(out, key.at, key.size)
    if nested:
        add_number(out, c"*", most)
    told = pop_scores(engine, key, value, most, highest, nested, out)
    take_back(engine, key, source.key.slot, source.key.hashed, source.record, value, told)
    return True
