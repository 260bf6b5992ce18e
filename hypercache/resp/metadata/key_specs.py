"""Key specifications for COMMAND INFO. Redis Cluster clients use them to find a command's keys."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from hypercache.resp.table import Command

_SOURCES: Final = "OW update @1, RO access @2 keynum"
_GEORADIUS: Final = "RO access @1, OW update @STORE/{at}, OW update @STOREDIST/{at}"
_MOVABLE: Final = {
    "blmpop": "RW access delete @2 keynum",
    "bzmpop": "RW access delete @2 keynum",
    **dict.fromkeys(("eval", "evalsha", "fcall"), "RW access update @2 keynum"),
    **dict.fromkeys(("eval_ro", "evalsha_ro", "fcall_ro"), "RO access @2 keynum"),
    "georadius": _GEORADIUS.format(at=6),
    "georadiusbymember": _GEORADIUS.format(at=5),
    **dict.fromkeys(("lmpop", "zmpop"), "RW access delete @1 keynum"),
    **dict.fromkeys(("sintercard", "zdiff", "zinter", "zintercard", "zunion"), "RO access @1 keynum"),
    **dict.fromkeys(("georadius_ro", "georadiusbymember_ro"), "RO access @1"),
    "migrate": "RW access delete @3, RW access delete incomplete @KEYS/-2 all",
    "sort": "RO access @1, RO access @?, OW update @?",
    "sort_ro": "RO access @1, RO access @?",
    "xread": "RO access @STREAMS/1 streams",
    "xreadgroup": "RO access @STREAMS/4 streams",
    **dict.fromkeys(("zdiffstore", "zinterstore", "zunionstore"), _SOURCES),
}
"""Commands with movable keys: the access flags of each key, and its position as an index or after a keyword."""

_FINDERS: Final[dict[str, tuple[str, dict[str, int]]]] = {
    "": ("range", {"lastkey": 0, "keystep": 1, "limit": 0}),
    "all": ("range", {"lastkey": -1, "keystep": 1, "limit": 0}),
    "streams": ("range", {"lastkey": -1, "keystep": 1, "limit": 2}),
    "keynum": ("keynum", {"keynumidx": 0, "firstkey": 1, "keystep": 1}),
}


def specs_of(entry: Command) -> list[dict[str, Any]]:
    """Return a command's key specifications in the format of COMMAND INFO."""
    if entry.name in _MOVABLE:
        return [_parse_spec(part.strip()) for part in _MOVABLE[entry.name].split(",")]
    first, last, step = entry.keys
    if not first:
        return [_parse_spec("RW access update @?")] if entry.find_keys is not None else []
    # Shard channels are located like keys.
    flag_sets = [["not_key"]] if entry.group == "pubsub" else [key_flags.split() for key_flags in entry.access.split(",")]
    found = []
    for i, key_flags in enumerate(flag_sets):
        begin = first + i * step
        until = 0 if i + 1 < len(flag_sets) else last if last < 0 else last - begin
        found.append(_spec(key_flags, "index", {"index": begin}, "range", {"lastkey": until, "keystep": step, "limit": 0}))
    return found


def legacy_range(entry: Command) -> tuple[int, int, int]:
    """Return first key, last key and step, or zeros if they vary between requests."""
    if any(entry.keys) or entry.name not in _MOVABLE:
        return entry.keys
    begin = specs_of(entry)[0]
    simple = begin["begin_search"]["type"] == "index" and begin["find_keys"]["type"] == "range"
    return (begin["begin_search"]["spec"]["index"],) * 2 + (1,) if simple else (0, 0, 0)


def _parse_spec(text: str) -> dict[str, Any]:
    flags, _, where = text.partition(" @")
    where, _, finder = where.partition(" ")
    if where == "?":
        return _spec(flags.split(), "unknown", {}, "unknown", {})
    word, _, start = where.rpartition("/")
    begin: tuple[str, dict[str, Any]] = (
        ("keyword", {"keyword": word, "startfrom": int(start)}) if word else ("index", {"index": int(start)})
    )
    return _spec(flags.split(), *begin, *_FINDERS[finder])


def _spec(flags: list[str], begin: str, begin_spec: dict[str, Any], finder: str, finder_spec: dict[str, int]) -> dict[str, Any]:
    return {"flags": flags, "begin_search": {"type": begin, "spec": begin_spec}, "find_keys": {"type": finder, "spec": finder_spec}}
