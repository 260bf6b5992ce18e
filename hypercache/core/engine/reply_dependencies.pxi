# What a session's replies must wait for before they leave the node (`peers/commits.pxi`).
#
# A data command that has run on this node adds a dependency. Whoever sends the replies takes the dependencies, and holds the
# replies if there are any. `hypercache.resp.execution.dependencies` adds those of the commands that run in Python.


@cython.final
@cython.freelist(64)
cdef class CommitWait:
    """What some replies wait for.

    Attributes:
        has_write: whether one of their commands must not run twice.
        has_pop: whether one is a blocking pop that no write of its pipeline has preceded.
    """

    cdef Commits commits
    # `discards`: `Commits.discards` when the first of the commands ran.
    cdef uint64_t position, discards
    cdef readonly bint has_write, has_pop

    cpdef int hold(self, callback) except -1:
        """Like `Commits.hold`. ``callback`` also gets False if writes were given up since the first of the commands ran."""
        if self.discards == self.commits.discards:
            return self.commits.hold(self.position, callback)
        return self.commits.hold(0, partial(_give_up, callback))


def _give_up(callback, is_committed):
    callback(False)


@cython.final
cdef class ReplyDependencies:
    """The dependencies of a session's replies that nobody has taken yet.

    Attributes:
        write_position: what the session's next PUBLISH must wait for; 0 for nothing.
        commits: the owner of that position.
    """

    cdef public uint64_t write_position
    cdef readonly Commits commits
    # Those of the replies that are ready, and those of the commands whose replies are deferred; None for none.
    cdef CommitWait ready, deferred
    cdef bint is_deferring

    cpdef int add(self, Table table, bint writes, bint pops=False, bint reaches_stores=False) except -1:
        """Record a command that may have used any key of a table, or of any store. The table must have `commits`."""
        cdef Commits commits = <Commits?>table.commits
        cdef uint64_t position = commits.written_in_all() if reaches_stores else commits.written_in(table)
        cdef CommitWait wait = self.add_position(commits, position)
        if writes and position > self.write_position:
            self.commits, self.write_position = commits, position
        wait.has_write = wait.has_write or (writes and not pops)
        wait.has_pop = wait.has_pop or pops
        return 0

    def add_message(self):
        """Record a PUBLISH that waits for `write_position`, so that its reply fails if the message is dropped."""
        cdef CommitWait wait = self.add_position(<Commits?>self.commits, self.write_position)
        wait.has_write = True

    cdef inline CommitWait add_position(self, Commits commits, uint64_t position):
        cdef CommitWait wait = self.deferred if self.is_deferring else self.ready
        if wait is None:
            wait = CommitWait.__new__(CommitWait)
            wait.commits, wait.discards = commits, commits.discards
            if self.is_deferring:
                self.deferred = wait
            else:
                self.ready = wait
        wait.position = max(wait.position, position)
        return wait

    cpdef int begin_deferred(self) except -1:
        """Keep the further dependencies apart until `end_deferred`, because the earlier replies leave before theirs."""
        self.is_deferring = True
        return 0

    def forget_deferred(self):
        """Drop the dependencies of a blocking command's attempt that has got nothing."""
        self.deferred = None

    cpdef int end_deferred(self) except -1:
        """Record that the deferred replies are ready."""
        cdef CommitWait wait = self.deferred
        self.is_deferring, self.deferred = False, None
        if self.ready is None:
            self.ready = wait
        elif wait is not None:
            self.ready.position = max(self.ready.position, wait.position)
            self.ready.has_write = self.ready.has_write or wait.has_write
            self.ready.has_pop = self.ready.has_pop or wait.has_pop
        return 0

    cdef inline bint must_wait(self) except -1:
        """Check the lease, and return whether the replies that are ready must be held."""
        cdef CommitWait wait = self.ready
        if wait is None:
            return False
        wait.position = wait.commits.with_lease(wait.position)
        if not wait.position and wait.discards == wait.commits.discards:
            self.ready = None
        return self.ready is not None

    cpdef CommitWait take(self):
        """Remove and return what the replies that are ready wait for; None if they may leave now."""
        return self.pop() if self.must_wait() else None

    cdef inline CommitWait pop(self):
        cdef CommitWait wait = self.ready
        self.ready = None
        return wait


cdef int add_dependency(Engine engine, Request* request, bint is_compiled) except -1:
    """Record a command that has just run on a table with `commits`. A read with known keys depends only on their slots."""
    cdef SharedState core = engine.core
    cdef Table table = engine.table
    cdef int op = request.op
    cdef bint pops
    if op == core.exec_op or core.runs_scripts[op]:
        return engine.dependencies.add(table, True, False, core.runs_scripts[op] != 0)
    if engine.queue is not None or not core.uses_data[op]:
        return 0
    if engine.readonly and core.is_readonly[op] and core.has_keys[op] and engine.owns != NULL and not engine.owns[request.slot]:
        # It has read the local replica.
        return 0
    if (core.only_reads[op] or (is_compiled and op == HYPERCACHE_FETCH)) and add_key_dependencies(engine, request):
        return 0
    pops = core.pops[op]
    if pops:
        engine.report_pipeline()
        pops = not engine.session.writes.pipeline_wrote
    return engine.dependencies.add(table, core.writes[op], pops, core.names_database[op] or not core.has_keys[op])


cdef inline bint add_key_dependencies(Engine engine, Request* request) except -1:
    """Record a read by its keys. Return False, with nothing done, if they are not known."""
    cdef Commits commits = engine.table.commits
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef Argument* key
    cdef KeyRange keys
    cdef uint64_t position = 0
    cdef uint32_t slot
    if engine.core.reaches_keys[request.op] or not find_fixed_keys(engine.core, request, &keys):
        return False
    while keys.first <= keys.last:
        key = &a[keys.first]
        slot = request.slot if engine.core.has_slot[request.op] else slot_of(key.ptr, key.size)
        position = max(position, commits.written_at(engine.table, key.ptr, key.size, slot))
        keys.first += keys.step
    engine.dependencies.add_position(commits, position)
    return True
