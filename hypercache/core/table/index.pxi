# Key index: a radix tree whose leaves are open-addressing hash tables.
#
# - The first two levels select the slot, so per-slot operations need no separate index.
# - A leaf that reaches `LEAF_MAX_COUNT` records splits into 256 children by the next byte of the key hash, lowest byte first.
#   Growth therefore never rehashes more than one leaf, however many keys share a hash tag.
# - Leaves use linear probing and backward-shift deletion. A leaf grows by 50% at 80% load and halves below 25%.
# - Each node has counts and a lower bound of the deadlines below it, for sampling and active expiry.
#
#   depth 0              root
#                         | slot >> 7
#   depth 1    [ 0 | 1 | ... | 127 ]                  groups
#                    | slot & 127
#   depth 2    [ 0 | 1 | ... | 127 ]                  slots
#                |              | hash & 255
#   depth 3    leaf     [ 0 | 1 | ... | 255 ]         only below a slot that has split
#                             |
#                           leaf: [ entry | 0 | entry | entry | 0 | ... ]
#
# An entry is 64 bits, and 0 marks an empty bucket. User-space addresses leave the top 16 bits free:
#
#   63              48 47                             0
#   +-----------------+-------------------------------+
#   | top 16 of hash  | address of the `Record`       |
#   +-----------------+-------------------------------+
#
# The 16 hash bits determine the entry's home bucket. A lookup therefore usually reads one record, and moving entries reads none.

cdef struct Node:
    void* ptr           # the buckets of a leaf, or the children of an inner node
    int64_t due        # lower bound of the deadlines in this subtree
    uint32_t size      # bucket count of a leaf; FORK for an inner node
    uint32_t count     # records in this subtree
    uint32_t expiring  # of those, the records with a deadline
    uint32_t version   # slot nodes only: changes whenever a record of the slot changes

cdef enum:
    FORK = 0xFFFFFFFF
    SLOT_DEPTH = 2
    DEPTH_MAX = 8
    LEAF_MAX_COUNT = 3072
    LEAF_MIN_SIZE = 8

cdef uint64_t ADDRESS = 0x0000FFFFFFFFFFFFULL
cdef int64_t NEVER = 0x7FFFFFFFFFFFFFFF


cdef inline int fanout(int depth) noexcept nogil:
    """Return the number of children of a node at `depth`."""
    return 128 if depth < SLOT_DEPTH else 256


cdef inline int digit(uint32_t slot, uint64_t hashed, int depth) noexcept nogil:
    """Return which child of a node at `depth` a key belongs to."""
    if depth == 0:
        return slot >> 7
    if depth == 1:
        return slot & 127
    return <int>(hashed >> 8 * (depth - SLOT_DEPTH) & 255)


cdef inline Node* child_at(Node* node, int which) noexcept nogil:
    return &(<Node*>node.ptr)[which]


cdef inline Record* record_in(uint64_t entry) noexcept nogil:
    return <Record*>(entry & ADDRESS)


cdef inline uint32_t home_bucket(uint64_t entry, uint32_t size) noexcept nogil:
    """Return an entry's home bucket."""
    return <uint32_t>((entry >> 48) * size >> 16)


cdef inline Node* leaf_of(Node* root, uint32_t slot, uint64_t hashed) noexcept nogil:
    """Return the leaf that a key belongs to, or NULL if it does not exist."""
    cdef Node* node = root
    cdef int depth = SLOT_DEPTH
    if node.ptr == NULL:
        return NULL
    node = child_at(node, slot >> 7)
    if node.ptr == NULL:
        return NULL
    node = child_at(node, slot & 127)
    while node.size == FORK:
        node = child_at(node, digit(slot, hashed, depth))
        depth += 1
    return node if node.ptr != NULL else NULL


cdef inline uint64_t* entry_of(Node* leaf, uint64_t hashed, const char* key, size_t size) noexcept nogil:
    """Return a pointer to a key's entry in its leaf, or NULL if the key is absent."""
    cdef uint64_t* entries = <uint64_t*>leaf.ptr
    cdef uint32_t bucket_count = leaf.size
    cdef uint32_t pos = home_bucket(hashed, bucket_count)
    cdef uint64_t entry
    cdef Record* record
    while True:
        entry = entries[pos]
        if not entry:
            return NULL
        if entry >> 48 == hashed >> 48:
            record = record_in(entry)
            if key_size(record) == size and memcmp(key_ptr(record), key, size) == 0:
                return &entries[pos]
        pos += 1
        if pos == bucket_count:
            pos = 0


cdef inline uint64_t likely_entry(Node* leaf, uint64_t hashed) noexcept nogil:
    """Return the first entry whose hash bits match, without comparing keys, or 0."""
    cdef uint64_t* entries = <uint64_t*>leaf.ptr
    cdef uint32_t pos = home_bucket(hashed, leaf.size)
    while entries[pos] and entries[pos] >> 48 != hashed >> 48:
        pos += 1
        if pos == leaf.size:
            pos = 0
    return entries[pos]


# A lookup has three dependent cache misses: the slot node, the bucket and the record. Each function below prefetches one of them
# and relies on the previous prefetch. Callers interleave them with other work, because a CPU stalls or drops prefetches if dozens
# are outstanding.

cdef inline void prefetch_slot(Node* root, uint32_t slot) noexcept nogil:
    if root.ptr != NULL and child_at(root, slot >> 7).ptr != NULL:
        prefetch(child_at(child_at(root, slot >> 7), slot & 127))


cdef inline void prefetch_bucket(Node* root, uint32_t slot, uint64_t hashed) noexcept nogil:
    cdef Node* leaf = leaf_of(root, slot, hashed)
    if leaf != NULL:
        prefetch(<uint64_t*>leaf.ptr + home_bucket(hashed, leaf.size))


cdef inline void prefetch_record(Node* root, uint32_t slot, uint64_t hashed) noexcept nogil:
    cdef Node* leaf = leaf_of(root, slot, hashed)
    cdef char* record = NULL if leaf == NULL else <char*>record_in(likely_entry(leaf, hashed))
    if record != NULL:
        prefetch(record)
        prefetch(record + 64)
        prefetch(record + 111)


cdef inline void add_entry(uint64_t* entries, uint32_t bucket_count, uint64_t entry) noexcept nogil:
    cdef uint32_t pos = home_bucket(entry, bucket_count)
    while entries[pos]:
        pos += 1
        if pos == bucket_count:
            pos = 0
    entries[pos] = entry


cdef void remove_entry(uint64_t* entries, uint32_t bucket_count, uint32_t pos) noexcept nogil:
    """Remove an entry and shift displaced entries back into the gap."""
    cdef uint32_t hole = pos, home
    while True:
        pos += 1
        if pos == bucket_count:
            pos = 0
        if not entries[pos]:
            break
        home = home_bucket(entries[pos], bucket_count)
        # An entry stays if its home bucket is in the cyclic range (hole, entry].
        if (hole < home <= pos) if hole <= pos else (hole < home or home <= pos):
            continue
        entries[hole] = entries[pos]
        hole = pos
    entries[hole] = 0


cdef bint resize(Node* leaf, uint32_t bucket_count, Py_ssize_t* used) noexcept nogil:
    """Rehash a leaf into a new number of buckets. Return False if out of memory."""
    cdef uint64_t* old = <uint64_t*>leaf.ptr
    cdef uint64_t* entries = <uint64_t*>hc_calloc(bucket_count, sizeof(uint64_t))
    cdef uint32_t i
    if entries == NULL:
        return False
    for i in range(leaf.size):
        if old[i]:
            add_entry(entries, bucket_count, old[i])
    used[0] += allocation_size(bucket_count * sizeof(uint64_t))
    if old != NULL:
        used[0] -= allocation_size(leaf.size * sizeof(uint64_t))
        hc_free(old)
    leaf.ptr = entries
    leaf.size = bucket_count
    return True


cdef bint fork(Node* node, int depth, Py_ssize_t* used) noexcept nogil:
    """Allocate the children of an empty node. Return False if out of memory."""
    cdef Node* nodes = <Node*>hc_calloc(fanout(depth), sizeof(Node))
    cdef int which
    if nodes == NULL:
        return False
    for which in range(fanout(depth)):
        nodes[which].due = NEVER
    used[0] += allocation_size(fanout(depth) * sizeof(Node))
    node.ptr = nodes
    node.size = FORK
    return True


cdef bint split(Node* leaf, int depth, Py_ssize_t* used) noexcept nogil:
    """Distribute a leaf's records over new children. If out of memory, return False and leave the leaf unchanged."""
    cdef Node parts
    cdef Node* part
    cdef uint64_t* entries = <uint64_t*>leaf.ptr
    cdef uint32_t i
    cdef int which
    cdef Record* record
    cdef uint64_t hashed
    cdef int64_t deadline
    if not fork(&parts, depth, used):
        return False
    for i in range(leaf.size):
        if not entries[i]:
            continue
        record = record_in(entries[i])
        hashed = hash_of(key_ptr(record), key_size(record))
        part = child_at(&parts, digit(0, hashed, depth))
        if not reserve_bucket(part, used):
            for which in range(fanout(depth)):
                drop_leaf(child_at(&parts, which), used)
            used[0] -= allocation_size(fanout(depth) * sizeof(Node))
            hc_free(parts.ptr)
            return False
        add_entry(<uint64_t*>part.ptr, part.size, entries[i])
        part.count += 1
        deadline = deadline_of(record)
        if deadline:
            part.expiring += 1
            if deadline < part.due:
                part.due = deadline
    used[0] -= allocation_size(leaf.size * sizeof(uint64_t))
    hc_free(entries)
    leaf.ptr = parts.ptr
    leaf.size = FORK
    return True


cdef inline bint reserve_bucket(Node* leaf, Py_ssize_t* used) noexcept nogil:
    """Grow a leaf if it needs space for one more entry. Return False if out of memory."""
    if leaf.ptr == NULL:
        return resize(leaf, LEAF_MIN_SIZE, used)
    if (leaf.count + 1) * 5 > leaf.size * 4:
        return resize(leaf, leaf.size + (leaf.size >> 1), used)
    return True


cdef inline void drop_leaf(Node* leaf, Py_ssize_t* used) noexcept nogil:
    """Free a leaf's buckets, but not its records."""
    if leaf.ptr != NULL:
        used[0] -= allocation_size(leaf.size * sizeof(uint64_t))
        hc_free(leaf.ptr)
        leaf.ptr = NULL
        leaf.size = 0


cdef int64_t earliest_deadline(Node* node, int depth) noexcept nogil:
    cdef int64_t soonest = NEVER
    cdef int which
    if node.ptr != NULL:
        for which in range(fanout(depth)):
            soonest = min(soonest, child_at(node, which).due)
    return soonest


cdef struct Path:
    # The nodes from the root to a key's leaf.
    Node* nodes[DEPTH_MAX + 2]
    int last


cdef bint walk(Node* root, uint32_t slot, uint64_t hashed, bint create, Path* path, Py_ssize_t* used) noexcept nogil:
    """Fill in the path to a key's leaf. Return False if it does not exist or, with `create`, if out of memory."""
    cdef Node* node = root
    cdef int depth = 0
    path.nodes[0] = root
    while depth < SLOT_DEPTH or node.size == FORK or (create and node.count >= LEAF_MAX_COUNT and depth < DEPTH_MAX):
        if depth < SLOT_DEPTH:
            if node.ptr == NULL and not (create and fork(node, depth, used)):
                return False
        elif node.size != FORK and not split(node, depth, used):
            break
        node = child_at(node, digit(slot, hashed, depth))
        depth += 1
        path.nodes[depth] = node
    path.last = depth
    return True


cdef void shrink_path(Path* path, Py_ssize_t* used) noexcept nogil:
    """After a removal, free the empty nodes on a path and halve the leaf if it is under 25% full."""
    cdef Node* node = path.nodes[path.last]
    cdef int depth
    if node.count and node.size > LEAF_MIN_SIZE and node.count * 4 < node.size:
        resize(node, max(<uint32_t>LEAF_MIN_SIZE, node.size >> 1), used)
    for depth in range(path.last, -1, -1):
        node = path.nodes[depth]
        if node.count:
            return
        if node.ptr != NULL:
            used[0] -= allocation_size(fanout(depth) * sizeof(Node) if node.size == FORK else node.size * sizeof(uint64_t))
            hc_free(node.ptr)
            node.ptr = NULL
            node.size = 0
        node.due = NEVER


cdef struct IndexCursor:
    # A cursor over the leaves: the child index at each depth. All leaves before it have been visited.
    int digits[DEPTH_MAX + 1]
    int length


cdef Node* seek(Node* node, int depth, IndexCursor* position, int bound, bint expiring) noexcept nogil:
    """Move a cursor to the first non-empty leaf at or after it. Return that leaf, or NULL.

    `bound` is the number of cursor digits that still apply; pass the cursor's length. With `expiring`, only records with a deadline
    count.
    """
    cdef int which
    cdef Node* found
    if not (node.expiring if expiring else node.count):
        return NULL
    if depth >= SLOT_DEPTH and node.size != FORK:
        position.length = depth
        return node
    which = position.digits[depth] if depth < bound else 0
    while which < fanout(depth):
        position.digits[depth] = which
        found = seek(child_at(node, which), depth + 1, position, bound, expiring)
        if found != NULL:
            return found
        bound = 0
        which += 1
    return NULL


cdef bint advance_cursor(IndexCursor* position) noexcept nogil:
    """Move a cursor past its current leaf. Return False at the end of the tree."""
    while position.length:
        position.length -= 1
        position.digits[position.length] += 1
        if position.digits[position.length] < fanout(position.length):
            position.length += 1
            return True
    return False


cdef bint is_ancestor(IndexCursor* position, IndexCursor* other) noexcept nogil:
    """Return whether `position` is a proper ancestor of `other`."""
    cdef int depth
    if position.length >= other.length:
        return False
    for depth in range(position.length):
        if position.digits[depth] != other.digits[depth]:
            return False
    return True


cdef bint is_before_cursor(IndexCursor* position, uint32_t slot, uint64_t hashed) noexcept nogil:
    """Return whether a key belongs to a leaf before the cursor."""
    cdef int depth, which
    for depth in range(position.length):
        which = digit(slot, hashed, depth)
        if which != position.digits[depth]:
            return which < position.digits[depth]
    return False
