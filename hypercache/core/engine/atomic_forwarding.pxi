# Forwards transactions, scripts and multi-key commands whole, in the node batches of `forwarding.pxi`, and runs forwarded
# transactions.
#
# EXEC travels as one command (`hypercache.resp.execution.batch`), so it has one reply and is retried like any other:
#
#   hypercache.batch  numkeys key …  nummarks mark …  argc argument …  argc argument …
#
# The watched keys come first, in the order of their marks.

cdef struct KeyRange:
    int first, last, step


cdef inline bint find_fixed_keys(SharedState core, Request* request, KeyRange* keys) noexcept:
    """Find a command's keys without reading its arguments. Return False if that is not possible."""
    keys.first, keys.last, keys.step = core.key_range[request.op][0], core.key_range[request.op][1], core.key_range[request.op][2]
    if keys.last < 0:
        keys.last += request.count
    return 0 < keys.first <= keys.last < request.count and keys.step > 0


cdef inline bint find_keys(SharedState core, Request* request, Argument* a, KeyRange* keys) noexcept:
    """Find the keys of a script, a batch or a command with fixed key positions. Return False if only Python can."""
    cdef int number = 2 if core.runs_scripts[request.op] else 1 if request.op == core.batch_op else 0
    cdef int64_t count = 0
    if not number:
        return find_fixed_keys(core, request, keys)
    if number >= request.count or not to_int64(a[number].ptr, a[number].size, &count) or not 0 <= count < request.count - number:
        return False
    keys[0] = KeyRange(number + 1, number + <int>count, 1)
    return True


cdef enum:
    NO_SLOT = -1
    SEVERAL_SLOTS = -2


cdef inline int joined_slots(int one, int other) noexcept:
    """Combine two results of `slot_of_keys`."""
    if one == NO_SLOT or one == other:
        return other
    return one if other == NO_SLOT else SEVERAL_SLOTS


cdef inline bint names_other_store(Engine engine, Request* request) noexcept:
    """Return whether a command may access another store, which may have another primary."""
    return engine.core.names_database[request.op] and engine.router is not None and not (request.op == COPY and request.count < 5)


cdef int slot_of_keys(const char* base, Argument* a, KeyRange keys) noexcept:
    """Return the slot of some keys, `NO_SLOT` or `SEVERAL_SLOTS`. Their pointers are offsets from `base`, which may be NULL."""
    cdef int slot = NO_SLOT, i = keys.first
    while i <= keys.last:
        slot = joined_slots(slot, slot_of(<const char*>(<size_t>base + <size_t>a[i].ptr), a[i].size))
        i += keys.step
    return slot


cdef int transaction_slot(Engine engine, Transaction queue) except -3:
    """Return the slot of a transaction's keys and the watched ones: `SEVERAL_SLOTS` also if only Python can tell."""
    cdef int i, slot = NO_SLOT
    cdef Request* request
    cdef KeyRange keys
    for i in range(queue.count):
        request = &queue.requests[i]
        if engine.core.reaches_keys[request.op] or not find_fixed_keys(engine.core, request, &keys):
            return SEVERAL_SLOTS
        slot = joined_slots(slot, slot_of_keys(queue.data, &queue.reader.arguments[request.first], keys))
    if engine.session.watched:
        for _, key in engine.session.watched:
            slot = joined_slots(slot, slot_of(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)))
    return slot


# The sending side


cdef bint is_forwarded_whole(Engine engine, Request* request) except -1:
    """Return whether a script or multi-key command can go as it is to another node: the primary of `Request.slot`."""
    cdef SharedState core = engine.core
    cdef int op = request.op
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef KeyRange keys
    if (
        op < 0
        or is_own(engine, request)
        or has_replica_of(engine, request)
        or not engine.primaries[request.slot]
        or not engine.table.direct
        or engine.table.source_needs
    ):
        return False
    if engine.allows != NULL or engine.reader.large_args is not None or request.end - request.begin > PENDING_BATCH_BYTES:
        return False
    if not (core.runs_scripts[op] or core.on_data[op]):
        return False
    if core.blocks[op] or op == core.batch_op or names_other_store(engine, request):
        return False
    if not core.minimum[op] <= request.count <= core.maximum[op] or not find_keys(core, request, a, &keys):
        return False
    return (engine.sends_whole or slot_of_keys(NULL, a, keys) == <int>request.slot) and not competes_with_waiters(engine, request)


cdef int note_written(Engine engine, NodeBatch batch, Request* request) except -1:
    """On a proxy, record the keys that a forwarded command writes."""
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef KeyRange keys
    if find_keys(engine.core, request, a, &keys):
        batch.written += [bytes_of(&a[i]) for i in range(keys.first, keys.last + 1, keys.step)]
    return 0


cdef object node_for_exec(Engine engine, Request* request):
    """Return the other node that must run the open transaction; 0 if it runs here or needs Python."""
    cdef Transaction queue = engine.queue
    cdef int i, slot = 0
    cdef KeyRange keys
    if request.count != 1 or not queue.count or 8 * <size_t>queue.reader.first + queue.size > PENDING_BATCH_BYTES // 4:
        return 0
    if engine.permissions is not queue.permissions or (engine.allows != NULL and not engine.is_permitted(request)):
        return 0
    if engine.session.watched and any([store is not engine.store for store, _ in engine.session.watched]):
        return 0
    if queue.grows and not engine.ensure_memory():
        return 0
    for i in range(queue.count):
        if awaits_messages(engine.core, queue.requests[i].op):
            return 0
    if engine.sends_whole:
        for i in range(queue.count):
            if not find_fixed_keys(engine.core, &queue.requests[i], &keys):
                return 0
    else:
        slot = transaction_slot(engine, queue)
    return engine.primaries[slot] if slot >= 0 and not engine.owns[slot] else 0


cdef inline int add_decimal(OutputBuffer* out, int64_t number) except -1:
    cdef char[NUMBER_MAX_BYTES] digits
    return add_bulk(out, digits, format_int64(number, digits))


cdef int encode_transaction(Engine engine, NodeBatch batch) except -1:
    """Append the open transaction to a node batch as a ``hypercache.batch`` command."""
    cdef SharedState core = engine.core
    cdef Transaction queue = engine.queue
    cdef OutputBuffer* out = &batch.out
    cdef dict watched = engine.session.watched
    cdef int i, k, marks_count = len(watched), keys_count = marks_count
    cdef Argument* a
    cdef KeyRange keys
    cdef bytes text
    queue.settle()
    for i in range(queue.count):
        find_fixed_keys(core, &queue.requests[i], &keys)
        keys_count += (keys.last - keys.first) // keys.step + 1
    add_number(out, c"*", 3 + keys_count + marks_count + queue.count + queue.reader.first)
    add_bulk(out, b"hypercache.batch", 16)
    add_decimal(out, keys_count)
    for _, text in watched:
        add_bulk(out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
    for i in range(queue.count):
        a = &queue.reader.arguments[queue.requests[i].first]
        find_fixed_keys(core, &queue.requests[i], &keys)
        k = keys.first
        while k <= keys.last:
            add_bulk(out, a[k].ptr, a[k].size)
            if engine.relays and core.writes[queue.requests[i].op]:
                batch.written.append(PyBytes_FromStringAndSize(a[k].ptr, a[k].size))
            k += keys.step
    add_decimal(out, marks_count)
    for text in watched.values():
        add_bulk(out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
    for i in range(queue.count):
        a = &queue.reader.arguments[queue.requests[i].first]
        add_decimal(out, queue.requests[i].count)
        for k in range(queue.requests[i].count):
            add_bulk(out, a[k].ptr, a[k].size)
    return 0


cdef int forward_exec(ForwardQueue forward_queue, PendingBatch pending, node) except -1:
    """Queue the open transaction for a node, and close it."""
    cdef Engine engine = pending.engine
    cdef SharedState core = engine.core
    cdef Transaction queue = engine.queue
    cdef int i, index = forwarded_batch_for(forward_queue, pending, node)
    encode_transaction(engine, (<ForwardedBatch>pending.forwarded_batches[index]).bundle)
    count_forwarded(forward_queue, pending, index, core.exec_op)
    core.queued -= queue.count
    for i in range(queue.count):
        core.record_time(queue.requests[i].op, 0)
    engine.runs += 1
    close_transaction(engine)
    release_queue(core, queue)
    return 0


cdef bint add_to_pending(ForwardQueue queue, PendingBatch pending, const char* base, Request* request) except -1:
    """Add a request that follows a forwarded EXEC to its pending batch. Return False, with nothing done, if it must wait."""
    cdef Engine engine = pending.engine
    cdef SharedState core = engine.core
    if request.op < 0 or core.paused:
        return False
    if engine.queue is None and request.op != core.multi_op:
        if is_own(engine, request) or not is_batchable(engine, request) or not count_in_order(pending, request, 1):
            return False
        queue_forwarded(queue, pending, base, request, 1)
        return True
    if request.op == core.exec_op:
        node = node_for_exec(engine, request)
        if not node or not keeps_order(pending, request.op, node):
            return False
        forward_exec(queue, pending, node)
        return True
    if not engine.runs_here(request):
        return False
    if not (run_multi(engine, request, &pending.own) if engine.queue is None else run_in_multi(engine, request, &pending.own)):
        return False
    pending.add(-1, -1)
    pending.reply_slots[pending.count - 1].own_end = pending.own.size
    return True


cdef bint start_remote_exec(Engine engine, const char* base, size_t size, Request* requests, int pos, int found) except -1:
    """Start a pending batch with an EXEC for another node, and with the transactions and remote commands that follow.

    Return False, with nothing done, if the transaction runs here or needs Python.
    """
    cdef PendingBatch pending
    cdef ForwardQueue queue
    cdef size_t begin = requests[pos].begin
    cdef int status = PARSE_COMPLETE
    if not (engine.plain or engine.relays) or engine.core.paused or engine.table.source_needs:
        return False
    if engine.primaries is None:
        engine.primaries = engine.router.fast_path_primaries(engine.session)
    node = node_for_exec(engine, &requests[pos]) if engine.primaries else 0
    if not node:
        return False
    queue = engine.router.forward_queue
    if queue.count > QUEUED_MAX_COUNT or queue.size > QUEUED_MAX_BYTES:
        queue.flush()
    pending = PendingBatch(engine)
    pending.writes, pending.write_node = True, node
    if pos + 1 < found:
        pending.replicas = replicas_to_query(engine, &requests[pos + 1])
    queue.busy += 1
    try:
        forward_exec(queue, pending, node)
        while True:
            pending.end_at = requests[pos].end
            pos += 1
            if pos == found and status == PARSE_COMPLETE:
                engine.core.record_batch_time()
                engine.reader.discard_complete()
                pos, found = 0, engine.read_batch(base, size, requests, &status)
            if pos == found or requests[pos].end - begin > PENDING_BATCH_BYTES // 4 or not pending.is_last():
                break
            if not add_to_pending(queue, pending, base, &requests[pos]):
                break
    finally:
        queue.busy -= 1
    engine.core.record_batch_time()
    pending.begin()
    return True


# The receiving side


cdef bint run_batch(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Run a forwarded transaction. Return False, with nothing changed, to fall back to Python."""
    cdef SharedState core = engine.core
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef Transaction queue
    cdef KeyRange keys
    cdef int64_t marks_count = 0
    cdef int i, slot
    if engine.clustered or engine.permissions is not None or engine.session.tracking is not None:
        return False
    if not find_keys(core, request, a, &keys) or keys.last + 1 == request.count:
        return False
    if not to_int64(a[keys.last + 1].ptr, a[keys.last + 1].size, &marks_count):
        return False
    if not 0 <= marks_count <= min(keys.last - 1, request.count - keys.last - 2):
        return False
    if engine.owns != NULL:
        slot = slot_of_keys(NULL, a, keys)
        if slot < 0 or not engine.owns[slot]:
            return False
    queue = acquire_queue(engine)
    if not queue_batch(engine, queue, request, keys.last + 2 + <int>marks_count) or not is_runnable(engine, queue):
        release_queue(core, queue)
        return False
    for i in range(<int>marks_count):
        if engine.store.mark(bytes_of(&a[keys.first + i])) != bytes_of(&a[keys.last + 2 + i]):
            release_queue(core, queue)
            return False
    count_command(engine, request.op)
    run_queue(engine, queue, out)
    return True


cdef bint queue_batch(Engine engine, Transaction queue, Request* batch, int pos) except -1:
    """Queue the commands of a batch, which start at argument `pos`. Return False if one of them needs Python."""
    cdef Argument* a = &engine.reader.arguments[batch.first]
    cdef Request request
    cdef int64_t count = 0
    while pos < batch.count:
        if not to_int64(a[pos].ptr, a[pos].size, &count) or not 0 < count < batch.count - pos:
            return False
        request.first, request.count, request.begin, request.end = batch.first + pos + 1, <int>count, batch.begin, batch.end
        engine.identify(&request)
        if request.op < 0 or not queue_command(engine, queue, &request):
            return False
        pos += 1 + <int>count
    return True
