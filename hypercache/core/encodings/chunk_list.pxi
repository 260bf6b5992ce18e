# Chunk list: the encoding of large lists. An unrolled list, similar to Redis' quicklist, with an array of chunk pointers.
#
# - Push and pop at either end move no elements: a chunk pushed on the left fills from its end, one on the right from its start.
# - Each element has its length on both sides, so a chunk can be read in both directions.
# - Access by index skips whole chunks, starting at the nearer end.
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
    uint32_t room
    uint32_t count

cdef struct Chunks:
    Chunk** at
    uint32_t first  # index of the first pointer in use
    uint32_t used
    uint32_t room
    int64_t total   # number of elements
    Py_ssize_t taken

cdef struct Element:
    # Position of an element: its chunk and its offset in that chunk's data area.
    uint32_t chunk
    uint32_t at

cdef enum:
    LONG_ELEMENT = 255
    CHUNK_ROOM_BYTES = 4072  # 4 KiB with the header and the allocator's overhead
    CHUNK_MAX_BYTES = 1 << 16


cdef inline char* room_of(Chunk* chunk) noexcept nogil:
    return <char*>chunk + sizeof(Chunk)


cdef inline Chunk* chunk_at(Chunks* chunks, uint32_t which) noexcept nogil:
    return chunks.at[chunks.first + which]


cdef inline size_t element_bytes(size_t size) noexcept nogil:
    """Return the encoded size of an element."""
    return size + (2 if size < LONG_ELEMENT else 10)


cdef inline void write_element(char* at, Argument* text) noexcept nogil:
    cdef uint32_t size = <uint32_t>text.size
    if size < LONG_ELEMENT:
        at[0] = at[size + 1] = <char>size
        memcpy(at + 1, text.at, size)
        return
    at[0] = at[size + 9] = <char>LONG_ELEMENT
    memcpy(at + 1, &size, 4)
    memcpy(at + 5, text.at, size)
    memcpy(at + 5 + size, &size, 4)


cdef inline void see_element(char* at, Argument* text) noexcept nogil:
    """Read the element that starts at a pointer."""
    cdef uint32_t size = <uint8_t>at[0]
    if size == LONG_ELEMENT:
        memcpy(&size, at + 1, 4)
        at += 4
    text.at, text.size = at + 1, size


cdef inline size_t bytes_before(char* end) noexcept nogil:
    """Return the encoded size of the element that ends at a pointer."""
    cdef uint32_t size = <uint8_t>(end - 1)[0]
    if size == LONG_ELEMENT:
        memcpy(&size, end - 5, 4)
    return element_bytes(size)


cdef void end_chunks(Chunks* chunks) noexcept nogil:
    while shed_chunks(chunks, 1 << 20):
        pass


cdef bint shed_chunks(Chunks* chunks, uint32_t most) noexcept nogil:
    """Free up to `maximum` chunks, leaving the list unusable. Return whether any remain."""
    while chunks.used and most:
        chunks.used -= 1
        most -= 1
        hc_free(chunks.at[chunks.first + chunks.used])
    if not chunks.used:
        free(chunks.at)
        chunks.at = NULL
    return chunks.used > 0


cdef bint copy_chunks(Chunks* chunks, Chunks* copy) noexcept nogil:
    """Copy a list into an empty one. Return False if out of memory."""
    cdef uint32_t at
    cdef Chunk* chunk
    cdef Chunk* other
    for at in range(chunks.used):
        chunk = chunk_at(chunks, at)
        other = insert_chunk(copy, at, chunk.room)
        if other == NULL:
            return False
        other.begin, other.end, other.count = chunk.begin, chunk.end, chunk.count
        memcpy(room_of(other) + chunk.begin, room_of(chunk) + chunk.begin, chunk.end - chunk.begin)
        copy.total += chunk.count
    return True


cdef Chunk* insert_chunk(Chunks* chunks, uint32_t which, size_t room) noexcept nogil:
    """Insert an empty chunk. Return NULL if out of memory."""
    cdef uint32_t places, first
    cdef Chunk** at
    cdef Chunk* chunk
    if room > <size_t>0xFFFFFFFF:
        return NULL
    if (which or not chunks.first) and chunks.first + chunks.used == chunks.room:
        places = 2 * chunks.used + 4
        first = (places - chunks.used) // 2
        at = <Chunk**>malloc(places * sizeof(Chunk*))
        if at == NULL:
            return NULL
        if chunks.used:
            memcpy(&at[first], &chunks.at[chunks.first], chunks.used * sizeof(Chunk*))
        free(chunks.at)
        chunks.taken += (places - <Py_ssize_t>chunks.room) * <Py_ssize_t>sizeof(Chunk*)
        chunks.at, chunks.first, chunks.room = at, first, places
    chunk = <Chunk*>hc_alloc(sizeof(Chunk) + room)
    if chunk == NULL:
        return NULL
    if not which and chunks.first:
        chunks.first -= 1
    else:
        at = &chunks.at[chunks.first + which]
        memmove(at + 1, at, (chunks.used - which) * sizeof(Chunk*))
    chunks.at[chunks.first + which] = chunk
    chunks.used += 1
    chunks.taken += cost_of(sizeof(Chunk) + room)
    chunk.begin = chunk.end = chunk.count = 0
    chunk.room = <uint32_t>room
    return chunk


cdef void remove_chunk(Chunks* chunks, uint32_t which) noexcept nogil:
    cdef Chunk** at = &chunks.at[chunks.first + which]
    chunks.taken -= cost_of(sizeof(Chunk) + at[0].room)
    hc_free(at[0])
    chunks.used -= 1
    if which:
        memmove(at, at + 1, (chunks.used - which) * sizeof(Chunk*))
    else:
        chunks.first += 1


cdef inline size_t room_for_elements(Chunks* chunks, size_t size) noexcept nogil:
    """Return the capacity of a new chunk for an element of `size` bytes. Large elements share a chunk to limit waste."""
    return max(size, min(4 * size, <size_t>CHUNK_MAX_BYTES) if chunks.used > 4 else 0, <size_t>CHUNK_ROOM_BYTES)


cdef bint push_element(Chunks* chunks, Argument* text, bint left) noexcept nogil:
    """Add an element at one end. Return False if out of memory."""
    cdef size_t size = element_bytes(text.size)
    cdef Chunk* chunk = NULL
    if chunks.used:
        chunk = chunk_at(chunks, 0 if left else chunks.used - 1)
    if chunk == NULL or size > (chunk.begin if left else chunk.room - chunk.end):
        chunk = insert_chunk(chunks, 0 if left else chunks.used, room_for_elements(chunks, size))
        if chunk == NULL:
            return False
        if left:
            chunk.begin = chunk.end = chunk.room
    if left:
        chunk.begin -= <uint32_t>size
        write_element(room_of(chunk) + chunk.begin, text)
    else:
        write_element(room_of(chunk) + chunk.end, text)
        chunk.end += <uint32_t>size
    chunk.count += 1
    chunks.total += 1
    return True


cdef void see_end(Chunks* chunks, bint left, Argument* text) noexcept nogil:
    """Read the element at one end of a non-empty list."""
    cdef Chunk* chunk = chunk_at(chunks, 0 if left else chunks.used - 1)
    cdef char* end = room_of(chunk) + chunk.end
    see_element(room_of(chunk) + chunk.begin if left else end - bytes_before(end), text)


cdef void drop_elements(Chunks* chunks, int64_t count, bint left) noexcept nogil:
    """Remove `count` elements from one end. The list must have that many."""
    cdef Chunk* chunk
    cdef Argument text
    chunks.total -= count
    while count:
        chunk = chunk_at(chunks, 0 if left else chunks.used - 1)
        if count >= chunk.count:
            count -= chunk.count
            remove_chunk(chunks, 0 if left else chunks.used - 1)
            continue
        chunk.count -= <uint32_t>count
        while count:
            if left:
                see_element(room_of(chunk) + chunk.begin, &text)
                chunk.begin += <uint32_t>element_bytes(text.size)
            else:
                chunk.end -= <uint32_t>bytes_before(room_of(chunk) + chunk.end)
            count -= 1


cdef Element element_at(Chunks* chunks, int64_t place) noexcept nogil:
    """Find the element with a valid index, starting at the nearer end."""
    cdef Element element
    cdef Argument text
    cdef Chunk* chunk
    cdef int64_t left = chunks.total - place
    element.chunk = 0
    if place < left:
        while place >= chunk_at(chunks, element.chunk).count:
            place -= chunk_at(chunks, element.chunk).count
            element.chunk += 1
    else:
        element.chunk = chunks.used - 1
        while left > chunk_at(chunks, element.chunk).count:
            left -= chunk_at(chunks, element.chunk).count
            element.chunk -= 1
        place = chunk_at(chunks, element.chunk).count - left
    chunk = chunk_at(chunks, element.chunk)
    left = chunk.count - place
    if place < left:
        element.at = chunk.begin
        while place:
            see_element(room_of(chunk) + element.at, &text)
            element.at += <uint32_t>element_bytes(text.size)
            place -= 1
    else:
        element.at = chunk.end
        while left:
            element.at -= <uint32_t>bytes_before(room_of(chunk) + element.at)
            left -= 1
    return element


cdef inline bint next_element(Chunks* chunks, Element* element, Argument* text) noexcept nogil:
    """Read an element and advance. Return False at the end of the list."""
    cdef Chunk* chunk
    if element.chunk == chunks.used:
        return False
    chunk = chunk_at(chunks, element.chunk)
    see_element(room_of(chunk) + element.at, text)
    element.at += <uint32_t>element_bytes(text.size)
    if element.at == chunk.end:
        element.chunk += 1
        if element.chunk < chunks.used:
            element.at = chunk_at(chunks, element.chunk).begin
    return True


cdef Chunk* move_chunk(Chunks* chunks, uint32_t which, size_t room) noexcept nogil:
    """Reallocate a chunk with its elements at the start. If out of memory, return NULL and change nothing."""
    cdef Chunk* chunk = chunk_at(chunks, which)
    cdef Chunk* other = <Chunk*>hc_alloc(sizeof(Chunk) + room) if room <= <size_t>0xFFFFFFFF else NULL
    if other == NULL:
        return NULL
    other.begin, other.end, other.room, other.count = 0, chunk.end - chunk.begin, <uint32_t>room, chunk.count
    memcpy(room_of(other), room_of(chunk) + chunk.begin, other.end)
    chunks.taken += cost_of(sizeof(Chunk) + room) - cost_of(sizeof(Chunk) + chunk.room)
    chunks.at[chunks.first + which] = other
    hc_free(chunk)
    return other


cdef void trim_chunk(Chunks* chunks, uint32_t which) noexcept nogil:
    """Shrink a chunk that is under 25% full. If out of memory, leave it unchanged."""
    cdef Chunk* chunk = chunk_at(chunks, which)
    cdef size_t room = chunk.end - chunk.begin
    if not which or which + 1 == chunks.used:
        # Keep space for pushes in the end chunks.
        room = max(room, <size_t>CHUNK_ROOM_BYTES)
    if chunk.room > 4 * room:
        move_chunk(chunks, which, room)


cdef bint splice_element(Chunks* chunks, Element element, size_t gone, Argument* text) noexcept nogil:
    """Replace some bytes with an element (NULL: none). Return False if out of memory. The caller updates the counts."""
    cdef Chunk* chunk = chunk_at(chunks, element.chunk)
    cdef size_t size = 0 if text == NULL else element_bytes(text.size)
    cdef char* at
    if chunk.end + size - gone > chunk.room:
        element.at -= chunk.begin
        chunk = move_chunk(chunks, element.chunk, max(<size_t>CHUNK_ROOM_BYTES, chunk.end - chunk.begin + size - gone))
        if chunk == NULL:
            return False
    at = room_of(chunk) + element.at
    memmove(at + size, at + gone, chunk.end - element.at - gone)
    chunk.end += <uint32_t>size - <uint32_t>gone
    if text != NULL:
        write_element(at, text)
    return True


cdef void divide_chunk(Chunks* chunks, uint32_t which) noexcept nogil:
    """Split a chunk that insertions have made too large. If out of memory, leave it unchanged."""
    cdef Chunk* chunk = chunk_at(chunks, which)
    cdef Chunk* other
    cdef uint32_t at = chunk.begin, count = 0, size
    cdef Argument text
    if chunk.count < 2 or chunk.end - chunk.begin <= 2 * CHUNK_ROOM_BYTES:
        return
    while count < chunk.count - 1 and at - chunk.begin < (chunk.end - chunk.begin) // 2:
        see_element(room_of(chunk) + at, &text)
        at += <uint32_t>element_bytes(text.size)
        count += 1
    size = chunk.end - at
    other = insert_chunk(chunks, which + 1, max(<size_t>size, <size_t>CHUNK_ROOM_BYTES))
    if other == NULL:
        return
    memcpy(room_of(other), room_of(chunk) + at, size)
    other.end, other.count = size, chunk.count - count
    chunk.end, chunk.count = at, count
    trim_chunk(chunks, which)
