"""Hashes with per-field TTLs.

They have their own type code, so that code that only knows plain hashes rejects them.
The compiled table stores a large one in a class of its own, so test for the type with `has_field_ttls`.
"""

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeGuard

import msgspec
from sortedcontainers import SortedList

from hypercache.errors import MalformedMessageError
from hypercache.values.hashes import HASH, Hash
from hypercache.values.registry import Parts, ValueType, register, type_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, MutableMapping

_DEADLINE_BYTES: Final = 150
"""Memory cost of a deadline: its entries in the dict and in the sorted list."""

_FEW_COUNT: Final = 128
"""Up to this many deadlines, the earliest is found by a linear scan."""

_parts: Final = msgspec.msgpack.Decoder(tuple[list[bytes], list[int]])


class ExpiringHash(Hash):
    """A hash with field deadlines. It turns back into a `Hash` when the last deadline is removed."""

    __slots__ = ()

    deadlines: dict[bytes, int]  # changed by `expire_at` and `persist`
    order: SortedList[tuple[int, bytes]] | None  # (deadline, field), earliest first; None while there are few
    _order_class: ClassVar[Any] = SortedList

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]], deadlines: Mapping[bytes, int]) -> None:
        super().__init__(pairs)
        self.deadlines = dict(deadlines)
        self.order = None
        self.size += len(self.deadlines) * _DEADLINE_BYTES

    @property
    def soonest(self) -> int:
        """The earliest deadline."""
        if self.order is None:
            if len(self.deadlines) <= _FEW_COUNT:
                return min(self.deadlines.values())
            self.order = self._order_class((deadline, field) for field, deadline in self.deadlines.items())
        first: int = self.order[0][0]
        return first

    def put(self, field: bytes, value: bytes) -> bool:
        """Set a field and clear its TTL. Return whether it is new."""
        self.persist(field)
        return Hash.put(self, field, value)

    def put_keeping_ttl(self, field: bytes, value: bytes) -> None:
        """Set a field and keep its TTL."""
        Hash.put(self, field, value)

    def discard(self, field: bytes) -> bool:
        """Remove a field. Return whether it existed."""
        self.persist(field)
        return Hash.discard(self, field)

    def persist(self, field: bytes) -> bool:
        """Clear a field's TTL. Return whether it had one."""
        if self.versions and field in self.deadlines:
            self.before_change(field)
        deadline = self.deadlines.pop(field, 0)
        if not deadline:
            return False
        if self.order is not None:
            self.order.remove((deadline, field))
        self._forget_deadlines(1)
        return True

    def expire(self, now_ms: int) -> list[bytes]:
        """Remove and return the expired fields."""
        expired = self.due(now_ms)
        if self.order is not None:
            del self.order[: len(expired)]
        for field in expired:
            if self.versions:
                self.before_change(field)
            del self.deadlines[field]
        self._forget_deadlines(len(expired))
        for field in expired:
            Hash.discard(self, field)
        return expired

    def _forget_deadlines(self, count: int) -> None:
        self.size -= count * _DEADLINE_BYTES
        if not self.deadlines:
            del self.deadlines, self.order
            self.__class__ = Hash  # type: ignore[assignment]

    def due(self, now_ms: int, limit: int | None = None) -> list[bytes]:
        """Return the expired fields. Of a large hash, at most ``limit``."""
        if self.soonest > now_ms:
            return []
        if self.order is None:
            return [field for field, deadline in self.deadlines.items() if deadline <= now_ms]
        count = self.count_due(now_ms)
        return [field for _, field in self.order[: count if limit is None else min(count, limit)]]

    def count_due(self, now_ms: int) -> int:
        """Return the number of expired fields. In a large hash it does not visit them."""
        if self.soonest > now_ms:
            return 0
        return len(self.due(now_ms)) if self.order is None else self.order.bisect_left((now_ms + 1, b""))

    def soonest_after(self, now_ms: int) -> int | None:
        """Return the earliest deadline that has not passed, or None."""
        if self.order is None:
            return min((deadline for deadline in self.deadlines.values() if deadline > now_ms), default=None)
        passed = self.count_due(now_ms)
        return self.order[passed][0] if passed < len(self.deadlines) else None

    def live_fields(self, now_ms: int) -> Sequence[bytes]:
        """Return the fields that have not expired."""
        deadline = self.deadlines.get
        return [field for field in self if not 0 < deadline(field, 0) <= now_ms]


def use_deadline_order(kind: type) -> None:
    """Sort the deadlines of large hashes with a faster class than `SortedList`. The compiled core calls this on import."""
    ExpiringHash._order_class = kind


class FieldDeadlines:
    """Base class of a stand-in for a hash that keeps field deadlines itself, in a plain mapping."""

    deadlines: MutableMapping[bytes, int]


def has_field_ttls(value: object) -> TypeGuard[ExpiringHash]:
    """Return whether a stored value is an `ExpiringHash`, or of a compiled class with the same interface."""
    return value is not None and type_of(value).values is ExpiringHash


def expire_at(value: Any, field: bytes, deadline: int) -> None:
    """Set an existing field's deadline in Unix milliseconds. The hash becomes an `ExpiringHash` in place."""
    if isinstance(value, FieldDeadlines):
        value.deadlines[field] = deadline
        return
    if not isinstance(value, Hash):
        value.expire_at(field, deadline)
        return
    if value.versions:
        value.before_change(field)
    if not isinstance(value, ExpiringHash):
        value.__class__ = ExpiringHash
        assert isinstance(value, ExpiringHash)
        value.deadlines = {}
        value.order = None
    before = value.deadlines.get(field)
    value.deadlines[field] = deadline
    if before is None:
        value.size += _DEADLINE_BYTES
    if value.order is not None:
        if before is not None:
            value.order.remove((before, field))
        value.order.add((deadline, field))


def persist(value: Hash, field: bytes) -> bool:
    """Clear a field's TTL. Return whether it had one."""
    if isinstance(value, FieldDeadlines):
        return bool(value.deadlines.pop(field, 0))
    return hasattr(value, "persist") and value.persist(field)


def deadline_of(value: Mapping[bytes, bytes], field: bytes) -> int:
    """Return a field's deadline in Unix milliseconds; 0 for none."""
    deadlines: Mapping[bytes, int] = getattr(value, "deadlines", {})
    return deadlines.get(field, 0)


class Remaining(Mapping[bytes, bytes]):
    """Read-only view of a hash without its expired fields, which another node or a later step removes."""

    def __init__(self, value: ExpiringHash, now_ms: int) -> None:
        self._value = value
        self._now_ms = now_ms
        self._count = len(value) - value.count_due(now_ms)
        self.deadlines = value.deadlines

    def __getitem__(self, field: bytes) -> bytes:
        if 0 < self.deadlines.get(field, 0) <= self._now_ms:
            raise KeyError(field)
        return self._value[field]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._live)

    def __len__(self) -> int:
        return self._count

    @cached_property
    def _live(self) -> Sequence[bytes]:
        return self._value.live_fields(self._now_ms)

    @property
    def fields(self) -> _RemainingFields:
        """The fields, for random sampling and scans."""
        return _RemainingFields(self, self._value)


class _RemainingFields(Sequence[bytes]):
    """The fields of a `Remaining`. A scan has the cursors of the whole hash, and visits only its page."""

    def __init__(self, view: Remaining, value: Hash) -> None:
        self._view, self._value = view, value

    def __len__(self) -> int:
        return len(self._view)

    def __contains__(self, field: object) -> bool:
        return field in self._view

    def __getitem__(self, index: Any) -> Any:
        return self._view._live[index]

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        cursor, found = self._value.fields.scan(cursor, count)
        return cursor, [field for field in found if field in self._view]


def _encode(value: ExpiringHash) -> bytes:
    deadlines = value.deadlines
    return msgspec.msgpack.encode(([text for pair in value.items() for text in pair], [deadlines.get(field, 0) for field in value]))


def _decode(data: bytes) -> ExpiringHash:
    try:
        strings, deadlines = _parts.decode(data)
    except msgspec.MsgspecError as error:
        raise MalformedMessageError(f"an encoded hash is damaged: {error}") from None
    fields = strings[::2]
    by_field = {field: deadline for field, deadline in zip(fields, deadlines, strict=False) if deadline > 0}
    if len(strings) != 2 * len(deadlines) or not by_field:
        raise MalformedMessageError("a hash has fields without a value, or a deadline")
    return ExpiringHash(zip(fields, strings[1::2], strict=True), by_field)


EXPIRING_HASH: Final = register(
    ValueType(
        "hash",
        6,
        ExpiringHash,
        _encode,
        _decode,
        copy=lambda value: ExpiringHash(value.items(), value.deadlines),
        measure=lambda value: value.size,
        encoding=lambda value, packing: "listpackex" if HASH.encoding(value, packing) == "listpack" else "hashtable",
        compacts=lambda value: True,
        parts=Parts(lambda value: value.soonest, lambda value, now_ms: value.expire(now_ms), Remaining, b"HDEL", ("h", "hexpired")),
    )
)
