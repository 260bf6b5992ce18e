# Union, intersection, difference and SMOVE on packed sets.

cdef enum:
    SETS_MAX_COUNT = 8
    GATHERED_MAX_COUNT = 1024

assert SETS_MAX_COUNT * COMPACT_MAX_COUNT <= GATHERED_MAX_COUNT


cdef struct MemberSet:
    # A temporary hash set: distinct members in insertion order, and buckets that hold a member's index + 1.
    Argument[GATHERED_MAX_COUNT] members
    uint16_t[2 * GATHERED_MAX_COUNT] buckets
    uint32_t mask
    int count


cdef struct Numbered:
    int64_t number
    Argument string


# Scratch space, used by one command at a time.
cdef MemberSet gathered
cdef Argument[GATHERED_MAX_COUNT] chosen_members
cdef Numbered[GATHERED_MAX_COUNT] numbered


cdef inline uint32_t member_bucket(Argument* member) noexcept nogil:
    """Return a member's bucket, or the empty bucket where it would be inserted."""
    cdef uint32_t pos = <uint32_t>hash_of(member.ptr, member.size) & gathered.mask
    while gathered.buckets[pos] and not is_same(&gathered.members[gathered.buckets[pos] - 1], member):
        pos = pos + 1 & gathered.mask
    return pos


cdef void gather(PackedReader* values, int count) noexcept nogil:
    """Fill the temporary set with the members of some sets."""
    cdef PackedReader left
    cdef uint32_t size = 16, total = 0, index
    cdef int i
    for i in range(count):
        total += values[i].count
    while size < 2 * total:
        size *= 2
    memset(gathered.buckets, 0, size * sizeof(uint16_t))
    gathered.mask, gathered.count = size - 1, 0
    for i in range(count):
        left = values[i]
        while left.count:
            next_string(&left, &gathered.members[gathered.count])
            index = member_bucket(&gathered.members[gathered.count])
            if not gathered.buckets[index]:
                gathered.count += 1
                gathered.buckets[index] = <uint16_t>gathered.count


cdef int filter_members(int count, bint wanted) noexcept nogil:
    """Keep the chosen members that are (`wanted`) or are not in the temporary set. Return their number."""
    cdef int i, kept = 0
    for i in range(count):
        if (gathered.buckets[member_bucket(&chosen_members[i])] != 0) == wanted:
            chosen_members[kept] = chosen_members[i]
            kept += 1
    return kept


cdef int by_number(const void* one, const void* other) noexcept nogil:
    cdef int64_t first = (<const Numbered*>one).number, second = (<const Numbered*>other).number
    return (first > second) - (first < second)


cdef bint sort_integers(Engine engine, Argument* members, int count) except -1:
    """Sort members numerically if Redis would store them as an intset. Return whether it would."""
    cdef int i
    for i in range(count):
        if not to_int64(members[i].ptr, members[i].size, &numbered[i].number):
            return False
        numbered[i].string = members[i]
    if count > engine.core.server.packing.set_max_intset_entries:
        return False
    qsort(numbered, count, sizeof(Numbered), by_number)
    for i in range(count):
        members[i] = numbered[i].string
    return True


cdef int reply_members(Engine engine, Argument* members, int count, OutputBuffer* out) except -1:
    """Reply with a set."""
    cdef int pos
    sort_integers(engine, members, count)
    add_number(out, c"~" if engine.resp3 else c"*", count)
    for pos in range(count):
        add_bulk(out, members[pos].ptr, members[pos].size)
    return 0


cdef int reply_intset(Engine engine, PackedReader* value, OutputBuffer* out) except -1:
    """Reply with a set of integers, which Redis keeps sorted."""
    cdef int count = 0
    while value.count:
        next_string(value, &chosen_members[count])
        count += 1
    return reply_members(engine, chosen_members, count, out)


cdef int combine(Engine engine, int op, PackedReader* values, int count, Argument** members) except -1:
    """Compute a union, intersection or difference. Point `members` to the result and return its size."""
    cdef PackedReader left
    cdef int i, first = 0, found = 0
    members[0] = chosen_members
    if op in (SUNION, SUNIONSTORE):
        gather(values, count)
        members[0] = gathered.members
        return gathered.count
    if op not in (SDIFF, SDIFFSTORE):
        for i in range(1, count):
            if values[i].count < values[first].count:
                first = i
    left = values[first]
    while left.count:
        next_string(&left, &chosen_members[found])
        found += 1
    if op in (SDIFF, SDIFFSTORE):
        gather(&values[1], count - 1)
        return filter_members(found, False)
    if op == SINTERSTORE:
        sort_integers(engine, chosen_members, found)
    for i in range(count):
        if i != first and found:
            gather(&values[i], 1)
            found = filter_members(found, True)
    return found


cdef bint run_on_sets(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a command on several sets. Return False to fall back to Python; only `out` may have changed."""
    cdef int op = request.op, count = request.count, first = 1, i
    cdef int64_t maximum = 0, keys
    cdef KeyLookup[SETS_MAX_COUNT] found
    cdef PackedReader[SETS_MAX_COUNT] values
    cdef KeyLookup target
    cdef Argument* members
    cdef PackedBuilder builder
    cdef bint long = False
    if op == SMOVE:
        return move_member(engine, request, a, out)
    if op in (SINTERSTORE, SUNIONSTORE, SDIFFSTORE):
        first = 2
    elif op == SINTERCARD:
        first = 2
        if count < 3 or not to_int64(a[1].ptr, a[1].size, &keys) or not 0 < keys <= count - 2:
            return False
        if keys == count - 4 and is_word(&a[count - 2], b"LIMIT", 5):
            if not to_int64(a[count - 1].ptr, a[count - 1].size, &maximum) or maximum < 0:
                return False
        elif keys != count - 2:
            return False
        count = 2 + <int>keys
    count -= first
    if not 0 < count <= SETS_MAX_COUNT:
        return False
    for i in range(count):
        if not lookup_key(engine, &a[first + i], &found[i]):
            return False
        values[i].count = 0
        if found[i].record != NULL and found[i].record.value_size == OBJECT:
            long = True
        elif found[i].record != NULL and not open_record(found[i].record, SET_CODE, &values[i]):
            return False
    if long:
        return combine_large(engine, request, a, found, count, maximum, out)
    keys = count
    count = combine(engine, op, values, count, &members)
    if op == SINTERCARD:
        add_number(out, c":", min(<int64_t>count, maximum) if maximum else count)
    elif first == 1:
        reply_members(engine, members, count, out)
    else:
        if has_blocked_client(engine, &a[1]) or not lookup_key(engine, &a[1], &target):
            return False
        begin_empty(&builder, engine.core.scratch)
        for i in range(count):
            if not splice(&builder, builder.size, 0, &members[i]):
                return False
        builder.count = count
        if not fits(&builder, SET_CODE):
            return False
        add_number(out, c":", count)
    for i in range(<int>keys):
        count_read(engine, &found[i])
    if op in (SINTERSTORE, SUNIONSTORE, SDIFFSTORE):
        store_packed(engine, &target, &builder, SET_CODE, False)
    return True


cdef bint move_member(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``SMOVE source destination member``."""
    cdef KeyLookup source, target
    cdef PackedReader value, other, left
    cdef PackedBuilder rest, builder
    cdef Argument found
    cdef bint moves, is_new = False
    cdef object large = None
    if request.count != 4 or not lookup_key(engine, &a[1], &source) or not lookup_key(engine, &a[2], &target):
        return False
    if source.record == NULL:
        engine.table.misses += 1
        add(out, b":0\r\n", 4)
        return True
    if source.record.value_size == OBJECT:
        return move_large_member(engine, &source, &target, &a[3], out)
    if not open_record(source.record, SET_CODE, &value):
        return False
    if target.record != NULL and not open_record(target.record, SET_CODE, &other):
        large = value_of(target.record) if target.record.value_size == OBJECT else None
        if type(large) is not LargeSet or engine.table.copies:
            return False
    begin_with(&rest, engine.core.scratch, &value)
    view(&rest, &left)
    moves = find_string(&left, &a[3], 1, &found)
    add_number(out, c":", moves)
    moves = moves and source.record != target.record
    if moves:
        remove_from_set(&rest, &left, &found)
        view(&rest, &left)
        if rest.count and has_non_integer(&value) and not has_non_integer(&left):
            # Only integers remain, and a packed set cannot record that it is not an intset.
            return False
    if moves and large is None:
        if target.record == NULL:
            begin_empty(&builder, engine.core.scratch + 2 * COMPACT_BUFFER_BYTES)
        else:
            begin_with(&builder, engine.core.scratch + 2 * COMPACT_BUFFER_BYTES, &other)
        view(&builder, &left)
        is_new = not find_string(&left, &a[3], 1, &found)
        builder.count += is_new
        if is_new and not (splice(&builder, builder.size, 0, &a[3]) and fits(&builder, SET_CODE)):
            return False
    engine.count_lookup(source.record)
    if source.record != target.record:
        engine.count_lookup(target.record)
    if moves:
        store_packed(engine, &source, &rest, SET_CODE)
        if is_new:
            store_packed(engine, &target, &builder, SET_CODE)
        elif large is not None:
            add_moved_member(engine, &target, large, &a[3])
    return True
