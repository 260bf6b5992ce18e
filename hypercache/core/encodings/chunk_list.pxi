# What lists consist of that are not small: pieces of memory that hold some elements each, one behind the other, to be read from
# both ends.
#
# Before and behind each element stands its length: a byte, or `LONG_ELEMENT` beside four of them. The first piece has its room
# before its elements and the last one behind them, so that nothing moves when an end grows or shrinks.

cdef struct Chunk:
    # The elements lie from one place of the room, which follows, to another.
    uint32_t begin
    uint32_t end
    uint32_t room
    uint32_t count

cdef struct Chunks:
    Chunk** at
    uint32_t first  # in use are so many places from here on
    uint32_t used
    uint32_t room
    int64_t total   # elements
    Py_ssize_t taken

cdef struct Element:
    # Where one begins: which chunk it is in, and at which byte of its room.
    uint32_t chunk
    uint32_t at

cdef enum:
    LONG_ELEMENT = 255
    CHUNK_ROOM_BYTES = 4072  # with the head, and the allocator's, a page
    CHUNK_MAX_BYTES = 1 << 16


cdef inline char* room_of(Chunk* chunk) noexcept nogil:
    return <char*>chunk + sizeof(Chunk)


cdef inline Chunk* chunk_at(Chunks* chunks, uint32_t which) noexcept nogil:
    return chunks.at[chunks.first + which]


cdef inline size_t element_bytes(size_t size) noexcept nogil:
    """Return what an element takes."""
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
    """Read the element that begins at a place."""
    cdef uint32_t size = <uint8_t>at[0]
    if size == LONG_ELEMENT:
        memcpy(&size, at + 1, 4)
        at += 4
    text.at, text.size = at + 1, size


cdef inline size_t bytes_before(char* end) noexcept nogil:
    """Return what the element takes that ends at a place."""
    cdef uint32_t size = <uint8_t>(end - 1)[0]
    if size == LONG_ELEMENT:
        memcpy(&size, end - 5, 4)
    return element_bytes(size)


cdef void end_chunks(Chunks* chunks) noexcept nogil:
    while shed_chunks(chunks, 1 << 20):
        pass


cdef bint shed_chunks(Chunks* chunks, uint32_t most) noexcept nogil:
    """Free up to so many of a list's pieces, which is of no use then; return whether there are more."""
    while chunks.used and most:
        chunks.used -= 1
        most -= 1
        hc_free(chunks.at[chunks.first + chunks.used])
    if not chunks.used:
        free(chunks.at)
        chunks.at = NULL
    return chunks.used > 0


cdef bint copy_chunks(Chunks* chunks, Chunks* copy) noexcept nogil:
    """Make a copy of a list, in the place of an empty one; False where there is too little memory."""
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
    """Put a piece without elements in a place; NULL where there is too little memory."""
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
    """Return how much room a new piece has whose first element takes so much: of several long ones little is left over."""
    return max(size, min(4 * size, <size_t>CHUNK_MAX_BYTES) if chunks.used > 4 else 0, <size_t>CHUNK_ROOM_BYTES)


cdef bint push_element(Chunks* chunks, Argument* text, bint left) noexcept nogil:
    """Add an element at an end; False where there is too little memory."""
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
    """Read the element at an end, which is there."""
    cdef Chunk* chunk = chunk_at(chunks, 0 if left else chunks.used - 1)
    cdef char* end = room_of(chunk) + chunk.end
    see_element(room_of(chunk) + chunk.begin if left else end - bytes_before(end), text)


cdef void drop_elements(Chunks* chunks, int64_t count, bint left) noexcept nogil:
    """Remove so many elements from an end; so many are there."""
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
    """Find an element that is there, from the nearer end."""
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
    """Read an element, and go on to the next; False behind the last one."""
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
    """Give a piece other room, in which its elements come first; NULL where there is too little memory, and nothing has changed."""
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
    """Give back most of a piece's room where little of it is in use; if there is too little memory it stays as it is."""
    cdef Chunk* chunk = chunk_at(chunks, which)
    cdef size_t room = chunk.end - chunk.begin
    if not which or which + 1 == chunks.used:
        # What is pushed next has a place there.
        room = max(room, <size_t>CHUNK_ROOM_BYTES)
    if chunk.room > 4 * room:
        move_chunk(chunks, which, room)


cdef bint splice_element(Chunks* chunks, Element element, size_t gone, Argument* text) noexcept nogil:
    """Put an element, NULL for none, in the place of some bytes; False where there is too little memory. The counts are the caller's."""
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
    """Where a piece became long by what was inserted, make two of it; if there is too little memory it stays one."""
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
