"""Command metadata for the client: key positions, and whether a command is a read or blocks."""

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hypercache.client.connection import Argument

_FLUSHES: Final = frozenset(("flushall", "flushdb", "hypercache.tag|invalidate", "swapdb"))
_TIMEOUT_IS_LAST: Final = frozenset(("blmove", "blpop", "brpop", "brpoplpush", "bzpopmax", "bzpopmin", "wait", "waitaof"))
_TIMEOUT_IS_BLOCK: Final = frozenset(("hypercache.fetch", "xread", "xreadgroup"))
_FALLBACK: Final = (
    (b"get", 2, (b"readonly",), 1, 1, 1),
    (b"set", -3, (b"write",), 1, 1, 1),
    *((name, -3, (b"write", b"blocking"), 1, 1, 1) for name in (b"blpop", b"brpop", b"blmove", b"bzpopmin", b"bzpopmax")),
)
"""Fallback entries for servers without COMMAND, such as some proxies."""

_SHARED: Final = "would change a connection that all requests of this client share"
_SUBSCRIBE: Final = "cannot be sent directly; use client.subscribe or client.psubscribe"
_TRANSACTION: Final = "cannot be sent directly; use async with client.transaction(...)"
_UNSUPPORTED: Final = {
    "select": f"{_SHARED}: Client(..., database=...)",
    **dict.fromkeys(("auth", "hello"), f"{_SHARED}: Client(..., user=..., password=...)"),
    **dict.fromkeys(("multi", "exec", "discard", "watch", "unwatch"), _TRANSACTION),
    **dict.fromkeys(("subscribe", "unsubscribe", "psubscribe", "punsubscribe", "ssubscribe", "sunsubscribe"), _SUBSCRIBE),
    **dict.fromkeys(("asking", "monitor", "psync", "quit", "readonly", "readwrite", "reset", "sync"), _SHARED),
    "client|setname": f"{_SHARED}: Client(..., name=...)",
    **dict.fromkeys(("client|reply", "client|tracking", "client|caching"), f"{_SHARED}: Client(..., near_cache=...)"),
}


class CommandInfo(msgspec.Struct, frozen=True):
    """Metadata of one command or subcommand."""

    name: str  # lower case; ``client|kill`` for a subcommand
    keys: tuple[int, int, int]  # first key, last key, step; zeros if there are no keys or ``specs`` applies
    specs: tuple[dict[bytes, Any], ...] = ()  # key specifications from COMMAND, for commands with movable keys
    is_read: bool = False  # whether the command is read-only
    waits: bool = False  # whether the command may block
    subcommands: dict[bytes, CommandInfo] = {}  # by name, without the container's prefix
    key: int = 0  # index of the only key; 0 if the keys must be searched for
    is_simple: bool = False  # whether routing needs nothing but that key

    @property
    def flushes(self) -> bool:
        """Whether the command changes keys that are not among its arguments."""
        return self.name in _FLUSHES

    def keys_of(self, request: Sequence[bytes]) -> list[bytes]:
        """Return the keys of a request. For a malformed request, return those that can be identified."""
        first, last, step = self.keys
        positions: Iterable[int] = range(first, (len(request) + last if last < 0 else last) + 1, step) if first else ()
        if self.specs:
            positions = (position for spec in self.specs for position in _key_positions(spec, request))
        return [request[position] for position in positions if position < len(request)]

    def slot_of(self, request: Sequence[bytes]) -> int:
        """Return the slot of the request's keys, or -1 if it has no keys or they span several slots."""
        slots = {slot_of(key) for key in self.keys_of(request)}
        return slots.pop() if len(slots) == 1 else -1

    def blocking_seconds(self, request: Sequence[bytes]) -> float | None:
        """Return how many seconds a request may block: 0 for no limit, None if it does not block."""
        if not self.waits:
            return None
        place = self.timeout_place(request)
        if place is None:
            # Only the server knows which argument of a plug-in's command is the timeout.
            return None if self.name in _TIMEOUT_IS_BLOCK else 0.0
        try:
            return float(request[place[0]]) * place[1]
        except ValueError:
            # The server rejects the invalid timeout immediately.
            return None

    def timeout_place(self, request: Sequence[bytes]) -> tuple[int, float] | None:
        """Return the position of a blocking request's timeout, and its unit in seconds; None if it has none, or that is unknown."""
        if self.name in _TIMEOUT_IS_BLOCK:
            first = 3 if self.name == "hypercache.fetch" else 0
            options = [argument.upper() for argument in request[first:]]
            options = options[: options.index(b"STREAMS")] if b"STREAMS" in options else options
            return (first + options.index(b"BLOCK") + 1, 0.001) if b"BLOCK" in options[:-1] else None
        if self.name in {"blmpop", "bzmpop"}:
            return 1, 1.0
        if self.name in _TIMEOUT_IS_LAST:
            return len(request) - 1, 0.001 if self.name.startswith("wait") else 1.0
        return None


_UNKNOWN: Final = CommandInfo("", (1, 1, 1))
"""An unknown command is treated as a write whose first argument is the key."""


class CommandTable:
    """Metadata of all commands, from the server's COMMAND reply."""

    def __init__(self) -> None:
        self.by_name: dict[Argument, CommandInfo] = {}  # by name in lower and upper case, as str and as bytes

    def load(self, entries: Iterable[Any]) -> None:
        """Load the reply to COMMAND."""
        for entry in (*_FALLBACK, *entries):
            info = _parse_entry(entry)
            for spelling in (info.name, info.name.upper(), info.name.encode(), info.name.upper().encode()):
                self.by_name[spelling] = info

    def find(self, request: Sequence[bytes]) -> CommandInfo:
        """Return the metadata for a request. The command name is case-insensitive."""
        info = self.by_name.get(request[0]) or self.by_name.get(request[0].lower(), _UNKNOWN)
        return info.subcommands.get(request[1].lower(), info) if info.subcommands and len(request) > 1 else info


def as_bytes(arguments: Sequence[Argument]) -> list[bytes]:
    """Encode arguments as bytes."""
    return [each if isinstance(each, bytes) else str(each).encode() for each in arguments]


def unsupported_reason(request: Sequence[bytes]) -> str:
    """Return an error message if the command is not allowed on a shared connection, otherwise an empty string."""
    name, *rest = (argument.decode("utf-8", "replace").lower() for argument in request[:2])
    reason = _UNSUPPORTED.get(name) or _UNSUPPORTED.get("|".join((name, *rest)))
    return f"{name.upper()} {reason}" if reason else ""


def _parse_entry(entry: Any) -> CommandInfo:
    """Parse one entry of the COMMAND reply."""
    raw_name, _, flags, first, last, step, *more = entry
    name = raw_name.decode().lower()
    movable = b"movablekeys" in flags
    # Redis 6 reports neither key specifications nor subcommands.
    _, _, specs, subcommands = more if len(more) == 4 else ((), (), (), ())
    waits = b"blocking" in flags or name in {"wait", "waitaof"}
    key = first if first == last and not movable else 0
    return CommandInfo(
        name,
        (0, 0, 0) if movable else (first, last, step),
        tuple(specs) if movable else (),
        b"readonly" in flags,
        waits,
        {each[0].lower().rpartition(b"|")[2]: _parse_entry(each) for each in subcommands},
        key,
        key > 0 and not (waits or subcommands or name in _UNSUPPORTED),
    )


def _key_positions(spec: dict[bytes, Any], request: Sequence[bytes]) -> Iterator[int]:
    """Yield the key positions of one key specification (https://redis.io/docs/latest/develop/reference/key-specs/)."""
    search, find = spec[b"begin_search"], spec[b"find_keys"]
    search_spec, find_spec = search[b"spec"], find[b"spec"]
    if search[b"type"] == b"index":
        begin = search_spec[b"index"]
    elif search[b"type"] == b"keyword":
        words = [argument.upper() for argument in request]
        if search_spec[b"keyword"].upper() not in words[search_spec[b"startfrom"] :]:
            return
        begin = words.index(search_spec[b"keyword"].upper(), search_spec[b"startfrom"]) + 1
    else:
        return
    if find[b"type"] == b"range":
        last, limit = find_spec[b"lastkey"], find_spec[b"limit"]
        rest = len(request) - begin
        count = last + 1 if last >= 0 else rest // limit if limit > 1 else rest + last + 1
        yield from range(begin, begin + count, find_spec[b"keystep"])
    elif find[b"type"] == b"keynum" and begin + find_spec[b"keynumidx"] < len(request):
        number = request[begin + find_spec[b"keynumidx"]]
        begin += find_spec[b"firstkey"]
        # Limit a bogus key count to the number of arguments.
        count = min(int(number), len(request)) if number.isdigit() else 0
        yield from range(begin, begin + count * find_spec[b"keystep"], find_spec[b"keystep"])
