"""Hashes some of whose fields expire.

They have a code of their own: whoever knows other hashes alone refuses them, the compiled core among others.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec
from sortedcontainers import SortedList

from hypercache.errors import MalformedMessageError
from hypercache.values.hashes import HASH, Hash
from hypercache.values.members import Members
from hypercache.values.registry import Parts, ValueType, register

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

_DEADLINE_BYTES: Final = 250
"""What a deadline takes beside its field: its place under it, and in the order."""

_FEW_COUNT: Final = 128
"""Of no more deadlines the first is found without an order."""

_parts: Final = msgspec.msgpack.Decoder(tuple[list[bytes], list[int]])


class ExpiringHash(Hash):
    """Fields, what is under them, and until when; one in which no field expires any more is a `Hash` again."""

    __slots__ = ()

    deadlines: dict[bytes, int]  # as given; `expire_at` and `persist` change it
    order: SortedList[tuple[int, bytes]] | None  # pairs of deadline and field, the first first; None until there are many

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]], deadlines: Mapping[bytes, int]) -> None:
        super().__init__(pairs)
        self.deadlines = dict(deadlines)
        self.order = None
        self.size += len(self.deadlines) * _DEADLINE_BYTES

    @property
    def soonest(self) -> int:
        """When the next field expires."""
        if self.order is None:
            if len(self.deadlines) <= _FEW_COUNT:
                return min(self.deadlines.values())
            self.order = SortedList((deadline, field) for field, deadline in self.deadlines.items())
        first: int = self.order[0][0]
        return first

    def put(self, field: bytes, value: bytes) -> bool:
        """Set a field, which expires no more; return whether it is new."""
        self.persist(field)
        return Hash.put(self, field, value)

    def amend(self, field: bytes, value: bytes) -> None:
        """Give a field another value, or its first; it expires when it would have."""
        Hash.put(self, field, value)

    def discard(self, field: bytes) -> bool:
        """Remove a field; return whether it was there."""
        self.persist(field)
        return Hash.discard(self, field)

    def persist(self, field: bytes) -> bool:
        """Have a field expire no more; return whether it would have."""
        deadline = self.deadlines.pop(field, 0)
        if not deadline:
            return False
        if self.order is not None:
            self.order.remove((deadline, field))
        self._forget_deadlines(1)
        return True

    def expire(self, now_ms: int) -> list[bytes]:
        """Remove the fields whose deadline has passed, and return them."""
        gone = self.due(now_ms)
        if self.order is not None:
            del self.order[: len(gone)]
        for field in gone:
            del self.deadlines[field]
        self._forget_deadlines(len(gone))
        for field in gone:
            Hash.discard(self, field)
        return gone

    def _forget_deadlines(self, count: int) -> None:
        self.size -= count * _DEADLINE_BYTES
        if not self.deadlines:
            del self.deadlines, self.order
            self.__class__ = Hash  # type: ignore[assignment]

    def due(self, now_ms: int) -> list[bytes]:
        """Return the fields whose deadline has passed."""
        if self.soonest > now_ms:
            return []
        if self.order is None:
            return [field for field, deadline in self.deadlines.items() if deadline <= now_ms]
        return [field for _, field in self.order[: self.order.bisect_left((now_ms + 1, b""))]]


def expiring(value: Hash) -> Hash:
    """Return a hash whose fields may be made to expire: the same, unless a table keeps it as one of another class (`stand_in`)."""
    return value if isinstance(value, Hash) else Hash(value.items())


def expire_at(value: Hash, field: bytes, deadline: int) -> None:
    """Have a field that is there expire, at Unix milliseconds; the hash is an `ExpiringHash` from then on."""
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
    """Have a field expire no more; return whether it would have."""
    return isinstance(value, ExpiringHash) and value.persist(field)


def deadline_of(value: Mapping[bytes, bytes], field: bytes) -> int:
    """Return when a field expires, Unix milliseconds; 0 for never."""
    return value.deadlines.get(field, 0) if isinstance(value, (ExpiringHash, Remaining)) else 0


class Remaining(Mapping[bytes, bytes]):
    """What can be read of a hash whose expired fields are for another node to remove. The hash itself stays as it is."""

    def __init__(self, value: ExpiringHash, now_ms: int) -> None:
        self._value = value
        self._gone = frozenset(value.due(now_ms))
        self.deadlines = value.deadlines

    def __getitem__(self, field: bytes) -> bytes:
        if field in self._gone:
            raise KeyError(field)
        return self._value[field]

    def __iter__(self) -> Iterator[bytes]:
        return (field for field in self._value if field not in self._gone)

    def __len__(self) -> int:
        return len(self._value) - len(self._gone)

    @property
    def fields(self) -> Members:
        """The fields, to be drawn from and scanned."""
        return Members(self)


def _encode(value: ExpiringHash) -> bytes:
    deadlines = value.deadlines
    return msgspec.msgpack.encode(([text for pair in value.items() for text in pair], [deadlines.get(field, 0) for field in value]))


def _decode(data: bytes) -> ExpiringHash:
    try:
        texts, deadlines = _parts.decode(data)
    except msgspec.MsgspecError as fault:
        raise MalformedMessageError(f"what should be a hash is damaged: {fault}") from None
    fields = texts[::2]
    ends = {field: deadline for field, deadline in zip(fields, deadlines, strict=False) if deadline > 0}
    if len(texts) != 2 * len(deadlines) or not ends:
        raise MalformedMessageError("a hash has fields without a value, or a deadline")
    return ExpiringHash(zip(fields, texts[1::2], strict=True), ends)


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
        parts=Parts(lambda value: value.soonest, ExpiringHash.expire, Remaining, b"HDEL", ("h", "hexpired")),
    )
)
