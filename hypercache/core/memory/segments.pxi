# Segments: memory from the operating system, which the allocator (slabs.pxi) takes in runs of units.
#
# - A segment is aligned to its size, so an address leads to its slab without a search or a header per block.
# - A free unit is *dirty* while it is still resident. Dirty units are reused first, and `purge_units` returns them to the system.
# - Segments are listed by their longest run of free units, so finding a run takes constant time.
#
#   0         32 KiB                                           2 MiB
#   +---------+-------------+------+------+--------------------+
#   | Segment | slab        | free | slab | ...                |
#   +---------+-------------+------+------+--------------------+
#    unit 0    units 1, 2    3      4
#
# The allocator has no lock: every caller holds the GIL.

cdef extern from *:
    """
    #include <sys/mman.h>
    #include <unistd.h>
    """
    int count_bits "__builtin_popcountll" (uint64_t bits) noexcept nogil
    int trailing_zeros "__builtin_ctzll" (uint64_t bits) noexcept nogil
    int leading_zeros "__builtin_clzll" (uint64_t bits) noexcept nogil
    int getpagesize() noexcept nogil
    void* mmap(void* address, size_t size, int protection, int flags, int file, long offset) noexcept nogil
    int munmap(void* address, size_t size) noexcept nogil
    int madvise(void* address, size_t size, int advice) noexcept nogil
    void* MAP_FAILED
    enum: PROT_READ, PROT_WRITE, MAP_PRIVATE, MAP_ANONYMOUS, MADV_DONTNEED, MADV_HUGEPAGE, MADV_NOHUGEPAGE

cdef extern from *:
    """
    /* Under AddressSanitizer, only the blocks in use are accessible, and each ends with a red zone. */
    #ifdef __has_feature
    #if __has_feature(address_sanitizer)
    #define HC_SANITIZED
    #endif
    #endif
    #if defined(__SANITIZE_ADDRESS__) || defined(HC_SANITIZED)
    #include <sanitizer/asan_interface.h>
    #define hc_poison ASAN_POISON_MEMORY_REGION
    #define hc_unpoison ASAN_UNPOISON_MEMORY_REGION
    #define HC_RED_ZONE_BYTES 16
    #else
    #define hc_poison(at, size) ((void)0)
    #define hc_unpoison(at, size) ((void)0)
    #define HC_RED_ZONE_BYTES 0
    #endif
    """
    void poison "hc_poison" (void* at, size_t size) noexcept nogil
    void unpoison "hc_unpoison" (void* at, size_t size) noexcept nogil
    const size_t RED_ZONE_BYTES "HC_RED_ZONE_BYTES"

cdef enum:
    UNIT_BYTES = 1 << 15
    UNITS_COUNT = 64
    SEGMENT_BYTES = UNITS_COUNT * UNIT_BYTES  # the size of a huge page
    SLAB_UNITS_MAX_COUNT = 16

cdef struct ListNode:
    # The first field of a member of a doubly linked list.
    ListNode* next
    ListNode** back  # the pointer to this member; NULL if it is in no list

cdef struct Slab:
    ListNode node         # in its size class if it has a free block, or in the draining slabs
    void* free_block      # list of freed blocks; if it is empty, the blocks from index `used` on have never been used
    uint32_t block_bytes
    uint16_t used
    uint16_t capacity
    uint16_t size_class
    uint8_t units
    uint8_t is_draining   # whether defragmentation is moving its blocks out; it then gets no new ones

cdef struct Segment:
    ListNode node         # in `Segments.by_run`
    Segment* next_queued
    uint64_t free_units   # one bit per unit
    uint64_t dirty_units  # a subset of `free_units`
    bint is_queued        # whether it is in `Segments.queued`
    bint is_split         # whether huge pages are turned off for it
    uint8_t first_units[UNITS_COUNT]  # for each unit in use, the first unit of its slab
    Slab slabs[UNITS_COUNT]           # by first unit

cdef struct Segments:
    ListNode* by_run[SLAB_UNITS_MAX_COUNT + 1]
    Segment* queued       # the segments that may have dirty units
    Py_ssize_t active_count  # units in slabs
    Py_ssize_t dirty_count
    Py_ssize_t idle_count    # the lowest `dirty_count` since `take_idle_bytes`
    bint uses_huge_pages

cdef Segments segments
# The setting with which glibc requests huge pages for its own heap.
segments.uses_huge_pages = "glibc.malloc.hugetlb=1" in getenv("GLIBC_TUNABLES", "")


cdef inline void list_push(ListNode** first, ListNode* node) noexcept nogil:
    node.next, node.back = first[0], first
    if node.next != NULL:
        node.next.back = &node.next
    first[0] = node


cdef inline void list_remove(ListNode* node) noexcept nogil:
    node.back[0] = node.next
    if node.next != NULL:
        node.next.back = node.back
    node.back = NULL


cdef inline Segment* segment_of(void* address) noexcept nogil:
    return <Segment*>(<size_t>address & ~<size_t>(SEGMENT_BYTES - 1))


cdef inline Slab* slab_of(void* block) noexcept nogil:
    cdef Segment* segment = segment_of(block)
    return &segment.slabs[segment.first_units[<size_t>block // UNIT_BYTES % UNITS_COUNT]]


cdef inline char* slab_start(Slab* slab) noexcept nogil:
    cdef Segment* segment = segment_of(slab)
    return <char*>segment + (slab - &segment.slabs[0]) * UNIT_BYTES


cdef inline uint64_t run_mask(int first, int count) noexcept nogil:
    return ((<uint64_t>1 << count) - 1) << first


cdef inline uint64_t run_starts(uint64_t units, int count) noexcept nogil:
    """Return the units at which a run of `count` units starts."""
    cdef int _
    for _ in range(count - 1):
        units &= units >> 1
    return units


cdef void set_free_units(Segment* segment, uint64_t units) noexcept nogil:
    """Set the free units of a segment, and list it by their longest run."""
    cdef int longest = 0
    segment.free_units = units
    while units and longest < SLAB_UNITS_MAX_COUNT:
        units &= units >> 1
        longest += 1
    if segment.node.back != NULL:
        list_remove(&segment.node)
    list_push(&segments.by_run[longest], &segment.node)


cdef inline char* map_memory(size_t size) noexcept nogil:
    cdef void* start = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
    return NULL if start == MAP_FAILED else <char*>start


cdef Segment* map_segment() noexcept nogil:
    """Map an empty segment. Return NULL if out of memory."""
    cdef char* start = map_memory(2 * SEGMENT_BYTES)
    cdef char* aligned
    if start == NULL:
        return NULL
    # Linux maps downwards. The upper candidate adjoins the previous segment, so that both count as one of `vm.max_map_count`.
    aligned = <char*>segment_of(start + SEGMENT_BYTES)
    munmap(start, aligned - start)
    if aligned != start + SEGMENT_BYTES:
        munmap(aligned + SEGMENT_BYTES, start + SEGMENT_BYTES - aligned)
    if segments.uses_huge_pages:
        madvise(aligned, SEGMENT_BYTES, MADV_HUGEPAGE)
    poison(aligned + UNIT_BYTES, SEGMENT_BYTES - UNIT_BYTES)
    set_free_units(<Segment*>aligned, run_mask(1, UNITS_COUNT - 1))
    return <Segment*>aligned


cdef Slab* take_units(int count) noexcept nogil:
    """Return a slab of `count` units, of which only `units` is set. Return NULL if out of memory."""
    cdef Segment* segment
    cdef int first, run = count
    cdef uint64_t taken
    while run <= SLAB_UNITS_MAX_COUNT and segments.by_run[run] == NULL:
        run += 1
    segment = <Segment*>segments.by_run[run] if run <= SLAB_UNITS_MAX_COUNT else map_segment()
    if segment == NULL:
        return NULL
    first = trailing_zeros(run_starts(segment.dirty_units, count) or run_starts(segment.free_units, count))
    taken = run_mask(first, count)
    segments.active_count += count
    segments.dirty_count -= count_bits(segment.dirty_units & taken)
    segments.idle_count = min(segments.idle_count, segments.dirty_count)
    segment.dirty_units &= ~taken
    set_free_units(segment, segment.free_units & ~taken)
    if segment.is_split and segments.uses_huge_pages and not segment.free_units:
        segment.is_split = False
        madvise(segment, SEGMENT_BYTES, MADV_HUGEPAGE)
    memset(&segment.first_units[first], first, count)
    segment.slabs[first].units = <uint8_t>count
    return &segment.slabs[first]


cdef void return_units(Slab* slab) noexcept nogil:
    """Make the units of an empty slab free and dirty."""
    cdef Segment* segment = segment_of(slab)
    cdef uint64_t units = run_mask(<int>(slab - &segment.slabs[0]), slab.units)
    segments.active_count -= slab.units
    segments.dirty_count += slab.units
    segment.dirty_units |= units
    set_free_units(segment, segment.free_units | units)
    if not segment.is_queued:
        segment.is_queued, segment.next_queued = True, segments.queued
        segments.queued = segment


cdef void discard_pages(char* start, size_t size) noexcept nogil:
    """Return the whole pages in a range to the system. They read as zeros afterwards."""
    cdef size_t page_mask = getpagesize() - 1
    cdef size_t begin = (<size_t>start + page_mask) & ~page_mask, end = (<size_t>start + size) & ~page_mask
    if begin < end:
        madvise(<void*>begin, end - begin, MADV_DONTNEED)


cdef void purge_segment(Segment* segment) noexcept nogil:
    """Return the dirty units of a segment to the system, and unmap it if it is empty."""
    cdef uint64_t left = segment.free_units, run, dirty = segment.dirty_units
    segments.dirty_count -= count_bits(dirty)
    segments.idle_count = min(segments.idle_count, segments.dirty_count)
    segment.dirty_units = 0
    if left == run_mask(1, UNITS_COUNT - 1):
        list_remove(&segment.node)
        unpoison(segment, SEGMENT_BYTES)
        if munmap(segment, SEGMENT_BYTES) == 0:
            return
        # The process has too many mappings to split this one.
        set_free_units(segment, left)
    if dirty and not segment.is_split:
        # Otherwise the kernel would fill the gaps again to form a huge page.
        segment.is_split = True
        madvise(segment, SEGMENT_BYTES, MADV_NOHUGEPAGE)
    while left & dirty:
        # Adding the lowest bit carries through the lowest run. Whole runs are discarded, because a page can exceed a unit.
        run = left & ~(left + (left & -left))
        if run & dirty:
            discard_pages(<char*>segment + trailing_zeros(run) * UNIT_BYTES, count_bits(run) * UNIT_BYTES)
        left &= ~run


def take_idle_bytes():
    """Return how much dirty memory was not needed since the previous call."""
    cdef Py_ssize_t idle = segments.idle_count
    release_empty_slabs()
    segments.idle_count = segments.dirty_count
    return idle * UNIT_BYTES


def purge_units():
    """Return the dirty memory of one segment to the system. Return its size in bytes, or 0 if there is none."""
    cdef Py_ssize_t before = segments.dirty_count
    cdef Segment* segment
    while segments.queued != NULL and segments.dirty_count == before:
        segment = segments.queued
        segments.queued, segment.is_queued = segment.next_queued, False
        purge_segment(segment)
    return (before - segments.dirty_count) * UNIT_BYTES
