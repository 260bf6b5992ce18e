# The functions that the core adds to a Lua state: its allocator, number formatting and the fast paths of `cjson`.
#
# Lua calls them without the GIL, and an error unwinds them, so they use no Python objects and no memory but Lua's.

cdef extern from *:
    """
    static hc_lua_function hc_open_library;
    __attribute__((visibility("default"))) int luaopen_hypercache_library(lua_State *lua);
    int luaopen_hypercache_library(lua_State *lua) { return hc_open_library(lua); }
    """
    hc_lua_function hc_open_library

cdef enum:
    # Holds the largest number with the largest precision: 309 digits, a sign, a point and 99 more digits.
    FORMATTED_MAX_BYTES = 512

# The layout of `hypercache.scripting.memory.Budget`.
cdef struct LuaBudget:
    void* (*allocate)(void* heap, void* block, size_t old_size, size_t size) noexcept nogil
    void* heap
    int64_t used, limit
    int64_t* room  # `hypercache.resp.state._command_memory.CommandMemory.script_room`

cdef enum:
    # A smaller block may exceed the room, so that a script can still report its error.
    LUA_LARGE_BLOCK_BYTES = 4096

cdef extern from "Python.h":
    bint PyGILState_Check() noexcept nogil


def lua_allocator():
    """Return the address of a ``lua_Alloc`` function that enforces the `hypercache.scripting.memory.Budget` in its user data."""
    return <size_t><void*>allocate_in_budget


cdef void* allocate_in_budget(LuaBudget* budget, void* block, size_t old_size, size_t size) noexcept nogil:
    cdef int64_t growth = <int64_t>size - <int64_t>old_size
    if growth > 0 and budget.used + growth > budget.limit:
        return NULL
    # lupa holds the GIL while it passes a value to Lua, and a failure there would abort the process.
    if growth >= LUA_LARGE_BLOCK_BYTES and growth > budget.room[0] and (running_state != NULL or not PyGILState_Check()):
        return NULL
    block = budget.allocate(budget.heap, block, old_size, size)
    if block != NULL or not size:
        budget.used += growth
        budget.room[0] -= growth
    return block


cdef int format_lua_float(lua_State* state) noexcept nogil:
    """``format_float(conversion, number)``, as `hypercache.scripting.numbers.format_float`. The sandbox has checked both."""
    cdef char[FORMATTED_MAX_BYTES] text
    snprintf(text, FORMATTED_MAX_BYTES, lua.tolstring(state, 1, NULL), lua.tonumber(state, 2))
    lua.pushlstring(state, text, strlen(text))
    return 1


cdef int open_library(lua_State* state) noexcept nogil:
    lua.createtable(state, 0, 3)
    lua.pushcclosure(state, format_lua_float, 0)
    lua.setfield(state, -2, b"format_float")
    lua.pushcclosure(state, encode_json, 0)
    lua.setfield(state, -2, b"encode_json")
    lua.pushcclosure(state, decode_json, 0)
    lua.setfield(state, -2, b"decode_json")
    return 1


hc_open_library = open_library
