"""Resolves ACL command rules: single commands, containers, categories and ``@all``."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.resp.metadata.categories import categories_in
from hypercache.resp.metadata.traits import READS_ALL_STORES

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.resp.table import Command, CommandTable

ABSENT: Final = ("debug", "failover", "restore-asking")
"""Unsupported Redis commands. Rules may name them, so that existing ACL files still load."""

_UNKNOWN: Final = "Unknown command or category name in ACL"
_SYNTAX: Final = "Syntax error"
_NESTED_FIRST_ARG: Final = "Allowing first-arg of a subcommand is not supported"


class Commands(msgspec.Struct, frozen=True):
    """The commands that a user may run."""

    names: frozenset[str]
    firsts: dict[str, tuple[bytes, ...]]  # allowed first arguments of commands that are not in `names`


class _Rule(msgspec.Struct, frozen=True):
    """A parsed command rule."""

    allows: bool  # True for ``+``, False for ``-``
    bits: int  # bitmap of the affected commands
    command: str = ""  # for a first-argument rule, the command
    first: bytes = b""  # for a first-argument rule, the argument


def concerns_all_stores(entry: Command) -> bool:
    """Return whether a command needs ``alldbs``: it reads or flushes all stores, or manages their numbers, metadata or copies."""
    is_admin = (
        entry.name.startswith(("hypercache.store|", "hypercache.metadata|", "hypercache.remote|", "hypercache.import|"))
        and "admin" in entry.flags
    )
    return is_admin or entry.flushes == "all" or READS_ALL_STORES in entry.traits


class Catalogue:
    """Assigns each command of a table a bit, and evaluates rules as bitmaps."""

    def __init__(self, table: CommandTable) -> None:
        containers = list(table.commands.values())
        entries = [each for entry in containers for each in (entry, *entry.subcommands.values())]
        self._names = [*(entry.name for entry in entries), *(name for name in ABSENT if name not in table.commands)]
        own = {name: 1 << i for i, name in enumerate(self._names)}
        # A container includes its subcommands.
        self._bits = own | {
            each.name: own[each.name] | _union(own[sub.name] for sub in each.subcommands.values()) for each in containers
        }
        self._containers = frozenset(entry.name for entry in containers if entry.subcommands)
        # Internal node-to-node commands are never granted.
        self._private = frozenset(entry.name for entry in entries if entry.between_nodes)
        # The commands that may access other stores than the selected one.
        self.cross_store = frozenset(entry.name for entry in entries if entry.databases is not None or concerns_all_stores(entry))
        self._all = (1 << len(self._names)) - 1
        self._categories = {
            category: _union(self._bits[entry.name] for entry in entries if category in entry.categories)
            for category in categories_in(table)
        }
        self._rules: dict[str, _Rule | None] = {}

    @property
    def names(self) -> list[str]:
        """All command and category names that rules may use."""
        return [*self._names, *(f"@{category}" for category in self._categories), "@all"]

    def rule_error(self, rule: str) -> str:
        """Return the error text for an invalid command rule, or "" if it is valid."""
        if self._parse_cached(rule.lower()) is not None:
            return ""
        name, bar, argument = rule[1:].lower().rpartition("|")
        if rule.startswith("-") or not bar or name not in self._bits:
            return _UNKNOWN
        if "|" in name:
            return _NESTED_FIRST_ARG
        return _UNKNOWN if argument else _SYNTAX

    def _parse_cached(self, rule: str) -> _Rule | None:
        """Return the parsed rule (cached), or None if it names an unknown command or category."""
        if rule not in self._rules:
            if len(self._rules) > 4 * len(self._names):
                self._rules.clear()
            self._rules[rule] = self._parse(rule)
        return self._rules[rule]

    def _parse(self, rule: str) -> _Rule | None:
        allows, name = rule.startswith("+"), rule[1:]
        if name.startswith("@"):
            bits = self._all if name == "@all" else self._categories.get(name[1:])
            return None if bits is None else _Rule(allows, bits)
        if name in self._bits:
            return _Rule(allows, self._bits[name])
        command, _, first = name.rpartition("|")
        if allows and first and command in self._bits and "|" not in command and command not in self._containers:
            return _Rule(allows, self._bits[command], command, first.encode("utf-8", "surrogateescape"))
        return None

    def allowed(self, rules: Sequence[str]) -> Commands:
        """Apply the rules in order and return the allowed commands. Unknown names are ignored."""
        bits, firsts = 0, dict[str, tuple[bytes, ...]]()
        for rule in rules:
            bits, firsts = self._apply(bits, firsts, self._parse_cached(rule))
        names = frozenset(name for i, name in enumerate(self._names) if bits >> i & 1)
        return Commands(names - self._private, firsts)

    def _apply(
        self, bits: int, firsts: dict[str, tuple[bytes, ...]], rule: _Rule | None
    ) -> tuple[int, dict[str, tuple[bytes, ...]]]:
        """Return the permissions after applying one more rule."""
        if rule is None:
            return bits, firsts
        if rule.command:
            existing = firsts.get(rule.command, ())
            if bits & rule.bits or rule.first in existing:
                return bits, firsts
            return bits, {**firsts, rule.command: (*existing, rule.first)}
        remaining = {name: existing for name, existing in firsts.items() if not self._bits[name] & rule.bits} if firsts else firsts
        return (bits | rule.bits if rule.allows else bits & ~rule.bits), remaining


def _union(bits: Iterable[int]) -> int:
    union = 0
    for each in bits:
        union |= each
    return union
