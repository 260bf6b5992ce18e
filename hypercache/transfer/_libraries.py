"""Selects the function libraries that Redis or Valkey can load. Such a server exits if an RDB file has any other.

HyperCache runs LuaJIT, which accepts more than their Lua 5.1. So each library is loaded on trial in Lua 5.1 itself, with only the
API that the server has at that time (``trial_load.lua``). That interpreter is not maintained and a script can crash it, so it runs
in a child process. The caller waits for that process.
"""

import marshal
import subprocess
import sys
from importlib.resources import files
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.limits import MIB
from hypercache.resp.lua.shebang import read_header

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

_LOAD_MAX_INSTRUCTIONS: Final = 20_000_000
"""About 200 ms. The first releases of Redis 7.0 give up after 500 ms, also in an RDB file."""

_CHILD_MAX_SECONDS: Final = 2.0
_CHILD_MAX_BYTES: Final = 512 * MIB
_REASON_MAX_CHARACTERS: Final = 200
_CHILD: Final = """
import marshal, sys
sys.path[:], memory, instructions, registering, trial_load, texts, server = marshal.load(sys.stdin.buffer)
from lupa.lua51 import LuaRuntime
lua = LuaRuntime(encoding=None, max_memory=memory)
load = lua.execute(trial_load, lua.execute(registering), instructions)
for text in texts:
    load(text, *server)
"""
_VALKEY_VERSION: Final = (7, 2, 4)
"""The version of Redis that every release of Valkey reports."""

_REDIS_VERSIONS: Final = ((7, 0, 0), _VALKEY_VERSION, (7, 4, 0), (8, 0, 0), (99, 0, 0))


class Dialect(NamedTuple):
    """What a library can see of a server while it loads."""

    versions: tuple[tuple[int, int, int], ...]  # values of `redis.REDIS_VERSION`; a library must load under each
    has_server: bool = False  # whether `server` is another name of `redis`
    has_log: bool = True  # whether `redis.log` works
    reads_nul: bool = True  # whether the source may have a NUL byte


def redis_dialect(release: tuple[int, ...]) -> Dialect:
    """Return the dialect of a release of Redis, such as ``(7, 4)``, and of all later ones."""
    first = release[0], release[1], 0
    return Dialect((first, *(each for each in _REDIS_VERSIONS if each > first)))


def valkey_dialect(release: tuple[int, ...]) -> Dialect:
    """Return the dialect of a release of Valkey."""
    return Dialect((_VALKEY_VERSION,), has_server=release >= (8,), has_log=release < (9, 1), reads_nul=False)


EVERY_SERVER: Final = Dialect(_REDIS_VERSIONS, has_log=False, reads_nul=False)
SOME_SERVER: Final = Dialect((_VALKEY_VERSION,), has_server=True)


class _Trial(NamedTuple):
    functions: frozenset[str] = frozenset()  # their names in lower case
    error: str = ""


class LibraryCheck:
    """Checks libraries for one server. It remembers the results for those of the last call."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        self._trials: dict[bytes, _Trial] = {}

    def errors(self, libraries: Mapping[str, bytes]) -> dict[str, str]:
        """Return the reason for each library that must be left out. ``libraries`` has the code by name."""
        trials = {code: self._trials[code] for code in libraries.values() if code in self._trials}
        while untried := [code for code in libraries.values() if code not in trials]:
            trials.update(zip(untried, self._try(untried), strict=False))
        self._trials = trials
        errors: dict[str, str] = {}
        taken: set[str] = set()
        for name, code in libraries.items():
            functions, error = trials[code]
            if not _has_portable_header(code):
                errors[name] = "Invalid library metadata"
            elif b"\0" in code and not self._dialect.reads_nul:
                errors[name] = "Valkey stops reading at a NUL byte"
            elif error or functions & taken:
                errors[name] = error or f"Function {min(functions & taken)} already exists"
            else:
                taken |= functions
        return errors

    def _try(self, codes: Sequence[bytes]) -> list[_Trial]:
        """Return the results for the first libraries, at least one."""
        sources = [files("hypercache.scripting").joinpath(f"{name}.lua").read_bytes() for name in ("registering", "trial_load")]
        texts = [b"\n" + code.partition(b"\n")[2] for code in codes]
        server = [self._dialect.has_server, self._dialect.has_log, *chain.from_iterable(self._dialect.versions)]
        job = marshal.dumps((list(map(str, sys.path)), _CHILD_MAX_BYTES, _LOAD_MAX_INSTRUCTIONS, *sources, texts, server))
        try:
            child = subprocess.run(  # noqa: S603 - a fixed program
                [sys.executable, "-I", "-S", "-c", _CHILD], input=job, capture_output=True, timeout=_CHILD_MAX_SECONDS, check=False
            )
        except subprocess.TimeoutExpired as cause:
            output, failure = cause.stdout or b"", f"it took over {_CHILD_MAX_SECONDS:.0f} s"
        except OSError as cause:
            output, failure = b"", str(cause)
        else:
            output, failure = child.stdout, f"exit status {child.returncode}"
        return [*map(_parsed, output.decode().split("\n")[:-1])] or [_Trial(error=f"the trial in Lua 5.1 failed: {failure}")]


def _parsed(line: str) -> _Trial:
    if line.startswith("-"):
        return _Trial(error=line[1:][:_REASON_MAX_CHARACTERS] or "it raises an error")
    lists = [each.split() for each in line[1:].lower().split(",")]
    if not all(names and len(set(names)) == len(names) for names in lists):
        return _Trial(error="it registers no function, or one twice")
    return _Trial(frozenset(name for names in lists for name in names))


def _has_portable_header(code: bytes) -> bool:
    """HyperCache also accepts an empty ``name=`` before the name, and a vertical tab or a form feed between words."""
    header = read_header(code)
    return header is not None and len(header.options) == 1 and set(b"\v\f").isdisjoint(code[: header.size])


def library_name(code: bytes) -> str:
    """Return the name of a library that HyperCache has accepted."""
    header = read_header(code)
    assert header is not None, "the header was validated"
    return header.options[-1].partition("=")[2]
