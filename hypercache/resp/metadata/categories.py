"""The categories of commands, by which users are given rights: those of Redis, in its order."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from hypercache.resp.table import Command

CATEGORIES: Final = (
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
)

_OF_GROUPS: Final[Mapping[str, str]] = {
    "generic": "keyspace",
    "sorted-set": "sortedset",
    "transactions": "transaction",
    **{name: name for name in ("set", "list", "hash", "string", "bitmap", "hyperloglog", "geo", "stream", "connection")},
    "scripting": "scripting",
}


def categories_of(entry: Command) -> tuple[str, ...]:
    """Return the categories that a command is in, by its declaration."""
    found = {*entry.belongs.split(), *_told_by_flags(entry)}
    if not entry.belongs and not entry.subcommands and entry.group in _OF_GROUPS:
        found.add(_OF_GROUPS[entry.group])
    return tuple(name for name in CATEGORIES if name in found)


def _told_by_flags(entry: Command) -> Iterator[str]:
    # Of a container, each subcommand has flags of its own.
    flags = frozenset() if entry.subcommands else entry.flags
    if not entry.runs_script:
        # What a script does, its commands are asked for.
        yield from (category for flag, category in (("readonly", "read"), ("write", "write")) if flag in flags)
    if "admin" in flags:
        yield from ("admin", "dangerous")
    if entry.blocks is not None:
        yield "blocking"
    if "pubsub" in flags:
        yield "pubsub"
    yield "fast" if "fast" in flags else "slow"
