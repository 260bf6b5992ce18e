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


cdef inline char* entry_member(DictEntry* entry) noexcept nogil:
    return <char*>entry + DICT_ENTRY_HEAD_BYTES


cdef inline char* entry_payload(DictEntry* entry) noexcept nogil:
    return <char*>entry + DICT_ENTRY_HEAD_BYTES + entry.size


cdef inline DictEntry* bucket_entry(uint64_t entry) noexcept nogil:
    return <DictEntry*>(entry & ADDRESS)


cdef inline uint64_t make_bucket(DictEntry* entry, uint64_t hashed) noexcept nogil:
    return <uint64_t>entry | hashed >> 48 << 48


cdef inline DictShard* shard_for(Dict* entries, uint64_t hashed) noexcept nogil:
    return &entries.shards[hashed >> 40 & entries.shard_mask]


cdef bint dict_init(Dict* entries) noexcept nogil:
    """Initialize an empty dict. Return False if out of memory."""
    memset(entries, 0, sizeof(Dict))
    entries.shards = <DictShard*>hc_calloc(1, sizeof(DictShard))
    return entries.shards != NULL and resize_shard(entries, entries.shards, SHARD_MIN_SIZE)


cdef void dict_free(Dict* entries) noexcept nogil:
    while dict_free_some(entries, SHARDED_COUNT):
        pass


cdef bint dict_free_some(Dict* entries, uint32_t maximum) noexcept nogil:
    """Free up to `maximum` entries, leaving the dict unusable. Return whether any remain."""
    cdef uint32_t part
    if entries.shards != NULL:
        for part in range(entries.shard_mask + 1):
            hc_free(entries.shards[part].ptr)
        hc_free(entries.shards)
        entries.shards = NULL
    while entries.count and maximum:
        entries.count -= 1
        maximum -= 1
        hc_free(entries.ptr[entries.count])
    if not entries.count:
        hc_free(entries.ptr)
        entries.ptr = NULL
    return entries.count > 0


cdef inline uint64_t* dict_bucket(Dict* entries, uint64_t hashed, Argument* string) noexcept nogil:
    """Return a member's bucket, or the empty bucket where it would be inserted."""
    cdef DictShard* shard = shard_for(entries, hashed)
    cdef uint32_t pos = home_bucket(hashed, shard.mask + 1)
    cdef uint64_t entry
    cdef DictEntry* item
    while True:
        entry = shard.ptr[pos]
        if not entry:
            return &shard.ptr[pos]
        if entry >> 48 == hashed >> 48:
            item = bucket_entry(entry)
            if item.size == string.size and not memcmp(entry_member(item), string.ptr, string.size):
                return &shard.ptr[pos]
        pos = (pos + 1) & shard.mask


cdef inline DictEntry* dict_find(Dict* entries, Argument* string) noexcept nogil:
    """Return a member's entry, or NULL."""
    return bucket_entry(dict_bucket(entries, hash_of(string.ptr, string.size), string)[0])


cdef bint resize_shard(Dict* members, DictShard* shard, uint32_t size) noexcept nogil:
    """Rehash a shard into `size` buckets, a power of two. Return False if out of memory."""
    cdef uint64_t* entries = <uint64_t*>hc_calloc(size, sizeof(uint64_t))
    cdef uint32_t i
    if entries == NULL:
        return False
    if shard.ptr != NULL:
        for i in range(shard.mask + 1):
            if shard.ptr[i]:
                add_entry(entries, size, shard.ptr[i])
        hc_free(shard.ptr)
        members.bytes_used -= allocation_size((shard.mask + 1) * sizeof(uint64_t))
    shard.ptr, shard.mask = entries, size - 1
    members.bytes_used += allocation_size(size * sizeof(uint64_t))
    return True


cdef bint shard_index(Dict* entries) noexcept nogil:
    """Split the index into shards. Return False if out of memory."""
    cdef DictShard* parts = <DictShard*>hc_calloc(PARTS_COUNT, sizeof(DictShard))
    cdef DictShard* whole = entries.shards
    cdef DictShard* shard
    cdef uint32_t i, to, size = 2 * SHARDED_COUNT // PARTS_COUNT
    cdef uint64_t hashed
    if parts == NULL:
        return False
    for i in range(PARTS_COUNT):
        if not resize_shard(entries, &parts[i], size):
            for to in range(i):
                hc_free(parts[to].ptr)
            entries.bytes_used -= i * allocation_size(size * sizeof(uint64_t))
            hc_free(parts)
            return False
    entries.shards, entries.shard_mask = parts, PARTS_COUNT - 1
    for i in range(entries.count):
        hashed = hash_of(entry_member(entries.ptr[i]), entries.ptr[i].size)
        shard = shard_for(entries, hashed)
        if 4 * shard.used >= 3 * shard.mask and not resize_shard(entries, shard, 2 * (shard.mask + 1)):
            break
        add_entry(shard.ptr, shard.mask + 1, make_bucket(entries.ptr[i], hashed))
        shard.used += 1
    else:
        entries.bytes_used -= allocation_size((whole.mask + 1) * sizeof(uint64_t))
        hc_free(whole.ptr)
        hc_free(whole)
        return True
    for i in range(PARTS_COUNT):
        entries.bytes_used -= allocation_size((parts[i].mask + 1) * sizeof(uint64_t))
        hc_free(parts[i].ptr)
    hc_free(parts)
    entries.shards, entries.shard_mask = whole, 0
    return False


cdef bint dict_reserve(Dict* entries, size_t count) noexcept nogil:
    """Give the index of an empty dict the size that it would reach with `count` entries. Return False if out of memory."""
    cdef uint32_t size = SHARD_MIN_SIZE, part
    if count > SHARDED_COUNT and not shard_index(entries):
        return False
    while 4 * (count // (entries.shard_mask + 1)) > 3 * <size_t>size:
        size *= 2
    for part in range(entries.shard_mask + 1):
        if not resize_shard(entries, &entries.shards[part], size):
            return False
    return True


cdef inline void dict_prefetch(Dict* entries, Argument* string) noexcept nogil:
    """Prefetch a member's bucket."""
    cdef uint64_t hashed = hash_of(string.ptr, string.size)
    cdef DictShard* shard = shard_for(entries, hashed)
    prefetch(&shard.ptr[home_bucket(hashed, shard.mask + 1)])


cdef DictEntry* dict_add(Dict* rows, uint64_t hashed, Argument* string, size_t suffix_size) noexcept nogil:
    """Add a member that is not yet present, with space for its payload. Return NULL if out of memory."""
    cdef uint32_t capacity
    cdef size_t size = DICT_ENTRY_HEAD_BYTES + string.size + suffix_size
    cdef DictShard* shard
    cdef DictEntry** ptr
    cdef DictEntry* entry
    if rows.count == rows.capacity:
        capacity = rows.capacity + rows.capacity // 2 if rows.capacity else DICT_MIN_CAPACITY
        ptr = <DictEntry**>hc_realloc(rows.ptr, capacity * sizeof(DictEntry*)) if capacity > rows.capacity else NULL
        if ptr == NULL:
            return NULL
        rows.bytes_used += allocation_size(capacity * sizeof(DictEntry*))
        if rows.capacity:
            rows.bytes_used -= allocation_size(rows.capacity * sizeof(DictEntry*))
        rows.ptr, rows.capacity = ptr, capacity
    if rows.count >= SHARDED_COUNT and not rows.shard_mask and not shard_index(rows):
        return NULL
    shard = shard_for(rows, hashed)
    if 4 * shard.used >= 3 * shard.mask and not resize_shard(rows, shard, 2 * (shard.mask + 1)):
        return NULL
    entry = <DictEntry*>hc_alloc(size)
    if entry == NULL:
        return NULL
    entry.index, entry.size = rows.count, <uint32_t>string.size
    memcpy(entry_member(entry), string.ptr, string.size)
    rows.ptr[rows.count] = entry
    rows.count += 1
    add_entry(shard.ptr, shard.mask + 1, make_bucket(entry, hashed))
    shard.used += 1
    rows.bytes_used += allocation_size(size)
    return entry


cdef DictEntry* dict_unlink(Dict* entries, Argument* string) noexcept nogil:
    """Unlink a member and return its entry for the caller to free, or NULL. The last entry takes over its index."""
    cdef uint64_t hashed = hash_of(string.ptr, string.size)
    cdef DictShard* shard = shard_for(entries, hashed)
    cdef uint64_t* entry = dict_bucket(entries, hashed, string)
    cdef DictEntry* taken = bucket_entry(entry[0])
    if taken == NULL:
        return NULL
    remove_entry(shard.ptr, shard.mask + 1, <uint32_t>(entry - shard.ptr))
    shard.used -= 1
    entries.count -= 1
    entries.ptr[taken.index] = entries.ptr[entries.count]
    entries.ptr[taken.index].index = taken.index
    if 8 * shard.used < shard.mask and shard.mask >= 2 * SHARD_MIN_SIZE:
        # If this fails, the shard just stays larger.
        resize_shard(entries, shard, (shard.mask + 1) // 4)
    if 4 * entries.count < entries.capacity and entries.capacity >= 4 * DICT_MIN_CAPACITY:
        dict_shrink(entries)
    return taken


cdef void dict_shrink(Dict* rows) noexcept nogil:
    cdef DictEntry** ptr = <DictEntry**>hc_realloc(rows.ptr, rows.capacity // 2 * sizeof(DictEntry*))
    if ptr != NULL:
        rows.bytes_used -= allocation_size(rows.capacity * sizeof(DictEntry*))
        rows.bytes_used += allocation_size(rows.capacity // 2 * sizeof(DictEntry*))
        rows.ptr, rows.capacity = ptr, rows.capacity // 2


cdef inline void dict_free_entry(Dict* entries, DictEntry* entry, size_t suffix_size) noexcept nogil:
    """Free an entry returned by `dict_unlink`."""
    entries.bytes_used -= allocation_size(DICT_ENTRY_HEAD_BYTES + entry.size + suffix_size)
    hc_free(entry)


cdef inline void view_member(DictEntry* entry, Argument* string) noexcept nogil:
    string.ptr, string.size = entry_member(entry), entry.size


cdef bint dict_copy(Dict* entries, Dict* copy, size_t (*behind)(DictEntry*) noexcept nogil) noexcept nogil:
    """Copy a dict, given a function that returns an entry's payload size. Return False if out of memory."""
    cdef uint32_t i, index
    cdef uint64_t entry
    cdef size_t size
    cdef DictShard* shard
    dict_free(copy)
    copy.shards = <DictShard*>hc_calloc(entries.shard_mask + 1, sizeof(DictShard))
    copy.ptr = <DictEntry**>hc_alloc(entries.capacity * sizeof(DictEntry*))
    if copy.shards == NULL or (copy.ptr == NULL and entries.capacity):
        return False
    copy.shard_mask, copy.capacity, copy.bytes_used = entries.shard_mask, entries.capacity, entries.bytes_used
    for i in range(entries.count):
        size = DICT_ENTRY_HEAD_BYTES + entries.ptr[i].size + behind(entries.ptr[i])
        copy.ptr[i] = <DictEntry*>hc_alloc(size)
        if copy.ptr[i] == NULL:
            return False
        memcpy(copy.ptr[i], entries.ptr[i], size)
        copy.count += 1
    for i in range(entries.shard_mask + 1):
        shard = &copy.shards[i]
        shard.mask, shard.used = entries.shards[i].mask, entries.shards[i].used
        shard.ptr = <uint64_t*>hc_alloc((shard.mask + 1) * sizeof(uint64_t))
        if shard.ptr == NULL:
            return False
        for index in range(shard.mask + 1):
            entry = entries.shards[i].ptr[index]
            shard.ptr[index] = make_bucket(copy.ptr[bucket_entry(entry).index], entry) if entry else 0
    return True


cdef inline bytes bytes_of(Argument* string):
    return PyBytes_FromStringAndSize(string.ptr, string.size)


cdef inline void view_bytes(bytes given, Argument* string) noexcept:
    string.ptr, string.size = PyBytes_AS_STRING(given), PyBytes_GET_SIZE(given)


cdef inline bytes member_bytes(DictEntry* entry):
    return PyBytes_FromStringAndSize(entry_member(entry), entry.size)


cdef int save_for_versions(object value, dict versions, Dict* entries, Argument* string, bint removes) except -1:
    """Pass the indexes that setting or removing a member will change to each `hypercache.values._versions.IndexVersion`."""
    cdef DictEntry* entry = dict_find(entries, string) if versions else NULL
    cdef uint32_t index
    if entry != NULL:
        index = entry.index
        for version in list(versions.values()):
            version.save(value, index)
            if removes:
                version.save(value, entries.count - 1)
    return 0


@cython.final
cdef class MemberView:
    """Sequence view of a dict's members, equivalent to `hypercache.values.members.Members`."""

    cdef object owner
    cdef Dict* entries

    def __len__(self):
        return self.entries.count

    def __contains__(self, bytes given not None):
        cdef Argument string
        view_bytes(given, &string)
        return dict_find(self.entries, &string) != NULL

    def __getitem__(self, places):
        cdef int64_t index
        if isinstance(places, slice):
            return [self[index] for index in range(*places.indices(self.entries.count))]
        index = places + self.entries.count if places < 0 else places
        if not 0 <= index < self.entries.count:
            raise IndexError("index out of range")
        return member_bytes(self.entries.ptr[index])

    def __iter__(self):
        cdef int64_t index = 0
        while index < self.entries.count:
            yield member_bytes(self.entries.ptr[index])
            index += 1

    def scan(self, int64_t cursor, int64_t count):
        """Return the next cursor (0 at the end) and some members, as `Members.scan` does."""
        cdef int64_t end = min(cursor, <int64_t>self.entries.count) if cursor else self.entries.count
        cdef int64_t first = max(<int64_t>0, end - count)
        return first, self[first:end]


cdef MemberView member_view(object owner, Dict* entries):
    cdef MemberView strings = MemberView.__new__(MemberView)
    strings.owner, strings.entries = owner, entries
    return strings


Sequence.register(MemberView)
