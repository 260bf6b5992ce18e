"""Admission control. Join and leave requests are answered after the change is committed to the Raft log."""

from typing import TYPE_CHECKING, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from hypercache.cluster.nodes.members import announcement_of, is_intact_member
from hypercache.cluster_state.commands import AddMember, Code, Outcome, SetMemberState, decode_outcome, proposal
from hypercache.cluster_state.state import ControlState, MemberState, format_node
from hypercache.errors import HyperCacheError, MalformedMessageError
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import Hello, HelloReply, NodeJoinRequest, NodeJoinResponse, NodeLeaveResponse

if TYPE_CHECKING:
    from collections.abc import Iterable

    from twisted.python.failure import Failure

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.persistence.identity import Identity

_log = Logger()


class AdmissionPlane(Protocol):
    """The part of `hypercache.cluster.control.control_plane.ControlPlane` that admission control uses."""

    @property
    def state(self) -> ControlState:
        """The cluster state that this node has applied."""

    @property
    def identity(self) -> Identity:
        """This node's identity."""

    def propose(self, data: bytes, *, is_removal: bool = False) -> Deferred[bytes]:
        """Propose an entry."""

    def end_membership(self) -> None:
        """Record that this node was removed from the cluster."""


class Admission:
    """Adds and removes members. Implements `hypercache.cluster.nodes.members.MembershipAuthority`."""

    def __init__(self, plane: AdmissionPlane, max_nodes: int) -> None:
        self._plane = plane
        self._max_nodes = max_nodes
        # Pending leave requests, by node id.
        self._leaving: dict[int, list[Deferred[NodeLeaveResponse]]] = {}

    @property
    def state(self) -> ControlState:
        """The committed state, as far as this node has applied it."""
        return self._plane.state

    def knows(self, link: PeerLink, node_id: int) -> bool:
        """Return True if the joining node is already a member and has not lost its data."""
        return is_intact_member(self._plane.state, link, node_id)

    def expelled(self) -> None:
        """Handle a member's report that this node was removed. A removed node no longer receives the log."""
        self._plane.end_membership()

    def admit(self, link: PeerLink, request: NodeJoinRequest, address: str) -> Deferred[NodeJoinResponse]:
        """Propose a node as a member. The Deferred fires with the join response and never fails."""
        if not self._plane.state.cluster_id:
            # The founder must become a member first.
            return succeed(NodeJoinResponse(Status.RETRY_LATER, 0, 0))
        command = self._command(link, request.node_id, address, request.node_type, request.capabilities)
        response = self._plane.propose(proposal(command))
        return response.addCallbacks(self._joined, _try_later, (format_node(command.node_id, command.name),))

    def leave(self, node_id: int) -> Deferred[NodeLeaveResponse]:
        """Remove a member permanently. The Deferred fires once the member is removed, or with the refusal."""
        if self.state.has_left(node_id):
            return succeed(NodeLeaveResponse(Status.SUCCESS, 0))
        command = SetMemberState(node_id, MemberState.LEAVING, "its removal was requested")
        done: Deferred[NodeLeaveResponse] = Deferred()

        def on_response(response: bytes) -> None:
            outcome = decode_outcome(response)
            if outcome.code is not Code.OK:
                _log.warn("cannot remove node {node}: {reason}", node=self._plane.state.format_nodes(node_id), reason=outcome.text)
                done.callback(NodeLeaveResponse(Status.ERROR, ErrorCode.NOT_AUTHORIZED))
            elif node_id in self._plane.state.members:
                self._leaving.setdefault(node_id, []).append(done)
            else:
                done.callback(NodeLeaveResponse(Status.SUCCESS, 0))

        def failed(failure: Failure) -> None:
            failure.trap(HyperCacheError)
            done.callback(NodeLeaveResponse(Status.RETRY_LATER, 0))

        self._plane.propose(proposal(command), is_removal=True).addCallbacks(on_response, failed)
        return done

    def settle(self, state: ControlState) -> None:
        """Answer the pending leave requests for nodes that have been removed."""
        for node_id in [leaver for leaver in self._leaving if leaver not in state.members]:
            self.confirm_leave(node_id)

    def confirm_leave(self, node_id: int) -> None:
        """Answer the pending leave requests for a node with success."""
        for done in self._leaving.pop(node_id, ()):
            done.callback(NodeLeaveResponse(Status.SUCCESS, 0))

    def describe_members(self, links: Iterable[PeerLink]) -> list[AddMember]:
        """Return an AddMember command for each linked member, built from its authenticated Hello."""
        members = self._plane.state.members
        found = []
        for link in links:
            known, greeting = members.get(link.node_id), link.greeting
            # A node whose Hello has no cluster id has lost its data, and must be admitted again first.
            if known is not None and greeting is not None and greeting.cluster_id:
                found.append(self._describe(greeting, known.address))
        return found

    def _command(self, link: PeerLink, node_id: int, address: str, node_type: int, capabilities: int) -> AddMember:
        greeting = link.greeting
        if greeting is None:
            return AddMember(node_id, address, node_type, capabilities, extended=False, max_nodes=self._max_nodes, vnodes=0)
        return self._describe(greeting, address)

    def _describe(self, greeting: Hello | HelloReply, address: str) -> AddMember:
        announced = announcement_of(greeting)
        return AddMember(
            greeting.node_id,
            # The address in an authenticated Hello takes precedence.
            greeting.cluster_address or address,
            int(greeting.node_type),
            announced.capabilities,
            greeting.name,
            greeting.client_address,
            greeting.boot,
            fresh=not greeting.cluster_id,
            max_nodes=self._max_nodes,
            # Hello carries no weight; the node proposes its own later.
            vnodes=0,
            feature_level=announced.level,
        )

    def _joined(self, response: bytes, node: str) -> NodeJoinResponse:
        try:
            outcome: Outcome = decode_outcome(response)
        except MalformedMessageError as error:
            _log.error("invalid response to the request of node {node}: {fault}", node=node, fault=error)
            return NodeJoinResponse(Status.RETRY_LATER, 0, 0)
        if outcome.code is Code.OK:
            return NodeJoinResponse(Status.SUCCESS, 0, self._plane.identity.cluster_id)
        # UNSUPPORTED: the feature level has just risen. The node's next request gets the reason.
        if outcome.code in (Code.REJOIN, Code.UNSUPPORTED):
            return NodeJoinResponse(Status.RETRY_LATER, 0, 0)
        _log.warn("join of node {node} refused: {reason}", node=node, reason=outcome.text)
        code = ErrorCode.CLUSTER_FULL if outcome.code is Code.FULL else ErrorCode.NOT_AUTHORIZED
        return NodeJoinResponse(Status.ERROR, code, 0)


def _try_later(failure: Failure) -> NodeJoinResponse:
    failure.trap(HyperCacheError)
    return NodeJoinResponse(Status.RETRY_LATER, 0, 0)
