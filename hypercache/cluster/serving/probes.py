"""The answers of a cache node to the readiness probe and to SENTINEL CKQUORUM."""

from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.sharding import needs_leader
from hypercache.ring import NO_NODE
from hypercache.serving import Request, StoreKind
from hypercache.serving.reasons import ELECTION_OVERDUE
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.cluster_state.state import ControlState, RingMember
    from hypercache.persistence.identity import Identity
    from hypercache.replication.ring_view import RingView
    from hypercache.serving import Serving

_NOT_JOINED: Final = "it has not joined the cluster yet"


class Probes:
    """Combines the reasons of `Serving` with what the ring says about this node.

    Args:
        state: returns the applied cluster state.
        progress: returns how many slots this node has yet to copy, and how many records it has copied.
        is_linked: returns whether this node has a link to a member.
        is_founder: whether the node has started without other members.
    """

    def __init__(
        self,
        serving: Serving,
        ring: RingView,
        identity: Identity,
        *,
        state: Callable[[], ControlState],
        progress: Callable[[], tuple[int, int]],
        is_linked: Callable[[int], bool],
        is_founder: bool,
    ) -> None:
        self._serving = serving
        self._ring = ring
        self._identity = identity
        self._state = state
        self._progress = progress
        self._is_linked = is_linked
        self._is_founder = is_founder

    def not_ready_reason(self, *, has_leader: bool) -> str:
        """Return why this node is not ready; empty if it is."""
        return self._not_serving_reason(has_leader=has_leader) or ("" if self._is_founder else self._missing_replicas())

    def no_quorum_reason(self, *, has_leader: bool) -> str:
        """Return why SENTINEL CKQUORUM fails even if a majority is reachable. A node that catches up passes if it can forward."""
        reason = self._not_serving_reason(has_leader=has_leader) or self._serving.texts().get(ELECTION_OVERDUE.name, "")
        return reason or self._unlinked_reason()

    def _unlinked_reason(self) -> str:
        """Return why this node cannot forward. Nodes in sync pass, or all would fail until a dead primary is replaced."""
        view = self._ring.view
        if view.own_id in view.live:
            return ""
        unlinked = [each for each in sorted(view.live) if not self._is_linked(each) and view.is_primary(each)]
        return f"it is not in sync, and has no link to the primary {self._state().format_nodes(*unlinked)}" if unlinked else ""

    def _not_serving_reason(self, *, has_leader: bool) -> str:
        """Return why this node fails commands that another node may serve; empty if it does not.

        If this node knows a leader, slots without a live replica do not count, because they are unavailable at every node.
        """
        ring = self._ring
        if refusal := self._serving.decide(StoreKind.NONE, Request.PROBE).text:
            return refusal
        missing = ring.view.served_by((NO_NODE,)).bit_count()
        if missing == SLOTS and not ring.view.version:
            return _NOT_JOINED
        if missing == SLOTS or (missing and not has_leader):
            return f"it answers CLUSTERDOWN: {missing} of the {SLOTS} slots have no primary"
        if not self._is_founder and ring.boot_of(self._identity.node_id) != self._identity.boot:
            return _NOT_JOINED
        return self._serving.decide(StoreKind.RAFT, Request.PROBE).text if needs_leader(self._state()) else ""

    def _missing_replicas(self) -> str:
        """Return why this node, which has joined, does not hold its replicas yet; empty if it does."""
        state = self._state()
        own = state.members[self._identity.node_id]
        if state.in_ring(own.node_id):
            if own.may_be_primary:
                return ""
        elif not own.wants_slots:
            return ""
        elif state.plan is None:
            return "it has not been given slots yet" + _awaited(state, state.ring)
        behind, copied = self._progress()
        reason = f"it is catching up: {behind} slots behind, {copied} records copied"
        return reason if state.in_ring(own.node_id) else reason + _awaited(state, target_of(state) or ())


def _awaited(state: ControlState, ring: Iterable[RingMember]) -> str:
    """Return the end of a reason, if a rebalancing waits for members of a ring that are down."""
    members = (state.members[each.node_id] for each in ring if each.node_id in state.members)
    down = [each.node_id for each in members if each.may_own_slots and not each.is_alive]
    if not down:
        return ""
    return (
        f"; the rebalancing waits for node {state.format_nodes(*down)} to return, for up to raft.out_after. "
        f"If that node is gone for good, run: hypercache node remove {down[0]}"
    )
