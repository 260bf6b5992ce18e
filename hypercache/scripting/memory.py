"""Creates Lua states with a memory limit.

LuaJIT needs addresses below 2^47. lupa's option ``max_memory`` takes memory from ``malloc``, which returns higher addresses on
arm64. So the state keeps LuaJIT's own allocator, and a function in front of it enforces the limit.
"""

import platform
from array import array
from ctypes import PyDLL, Structure, addressof, byref, c_int64, c_void_p
from typing import TYPE_CHECKING, Any, Final

import lupa
from lupa import luajit21

from hypercache.core._compiled import lua_allocator
from hypercache.errors import CommandError

if TYPE_CHECKING:
    from collections.abc import Callable

# Any thread of a state serves to set its allocator. The registry keeps this one alive.
_THREAD_ADDRESS: Final = """
    local thread = coroutine.create(function() end)
    debug.getregistry()[thread] = true
    return ('%p'):format(thread)
"""


class Budget(Structure):
    """LuaJIT's allocator with its user data, and the bytes that are used and allowed. The compiled core shares the layout."""

    _fields_ = (("allocate", c_void_p), ("heap", c_void_p), ("used", c_int64), ("limit", c_int64), ("room", c_void_p))


class _Limit:
    """Limits a state's memory for as long as this object lives."""

    def __init__(self, lua: Any, library: PyDLL, limit: int, room: array[int]) -> None:
        self._lua, self._install, self._room = lua, library.lua_setallocf, room
        self._thread = c_void_p(int(lua.execute(_THREAD_ADDRESS), 16))
        heap, library.lua_getallocf.restype = c_void_p(), c_void_p
        allocate = library.lua_getallocf(self._thread, byref(heap))
        self._budget = Budget(allocate, heap, 0, limit, room.buffer_info()[0])
        self._install.argtypes, self._install.restype = (c_void_p, c_void_p, c_void_p), None
        self._install(self._thread, lua_allocator(), addressof(self._budget))

    def used(self) -> int:
        used: int = self._budget.used
        return used

    def __del__(self) -> None:
        # Closing the state frees memory after the budget is gone. Also, LuaJIT unmaps its heap only if it finds its own allocator.
        self._install(self._thread, self._budget.allocate, self._budget.heap)


def limited_state(limit: int, room: array[int] | None = None, **options: Any) -> tuple[Any, Callable[[], int]]:
    """Return a ``LuaRuntime`` that can allocate ``limit`` bytes, and a function that returns how many it has allocated.

    The state's growth is also subtracted from the number in ``room``, and a large block that exceeds that number is refused.
    The limit holds while that function is referenced. Raises CommandError if this build of lupa cannot be limited.
    """
    library = PyDLL(luajit21.__file__)
    if hasattr(library, "lua_setallocf"):
        lua = luajit21.LuaRuntime(**options)
        return lua, _Limit(lua, library, limit, room or array("q", [limit])).used
    if not _malloc_suits_luajit():
        raise CommandError(f"ERR this build of lupa {lupa.__version__} cannot limit the memory of scripts; install its wheel")
    lua = luajit21.LuaRuntime(max_memory=limit, **options)
    return lua, lua.get_memory_used


def _malloc_suits_luajit() -> bool:
    return platform.machine().lower() in ("x86_64", "amd64")
