"""Decides when the storage tier may get a node's changes: only when no takeover or election can discard them any more."""

from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING

from hypercache.listeners import Listeners
from hypercache.serving import Request, StoreKind

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.ring_view import RingView
    from hypercache.replication.service import Replication
    from hypercache.ring import View
    from hypercache.serving import Serving


class Standing(Enum):
    """Which of a node's changes may be sent."""

    IN_SYNC = auto()  # those that are committed. A node that has stepped down, and has committed its last writes, counts as in sync
    CATCHING_UP = auto()  # those that are committed, in the slots that it serves. Its other copies may yet be replaced
    UNCERTAIN = auto()  # none: it is marked down, or may be so without knowing


class ReplicaGate:
    """Follows this node's `Standing`, and its commits.

    Attributes:
        changed: called after `standing` has changed.
        returned: called before that if this node has caught up after a failure or a restart.
        superseded: called if this node may have lost slots while it was absent, and the tier has their committed writes.
    """

    def __init__(self, ring: RingView, serving: Serving, replication: Replication, state: Callable[[], ControlState]) -> None:
        self.changed: Listeners[[]] = Listeners()
        self.returned: Listeners[[]] = Listeners()
        self.superseded: Listeners[[]] = Listeners()
        self._ring = ring
        self._state = state
        self._serving = serving
        self._replication = replication
        self._has_failed = not ring.is_in_sync  # whether its queue may have changes that the primaries lack
        self.standing = self._current_standing()
        ring.changing.subscribe(self._ring_changed)
        ring.changed.subscribe(self._follow_superseded)
        serving.changed.subscribe(lambda _: self._update())
        replication.gave_up.subscribe(self._on_gave_up)

    def maintain(self) -> None:
        """Notice when a node without slots has caught up. Call this periodically."""
        view = self._ring.view
        # The cluster does not mark such a node as in sync.
        if (
            self.standing is Standing.CATCHING_UP
            and not view.slots_of(view.table.length)
            and self._replication.catch_up.is_complete
        ):
            self._return()
            self._update()

    def slots_held(self, store: str) -> int:
        """Return the slots of a store of which this node is a holder."""
        return self._ring.view.of(store).has(self._replication.replicator.count_of(store))

    def after_commit(self, done: Callable[[bool], None]) -> None:
        """Call ``done`` with True once the changes so far are committed, and with False if they are given up."""
        replicator = self._replication.replicator
        if replicator.changes.script_suspended():
            replicator.progress.wait(lambda: not replicator.changes.script_suspended(), partial(self.after_commit, done))
        else:
            self._replication.committer.after_commit(done)

    def _ring_changed(self, old: View, new: View) -> None:
        if new.own_id not in new.live:
            # In a version that this node has skipped, it may have been down.
            is_up = new.own_id in new.syncing and new.version <= old.version + 1 and not self._ring.is_provisional
            self._has_failed |= not is_up
        elif self._has_failed:
            self._return()
        self._update()

    def _follow_superseded(self, old: View, new: View) -> None:
        member = self._state().members.get(new.own_id)
        if member is not None and member.is_superseded and self._replication.is_current():
            self.superseded()

    def _on_gave_up(self) -> None:
        self._has_failed = True
        self._update()

    def _return(self) -> None:
        """Record that this node has caught up. That leaves out the slots whose election waits for a holder that is down."""
        view, count_of = self._ring.view, self._replication.replicator.count_of
        self._has_failed = any(view.awaiting_slots(name) & view.of(name).has(count_of(name)) for name in view.waits)
        self.returned()

    def _update(self) -> None:
        before, self.standing = self.standing, self._current_standing()
        if self.standing is not before:
            self.changed()

    def _current_standing(self) -> Standing:
        view = self._ring.view
        if self._serving.holds(StoreKind.RING, Request.CONFIRMATION):
            return Standing.UNCERTAIN
        if not self._has_failed:
            return Standing.IN_SYNC
        return Standing.CATCHING_UP if view.own_id in view.live | view.syncing else Standing.UNCERTAIN
