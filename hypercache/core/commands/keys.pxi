# Generic commands on keys of any type, and on the whole keyspace.

cdef enum:
    # Python examines more keys in steps, between other commands.
    LISTED_MAX_COUNT = 10000
    LISTED_BATCH_COUNT = 32  # records that are prefetched together
    EMBEDDED_MAX_BYTES = 44


# TYPE replies by type code. Higher codes belong to plug-ins.
cdef tuple _NAMES = (b"string", *[type_coded(code).name.encode() for code in range(LIST_CODE, EXPIRING_CODE + 1)])


cdef struct KeyFilter:
    # The pattern is NULL if all keys match. The type's name is in lower case, and NULL for any type.
    Argument pattern, kind
    int64_t seen, found


cdef bint run_on_keys(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a keyspace command. Return False to fall back to Python; only `out` may have changed."""
    cdef int op = request.op, count = request.count
    if op == SORT or op == SORT_RO:
        return sort_members(engine, op, a, count, out)
    if op == DUMP:
        return dump_value(engine, a, out)
    if op == RESTORE:
        return restore_value(engine, a, count, out)
    if op in (COPY, RENAME, RENAMENX):
        return run_copy_or_rename(engine, op, a, count, out)
    if engine.owns != NULL or engine.clustered or engine.table.flushed:
        # Other nodes have keys too, or survivors of a flush are not restored yet.
        return False
    if op == DBSIZE:
        add_number(out, c":", engine.table.root.count)
        return True
    if op == RANDOMKEY:
        return run_randomkey(engine, out)
    if op == KEYS and engine.table.root.count <= LISTED_MAX_COUNT:
        return list_keys(engine, 0, NEVER, &a[1], False, out)
    return op == SCAN and scan(engine, a, count, out)


cdef bytes type_name(Record* record):
    """Return a record's type name, as TYPE reports it."""
    cdef Py_ssize_t code = 0
    if record.value_size == OBJECT:
        return type_name_of(value_of(record)).encode()
    if record.value_size & PACKED:
        code = <uint8_t>value_ptr(record)[0]
    return _NAMES[code] if code < len(_NAMES) else type_coded(code).name.encode()


cdef bint reply_type(Engine engine, Record* record, OutputBuffer* out) except -1:
    """Run TYPE on a value that is not an inline string."""
    cdef bytes name = type_name(record)
    engine.table.hits += 1
    add(out, b"+", 1)
    add(out, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
    add(out, b"\r\n", 2)
    return True


cdef bint reply_encoding(Engine engine, Argument* key, OutputBuffer* out) except -1:
    """Run ``OBJECT ENCODING key``. The types in `hypercache.values` define the names that Redis would report."""
    cdef KeyLookup found
    cdef PackedReader value
    cdef const char* name = b"listpack"
    cdef int64_t number = 0
    cdef int code
    if not lookup_key(engine, key, &found) or found.record == NULL:
        return False
    packing = engine.core.server.packing
    if found.record.value_size == OBJECT:
        stored = value_of(found.record)
        if not is_compiled_object(stored):
            return False
        encoding = type_of(stored).encoding(stored, packing).encode()
        name = PyBytes_AS_STRING(encoding)
    elif not found.record.value_size & PACKED:
        name = b"embstr" if found.record.value_size <= EMBEDDED_MAX_BYTES else b"raw"
        if to_int64(value_ptr(found.record), found.record.value_size, &number):
            name = b"int"
    else:
        code = value_ptr(found.record)[0]
        if not LIST_CODE <= code <= HASH_CODE or not open_record(found.record, code, &value):
            return False
        if code == LIST_CODE:
            # A packed list is always below the default limit of 8 KiB.
            if packing.list_max_listpack_size > -2:
                return False
        elif code == SET_CODE and value.count <= packing.set_max_intset_entries and not has_non_integer(&value):
            name = b"intset"
        elif not fits_listpack(engine, code, value.count // (1 if code == SET_CODE else 2), longest_string(value, code)):
            name = b"skiplist" if code == ZSET_CODE else b"hashtable"
    engine.table.hits += 1
    add_bulk(out, name, strlen(name))
    return True


cdef bint run_randomkey(Engine engine, OutputBuffer* out) except -1:
    """Run RANDOMKEY."""
    cdef Record* found[1]
    if not sample_records(engine.table, found, 1, False, None):
        engine.reply_nil(out)
    elif engine.table.has_expired(found[0]):
        return False
    else:
        add_bulk(out, key_ptr(found[0]), key_size(found[0]))
    return True


cdef bint run_copy_or_rename(Engine engine, int op, Argument* a, int count, OutputBuffer* out) except -1:
    """Run ``COPY source destination [REPLACE]``, ``RENAME source destination`` or ``RENAMENX source destination``."""
    cdef KeyLookup source, target
    cdef Record* record
    cdef Argument value
    cdef HashFields fields
    cdef bint replaces = op == RENAME or (count == 4 and is_word(&a[3], b"REPLACE", 7))
    if count != (4 if op == COPY and replaces else 3) or is_same(&a[1], &a[2]):
        return False
    if not lookup_key(engine, &a[1], &source) or not lookup_key(engine, &a[2], &target):
        return False
    record = source.record
    if record == NULL or has_blocked_client(engine, &a[1]) or has_blocked_client(engine, &a[2]):
        return False
    stored = value_of(record) if record.value_size == OBJECT else None
    if tags_of(record).size or not (stored is None or type(stored) in (bytes, LargeExpiringHash) or is_compiled_object(stored)):
        return False
    if op != COPY and stored is not None and engine.table.dirty is not None and content_size(record) >= DELTA_VALUE_BYTES:
        # Python reports the move (`hypercache.store._relocation`).
        return False
    fields.soonest = 0
    if is_large_expiring_hash(record) or (stored is None and record.value_size & PACKED and value_ptr(record)[0] == EXPIRING_CODE):
        if not open_fields(engine.table, record, &fields):
            return False
    if op == COPY:
        count_read(engine, &source)
    if target.record != NULL and not replaces:
        add(out, b":0\r\n", 4)
        return True
    if stored is None:
        value.ptr, value.size = value_ptr(record), value_size(record)
        engine.set(&a[2], &value, source.deadline, target.slot, target.hashed, record.value_size & PACKED)
    else:
        set_object(engine.table, &a[2], target.slot, type_of(stored).copy(stored) if op == COPY else stored, source.deadline)
    if fields.soonest:
        engine.store.watch_deadline(bytes_of(&a[2]), fields.soonest)
    if op != COPY:
        remove_key(engine, &a[1], source.slot, source.hashed)
    if op == RENAME:
        add(out, b"+OK\r\n", 5)
    else:
        add(out, b":1\r\n", 4)
    return True


# The whole keyspace

cdef bint scan(Engine engine, Argument* a, int count, OutputBuffer* out) except -1:
    """Run ``SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]``."""
    cdef int64_t cursor = 0, wanted = 10
    cdef bytes kind = None
    cdef Argument pattern
    cdef int i
    pattern.ptr, pattern.size = b"*", 1
    if count < 2 or count & 1 or not to_int64(a[1].ptr, a[1].size, &cursor) or not 0 <= cursor < SLOTS_COUNT:
        return False
    for i in range(2, count, 2):
        if is_word(&a[i], b"MATCH", 5):
            pattern = a[i + 1]
        elif is_word(&a[i], b"TYPE", 4):
            kind = bytes_of(&a[i + 1]).lower()
        elif not is_word(&a[i], b"COUNT", 5) or not to_int64(a[i + 1].ptr, a[i + 1].size, &wanted):
            return False
    return 0 < wanted <= LISTED_MAX_COUNT and list_keys(engine, <uint32_t>cursor, wanted, &pattern, True, out, kind)


cdef bint list_keys(
    Engine engine, uint32_t slot, int64_t wanted, Argument* pattern, bint says_where, OutputBuffer* out, bytes kind=None
) except -1:
    """Reply with the keys that match a pattern and an optional type. Scans whole slots until `wanted` keys have been examined."""
    cdef Table table = engine.table
    cdef IndexCursor position
    cdef Node* leaf
    cdef Record* records[LISTED_BATCH_COUNT]
    cdef KeyFilter keys = KeyFilter(pattern[0], Argument(NULL, 0), 0, 0)
    cdef size_t start = out.size
    cdef int count = 0
    cdef uint32_t index, next = slot
    if pattern.size > PATTERN_MAX_BYTES or table.importing:
        return False
    if pattern.size == 1 and pattern.ptr[0] == c"*":
        keys.pattern.ptr = NULL
    if kind is not None:
        view_bytes(kind, &keys.kind)
    position.digits[0], position.digits[1], position.length = slot >> 7, slot & 127, SLOT_DEPTH
    while True:
        leaf = seek(&table.root, 0, &position, position.length, False)
        if leaf != NULL:
            next = position.digits[0] << 7 | position.digits[1]
        if keys.seen + count >= wanted:
            # Expired keys do not count.
            count = add_matching_keys(table, records, count, &keys, out)
        if leaf == NULL or (keys.seen >= wanted and next != slot):
            break
        slot = next
        for index in range(leaf.size):
            if (<uint64_t*>leaf.ptr)[index]:
                records[count] = record_in((<uint64_t*>leaf.ptr)[index])
                prefetch(records[count])
                count += 1
                if count == LISTED_BATCH_COUNT:
                    count = add_matching_keys(table, records, count, &keys, out)
        if not advance_cursor(&position):
            leaf = NULL
            break
    add_matching_keys(table, records, count, &keys, out)
    insert_list_header(out, start, keys.found, -1 if not says_where else 0 if keys.seen < wanted else (slot + 1) % SLOTS_COUNT)
    return True


cdef int add_matching_keys(Table table, Record** records, int count, KeyFilter* keys, OutputBuffer* out) except -1:
    """Append the keys of the records that are live and pass the filter. Return 0, the number of records that are left."""
    cdef Argument key, name
    cdef int i
    for i in range(count):
        if table.has_expired(records[i]):
            continue
        keys.seen += 1
        key = Argument(key_ptr(records[i]), key_size(records[i]))
        if keys.pattern.ptr != NULL and not is_match(&keys.pattern, &key):
            continue
        if keys.kind.ptr != NULL:
            kind = type_name(records[i])
            if kind not in _NAMES:
                # Only the name of a plug-in's type may have capitals.
                kind = kind.lower()
            view_bytes(kind, &name)
            if not is_same(&name, &keys.kind):
                continue
        keys.found += 1
        add_bulk(out, key.ptr, key.size)
    return 0


cdef int insert_list_header(OutputBuffer* out, size_t start, int64_t count, int64_t cursor) except -1:
    """Turn the items from an offset on into an array, and into the reply of a scan unless the cursor is negative."""
    cdef char[4 * NUMBER_MAX_BYTES] header
    cdef size_t end = out.size, size
    if cursor >= 0:
        add(out, b"*2\r\n", 4)
        reply_number_string(cursor, out)
    add_number(out, c"*", count)
    size = out.size - end
    memcpy(header, out.ptr + end, size)
    memmove(out.ptr + start + size, out.ptr + start, end - start)
    memcpy(out.ptr + start, header, size)
    return 0


cdef inline int reply_number_string(int64_t number, OutputBuffer* out) except -1:
    """Reply with a number as a bulk string."""
    cdef char[NUMBER_MAX_BYTES] digits
    return add_bulk(out, digits, format_int64(number, digits))
