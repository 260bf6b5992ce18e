"""Groups the slots that a primary takes over together, so that they share one takeover state machine (`Epoch`).

A primary has thousands of slots, and most are empty or identical on all replicas. They are taken over at the same time and go
through the same steps, so they share one `Epoch`, whose effects apply to all of them at once. A slot that gets a different response
continues with a fork of that `Epoch`.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, ItemsView, Iterable, Mapping

    from hypercache.replication.quorum.model.takeover import Epoch


class Epochs:
    """The epochs of a primary.

    Attributes:
        by_slot: the epoch of each slot.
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
        """Assign an epoch to slots that have none."""
        self._slots[epoch] = some = set(slots)
        self.by_slot.update(dict.fromkeys(some, epoch))

    def end(self, slots: Iterable[int]) -> list[Epoch]:
        """Remove slots from their epochs. Returns the epochs that have no slots left."""
        ended = []
        for epoch, some in self.sorted(slots).items():
            remaining = self._slots[epoch]
            remaining.difference_update(some)
            for slot in some:
                del self.by_slot[slot]
            if not remaining:
                del self._slots[epoch]
                ended.append(epoch)
        return ended

    def part(self, epoch: Epoch, slots: Collection[int]) -> Epoch:
        """Return an epoch exclusive to these slots: their current one, or a fork of it."""
        shared = self._slots[epoch]
        if len(slots) == len(shared):
            return epoch
        shared.difference_update(slots)
        other = epoch.fork()
        self.begin(other, slots)
        return other

    def sorted(self, slots: Iterable[int]) -> dict[Epoch, list[int]]:
        """Group slots by epoch, omitting slots without one."""
        found: dict[Epoch, list[int]] = {}
        by_slot = self.by_slot
        for slot in slots:
            epoch = by_slot.get(slot)
            if epoch in found:
                found[epoch].append(slot)
            elif epoch is not None:
                found[epoch] = [slot]
        return found

    def group_current(self, epochs: Mapping[int, Epoch]) -> dict[Epoch, list[int]]:
        """Group slots by their current epoch, omitting those that began a new takeover since the given epoch."""
        return self.sorted([slot for slot, epoch in epochs.items() if self.is_in(slot, epoch)])

    def is_in(self, slot: int, epoch: Epoch) -> bool:
        """Return True if the slot's current epoch is ``epoch`` or a fork of it."""
        found = self.by_slot.get(slot)
        return found is not None and found.token is epoch.token
