# SORT. `hypercache.resp.commands.keys.sort` is the Python equivalent and handles the rare cases.

cdef enum:
    GET_PATTERNS_MAX_COUNT = 8
    NAMED_KEY_MAX_BYTES = 512
    WEIGHT_MAX_BYTES = 256

cdef struct SortOptions:
    # NULL if there is no BY pattern or no STORE key.
    Argument* by
    Argument* target
    Argument* gets[GET_PATTERNS_MAX_COUNT]
    int gets_count
    int64_t first, maximum
    bint descending, alpha
    # Lookups made through patterns. They are added to the statistics only if the command does not fall back.
    int64_t hits, misses

cdef struct SortItem:
    Argument string
    # The sort key. The weight's pointer is NULL if it is missing.
    double score
    Argument weight
    # Breaks ties: the lower number comes first.
    int number


cdef inline int compare_strings(const Argument* first, const Argument* second) noexcept nogil:
    cdef int order = memcmp(first.ptr, second.ptr, min(first.size, second.size))
    return order if order else (first.size > second.size) - (first.size < second.size)


cdef int by_weight(const void* one, const void* other) noexcept nogil:
    cdef const SortItem* first = <const SortItem*>one
    cdef const SortItem* second = <const SortItem*>other
    cdef int order = (first.weight.ptr != NULL) - (second.weight.ptr != NULL)
    if not order and first.weight.ptr != NULL:
        order = compare_strings(&first.weight, &second.weight)
    return order if order else first.number - second.number


cdef int by_score_and_member(const void* one, const void* other) noexcept nogil:
    cdef const SortItem* first = <const SortItem*>one
    cdef const SortItem* second = <const SortItem*>other
    if first.score != second.score:
        return 1 if first.score > second.score else -1
    return compare_strings(&first.string, &second.string)


cdef bint parse_sort(Argument* a, int count, bint may_store, SortOptions* sorting) noexcept nogil:
    """Parse ``[BY pattern] [LIMIT first count] [GET pattern …] [ASC|DESC] [ALPHA] [STORE key]``. Return False to fall back."""
    cdef int at = 2
    memset(sorting, 0, sizeof(SortOptions))
    sorting.maximum = -1
    while at < count:
        if is_word(&a[at], b"ASC", 3) or is_word(&a[at], b"DESC", 4):
            sorting.descending = a[at].size == 4
        elif is_word(&a[at], b"ALPHA", 5):
            sorting.alpha = True
        elif is_word(&a[at], b"LIMIT", 5) and at + 2 < count:
            if (
                not to_int64(a[at + 1].ptr, a[at + 1].size, &sorting.first)
                or not to_int64(a[at + 2].ptr, a[at + 2].size, &sorting.maximum)
            ):
                return False
            at += 2
        elif at + 1 == count:
            return False
        else:
            if is_word(&a[at], b"BY", 2):
                sorting.by = &a[at + 1]
            elif is_word(&a[at], b"STORE", 5) and may_store:
                sorting.target = &a[at + 1]
            elif is_word(&a[at], b"GET", 3) and sorting.gets_count < GET_PATTERNS_MAX_COUNT:
                sorting.gets[sorting.gets_count] = &a[at + 1]
                sorting.gets_count += 1
            else:
                return False
            at += 1
        at += 1
    return True


cdef bint find_by_pattern(Engine engine, SortOptions* sorting, Argument* pattern, Argument* member, Argument* string) except -1:
    """Look up the string or hash field that a pattern gives for a member; NULL if missing. Return False to fall back to Python."""
    cdef const char* star = <const char*>memchr(pattern.ptr, c"*", pattern.size)
    cdef char[NAMED_KEY_MAX_BYTES] name
    cdef size_t before, end
    cdef Argument key, field
    cdef KeyLookup found
    cdef PackedReader value
    string.ptr, string.size = NULL, 0
    if star == NULL:
        if pattern.size == 1 and pattern.ptr[0] == c"#":
            string[0] = member[0]
        return True
    end = before = star - pattern.ptr
    while end + 2 < pattern.size and not (pattern.ptr[end] == c"-" and pattern.ptr[end + 1] == c">"):
        end += 1
    if end + 2 >= pattern.size:
        end = pattern.size
    key.ptr, key.size = name, end - 1 + member.size
    if key.size > NAMED_KEY_MAX_BYTES:
        return False
    memcpy(name, pattern.ptr, before)
    memcpy(&name[before], member.ptr, member.size)
    memcpy(name + before + member.size, star + 1, end - before - 1)
    if not lookup_key(engine, &key, &found):
        return False
    if found.record == NULL:
        sorting.misses += 1
        return True
    sorting.hits += 1
    engine.table.count_use(found.record)
    if end == pattern.size:
        string.ptr, string.size = value_ptr(found.record), found.record.value_size
        return found.record.value_size < PACKED
    field.ptr, field.size = pattern.ptr + end + 2, pattern.size - end - 2
    if not open_record(found.record, HASH_CODE, &value):
        return False
    if find_string(&value, &field, 2, &key):
        next_string(&value, string)
    return True


cdef int view_sort_items(Record* record, SortItem** items) except -2:
    """Allocate an item for each member of a list, set or sorted set, in its order. Return their number, or -1 for another value."""
    cdef object large = value_of(record) if record.value_size == OBJECT else None
    cdef int code = value_ptr(record)[0] if large is None and record.value_size & PACKED else 0, count, i
    cdef PackedReader packed
    cdef ListPosition element
    cdef ScorePosition spot = ScorePosition(0, 0)
    if type(large) in (LargeList, LargeSet, LargeSortedSet) and len(large) <= INT_MAX:
        count = len(large)
    elif LIST_CODE <= code <= ZSET_CODE and open_record(record, code, &packed):
        count = packed.count // 2 if code == ZSET_CODE else packed.count
    else:
        return -1
    items[0] = <SortItem*>malloc((<size_t>count + 1) * sizeof(SortItem))
    if items[0] == NULL:
        raise MemoryError
    if type(large) is LargeList:
        element = element_at(&(<LargeList>large).chunks, 0)
    for i in range(count):
        if large is None:
            next_string(&packed, &items[0][i].string)
            if code == ZSET_CODE:
                next_score(&packed)
        elif type(large) is LargeList:
            next_element(&(<LargeList>large).chunks, &element, &items[0][i].string)
        elif type(large) is LargeSet:
            view_member((<LargeSet>large).entries.ptr[i], &items[0][i].string)
        else:
            view_member(next_item(&(<LargeSortedSet>large).ranks, &spot).row, &items[0][i].string)
    return count


cdef bint order_items(Engine engine, SortOptions* sorting, Record* record, SortItem* items, int count) except -1:
    """Sort the items of a record in ascending order. Return False to fall back to Python."""
    cdef bint sorts = sorting.by == NULL or memchr(sorting.by.ptr, c"*", sorting.by.size) != NULL
    cdef bint is_set = type(value_of(record)) is LargeSet if record.value_size == OBJECT else value_ptr(record)[0] == SET_CODE
    cdef SortItem* each
    cdef int i
    # The result would depend on the set's iteration order, which depends on its encoding.
    if is_set and sorting.by != NULL and (sorting.alpha or not sorts):
        return False
    for i in range(count if sorts else 0):
        each = &items[i]
        each.weight, each.score, each.number = each.string, 0, -i if sorting.descending else i
        if sorting.by != NULL and not find_by_pattern(engine, sorting, sorting.by, &each.string, &each.weight):
            return False
        if not sorting.alpha and each.weight.ptr != NULL and not to_score(each.weight.ptr, each.weight.size, &each.score):
            return False
        if sorting.by != NULL and each.weight.size > WEIGHT_MAX_BYTES and count > MEMBERS_MAX_COUNT:
            # Python limits the size of repeated weights.
            return False
    if sorts:
        qsort(items, count, sizeof(SortItem), by_weight if sorting.alpha else by_score_and_member)
    return True


cdef bint sort_members(Engine engine, int op, Argument* a, int count, OutputBuffer* out) except -1:
    """Run SORT or SORT_RO. Return False to fall back to Python; only `out` may have changed."""
    cdef SortOptions sorting
    cdef KeyLookup found
    cdef SortItem* items = NULL
    if not parse_sort(a, count, op == SORT, &sorting) or not lookup_key(engine, &a[1], &found) or found.record == NULL:
        return False
    if (sorting.by != NULL or sorting.gets_count) and (engine.owns != NULL or engine.clustered or engine.scripted):
        # Patterns may refer to keys on other nodes.
        return False
    try:
        count = view_sort_items(found.record, &items)
        if count < 0 or not order_items(engine, &sorting, found.record, items, count):
            return False
        return finish_sort(engine, &sorting, &found, items, count, out)
    finally:
        free(items)


cdef bint finish_sort(
    Engine engine, SortOptions* sorting, KeyLookup* found, SortItem* items, int count, OutputBuffer* out
) except -1:
    """Apply LIMIT and GET, and reply with the result or store it. Return False to fall back to Python."""
    cdef int64_t first = min(max(sorting.first, <int64_t>0), <int64_t>count), pos
    cdef int64_t limit = count - first if sorting.maximum < 0 else min(sorting.maximum, count - first)
    cdef int width = max(1, sorting.gets_count), which
    cdef LargeList large = LargeList() if sorting.target != NULL and limit * width > COMPACT_MAX_COUNT else None
    cdef KeyLookup target
    cdef PackedBuilder made
    cdef Argument member, string
    cdef size_t fetched_bytes = 0
    begin_empty(&made, engine.core.scratch)
    add_number(out, c"*" if sorting.target == NULL else c":", limit * width)
    for pos in range(first, first + limit):
        member = items[count - 1 - pos if sorting.descending else pos].string
        for which in range(width):
            string = member
            if sorting.gets_count:
                if not find_by_pattern(engine, sorting, sorting.gets[which], &member, &string):
                    return False
                # Python limits a result that may repeat data.
                fetched_bytes += string.size + 8
                if fetched_bytes > REPLY_UNCHECKED_BYTES:
                    return False
            if sorting.target == NULL and string.ptr == NULL:
                engine.reply_nil(out)
            elif sorting.target == NULL:
                add_bulk(out, string.ptr, string.size)
            elif not add_sorted_element(large, &made, Argument(b"", 0) if string.ptr == NULL else string):
                return False
    if sorting.target != NULL and not (limit and lookup_key(engine, sorting.target, &target)):
        return False
    if sorting.target != NULL and has_blocked_client(engine, sorting.target):
        return False
    count_read(engine, found)
    engine.table.hits += sorting.hits
    engine.table.misses += sorting.misses
    if large is not None:
        set_object(engine.table, target.key, target.slot, large, 0)
    elif sorting.target != NULL:
        store_packed(engine, &target, &made, LIST_CODE, False)
    return True


cdef inline bint add_sorted_element(LargeList large, PackedBuilder* packed, Argument element) except -1:
    """Append to the result of SORT STORE, which is packed unless there is a large one. Return False if it does not fit."""
    if large is None:
        packed.count += 1
        return splice(packed, packed.size, 0, &element)
    if not push_element(&large.chunks, &element, False):
        raise MemoryError
    return True
