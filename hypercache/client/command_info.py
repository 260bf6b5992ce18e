"""What a client must know of a command: where its keys are, whether it may be sent again, whether it waits at the server."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hypercache.client.connection import Argument

_REPEATABLE: Final = frozenset(("set", "setex", "psetex", "mset", "hmset"))
"""Writes that leave the same behind, and answer the same, when they are done twice."""
_CONDITIONS: Final = frozenset((b"NX", b"XX", b"GET", b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"))
_FLUSHES: Final = frozenset(("flushall", "flushdb", "swapdb"))
_LEAST: Final = (
    (b"get", 2, (b"readonly",), 1, 1, 1),
    (b"set", -3, (b"write",), 1, 1, 1),
    *((name, -3, (b"write", b"blocking"), 1, 1, 1) for name in (b"blpop", b"brpop", b"blmove", b"bzpopmin", b"bzpopmax")),
)
"""What is known of servers that do not tell, as some proxies."""

_SHARED: Final = "would change a connection that all requests of this client share"
_SUBSCRIBE: Final = "is for the client's own: client.subscribe, client.psubscribe"
_TRANSACTION: Final = "is for the client's own: async with client.transaction(...)"
_INSTEAD: Final = {
    "select": f"{_SHARED}: Client(..., database=...)",
    **dict.fromkeys(("auth", "hello"), f"{_SHARED}: Client(..., user=..., password=...)"),
    **dict.fromkeys(("multi", "exec", "discard", "watch", "unwatch"), _TRANSACTION),
    **dict.fromkeys(("subscribe", "unsubscribe", "psubscribe", "punsubscribe", "ssubscribe", "sunsubscribe"), _SUBSCRIBE),
    **dict.fromkeys(("asking", "monitor", "psync", "quit", "readonly", "readwrite", "reset", "sync"), _SHARED),
    "client|setname": f"{_SHARED}: Client(..., name=...)",
    **dict.fromkeys(("client|reply", "client|tracking", "client|caching"), f"{_SHARED}: Client(..., near_cache=...)"),
}


class Rule(msgspec.Struct, frozen=True):
    """One command, or subcommand, as a client sees it."""

    name: str  # in lower case; a subcommand's is ``client|kill``
    keys: tuple[int, int, int]  # first key, last key, step; zeros for none, and where ``specs`` says it
    specs: tuple[dict[bytes, Any], ...] = ()  # where the keys are whose place depends on the arguments, as COMMAND tells it
    is_read: bool = False  # whether it changes nothing
    waits: bool = False  # whether it may wait at the server
    subcommands: dict[bytes, Rule] = {}  # of a container, by name without the container's
    key: int = 0  # where its only key stands; 0 where that is to be looked for
    is_plain: bool = False  # whether nothing is to be looked at but that key

    @property
    def flushes(self) -> bool:
        """Whether it changes keys that it does not name."""
        return self.name in _FLUSHES

    def keys_of(self, request: Sequence[bytes]) -> list[bytes]:
        """Return the keys of a request; what is wrong has those that can be told."""
        first, last, step = self.keys
        places: Iterable[int] = range(first, (len(request) + last if last < 0 else last) + 1, step) if first else ()
        if self.specs:
            places = (place for spec in self.specs for place in _places(spec, request))
        return [request[place] for place in places if place < len(request)]

    def slot_of(self, request: Sequence[bytes]) -> int:
        """Return the slot of all keys of a request; -1 where it has none, or they are in several."""
        slots = {slot_of(key) for key in self.keys_of(request)}
        return slots.pop() if len(slots) == 1 else -1

    def may_repeat(self, request: Sequence[bytes], *, writes: bool) -> bool:
        """Return whether a request may be sent again. ``writes`` allows also those that have the same result when run twice."""
        if self.is_read or not writes or self.name not in _REPEATABLE:
            return self.is_read
        return self.name != "set" or _CONDITIONS.isdisjoint(argument.upper() for argument in request[3:])

    def seconds_of(self, request: Sequence[bytes]) -> float | None:
        """Return how long a request may wait at the server, 0 for ever; None where it does not."""
        if not self.waits:
            return None
        options = [argument.upper() for argument in request]
        if self.name in {"xread", "xreadgroup"}:
            options = options[: options.index(b"STREAMS")] if b"STREAMS" in options else options
            if b"BLOCK" not in options[:-1]:
                return None
            given, unit = options[options.index(b"BLOCK") + 1], 0.001
        elif self.name in {"blmpop", "bzmpop"}:
            given, unit = options[1], 1.0
        else:
            given, unit = options[-1], 0.001 if self.name.startswith("wait") else 1.0
        try:
            return float(given) * unit
        except ValueError:
            # The server says what is wrong with it, at once.
            return None


_UNKNOWN: Final = Rule("", (1, 1, 1))
"""A command of which nothing is known is taken for a write of the key that it begins with."""


class Rules:
    """All commands, as a server tells."""

    def __init__(self) -> None:
        self.by_spelling: dict[Argument, Rule] = {}  # the usual spellings of their names, to what holds for them

    def learn(self, told: Iterable[Any]) -> None:
        """Take the reply to COMMAND."""
        for entry in (*_LEAST, *told):
            rule = _rule_in(entry)
            for spelling in (rule.name, rule.name.upper(), rule.name.encode(), rule.name.upper().encode()):
                self.by_spelling[spelling] = rule

    def find(self, request: Sequence[bytes]) -> Rule:
        """Return what holds for a request, whatever the spelling of its name."""
        rule = self.by_spelling.get(request[0]) or self.by_spelling.get(request[0].lower(), _UNKNOWN)
        return rule.subcommands.get(request[1].lower(), rule) if rule.subcommands and len(request) > 1 else rule


def as_bytes(arguments: Sequence[Argument]) -> list[bytes]:
    """Return arguments as they are sent."""
    return [each if isinstance(each, bytes) else str(each).encode() for each in arguments]


def refusal_of(request: Sequence[bytes]) -> str:
    """Return why a client cannot send a request as it is, and what does it instead; empty where it can."""
    name, *rest = (argument.decode("utf-8", "replace").lower() for argument in request[:2])
    why = _INSTEAD.get(name) or _INSTEAD.get("|".join((name, *rest)))
    return f"{name.upper()} {why}" if why else ""


def _rule_in(entry: Any) -> Rule:
    """Return what holds for a command of which COMMAND has told."""
    told, _, flags, first, last, step, *more = entry
    name = told.decode().lower()
    moves = b"movablekeys" in flags
    # Redis 6 tells neither specifications nor subcommands.
    _, _, specs, subcommands = more if len(more) == 4 else ((), (), (), ())
    waits = b"blocking" in flags or name in {"wait", "waitaof"}
    key = first if first == last and not moves else 0
    return Rule(
        name,
        (0, 0, 0) if moves else (first, last, step),
        tuple(specs) if moves else (),
        b"readonly" in flags,
        waits,
        {each[0].lower().rpartition(b"|")[2]: _rule_in(each) for each in subcommands},
        key,
        key > 0 and not (waits or subcommands or name in _INSTEAD),
    )


def _places(spec: dict[bytes, Any], request: Sequence[bytes]) -> Iterator[int]:
    """Yield where keys stand by one specification (https://redis.io/docs/latest/develop/reference/key-specs/)."""
    search, find = spec[b"begin_search"], spec[b"find_keys"]
    at, how = search[b"spec"], find[b"spec"]
    if search[b"type"] == b"index":
        begin = at[b"index"]
    elif search[b"type"] == b"keyword":
        words = [argument.upper() for argument in request]
        if at[b"keyword"].upper() not in words[at[b"startfrom"] :]:
            return
        begin = words.index(at[b"keyword"].upper(), at[b"startfrom"]) + 1
    else:
        return
    if find[b"type"] == b"range":
        last, limit = how[b"lastkey"], how[b"limit"]
        rest = len(request) - begin
        count = last + 1 if last >= 0 else rest // limit if limit > 1 else rest + last + 1
        yield from range(begin, begin + count, how[b"keystep"])
    elif find[b"type"] == b"keynum" and begin + how[b"keynumidx"] < len(request):
        number = request[begin + how[b"keynumidx"]]
        begin += how[b"firstkey"]
        # More than there are arguments are none.
        count = min(int(number), len(request)) if number.isdigit() else 0
        yield from range(begin, begin + count * how[b"keystep"], how[b"keystep"])
