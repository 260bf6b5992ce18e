# Dict: the hash table of large hashes, sets and sorted sets.
#
# - Each entry is one allocation: the member, then its value or score.
# - A dense array of entry pointers gives the iteration order, random sampling and SCAN cursors. Removal moves the last pointer into
#   the gap.
# - Buckets have the same format as in the key index (`table/index.pxi`): 16 hash bits and an address, with linear probing. A lookup
#   usually reads one bucket and one entry; resizing a shard and closing gaps read no entries.
# - At `SHARDED_COUNT` entries the index splits into 256 shards by hash bits 40-47, so a large dict never rehashes all at once.
#
#   Dict.shards  [ shard | ... ] --> [ bucket | 0 | bucket | ... ]
#                                        |
#                                        v
#   DictEntry                        | index 4 | size 4 | member | payload |
#                                        ^
#                                        |
#   Dict.ptr                   [ ... | entry | ... ]      ptr[entry.index] == entry
#
# The payload is the value's length and the value in a hash, the score in a sorted set, and empty in a set.

cdef packed struct Row:
    # The member and the payload follow this header.
    uint32_t place
    uint32_t size

cdef struct Part:
    uint64_t* at
    uint32_t mask
    uint32_t used

cdef struct Rows:
    Row** at
    uint32_t count
    uint32_t room
    Part* parts
    uint32_t parts_mask
    Py_ssize_t taken  # approximate memory use in bytes

cdef enum:
    ROW_HEAD_BYTES = 8
    ROWS_LEAST_ROOM = 16
    PART_LEAST_SIZE = 16
    PARTED_COUNT = 1 << 15
    PARTS_COUNT = 256


cdef inline char* row_text(Row* row) noexcept nogil:
    return <char*>row + ROW_HEAD_BYTES


cdef inline char* behind_text(Row* row) noexcept nogil:
    return <char*>row + ROW_HEAD_BYTES + row.size


cdef inline Row* row_in(uint64_t entry) noexcept nogil:
    return <Row*>(entry & ADDRESS)


cdef inline uint64_t entry_with(Row* row, uint64_t hashed) noexcept nogil:
    return <uint64_t>row | hashed >> 48 << 48


cdef inline Part* part_for(Rows* rows, uint64_t hashed) noexcept nogil:
    return &rows.parts[hashed >> 40 & rows.parts_mask]


cdef bint begin_rows(Rows* rows) noexcept nogil:
    """Initialize an empty dict. Return False if out of memory."""
    memset(rows, 0, sizeof(Rows))
    rows.parts = <Part*>calloc(1, sizeof(Part))
    return rows.parts != NULL and resize_part(rows, rows.parts, PART_LEAST_SIZE)


cdef void end_rows(Rows* rows) noexcept nogil:
    while shed_rows(rows, PARTED_COUNT):
        pass


cdef bint shed_rows(Rows* rows, uint32_t most) noexcept nogil:
    """Free up to `maximum` entries, leaving the dict unusable. Return whether any remain."""
    cdef uint32_t part
    if rows.parts != NULL:
        for part in range(rows.parts_mask + 1):
            free(rows.parts[part].at)
        free(rows.parts)
        rows.parts = NULL
    while rows.count and most:
        rows.count -= 1
        most -= 1
        hc_free(rows.at[rows.count])
    if not rows.count:
        free(rows.at)
        rows.at = NULL
    return rows.count > 0


cdef inline uint64_t* entry_for(Rows* rows, uint64_t hashed, Argument* text) noexcept nogil:
    """Return a member's bucket, or the empty bucket where it would be inserted."""
    cdef Part* part = part_for(rows, hashed)
    cdef uint32_t at = home_of(hashed, part.mask + 1)
    cdef uint64_t entry
    cdef Row* row
    while True:
        entry = part.at[at]
        if not entry:
            return &part.at[at]
        if entry >> 48 == hashed >> 48:
            row = row_in(entry)
            if row.size == text.size and not memcmp(row_text(row), text.at, text.size):
                return &part.at[at]
        at = (at + 1) & part.mask


cdef inline Row* find_row(Rows* rows, Argument* text) noexcept nogil:
    """Return a member's entry, or NULL."""
    return row_in(entry_for(rows, hash_of(text.at, text.size), text)[0])


cdef bint resize_part(Rows* rows, Part* part, uint32_t size) noexcept nogil:
    """Rehash a shard into `size` buckets, a power of two. Return False if out of memory."""
    cdef uint64_t* entries = <uint64_t*>calloc(size, sizeof(uint64_t))
    cdef uint32_t at
    if entries == NULL:
        return False
    if part.at != NULL:
        for at in range(part.mask + 1):
            if part.at[at]:
                add_entry(entries, size, part.at[at])
        free(part.at)
        rows.taken -= cost_of((part.mask + 1) * sizeof(uint64_t))
    part.at, part.mask = entries, size - 1
    rows.taken += cost_of(size * sizeof(uint64_t))
    return True


cdef bint divide_index(Rows* rows) noexcept nogil:
    """Split the index into shards. Return False if out of memory."""
    cdef Part* parts = <Part*>calloc(PARTS_COUNT, sizeof(Part))
    cdef Part* whole = rows.parts
    cdef Part* part
    cdef uint32_t at, to, size = 2 * PARTED_COUNT // PARTS_COUNT
    cdef uint64_t hashed
    if parts == NULL:
        return False
    for at in range(PARTS_COUNT):
        if not resize_part(rows, &parts[at], size):
            for to in range(at):
                free(parts[to].at)
            rows.taken -= at * cost_of(size * sizeof(uint64_t))
            free(parts)
            return False
    rows.parts, rows.parts_mask = parts, PARTS_COUNT - 1
    for at in range(rows.count):
        hashed = hash_of(row_text(rows.at[at]), rows.at[at].size)
        part = part_for(rows, hashed)
        if 4 * part.used >= 3 * part.mask and not resize_part(rows, part, 2 * (part.mask + 1)):
            break
        add_entry(part.at, part.mask + 1, entry_with(rows.at[at], hashed))
        part.used += 1
    else:
        rows.taken -= cost_of((whole.mask + 1) * sizeof(uint64_t))
        free(whole.at)
        free(whole)
        return True
    for at in range(PARTS_COUNT):
        rows.taken -= cost_of((parts[at].mask + 1) * sizeof(uint64_t))
        free(parts[at].at)
    free(parts)
    rows.parts, rows.parts_mask = whole, 0
    return False


cdef Row* new_row(Rows* rows, uint64_t hashed, Argument* text, size_t behind) noexcept nogil:
    """Add a member that is not yet present, with space for its payload. Return NULL if out of memory."""
    cdef uint32_t room
    cdef size_t size = ROW_HEAD_BYTES + text.size + behind
    cdef Part* part
    cdef Row** at
    cdef Row* row
    if rows.count == rows.room:
        room = rows.room + rows.room // 2 if rows.room else ROWS_LEAST_ROOM
        at = <Row**>realloc(rows.at, room * sizeof(Row*)) if room > rows.room else NULL
        if at == NULL:
            return NULL
        rows.taken += cost_of(room * sizeof(Row*)) - (cost_of(rows.room * sizeof(Row*)) if rows.room else 0)
        rows.at, rows.room = at, room
    if rows.count >= PARTED_COUNT and not rows.parts_mask and not divide_index(rows):
        return NULL
    part = part_for(rows, hashed)
    if 4 * part.used >= 3 * part.mask and not resize_part(rows, part, 2 * (part.mask + 1)):
        return NULL
    row = <Row*>hc_alloc(room_for(size))
    if row == NULL:
        return NULL
    row.place, row.size = rows.count, <uint32_t>text.size
    memcpy(row_text(row), text.at, text.size)
    rows.at[rows.count] = row
    rows.count += 1
    add_entry(part.at, part.mask + 1, entry_with(row, hashed))
    part.used += 1
    rows.taken += cost_of(size)
    return row


cdef Row* take_row(Rows* rows, Argument* text) noexcept nogil:
    """Unlink a member and return its entry for the caller to free, or NULL. The last entry takes over its index."""
    cdef uint64_t hashed = hash_of(text.at, text.size)
    cdef Part* part = part_for(rows, hashed)
    cdef uint64_t* entry = entry_for(rows, hashed, text)
    cdef Row* taken = row_in(entry[0])
    if taken == NULL:
        return NULL
    remove_entry(part.at, part.mask + 1, <uint32_t>(entry - part.at))
    part.used -= 1
    rows.count -= 1
    rows.at[taken.place] = rows.at[rows.count]
    rows.at[taken.place].place = taken.place
    if 8 * part.used < part.mask and part.mask >= 2 * PART_LEAST_SIZE:
        # If this fails, the shard just stays larger.
        resize_part(rows, part, (part.mask + 1) // 4)
    if 4 * rows.count < rows.room and rows.room >= 4 * ROWS_LEAST_ROOM:
        cut_room(rows)
    return taken


cdef void cut_room(Rows* rows) noexcept nogil:
    cdef Row** at = <Row**>realloc(rows.at, rows.room // 2 * sizeof(Row*))
    if at != NULL:
        rows.taken -= cost_of(rows.room * sizeof(Row*)) - cost_of(rows.room // 2 * sizeof(Row*))
        rows.at, rows.room = at, rows.room // 2


cdef inline void free_row(Rows* rows, Row* row, size_t behind) noexcept nogil:
    """Free an entry returned by `dict_unlink`."""
    rows.taken -= cost_of(ROW_HEAD_BYTES + row.size + behind)
    hc_free(row)


cdef inline void see_text(Row* row, Argument* text) noexcept nogil:
    text.at, text.size = row_text(row), row.size


cdef bint copy_rows(Rows* rows, Rows* copy, size_t (*behind)(Row*) noexcept nogil) noexcept nogil:
    """Copy a dict, given a function that returns an entry's payload size. Return False if out of memory."""
    cdef uint32_t at, place
    cdef uint64_t entry
    cdef size_t size
    cdef Part* part
    end_rows(copy)
    copy.parts = <Part*>calloc(rows.parts_mask + 1, sizeof(Part))
    copy.at = <Row**>malloc(rows.room * sizeof(Row*))
    if copy.parts == NULL or (copy.at == NULL and rows.room):
        return False
    copy.parts_mask, copy.room, copy.taken = rows.parts_mask, rows.room, rows.taken
    for at in range(rows.count):
        size = ROW_HEAD_BYTES + rows.at[at].size + behind(rows.at[at])
        copy.at[at] = <Row*>hc_alloc(room_for(size))
        if copy.at[at] == NULL:
            return False
        memcpy(copy.at[at], rows.at[at], size)
        copy.count += 1
    for at in range(rows.parts_mask + 1):
        part = &copy.parts[at]
        part.mask, part.used = rows.parts[at].mask, rows.parts[at].used
        part.at = <uint64_t*>malloc((part.mask + 1) * sizeof(uint64_t))
        if part.at == NULL:
            return False
        for place in range(part.mask + 1):
            entry = rows.parts[at].at[place]
            part.at[place] = entry_with(copy.at[row_in(entry).place], entry) if entry else 0
    return True


cdef inline bytes text_of(Argument* text):
    return PyBytes_FromStringAndSize(text.at, text.size)


cdef inline void see_bytes(bytes given, Argument* text) noexcept:
    text.at, text.size = PyBytes_AS_STRING(given), PyBytes_GET_SIZE(given)


cdef inline bytes text_in(Row* row):
    return PyBytes_FromStringAndSize(row_text(row), row.size)


@cython.final
cdef class Texts:
    """Sequence view of a dict's members, equivalent to `hypercache.values.members.Members`."""

    cdef object owner
    cdef Rows* rows

    def __len__(self):
        return self.rows.count

    def __contains__(self, bytes given not None):
        cdef Argument text
        see_bytes(given, &text)
        return find_row(self.rows, &text) != NULL

    def __getitem__(self, places):
        cdef int64_t place
        if isinstance(places, slice):
            return [self[place] for place in range(*places.indices(self.rows.count))]
        place = places + self.rows.count if places < 0 else places
        if not 0 <= place < self.rows.count:
            raise IndexError("index out of range")
        return text_in(self.rows.at[place])

    def __iter__(self):
        cdef int64_t place = 0
        while place < self.rows.count:
            yield text_in(self.rows.at[place])
            place += 1

    def scan(self, int64_t cursor, int64_t count):
        """Return the next cursor (0 at the end) and some members, as `Members.scan` does."""
        cdef int64_t end = min(cursor, <int64_t>self.rows.count) if cursor else self.rows.count
        cdef int64_t first = max(<int64_t>0, end - count)
        return first, self[first:end]


cdef Texts texts_of(object owner, Rows* rows):
    cdef Texts texts = Texts.__new__(Texts)
    texts.owner, texts.rows = owner, rows
    return texts


Sequence.register(Texts)
