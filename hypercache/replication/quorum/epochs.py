"""Which slots of a primary are in step.

A primary has thousands of slots; most hold nothing, or what all their replicas hold. They take over at the same moment, hear the
same, and do the same. Such slots share one `Epoch`, and what it wants is done for all of them at once. A slot that hears something
else goes on with another one, made from the one that it had.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, ItemsView, Iterable, Mapping

    from hypercache.replication.quorum.model.takeover import Epoch


class Epochs:
    """The epochs of a primary.

    Attributes:
        by_slot: the one of each slot.
    """

    def __init__(self) -> None:
        self.by_slot: dict[int, Epoch] = {}
        self._slots: dict[Epoch, set[int]] = {}

    def items(self) -> ItemsView[Epoch, set[int]]:
        """Return each epoch with its slots."""
        return self._slots.items()

    def slots_of(self, epoch: Epoch) -> set[int]:
        """Return the slots that share an epoch."""
        return self._slots[epoch]

    def begin(self, epoch: Epoch, slots: Iterable[int]) -> None:
        """Give an epoch to slots that have none."""
        self._slots[epoch] = some = set(slots)
        self.by_slot.update(dict.fromkeys(some, epoch))

    def end(self, slots: Iterable[int]) -> list[Epoch]:
        """Take their epochs from slots; return those that no slot has any more."""
        ended = []
        for epoch, some in self.sorted(slots).items():
            left = self._slots[epoch]
            left.difference_update(some)
            for slot in some:
                del self.by_slot[slot]
            if not left:
                del self._slots[epoch]
                ended.append(epoch)
        return ended

    def part(self, epoch: Epoch, slots: Collection[int]) -> Epoch:
        """Return an epoch that these slots share with no others: the one that they have, or one made from it."""
        shared = self._slots[epoch]
        if len(slots) == len(shared):
            return epoch
        shared.difference_update(slots)
        other = epoch.fork()
        self.begin(other, slots)
        return other

    def sorted(self, slots: Iterable[int]) -> dict[Epoch, list[int]]:
        """Sort slots by their epochs; those without one are left out."""
        found: dict[Epoch, list[int]] = {}
        by_slot = self.by_slot
        for slot in slots:
            epoch = by_slot.get(slot)
            if epoch in found:
                found[epoch].append(slot)
            elif epoch is not None:
                found[epoch] = [slot]
        return found

    def group_current(self, told: Mapping[int, Epoch]) -> dict[Epoch, list[int]]:
        """Sort slots by the epochs that they have by now, but for those that have begun anew since they had the given ones."""
        return self.sorted([slot for slot, epoch in told.items() if self.is_in(slot, epoch)])

    def is_in(self, slot: int, epoch: Epoch) -> bool:
        """Say whether a slot has not begun anew since it had this epoch; it may have another one that was made from it."""
        found = self.by_slot.get(slot)
        return found is not None and found.life is epoch.life


Tenures = Epochs
"""As earlier releases called it."""
