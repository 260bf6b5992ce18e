"""A SlotPull whose list of records stays encoded. It lists every key of some slots, and most of them only the core compares."""

import struct
from itertools import starmap
from typing import TYPE_CHECKING, Final

from hypercache.wire import Message
from hypercache.wire.kinds import count, entries, length, rest, text, u32
from hypercache.wire.messages import KnownRecord, PulledSlot, SlotPull

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

ENTRY: Final = struct.Struct(">QQQ")


class KnownRecords:
    """Encoded `KnownRecord` entries, which are decoded as they are read."""

    __slots__ = ("data",)

    def __init__(self, data: bytes = b"") -> None:
        self.data = data

    @classmethod
    def of(cls, records: Iterable[KnownRecord]) -> KnownRecords:
        """Encode some entries, unless they are encoded."""
        if isinstance(records, KnownRecords):
            return records
        return cls(b"".join([ENTRY.pack(each.key_hash, each.hlc, each.origin) for each in records]))

    def __len__(self) -> int:
        return len(self.data) // ENTRY.size

    def __iter__(self) -> Iterator[KnownRecord]:
        return starmap(KnownRecord, ENTRY.iter_unpack(self.data))


class PackedPull(Message, frozen=True, gc=False):
    """A SlotPull whose records are not decoded. It is the same on the wire."""

    TYPE, ANSWER, IDEMPOTENT = SlotPull.TYPE, SlotPull.ANSWER, SlotPull.IDEMPOTENT
    PARTS = (length("store", 1), count("slots", 2), u32("number"), text("store"), entries("slots", PulledSlot), rest("data"))
    number: int  # of records
    store: str
    slots: tuple[PulledSlot, ...]
    data: bytes

    @property
    def is_truncated(self) -> bool:
        """Whether it lacks some of the records that it announces."""
        return len(self.data) < self.number * ENTRY.size

    @property
    def records(self) -> KnownRecords:
        """The records. As in every message, trailing bytes are ignored."""
        return KnownRecords(self.data[: self.number * ENTRY.size])
