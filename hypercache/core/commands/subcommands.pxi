# Subcommands and connection commands. They have no fixed opcode and are identified by their full name in the command table.

cdef enum:
    # 0 stands for any other command.
    ECHO = 1
    SELECT
    CLIENT_ID
    SWAPDB
    TIME
    SPUBLISH
    OBJECT_ENCODING
    OBJECT_REFCOUNT
    OBJECT_IDLETIME
    OBJECT_FREQ
    XINFO_STREAM
    XINFO_GROUPS
    XINFO_CONSUMERS
    XGROUP_CREATE
    XGROUP_SETID
    XGROUP_DESTROY
    XGROUP_CREATECONSUMER
    XGROUP_DELCONSUMER

cdef enum:
    TICK_MILLISECONDS = 64

cdef tuple SUBCOMMAND_NAMES = (
    "", "echo", "select", "client|id", "swapdb", "time", "spublish",
    "object|encoding", "object|refcount", "object|idletime", "object|freq",
    "xinfo|stream", "xinfo|groups", "xinfo|consumers",
    "xgroup|create", "xgroup|setid", "xgroup|destroy", "xgroup|createconsumer", "xgroup|delconsumer",
)  # fmt: skip


cdef bint run_subcommand(Engine engine, int subcommand, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run a subcommand. Return False, with nothing changed, to fall back to Python."""
    if not engine.core.minimum[request.op] <= request.count <= engine.core.maximum[request.op]:
        return False
    if subcommand == ECHO:
        add_bulk(out, a[1].ptr, a[1].size)
        return True
    if subcommand == SELECT:
        return select_store(engine, &a[1], out)
    if subcommand == CLIENT_ID:
        add_number(out, c":", engine.session.client_id)
        return True
    if subcommand == SWAPDB:
        return run_swapdb(engine, a, out)
    if subcommand == TIME:
        reply_time(engine.core.server.microseconds(), out)
        return True
    if subcommand == SPUBLISH:
        return publish(engine, SHARD_KIND, request, a, out)
    if subcommand <= OBJECT_FREQ:
        return describe_value(engine, subcommand, &a[2], out)
    if subcommand >= XGROUP_CREATE:
        return change_groups(engine, subcommand, request, a, out)
    return run_xinfo(engine, subcommand, request, a, out)


cdef int reply_time(int64_t microseconds, OutputBuffer* out) except -1:
    add(out, b"*2\r\n", 4)
    reply_number_string(microseconds // 1000000, out)
    return reply_number_string(microseconds % 1000000, out)


cdef bint select_store(Engine engine, Argument* number, OutputBuffer* out) except -1:
    """Run SELECT for a numbered store that has no name of its own."""
    cdef int64_t index = 0
    keyspace = engine.session.keyspace
    if keyspace.mapped or not to_int64(number.ptr, number.size, &index) or index < 0:
        return False
    store = keyspace.by_index(index)
    if store is None:
        return False
    if store is not engine.store:
        engine.session.store = store
        engine.refresh_store()
    add(out, b"+OK\r\n", 5)
    return True


cdef bint run_swapdb(Engine engine, Argument* a, OutputBuffer* out) except -1:
    """Run SWAPDB if both stores are accessed directly through their tables and no other node has keys."""
    cdef int64_t first = 0, second = 0
    keyspace, waiting = engine.session.keyspace, engine.core.server.waiting
    if engine.clustered or (engine.router is not None and not keyspace.alone):
        return False
    if not to_int64(a[1].ptr, a[1].size, &first) or not to_int64(a[2].ptr, a[2].size, &second):
        return False
    one, other = keyspace.by_index(first), keyspace.by_index(second)
    if one is None or other is None or not (<Table>one.table).direct or not (<Table>other.table).direct:
        return False
    if (<Table>one.table).source_needs or (<Table>other.table).source_needs:
        return False
    if one is not other:
        one.exchange(other)
        if waiting is not None:
            waiting.recheck(one, other)
    add(out, b"+OK\r\n", 5)
    return True


# OBJECT

cdef bint describe_value(Engine engine, int subcommand, Argument* key, OutputBuffer* out) except -1:
    """Run ``OBJECT ENCODING|REFCOUNT|IDLETIME|FREQ key``."""
    cdef Table table = engine.table
    cdef KeyLookup found
    cdef int64_t number = 0, result = 1
    if subcommand == OBJECT_ENCODING:
        return reply_encoding(engine, key, out)
    if not lookup_key(engine, key, &found) or found.record == NULL or table.counts_uses != (subcommand == OBJECT_FREQ):
        return False
    if subcommand == OBJECT_FREQ:
        result = table.uses(found.record)
    elif subcommand == OBJECT_IDLETIME:
        result = table.idle(found.record) * TICK_MILLISECONDS // 1000
    elif engine.core.keyspace.maxmemory:
        # The result then depends on the eviction policy.
        return False
    elif (
        is_string(found.record)
        and found.record.value_size <= 4
        and to_int64(value_ptr(found.record), found.record.value_size, &number)
    ):
        # Redis shares the objects of small integers.
        result = 0x7FFFFFFF if number >= 0 else 1
    table.hits += 1
    add_number(out, c":", result)
    return True


cdef object stream_at(Engine engine, Request* request, Record** record):
    """Return the stream at a subcommand's key, or None to fall back to Python."""
    cdef Request one = request[0]
    one.first += 1
    if not engine.find(&one, record) or record[0] == NULL or record[0].value_size != OBJECT:
        return None
    value = value_of(record[0])
    return value if type(value) is Stream else None


# XINFO

cdef inline int add_field_name(const char* name, OutputBuffer* out) except -1:
    return add_bulk(out, name, strlen(name))


cdef inline int add_map_header(Engine engine, int count, OutputBuffer* out) except -1:
    """Append the header of a map with `count` entries."""
    return add_number(out, c"%" if engine.resp3 else c"*", count if engine.resp3 else 2 * count)


cdef int add_count(Engine engine, object number, OutputBuffer* out) except -1:
    """Reply with an entry count, which may exceed 63 bits, or nil if it is unknown."""
    cdef bytes text
    if number is None:
        return engine.reply_nil(out)
    text = b":%d\r\n" % number
    return add(out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))


cdef bint run_xinfo(Engine engine, int subcommand, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``XINFO STREAM key``, ``XINFO GROUPS key`` or ``XINFO CONSUMERS key group``."""
    cdef Record* record = NULL
    cdef object value = stream_at(engine, request, &record)
    cdef dict groups
    if value is None or (subcommand == XINFO_STREAM and request.count != 3):
        return False
    groups = value.groups
    if subcommand == XINFO_STREAM:
        reply_stream_info(engine, value, out)
    elif subcommand == XINFO_GROUPS:
        add_number(out, c"*", len(groups))
        for name in sorted(groups):
            group = groups[name]
            add_map_header(engine, 6, out)
            add_field_name(b"name", out)
            add_bulk(out, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
            add_field_name(b"consumers", out)
            add_number(out, c":", len(<dict>group.consumers))
            add_field_name(b"pending", out)
            add_number(out, c":", len(<dict>group.pending))
            add_field_name(b"last-delivered-id", out)
            add_id(out, group.last_id)
            add_field_name(b"entries-read", out)
            add_count(engine, None if group.entries_read == UNKNOWN else group.entries_read, out)
            add_field_name(b"lag", out)
            add_count(engine, value.lag(group), out)
    else:
        group = groups.get(bytes_of(&a[3]))
        if group is None:
            return False
        add_number(out, c"*", len(<dict>group.consumers))
        for name in sorted(<dict>group.consumers):
            consumer = (<dict>group.consumers)[name]
            add_map_header(engine, 4, out)
            add_field_name(b"name", out)
            add_bulk(out, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
            add_field_name(b"pending", out)
            add_number(out, c":", len(<dict>consumer.pending))
            add_field_name(b"idle", out)
            add_number(out, c":", max(<int64_t>0, engine.table.now - max(<int64_t>consumer.seen_ms, <int64_t>consumer.polled_ms)))
            add_field_name(b"inactive", out)
            add_number(
                out, c":", -1 if consumer.active_ms == -1 else max(<int64_t>0, engine.table.now - <int64_t>consumer.active_ms)
            )
    engine.table.hits += 1
    engine.table.count_use(record)
    return True


cdef int reply_stream_info(Engine engine, object value, OutputBuffer* out) except -1:
    cdef list nodes = value.nodes
    cdef Py_ssize_t index, count = len(nodes)
    add_map_header(engine, 10, out)
    add_field_name(b"length", out)
    add_number(out, c":", len(value))
    # Redis' radix tree has one leaf per stream node, plus a root.
    add_field_name(b"radix-tree-keys", out)
    add_number(out, c":", count)
    add_field_name(b"radix-tree-nodes", out)
    add_number(out, c":", count + 1)
    add_field_name(b"last-generated-id", out)
    add_id(out, value.last_id)
    add_field_name(b"max-deleted-entry-id", out)
    add_id(out, value.deleted_id)
    add_field_name(b"entries-added", out)
    add_count(engine, value.added, out)
    add_field_name(b"recorded-first-entry-id", out)
    add_id(out, (<list>nodes[0].ids)[0] if count else ZERO)
    add_field_name(b"groups", out)
    add_number(out, c":", len(<dict>value.groups))
    for index in range(2):
        add_field_name(b"last-entry" if index else b"first-entry", out)
        if count:
            node = nodes[count - 1 if index else 0]
            index = len(<list>node.ids) - 1 if index else 0
            reply_stream_entry((<list>node.ids)[index], (<list>node.rows)[index], out)
        else:
            engine.reply_nil(out)
    return 0


# XGROUP

cdef bint change_groups(Engine engine, int subcommand, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run ``XGROUP CREATE|SETID key group id|$``, ``DESTROY key group``, ``CREATECONSUMER|DELCONSUMER key group consumer``."""
    cdef Record* record = NULL
    cdef object value, after = None
    cdef int64_t result = 1
    cdef bint changes = True
    cdef list by = None
    if request.count > 5 or engine.table.copies or not engine.ensure_memory() or has_blocked_client(engine, &a[2]):
        return False
    value = stream_at(engine, request, &record)
    if value is None:
        return False
    name = bytes_of(&a[3])
    group = (<dict>value.groups).get(name)
    if (group is None) != (subcommand == XGROUP_CREATE):
        return False
    if subcommand <= XGROUP_SETID:
        after = value.last_id if a[4].size == 1 and a[4].ptr[0] == c"$" else read_id(&a[4])
        if after is None:
            return False
    if subcommand == XGROUP_CREATE:
        value.create_group(name, after, UNKNOWN)
    elif subcommand == XGROUP_SETID:
        group.last_id, group.entries_read = after, UNKNOWN
    elif subcommand == XGROUP_DESTROY:
        value.destroy_group(name)
    elif subcommand == XGROUP_CREATECONSUMER:
        name = bytes_of(&a[4])
        result = changes = name not in <dict>group.consumers
        if changes:
            group.consumer(name, engine.table.now)
    else:
        gone = group.drop(bytes_of(&a[4]))
        result, changes = gone or 0, gone is not None
    engine.table.hits += 1
    if not changes:
        engine.table.count_use(record)
    else:
        if engine.table.dirty is not None:
            by = engine.list_of(request)
            if subcommand == XGROUP_CREATECONSUMER:
                by = [b"hypercache.at", b"%d" % engine.table.now, *by]
        commit_in_place(engine, &a[2], request.slot, request.hashed, record, value, by)
    if subcommand <= XGROUP_SETID:
        add(out, b"+OK\r\n", 5)
    else:
        add_number(out, c":", result)
    return True
