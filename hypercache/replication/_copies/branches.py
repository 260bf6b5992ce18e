"""Finds the first write of a node that is cut off from the majority to a slot whose committed primary it is not."""

from typing import TYPE_CHECKING

from hypercache.changes.dispatcher import Sink
from hypercache.cluster_state.sharding import has_majority_side
from hypercache.levels import ASYNC
from hypercache.listeners import Listeners
from hypercache.replication._copies.placement import Placement
from hypercache.replication._copies.rule import Role
from hypercache.replication._copies.table import OTHER_STORES
from hypercache.replication.sync._screening import merges_all_writes
from hypercache.ring import NO_NODE
from hypercache.slots import ALL_SLOTS, SLOTS, slot_of, without

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from hypercache.changes.outbox import Change
    from hypercache.cluster_state.state import ControlState
    from hypercache.replication._copies.copies import Copies
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.store import Store


class BranchWatch(Sink):
    """Makes the slots that this node's side of a partition has taken over branches, all at the first write to one of them.

    Two nodes have no majority, so their copies are merged instead. That is logged at the same point.

    Attributes:
        ended: called when a node that has made branches is no longer cut off.
    """

    def __init__(self, copies: Copies, replicator: RingReplicator, state: Callable[[], ControlState]) -> None:
        self.ended: Listeners[[]] = Listeners()
        self._copies = copies
        self._replicator = replicator
        self._state = state
        self._taken: dict[str, int] = {}  # by entry of `Copies.stores`, the slots that this side has served on its own suspicion
        self._unmarked: dict[str, bytes] = {}  # the same as flags, as far as they are no branches yet
        self._has_branched = False
        copies.changed.subscribe(self._ring_changed)
        replicator.ring.changed.subscribe(lambda old, new: None if copies.stores else self._ring_changed())

    @property
    def is_cut_off(self) -> bool:
        """Whether this node serves on its own suspicion."""
        ring = self._replicator.ring
        return ring.view is not ring.committed and bool(ring.view.live | ring.view.syncing)

    def admits(self, store: str, slot: int, node_id: int) -> bool:
        """Return True if a member serves a slot on this node's side of a partition. The copy here becomes a branch too."""
        placement = Placement(self._replicator.ring.view, store, self._copies.of(store).placement.count)
        if not self.is_cut_off or placement.primary(slot) != node_id:
            return False
        self._on_write(store, [slot])
        return self._copies.of(store).table.at(slot).role is Role.BRANCH

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Look for such a write (`Sink`). The replicator sends these changes only at the end of the iteration."""
        if store.level == ASYNC and not merges_all_writes(store):
            self._on_write(store.name, list(map(slot_of, (*whole, *deadlines))))

    def _on_write(self, store: str, slots: Collection[int]) -> None:
        self._copies.on_cut_off_write(store, slots)
        flags = self._unmarked.get(self._copies.entry_of(store))
        if flags is not None and any(flags[slot] for slot in slots):
            self._unmarked, self._has_branched = {}, has_majority_side(self._state())
            if self._has_branched:
                self._copies.branch(self._taken)
            else:
                self._copies.serve_alone(self._taken)

    def _ring_changed(self) -> None:
        changes = self._replicator.changes
        if not self.is_cut_off:
            if self._taken:
                # A suspended script reports its writes when it ends, and a comparison may attach its slots before that.
                self._find_unmarked()
                self._replicator.progress.wait(lambda: not changes.script_suspended(), self._stop_watching)
            return
        was_watching = bool(self._taken)
        # It may write to the branches of an earlier partition again.
        self._has_branched |= self._copies.has_branch()
        if not self._copies.stores:
            # This boot is not recorded yet. With a majority elsewhere, its copies will be replaced.
            if was_watching or has_majority_side(self._state()):
                return
            self._taken, self._unmarked = {OTHER_STORES: ALL_SLOTS}, {OTHER_STORES: ALL_SLOTS.to_bytes(SLOTS)}
        for name, each in self._copies.stores.items():
            committed = each.placement
            suspected = Placement(self._replicator.ring.view, name, committed.count)
            # It also serves its committed slots without waiting for their handover.
            taken = without((suspected.moved_since(committed) | each.unserved) & committed.held, suspected.served_by(NO_NODE))
            self._taken[name] = self._taken.get(name, 0) | taken
        self._find_unmarked()
        if not was_watching:
            changes.add(self, received=False)

    def _find_unmarked(self) -> None:
        for name, each in self._copies.stores.items():
            if unmarked := without(self._taken.get(name, 0), each.with_role(Role.BRANCH, Role.PRIMARY)):
                self._unmarked[name] = unmarked.to_bytes(SLOTS)

    def _stop_watching(self) -> None:
        if self.is_cut_off or not self._taken:
            return
        self._replicator.changes.remove(self)
        has_branched, self._has_branched = self._has_branched, False
        self._taken, self._unmarked = {}, {}
        if has_branched:
            self.ended()
