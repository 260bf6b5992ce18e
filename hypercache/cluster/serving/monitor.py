"""Watches a node's leader, ring, clock and identity, and reports what it sees to `Serving`."""

from typing import TYPE_CHECKING

from hypercache.limits import READY_NO_LEADER_SECONDS, REJOIN_MAX_SECONDS
from hypercache.serving import Event
from hypercache.serving.reasons import CLOCK_SKEW, ELECTION_OVERDUE, NO_LEADER, OLD_DATA, REJOINING, VIEW_UNCONFIRMED

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.cluster.serving.view_monitor import ViewMonitor
    from hypercache.replication.clock_skew import ClockSkewMonitor
    from hypercache.replication.ring_view import RingView
    from hypercache.ring import View


class ServingMonitor:
    """Reports the events that need no read of the Raft log, and drives ``view``, which reports the others.

    ``is_founder`` is whether the node has started without other members.
    """

    def __init__(
        self,
        control: ControlPlane,
        ring: RingView,
        view: ViewMonitor,
        clock_skew: ClockSkewMonitor,
        *,
        clock: IReactorTime,
        is_founder: bool,
    ) -> None:
        self._serving = view.serving
        self._control = control
        self._identity = control.identity
        self._ring = ring
        self._view = view
        self._clock_skew = clock_skew
        self._clock = clock
        self._is_founder = is_founder
        self._has_doubted_replay = False
        self._serving.changed.subscribe(lambda _: self._check_rejoined())

    def tick(self) -> None:
        """Report what has changed. Call it several times per second."""
        self.check_identity()
        self._view.tick()
        self._check_leader()
        self._check_rejoined()
        if difference := self._clock_skew.check():
            self._record(Event.CLOCK_DIFFERS, difference)
        elif self._serving.is_set(CLOCK_SKEW):
            self._record(Event.CLOCK_AGREES)

    def check_identity(self) -> None:
        """Report another process with this node's id, another cluster with this cluster's id, or data of an older release."""
        if self._identity.needs_raise:
            self._record(Event.OLD_DATA_FOUND, self._control.raise_obstacle())
        elif self._serving.is_set(OLD_DATA):
            self._record(Event.LEVEL_RAISED)
        if self._identity.forked:
            self._record(Event.FORK_FOUND)
        elif self._identity.duplicate:
            self._record(Event.DUPLICATE_FOUND if self._is_founder else Event.DUPLICATE_MEMBER_FOUND)

    def may_be_outdated(self) -> bool:
        """Return whether the ring is from before this node's restart, and a current one is likely to arrive."""
        own = self._control.state.members.get(self._identity.node_id)
        return own is not None and own.boot != self._identity.boot and not self._ring.suspects

    def check_replayed(self, view: View) -> None:
        """Doubt the first view in which a restarted node has slots. The ring may have had more nodes since."""
        is_doubtful = (self.may_be_outdated() and not self._control.is_only_member) or self._control.may_replay_former_self
        if is_doubtful and not self._has_doubted_replay and any(any(each.owned) for each in (view, *view.stores.values())):
            self._has_doubted_replay = True
            self._view.confirm()

    def _check_leader(self) -> None:
        serving = self._serving
        if self._control.leader:
            if serving.is_set(NO_LEADER):
                self._record(Event.LEADER_FOUND)
        elif not serving.is_set(NO_LEADER):
            # While the view is being confirmed, `ViewMonitor` gives the node time to find the leader.
            if not serving.is_set(VIEW_UNCONFIRMED):
                self._record(Event.LEADER_LOST)
        elif self._clock.seconds() - serving.since(NO_LEADER) > READY_NO_LEADER_SECONDS and not serving.is_set(ELECTION_OVERDUE):
            self._record(Event.ELECTION_OVERDUE, f"{READY_NO_LEADER_SECONDS:g}")

    def _check_rejoined(self) -> None:
        """End the wait after a stall. The other members may have marked this node down, and closed their links to it."""
        serving = self._serving
        if not serving.is_set(REJOINING) or serving.is_set(VIEW_UNCONFIRMED):
            return
        own, members = self._identity.node_id, self._control.state.members
        live = [node for node, member in members.items() if member.is_alive]
        is_back = own in live and all(node == own or self._control.last_received(node) is not None for node in live)
        if is_back or self._clock.seconds() - serving.last(Event.VIEW_CONFIRMED) > REJOIN_MAX_SECONDS:
            self._record(Event.REJOINED)

    def _record(self, event: Event, detail: str = "") -> None:
        self._serving.record(event, self._clock.seconds(), detail)
