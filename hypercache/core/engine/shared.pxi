# State shared by the engines of a node: the command table, command statistics and reusable buffers.

cdef enum:
    BATCH_COUNT = 128
    # How many requests ahead a key's bucket and its record are prefetched.
    BUCKET_LEAD_COUNT = 16
    RECORD_LEAD_COUNT = 8
    KEYS_COUNT = 64
    # After a large request, this many reads of its client are prepared for another one.
    LARGE_READS_COUNT = 4
    FALLBACK_MAX_COUNT = 4096
    SPARE_MAX_BYTES = 1 << 22
    DURATIONS_COUNT = 20
    # With a slow log threshold below this, each compiled command is timed exactly. Otherwise the kernel's tick suffices.
    TIMED_MAX_NS = 1000000
    # Bits of `SharedState.write_marks`.
    MAY_WRITE = 1
    IS_WRITE = 2
    # In `Engine.write_marks` only: there were writes, and `Engine.position` covers them.
    HAS_WRITTEN = 4

from hypercache.limits import UNLIMITED_BYTES

cdef size_t UNLIMITED = UNLIMITED_BYTES

# The commands that concern only their connection, so that they run here whatever store is selected and wherever it is served.
cdef frozenset CONNECTION_COMMANDS = frozenset(
    "ping echo select hello auth readonly readwrite".split()
    + "client|id client|getname client|setname client|setinfo client|capa client|no-evict".split()
)


cdef class EventLoop
cdef class PendingBatch
cdef class BarrierBatch
cdef class PendingResponse
cdef class ForwardQueue
cdef class ClientConnection
cdef class LuaRuntime
cdef class ScriptBatch
cdef class Transaction
cdef class FanOut
cdef class GlobSet
cdef class ReplyDependencies
cdef class HeldReplies


@cython.final
cdef class SharedState:
    """State shared by the engines of a node.

    Args:
        server: the node's interface for commands.
        keyspace: its stores.
        memory: the memory counter of their tables, or None.
        explain: converts an exception from a command into a reply.

    Attributes:
        memory: the memory counter of the tables.
        paused: whether every command must go to the Python engine, because of CLIENT PAUSE or an observer such as MONITOR.
        lacks_features: whether some member lacks a feature; Python then runs the commands that may need one.
        watches_writes: whether an import watches for writes; the selected store then decides whether a session is plain.
        position: the node's `hypercache.changes.position.StreamPosition`; None without replication.
        slow_ns: the slow log threshold in nanoseconds.
        request_bytes, reply_bytes: the sizes from which on a command is reported to the monitor.
        replies_share, reply_max: as in `hypercache.resp.state._reply_limits.ReplyLimits`.
        received, sent: bytes transferred on the sockets that the core serves.
        fan_out: delivers pub/sub messages.
    """

    cdef readonly object server, keyspace
    cdef readonly Memory memory
    cdef public bint paused, lacks_features, watches_writes
    cdef public object position
    # The millisecond in which the changes are no longer sent before each script.
    cdef int64_t unsent_ms
    # Whether Python has run a command since the event loop last checked.
    cdef bint has_called
    cdef public int64_t slow_ns
    cdef public size_t request_bytes, reply_bytes, replies_share, reply_max
    cdef public int64_t received, sent
    # Placeholder for stores without a table.
    cdef Table empty_table
    cdef OutputBuffer spare
    cdef char* scratch
    # Hash table from command name to opcode.
    cdef uint64_t[NAME_BUCKETS_COUNT][3] names
    cdef int[NAME_BUCKETS_COUNT] ops
    # Command metadata by opcode. Opcodes from `OPS_COUNT` up are commands that only Python implements.
    cdef list entries, functions
    cdef frozenset quiet
    cdef int known
    cdef int[COMMANDS_MAX_COUNT] minimum, maximum
    cdef bint[COMMANDS_MAX_COUNT] grows, writes, deletes, sees_queues, has_one_key, blocks, in_scripts
    # Whether it only reads its keys, and whether it may access keys that its arguments do not name.
    cdef bint[COMMANDS_MAX_COUNT] only_reads, reaches_keys
    cdef bint[COMMANDS_MAX_COUNT] has_keys, is_readonly
    # `Command.uses_data`, and whether it is a built-in pop that always may block.
    cdef bint[COMMANDS_MAX_COUNT] uses_data, pops
    # Whether the core may run it at the local replica (`replica_reads.pxi`).
    cdef bint[COMMANDS_MAX_COUNT] runs_at_replica
    # Whether it is one of `CONNECTION_COMMANDS`, and whether it may authenticate.
    cdef bint[COMMANDS_MAX_COUNT] is_connection, logs_in
    # Whether it changes subscriptions, and `hypercache.resp.pubsub.commands.counts_subscribers`.
    cdef bint[COMMANDS_MAX_COUNT] subscribes, counts_subscribers
    # The `EventRule` of each write, or None.
    cdef list event_rules
    # `Command.needs`, and the items of `Command.options`.
    cdef int[COMMANDS_MAX_COUNT] needs
    cdef list need_options
    # Whether it may access other stores than the selected one.
    cdef bint[COMMANDS_MAX_COUNT] names_database
    # The number of arguments from which on `has_memory_for` must admit it; 0 for never.
    cdef int[COMMANDS_MAX_COUNT] allocates_from
    # The most that the commands which it has admitted without Python may have stored.
    cdef size_t unmeasured
    # Whether the command declares `Command.wants`.
    cdef bint[COMMANDS_MAX_COUNT] wants_feature
    # For a command with subcommands, their opcodes by name; otherwise None.
    cdef list subcommand_ops
    # Index in `SUBCOMMAND_NAMES`; 0 for none.
    cdef int[COMMANDS_MAX_COUNT] subcommand_id
    cdef int[COMMANDS_MAX_COUNT] key_index
    # The first key, the last key and the step between keys; 0 if the keys do not follow such a rule.
    cdef int[COMMANDS_MAX_COUNT][3] key_range
    # Whether it may change the session's state, has one key at a fixed position, and may be queued in a compiled transaction.
    cdef bint[COMMANDS_MAX_COUNT] changes_session, has_slot, on_data
    cdef bint[COMMANDS_MAX_COUNT] may_publish, follows_writes
    # What a later WAIT must know of it (`hypercache.resp.client_writes`).
    cdef uint8_t[COMMANDS_MAX_COUNT] write_marks
    # For a script command, 1 + the index of its lookup function.
    cdef int[COMMANDS_MAX_COUNT] runs_scripts
    cdef int time_op, multi_op, exec_op, discard_op, publish_op, select_op, batch_op, wait_op, copied_op
    # A transaction object for reuse, and the number of queued commands that have not run.
    cdef Transaction spare_queue
    cdef int64_t queued
    cdef readonly FanOut fan_out
    # The deterministic command to replicate in place of a random one; None to replicate the command itself.
    cdef list replicate_as
    # Runs scripts without Python; None until Lua is started.
    cdef ScriptBatch script_batch
    cdef object explain
    # The queue in which batches wait for the end of the round (`reply_barrier.pxi`); None until first used.
    cdef ForwardQueue forward_queue
    # Latency histogram (`hypercache.resp.stats.histogram`) and total time by opcode; the opcodes run since the clock was last read.
    cdef int64_t[COMMANDS_MAX_COUNT][DURATIONS_COUNT] durations
    # Whether the running commands were forwarded by another member, and the histogram of all such commands.
    cdef bint serves_peer
    cdef int64_t[DURATIONS_COUNT] durations_for_peers
    cdef int64_t[COMMANDS_MAX_COUNT] total_ns
    cdef int[BATCH_COUNT] ran
    cdef int ran_count
    cdef int64_t since_ns

    def __cinit__(self, server, keyspace, Memory memory, explain):
        self.server = server
        self.keyspace = keyspace
        self.explain = explain
        self.memory = memory or Memory()
        self.replies_share = self.reply_max = UNLIMITED
        self.empty_table = Table(0, Random(1))
        self.fan_out = FanOut(server.channels)
        self.entries = [None] * COMMANDS_MAX_COUNT
        self.functions = [None] * COMMANDS_MAX_COUNT
        self.subcommand_ops = [None] * COMMANDS_MAX_COUNT
        self.event_rules = [None] * COMMANDS_MAX_COUNT
        self.need_options = [()] * COMMANDS_MAX_COUNT
        self.scratch = <char*>malloc(SCRATCH_BYTES)
        if self.scratch == NULL:
            raise MemoryError

    def __dealloc__(self):
        free(self.spare.ptr)
        free(self.scratch)

    def serve(self, compiled, commands, simple, quiet):
        """Register the commands.

        Args:
            compiled: the commands that may use their fixed opcodes, by name.
            commands: all commands.
            simple: names of commands that have no keys but, like data commands, reply at once.
            quiet: those of them that do not affect how later commands run.
        """
        cdef int index
        self.quiet = quiet
        for index in range(NAME_BUCKETS_COUNT):
            self.ops[index] = -1
        for index, name in enumerate(NAMES):
            entry = compiled.get(name.decode().lower())
            if entry is not None:
                self.register(index, entry, entry.only_runs)
        self.known = OPS_COUNT
        self.time_op = self.multi_op = self.exec_op = self.discard_op = self.publish_op = self.select_op = self.batch_op = -2
        self.wait_op = self.copied_op = -2
        for entry in commands:
            # In scripts, TIME is an ordinary command.
            is_usual = entry.only_runs or entry.name in simple or entry.name in SPECIAL_COMMANDS
            if (
                is_usual
                and not any(each is entry for each in self.entries)
                and self.known < COMMANDS_MAX_COUNT
                and len(entry.name) <= NAME_MAX_BYTES
            ):
                self.register(self.known, entry, True)
                self.enable_subcommand(self.known, entry)
                if entry.name == "time":
                    self.time_op = self.known
                elif entry.name == "multi":
                    self.multi_op = self.known
                elif entry.name == "exec":
                    self.exec_op = self.known
                elif entry.name == "discard":
                    self.discard_op = self.known
                elif entry.name == "publish":
                    self.publish_op = self.known
                elif entry.name == "select":
                    self.select_op = self.known
                elif entry.name == "hypercache.batch":
                    self.batch_op = self.known
                elif entry.name == "wait":
                    self.wait_op = self.known
                    self.write_marks[self.known] = 0
                self.known += 1
            elif entry.name == "hypercache.copied" and self.known < COMMANDS_MAX_COUNT:
                self.copied_op = self.known
                self.register(self.known, entry, False)
                self.known += 1
            elif entry.subcommands and self.known < COMMANDS_MAX_COUNT and len(entry.name) <= NAME_MAX_BYTES:
                op = self.known
                self.register(op, entry, False)
                self.known += 1
                self.subcommand_ops[op] = {}
                for word, part in entry.subcommands.items():
                    if (part.only_runs or part.name in simple) and self.known < COMMANDS_MAX_COUNT:
                        self.describe(self.known, part, True)
                        self.enable_subcommand(self.known, part)
                        self.subcommand_ops[op][word] = self.known
                        self.known += 1

    cdef int enable_subcommand(self, int op, entry) except -1:
        """Enable the compiled implementation of a command that has no fixed opcode."""
        if entry.built_in and entry.name in SUBCOMMAND_NAMES:
            self.subcommand_id[op] = SUBCOMMAND_NAMES.index(entry.name)
        return 0

    cdef int subcommand_op(self, int op, Argument* word) except -2:
        """Return a subcommand's opcode, or -1 if only the Python engine knows it."""
        return self.subcommand_ops[op].get(PyBytes_FromStringAndSize(word.ptr, word.size).lower(), -1)

    cdef int register(self, int op, entry, bint runs) except -1:
        """Add a command to the name table."""
        cdef uint64_t[3] name
        cdef bytes text = entry.name.encode()
        cdef int index
        pack_name(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text), name)
        index = place_of(name)
        while self.ops[index] >= 0:
            index = (index + 1) % NAME_BUCKETS_COUNT
        self.names[index][0], self.names[index][1], self.names[index][2] = name[0], name[1], name[2]
        self.ops[index] = op
        return self.describe(op, entry, runs)

    cdef int describe(self, int op, entry, bint runs) except -1:
        """Cache a command's metadata. With `runs`, the engine may call its Python function directly."""
        self.entries[op] = entry
        if runs and not entry.runs_script and (entry.name == "time" or entry.name not in SPECIAL_COMMANDS):
            self.functions[op] = entry.function
        self.changes_session[op], self.on_data[op] = entry.touches_session and entry.name not in self.quiet, entry.only_runs
        # When one stream is read, its key is second to last, before the id.
        self.key_index[op] = 3 if entry.runs_script else -2 if key_layout(op) == KEYS_STREAMS else entry.only_key or 1
        self.key_range[op][0], self.key_range[op][1], self.key_range[op][2] = entry.keys if entry.find_keys is None else (0, 0, 0)
        self.minimum[op], self.maximum[op] = entry.min_arguments, min(entry.max_arguments, 1 << 30)
        self.grows[op], self.writes[op], self.has_one_key[op] = entry.denies_oom, "write" in entry.flags, entry.only_key == 1
        self.only_reads[op] = entry.only_runs and "readonly" in entry.flags and entry.name != "pfcount"
        self.may_publish[op], self.follows_writes[op] = entry.may_publish, entry.follows_writes
        is_write = self.writes[op] or entry.runs_script or entry.name == "exec"
        self.write_marks[op] = 0 if "readonly" in entry.flags else MAY_WRITE | (IS_WRITE if is_write else 0)
        self.has_keys[op], self.reaches_keys[op] = entry.has_keys, entry.reaches is not None
        self.is_readonly[op] = "readonly" in entry.flags
        self.runs_at_replica[op] = self.is_readonly[op] and entry.only_runs and not (self.reaches_keys[op] or entry.between_nodes)
        self.is_connection[op] = entry.built_in and entry.name in CONNECTION_COMMANDS
        self.logs_in[op] = self.is_connection[op] and "no_auth" in entry.flags
        self.subscribes[op] = entry.built_in and entry.channels not in ("", "publish")
        is_pubsub = entry.group == "pubsub" and not self.subscribes[op]
        self.counts_subscribers[op] = entry.may_publish or entry.name == "exec" or is_pubsub
        self.event_rules[op] = event_rule_of(entry.name) if self.writes[op] else None
        self.needs[op] = entry.needs
        self.need_options[op] = tuple([(word, int(needs)) for word, needs in entry.options.items()])
        if op < OPS_COUNT and entry.allocates is not None and not entry.allocates.is_limited_in_core:
            self.allocates_from[op] = max(self.minimum[op], entry.allocates.from_arguments)
        self.wants_feature[op] = entry.wants is not None
        self.names_database[op] = entry.databases is not None and not entry.touches_session
        self.has_slot[op], self.sees_queues[op] = entry.only_key > 0, entry.sees_queues
        self.blocks[op], self.deletes[op] = entry.blocks is not None, entry.deletes
        self.uses_data[op] = entry.uses_data
        self.pops[op] = entry.built_in and self.writes[op] and self.blocks[op] and not entry.blocks.optional
        # PFCOUNT is not a write but is not allowed in read-only scripts. A script that has published must not be restarted.
        self.in_scripts[op] = "noscript" not in entry.flags and entry.name not in ("pfcount", "publish")
        if entry.touches_session and op >= OPS_COUNT and entry.name != "time":
            self.in_scripts[op] = False
        if entry.runs_script:
            self.runs_scripts[op] = 1 + ("evalsha", "eval", "fcall").index(entry.name.removesuffix("_ro"))
        return 0

    @property
    def runtime(self):
        """The runtime of the last script that the core started, or None."""
        return None if self.script_batch is None else self.script_batch.runtime

    def play(self, finders):
        """Enable the script fast path, given lookup functions by digest, by source and by function name."""
        # Every sandbox calls this, and one may be created for the very script that is about to run.
        if self.script_batch is None:
            self.script_batch = ScriptBatch(self, finders)

    cpdef hand_in(self):
        """Submit pending batches before a script starts: barriers replicate all changes, even those of a suspended script."""
        if self.forward_queue is not None and (self.forward_queue.barrier_batches or self.forward_queue.replica_counts):
            self.forward_queue.hand_in()

    cdef inline uint64_t position_of(self, Table table) except? 0:
        """Return the position in this node's stream that covers all changes to a table so far; 0 without replication."""
        if self.position is None:
            return 0
        return <uint64_t>self.position.last + 1 if table.dirty else <uint64_t>self.position.covering

    cdef int send_before_script(self, int64_t now_ms) except -1:
        """Send the earlier changes to the replicas, because none can be sent while a script runs."""
        if now_ms != self.unsent_ms and self.position is not None:
            for store in self.keyspace.stores.values():
                if store.table.dirty:
                    self.unsent_ms = 0 if self.server.scheduler.send_changes() else now_ms
                    break
        return 0

    def allowed_by(self, grants):
        """Return the condition under which a user may run each command (`permission_for`), by opcode."""
        if grants.mask is None:
            grants.mask = bytes([0 if entry is None else permission_for(self, op, grants) for op, entry in enumerate(self.entries)])
        return grants.mask

    def settle(self):
        """Add the core's counters to the command statistics. Return the number of commands added."""
        cdef int op, index
        cdef int64_t calls, total = self.queued
        self.queued = 0
        for op in range(self.known):
            calls = 0
            for index in range(DURATIONS_COUNT):
                if self.durations[op][index]:
                    calls += self.durations[op][index]
                    self.entries[op].durations.counts[index] += self.durations[op][index]
                    self.durations[op][index] = 0
            if calls:
                self.entries[op].calls += calls
                self.entries[op].durations.total_ns += self.total_ns[op]
                self.total_ns[op] = 0
                total += calls
        return total

    def peer_durations(self):
        """Return the histogram of the commands that other members have forwarded, since the start."""
        return self.durations_for_peers

    cdef void record_batch_time(self) noexcept:
        """Record the commands run since the last call with their average duration. Reading the clock costs as much as a GET."""
        cdef int64_t now = monotonic_ns()
        cdef int64_t took
        cdef int i, index = 0
        if self.ran_count:
            took = max(<int64_t>0, now - self.since_ns) // self.ran_count
            while index < DURATIONS_COUNT - 1 and took >> 2 * index:
                index += 1
            for i in range(self.ran_count):
                self.durations[self.ran[i]][index] += 1
                self.total_ns[self.ran[i]] += took
            self.durations_for_peers[index] += self.serves_peer * self.ran_count
            self.ran_count = 0
        self.since_ns = now

    cdef void record_time(self, int op, int64_t took) noexcept:
        """Record one command's duration."""
        cdef int index = 0
        while index < DURATIONS_COUNT - 1 and took >> 2 * index:
            index += 1
        self.durations[op][index] += 1
        self.durations_for_peers[index] += self.serves_peer
        self.total_ns[op] += took

    cdef inline int op_of(self, Argument* name) noexcept:
        cdef uint64_t[3] wanted
        cdef int index
        if name.size > NAME_MAX_BYTES:
            return -1
        pack_name(name.ptr, name.size, wanted)
        index = place_of(wanted)
        while self.ops[index] >= 0:
            if self.names[index][0] == wanted[0] and self.names[index][1] == wanted[1] and self.names[index][2] == wanted[2]:
                return self.ops[index]
            index = (index + 1) % NAME_BUCKETS_COUNT
        return -1

    cdef OutputBuffer acquire_buffer(self):
        """Return a reply buffer: the reusable one, or an empty one if that is in use."""
        cdef OutputBuffer out = self.spare
        self.spare.ptr = NULL
        self.spare.size = self.spare.capacity = 0
        return out

    cdef void release_buffer(self, OutputBuffer* out) noexcept:
        if self.spare.ptr == NULL and out.capacity <= SPARE_MAX_BYTES:
            self.spare = out[0]
            self.spare.size = 0
        else:
            free(out.ptr)


cdef inline void pack_name(const char* text, size_t size, uint64_t* name) noexcept nogil:
    """Pack a name, in upper case, and its length into three words. Only letters map to upper-case letters."""
    cdef const uint8_t* ptr = <const uint8_t*>text
    name[1] = name[2] = 0
    if size >= 8:
        # Overlapping reads avoid reading past the end.
        name[0] = hc_read64(ptr)
        name[1] = hc_read64(ptr + size - 8)
        if size > 16:
            name[2] = hc_read64(ptr + 8) & 0xDFDFDFDFDFDFDFDFULL
    elif size >= 4:
        name[0] = hc_read32(ptr) | hc_read32(ptr + size - 4) << 32
    else:
        name[0] = 0 if not size else <uint64_t>ptr[0] | <uint64_t>ptr[size >> 1] << 8 | <uint64_t>ptr[size - 1] << 16
    name[0] &= 0xDFDFDFDFDFDFDFDFULL
    name[1] &= 0xDFDFDFDFDFDFDFDFULL
    # The length goes into the unused case bits.
    name[2] |= SIZES[size]


cdef inline int place_of(uint64_t* name) noexcept nogil:
    return <int>(((name[0] ^ name[2]) * 0x9E3779B97F4A7C15ULL ^ name[1] * 0xC2B2AE3D27D4EB4FULL) >> 54)
