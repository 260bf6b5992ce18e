"""Workload that writes values of all types at the source. Only the final comparison of the clusters checks it."""

from itertools import count
from typing import TYPE_CHECKING, Final

from hypercache.testing.cluster.standby.workload import Workload

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.testing.cluster.standby.pair import Command, Pair

BRIEF_TTL_MS: Final = 1500
"""The longest TTL that ends during a run."""

_LONG_TTL_MS: Final = 100_000_000
_LARGE_BYTES: Final = 9000
"""From 8 KiB on, a change to a value is replicated as a delta."""

_HUGE_BYTES: Final = 300_000
_TYPES: Final = ("text", "count", "hash", "list", "set", "scores", "stream", "visitors", "json", "bloom")
_GROUPS_COUNT: Final = 4
_INTERVAL_SECONDS: Final = 0.04


class MixedWrites(Workload):
    """``flushes`` is the probability that a write is a flush."""

    def __init__(self, pair: Pair, flushes: float) -> None:
        super().__init__(pair)
        self.stores = ["default", "default", "db1"]  # each write goes to one of them
        self.flushes = flushes
        self._serials = count(1)
        self._repeat(self._write, _INTERVAL_SECONDS)

    def _write(self) -> None:
        random = self._random
        tag, serial = f"{{{random.randrange(_GROUPS_COUNT)}}}", next(self._serials)
        commands: Sequence[Command]
        if random.random() < self.flushes:
            commands = [(random.choice(("FLUSHDB", "FLUSHALL")),)]
        elif random.random() < 0.2:
            commands = [("MULTI",), *random.sample(self._changes(tag, serial), 3), ("EXEC",)]
        else:
            commands = [random.choice(random.choice((self._changes, self._changes, self._key_changes))(tag, serial))]
        self._send(self._pair.source, [("SELECT", random.choice(self.stores)), *commands])

    def _changes(self, tag: str, serial: int) -> list[Command]:
        """Return writes to the values of one slot. Some make a value large, so that the later ones are deltas."""
        random = self._random
        member = "x" * random.choice((1, 1, _LARGE_BYTES)) + str(serial % 5)
        return [
            ("SETRANGE", f"{tag}text", random.choice((0, _LARGE_BYTES, _LARGE_BYTES, _HUGE_BYTES)), serial),
            ("APPEND", f"{tag}text", serial),
            ("INCR", f"{tag}count"),
            ("HSET", f"{tag}hash", serial % 5, member),
            ("HINCRBY", f"{tag}hash", "count", 1),
            ("HPEXPIRE", f"{tag}hash", self._ttl_ms(), "FIELDS", 1, serial % 5),
            ("RPUSH", f"{tag}list", member, serial),
            ("LPOP", f"{tag}list"),
            ("SADD", f"{tag}set", member, serial),
            ("SPOP", f"{tag}set"),
            ("ZINCRBY", f"{tag}scores", serial, member),
            ("XADD", f"{tag}stream", "MAXLEN", 5, "*", "field", member),
            ("XGROUP", "CREATE", f"{tag}stream", "group", 0, "MKSTREAM"),
            ("XREADGROUP", "GROUP", "group", "consumer", "COUNT", 1, "STREAMS", f"{tag}stream", ">"),
            ("PFADD", f"{tag}visitors", serial),
            ("JSON.SET", f"{tag}json", "$", f'{{"count": 0, "text": "{member}"}}'),
            ("JSON.NUMINCRBY", f"{tag}json", "$.count", 1),
            ("BF.ADD", f"{tag}bloom", serial),
        ]

    def _key_changes(self, tag: str, serial: int) -> list[Command]:
        """Return writes that create, delete or rename keys, or change their TTLs."""
        key = tag + self._random.choice(_TYPES)
        return [
            ("SET", f"once:{serial}", serial),
            ("SET", f"{tag}once:{serial}", serial),
            ("SET", f"once:{serial}", serial, "PX", self._ttl_ms()),
            ("DEL", *(f"once:{self._random.randrange(serial)}" for _ in range(8))),
            ("PEXPIRE", key, self._ttl_ms()),
            self._random.choice((("PERSIST", key), ("DEL", key), ("RENAME", key, f"{tag}renamed"))),
        ]

    def _ttl_ms(self) -> int:
        return self._random.choice((self._random.randint(1, BRIEF_TTL_MS), _LONG_TTL_MS))
