"""Tracks which hash slots contain a key of a small set, such as the leased keys. Writes to other slots skip the lookup in it."""

from functools import cached_property
from typing import TYPE_CHECKING

from hypercache.slots import SLOTS, slot_of

if TYPE_CHECKING:
    from collections.abc import Iterator


class MarkedSlots:
    """The slots of a changing set of keys."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}

    def __iter__(self) -> Iterator[int]:
        return iter(self._counts)

    @cached_property
    def flags(self) -> bytearray:
        """1 for each slot with a key. It is updated in place."""
        return bytearray(SLOTS)

    def add(self, key: bytes) -> None:
        """Count a key that has joined the set."""
        slot = slot_of(key)
        self._counts[slot] = self._counts.get(slot, 0) + 1
        self.flags[slot] = 1

    def remove(self, key: bytes) -> None:
        """Stop counting a key that has left the set."""
        slot = slot_of(key)
        self._counts[slot] -= 1
        if not self._counts[slot]:
            del self._counts[slot]
            self.flags[slot] = 0
