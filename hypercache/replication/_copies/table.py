"""The copies of all slots on one node, and their encoding for files and messages."""

import zlib
from functools import lru_cache, reduce
from operator import or_
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.replication._copies.rule import NO_COPY, Copy
from hypercache.slots import ALL_SLOTS, SLOTS, from_bitmap, to_bitmap

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

OTHER_STORES: Final = ""
"""Stands for the sharded stores with the default number of replicas. They have the same placement, and so the same copies."""

_DECODER: Final = msgspec.msgpack.Decoder(list[tuple[list[str], list[tuple[Copy, bytes]]]])
_PACKED_MAX_COUNT: Final = 256
"""Most slot sets outlast a change of the table, so the encodings of this many are cached."""


class SlotCopies:
    """The copy of each slot of a store. It is immutable. Slots with the same history share one entry.

    All slot sets are bit sets (`hypercache.slots.slots_in`).
    """

    __slots__ = ("_flags", "_packed", "entries")

    def __init__(self, entries: Iterable[tuple[Copy, int]] = ((NO_COPY, ALL_SLOTS),)) -> None:
        self.entries: dict[Copy, int] = {}
        for copy, slots in entries:
            if slots:
                self.entries[copy] = self.entries[copy] | slots if copy in self.entries else slots
        self._flags: list[tuple[Copy, bytes]] = []
        self._packed: tuple[tuple[Copy, bytes], ...] = ()

    @property
    def packed(self) -> tuple[tuple[Copy, bytes], ...]:
        """Each copy, and the compressed bitmap of its slots."""
        self._packed = self._packed or tuple((copy, _packed(slots)) for copy, slots in self.entries.items())
        return self._packed

    def at(self, slot: int) -> Copy:
        """Return the copy of a slot."""
        if not self._flags:
            self._flags = [(copy, slots.to_bytes(SLOTS)) for copy, slots in self.entries.items()]
        return next((copy for copy, flags in self._flags if flags[slot]), NO_COPY)

    def where(self, condition: Callable[[Copy], object]) -> int:
        """Return the slots whose copies meet a condition."""
        found = [slots for copy, slots in self.entries.items() if condition(copy)]
        return reduce(or_, found) if found else 0

    def among(self, slots: int) -> Iterator[tuple[Copy, int]]:
        """Split some slots by their copies."""
        return ((copy, some) for copy, all_slots in self.entries.items() if (some := all_slots & slots)) if slots else iter(())

    def updated(self, slots: int, change: Callable[[Copy], Copy]) -> SlotCopies:
        """Return the table after a change of the copies of some slots. It is the same object if nothing changes."""
        entries, is_changed = [], False
        for copy, all_slots in self.entries.items() if slots else ():
            after = change(copy)
            some = 0 if after == copy else all_slots & slots
            is_changed |= bool(some)
            entries += [(copy, all_slots ^ some), (after, some)] if some else [(copy, all_slots)]
        return SlotCopies(entries) if is_changed else self


class EncodedCopies:
    """The result of `encode`, decoded as far as it is used. Raises MalformedMessageError, as do its methods."""

    def __init__(self, data: bytes) -> None:
        try:
            tables = _DECODER.decode(data)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise MalformedMessageError(f"the history of the copies is damaged: {error}") from None
        self._tables = [(names, [(copy.decoded(), packed) for copy, packed in entries]) for names, entries in tables]
        self._positions = {name: position for position, (names, _) in enumerate(self._tables) for name in names}
        self._decoded: dict[int | None, SlotCopies] = {}

    @property
    def names(self) -> Iterable[str]:
        """The stores that have a table."""
        return self._positions.keys()

    def stores(self) -> dict[str, SlotCopies]:
        """Return all tables by store."""
        return {name: self.of(name) for name in self._positions}

    def of(self, store: str) -> SlotCopies:
        """Return the table of a store."""
        position = self.position_of(store)
        if position not in self._decoded:
            self._decoded[position] = SlotCopies(self.select(store, lambda _: True))
        return self._decoded[position]

    def select(self, store: str, condition: Callable[[Copy], object]) -> list[tuple[Copy, int]]:
        """Return the entries of a store's table that meet a condition, without decoding the others."""
        position = self.position_of(store)
        entries = [] if position is None else self._tables[position][1]
        return [(copy, _unpacked(packed)) for copy, packed in entries if condition(copy)]

    def has(self, condition: Callable[[Copy], object]) -> bool:
        """Return True if any copy meets a condition."""
        return any(condition(copy) for _, entries in self._tables for copy, _ in entries)

    def position_of(self, store: str) -> int | None:
        """Return a value that is equal for the stores that have the same table."""
        return self._positions.get(store, self._positions.get(OTHER_STORES))


def encode(tables: Mapping[str, SlotCopies]) -> bytes:
    """Encode tables by store as MessagePack, each distinct one once, as `SlotCopies.packed`."""
    names: dict[tuple[tuple[Copy, bytes], ...], list[str]] = {}
    for name, table in tables.items():
        names.setdefault(table.packed, []).append(name)
    return msgspec.msgpack.encode([(stores, entries) for entries, stores in names.items()])


@lru_cache(maxsize=_PACKED_MAX_COUNT)
def _packed(slots: int) -> bytes:
    return zlib.compress(to_bitmap(slots))


@lru_cache(maxsize=_PACKED_MAX_COUNT)
def _unpacked(packed: bytes) -> int:
    try:
        return from_bitmap(zlib.decompressobj().decompress(packed, SLOTS // 8))
    except zlib.error as error:
        raise MalformedMessageError(f"the history of the copies is damaged: {error}") from None
