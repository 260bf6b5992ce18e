# Transactions: the commands between MULTI and EXEC are stored in parsed form and run from there.
#
# In rare cases the transaction moves, with its queued commands, to `hypercache.resp.commands.server.transactions`.

cdef enum:
    QUEUE_FIRST_BYTES = 1024
    QUEUE_SPARE_BYTES = 1 << 16
    QUEUE_MAX_BYTES = 1 << 28
    # As in `hypercache.limits`.
    ARGUMENT_MIN_BYTES = 6


@cython.final
cdef class Transaction:
    """The commands that a client has queued since MULTI, unseen by Python."""

    cdef SharedState core
    # The arguments are stored in one buffer that may move. Until EXEC, their pointers hold offsets into it.
    cdef RequestParser reader
    cdef char* data
    cdef size_t size, capacity
    cdef Request* requests
    cdef int count, requests_capacity
    cdef bint grows
    # The permissions under which the commands were accepted.
    cdef object permissions

    def __cinit__(self, SharedState core):
        self.core, self.reader = core, RequestParser()
        self.data = <char*>malloc(QUEUE_FIRST_BYTES)
        if self.data == NULL:
            raise MemoryError
        self.capacity = QUEUE_FIRST_BYTES

    def __dealloc__(self):
        free(self.data)
        free(self.requests)

    @property
    def used_bytes(self):
        """The memory of the queued commands."""
        return self.size + self.count * sizeof(Request) + self.reader.first * sizeof(Argument)

    @property
    def queued(self):
        """The commands, each with its arguments."""
        cdef int at, index
        cdef Argument* a
        found = []
        for at in range(self.count):
            a = &self.reader.arguments[self.requests[at].first]
            strings = [
                PyBytes_FromStringAndSize(self.data + <size_t>a[index].ptr, a[index].size)
                for index in range(self.requests[at].count)
            ]
            found.append((self.core.entries[self.requests[at].op], strings))
        return found

    cdef int add(self, Request* request, Argument* a) except -1:
        """Queue a command."""
        cdef size_t size = 0
        cdef int i
        cdef void* moved
        for i in range(request.count):
            size += a[i].size
        if self.size + size > self.capacity:
            moved = realloc(self.data, 2 * (self.size + size))
            if moved == NULL:
                raise MemoryError
            self.data, self.capacity = <char*>moved, 2 * (self.size + size)
        if self.count == self.requests_capacity:
            moved = realloc(self.requests, (2 * self.requests_capacity + 16) * sizeof(Request))
            if moved == NULL:
                raise MemoryError
            self.requests, self.requests_capacity = <Request*>moved, 2 * self.requests_capacity + 16
        self.requests[self.count] = request[0]
        self.requests[self.count].first = self.reader.first
        for i in range(request.count):
            memcpy(self.data + self.size, a[i].ptr, a[i].size)
            self.reader.add_argument(<const char*>self.size, a[i].size)
            self.size += a[i].size
        self.reader.first += self.reader.count
        self.reader.count = 0
        self.count += 1
        self.grows = self.grows or self.core.grows[request.op]
        return 0

    cdef void settle(self) noexcept:
        """Convert the argument offsets to pointers. No more commands may be added."""
        cdef int i
        for i in range(self.reader.first):
            self.reader.arguments[i].ptr = self.data + <size_t>self.reader.arguments[i].ptr

    cdef void clear(self) noexcept:
        self.reader.leave(0)
        self.size = self.count = 0
        self.grows = False


cdef Transaction acquire_queue(Engine engine):
    """Return an empty transaction."""
    cdef Transaction queue = engine.core.spare_queue
    engine.core.spare_queue = None
    if queue is None:
        queue = Transaction(engine.core)
    queue.permissions = engine.permissions
    return queue


cdef inline void release_queue(SharedState core, Transaction queue) noexcept:
    """Keep a finished transaction for reuse, unless it is large."""
    if queue.capacity <= QUEUE_SPARE_BYTES and queue.reader.capacity <= ARGUMENTS_KEPT_COUNT:
        queue.clear()
        core.spare_queue = queue


cdef inline int close_transaction(Engine engine) except -1:
    """Leave the transaction and unwatch all keys."""
    session = engine.session
    engine.queue = session.transaction = None
    if session.watched:
        session.watched = {}
    return 0


cdef bint run_multi(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Run MULTI. Return False to fall back to Python."""
    if request.count != 1 or engine.clustered or engine.session.tracking is not None:
        return False
    engine.queue = engine.session.transaction = acquire_queue(engine)
    count_command(engine, request.op)
    add(out, b"+OK\r\n", 5)
    return True


cdef inline void count_command(Engine engine, int op) noexcept:
    engine.core.ran[engine.core.ran_count] = engine.last_op = op
    engine.core.ran_count += 1
    engine.runs += 1


cdef bint run_in_multi(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Queue a command, or run EXEC or DISCARD. Return False to fall back to Python."""
    cdef SharedState core = engine.core
    cdef Transaction queue = engine.queue
    cdef int op = request.op
    if engine.permissions is not queue.permissions or (engine.allows != NULL and not engine.is_permitted(request)):
        return False
    if op == core.exec_op:
        return request.count == 1 and run_exec(engine, out)
    if op == core.discard_op and request.count == 1:
        run_discard(engine)
        add(out, b"+OK\r\n", 5)
        return True
    if not queue_command(engine, queue, request):
        return False
    core.queued += 1
    engine.runs += 1
    add(out, b"+QUEUED\r\n", 9)
    return True


cdef inline bint queue_command(Engine engine, Transaction queue, Request* request) except -1:
    """Add a command to a transaction. Return False if the transaction then needs Python."""
    cdef SharedState core = engine.core
    cdef int op = request.op
    if op == core.publish_op:
        # The order of the messages of a forwarded transaction needs Python.
        if queue is not engine.queue or not engine.plain or engine.owns != NULL or engine.forwarded:
            return False
        if not may_publish(engine, request, &engine.reader.arguments[request.first]):
            return False
    elif not core.on_data[op] or core.functions[op] is None or not core.minimum[op] <= request.count <= core.maximum[op]:
        return False
    if op == core.batch_op:
        return False
    # Near the limit, Python counts exactly.
    if (
        queue.size
        + ARGUMENT_MIN_BYTES * <size_t>queue.reader.first
        + request.end
        - request.begin
        + engine.reader.large_args_bytes()
        > QUEUE_MAX_BYTES
    ):
        return False
    if core.lacks_features and core.wants_feature[op]:
        return False
    if core.grows[op] and not engine.ensure_memory():
        return False
    if names_other_store(engine, request):
        return False
    queue.add(request, &engine.reader.arguments[request.first])
    return True


cdef int run_discard(Engine engine) except -1:
    """Run DISCARD."""
    cdef Transaction queue = engine.queue
    close_transaction(engine)
    count_command(engine, engine.core.discard_op)
    release_queue(engine.core, queue)
    return 0


cdef int move_transaction_to_python(Engine engine) except -1:
    """Move the open transaction to Python."""
    cdef Transaction queue = engine.queue
    session = engine.session
    engine.queue = session.transaction = None
    engine.core.entries[engine.core.multi_op].function(session, [b"MULTI"])
    for entry, request in queue.queued:
        session.transaction.queue(entry, request)
    return 0


cdef bint names_awaited_key(Engine engine, Transaction queue) except -1:
    """Return whether an argument of a queued command is a key that a client is blocked on."""
    cdef int at, index
    cdef Argument* a
    cdef Argument key
    for at in range(queue.count):
        a = &queue.reader.arguments[queue.requests[at].first]
        for index in range(1, queue.requests[at].count):
            key.ptr, key.size = queue.data + <size_t>a[index].ptr, a[index].size
            if has_blocked_client(engine, &key):
                return True
    return False


cdef bint run_exec(Engine engine, OutputBuffer* out) except -1:
    """Run EXEC. Return False, with nothing changed, to fall back to Python."""
    cdef Transaction queue = engine.queue
    cdef int slot
    session = engine.session
    if engine.owns != NULL:
        slot = transaction_slot(engine, queue)
        if slot < 0 or not engine.owns[slot]:
            return False
    if has_claims(engine) and names_awaited_key(engine, queue):
        return False
    if engine.clustered or not is_runnable(engine, queue):
        return False
    if session.watched:
        for (store, key), mark in session.watched.items():
            if store is not engine.store or store.mark(key) != mark:
                return False
    close_transaction(engine)
    count_command(engine, engine.core.exec_op)
    engine.core.queued -= queue.count
    run_queue(engine, queue, out)
    engine.last_op = engine.core.exec_op
    return True


cdef inline bint is_runnable(Engine engine, Transaction queue) except -1:
    """Return whether a transaction needs nothing of the store but its table, after evicting for it if necessary."""
    if not engine.table.direct or (queue.grows and not engine.ensure_memory()):
        return False
    return not (engine.table.source_needs and transaction_needs_source(engine, queue))


cdef int run_queue(Engine engine, Transaction queue, OutputBuffer* out) except -1:
    """Run the commands of a transaction, reply with the array of their replies, and release the transaction."""
    cdef SharedState core = engine.core
    cdef RequestParser reader = engine.reader
    cdef Request* request
    cdef int i
    cdef bint called_python = False, has_written = False
    cdef size_t start = out.size + engine.large_bytes, size
    core.record_batch_time()
    add_number(out, c"*", queue.count)
    queue.settle()
    engine.reader = queue.reader
    try:
        for i in range(queue.count):
            request = &queue.requests[i]
            if i % BATCH_COUNT == 0:
                engine.prefetch_all(request, min(queue.count - i, <int>BATCH_COUNT))
            engine.last_op = request.op
            if has_written and not core.uses_data[request.op] and engine.table.commits is not None:
                # A PUBLISH waits for the writes before it.
                engine.dependencies.add(engine.table, True)
            has_written = has_written or core.writes[request.op] or core.runs_scripts[request.op]
            size = out.size + engine.large_bytes - start
            refusal = engine.python_engine.read_refusal(core.entries[request.op], size) if size > REPLY_UNCHECKED_BYTES else None
            if refusal is not None:
                engine.add_reply_data(refusal, out)
                continue
            if not engine.execute(request, out):
                core.record_batch_time()
                called_python = True
                call_python(engine, request, out)
                continue
            core.ran[core.ran_count] = request.op
            core.ran_count += 1
            if core.ran_count == BATCH_COUNT:
                core.record_batch_time()
        core.record_batch_time()
    finally:
        engine.reader = reader
    if called_python:
        waiting = core.server.waiting
        if waiting is not None and waiting.pending:
            waiting.serve()
    if out.size + engine.large_bytes > engine.replies_max:
        engine.large = True
    release_queue(core, queue)
    return 0


cdef int call_python(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Call a queued command's Python function. It cannot defer its reply here."""
    cdef SharedState core = engine.core
    cdef int op = request.op
    cdef int64_t now, took
    session, arguments = engine.session, engine.list_of(request)
    session.last_ms = engine.last_ms
    try:
        reply = core.entries[op].function(session, arguments)
    except Exception as failure:
        reply = core.explain(session, core.entries[op], failure)
    if reply is None:
        session.later = None
        reply = b"-ERR '%b' cannot be part of a transaction on this store\r\n" % core.entries[op].name.encode()
    now = monotonic_ns()
    took = max(<int64_t>0, now - core.since_ns)
    core.since_ns = now
    core.record_time(op, took)
    if took >= core.slow_ns:
        core.server.monitor.note_slow(session, arguments, took // 1000)
    engine.note_if_large(request, len(reply) if type(reply) is bytes else sum(map(len, reply)))
    for text in (reply,) if type(reply) is bytes else reply:
        engine.add_reply_data(text, out)
    if type(reply) is bytes and PyBytes_AS_STRING(reply)[0] == c"-":
        core.server.stats.count_error(core.entries[op])
    return 0
