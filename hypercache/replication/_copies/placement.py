"""Where the copies of a store are in one view of the ring."""

from functools import cached_property
from typing import TYPE_CHECKING

from hypercache.cluster_state._holders import Holders
from hypercache.ring.view import moved_slots
from hypercache.slots import without

if TYPE_CHECKING:
    from hypercache.ring import View


class Placement:
    """The view of a store, limited to its number of replicas. All slot sets are bit sets (`hypercache.slots.slots_in`)."""

    def __init__(self, ring: View, store: str, replicas: int) -> None:
        self.view = ring.of(store)
        self.count = min(replicas, self.view.table.length)

    @cached_property
    def held(self) -> int:
        """The slots of which this node is a current or pending replica."""
        return self.view.slots_of(self.count)

    @cached_property
    def owned(self) -> int:
        """The slots whose primary is this node."""
        return self.served_by(self.view.own_id)

    @cached_property
    def comparable(self) -> int:
        """The slots of other primaries that this node holds, unless catch-up, which uses whole lists, would ask another node."""
        view = self.view
        agrees = [own == whole != 0 for own, whole in zip(view.acting(self.count), view.acting(view.table.length), strict=True)]
        return without(self.held & view.table.slots_where(agrees), self.owned)

    @property
    def has_replicas(self) -> bool:
        """Whether a slot has more than one copy."""
        return min(self.count, len(self.view.table.members)) > 1

    def served_by(self, *nodes: int) -> int:
        """Return the slots whose primary is one of some nodes."""
        return self.view.served_by(nodes, self.count) if nodes else 0

    def primary(self, slot: int) -> int:
        """Return the primary of a slot."""
        return self.view.primaries_by(self.count)[slot]

    def moved_since(self, before: Placement) -> int:
        """Return the slots that had another primary in an earlier placement of the store."""
        return moved_slots(before.view, self.view, self.count)

    def held_by(self, *nodes: int) -> int:
        """Return the slots of which one of some nodes is a current replica."""
        return Holders(self.view.table, self.count).held_by(set(nodes))
