"""This node's view of the ring, computed from the committed cluster state.

A node that installs a Raft snapshot gives all slots that snapshot's ring version. So its view numbers may be too high, but never
reach that of the next change.
"""

from array import array
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Final

from hypercache.cluster_state import elections
from hypercache.cluster_state._holders import ring_stores_in_use
from hypercache.cluster_state.plans import target_layout_of, target_of
from hypercache.cluster_state.sharding import anchor_slot, is_ring_store
from hypercache.cluster_state.state import Layout, Loss, LossKind
from hypercache.limits import VNODES_COUNT
from hypercache.listeners import Listeners
from hypercache.releases import WAITING_SLOTS_LEVEL
from hypercache.ring import RingMember, SlotTable, View, Wait, changed_slots
from hypercache.slots import SLOTS, slots_in

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from hypercache.cluster_state.state import ControlState, Member
    from hypercache.cluster_state.state import RingMember as StatedMember

    _Tables = dict[tuple[tuple[StatedMember, ...], int, int], SlotTable]
    _Placement = tuple[SlotTable, SlotTable | None]
    """A current and a pending table."""

_EMPTY_TABLE: Final = SlotTable.of((), 1)
_UNNUMBERED_MAX_COUNT: Final = 4
"""Above this many changes without a `view_of` call, they are numbered as a single change."""


class RingView:
    """The ring of a node. Only the committed state names a slot's primary, so no slot has one until the first is committed."""

    def __init__(self, own_id: int, boot: int) -> None:
        self.own_id = own_id
        self._boot = boot
        self.view = View(_EMPTY_TABLE, own_id, ())
        # The members that this node suspects, if it is cut off from the majority. They stay the primaries of their slots.
        self.suspects: frozenset[int] = frozenset()
        self.changed: Listeners[[View, View]] = Listeners()  # called with the old and the new `view`
        self.changing: Listeners[[View, View]] = Listeners()  # called in the same way before `changed`
        # Whether `view` differs from the other nodes' view of the same version, because this node has restarted since.
        self.is_provisional = False
        self._numbers = array("Q", bytes(8 * SLOTS))
        # Changes not yet reflected in `_numbers`, which is updated lazily because it is rarely read.
        self._unnumbered: list[tuple[View, View]] = []
        self._tables: _Tables = {}
        self._members: Mapping[int, Member] = {}
        self._layout = Layout()
        self._is_outdated = False  # whether the views come from a state that lacks this boot of the node
        self._replicas: Mapping[str, int] = {}  # the replica count of each store that has a view of its own
        self._synced_until: Mapping[int, int] = {}
        self._needs_half = True
        self._waits: list[Loss] = []  # the records that `View.waits` shows
        self._stores_moved = 0  # the last ring version in which such a store's primaries changed

    @property
    def is_in_sync(self) -> bool:
        """Whether the cluster knows that this boot of the node has all its data."""
        return self.own_id in self.view.live

    def boot_of(self, node_id: int) -> int | None:
        """Return a member's committed boot number, or None if it is no member."""
        member = self._members.get(node_id)
        return None if member is None else member.boot

    def anchor_of(self, store: str) -> int:
        """Return the slot whose replica list a store uses while it is unsharded."""
        return anchor_slot(self._layout, store)

    def primary_of(self, store: str) -> int:
        """Return the primary of an unsharded store, or that of a sharded store's anchor slot; `NO_NODE` if there is none."""
        return self.view.of(store).primaries[self.anchor_of(store)]

    def begin_alone(self) -> None:
        """Assign all slots to this node until a state is committed. Used by a node that is about to found a cluster."""
        alone = SlotTable.of((RingMember(self.own_id, VNODES_COUNT),), 1)
        self.view = View(alone, self.own_id, (self.own_id,))

    def applied(self, state: ControlState) -> None:
        """Update the view from a committed state. The states must come in order."""
        before = self.view
        self._members = state.members
        target_layout = target_layout_of(state)
        # A store that was dropped stays in the layout until the next plan.
        names = sorted({*state.layout.unsharded, *target_layout.unsharded})
        replicas = {name: state.replicas_of(name) for name in names if is_ring_store(state, name)}
        own = state.members.get(self.own_id)
        is_outdated = own is not None and own.boot != self._boot
        # Below level 6, the restart of a node that was not in sync is recorded without a new ring version.
        is_confirmed = self._is_outdated and not is_outdated
        # The drop of a store ends its waits without a new ring version.
        waits = [each for each in state.awaited_copies if each.kind is LossKind.WAITING]
        # Only elections rely on that half.
        needs_half = not 0 < state.feature_level < WAITING_SLOTS_LEVEL
        known = before.version, self._replicas, self._is_outdated, self._waits, self._needs_half
        if (state.ring_version, replicas, is_outdated, waits, needs_half) == known:
            return
        self._needs_half = needs_half
        self._layout, self._replicas, self._is_outdated, self._waits = state.layout, replicas, is_outdated, waits
        length, placement = state.longest_list(), state.placement
        tables: _Tables = {}
        table = self._table(tables, state.ring, length, placement)
        target = target_of(state)
        pending = None if target is None else self._table(tables, target, length, placement)
        placements: dict[str, _Placement] = {
            name: (
                self._store_table(tables, state, state.ring, state.layout, name),
                None if target is None else self._store_table(tables, state, target, target_layout, name),
            )
            for name in replicas
        }
        self._tables = tables
        up = {member.node_id for member in state.members.values() if member.is_alive and member.extended}
        live = stated = {member.node_id for member in state.members.values() if member.may_be_primary}
        if is_outdated:
            # The state describes an earlier boot of this node, whose records are gone. It may also be outdated: nodes that were
            # down or not in sync then may have served since, so this node must not appear to be the only one left.
            live = {member.node_id for member in state.members.values() if member.extended and not member.gone}
            live.discard(self.own_id)
        self.is_provisional = any(map(state.in_ring, live ^ stated))
        syncing = up - live
        self._synced_until = {node_id: until for node_id in syncing if (until := state.members[node_id].synced_until)}
        stores = self._store_views(placements, live, syncing, state.ring_version, before)
        after = View(
            table,
            self.own_id,
            live,
            syncing=syncing,
            pending=pending,
            version=state.ring_version,
            before=before,
            stores=stores,
            synced_until=self._synced_until,
            waits=_waits_by_store(state, self.own_id) if waits else None,
            winners=elections.winners(state) if waits else None,
            needs_half=needs_half,
        )
        if (stores or before.stores) and (after.version != before.version + 1 or not after.has_same_primaries(before)):
            self._stores_moved = after.version
        if after.version != before.version or is_confirmed:
            self._unnumbered.append((before, after))
        if len(self._unnumbered) > _UNNUMBERED_MAX_COUNT:
            self._unnumbered = []
            self._numbers = array("Q", (after.version,)) * SLOTS
        self.view = after
        self.changing(before, after)
        self.changed(before, after)

    def view_of(self, slot: int) -> int:
        """Return a slot's view number: the ring version that last changed its replicas or primary (consistency.md, rule 2).

        If this node did not see or number some changes individually, it returns the version of the last of them, even if that
        changed only other slots. That is at least the slot's true number, and below that of any future change.
        """
        if self._unnumbered:
            self._number()
        return self._numbers[slot]

    def latest_view_of(self, slot: int) -> int:
        """Like `view_of`, but the number also increases if the slot gets another primary in a store with a view of its own."""
        return max(self.view_of(slot), self._stores_moved)

    def served_by(self, node_id: int, state: ControlState) -> int:
        """Return the slots whose primary is a node, or `NO_NODE`, in some store that is in use (`slots_in`)."""
        return reduce(or_, (view.served_by((node_id,), count) for view, count in self._placements_in_use(state)), 0)

    def needs(self, node_id: int, state: ControlState) -> bool:
        """Return whether slots with several holders, in some store that is in use, are not served unless a node is in sync."""
        waits = (each for name, waits in self.view.waits.items() if state.replicas_of(name) > 1 for each in waits)
        return any(each.node_id == node_id for each in waits) or any(
            view.table.slots_with(node_id, count) & view.short_of_replicas(count, without_nodes=(node_id,))
            for view, count in self._placements_in_use(state)
        )

    def stores_short_of_replicas(self, state: ControlState) -> list[str]:
        """Return the stores in use of which this node, although it is in sync, has slots with too few holders in sync."""
        short = {
            (view, count)
            for view, count in self._placements_in_use(state)
            if self.is_in_sync and view.short_of_replicas(count) & view.served_by((self.own_id,), count)
        }
        return sorted(name for name in ring_stores_in_use(state) if (self.view.of(name), state.replicas_of(name)) in short)

    def _placements_in_use(self, state: ControlState) -> set[tuple[View, int]]:
        return {(self.view.of(name), state.replicas_of(name)) for name in ring_stores_in_use(state)}

    def slot_counts(self) -> dict[int, int]:
        """Return how many slots each node holds in the active ring."""
        held: dict[int, int] = {}
        table = self.view.table
        for order, count in zip(table.orders, table.sizes, strict=True):
            for node in order:
                held[node] = held.get(node, 0) + count
        return held

    def _table(self, tables: _Tables, ring: tuple[StatedMember, ...], length: int, placement: int) -> SlotTable:
        """Return the slot table of a ring, reusing a previous one if possible."""
        key = ring, length, placement
        table = self._tables.get(key) or tables.get(key) or SlotTable.of(ring, length, placement)
        tables[key] = table
        return table

    def _store_table(
        self, tables: _Tables, state: ControlState, ring: tuple[StatedMember, ...], layout: Layout, name: str
    ) -> SlotTable:
        """Return a store's slot table on a ring. Its lists are as long as the store's replica count."""
        count = state.replicas_of(name)
        if name not in layout.unsharded:
            return self._table(tables, ring, count, state.placement)
        return self._table(tables, ring, state.longest_list(), state.placement).anchored_at(anchor_slot(layout, name), count)

    def _store_views(
        self,
        placements: Mapping[str, _Placement],
        live: Collection[int],
        syncing: Collection[int],
        version: int,
        before: View,
    ) -> dict[str, View]:
        """Return the views of stores. Equal placements share a view."""
        views: dict[_Placement, View] = {}
        for name, placement in placements.items():
            if placement not in views:
                table, pending = placement
                views[placement] = View(
                    table,
                    self.own_id,
                    live,
                    syncing=syncing,
                    pending=pending,
                    version=version,
                    before=before.of(name),
                    synced_until=self._synced_until,
                    needs_half=self._needs_half,
                )
        return {name: views[placement] for name, placement in placements.items()}

    def _number(self) -> None:
        unnumbered, self._unnumbered = self._unnumbered, []
        for before, after in unnumbered:
            version = after.version
            if version != before.version + 1:
                # A primary may have changed and changed back in between.
                self._numbers = array("Q", (version,)) * SLOTS
            else:
                for slot in slots_in(changed_slots(before, after)):
                    self._numbers[slot] = version


def _waits_by_store(state: ControlState, own_id: int) -> dict[str, list[Wait]]:
    """Return the holders that the slots wait for. A slot's only holder does not wait for itself."""
    waits: dict[str, list[Wait]] = {}
    for name, by_holder in elections.awaited(state).items():
        is_alone = min(state.replicas_of(name), len(state.ring)) == 1
        for node_id, slots in by_holder.items():
            if not (is_alone and node_id == own_id):
                waits.setdefault(name, []).append(Wait(node_id, state.name_of(node_id), slots.to_bytes(SLOTS)))
    return waits
