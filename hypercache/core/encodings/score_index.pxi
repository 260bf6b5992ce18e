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
    BLOCK_MIN_COUNT = 32

cdef struct ScoreItem:
    double score
    DictEntry* row

cdef struct ScoreIndex:
    # Three parallel arrays with one item per block.
    ScoreItem** blocks
    uint32_t* counts
    ScoreItem* firsts
    uint32_t used
    uint32_t capacity
    int64_t total
    Py_ssize_t blocks_bytes  # memory use of the blocks

cdef struct ScorePosition:
    # A block and an offset in it. The offset can be past the end only in the last block.
    uint32_t block
    uint32_t offset


cdef inline bint is_before(ScoreItem* each, double score, const char* text, size_t size, bint with_it) noexcept nogil:
    """Return whether an item sorts before a score and member, or equals them if ``with_it``. NULL sorts after all members."""
    cdef int order
    if each.score != score:
        return each.score < score
    if text == NULL:
        return True
    order = memcmp(entry_member(each.row), text, min(<size_t>each.row.size, size))
    return order < 0 or (order == 0 and (each.row.size < size or (with_it and each.row.size == size)))


cdef void score_index_free(ScoreIndex* order) noexcept nogil:
    cdef uint32_t i
    for i in range(order.used):
        hc_free(order.blocks[i])
    hc_free(order.blocks)
    hc_free(order.counts)
    hc_free(order.firsts)
    memset(order, 0, sizeof(ScoreIndex))


cdef inline Py_ssize_t score_index_bytes(ScoreIndex* order) noexcept nogil:
    """Return the memory use."""
    return order.blocks_bytes + order.capacity * <Py_ssize_t>(sizeof(ScoreItem*) + sizeof(uint32_t) + sizeof(ScoreItem))


cdef ScoreItem* resize_block(ScoreIndex* order, uint32_t pos, uint32_t capacity) noexcept nogil:
    """Change the capacity of a block and return it. If out of memory, return NULL and leave it unchanged."""
    cdef Py_ssize_t before = block_size(order.blocks[pos])
    cdef ScoreItem* block = <ScoreItem*>hc_realloc(order.blocks[pos], capacity * sizeof(ScoreItem))
    if block != NULL:
        order.blocks[pos] = block
        order.blocks_bytes += <Py_ssize_t>block_size(block) - before
    return block


cdef inline void free_block(ScoreIndex* order, uint32_t pos) noexcept nogil:
    order.blocks_bytes -= block_size(order.blocks[pos])
    hc_free(order.blocks[pos])


cdef inline ScoreItem* next_item(ScoreIndex* order, ScorePosition* spot) noexcept nogil:
    """Return the item at a valid position and advance."""
    cdef ScoreItem* each = &order.blocks[spot.block][spot.offset]
    spot.offset += 1
    if spot.offset == order.counts[spot.block] and spot.block + 1 < order.used:
        spot.block += 1
        spot.offset = 0
    return each


cdef inline ScoreItem* previous_item(ScoreIndex* order, ScorePosition* spot) noexcept nogil:
    """Step back to the previous item, which must exist, and return it."""
    if not spot.offset:
        spot.block -= 1
        spot.offset = order.counts[spot.block]
    spot.offset -= 1
    return &order.blocks[spot.block][spot.offset]


cdef ScorePosition seek_score(ScoreIndex* order, double score, const char* text, size_t size, bint with_it) noexcept nogil:
    """Find the first item for which `is_before` is false."""
    cdef ScorePosition spot
    cdef uint32_t low = 0, high = order.used, middle
    cdef ScoreItem* block
    while low < high:
        middle = (low + high) >> 1
        if is_before(&order.firsts[middle], score, text, size, with_it):
            low = middle + 1
        else:
            high = middle
    spot.block = low - 1 if low else 0
    spot.offset = 0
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
    spot.offset = low
    return spot


cdef int64_t rank_of_position(ScoreIndex* order, ScorePosition spot) noexcept nogil:
    """Return the rank of a position."""
    cdef int64_t index = 0
    cdef uint32_t block
    if 2 * spot.block <= order.used:
        for block in range(spot.block):
            index += order.counts[block]
        return index + spot.offset
    for block in range(spot.block, order.used):
        index += order.counts[block]
    return order.total - index + spot.offset


cdef ScorePosition position_of_rank(ScoreIndex* order, int64_t index) noexcept nogil:
    """Return the position of a rank."""
    cdef ScorePosition spot
    cdef int64_t left = order.total - index
    spot.block = spot.offset = 0
    if not order.used:
        return spot
    if 2 * index <= order.total:
        while index >= order.counts[spot.block] and spot.block + 1 < order.used:
            index -= order.counts[spot.block]
            spot.block += 1
        spot.offset = <uint32_t>index
        return spot
    spot.block = order.used - 1
    while left > order.counts[spot.block]:
        left -= order.counts[spot.block]
        spot.block -= 1
    spot.offset = order.counts[spot.block] - <uint32_t>left
    return spot


cdef bint score_index_insert(ScoreIndex* order, double score, DictEntry* entry) noexcept nogil:
    """Insert an entry in order. Return False if out of memory."""
    cdef ScorePosition spot = seek_score(order, score, entry_member(entry), entry.size, False)
    cdef ScoreItem* block
    cdef uint32_t count
    if not order.used:
        if not insert_block(order, 0):
            return False
    elif not spot.offset and spot.block and order.counts[spot.block - 1] < BLOCK_COUNT:
        spot.block -= 1
        spot.offset = order.counts[spot.block]
    count = order.counts[spot.block]
    if count == BLOCK_COUNT:
        if not insert_block(order, spot.block + 1):
            return False
        if spot.offset == count and spot.block + 2 == order.used:
            # Appending in order leaves full blocks instead of half-full ones.
            spot.block += 1
            spot.offset = 0
        elif not split_block(order, spot.block):
            return False
        elif spot.offset > order.counts[spot.block]:
            spot.offset -= order.counts[spot.block]
            spot.block += 1
        count = order.counts[spot.block]
    block = order.blocks[spot.block]
    if count >= BLOCK_MIN_COUNT and not count & (count - 1):
        block = resize_block(order, spot.block, 2 * count)
        if block == NULL:
            return False
    memmove(&block[spot.offset + 1], &block[spot.offset], (count - spot.offset) * sizeof(ScoreItem))
    block[spot.offset].score = score
    block[spot.offset].row = entry
    order.counts[spot.block] = count + 1
    order.total += 1
    if not spot.offset:
        order.firsts[spot.block] = block[0]
    return True


cdef bint insert_block(ScoreIndex* order, uint32_t pos) noexcept nogil:
    """Insert an empty block. Return False if out of memory."""
    cdef uint32_t capacity
    cdef void* grown
    cdef ScoreItem* block
    if order.used == order.capacity:
        capacity = 2 * order.capacity if order.capacity else 1
        grown = hc_realloc(order.blocks, capacity * sizeof(ScoreItem*))
        if grown == NULL:
            return False
        order.blocks = <ScoreItem**>grown
        grown = hc_realloc(order.counts, capacity * sizeof(uint32_t))
        if grown == NULL:
            return False
        order.counts = <uint32_t*>grown
        grown = hc_realloc(order.firsts, capacity * sizeof(ScoreItem))
        if grown == NULL:
            return False
        order.firsts = <ScoreItem*>grown
        order.capacity = capacity
    block = <ScoreItem*>hc_alloc(BLOCK_MIN_COUNT * sizeof(ScoreItem))
    if block == NULL:
        return False
    memmove(&order.blocks[pos + 1], &order.blocks[pos], (order.used - pos) * sizeof(ScoreItem*))
    memmove(&order.counts[pos + 1], &order.counts[pos], (order.used - pos) * sizeof(uint32_t))
    memmove(&order.firsts[pos + 1], &order.firsts[pos], (order.used - pos) * sizeof(ScoreItem))
    order.blocks[pos] = block
    order.blocks_bytes += block_size(block)
    order.counts[pos] = 0
    order.used += 1
    return True


cdef void remove_block(ScoreIndex* order, uint32_t pos) noexcept nogil:
    free_block(order, pos)
    order.used -= 1
    memmove(&order.blocks[pos], &order.blocks[pos + 1], (order.used - pos) * sizeof(ScoreItem*))
    memmove(&order.counts[pos], &order.counts[pos + 1], (order.used - pos) * sizeof(uint32_t))
    memmove(&order.firsts[pos], &order.firsts[pos + 1], (order.used - pos) * sizeof(ScoreItem))


cdef bint split_block(ScoreIndex* order, uint32_t pos) noexcept nogil:
    """Move the upper half of a full block into the empty block after it. If out of memory, remove that block and return False."""
    cdef uint32_t half = BLOCK_COUNT // 2
    cdef ScoreItem* block = resize_block(order, pos + 1, BLOCK_COUNT)
    if block == NULL:
        remove_block(order, pos + 1)
        return False
    memcpy(block, &order.blocks[pos][half], half * sizeof(ScoreItem))
    order.counts[pos] = order.counts[pos + 1] = half
    order.firsts[pos + 1] = block[0]
    return True


cdef void score_index_remove(ScoreIndex* order, double score, DictEntry* entry) noexcept nogil:
    """Remove an entry that is present with this score."""
    score_index_remove_at(order, seek_score(order, score, entry_member(entry), entry.size, False))


cdef void score_index_remove_at(ScoreIndex* order, ScorePosition spot) noexcept nogil:
    cdef ScoreItem* block = order.blocks[spot.block]
    cdef uint32_t count = order.counts[spot.block] - 1
    memmove(&block[spot.offset], &block[spot.offset + 1], (count - spot.offset) * sizeof(ScoreItem))
    order.counts[spot.block] = count
    order.total -= 1
    if not count:
        remove_block(order, spot.block)
        return
    if not spot.offset:
        order.firsts[spot.block] = block[0]
    if count < BLOCK_COUNT // 4 and order.used > 1:
        merge_blocks(order, spot.block - 1 if spot.block else 0)


cdef void merge_blocks(ScoreIndex* order, uint32_t pos) noexcept nogil:
    """Merge a block with the next one if together they fill at most half a block."""
    cdef uint32_t count = order.counts[pos] + order.counts[pos + 1]
    cdef ScoreItem* block
    if count > BLOCK_COUNT // 2:
        return
    block = resize_block(order, pos, BLOCK_COUNT // 2)
    if block == NULL:
        return
    memcpy(&block[order.counts[pos]], order.blocks[pos + 1], order.counts[pos + 1] * sizeof(ScoreItem))
    order.counts[pos] = count
    remove_block(order, pos + 1)


cdef void score_index_remove_range(ScoreIndex* order, int64_t begin, int64_t end) noexcept nogil:
    """Remove a non-empty range of ranks, excluding `end`."""
    cdef ScorePosition first = position_of_rank(order, begin), last = position_of_rank(order, end)
    cdef ScoreItem* block = order.blocks[last.block]
    cdef uint32_t i, kept = first.block + (1 if first.offset else 0)
    order.total -= end - begin
    if first.block == last.block:
        memmove(&block[first.offset], &block[last.offset], (order.counts[last.block] - last.offset) * sizeof(ScoreItem))
        order.counts[last.block] -= last.offset - first.offset
    else:
        memmove(block, &block[last.offset], (order.counts[last.block] - last.offset) * sizeof(ScoreItem))
        order.counts[last.block] -= last.offset
        order.counts[first.block] = first.offset
        for i in range(kept, last.block):
            free_block(order, i)
        memmove(&order.blocks[kept], &order.blocks[last.block], (order.used - last.block) * sizeof(ScoreItem*))
        memmove(&order.counts[kept], &order.counts[last.block], (order.used - last.block) * sizeof(uint32_t))
        memmove(&order.firsts[kept], &order.firsts[last.block], (order.used - last.block) * sizeof(ScoreItem))
        order.used -= last.block - kept
        last.block = kept
    if not order.counts[last.block]:
        remove_block(order, last.block)
    else:
        order.firsts[last.block] = order.blocks[last.block][0]
