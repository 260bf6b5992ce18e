"""Slot assignments and synced epochs (consistency.md, rules 2 and 3; docs/internals/quorum.md).

A slot's *view* is a number that grows with every committed change of its replica lists or its primary. Its *epoch* is the view in
which its primary took over; it stays the same if only the lists change. A replica is *in sync* with an epoch once it holds all that
the epoch's primary began with, and nothing unknown to that primary. Messages call a synced epoch `level`.

A synced epoch is logged after the records that it covers, and its reset before the records that follow. So a crash can only
understate it.
"""

from array import array
from typing import TYPE_CHECKING

import msgspec

from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Iterator


class Acting(msgspec.Struct, frozen=True):
    """The committed primary and replicas of a slot.

    Attributes:
        view: the ring version that last changed any of the following.
        epoch: the ring version that last changed or restarted the primary.
        primary: the node that serves the slot; 0 for none.
        active: the slot's replicas.
        planned: its replicas once the pending plan is active; empty without a plan.
    """

    view: int
    epoch: int
    primary: int
    active: tuple[int, ...]
    planned: tuple[int, ...] = ()

    @property
    def nodes(self) -> tuple[int, ...]:
        """The nodes that are sent every write: the active list, then the other planned nodes."""
        if not self.planned:
            return self.active
        return self.active + tuple(node for node in self.planned if node not in self.active)


class SlotViews:
    """This node's synced epoch for each slot of a store.

    A synced epoch survives a restart only together with all acknowledged records.

    Attributes:
        proven: 1 for each slot that has a synced epoch.
        changed: journal of changed slots and their new epochs, consumed by persistence; None without persistence.
    """

    __slots__ = ("_synced", "changed", "proven")

    def __init__(self, slots: int = SLOTS) -> None:
        self.changed: dict[int, int] | None = None
        self.proven = bytearray(slots)
        self._synced = array("Q", bytes(8 * slots))

    def epoch_of(self, slot: int) -> int:
        """Return the slot's synced epoch, or 0 if this node cannot prove that it has all acknowledged writes."""
        return self._synced[slot]

    def reach(self, slot: int, epoch: int) -> None:
        """Mark the slot as in sync with an epoch, as confirmed by its primary or because this node settled as the primary."""
        if epoch > self._synced[slot]:
            self._set(slot, epoch)

    def discard(self, slot: int) -> None:
        """Clear the synced epoch of a slot whose records were dropped or that this node no longer holds."""
        if self._synced[slot]:
            self._set(slot, 0)

    def clear(self) -> None:
        """Clear the synced epochs of all slots."""
        for slot, _ in list(self.levels()):
            self.discard(slot)

    def levels(self) -> Iterator[tuple[int, int]]:
        """Yield (slot, synced epoch) for all slots that have one, for persistence."""
        return ((slot, epoch) for slot, epoch in enumerate(self._synced) if epoch)

    def _set(self, slot: int, epoch: int) -> None:
        self._synced[slot] = epoch
        self.proven[slot] = bool(epoch)
        if self.changed is not None:
            self.changed[slot] = epoch
