"""Parser for the shebang line of a script or library: ``#!lua name=library flags=no-writes,allow-oom``."""

from collections.abc import Iterable
from enum import IntFlag
from typing import Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.parser import split_quoted


class ScriptFlag(IntFlag):
    """The flags that a script declares."""

    NO_WRITES = 1
    ALLOW_OOM = 2
    ALLOW_STALE = 4
    NO_CLUSTER = 8
    ALLOW_CROSS_SLOT_KEYS = 16
    PLAIN = 32
    """The script has no shebang and gets the behaviour of Redis before 7.0."""


_BY_NAME: Final = {flag.name.lower().replace("_", "-"): flag for flag in ScriptFlag if flag.name and flag is not ScriptFlag.PLAIN}


def flags_named(names: Iterable[str]) -> ScriptFlag:
    """Convert Redis' flag names to flags. Raises KeyError for an unknown name."""
    flags = ScriptFlag(0)
    for name in names:
        flags |= _BY_NAME[name]
    return flags


def in_order(names: Iterable[str]) -> tuple[str, ...]:
    """Return flag names without duplicates, in Redis' order."""
    wanted = set(names)
    return tuple(name for name in _BY_NAME if name in wanted)


class Header(msgspec.Struct, frozen=True):
    """A parsed shebang line."""

    engine: str
    options: list[str]  # the words after the engine name
    size: int  # length of the line in bytes


def read_header(text: bytes) -> Header | None:
    """Parse the first line of a source. Returns None if it is unterminated or has unbalanced quotes."""
    size = text.find(b"\n")
    words = split_quoted(text[:size]) if size >= 0 and b"\0" not in text[:size] else None
    if not words:
        return None
    engine, *options = (word.decode("utf-8", "surrogateescape") for word in words)
    return Header(engine.removeprefix("#!"), options, size)


def read_script_flags(text: bytes) -> tuple[ScriptFlag, int]:
    """Return a script's flags and the length of its shebang line. Raises CommandError if the line is invalid."""
    if not text.startswith(b"#!"):
        return ScriptFlag.PLAIN, 0
    header = read_header(text)
    if header is None:
        raise CommandError("ERR Invalid engine in script shebang" if b"\n" in text else "ERR Invalid script shebang")
    if header.engine != "lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: #!{header.engine}")
    flags = ScriptFlag(0)
    for option in header.options:
        if not option.startswith("flags="):
            raise CommandError(f"ERR Unknown lua shebang option: {option}")
        for name in filter(None, option.removeprefix("flags=").split(",")):
            if name not in _BY_NAME:
                raise CommandError(f"ERR Unexpected flag in script shebang: {name}")
            flags |= _BY_NAME[name]
    return flags, header.size
