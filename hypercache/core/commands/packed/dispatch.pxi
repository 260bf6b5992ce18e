# Dispatch for commands on packed collections. Rare cases and errors fall back to Python.

cdef enum Outcome:
    FALLBACK  # Python must run the command; nothing has changed
    UNCHANGED      # the reply is written and the value is unchanged
    CHANGED


cdef bint run_on_packed(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a command on one collection. Return False, with nothing changed, to fall back to Python."""
    cdef int op = request.op
    cdef bint changes = engine.core.writes[op]
    cdef Record* record
    if engine.core.grows[op] and not engine.ensure_memory():
        return False
    record = engine.table.find_in(request.slot, request.hashed, a[1].ptr, a[1].size)
    if record != NULL and record.key_size & EXPIRES and deadline_of(record) <= engine.table.now:
        # Python deletes the expired key after validating the arguments.
        return False
    if names_fields(op) or (record != NULL and family_of(op) == FAMILY_HASH and is_large_expiring_hash(record)):
        return run_on_hash_fields(engine, request, a, record, out)
    if record == NULL:
        if op in (HSET, HMSET, HSETNX, HINCRBYFLOAT, HINCRBY, SADD, LPUSH, RPUSH, ZADD, ZINCRBY, GEOADD):
            return change_packed(engine, request, a, record, out)
        if op == XADD:
            return append_entry(engine, request, a, record, Stream(), out)
        return reply_missing(engine, request, a, out)
    if record.value_size == OBJECT:
        return run_on_large(engine, request, a, record, out)
    if record.value_size < PACKED:
        return False
    return change_packed(engine, request, a, record, out) if changes else read_packed(engine, request, a, record, out)


cdef bint reply_missing(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Reply for a missing key. Return False to fall back to Python."""
    cdef int op = request.op, count = request.count
    cdef int64_t wanted = 0
    cdef Ranked empty
    if (op in (LLEN, SCARD, HLEN, ZCARD) and count == 2) or (op in (SISMEMBER, HEXISTS, HSTRLEN) and count == 3):
        add(out, b":0\r\n", 4)
    elif (op in (HGET, ZSCORE, ZRANK, ZREVRANK) and count == 3) or (op in (LPOP, RPOP) and count == 2):
        engine.reply_nil(out)
    elif op in (LPOP, RPOP) and count == 3 and to_int64(a[2].ptr, a[2].size, &wanted) and wanted >= 0:
        if engine.resp3:
            add(out, b"_\r\n", 3)
        else:
            add(out, b"*-1\r\n", 5)
    elif op in (SREM, HDEL, ZREM) and count >= 3:
        add(out, b":0\r\n", 4)
    elif op == HMGET and count >= 3:
        add_number(out, c"*", count - 2)
        for _ in range(count - 2):
            engine.reply_nil(out)
    elif op in (HKEYS, HVALS, SMEMBERS, HGETALL) and count == 2:
        add_number(out, (c"~" if op == SMEMBERS else c"%" if op == HGETALL else c"*") if engine.resp3 else c"*", 0)
    elif op in (ZRANGEBYSCORE, ZREVRANGEBYSCORE):
        empty.members, empty.count, empty.order = NULL, 0, NULL
        if not reply_range(engine, request, a, &empty, out):
            return False
    elif op == ZSCAN and count == 3 and a[2].size == 1 and a[2].ptr[0] == c"0":
        add(out, b"*2\r\n$1\r\n0\r\n*0\r\n", 15)
    else:
        return False
    engine.table.misses += 1
    return True


cdef inline bint has_blocked_client(Engine engine, Argument* key) except -1:
    """Return whether a client is blocked on a key (BLPOP), so that a compiled command must not change it."""
    awaited = engine.store.awaited
    return awaited is not None and not engine.serves_waiters and (engine.store, bytes_of(key)) in awaited.awaited_keys


cdef inline bint has_claims(Engine engine) except -1:
    """Return True if blocked clients are about to get some key's data."""
    cdef object awaited = engine.store.awaited
    return awaited is not None and awaited.awaited_keys and awaited.has_claims


cdef inline bint competes_with_waiters(Engine engine, Request* request) except -1:
    """Return True if the command may remove or see data that a blocked client waits for. Python orders it after those clients."""
    cdef int i
    if engine.core.deletes[request.op] or (engine.core.blocks[request.op] and engine.core.sees_queues[request.op]):
        awaited = engine.store.awaited
        if awaited is None or not awaited.awaited_keys:
            return False
    elif not (engine.core.sees_queues[request.op] and has_claims(engine)):
        return False
    for i in range(1, request.count):
        if has_blocked_client(engine, &engine.reader.arguments[request.first + i]):
            return True
    return False


cdef int remove_key(Engine engine, Argument* key, uint32_t slot, uint64_t hashed) except -1:
    """Delete an existing key with a new stamp, and journal the deletion (`hypercache.store.store.Store.delete`)."""
    cdef Table table = engine.table
    cdef bytes name
    cdef Record* record = table.find_in(slot, hashed, key.ptr, key.size) if table.forgets_volatile else NULL
    cdef bint had_deadline = record != NULL and record.key_size & EXPIRES != 0
    table.remove(key.ptr, key.size, slot, hashed)
    if table.dirty is not None:
        name = PyBytes_FromStringAndSize(key.ptr, key.size)
        table.clock += 1
        table.dirty[name] = 0
        if not table.alone:
            note_removal(table, slot, key.ptr, key.size, Stamp(table.clock, table.own), had_deadline)
    return 0


cdef inline bint fits(PackedBuilder* builder, int code) noexcept nogil:
    """Return whether a value is within the count limit of the packed encoding."""
    return builder.count <= (COMPACT_MAX_COUNT if code <= SET_CODE else 2 * COMPACT_MAX_COUNT)


cdef inline bint find_string(PackedReader* value, Argument* wanted, int step, Argument* found) noexcept nogil:
    """Advance the cursor past the first string equal to `wanted`, comparing every `step`-th item."""
    cdef Argument other
    cdef int _
    while value.count:
        next_string(value, found)
        if is_same(found, wanted):
            return True
        for _ in range(step - 1):
            next_string(value, &other)
    return False


cdef inline int code_for(int op) noexcept nogil:
    """Return the code of the type that a command works on."""
    cdef int family = family_of(op)
    if family == FAMILY_HASH:
        return HASH_CODE
    if family == FAMILY_SET:
        return SET_CODE
    if family == FAMILY_LIST:
        return LIST_CODE
    return ZSET_CODE if family == FAMILY_ZSET else STREAM_CODE


cdef inline void bound(int64_t* first, int64_t* last, int64_t size) noexcept nogil:
    """Convert an inclusive range with optional negative indexes to a half-open one. An empty range becomes (0, 0)."""
    first[0] = max(<int64_t>0, first[0] + size) if first[0] < 0 else first[0]
    last[0] = min(last[0] + size if last[0] < 0 else last[0], size - 1) + 1
    if first[0] >= last[0]:
        first[0] = last[0] = 0


cdef bint read_packed(Engine engine, Request* request, Argument* a, Record* record, OutputBuffer* out) except -1:
    """Run a read command on an existing packed value."""
    cdef int code = code_for(request.op)
    cdef PackedReader value
    cdef bint done
    if not open_record(record, code, &value) and not (code == HASH_CODE and open_expiring(record, engine.table.now, &value)):
        return False
    if code == HASH_CODE:
        done = read_hash(engine, request, a, &value, out)
    elif code == SET_CODE:
        done = read_set(engine, request, a, &value, out)
    elif code == LIST_CODE:
        done = read_list(engine, request, a, &value, out)
    else:
        done = read_zset(engine, request, a, &value, out)
    if done:
        engine.table.hits += 1
        engine.table.count_use(record)
    return done


cdef int add_strings(OutputBuffer* out, PackedReader* value, int skipped=0) except -1:
    """Append the remaining items as bulk strings. Of each pair, `skipped` < 0 keeps only the first, > 0 only the second."""
    cdef Argument string
    while value.count:
        next_string(value, &string)
        if not skipped:
            add_bulk(out, string.ptr, string.size)
        elif skipped > 0:
            next_string(value, &string)
            add_bulk(out, string.ptr, string.size)
        else:
            add_bulk(out, string.ptr, string.size)
            next_string(value, &string)
    return 0


cdef bint change_packed(Engine engine, Request* request, Argument* a, Record* record, OutputBuffer* out) except -1:
    """Run a command that changes or creates a packed value."""
    cdef int op = request.op, code = code_for(request.op)
    cdef int64_t deadline = 0
    cdef int outcome
    cdef bint expires = False
    cdef PackedReader value
    cdef PackedBuilder builder
    cdef Argument text
    cdef size_t replies = out.size
    if op in (LPUSH, RPUSH, ZADD, ZINCRBY, GEOADD) and has_blocked_client(engine, &a[1]):
        return False
    if record == NULL:
        begin_empty(&builder, engine.core.scratch)
    elif open_record(record, code, &value):
        begin_with(&builder, engine.core.scratch, &value)
        deadline = deadline_of(record)
    elif code == HASH_CODE and open_expiring(record, engine.table.now, &value):
        # A hash with field TTLs has a longer header, and deadlines after its fields.
        begin_with(&builder, engine.core.scratch + EXPIRING_HEAD_BYTES, &value)
        deadline, expires = deadline_of(record), True
    else:
        return False
    if code == HASH_CODE:
        outcome = change_hash(engine, request, a, &builder, out)
    elif op == SPOP:
        outcome = pop_random_packed(engine, request, a, &value, &builder, out)
    elif code == SET_CODE:
        outcome = change_set(request, a, &builder, out)
    elif code == LIST_CODE:
        outcome = change_list(request, a, &builder, out)
    else:
        outcome = change_zset(engine, request, a, &builder, out)
    if (
        expires
        and outcome == CHANGED
        and builder.count
        and not (fits(&builder, code) and keep_deadlines(&builder, &value, request, a, &text))
    ):
        out.size = replies
        return False
    if not outcome or not fits(&builder, code):
        out.size = replies
        return engine.core.grows[op] and may_outgrow(request, a, record) and outgrow(engine, request, a, record, out)
    engine.count_lookup(record)
    if outcome == UNCHANGED:
        return True
    if builder.count:
        if not expires:
            finish(&builder, code, &text)
        elif text.ptr[0] == HASH_CODE:
            engine.store.unwatch_fields(bytes_of(&a[1]))
        engine.set(&a[1], &text, deadline, request.slot, request.hashed, PACKED, True)
        return True
    remove_key(engine, &a[1], request.slot, request.hashed)
    return True


cdef inline size_t start_of(PackedBuilder* builder, Argument* string) noexcept nogil:
    """Return the offset of the encoded element that contains a string."""
    return string.ptr - builder.ptr - (packed_size(string.size) - string.size)
