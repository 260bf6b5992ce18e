"""Lua 5.1 with what Redis puts into it, and nothing else within reach (``sandbox.lua``).

The interpreter is LuaJIT 2.1 with the compiler off and the FFI never loaded. It is maintained, unlike Lua 5.1.5, and it switches to
hashing whole strings when they collide. ``translation.py`` and ``lua51.lua`` cover its differences from Lua 5.1.
"""

from __future__ import annotations

import hashlib
from importlib.resources import files
from typing import TYPE_CHECKING, Any, Final, Protocol

import lupa
import msgspec
from lupa import luajit21

from hypercache.core import COMPILED
from hypercache.errors import HyperCacheError
from hypercache.limits import MIB, SCRIPT_MEMORY_SLACK_BYTES
from hypercache.scripting.numbers import FUNCTIONS
from hypercache.scripting.translation import translate

if TYPE_CHECKING:
    from collections.abc import Sequence

_PARTS: Final = ("order", "lua51", "replies", "registering", "cjson", "cmsgpack", "struct")
_ARGUMENTS_MAX_COUNT: Final = 200
"""With more of them, they are handed over in tables: Lua's stack is bounded."""

_NO_MEMORY: Final = "not enough memory for scripts"
_REFUSAL: Final = f"-ERR {_NO_MEMORY}\r\n".encode()
_QUICKLY_COLLECTED_BYTES: Final = 4 * MIB


class ScriptError(HyperCacheError):
    """A script, or a library, cannot be compiled; the text says why."""


class Host(Protocol):
    """What scripts can ask for; nothing of it raises."""

    def invoke(self, *arguments: Any) -> Any:
        """Run a command.

        Returns a number, a text, False or None if the script gets just that. Else it returns a RESP reply and ``reply``, or an
        error line and ``refused``.
        """
        ...

    def allows(self, *arguments: Any) -> Any:
        """Say whether the client's user may run a command; None and the line of an error where there is none."""
        ...

    def interrupt(self) -> bytes | None:
        """Be asked every few thousand instructions; return the line of the error with which the script must end, else None."""
        ...

    def setresp(self, protocol: int) -> None:
        """Have commands answer in another version of the protocol."""
        ...

    def log(self, level: int, text: bytes) -> None:
        """Log a line: 0 for debug to 3 for a warning."""
        ...

    def name(self) -> bytes:
        """Return the name of what runs, for errors."""
        ...


class Function(msgspec.Struct, frozen=True):
    """A function of a library."""

    name: bytes
    callback: Any  # what `Runtime.run` takes
    description: bytes | None  # what its author says of it; None for nothing
    flags: tuple[bytes, ...]  # as `redis.register_function` got them


class Runtime:
    """A Lua state of its own; scripts see what earlier ones left there.

    ``version`` is the Redis version that scripts see, ``seed`` has 48 random bits. ``memory`` is the limit in bytes; a single step
    may exceed it by as much again.
    """

    def __init__(self, host: Host, *, version: str, seed: int, memory: int) -> None:
        self._memory = memory
        self._lua = lua = luajit21.LuaRuntime(
            encoding=None,
            unpack_returned_tuples=True,
            attribute_handlers=(_no_attributes, _no_attributes),
            register_eval=False,
            register_builtins=False,
            max_memory=2 * memory + SCRIPT_MEMORY_SLACK_BYTES,
        )
        self._used = lua.get_memory_used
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
        # Where the compiled core runs scripts, or None; and why not, if there is a compiled core.
        self.stage, self.slow_reason = _stage_of(lua, memory, provided)
        parts = lua.table_from({part.encode(): _chunk(lua, part) for part in _PARTS})
        world = _chunk(lua, "sandbox")(lua.table_from({name.encode(): each for name, each in provided.items()}), parts)
        self._compile, self._run, self._run_many = world[b"compile"], world[b"run"], world[b"run_many"]
        self._library, self._keep, self._let_go = world[b"library"], world[b"keep"], world[b"let_go"]
        self._collect = world[b"collect"]
        self._collect()
        self._own_bytes = self._used()

    @property
    def used_bytes(self) -> int:
        """How much memory scripts take; where that is little, without what nobody needs any more."""
        if self._used() < _QUICKLY_COLLECTED_BYTES:
            self._lua.gccollect()
        used: int = self._used() - self._own_bytes
        return used

    def has_room(self, size: int) -> bool:
        """Say whether a text of so many bytes can be handed over; where it could not, the process would end."""
        if self._used() + size > self._memory:
            self._collect()
        return bool(self._used() + size <= 2 * self._memory)

    def known(self, body: Any, *, named: bool, is_plain: bool, reads_only: bool) -> Any:
        """Return what the compiled core takes for a script: `Known`, where it is said what the arguments mean; None without one."""
        if self.stage is None or not self.stage.serves:
            return None
        from hypercache.core._compiled import Known

        return Known(self.stage, self._keep(body), named, is_plain, reads_only)

    def forget(self, known: Any) -> None:
        """Let go of what `known` has returned."""
        if known is not None:
            self._let_go(known.place)

    def compile(self, text: bytes) -> Any:
        """Return what `run` takes. Raises ScriptError where it is no Lua."""
        compiled = self._read(self._compile, text, b"@user_script")
        if type(compiled) is tuple:
            raise ScriptError(_shown(compiled[1]))
        return compiled

    def library(self, text: bytes) -> list[Function]:
        """Run a library; return the functions that it registers. Raises ScriptError where it cannot be compiled, or has failed."""
        found = self._read(self._library, text)
        if type(found) is tuple:
            raise ScriptError(_shown(found[1]))
        return [
            Function(each[b"name"], each[b"callback"], each[b"description"], tuple(each[b"flags"].values()))
            for each in found.values()
        ]

    def _read(self, function: Any, text: bytes, *arguments: Any) -> Any:
        # It is there as text, as code, and as text that is made of it.
        if not self.has_room(4 * len(text)):
            raise ScriptError(_NO_MEMORY)
        try:
            return function(text, *arguments)
        except luajit21.LuaError:
            raise ScriptError(_NO_MEMORY) from None

    def run(self, script: Any, protocol: int, keys: int, arguments: Sequence[bytes], *, named: bool) -> Any:
        """Run a script.

        ``protocol`` is the client's RESP version. The first ``keys`` arguments are keys. A ``named`` script finds them as KEYS and
        ARGV; a function gets them as arguments. Returns the reply in RESP, and whether it is an error that has been counted
        already.
        """
        # Joining is faster than adding lengths.
        size = len(b"".join(arguments))
        if self._used() + size > self._memory and not self.has_room(size):
            return _REFUSAL
        try:
            if len(arguments) <= _ARGUMENTS_MAX_COUNT:
                return self._run(script, protocol, named, keys, *arguments)
            table = self._lua.table_from
            return self._run_many(script, protocol, named, table(arguments[:keys]), table(arguments[keys:]))
        except luajit21.LuaError:
            # Lua had none left for saying so itself.
            return _REFUSAL


def sha1hex(text: bytes) -> bytes:
    """Return the digest under which a script is known."""
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def _stage_of(lua: Any, memory: int, provided: dict[str, Any]) -> tuple[Any, str]:
    """Have the compiled core let into a world; return where it runs scripts then, or None and the reason."""
    if not COMPILED:
        return None, ""
    from hypercache.core import _compiled

    # Lua's own loader is what hands a function written in C the world's state.
    enter = lua.globals()[b"package"][b"loadlib"](_compiled.__file__.encode(), b"luaopen_hypercache")
    if isinstance(enter, tuple):
        return None, f"lupa {lupa.__version__} cannot load the compiled core: {_shown(enter[1])}"
    stage = _compiled.stage_for(luajit21.__file__, memory)
    if stage is None:
        return None, f"this build of lupa {lupa.__version__} does not export Lua's C functions; install its wheel"
    provided["enter"] = enter
    return stage, ""


def _chunk(lua: Any, part: str) -> Any:
    source = files(__package__).joinpath(f"{part}.lua").read_bytes()
    return lua.compile(source, name=f"=hypercache/{part}.lua")


def _shown(text: bytes) -> str:
    return text.decode("utf-8", "surrogateescape")


def _no_attributes(*_: object) -> None:
    raise AttributeError("scripts see nothing of Python's objects")
