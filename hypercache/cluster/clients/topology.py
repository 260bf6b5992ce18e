"""Topology for Redis Cluster clients (`hypercache.resp.topology.Topology`), from the cluster state, the ring and the links."""

from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.state import ControlState, Member, NodeKind
from hypercache.errors import ConfigurationError
from hypercache.net.addresses import ANYWHERE, is_local, parse_address
from hypercache.resp.topology import TopologyLink, TopologyNode
from hypercache.ring import NO_NODE
from hypercache.slots import SLOTS
from hypercache.store import DEFAULT_STORE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, MutableMapping, Sequence

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.ring_view import RingView

    ClientAddresses = tuple[str, str]

_UNKNOWN: Final = ("", 0)
_NOWHERE: Final = ("", "")


class ClusterTopology:
    """One node's view of the cluster topology.

    The addresses that a node advertises override the cluster state, which may be stale or still empty. ``own_addresses`` returns
    this node's client address and its address for Redis Cluster clients; if it is None, the state is used.
    """

    def __init__(
        self,
        ring: RingView,
        state: Callable[[], ControlState],
        links: Callable[[], Sequence[PeerLink]],
        own_addresses: Callable[[], ClientAddresses] | None = None,
        store: str = DEFAULT_STORE,
        is_at_site: Callable[[str], bool] = lambda _: True,  # takes a cluster address
    ) -> None:
        self._is_at_site = is_at_site
        self._store = store
        self._others: dict[str, ClusterTopology] = {}
        self.own_id = ring.own_id
        self._ring = ring
        self._state = state
        self._links = links
        self._own_addresses = own_addresses
        self._replies: dict[tuple[str, int], bytes] = {}
        self._replies_for: tuple[object, object, object] = (None, None, None)

    @property
    def version(self) -> int:
        """The ring version."""
        return self._ring.view.version

    @property
    def primaries(self) -> Sequence[int]:
        """The primary of each slot; 0 for none."""
        # A node that is cut off from the majority knows none.
        return (NO_NODE,) * SLOTS if self._ring.suspects else self._ring.view.of(self._store).primaries

    @property
    def reply_cache(self) -> MutableMapping[tuple[str, int], bytes]:
        """Cache of encoded replies, cleared when the view, the state, an address or a suspect changes."""
        view, state, others = self._ring.view, self._state(), (self._moved(), self._ring.suspects)
        if self._replies_for[0] is not view or self._replies_for[1] is not state or self._replies_for[2] != others:
            self._replies, self._replies_for = {}, (view, state, others)
        return self._replies

    def of(self, store: str) -> ClusterTopology:
        """Return the topology for the clients of a store."""
        if store == self._store:
            return self
        if store not in self._others:
            self._others[store] = ClusterTopology(
                self._ring, self._state, self._links, self._own_addresses, store, self._is_at_site
            )
        return self._others[store]

    def nodes(self) -> list[TopologyNode]:
        """Return the cache nodes and this node, sorted by id."""
        members = self._state().members
        linked = {link.node_id for link in self._links()}
        moved = self._moved()
        result = [
            self._node(member, linked, moved)
            for member in members.values()
            if member.node_id == self.own_id or (member.extended and member.node_type == NodeKind.CACHE)
        ]
        if self.own_id not in members:
            result.append(TopologyNode(self.own_id, *self._address(Member(self.own_id, ""), moved), is_self=True))
        return sorted(result, key=lambda node: node.node_id)

    def links(self) -> list[TopologyLink]:
        """Return the links to other nodes."""
        return [TopologyLink(link.node_id, link.dialled, link.outgoing.waiting_bytes) for link in self._links()]

    def client_address(self, node_id: int) -> tuple[str, int] | None:
        """Return a node's client address for ``-MOVED``, or None if it is unknown."""
        member = self._state().members.get(node_id)
        host, port = _UNKNOWN if member is None else self._address(member, self._moved())
        return (host, port) if host and port else None

    def plain_addresses(self, nodes: Iterable[int]) -> dict[int, tuple[str, int]]:
        """Return the address of each node's ordinary client port, if it is known."""
        members, moved = self._state().members, self._moved()
        found = {}
        for node_id in nodes:
            member = members.get(node_id) or Member(node_id, "")
            host, port = self._address(member, moved, is_plain=True)
            if host and port:
                found[node_id] = host, port
        return found

    def _moved(self) -> dict[int, ClientAddresses]:
        """Return the advertised addresses that override the state: this node's, and those of peers that have moved."""
        members = self._state().members
        moved = {} if self._own_addresses is None else {self.own_id: self._own_addresses()}
        for node_id, each in members.items():
            if node_id != self.own_id and not self._is_at_site(each.address):
                # A copy must not send its clients to the cluster that it was copied from.
                moved[node_id] = _NOWHERE
        for link in self._links():
            member, greeting = members.get(link.node_id), link.greeting
            if (
                member is not None
                and greeting is not None
                and (link.node_id in moved or greeting.client_address != member.client_address)
            ):
                # Hello has no address for Redis Cluster clients. They use the client address until the new one is committed.
                moved[link.node_id] = greeting.client_address, ""
        return moved

    def _node(self, member: Member, linked: set[int], moved: Mapping[int, ClientAddresses]) -> TopologyNode:
        is_self = member.node_id == self.own_id
        host, port = self._address(member, moved)
        return TopologyNode(
            member.node_id,
            host,
            port,
            _parsed(member.address)[1],
            is_self=is_self,
            is_down=not member.is_alive,
            is_suspected=member.node_id in self._ring.suspects,
            is_linked=is_self or member.node_id in linked,
            replica_of=self._primary_of(member) if member.is_alive else NO_NODE,
        )

    def _primary_of(self, member: Member) -> int:
        """Return the primary of an unsharded store if a member is another of its replicas, or else `NO_NODE`."""
        view = self._ring.view.of(self._store)
        is_holder = view.unsharded and member.node_id in view.holders(0, self._state().replicas_of(self._store))
        return view.primaries[0] if is_holder and member.node_id != view.primaries[0] else NO_NODE

    def _address(self, member: Member, moved: Mapping[int, ClientAddresses], *, is_plain: bool = False) -> tuple[str, int]:
        """Return the host and port to advertise. A wildcard host is replaced with the host of the cluster address.

        It stays if that says only that the member is on this machine, for `hypercache.resp.topology.reached_host`.
        """
        plain, for_cluster_clients = moved.get(member.node_id, (member.client_address, member.cluster_client_address))
        host, port = _parsed(plain if is_plain else for_cluster_clients or plain)
        cluster_host = _parsed(member.address)[0]
        is_here = is_local(cluster_host) or (not cluster_host and member.node_id == self.own_id)
        return (cluster_host if host in ANYWHERE and not is_here else host), port


def _parsed(address: str) -> tuple[str, int]:
    try:
        return parse_address(address)
    except ConfigurationError:
        return _UNKNOWN
