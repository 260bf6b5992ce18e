"""The member table and the link to each member.

Members form a full mesh with one link per pair. A node dials its seed addresses and the members it has no link to. Of two links
between the same nodes, the one with the higher boot number wins, then the one dialled by the node with the smaller id. A direct
link replaces a relayed one (`hypercache.cluster.links.relay`).
"""

from collections import deque
from typing import TYPE_CHECKING, Any

import xxhash
from twisted.internet.defer import Deferred, DeferredList
from twisted.logger import Logger

from hypercache.cluster._limits import INCUMBENT_SILENCE_SECONDS
from hypercache.cluster.links.connector import Connector, build_join_request
from hypercache.cluster.nodes._site import Site
from hypercache.cluster.nodes.duplicate_nodes import are_duplicates, probe_incumbent, reject_own_id
from hypercache.cluster.nodes.history import History
from hypercache.cluster.nodes.members import (
    TYPES_BIT,
    Member,
    MembershipAuthority,
    NodeFacts,
    announcement_of,
    hello_clock,
    node_hash,
)
from hypercache.cluster_state.feature_level import Announcement, level_refusal
from hypercache.cluster_state.state import ControlState, format_node
from hypercache.errors import ConfigurationError
from hypercache.limits import AUTH_FAILURE_DELAY_SECONDS, MAX_NODES_COUNT, VNODES_COUNT
from hypercache.listeners import Listeners
from hypercache.net.addresses import ANYWHERE, format_address, parse_address
from hypercache.net.dialer import DUPLICATE_LINK
from hypercache.net.peers.handshake import supports_our_version
from hypercache.net.peers.shutdown import SHUTTING_DOWN
from hypercache.releases import FEATURE_LEVEL, LOWEST_LEVEL, UPGRADE_PATH, describe_level, upgrade_path
from hypercache.wire import Capability, ErrorCode, NodeType, Status
from hypercache.wire.header import BASE_VERSION, HIGHEST_VERSION
from hypercache.wire.messages import (
    GenericError,
    HashRingUpdate,
    Heartbeat,
    Hello,
    HelloReply,
    NodeJoinRequest,
    NodeJoinResponse,
    RingNode,
)

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.nodes.members import LinkWatcher
    from hypercache.net.dialer import Dialer
    from hypercache.net.peers.factory import PeerLink
    from hypercache.persistence.identity import Identity

_log = Logger()


class Membership:
    """The members of this node's cluster.

    If ``authority`` is set, it decides membership, and join requests wait for it. Base peers have no consensus: a node that joined
    one learns of other members through HashRingUpdate. ``join`` lists the seed addresses, and ``wall`` returns Unix seconds. Raises
    ConfigurationError for an invalid address, or if a node other than a cache node would found a cluster.
    """

    def __init__(
        self,
        identity: Identity,
        facts: NodeFacts,
        join: Iterable[str],
        *,
        dialer: Dialer,
        clock: IReactorTime,
        rng: random.Random,
        wall: Callable[[], float],
        provider: Any,
        watcher: LinkWatcher,
        expects_members: Callable[[], None] = lambda: None,
        failure_delay: float = AUTH_FAILURE_DELAY_SECONDS,
        max_nodes: int = MAX_NODES_COUNT,
        founds: bool = True,  # False if the control plane decides when a cluster is founded
        site: Site | None = None,
    ) -> None:
        self.site = site or Site(identity, None)
        self.site.changed.subscribe(self._site_changed)
        self.identity = identity
        self.facts = facts
        self.provider = provider  # the node's `IAuthProvider`
        self.failure_delay = failure_delay  # seconds before a failed authentication is answered
        self.wall = wall
        self.version = 1  # increases with each membership change; equal on all nodes under consensus
        self._watcher = watcher
        self._expects_members = expects_members  # called at startup if other members may have data that this node lacks
        self.adopted: Listeners[[]] = Listeners()  # called when this node has joined a cluster that uses consensus
        self.found_member: Listeners[[]] = Listeners()  # called if the cluster that this node would found exists already
        self.greeted: Listeners[[PeerLink, Hello | HelloReply]] = Listeners()  # called with each authenticated Hello
        self.port_closed: Listeners[[]] = Listeners()  # called when `Member.is_port_closed` has become true
        self.state_applied: Listeners[[ControlState]] = Listeners()  # called when the members follow a new cluster state
        self.roster = 0  # sent in Hello while this node has no cluster (`hypercache.cluster.nodes.bootstrap`)
        self.authority: MembershipAuthority | None = None  # decides membership; None without consensus
        self.has_met_peer = False  # whether another node has completed a handshake since the start
        self._members: dict[int, Member] = {}
        # Weights in the active ring; None without consensus.
        self._weights: dict[int, int] | None = None
        self._addresses: dict[int, str] = {}  # the committed addresses in the ring version `version`
        self._stopped = False
        self._connector = Connector(self, join, dialer=dialer, clock=clock)
        self._clock = clock
        self._rng = rng
        self._max_nodes = max_nodes  # member limit, including this node
        self.recovered: set[int] = set()  # the members whose last handshake showed the new history of a recovery
        self._too_old: deque[int] = deque(maxlen=max_nodes)  # the refused nodes that were logged; they retry indefinitely
        if not identity.cluster_id and not self._connector.seeds and facts.node_type != NodeType.CACHE:
            raise ConfigurationError("only a cache node can found a cluster; pass --join HOST:PORT of a member")
        if founds and not identity.cluster_id and not self._connector.seeds:
            # Only a node without seed addresses founds a cluster (consistency.md, rule 13).
            identity.adopt_cluster(identity.expected_cluster or rng.randrange(1, 1 << 64))
            _log.info("founded cluster {id}", id=identity.cluster_id)

    # Interface for the node roles

    def start(self) -> None:
        """Start dialling."""
        if self.identity.clustered or self._connector.seeds:
            self._expects_members()
        self._connector.start()

    def stop(self) -> Deferred[Any]:
        """Stop dialling and close the links gracefully. The Deferred fires when the last link is closed or aborted."""
        self._stopped = True
        links = self.links()
        for link in links:
            link.retire(SHUTTING_DOWN)
        self._connector.stop()
        return DeferredList([link.when_lost() for link in links])

    @property
    def members(self) -> list[Member]:
        """The other members."""
        return list(self._members.values())

    def member(self, node_id: int) -> Member | None:
        """Return the member with this id, or None."""
        return self._members.get(node_id)

    def link_to(self, node_id: int) -> PeerLink | None:
        """Return the current link to a member, or None."""
        member = self._members.get(node_id)
        return member.link if member is not None else None

    def links(self) -> list[PeerLink]:
        """Return the links to members."""
        return [member.link for member in self._members.values() if member.link is not None]

    def own_announcement(self) -> Announcement:
        """Return what this node announces about its release."""
        facts = self.facts
        return Announcement(self.identity.boot, int(facts.capabilities), facts.feature_level, facts.max_feature_level)

    def announcements(self) -> dict[int, Announcement]:
        """Return what this node and each linked member announce about their releases, by node id."""
        linked = {link.node_id: announcement_of(link.greeting) for link in self.links() if link.greeting is not None}
        return linked | {self.identity.node_id: self.own_announcement()}

    def use_seeds(self, addresses: Iterable[str], *, keep: bool = False) -> None:
        """Replace the seed addresses, or add to them with ``keep``. Invalid addresses are ignored."""
        seeds = self._connector.seeds
        given = {address: seeds.get(address, 0) for address in sorted(map(_dialable, addresses)) if address}
        self._connector.seeds = seeds | given if keep else given

    async def link_through(self, endpoint: Any, member: Member) -> None:
        """Link a member over a tunnel. Raises HyperCacheError if that fails."""
        await self._connector.link_through(endpoint, member)

    # Outgoing messages

    def hello(self, cls: type[Hello | HelloReply], key_id: str) -> Hello | HelloReply:
        """Build this node's Hello or HelloReply."""
        history = self._history() if self.identity.cluster_id else History(self.identity.clustered, self.roster)
        return cls(
            lowest_version=BASE_VERSION,
            highest_version=HIGHEST_VERSION,
            capabilities=self.facts.capabilities,
            node_id=self.identity.node_id,
            boot=self.identity.boot,
            cluster_id=self.identity.cluster_id,
            node_type=NodeType(self.facts.node_type),
            clock=hello_clock(int(self.wall() * 1000), self.facts),
            nonce=history.nonce(self._rng, self.site.number),
            max_frame=self.facts.max_frame,
            schema_hash=self.facts.schema_hash,
            key_id=key_id,
            name=self.facts.name,
            client_address=self.facts.client_address,
            cluster_address=self.facts.cluster_address,
        )

    def join_request(self) -> NodeJoinRequest:
        """Build this node's join request."""
        facts = self.facts
        return build_join_request(self.identity.node_id, facts.cluster_address, int(facts.capabilities), facts.node_type)

    def stand_in_id(self, address: str) -> int:
        """Derive an id for a base peer, which sends none. All nodes that dial the address derive the same id."""
        return xxhash.xxh64_intdigest(address.encode()) or 1

    def ring(self) -> HashRingUpdate:
        """Return the members as a hash ring, this node included."""
        own = self.facts.cluster_address
        addresses = {self.identity.node_id: own, **{each.node_id: each.address for each in self._members.values()}}
        weights = self._weights
        nodes = [
            RingNode(node_id, node_hash(node_id), VNODES_COUNT if weights is None else weights.get(node_id, 0), address)
            for node_id, address in sorted(addresses.items())
        ]
        return HashRingUpdate(self.version, tuple(nodes))

    # Incoming messages

    def judge(self, link: PeerLink, greeting: Hello | HelloReply) -> str | None:
        """Validate a peer's Hello; return the reason to reject it, or None.

        It is not authenticated yet, so members are not updated.
        """
        if self._stopped:
            return "this node is shutting down"
        own = self.identity.cluster_id or self.identity.expected_cluster
        if greeting.cluster_id and own and greeting.cluster_id != own:
            return f"it belongs to cluster {greeting.cluster_id}, this node to {own}"
        if not supports_our_version(greeting):
            return f"it speaks versions {greeting.lowest_version} to {greeting.highest_version}, not {HIGHEST_VERSION}"
        if not greeting.node_id:
            return "it announced the invalid node id 0"
        link.node_id = greeting.node_id
        link.boot = greeting.boot
        return None

    def settle(self, link: PeerLink) -> str | None:
        """Decide whether to keep an authenticated link; return the reason to drop it, or None."""
        greeting = None if link.negotiation is None else link.negotiation.greeting
        expected = link.expected_peer
        if not link.is_trusted:
            return self._program_refusal(link)
        if greeting is not None:
            if greeting.is_program and not link.dialled:
                # Its ids are those of its certificate, which may be a node's. It is no duplicate, and no other cluster.
                return None
            is_seed = expected is not None and expected.address in self._connector.seeds
            if refusal := self.site.meet(greeting, dialled=link.dialled, is_seed=is_seed):
                return refusal
            self.greeted(link, greeting)
        if expected is not None:
            self._connector.identified(expected.address, link.node_id)
        if link.node_id == self.identity.node_id:
            return reject_own_id(self.identity, self.facts.cluster_address, link)
        self.has_met_peer = True
        if expected is not None and expected.node_id not in (0, link.node_id):
            return f"expected node {expected.node_id}, found node {link.node_id}"
        refusal = self._compare_history(link)
        if refusal is not None:
            return refusal
        # An inbound link is refused at its join request, which the clients of plug-ins never send.
        if link.dialled and (refusal := self._refuse_old_release(link)):
            return refusal
        if link.dialled and self._has_left(link.node_id):
            # After `hypercache recover` it would accept a join request, because its own state still lists this node.
            return "it was removed from the cluster"
        incumbent = self._members.get(link.node_id)
        if incumbent is None or incumbent.link is None or incumbent.link is link or self._replaces(link, incumbent.link):
            return None
        # Keep a duplicate process's inbound link, so that the response to its join request can notify it.
        return None if are_duplicates(link, incumbent.link) and not link.dialled else DUPLICATE_LINK

    def _program_refusal(self, link: PeerLink) -> str | None:
        """Return why a peer without a member's credential may not even be a program, or None."""
        if link.dialled:
            return "the certificate or key of the link is not one of a member of this cluster"
        if link.node_id == self.identity.node_id or link.node_id in self._members:
            reason = f"it claims to be node {link.node_id}, but has no member's certificate or key"
            link.factory.reports.error("{address} is refused: {reason}", address=link.address, reason=reason)
            return reason
        return None

    def _has_left(self, node_id: int) -> bool:
        """Return True if a node was removed. Until a new member has replayed its own admission, that node may have rejoined."""
        state = None if self.authority is None else self.authority.state
        return state is not None and state.has_left(node_id) and self.identity.node_id in state.members

    def join_requested(
        self, link: PeerLink, request: NodeJoinRequest
    ) -> NodeJoinResponse | GenericError | Deferred[NodeJoinResponse]:
        """Handle a join request. If it is granted, the other members are notified."""
        node_id = request.node_id
        known = self._members.get(node_id)
        if node_id in (0, self.identity.node_id) or (link.node_id and node_id != link.node_id):
            return NodeJoinResponse(Status.ERROR, ErrorCode.NOT_AUTHORIZED, 0)
        if self._stopped or not self.identity.cluster_id:
            return NodeJoinResponse(Status.RETRY_LATER, 0, 0)
        if refusal := self._refuse_old_release(link):
            # Every release logs the text of an error. It would take a NodeJoinResponse that refuses for its removal.
            return GenericError(ErrorCode.RELEASE_TOO_OLD, self.identity.feature_level, refusal)
        incumbent = known.link if known is not None else None
        if (
            incumbent is not None
            and incumbent is not link
            and are_duplicates(link, incumbent)
            and not self._replaces(link, incumbent)
        ):
            return probe_incumbent(incumbent, Heartbeat(self.identity.node_id, int(self.wall() * 1e9), 0))
        if not link.extended:
            if request.capabilities & Capability.STAMPS:
                # A HyperCache node that fell back to the base protocol after a slow response. Without stamps it would lose the
                # order of writes.
                return NodeJoinResponse(Status.RETRY_LATER, 0, 0)
            if known is not None and known.extended:
                return NodeJoinResponse(Status.ERROR, ErrorCode.NOT_AUTHORIZED, 0)
        if known is None and len(self._members) + 1 >= self._max_nodes:
            return NodeJoinResponse(Status.ERROR, ErrorCode.CLUSTER_FULL, 0)
        host = _host_of(link) if request.host in ("", *ANYWHERE) else request.host
        address = _dialable(format_address(host, request.port)) if request.port else ""
        success = NodeJoinResponse(Status.SUCCESS, 0, self.identity.cluster_id)
        if self.authority is None or self.authority.knows(link, node_id):
            return self._admit_after_response(success, link, request, address)
        return self.authority.admit(link, request, address).addCallback(self._admit_after_response, link, request, address)

    def _admit_after_response(
        self, response: NodeJoinResponse, link: PeerLink, request: NodeJoinRequest, address: str
    ) -> NodeJoinResponse:
        """Admit the peer after the response is sent, so that the response precedes all other messages."""
        if response.status == Status.SUCCESS:
            link.node_id = request.node_id
            self._clock.callLater(0, self.admit, link, address, request.node_type)
        return response

    def adopt_cluster(self, cluster_id: int, *, extended: bool) -> None:
        """Join a cluster permanently; ``extended`` if it uses consensus. Raises ConfigurationError if saving fails."""
        self.identity.adopt_cluster(cluster_id, joined=True)
        if extended:
            self.adopted()

    def state_changed(self, state: ControlState, removed: Iterable[int]) -> None:
        """Apply a committed cluster state. ``removed`` lists the members that it no longer has."""
        if state.feature_level > self.identity.feature_level:
            self._adopt_level(state.feature_level)
        members, version = state.members, state.ring_version
        self._weights = {each.node_id: each.vnodes for each in state.ring}
        for node_id in removed:
            self._remove(node_id)
        for node_id, each in members.items():
            if node_id == self.identity.node_id:
                continue
            known = self._members.get(node_id)
            if known is None:
                self._members[node_id] = Member(node_id, self._at_site(each.address), each.node_type, None, each.extended)
                continue
            known.extended = known.extended or each.extended
            known.node_type = each.node_type
            if known.link is None and (address := self._at_site(each.address)):
                # For a linked node, the address from its Hello takes precedence.
                known.address = address
        if version > self.version:
            self.version = version
            if members.keys() - {self.identity.node_id}:
                self._remember_members()
            self._announce_ring(state)
        self.state_applied(state)

    def _at_site(self, address: str) -> str:
        """Return a committed address if this node may dial it, and otherwise an empty one."""
        address = _dialable(address)
        return address if self.site.may_dial(address) else ""

    def _site_changed(self) -> None:
        """Drop the links and addresses of the previous site."""
        for link in self.links():
            link.lose("this node has changed its site")
        committed = {} if self.authority is None else self.authority.state.members
        for member in self._members.values():
            member.address = self._at_site(committed[member.node_id].address) if member.node_id in committed else ""

    def _announce_ring(self, state: ControlState) -> None:
        """Send a new ring to the peers that do not get the log. If all members sent it to all, a change would cost N³ bytes.

        A new address goes to all peers, because one of them may need it to reach the leader.
        """
        before, self._addresses = self._addresses, {node_id: each.address for node_id, each in state.members.items()}
        has_moved = any(before.get(node_id, address) != address for node_id, address in self._addresses.items())
        informed = () if has_moved else {*state.voters, *state.learners}
        if links := [link for link in self.links() if link.node_id not in informed]:
            update = self.ring()
            for link in links:
                link.send(update)

    def _adopt_level(self, level: int) -> None:
        """Keep older releases away from the data directory and from the links."""
        _log.info("the cluster has {what}", what=describe_level(level))
        try:
            self.identity.record_feature_level(level)
        except ConfigurationError as error:
            _log.error("{reason}", reason=str(error))
        self.drop_old_releases()

    def drop_old_releases(self) -> None:
        """Close the links that the level of the data directory rules out."""
        for link in self.links():
            if refusal := self._refuse_old_release(link):
                link.lose(refusal)

    def refuse_old_cluster(self, node_id: int, lowest_level: int) -> None:
        """Handle a member's cluster state below its lowest level. Hello does not show that a member holds the cluster there.

        A member of this release with such a state does not serve, and is about to raise the level.
        """
        link = self.link_to(node_id)
        if link is not None and link.greeting is not None and announcement_of(link.greeting).level < FEATURE_LEVEL:
            self._log_refusal(link, upgrade_path(lowest_level))
            link.lose(upgrade_path(lowest_level))

    def _remove(self, node_id: int) -> None:
        member = self._members.pop(node_id, None)
        if member is not None and member.link is not None:
            link = member.link
            member.link = None
            self._watcher.link_down(link)
            link.member = False
            link.retire("this node was removed from the cluster")

    def ring_updated(self, link: PeerLink, update: HashRingUpdate) -> None:
        """Learn members from a peer's ring update. Addresses of linked nodes are not overwritten."""
        if self.site.number:
            # The cluster state may have the addresses of an earlier site, but a peer reports only those of this one.
            self.site.learn(_dialable(node.host) for node in update.nodes)
            for node in update.nodes:
                if (member := self._members.get(node.node_id)) is not None and not member.address:
                    member.address = _dialable(node.host)
        if self.authority is not None and update.version <= self.version:
            # This node has already applied that version.
            return
        for node in update.nodes:
            known = self._members.get(node.node_id)
            if known is not None and (known.link is not None or known.address == node.host):
                continue
            address = _dialable(node.host)
            if known is None:
                if node.node_id not in (0, self.identity.node_id) and len(self._members) + 1 < self._max_nodes:
                    self._members[node.node_id] = Member(node.node_id, address, NodeType.CACHE)
                    self._changed()
            elif address and known.address != address:
                known.address = address
                self._changed()

    def admit(self, link: PeerLink, address: str, node_type: int) -> None:
        """Make a link's peer a member. ``link.node_id`` must be set. The peer's Hello overrides the address and the role."""
        if not link.connected_now:
            return
        if self._has_left(link.node_id):
            link.lose("it was removed from the cluster")
            return
        if refusal := self._refuse_old_release(link):
            # The level rose while the join request was pending.
            link.lose(refusal)
            return
        if link.greeting is not None:
            node_type = link.greeting.node_type
        if link.greeting is not None and link.dialled:
            address = _dialable(link.greeting.cluster_address) or address
        version = self.version
        member = self._members.get(link.node_id)
        if member is None:
            member = self._members[link.node_id] = Member(link.node_id, address, node_type)
            self._changed()
        elif address and member.address != address:
            member.address = address
            self._changed()
        replaced = member.link
        if replaced is link:
            return
        if replaced is not None and not self._replaces(link, replaced):
            # The peer may have admitted it, and sent requests.
            link.shutdown.decline(DUPLICATE_LINK)
            return
        self._remember_members()
        self.site.linked(member.address)
        member.link, member.is_port_closed, member.has_stopped = link, False, False
        member.extended = member.extended or link.extended
        link.member = True
        link.when_lost().addCallback(self._lost, member, link)
        if link.relay:
            _log.warn("node {node} cannot be reached directly; node {id} relays the link", node=_peer_name(link), id=link.relay)
        else:
            _log.info("node {node} at {address} is linked", node=_peer_name(link), address=link.address)
        update = self.ring()
        for each in self.links() if self.version != version else [link]:
            each.send(update)
        if replaced is None:
            self._watcher.link_up(link)
        else:
            self._replace(replaced, link)

    def refused(self, member: Member) -> None:
        """Note that a member's port has refused a connection. If its link has broken, its process has most likely died."""
        if member.link is None and member.was_cut_off and not member.is_port_closed:
            member.is_port_closed = True
            self.port_closed()

    def renew(self, link: PeerLink) -> None:
        """Handle a link whose credentials expire soon: the dialling side reconnects if it has newer ones."""
        if link.dialled and self.provider.key_id() != link.key_id:
            self._connector.renew(link)

    # Internals

    def _level_refusal(self, link: PeerLink) -> str:
        """Return why a peer's release rules out a link; empty if it does not, or if the peer is a base peer."""
        greeting = None if link.negotiation is None else link.negotiation.greeting
        if greeting is None:
            return ""
        announced, identity = announcement_of(greeting), self.identity
        if identity.needs_raise:
            # The previous release would serve and replicate at the old level.
            return upgrade_path(identity.lowest_level) if announced.level < FEATURE_LEVEL else ""
        if not identity.cluster_id and announced.allowed < LOWEST_LEVEL:
            return UPGRADE_PATH
        if greeting.node_type == NodeType.STORAGE and not announced.capabilities & TYPES_BIT:
            # It would drop the other values.
            return "its storage backend holds only strings; upgrade the backend plug-in"
        return level_refusal(announced.level, identity.feature_level)

    def _refuse_old_release(self, link: PeerLink) -> str:
        """Return `_level_refusal`, and log it."""
        if refusal := self._level_refusal(link):
            self._log_refusal(link, refusal)
        return refusal

    def _log_refusal(self, link: PeerLink, refusal: str) -> None:
        if link.node_id not in self._too_old:
            self._too_old.append(link.node_id)
            _log.error("node {node} at {address} is refused: {reason}", node=_peer_name(link), address=link.address, reason=refusal)

    def _history(self) -> History:
        return History(self.identity.clustered, self.authority.state.history if self.authority is not None else 0)

    def _compare_history(self, link: PeerLink) -> str | None:
        """Return why an authenticated peer with this node's cluster id belongs to another cluster, or None."""
        identity, greeting = self.identity, link.negotiation.greeting if link.negotiation is not None else None
        if greeting is None or not greeting.cluster_id:
            return None
        own, theirs = self._history(), History.from_nonce(greeting.nonce)
        is_cache = greeting.node_type == NodeType.CACHE
        if not identity.cluster_id and not self._connector.seeds and is_cache and theirs.clustered:
            address = _dialable(greeting.cluster_address)
            if address:
                _log.info("cluster {id} exists already: joining it at {address}", id=greeting.cluster_id, address=address)
                self._connector.seeds[address] = 0
                self.found_member()
        # Every member of a cluster was admitted by it, so a founder that has admitted nobody shares its log with no cache node.
        is_alone = self.authority is not None and not own.clustered and self.facts.node_type == NodeType.CACHE
        is_member = self.authority is not None and link.node_id in self.authority.state.members
        if is_member and is_cache and theirs.clustered and own.differs_from(theirs):
            self.recovered.add(link.node_id)
        else:
            self.recovered.discard(link.node_id)
        if not (own.differs_from(theirs) or (is_alone and is_cache)):
            return None
        if is_alone and is_cache and theirs.clustered:
            identity.note_fork(link.address)
        return (
            f"it and this node belong to two clusters that were founded separately with the id {greeting.cluster_id}; "
            "start the newer one's nodes with empty data directories and --join (after hypercache recover, the former members)"
        )

    def _changed(self) -> None:
        if self.authority is None:
            self.version += 1

    def _remember_members(self) -> None:
        if not self.identity.clustered:
            try:
                self.identity.record_clustered()
            except ConfigurationError as error:
                _log.error("{reason}", reason=str(error))

    def _lost(self, _: object, member: Member, link: PeerLink) -> None:
        if member.link is link:
            member.link, member.was_cut_off = None, not link.shutdown.is_received
            member.has_stopped = link.shutdown.is_peer_stopping
            _log.info("node {node} at {address} is disconnected", node=_peer_name(link), address=link.address)
            self._watcher.link_down(link)
            if member.was_cut_off:
                self._clock.callLater(0, self._connector.redial)

    def _replace(self, old: PeerLink, new: PeerLink) -> None:
        """Close a replaced link. If it is still alive, its pending requests complete first."""
        old.factory.metrics.links_replaced += 1
        same_boot = old.boot == new.boot and old.extended and new.extended
        if same_boot and not self._is_silent(old) and (old.relay or not new.relay):
            self._watcher.link_moved(old, new)
            old.retire("another link to that node replaces it")
            return
        self._watcher.link_down(old)
        old.cut("another link to that node replaces it")
        self._watcher.link_up(new)

    def _replaces(self, link: PeerLink, incumbent: PeerLink) -> bool:
        """Return True if ``link`` wins over another link to the same node. Both nodes reach the same result."""
        if are_duplicates(link, incumbent):
            return self._is_silent(incumbent)
        if link.boot != incumbent.boot:
            return link.boot > incumbent.boot
        if bool(link.relay) != bool(incumbent.relay):
            # The node that opens a tunnel decides: the direct link may be dead only in its direction.
            return not link.relay or not link.dialled or self._is_silent(incumbent)
        if self._is_silent(incumbent) or link.dialled == incumbent.dialled:
            # The incumbent is dead, or the same side dialled twice because it lost the first link.
            return True
        smaller_is_own = self.identity.node_id < link.node_id
        return link.dialled == smaller_is_own

    def _is_silent(self, link: PeerLink) -> bool:
        """Return True if a link has been silent long enough to lose against another link."""
        silent: bool = link.silence(self._clock.seconds()) > INCUMBENT_SILENCE_SECONDS
        return silent


def _dialable(host: str) -> str:
    try:
        return format_address(*parse_address(host))
    except ConfigurationError:
        return ""


def _peer_name(link: PeerLink) -> str:
    greeting = link.greeting or (None if link.negotiation is None else link.negotiation.greeting)
    return format_node(link.node_id, greeting.name if greeting is not None else "")


def _host_of(link: PeerLink) -> str:
    try:
        return parse_address(link.address)[0]
    except ConfigurationError:
        return ""
