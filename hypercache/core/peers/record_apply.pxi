# Applies replicated records to the table. `hypercache.changes.apply` is the Python equivalent and handles the rare cases.

from hypercache.errors import MalformedMessageError

cdef enum:
    # Lookups are batched by this many, so that their cache misses overlap.
    LOOKUP_BATCH_COUNT = 32

cdef struct Lookup:
    const uint8_t* ptr  # the encoded record
    uint32_t slot
    uint64_t hashed


def apply_records(store, bytes data not None, int64_t latest_ms, has_room):
    """Apply the records of a SlotRecords message.

    Args:
        store: the destination.
        data: the message's payload.
        latest_ms: the latest acceptable stamp time in Unix milliseconds.
        has_room: memory check, called with the store for each record; None if all records fit.

    Returns:
        -1 if all records were handled. Otherwise the index of the first record that Python must handle.
    """
    cdef const uint8_t* pos = <const uint8_t*>PyBytes_AS_STRING(data)
    return apply_batch(store, pos, pos + PyBytes_GET_SIZE(data), latest_ms, has_room)


cdef int64_t apply_batch(store, const uint8_t* ptr, const uint8_t* end, int64_t latest_ms, has_room, bint objects=False) except -2:
    """Apply the records of a SlotRecords payload given as a pointer range. With ``objects``, also those that Python decodes."""
    cdef uint32_t count, index
    cdef size_t key_bytes, value_bytes
    cdef uint64_t clock
    cdef Lookup[LOOKUP_BATCH_COUNT] sought
    cdef Lookup* each
    cdef RecordApplier filling
    cdef Table table
    cdef int outcome, operation
    if type(store.table) is not Table or not is_complete_batch(ptr, end):
        return 0
    count = hc_u32(ptr + 1)
    ptr += BATCH_HEAD_BYTES + ptr[0]
    filling = RecordApplier(store)
    table = filling.table
    for index in range(count):
        if index % LOOKUP_BATCH_COUNT == 0:
            ptr = prefetch_records(table, ptr, sought, min(count - index, <uint32_t>LOOKUP_BATCH_COUNT))
        each = &sought[index % LOOKUP_BATCH_COUNT]
        key_bytes, value_bytes = hc_u32(each.ptr), hc_u32(each.ptr + 4)
        clock = hc_u64(each.ptr + 9)
        if each.ptr[8] == RECORD_KIND:
            operation = SET_RECORD
        elif each.ptr[8] == TYPED_KIND:
            operation = SET_TYPED_RECORD
            clock &= ~TYPED_CLOCK
        elif each.ptr[8] == TOMBSTONE_KIND:
            operation = DELETE_RECORD
        else:
            return index
        if <int64_t>(clock >> 16) > latest_ms:
            return index
        if operation != DELETE_RECORD and has_room is not None and not has_room(store):
            return index
        outcome = filling.apply_hashed(
            operation,
            <const char*>each.ptr + ENTRY_HEAD_BYTES,
            key_bytes,
            value_bytes,
            <int64_t>hc_u64(each.ptr + 25),
            clock,
            hc_u64(each.ptr + 17),
            each.slot,
            each.hashed,
        )
        if not outcome and objects and operation == SET_TYPED_RECORD:
            outcome = apply_object(store, each.ptr)
        if not outcome:
            return index
        if outcome == APPLIED and (table.received is not None or table.dirty):
            key = PyBytes_FromStringAndSize(<const char*>each.ptr + ENTRY_HEAD_BYTES, key_bytes)
            if table.received is not None:
                table.received[key] = 0
            if table.dirty and table.dirty.get(key):
                # An earlier deadline change is still waiting to be replicated. Replicate the whole record instead.
                table.dirty[key] = 0
    return -1


cdef int apply_object(store, const uint8_t* entry) except -1:
    """Have the store decode and apply a typed record. The result is that of `RecordApplier.apply`."""
    cdef const char* key = <const char*>entry + ENTRY_HEAD_BYTES
    value = Encoded(PyBytes_FromStringAndSize(key + hc_u32(entry), hc_u32(entry + 4)))
    stamp = stamp_from(hc_u64(entry + 9) & ~TYPED_CLOCK, hc_u64(entry + 17))
    try:
        is_applied = store.apply_put(PyBytes_FromStringAndSize(key, hc_u32(entry)), value, <int64_t>hc_u64(entry + 25), stamp)
    except MalformedMessageError:
        return 0
    return APPLIED if is_applied else NOT_NEWER


def run_simple_sets(Table table not None, list requests not None, Py_ssize_t pos):
    """Run consecutive SETs without options, as `hypercache.store.Store.put` does. Return the index of the first other command."""
    cdef Lookup[LOOKUP_BATCH_COUNT] sought
    cdef Argument[LOOKUP_BATCH_COUNT] keys, values
    cdef int count = LOOKUP_BATCH_COUNT, i
    while count == LOOKUP_BATCH_COUNT:
        count = 0
        while (
            count < LOOKUP_BATCH_COUNT
            and pos + count < len(requests)
            and is_plain_set(requests[pos + count], &keys[count], &values[count])
        ):
            sought[count].slot, sought[count].hashed = (
                slot_of(keys[count].ptr, keys[count].size),
                hash_of(keys[count].ptr, keys[count].size),
            )
            count += 1
        prefetch_lookups(table, sought, count)
        for i in range(count):
            table.set(&keys[i], &values[i], 0, sought[i].slot, sought[i].hashed, 0, False)
        pos += count
    return pos


cdef bint is_plain_set(list request, Argument* key, Argument* value) except -1:
    """Return whether a command is a simple SET of an inline value. If so, set `key` and `value`."""
    cdef bytes name, key_bytes, value_bytes
    if request is None or len(request) != 3:
        return False
    name, key_bytes, value_bytes = request
    if (name != b"SET" and name != b"set") or len(key_bytes) > INLINE_MAX_BYTES or len(value_bytes) > INLINE_MAX_BYTES:
        return False
    key[0] = Argument(PyBytes_AS_STRING(key_bytes), PyBytes_GET_SIZE(key_bytes))
    value[0] = Argument(PyBytes_AS_STRING(value_bytes), PyBytes_GET_SIZE(value_bytes))
    return True


cdef const uint8_t* prefetch_records(Table table, const uint8_t* ptr, Lookup* sought, uint32_t count) noexcept:
    """Prefetch for the next `count` records. Return a pointer past them."""
    cdef uint32_t index
    cdef size_t size
    for index in range(count):
        size = hc_u32(ptr)
        sought[index].ptr = ptr
        sought[index].slot = slot_of(<const char*>ptr + ENTRY_HEAD_BYTES, size)
        sought[index].hashed = hash_of(<const char*>ptr + ENTRY_HEAD_BYTES, size)
        ptr += ENTRY_HEAD_BYTES + size + hc_u32(ptr + 4)
    prefetch_lookups(table, sought, count)
    return ptr


cdef inline void prefetch_lookups(Table table, Lookup* sought, uint32_t count) noexcept:
    """Prefetch several records, one level of the table at a time."""
    cdef uint32_t index
    for index in range(count):
        prefetch_slot(&table.root, sought[index].slot)
        prefetch_digest(table, sought[index].slot)
    for index in range(count):
        prefetch_bucket(&table.root, sought[index].slot, sought[index].hashed)
    for index in range(count):
        prefetch_record(&table.root, sought[index].slot, sought[index].hashed)


cdef bint is_complete_batch(const uint8_t* ptr, const uint8_t* end) noexcept nogil:
    """Return whether a payload contains all the records that it announces."""
    cdef uint32_t left
    cdef size_t size
    if end - ptr < BATCH_HEAD_BYTES or end - ptr < BATCH_HEAD_BYTES + ptr[0]:
        return False
    left = hc_u32(ptr + 1)
    ptr += BATCH_HEAD_BYTES + ptr[0]
    while left:
        if end - ptr < ENTRY_HEAD_BYTES:
            return False
        size = <size_t>hc_u32(ptr) + hc_u32(ptr + 4)
        if hc_u32(ptr) > KEY_MAX_BYTES or <size_t>(end - ptr) - ENTRY_HEAD_BYTES < size:
            return False
        ptr += ENTRY_HEAD_BYTES + size
        left -= 1
    return True
