# The allocator for records, indexes and large collections. docs/internals/memory.md explains why it is not malloc.
#
# - A slab is a run of units (segments.pxi) that is cut into blocks of one size class. Blocks have no header.
# - Size classes are 16 bytes apart up to 1 KiB. Above that there are 32 per doubling, so rounding adds at most 3 %.
# - Blocks above `BLOCK_MAX_BYTES` come from malloc. Their address is an odd multiple of 8, which tells them from the others.
# - `should_move` chooses the slabs that defragmentation (defragmentation.pxi) drains.
#
# Memory from `hc_alloc`, `hc_calloc` and `hc_realloc` must never be passed to `free` or `realloc`.

cdef enum:
    BLOCK_MAX_BYTES = 1 << 18
    SIZE_CLASSES_COUNT = 320
    MALLOC_OFFSET_BYTES = 8
    MALLOC_OVERHEAD_BYTES = 32  # that offset, and malloc's header and rounding
    MALLOC_PAGE_BYTES = 4096
    SLAB_WASTE_SHARE = 32  # 1/N of a slab may be left after its last block, or be free before the slab counts as sparse

cdef struct SizeClass:
    ListNode* slabs          # those that have a free block and are not draining; the first serves allocations
    Py_ssize_t free_count    # free blocks, also in draining slabs
    Py_ssize_t slab_count
    Py_ssize_t draining_count
    uint32_t block_bytes
    uint16_t capacity        # blocks per slab
    uint8_t units            # units per slab; 0 until the class is first used

cdef SizeClass size_classes[SIZE_CLASSES_COUNT]
cdef ListNode* draining_slabs = NULL
# The slabs that defragmentation has emptied.
cdef Py_ssize_t drained_bytes = 0


cdef inline int step_bits(size_t last) noexcept nogil:
    """Return the binary logarithm of the distance between size classes, for a size of ``last + 1``."""
    return 58 - leading_zeros(last | 512)


cdef inline Py_ssize_t allocation_size(size_t size) noexcept nogil:
    """Return the memory that an allocation uses. A block can hold any size for which this result is the same."""
    cdef size_t last = size - (size != 0)
    if size > BLOCK_MAX_BYTES:
        return <Py_ssize_t>((size + MALLOC_OVERHEAD_BYTES + MALLOC_PAGE_BYTES - 1) & ~<size_t>(MALLOC_PAGE_BYTES - 1))
    return <Py_ssize_t>(last | ((<size_t>1 << step_bits(last)) - 1)) + 1


cdef inline bint is_from_malloc(void* block) noexcept nogil:
    return <size_t>block & MALLOC_OFFSET_BYTES != 0


cdef inline size_t block_size(void* block) noexcept nogil:
    """Return the usable size of a block in a slab."""
    return slab_of(block).block_bytes - RED_ZONE_BYTES


cdef void init_size_class(SizeClass* size_class, uint32_t block_bytes) noexcept nogil:
    """Choose the smallest slab that wastes little after its last block, or else the one that wastes least."""
    cdef uint32_t units, count
    size_class.block_bytes = block_bytes
    for units in range(1, SLAB_UNITS_MAX_COUNT + 1):
        count = units * UNIT_BYTES // block_bytes
        if not size_class.capacity or count * size_class.units > size_class.capacity * units:
            size_class.units, size_class.capacity = <uint8_t>units, <uint16_t>count
        if units * UNIT_BYTES % block_bytes * SLAB_WASTE_SHARE <= units * UNIT_BYTES:
            return


cdef Slab* add_slab(SizeClass* size_class, size_t size) noexcept nogil:
    """Add an empty slab to the class of a size. Return NULL if out of memory."""
    cdef Slab* slab
    if not size_class.units:
        init_size_class(size_class, <uint32_t>allocation_size(size))
    slab = take_units(size_class.units)
    if slab == NULL:
        return NULL
    slab.free_block, slab.used, slab.is_draining = NULL, 0, False
    slab.block_bytes, slab.capacity = size_class.block_bytes, size_class.capacity
    slab.size_class = <uint16_t>(size_class - &size_classes[0])
    size_class.slab_count += 1
    size_class.free_count += slab.capacity
    list_push(&size_class.slabs, &slab.node)
    return slab


cdef void release_slab(Slab* slab) noexcept nogil:
    global drained_bytes
    cdef SizeClass* size_class = &size_classes[slab.size_class]
    size_class.slab_count -= 1
    size_class.free_count -= slab.capacity
    if slab.is_draining:
        size_class.draining_count -= 1
        drained_bytes += slab.units * UNIT_BYTES
    list_remove(&slab.node)
    return_units(slab)


cdef void release_empty_slabs() noexcept nogil:
    """Release the empty slabs that `hc_free` has kept."""
    cdef int i
    for i in range(SIZE_CLASSES_COUNT):
        if size_classes[i].slabs != NULL and not (<Slab*>size_classes[i].slabs).used:
            release_slab(<Slab*>size_classes[i].slabs)


cdef inline void* take_block(SizeClass* size_class, Slab* slab) noexcept nogil:
    cdef void* block = slab.free_block
    if block == NULL:
        block = slab_start(slab) + <size_t>slab.used * slab.block_bytes
    unpoison(block, slab.block_bytes - RED_ZONE_BYTES)
    if slab.free_block != NULL:
        slab.free_block = (<void**>block)[0]
    size_class.free_count -= 1
    slab.used += 1
    if slab.used == slab.capacity:
        list_remove(&slab.node)
    return block


cdef inline size_t padded_size(size_t size) noexcept nogil:
    """Return the size that selects the size class of an allocation."""
    return allocation_size(size) + RED_ZONE_BYTES if RED_ZONE_BYTES else size


cdef inline size_t malloc_size(size_t size) noexcept nogil:
    """Return the size to request from malloc for a large block."""
    return allocation_size(padded_size(size)) - MALLOC_OVERHEAD_BYTES + MALLOC_OFFSET_BYTES


cdef inline void* block_at(void* allocation) noexcept nogil:
    """Return the large block in a result of malloc, which may be NULL."""
    return NULL if allocation == NULL else <char*>allocation + MALLOC_OFFSET_BYTES


cdef void* hc_alloc(size_t size) noexcept nogil:
    """Allocate a block, aligned to 8 bytes. Return NULL if out of memory."""
    cdef size_t padded = padded_size(size), last = padded - (padded != 0)
    cdef SizeClass* size_class
    cdef Slab* slab
    if padded > BLOCK_MAX_BYTES:
        return block_at(malloc(malloc_size(size)))
    size_class = &size_classes[32 * (step_bits(last) - 4) + (last >> step_bits(last))]
    slab = <Slab*>size_class.slabs if size_class.slabs != NULL else add_slab(size_class, padded)
    return NULL if slab == NULL else take_block(size_class, slab)


cdef void* hc_calloc(size_t count, size_t size) noexcept nogil:
    """Allocate a zeroed array. Return NULL if out of memory."""
    cdef void* block
    if padded_size(count * size) > BLOCK_MAX_BYTES:
        return block_at(calloc(1, malloc_size(count * size)))
    block = hc_alloc(count * size)
    return NULL if block == NULL else memset(block, 0, count * size)


cdef void* hc_realloc(void* block, size_t size) noexcept nogil:
    """Resize a block, which may be NULL. If out of memory, return NULL and leave it unchanged."""
    cdef void* other
    if block == NULL:
        return hc_alloc(size)
    if is_from_malloc(block):
        if padded_size(size) > BLOCK_MAX_BYTES:
            return block_at(realloc(<char*>block - MALLOC_OFFSET_BYTES, malloc_size(size)))
    elif slab_of(block).block_bytes == allocation_size(padded_size(size)):
        return block
    other = hc_alloc(size)
    if other != NULL:
        memcpy(other, block, size if is_from_malloc(block) else min(size, block_size(block)))
        hc_free(block)
    return other


cdef void hc_free(void* block) noexcept nogil:
    """Free a block, which may be NULL."""
    cdef Slab* slab
    cdef SizeClass* size_class
    if block == NULL:
        return
    if is_from_malloc(block):
        free(<char*>block - MALLOC_OFFSET_BYTES)
        return
    slab = slab_of(block)
    size_class = &size_classes[slab.size_class]
    (<void**>block)[0] = slab.free_block
    slab.free_block = block
    poison(block, slab.block_bytes)
    size_class.free_count += 1
    if slab.used == slab.capacity:
        list_push(&size_class.slabs, &slab.node)
    slab.used -= 1
    # A class keeps its only slab, so that allocating and freeing one block in turn is cheap.
    if not slab.used and (size_class.slabs != &slab.node or slab.node.next != NULL):
        release_slab(slab)


# Defragmentation

cdef inline bint should_move(void* block) noexcept nogil:
    """Return whether a block, which may be NULL, is in a draining slab.

    A sparse slab starts to drain here if the other slabs of its class can take its blocks. So moving needs no additional memory.
    The first slab of a class never does: it receives the moved blocks, which the pass does not visit again.
    """
    cdef Slab* slab
    cdef SizeClass* size_class
    if block == NULL or is_from_malloc(block):
        return False
    slab = slab_of(block)
    if not slab.is_draining and (slab.capacity - slab.used) * SLAB_WASTE_SHARE >= slab.capacity:
        size_class = &size_classes[slab.size_class]
        if size_class.slabs != &slab.node and size_class.free_count >= (size_class.draining_count + 1) * slab.capacity:
            slab.is_draining = True
            size_class.draining_count += 1
            list_remove(&slab.node)
            list_push(&draining_slabs, &slab.node)
    return slab.is_draining


cdef void* move_block(void* block) noexcept nogil:
    """Move a block out of its draining slab and return its new address. If out of memory, return the old one."""
    cdef Slab* slab = slab_of(block)
    cdef SizeClass* size_class = &size_classes[slab.size_class]
    cdef void* other
    if size_class.slabs == NULL and add_slab(size_class, slab.block_bytes) == NULL:
        return block
    other = memcpy(take_block(size_class, <Slab*>size_class.slabs), block, block_size(block))
    hc_free(block)
    return other


def stop_draining(int limit):
    """Let up to `limit` draining slabs serve allocations again. Return whether any remain."""
    cdef Slab* slab
    while draining_slabs != NULL and limit > 0:
        limit -= 1
        slab = <Slab*>draining_slabs
        slab.is_draining = False
        size_classes[slab.size_class].draining_count -= 1
        list_remove(&slab.node)
        list_push(&size_classes[slab.size_class].slabs, &slab.node)
    return draining_slabs != NULL


def slab_usage():
    """Return the fields of `hypercache.store.defragmenter.SlabUsage`."""
    cdef Py_ssize_t allocated = 0, reclaimable = 0
    cdef SizeClass* size_class
    cdef int i
    for i in range(SIZE_CLASSES_COUNT):
        size_class = &size_classes[i]
        if size_class.slab_count:
            allocated += (size_class.slab_count * size_class.capacity - size_class.free_count) * size_class.block_bytes
            reclaimable += size_class.free_count // size_class.capacity * size_class.units * UNIT_BYTES
    return (
        allocated,
        segments.active_count * UNIT_BYTES,
        (segments.active_count + segments.dirty_count) * UNIT_BYTES,
        reclaimable,
        drained_bytes,
    )
