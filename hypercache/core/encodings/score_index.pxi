# Score index: the order of a large sorted set. A blocked sorted array (a two-level B+ tree), where Redis uses a skip list.
#
# - Items are ordered by score, then by member. Each points to the member's `DictEntry`.
# - A search by score is two binary searches: in `firsts`, then in one block. A rank sums `counts` from the nearer end.
# - A block has up to `BLOCK_COUNT` items and splits in half when full. A block under 25% full merges with a neighbor if the result
#   is at most half full.
#
#   firsts  [ (1.0, a) | (7.5, m) | ... ]      a copy of each block's first item
#   counts  [ 3        | 2        | ... ]
#   blocks  [ *        | *        | ... ]
#             |          +--> [ (7.5, m) | (9.0, c) ]
#             +--> [ (1.0, a) | (1.0, b) | (4.0, z) ]

cdef enum:
    BLOCK_COUNT = 256
    BLOCK_LEAST_COUNT = 32

cdef struct Scored:
    double score
    Row* row

cdef struct Order:
    # Three parallel arrays with one item per block.
    Scored** blocks
    uint32_t* counts
    Scored* firsts
    uint32_t used
    uint32_t room
    int64_t total

cdef struct Spot:
    # A block and an offset in it. The offset can be past the end only in the last block.
    uint32_t block
    uint32_t at


cdef inline bint is_before(Scored* each, double score, const char* text, size_t size, bint with_it) noexcept nogil:
    """Return whether an item sorts before a score and member, or equals them if ``with_it``. NULL sorts after all members."""
    cdef int order
    if each.score != score:
        return each.score < score
    if text == NULL:
        return True
    order = memcmp(row_text(each.row), text, min(<size_t>each.row.size, size))
    return order < 0 or (order == 0 and (each.row.size < size or (with_it and each.row.size == size)))


cdef void end_order(Order* order) noexcept nogil:
    cdef uint32_t at
    for at in range(order.used):
        free(order.blocks[at])
    free(order.blocks)
    free(order.counts)
    free(order.firsts)
    memset(order, 0, sizeof(Order))


cdef inline Py_ssize_t order_bytes(Order* order) noexcept nogil:
    """Estimate the memory use, assuming that blocks are 75% full."""
    return <Py_ssize_t>(order.total * sizeof(Scored) * 4 // 3 + order.used * 32)


cdef inline Scored* next_scored(Order* order, Spot* spot) noexcept nogil:
    """Return the item at a valid position and advance."""
    cdef Scored* each = &order.blocks[spot.block][spot.at]
    spot.at += 1
    if spot.at == order.counts[spot.block] and spot.block + 1 < order.used:
        spot.block += 1
        spot.at = 0
    return each


cdef inline Scored* scored_before(Order* order, Spot* spot) noexcept nogil:
    """Step back to the previous item, which must exist, and return it."""
    if not spot.at:
        spot.block -= 1
        spot.at = order.counts[spot.block]
    spot.at -= 1
    return &order.blocks[spot.block][spot.at]


cdef Spot seek_score(Order* order, double score, const char* text, size_t size, bint with_it) noexcept nogil:
    """Find the first item for which `is_before` is false."""
    cdef Spot spot
    cdef uint32_t low = 0, high = order.used, middle
    cdef Scored* block
    while low < high:
        middle = (low + high) >> 1
        if is_before(&order.firsts[middle], score, text, size, with_it):
            low = middle + 1
        else:
            high = middle
    spot.block = low - 1 if low else 0
    spot.at = 0
    if not low:
        return spot
    block = order.blocks[spot.block]
    low, high = 1, order.counts[spot.block]
    while low < high:
        middle = (low + high) >> 1
        if is_before(&block[middle], score, text, size, with_it):
            low = middle + 1
        else:
            high = middle
    if low == order.counts[spot.block] and spot.block + 1 < order.used:
        spot.block += 1
        low = 0
    spot.at = low
    return spot


cdef int64_t place_of_spot(Order* order, Spot spot) noexcept nogil:
    """Return the rank of a position."""
    cdef int64_t place = 0
    cdef uint32_t block
    if 2 * spot.block <= order.used:
        for block in range(spot.block):
            place += order.counts[block]
        return place + spot.at
    for block in range(spot.block, order.used):
        place += order.counts[block]
    return order.total - place + spot.at


cdef Spot spot_of_place(Order* order, int64_t place) noexcept nogil:
    """Return the position of a rank."""
    cdef Spot spot
    cdef int64_t left = order.total - place
    spot.block = spot.at = 0
    if not order.used:
        return spot
    if 2 * place <= order.total:
        while place >= order.counts[spot.block] and spot.block + 1 < order.used:
            place -= order.counts[spot.block]
            spot.block += 1
        spot.at = <uint32_t>place
        return spot
    spot.block = order.used - 1
    while left > order.counts[spot.block]:
        left -= order.counts[spot.block]
        spot.block -= 1
    spot.at = order.counts[spot.block] - <uint32_t>left
    return spot


cdef bint put_scored(Order* order, double score, Row* row) noexcept nogil:
    """Insert an entry in order. Return False if out of memory."""
    cdef Spot spot = seek_score(order, score, row_text(row), row.size, False)
    cdef Scored* block
    cdef uint32_t count
    if not order.used:
        if not insert_block(order, 0):
            return False
    elif not spot.at and spot.block and order.counts[spot.block - 1] < BLOCK_COUNT:
        spot.block -= 1
        spot.at = order.counts[spot.block]
    count = order.counts[spot.block]
    if count == BLOCK_COUNT:
        if not insert_block(order, spot.block + 1):
            return False
        if spot.at == count and spot.block + 2 == order.used:
            # Appending in order leaves full blocks instead of half-full ones.
            spot.block += 1
            spot.at = 0
        elif not split_block(order, spot.block):
            return False
        elif spot.at > order.counts[spot.block]:
            spot.at -= order.counts[spot.block]
            spot.block += 1
        count = order.counts[spot.block]
    block = order.blocks[spot.block]
    if count >= BLOCK_LEAST_COUNT and not count & (count - 1):
        block = <Scored*>realloc(block, 2 * count * sizeof(Scored))
        if block == NULL:
            return False
        order.blocks[spot.block] = block
    memmove(&block[spot.at + 1], &block[spot.at], (count - spot.at) * sizeof(Scored))
    block[spot.at].score = score
    block[spot.at].row = row
    order.counts[spot.block] = count + 1
    order.total += 1
    if not spot.at:
        order.firsts[spot.block] = block[0]
    return True


cdef bint insert_block(Order* order, uint32_t at) noexcept nogil:
    """Insert an empty block. Return False if out of memory."""
    cdef uint32_t room
    cdef void* grown
    cdef Scored* block
    if order.used == order.room:
        room = 2 * order.room if order.room else 1
        grown = realloc(order.blocks, room * sizeof(Scored*))
        if grown == NULL:
            return False
        order.blocks = <Scored**>grown
        grown = realloc(order.counts, room * sizeof(uint32_t))
        if grown == NULL:
            return False
        order.counts = <uint32_t*>grown
        grown = realloc(order.firsts, room * sizeof(Scored))
        if grown == NULL:
            return False
        order.firsts = <Scored*>grown
        order.room = room
    block = <Scored*>malloc(BLOCK_LEAST_COUNT * sizeof(Scored))
    if block == NULL:
        return False
    memmove(&order.blocks[at + 1], &order.blocks[at], (order.used - at) * sizeof(Scored*))
    memmove(&order.counts[at + 1], &order.counts[at], (order.used - at) * sizeof(uint32_t))
    memmove(&order.firsts[at + 1], &order.firsts[at], (order.used - at) * sizeof(Scored))
    order.blocks[at] = block
    order.counts[at] = 0
    order.used += 1
    return True


cdef void remove_block(Order* order, uint32_t at) noexcept nogil:
    free(order.blocks[at])
    order.used -= 1
    memmove(&order.blocks[at], &order.blocks[at + 1], (order.used - at) * sizeof(Scored*))
    memmove(&order.counts[at], &order.counts[at + 1], (order.used - at) * sizeof(uint32_t))
    memmove(&order.firsts[at], &order.firsts[at + 1], (order.used - at) * sizeof(Scored))


cdef bint split_block(Order* order, uint32_t at) noexcept nogil:
    """Move the upper half of a full block into the empty block after it. If out of memory, remove that block and return False."""
    cdef uint32_t half = BLOCK_COUNT // 2
    cdef Scored* block = <Scored*>realloc(order.blocks[at + 1], BLOCK_COUNT * sizeof(Scored))
    if block == NULL:
        remove_block(order, at + 1)
        return False
    order.blocks[at + 1] = block
    memcpy(block, &order.blocks[at][half], half * sizeof(Scored))
    order.counts[at] = order.counts[at + 1] = half
    order.firsts[at + 1] = block[0]
    return True


cdef void take_scored(Order* order, double score, Row* row) noexcept nogil:
    """Remove an entry that is present with this score."""
    take_spot(order, seek_score(order, score, row_text(row), row.size, False))


cdef void take_spot(Order* order, Spot spot) noexcept nogil:
    cdef Scored* block = order.blocks[spot.block]
    cdef uint32_t count = order.counts[spot.block] - 1
    memmove(&block[spot.at], &block[spot.at + 1], (count - spot.at) * sizeof(Scored))
    order.counts[spot.block] = count
    order.total -= 1
    if not count:
        remove_block(order, spot.block)
        return
    if not spot.at:
        order.firsts[spot.block] = block[0]
    if count < BLOCK_COUNT // 4 and order.used > 1:
        merge_blocks(order, spot.block - 1 if spot.block else 0)


cdef void merge_blocks(Order* order, uint32_t at) noexcept nogil:
    """Merge a block with the next one if together they fill at most half a block."""
    cdef uint32_t count = order.counts[at] + order.counts[at + 1]
    cdef Scored* block
    if count > BLOCK_COUNT // 2:
        return
    block = <Scored*>realloc(order.blocks[at], BLOCK_COUNT // 2 * sizeof(Scored))
    if block == NULL:
        return
    order.blocks[at] = block
    memcpy(&block[order.counts[at]], order.blocks[at + 1], order.counts[at + 1] * sizeof(Scored))
    order.counts[at] = count
    remove_block(order, at + 1)


cdef void cut_order(Order* order, int64_t begin, int64_t end) noexcept nogil:
    """Remove a non-empty range of ranks, excluding `end`."""
    cdef Spot first = spot_of_place(order, begin), last = spot_of_place(order, end)
    cdef Scored* block = order.blocks[last.block]
    cdef uint32_t at, kept = first.block + (1 if first.at else 0)
    order.total -= end - begin
    if first.block == last.block:
        memmove(&block[first.at], &block[last.at], (order.counts[last.block] - last.at) * sizeof(Scored))
        order.counts[last.block] -= last.at - first.at
    else:
        memmove(block, &block[last.at], (order.counts[last.block] - last.at) * sizeof(Scored))
        order.counts[last.block] -= last.at
        order.counts[first.block] = first.at
        for at in range(kept, last.block):
            free(order.blocks[at])
        memmove(&order.blocks[kept], &order.blocks[last.block], (order.used - last.block) * sizeof(Scored*))
        memmove(&order.counts[kept], &order.counts[last.block], (order.used - last.block) * sizeof(uint32_t))
        memmove(&order.firsts[kept], &order.firsts[last.block], (order.used - last.block) * sizeof(Scored))
        order.used -= last.block - kept
        last.block = kept
    if not order.counts[last.block]:
        remove_block(order, last.block)
    else:
        order.firsts[last.block] = order.blocks[last.block][0]
