# Tag index: the records of each tag.
#
# Each tag has a dense array of its records, and each record knows its position in the arrays of its tags. An entry is therefore
# added or removed in constant time, and a tag's memory shrinks with its entries. A removal moves the last entry into the gap.
#
# A scan goes from the end of the array to its start, so its cursor is just a position. It returns each key that has the tag
# throughout the scan. It may return a key twice if others are removed meanwhile.
#
#   Dict           tag ---> TagEntries: [ entry | entry | ... ]
#                                           |         ^
#                                           v         |
#   Record         | ... | Extension | tag list | position 4 | position 4 | ... |
#
# An entry is a record's address, with the tag's number in the record's tag list in the top 16 bits. Only records in the table's
# current tree are indexed: neither those that a snapshot has saved, nor those in detached trees.

cdef packed struct TagEntries:
    # The payload of a tag in the dict.
    uint64_t* ptr
    uint32_t count
    uint32_t capacity

cdef packed struct TagPosition:
    uint32_t index

cdef enum:
    TAG_ENTRIES_MIN_CAPACITY = 2  # the smallest allocation holds this many


cdef inline TagPosition* positions_of(Record* record) noexcept nogil:
    """Return the positions of an extended record, one per tag."""
    cdef Extension* extension = extension_of(record)
    return <TagPosition*>(<char*>(extension + 1) + extension.tags_size)


cdef inline void set_tag_entry(TagEntries* entries, uint32_t position, uint64_t entry) noexcept nogil:
    entries.ptr[position] = entry
    positions_of(record_in(entry))[entry >> 48].index = position


cdef int tag_number(Record* record, Argument* wanted) noexcept nogil:
    """Return the number of a tag in a record's tag list, or -1 if it is not there or the record is NULL."""
    cdef Argument tags, tag
    cdef int number = 0
    if record == NULL:
        return -1
    tags = tags_of(record)
    while next_tag(&tags, &tag):
        if not compare_tags(&tag, wanted):
            return number
        number += 1
    return -1


@cython.final
cdef class TagIndex:
    """The records of each tag.

    Attributes:
        epoch: a random number that identifies this index. Positions and sequence numbers are valid only within one index.
        sequence: the sequence number of the latest tagged value. A value keeps its number when it is modified.
        entry_count: number of pairs of a tag and a key.
    """

    # Allocated only while some record has a tag.
    cdef Dict tags
    cdef Py_ssize_t entries_bytes
    cdef readonly uint64_t epoch, sequence
    cdef readonly Py_ssize_t entry_count

    def __dealloc__(self):
        while self.shed(LAZY_FREE_STEP_COUNT):
            pass

    @property
    def tag_count(self):
        return self.tags.count

    @property
    def used_bytes(self):
        return self.memory()

    def scan(self, bytes tag not None, uint64_t position, uint32_t count, uint64_t sequence):
        """Return the next position (0 at the end), and the keys that were tagged by `sequence` among the next `count` entries."""
        cdef Argument name
        cdef TagEntries* entries
        cdef Record* record
        cdef list keys = []
        view_bytes(tag, &name)
        entries = self.find(&name)
        position = 0 if entries == NULL else min(position, <uint64_t>entries.count)
        while position and count:
            position -= 1
            count -= 1
            record = record_in(entries.ptr[position])
            if extension_of(record).sequence <= sequence:
                keys.append(key_of(record))
        return position, keys

    cpdef bint shed(self, uint32_t count):
        """Free up to `count` tags of a discarded index. Return whether any remain."""
        cdef uint32_t i
        for i in range(self.tags.count - min(count, self.tags.count), self.tags.count):
            hc_free((<TagEntries*>entry_payload(self.tags.ptr[i])).ptr)
        return dict_free_some(&self.tags, count)

    cdef inline Py_ssize_t memory(self) noexcept:
        return self.tags.bytes_used + self.entries_bytes

    cdef inline TagEntries* find(self, Argument* tag) noexcept:
        cdef DictEntry* entry = dict_find(&self.tags, tag) if self.tags.count else NULL
        return NULL if entry == NULL else <TagEntries*>entry_payload(entry)

    cdef bint reserve(self, Argument tags) noexcept:
        """Make space for one more entry of each tag, so that `link` cannot fail. Return False if out of memory."""
        cdef Argument left = tags, tag
        cdef TagEntries* entries
        while next_tag(&left, &tag):
            if not self.reserve_one(&tag):
                while next_tag(&tags, &tag):
                    entries = self.find(&tag)
                    if entries != NULL:
                        self.shrink(entries, &tag)
                return False
        return True

    cdef bint reserve_one(self, Argument* tag) noexcept:
        cdef TagEntries* entries = self.find(tag)
        cdef DictEntry* entry
        if entries == NULL:
            if self.tags.shards == NULL and not dict_init(&self.tags):
                self.free_dict()
                return False
            entry = dict_add(&self.tags, hash_of(tag.ptr, tag.size), tag, sizeof(TagEntries))
            if entry == NULL:
                return False
            entries = <TagEntries*>entry_payload(entry)
            memset(entries, 0, sizeof(TagEntries))
        if entries.count < entries.capacity:
            return True
        return self.resize(entries, max(<uint32_t>TAG_ENTRIES_MIN_CAPACITY, entries.capacity + entries.capacity // 2))

    cdef void link(self, Record* record, Record* old) noexcept:
        """Index a record after `reserve`. It takes over the entries of the tags that it shares with `old`, which may be NULL."""
        cdef Argument tags = tags_of(record), tag
        cdef TagEntries* entries
        cdef uint64_t number = 0
        cdef int shared
        while next_tag(&tags, &tag):
            entries, shared = self.find(&tag), tag_number(old, &tag)
            if shared < 0:
                entries.count += 1
                self.entry_count += 1
            set_tag_entry(
                entries, entries.count - 1 if shared < 0 else positions_of(old)[shared].index, <uint64_t>record | number << 48
            )
            number += 1

    cdef void unlink(self, Record* record) noexcept:
        """Remove the entries of a record, except those that its successor has taken over."""
        cdef Argument tags = tags_of(record), tag
        cdef TagEntries* entries
        cdef uint32_t position
        cdef int number = 0
        while next_tag(&tags, &tag):
            entries, position = self.find(&tag), positions_of(record)[number].index
            if record_in(entries.ptr[position]) == record:
                entries.count -= 1
                self.entry_count -= 1
                set_tag_entry(entries, position, entries.ptr[entries.count])
                self.shrink(entries, &tag)
            number += 1

    cdef void swap(self, Record* first, Record* second) noexcept:
        """Swap the positions and sequence numbers of two records with the same tags."""
        cdef Argument tags = tags_of(first), tag
        cdef TagEntries* entries
        cdef uint32_t position
        cdef uint64_t number = 0
        extension_of(first).sequence, extension_of(second).sequence = extension_of(second).sequence, extension_of(first).sequence
        while next_tag(&tags, &tag):
            entries, position = self.find(&tag), positions_of(first)[number].index
            set_tag_entry(entries, positions_of(second)[number].index, <uint64_t>first | number << 48)
            set_tag_entry(entries, position, <uint64_t>second | number << 48)
            number += 1

    cdef bint resize(self, TagEntries* entries, uint32_t capacity) noexcept:
        cdef uint64_t* ptr = <uint64_t*>hc_realloc(entries.ptr, capacity * sizeof(uint64_t))
        if ptr == NULL:
            return False
        self.entries_bytes += allocation_size(capacity * sizeof(uint64_t)) - entries_memory(entries)
        entries.ptr, entries.capacity = ptr, capacity
        return True

    cdef void shrink(self, TagEntries* entries, Argument* tag) noexcept:
        """Halve a tag's array if it is under 25% full, and remove a tag without entries."""
        if entries.count:
            if entries.count < entries.capacity // 4:
                # If this fails, the array just stays larger.
                self.resize(entries, entries.capacity // 2)
            return
        self.entries_bytes -= entries_memory(entries)
        hc_free(entries.ptr)
        dict_free_entry(&self.tags, dict_unlink(&self.tags, tag), sizeof(TagEntries))
        if not self.tags.count:
            self.free_dict()

    cdef void free_dict(self) noexcept:
        dict_free(&self.tags)
        memset(&self.tags, 0, sizeof(Dict))


cdef inline Py_ssize_t entries_memory(TagEntries* entries) noexcept nogil:
    return allocation_size(entries.capacity * sizeof(uint64_t)) if entries.capacity else 0


# The index of a table. Its memory counts as the table's.

cdef TagIndex tag_index_of(Table table):
    """Return a table's tag index, which is created on first use."""
    if table.tagged is None:
        table.tagged = TagIndex()
        table.tagged.epoch = table.next_random()
    return table.tagged


cdef bint reserve_tags(Table table, Argument tags) except -1:
    """Prepare the index for a record with these tags. Return False if out of memory."""
    cdef TagIndex index = tag_index_of(table)
    cdef Py_ssize_t before = index.memory()
    cdef bint done = index.reserve(tags)
    table.account(index.memory() - before)
    return done


cdef void extend_record(Table table, Record* record, uint64_t origin, Argument tags, Record* old, bint modifies) noexcept:
    """Write the extension of a new record, and index it after `reserve_tags`. `old` is the record that it replaces, or NULL."""
    cdef Extension* extension = extension_of(record)
    extension.origin, extension.tags_size, extension.tag_count = origin, <uint16_t>tags.size, <uint8_t>count_tags(tags)
    if tags.size:
        memcpy(extension + 1, tags.ptr, tags.size)
    if modifies and old != NULL and tags_of(old).size:
        extension.sequence = extension_of(old).sequence
    else:
        table.tagged.sequence += 1
        extension.sequence = table.tagged.sequence
    table.tagged.link(record, old)


cdef void unindex_record(Table table, Record* record) noexcept:
    """Remove an extended record from the index."""
    cdef Py_ssize_t before = table.tagged.memory()
    table.tagged.unlink(record)
    table.account(table.tagged.memory() - before)


cdef int unindex_below(Table table, Node* node) except -1:
    """Remove the records of a slot from the index."""
    cdef RecordArray found
    cdef uint32_t i
    if table.tagged is not None and table.tagged.entry_count:
        found = RecordArray()
        found.gather(node)
        for i in range(found.count):
            if extension_of(found.ptr[i]) != NULL:
                unindex_record(table, found.ptr[i])
    return 0


cdef int discard_tag_index(Table table) except -1:
    """Drop the index of a table whose tree was detached. `Table.release` frees a large one in steps."""
    if table.tagged is not None:
        table.account(-table.tagged.memory())
        if table.tagged.tags.count > LAZY_FREE_STEP_COUNT and len(table.lazy_free) < LAZY_FREE_MAX_COUNT:
            table.lazy_free.append(table.tagged)
        table.tagged = None
    return 0


cdef int rewrite_record(
    Table table, Record* record, uint32_t slot, uint64_t hashed, int64_t deadline, uint64_t clock, uint64_t origin
) except -1:
    """Change a deadline and a stamp by replacing the record, because an extension cannot move. This is not an access."""
    cdef bytes key = key_of(record)
    cdef uint32_t used = record.used, kind = OBJECT if record.value_size == OBJECT else record.value_size & PACKED
    # This reference becomes the new record's.
    value = value_of(record) if kind == OBJECT else None
    table.write(key, len(key), value_ptr(record), value_size(record), kind, deadline, clock, origin, slot, hashed, NULL, True)
    if kind == OBJECT:
        Py_INCREF(value)
    table.find_in(slot, hashed, key, len(key)).used = used
    return 0
