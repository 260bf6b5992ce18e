"""Workloads that replace and delete values, so that a read names the last write."""

from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.testing._swarm.history import Request
from hypercache.testing._swarm.scenario import Memory
from hypercache.testing._swarm.workloads.base import Workload, transaction

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.testing._swarm.history import Command, Violation
    from hypercache.testing.checker.histories import Call

SWAPPED_STORES: Final = ("db1", "db2")
INDEX: Final = "documents"

_LONG_TTL_SECONDS: Final = 10_000
_SHORT_TTL_SECONDS: Final = 1
_EXPIRY_MARGIN_SECONDS: Final = 0.5
_ROUNDING_SECONDS: Final = 0.002

_RELOCATED_BYTES: Final = 9000
"""Replicas repeat the RENAME of so large a value."""


class Register(Workload):
    """SET and DEL of one key. A read returns no value that a required write has replaced."""

    lifetime = 5.0

    @property
    def keys(self) -> list[str]:
        """The keys, which always have the same value."""
        return [self.key]

    @property
    def is_evictable(self) -> bool:
        """Whether a miss is always right."""
        return False

    def write(self, value: int) -> Request:
        """Set or delete the key."""
        if self.writes and self.random.random() < 0.3:
            return Request("delete", [("DEL", self.key)], reply_type=int)
        return self.set(value)

    def set(self, value: int) -> Request:
        """Set the key."""
        return Request("set", [("SET", self.key, value)], value, bytes)

    def read(self) -> Request:
        """Read the keys."""
        return Request("read", [("MGET", *self.keys)], reply_type=list)

    def judge(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Find the write that a read has seen, and check that no required write is later."""
        value = int(read.reply[0] or 0)
        sources = [each for each in self.writes if each.may_precede(read) and _may_leave(each, value)]
        if value and not sources:
            yield self.violation("refused but applied", f"{read} has <{value}>", read)
        elif value or not self.is_evictable:
            written_at = max((each.ended_at for each in sources), default=-inf)
            for write in reversed(required):
                if _replaces(write) and write.sent_at > written_at:
                    kind = "deleted key is back" if write.kind == "delete" else "lost"
                    yield self.violation(kind, f"{read} has {sources[0] if value else 'no value'} after {write}", write)

    def call_of(self, request: Request, reply: Any) -> tuple[Call, Any]:
        """Return a call of a register. `judge_atomicity` checks the other keys."""
        match request.kind:
            case "read":
                return ("get",), b"%d" % int(reply[0]) if reply and reply[0] else None
            case "delete":
                return ("delete",), bool(reply)
            case "prolong":
                # It only shows whether there is a value.
                return ("cas", None, None), not reply
        return ("set", b"%d" % request.value), True

    def background_calls(self) -> Iterator[tuple[float, Call]]:
        """Yield the removal of each value that may be evicted or may expire."""
        lifetime = _SHORT_TTL_SECONDS - _ROUNDING_SECONDS - self._losses.scenario.skew
        for write in self.writes:
            if write.kind == "set briefly":
                yield write.sent_at + lifetime, ("cas", b"%d" % write.value, None)
            elif write.value and self.is_evictable:
                yield write.sent_at, ("delete",)

    def judge_atomicity(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Check that all keys have the same value."""
        if len(set(read.reply)) > 1:
            yield self.violation("torn", f"{read} has {[int(each or 0) for each in read.reply]}", read)


class Sessions(Register):
    """Cache-aside: entries with a TTL are filled, prolonged and invalidated."""

    groups = 5
    lifetime = 4.0

    @property
    def is_evictable(self) -> bool:
        """Whether the nodes evict keys with a TTL."""
        return self.store.is_on_ring and self._losses.scenario.memory is Memory.EVICTING

    def write(self, value: int) -> Request:
        """Fill, prolong or invalidate the entry."""
        kind = self.random.choice(("set", "prolong", "prolong", "delete", "delete")) if self.writes else "set"
        if kind == "set":
            return Request(kind, [("SET", self.key, value, "EX", _LONG_TTL_SECONDS)], value, bytes)
        return Request(kind, [("DEL", self.key) if kind == "delete" else ("EXPIRE", self.key, _LONG_TTL_SECONDS)], reply_type=int)


class Documents(Sessions):
    """The same with hashes, which `INDEX` covers."""

    def write(self, value: int) -> Request:
        """Fill, prolong or invalidate the entry."""
        request = super().write(value)
        if request.kind != "set":
            return request
        return Request("set", transaction(("HSET", self.key, "v", value), ("EXPIRE", self.key, _LONG_TTL_SECONDS)), value, list)

    def read(self) -> Request:
        """Read the field."""
        return Request("read", [("HMGET", self.key, "v")], reply_type=list)


class Expiring(Register):
    """Some values have a short TTL. They do not outlive it, and the value before them does not return."""

    def write(self, value: int) -> Request:
        """Set the key with or without a TTL."""
        if self.random.random() < 0.5:
            return self.set(value)
        return Request("set briefly", [("SET", self.key, value, "EX", _SHORT_TTL_SECONDS)], value, bytes)

    def judge(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Check the deadline too."""
        yield from super().judge(read, required)
        lifetime = _SHORT_TTL_SECONDS + _EXPIRY_MARGIN_SECONDS + self._losses.scenario.skew
        for write in self.writes:
            if write.kind == "set briefly" and int(read.reply[0] or 0) == write.value and read.sent_at > write.ended_at + lifetime:
                yield self.violation("not expired", f"{read} has {write}", write)


class Renames(Register):
    """A value is built under a temporary name and renamed, together with a SET of a second key."""

    has_transactions = True

    @property
    def keys(self) -> list[str]:
        """The keys."""
        return [self.key, f"{self.key}twin"]

    def write(self, value: int) -> Request:
        """Replace both keys."""
        padded = str(value).ljust(_RELOCATED_BYTES if self.random.random() < 0.1 else 0)
        new, (key, twin) = f"{self.key}new", self.keys
        return Request("rename", transaction(("SET", new, padded), ("RENAME", new, key), ("SET", twin, padded)), value, list)


class Flushes(Register):
    """A transaction flushes the store and fills it again. It needs an exclusive store of its own."""

    groups = 1
    lifetime = inf
    write_share = 0.2
    needs_own_store = True
    has_transactions = True

    @property
    def keys(self) -> list[str]:
        """The keys, in different slots."""
        return [f"{self.name}:{each}" for each in range(3)]

    def write(self, value: int) -> Request:
        """Replace all keys."""
        return Request("flush", transaction(("FLUSHDB",), *self._sets(value)), value, list)

    def _sets(self, value: int) -> list[Command]:
        return [("SET", key, value) for key in self.keys]


class Swaps(Flushes):
    """A transaction fills the second of `SWAPPED_STORES`, and swaps it with the first."""

    def write(self, value: int) -> Request:
        """Replace all keys."""
        return Request("swap", transaction(("SELECT", 2), *self._sets(value), ("SELECT", 1), ("SWAPDB", 1, 2)), value, list)


def _may_leave(write: Request, value: int) -> bool:
    """Return whether a key can have a value, or none for 0, if this is its last write."""
    return write.value == value if value else write.kind in ("delete", "set briefly")


def _replaces(write: Request) -> bool:
    """Return whether an acknowledged write has replaced the value. A DEL that finds no key writes nothing."""
    return bool(write.reply if write.kind == "delete" else write.value)
