# Lua fast path: runs scripts without entering Python while they use only simple values and common commands.
#
# It calls the Lua C API that lupa's extension module exports. `hypercache.scripting` is the complete implementation in Lua and
# Python, and handles the rare cases.

cdef extern from "dlfcn.h" nogil:
    void* dlopen(const char* path, int flags)
    void* dlsym(void* library, const char* name)
    int RTLD_LAZY, RTLD_NOLOAD

cdef extern from *:
    """
    typedef struct lua_State lua_State;
    typedef int (*hc_lua_function)(lua_State *);
    static hc_lua_function hc_enter;
    /* Table fields that represent reply types for which Lua has no type. */
    static const char *const hc_shapes[] = {"err", "ok", "double", "big_number", "verbatim_string", "map", "set"};
    /* Entry point for Lua's module loader, which is the only way to get a sandbox's lua_State. */
    __attribute__((visibility("default"))) int luaopen_hypercache(lua_State *lua);
    int luaopen_hypercache(lua_State *lua) { return hc_enter(lua); }
    """
    ctypedef struct lua_State:
        pass
    ctypedef int (*hc_lua_function)(lua_State* lua) noexcept nogil
    hc_lua_function hc_enter
    const char** hc_shapes
    int snprintf(char* text, size_t room, const char* form, ...) nogil

cdef struct Lua:
    void (*createtable)(lua_State* lua, int items, int others) noexcept nogil
    int (*gettop)(lua_State* lua) noexcept nogil
    void (*settop)(lua_State* lua, int top) noexcept nogil
    void (*pushvalue)(lua_State* lua, int ptr) noexcept nogil
    void (*insert)(lua_State* lua, int ptr) noexcept nogil
    void (*rawget)(lua_State* lua, int table) noexcept nogil
    void (*rawgeti)(lua_State* lua, int table, int place) noexcept nogil
    void (*rawseti)(lua_State* lua, int table, int place) noexcept nogil
    void (*setfield)(lua_State* lua, int table, const char* name) noexcept nogil
    void (*pushlstring)(lua_State* lua, const char* text, size_t size) noexcept nogil
    void (*pushnumber)(lua_State* lua, double number) noexcept nogil
    void (*pushboolean)(lua_State* lua, int truth) noexcept nogil
    void (*pushlightuserdata)(lua_State* lua, void* pointer) noexcept nogil
    void (*pushcclosure)(lua_State* lua, hc_lua_function function, int values) noexcept nogil
    const char* (*tolstring)(lua_State* lua, int ptr, size_t* size) noexcept nogil
    double (*tonumber)(lua_State* lua, int ptr) noexcept nogil
    int (*toboolean)(lua_State* lua, int ptr) noexcept nogil
    void* (*touserdata)(lua_State* lua, int ptr) noexcept nogil
    int (*type)(lua_State* lua, int ptr) noexcept nogil
    size_t (*objlen)(lua_State* lua, int ptr) noexcept nogil
    void (*call)(lua_State* lua, int arguments, int results) noexcept nogil
    int (*pcall)(lua_State* lua, int arguments, int results, int handler) noexcept nogil
    int (*checkstack)(lua_State* lua, int more) noexcept nogil
    int (*gc)(lua_State* lua, int what, int data) noexcept nogil
    int (*ref)(lua_State* lua, int table) noexcept nogil
    void (*unref)(lua_State* lua, int table, int place) noexcept nogil
    int (*next)(lua_State* lua, int table) noexcept nogil
    void (*pushnil)(lua_State* lua) noexcept nogil
    void (*rawset)(lua_State* lua, int table) noexcept nogil
    int (*rawequal)(lua_State* lua, int one, int other) noexcept nogil
    void (*replace)(lua_State* lua, int ptr) noexcept nogil
    void* (*newuserdata)(lua_State* lua, size_t size) noexcept nogil

_LUA_NAMES = (
    b"lua_createtable lua_gettop lua_settop lua_pushvalue lua_insert lua_rawget lua_rawgeti lua_rawseti lua_setfield "
    b"lua_pushlstring lua_pushnumber lua_pushboolean lua_pushlightuserdata lua_pushcclosure lua_tolstring lua_tonumber "
    b"lua_toboolean lua_touserdata lua_type lua_objlen lua_call lua_pcall lua_checkstack lua_gc luaL_ref luaL_unref "
    b"lua_next lua_pushnil lua_rawset lua_rawequal lua_replace lua_newuserdata"
).split()

cdef Lua lua

cdef enum:
    # Constants of Lua 5.1.
    REGISTRY = -10000
    GLOBALS_AT = -10002
    MULTRET = -1
    GC_COUNT = 3
    IS_NIL = 0
    IS_BOOLEAN = 1
    IS_NUMBER = 3
    IS_STRING = 4
    IS_TABLE = 5
    # The values that the sandbox passes to `enter`, in order.
    CALL = 0
    SETTLE
    PROTECTED_CALL
    PROTECTED_SETTLE
    PREPARE
    EXPLAINED
    REPLY_TO
    FAILURE
    GLOBALS
    SANDBOX_REFS_COUNT
    SHAPES_COUNT = 7
    SCRIPT_ARGUMENTS_MAX_COUNT = 200
    COMMAND_ARGUMENTS_MAX_COUNT = 64
    NUMBER_BUFFER_BYTES = 32
    TIMED_OPS_MAX_COUNT = 64
    # Scripts are frequent above this many in a period of 2 ** 7 ms, which is 500 per second.
    SCRIPT_PERIOD_BITS = 7
    FREQUENT_SCRIPTS_COUNT = 64
    NESTED_MAX_COUNT = 16
    REPLY_MAX_BYTES = 4 << 20

cdef const char* TOO_LONG = b"-ERR the reply is too long for the memory that the script has left\r\n"

cdef struct LuaState:
    lua_State* lua
    # Registry references to those values and to other Lua values that the core needs.
    int[SANDBOX_REFS_COUNT] sandbox_refs
    int[SHAPES_COUNT] shapes
    int body
    # The reply of the last command, and the reply of the script.
    OutputBuffer command_reply, reply
    PyObject* runtime

cdef struct ScriptCall:
    int place  # the script's registry reference
    bint named  # whether it gets its keys through the global KEYS
    bint resp3
    int keys_count, args_count
    Argument* arguments

# The state of the sandbox being created, and that of the script the core is running.
cdef LuaState* new_state = NULL
cdef LuaState* running_state = NULL


def runtime_for(str lua_module, long memory_max):
    """Return the runtime for a sandbox that is about to be created, or None if this Lua does not export its C API.

    Args:
        lua_module: path of the extension module that contains Lua.
        memory_max: Lua memory use in bytes above which each command goes through Python.
    """
    cdef LuaRuntime runtime
    cdef void* library = dlopen(lua_module.encode(), RTLD_LAZY | RTLD_NOLOAD)
    cdef void** functions = <void**>&lua
    global new_state
    if library == NULL:
        return None
    for index, name in enumerate(_LUA_NAMES):
        functions[index] = dlsym(library, name)
        if functions[index] == NULL:
            return None
    runtime = LuaRuntime(memory_max)
    new_state = &runtime.state
    return runtime


@cython.final
cdef class CachedScript:
    """A script or function that the core can run.

    Args:
        runtime: the runtime that compiled it.
        place: its registry reference, as returned by the sandbox's `keep`.
        named: whether it gets its keys through the global KEYS.
        is_plain: whether it declares no flags.
        reads_only: whether it declares that it does not write.

    Attributes:
        place: as given.
        used: whether it was called since this flag was last cleared.
    """

    cdef LuaRuntime runtime
    cdef readonly int place
    cdef bint named, is_plain, reads_only
    # Whether the core has run it, and whether it was ever suspended then.
    cdef bint has_run, is_slow
    cdef public bint used

    def __cinit__(self, LuaRuntime runtime, int index, bint named, bint is_plain, bint reads_only):
        self.runtime, self.place = runtime, index
        self.named, self.is_plain, self.reads_only = named, is_plain, reads_only


@cython.final
cdef class LuaRuntime:
    """Runs the scripts of one Lua sandbox."""

    cdef LuaState state
    cdef int kilobytes_max
    # Runs the scripts' commands.
    cdef Engine engine
    # The running script, its batch, and Python's record of the run (None until Python needs one).
    cdef object script
    cdef ScriptBatch script_batch
    cdef object run
    cdef ScriptCall script_call
    # Whether the script is read-only, has written, is limited to one slot, and has called Python.
    cdef bint reads_only, wrote, bound, called_python
    cdef uint32_t slot
    cdef char[COMMAND_ARGUMENTS_MAX_COUNT * NUMBER_BUFFER_BYTES] numbers
    cdef int[TIMED_OPS_MAX_COUNT] ops_run
    cdef int ops_run_count

    def __cinit__(self, long memory_max):
        self.kilobytes_max = <int>min(memory_max >> 10, 0x7FFFFFFF)
        self.state.runtime = <PyObject*>self

    def __dealloc__(self):
        free(self.state.command_reply.ptr)
        free(self.state.reply.ptr)

    @property
    def serves(self):
        """Whether an engine is attached."""
        return self.engine is not None

    def serve(self, Engine engine):
        """Attach the engine that runs the scripts' commands."""
        self.engine = engine

    def begun(self):
        """Describe the running script to Python. Return None if none runs here or Python already tracks it.

        The result is (script, caller's session, request, is read-only, has written).
        """
        cdef ScriptBatch batch = self.script_batch
        if running_state != &self.state or self.run is not None:
            return None
        # The ACL log and CLIENT LIST may show it before it ends.
        batch.caller.last_op = batch.requests[batch.done].op
        batch.caller.session.last_command = batch.core.entries[batch.caller.last_op].name
        request = batch.caller.list_of(&batch.requests[batch.done])
        return self.script, batch.caller.session, request, self.reads_only, self.wrote

    def follow(self, run):
        """Report the script's further actions to `run`."""
        self.run = run

    cdef bint run_selected(self) except -1:
        """Run the selected script. Return whether it was suspended at some point."""
        global running_state
        cdef LuaState* state = &self.state
        running_state = state
        state.reply.size = 0
        lua.rawgeti(state.lua, REGISTRY, state.body)
        if lua.pcall(state.lua, 0, 0, 0):
            lua.settop(state.lua, -2)
            state.reply.size = 0
            add(&state.reply, b"-ERR not enough memory for scripts\r\n", 36)
        running_state = NULL
        if self.run is None:
            return False
        self.run, self.called_python = None, True
        # The script may have selected another store.
        self.engine.session.store = self.engine.store
        return self.engine.core.server.scripting.ended()

    cdef bint run_lua_command(self, lua_State* state, int count) noexcept:
        """Run the command on the Lua stack. Return False to fall back to Python. Must not call Lua functions that can raise."""
        cdef Engine engine = self.engine, caller = self.script_batch.caller
        cdef SharedState core = engine.core
        cdef RequestParser reader = engine.reader
        cdef Request request
        cdef Argument* name
        cdef const char* text
        cdef char* digits
        cdef size_t size
        cdef int index, kind, op = 0
        if not 0 < count <= COMMAND_ARGUMENTS_MAX_COUNT or lua.gc(state, GC_COUNT, 0) > self.kilobytes_max:
            return False
        if self.run is not None and (engine.session.resp != 2 or engine.session.store is not engine.store):
            return False
        try:
            # The user's permissions may have changed while the script was suspended.
            if self.run is not None and caller.session.account.permissions is not caller.permissions:
                return False
            reader.leave(0)
            for index in range(count):
                kind = lua.type(state, index + 1)
                if kind == IS_STRING:
                    text = lua.tolstring(state, index + 1, &size)
                elif kind == IS_NUMBER:
                    text = digits = &self.numbers[index * NUMBER_BUFFER_BYTES]
                    size = write_double(lua.tonumber(state, index + 1), digits)
                else:
                    return False
                reader.add_argument(text, size)
            reader.leave(0)
            name = reader.arguments
            op = core.op_of(name)
            if op < 0 or not core.in_scripts[op] or (self.reads_only and core.writes[op]):
                return False
            request.first, request.count, request.op, request.begin, request.end = 0, count, op, 0, 0
            request.slot, request.hashed = 0, 0
            if caller.allows != NULL and not caller.permits(&request, name):
                return False
            self.state.command_reply.size = 0
            if op == core.time_op:
                if count > 1:
                    return False
                reply_time(core.server.microseconds(), &self.state.command_reply)
            else:
                if count > 1:
                    request.slot, request.hashed = slot_of(name[1].ptr, name[1].size), hash_of(name[1].ptr, name[1].size)
                if self.bound and (not core.has_one_key[op] or not self.script_call.keys_count or request.slot != self.slot):
                    return False
                if engine.table.source_needs and not (
                    core.has_one_key[op] and count > 1 and self.declares(&name[1]) and not core.reaches_keys[op]
                ):
                    return False
                if names_other_store(engine, &request):
                    return False
                if not engine.execute(&request, &self.state.command_reply) and not self.call(&request):
                    return False
                if engine.large_strings is not None:
                    long_one = b"".join(engine.reply_chunks(&self.state.command_reply))
                    engine.large_bytes = self.state.command_reply.size = 0
                    add(&self.state.command_reply, PyBytes_AS_STRING(long_one), PyBytes_GET_SIZE(long_one))
            size = self.state.command_reply.size
            if size > INLINE_MAX_BYTES and lua.gc(state, GC_COUNT, 0) + <int64_t>(size >> 10) > 2 * <int64_t>self.kilobytes_max:
                self.state.command_reply.size = 0
                add(&self.state.command_reply, TOO_LONG, strlen(TOO_LONG))
            if core.writes[op]:
                self.wrote = True
                if self.run is not None:
                    self.run.wrote = True
            if self.ops_run_count < TIMED_OPS_MAX_COUNT:
                self.ops_run[self.ops_run_count] = op
                self.ops_run_count += 1
        except Exception as failure:
            reply = core.explain(engine.session, core.entries[op], failure)
            self.state.command_reply.size = 0
            add(&self.state.command_reply, PyBytes_AS_STRING(reply), PyBytes_GET_SIZE(reply))
        return True

    cdef bint declares(self, Argument* key) noexcept:
        """Return whether a key is among the running script's declared keys, which are all that a source has loaded."""
        cdef const Argument* keys = <const Argument*>self.script_call.arguments
        cdef int i
        for i in range(self.script_call.keys_count):
            if keys[i].size == key.size and not memcmp(keys[i].ptr, key.ptr, key.size):
                return True
        return False

    cdef bint call(self, Request* request) except -1:
        """Call the command's Python function directly. Return False if it needs the full Python path."""
        cdef Engine engine = self.engine
        cdef SharedState core = engine.core
        cdef int op = request.op
        function = core.functions[op]
        if function is None or core.blocks[op] or not core.minimum[op] <= request.count <= core.maximum[op]:
            return False
        self.called_python = True
        try:
            reply = function(engine.session, engine.list_of(request))
        except Exception as failure:
            reply = core.explain(engine.session, core.entries[op], failure)
        if reply is None:
            engine.session.later = None
            return False
        for text in (reply,) if type(reply) is bytes else reply:
            add(&self.state.command_reply, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        if self.state.command_reply.ptr[0] == c"-":
            core.server.stats.count_error_in_script(core.entries[op], reply if type(reply) is bytes else None)
        return True


@cython.final
cdef class ScriptBatch:
    """Consecutive script calls of one client: ``EVALSHA digest numkeys key … argument …`` and similar commands.

    They run on the separate stack of `hypercache.resp.execution.long_running`, so they must not use data on another stack.

    Args:
        core: the state shared by the node's engines.
        finders: functions that look up a script by digest, a script by source, and a function by name.
    """

    cdef SharedState core
    cdef tuple finders
    cdef object work
    cdef Engine caller
    cdef Request[BATCH_COUNT] requests
    cdef int count, done
    # Their replies, and the size limit for those.
    cdef OutputBuffer replies
    cdef size_t capacity
    # The runtime of the next script, or of the last one.
    cdef LuaRuntime runtime
    # Whether blocked clients must be served now.
    cdef bint must_serve_blocked
    # The selected script.
    cdef CachedScript known
    # The current period, and the numbers of scripts in it and in the one before.
    cdef int64_t period, period_count, previous_count

    def __cinit__(self, SharedState core, tuple finders):
        self.core, self.finders, self.work = core, finders, self.run

    def __dealloc__(self):
        free(self.replies.ptr)

    cdef bint select_next(self) except -1:
        """Prepare the next script. Return False if there is none or it needs Python."""
        cdef Engine caller = self.caller, engine
        cdef SharedState core = self.core
        cdef Request* request = &self.requests[self.done]
        cdef Argument* a = &caller.reader.arguments[request.first]
        cdef int op = request.op, i
        cdef int64_t keys = 0
        cdef bint bound = caller.owns != NULL or caller.clustered
        cdef CachedScript known
        cdef LuaRuntime runtime
        cdef uint32_t slot
        cdef size_t size = 0
        if (
            self.done == self.count
            or self.replies.size > self.capacity
            or not core.runs_scripts[op]
            or not caller.runs_here(request)
        ):
            return False
        if not 3 <= request.count <= 3 + SCRIPT_ARGUMENTS_MAX_COUNT:
            return False
        if not to_int64(a[2].ptr, a[2].size, &keys) or not 0 <= keys <= request.count - 3 or not caller.ensure_memory():
            return False
        for i in range(3, request.count):
            size += a[i].size
        if size > INLINE_MAX_BYTES:
            # Lua may not have enough memory for the arguments.
            return False
        script = self.finders[core.runs_scripts[op] - 1](PyBytes_FromStringAndSize(a[1].ptr, a[1].size))
        if script is None or script.known is None:
            return False
        known = <CachedScript>script.known
        if not known.is_plain and (caller.owns != NULL or (not known.reads_only and not core.writes[op])):
            # Its flags restrict where it may run.
            return False
        if caller.sends_whole:
            return False
        if bound:
            for i in range(<int>keys):
                slot = slot_of(a[3 + i].ptr, a[3 + i].size)
                if slot != request.slot or (caller.owns != NULL and not caller.owns[slot]):
                    return False
        # An extra send wakes the replicas. That is too costly before each of many short scripts.
        if not self.count_script(caller.last_ms) or known.is_slow or not known.has_run:
            core.send_before_script(caller.last_ms)
        (<OutputGate?>core.server.scheduler.gate).note_script()
        self.known, known.used, known.has_run = known, True, True
        self.runtime = runtime = known.runtime
        runtime.script, runtime.script_batch, runtime.bound, runtime.slot = script, self, bound, request.slot
        runtime.reads_only, runtime.wrote, runtime.ops_run_count = known.reads_only or not core.writes[op], False, 0
        runtime.called_python = False
        runtime.script_call.place, runtime.script_call.named, runtime.script_call.resp3 = known.place, known.named, caller.resp3
        runtime.script_call.keys_count, runtime.script_call.args_count = <int>keys, request.count - 3 - <int>keys
        runtime.script_call.arguments = &a[3]
        engine = runtime.engine
        engine.last_ms = caller.last_ms
        if engine.store is not caller.store or engine.table is not caller.table:
            engine.session.store = engine.store = caller.store
            engine.table = caller.table
        return True

    cdef inline bint count_script(self, int64_t now_ms) noexcept:
        """Count a script that starts. Return whether scripts are frequent."""
        cdef int64_t period = now_ms >> SCRIPT_PERIOD_BITS
        if period != self.period:
            self.previous_count = self.period_count if period == self.period + 1 else 0
            self.period, self.period_count = period, 0
        self.period_count += 1
        return max(self.period_count, self.previous_count) > FREQUENT_SCRIPTS_COUNT

    def run(self):
        """Run the selected script and those that follow.

        Returns:
            The last script's reply if it was suspended, because other code then waits for it. Otherwise None.
        """
        cdef SharedState core = self.core
        cdef LuaRuntime runtime
        cdef int64_t took, now
        cdef int pos, op
        cdef CachedScript known
        while True:
            runtime, known, op = self.runtime, self.known, self.requests[self.done].op
            self.known = None
            was_left = runtime.run_selected()
            # The script refers to its runtime. That cycle would keep the Lua state alive after SCRIPT FLUSH.
            runtime.script = None
            now = monotonic_ns()
            took = max(<int64_t>0, now - core.since_ns)
            core.since_ns = now
            for pos in range(runtime.ops_run_count):
                core.record_time(runtime.ops_run[pos], 0 if was_left else took // runtime.ops_run_count)
            if was_left:
                known.is_slow = True
                return PyBytes_FromStringAndSize(runtime.state.reply.ptr, runtime.state.reply.size)
            core.record_time(op, took)
            if took >= core.slow_ns:
                core.server.monitor.note_slow(self.caller.session, self.caller.heads_of(&self.requests[self.done]), took // 1000)
            self.caller.note_if_large(&self.requests[self.done], runtime.state.reply.size)
            if runtime.state.reply.ptr[0] == c"-":
                core.server.stats.count_error(
                    core.entries[op], PyBytes_FromStringAndSize(runtime.state.reply.ptr, runtime.state.reply.size)
                )
            add(&self.replies, runtime.state.reply.ptr, runtime.state.reply.size)
            self.done += 1
            if runtime.called_python:
                # Only Python commands write keys that clients are blocked on.
                waiting = core.server.waiting
                if waiting is not None and waiting.pending:
                    self.must_serve_blocked = True
                    return None
            if not self.select_next():
                return None


cdef int run_scripts(Engine caller, Request* requests, int count, OutputBuffer* out) except -1:
    """Run the leading script calls among some requests. Return how many were handled; 0 to fall back to Python."""
    cdef SharedState core = caller.core
    cdef ScriptBatch batch
    if core.script_batch is None:
        # The node's first script: start Lua.
        core.server.scripting.scripts.begin()
    batch = core.script_batch
    if batch is None or caller.session.tracking is not None or out.size > caller.replies_max:
        return 0
    core.hand_in()
    batch.caller, batch.count, batch.done, batch.must_serve_blocked = caller, count, 0, False
    batch.replies.size, batch.capacity = 0, caller.replies_max - out.size
    memcpy(batch.requests, requests, count * sizeof(Request))
    if not batch.select_next():
        return 0
    if core.ran_count:
        core.record_batch_time()
    scheduler = core.server.scheduler
    found = batch.run() if scheduler.switch is None else scheduler.switch(batch.work)
    count = batch.done
    if isinstance(found, Exception):
        raise found
    add(out, batch.replies.ptr, batch.replies.size)
    if count:
        caller.last_op = requests[count - 1].op
        caller.runs += count
    if found is not None:
        # The script was suspended, so its reply is delivered as a deferred reply.
        if count and caller.table.commits is not None:
            add_dependency(caller, requests, True)
        scheduler.leave(caller.session)
        caller.add_python_replies(
            caller.python_engine.defer_reply(caller.list_of(&requests[count]), monotonic_ns() - core.since_ns), out
        )
        return count + 1
    if batch.must_serve_blocked:
        core.server.waiting.serve()
    if out.size + caller.large_bytes > caller.replies_max:
        caller.large = True
    return count


# Callbacks from Lua. A Lua error unwinds them with longjmp, so they must not own Python references. Python calls Lua without the
# GIL; these functions have it only while the core runs a script.

cdef int enter(lua_State* state) noexcept nogil:
    """Register the sandbox's values. Return `redis.call`, `redis.pcall`, and functions that retain and release a script."""
    global new_state
    cdef LuaState* lua_state = new_state
    cdef int i
    if lua_state == NULL or lua.gettop(state) != SANDBOX_REFS_COUNT:
        return 0
    new_state = NULL
    lua_state.lua = state
    for i in range(SANDBOX_REFS_COUNT - 1, -1, -1):
        lua_state.sandbox_refs[i] = lua.ref(state, REGISTRY)
    for i in range(SHAPES_COUNT):
        lua.pushlstring(state, hc_shapes[i], strlen(hc_shapes[i]))
        lua_state.shapes[i] = lua.ref(state, REGISTRY)
    lua.pushcclosure(state, <hc_lua_function><void*>script_body, 0)
    lua_state.body = lua.ref(state, REGISTRY)
    push_caller(lua_state, lua_state.sandbox_refs[CALL], lua_state.sandbox_refs[SETTLE])
    push_caller(lua_state, lua_state.sandbox_refs[PROTECTED_CALL], lua_state.sandbox_refs[PROTECTED_SETTLE])
    lua.pushcclosure(state, keep, 0)
    lua.pushcclosure(state, let_go, 0)
    return 4


cdef void push_caller(LuaState* state, int call, int settle) noexcept nogil:
    lua.pushlightuserdata(state.lua, state)
    lua.rawgeti(state.lua, REGISTRY, call)
    lua.rawgeti(state.lua, REGISTRY, settle)
    lua.pushcclosure(state.lua, redis_call, 3)


cdef int keep(lua_State* state) noexcept nogil:
    lua.settop(state, 1)
    lua.pushnumber(state, lua.ref(state, REGISTRY))
    return 1


cdef int let_go(lua_State* state) noexcept nogil:
    lua.unref(state, REGISTRY, <int>lua.tonumber(state, 1))
    return 0


cdef int redis_call(lua_State* state) noexcept nogil:
    """Run a command for a script: ``redis.call(name, argument, …)``."""
    cdef LuaState* lua_state = <LuaState*>lua.touserdata(state, GLOBALS_AT - 1)
    cdef int count = lua.gettop(state)
    if running_state != lua_state or not (<CommandRunner><void*>run_command_callback)(lua_state, state, count):
        lua.pushvalue(state, GLOBALS_AT - 2)
        lua.insert(state, 1)
        lua.call(state, count, MULTRET)
        return lua.gettop(state)
    lua.settop(state, 0)
    if push_reply(state, lua_state.command_reply.ptr, NESTED_MAX_COUNT) == NULL:
        # An error or a rare reply type: convert it in Lua.
        lua.settop(state, 0)
        lua.pushvalue(state, GLOBALS_AT - 3)
        lua.pushlstring(state, lua_state.command_reply.ptr, lua_state.command_reply.size)
        lua.pushlstring(state, b"reply", 5)
        lua.call(state, 2, 1)
    return 1


cdef const char* push_reply(lua_State* state, const char* ptr, int depth) noexcept nogil:
    """Convert a reply to a Lua value and push it. Return the end of the reply, or NULL if Lua code must convert it."""
    cdef char kind = ptr[0]
    cdef bint negative = ptr[1] == c"-"
    cdef const char* end
    # Without a sign, because -2^63 has no positive counterpart.
    cdef uint64_t number = 0
    cdef int index
    if kind == c"+":
        end = <const char*>memchr(ptr, c"\r", 1 << 20)
        lua.createtable(state, 0, 1)
        lua.pushlstring(state, ptr + 1, end - ptr - 1)
        lua.setfield(state, -2, b"ok")
        return end + 2
    if kind != c":" and kind != c"$" and kind != c"*":
        return NULL
    ptr += 1 + negative
    while ptr[0] != c"\r":
        number = number * 10 + (ptr[0] - c"0")
        ptr += 1
    ptr += 2
    if kind == c":":
        lua.pushnumber(state, -<double>number if negative else <double>number)
        return ptr
    if negative:
        lua.pushboolean(state, 0)
        return ptr
    if kind == c"$":
        lua.pushlstring(state, ptr, <size_t>number)
        return ptr + number + 2
    if not depth or not lua.checkstack(state, 4):
        return NULL
    lua.createtable(state, <int>number, 0)
    for index in range(<int>number):
        ptr = push_reply(state, ptr, depth - 1)
        if ptr == NULL:
            return NULL
        lua.rawseti(state, -2, index + 1)
    return ptr


# These are called only while the core runs a script, and so with the GIL. Cython cannot know that, hence the casts through void*.

ctypedef bint (*CommandRunner)(LuaState* scene, lua_State* state, int count) noexcept nogil


cdef bint run_command_callback(LuaState* lua_state, lua_State* state, int count) noexcept:
    return (<LuaRuntime>lua_state.runtime).run_lua_command(state, count)


cdef int script_body(lua_State* state) noexcept:
    """Run the selected script and write its reply."""
    cdef LuaState* lua_state = running_state
    cdef OutputBuffer* reply = &lua_state.reply
    cdef ScriptCall call = (<LuaRuntime>lua_state.runtime).script_call
    cdef Argument* a = call.arguments
    cdef const char* text
    cdef size_t size
    cdef int i
    lua.rawgeti(state, REGISTRY, lua_state.sandbox_refs[PREPARE])
    lua.pushnumber(state, 3 if call.resp3 else 2)
    lua.call(state, 1, 0)
    lua.rawgeti(state, REGISTRY, lua_state.sandbox_refs[EXPLAINED])
    lua.rawgeti(state, REGISTRY, call.place)
    lua.createtable(state, call.keys_count, 0)
    for i in range(call.keys_count):
        lua.pushlstring(state, a[i].ptr, a[i].size)
        lua.rawseti(state, -2, i + 1)
    a += call.keys_count
    lua.createtable(state, call.args_count, 0)
    for i in range(call.args_count):
        lua.pushlstring(state, a[i].ptr, a[i].size)
        lua.rawseti(state, -2, i + 1)
    if call.named:
        lua.rawgeti(state, REGISTRY, lua_state.sandbox_refs[GLOBALS])
        lua.pushvalue(state, 3)
        lua.setfield(state, 5, b"KEYS")
        lua.pushvalue(state, 4)
        lua.setfield(state, 5, b"ARGV")
        lua.settop(state, 4)
    if lua.pcall(state, 2, 1, 1):
        lua.rawgeti(state, REGISTRY, lua_state.sandbox_refs[FAILURE])
        lua.insert(state, 2)
        lua.call(state, 1, 1)
    elif uses_resp2(lua_state) and write_reply(state, 2, reply, lua_state.shapes, call.resp3, NESTED_MAX_COUNT):
        return 0
    else:
        reply.size = 0
        lua.settop(state, 2)
        lua.rawgeti(state, REGISTRY, lua_state.sandbox_refs[REPLY_TO])
        lua.insert(state, 2)
        lua.call(state, 1, 1)
    text = lua.tolstring(state, 2, &size)
    add(reply, text, size)
    return 0


cdef bint uses_resp2(LuaState* state) noexcept:
    """Return whether the script still uses RESP2 for its commands. That affects how its result is converted."""
    return (<LuaRuntime>state.runtime).run is None or (<LuaRuntime>state.runtime).engine.session.resp == 2


cdef bint write_reply(lua_State* state, int pos, OutputBuffer* out, int* shapes, bint resp3, int depth) noexcept:
    """Convert a Lua value to a reply. Return False if Lua code must convert it."""
    cdef int kind = lua.type(state, pos), index, count
    cdef const char* text
    cdef size_t size
    if kind == IS_STRING:
        text = lua.tolstring(state, pos, &size)
        add_bulk(out, text, size)
    elif kind == IS_NUMBER:
        add_number(out, c":", <int64_t>lua.tonumber(state, pos))
    elif kind == IS_BOOLEAN and lua.toboolean(state, pos):
        add(out, b":1\r\n", 4)
    elif kind == IS_NIL or kind == IS_BOOLEAN:
        if resp3:
            add(out, b"_\r\n", 3)
        else:
            add(out, b"$-1\r\n", 5)
    elif kind != IS_TABLE or not depth or not lua.checkstack(state, 4):
        return False
    else:
        for index in range(SHAPES_COUNT):
            lua.rawgeti(state, REGISTRY, shapes[index])
            lua.rawget(state, pos)
            if lua.type(state, -1) != IS_NIL:
                return False
            lua.settop(state, -2)
        count = <int>lua.objlen(state, pos)
        add_number(out, c"*", count)
        for index in range(count):
            lua.rawgeti(state, pos, index + 1)
            # Lua code handles arrays that end at a nil, and enforces the size limit.
            if lua.type(state, -1) == IS_NIL or out.size > REPLY_MAX_BYTES:
                return False
            if not write_reply(state, lua.gettop(state), out, shapes, resp3, depth - 1):
                return False
            lua.settop(state, -2)
    return True


hc_enter = enter
