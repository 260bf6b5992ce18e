"""Creates Lua states with a memory limit.

LuaJIT needs addresses below 2^47. lupa's option ``max_memory`` takes memory from ``malloc``, which returns higher addresses on
arm64. So the state keeps LuaJIT's own allocator, and a function in front of it enforces the limit.
"""

from __future__ import annotations

import gc
import platform
from ctypes import CFUNCTYPE, PYFUNCTYPE, PyDLL, Structure, addressof, byref, c_int64, c_size_t, c_void_p
from typing import TYPE_CHECKING, Any, Final

import lupa
from lupa import luajit21

from hypercache.core import COMPILED
from hypercache.errors import CommandError

if TYPE_CHECKING:
    from collections.abc import Callable

_ALLOCATOR: Final = (c_void_p, c_void_p, c_void_p, c_size_t, c_size_t)
"""The result and the parameters of ``lua_Alloc``."""

# Any thread of a state serves to set its allocator. The registry keeps this one alive.
_THREAD_ADDRESS: Final = """
    local thread = coroutine.create(function() end)
    debug.getregistry()[thread] = true
    return ('%p'):format(thread)
"""


class Budget(Structure):
    """LuaJIT's allocator with its user data, and the bytes that are used and allowed. The compiled core shares the layout."""

    _fields_ = (("allocate", c_void_p), ("heap", c_void_p), ("used", c_int64), ("limit", c_int64))


class _Limit:
    """Limits a state's memory for as long as this object lives."""

    def __init__(self, lua: Any, library: PyDLL, limit: int) -> None:
        self._lua, self._install = lua, library.lua_setallocf
        self._thread = c_void_p(int(lua.execute(_THREAD_ADDRESS), 16))
        heap, library.lua_getallocf.restype = c_void_p(), c_void_p
        allocate = library.lua_getallocf(self._thread, byref(heap))
        self._budget = Budget(allocate, heap, 0, limit)
        self._allocator = _compiled_allocator() if COMPILED else _python_allocator(self._budget)
        self._install.argtypes, self._install.restype = (c_void_p, c_void_p, c_void_p), None
        self._install(self._thread, self._allocator, addressof(self._budget))

    def used(self) -> int:
        used: int = self._budget.used
        return used

    def __del__(self) -> None:
        # Closing the state frees memory after the budget is gone. Also, LuaJIT unmaps its heap only if it finds its own allocator.
        self._install(self._thread, self._budget.allocate, self._budget.heap)


def limited_state(limit: int, **options: Any) -> tuple[Any, Callable[[], int]]:
    """Return a ``LuaRuntime`` that can allocate ``limit`` bytes, and a function that returns how many it has allocated.

    The limit holds while that function is referenced. Raises CommandError if this build of lupa cannot be limited.
    """
    library = PyDLL(luajit21.__file__)
    is_exported = hasattr(library, "lua_setallocf")
    if _malloc_suits_luajit() and not (COMPILED and is_exported):
        # lupa's allocator is faster than one in Python.
        lua = luajit21.LuaRuntime(max_memory=limit, **options)
        return lua, lua.get_memory_used
    if not is_exported:
        raise CommandError(f"ERR this build of lupa {lupa.__version__} cannot limit the memory of scripts; install its wheel")
    lua = luajit21.LuaRuntime(**options)
    return lua, _Limit(lua, library, limit).used


def _malloc_suits_luajit() -> bool:
    return platform.machine().lower() in ("x86_64", "amd64")


def _compiled_allocator() -> Any:
    from hypercache.core._compiled import lua_allocator

    return lua_allocator()


def _python_allocator(budget: Budget) -> Any:
    allocate = PYFUNCTYPE(*_ALLOCATOR)(budget.allocate)

    def allocate_in_budget(_: int, block: int | None, old_size: int, size: int) -> int | None:
        growth = size - old_size
        if growth > 0 and budget.used + growth > budget.limit:
            return None
        # A collection could release a Lua object, which would change Lua's stack in the middle of an instruction.
        if collects := gc.isenabled():
            gc.disable()
        block = allocate(budget.heap, block, old_size, size)
        if collects:
            gc.enable()
        if block or not size:
            budget.used += growth
        return block

    return CFUNCTYPE(*_ALLOCATOR)(allocate_in_budget)
