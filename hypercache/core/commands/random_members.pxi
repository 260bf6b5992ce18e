# Random member selection and SCAN on packed collections. Uses Python's RNG exactly as `random.Random` does, so both engines return
# the same members.

cdef enum:
    RANDOM_MAX_COUNT = 1 << 16
    SCAN_DEFAULT_COUNT = 10
    # Up to this many items, `Random.sample` draws from a copy of the population, however few it draws.
    POOL_MIN_COUNT = 21


cdef int random_index(object rng, int count) except -1:
    """Return a random index below ``count``, as `Random.choice` does."""
    cdef int bits = 0, left = count, index = count
    while left:
        bits += 1
        left >>= 1
    bits_of = rng.getrandbits
    while index >= count:
        index = bits_of(bits)
    return index


cdef list random_positions(object rng, int count, int64_t wanted):
    """Return what `hypercache.values.members.drawn` does for the indexes below ``count``."""
    cdef list positions = [], pool
    cdef set taken
    cdef int64_t pool_max = 4
    cdef int i, index
    if wanted < 0:
        return drawn(rng, range(count), wanted)
    wanted = min(wanted, <int64_t>count)
    while pool_max < 3 * wanted:
        pool_max *= 4
    if count <= POOL_MIN_COUNT + (pool_max if wanted > 5 else 0):
        pool = list(range(count))
        for i in range(<int>wanted):
            index = random_index(rng, count - i)
            positions.append(pool[index])
            pool[index] = pool[count - i - 1]
        return positions
    taken = set()
    while len(positions) < wanted:
        position = random_index(rng, count)
        if position not in taken:
            taken.add(position)
            positions.append(position)
    return positions


cdef bint read_scan(Request* request, Argument* a, int64_t* count, Argument* pattern) noexcept:
    """Parse ``[MATCH pattern] [COUNT count]`` after a cursor; a NULL pattern matches all. Return False to fall back to Python."""
    cdef int i
    pattern.ptr, pattern.size = NULL, 0
    if not request.count & 1:
        return False
    for i in range(3, request.count, 2):
        if is_word(&a[i], b"MATCH", 5):
            pattern[0] = a[i + 1]
            if pattern.size > PATTERN_MAX_BYTES:
                return False
        elif not is_word(&a[i], b"COUNT", 5) or not to_int64(a[i + 1].ptr, a[i + 1].size, count) or count[0] <= 0:
            return False
    if pattern.size == 1 and pattern.ptr[0] == c"*":
        pattern.ptr = NULL
    return True


cdef bint fits_listpack(Engine engine, int code, int64_t count, size_t longest) except -1:
    """Return whether Redis would keep a hash, set or sorted set in a listpack. A scan of it then ignores COUNT."""
    packing = engine.core.server.packing
    if code == HASH_CODE:
        return count <= <int64_t>packing.hash_max_listpack_entries and longest <= <size_t>packing.hash_max_listpack_value
    if code == SET_CODE:
        return count <= <int64_t>packing.set_max_listpack_entries and longest <= <size_t>packing.set_max_listpack_value
    return count <= <int64_t>packing.zset_max_listpack_entries and longest <= <size_t>packing.zset_max_listpack_value


cdef size_t longest_string(PackedReader value, int code) noexcept:
    """Return the length of the longest string of a packed hash, set or sorted set."""
    cdef Argument string
    cdef size_t longest = 0
    while value.count:
        next_string(&value, &string)
        longest = max(longest, string.size)
        if code == ZSET_CODE:
            next_score(&value)
    return longest


cdef bint scan_packed(Engine engine, Request* request, Argument* a, PackedReader* value, int step, OutputBuffer* out) except -1:
    """Run ``… key 0 [MATCH pattern] [COUNT count]``, returning the whole collection. Each member takes `step` items."""
    cdef int64_t number = SCAN_DEFAULT_COUNT
    cdef Argument pattern
    cdef Argument[2 * MEMBERS_MAX_COUNT] strings
    cdef int found = 0, count = value.count // step, code = SET_CODE if step == 1 else HASH_CODE, i
    if a[2].size != 1 or a[2].ptr[0] != c"0" or not read_scan(request, a, &number, &pattern):
        return False
    if count > number and not fits_listpack(engine, code, count, longest_string(value[0], code)):
        return False
    add(out, b"*2\r\n$1\r\n0\r\n", 11)
    if pattern.ptr == NULL:
        add_number(out, c"*", value.count)
        add_strings(out, value)
        return True
    while value.count:
        next_string(value, &strings[found])
        if step == 2:
            next_string(value, &strings[found + 1])
        if is_match(&pattern, &strings[found]):
            found += step
    add_number(out, c"*", found)
    for i in range(found):
        add_bulk(out, strings[i].ptr, strings[i].size)
    return True


cdef bint reply_random_members(
    Engine engine, Request* request, Argument* a, PackedReader* value, int step, OutputBuffer* out
) except -1:
    """Run ``SRANDMEMBER key [count]`` or ``HRANDFIELD key [count [WITHVALUES]]``. Each member takes `step` items."""
    cdef Argument[2 * MEMBERS_MAX_COUNT] strings
    cdef int64_t wanted = 0
    cdef int count = 0, index
    cdef bint paired = False
    cdef size_t start = out.size
    cdef Argument* string
    while value.count:
        next_string(value, &strings[count])
        count += 1
    if request.count == 2:
        string = &strings[step * random_index(engine.core.server.rng, count // step)]
        add_bulk(out, string.ptr, string.size)
        return True
    if request.count == 4 and step == 2:
        paired = is_word(&a[3], b"WITHVALUES", 10)
    if (
        request.count != 3 + paired
        or not to_int64(a[2].ptr, a[2].size, &wanted)
        or not -RANDOM_MAX_COUNT < wanted < RANDOM_MAX_COUNT
    ):
        return False
    positions = random_positions(engine.core.server.rng, count // step, wanted)
    add_number(out, c"*", len(positions) * (2 if paired and not engine.resp3 else 1))
    for index in positions:
        if wanted < 0 and out.size - start > REPLY_UNCHECKED_BYTES:
            out.size = start
            return False
        string = &strings[step * index]
        if paired and engine.resp3:
            add(out, b"*2\r\n", 4)
        add_bulk(out, string.ptr, string.size)
        if paired:
            add_bulk(out, string[1].ptr, string[1].size)
    return True


cdef int pop_random_packed(
    Engine engine, Request* request, Argument* a, PackedReader* value, PackedBuilder* made, OutputBuffer* out
) except -1:
    """Run ``SPOP key [count]`` and build the remaining set."""
    cdef Argument[MEMBERS_MAX_COUNT] members
    # The remaining members in order, and each member's index in that order.
    cdef int[MEMBERS_MAX_COUNT] rows
    cdef int[MEMBERS_MAX_COUNT] positions
    cdef int64_t wanted = 1, number
    cdef int count = 0, words = 0, index
    cdef list chosen
    if request.count > 3 or (
        request.count == 3 and not (to_int64(a[2].ptr, a[2].size, &wanted) and 0 <= wanted < RANDOM_MAX_COUNT)
    ):
        return FALLBACK
    while value.count:
        next_string(value, &members[count])
        words += not to_int64(members[count].ptr, members[count].size, &number)
        rows[count] = positions[count] = count
        count += 1
    if 0 < words < count and words <= wanted:
        # Only integers may remain, and a packed set cannot record that it is not an intset.
        return FALLBACK
    rng = engine.core.server.rng
    if request.count == 2:
        chosen = [random_index(rng, count)]
        add_bulk(out, members[chosen[0]].ptr, members[chosen[0]].size)
    else:
        chosen = random_positions(rng, count, wanted)
        add_number(out, c"~" if engine.resp3 else c"*", len(chosen))
    for index in chosen:
        if request.count == 3:
            add_bulk(out, members[index].ptr, members[index].size)
        # The last member takes its position.
        count -= 1
        rows[positions[index]] = rows[count]
        positions[rows[count]] = positions[index]
    begin_empty(made, engine.core.scratch)
    for index in range(count):
        splice(made, made.size, 0, &members[rows[index]])
    made.count = count
    return CHANGED if chosen else UNCHANGED
