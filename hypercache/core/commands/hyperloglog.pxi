# HyperLogLog commands. `hypercache.resp.commands.types.hll` documents the string format and produces identical values.

cdef enum:
    REGISTERS_COUNT = 1 << 14
    RUN_BITS = 50
    HLL_HEAD_BYTES = 16
    DENSE_BYTES = HLL_HEAD_BYTES + REGISTERS_COUNT * 6 // 8
    DENSE = 0
    SPARSE = 1
    SPARSE_HIGHEST = 32
    # The cache of estimates, and the size up to which an estimate is about as quick as a lookup.
    ESTIMATES_COUNT = 64
    UNCACHED_MAX_BYTES = 128

# Recently counted strings, and their estimates, by the hash of the key. Redis keeps the estimate in the string's header, but here a
# read must not change the value.
cdef list counted_strings = [b""] * ESTIMATES_COUNT
cdef int64_t[ESTIMATES_COUNT] counted_estimates

cdef extern from *:
    """
    static inline uint64_t hc_little(const uint8_t *at, size_t size)
    {
        uint64_t found = 0;
        while (size--)
            found = found << 8 | at[size];
        return found;
    }

    /* MurmurHash64A */
    static uint64_t hc_murmur(const uint8_t *at, size_t size, uint64_t seed)
    {
        const uint64_t multiplier = 0xC6A4A7935BD1E995ULL;
        uint64_t found = seed ^ size * multiplier, part;
        for (; size >= 8; at += 8, size -= 8) {
            part = hc_little(at, 8) * multiplier;
            part = (part ^ part >> 47) * multiplier;
            found = (found ^ part) * multiplier;
        }
        if (size)
            found = (found ^ hc_little(at, size)) * multiplier;
        found = (found ^ found >> 47) * multiplier;
        return found ^ found >> 47;
    }
    """
    uint64_t hc_murmur(const uint8_t* at, size_t size, uint64_t seed) noexcept nogil
    int __builtin_ctzll(unsigned long long bits) noexcept nogil


def murmur64(bytes data not None, uint64_t seed, /):
    """Return the hash of ``data`` for an unsigned 64-bit seed. It is the same on every platform and in every release."""
    return hc_murmur(<const uint8_t*>PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), seed)


cdef bint decode_registers(const uint8_t* ptr, size_t size, uint8_t* registers) noexcept nogil:
    """Decode into one byte per register. Return False if the string is not a valid HyperLogLog."""
    cdef const uint8_t* end = ptr + size
    cdef uint32_t four
    cdef int index = 0, count, number
    if size < HLL_HEAD_BYTES or memcmp(ptr, b"HYLL", 4) or ptr[4] > SPARSE or (ptr[4] == DENSE and size != DENSE_BYTES):
        return False
    if ptr[4] == DENSE:
        ptr += HLL_HEAD_BYTES
        while index < REGISTERS_COUNT:
            four = <uint32_t>ptr[0] | <uint32_t>ptr[1] << 8 | <uint32_t>ptr[2] << 16
            registers[index] = four & 63
            registers[index + 1] = four >> 6 & 63
            registers[index + 2] = four >> 12 & 63
            registers[index + 3] = four >> 18
            index += 4
            ptr += 3
        return True
    ptr += HLL_HEAD_BYTES
    while ptr < end:
        number = 0
        if ptr[0] & 0x80:
            number, count = (ptr[0] >> 2 & 31) + 1, (ptr[0] & 3) + 1
        elif ptr[0] & 0x40:
            if ptr + 1 == end:
                return False
            count = ((ptr[0] & 63) << 8 | ptr[1]) + 1
            ptr += 1
        else:
            count = (ptr[0] & 63) + 1
        ptr += 1
        if index + count > REGISTERS_COUNT:
            return False
        memset(registers + index, number, count)
        index += count
    return index == REGISTERS_COUNT


cdef size_t encode_sparse(const uint8_t* registers, uint8_t* ptr, size_t maximum) noexcept nogil:
    """Write the sparse encoding. Return its size, or 0 if it is too long or a register is too high for it."""
    cdef int index = 0, count, some
    cdef uint8_t number
    cdef size_t size = 0
    while index < REGISTERS_COUNT:
        number = registers[index]
        count = <int>hc_skip(registers + index, REGISTERS_COUNT - index, number)
        index += count
        if number > SPARSE_HIGHEST or size > maximum:
            return 0
        if not number:
            if count > 64:
                ptr[size] = <uint8_t>(0x40 | (count - 1) >> 8)
                size += 1
            ptr[size] = <uint8_t>(count - 1)
            size += 1
        while number and count:
            some = min(count, 4)
            ptr[size] = <uint8_t>(0x80 | (number - 1) << 2 | (some - 1))
            size += 1
            count -= some
    return size if size <= maximum else 0


cdef void encode_dense(const uint8_t* registers, uint8_t* ptr) noexcept nogil:
    """Write the dense encoding, 6 bits per register."""
    cdef uint32_t four
    cdef int index
    for index in range(0, REGISTERS_COUNT, 4):
        four = registers[index] | registers[index + 1] << 6 | registers[index + 2] << 12 | registers[index + 3] << 18
        ptr[0], ptr[1], ptr[2] = <uint8_t>four, <uint8_t>(four >> 8), <uint8_t>(four >> 16)
        ptr += 3


cdef void tally(const uint8_t* registers, int* counts) noexcept nogil:
    """Build the histogram of register values."""
    cdef int[4][64] tables
    cdef int index = 0, number
    memset(tables, 0, sizeof(tables))
    # With one table, equal neighbors would stall on the same counter.
    while index < REGISTERS_COUNT:
        tables[0][registers[index]] += 1
        tables[1][registers[index + 1]] += 1
        tables[2][registers[index + 2]] += 1
        tables[3][registers[index + 3]] += 1
        index += 4
    for number in range(64):
        counts[number] = tables[0][number] + tables[1][number] + tables[2][number] + tables[3][number]


cdef bint tally_runs(const uint8_t* ptr, size_t size, int* counts) noexcept nogil:
    """Build the histogram directly from the sparse encoding. Return False if the value is not valid and sparse."""
    cdef const uint8_t* end = ptr + size
    cdef int index = 0, count, number
    if size < HLL_HEAD_BYTES or memcmp(ptr, b"HYLL", 4) or ptr[4] != SPARSE:
        return False
    memset(counts, 0, 64 * sizeof(int))
    ptr += HLL_HEAD_BYTES
    while ptr < end:
        number = 0
        if ptr[0] & 0x80:
            number, count = (ptr[0] >> 2 & 31) + 1, (ptr[0] & 3) + 1
        elif ptr[0] & 0x40:
            if ptr + 1 == end:
                return False
            count = ((ptr[0] & 63) << 8 | ptr[1]) + 1
            ptr += 1
        else:
            count = (ptr[0] & 63) + 1
        ptr += 1
        index += count
        counts[number] += count
    return index == REGISTERS_COUNT


cdef int64_t estimate(int* counts) noexcept nogil:
    """Estimate the cardinality from the histogram."""
    cdef double total = REGISTERS_COUNT, z
    cdef int number
    if counts[0] == REGISTERS_COUNT:
        return 0
    z = total * tau((total - counts[RUN_BITS + 1]) / total)
    for number in range(RUN_BITS, 0, -1):
        z = (z + counts[number]) * 0.5
    z += total * sigma(counts[0] / total)
    return <int64_t>(0.721347520444481703680 * total * total / z + 0.5)


cdef double sigma(double x) noexcept nogil:
    cdef double y = 1, z = x, before = -1
    while before != z:
        x *= x
        before = z
        z += x * y
        y += y
    return z


cdef double tau(double x) noexcept nogil:
    cdef double y = 1, z = 1 - x, before = -1
    if x == 0 or x == 1:
        return 0
    while before != z:
        x = sqrt(x)
        before = z
        y *= 0.5
        z -= (1 - x) * (1 - x) * y
    return z / 3


cdef void merge_registers(uint8_t* registers, const uint8_t* others) noexcept nogil:
    cdef size_t index
    for index in range(REGISTERS_COUNT):
        registers[index] = max(registers[index], others[index])


cdef bint count_one(Engine engine, StringLookup* string, OutputBuffer* out) except -1:
    """Run PFCOUNT on one existing key."""
    cdef uint8_t* registers = <uint8_t*>engine.core.scratch
    cdef size_t index = string.found.hashed % ESTIMATES_COUNT
    cdef bint caches = UNCACHED_MAX_BYTES < string.size <= DENSE_BYTES
    cdef Argument value = Argument(<const char*>string.ptr, string.size), cached
    cdef int[64] counts
    cdef int64_t result = counted_estimates[index]
    view_bytes(counted_strings[index], &cached)
    if not caches or not is_same(&value, &cached):
        if not tally_runs(string.ptr, string.size, counts):
            if not decode_registers(string.ptr, string.size, registers):
                return False
            tally(registers, counts)
        result = estimate(counts)
        if caches:
            counted_strings[index] = bytes_of(&value)
            counted_estimates[index] = result
    count_read(engine, &string.found)
    add_number(out, c":", result)
    return True


cdef bint run_hyperloglog(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run PFADD, PFCOUNT or PFMERGE. Return False, with nothing changed, to fall back to Python."""
    cdef Table table = engine.table
    cdef uint8_t* registers = <uint8_t*>engine.core.scratch
    cdef uint8_t* others = registers + REGISTERS_COUNT
    cdef Request[KEYS_COUNT] keys
    cdef Record* records[KEYS_COUNT]
    cdef int op = request.op, i, index, count = 1
    cdef bint dense = False, changed = False
    cdef int[64] counts
    cdef uint64_t hashed
    cdef uint8_t run
    cdef Argument string
    cdef StringLookup first
    if (op != PFADD and request.count > KEYS_COUNT) or (engine.core.grows[op] and not engine.ensure_memory()):
        return False
    keys[0] = request[0]
    if op != PFADD:
        count = engine.prepare_keys(request, 1, 1, keys)
    for i in range(count):
        if not engine.find(&keys[i], &records[i]) or (records[i] != NULL and records[i].value_size & PACKED):
            return False
    if op == PFADD and edit_large_string(engine, request, a, records[0], out):
        return True
    if op == PFCOUNT and count == 1 and records[0] != NULL:
        first.found = KeyLookup(&a[1], request.slot, request.hashed, records[0], 0)
        return view_string(&first) and count_one(engine, &first, out)
    memset(registers, 0, REGISTERS_COUNT)
    for i in range(count):
        if records[i] == NULL:
            continue
        if not decode_registers(<uint8_t*>value_ptr(records[i]), records[i].value_size, others if i else registers):
            return False
        dense = dense or value_ptr(records[i])[4] == DENSE
        if i:
            merge_registers(registers, others)
    if op == PFADD:
        changed = records[0] == NULL
        for i in range(2, request.count):
            hashed = hc_murmur(<const uint8_t*>a[i].ptr, a[i].size, 0xADC83B19ULL)
            index, run = hashed & (REGISTERS_COUNT - 1), __builtin_ctzll(hashed >> 14 | 1ULL << RUN_BITS) + 1
            if registers[index] < run:
                registers[index] = run
                changed = True
    if op != PFCOUNT and (changed or op == PFMERGE):
        string.ptr, string.size = <const char*>others, encode_hyperloglog(engine, registers, others, dense)
        if op == PFADD and table.dirty is not None and string.size >= DELTA_VALUE_BYTES:
            return False
    for i in range(count):
        engine.count_lookup(records[i])
        if records[i] != NULL:
            table.count_use(records[i])
    if op == PFCOUNT:
        tally(registers, counts)
        add_number(out, c":", estimate(counts))
        return True
    if changed or op == PFMERGE:
        engine.set(&a[1], &string, 0 if records[0] == NULL else deadline_of(records[0]), request.slot, request.hashed, 0, True)
    if op == PFADD:
        add_number(out, c":", changed)
    else:
        add(out, b"+OK\r\n", 5)
    return True


cdef size_t encode_hyperloglog(Engine engine, const uint8_t* registers, uint8_t* ptr, bint dense) except 0:
    """Encode a HyperLogLog, sparse if possible. Return its size."""
    cdef size_t size = 0, maximum = max(<Py_ssize_t>HLL_HEAD_BYTES, <Py_ssize_t>engine.core.server.packing.hll_sparse_max_bytes)
    if not dense:
        size = encode_sparse(registers, ptr + HLL_HEAD_BYTES, maximum - HLL_HEAD_BYTES)
    if not size:
        encode_dense(registers, ptr + HLL_HEAD_BYTES)
    memcpy(ptr, b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80", HLL_HEAD_BYTES)
    ptr[4] = SPARSE if size else DENSE
    return HLL_HEAD_BYTES + size if size else DENSE_BYTES
