# One interface to the fields of a hash and their deadlines, for every form of a hash.
#
# - A packed hash is unpacked into an array. Nothing changes until `store_fields`, which may still fall back to Python.
# - A `LargeHash` changes at once.

cdef enum:
    # In place of a deadline, for which 0 means none.
    NO_FIELD = -2
    SAME_DEADLINE = -1
    UINT_64 = 0xCF

cdef struct PackedField:
    Argument name, value
    int64_t deadline

cdef struct HashFields:
    Record* record
    # Borrowed from the record; NULL unless the hash is an object.
    PyObject* value
    # The earliest deadline before any change; 0 for none.
    int64_t soonest
    int count
    bint overflows
    PackedField[MEMBERS_MAX_COUNT] items


cdef inline bint is_large_expiring_hash(Record* record) noexcept:
    return record.value_size == OBJECT and type(<object>object_ref_of(record).value) is LargeExpiringHash


cdef bint open_fields(Table table, Record* record, HashFields* fields) except -1:
    """Open a hash; a missing key counts as empty. Return False for another type, or if a field has expired."""
    cdef PackedReader packed
    cdef PackedField* field
    cdef const uint8_t* next = NULL
    fields.record, fields.value, fields.soonest, fields.count, fields.overflows = record, NULL, 0, 0, False
    if record == NULL:
        return True
    if record.value_size == OBJECT:
        value = value_of(record)
        if not isinstance(value, LargeHash):
            return False
        fields.value, fields.soonest = <PyObject*>value, soonest_deadline(<LargeHash>value)
        return not 0 < fields.soonest <= table.now
    if open_expiring(record, table.now, &packed):
        next = packed.end + (1 if packed.count // 2 < 16 else 3)
    elif not open_record(record, HASH_CODE, &packed):
        return False
    if packed.count > 2 * MEMBERS_MAX_COUNT or packed.count & 1:
        return False
    while packed.count:
        field = &fields.items[fields.count]
        fields.count += 1
        next_string(&packed, &field.name)
        next_string(&packed, &field.value)
        field.deadline = 0
        if next != NULL:
            field.deadline = <int64_t>hc_u64(next + 1) if next[0] else 0
            next += 9 if next[0] else 1
    fields.soonest = soonest_of(fields)
    return True


cdef int64_t soonest_of(HashFields* fields) noexcept nogil:
    """Return the earliest deadline of a packed hash; 0 for none."""
    cdef int64_t soonest = 0
    cdef int i
    for i in range(fields.count):
        if fields.items[i].deadline and (not soonest or fields.items[i].deadline < soonest):
            soonest = fields.items[i].deadline
    return soonest


cdef inline PackedField* packed_field(HashFields* fields, Argument* name) noexcept nogil:
    cdef int i
    for i in range(fields.count):
        if is_same(&fields.items[i].name, name):
            return &fields.items[i]
    return NULL


cdef bint read_hash_field(HashFields* fields, Argument* name, Argument* value) except -1:
    """Get a field's value, which is valid until the field changes. Return whether it exists."""
    cdef PackedField* field
    cdef DictEntry* entry
    if fields.value == NULL:
        field = packed_field(fields, name)
        if field != NULL:
            value[0] = field.value
        return field != NULL
    entry = dict_find(&(<LargeHash>fields.value).entries, name)
    if entry != NULL:
        view_value(entry, value)
    return entry != NULL


cdef int64_t field_deadline(HashFields* fields, Argument* name) except -3:
    """Return a field's deadline, 0 if it has none, or `NO_FIELD`."""
    cdef PackedField* field
    cdef DictEntry* entry
    if fields.value == NULL:
        field = packed_field(fields, name)
        return NO_FIELD if field == NULL else field.deadline
    entry = dict_find(&(<LargeHash>fields.value).entries, name)
    if entry == NULL:
        return NO_FIELD
    return <int64_t>min(deadline_of_entry(<LargeHash>fields.value, entry), <uint64_t>MAX_INT64)


cdef int write_hash_field(HashFields* fields, Argument* name, Argument* value, int64_t deadline) except -1:
    """Set a field's value unless it is NULL, and its deadline unless it is `SAME_DEADLINE`.

    Without a value, the field must exist.
    """
    cdef PackedField* field
    if fields.value == NULL:
        field = packed_field(fields, name)
        if field == NULL:
            if fields.count == <int>COMPACT_MAX_COUNT:
                fields.overflows = True
                return 0
            field = &fields.items[fields.count]
            fields.count += 1
            field.name, field.deadline = name[0], 0
        if value != NULL:
            field.value = value[0]
        if deadline != SAME_DEADLINE:
            field.deadline = deadline
    else:
        if value != NULL:
            set_large_field(<LargeHash>fields.value, name, value, True)
        if deadline != SAME_DEADLINE:
            set_large_deadline(<LargeHash>fields.value, name, deadline)
    return 0


cdef bint remove_hash_field(HashFields* fields, Argument* name) except -1:
    """Remove a field. Return whether it existed."""
    cdef PackedField* field
    if fields.value != NULL:
        return remove_large_field(<LargeHash>fields.value, name)
    field = packed_field(fields, name)
    if field != NULL:
        fields.count -= 1
        memmove(field, field + 1, (&fields.items[0] + fields.count - field) * sizeof(PackedField))
    return field != NULL


cdef bint pack_fields(HashFields* fields, char* buffer, Argument* whole) noexcept nogil:
    """Encode an unpacked hash. Return False if it has become too large."""
    cdef PackedBuilder builder
    cdef PackedField* field
    cdef uint8_t* to
    cdef int i
    begin_empty(&builder, buffer + EXPIRING_HEAD_BYTES)
    for i in range(fields.count):
        field = &fields.items[i]
        if not splice(&builder, builder.size, 0, &field.name) or not splice(&builder, builder.size, 0, &field.value):
            return False
    builder.count = 2 * fields.count
    if not soonest_of(fields):
        finish(&builder, HASH_CODE, whole)
        return not fields.overflows
    to = <uint8_t*>builder.ptr + builder.size
    to += put_count(to, fields.count)
    for i in range(fields.count):
        to[0] = UINT_64 if fields.items[i].deadline else 0
        hc_put64(to + 1, fields.items[i].deadline)
        to += 9 if fields.items[i].deadline else 1
    finish_expiring(&builder, to, whole)
    return whole.size <= COMPACT_MAX_BYTES and not fields.overflows


cdef bint store_fields(Engine engine, Request* request, Argument* key, HashFields* fields, list by) except -1:
    """Record the changes to a hash. Return False, with nothing changed, if a packed one has become too large.

    ``by`` is a command that repeats the changes to an object on a replica.
    """
    cdef Argument packed
    cdef int64_t soonest, deadline = 0 if fields.record == NULL else deadline_of(fields.record)
    if fields.value == NULL:
        if not fields.count:
            remove_key(engine, key, request.slot, request.hashed)
            return True
        if not pack_fields(fields, engine.core.scratch, &packed):
            return False
        soonest = soonest_of(fields)
        engine.set(key, &packed, deadline, request.slot, request.hashed, PACKED, True)
    else:
        value = <LargeHash>fields.value
        commit_in_place(engine, key, request.slot, request.hashed, fields.record, value, by)
        soonest = soonest_deadline(value)
    if soonest and soonest != fields.soonest:
        engine.store.watch_deadline(bytes_of(key), soonest)
    elif fields.soonest and not soonest:
        engine.store.unwatch_fields(bytes_of(key))
    return True
