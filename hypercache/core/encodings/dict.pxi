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

cdef packed struct DictEntry:
    # The member and the payload follow this header.
    uint32_t index
    uint32_t size

cdef struct DictShard:
    uint64_t* ptr
    uint32_t mask
    uint32_t used

cdef struct Dict:
    DictEntry** ptr
    uint32_t count
    uint32_t capacity
    DictShard* shards
    uint32_t shard_mask
    Py_ssize_t bytes_used  # approximate memory use in bytes

cdef enum:
    DICT_ENTRY_HEAD_BYTES = 8
    DICT_MIN_CAPACITY = 16
    SHARD_MIN_SIZE = 16
    SHARDED_COUNT = 1 << 15
    PARTS_COUNT = 256


cdef inline char* entry_member(DictEntry* row) noexcept nogil:
    return <char*>row + DICT_ENTRY_HEAD_BYTES


cdef inline char* entry_payload(DictEntry* row) noexcept nogil:
    return <char*>row + DICT_ENTRY_HEAD_BYTES + row.size


cdef inline DictEntry* bucket_entry(uint64_t entry) noexcept nogil:
    return <DictEntry*>(entry & ADDRESS)


cdef inline uint64_t make_bucket(DictEntry* row, uint64_t hashed) noexcept nogil:
    return <uint64_t>row | hashed >> 48 << 48


cdef inline DictShard* shard_for(Dict* rows, uint64_t hashed) noexcept nogil:
    return &rows.shards[hashed >> 40 & rows.shard_mask]


cdef bint dict_init(Dict* rows) noexcept nogil:
    """Initialize an empty dict. Return False if out of memory."""
    memset(rows, 0, sizeof(Dict))
    rows.shards = <DictShard*>calloc(1, sizeof(DictShard))
    return rows.shards != NULL and resize_shard(rows, rows.shards, SHARD_MIN_SIZE)


cdef void dict_free(Dict* rows) noexcept nogil:
    while dict_free_some(rows, SHARDED_COUNT):
        pass


cdef bint dict_free_some(Dict* rows, uint32_t maximum) noexcept nogil:
    """Free up to `maximum` entries, leaving the dict unusable. Return whether any remain."""
    cdef uint32_t part
    if rows.shards != NULL:
        for part in range(rows.shard_mask + 1):
            free(rows.shards[part].ptr)
        free(rows.shards)
        rows.shards = NULL
    while rows.count and maximum:
        rows.count -= 1
        maximum -= 1
        hc_free(rows.ptr[rows.count])
    if not rows.count:
        free(rows.ptr)
        rows.ptr = NULL
    return rows.count > 0


cdef inline uint64_t* dict_bucket(Dict* rows, uint64_t hashed, Argument* text) noexcept nogil:
    """Return a member's bucket, or the empty bucket where it would be inserted."""
    cdef DictShard* part = shard_for(rows, hashed)
    cdef uint32_t pos = home_bucket(hashed, part.mask + 1)
    cdef uint64_t entry
    cdef DictEntry* row
    while True:
        entry = part.ptr[pos]
        if not entry:
            return &part.ptr[pos]
        if entry >> 48 == hashed >> 48:
            row = bucket_entry(entry)
            if row.size == text.size and not memcmp(entry_member(row), text.ptr, text.size):
                return &part.ptr[pos]
        pos = (pos + 1) & part.mask


cdef inline DictEntry* dict_find(Dict* rows, Argument* text) noexcept nogil:
    """Return a member's entry, or NULL."""
    return bucket_entry(dict_bucket(rows, hash_of(text.ptr, text.size), text)[0])


cdef bint resize_shard(Dict* rows, DictShard* part, uint32_t size) noexcept nogil:
    """Rehash a shard into `size` buckets, a power of two. Return False if out of memory."""
    cdef uint64_t* entries = <uint64_t*>calloc(size, sizeof(uint64_t))
    cdef uint32_t i
    if entries == NULL:
        return False
    if part.ptr != NULL:
        for i in range(part.mask + 1):
            if part.ptr[i]:
                add_entry(entries, size, part.ptr[i])
        free(part.ptr)
        rows.bytes_used -= allocation_size((part.mask + 1) * sizeof(uint64_t))
    part.ptr, part.mask = entries, size - 1
    rows.bytes_used += allocation_size(size * sizeof(uint64_t))
    return True


cdef bint shard_index(Dict* rows) noexcept nogil:
    """Split the index into shards. Return False if out of memory."""
    cdef DictShard* parts = <DictShard*>calloc(PARTS_COUNT, sizeof(DictShard))
    cdef DictShard* whole = rows.shards
    cdef DictShard* part
    cdef uint32_t i, to, size = 2 * SHARDED_COUNT // PARTS_COUNT
    cdef uint64_t hashed
    if parts == NULL:
        return False
    for i in range(PARTS_COUNT):
        if not resize_shard(rows, &parts[i], size):
            for to in range(i):
                free(parts[to].ptr)
            rows.bytes_used -= i * allocation_size(size * sizeof(uint64_t))
            free(parts)
            return False
    rows.shards, rows.shard_mask = parts, PARTS_COUNT - 1
    for i in range(rows.count):
        hashed = hash_of(entry_member(rows.ptr[i]), rows.ptr[i].size)
        part = shard_for(rows, hashed)
        if 4 * part.used >= 3 * part.mask and not resize_shard(rows, part, 2 * (part.mask + 1)):
            break
        add_entry(part.ptr, part.mask + 1, make_bucket(rows.ptr[i], hashed))
        part.used += 1
    else:
        rows.bytes_used -= allocation_size((whole.mask + 1) * sizeof(uint64_t))
        free(whole.ptr)
        free(whole)
        return True
    for i in range(PARTS_COUNT):
        rows.bytes_used -= allocation_size((parts[i].mask + 1) * sizeof(uint64_t))
        free(parts[i].ptr)
    free(parts)
    rows.shards, rows.shard_mask = whole, 0
    return False


cdef DictEntry* dict_add(Dict* rows, uint64_t hashed, Argument* text, size_t behind) noexcept nogil:
    """Add a member that is not yet present, with space for its payload. Return NULL if out of memory."""
    cdef uint32_t capacity
    cdef size_t size = DICT_ENTRY_HEAD_BYTES + text.size + behind
    cdef DictShard* part
    cdef DictEntry** ptr
    cdef DictEntry* row
    if rows.count == rows.capacity:
        capacity = rows.capacity + rows.capacity // 2 if rows.capacity else DICT_MIN_CAPACITY
        ptr = <DictEntry**>realloc(rows.ptr, capacity * sizeof(DictEntry*)) if capacity > rows.capacity else NULL
        if ptr == NULL:
            return NULL
        rows.bytes_used += allocation_size(capacity * sizeof(DictEntry*)) - (allocation_size(rows.capacity * sizeof(DictEntry*)) if rows.capacity else 0)
        rows.ptr, rows.capacity = ptr, capacity
    if rows.count >= SHARDED_COUNT and not rows.shard_mask and not shard_index(rows):
        return NULL
    part = shard_for(rows, hashed)
    if 4 * part.used >= 3 * part.mask and not resize_shard(rows, part, 2 * (part.mask + 1)):
        return NULL
    row = <DictEntry*>hc_alloc(usable_size(size))
    if row == NULL:
        return NULL
    row.index, row.size = rows.count, <uint32_t>text.size
    memcpy(entry_member(row), text.ptr, text.size)
    rows.ptr[rows.count] = row
    rows.count += 1
    add_entry(part.ptr, part.mask + 1, make_bucket(row, hashed))
    part.used += 1
    rows.bytes_used += allocation_size(size)
    return row


cdef DictEntry* dict_unlink(Dict* rows, Argument* text) noexcept nogil:
    """Unlink a member and return its entry for the caller to free, or NULL. The last entry takes over its index."""
    cdef uint64_t hashed = hash_of(text.ptr, text.size)
    cdef DictShard* part = shard_for(rows, hashed)
    cdef uint64_t* entry = dict_bucket(rows, hashed, text)
    cdef DictEntry* taken = bucket_entry(entry[0])
    if taken == NULL:
        return NULL
    remove_entry(part.ptr, part.mask + 1, <uint32_t>(entry - part.ptr))
    part.used -= 1
    rows.count -= 1
    rows.ptr[taken.index] = rows.ptr[rows.count]
    rows.ptr[taken.index].index = taken.index
    if 8 * part.used < part.mask and part.mask >= 2 * SHARD_MIN_SIZE:
        # If this fails, the shard just stays larger.
        resize_shard(rows, part, (part.mask + 1) // 4)
    if 4 * rows.count < rows.capacity and rows.capacity >= 4 * DICT_MIN_CAPACITY:
        dict_shrink(rows)
    return taken


cdef void dict_shrink(Dict* rows) noexcept nogil:
    cdef DictEntry** ptr = <DictEntry**>realloc(rows.ptr, rows.capacity // 2 * sizeof(DictEntry*))
    if ptr != NULL:
        rows.bytes_used -= allocation_size(rows.capacity * sizeof(DictEntry*)) - allocation_size(rows.capacity // 2 * sizeof(DictEntry*))
        rows.ptr, rows.capacity = ptr, rows.capacity // 2


cdef inline void dict_free_entry(Dict* rows, DictEntry* row, size_t behind) noexcept nogil:
    """Free an entry returned by `dict_unlink`."""
    rows.bytes_used -= allocation_size(DICT_ENTRY_HEAD_BYTES + row.size + behind)
    hc_free(row)


cdef inline void view_member(DictEntry* row, Argument* text) noexcept nogil:
    text.ptr, text.size = entry_member(row), row.size


cdef bint dict_copy(Dict* rows, Dict* copy, size_t (*behind)(DictEntry*) noexcept nogil) noexcept nogil:
    """Copy a dict, given a function that returns an entry's payload size. Return False if out of memory."""
    cdef uint32_t i, index
    cdef uint64_t entry
    cdef size_t size
    cdef DictShard* part
    dict_free(copy)
    copy.shards = <DictShard*>calloc(rows.shard_mask + 1, sizeof(DictShard))
    copy.ptr = <DictEntry**>malloc(rows.capacity * sizeof(DictEntry*))
    if copy.shards == NULL or (copy.ptr == NULL and rows.capacity):
        return False
    copy.shard_mask, copy.capacity, copy.bytes_used = rows.shard_mask, rows.capacity, rows.bytes_used
    for i in range(rows.count):
        size = DICT_ENTRY_HEAD_BYTES + rows.ptr[i].size + behind(rows.ptr[i])
        copy.ptr[i] = <DictEntry*>hc_alloc(usable_size(size))
        if copy.ptr[i] == NULL:
            return False
        memcpy(copy.ptr[i], rows.ptr[i], size)
        copy.count += 1
    for i in range(rows.shard_mask + 1):
        part = &copy.shards[i]
        part.mask, part.used = rows.shards[i].mask, rows.shards[i].used
        part.ptr = <uint64_t*>malloc((part.mask + 1) * sizeof(uint64_t))
        if part.ptr == NULL:
            return False
        for index in range(part.mask + 1):
            entry = rows.shards[i].ptr[index]
            part.ptr[index] = make_bucket(copy.ptr[bucket_entry(entry).index], entry) if entry else 0
    return True


cdef inline bytes bytes_of(Argument* text):
    return PyBytes_FromStringAndSize(text.ptr, text.size)


cdef inline void view_bytes(bytes given, Argument* text) noexcept:
    text.ptr, text.size = PyBytes_AS_STRING(given), PyBytes_GET_SIZE(given)


cdef inline bytes member_bytes(DictEntry* row):
    return PyBytes_FromStringAndSize(entry_member(row), row.size)


@cython.final
cdef class MemberView:
    """Sequence view of a dict's members, equivalent to `hypercache.values.members.Members`."""

    cdef object owner
    cdef Dict* entries

    def __len__(self):
        return self.entries.count

    def __contains__(self, bytes given not None):
        cdef Argument text
        view_bytes(given, &text)
        return dict_find(self.entries, &text) != NULL

    def __getitem__(self, places):
        cdef int64_t place
        if isinstance(places, slice):
            return [self[place] for place in range(*places.indices(self.entries.count))]
        place = places + self.entries.count if places < 0 else places
        if not 0 <= place < self.entries.count:
            raise IndexError("index out of range")
        return member_bytes(self.entries.ptr[place])

    def __iter__(self):
        cdef int64_t place = 0
        while place < self.entries.count:
            yield member_bytes(self.entries.ptr[place])
            place += 1

    def scan(self, int64_t cursor, int64_t count):
        """Return the next cursor (0 at the end) and some members, as `Members.scan` does."""
        cdef int64_t end = min(cursor, <int64_t>self.entries.count) if cursor else self.entries.count
        cdef int64_t first = max(<int64_t>0, end - count)
        return first, self[first:end]


cdef MemberView member_view(object owner, Dict* rows):
    cdef MemberView texts = MemberView.__new__(MemberView)
    texts.owner, texts.entries = owner, rows
    return texts


Sequence.register(MemberView)
