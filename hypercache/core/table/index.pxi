# Where records are found: a tree whose leaves are small tables.
#
# The root has 128 nodes, each of these 128 slots. A slot is a leaf until it holds `LEAF_MAX_COUNT` records; then it has 256 nodes
# below it, by bits of the keys' hashes, and so on. So no growth ever touches more than a leaf, however many keys share a hash tag.
#
# An entry of a leaf is the address of a record, with the upper 16 bits of its key's hash in the address' upper 16, which no address
# in user space has. It lies at the place that these bits name, or at the next free one behind it. That is enough to find a key by
# one look into its record, and to move entries by none.

cdef struct Node:
    void* at           # of a leaf its entries, else the nodes below
    int64_t due        # no deadline below it is earlier
    uint32_t size      # how many places a leaf has; FORK where there are nodes below
    uint32_t count     # records below
    uint32_t expiring  # those with a deadline
    uint32_t version   # of a slot: changes when a record does

cdef enum:
    FORK = 0xFFFFFFFF
    SLOT_DEPTH = 2
    DEPTH_MAX = 8
    LEAF_MAX_COUNT = 3072
    LEAF_MIN_SIZE = 8

cdef uint64_t ADDRESS = 0x0000FFFFFFFFFFFFULL
cdef int64_t NEVER = 0x7FFFFFFFFFFFFFFF


cdef inline int fanout(int depth) noexcept nogil:
    """Return how many nodes are below one of that depth."""
    return 128 if depth < SLOT_DEPTH else 256


cdef inline int digit(uint32_t slot, uint64_t hashed, int depth) noexcept nogil:
    """Return which of the nodes below one of that depth a key belongs to."""
    if depth == 0:
        return slot >> 7
    if depth == 1:
        return slot & 127
    return <int>(hashed >> 8 * (depth - SLOT_DEPTH) & 255)


cdef inline Node* below(Node* node, int which) noexcept nogil:
    return &(<Node*>node.at)[which]


cdef inline Record* record_in(uint64_t entry) noexcept nogil:
    return <Record*>(entry & ADDRESS)


cdef inline uint32_t home_of(uint64_t entry, uint32_t size) noexcept nogil:
    """Return the place that an entry's hash names."""
    return <uint32_t>((entry >> 48) * size >> 16)


cdef inline Node* leaf_of(Node* root, uint32_t slot, uint64_t hashed) noexcept nogil:
    """Return the leaf that a key belongs to; NULL where there is none."""
    cdef Node* node = root
    cdef int depth = SLOT_DEPTH
    if node.at == NULL:
        return NULL
    node = below(node, slot >> 7)
    if node.at == NULL:
        return NULL
    node = below(node, slot & 127)
    while node.size == FORK:
        node = below(node, digit(slot, hashed, depth))
        depth += 1
    return node if node.at != NULL else NULL


cdef inline uint64_t* entry_of(Node* leaf, uint64_t hashed, const char* key, size_t size) noexcept nogil:
    """Return where a key's entry is in its leaf; NULL where it is not there."""
    cdef uint64_t* entries = <uint64_t*>leaf.at
    cdef uint32_t places = leaf.size
    cdef uint32_t at = home_of(hashed, places)
    cdef uint64_t entry
    cdef Record* record
    while True:
        entry = entries[at]
        if not entry:
            return NULL
        if entry >> 48 == hashed >> 48:
            record = record_in(entry)
            if key_size(record) == size and memcmp(key_at(record), key, size) == 0:
                return &entries[at]
        at += 1
        if at == places:
            at = 0


cdef inline uint64_t likely_entry(Node* leaf, uint64_t hashed) noexcept nogil:
    """Return the entry that a key most likely has, by its hash alone; 0 where it has none."""
    cdef uint64_t* entries = <uint64_t*>leaf.at
    cdef uint32_t at = home_of(hashed, leaf.size)
    while entries[at] and entries[at] >> 48 != hashed >> 48:
        at += 1
        if at == leaf.size:
            at = 0
    return entries[at]


# A key is found by three looks, each of which may wait for memory: at its slot, at its place in a leaf, at its record. These have the
# processor fetch one of them, by what the one before has brought. They are called with other work in between: a processor that is
# asked for dozens of lines at once waits, or drops some.

cdef inline void fetch_slot(Node* root, uint32_t slot) noexcept nogil:
    if root.at != NULL and below(root, slot >> 7).at != NULL:
        fetch(below(below(root, slot >> 7), slot & 127))


cdef inline void fetch_place(Node* root, uint32_t slot, uint64_t hashed) noexcept nogil:
    cdef Node* leaf = leaf_of(root, slot, hashed)
    if leaf != NULL:
        fetch(<uint64_t*>leaf.at + home_of(hashed, leaf.size))


cdef inline void fetch_record(Node* root, uint32_t slot, uint64_t hashed) noexcept nogil:
    cdef Node* leaf = leaf_of(root, slot, hashed)
    cdef char* record = NULL if leaf == NULL else <char*>record_in(likely_entry(leaf, hashed))
    if record != NULL:
        fetch(record)
        fetch(record + 64)
        fetch(record + 111)


cdef inline void add_entry(uint64_t* entries, uint32_t places, uint64_t entry) noexcept nogil:
    cdef uint32_t at = home_of(entry, places)
    while entries[at]:
        at += 1
        if at == places:
            at = 0
    entries[at] = entry


cdef void remove_entry(uint64_t* entries, uint32_t places, uint32_t at) noexcept nogil:
    """Take an entry out; those behind it that are not where they belong move up."""
    cdef uint32_t hole = at, home
    while True:
        at += 1
        if at == places:
            at = 0
        if not entries[at]:
            break
        home = home_of(entries[at], places)
        # It may move to the hole unless its home lies between the hole and it, around the end, too.
        if (hole < home <= at) if hole <= at else (hole < home or home <= at):
            continue
        entries[hole] = entries[at]
        hole = at
    entries[hole] = 0


cdef bint resize(Node* leaf, uint32_t places, Py_ssize_t* used) noexcept nogil:
    """Give a leaf another number of places; False where there is no memory."""
    cdef uint64_t* old = <uint64_t*>leaf.at
    cdef uint64_t* entries = <uint64_t*>calloc(places, sizeof(uint64_t))
    cdef uint32_t at
    if entries == NULL:
        return False
    for at in range(leaf.size):
        if old[at]:
            add_entry(entries, places, old[at])
    used[0] += cost_of(places * sizeof(uint64_t))
    if old != NULL:
        used[0] -= cost_of(leaf.size * sizeof(uint64_t))
        free(old)
    leaf.at = entries
    leaf.size = places
    return True


cdef bint fork(Node* node, int depth, Py_ssize_t* used) noexcept nogil:
    """Give a node that is empty nodes below it; False where there is no memory."""
    cdef Node* nodes = <Node*>calloc(fanout(depth), sizeof(Node))
    cdef int which
    if nodes == NULL:
        return False
    for which in range(fanout(depth)):
        nodes[which].due = NEVER
    used[0] += cost_of(fanout(depth) * sizeof(Node))
    node.at = nodes
    node.size = FORK
    return True


cdef bint split(Node* leaf, int depth, Py_ssize_t* used) noexcept nogil:
    """Spread a leaf's records over nodes below it; False where there is no memory: then it stays as it is."""
    cdef Node parts
    cdef Node* part
    cdef uint64_t* entries = <uint64_t*>leaf.at
    cdef uint32_t at
    cdef int which
    cdef Record* record
    cdef uint64_t hashed
    cdef int64_t deadline
    if not fork(&parts, depth, used):
        return False
    for at in range(leaf.size):
        if not entries[at]:
            continue
        record = record_in(entries[at])
        hashed = hash_of(key_at(record), key_size(record))
        part = below(&parts, digit(0, hashed, depth))
        if not has_place(part, used):
            for which in range(fanout(depth)):
                drop_leaf(below(&parts, which), used)
            used[0] -= cost_of(fanout(depth) * sizeof(Node))
            free(parts.at)
            return False
        add_entry(<uint64_t*>part.at, part.size, entries[at])
        part.count += 1
        deadline = deadline_of(record)
        if deadline:
            part.expiring += 1
            if deadline < part.due:
                part.due = deadline
    used[0] -= cost_of(leaf.size * sizeof(uint64_t))
    free(entries)
    leaf.at = parts.at
    leaf.size = FORK
    return True


cdef inline bint has_place(Node* leaf, Py_ssize_t* used) noexcept nogil:
    """Make a place for one more entry in a leaf; False where there is no memory."""
    if leaf.at == NULL:
        return resize(leaf, LEAF_MIN_SIZE, used)
    if (leaf.count + 1) * 5 > leaf.size * 4:
        return resize(leaf, leaf.size + (leaf.size >> 1), used)
    return True


cdef inline void drop_leaf(Node* leaf, Py_ssize_t* used) noexcept nogil:
    """Free a leaf's table, not its records."""
    if leaf.at != NULL:
        used[0] -= cost_of(leaf.size * sizeof(uint64_t))
        free(leaf.at)
        leaf.at = NULL
        leaf.size = 0


cdef int64_t soonest_below(Node* node, int depth) noexcept nogil:
    cdef int64_t soonest = NEVER
    cdef int which
    if node.at != NULL:
        for which in range(fanout(depth)):
            soonest = min(soonest, below(node, which).due)
    return soonest


cdef struct Path:
    # From the root to the leaf of a key.
    Node* nodes[DEPTH_MAX + 2]
    int last


cdef bint walk(Node* root, uint32_t slot, uint64_t hashed, bint create, Path* path, Py_ssize_t* used) noexcept nogil:
    """Find the way to a key's leaf; False where there is none, or no memory to make it."""
    cdef Node* node = root
    cdef int depth = 0
    path.nodes[0] = root
    while depth < SLOT_DEPTH or node.size == FORK or (create and node.count >= LEAF_MAX_COUNT and depth < DEPTH_MAX):
        if depth < SLOT_DEPTH:
            if node.at == NULL and not (create and fork(node, depth, used)):
                return False
        elif node.size != FORK and not split(node, depth, used):
            break
        node = below(node, digit(slot, hashed, depth))
        depth += 1
        path.nodes[depth] = node
    path.last = depth
    return True


cdef void tidy(Path* path, Py_ssize_t* used) noexcept nogil:
    """Give back what a removal has left empty on a path, and half of a leaf that is nearly so."""
    cdef Node* node = path.nodes[path.last]
    cdef int depth
    if node.count and node.size > LEAF_MIN_SIZE and node.count * 4 < node.size:
        resize(node, max(<uint32_t>LEAF_MIN_SIZE, node.size >> 1), used)
    for depth in range(path.last, -1, -1):
        node = path.nodes[depth]
        if node.count:
            return
        if node.at != NULL:
            used[0] -= cost_of(fanout(depth) * sizeof(Node) if node.size == FORK else node.size * sizeof(uint64_t))
            free(node.at)
            node.at = NULL
            node.size = 0
        node.due = NEVER


cdef struct Position:
    # A place in the order of the leaves: which of the nodes below each. All leaves before it are done with.
    int digits[DEPTH_MAX + 1]
    int length


cdef Node* seek(Node* node, int depth, Position* position, int bound, bint expiring) noexcept nogil:
    """Return the first leaf with records at or behind a position, which becomes its own; NULL where there is none.

    `bound` is how much of the position counts at this depth: its length at first. With `expiring` those with a deadline count
    alone.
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
        found = seek(below(node, which), depth + 1, position, bound, expiring)
        if found != NULL:
            return found
        bound = 0
        which += 1
    return NULL


cdef bint step_over(Position* position) noexcept nogil:
    """Go behind the leaf at a position; False at the end."""
    while position.length:
        position.length -= 1
        position.digits[position.length] += 1
        if position.digits[position.length] < fanout(position.length):
            position.length += 1
            return True
    return False


cdef bint is_above(Position* position, Position* other) noexcept nogil:
    """Say whether a position is on the way to another one."""
    cdef int depth
    if position.length >= other.length:
        return False
    for depth in range(position.length):
        if position.digits[depth] != other.digits[depth]:
            return False
    return True


cdef bint is_done(Position* position, uint32_t slot, uint64_t hashed) noexcept nogil:
    """Say whether a key belongs to a leaf before a position."""
    cdef int depth, which
    for depth in range(position.length):
        which = digit(slot, hashed, depth)
        if which != position.digits[depth]:
            return which < position.digits[depth]
    return False
