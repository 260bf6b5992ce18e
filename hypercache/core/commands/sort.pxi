# SORT on packed collections. `hypercache.resp.commands.keys.sort` is the Python equivalent and handles the rare cases.

cdef enum:
    GET_PATTERNS_MAX_COUNT = 8
    NAMED_KEY_MAX_BYTES = 512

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

cdef SortItem[2 * MEMBERS_MAX_COUNT] sort_items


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


cdef int load_sort_items(Engine engine, SortOptions* sorting, Record* record) except -2:
    """Load a record's members into `sort_items` in ascending order. Return their number, or -1 to fall back to Python."""
    cdef int code = value_ptr(record)[0] if record.value_size & PACKED and record.value_size != OBJECT else 0, count = 0
    cdef bint sorts = sorting.by == NULL or memchr(sorting.by.ptr, c"*", sorting.by.size) != NULL
    cdef PackedReader value
    cdef SortItem* each
    # The result would depend on the set's iteration order, which depends on its encoding.
    if code == SET_CODE and sorting.by != NULL and (sorting.alpha or not sorts):
        return -1
    if not LIST_CODE <= code <= ZSET_CODE or not open_record(record, code, &value):
        return -1
    while value.count:
        each = &sort_items[count]
        next_string(&value, &each.string)
        if code == ZSET_CODE:
            next_score(&value)
        each.weight, each.score, each.number = each.string, 0, -count if sorting.descending else count
        count += 1
        if not sorts:
            continue
        if sorting.by != NULL and not find_by_pattern(engine, sorting, sorting.by, &each.string, &each.weight):
            return -1
        if not sorting.alpha and each.weight.ptr != NULL and not to_score(each.weight.ptr, each.weight.size, &each.score):
            return -1
    if sorts:
        qsort(sort_items, count, sizeof(SortItem), by_weight if sorting.alpha else by_score_and_member)
    return count


cdef bint sort_members(Engine engine, int op, Argument* a, int count, OutputBuffer* out) except -1:
    """Run SORT or SORT_RO. Return False to fall back to Python; only `out` may have changed."""
    cdef SortOptions sorting
    cdef KeyLookup found, target
    cdef PackedBuilder made
    cdef Argument member, string
    cdef int64_t first, limit, pos
    cdef int members, which, width
    cdef size_t start = out.size
    if not parse_sort(a, count, op == SORT, &sorting) or not lookup_key(engine, &a[1], &found) or found.record == NULL:
        return False
    if (sorting.by != NULL or sorting.gets_count) and (engine.owns != NULL or engine.clustered or engine.scripted):
        # Patterns may refer to keys on other nodes.
        return False
    members = load_sort_items(engine, &sorting, found.record)
    if members < 0:
        return False
    first = min(max(sorting.first, <int64_t>0), <int64_t>members)
    limit = members - first if sorting.maximum < 0 else min(sorting.maximum, members - first)
    width = max(1, sorting.gets_count)
    begin_empty(&made, engine.core.scratch)
    add_number(out, c"*" if sorting.target == NULL else c":", limit * width)
    for pos in range(first, first + limit):
        member = sort_items[members - 1 - pos if sorting.descending else pos].string
        for which in range(width):
            string = member
            if out.size - start > REPLY_UNCHECKED_BYTES:
                return False
            if sorting.gets_count and not find_by_pattern(engine, &sorting, sorting.gets[which], &member, &string):
                return False
            if sorting.target != NULL:
                if string.ptr == NULL:
                    string.ptr = b""
                made.count += 1
                if not splice(&made, made.size, 0, &string):
                    return False
            elif string.ptr == NULL:
                engine.reply_nil(out)
            else:
                add_bulk(out, string.ptr, string.size)
    if sorting.target != NULL and not (
        made.count
        and fits(&made, LIST_CODE)
        and lookup_key(engine, sorting.target, &target)
        and not has_blocked_client(engine, sorting.target)
    ):
        return False
    count_read(engine, &found)
    engine.table.hits += sorting.hits
    engine.table.misses += sorting.misses
    if sorting.target != NULL:
        store_packed(engine, &target, &made, LIST_CODE, False)
    return True
