"""Cluster state for nodes outside the Raft group (proxies and storage nodes), received through ClusterState messages.

Such a node admits no new members; only cache nodes do. After a restart, however, it knows no members and its seed addresses may all
be gone, so it accepts links from nodes that have its cluster id.
"""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from hypercache.cluster.control.leader_log import log_removal
from hypercache.cluster.nodes.members import is_intact_member
from hypercache.cluster_state.feature_level import lowest_level
from hypercache.cluster_state.state import ControlState, MemberState, NodeKind, decode_state
from hypercache.errors import MalformedMessageError
from hypercache.listeners import Listeners
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.wire import Status
from hypercache.wire.messages import ClusterState, NodeJoinRequest, NodeJoinResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster.nodes.membership import Membership
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.persistence.identity import Identity

_log = Logger()


class ClusterObserver:
    """Tracks the cluster state from outside the Raft group. Implements `hypercache.cluster.nodes.members.MembershipAuthority`."""

    def __init__(self, identity: Identity, left: Callable[[], None] = lambda: None, *, rejoins: bool = False) -> None:
        self.state = ControlState()  # the latest state received; empty at first
        # Called with the old and the new state after each change.
        self.applied: Listeners[[ControlState, ControlState]] = Listeners()
        self._left = left  # called when this node is removed from the cluster
        self._rejoins = rejoins  # whether it then starts again as a new member, as a proxy's worker does
        self._identity = identity
        self._membership: Membership | None = None
        self._ended = False

    def attach(self, membership: Membership) -> None:
        """Attach to a membership, and keep its member table up to date."""
        self._membership = membership
        membership.authority = self

    def handlers(self) -> list[Any]:
        """Return the handler for ClusterState messages."""
        return [OneWayHandler(ClusterState, lambda link, message: self.receive_state(link.node_id, message))]

    def receive_state(self, sender: int, message: ClusterState) -> None:
        """Apply a member's ClusterState message if it is newer than the known state."""
        if message.version <= self.state.version:
            return
        try:
            state = decode_state(message.state)
        except MalformedMessageError as error:
            _log.warn(
                "cannot decode the cluster state from node {node}: {reason}", node=self.state.format_nodes(sender), reason=error
            )
            return
        if state.cluster_id != self._identity.cluster_id or state.version != message.version:
            _log.warn(
                "the cluster state from node {node} is inconsistent or belongs to another cluster",
                node=self.state.format_nodes(sender),
            )
            return
        if state.feature_level < lowest_level(state):
            if self._membership is not None:
                self._membership.refuse_old_cluster(sender, lowest_level(state))
            return
        before, self.state = self.state, state
        if self._membership is not None:
            self._membership.state_changed(state, before.members.keys() - state.members.keys())
        self.applied(before, state)
        own = state.members.get(self._identity.node_id)
        # A proxy stops while it still has its links, so that its clients get their replies. The leader waits for that.
        proxy_leaves = own is not None and own.node_type == NodeKind.PROXY and own.state is MemberState.LEAVING
        if proxy_leaves or state.has_left(self._identity.node_id):
            self.expelled()

    # Interface for the cluster port

    def turn(self) -> None:
        """Do nothing: this node has no Raft log."""

    def link_up(self, link: PeerLink) -> None:
        """Do nothing: the member sends its state unprompted."""

    def link_down(self, link: PeerLink) -> None:
        """Do nothing: the last known state remains valid."""

    # Interface for the membership

    def knows(self, link: PeerLink, node_id: int) -> bool:
        """Return True if the joining node is already a member and has not lost its data."""
        greeting = link.greeting
        if not self.state.version and greeting is not None:
            # No state was received since startup. Accept a peer with this node's cluster id, which sends the state next.
            return 0 != greeting.cluster_id == self._identity.cluster_id
        return is_intact_member(self.state, link, node_id)

    def admit(self, link: PeerLink, request: NodeJoinRequest, address: str) -> Deferred[NodeJoinResponse]:
        """Respond with RETRY_LATER. The joining node also tries other members."""
        return succeed(NodeJoinResponse(Status.RETRY_LATER, 0, 0))

    def expelled(self) -> None:
        """Record that this node was removed from the cluster."""
        if not self._ended:
            self._ended = True
            self._identity.removal = log_removal(prevents_start=not (self.state.version or self._rejoins))
            self._left()
