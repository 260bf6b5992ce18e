# Operation log: the recent commands on large values. `hypercache.store.operation_log` decodes them.
#
# A key's commands are contiguous and already in RESP, so the delta from any logged version is one range of bytes:
#
#   steps:     | dropped ... | base stamp, begin | base stamp, begin | ... |      the last step leads to `Chain.stamp`
#                             first        |                   |           count
#                                          v                   v
#   commands:  | dropped ...               | *3 $5 RPUSH ...   | *2 $4 LPOP ... |

from collections import OrderedDict

from hypercache.core._limits import OPERATION_LOG_KEY_MAX_BYTES, OPERATION_LOG_KEY_MAX_COUNT, OPERATION_LOG_MAX_BYTES
from hypercache.limits import OPERATION_LOG_STEP_BYTES

cdef size_t CHAINS_MAX_BYTES = OPERATION_LOG_MAX_BYTES
cdef size_t CHAIN_MAX_BYTES = OPERATION_LOG_KEY_MAX_BYTES
cdef size_t CHAIN_MAX_COUNT = OPERATION_LOG_KEY_MAX_COUNT
cdef size_t CHAIN_STEP_BYTES = OPERATION_LOG_STEP_BYTES

cdef struct IncomingDelta:
    # The commands that lead from one version of a key to another. It owns none of the bytes.
    Argument store, key, commands
    Stamp stamp, base
    int64_t deadline
    # Whether it is an EXPIRE record, which has no commands and fits a value of any size.
    bint is_deadline_change

cdef struct ChainStep:
    Stamp base
    size_t begin  # offset of its commands


cdef inline Stamp record_stamp(Table table, Record* record) noexcept:
    return Stamp(record.clock, origin_of(record, table.own))


cdef inline bint is_same_stamp(Stamp first, Stamp second) noexcept nogil:
    return first.clock == second.clock and first.origin == second.origin


cdef inline bint is_later_stamp(Stamp later, Stamp earlier) noexcept nogil:
    return later.clock > earlier.clock or (later.clock == earlier.clock and later.origin > earlier.origin)


cdef Stamp unboxed_stamp(stamp) except *:
    return Stamp(stamp >> 64, stamp & 0xFFFFFFFFFFFFFFFF)


cdef inline object boxed_stamp(Stamp stamp):
    return stamp_from(stamp.clock, stamp.origin)


cdef int fit_buffer(OutputBuffer* out, size_t size) except -1:
    """Ensure space for `size` more bytes, and release most of any surplus. Unlike `reserve`, this suits many small buffers."""
    cdef size_t needed = out.size + size, capacity = needed + needed // 2 + 64
    cdef char* ptr
    if out.ptr == NULL or needed > out.capacity or 2 * capacity < out.capacity:
        ptr = <char*>realloc(out.ptr, capacity)
        if ptr == NULL:
            raise MemoryError
        out.ptr, out.capacity = ptr, capacity
    return 0


@cython.final
@cython.no_gc
cdef class Chain:
    """The steps that led to one key's record. A chain in a log has at least one."""

    cdef bytes key
    cdef Stamp stamp
    cdef OutputBuffer steps, commands
    cdef size_t first, count

    def __dealloc__(self):
        free(self.steps.ptr)
        free(self.commands.ptr)

    cdef inline ChainStep* step(self, size_t index) noexcept:
        return <ChainStep*>self.steps.ptr + index

    cdef inline size_t offset_of(self, size_t index) noexcept:
        return self.commands.size if index == self.count else self.step(index).begin

    cdef inline Stamp stamp_after(self, size_t index) noexcept:
        return self.stamp if index + 1 == self.count else self.step(index + 1).base

    cdef inline Argument commands_of(self, size_t index, size_t end) noexcept:
        """Return the commands of a range of steps. They are valid until the log changes."""
        return Argument(self.commands.ptr + self.offset_of(index), self.offset_of(end) - self.offset_of(index))

    cdef inline size_t used_bytes(self) noexcept:
        return self.commands.size - self.offset_of(self.first) + (self.count - self.first) * CHAIN_STEP_BYTES

    cdef Py_ssize_t index_of(self, Stamp base) noexcept:
        """Return the index of the step that builds on a version, or -1."""
        cdef size_t index = self.count
        while index > self.first:
            index -= 1
            if is_same_stamp(self.step(index).base, base):
                return index
        return -1

    cdef void compact(self) noexcept:
        """Reuse the space of the dropped steps, if they have a third of it."""
        cdef size_t index, dropped = self.offset_of(self.first)
        if 2 * (dropped + self.first * CHAIN_STEP_BYTES) < self.used_bytes():
            return
        self.count -= self.first
        for index in range(self.count):
            self.step(index)[0] = ChainStep(self.step(self.first + index).base, self.step(self.first + index).begin - dropped)
        self.first, self.steps.size = 0, self.count * sizeof(ChainStep)
        self.commands.size -= dropped
        memmove(self.commands.ptr, self.commands.ptr + dropped, self.commands.size)


cdef class OperationLog:
    """For each key, the *chain* of steps that led to its current record. At the size limits the oldest steps are dropped.

    Overwriting a key needs no notification: the chain then simply no longer ends at the key's stamp.
    """

    # An OrderedDict with the most recently changed key last, and that key's chain or None.
    cdef object chains
    cdef Chain latest
    cdef size_t used_bytes
    cdef uint64_t snapshot_clock

    def __cinit__(self):
        self.chains = OrderedDict()

    def __len__(self):
        return len(self.chains)

    def __sizeof__(self):
        return self.used_bytes

    def note(self, bytes key not None, follows, stamp, command):
        """Append a change.

        ``follows`` is the key's previous stamp. ``command`` reproduces the change on any replica; it is empty if only the deadline
        changed.
        """
        self.add_command(key, unboxed_stamp(follows), unboxed_stamp(stamp), command)

    def note_encoded(self, bytes key not None, follows, stamp, bytes commands not None):
        """Like `note`, for any number of commands in RESP."""
        self.add_encoded(key, unboxed_stamp(follows), unboxed_stamp(stamp), Argument(<const char*>commands, len(commands)))

    def note_snapshot(self, stamp):
        """Record that a snapshot was taken, whose records have at most the clock of this stamp."""
        self.snapshot_clock = stamp >> 64

    def leads_to(self, bytes key not None, stamp):
        """Return True if the key's last logged change has this stamp."""
        return self.used_bytes != 0 and self.chain_to(key, unboxed_stamp(stamp)) is not None

    def keys(self):
        """Return the keys that have a chain."""
        return self.chains.keys()

    def versions(self, bytes key not None, stamp):
        """Return the stamps from which logged steps lead to this one, oldest first."""
        cdef Chain chain = self.chain_to(key, unboxed_stamp(stamp))
        cdef size_t index
        return [] if chain is None else [boxed_stamp(chain.step(index).base) for index in range(chain.first, chain.count)]

    def commands_since(self, bytes key not None, follows, stamp):
        """Return the commands between two stamps of a key in RESP, or None if some are no longer logged."""
        cdef Chain chain = self.chain_to(key, unboxed_stamp(stamp))
        cdef Py_ssize_t index = -1 if chain is None else chain.index_of(unboxed_stamp(follows))
        cdef Argument commands
        if index < 0:
            return None
        commands = chain.commands_of(index, chain.count)
        return bytes_of(&commands)

    def deltas(self, bytes key not None, follows, stamp, *, bint merged):
        """Return the steps between two stamps of a key, or None if some are no longer logged.

        With ``merged``, consecutive steps become one, unless a snapshot may have the value as it was between them.
        """
        cdef Chain chain = self.chain_to(key, unboxed_stamp(stamp))
        cdef Py_ssize_t index = -1 if chain is None else chain.index_of(unboxed_stamp(follows))
        cdef size_t end
        cdef Argument commands
        cdef list found = []
        if index < 0:
            return None
        while <size_t>index < chain.count:
            end = self.merged_end(chain, index) if merged else index + 1
            commands = chain.commands_of(index, end)
            found.append((boxed_stamp(chain.step(index).base), boxed_stamp(chain.stamp_after(end - 1)), bytes_of(&commands)))
            index = end
        return found

    cpdef trim(self):
        """Drop the older half of the steps of the least recently changed key. The log must not be empty."""
        cdef Chain chain = self.chains[next(iter(self.chains))]
        self.drop(chain, (chain.count - chain.first + 1) // 2)

    def clear(self):
        """Drop all entries."""
        self.chains.clear()
        self.latest, self.used_bytes = None, 0

    @cython.final
    cdef inline size_t merged_end(self, Chain chain, size_t index) noexcept:
        """Return the end of the steps that a disk log may merge with this one."""
        return chain.count if chain.stamp_after(index).clock > self.snapshot_clock else index + 1

    @cython.final
    cdef inline Chain chain_to(self, bytes key, Stamp stamp):
        """Return a key's chain if it leads to a version, otherwise None."""
        cdef Chain chain = self.chain_of(key)
        return chain if chain is not None and is_same_stamp(chain.stamp, stamp) else None

    @cython.final
    cdef inline Chain chain_of(self, bytes key):
        if self.latest is not None and self.latest.key == key:
            return self.latest
        return (<dict>self.chains).get(key) if self.used_bytes else None

    @cython.final
    cdef int add_command(self, bytes key, Stamp base, Stamp stamp, command) except -1:
        """Append a step with one command, or with none if the sequence is empty."""
        cdef size_t size = NUMBER_MAX_BYTES + 8
        cdef bytes argument
        cdef Chain chain
        if type(command) is not list or not are_bytes(command):
            command = [bytes(memoryview(each)) if type(each) is not bytes else each for each in command]
        for argument in <list>command:
            size += PyBytes_GET_SIZE(argument) + NUMBER_MAX_BYTES + 8
        chain = self.begin_step(key, base, size)
        size = chain.commands.size
        if command:
            add_number(&chain.commands, c"*", len(<list>command))
        for argument in <list>command:
            add_bulk(&chain.commands, PyBytes_AS_STRING(argument), PyBytes_GET_SIZE(argument))
        return self.end_step(chain, base, stamp, size)

    @cython.final
    cdef int add_encoded(self, bytes key, Stamp base, Stamp stamp, Argument commands) except -1:
        """Append a step with commands in RESP."""
        cdef Chain chain = self.begin_step(key, base, commands.size)
        add(&chain.commands, commands.ptr, commands.size)
        return self.end_step(chain, base, stamp, chain.commands.size - commands.size)

    @cython.final
    cdef Chain begin_step(self, bytes key, Stamp base, size_t size):
        """Return the chain that a step continues or begins, with space for it and `size` bytes of commands."""
        cdef Chain chain = self.chain_of(key)
        if chain is not None and not is_same_stamp(chain.stamp, base):
            self.drop(chain, chain.count - chain.first)
            chain = None
        if chain is None:
            chain = Chain.__new__(Chain)
            chain.key = key
        fit_buffer(&chain.steps, sizeof(ChainStep))
        fit_buffer(&chain.commands, size)
        if not chain.count:
            self.chains[key] = chain
        elif chain is not self.latest:
            self.chains.move_to_end(key)
        self.latest = chain
        return chain

    @cython.final
    cdef int end_step(self, Chain chain, Stamp base, Stamp stamp, size_t begin) except -1:
        """Complete the step whose commands were appended at `begin`, and enforce the limits."""
        chain.step(chain.count)[0] = ChainStep(base, begin)
        chain.count += 1
        chain.steps.size += sizeof(ChainStep)
        chain.stamp = stamp
        self.used_bytes += chain.commands.size - begin + CHAIN_STEP_BYTES
        while chain.used_bytes() > CHAIN_MAX_BYTES or chain.count - chain.first > CHAIN_MAX_COUNT:
            self.drop(chain, 1)
        while self.used_bytes > CHAINS_MAX_BYTES:
            self.trim()
        return 0

    @cython.final
    cdef int drop(self, Chain chain, size_t count) except -1:
        """Drop a chain's oldest steps."""
        self.used_bytes -= chain.used_bytes()
        chain.first += count
        self.used_bytes += chain.used_bytes()
        if chain.first < chain.count:
            chain.compact()
            fit_buffer(&chain.steps, 0)
            return fit_buffer(&chain.commands, 0)
        del self.chains[chain.key]
        if chain is self.latest:
            self.latest = None
        return 0


cdef inline bint are_bytes(list values) noexcept:
    for value in values:
        if type(value) is not bytes:
            return False
    return True


cdef inline OperationLog operation_log_of(store):
    return <OperationLog?>store.operation_log
