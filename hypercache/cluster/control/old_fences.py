"""The fences of 0.7.0, for the rolling upgrade from it. Nothing here acts from feature level 8 on. The next release deletes it.

A primary of 0.7.0 has no lease, and a successor of 0.7.0 waits for none. So below level 8, all members keep an unsharded store from
having two primaries as 0.7.0 does (`hypercache.cluster_state.old_logs.fences`):

1. The primary serves only while a majority of the voters has granted one of its recent heartbeats, as a *promise*.
2. The leader marks a failed member as unfenced, and changes nothing about it until it is fenced.
3. A voter grants a member that is down no promise, and confirms the fence when its earlier ones have ended.
4. A successor waits until no member is unfenced.
"""

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state.commands import ConfirmFence, MemberLevel, RemoveMember, SetMemberState, proposal
from hypercache.cluster_state.state import MemberState
from hypercache.errors import HyperCacheError, RequestError
from hypercache.releases import COMMITS_LEVEL
from hypercache.wire import Extension, More, Status
from hypercache.wire.messages import Heartbeat, HeartbeatResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.cluster_state.leader_actions import LeaderAction
    from hypercache.cluster_state.state import ControlState, Member
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.ring_view import RingView
    from hypercache.replication.takeover.waiting_slots import WaitingSlots
    from hypercache.ring import View

_UNRECORDED_PROMISE_SECONDS: Final = 2.5
"""How long a promise lasts at most, if the member has not recorded its `cluster.failover_after`."""


def with_fences(state: ControlState, action: LeaderAction | None) -> LeaderAction | None:
    """Apply rule 2 to the leader's next action."""
    if state.feature_level >= COMMITS_LEVEL or not isinstance(action, SetMemberState | MemberLevel | RemoveMember):
        return action
    if state.members[action.node_id].unfenced_since:
        return None
    if isinstance(action, SetMemberState) and (action.gone or action.state is MemberState.DOWN):
        return replace(action, unfenced=bool(state.layout.unsharded) and state.in_ring(action.node_id))
    return action


def grants_promise(control: ControlPlane, node_id: int, voter_epoch: int) -> bool:
    """Return whether this voter grants a member's request for a promise."""
    if control.state.feature_level >= COMMITS_LEVEL:
        return True
    member = control.state.members.get(node_id)
    return (member is None or member.is_alive) and voter_epoch == _voter_epoch(control)


def _voter_epoch(control: ControlPlane) -> int | None:
    """Return the epoch of this node's promises; None while its log may have other voters than its state."""
    state, identity = control.state, control.identity
    own = state.members.get(identity.node_id)
    # After a restart, the state may be older than the one in which this node has confirmed a fence.
    if control.consensus is None or own is None or own.boot != identity.boot:
        return None
    latest = control.consensus.raft.configuration
    return None if latest.joint or latest.voters != state.voters else state.voter_epoch


class OldFences:
    """Requests promises, confirms fences, and holds the stores of a successor. ``wall`` returns Unix seconds."""

    def __init__(
        self,
        control: ControlPlane,
        ring: RingView,
        slots: WaitingSlots,
        *,
        link_to: Callable[[int], PeerLink | None],
        clock: IReactorTime,
        wall: Callable[[], float],
    ) -> None:
        self._control = control
        self._ring = ring
        self._slots = slots
        self._link_to = link_to
        self._clock = clock
        self._wall = wall
        self._promised_at = inf  # when this primary last sent a request that a majority has granted; infinity if it needs none
        self._epoch, self._epoch_since = -1, inf  # the latest voter epoch, and when this node first saw it
        self._due: dict[ConfirmFence, float] = {}  # this voter's next confirmations, each with its time
        ring.changing.subscribe(self._hold_gained_stores)

    def maintain(self) -> None:
        """Do what is due. Call it several times per second."""
        is_active = self._control.state.feature_level < COMMITS_LEVEL
        epoch = _voter_epoch(self._control) if is_active else None
        if is_active and _unsharded_stores_of(self._ring.view):
            self._request_promises(epoch)
        else:
            self._promised_at = inf
        if epoch is not None:
            self._confirm_fences(epoch)
        if self._slots.held_stores and not self._unfenced():
            self._slots.held_stores = frozenset()
            self._slots.publish()

    def _unfenced(self) -> list[Member]:
        return [each for each in self._control.state.members.values() if each.unfenced_since]

    # The primary

    def last_contact(self, node_id: int) -> float | None:
        """Like `ControlPlane.last_contact`, but for a primary that needs promises, no later than those."""
        contact = self._control.last_contact(node_id)
        return None if contact is None else min(contact, self._promised_at)

    def _request_promises(self, epoch: int | None) -> None:
        own, voters, now = self._ring.own_id, self._control.state.voters, self._clock.seconds()
        granted = {own}.intersection(voters)

        def on_response(node_id: int, response: HeartbeatResponse) -> None:
            if response.status == Status.SUCCESS:
                granted.add(node_id)
                if 2 * len(granted) > len(voters):
                    self._promised_at = max(self._promised_at, now)

        # A new primary starts from its last traffic.
        self._promised_at = now if voters == (own,) else min(self._promised_at, now)
        for node_id in voters if epoch is not None else ():
            if (link := self._link_to(node_id)) is not None:
                request = link.request(Heartbeat(own, int(self._wall() * 1e9), 0), extension=Extension(more=More(view=epoch)))
                request.addCallbacks(partial(on_response, node_id), lambda failure: failure.trap(RequestError))

    # The voter

    def _confirm_fences(self, epoch: int) -> None:
        own, now = self._ring.own_id, self._clock.seconds()
        if epoch != self._epoch:
            self._epoch, self._epoch_since = epoch, now
        known, self._due = self._due, {}
        for member in self._unfenced():
            if own in self._control.state.voters and own not in member.fenced_by:
                command = ConfirmFence(member.node_id, own, member.unfenced_since, epoch)
                self._due[command] = known.get(command) or self._end_of_promises(member, now)
        for command in [each for each, due in self._due.items() if now >= due]:
            self._due[command] = inf
            self._control.propose(proposal(command)).addErrback(self._retry, command)

    def _end_of_promises(self, member: Member, now: float) -> float:
        """Return when this voter's promises to a member that is down have ended, and those of the voters of earlier epochs."""
        last_promise = max(self._control.last_received(member.node_id) or now, self._epoch_since)
        return last_promise + (member.failover_ms / 1000 or _UNRECORDED_PROMISE_SECONDS)

    def _retry(self, failure: Failure, command: ConfirmFence) -> None:
        failure.trap(HyperCacheError)
        if command in self._due:
            self._due[command] = self._clock.seconds()

    # The successor

    def _hold_gained_stores(self, old: View, new: View) -> None:
        """Hold this primary's unsharded stores, unless it has served them all before. One command may reach several."""
        slots = self._slots
        stores = _unsharded_stores_of(new) if self._unfenced() else frozenset()
        served = _unsharded_stores_of(old) - slots.held_stores if new.version <= old.version + 1 else frozenset()
        has_gained = any(name not in served or name in slots.pending for name in stores)
        slots.held_stores = stores if has_gained else frozenset()


def _unsharded_stores_of(ring: View) -> frozenset[str]:
    """Return the unsharded stores whose primary is this node."""
    return frozenset(name for name, view in ring.stores.items() if view.unsharded and view.primaries[0] == ring.own_id)
