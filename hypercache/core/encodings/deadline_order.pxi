# The field deadlines of a hash in a Raft store, in order. It replaces the `SortedList` of an `ExpiringHash`.


@cython.final
cdef class DeadlineOrder:
    """A sorted sequence of (deadline, field), in which no field occurs twice.

    Args:
        pairs: the initial items, in any order.
    """

    cdef LargeSortedSet fields

    def __cinit__(self, pairs=()):
        self.fields = LargeSortedSet()
        for pair in pairs:
            self.add(pair)

    def __getitem__(self, index):
        if isinstance(index, slice):
            return [(int(score), field) for score, field in self.fields.order[index]]
        if index == 0 and self.fields.ranks.total:
            return <int64_t>self.fields.ranks.firsts[0].score, member_bytes(self.fields.ranks.firsts[0].row)
        score, field = self.fields.order[index]
        return int(score), field

    def __delitem__(self, slice indexes not None):
        cdef Span span
        span.begin, span.end, _ = indexes.indices(self.fields.ranks.total)
        if span.begin < span.end:
            drop_span(self.fields, &span)

    def add(self, tuple pair not None):
        """Insert an item."""
        cdef Argument field
        deadline, name = pair
        view_bytes(<bytes?>name, &field)
        put_score(self.fields, &field, min(deadline, <object>SORTED_DEADLINE_MAX_MS))

    def remove(self, tuple pair not None):
        """Remove an existing item."""
        cdef Argument field
        _, name = pair
        view_bytes(<bytes?>name, &field)
        drop_scored(self.fields, &field)

    def bisect_left(self, tuple pair not None):
        """Return the number of smaller items."""
        cdef ScoreIndex* order = &self.fields.ranks
        cdef Argument field
        deadline, name = pair
        view_bytes(<bytes?>name, &field)
        return rank_of_position(order, seek_score(order, deadline, field.ptr, field.size, False)) if order.total else 0

    def shed(self, int most):
        """Free up to this many items, leaving the sequence unusable. Return whether any remain."""
        return self.fields.shed(most)


use_deadline_order(DeadlineOrder)
