"""Who acts for a slot, and a replica's synced epoch, its `level` (consistency.md, rules 2 and 3; docs/internals/quorum.md).

A slot's *view* is a number that grows with every committed change of its lists or of its primary. Its *epoch* is the view with
which its primary became that: it stays while a primary goes on under other lists. A replica is *in sync* with an epoch once it
holds all that the epoch's primary began with, and nothing that this primary does not know of.
"""

from __future__ import annotations

from array import array
from typing import TYPE_CHECKING

import msgspec

from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Iterator


class Acting(msgspec.Struct, frozen=True):
    """Who acts for a slot, as committed.

    Attributes:
        view: the version that last changed any of the following.
        epoch: the version that last changed the primary, or brought a new start of it.
        primary: the node that serves the slot; 0 for nobody.
        active: the nodes that hold the slot.
        planned: the nodes that will hold it when the pending plan becomes active; empty without such a plan.
    """

    view: int
    epoch: int
    primary: int
    active: tuple[int, ...]
    planned: tuple[int, ...] = ()

    @property
    def nodes(self) -> tuple[int, ...]:
        """Return who is sent every write, each once: the active list, then who else is planned."""
        if not self.planned:
            return self.active
        return self.active + tuple(node for node in self.planned if node not in self.active)


class SlotViews:
    """The synced epoch of this node, as a replica, for each slot of a store.

    A level outlasts a restart only together with all records that were acknowledged.

    Attributes:
        proven: 1 for each slot that has a level.
        changed: the slots whose level is another one than before, with it, for who keeps them over a restart and takes them from
            here; None where nobody does.
    """

    __slots__ = ("_levels", "changed", "proven")

    def __init__(self, slots: int = SLOTS) -> None:
        self.changed: dict[int, int] | None = None
        self.proven = bytearray(slots)
        self._levels = array("Q", bytes(8 * slots))

    def level(self, slot: int) -> int:
        """Return the epoch that what is held is in sync with; 0 where it cannot be proved to hold all that was acknowledged."""
        return self._levels[slot]

    def reach(self, slot: int, epoch: int) -> None:
        """Note that the slot is in sync with an epoch: said by its primary, or being the primary that has synced."""
        if epoch > self._levels[slot]:
            self._become(slot, epoch)

    def discard(self, slot: int) -> None:
        """Note that nothing can be proved of the slot any more: its records were dropped, or it is no longer held here."""
        if self._levels[slot]:
            self._become(slot, 0)

    def clear(self) -> None:
        """Note that nothing can be proved of any slot any more."""
        for slot, _ in list(self.levels()):
            self.discard(slot)

    def levels(self) -> Iterator[tuple[int, int]]:
        """Yield slot and level of all slots that have one, for what is kept over a restart."""
        return ((slot, level) for slot, level in enumerate(self._levels) if level)

    def _become(self, slot: int, level: int) -> None:
        self._levels[slot] = level
        self.proven[slot] = bool(level)
        if self.changed is not None:
            self.changed[slot] = level
