"""Tracks which version of each large value a peer has, so that a change can be replicated as a delta.

A version is identified by its stamp (`hypercache.changes.stamps`). A delta consists of the commands that changed the value.
"""

from typing import TYPE_CHECKING

from hypercache.changes._limits import ACKNOWLEDGED_KEY_MAX_BYTES, ACKNOWLEDGED_MAX_COUNT

if TYPE_CHECKING:
    from hypercache.store._relocation import Swap


class AcknowledgedStamps:
    """The stamps of the large values last sent to one peer. At the size limit a new entry replaces the oldest.

    An entry may be wrong. The peer then rejects the delta and gets the full value.

    Attributes:
        stamps: maps (store, key) to the last stamp sent. Usually empty.
    """

    __slots__ = ("stamps",)

    def __init__(self) -> None:
        self.stamps: dict[tuple[str, bytes], int] = {}

    def of(self, store: str, key: bytes) -> int:
        """Return the stamp at which the peer holds the value, or 0 if unknown."""
        return self.stamps.get((store, key), 0)

    def record_sent(self, store: str, key: bytes, stamp: int, *, is_full_value: bool) -> None:
        """Record that a delta or a full value was sent."""
        if len(key) > ACKNOWLEDGED_KEY_MAX_BYTES:
            return
        stamps = self.stamps
        previous = stamps.pop((store, key), None)
        if previous is None and not is_full_value:
            return
        if len(stamps) >= ACKNOWLEDGED_MAX_COUNT:
            del stamps[next(iter(stamps))]
        stamps[store, key] = stamp

    def forget(self, store: str, key: bytes) -> None:
        """Mark the peer's state of the key as unknown."""
        self.stamps.pop((store, key), None)

    def follow_swap(self, swap: Swap) -> None:
        """Call this before a swap, which the peer repeats. The peer must have the current version of all but the outdated keys."""
        stores = {store.name: (store, outdated) for store, outdated in zip(swap.stores, swap.outdated, strict=True)}
        moved = [each for each in self.stamps if each[0] in stores]
        for each in moved:
            del self.stamps[each]
        for name, key in moved:
            store, outdated = stores[name]
            if key not in outdated and (stamp := store.table.stamp_of(key)):
                self.record_sent(swap.other(store).name, key, swap.restamped(stamp), is_full_value=True)
