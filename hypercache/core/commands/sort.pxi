# SORT on packed collections. `hypercache.resp.commands.keys.sort` is the Python equivalent and handles the rare cases.

cdef enum:
    GOTTEN_MAX_COUNT = 8
    NAMED_KEY_MAX_BYTES = 512

cdef struct Sorting:
    # NULL if there is no BY pattern or no STORE key.
    Argument* by
    Argument* target
    Argument* gets[GOTTEN_MAX_COUNT]
    int gets_count
    int64_t first, most
    bint descending, alpha
    # Lookups made through patterns. They are added to the statistics only if the command does not fall back.
    int64_t hits, misses

cdef struct Weighed:
    Argument text
    # The sort key. The weight's pointer is NULL if it is missing.
    double score
    Argument weight
    # Breaks ties: the lower number comes first.
    int number

cdef Weighed[2 * MEMBERS_MAX_COUNT] weighed


cdef inline int compare_texts(const Argument* first, const Argument* second) noexcept nogil:
    cdef int order = memcmp(first.at, second.at, min(first.size, second.size))
    return order if order else (first.size > second.size) - (first.size < second.size)


cdef int by_weight(const void* one, const void* other) noexcept nogil:
    cdef const Weighed* first = <const Weighed*>one
    cdef const Weighed* second = <const Weighed*>other
    cdef int order = (first.weight.at != NULL) - (second.weight.at != NULL)
    if not order and first.weight.at != NULL:
        order = compare_texts(&first.weight, &second.weight)
    return order if order else first.number - second.number


cdef int by_score_and_text(const void* one, const void* other) noexcept nogil:
    cdef const Weighed* first = <const Weighed*>one
    cdef const Weighed* second = <const Weighed*>other
    if first.score != second.score:
        return 1 if first.score > second.score else -1
    return compare_texts(&first.text, &second.text)


cdef bint read_sorting(Argument* a, int count, bint may_store, Sorting* sorting) noexcept nogil:
    """Parse ``[BY pattern] [LIMIT first count] [GET pattern …] [ASC|DESC] [ALPHA] [STORE key]``. Return False to fall back."""
    cdef int at = 2
    memset(sorting, 0, sizeof(Sorting))
    sorting.most = -1
    while at < count:
        if is_word(&a[at], b"ASC", 3) or is_word(&a[at], b"DESC", 4):
            sorting.descending = a[at].size == 4
        elif is_word(&a[at], b"ALPHA", 5):
            sorting.alpha = True
        elif is_word(&a[at], b"LIMIT", 5) and at + 2 < count:
            if not to_int64(a[at + 1].at, a[at + 1].size, &sorting.first) or not to_int64(a[at + 2].at, a[at + 2].size, &sorting.most):
                return False
            at += 2
        elif at + 1 == count:
            return False
        else:
            if is_word(&a[at], b"BY", 2):
                sorting.by = &a[at + 1]
            elif is_word(&a[at], b"STORE", 5) and may_store:
                sorting.target = &a[at + 1]
            elif is_word(&a[at], b"GET", 3) and sorting.gets_count < GOTTEN_MAX_COUNT:
                sorting.gets[sorting.gets_count] = &a[at + 1]
                sorting.gets_count += 1
            else:
                return False
            at += 1
        at += 1
    return True


cdef bint find_by_pattern(Engine engine, Sorting* sorting, Argument* pattern, Argument* member, Argument* text) except -1:
    """Look up the string or hash field that a pattern gives for a member; NULL if missing. Return False to fall back to Python."""
    cdef const char* star = <const char*>memchr(pattern.at, c"*", pattern.size)
    cdef char[NAMED_KEY_MAX_BYTES] name
    cdef size_t before, end
    cdef Argument key, field
    cdef Found found
    cdef Packed value
    text.at, text.size = NULL, 0
    if star == NULL:
        if pattern.size == 1 and pattern.at[0] == c"#":
            text[0] = member[0]
        return True
    end = before = star - pattern.at
    while end + 2 < pattern.size and not (pattern.at[end] == c"-" and pattern.at[end + 1] == c">"):
        end += 1
    if end + 2 >= pattern.size:
        end = pattern.size
    key.at, key.size = name, end - 1 + member.size
    if key.size > NAMED_KEY_MAX_BYTES:
        return False
    memcpy(name, pattern.at, before)
    memcpy(&name[before], member.at, member.size)
    memcpy(name + before + member.size, star + 1, end - before - 1)
    if not look(engine, &key, &found):
        return False
    if found.record == NULL:
        sorting.misses += 1
        return True
    sorting.hits += 1
    engine.table.count_use(found.record)
    if end == pattern.size:
        text.at, text.size = value_at(found.record), found.record.value_size
        return found.record.value_size < PACKED
    field.at, field.size = pattern.at + end + 2, pattern.size - end - 2
    if not open_record(found.record, HASH_CODE, &value):
        return False
    if find_text(&value, &field, 2, &key):
        next_text(&value, text)
    return True


cdef int weigh_members(Engine engine, Sorting* sorting, Record* record) except -2:
    """Load a record's members into `sort_items` in ascending order. Return their number, or -1 to fall back to Python."""
    cdef int code = value_at(record)[0] if record.value_size & PACKED and record.value_size != OBJECT else 0, count = 0
    cdef bint sorts = sorting.by == NULL or memchr(sorting.by.at, c"*", sorting.by.size) != NULL
    cdef Packed value
    cdef Weighed* each
    # The result would depend on the set's iteration order, which depends on its encoding.
    if code == SET_CODE and sorting.by != NULL and (sorting.alpha or not sorts):
        return -1
    if not LIST_CODE <= code <= ZSET_CODE or not open_record(record, code, &value):
        return -1
    while value.count:
        each = &weighed[count]
        next_text(&value, &each.text)
        if code == ZSET_CODE:
            next_score(&value)
        each.weight, each.score, each.number = each.text, 0, -count if sorting.descending else count
        count += 1
        if not sorts:
            continue
        if sorting.by != NULL and not find_by_pattern(engine, sorting, sorting.by, &each.text, &each.weight):
            return -1
        if not sorting.alpha and each.weight.at != NULL and not to_score(each.weight.at, each.weight.size, &each.score):
            return -1
    if sorts:
        qsort(weighed, count, sizeof(Weighed), by_weight if sorting.alpha else by_score_and_text)
    return count


cdef bint sort_members(Engine engine, int op, Argument* a, int count, Output* out) except -1:
    """Run SORT or SORT_RO. Return False to fall back to Python; only `out` may have changed."""
    cdef Sorting sorting
    cdef Found found, target
    cdef Making made
    cdef Argument member, text
    cdef int64_t first, most, at
    cdef int members, which, width
    cdef size_t start = out.size
    if not read_sorting(a, count, op == SORT, &sorting) or not look(engine, &a[1], &found) or found.record == NULL:
        return False
    if (sorting.by != NULL or sorting.gets_count) and (engine.owns != NULL or engine.clustered or engine.scripted):
        # Patterns may refer to keys on other nodes.
        return False
    members = weigh_members(engine, &sorting, found.record)
    if members < 0:
        return False
    first = min(max(sorting.first, <int64_t>0), <int64_t>members)
    most = members - first if sorting.most < 0 else min(sorting.most, members - first)
    width = max(1, sorting.gets_count)
    begin_empty(&made, engine.core.scratch)
    add_number(out, c"*" if sorting.target == NULL else c":", most * width)
    for at in range(first, first + most):
        member = weighed[members - 1 - at if sorting.descending else at].text
        for which in range(width):
            text = member
            if out.size - start > REPLY_UNCHECKED_BYTES:
                return False
            if sorting.gets_count and not find_by_pattern(engine, &sorting, sorting.gets[which], &member, &text):
                return False
            if sorting.target != NULL:
                if text.at == NULL:
                    text.at = b""
                made.count += 1
                if not splice(&made, made.size, 0, &text):
                    return False
            elif text.at == NULL:
                engine.answer_nil(out)
            else:
                add_bulk(out, text.at, text.size)
    if sorting.target != NULL and not (
        made.count and fits(&made, LIST_CODE) and look(engine, sorting.target, &target) and not is_awaited(engine, sorting.target)
    ):
        return False
    count_read(engine, &found)
    engine.table.hits += sorting.hits
    engine.table.misses += sorting.misses
    if sorting.target != NULL:
        target.deadline = 0
        put_back(engine, &target, &made, LIST_CODE)
    return True
