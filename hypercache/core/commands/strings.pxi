# String commands, and the expiry and multi-key commands that work on any type.


cdef inline bint string_of(Record* record, Argument* string) noexcept:
    """Get a record's string, which is inline or an object. Return False for any other value."""
    if not is_string(record):
        return False
    if record.value_size == OBJECT:
        view_bytes(<bytes>object_ref_of(record).value, string)
    else:
        string.ptr, string.size = value_ptr(record), record.value_size
    return True


cdef bint read_string(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a command that reads one key."""
    cdef Table table = engine.table
    cdef int op = request.op, count = request.count
    cdef Record* record
    cdef int64_t deadline, first, last, size
    cdef Argument string = Argument(NULL, 0)
    if op in (GETRANGE, SUBSTR):
        if count != 4 or not to_int64(a[2].ptr, a[2].size, &first) or not to_int64(a[3].ptr, a[3].size, &last):
            return False
    elif count != 2:
        return False
    if not engine.find(request, &record):
        return False
    if op in (TTL, PTTL, EXPIRETIME, PEXPIRETIME):
        engine.count_lookup(record)
        if record == NULL:
            add(out, b":-2\r\n", 5)
            return True
        deadline = deadline_of(record)
        if not deadline:
            add(out, b":-1\r\n", 5)
            return True
        if op in (TTL, PTTL):
            deadline = max(<int64_t>0, deadline - table.now)
        add_number(out, c":", deadline // 1000 + (deadline % 1000 >= 500) if op in (TTL, EXPIRETIME) else deadline)
        return True
    if record != NULL and not string_of(record, &string):
        return op == TYPE and reply_type(engine, record, out)
    size = string.size
    if op in (GETRANGE, SUBSTR):
        if (first < 0 and last < 0 and first > last) or not size:
            size = 0
        else:
            first = max(<int64_t>0, first + size) if first < 0 else first
            last = min(max(<int64_t>0, last + size) if last < 0 else last, size - 1)
            size = last - first + 1
        if size > INLINE_MAX_BYTES:
            return False
    engine.count_lookup(record)
    if op == TYPE:
        if record == NULL:
            add(out, b"+none\r\n", 7)
        else:
            add(out, b"+string\r\n", 9)
        return True
    if record != NULL:
        table.count_use(record)
    if op == STRLEN:
        add_number(out, c":", size)
        return True
    if size <= 0:
        add(out, b"$0\r\n\r\n", 6)
    else:
        add_bulk(out, string.ptr + first, size)
    return True


cdef bint change_string(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a command that changes one key's string value."""
    cdef int op = request.op, count = request.count, size
    cdef Record* record
    cdef int64_t number = 0, by = 1, deadline
    cdef char[NUMBER_MAX_BYTES + 40] text
    cdef Argument value
    if op in (SETEX, PSETEX):
        if count != 4 or not to_int64(a[2].ptr, a[2].size, &number) or not 0 < number < MAX_SECONDS:
            return False
        deadline = engine.table.now + (number * 1000 if op == SETEX else number)
        engine.set(&a[1], &a[3], deadline, request.slot, request.hashed)
        add(out, b"+OK\r\n", 5)
        return True
    if count != (2 if op in (INCR, DECR) else 3) or (op in (INCRBY, DECRBY) and not to_int64(a[2].ptr, a[2].size, &by)):
        return False
    if not engine.find(request, &record):
        return False
    if op == SETNX:
        if record != NULL:
            add(out, b":0\r\n", 4)
            return True
        engine.set(&a[1], &a[2], 0, request.slot, request.hashed)
        add(out, b":1\r\n", 4)
        return True
    if op == APPEND and edit_large_string(engine, request, a, record, out):
        return True
    if record != NULL and record.value_size & PACKED:
        return False
    deadline = 0 if record == NULL else deadline_of(record)
    if op == GETSET:
        if not engine.reply_value(record, out):
            return False
        engine.set(&a[1], &a[2], 0, request.slot, request.hashed)
        return True
    if op == APPEND:
        return append_string(engine, request, a, record, deadline, out)
    if op == INCRBYFLOAT:
        if not is_float(a[2].ptr, a[2].size) or (record != NULL and not is_float(value_ptr(record), record.value_size)):
            return False
        memcpy(text, a[2].ptr, a[2].size)
        text[a[2].size] = 0
        if record != NULL:
            memcpy(engine.core.scratch, value_ptr(record), record.value_size)
        engine.core.scratch[0 if record == NULL else record.value_size] = 0
        if record == NULL:
            memcpy(engine.core.scratch, b"0\0", 2)
        size = hc_add_floats(engine.core.scratch, text, engine.core.scratch + 64, 64)
        if not size:
            return False
        value.ptr, value.size = engine.core.scratch + 64, size
        engine.set(&a[1], &value, deadline, request.slot, request.hashed, 0, True)
        add_bulk(out, value.ptr, value.size)
        return True
    if record != NULL and not to_int64(value_ptr(record), record.value_size, &number):
        return False
    if op in (DECR, DECRBY):
        if by == -MAX_INT64 - 1:
            return False
        by = -by
    if sum_overflows(number, by):
        return False
    number += by
    value.ptr, value.size = text, format_int64(number, text)
    engine.set(&a[1], &value, deadline, request.slot, request.hashed, 0, True)
    add_number(out, c":", number)
    return True


cdef bint append_string(
    Engine engine, Request* request, Argument* a, Record* record, int64_t deadline, OutputBuffer* out
) except -1:
    cdef size_t before = 0 if record == NULL else record.value_size
    cdef Argument value
    if before + a[2].size > min(<size_t>SCRATCH_BYTES, <size_t>engine.reader.length_max) or (
        engine.table.dirty is not None and before + a[2].size >= DELTA_VALUE_BYTES
    ):
        return False
    if record != NULL:
        memcpy(engine.core.scratch, value_ptr(record), before)
    memcpy(engine.core.scratch + before, a[2].ptr, a[2].size)
    value.ptr, value.size = engine.core.scratch, before + a[2].size
    engine.set(&a[1], &value, deadline, request.slot, request.hashed, 0, True)
    add_number(out, c":", value.size)
    return True


cdef inline bint sum_overflows(int64_t number, int64_t by) noexcept nogil:
    return (by > 0 and number > MAX_INT64 - by) or (by < 0 and number < -MAX_INT64 - 1 - by)


cdef inline bint is_expiry_condition(Argument* word) noexcept nogil:
    return is_word(word, b"NX", 2) or is_word(word, b"XX", 2) or is_word(word, b"GT", 2) or is_word(word, b"LT", 2)


cdef bint may_expire(int64_t stored, Argument* condition, int64_t deadline) noexcept:
    """Return whether NX, XX, GT or LT allows a new deadline in place of the stored one. No deadline counts as infinite."""
    if is_word(condition, b"NX", 2):
        return not stored
    if is_word(condition, b"XX", 2):
        return stored != 0
    if is_word(condition, b"GT", 2):
        return stored != 0 and deadline > stored
    return not stored or deadline < stored


cdef bint run_expiry_command(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a command that deletes a key or changes its expiry."""
    cdef Table table = engine.table
    cdef int op = request.op, count = request.count
    cdef int64_t number = 0, deadline = 0
    cdef Record* record
    # Python knows who is an importer.
    if table.importing:
        return False
    if op in (DELIFEQ, DELEX):
        return delete_if(engine, request, a, out)
    if op in (EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT):
        if not 3 <= count <= 4 or not to_int64(a[2].ptr, a[2].size, &number) or not -MAX_SECONDS < number < MAX_SECONDS:
            return False
        if count == 4 and not is_expiry_condition(&a[3]):
            return False
        deadline = number * 1000 if op in (EXPIRE, EXPIREAT) else number
        if op in (EXPIRE, PEXPIRE):
            deadline += table.now
    elif op == GETEX and count > 2:
        if count == 3 and is_word(&a[2], b"PERSIST", 7):
            deadline = 0
        elif count != 4 or not parse_expiry(engine, &a[2], &a[3], &deadline):
            return False
    elif count != 2:
        return False
    if not engine.find(request, &record):
        return False
    if op in (GETEX, GETDEL):
        if not engine.reply_value(record, out):
            return False
        if record == NULL or (op == GETEX and (count == 2 or (not deadline and not record.key_size & EXPIRES))):
            return True
        if op == GETDEL:
            remove_key(engine, &a[1], request.slot, request.hashed)
            return True
    elif op == PERSIST:
        if record == NULL or not record.key_size & EXPIRES:
            add(out, b":0\r\n", 4)
            return True
        add(out, b":1\r\n", 4)
    elif record == NULL or (count == 4 and not may_expire(deadline_of(record), &a[3], deadline)):
        add(out, b":0\r\n", 4)
        return True
    else:
        add(out, b":1\r\n", 4)
        if deadline <= table.now:
            remove_key(engine, &a[1], request.slot, request.hashed)
            return True
    if deadline and deadline <= table.now:
        remove_key(engine, &a[1], request.slot, request.hashed)
        return True
    set_deadline(engine, &a[1], request, record, deadline)
    return True


cdef inline int parse_comparison(Argument* word) noexcept nogil:
    """Return 1 for IFEQ, -1 for IFNE, and 0 for any other word."""
    return 1 if is_word(word, b"IFEQ", 4) else -1 if is_word(word, b"IFNE", 4) else 0


cdef bint delete_if(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``DELIFEQ key value`` or ``DELEX key IFEQ|IFNE value``."""
    cdef int comparison = 1 if request.op == DELIFEQ else parse_comparison(&a[2]) if request.count == 4 else 0
    cdef Record* record
    cdef Argument value
    cdef bint deletes
    if not comparison or (request.op == DELIFEQ and request.count != 3) or not engine.find(request, &record):
        return False
    if record != NULL and not string_of(record, &value):
        return False
    deletes = record != NULL and is_same(&value, &a[request.count - 1]) == (comparison > 0)
    if deletes:
        remove_key(engine, &a[1], request.slot, request.hashed)
    add_number(out, c":", deletes)
    return True


cdef int set_deadline(Engine engine, Argument* key, Request* request, Record* record, int64_t deadline) except -1:
    """Change a live record's deadline, and journal the version that this follows (`hypercache.store.store.Store.set_deadline`)."""
    cdef Table table = engine.table
    cdef uint64_t clock = record.clock, origin = origin_of(record, table.own)
    cdef bint may_have_deltas = record.value_size == OBJECT or value_size(record) >= DELTA_VALUE_BYTES
    cdef bytes name
    table.clock += 1
    table.change_deadline(key.ptr, key.size, request.slot, request.hashed, deadline, table.clock, table.own)
    if table.dirty is not None:
        name, follows = bytes_of(key), stamp_from(clock, origin)
        table.dirty.setdefault(name, follows)
        if may_have_deltas and engine.store.operation_log.leads_to(name, follows):
            engine.store.operation_log.note(name, follows, stamp_from(table.clock, table.own), ())
    return 0


cdef bint has_repeats(Argument* a, int first, int count) except -1:
    """Return whether any argument from ``first`` on occurs twice."""
    cdef int i
    cdef set distinct = set()
    for i in range(first, count):
        distinct.add(PyBytes_FromStringAndSize(a[i].ptr, a[i].size))
    return len(distinct) < count - first


cdef bint run_on_many(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a command on several keys."""
    cdef Table table = engine.table
    cdef int op = request.op, count = request.count, first = 1, some = 0, i, step = 2 if key_layout(op) == KEYS_PAIRS else 1
    cdef int64_t number = 0
    cdef size_t size = 0
    cdef Request keys[KEYS_COUNT]
    cdef Argument* key
    cdef Record* record
    if step == 2 and (not count & 1 or not engine.ensure_memory()):
        return False
    # Check all keys before changing any: if one needs Python, the whole command falls back.
    while op != MSET and first < count:
        some = engine.prepare_keys(request, first, step, keys)
        for i in range(some):
            if not engine.find(&keys[i], &record):
                return False
            if op == MGET and record != NULL:
                if not is_string(record):
                    return False
                size += len(value_of(record)) if record.value_size == OBJECT else record.value_size
            if op == MSETNX and record != NULL:
                add(out, b":0\r\n", 4)
                return True
        first += some * step
    if op == MGET:
        if size > REPLY_UNCHECKED_BYTES and has_repeats(a, 1, count):
            return False
        add_number(out, c"*", count - 1)
    first = 1
    while first < count:
        if count - 1 > some * step:
            some = engine.prepare_keys(request, first, step, keys)
        for i in range(some):
            key = &a[first + i * step]
            if step == 2:
                engine.set(key, key + 1, 0, keys[i].slot, keys[i].hashed)
                continue
            record = table.find_in(keys[i].slot, keys[i].hashed, key.ptr, key.size)
            if op == MGET:
                engine.reply_value(record, out)
            elif op in (DEL, UNLINK):
                if record != NULL:
                    number += 1
                    remove_key(engine, key, keys[i].slot, keys[i].hashed)
            else:
                engine.count_lookup(record)
                number += record != NULL
                if record != NULL and op == TOUCH:
                    table.count_use(record)
        first += some * step
    if op == MSET:
        add(out, b"+OK\r\n", 5)
    elif op == MSETNX:
        add(out, b":1\r\n", 4)
    elif op != MGET:
        add_number(out, c":", number)
    return True


cdef bint set_with_options(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``SET key value [NX|XX|IFEQ value|IFNE value] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL] [TAGS numtags tag ...]``."""
    cdef int i = 3, condition = 0, comparison = 0
    cdef bint returns_old = False, keeps = False, expires = False
    cdef int64_t deadline = 0, tag_count = 0
    cdef Record* record = NULL
    cdef Argument tags, operand, value
    cdef bint is_refused
    while i < request.count:
        if is_word(&a[i], b"NX", 2) and condition >= 0:
            condition = 1
        elif is_word(&a[i], b"XX", 2) and condition <= 0:
            condition = -1
        elif i + 1 < request.count and not comparison and parse_comparison(&a[i]):
            comparison, operand = parse_comparison(&a[i]), a[i + 1]
            i += 1
        elif is_word(&a[i], b"GET", 3):
            returns_old = True
        elif is_word(&a[i], b"KEEPTTL", 7) and not expires:
            keeps = True
        elif i + 1 < request.count and not keeps and not expires and parse_expiry(engine, &a[i], &a[i + 1], &deadline):
            if deadline <= engine.table.now:
                return False
            expires = True
            i += 1
        elif i + 1 < request.count and is_word(&a[i], b"TAGS", 4) and to_int64(a[i + 1].ptr, a[i + 1].size, &tag_count):
            if a[2].size > INLINE_MAX_BYTES or not 0 < tag_count <= request.count - i - 2:
                return False
            if not build_tag_list(&a[i + 2], <int>tag_count, engine.core.scratch, &tags):
                return False
            i += 1 + <int>tag_count
        else:
            return False
        i += 1
    if comparison and condition:
        return False
    if condition or comparison or returns_old or keeps:
        if not engine.find(request, &record):
            return False
        if (returns_old or comparison) and record != NULL and not string_of(record, &value):
            return False
    if returns_old:
        engine.reply_value(record, out)
    if comparison:
        is_refused = (record != NULL and is_same(&value, &operand)) != (comparison > 0)
    else:
        is_refused = (condition > 0 and record != NULL) or (condition < 0 and record == NULL)
    if is_refused:
        if not returns_old:
            engine.reply_nil(out)
        return True
    if keeps and record != NULL:
        deadline = deadline_of(record)
    if tag_count:
        set_tagged(engine.table, &a[1], &a[2], &tags, deadline, request.slot, request.hashed)
    else:
        engine.set(&a[1], &a[2], deadline, request.slot, request.hashed)
    if not returns_old:
        add(out, b"+OK\r\n", 5)
    return True


cdef bint parse_expiry(Engine engine, Argument* unit, Argument* amount, int64_t* deadline) noexcept:
    """Parse an option such as ``EX 10``. Return False if it is invalid."""
    cdef int64_t number = 0
    if not to_int64(amount.ptr, amount.size, &number) or not 0 < number < MAX_SECONDS:
        return False
    if is_word(unit, b"EX", 2):
        deadline[0] = engine.table.now + number * 1000
    elif is_word(unit, b"PX", 2):
        deadline[0] = engine.table.now + number
    elif is_word(unit, b"EXAT", 4):
        deadline[0] = number * 1000
    elif is_word(unit, b"PXAT", 4):
        deadline[0] = number
    else:
        return False
    return True
