# Large sorted sets and their commands.

cdef enum:
    DOUBLE_BYTES = 8  # size of the score after a member


@cython.final
cdef class LargeSortedSet:
    """Equivalent of `hypercache.values.sorted_sets.SortedSet` for many or long members.

    Args:
        pairs: the initial (member, score) pairs.
    """

    cdef Dict entries
    cdef ScoreIndex ranks

    def __cinit__(self, pairs=()):
        if not dict_init(&self.entries):
            raise MemoryError
        for member, score in pairs:
            self.put(member, score)

    def __dealloc__(self):
        score_index_free(&self.ranks)
        dict_free(&self.entries)

    def __len__(self):
        return self.entries.count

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
        cdef DictEntry* row
        view_bytes(member, &text)
        row = dict_find(&self.entries, &text)
        return other if row == NULL else entry_score(row)

    def items(self):
        """Yield each member and its score, unsorted."""
        cdef uint32_t place = 0
        while place < self.entries.count:
            yield member_bytes(self.entries.ptr[place]), entry_score(self.entries.ptr[place])
            place += 1

    @property
    def members(self):
        """The members, in an order that score changes do not affect, for scanning."""
        return member_view(self, &self.entries)

    @property
    def order(self):
        """The (score, member) pairs in ascending order."""
        cdef Ranking ranking = Ranking.__new__(Ranking)
        ranking.owner = self
        return ranking

    @property
    def size(self):
        """Approximate memory use in bytes."""
        return self.entries.bytes_used + score_index_bytes(&self.ranks)

    def put(self, bytes member not None, double score):
        """Set a member's score."""
        cdef Argument text
        view_bytes(member, &text)
        put_score(self, &text, score)

    def discard(self, bytes member not None):
        """Remove a member. Return whether it existed."""
        cdef Argument text
        view_bytes(member, &text)
        return drop_scored(self, &text)

    def rank(self, bytes member not None):
        """Return a member's rank, or None if it is absent."""
        cdef Argument text
        cdef DictEntry* row
        view_bytes(member, &text)
        row = dict_find(&self.entries, &text)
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
            return rank_of_position(
                &self.ranks,
                seek_score(&self.ranks, self.ranks.firsts[0].score, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member), with_it),
            )
        # Appending a zero byte gives the next string in order.
        return bisect_left(self.order, member + b"\0" if with_it else member, key=itemgetter(1))

    def copied(self):
        """Return a copy."""
        cdef LargeSortedSet copy = LargeSortedSet()
        cdef ScoreItem* each
        cdef ScorePosition spot
        cdef Argument text
        cdef int64_t place
        if not dict_copy(&self.entries, &copy.entries, zset_payload_size):
            raise MemoryError
        spot.block = spot.offset = 0
        for place in range(self.ranks.total):
            each = next_item(&self.ranks, &spot)
            view_member(each.row, &text)
            if not score_index_insert(&copy.ranks, each.score, dict_find(&copy.entries, &text)):
                raise MemoryError
        return copy

    def encoded(self):
        """Serialize as `SORTED_SET.encode` does."""
        cdef OutputBuffer out
        cdef ScoreItem* each
        cdef ScorePosition spot
        cdef int64_t place
        spot.block = spot.offset = 0
        begin_encoding(&out, 2 * self.ranks.total)
        for place in range(self.ranks.total):
            each = next_item(&self.ranks, &spot)
            encode_string(&out, entry_member(each.row), each.row.size)
            encode_score(&out, each.score)
        return end_encoding(&out)

    def shed(self, int most):
        """Free up to this many members, leaving the set unusable. Return whether any remain."""
        score_index_free(&self.ranks)
        return dict_free_some(&self.entries, most)

    cdef Ranked ranked(self) noexcept:
        cdef Ranked ranked
        ranked.members, ranked.count, ranked.order = NULL, self.ranks.total, &self.ranks
        return ranked


@cython.final
cdef class Ranking:
    """Sequence view of a sorted set's (score, member) pairs in ascending order."""

    cdef LargeSortedSet owner

    def __len__(self):
        return self.owner.entries.count

    def __getitem__(self, places):
        cdef ScoreIndex* order = &self.owner.ranks
        cdef int64_t begin, end, step
        cdef list found = []
        cdef ScorePosition spot
        cdef ScoreItem* each
        if not isinstance(places, slice):
            begin = places + order.total if places < 0 else places
            if not 0 <= begin < order.total:
                raise IndexError("index out of range")
            return self[begin : begin + 1][0]
        begin, end, step = places.indices(order.total)
        if step != 1:
            return [self[place] for place in range(begin, end, step)]
        if begin < end:
            spot = position_of_rank(order, begin)
        while begin < end:
            each = next_item(order, &spot)
            found.append((each.score, member_bytes(each.row)))
            begin += 1
        return found

    def __iter__(self):
        cdef int64_t place = 0
        while place < self.owner.ranks.total:
            yield from self[place : place + BLOCK_COUNT]
            place += BLOCK_COUNT


Sequence.register(Ranking)


cdef inline double entry_score(DictEntry* row) noexcept nogil:
    cdef double score
    memcpy(&score, entry_payload(row), DOUBLE_BYTES)
    return score


cdef size_t zset_payload_size(DictEntry* row) noexcept nogil:
    return DOUBLE_BYTES


cdef inline int64_t rank_of(ScoreIndex* order, DictEntry* row) noexcept nogil:
    return rank_of_position(order, seek_score(order, entry_score(row), entry_member(row), row.size, False))


cdef int put_score(LargeSortedSet value, Argument* member, double score) except -1:
    """Set a member's score. Return 1 if it is new, otherwise 0."""
    cdef uint64_t hashed = hash_of(member.ptr, member.size)
    cdef DictEntry* row = bucket_entry(dict_bucket(&value.entries, hashed, member)[0])
    cdef bint is_new = row == NULL
    if is_new:
        row = dict_add(&value.entries, hashed, member, DOUBLE_BYTES)
        if row == NULL:
            raise MemoryError
    else:
        score_index_remove(&value.ranks, entry_score(row), row)
    memcpy(entry_payload(row), &score, DOUBLE_BYTES)
    if not score_index_insert(&value.ranks, score, row):
        dict_free_entry(&value.entries, dict_unlink(&value.entries, member), DOUBLE_BYTES)
        raise MemoryError
    return is_new


cdef bint drop_scored(LargeSortedSet value, Argument* member) noexcept nogil:
    """Remove a member. Return whether it existed."""
    cdef DictEntry* row = dict_unlink(&value.entries, member)
    if row == NULL:
        return False
    score_index_remove(&value.ranks, entry_score(row), row)
    dict_free_entry(&value.entries, row, DOUBLE_BYTES)
    return True


cdef void drop_span(LargeSortedSet value, Span* span) noexcept nogil:
    """Remove a non-empty range of members."""
    cdef ScorePosition spot = position_of_rank(&value.ranks, span.begin)
    cdef Argument text
    cdef int64_t index
    for index in range(span.end - span.begin):
        view_member(next_item(&value.ranks, &spot).row, &text)
        dict_free_entry(&value.entries, dict_unlink(&value.entries, &text), DOUBLE_BYTES)
    score_index_remove_range(&value.ranks, span.begin, span.end)


cdef int run_on_large_zset(Engine engine, Request* request, Argument* a, LargeSortedSet value, OutputBuffer* out) except -1:
    cdef int op = request.op, count = request.count, i, found = 0
    cdef Dict* rows = &value.entries
    cdef Member[MEMBERS_MAX_COUNT] members
    cdef DictEntry* row
    cdef Span span
    cdef Ranked ranked = value.ranked()
    if op in (ZSCORE, ZRANK, ZREVRANK):
        if count != 3:
            return FALLBACK
        row = dict_find(rows, &a[2])
        if row == NULL:
            engine.reply_nil(out)
        elif op == ZSCORE:
            reply_score(engine, entry_score(row), out)
        else:
            add_number(out, c":", rank_of(&value.ranks, row) if op == ZRANK else rows.count - 1 - rank_of(&value.ranks, row))
        return UNCHANGED
    if op == ZMSCORE:
        add_number(out, c"*", count - 2)
        for i in range(2, count):
            row = dict_find(rows, &a[i])
            if row == NULL:
                engine.reply_nil(out)
            else:
                reply_score(engine, entry_score(row), out)
        return UNCHANGED if count > 2 else FALLBACK
    if op == ZCARD:
        add_number(out, c":", rows.count)
        return UNCHANGED if count == 2 else FALLBACK
    if op in (GEOPOS, GEOHASH, GEODIST):
        if count > 2 + <int>MEMBERS_MAX_COUNT:
            return FALLBACK
        # Treat the requested members as a small sorted set.
        for i in range(2, count):
            row = dict_find(rows, &a[i])
            if row != NULL:
                view_member(row, &members[found].string)
                members[found].score = entry_score(row)
                found += 1
        return UNCHANGED if reply_locations(engine, request, a, members, found, out) else FALLBACK
    if op == ZSCAN:
        return scan_dict(request, a, rows, op, out)
    if op in (ZCOUNT, ZLEXCOUNT):
        if count != 4 or not (by_score(&a[2], &a[3], &ranked, &span) if op == ZCOUNT else by_member(&a[2], &a[3], &ranked, &span)):
            return FALLBACK
        add_number(out, c":", span.end - span.begin)
        return UNCHANGED
    if op in (ZRANGE, ZREVRANGE, ZRANGEBYSCORE, ZREVRANGEBYSCORE, ZRANGEBYLEX, ZREVRANGEBYLEX):
        return UNCHANGED if reply_range(engine, request, a, &ranked, out) else FALLBACK
    return change_large_zset(engine, request, a, value, out)


cdef int change_large_zset(Engine engine, Request* request, Argument* a, LargeSortedSet value, OutputBuffer* out) except -1:
    cdef int op = request.op, count = request.count, i
    cdef int64_t answer = 0
    cdef double score = 0
    cdef DictEntry* row
    cdef Span span
    cdef GeoAdd placing
    cdef Ranked ranked = value.ranked()
    if op == ZADD:
        return add_large_members(engine, request, a, value, out)
    if op == GEOADD:
        return add_large_members(engine, &placing.request, placing.texts, value, out) if parse_geoadd(request, a, &placing) else FALLBACK
    if op == ZINCRBY:
        if count != 4 or not to_score(a[2].ptr, a[2].size, &score):
            return FALLBACK
        row = dict_find(&value.entries, &a[3])
        if row != NULL:
            score += entry_score(row)
        if score != score:
            return FALLBACK
        if row == NULL or score != entry_score(row):
            put_score(value, &a[3], score)
            answer = 1
        reply_score(engine, score, out)
        return CHANGED if answer else UNCHANGED
    if op == ZREM:
        if count < 3 or (value.entries.count <= <uint32_t>count and not can_delete(engine)):
            return FALLBACK
        for i in range(2, count):
            answer += drop_scored(value, &a[i])
        add_number(out, c":", answer)
        return CHANGED if answer else UNCHANGED
    if op in (ZPOPMIN, ZPOPMAX):
        return pop_large_members(engine, request, a, value, out)
    if count != 4:
        return FALLBACK
    if op == ZREMRANGEBYSCORE:
        if not by_score(&a[2], &a[3], &ranked, &span):
            return FALLBACK
    elif op == ZREMRANGEBYLEX:
        if not by_member(&a[2], &a[3], &ranked, &span):
            return FALLBACK
    elif op != ZREMRANGEBYRANK or not by_rank(&a[2], &a[3], ranked.count, &span):
        return FALLBACK
    if span.end - span.begin == ranked.count and not can_delete(engine):
        return FALLBACK
    add_number(out, c":", span.end - span.begin)
    if span.begin == span.end:
        return UNCHANGED
    drop_span(value, &span)
    return CHANGED


cdef int add_large_members(Engine engine, Request* request, Argument* a, LargeSortedSet value, OutputBuffer* out) except -1:
    """Run ``ZADD``. All arguments are validated before anything changes."""
    cdef int count = request.count, i
    cdef bint is_set = False
    cdef int64_t added = 0, updated = 0
    cdef double score = 0, before = 0
    cdef ZaddOptions adding
    cdef DictEntry* row
    if not parse_zadd(request, a, &adding):
        return FALLBACK
    for i in range(adding.first_score, count, 2):
        if not to_score(a[i].ptr, a[i].size, &score):
            return FALLBACK
    for i in range(adding.first_score, count, 2):
        to_score(a[i].ptr, a[i].size, &score)
        row = dict_find(&value.entries, &a[i + 1])
        if row == NULL:
            is_set = not adding.old_only
            if is_set:
                put_score(value, &a[i + 1], score)
                added += 1
            continue
        before = entry_score(row)
        if adding.sums:
            score += before
            if score != score:
                return FALLBACK
        is_set = allows_update(&adding, score, before)
        if is_set and score != before:
            put_score(value, &a[i + 1], score)
            updated += 1
    reply_zadd(engine, &adding, score, is_set, added, updated, out)
    return CHANGED if added + updated else UNCHANGED


cdef int pop_large_members(Engine engine, Request* request, Argument* a, LargeSortedSet value, OutputBuffer* out) except -1:
    """Run ``ZPOPMIN|ZPOPMAX key [count]``."""
    cdef int64_t wanted = 1, size = value.ranks.total
    cdef bint highest = request.op == ZPOPMAX, nested = engine.resp3 and request.count == 3
    if request.count > 3 or (request.count == 3 and not (to_int64(a[2].ptr, a[2].size, &wanted) and wanted >= 0)):
        return FALLBACK
    wanted = min(wanted, size)
    if wanted == size and not can_delete(engine):
        return FALLBACK
    add_number(out, c"*", wanted if nested else 2 * wanted)
    if wanted:
        engine.core.replicate_as = pop_scores(engine, &a[1], value, wanted, highest, nested, out)
    return CHANGED if wanted else UNCHANGED


cdef list pop_scores(Engine engine, Argument* key, LargeSortedSet value, int64_t count, bint highest, bint nested, OutputBuffer* out):
    """Pop `count` members, which must exist, into the reply. Return the command to replicate."""
    cdef Ranked ranked = value.ranked()
    cdef Span span
    cdef list told = None
    span.begin = ranked.count - count if highest else 0
    span.end = span.begin + count
    add_span(engine, &ranked, &span, highest, True, nested, out)
    if engine.table.dirty is not None:
        told = [b"zrem", bytes_of(key), *(member for _, member in value.order[span.begin : span.end])]
    drop_span(value, &span)
    return told


cdef bint pop_large_scored(
    Engine engine, Argument* key, Source* source, int64_t maximum, bint highest, bint nested, OutputBuffer* out
) except -1:
    """`pop_scored` (BZPOPMIN and similar) for a large sorted set. Return False to fall back to Python."""
    cdef object value = value_of(source.record)
    cdef list told
    if type(value) is not LargeSortedSet or engine.table.copies:
        return False
    maximum = min(maximum, (<LargeSortedSet>value).ranks.total)
    if maximum == (<LargeSortedSet>value).ranks.total and not can_delete(engine):
        return False
    add(out, b"*2\r\n" if nested else b"*3\r\n", 4)
    add_bulk(out, key.ptr, key.size)
    if nested:
        add_number(out, c"*", maximum)
    told = pop_scores(engine, key, value, maximum, highest, nested, out)
    commit_in_place(engine, key, source.key.slot, source.key.hashed, source.record, value, told)
    return True
