"""The commands of a node as rules for users name them: single ones, containers, categories, and all."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.resp.acl.rules import EVERYTHING, NOTHING
from hypercache.resp.metadata.categories import CATEGORIES

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.resp.table import CommandTable

ABSENT: Final = (*("debug", "failover", "psync", "replconf"), *("replicaof", "restore-asking", "sentinel", "slaveof", "sync"))
"""Commands of Redis that are not here. Rules may name them: people bring their users along."""

_UNKNOWN: Final = "Unknown command or category name in ACL"
_SYNTAX: Final = "Syntax error"
_DEEP: Final = "Allowing first-arg of a subcommand is not supported"


class Commands(msgspec.Struct, frozen=True):
    """What a user may run."""

    names: frozenset[str]
    firsts: dict[str, tuple[bytes, ...]]  # of others, the first arguments with which each may be run


class _Rule(msgspec.Struct, frozen=True):
    """What a rule says."""

    allows: bool  # whether it gives a right, or takes it
    bits: int  # of the commands that it is about
    command: str = ""  # where it is about a first argument alone, the command
    first: bytes = b""  # that argument


class Catalogue:
    """The commands of a table; each has a bit."""

    def __init__(self, table: CommandTable) -> None:
        containers = list(table.commands.values())
        entries = [each for entry in containers for each in (entry, *entry.subcommands.values())]
        self._names = [*(entry.name for entry in entries), *(name for name in ABSENT if name not in table.commands)]
        own = {name: 1 << place for place, name in enumerate(self._names)}
        # With a container go its subcommands.
        self._bits = own | {
            each.name: own[each.name] | _union(own[sub.name] for sub in each.subcommands.values()) for each in containers
        }
        self._containers = frozenset(entry.name for entry in containers if entry.subcommands)
        # Nobody is given what has no use for clients.
        self._private = frozenset(entry.name for entry in entries if entry.between_nodes)
        self._all = (1 << len(self._names)) - 1
        self._categories = {
            category: _union(self._bits[entry.name] for entry in entries if category in entry.categories) for category in CATEGORIES
        }
        self._rules: dict[str, _Rule | None] = {}

    @property
    def names(self) -> list[str]:
        """All that rules may name."""
        return [*self._names, *(f"@{category}" for category in CATEGORIES), "@all"]

    def fault_of(self, rule: str) -> str:
        """Return what is wrong with a rule on commands; empty where nothing is."""
        if self._meaning(rule.lower()) is not None:
            return ""
        name, bar, argument = rule[1:].lower().rpartition("|")
        if rule.startswith("-") or not bar or name not in self._bits:
            return _UNKNOWN
        if "|" in name:
            return _DEEP
        return _UNKNOWN if argument else _SYNTAX

    def _meaning(self, rule: str) -> _Rule | None:
        """Return what a rule says; None where it is about nothing that is here."""
        if rule not in self._rules:
            if len(self._rules) > 4 * len(self._names):
                self._rules.clear()
            self._rules[rule] = self._read(rule)
        return self._rules[rule]

    def _read(self, rule: str) -> _Rule | None:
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
        """Return what rules allow, one after the other; what is unknown here is left out."""
        bits, firsts = 0, dict[str, tuple[bytes, ...]]()
        for rule in rules:
            bits, firsts = self._after(bits, firsts, self._meaning(rule))
        names = frozenset(name for place, name in enumerate(self._names) if bits >> place & 1)
        return Commands(names - self._private, firsts)

    def _after(
        self, bits: int, firsts: dict[str, tuple[bytes, ...]], rule: _Rule | None
    ) -> tuple[int, dict[str, tuple[bytes, ...]]]:
        """Return what may be run once a rule is taken, too."""
        if rule is None:
            return bits, firsts
        if rule.command:
            held = firsts.get(rule.command, ())
            if bits & rule.bits or rule.first in held:
                return bits, firsts
            return bits, {**firsts, rule.command: (*held, rule.first)}
        left = {name: held for name, held in firsts.items() if not self._bits[name] & rule.bits} if firsts else firsts
        return (bits | rule.bits if rule.allows else bits & ~rule.bits), left

    def shortened(self, rules: Sequence[str]) -> list[str]:
        """Leave out the rules that change nothing, or that later ones undo."""
        last = max((place for place, rule in enumerate(rules) if rule in (EVERYTHING, NOTHING)), default=0)
        first, kept, decided = rules[last], list[str](), 0
        for rule in reversed(rules[last + 1 :]):
            meaning = self._meaning(rule)
            if meaning is not None:
                if not meaning.bits & ~decided:
                    continue
                decided |= 0 if meaning.command else meaning.bits
            kept.append(rule)
        state = self._after(0, {}, self._meaning(first))
        short = [first]
        for rule in reversed(kept):
            meaning = self._meaning(rule)
            behind = self._after(*state, meaning)
            if meaning is None or behind != state:
                short.append(rule)
            state = behind
        return short


def _union(bits: Iterable[int]) -> int:
    union = 0
    for each in bits:
        union |= each
    return union
