# Chunk list: the encoding of large lists. An unrolled list, similar to Redis' quicklist, with an array of chunk pointers.
#
# - Push and pop at either end move no elements: a chunk pushed on the left fills from its end, one on the right from its start.
# - Each element has its length on both sides, so a chunk can be read in both directions.
# - Access by index skips whole chunks, starting at the nearer end.
# - A copy of a list shares its chunks. A list copies a shared chunk before it changes it (`writable_chunk`).
#
#   ChunkList.ptr  [ free | chunk | chunk | chunk | free ]      `used` pointers, starting at `first`
#                             |
#   Chunk          [ header | free | element | element | ... | free ]
#                           0      ^ begin                   ^ end  ^ capacity
#
#   element        | length 1 | data | length 1 |                    under 255 bytes
#                  | 255 | length 4 | data | length 4 | 255 |        otherwise

cdef struct Chunk:
    # The data area follows this header. Its bytes from `begin` to `end` hold the elements.
    uint32_t begin
    uint32_t end
    uint32_t capacity
    uint32_t count
    uint32_t shares  # number of other lists that have this chunk

cdef struct ChunkList:
    Chunk** ptr
    uint32_t first  # index of the first pointer in use
    uint32_t used
    uint32_t capacity
    int64_t total   # number of elements
    Py_ssize_t bytes_used

cdef struct ListPosition:
    # Position of an element: its chunk and its offset in that chunk's data area.
    uint32_t chunk
    uint32_t offset

cdef enum:
    LONG_ELEMENT = 255
    CHUNK_CAPACITY_BYTES = 4076  # 4 KiB with the header
    CHUNK_MAX_BYTES = 1 << 16


cdef inline char* chunk_data(Chunk* chunk) noexcept nogil:
    return <char*>chunk + sizeof(Chunk)


cdef inline Chunk* chunk_at(ChunkList* chunks, uint32_t which) noexcept nogil:
    return chunks.ptr[chunks.first + which]


cdef inline size_t element_bytes(size_t size) noexcept nogil:
    """Return the encoded size of an element."""
    return size + (2 if size < LONG_ELEMENT else 10)


cdef inline void write_element(char* ptr, Argument* string) noexcept nogil:
    cdef uint32_t size = <uint32_t>string.size
    if size < LONG_ELEMENT:
        ptr[0] = ptr[size + 1] = <char>size
        memcpy(ptr + 1, string.ptr, size)
        return
    ptr[0] = ptr[size + 9] = <char>LONG_ELEMENT
    memcpy(ptr + 1, &size, 4)
    memcpy(ptr + 5, string.ptr, size)
    memcpy(ptr + 5 + size, &size, 4)


cdef inline void read_element(char* ptr, Argument* string) noexcept nogil:
    """Read the element that starts at a pointer."""
    cdef uint32_t size = <uint8_t>ptr[0]
    if size == LONG_ELEMENT:
        memcpy(&size, ptr + 1, 4)
        ptr += 4
    string.ptr, string.size = ptr + 1, size


cdef inline size_t bytes_before(char* end) noexcept nogil:
    """Return the encoded size of the element that ends at a pointer."""
    cdef uint32_t size = <uint8_t>(end - 1)[0]
    if size == LONG_ELEMENT:
        memcpy(&size, end - 5, 4)
    return element_bytes(size)


cdef inline void release_chunk(Chunk* chunk) noexcept nogil:
    """Free a chunk, unless another list has it."""
    if chunk.shares:
        chunk.shares -= 1
    else:
        hc_free(chunk)


cdef inline Chunk* writable_chunk(ChunkList* chunks, uint32_t which) noexcept nogil:
    """Return a chunk that no other list has, with its elements at the same offsets. Return NULL if out of memory."""
    cdef Chunk* chunk = chunk_at(chunks, which)
    cdef Chunk* other
    if not chunk.shares:
        return chunk
    other = <Chunk*>hc_alloc(sizeof(Chunk) + chunk.capacity)
    if other != NULL:
        memcpy(other, chunk, sizeof(Chunk) + chunk.end)
        other.shares = 0
        chunk.shares -= 1
        chunks.ptr[chunks.first + which] = other
    return other


cdef void free_chunks(ChunkList* chunks) noexcept nogil:
    while free_some_chunks(chunks, 1 << 20):
        pass


cdef bint free_some_chunks(ChunkList* chunks, uint32_t maximum) noexcept nogil:
    """Free up to `maximum` chunks, leaving the list unusable. Return whether any remain."""
    while chunks.used and maximum:
        chunks.used -= 1
        maximum -= 1
        release_chunk(chunk_at(chunks, chunks.used))
    if not chunks.used:
        hc_free(chunks.ptr)
        chunks.ptr = NULL
    return chunks.used > 0


cdef bint copy_chunks(ChunkList* chunks, ChunkList* copy) noexcept nogil:
    """Copy a list into a new one, which shares its chunks. Return False if out of memory."""
    cdef uint32_t i
    cdef Chunk** ptr
    if not chunks.used:
        return True
    ptr = <Chunk**>hc_alloc(chunks.capacity * sizeof(Chunk*))
    if ptr == NULL:
        return False
    copy[0] = chunks[0]
    copy.ptr = ptr
    for i in range(chunks.first, chunks.first + chunks.used):
        ptr[i] = chunks.ptr[i]
        ptr[i].shares += 1
    return True


cdef Chunk* insert_chunk(ChunkList* chunks, uint32_t which, size_t capacity) noexcept nogil:
    """Insert an empty chunk. Return NULL if out of memory."""
    cdef uint32_t bucket_count, first
    cdef Chunk** ptr
    cdef Chunk* chunk
    if capacity > <size_t>0xFFFFFFFF:
        return NULL
    if (which or not chunks.first) and chunks.first + chunks.used == chunks.capacity:
        bucket_count = 2 * chunks.used + 4
        first = (bucket_count - chunks.used) // 2
        ptr = <Chunk**>hc_alloc(bucket_count * sizeof(Chunk*))
        if ptr == NULL:
            return NULL
        if chunks.used:
            memcpy(&ptr[first], &chunks.ptr[chunks.first], chunks.used * sizeof(Chunk*))
        hc_free(chunks.ptr)
        chunks.bytes_used += (bucket_count - <Py_ssize_t>chunks.capacity) * <Py_ssize_t>sizeof(Chunk*)
        chunks.ptr, chunks.first, chunks.capacity = ptr, first, bucket_count
    chunk = <Chunk*>hc_alloc(sizeof(Chunk) + capacity)
    if chunk == NULL:
        return NULL
    if not which and chunks.first:
        chunks.first -= 1
    else:
        ptr = &chunks.ptr[chunks.first + which]
        memmove(ptr + 1, ptr, (chunks.used - which) * sizeof(Chunk*))
    chunks.ptr[chunks.first + which] = chunk
    chunks.used += 1
    chunks.bytes_used += allocation_size(sizeof(Chunk) + capacity)
    chunk.begin = chunk.end = chunk.count = chunk.shares = 0
    chunk.capacity = <uint32_t>capacity
    return chunk


cdef void remove_chunk(ChunkList* chunks, uint32_t which) noexcept nogil:
    cdef Chunk** ptr = &chunks.ptr[chunks.first + which]
    chunks.bytes_used -= allocation_size(sizeof(Chunk) + ptr[0].capacity)
    release_chunk(ptr[0])
    chunks.used -= 1
    if which:
        memmove(ptr, ptr + 1, (chunks.used - which) * sizeof(Chunk*))
    else:
        chunks.first += 1


cdef inline size_t new_chunk_capacity(ChunkList* chunks, size_t size) noexcept nogil:
    """Return the capacity of a new chunk for an element of `size` bytes. Large elements share a chunk to limit waste."""
    return max(size, min(4 * size, <size_t>CHUNK_MAX_BYTES) if chunks.used > 4 else 0, <size_t>CHUNK_CAPACITY_BYTES)


cdef bint push_element(ChunkList* chunks, Argument* string, bint left) noexcept nogil:
    """Add an element at one end. Return False if out of memory."""
    cdef size_t size = element_bytes(string.size)
    cdef Chunk* chunk = NULL
    if chunks.used:
        chunk = writable_chunk(chunks, 0 if left else chunks.used - 1)
    if chunk == NULL or size > (chunk.begin if left else chunk.capacity - chunk.end):
        chunk = insert_chunk(chunks, 0 if left else chunks.used, new_chunk_capacity(chunks, size))
        if chunk == NULL:
            return False
        if left:
            chunk.begin = chunk.end = chunk.capacity
    if left:
        chunk.begin -= <uint32_t>size
        write_element(chunk_data(chunk) + chunk.begin, string)
    else:
        write_element(chunk_data(chunk) + chunk.end, string)
        chunk.end += <uint32_t>size
    chunk.count += 1
    chunks.total += 1
    return True


cdef void peek_end(ChunkList* chunks, bint left, Argument* string) noexcept nogil:
    """Read the element at one end of a non-empty list."""
    cdef Chunk* chunk = chunk_at(chunks, 0 if left else chunks.used - 1)
    cdef char* end = chunk_data(chunk) + chunk.end
    read_element(chunk_data(chunk) + chunk.begin if left else end - bytes_before(end), string)


cdef int drop_elements(ChunkList* chunks, int64_t count, bint left) except -1:
    """Remove `count` elements from one end. The list must have that many."""
    cdef Chunk* chunk
    cdef Argument string
    while count:
        chunk = chunk_at(chunks, 0 if left else chunks.used - 1)
        if count >= chunk.count:
            count -= chunk.count
            chunks.total -= chunk.count
            remove_chunk(chunks, 0 if left else chunks.used - 1)
            continue
        chunk = writable_chunk(chunks, 0 if left else chunks.used - 1)
        if chunk == NULL:
            raise MemoryError
        chunks.total -= count
        chunk.count -= <uint32_t>count
        while count:
            if left:
                read_element(chunk_data(chunk) + chunk.begin, &string)
                chunk.begin += <uint32_t>element_bytes(string.size)
            else:
                chunk.end -= <uint32_t>bytes_before(chunk_data(chunk) + chunk.end)
            count -= 1
    return 0


cdef ListPosition element_at(ChunkList* chunks, int64_t index) noexcept nogil:
    """Find the element with a valid index, starting at the nearer end."""
    cdef ListPosition element
    cdef Argument string
    cdef Chunk* chunk
    cdef int64_t left = chunks.total - index
    element.chunk = 0
    if index < left:
        while index >= chunk_at(chunks, element.chunk).count:
            index -= chunk_at(chunks, element.chunk).count
            element.chunk += 1
    else:
        element.chunk = chunks.used - 1
        while left > chunk_at(chunks, element.chunk).count:
            left -= chunk_at(chunks, element.chunk).count
            element.chunk -= 1
        index = chunk_at(chunks, element.chunk).count - left
    chunk = chunk_at(chunks, element.chunk)
    left = chunk.count - index
    if index < left:
        element.offset = chunk.begin
        while index:
            read_element(chunk_data(chunk) + element.offset, &string)
            element.offset += <uint32_t>element_bytes(string.size)
            index -= 1
    else:
        element.offset = chunk.end
        while left:
            element.offset -= <uint32_t>bytes_before(chunk_data(chunk) + element.offset)
            left -= 1
    return element


cdef inline bint next_element(ChunkList* chunks, ListPosition* element, Argument* string) noexcept nogil:
    """Read an element and advance. Return False at the end of the list."""
    cdef Chunk* chunk
    if element.chunk == chunks.used:
        return False
    chunk = chunk_at(chunks, element.chunk)
    read_element(chunk_data(chunk) + element.offset, string)
    element.offset += <uint32_t>element_bytes(string.size)
    if element.offset == chunk.end:
        element.chunk += 1
        if element.chunk < chunks.used:
            element.offset = chunk_at(chunks, element.chunk).begin
    return True


cdef Chunk* realloc_chunk(ChunkList* chunks, uint32_t which, size_t capacity) noexcept nogil:
    """Reallocate a chunk with its elements at the start. If out of memory, return NULL and change nothing."""
    cdef Chunk* chunk = chunk_at(chunks, which)
    cdef Chunk* other = <Chunk*>hc_alloc(sizeof(Chunk) + capacity) if capacity <= <size_t>0xFFFFFFFF else NULL
    if other == NULL:
        return NULL
    other.begin, other.end, other.capacity, other.count = 0, chunk.end - chunk.begin, <uint32_t>capacity, chunk.count
    other.shares = 0
    memcpy(chunk_data(other), chunk_data(chunk) + chunk.begin, other.end)
    chunks.bytes_used += allocation_size(sizeof(Chunk) + capacity) - allocation_size(sizeof(Chunk) + chunk.capacity)
    chunks.ptr[chunks.first + which] = other
    release_chunk(chunk)
    return other


cdef void trim_chunk(ChunkList* chunks, uint32_t which) noexcept nogil:
    """Shrink a chunk that is under 25% full. If out of memory, leave it unchanged."""
    cdef Chunk* chunk = chunk_at(chunks, which)
    cdef size_t buffer = chunk.end - chunk.begin
    if not which or which + 1 == chunks.used:
        # Keep space for pushes in the end chunks.
        buffer = max(buffer, <size_t>CHUNK_CAPACITY_BYTES)
    if chunk.capacity > 4 * buffer:
        realloc_chunk(chunks, which, buffer)


cdef bint splice_element(ChunkList* chunks, ListPosition element, size_t gone, Argument* string) noexcept nogil:
    """Replace some bytes with an element (NULL: none). Return False if out of memory. The caller updates the counts."""
    cdef Chunk* chunk = writable_chunk(chunks, element.chunk)
    cdef size_t size = 0 if string == NULL else element_bytes(string.size)
    cdef char* ptr
    if chunk == NULL:
        return False
    if chunk.end + size - gone > chunk.capacity:
        element.offset -= chunk.begin
        chunk = realloc_chunk(chunks, element.chunk, max(<size_t>CHUNK_CAPACITY_BYTES, chunk.end - chunk.begin + size - gone))
        if chunk == NULL:
            return False
    ptr = chunk_data(chunk) + element.offset
    memmove(ptr + size, ptr + gone, chunk.end - element.offset - gone)
    chunk.end += <uint32_t>size - <uint32_t>gone
    if string != NULL:
        write_element(ptr, string)
    return True


cdef void split_chunk(ChunkList* chunks, uint32_t which) noexcept nogil:
    """Split a chunk that `splice_element` has made too large. If out of memory, leave it unchanged."""
    cdef Chunk* chunk = chunk_at(chunks, which)
    cdef Chunk* other
    cdef uint32_t pos = chunk.begin, count = 0, size
    cdef Argument string
    if chunk.count < 2 or chunk.end - chunk.begin <= 2 * CHUNK_CAPACITY_BYTES:
        return
    while count < chunk.count - 1 and pos - chunk.begin < (chunk.end - chunk.begin) // 2:
        read_element(chunk_data(chunk) + pos, &string)
        pos += <uint32_t>element_bytes(string.size)
        count += 1
    size = chunk.end - pos
    other = insert_chunk(chunks, which + 1, max(<size_t>size, <size_t>CHUNK_CAPACITY_BYTES))
    if other == NULL:
        return
    memcpy(chunk_data(other), chunk_data(chunk) + pos, size)
    other.end, other.count = size, chunk.count - count
    chunk.end, chunk.count = pos, count
    trim_chunk(chunks, which)
