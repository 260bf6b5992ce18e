# On-disk format of records: ReplicateData frames of version 0x02, with a LogBatch frame after each batch.
#
# `hypercache.persistence` is the reference implementation. This file handles the common cases: setting a string or a packed
# collection, deleting a key, deltas and deadline changes (`peers/deltas.pxi`). It stops at any other frame and at any damage, which
# Python then handles or reports.
#
# Numbers are big-endian; sizes are in bytes:
#
#   header   | magic 4 | version 1 | type 1 | payload size 4 | payload CRC-32 4 |
#   payload  | flags 1 | number in batch 4 | clock 8 | origin 8 | operation 1 |
#            | store size 1 | key size 4 | value size 4 | TTL in ns 8 | store | key | value |

from cpython.memoryview cimport PyMemoryView_FromMemory
from cpython.buffer cimport PyBUF_READ

from hypercache.limits import PERSIST_DEADLINE_ONLY_MIN_BYTES, PERSIST_PART_BYTES
from hypercache.core.checksum import crc32_of_long

cdef extern from *:
    """
    /* CRC-32 (IEEE), slicing-by-8. */
    static uint32_t hc_crc32_tables[8][256];

    static void hc_crc32_make(void) {
        for (uint32_t n = 0; n < 256; n++) {
            uint32_t crc = n;
            for (int bit = 0; bit < 8; bit++) crc = crc & 1 ? crc >> 1 ^ 0xEDB88320 : crc >> 1;
            hc_crc32_tables[0][n] = crc;
        }
        for (int k = 1; k < 8; k++)
            for (int n = 0; n < 256; n++) {
                uint32_t crc = hc_crc32_tables[k - 1][n];
                hc_crc32_tables[k][n] = crc >> 8 ^ hc_crc32_tables[0][crc & 255];
            }
    }

    static inline uint32_t hc_crc32(const uint8_t *p, size_t n) {
        uint32_t (*t)[256] = hc_crc32_tables;
        uint32_t crc = 0xFFFFFFFF;
        for (; n >= 8; p += 8, n -= 8) {
            uint64_t v = hc_read64(p) ^ crc;
            crc = t[7][v & 255] ^ t[6][v >> 8 & 255] ^ t[5][v >> 16 & 255] ^ t[4][v >> 24 & 255]
                ^ t[3][v >> 32 & 255] ^ t[2][v >> 40 & 255] ^ t[1][v >> 48 & 255] ^ t[0][v >> 56];
        }
        for (; n; p++, n--) crc = crc >> 8 ^ t[0][(crc ^ *p) & 255];
        return ~crc;
    }

    /* Clears the upper halves of the vector registers; `hypercache.core.checksum` explains why. */
    static inline void hc_clear_vectors(void) {
    #ifdef __x86_64__
        if (__builtin_cpu_supports("avx")) __asm__ volatile("vzeroupper");
    #endif
    }

    static inline uint32_t hc_u32(const uint8_t *p) { uint32_t v; memcpy(&v, p, 4); return __builtin_bswap32(v); }
    static inline uint64_t hc_u64(const uint8_t *p) { return __builtin_bswap64(hc_read64(p)); }
    static inline void hc_put32(uint8_t *p, uint32_t v) { v = __builtin_bswap32(v); memcpy(p, &v, 4); }
    static inline void hc_put64(uint8_t *p, uint64_t v) { v = __builtin_bswap64(v); memcpy(p, &v, 8); }
    """
    void hc_crc32_make() nogil
    void hc_clear_vectors() nogil
    uint32_t hc_crc32(const uint8_t* data, size_t size) nogil
    uint32_t hc_u32(const uint8_t* at) nogil
    uint64_t hc_u64(const uint8_t* at) nogil
    void hc_put32(uint8_t* at, uint32_t number) nogil
    void hc_put64(uint8_t* at, uint64_t number) nogil

hc_crc32_make()

cdef enum:
    MAGIC = 0x48435241
    FRAME_HEAD_BYTES = 14
    # Version and type.
    RECORD_FRAME = 0x0220
    BATCH_END_FRAME = 0x0163
    NUMBERED = 0x01
    NUMBERED_STAMPED = 0x09
    NUMBERED_BYTES = 5
    RECORD_HEAD_BYTES = 39
    SET_RECORD = 1
    SET_TYPED_RECORD = 7
    DELETE_RECORD = 2
    NS_PER_MS = 1000000
    # From this size on, the faster CRC is worth a call into Python.
    LONG_FRAME_BYTES = 2048
    # Results of `RecordApplier.apply`; 0 means that Python must handle the record.
    APPLIED = 1
    NOT_NEWER = 2

cdef size_t LOG_VALUE_MAX_BYTES = PERSIST_PART_BYTES
cdef size_t LOG_RETIMED_MAX_BYTES = PERSIST_DEADLINE_ONLY_MIN_BYTES
cdef int64_t TTL_MAX_NS = 0x7FFFFFFFFFFFFFFF


cdef inline int64_t crc32_of(const uint8_t* ptr, size_t size) except -1:
    if size < LONG_FRAME_BYTES:
        return hc_crc32(ptr, size)
    checksum = crc32_of_long(PyMemoryView_FromMemory(<char*>ptr, size, PyBUF_READ))
    hc_clear_vectors()
    return checksum


# Writing

cdef struct FrameWriter:
    # Output buffer for the frames of one store.
    OutputBuffer out
    const char* store
    uint8_t store_size
    uint32_t count   # records in the batch, including those of earlier calls
    Py_ssize_t maximum  # stop at this many bytes


cdef inline uint64_t ttl_ns(int64_t deadline, uint64_t clock) noexcept nogil:
    """Convert a deadline to a frame's TTL field (`hypercache.changes.stamps.ttl_of`)."""
    cdef int64_t life = deadline - <int64_t>(clock >> 16)
    if not deadline:
        return 0
    if not life:
        return <uint64_t>-1
    return <uint64_t>TTL_MAX_NS if life > TTL_MAX_NS // NS_PER_MS else <uint64_t>life * NS_PER_MS


cdef uint8_t* begin_frame(FrameWriter* frames, uint8_t flags, size_t size) except NULL:
    """Append a frame with `size` bytes of payload, up to its number. Return the payload, for `end_frame`."""
    cdef uint8_t* ptr = <uint8_t*>reserve(&frames.out, FRAME_HEAD_BYTES + size)
    hc_put32(ptr, MAGIC)
    ptr[4] = RECORD_FRAME >> 8
    ptr[5] = RECORD_FRAME & 255
    hc_put32(ptr + 6, <uint32_t>size)
    frames.out.size += FRAME_HEAD_BYTES + size
    ptr += FRAME_HEAD_BYTES
    ptr[0] = flags
    hc_put32(ptr + 1, frames.count)
    frames.count += 1
    return ptr


cdef inline int end_frame(uint8_t* payload) except -1:
    hc_put32(payload - 4, <uint32_t>crc32_of(payload, hc_u32(payload - 8)))
    return 0


cdef inline uint8_t* begin_record(
    FrameWriter* frames, uint8_t operation, Stamp stamp, size_t key_bytes, size_t value_bytes, int64_t deadline
) except NULL:
    """Like `begin_frame`, but fill the payload up to the key."""
    cdef uint8_t* ptr = begin_frame(frames, NUMBERED_STAMPED, RECORD_HEAD_BYTES + frames.store_size + key_bytes + value_bytes)
    hc_put64(ptr + 5, stamp.clock)
    hc_put64(ptr + 13, stamp.origin)
    ptr[21], ptr[22] = operation, frames.store_size
    hc_put32(ptr + 23, <uint32_t>key_bytes)
    hc_put32(ptr + 27, <uint32_t>value_bytes)
    hc_put64(ptr + 31, ttl_ns(deadline, stamp.clock))
    memcpy(ptr + RECORD_HEAD_BYTES, frames.store, frames.store_size)
    return ptr


cdef bint add_frame(FrameWriter* frames, Record* record, uint64_t own) except -1:
    """Append the frame of a record. Return False if Python must encode it."""
    cdef size_t value_bytes = serialized_size(record)
    cdef uint8_t operation = SET_TYPED_RECORD if is_typed(record) else SET_RECORD
    cdef uint8_t* ptr
    if record.value_size == OBJECT or value_bytes > LOG_VALUE_MAX_BYTES:
        return False
    ptr = begin_record(
        frames, operation, Stamp(record.clock, origin_of(record, own)), key_size(record), value_bytes, deadline_of(record)
    )
    serialize_record(record, ptr + RECORD_HEAD_BYTES + frames.store_size)
    end_frame(ptr)
    return True


cdef bint add_deletion_frame(FrameWriter* frames, store, Table table, bytes key) except -1:
    """Append the tombstone of a missing key. Return False if it has none."""
    cdef uint8_t* ptr
    cdef Stamp stamp
    if not find_deletion(store, table, key, &stamp):
        return False
    ptr = begin_record(frames, DELETE_RECORD, stamp, PyBytes_GET_SIZE(key), 0, 0)
    memcpy(ptr + RECORD_HEAD_BYTES + frames.store_size, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
    end_frame(ptr)
    return True


cdef bint add_stream_frame(FrameWriter* frames, Record* record, uint64_t own) except -1:
    """Append the frame of an object. Return False unless it is a small stream without tags."""
    cdef bytes value
    cdef uint8_t* ptr
    if type(value_of(record)) is not Stream or content_size(record) >= DELTA_VALUE_BYTES or tags_of(record).size:
        return False
    value = bytes(serialized(value_of(record)))
    ptr = begin_record(
        frames, SET_TYPED_RECORD, Stamp(record.clock, origin_of(record, own)), key_size(record), len(value), deadline_of(record)
    )
    memcpy(ptr + RECORD_HEAD_BYTES + frames.store_size, key_ptr(record), key_size(record))
    memcpy(ptr + RECORD_HEAD_BYTES + frames.store_size + key_size(record), PyBytes_AS_STRING(value), len(value))
    end_frame(ptr)
    return True


cdef int add_delta_frame(FrameWriter* frames, IncomingDelta delta) except -1:
    cdef uint8_t* ptr = begin_frame(frames, DELTA_FLAGS, NUMBERED_BYTES + delta_size(&delta))
    write_delta(&delta, 0, ptr + NUMBERED_BYTES)
    return end_frame(ptr)


cdef bint add_delta_frames(FrameWriter* frames, store, Chain chain, Record* record, logged) except -1:
    """Append the steps since a large value's logged version. Return False if those are unknown, or the full value is shorter."""
    cdef OperationLog log = operation_log_of(store)
    cdef Py_ssize_t index = chain.index_of(unboxed_stamp(logged.of(store.name, chain.key)))
    cdef size_t end
    if index < 0 or chain.commands_of(index, chain.count).size >= content_size(record):
        return False
    while <size_t>index < chain.count:
        end = log.merged_end(chain, index)
        add_delta_frame(frames, chain_delta(chain, index, end, Argument(frames.store, frames.store_size), deadline_of(record)))
        index = end
    return True


cdef bint add_key_frames(FrameWriter* frames, store, Table table, bytes key, follows, logged, list bases) except -1:
    """Append a changed key's record, deltas or tombstone. Return False if Python must encode it.

    ``follows`` is the stamp before a change of only the deadline, otherwise 0. ``bases`` gets the key and its stamp if later deltas
    may build on this version.
    """
    cdef Record* record = table.find(key)
    cdef Chain chain
    if record == NULL:
        return add_deletion_frame(frames, store, table, key)
    if table.has_expired(record):
        return False
    chain = operation_log_of(store).chain_to(key, record_stamp(table, record))
    # A flush may have removed the base of a deadline change, but not its result.
    if follows and follows > store.floor and content_size(record) > LOG_RETIMED_MAX_BYTES:
        add_delta_frame(frames, deadline_change(Argument(frames.store, frames.store_size), table, record, follows))
    elif chain is None:
        return add_stream_frame(frames, record, table.own) if record.value_size == OBJECT else add_frame(frames, record, table.own)
    elif logged is None or not add_delta_frames(frames, store, chain, record, logged):
        return False
    if chain is not None or content_size(record) >= DELTA_VALUE_BYTES:
        bases.append((key, boxed_stamp(record_stamp(table, record))))
    return True


cdef int record_bases(store, list bases, logged) except -1:
    for key, stamp in bases:
        logged.record_sent(store.name, key, stamp, is_full_value=True)
    return 0


cdef int begin_frames(FrameWriter* frames, bytes store, uint32_t count, Py_ssize_t maximum) except -1:
    if PyBytes_GET_SIZE(store) > 255:
        raise OverflowError("the store name is too long")
    frames.out.ptr = NULL
    frames.out.size = frames.out.capacity = 0
    frames.store = PyBytes_AS_STRING(store)
    frames.store_size = <uint8_t>PyBytes_GET_SIZE(store)
    frames.count = count
    frames.maximum = maximum
    return 0


cdef inline bint is_full(FrameWriter* frames) noexcept:
    return <Py_ssize_t>frames.out.size >= frames.maximum


def frames_of_copy(copy not None, bytes store not None, uint32_t count, Py_ssize_t maximum, int limit):
    """Encode the next records of a snapshot.

    Args:
        copy: the snapshot.
        store: the store's name.
        count: number of records already in the batch.
        maximum: stop at this many bytes.
        limit: stop at about this many records.

    Returns:
        The frames, their number, and (key, value, deadline, stamp) of each record that Python must encode. At the end of the
        snapshot there are neither frames nor records.
    """
    cdef FrameWriter frames
    if type(copy) is not Snapshot:
        return b"", 0, copy.take(limit)
    begin_frames(&frames, store, count, maximum)
    try:
        rows = (<Snapshot>copy).read(limit, &frames)
        return PyBytes_FromStringAndSize(frames.out.ptr, frames.out.size), frames.count - count, rows
    finally:
        free(frames.out.ptr)


def frames_of_keys(store, bytes name not None, uint32_t count, Py_ssize_t maximum, changes, logged):
    """Encode the current records of changed keys.

    Args:
        store: the store.
        name: its name.
        count: number of records already in the batch.
        maximum: stop at this many bytes.
        changes: iterator of keys, each with its `hypercache.changes.outbox.Change`.
        logged: the `hypercache.changes.acked_stamps.AcknowledgedStamps` of the log; None to leave deltas to Python.

    Returns:
        The frames, their number, and the first (key, change) that Python must encode, or None.
    """
    cdef FrameWriter frames
    cdef Table table = <Table?>store.table
    cdef list bases = []
    cdef bytes key
    cdef object change, last = None, follows = 0
    cdef Record* record
    begin_frames(&frames, name, count, maximum)
    try:
        left = None
        while not is_full(&frames):
            left = next(changes, None)
            if left is None:
                break
            key, change = left
            if change is not last:
                last, follows = change, change.follows
            # A deadline change counts as such only while it is the key's latest change.
            record = table.find(key) if follows else NULL
            is_retimed = record != NULL and boxed_stamp(record_stamp(table, record)) == change.stamp
            if not add_key_frames(&frames, store, table, key, follows if is_retimed else 0, logged, bases):
                break
            left = None
        record_bases(store, bases, logged)
        return PyBytes_FromStringAndSize(frames.out.ptr, frames.out.size), frames.count - count, left
    finally:
        free(frames.out.ptr)


def frames_of_journals(store, bytes name not None, logged not None):
    """Encode the current records of all keys in a store's journals, as one batch. The arguments are as for `frames_of_keys`.

    Return None, with ``logged`` unchanged, if Python must encode one of them.
    """
    cdef FrameWriter frames
    cdef Table table = <Table?>store.table
    cdef dict dirty = table.dirty or {}, received = table.received or {}
    cdef list bases = []
    begin_frames(&frames, name, 0, 0)
    try:
        for key, follows in dirty.items():
            if follows < 0 or not (key in received or add_key_frames(&frames, store, table, key, follows, logged, bases)):
                return None
        for key in received:
            if not add_key_frames(&frames, store, table, key, 0, logged, bases):
                return None
        batch = PyBytes_FromStringAndSize(frames.out.ptr, frames.out.size)
        record_bases(store, bases, logged)
        return batch
    finally:
        free(frames.out.ptr)


# Reading

def whole_batches(bytes data not None, size_t pos, uint64_t base, uint64_t durable):
    """Scan consecutive complete and valid batches.

    Args:
        data: a chunk of a file.
        pos: offset of a batch in the chunk.
        base: file offset of the chunk.
        durable: the durable file offset recorded by the previous batch.

    Returns:
        The end of the last valid batch, and the durable file offset that it records.
    """
    cdef const uint8_t* start = <const uint8_t*>PyBytes_AS_STRING(data)
    cdef const uint8_t* frame
    cdef size_t size = PyBytes_GET_SIZE(data), end = pos, length
    cdef uint32_t count = 0, kind
    cdef uint64_t declared
    while pos <= size and size - pos >= FRAME_HEAD_BYTES:
        frame = start + pos
        length = hc_u32(frame + 6)
        if hc_u32(frame) != MAGIC or length > size - pos - FRAME_HEAD_BYTES:
            break
        kind = frame[4] << 8 | frame[5]
        if kind == RECORD_FRAME:
            if length < NUMBERED_BYTES or not frame[FRAME_HEAD_BYTES] & NUMBERED or hc_u32(frame + FRAME_HEAD_BYTES + 1) != count:
                break
            count += 1
        elif kind != BATCH_END_FRAME or length != 8:
            break
        if crc32_of(frame + FRAME_HEAD_BYTES, length) != hc_u32(frame + 10):
            break
        pos += FRAME_HEAD_BYTES + length
        if kind == BATCH_END_FRAME:
            declared = hc_u64(frame + FRAME_HEAD_BYTES)
            if not durable <= declared <= base + end:
                break
            durable = declared
            end = pos
            count = 0
    return end, durable


def load_records(dict stores not None, bytes data not None, size_t pos, size_t stop, int limit, replay):
    """Load records into their stores, skipping those that are not newer than the stored version.

    Args:
        stores: the stores by name.
        data: complete, validated batches.
        pos: offset of the first record.
        stop: end of the last batch.
        limit: maximum number of records.
        replay: runs the commands of deltas that the core cannot run (`hypercache.store.replica.Replay`).

    Returns:
        The offset reached, the number of records and their highest stamp. If neither `limit` nor `stop` was reached, Python must
        read the next record. The number is -1 if that record is a delta whose commands have failed.
    """
    cdef const uint8_t* start = <const uint8_t*>PyBytes_AS_STRING(data)
    cdef const uint8_t* frame
    cdef Argument name, last_name = Argument(NULL, 0)
    cdef RecordApplier filling = None
    cdef size_t length, key_bytes = 0, value_bytes = 0
    cdef Stamp stamp, latest = Stamp(0, 0)
    cdef IncomingDelta delta
    cdef int64_t deadline
    cdef int count = 0
    if stop > <size_t>PyBytes_GET_SIZE(data):
        raise ValueError("a batch extends past the end of the data")
    while pos < stop and stop - pos >= FRAME_HEAD_BYTES and count < limit:
        frame = start + pos
        length = hc_u32(frame + 6)
        if length > stop - pos - FRAME_HEAD_BYTES:
            break
        if frame[5] == BATCH_END_FRAME & 255:
            pos += FRAME_HEAD_BYTES + length
            continue
        frame += FRAME_HEAD_BYTES
        if length < RECORD_HEAD_BYTES:
            break
        stamp = Stamp(hc_u64(frame + 5), hc_u64(frame + 13))
        if frame[0] == NUMBERED_STAMPED:
            key_bytes, value_bytes = hc_u32(frame + 23), hc_u32(frame + 27)
            if key_bytes > KEY_MAX_BYTES or RECORD_HEAD_BYTES + frame[22] + key_bytes + value_bytes != length:
                break
            name = Argument(<const char*>frame + RECORD_HEAD_BYTES, frame[22])
        elif frame[0] == DELTA_FLAGS and parse_delta(frame + 21, length - 21, stamp, 0, &delta):
            name = delta.store
        else:
            break
        if filling is None or not is_same(&name, &last_name):
            last_name, filling = name, applier_for(stores, name.ptr, name.size)
            if filling is None:
                break
        if frame[0] == NUMBERED_STAMPED:
            deadline = deadline_from(hc_u64(frame + 31), stamp.clock) if hc_u64(frame + 31) else 0
            if not filling.apply(frame[21], name.ptr + name.size, key_bytes, value_bytes, deadline, stamp.clock, stamp.origin):
                break
        elif not filling.accepts_delta(&delta):
            break
        elif not filling.apply_logged_delta(&delta, replay):
            return pos, -1, 0
        if is_later_stamp(stamp, latest):
            latest = stamp
        count += 1
        pos += FRAME_HEAD_BYTES + length
    return pos, count, boxed_stamp(latest)


cdef RecordApplier applier_for(dict stores, const char* name, size_t size):
    """Return an applier for the named store, or None if Python must resolve the name."""
    try:
        store = stores.get(PyBytes_FromStringAndSize(name, size).decode())
    except UnicodeDecodeError:
        return None
    return None if store is None or type(store.table) is not Table else RecordApplier(store)


@cython.final
cdef class RecordApplier:
    """Applies records to a store without journaling them (`hypercache.store.replica.apply_put`, `apply_delete`)."""

    cdef Table table
    cdef object store
    cdef uint64_t floor_clock, floor_origin

    def __cinit__(self, store):
        self.store, self.table = store, store.table
        self.floor_clock, self.floor_origin = store.floor >> 64, store.floor & 0xFFFFFFFFFFFFFFFF

    cdef bint accepts_delta(self, IncomingDelta* delta) noexcept:
        """Return whether a delta builds on the stored version."""
        return is_later_stamp(delta.base, Stamp(self.floor_clock, self.floor_origin)) and builds_on_record(self.table, delta)

    cdef bint apply_logged_delta(self, IncomingDelta* delta, replay) except -1:
        """Apply an accepted delta. Return False if its commands do not run."""
        return apply_delta(self.store, self.table, delta, replay)

    cdef int apply(
        self, int operation, const char* key, size_t size, size_t value_bytes, int64_t deadline, uint64_t clock, uint64_t origin
    ) except -1:
        """Apply a put or a delete unless the stored version is at least as new. Return 0 if Python must handle it."""
        return self.apply_hashed(operation, key, size, value_bytes, deadline, clock, origin, slot_of(key, size), hash_of(key, size))

    cdef int apply_hashed(
        self,
        int operation,
        const char* key,
        size_t size,
        size_t value_bytes,
        int64_t deadline,
        uint64_t clock,
        uint64_t origin,
        uint32_t slot,
        uint64_t hashed,
    ) except -1:
        """Like `apply`, with the key's slot and hash already computed."""
        cdef Table table = self.table
        cdef Record* record
        cdef Argument value, tags
        cdef uint32_t kind = 0
        cdef Stamp deleted
        cdef bint had_deadline
        value.ptr, value.size, tags.size = key + size, value_bytes, 0
        if not clock and not origin:
            return 0
        if operation == SET_RECORD or operation == SET_TYPED_RECORD:
            if operation == SET_TYPED_RECORD and not parse_typed(&value, &tags, &kind):
                return 0
            if value.size > INLINE_MAX_BYTES:
                # Stored as a Python object.
                return 0
            if deadline and deadline <= table.now:
                return 0
        elif operation != DELETE_RECORD:
            return 0
        if clock < self.floor_clock or (clock == self.floor_clock and origin <= self.floor_origin):
            return NOT_NEWER
        record = table.find_in(slot, hashed, key, size)
        if record != NULL:
            if clock < record.clock or (clock == record.clock and origin <= origin_of(record, table.own)):
                return NOT_NEWER
        elif find_tombstone(table, slot, key, size, &deleted):
            if not is_later_stamp(Stamp(clock, origin), deleted):
                return NOT_NEWER
            discard_tombstone(table, slot, key, size)
        if clock > table.clock:
            table.clock = clock
        if operation != DELETE_RECORD:
            table.write(
                key, size, value.ptr, value.size, kind, deadline, clock, origin, slot, hashed, &tags if tags.size else NULL, False
            )
            if kind and value.ptr[0] == EXPIRING_CODE:
                self.store.watch_deadline(PyBytes_FromStringAndSize(key, size), soonest_in_packed(value.ptr, value.size))
            return APPLIED
        had_deadline = record != NULL and record.key_size & EXPIRES != 0
        table.end_lease(key, size, slot)
        if record != NULL:
            table.remove(key, size, slot, hashed)
        note_removal(table, slot, key, size, Stamp(clock, origin), had_deadline)
        return APPLIED


cdef inline int64_t deadline_from(uint64_t life, uint64_t clock) noexcept nogil:
    """Convert a frame's TTL field to a deadline (`hypercache.changes.stamps.deadline_of`)."""
    cdef int64_t since = <int64_t>life
    # Round up: C division truncates towards zero.
    return max(<int64_t>1, <int64_t>(clock >> 16) + since // NS_PER_MS + (since > 0 and since % NS_PER_MS != 0))
