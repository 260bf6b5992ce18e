"""Slot movements between two slot tables."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec

from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from hypercache.ring.table import SlotTable


class Difference(msgspec.Struct, frozen=True):
    """The difference between two slot tables."""

    gained: Mapping[int, tuple[int, ...]]  # by node, the slots that it gains, ascending
    lost: Mapping[int, tuple[int, ...]]  # by node, the slots that it loses, ascending
    changed: tuple[int, ...]  # slots whose replica lists differ, even if only in order; ascending
    moved: float  # fraction of the slots whose first node changes

    @property
    def copies(self) -> int:
        """The number of slot copies to create."""
        return sum(len(slots) for slots in self.gained.values())


def difference(before: SlotTable, after: SlotTable, count: int = 0) -> Difference:
    """Compare two tables, using the first ``count`` nodes of each replica list (0 for all)."""
    gained: dict[int, list[int]] = {}
    lost: dict[int, list[int]] = {}
    changed = []
    moved = 0
    # Cache by pair of replica lists, of which there are few.
    seen: dict[tuple[int, int], tuple[tuple[int, ...], tuple[int, ...], bool, bool]] = {}
    for slot, pair in enumerate(zip(before.list_index, after.list_index, strict=True)):
        found = seen.get(pair)
        if found is None:
            old, new = (order[:count] if count else order for order in (before.orders[pair[0]], after.orders[pair[1]]))
            added = tuple(node for node in new if node not in old)
            removed = tuple(node for node in old if node not in new)
            found = seen[pair] = added, removed, old != new, old[:1] != new[:1]
        added, removed, differs, first_differs = found
        if differs:
            changed.append(slot)
            moved += first_differs
            for node in added:
                gained.setdefault(node, []).append(slot)
            for node in removed:
                lost.setdefault(node, []).append(slot)
    return Difference(
        {node: tuple(slots) for node, slots in gained.items()},
        {node: tuple(slots) for node, slots in lost.items()},
        tuple(changed),
        moved / SLOTS,
    )
