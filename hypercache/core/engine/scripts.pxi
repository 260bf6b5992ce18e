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
    void (*pushvalue)(lua_State* lua, int at) noexcept nogil
    void (*insert)(lua_State* lua, int at) noexcept nogil
    void (*rawget)(lua_State* lua, int table) noexcept nogil
    void (*rawgeti)(lua_State* lua, int table, int place) noexcept nogil
    void (*rawseti)(lua_State* lua, int table, int place) noexcept nogil
    void (*setfield)(lua_State* lua, int table, const char* name) noexcept nogil
    void (*pushlstring)(lua_State* lua, const char* text, size_t size) noexcept nogil
    void (*pushnumber)(lua_State* lua, double number) noexcept nogil
    void (*pushboolean)(lua_State* lua, int truth) noexcept nogil
    void (*pushlightuserdata)(lua_State* lua, void* pointer) noexcept nogil
    void (*pushcclosure)(lua_State* lua, hc_lua_function function, int values) noexcept nogil
    const char* (*tolstring)(lua_State* lua, int at, size_t* size) noexcept nogil
    double (*tonumber)(lua_State* lua, int at) noexcept nogil
    int (*toboolean)(lua_State* lua, int at) noexcept nogil
    void* (*touserdata)(lua_State* lua, int at) noexcept nogil
    int (*type)(lua_State* lua, int at) noexcept nogil
    size_t (*objlen)(lua_State* lua, int at) noexcept nogil
    void (*call)(lua_State* lua, int arguments, int results) noexcept nogil
    int (*pcall)(lua_State* lua, int arguments, int results, int handler) noexcept nogil
    int (*checkstack)(lua_State* lua, int more) noexcept nogil
    int (*gc)(lua_State* lua, int what, int data) noexcept nogil
    int (*ref)(lua_State* lua, int table) noexcept nogil
    void (*unref)(lua_State* lua, int table, int place) noexcept nogil

_LUA_NAMES = (
    b"lua_createtable lua_gettop lua_settop lua_pushvalue lua_insert lua_rawget lua_rawgeti lua_rawseti lua_setfield lua_pushlstring "
    b"lua_pushnumber lua_pushboolean lua_pushlightuserdata lua_pushcclosure lua_tolstring lua_tonumber lua_toboolean lua_touserdata "
    b"lua_type lua_objlen lua_call lua_pcall lua_checkstack lua_gc luaL_ref luaL_unref"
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
    HANDED_COUNT
    SHAPES_COUNT = 7
    SCRIPT_ARGUMENTS_MAX_COUNT = 200
    COMMAND_ARGUMENTS_MAX_COUNT = 64
    NUMBER_ROOM_BYTES = 32
    SAID_MAX_COUNT = 64
    NESTED_MAX_COUNT = 16
    REPLY_MAX_BYTES = 4 << 20

cdef double WHOLE_MOST = 1e17
cdef const char* TOO_LONG = b"-ERR the reply is too long for the memory that the script has left\r\n"

cdef struct Scene:
    lua_State* lua
    # Registry references to those values and to other Lua values that the core needs.
    int[HANDED_COUNT] handed
    int[SHAPES_COUNT] shapes
    int body
    # The reply of the last command, and the reply of the script.
    Output answer, reply
    PyObject* stage

cdef struct Play:
    int place  # the script's registry reference
    bint named  # whether it gets its keys through the global KEYS
    bint resp3
    int keys_count, others_count
    Argument* arguments

# The state of the sandbox being created, and that of the script the core is running.
cdef Scene* entering = NULL
cdef Scene* playing = NULL


def stage_for(str lua_module, long memory_max):
    """Return the runtime for a sandbox that is about to be created, or None if this Lua does not export its C API.

    Args:
        lua_module: path of the extension module that contains Lua.
        memory_max: Lua memory use in bytes above which each command goes through Python.
    """
    cdef Stage stage
    cdef void* library = dlopen(lua_module.encode(), RTLD_LAZY | RTLD_NOLOAD)
    cdef void** functions = <void**>&lua
    global entering
    if library == NULL:
        return None
    for place, name in enumerate(_LUA_NAMES):
        functions[place] = dlsym(library, name)
        if functions[place] == NULL:
            return None
    stage = Stage(memory_max)
    entering = &stage.scene
    return stage


@cython.final
cdef class Known:
    """A script or function that the core can run.

    Args:
        stage: its runtime.
        place: its registry reference, as returned by the sandbox's `keep`.
        named: whether it gets its keys through the global KEYS.
        is_plain: whether it declares no flags.
        reads_only: whether it declares that it does not write.

    Attributes:
        place: as given.
        used: whether it was called since this flag was last cleared.
    """

    cdef Stage stage
    cdef readonly int place
    cdef bint named, is_plain, reads_only
    cdef public bint used

    def __cinit__(self, Stage stage, int place, bint named, bint is_plain, bint reads_only):
        self.stage, self.place = stage, place
        self.named, self.is_plain, self.reads_only = named, is_plain, reads_only


@cython.final
cdef class Stage:
    """Runs the scripts of one Lua sandbox."""

    cdef Scene scene
    cdef int kilobytes_max
    # Runs the scripts' commands.
    cdef Engine engine
    # The running script, its batch, and Python's record of the run (None until Python needs one).
    cdef object script
    cdef Programme programme
    cdef object run
    cdef Play play
    # Whether the script is read-only, has written, is limited to one slot, and has called Python.
    cdef bint reads_only, wrote, bound, asked_python
    cdef uint32_t slot
    cdef char[COMMAND_ARGUMENTS_MAX_COUNT * NUMBER_ROOM_BYTES] numbers
    cdef int[SAID_MAX_COUNT] said
    cdef int said_count

    def __cinit__(self, long memory_max):
        self.kilobytes_max = <int>min(memory_max >> 10, 0x7FFFFFFF)
        self.scene.stage = <PyObject*>self

    def __dealloc__(self):
        free(self.scene.answer.at)
        free(self.scene.reply.at)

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
        cdef Programme programme = self.programme
        if playing != &self.scene or self.run is not None:
            return None
        request = programme.caller.list_of(&programme.requests[programme.done])
        return self.script, programme.caller.session, request, self.reads_only, self.wrote

    def follow(self, run):
        """Report the script's further actions to `run`."""
        self.run = run

    cdef bint perform(self) except -1:
        """Run the selected script. Return whether it was suspended at some point."""
        global playing
        cdef Scene* scene = &self.scene
        playing = scene
        scene.reply.size = 0
        lua.rawgeti(scene.lua, REGISTRY, scene.body)
        if lua.pcall(scene.lua, 0, 0, 0):
            lua.settop(scene.lua, -2)
            scene.reply.size = 0
            add(&scene.reply, b"-ERR not enough memory for scripts\r\n", 36)
        playing = NULL
        if self.run is None:
            return False
        self.run, self.asked_python = None, True
        # The script may have selected another store.
        self.engine.session.store = self.engine.store
        return self.engine.core.server.scripting.ended()

    cdef bint ask(self, lua_State* state, int count) noexcept:
        """Run the command on the Lua stack. Return False to fall back to Python. Must not call Lua functions that can raise."""
        cdef Engine engine = self.engine
        cdef Core core = engine.core
        cdef Reader reader = engine.reader
        cdef Request request
        cdef Argument* name
        cdef const char* text
        cdef char* digits
        cdef double number
        cdef size_t size
        cdef int place, kind, op = 0
        if not 0 < count <= COMMAND_ARGUMENTS_MAX_COUNT or lua.gc(state, GC_COUNT, 0) > self.kilobytes_max:
            return False
        if self.run is not None and (engine.session.resp != 2 or engine.session.store is not engine.store):
            return False
        try:
            reader.leave(0)
            for place in range(count):
                kind = lua.type(state, place + 1)
                if kind == IS_STRING:
                    text = lua.tolstring(state, place + 1, &size)
                elif kind == IS_NUMBER:
                    number = lua.tonumber(state, place + 1)
                    if not -WHOLE_MOST < number < WHOLE_MOST:
                        return False
                    text = digits = &self.numbers[place * NUMBER_ROOM_BYTES]
                    if number == <double><int64_t>number:
                        size = number_text(<int64_t>number, digits)
                    else:
                        size = snprintf(digits, NUMBER_ROOM_BYTES, b"%.17g", number)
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
            self.scene.answer.size = 0
            if op == core.time_op:
                if count > 1:
                    return False
                tell_time(core.server.microseconds(), &self.scene.answer)
            else:
                if count > 1:
                    request.slot, request.hashed = slot_of(name[1].at, name[1].size), hash_of(name[1].at, name[1].size)
                if self.bound and (not core.has_one_key[op] or not self.play.keys_count or request.slot != self.slot):
                    return False
                if not engine.execute(&request, &self.scene.answer) and not self.call(&request):
                    return False
                if engine.long_texts is not None:
                    long_one = b"".join(engine.pieces_of(&self.scene.answer))
                    engine.long_bytes = self.scene.answer.size = 0
                    add(&self.scene.answer, PyBytes_AS_STRING(long_one), PyBytes_GET_SIZE(long_one))
            size = self.scene.answer.size
            if size > LONG_VALUE_BYTES and lua.gc(state, GC_COUNT, 0) + <int64_t>(size >> 10) > 2 * <int64_t>self.kilobytes_max:
                self.scene.answer.size = 0
                add(&self.scene.answer, TOO_LONG, strlen(TOO_LONG))
            if core.writes[op]:
                self.wrote = True
                if self.run is not None:
                    self.run.wrote = True
            if self.said_count < SAID_MAX_COUNT:
                self.said[self.said_count] = op
                self.said_count += 1
        except Exception as failure:
            reply = core.explain(engine.session, core.entries[op], failure)
            self.scene.answer.size = 0
            add(&self.scene.answer, PyBytes_AS_STRING(reply), PyBytes_GET_SIZE(reply))
        return True

    cdef bint call(self, Request* request) except -1:
        """Call the command's Python function directly. Return False if it needs the full Python path."""
        cdef Engine engine = self.engine
        cdef Core core = engine.core
        cdef int op = request.op
        function = core.functions[op]
        if function is None or core.blocks[op] or not core.least[op] <= request.count <= core.most[op]:
            return False
        self.asked_python = True
        try:
            reply = function(engine.session, engine.list_of(request))
        except Exception as failure:
            reply = core.explain(engine.session, core.entries[op], failure)
        if reply is None:
            engine.session.later = None
            return False
        for text in (reply,) if type(reply) is bytes else reply:
            add(&self.scene.answer, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        if self.scene.answer.at[0] == c"-":
            core.server.count_error_in_script(core.entries[op], reply if type(reply) is bytes else None)
        return True


@cython.final
cdef class Programme:
    """Consecutive script calls of one client: ``EVALSHA digest numkeys key … argument …`` and similar commands.

    They run on the separate stack of `hypercache.resp.execution.long_running`, so they must not use data on another stack.

    Args:
        core: the state shared by the node's engines.
        finders: functions that look up a script by digest, a script by source, and a function by name.
    """

    cdef Core core
    cdef tuple finders
    cdef object work
    cdef Engine caller
    cdef Request[BATCH_COUNT] requests
    cdef int count, done
    # Their replies, and the size limit for those.
    cdef Output replies
    cdef size_t room
    # The runtime of the next script, or of the last one.
    cdef Stage stage
    # Whether blocked clients must be served now.
    cdef bint serves_others

    def __cinit__(self, Core core, tuple finders):
        self.core, self.finders, self.work = core, finders, self.run

    def __dealloc__(self):
        free(self.replies.at)

    cdef bint choose(self) except -1:
        """Prepare the next script. Return False if there is none or it needs Python."""
        cdef Engine caller = self.caller, engine
        cdef Core core = self.core
        cdef Request* request = &self.requests[self.done]
        cdef Argument* a = &caller.reader.arguments[request.first]
        cdef int op = request.op, at
        cdef int64_t keys = 0
        cdef bint bound = caller.owns != NULL or caller.clustered
        cdef Known known
        cdef Stage stage
        cdef uint32_t slot
        cdef size_t size = 0
        if self.done == self.count or self.replies.size > self.room or not core.runs_scripts[op] or not caller.runs_here(request):
            return False
        if not 3 <= request.count <= 3 + SCRIPT_ARGUMENTS_MAX_COUNT:
            return False
        if not to_int64(a[2].at, a[2].size, &keys) or not 0 <= keys <= request.count - 3 or not caller.has_room():
            return False
        for at in range(3, request.count):
            size += a[at].size
        if size > LONG_VALUE_BYTES:
            # Lua may not have enough memory for the arguments.
            return False
        script = self.finders[core.runs_scripts[op] - 1](PyBytes_FromStringAndSize(a[1].at, a[1].size))
        if script is None or script.known is None:
            return False
        known = <Known>script.known
        if not known.is_plain and (caller.owns != NULL or (not known.reads_only and not core.writes[op])):
            # Its flags restrict where it may run.
            return False
        if bound:
            for at in range(<int>keys):
                slot = slot_of(a[3 + at].at, a[3 + at].size)
                if slot != request.slot or (caller.owns != NULL and not caller.owns[slot]):
                    return False
        known.used = True
        self.stage = stage = known.stage
        stage.script, stage.programme, stage.bound, stage.slot = script, self, bound, request.slot
        stage.reads_only, stage.wrote, stage.said_count = known.reads_only or not core.writes[op], False, 0
        stage.asked_python = False
        stage.play.place, stage.play.named, stage.play.resp3 = known.place, known.named, caller.resp3
        stage.play.keys_count, stage.play.others_count, stage.play.arguments = <int>keys, request.count - 3 - <int>keys, &a[3]
        engine = stage.engine
        engine.last_ms = caller.last_ms
        if engine.store is not caller.store or engine.table is not caller.table:
            engine.session.store = engine.store = caller.store
            engine.table = caller.table
        return True

    def run(self):
        """Run the selected script and those that follow.

        Returns:
            The last script's reply if it was suspended, because other code then waits for it. Otherwise None.
        """
        cdef Core core = self.core
        cdef Stage stage
        cdef int64_t took, now
        cdef int at, op
        while True:
            stage, op = self.stage, self.requests[self.done].op
            was_left = stage.perform()
            now = monotonic_ns()
            took = max(<int64_t>0, now - core.since_ns)
            core.since_ns = now
            for at in range(stage.said_count):
                core.note_one(stage.said[at], 0 if was_left else took // stage.said_count)
            if was_left:
                return PyBytes_FromStringAndSize(stage.scene.reply.at, stage.scene.reply.size)
            core.note_one(op, took)
            if took >= core.slow_ns:
                core.server.monitor.note_slow(self.caller.session, self.caller.list_of(&self.requests[self.done]), took // 1000)
            if stage.scene.reply.at[0] == c"-":
                core.server.count_error(core.entries[op], PyBytes_FromStringAndSize(stage.scene.reply.at, stage.scene.reply.size))
            add(&self.replies, stage.scene.reply.at, stage.scene.reply.size)
            self.done += 1
            if stage.asked_python:
                # Only Python commands write keys that clients are blocked on.
                waiting = core.server.waiting
                if waiting is not None and waiting.pending:
                    self.serves_others = True
                    return None
            if not self.choose():
                return None


cdef int play(Engine caller, Request* requests, int count, Output* out) except -1:
    """Run the leading script calls among some requests. Return how many were handled; 0 to fall back to Python."""
    cdef Core core = caller.core
    cdef Programme programme
    if core.programme is None:
        # The node's first script: start Lua.
        core.server.scripting.scripts.begin()
    programme = core.programme
    if programme is None or caller.permissions is not None or caller.session.tracking is not None or out.size > caller.replies_max:
        return 0
    core.hand_in()
    programme.caller, programme.count, programme.done, programme.serves_others = caller, count, 0, False
    programme.replies.size, programme.room = 0, caller.replies_max - out.size
    memcpy(programme.requests, requests, count * sizeof(Request))
    if not programme.choose():
        return 0
    if core.ran_count:
        core.note_ran()
    aside = core.server.scheduler
    found = programme.run() if aside.switch is None else aside.switch(programme.work)
    count = programme.done
    if isinstance(found, Exception):
        raise found
    add(out, programme.replies.at, programme.replies.size)
    if count:
        caller.last_op = requests[count - 1].op
        caller.runs += count
    if found is not None:
        # The script was suspended, so its reply is delivered as a deferred reply.
        aside.leave(caller.session)
        caller.take_replies(caller.other.answer_later(caller.list_of(&requests[count]), monotonic_ns() - core.since_ns), out)
        return count + 1
    if programme.serves_others:
        core.server.waiting.serve()
    if out.size + caller.long_bytes > caller.replies_max:
        caller.large = True
    return count


# Callbacks from Lua. A Lua error unwinds them with longjmp, so they must not own Python references. Python calls Lua without the
# GIL; these functions have it only while the core runs a script.

cdef int enter(lua_State* state) noexcept nogil:
    """Register the sandbox's values. Return `redis.call`, `redis.pcall`, and functions that retain and release a script."""
    global entering
    cdef Scene* scene = entering
    cdef int at
    if scene == NULL or lua.gettop(state) != HANDED_COUNT:
        return 0
    entering = NULL
    scene.lua = state
    for at in range(HANDED_COUNT - 1, -1, -1):
        scene.handed[at] = lua.ref(state, REGISTRY)
    for at in range(SHAPES_COUNT):
        lua.pushlstring(state, hc_shapes[at], strlen(hc_shapes[at]))
        scene.shapes[at] = lua.ref(state, REGISTRY)
    lua.pushcclosure(state, <hc_lua_function>body_of, 0)
    scene.body = lua.ref(state, REGISTRY)
    push_caller(scene, scene.handed[CALL], scene.handed[SETTLE])
    push_caller(scene, scene.handed[PROTECTED_CALL], scene.handed[PROTECTED_SETTLE])
    lua.pushcclosure(state, keep, 0)
    lua.pushcclosure(state, let_go, 0)
    return 4


cdef void push_caller(Scene* scene, int call, int settle) noexcept nogil:
    lua.pushlightuserdata(scene.lua, scene)
    lua.rawgeti(scene.lua, REGISTRY, call)
    lua.rawgeti(scene.lua, REGISTRY, settle)
    lua.pushcclosure(scene.lua, called, 3)


cdef int keep(lua_State* state) noexcept nogil:
    lua.settop(state, 1)
    lua.pushnumber(state, lua.ref(state, REGISTRY))
    return 1


cdef int let_go(lua_State* state) noexcept nogil:
    lua.unref(state, REGISTRY, <int>lua.tonumber(state, 1))
    return 0


cdef int called(lua_State* state) noexcept nogil:
    """Run a command for a script: ``redis.call(name, argument, …)``."""
    cdef Scene* scene = <Scene*>lua.touserdata(state, GLOBALS_AT - 1)
    cdef int count = lua.gettop(state)
    if playing != scene or not (<Asked>ask)(scene, state, count):
        lua.pushvalue(state, GLOBALS_AT - 2)
        lua.insert(state, 1)
        lua.call(state, count, MULTRET)
        return lua.gettop(state)
    lua.settop(state, 0)
    if push_reply(state, scene.answer.at, NESTED_MAX_COUNT) == NULL:
        # An error or a rare reply type: convert it in Lua.
        lua.settop(state, 0)
        lua.pushvalue(state, GLOBALS_AT - 3)
        lua.pushlstring(state, scene.answer.at, scene.answer.size)
        lua.pushlstring(state, b"reply", 5)
        lua.call(state, 2, 1)
    return 1


cdef const char* push_reply(lua_State* state, const char* at, int depth) noexcept nogil:
    """Convert a reply to a Lua value and push it. Return the end of the reply, or NULL if Lua code must convert it."""
    cdef char kind = at[0]
    cdef bint negative = at[1] == c"-"
    cdef const char* end
    # Without a sign, because -2^63 has no positive counterpart.
    cdef uint64_t number = 0
    cdef int place
    if kind == c"+":
        end = <const char*>memchr(at, c"\r", 1 << 20)
        lua.createtable(state, 0, 1)
        lua.pushlstring(state, at + 1, end - at - 1)
        lua.setfield(state, -2, b"ok")
        return end + 2
    if kind != c":" and kind != c"$" and kind != c"*":
        return NULL
    at += 1 + negative
    while at[0] != c"\r":
        number = number * 10 + (at[0] - c"0")
        at += 1
    at += 2
    if kind == c":":
        lua.pushnumber(state, -<double>number if negative else <double>number)
        return at
    if negative:
        lua.pushboolean(state, 0)
        return at
    if kind == c"$":
        lua.pushlstring(state, at, <size_t>number)
        return at + number + 2
    if not depth or not lua.checkstack(state, 4):
        return NULL
    lua.createtable(state, <int>number, 0)
    for place in range(<int>number):
        at = push_reply(state, at, depth - 1)
        if at == NULL:
            return NULL
        lua.rawseti(state, -2, place + 1)
    return at


# These are called only while the core runs a script.

ctypedef bint (*Asked)(Scene* scene, lua_State* state, int count) noexcept nogil


cdef bint ask(Scene* scene, lua_State* state, int count) noexcept:
    return (<Stage>scene.stage).ask(state, count)


cdef int body_of(lua_State* state) noexcept:
    """Run the selected script and write its reply."""
    cdef Scene* scene = playing
    cdef Output* reply = &scene.reply
    cdef Play play = (<Stage>scene.stage).play
    cdef Argument* a = play.arguments
    cdef const char* text
    cdef size_t size
    cdef int at
    lua.rawgeti(state, REGISTRY, scene.handed[PREPARE])
    lua.pushnumber(state, 3 if play.resp3 else 2)
    lua.call(state, 1, 0)
    lua.rawgeti(state, REGISTRY, scene.handed[EXPLAINED])
    lua.rawgeti(state, REGISTRY, play.place)
    lua.createtable(state, play.keys_count, 0)
    for at in range(play.keys_count):
        lua.pushlstring(state, a[at].at, a[at].size)
        lua.rawseti(state, -2, at + 1)
    a += play.keys_count
    lua.createtable(state, play.others_count, 0)
    for at in range(play.others_count):
        lua.pushlstring(state, a[at].at, a[at].size)
        lua.rawseti(state, -2, at + 1)
    if play.named:
        lua.rawgeti(state, REGISTRY, scene.handed[GLOBALS])
        lua.pushvalue(state, 3)
        lua.setfield(state, 5, b"KEYS")
        lua.pushvalue(state, 4)
        lua.setfield(state, 5, b"ARGV")
        lua.settop(state, 4)
    if lua.pcall(state, 2, 1, 1):
        lua.rawgeti(state, REGISTRY, scene.handed[FAILURE])
        lua.insert(state, 2)
        lua.call(state, 1, 1)
    elif speaks_plainly(scene) and write_reply(state, 2, reply, scene.shapes, play.resp3, NESTED_MAX_COUNT):
        return 0
    else:
        reply.size = 0
        lua.settop(state, 2)
        lua.rawgeti(state, REGISTRY, scene.handed[REPLY_TO])
        lua.insert(state, 2)
        lua.call(state, 1, 1)
    text = lua.tolstring(state, 2, &size)
    add(reply, text, size)
    return 0


cdef bint speaks_plainly(Scene* scene) noexcept:
    """Return whether the script still uses RESP2 for its commands. That affects how its result is converted."""
    return (<Stage>scene.stage).run is None or (<Stage>scene.stage).engine.session.resp == 2


cdef bint write_reply(lua_State* state, int at, Output* out, int* shapes, bint resp3, int depth) noexcept:
    """Convert a Lua value to a reply. Return False if Lua code must convert it."""
    cdef int kind = lua.type(state, at), place, count
    cdef const char* text
    cdef size_t size
    if kind == IS_STRING:
        text = lua.tolstring(state, at, &size)
        add_bulk(out, text, size)
    elif kind == IS_NUMBER:
        add_number(out, c":", <int64_t>lua.tonumber(state, at))
    elif kind == IS_BOOLEAN and lua.toboolean(state, at):
        add(out, b":1\r\n", 4)
    elif kind == IS_NIL or kind == IS_BOOLEAN:
        if resp3:
            add(out, b"_\r\n", 3)
        else:
            add(out, b"$-1\r\n", 5)
    elif kind != IS_TABLE or not depth or not lua.checkstack(state, 4):
        return False
    else:
        for place in range(SHAPES_COUNT):
            lua.rawgeti(state, REGISTRY, shapes[place])
            lua.rawget(state, at)
            if lua.type(state, -1) != IS_NIL:
                return False
            lua.settop(state, -2)
        count = <int>lua.objlen(state, at)
        add_number(out, c"*", count)
        for place in range(count):
            lua.rawgeti(state, at, place + 1)
            # Lua code handles arrays that end at a nil, and enforces the size limit.
            if lua.type(state, -1) == IS_NIL or out.size > REPLY_MAX_BYTES:
                return False
            if not write_reply(state, lua.gettop(state), out, shapes, resp3, depth - 1):
                return False
            lua.settop(state, -2)
    return True


hc_enter = enter
