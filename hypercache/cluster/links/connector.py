"""Connector that keeps dialling the seed addresses (``--join``) and all members without a direct link."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.cluster.nodes.duplicate_nodes import handle_duplicate_response
from hypercache.errors import LinkLostError, PassingError, PeerAbsentError
from hypercache.limits import JOIN_TIMEOUT_SECONDS
from hypercache.net.addresses import format_address, parse_address
from hypercache.net.dialer import Dialer, Reconnector
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.wire import ErrorCode, NodeType, Status
from hypercache.wire.messages import NodeJoinRequest, NodeJoinResponse

if TYPE_CHECKING:
    from collections.abc import Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.nodes.members import Member
    from hypercache.cluster.nodes.membership import Membership
    from hypercache.net.peers.factory import PeerLink

_log = Logger()
_MAINTENANCE_SECONDS: Final = 0.1
_NO_CLUSTER: Final = "it has not joined a cluster yet, or requires Hello; start the first node of a cluster without --join"
_NO_LEADER: Final = "its cluster cannot admit this node now; if that lasts, it has no leader, so start the voters that are down"
_NOT_READY: Final = "it is stopping, has not joined the cluster yet, or was slow to respond to Hello"


class Connector:
    """The outbound side of `Membership`. Raises ConfigurationError if a seed address is invalid."""

    def __init__(self, membership: Membership, join: Iterable[str], *, dialer: Dialer, clock: IReactorTime) -> None:
        # Seed addresses, each with the id of the node found there, or 0.
        self.seeds = {format_address(*parse_address(address)): 0 for address in join}
        self._membership = membership
        self._dialer = dialer
        self._reconnectors: dict[str, Reconnector] = {}
        self._stopped = False
        # The link on which this node has a pending join request, while it has no cluster id.
        self._pending_join: PeerLink | None = None
        self._maintenance = PeriodicTask(self._maintain, clock, rests=True)

    def start(self) -> None:
        """Start dialling."""
        self._maintenance.start(_MAINTENANCE_SECONDS)

    def stop(self) -> None:
        """Stop dialling, and close the outbound links gracefully."""
        self._stopped = True
        self._maintenance.stop()
        for reconnector in self._reconnectors.values():
            reconnector.stop()
        self._reconnectors.clear()

    def redial(self) -> None:
        """Dial the members without a link now, and not at the next periodic check."""
        if self._maintenance.running:
            self._maintain()

    def renew(self, link: PeerLink) -> None:
        """Replace an outbound link whose credentials expire soon."""
        for reconnector in self._reconnectors.values():
            if reconnector.link is link:
                reconnector.renew()

    async def link_through(self, endpoint: Any, member: Member) -> None:
        """Link to a member through an endpoint instead of its TCP address. Raises HyperCacheError on failure."""
        address = member.address
        link = await self._dialer.open(address, member.node_id, base_peer=False, endpoint=endpoint)
        try:
            await self._introduce(link, address)
        except BaseException as error:
            link.lose(str(error) or "the attempt was cancelled")
            raise

    def identified(self, address: str, node_id: int) -> None:
        """Record which node listens at an address, and clear that address from all other members."""
        if address in self.seeds:
            self.seeds[address] = node_id
        for member in self._membership.members:
            if member.address == address and member.node_id != node_id:
                member.address = ""

    def _targets(self) -> dict[str, int]:
        """Return the addresses to dial, each with its node id, or 0 if unknown."""
        members = {member.node_id: member for member in self._membership.members}
        targets = {
            address: node_id
            for address, node_id in self.seeds.items()
            if node_id != self._membership.identity.node_id and (node_id not in members or not members[node_id].has_direct_link)
        }
        targets |= {member.address: member.node_id for member in members.values() if not member.has_direct_link and member.address}
        return targets

    def _maintain(self) -> None:
        # A process that lost its node id to a duplicate dials no peers.
        targets = {} if self._membership.identity.duplicate else self._targets()
        linked = set(self._membership.links())
        for address, reconnector in list(self._reconnectors.items()):
            if reconnector.is_introducing:
                # The peer may have chosen this link already, and be closing the one that it dialled.
                continue
            if reconnector.link not in linked and (address not in targets or reconnector.link is not None):
                # The node has an inbound link, changed its address, or was removed. Or the link was replaced and is still closing.
                del self._reconnectors[address]
                reconnector.stop()
        # Dial one address per node at a time: two links to the same node would replace each other.
        busy = {targets.get(address, 0) for address in self._reconnectors} - {0}
        for address, node_id in targets.items():
            if address not in self._reconnectors and node_id not in busy:
                if node_id:
                    busy.add(node_id)
                # Any node is accepted at a seed address.
                expected_id = 0 if address in self.seeds else node_id
                reconnector = self._reconnectors[address] = Reconnector(
                    address,
                    expected_id,
                    self._dialer,
                    self._introduce,
                    partial(self._may_be_absent, address),
                    partial(self._refused, address),
                )
                member = self._membership.member(node_id)
                reconnector.sent_hello = member is not None and member.extended
                reconnector.start()

    def _refused(self, address: str) -> None:
        for member in self._membership.members:
            if member.address == address or member.node_id == self.seeds.get(address):
                self._membership.refused(member)

    def _may_be_absent(self, address: str) -> bool:
        """Return whether it is normal that no node answers at an address: it has stopped or left, or has not started yet.

        A member that has linked to this node since the attempt began has not failed either.
        """
        membership = self._membership
        has_failed = any(
            each.address == address and each.may_have_failed and not each.has_direct_link for each in membership.members
        )
        return bool(membership.identity.cluster_id) and not has_failed

    async def _introduce(self, link: PeerLink, address: str) -> None:
        """Send a join request and admit the peer as a member. Raises HyperCacheError if either side refuses."""
        if self._stopped:
            raise LinkLostError("this node is shutting down")
        membership = self._membership
        identity = membership.identity
        response = await self._request_join(link)
        if handle_duplicate_response(identity, link, response):
            raise LinkLostError("another process is running with this node id")
        peer_cluster_id = link.greeting.cluster_id if link.greeting is not None else 0
        if response.status != Status.SUCCESS:
            expelled = response.error_code == ErrorCode.NOT_AUTHORIZED and 0 != peer_cluster_id == identity.cluster_id
            if expelled and membership.authority is not None:
                membership.authority.expelled()
                raise PassingError("this node was removed from the cluster")
            if response.status == Status.RETRY_LATER:
                raise PeerAbsentError(_NOT_READY if identity.cluster_id else _NO_LEADER if peer_cluster_id else _NO_CLUSTER)
            raise LinkLostError(f"it refused: {response}")
        if peer_cluster_id and response.cluster_id != peer_cluster_id:
            raise LinkLostError(
                f"its Hello names cluster {peer_cluster_id}, but its join response names cluster {response.cluster_id}"
            )
        own = identity.cluster_id or identity.expected_cluster
        if own and response.cluster_id and response.cluster_id != own:
            raise LinkLostError(f"it belongs to cluster {response.cluster_id}, this node to {own}")
        if not identity.cluster_id:
            membership.site.join(link.greeting)
            membership.adopt_cluster(response.cluster_id, extended=link.extended)
            _log.info("joined cluster {id} at {address}", id=response.cluster_id, address=address)
        if not link.extended:
            # A base peer sends no Hello, so its id is derived from its address.
            link.node_id = membership.stand_in_id(address)
            self.identified(address, link.node_id)
        membership.admit(link, address, NodeType.CACHE)
        if not (link.member or link.shutdown.is_declined):
            raise PassingError(link.ending)

    async def _request_join(self, link: PeerLink) -> NodeJoinResponse:
        """Send a join request over a link and return the response.

        A Hello without a cluster id declares that the node has no cluster data (consistency.md, rule 14). Such a node therefore
        sends one join request at a time, and after joining uses only new links, whose Hello has the id. Raises HyperCacheError if
        there is no response or the request must wait.
        """
        membership = self._membership
        if membership.identity.cluster_id and link.own_greeting is not None and not link.own_greeting.cluster_id:
            raise PassingError("this node has joined the cluster since it sent Hello")
        if not membership.identity.cluster_id:
            if self._pending_join is not None:
                raise PassingError("a join request to another member is pending")
            self._pending_join = link
        try:
            response: NodeJoinResponse = await link.request(membership.join_request(), timeout=JOIN_TIMEOUT_SECONDS)
        finally:
            if self._pending_join is link:
                self._pending_join = None
        return response


def build_join_request(node_id: int, address: str, capabilities: int, node_type: int) -> NodeJoinRequest:
    """Build the join request of a node. ``address`` may be empty."""
    host, port = parse_address(address) if address else ("", 0)
    return NodeJoinRequest(node_id, port, node_type, capabilities, host)
