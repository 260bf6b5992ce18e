# DUMP and RESTORE.

cdef int DUMP_VERSION_MAX = _DUMP_VERSION_MAX
cdef int DUMP_VALKEY_VERSION = _DUMP_VALKEY_VERSION

cdef enum:
    RDB_MODULE_2 = 7
    RDB_STREAM_LISTPACKS = 15
    RDB_STREAM_LISTPACKS_2 = 19
    RDB_STREAM_LISTPACKS_3 = 21
    RDB_STRING_USUAL_BYTES = 8  # assumed if the strings cannot be counted without decoding


cdef bint dump_value(Engine engine, Argument* a, OutputBuffer* out) except -1:
    """Run ``DUMP key`` on a string or a packed collection."""
    cdef KeyLookup found
    cdef OutputBuffer dumped
    if not lookup_key(engine, &a[1], &found) or found.record == NULL:
        return False
    if not found.record.value_size & PACKED and found.record.value_size > SCRATCH_BYTES // 2:
        return False
    dumped.ptr, dumped.size, dumped.capacity = engine.core.scratch, 0, SCRATCH_BYTES
    if not add_rdb_value(found.record, False, &dumped):
        return False
    add_dump_footer(&dumped, 0)
    engine.table.hits += 1
    add_bulk(out, dumped.ptr, dumped.size)
    return True


cdef bint is_valid_dump(Argument* dump) noexcept nogil:
    """Return whether a payload has a supported version and a valid checksum."""
    if dump.size < DUMP_FOOTER_BYTES:
        return False
    cdef const uint8_t* footer = <const uint8_t*>dump.ptr + dump.size - DUMP_FOOTER_BYTES
    cdef int version = footer[0] | footer[1] << 8
    if version > DUMP_VERSION_MAX and version != DUMP_VALKEY_VERSION:
        return False
    return hc_crc64(0, <const uint8_t*>dump.ptr, dump.size - CHECKSUM_BYTES) == <uint64_t>little_endian(footer + 2, CHECKSUM_BYTES)


cdef bint restore_value(Engine engine, Argument* a, int count, OutputBuffer* out) except -1:
    """Run ``RESTORE key milliseconds dump [REPLACE] [ABSTTL]``, unless the deadline has passed."""
    cdef Table table = engine.table
    cdef KeyLookup found
    cdef int64_t deadline = 0
    cdef bint replaces = False, absolute = False
    cdef int i
    for i in range(4, count):
        if is_word(&a[i], b"REPLACE", 7):
            replaces = True
        elif is_word(&a[i], b"ABSTTL", 6):
            absolute = True
        else:
            return False
    if not to_int64(a[2].ptr, a[2].size, &deadline) or not 0 <= deadline < MAX_SECONDS:
        return False
    if deadline and not absolute:
        deadline += table.now
    if 0 < deadline <= table.now or not lookup_key(engine, &a[1], &found) or (found.record != NULL and not replaces):
        return False
    # The Python command times a large value for the slow log. It uses the same decoder.
    if a[3].size > INLINE_MAX_BYTES or has_blocked_client(engine, &a[1]) or not is_valid_dump(&a[3]):
        return False
    cdef RdbDecoder decoder = RdbDecoder.__new__(RdbDecoder)
    if not decoder.decode(&a[3]):
        return False
    if decoder.large is None:
        engine.set(&a[1], &decoder.data, deadline, found.slot, found.hashed, PACKED if decoder.code else 0)
    else:
        set_object(table, &a[1], found.slot, decoder.large, deadline)
    add(out, b"+OK\r\n", 5)
    return True


def rdb_extent(bytes dump not None):
    """Return the bytes in a DUMP payload after decompression, and about how many strings it has that need memory of their own.

    It allocates nothing. A part that it cannot read counts as it is.
    """
    if len(dump) <= DUMP_FOOTER_BYTES:
        return 0, 0
    cdef const uint8_t* ptr = <const uint8_t*>PyBytes_AS_STRING(dump) + 1
    cdef const uint8_t* end = ptr + len(dump) - 1 - DUMP_FOOTER_BYTES
    cdef int kind = dump[0], code = collection_code(kind)
    cdef bint is_stream = kind in (RDB_STREAM_LISTPACKS, RDB_STREAM_LISTPACKS_2, RDB_STREAM_LISTPACKS_3)
    cdef size_t count = 1, size = 0, strings = 0, container = 0
    cdef RdbString string
    if kind == RDB_MODULE_2:
        return len(dump), 0
    if is_stream:
        read_rdb_length(&ptr, end, &count)
    elif kind != RDB_STRING and not (code and read_element_count(&ptr, end, kind, &count)):
        return len(dump), len(dump) // RDB_STRING_USUAL_BYTES
    count *= 2 if is_stream or kind == RDB_HASH else 1
    while strings < count and (kind != RDB_LIST_QUICKLIST_2 or read_rdb_length(&ptr, end, &container)):
        if not locate_rdb_string(&ptr, end, &string):
            break
        size += max(string.size, min(string.raw_size, string.size * LZF_MAX_RATIO))
        strings += 1
        if kind == RDB_ZSET_2:
            ptr += min(end - ptr, <Py_ssize_t>sizeof(double))
    size += end - ptr
    if kind == RDB_STRING or code == LIST_CODE:
        return size, 0
    if kind in (RDB_SET, RDB_HASH, RDB_ZSET_2):
        return size, strings * (2 if kind == RDB_ZSET_2 else 1)
    return size, size // RDB_STRING_USUAL_BYTES
