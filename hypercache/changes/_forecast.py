"""Checks the parts of a unit that build on a version, in order, before any of them is applied."""

from typing import TYPE_CHECKING

from hypercache.changes._relocation_codec import other_store_in, sides_in
from hypercache.changes.stamps import deadline_of

if TYPE_CHECKING:
    from hypercache.changes._relocation_codec import Side
    from hypercache.changes.units import Part
    from hypercache.store import Keyspace, Store
    from hypercache.store._relocation import Move, Swap


def move_in(keyspace: Keyspace, part: Part) -> Move | None:
    """Return the move of a part, or None if this node's stores cannot take it. Raises MalformedMessageError."""
    message, extension = part
    name, key = other_store_in(message)
    source, target = _store(keyspace, name), _store(keyspace, message.store)
    if source is None or target is None or extension.more is None or not extension.more.follows:
        return None
    deadline = deadline_of(message.ttl, extension.stamp)
    return source.received_move(key, extension.more.follows, target, message.key, stamp=extension.stamp, deadline=deadline)


def swap_in(keyspace: Keyspace, part: Part) -> tuple[Swap, tuple[Side, Side]] | None:
    """Like `move_in`, for a swap."""
    name, data = other_store_in(part.message)
    sides, one, other = sides_in(data), _store(keyspace, part.message.store), _store(keyspace, name)
    if one is None or other is None or part.message.key:
        return None
    swap = one.received_swap(other, part.extension.stamp, (sides[0].outdated, sides[1].outdated))
    return None if swap is None else (swap, sides)


def _store(keyspace: Keyspace, name: str) -> Store | None:
    return None if name in keyspace.undefined else keyspace.by_name(name, create=True)


class Forecast:
    """The stamps that the records will have after the parts so far. Each method returns False if its part lacks its base."""

    def __init__(self) -> None:
        self._swaps: list[Swap] = []  # they precede all other changes of a unit
        self._stamps: dict[tuple[Store, bytes], int] = {}

    def swap(self, swap: Swap, sides: tuple[Side, Side]) -> bool:
        """Add a swap."""
        for store, side in zip(swap.stores, sides, strict=True):
            if self._stamps or max(store.floor, side.floor) >= swap.floor:
                return False
            if not self._is_swapped(store) and swap.checksum(store, side.floor, side.outdated) != side.checksum:
                return False
        self._swaps.append(swap)
        return True

    def move(self, move: Move) -> bool:
        """Add a move."""
        if self._stamp_of(move.source, move.key) != move.follows or not move.target.is_later(move.new_key, move.stamp):
            return False
        self._stamps[move.source, move.key], self._stamps[move.target, move.new_key] = 0, move.stamp
        return True

    def change(self, store: Store, key: bytes, follows: int, stamp: int) -> bool:
        """Add a delta or a new deadline. It needs no base if the store has a later version."""
        if self._stamp_of(store, key) == follows:
            self._stamps[store, key] = stamp
            return True
        return not ((store, key) in self._stamps or self._is_swapped(store) or store.is_later(key, stamp))

    def _is_swapped(self, store: Store) -> bool:
        return any(store in each.stores for each in self._swaps)

    def _stamp_of(self, store: Store, key: bytes) -> int:
        if (store, key) in self._stamps:
            return self._stamps[store, key]
        last = None
        for swap in reversed(self._swaps):
            if store in swap.stores:
                store, last = swap.other(store), last or swap
                if key in swap.outdated[swap.stores.index(store)]:
                    return 0
        stamp = store.table.stamp_of(key)
        return stamp if last is None else last.restamped(stamp)
