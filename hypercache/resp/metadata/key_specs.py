"""Key specifications for COMMAND INFO. Redis Cluster clients use them to find a command's keys.

They are derived from `Command.keys`, unless `Command.key_specs` lists them, separated by commas. Each has the key's access flags,
then ``@INDEX``, ``@KEYWORD/FROM_INDEX`` or ``@?`` for where the search begins, then optionally one of `_FINDERS`. For example:
``OW update @1, RO access @2 keynum``.
"""

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from hypercache.resp.table import Command

_FINDERS: Final[dict[str, tuple[str, dict[str, int]]]] = {
    "": ("range", {"lastkey": 0, "keystep": 1, "limit": 0}),
    "all": ("range", {"lastkey": -1, "keystep": 1, "limit": 0}),
    "streams": ("range", {"lastkey": -1, "keystep": 1, "limit": 2}),
    "keynum": ("keynum", {"keynumidx": 0, "firstkey": 1, "keystep": 1}),
    "keynum-pairs": ("keynum", {"keynumidx": 0, "firstkey": 1, "keystep": 2}),
}


def specs_of(entry: Command) -> list[dict[str, Any]]:
    """Return a command's key specifications in the format of COMMAND INFO."""
    if entry.key_specs:
        return [_parse_spec(part.strip()) for part in entry.key_specs.split(",")]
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
    if any(entry.keys) or not entry.key_specs:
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
