"""The topology reported to Redis Cluster clients."""

from types import SimpleNamespace
from typing import Any

from hypercache.cluster.clients.topology import ClusterTopology
from hypercache.cluster_state.state import ControlState, Member, MemberState, NodeKind, RingMember
from hypercache.replication.ring_view import RingView


def member(node_id: int, client_address: str = "", state: MemberState = MemberState.UP, **fields: Any) -> Member:
    return Member(node_id, f"10.0.0.{node_id}:7379", client_address=client_address, state=state, boot=1, synced_boot=1, **fields)


def link(node_id: int, *, dialled: bool = True, waiting_bytes: int = 0, own_addresses: str | None = None) -> Any:
    greeting = None if own_addresses is None else SimpleNamespace(client_address=own_addresses)
    return SimpleNamespace(
        node_id=node_id, dialled=dialled, outgoing=SimpleNamespace(waiting_bytes=waiting_bytes), greeting=greeting
    )


class GivenTopology:
    """A cluster state with its ring view and links."""

    def __init__(self, *members: Member, links: tuple[Any, ...] = (), own_addresses: tuple[str, str] | None = None) -> None:
        self.state = ControlState(
            ring_version=4,
            members={each.node_id: each for each in members},
            ring=tuple(RingMember(each.node_id, 16) for each in members if each.node_type == NodeKind.CACHE and each.extended),
        )
        self.ring = RingView(1, 1)
        self.ring.applied(self.state)
        self.own_addresses = own_addresses
        addresses = None if own_addresses is None else lambda: self.own_addresses
        self.topology = ClusterTopology(self.ring, lambda: self.state, lambda: links, addresses)

    def reached(self) -> dict[int, tuple[str, int]]:
        """Return each node's advertised address."""
        return {node.node_id: (node.host, node.port) for node in self.topology.nodes()}


def test_nodes_are_reported_with_addresses_and_state() -> None:
    cluster = GivenTopology(
        member(1, "10.0.0.1:6379"),
        member(2, "[::1]:6380"),
        member(3, "10.0.0.3:6379", MemberState.DOWN),
        member(4, "0.0.0.0:6390"),
        member(5, "off"),
        links=(link(2),),
    )
    cluster.ring.suspects = frozenset({2})
    nodes = [
        (node.node_id, node.host, node.port, node.is_self, node.is_down, node.is_suspected, node.is_linked)
        for node in cluster.topology.nodes()
    ]
    assert nodes == [
        (1, "10.0.0.1", 6379, True, False, False, True),
        (2, "::1", 6380, False, False, True, True),
        (3, "10.0.0.3", 6379, False, True, False, False),
        (4, "10.0.0.4", 6390, False, False, False, False),
        (5, "", 0, False, False, False, False),
    ]
    assert {node.cluster_port for node in cluster.topology.nodes()} == {7379}
    assert cluster.topology.client_address(2) == ("::1", 6380)
    assert cluster.topology.client_address(5) is None
    assert cluster.topology.client_address(99) is None


def test_cluster_client_port_is_preferred_if_set() -> None:
    cluster = GivenTopology(
        member(1, "10.0.0.1:6379", cluster_client_address="10.0.0.1:9379"),
        member(2, "0.0.0.0:6379", cluster_client_address="0.0.0.0:9379"),
        member(3, "10.0.0.3:6379"),
    )
    assert cluster.reached() == {1: ("10.0.0.1", 9379), 2: ("10.0.0.2", 9379), 3: ("10.0.0.3", 6379)}
    assert cluster.topology.client_address(2) == ("10.0.0.2", 9379)


def test_own_address_is_reported_before_it_is_committed() -> None:
    started = GivenTopology(own_addresses=("127.0.0.1:6379", "127.0.0.1:9379"))
    [node] = started.topology.nodes()
    assert (node.host, node.port) == ("127.0.0.1", 9379)
    # Restarted on other ports, without a majority to commit the change.
    moved = GivenTopology(member(1, "10.0.0.1:6379", cluster_client_address="10.0.0.1:9379"), own_addresses=("0.0.0.0:6390", ""))
    [node] = moved.topology.nodes()
    assert (node.host, node.port) == ("10.0.0.1", 6390)


def test_address_from_a_greeting_overrides_the_committed_one() -> None:
    members = [member(each, f"10.0.0.{each}:6379", cluster_client_address=f"10.0.0.{each}:9379") for each in (1, 2, 3)]
    links = link(2, own_addresses="10.0.0.9:6390"), link(3, own_addresses="10.0.0.3:6379")
    cluster = GivenTopology(*members, links=links)
    assert cluster.reached() == {1: ("10.0.0.1", 9379), 2: ("10.0.0.9", 6390), 3: ("10.0.0.3", 9379)}


def test_address_change_invalidates_cached_replies() -> None:
    cluster = GivenTopology(member(1), own_addresses=("10.0.0.1:6379", ""))
    cache = cluster.topology.reply_cache
    assert cluster.topology.reply_cache is cache
    cluster.own_addresses = ("10.0.0.1:6379", "10.0.0.1:9379")
    assert cluster.topology.reply_cache is not cache


def test_base_peers_proxies_and_storage_nodes_are_omitted() -> None:
    cluster = GivenTopology(
        member(1), member(2, extended=False), member(3, node_type=NodeKind.PROXY), member(4, node_type=NodeKind.STORAGE)
    )
    assert [node.node_id for node in cluster.topology.nodes()] == [1]


def test_node_reports_itself_before_it_is_a_member() -> None:
    cluster = GivenTopology(member(2, "10.0.0.2:6379"))
    assert [(node.node_id, node.is_self) for node in cluster.topology.nodes()] == [(1, True), (2, False)]


def test_links_are_reported_with_direction_and_queued_bytes() -> None:
    cluster = GivenTopology(member(1), member(2), links=(link(2, dialled=False, waiting_bytes=5),))
    [addresses] = cluster.topology.links()
    assert (addresses.node_id, addresses.dialled, addresses.waiting_bytes) == (2, False, 5)


def test_every_change_invalidates_cached_replies() -> None:
    cluster = GivenTopology(member(1), member(2))
    topology = cluster.topology
    topology.reply_cache["slots", 2] = b"x"
    assert topology.reply_cache == {("slots", 2): b"x"}
    cluster.ring.suspects = frozenset({2})
    assert topology.reply_cache == {}
    topology.reply_cache["slots", 2] = b"y"
    cluster.state = ControlState(ring_version=4, members=cluster.state.members)
    assert topology.reply_cache == {}
    assert topology.version == 4
    assert set(topology.primaries) == {0}
