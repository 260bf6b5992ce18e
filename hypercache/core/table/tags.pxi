# Tag lists: reading, building and validating them, and the encoding of a tagged value. `hypercache.values.tags` defines both
# formats.

cdef enum:
    TAGGED_CODE = 7
    TAG_SIZE_BYTES = 2
    TAG_MAX_BYTES = 256
    TAGS_MAX_COUNT = 32
    TAG_LIST_MAX_BYTES = TAGS_MAX_COUNT * (TAG_SIZE_BYTES + TAG_MAX_BYTES)
    TAGGED_HEAD_BYTES = 3  # type code and size of the tag list

assert (TAGGED_CODE, TAG_MAX_BYTES, TAGS_MAX_COUNT) == (_TAGGED.code, _TAG_MAX_BYTES, _KEY_TAGS_MAX_COUNT)


cdef inline bint next_tag(Argument* tags, Argument* tag) noexcept nogil:
    """Take the first tag off a valid tag list. Return False if it is empty."""
    if not tags.size:
        return False
    tag.ptr, tag.size = tags.ptr + TAG_SIZE_BYTES, <uint8_t>tags.ptr[0] << 8 | <uint8_t>tags.ptr[1]
    tags.ptr += TAG_SIZE_BYTES + tag.size
    tags.size -= TAG_SIZE_BYTES + tag.size
    return True


cdef inline int compare_tags(Argument* first, Argument* second) noexcept nogil:
    return memcmp(first.ptr, second.ptr, min(first.size, second.size)) or <int>first.size - <int>second.size


cdef int count_tags(Argument tags) noexcept nogil:
    """Return the number of tags in an untrusted tag list, or -1 if it is damaged."""
    cdef Argument tag, previous
    cdef size_t size
    cdef int count = 0
    while tags.size:
        if tags.size < TAG_SIZE_BYTES or count == TAGS_MAX_COUNT:
            return -1
        size = <uint8_t>tags.ptr[0] << 8 | <uint8_t>tags.ptr[1]
        if size > TAG_MAX_BYTES or TAG_SIZE_BYTES + size > <size_t>tags.size:
            return -1
        next_tag(&tags, &tag)
        if count and compare_tags(&previous, &tag) >= 0:
            return -1
        previous = tag
        count += 1
    return count


cdef bint build_tag_list(Argument* given, int count, char* buffer, Argument* tags) noexcept nogil:
    """Build a tag list in a buffer of `TAG_LIST_MAX_BYTES`. Return False if the tags exceed the limits."""
    cdef Argument* ordered[TAGS_MAX_COUNT]
    cdef size_t size = 0
    cdef int i, index
    if count > TAGS_MAX_COUNT:
        return False
    for i in range(count):
        if given[i].size > TAG_MAX_BYTES:
            return False
        index = i
        while index and compare_tags(ordered[index - 1], &given[i]) > 0:
            ordered[index] = ordered[index - 1]
            index -= 1
        ordered[index] = &given[i]
    for i in range(count):
        if not i or compare_tags(ordered[i - 1], ordered[i]):
            buffer[size], buffer[size + 1] = <char>(ordered[i].size >> 8), <char>ordered[i].size
            memcpy(buffer + size + TAG_SIZE_BYTES, ordered[i].ptr, ordered[i].size)
            size += TAG_SIZE_BYTES + ordered[i].size
    tags.ptr, tags.size = buffer, size
    return True


# Records

cdef inline Argument tags_of(Record* record) noexcept nogil:
    """Return a record's tag list."""
    cdef Extension* extension = extension_of(record)
    cdef Argument tags
    tags.ptr, tags.size = NULL, 0
    if extension != NULL:
        tags.ptr, tags.size = <const char*>(extension + 1), extension.tags_size
    return tags


cdef object tagged_value_of(Record* record):
    """Return the value as a Python object, in a `Tagged` if the record has tags."""
    cdef Argument tags = tags_of(record)
    return Tagged(value_of(record), bytes_of(&tags)) if tags.size else value_of(record)


cdef int set_tagged(
    Table table, Argument* key, Argument* value, Argument* tags, int64_t deadline, uint32_t slot, uint64_t hashed
) except -1:
    """Like `Table.set`, for a string with tags."""
    table.clock += 1
    return table.note_set(
        key,
        slot,
        table.write(key.ptr, key.size, value.ptr, value.size, 0, deadline, table.clock, table.own, slot, hashed, tags, False),
    )


cdef inline bint is_typed(Record* record) noexcept nogil:
    """Return whether an inline value is serialized with a type code."""
    return record.value_size & PACKED != 0 or tags_of(record).size != 0


cdef inline size_t serialized_size(Record* record) noexcept nogil:
    """Return the size of an inline value on the wire and on disk."""
    cdef size_t size = tags_of(record).size
    return value_size(record) + (TAGGED_HEAD_BYTES + size + (record.value_size < PACKED) if size else 0)


cdef inline void serialize_record(Record* record, uint8_t* ptr) noexcept nogil:
    """Write the key and the serialized inline value."""
    cdef Argument tags = tags_of(record)
    if not tags.size:
        memcpy(ptr, key_ptr(record), key_size(record) + value_size(record))
        return
    memcpy(ptr, key_ptr(record), key_size(record))
    ptr += key_size(record)
    ptr[0], ptr[1], ptr[2] = TAGGED_CODE, <uint8_t>(tags.size >> 8), <uint8_t>tags.size
    memcpy(ptr + TAGGED_HEAD_BYTES, tags.ptr, tags.size)
    ptr += TAGGED_HEAD_BYTES + tags.size
    if record.value_size < PACKED:
        ptr[0] = 0
        ptr += 1
    memcpy(ptr, value_ptr(record), value_size(record))


cdef bint parse_typed(Argument* value, Argument* tags, uint32_t* kind) noexcept nogil:
    """Split an untrusted serialized value into its tag list and an inline value. Return False if Python must decode it."""
    cdef size_t head
    kind[0] = PACKED
    if value.size > TAGGED_HEAD_BYTES and value.ptr[0] == TAGGED_CODE:
        tags.ptr, tags.size = value.ptr + TAGGED_HEAD_BYTES, <uint8_t>value.ptr[1] << 8 | <uint8_t>value.ptr[2]
        head = TAGGED_HEAD_BYTES + tags.size
        if head >= <size_t>value.size or count_tags(tags[0]) <= 0:
            return False
        if not value.ptr[head]:
            kind[0] = 0
            head += 1
        value.ptr += head
        value.size -= head
    return not kind[0] or is_packed(value.ptr, value.size) or soonest_in_packed(value.ptr, value.size) != 0
