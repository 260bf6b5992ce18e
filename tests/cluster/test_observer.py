"""Proxies and storage nodes observe the cluster state from outside the Raft group (consistency.md, rule 19)."""

import random
from typing import TYPE_CHECKING, Any

import msgspec
import pytest
from twisted.logger import LogLevel, globalLogPublisher

from hypercache.cluster.control.observer import ClusterObserver
from hypercache.cluster.nodes.members import NodeFacts
from hypercache.cluster.nodes.membership import Membership
from hypercache.cluster_state.commands import CreateStore, SetUser, SetWeight
from hypercache.cluster_state.state import ControlState, Member, MemberState, NodeKind, encode_state
from hypercache.errors import ConfigurationError
from hypercache.limits import VNODES_COUNT
from hypercache.net.auth.none import NoAuthProvider
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.persistence.identity import Identity as KeptIdentity
from hypercache.releases import FEATURE_LEVEL
from hypercache.wire import NodeType, Status
from hypercache.wire.messages import ClusterState, HashRingUpdate, NodeJoinRequest, NodeJoinResponse
from tests.cluster.network import connect_raw
from tests.cluster.test_consensus import cluster, leader_of, outcome_of

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

CLUSTER = 77
KINDS = [NodeKind.PROXY, NodeKind.STORAGE]


def observer(net: Network, nodes: list[Node], number: int = 8, kind: int = NodeKind.PROXY) -> Node:
    """Return an observer that is linked to all nodes and has their cluster state."""
    node = net.replica(number, follows=kind, join=(nodes[0],))
    net.until(lambda: node.linked() == {each.identity.node_id for each in nodes}, 20)
    net.until(lambda: node.cluster_state == nodes[0].cluster_state, 20)
    return node


@pytest.mark.parametrize("kind", KINDS)
def test_observer_follows_the_cluster_state(net: Network, kind: int) -> None:
    nodes = cluster(net, 2)
    node = observer(net, nodes, kind=kind)
    own = node.identity.node_id
    net.until(lambda: nodes[0].cluster_state.members[own].state is MemberState.UP)
    for command in (CreateStore("orders", "async", 2), SetUser("ada", b"on"), SetWeight(nodes[1].identity.node_id, 64)):
        assert leader_of(net, nodes).propose(command).ok
    net.until(lambda: node.cluster_state == nodes[0].cluster_state and "orders" in node.cluster_state.stores)
    assert node.cluster_state.users == {"ada": b"on"}
    net.run(3)
    member = nodes[0].cluster_state.members[own]
    assert (member.node_type, member.may_vote) == (kind, False)
    for each in nodes:
        assert own not in (*each.cluster_state.voters, *each.cluster_state.learners)
        assert not each.cluster_state.in_ring(own)
    assert {each.node_type for each in nodes[1].membership.members} == {NodeType.CACHE, kind}


@pytest.mark.parametrize("kind", KINDS)
def test_observer_cannot_found_a_cluster(net: Network, kind: int) -> None:
    identity = KeptIdentity(net.directory / "alone", random.Random(1))
    facts = NodeFacts("p", "", "10.0.0.8:7379", 1 << 20, 0, node_type=kind)
    unused: Any = None
    with pytest.raises(ConfigurationError, match="--join"):
        Membership(
            identity,
            facts,
            (),
            dialer=unused,
            watcher=unused,
            clock=net.clock,
            rng=random.Random(1),
            wall=net.wall,
            provider=NoAuthProvider(),
        )
    identity.close()


def test_observer_catches_up_on_a_new_link(net: Network) -> None:
    nodes = cluster(net, 1)
    node = observer(net, nodes)
    net.run(3)
    net.reset(node, nodes[0])
    net.until(lambda: not node.linked())
    assert nodes[0].propose(CreateStore("orders", "async")).ok
    version = nodes[0].cluster_state.version
    assert not node.cluster_state.stores
    net.until(lambda: "orders" in node.cluster_state.stores)
    assert nodes[0].cluster_state.version == version, "nothing else has changed that it would have been told of"


@pytest.mark.medium
def test_group_members_get_the_state_once_per_link_and_then_from_the_log(net: Network) -> None:
    nodes = cluster(net, 2)
    node = observer(net, nodes)
    everybody = (*nodes, node)

    def counted() -> list[float]:
        return [each.metrics.message_stats().get("ClusterState_received", 0) for each in everybody]

    # Wait until the observer is up and no proposals are pending.
    net.run(3)
    before = counted()
    for number in range(10):
        assert nodes[0].propose(CreateStore(f"s{number}", "async")).ok
    net.until(lambda: len(node.cluster_state.stores) == 10)
    net.run(0.1)
    received = [now - then for then, now in zip(before, counted(), strict=True)]
    assert received[:2] == [0, 0]
    # Each of the two members sends the state at most once per entry.
    assert 10 <= received[2] <= 20


def test_observer_admits_no_nodes_but_links_to_members(net: Network) -> None:
    nodes = cluster(net, 1)
    node = observer(net, nodes)
    base = connect_raw(net, node)
    base.send(NodeJoinRequest(77, 7379, NodeType.CACHE, 0, "10.9.9.9"))
    net.until(lambda: base.of(NodeJoinResponse))
    assert base.of(NodeJoinResponse)[0].status == Status.RETRY_LATER
    assert 77 not in node.cluster_state.members
    # Another proxy that dials it is admitted by a cache node.
    other = net.replica(9, follows=NodeKind.PROXY, join=(nodes[0], node))
    net.until(lambda: other.linked() == {nodes[0].identity.node_id, node.identity.node_id}, 20)


@pytest.mark.medium
def test_members_redial_a_restarted_observer_whose_seeds_are_gone(net: Network) -> None:
    nodes = cluster(net, 3)
    node = observer(net, nodes)
    net.run(3)
    for each in (node, nodes[0]):
        each.kill()
    left = nodes[1:]
    again = net.replica(8, follows=NodeKind.PROXY, join=(nodes[0],))
    net.until(lambda: again.linked() == {each.identity.node_id for each in left}, 20)
    net.until(lambda: again.cluster_state == left[0].cluster_state, 20)


@pytest.mark.medium
def test_removed_observer_is_notified(net: Network) -> None:
    nodes = cluster(net, 2)
    node = observer(net, nodes)
    responses = outcome_of(nodes[0].control.admission.leave(node.identity.node_id))
    net.until(lambda: responses and node.left, 20)
    assert responses[0].status == Status.SUCCESS


def test_ring_updates_carry_the_active_weights(net: Network) -> None:
    nodes = cluster(net, 2)
    base = connect_raw(net, nodes[1])
    base.send(NodeJoinRequest(77, 7379, NodeType.CACHE, 0, "10.9.9.9"))
    proxy = observer(net, nodes)
    first, second = (node.identity.node_id for node in nodes)
    assert nodes[0].propose(SetWeight(second, 64)).ok
    wanted = {first: VNODES_COUNT, second: 64, 77: 0, proxy.identity.node_id: 0}

    def has_weights() -> bool:
        updates = base.of(HashRingUpdate)
        return bool(updates) and {node.node_id: node.vnodes for node in updates[-1].nodes} == wanted

    net.until(has_weights, 20)
    assert {node.node_id: node.vnodes for node in proxy.membership.ring().nodes} == wanted


def test_joining_node_has_no_slots_until_it_announces_its_weight(net: Network) -> None:
    first = net.node(1, overrides=("cluster.vnodes=256", "replication.replicas=2"))
    net.until(lambda: first.cluster_state.ring)
    rings: list[tuple[int, ...]] = []
    weights: list[int] = []
    second = net.node(2, join=(first,), overrides=("cluster.vnodes=32",))

    def settled() -> bool:
        rings.append(tuple(each.vnodes for each in sorted(first.cluster_state.ring, key=lambda each: -each.vnodes)))
        weights.extend(member.vnodes for each, member in first.cluster_state.members.items() if each == second.identity.node_id)
        return len(first.cluster_state.ring) == 2

    net.until(settled, 20)
    net.run(2)
    assert set(rings) == {(256,), (256, 32)}
    assert set(weights) == {0, 32}
    assert settled() and rings[-1] == (256, 32)
    assert second.cluster_state.replicas == 2, "the founder's settings hold for all"


# Observer unit tests


class Identity:
    """Stub of the observer's identity."""

    cluster_id = CLUSTER
    node_id = 8


def state(version: int, **fields: Any) -> ControlState:
    return ControlState(cluster_id=CLUSTER, version=version, ring_version=version, feature_level=FEATURE_LEVEL, **fields)


def push_state(observer: ClusterObserver, state: ControlState) -> None:
    observer.receive_state(1, ClusterState(state.version, encode_state(state)))


def alone(left: Any = lambda: None) -> tuple[ClusterObserver, list[tuple[int, int]]]:
    observer = ClusterObserver(Identity(), left)  # type: ignore[arg-type]
    seen: list[tuple[int, int]] = []
    observer.applied.subscribe(lambda before, after: seen.append((before.version, after.version)))
    return observer, seen


def test_only_newer_states_are_applied() -> None:
    observer, seen = alone()
    for version in (3, 2, 3, 7):
        push_state(observer, state(version))
    assert seen == [(0, 3), (3, 7)]
    assert observer.state.version == 7


@pytest.mark.parametrize(
    "message",
    [
        ClusterState(5, b"\xc1"),
        ClusterState(5, encode_state(state(4))),
        ClusterState(5, encode_state(msgspec.structs.replace(state(5), cluster_id=CLUSTER + 1))),
    ],
    ids=["damaged", "another version", "another cluster"],
)
def test_invalid_state_is_ignored_and_logged(message: ClusterState) -> None:
    observer, seen = alone()
    events: list[Any] = []
    observe: Any = events.append
    globalLogPublisher.addObserver(observe)
    try:
        observer.receive_state(1, message)
    finally:
        globalLogPublisher.removeObserver(observe)
    assert (seen, observer.state) == ([], ControlState())
    assert [each["log_level"] for each in events] == [LogLevel.warn]


def test_removed_observer_shuts_down_once() -> None:
    ended: list[None] = []
    observer, _ = alone(left=lambda: ended.append(None))
    push_state(observer, state(1, members={8: Member(8, "a:1", node_type=NodeKind.PROXY)}))
    assert not ended
    push_state(observer, state(2, removed=(8,)))
    push_state(observer, state(3, removed=(8,)))
    observer.expelled()
    assert len(ended) == 1


def test_state_from_non_members_is_ignored() -> None:
    versions: list[int] = []
    message = ClusterState(1, b"")

    class Context:
        """Stub of the handler context."""

        link = 2

        def __init__(self, member: bool) -> None:
            self.member = member

    for handler in (OneWayHandler(ClusterState, lambda sender, message: versions.append(sender)), OneWayHandler(ClusterState)):
        handle: Any = handler.handle
        handle(Context(member=False), message)
        handle(Context(member=True), message)
    assert versions == [2]
