"""A node outside the Raft group, a proxy or a storage node: it follows what the members agree on by ClusterState alone.

It lets nobody in: whoever asks it to be a member is to ask a cache node. But after a start it knows no members, and those who
know it may be the only ones that are left of the addresses that it was told to join.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from hypercache.cluster_state.state import ControlState, MemberState, NodeKind, decode_state
from hypercache.errors import MalformedMessageError
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.wire import Status
from hypercache.wire.messages import ClusterState, NodeJoinRequest, NodeJoinResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster.membership import Membership
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.persistence.identity import Identity

_log = Logger()


class Follower:
    """What a node outside the group knows of the cluster: `hypercache.cluster.membership.Agreement`."""

    def __init__(self, identity: Identity) -> None:
        self.state = ControlState()  # the control plane as the members told it last; empty before they did
        # Called with the state before and the one behind each change.
        self.applied: Callable[[ControlState, ControlState], None] = lambda *_: None
        self.left: Callable[[], None] = lambda: None  # called when this node is no member any more
        self._identity = identity
        self._membership: Membership | None = None
        self._ended = False

    def attach(self, membership: Membership) -> None:
        """Follow over the links of a membership, which this tells who is a member."""
        self._membership = membership
        membership.agreement = self

    def handlers(self) -> list[Any]:
        """Return the handlers of the messages that this takes from members."""
        return [OneWayHandler(ClusterState, lambda link, message: self.told(link.node_id, message))]

    def told(self, sender: int, message: ClusterState) -> None:
        """Take what a member holds of the cluster, where that is newer than what is known."""
        if message.version <= self.state.version:
            return
        try:
            state = decode_state(message.state)
        except MalformedMessageError as error:
            _log.warn("what node {node} says of the cluster cannot be read: {reason}", node=self.state.shown(sender), reason=error)
            return
        if state.cluster_id != self._identity.cluster_id or state.version != message.version:
            _log.warn(
                "what node {node} says of the cluster is of another one, or contradicts itself", node=self.state.shown(sender)
            )
            return
        before, self.state = self.state, state
        if self._membership is not None:
            self._membership.agreed(state, before.members.keys() - state.members.keys())
        self.applied(before, state)
        own = state.members.get(self._identity.node_id)
        # A proxy stops while it still has its links, so that its clients get their replies. The leader waits for that.
        proxy_leaves = own is not None and own.node_type == NodeKind.PROXY and own.state is MemberState.LEAVING
        if proxy_leaves or self.has_left(self._identity.node_id):
            self.expelled()

    # What the port for peers asks

    def turn(self) -> None:
        """There is no log that answers could wait for."""

    def link_up(self, link: PeerLink) -> None:
        """The member tells of itself."""

    def link_down(self, link: PeerLink) -> None:
        """What is known stays known."""

    # What the membership asks

    def knows(self, link: PeerLink, node_id: int) -> bool:
        """Whether the node behind a link, which asks to be a member, is one and holds what it held."""
        greeting = link.greeting
        if not self.state.version and greeting is not None:
            # Nobody has told it yet since its start: who greets for its cluster does so next.
            return 0 != greeting.cluster_id == self._identity.cluster_id
        member = self.state.members.get(node_id)
        if member is None or member.state is MemberState.REJOINING:
            return False
        if greeting is None:
            return not member.extended
        return bool(greeting.cluster_id) and greeting.boot >= member.boot

    def admit(self, link: PeerLink, request: NodeJoinRequest, address: str) -> Deferred[NodeJoinResponse]:
        """Refuse to let a node in for now: it asks its other members too."""
        return succeed(NodeJoinResponse(Status.RETRY_LATER, 0, 0))

    def has_left(self, node_id: int) -> bool:
        """Whether a node was a member, and is none any more."""
        return node_id in self.state.removed and node_id not in self.state.members

    def expelled(self) -> None:
        """Take note that this node is no member any more."""
        if not self._ended:
            self._ended = True
            _log.critical("this node is no member of the cluster any more; with an empty data directory it can join anew")
            self.left()
