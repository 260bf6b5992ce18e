# Hash field expiry (`hypercache.resp.commands.types.hash_expiry`), and the other hash commands on a large hash with deadlines.
#
# Python handles options after the fields, and deadlines that have passed.

# As in Redis. Below the minimum, a deadline has a shorter encoding in a packed hash.
cdef int64_t FIELD_DEADLINE_MAX_MS = (1LL << 46) - 1
cdef int64_t FIELD_DEADLINE_MIN_MS = 1LL << 32

cdef struct FieldRequest:
    # The index of the first field.
    int first
    # The new deadline, 0 to remove it, or `SAME_DEADLINE`.
    int64_t deadline
    # NX, XX, GT or LT; FNX or FXX for HSETEX; or NULL.
    Argument* condition


cdef inline bint sets_field_deadlines(int op) noexcept nogil:
    return op in (HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT)


cdef inline bint names_fields(int op) noexcept nogil:
    """Return whether a command ends with ``FIELDS numfields field …``."""
    return sets_field_deadlines(op) or op in (HTTL, HPTTL, HEXPIRETIME, HPEXPIRETIME, HPERSIST, HGETEX, HSETEX, HGETDEL)


cdef bint parse_field_request(Engine engine, Request* request, Argument* a, FieldRequest* parsed) noexcept:
    """Parse ``[time] [condition] [expiry option] FIELDS numfields …``. Return False to fall back to Python."""
    cdef int op = request.op, i = 2
    cdef int64_t number = 0
    parsed.deadline, parsed.condition = 0 if op in (HPERSIST, HSETEX) else SAME_DEADLINE, NULL
    if request.count < 5:
        return False
    if sets_field_deadlines(op):
        if not to_int64(a[2].ptr, a[2].size, &number) or not 0 < number < MAX_SECONDS:
            return False
        parsed.deadline = number * (1000 if op in (HEXPIRE, HEXPIREAT) else 1)
        parsed.deadline += engine.table.now if op in (HEXPIRE, HPEXPIRE) else 0
        i = 3
        if is_expiry_condition(&a[3]):
            parsed.condition, i = &a[3], 4
    elif op in (HGETEX, HSETEX):
        if op == HSETEX and (is_word(&a[2], b"FNX", 3) or is_word(&a[2], b"FXX", 3)):
            parsed.condition, i = &a[2], 3
        if is_word(&a[i], b"KEEPTTL" if op == HSETEX else b"PERSIST", 7):
            parsed.deadline = SAME_DEADLINE if op == HSETEX else 0
            i += 1
        elif parse_expiry(engine, &a[i], &a[i + 1], &parsed.deadline):
            i += 2
    if parsed.deadline > 0 and not max(engine.table.now, FIELD_DEADLINE_MIN_MS) < parsed.deadline <= FIELD_DEADLINE_MAX_MS:
        return False
    parsed.first = i + 2
    if parsed.first >= request.count or not is_word(&a[i], b"FIELDS", 6) or not to_int64(a[i + 1].ptr, a[i + 1].size, &number):
        return False
    return 0 < number < request.count and number * (2 if op == HSETEX else 1) == request.count - parsed.first


cdef bint run_on_hash_fields(Engine engine, Request* request, Argument* a, Record* record, OutputBuffer* out) except -1:
    """Run a command that `names_fields`, or any on a `LargeExpiringHash`. Return False to fall back to Python."""
    cdef int op = request.op, outcome
    cdef size_t replies = out.size
    cdef HashFields fields
    cdef FieldRequest parsed
    cdef list by = None
    if engine.table.importing or not engine.core.minimum[op] <= request.count <= engine.core.maximum[op]:
        return False
    if names_fields(op) and not parse_field_request(engine, request, a, &parsed):
        return False
    if not open_fields(engine.table, record, &fields) or (fields.value != NULL and engine.core.writes[op] and engine.table.copies):
        return False
    if fields.value != NULL and engine.core.writes[op] and engine.table.dirty is not None:
        # The fields that have changed are added to it.
        by = [] if names_fields(op) else engine.list_of(request)
    if not names_fields(op):
        outcome = run_on_large_hash(engine, request, a, <LargeHash>fields.value, out)
    elif op == HSETEX:
        outcome = set_fields(request, a, &parsed, &fields, by, out)
    elif op in (HGETEX, HGETDEL):
        outcome = get_and_change_fields(engine, request, a, &parsed, &fields, by, out)
    else:
        outcome = run_on_deadlines(engine, request, a, &parsed, &fields, by, out)
    if outcome == CHANGED and by is not None and names_fields(op):
        by = field_delta(op, &a[1], parsed.deadline, by)
    if outcome == FALLBACK or (outcome == CHANGED and not store_fields(engine, request, &a[1], &fields, by)):
        out.size = replies
        return False
    engine.count_lookup(record)
    if outcome == UNCHANGED and record != NULL:
        engine.table.count_use(record)
    return True


cdef list field_delta(int op, Argument* key, int64_t deadline, list changed):
    """Return a command that repeats a change of some fields at any time. For HSETEX, each field is followed by its value."""
    cdef list options = [b"%d" % deadline] if deadline > 0 else []
    if op == HGETDEL:
        return [b"HDEL", bytes_of(key), *changed]
    if op == HSETEX:
        options = [b"PXAT", *options] if options else [b"KEEPTTL"] if deadline else []
        return [b"HSETEX", bytes_of(key), *options, b"FIELDS", b"%d" % (len(changed) // 2), *changed]
    return [b"HPEXPIREAT" if deadline else b"HPERSIST", bytes_of(key), *options, b"FIELDS", b"%d" % len(changed), *changed]


cdef int run_on_deadlines(
    Engine engine, Request* request, Argument* a, FieldRequest* parsed, HashFields* fields, list changed, OutputBuffer* out
) except -1:
    """Run HEXPIRE, HTTL, HPERSIST or one of their variants."""
    cdef int op = request.op, outcome = UNCHANGED, i
    cdef int64_t before, result
    add_number(out, c"*", request.count - parsed.first)
    for i in range(parsed.first, request.count):
        before = field_deadline(fields, &a[i])
        if before == NO_FIELD or not (before or parsed.deadline > 0):
            result = -2 if before == NO_FIELD else -1
        elif parsed.deadline == SAME_DEADLINE:
            result = before - engine.table.now if op in (HTTL, HPTTL) else before
            if op in (HTTL, HEXPIRETIME):
                result = result // 1000 + (result % 1000 > 0)
        else:
            result = parsed.condition == NULL or may_expire(before, parsed.condition, parsed.deadline)
            if result:
                write_hash_field(fields, &a[i], NULL, parsed.deadline)
                outcome = CHANGED
                if changed is not None:
                    changed.append(bytes_of(&a[i]))
        add_number(out, c":", result)
    return outcome


cdef bint add_field_values(Engine engine, Argument* a, int first, int count, HashFields* fields, OutputBuffer* out) except -1:
    """Append the values of the fields from an index on. Return False if Python must limit the reply."""
    cdef size_t start = out.size
    cdef bint is_checked = False
    cdef Argument value
    cdef int i
    for i in range(first, count):
        if not is_checked and out.size - start > REPLY_UNCHECKED_BYTES:
            is_checked = True
            if has_repeats(a, first, count):
                return False
        if read_hash_field(fields, &a[i], &value):
            add_bulk(out, value.ptr, value.size)
        else:
            engine.reply_nil(out)
    return True


cdef int get_and_change_fields(
    Engine engine, Request* request, Argument* a, FieldRequest* parsed, HashFields* fields, list changed, OutputBuffer* out
) except -1:
    """Run HGETEX or HGETDEL."""
    cdef int outcome = UNCHANGED, i
    cdef int64_t before
    if request.count > parsed.first + 1 and has_repeats(a, parsed.first, request.count):
        return FALLBACK
    add_number(out, c"*", request.count - parsed.first)
    add_field_values(engine, a, parsed.first, request.count, fields, out)
    for i in range(parsed.first, request.count):
        if request.op == HGETDEL:
            if not remove_hash_field(fields, &a[i]):
                continue
        else:
            before = NO_FIELD if parsed.deadline == SAME_DEADLINE else field_deadline(fields, &a[i])
            if before == NO_FIELD or not (before or parsed.deadline):
                continue
            write_hash_field(fields, &a[i], NULL, parsed.deadline)
        outcome = CHANGED
        if changed is not None:
            changed.append(bytes_of(&a[i]))
    return outcome


cdef int set_fields(
    Request* request, Argument* a, FieldRequest* parsed, HashFields* fields, list changed, OutputBuffer* out
) except -1:
    """Run HSETEX."""
    cdef Argument value
    cdef int i
    for i in range(parsed.first, request.count if parsed.condition != NULL else 0, 2):
        if read_hash_field(fields, &a[i], &value) != is_word(parsed.condition, b"FXX", 3):
            add(out, b":0\r\n", 4)
            return UNCHANGED
    for i in range(parsed.first, request.count, 2):
        write_hash_field(fields, &a[i], &a[i + 1], parsed.deadline)
        if changed is not None:
            changed += (bytes_of(&a[i]), bytes_of(&a[i + 1]))
    add(out, b":1\r\n", 4)
    return CHANGED
