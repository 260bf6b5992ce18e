"""The members that hold each slot of a store, and which of them have its data."""

from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from hypercache.cluster_state.sharding import anchor_slot, is_numbered, is_ring_store, stores_in_use
from hypercache.cluster_state.state import Level
from hypercache.limits import STORES_MAX_COUNT
from hypercache.ring import SlotTable

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from hypercache.cluster_state.state import ControlState, RingMember


class Holders(NamedTuple):
    """The replicas of a store's slots: the first ``copies`` nodes of each list. Results are slot sets."""

    table: SlotTable
    copies: int

    def held_by(self, nodes: Collection[int]) -> int:
        """Return the slots that at least one of some nodes holds."""
        others = set(nodes)
        return self.table.slots_where([not others.isdisjoint(each[: self.copies]) for each in self.table.orders])

    def held_only_by(self, nodes: Collection[int]) -> int:
        """Return the slots that no other node holds."""
        only = set(nodes)
        return self.table.slots_where([only.issuperset(each[: self.copies]) for each in self.table.orders])


def ring_stores(state: ControlState, databases: int = STORES_MAX_COUNT) -> list[str]:
    """Return the stores other than raft stores, used or not. ``databases`` is the number of numbered stores."""
    numbered = (f"db{index}" for index in range(1, min(databases, STORES_MAX_COUNT)))
    return ["default", *numbered, *(name for name in sorted(state.stores) if is_ring_store(state, name) and not is_numbered(name))]


def ring_stores_in_use(state: ControlState) -> set[str]:
    """Return `stores_in_use`, without the ``raft`` stores."""
    return {name for name in stores_in_use(state) if name not in state.stores or state.stores[name].level is not Level.RAFT}


def by_holders(state: ControlState, names: Iterable[str], table_of: Callable[[str], SlotTable]) -> dict[Holders, list[str]]:
    """Group the stores that have the same replicas."""
    groups: dict[Holders, list[str]] = {}
    for name in names:
        groups.setdefault(Holders(table_of(name), state.replicas_of(name)), []).append(name)
    return groups


def tables_of(state: ControlState) -> Callable[[str], SlotTable]:
    """Compute the active ring, and return a function from a store's name to its table. A node has these in its views."""
    table = _table_of(state.ring, state.longest_list(), state.placement)
    layout = state.layout
    anchored = {name: table.anchored_at(anchor_slot(layout, name), state.replicas_of(name)) for name in layout.unsharded}
    return lambda name: anchored.get(name, table)


@lru_cache(maxsize=1)
def _table_of(ring: tuple[RingMember, ...], length: int, placement: int) -> SlotTable:
    """Compute a table once for all entries of an outage."""
    return SlotTable.of(ring, length, placement)


def sources_among(state: ControlState, running: Iterable[tuple[int, int]] | None = None) -> set[int]:
    """Return those of some members and boots that have their data. One that has only stepped down still fills other copies."""
    boots = {(each.node_id, each.boot) for each in state.members.values() if each.is_alive}
    if running is not None:
        boots.intersection_update(running)
    stepped_down = {(each.node_id, each.boot) for each in state.absences.values()}
    return {node_id for node_id, boot in boots if state.members[node_id].may_be_primary or (node_id, boot) in stepped_down}


def in_sync(state: ControlState) -> set[int]:
    """Return the members that may be primaries."""
    return {node_id for node_id, member in state.members.items() if member.may_be_primary}
