"""Transactions that leave evidence: each adds its id to several keys of a group, and the keys accumulate these ids."""

import re
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.slots import slot_of
from hypercache.testing.cluster._copies.scenarios import Mode
from hypercache.values.registry import encoded

if TYPE_CHECKING:
    import random

    from hypercache.testing.cluster._copies.scenarios import CopiesScenario
    from hypercache.testing.cluster.host import Host

type Command = tuple[bytes, ...]

TTL_MAX_MS: Final = 1500

_TTLS_MS: Final = (50, 300, 300, TTL_MAX_MS)
_LARGE_BYTES: Final = 9000
"""Above 8 KiB, changes to a value are replicated as deltas."""

_ID: Final = re.compile(rb"<(\d+)>")
_SCRIPT: Final = b"""
local at = 1
while at <= #ARGV do
    local last = at + ARGV[at]
    redis.call(unpack(ARGV, at + 1, last))
    at = last + 1
end
return {}
"""
"""Runs the commands in its arguments. Each is preceded by its length."""


@dataclass(eq=False)
class Key:
    """A key of a group."""

    name: bytes
    type: str
    is_large: bool = False
    is_volatile: bool = False  # whether transactions may remove its data
    writers: list[Transaction] = field(default_factory=list)
    removers: list[Transaction] = field(default_factory=list)

    def __str__(self) -> str:
        return self.name.decode()

    def add(self, mark: bytes, padding: bytes) -> Command:
        """Return the command that adds an id."""
        return {
            "string": (b"APPEND", self.name, mark + padding),
            "list": (b"RPUSH", self.name, mark + padding),
            "set": (b"SADD", self.name, mark + padding),
            "hash": (b"HSET", self.name, mark, padding),
            "zset": (b"ZADD", self.name, b"1", mark + padding),
            "stream": (b"XADD", self.name, b"*", b"id", mark + padding),
        }[self.type]

    def read(self) -> Command:
        """Return the command that reads all ids."""
        return {
            "string": (b"GET", self.name),
            "list": (b"LRANGE", self.name, b"0", b"-1"),
            "set": (b"SMEMBERS", self.name),
            "hash": (b"HKEYS", self.name),
            "zset": (b"ZRANGE", self.name, b"0", b"-1"),
            "stream": (b"XRANGE", self.name, b"-", b"+"),
        }[self.type]


@dataclass
class Removal:
    """The part of a transaction that deletes a key, or lets it or some of its fields expire."""

    key: Key
    ttl_ms: int = 0  # 0 for a deletion
    fields: tuple[Transaction, ...] = ()  # empty for the whole key

    def command(self) -> Command:
        """Return its command."""
        name, ttl = self.key.name, b"%d" % self.ttl_ms
        if self.fields:
            return (b"HPEXPIRE", name, ttl, b"FIELDS", b"%d" % len(self.fields), *(each.mark for each in self.fields))
        return (b"PEXPIRE", name, ttl) if self.ttl_ms else (b"DEL", name)


@dataclass(eq=False)
class Transaction:
    """A transaction and what its client was told. Times are true times, and infinite until the event."""

    id: int
    group: str
    keys: list[Key]  # the first is not volatile
    removal: Removal | None = None
    is_at_source: bool = False  # whether it was sent to the source of the cluster under test
    sent_at: float = inf
    acknowledged_at: float = inf
    has_errors: bool = False  # whether commands have failed within EXEC, which does not undo the others
    confirmed: int = 0  # the reply of the WAIT that covers it
    witnesses: frozenset[int] = frozenset()  # the nodes that had it when it was confirmed
    replicated_at: float = inf  # when all replicas were in sync and had it; only tracked once it is confirmed

    def __str__(self) -> str:
        removal = f" and {b' '.join(self.removal.command()).decode()}" if self.removal else ""
        return f"<{self.id}> to {' '.join(map(str, self.keys))}{removal}"

    @property
    def mark(self) -> bytes:
        """Its id as it appears in the values."""
        return b"<%d>" % self.id

    @property
    def all_keys(self) -> list[Key]:
        """The keys that it changes."""
        return [*self.keys, self.removal.key] if self.removal else self.keys

    @property
    def slots(self) -> set[int]:
        """The slots that it changes."""
        return {slot_of(key.name) for key in self.all_keys}

    def commands(self, rng: random.Random, *, as_script: bool) -> list[Command]:
        """Return what the client sends. The last reply is a list if it succeeds."""
        writes = [key.add(self.mark, b"." * _LARGE_BYTES if _is_padded(key, rng) else b"") for key in self.keys]
        rng.shuffle(writes)
        if self.removal is not None:
            writes.append(self.removal.command())
        if not as_script:
            return [(b"MULTI",), *writes, (b"EXEC",)]
        names = [key.name for key in self.all_keys]
        return [(b"EVAL", _SCRIPT, b"%d" % len(names), *names, *(part for each in writes for part in (b"%d" % len(each), *each)))]

    def is_at(self, host: Host, store_name: str) -> bool:
        """Return whether a node has it in memory."""
        store = None if host.node is None else host.node.keyspace.stores.get(store_name)
        record = None if store is None else store.record(self.keys[0].name)
        return record is not None and self.mark in encoded(record.value)


class Group:
    """Keys that share transactions. They have one slot, unless the store is unsharded."""

    def __init__(self, name: str, scenario: CopiesScenario, rng: random.Random) -> None:
        self.name = name
        self._removals = scenario.removals
        self._random = rng
        spans_slots = scenario.mode is Mode.OFF and rng.random() < 0.5
        names = [f"{{{name}}}", f"{{{name}}}x", name if scenario.has_plain_names else f"y{{{name}}}", f"{{{name}}}z"]
        if spans_slots:
            names = [f"{name}:a", f"{name}:b", f"{{{name}}}", f"{name}:c"]
        self.keys = [Key(each.encode(), rng.choice(scenario.types), rng.random() < scenario.large) for each in names]
        if scenario.removals:
            volatile = rng.choice(self.keys[2:])
            volatile.is_volatile = True
            if "expire fields" in scenario.removals and rng.random() < 0.5:
                volatile.type = "hash"
        self._anchors = [key for key in self.keys if not key.is_volatile]

    def draw(self, number: int, removes: float) -> Transaction:
        """Return a new transaction. ``removes`` is the probability that it also removes data, if the scenario has removals."""
        rng = self._random
        anchor = rng.choice(self._anchors)
        keys = [anchor, *rng.sample([key for key in self.keys if key is not anchor], rng.choice((1, 1, 2)))]
        transaction = Transaction(number, self.name, keys)
        if self._removals and rng.random() < removes:
            transaction.removal = self._draw_removal()
            transaction.removal.key.removers.append(transaction)
        for key in keys:
            key.writers.append(transaction)
        return transaction

    def _draw_removal(self) -> Removal:
        rng = self._random
        key = next(key for key in self.keys if key.is_volatile)
        kind = rng.choice(self._removals)
        if kind == "delete":
            return Removal(key)
        return Removal(key, rng.choice(_TTLS_MS), tuple(key.writers[-3:]) if kind == "expire fields" and key.type == "hash" else ())


def ids_in(reply: Any) -> set[int]:
    """Return the ids in the reply to `Key.read`."""
    if isinstance(reply, list):
        return set().union(*map(ids_in, reply))
    return set(map(int, _ID.findall(reply or b"")))


def _is_padded(key: Key, rng: random.Random) -> bool:
    return key.is_large and (len(key.writers) == 1 or rng.random() < 0.05)
