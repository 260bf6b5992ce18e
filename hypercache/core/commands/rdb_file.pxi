# Bulk conversion between RDB file entries and records or commands, for backup and import (`hypercache.transfer`).

cdef enum:
    RDB_IDLE = 248
    RDB_FREQUENCY = 249
    RDB_EXPIRY_MS = 252
    RDB_LZF = 3
    RDB_STRING_MAX_BYTES = 1 << 26  # longer strings are left to Python
    RDB_BATCH_BYTES = 1 << 18


def rdb_entries(Table table not None, uint32_t slot, int64_t now_ms):
    """Encode the live keys of a slot. Return the entries, their number, and the keys that Python must encode."""
    cdef RecordArray found = RecordArray()
    cdef OutputBuffer out
    cdef Record* record
    cdef int64_t deadline
    cdef size_t begin
    cdef uint32_t i
    cdef Py_ssize_t count = 0
    cdef list others = []
    out.ptr, out.size, out.capacity = NULL, 0, 0
    found.gather(table.slot_node(slot))
    try:
        for i in range(found.count):
            record, begin = found.ptr[i], out.size
            deadline = deadline_of(record)
            if deadline:
                if deadline <= now_ms:
                    continue
                add(&out, b"\xfc", 1)
                add(&out, <char*>&deadline, 8)
            if not tags_of(record).size and add_rdb_value(record, True, &out):
                count += 1
            else:
                out.size = begin
                others.append(key_of(record))
        return PyBytes_FromStringAndSize(out.ptr, out.size), count, others
    finally:
        free(out.ptr)


cdef bint read_rdb_length(const uint8_t** cursor, const uint8_t* end, size_t* length) noexcept nogil:
    """Read a length of up to 32 bits. Return False if the data is incomplete or has another encoding."""
    cdef const uint8_t* ptr = cursor[0]
    cdef int size
    if ptr >= end or ptr[0] > 0x80:
        return False
    size = 1 if ptr[0] < 0x40 else 2 if ptr[0] < 0x80 else 5
    if end - ptr < size:
        return False
    if size == 5:
        length[0] = <size_t>ptr[1] << 24 | ptr[2] << 16 | ptr[3] << 8 | ptr[4]
    else:
        length[0] = ptr[0] if size == 1 else (ptr[0] & 63) << 8 | ptr[1]
    cursor[0] = ptr + size
    return True


cdef bint lzf_decompress(const uint8_t* ptr, const uint8_t* end, char* out, size_t size) noexcept nogil:
    """Decompress LZF data to exactly `size` bytes. Return False if it is damaged."""
    cdef size_t done = 0, count, back, i
    cdef uint8_t control
    while ptr < end:
        control = ptr[0]
        ptr += 1
        if control < 32:
            count = control + 1
            if count > <size_t>(end - ptr) or count > size - done:
                return False
            memcpy(out + done, ptr, count)
            ptr += count
        else:
            count = control >> 5
            if end - ptr < (2 if count == 7 else 1):
                return False
            if count == 7:
                count += ptr[0]
                ptr += 1
            count += 2
            back = ((control & 31) << 8 | ptr[0]) + 1
            ptr += 1
            if back > done or count > size - done:
                return False
            for i in range(done, done + count):
                out[i] = out[i - back]
        done += count
    return done == size


cdef bint copy_rdb_string(const uint8_t** cursor, const uint8_t* end, OutputBuffer* out) except -1:
    """Append an RDB string as a bulk string. Return False if it is incomplete, long or damaged."""
    cdef const uint8_t* ptr = cursor[0]
    cdef size_t size = 0, raw_size = 0
    cdef int32_t number = 0
    cdef char[NUMBER_MAX_BYTES] digits
    if ptr >= end:
        return False
    if 0xC0 <= ptr[0] < 0xC0 + RDB_LZF:
        size = 1 << (ptr[0] & 3)
        ptr += 1
        if size > <size_t>(end - ptr):
            return False
        memcpy(&number, ptr, size)
        add_bulk(out, digits, format_int64(<int8_t>number if size == 1 else <int16_t>number if size == 2 else number, digits))
    elif ptr[0] == 0xC0 + RDB_LZF:
        ptr += 1
        if not read_rdb_length(&ptr, end, &size) or not read_rdb_length(&ptr, end, &raw_size):
            return False
        if size > <size_t>(end - ptr) or raw_size > RDB_STRING_MAX_BYTES:
            return False
        add_number(out, c"$", raw_size)
        if not lzf_decompress(ptr, ptr + size, reserve(out, raw_size), raw_size):
            return False
        out.size += raw_size
        add(out, b"\r\n", 2)
    else:
        if not read_rdb_length(&ptr, end, &size) or size > <size_t>(end - ptr) or size > RDB_STRING_MAX_BYTES:
            return False
        add_bulk(out, <const char*>ptr, size)
    cursor[0] = ptr + size
    return True


def rdb_string_commands(bytearray data not None, Py_ssize_t pos, int64_t now_ms, int64_t shift_ms):
    """Convert consecutive string entries of an RDB file to SET commands, up to the first entry that Python must read.

    `shift_ms` is added to each deadline, and keys that have expired by `now_ms` are dropped. Returns the commands, the position
    after the last converted entry, the number of commands, and the number of expired keys.
    """
    cdef const uint8_t* base = <const uint8_t*><char*>data
    cdef const uint8_t* end = base + len(data)
    cdef const uint8_t* ptr
    cdef OutputBuffer out
    cdef int64_t deadline
    cdef size_t begin, idle = 0
    cdef Py_ssize_t count = 0, expired = 0
    cdef char[NUMBER_MAX_BYTES] digits
    if not 0 <= pos <= len(data) or not 0 <= shift_ms < NEVER // 2:
        raise ValueError("the position or the shift is out of range")
    out.ptr, out.size, out.capacity = NULL, 0, 0
    try:
        while out.size < RDB_BATCH_BYTES:
            ptr, begin, deadline = base + pos, out.size, 0
            if end - ptr > 8 and ptr[0] == RDB_EXPIRY_MS:
                memcpy(&deadline, ptr + 1, 8)
                if not 0 < deadline < NEVER // 2:
                    break
                deadline += shift_ms
                ptr += 9
            if end - ptr > 1 and ptr[0] == RDB_FREQUENCY:
                ptr += 2
            elif ptr < end and ptr[0] == RDB_IDLE:
                ptr += 1
                if not read_rdb_length(&ptr, end, &idle):
                    break
            if ptr >= end or ptr[0]:
                break
            ptr += 1
            add_number(&out, c"*", 5 if deadline else 3)
            add_bulk(&out, b"SET", 3)
            if not copy_rdb_string(&ptr, end, &out) or not copy_rdb_string(&ptr, end, &out):
                out.size = begin
                break
            pos = ptr - base
            if deadline and deadline <= now_ms:
                out.size = begin
                expired += 1
                continue
            if deadline:
                add_bulk(&out, b"PXAT", 4)
                add_bulk(&out, digits, format_int64(deadline, digits))
            count += 1
        return PyBytes_FromStringAndSize(out.ptr, out.size), pos, count, expired
    finally:
        free(out.ptr)
