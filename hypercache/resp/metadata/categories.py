"""ACL command categories, with Redis' names and order."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from hypercache.resp.table import Command, CommandTable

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

_BY_GROUP: Final[Mapping[str, str]] = {
    "generic": "keyspace",
    "sorted-set": "sortedset",
    "transactions": "transaction",
    **{name: name for name in ("set", "list", "hash", "string", "bitmap", "hyperloglog", "geo", "stream", "connection")},
    "scripting": "scripting",
}


def categories_of(entry: Command) -> tuple[str, ...]:
    """Derive a command's categories from its declaration."""
    found = {*entry.belongs.split(), *_categories_from_flags(entry)}
    if not entry.belongs and not entry.subcommands and entry.group in _BY_GROUP:
        found.add(_BY_GROUP[entry.group])
    return (*(name for name in CATEGORIES if name in found), *sorted(found.difference(CATEGORIES)))


def categories_in(table: CommandTable) -> list[str]:
    """Return Redis' categories, followed by those that plug-ins add."""
    entries = [each for entry in table.commands.values() for each in (entry, *entry.subcommands.values())]
    return list(dict.fromkeys((*CATEGORIES, *(category for entry in entries for category in entry.categories))))


def _categories_from_flags(entry: Command) -> Iterator[str]:
    # The subcommands of a container have their own flags.
    flags = frozenset() if entry.subcommands else entry.flags
    if not entry.runs_script:
        # A script's commands are checked individually.
        yield from (category for flag, category in (("readonly", "read"), ("write", "write")) if flag in flags)
    if "admin" in flags:
        yield from ("admin", "dangerous")
    if entry.blocks is not None:
        yield "blocking"
    if "pubsub" in flags:
        yield "pubsub"
    yield "fast" if "fast" in flags else "slow"
