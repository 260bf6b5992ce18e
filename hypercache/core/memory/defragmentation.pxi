# Active defragmentation: one pass over a table that moves its blocks out of draining slabs (slabs.pxi).
#
# A block can move because all pointers to it are known:
#
#   block                      pointers
#   index nodes and buckets    the parent node
#   record                     its bucket, and its entries in the tag index
#   dict entry                 the dense array, its bucket and, in a sorted set, its item in the score index
#   any other array or chunk   its owner; a chunk that several lists share stays where it is
#
# Snapshots, scans and eviction keep positions or hashes between commands, and replies are copies. Records that only a snapshot or a
# detached tree has are not visited. The pass itself keeps no pointer between steps either, so the table may change at any time.
# It may then miss blocks, which the next pass finds.

cdef enum:
    MOVED_BYTES_PER_VISIT = 256  # copying this much counts as one more visit


cdef object collection_in(Record* record):
    """Return the large collection that a record's object is or has, or None."""
    value = value_of(record)
    if type(value) is ExpiringHash:
        order = value.order
        return (<DeadlineOrder>order).fields if type(order) is DeadlineOrder else None
    return value if type(value) in _LARGE or type(value) is LargeExpiringHash else None


@cython.final
cdef class Defragmentation:
    """One pass over a table.

    Args:
        table: the table.

    Attributes:
        hits: number of blocks that were moved.
        misses: number of blocks that were visited and not moved.
        key_hits: number of keys of which a block was moved.
        key_misses: number of other keys that were visited.
    """

    cdef Table table
    cdef IndexCursor position
    cdef uint32_t bucket
    cdef bint has_visited_records
    # After the records, the tombstones of each slot are visited, and then the tag index.
    cdef int tombstones_slot
    # The key of the large collection that is being visited, or None; and `hits` before its record was visited.
    cdef bytes key
    cdef int64_t hits_before_key
    # Whether that collection is a hash whose entries were visited, so that the order of its deadlines follows.
    cdef bint is_at_deadlines
    # The parts of that collection, slot or index that are left. They are visited backwards, so removals skip none.
    cdef int64_t parts_left
    cdef Py_ssize_t visits_left
    cdef readonly int64_t hits, misses, key_hits, key_misses

    def __cinit__(self, Table table not None):
        self.table = table

    def step(self, Py_ssize_t limit):
        """Visit about `limit` blocks. Return False at the end of the pass."""
        self.visits_left = limit
        while self.visits_left > 0:
            if self.key is not None:
                self.visit_collection()
            elif not self.has_visited_records:
                self.visit_leaf()
            elif self.tombstones_slot < SLOTS_COUNT:
                self.visit_tombstones()
            elif self.table.tagged is None or not self.visit_tag_part(&self.table.tagged.tags):
                return False
        return True

    cdef inline void* visit(self, void* block) noexcept:
        """Move a block if its slab is draining. Return its address."""
        self.visits_left -= 1
        if not should_move(block):
            self.misses += block != NULL
            return block
        self.hits += 1
        self.visits_left -= block_size(block) // MOVED_BYTES_PER_VISIT
        return move_block(block)

    cdef inline bint take_part(self, int64_t count) noexcept:
        """Make `parts_left` the index of the next of `count` parts. Return False if there is none."""
        self.parts_left = min(self.parts_left, count) - 1
        return self.parts_left >= 0

    # Records

    cdef int visit_leaf(self) except -1:
        """Visit records of the leaf at the cursor, up to the limit or to a large collection."""
        cdef Node* leaf = seek(&self.table.root, 0, &self.position, self.position.length, False)
        cdef uint64_t* entries
        if leaf != NULL:
            if not self.bucket:
                leaf = self.visit_path()
            entries = <uint64_t*>leaf.ptr
            while self.bucket < leaf.size:
                if self.bucket + PREFETCH_DISTANCE < leaf.size and entries[self.bucket + PREFETCH_DISTANCE]:
                    prefetch(record_in(entries[self.bucket + PREFETCH_DISTANCE]))
                self.bucket += 1
                if entries[self.bucket - 1]:
                    self.visit_record(&entries[self.bucket - 1])
                    if self.key is not None or self.visits_left <= 0:
                        return 0
        self.bucket = 0
        if leaf == NULL or not advance_cursor(&self.position):
            self.has_visited_records, self.parts_left = True, MAX_INT64
        return 0

    cdef Node* visit_path(self) noexcept:
        """Visit the arrays from the root to the leaf at the cursor, and return that leaf."""
        cdef Node* node = &self.table.root
        cdef int depth
        for depth in range(self.position.length):
            if should_move(node.ptr):
                node.ptr = self.visit(node.ptr)
            node = child_at(node, self.position.digits[depth])
        node.ptr = self.visit(node.ptr)
        return node

    cdef int visit_record(self, uint64_t* entry) except -1:
        cdef Record* record
        self.hits_before_key = self.hits
        record = <Record*>self.visit(record_in(entry[0]))
        if record != record_in(entry[0]):
            entry[0] = <uint64_t>record | entry[0] & ~ADDRESS
            if extension_of(record) != NULL:
                # The record takes over its own entries.
                self.table.tagged.link(record, record)
        if record.value_size == OBJECT and collection_in(record) is not None:
            self.key, self.parts_left, self.is_at_deadlines = key_of(record), MAX_INT64, False
        else:
            self.end_key()
        return 0

    cdef inline void end_key(self) noexcept:
        self.key = None
        self.key_hits += self.hits != self.hits_before_key
        self.key_misses += self.hits == self.hits_before_key

    # Large collections. Each `visit_*_part` visits the next part, or else the owner's arrays, and then returns False.

    cdef int visit_collection(self) except -1:
        """Visit parts of the collection of `key`. A reference to it would keep a deleted collection from being freed in steps."""
        cdef Record* record = self.table.find(self.key)
        cdef bint has_more = True
        value = collection_in(record) if record != NULL and record.value_size == OBJECT else None
        while has_more and self.visits_left > 0:
            if self.is_at_deadlines and isinstance(value, LargeHash):
                value = (<LargeHash>value).timed
            if isinstance(value, LargeHash):
                if not self.visit_dict_part(&(<LargeHash>value).entries):
                    self.parts_left, self.is_at_deadlines = MAX_INT64, True
                    has_more = (<LargeHash>value).timed is not None
            elif type(value) is LargeSet:
                has_more = self.visit_dict_part(&(<LargeSet>value).entries)
            elif type(value) is LargeSortedSet:
                has_more = self.visit_sorted_set_part(&(<LargeSortedSet>value).entries, &(<LargeSortedSet>value).ranks)
            else:
                has_more = type(value) is LargeList and self.visit_list_part(&(<LargeList>value).chunks)
        if not has_more:
            self.end_key()
        return 0

    cdef int visit_tombstones(self) except -1:
        if not self.table.deleted_by_slot:
            self.tombstones_slot, self.parts_left = SLOTS_COUNT, MAX_INT64
            return 0
        stamps = self.table.deleted_by_slot.get(self.tombstones_slot)
        if stamps is None or not self.visit_dict_part(&(<KeyStamps?>stamps).entries):
            self.tombstones_slot, self.parts_left = self.tombstones_slot + 1, MAX_INT64
            self.visits_left -= 1
        return 0

    cdef bint visit_dict_part(self, Dict* entries) noexcept:
        """The parts are the shards, and then the entries."""
        if not self.take_part(<int64_t>entries.shard_mask + 1 + entries.count):
            return self.visit_dict_arrays(entries)
        if self.parts_left > entries.shard_mask:
            self.visit_entry(entries, entries.ptr[self.parts_left - entries.shard_mask - 1])
        else:
            self.visit_shard(entries)
        return True

    cdef inline void visit_shard(self, Dict* entries) noexcept:
        entries.shards[self.parts_left].ptr = <uint64_t*>self.visit(entries.shards[self.parts_left].ptr)

    cdef bint visit_dict_arrays(self, Dict* entries) noexcept:
        entries.ptr = <DictEntry**>self.visit(entries.ptr)
        entries.shards = <DictShard*>self.visit(entries.shards)
        return False

    cdef DictEntry* visit_entry(self, Dict* entries, DictEntry* entry) noexcept:
        """Visit an entry and return its address."""
        cdef Argument member
        cdef uint64_t* bucket
        if not should_move(entry):
            return <DictEntry*>self.visit(entry)
        view_member(entry, &member)
        bucket = dict_bucket(entries, hash_of(member.ptr, member.size), &member)
        entry = <DictEntry*>self.visit(entry)
        entries.ptr[entry.index], bucket[0] = entry, make_bucket(entry, bucket[0])
        return entry

    cdef bint visit_sorted_set_part(self, Dict* entries, ScoreIndex* order) noexcept:
        """The parts are the shards, and then the items of the score index, which saves a search for each entry."""
        cdef int64_t item = min(self.parts_left - entries.shard_mask - 1, <int64_t>order.used * BLOCK_COUNT) - 1
        cdef uint32_t block = <uint32_t>(item // BLOCK_COUNT), offset
        if item >= 0:
            offset = min(<uint32_t>(item % BLOCK_COUNT), order.counts[block] - 1)
            self.parts_left = entries.shard_mask + 1 + <int64_t>block * BLOCK_COUNT + offset
            order.blocks[block][offset].row = self.visit_entry(entries, order.blocks[block][offset].row)
            if not offset:
                order.firsts[block] = order.blocks[block][0]
                order.blocks[block] = <ScoreItem*>self.visit(order.blocks[block])
            return True
        if self.take_part(entries.shard_mask + 1):
            self.visit_shard(entries)
            return True
        order.blocks = <ScoreItem**>self.visit(order.blocks)
        order.counts = <uint32_t*>self.visit(order.counts)
        order.firsts = <ScoreItem*>self.visit(order.firsts)
        return self.visit_dict_arrays(entries)

    cdef bint visit_list_part(self, ChunkList* chunks) noexcept:
        if not self.take_part(chunks.used):
            chunks.ptr = <Chunk**>self.visit(chunks.ptr)
            return False
        if chunk_at(chunks, <uint32_t>self.parts_left).shares:
            self.visits_left -= 1
        else:
            chunks.ptr[chunks.first + self.parts_left] = <Chunk*>self.visit(chunk_at(chunks, <uint32_t>self.parts_left))
        return True

    cdef bint visit_tag_part(self, Dict* tags) noexcept:
        cdef TagEntries* entries
        if not tags.count or self.parts_left < 0 or not self.visit_dict_part(tags):
            return False
        if self.parts_left > tags.shard_mask:
            entries = <TagEntries*>entry_payload(tags.ptr[self.parts_left - tags.shard_mask - 1])
            entries.ptr = <uint64_t*>self.visit(entries.ptr)
        return True
