# Transactions: the commands between MULTI and EXEC are stored in parsed form and run from there.
#
# In rare cases the transaction moves, with its queued commands, to `hypercache.resp.commands.server.transactions`.

cdef enum:
    QUEUE_FIRST_BYTES = 1024
    QUEUE_SPARE_BYTES = 1 << 16
    QUEUE_MAX_BYTES = 1 << 28


@cython.final
cdef class Queue:
    """The commands that a client has queued since MULTI, unseen by Python."""

    cdef Core core
    # The arguments are stored in one buffer that may move. Until EXEC, their pointers hold offsets into it.
    cdef Reader reader
    cdef char* texts
    cdef size_t size, room
    cdef Request* requests
    cdef int count, requests_room
    cdef bint grows
    # The permissions under which the commands were accepted.
    cdef object permissions

    def __cinit__(self, Core core):
        self.core, self.reader = core, Reader()
        self.texts = <char*>malloc(QUEUE_FIRST_BYTES)
        if self.texts == NULL:
            raise MemoryError
        self.room = QUEUE_FIRST_BYTES

    def __dealloc__(self):
        free(self.texts)
        free(self.requests)

    @property
    def queued(self):
        """The commands, each with its arguments."""
        cdef int at, place
        cdef Argument* a
        found = []
        for at in range(self.count):
            a = &self.reader.arguments[self.requests[at].first]
            texts = [
                PyBytes_FromStringAndSize(self.texts + <size_t>a[place].at, a[place].size) for place in range(self.requests[at].count)
            ]
            found.append((self.core.entries[self.requests[at].op], texts))
        return found

    cdef int add(self, Request* request, Argument* a) except -1:
        """Queue a command."""
        cdef size_t size = 0
        cdef int at
        cdef void* moved
        for at in range(request.count):
            size += a[at].size
        if self.size + size > self.room:
            moved = realloc(self.texts, 2 * (self.size + size))
            if moved == NULL:
                raise MemoryError
            self.texts, self.room = <char*>moved, 2 * (self.size + size)
        if self.count == self.requests_room:
            moved = realloc(self.requests, (2 * self.requests_room + 16) * sizeof(Request))
            if moved == NULL:
                raise MemoryError
            self.requests, self.requests_room = <Request*>moved, 2 * self.requests_room + 16
        self.requests[self.count] = request[0]
        self.requests[self.count].first = self.reader.first
        for at in range(request.count):
            memcpy(self.texts + self.size, a[at].at, a[at].size)
            self.reader.add_argument(<const char*>self.size, a[at].size)
            self.size += a[at].size
        self.reader.first += self.reader.count
        self.reader.count = 0
        self.count += 1
        self.grows = self.grows or self.core.grows[request.op]
        return 0

    cdef void settle(self) noexcept:
        """Convert the argument offsets to pointers. No more commands may be added."""
        cdef int at
        for at in range(self.reader.first):
            self.reader.arguments[at].at = self.texts + <size_t>self.reader.arguments[at].at

    cdef void clear(self) noexcept:
        self.reader.leave(0)
        self.size = self.count = 0
        self.grows = False


cdef bint begin_queue(Engine engine, Request* request, Output* out) except -1:
    """Run MULTI. Return False to fall back to Python."""
    cdef Core core = engine.core
    cdef Queue queue = core.spare_queue
    if request.count != 1 or engine.owns != NULL or engine.clustered or engine.session.tracking is not None:
        return False
    core.spare_queue = None
    if queue is None:
        queue = Queue(core)
    queue.permissions = engine.permissions
    engine.queue = engine.session.transaction = queue
    count_here(engine, request.op)
    add(out, b"+OK\r\n", 5)
    return True


cdef inline void count_here(Engine engine, int op) noexcept:
    engine.core.ran[engine.core.ran_count] = engine.last_op = op
    engine.core.ran_count += 1
    engine.runs += 1


cdef bint run_between(Engine engine, Request* request, Output* out) except -1:
    """Queue a command, or run EXEC or DISCARD. Return False to fall back to Python."""
    cdef Core core = engine.core
    cdef Queue queue = engine.queue
    cdef int op = request.op
    cdef size_t size = request.end - request.begin
    if engine.permissions is not queue.permissions or (engine.allows != NULL and not engine.has_right(request)):
        return False
    if op == core.exec_op:
        return request.count == 1 and run_queue(engine, out)
    if op == core.discard_op and request.count == 1:
        forget_queue(engine)
        add(out, b"+OK\r\n", 5)
        return True
    if not core.on_data[op] or core.functions[op] is None or not core.least[op] <= request.count <= core.most[op] or queue.size + size > QUEUE_MAX_BYTES:
        return False
    if core.lacks_features and core.wants_feature[op]:
        return False
    if core.grows[op] and not engine.has_room():
        return False
    queue.add(request, &engine.reader.arguments[request.first])
    core.queued += 1
    engine.runs += 1
    add(out, b"+QUEUED\r\n", 9)
    return True


cdef int forget_queue(Engine engine) except -1:
    """Run DISCARD."""
    cdef Queue queue = engine.queue
    session = engine.session
    engine.queue = session.transaction = None
    session.watched = {}
    count_here(engine, engine.core.discard_op)
    if queue.room <= QUEUE_SPARE_BYTES:
        queue.clear()
        engine.core.spare_queue = queue
    return 0


cdef int tell_queue(Engine engine) except -1:
    """Move the open transaction to Python."""
    cdef Queue queue = engine.queue
    session = engine.session
    engine.queue = session.transaction = None
    engine.core.entries[engine.core.multi_op].function(session, [b"MULTI"])
    for entry, request in queue.queued:
        session.transaction.queue(entry, request)
    return 0


cdef bint run_queue(Engine engine, Output* out) except -1:
    """Run EXEC. Return False, with nothing changed, to fall back to Python."""
    cdef Core core = engine.core
    cdef Queue queue = engine.queue
    cdef Reader reader = engine.reader
    cdef Request* request
    cdef int at
    cdef bint asked_python = False
    cdef size_t start = out.size + engine.long_bytes, size
    session = engine.session
    if not engine.table.direct or engine.owns != NULL or engine.clustered:
        return False
    if queue.grows and not engine.has_room():
        return False
    if session.watched:
        for (store, key), mark in session.watched.items():
            if store.log is not None or store.mark(key) != mark:
                return False
        session.watched = {}
    session.transaction = engine.queue = None
    count_here(engine, core.exec_op)
    core.note_ran()
    core.queued -= queue.count
    add_number(out, c"*", queue.count)
    queue.settle()
    engine.reader = queue.reader
    try:
        for at in range(queue.count):
            request = &queue.requests[at]
            if at % BATCH_COUNT == 0:
                engine.fetch_for(request, min(queue.count - at, <int>BATCH_COUNT))
            engine.last_op = request.op
            size = out.size + engine.long_bytes - start
            refusal = engine.other.read_refusal(core.entries[request.op], size) if size > REPLY_UNCHECKED_BYTES else None
            if refusal is not None:
                engine.add_text(refusal, out)
                continue
            if not engine.execute(request, out):
                core.note_ran()
                asked_python = True
                ask_python(engine, request, out)
                continue
            core.ran[core.ran_count] = request.op
            core.ran_count += 1
            if core.ran_count == BATCH_COUNT:
                core.note_ran()
        core.note_ran()
    finally:
        engine.reader = reader
    if asked_python:
        waiting = core.server.waiting
        if waiting is not None and waiting.pending:
            waiting.serve()
    if out.size + engine.long_bytes > engine.replies_max:
        engine.large = True
    if queue.room <= QUEUE_SPARE_BYTES:
        queue.clear()
        core.spare_queue = queue
    return True


cdef int ask_python(Engine engine, Request* request, Output* out) except -1:
    """Call a queued command's Python function. It cannot defer its reply here."""
    cdef Core core = engine.core
    cdef int op = request.op
    cdef int64_t now, took
    session, arguments = engine.session, engine.list_of(request)
    session.last_ms = engine.last_ms
    try:
        reply = core.functions[op](session, arguments)
    except Exception as failure:
        reply = core.explain(session, core.entries[op], failure)
    if reply is None:
        session.later = None
        reply = b"-ERR '%b' cannot be part of a transaction on this store\r\n" % core.entries[op].name.encode()
    now = monotonic_ns()
    took = max(<int64_t>0, now - core.since_ns)
    core.since_ns = now
    core.note_one(op, took)
    if took >= core.slow_ns:
        core.server.monitor.note_slow(session, arguments, took // 1000)
    for text in (reply,) if type(reply) is bytes else reply:
        engine.add_text(text, out)
    if type(reply) is bytes and PyBytes_AS_STRING(reply)[0] == c"-":
        core.server.count_error(core.entries[op])
    return 0
