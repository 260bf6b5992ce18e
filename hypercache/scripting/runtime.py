"""Sandboxed Lua 5.1 runtime with Redis' scripting API (``sandbox.lua``).

The interpreter is LuaJIT 2.1 with the compiler off and the FFI never loaded. It is maintained, unlike Lua 5.1.5, and it switches to
hashing whole strings when they collide. ``translation.py`` and ``lua51.lua`` cover its differences from Lua 5.1.
"""

import hashlib
from importlib.resources import files
from typing import TYPE_CHECKING, Any, Final, Protocol

import lupa
import msgspec
from lupa import luajit21

from hypercache.core import _compiled
from hypercache.errors import HyperCacheError
from hypercache.limits import MIB
from hypercache.scripting._limits import SCRIPT_MEMORY_SLACK_BYTES
from hypercache.scripting.memory import limited_state
from hypercache.scripting.numbers import FUNCTIONS
from hypercache.scripting.translation import translate

if TYPE_CHECKING:
    from array import array
    from collections.abc import Sequence

_LUA_MODULES: Final = ("cache", "order", "lua51", "format", "recursion", "replies", "registering", "cjson", "cmsgpack", "struct")
_ARGUMENTS_MAX_COUNT: Final = 200
"""More arguments than this are passed in tables, because Lua's stack is limited."""

_NO_MEMORY: Final = "not enough memory for scripts"
_NO_MEMORY_REPLY: Final = f"-ERR {_NO_MEMORY}\r\n".encode()
_QUICKLY_COLLECTED_BYTES: Final = 4 * MIB


class ScriptError(HyperCacheError):
    """A script or library failed to compile or load."""


class Host(Protocol):
    """The server functions that scripts can call. None of them raises."""

    def invoke(self, *arguments: Any) -> Any:
        """Run a command.

        Returns an integer, a string, False or None if the script gets that value directly. Otherwise returns a pair: a RESP reply
        and ``reply``, or an error text and ``refused``.
        """
        ...

    def allows(self, *arguments: Any) -> Any:
        """Return whether the client's user may run a command, or None and an error text if the command is invalid."""
        ...

    def interrupt(self) -> bytes | None:
        """Return an error text to abort the script, or None. Called every few thousand instructions."""
        ...

    def setresp(self, protocol: int) -> None:
        """Set the protocol version for the replies of the script's commands."""
        ...

    def log(self, level: int, text: bytes) -> None:
        """Log a line at a level from 0 (debug) to 3 (warning)."""
        ...

    def name(self) -> bytes:
        """Return the name of the running script, for error messages."""
        ...


class Function(msgspec.Struct, frozen=True):
    """A function registered by a library."""

    name: bytes
    callback: Any  # the Lua function, for `Runtime.run`
    description: bytes | None  # optional description
    flags: tuple[bytes, ...]  # as passed to `redis.register_function`


class Runtime:
    """One Lua state, shared by all scripts that run in it.

    ``version`` is the Redis version that scripts see. ``seed`` has 48 random bits. ``memory`` is the limit in bytes; a single step
    may reach twice that. ``room`` is as for `limited_state`.
    """

    def __init__(self, host: Host, *, version: str, seed: int, memory: int, room: array[int] | None = None) -> None:
        self._memory = memory
        lua, self._used = limited_state(
            2 * memory + SCRIPT_MEMORY_SLACK_BYTES,
            room,
            encoding=None,
            unpack_returned_tuples=True,
            attribute_handlers=(_no_attributes, _no_attributes),
            register_eval=False,
            register_builtins=False,
        )
        self._lua = lua
        major, minor, patch = map(int, version.split("."))
        provided = {
            **FUNCTIONS,
            "invoke": host.invoke,
            "invoke_all": lambda table, count: host.invoke(*table.values(), *[None] * (count - len(table))),
            "allows": host.allows,
            "interrupt": host.interrupt,
            "setresp": host.setresp,
            "log": host.log,
            "name": host.name,
            "sha1hex": sha1hex,
            "translate": translate,
            "version": version.encode(),
            "version_number": major << 16 | minor << 8 | patch,
            "seed": seed,
            "memory": memory / 1024,
        }
        # The compiled core's handle on this Lua state. If the core cannot attach, None and the reason.
        self.core_runtime, self.slow_reason = _attach_core(lua, memory, provided)
        parts = lua.table_from({part.encode(): _chunk(lua, part) for part in _LUA_MODULES})
        sandbox = _chunk(lua, "sandbox")(lua.table_from({name.encode(): each for name, each in provided.items()}), parts)
        self._compile, self._run, self._run_many = sandbox[b"compile"], sandbox[b"run"], sandbox[b"run_many"]
        self._library, self._keep, self._release = sandbox[b"library"], sandbox[b"keep"], sandbox[b"let_go"]
        self._collect = sandbox[b"collect"]
        self._collect()
        self._baseline_bytes = self._used()
        self._collected_bytes = 0  # the usage after the last collection by `used_bytes`; 0 if a script was released since

    @property
    def used_bytes(self) -> int:
        """Memory used by scripts. If usage is small and has changed since the last call, garbage is collected first."""
        if self._used() != self._collected_bytes and self._used() < _QUICKLY_COLLECTED_BYTES:
            self._lua.gccollect()
            self._collected_bytes = self._used()
        used: int = self._used() - self._baseline_bytes
        return used

    @property
    def allocated_bytes(self) -> int:
        """Like `used_bytes`, but with the garbage. It may be read while a script is suspended."""
        allocated: int = self._used() - self._baseline_bytes
        return allocated

    def collect(self) -> None:
        """Free all garbage. No script may be running."""
        self._collect()

    def has_room(self, size: int) -> bool:
        """Return True if a string of this size can be passed to Lua. A failed allocation there would abort the process."""
        if self._used() + size > self._memory:
            self._collect()
        return bool(self._used() + size <= 2 * self._memory)

    def known(self, body: Any, *, named: bool, is_plain: bool, reads_only: bool) -> Any:
        """Register a script with the compiled core and return its handle, or None if the core does not run scripts."""
        if self.core_runtime is None or not self.core_runtime.serves:
            return None
        from hypercache.core._compiled import CachedScript

        return CachedScript(self.core_runtime, self._keep(body), named, is_plain, reads_only)

    def forget(self, known: Any) -> None:
        """Release a script's handle in the compiled core."""
        self._collected_bytes = 0
        if known is not None:
            self._release(known.place)

    def compile(self, text: bytes) -> Any:
        """Compile a script for `run`. Raises ScriptError on a syntax error."""
        compiled = self._read(self._compile, text, b"@user_script")
        if type(compiled) is tuple:
            raise ScriptError(_decode(compiled[1]))
        return compiled

    def library(self, text: bytes) -> list[Function]:
        """Run a library and return the functions that it registers. Raises ScriptError if it fails to compile or run."""
        found = self._read(self._library, text)
        if type(found) is tuple:
            raise ScriptError(_decode(found[1]))
        return [
            Function(each[b"name"], each[b"callback"], each[b"description"], tuple(each[b"flags"].values()))
            for each in found.values()
        ]

    def _read(self, function: Any, text: bytes, *arguments: Any) -> Any:
        # Memory is needed for the source, its translations and the bytecode.
        if not self.has_room(4 * len(text)):
            raise ScriptError(_NO_MEMORY)
        try:
            return function(text, *arguments)
        except luajit21.LuaError:
            raise ScriptError(_NO_MEMORY) from None

    def run(self, script: Any, protocol: int, keys: int, arguments: Sequence[bytes], *, named: bool) -> Any:
        """Run a script.

        ``protocol`` is the client's RESP version. The first ``keys`` arguments are keys. A ``named`` script reads them from KEYS
        and ARGV; a function gets them as arguments. Returns the RESP reply, and whether it is an error that has already been
        counted.
        """
        # Joining is faster than adding lengths.
        size = len(b"".join(arguments))
        if self._used() + size > self._memory and not self.has_room(size):
            return _NO_MEMORY_REPLY
        try:
            if len(arguments) <= _ARGUMENTS_MAX_COUNT:
                return self._run(script, protocol, named, keys, *arguments)
            table = self._lua.table_from
            return self._run_many(script, protocol, named, table(arguments[:keys]), table(arguments[keys:]))
        except luajit21.LuaError:
            # Lua had no memory left to report the error itself.
            return _NO_MEMORY_REPLY


def sha1hex(text: bytes) -> bytes:
    """Return a script's SHA-1 digest in hexadecimal."""
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def _attach_core(lua: Any, memory: int, provided: dict[str, Any]) -> tuple[Any, str]:
    """Attach the compiled core to a Lua state. Return its handle, or None and the reason."""
    # Only Lua's own loader passes the ``lua_State`` to a C function.
    load, path = lua.globals()[b"package"][b"loadlib"], _compiled.__file__.encode()
    enter = load(path, b"luaopen_hypercache")
    if isinstance(enter, tuple):
        return None, f"lupa {lupa.__version__} cannot load the compiled core: {_decode(enter[1])}"
    core_runtime = _compiled.runtime_for(luajit21.__file__, memory)
    if core_runtime is None:
        return None, f"this build of lupa {lupa.__version__} does not export Lua's C functions; install its wheel"
    provided["enter"], provided["compiled"] = enter, load(path, b"luaopen_hypercache_library")()
    return core_runtime, ""


def _chunk(lua: Any, part: str) -> Any:
    source = files(__package__).joinpath(f"{part}.lua").read_bytes()
    return lua.compile(source, name=f"=hypercache/{part}.lua")


def _decode(text: bytes) -> str:
    return text.decode("utf-8", "surrogateescape")


def _no_attributes(*_: object) -> None:
    raise AttributeError("scripts cannot access Python objects")
