# Encodes batches of records for replication, as a SlotRecords message.
#
#   batch   | store size 1 | count 4 | store | deletions ... | records ... |
#   record  | key size 4 | value size 4 | kind 1 | clock 8 | origin 8 | deadline 8 | key | value |

cdef enum:
    # Lengths of key and value, kind, stamp, deadline.
    ENTRY_HEAD_BYTES = 33
    # Length of the store's name, count.
    BATCH_HEAD_BYTES = 5
    RECORD_KIND = 0
    TOMBSTONE_KIND = 1
    EVICTED_KIND = 3
    TYPED_KIND = 5

cdef uint64_t TYPED_CLOCK = <uint64_t>1 << 63


cdef inline int encode_record(OutputBuffer* out, Record* record, uint64_t own) except -1:
    """Append a record with an inline value."""
    cdef size_t value_bytes = serialized_size(record)
    add_entry_head(out, record, own, value_bytes, is_typed(record))
    serialize_record(record, <uint8_t*>out.ptr + out.size)
    out.size += key_size(record) + value_bytes
    return 0


cdef inline int add_entry_head(OutputBuffer* out, Record* record, uint64_t own, size_t value_bytes, bint typed) except -1:
    """Append a record up to its key, and reserve space for the rest."""
    cdef size_t key_bytes = key_size(record)
    cdef uint8_t* ptr = <uint8_t*>reserve(out, ENTRY_HEAD_BYTES + key_bytes + value_bytes)
    hc_put32(ptr, <uint32_t>key_bytes)
    hc_put32(ptr + 4, <uint32_t>value_bytes)
    ptr[8] = TYPED_KIND if typed else RECORD_KIND
    hc_put64(ptr + 9, record.clock | (TYPED_CLOCK if typed else 0))
    hc_put64(ptr + 17, origin_of(record, own))
    hc_put64(ptr + 25, <uint64_t>deadline_of(record))
    out.size += ENTRY_HEAD_BYTES
    return 0


cdef int begin_batch_header(OutputBuffer* out, bytes store) except -1:
    """Reserve the batch header and write the store's name into it."""
    cdef size_t size = PyBytes_GET_SIZE(store)
    if size > 255:
        raise OverflowError("the store name is too long")
    reserve(out, BATCH_HEAD_BYTES + size)
    out.ptr[0] = <char>size
    memcpy(out.ptr + BATCH_HEAD_BYTES, PyBytes_AS_STRING(store), size)
    out.size = BATCH_HEAD_BYTES + size
    return 0


cdef int add_deleted(OutputBuffer* out, bytes key, Stamp stamp, bint evicted) except -1:
    """Append a deletion."""
    cdef size_t key_bytes = PyBytes_GET_SIZE(key)
    cdef uint8_t* ptr = <uint8_t*>reserve(out, ENTRY_HEAD_BYTES + key_bytes)
    hc_put32(ptr, <uint32_t>key_bytes)
    hc_put32(ptr + 4, 0)
    ptr[8] = EVICTED_KIND if evicted else TOMBSTONE_KIND
    hc_put64(ptr + 9, stamp.clock)
    hc_put64(ptr + 17, stamp.origin)
    hc_put64(ptr + 25, 0)
    memcpy(ptr + ENTRY_HEAD_BYTES, PyBytes_AS_STRING(key), key_bytes)
    out.size += ENTRY_HEAD_BYTES + key_bytes
    return 0


cdef struct RecordBatch:
    # A message being built. Deletions come first, because they free memory on a full replica.
    OutputBuffer head, deletions, records
    uint32_t count
    Py_ssize_t maximum  # stop at this many bytes


cdef int begin_batch(RecordBatch* batch, str name, Py_ssize_t maximum) except -1:
    memset(batch, 0, sizeof(RecordBatch))
    batch.maximum = maximum
    return begin_batch_header(&batch.head, name.encode())


cdef inline Argument store_name_of(RecordBatch* batch) noexcept:
    return Argument(batch.head.ptr + BATCH_HEAD_BYTES, batch.head.size - BATCH_HEAD_BYTES)


cdef inline bint is_batch_full(RecordBatch* batch) noexcept:
    return <Py_ssize_t>(batch.head.size + batch.deletions.size + batch.records.size) >= batch.maximum


cdef bytes batch_bytes(RecordBatch* batch):
    cdef bytes encoded = PyBytes_FromStringAndSize(NULL, batch.head.size + batch.deletions.size + batch.records.size)
    cdef char* ptr = PyBytes_AS_STRING(encoded)
    hc_put32(<uint8_t*>batch.head.ptr + 1, batch.count)
    memcpy(ptr, batch.head.ptr, batch.head.size)
    if batch.deletions.size:
        memcpy(ptr + batch.head.size, batch.deletions.ptr, batch.deletions.size)
    if batch.records.size:
        memcpy(ptr + batch.head.size + batch.deletions.size, batch.records.ptr, batch.records.size)
    return encoded


cdef void free_batch(RecordBatch* batch) noexcept:
    free(batch.head.ptr)
    free(batch.deletions.ptr)
    free(batch.records.ptr)


cdef bint encode_key(RecordBatch* batch, store, Table table, bytes key, change, size_t longest, deletion_of) except -1:
    """Append a key's record or deletion. Return False if the key needs its own message."""
    cdef Record* record = table.find(key)
    cdef Stamp stamp
    cdef bint evicted = False
    if record != NULL and table.has_expired(record):
        # The store decides whether an expired key is removed.
        record = NULL if store.record(key) is None else table.find(key)
    if record == NULL:
        if not find_deletion(store, table, key, &stamp) or table.deleted.evicted:
            boxed, evicted = deletion_of(store, key, change)
            stamp = unboxed_stamp(boxed)
        if stamp.clock or stamp.origin:
            add_deleted(&batch.deletions, key, stamp, evicted)
            batch.count += 1
        return True
    if record.value_size == OBJECT or value_size(record) + tags_of(record).size >= longest:
        return False
    encode_record(&batch.records, record, table.own)
    batch.count += 1
    return True


cdef int prefetch_keys(Table table, list keys, Py_ssize_t at) except -1:
    """Prefetch the records of the next keys."""
    cdef Lookup[LOOKUP_BATCH_COUNT] sought
    cdef uint32_t index, count = min(len(keys) - at, <Py_ssize_t>LOOKUP_BATCH_COUNT)
    cdef bytes key
    for index in range(count):
        key = keys[at + index]
        sought[index].slot = slot_of(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        sought[index].hashed = hash_of(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
    prefetch_lookups(table, sought, count)
    return 0


def encode_keys_batch(store, list keys not None, Py_ssize_t at, Py_ssize_t most, size_t longest, change, deletion_of):
    """Encode one message with the full records of the next keys (`hypercache.changes.record_batches.encode_keys_batch`)."""
    cdef RecordBatch batch
    cdef Table table = store.table
    cdef bytes key
    cdef list alone = [], encoded = []
    cdef Py_ssize_t first = at
    try:
        begin_batch(&batch, store.name, most)
        while at < len(keys) and not is_batch_full(&batch):
            if (at - first) % LOOKUP_BATCH_COUNT == 0:
                prefetch_keys(table, keys, at)
            key = keys[at]
            at += 1
            if not encode_key(&batch, store, table, key, change, longest, deletion_of):
                alone.append(key)
        if batch.count:
            encoded = keys[first:at]
            if alone:
                left = set(alone)
                encoded = [each for each in encoded if each not in left]
        return batch_bytes(&batch), encoded, alone, at
    finally:
        free_batch(&batch)


def encode_records_batch(store, list keys not None, Py_ssize_t at, Py_ssize_t most, size_t longest, acknowledged, deletion_of):
    """Encode one message for the next changed keys (`hypercache.changes.record_batches.encode_records_batch`)."""
    cdef RecordBatch batch
    cdef Table table = store.table
    cdef str name = store.name
    cdef bytes key
    cdef list encoded = [], alone = []
    cdef object change, last = None
    cdef bint whole = False
    try:
        begin_batch(&batch, name, most)
        while at < len(keys) and not is_batch_full(&batch):
            each = keys[at]
            at += 1
            key, change = each
            if change is not last:
                last = change
                whole = not change.follows
            if (
                whole
                and not (acknowledged and (name, key) in acknowledged)
                and encode_key(&batch, store, table, key, change, longest, deletion_of)
            ):
                encoded.append(each)
            else:
                alone.append(each)
        return batch_bytes(&batch), encoded if batch.count else [], alone, at
    finally:
        free_batch(&batch)
