"""Restarts of nodes with persistent quorum stores (consistency.md, rule 3; docs/internals/quorum.md)."""

from typing import TYPE_CHECKING

import pytest
from twisted.internet.defer import ensureDeferred

from hypercache.replication.quorum import _tombstones
from hypercache.resp.definitions import StoreRequest
from hypercache.roles.process.step_down import hand_over
from hypercache.slots import SLOTS
from tests.replication.quorum.quorums import STORE, QuorumGroup, QuorumNode

if TYPE_CHECKING:
    from tests.cluster.network import Network

ALWAYS = ("mode=log", "fsync=always", "segment=262144")


@pytest.fixture
def cluster(net: Network) -> QuorumGroup:
    cluster = QuorumGroup(net)
    cluster.make()
    return cluster


def fill(cluster: QuorumGroup, count: int = 40) -> None:
    client = cluster.nodes[0].client()
    for number in range(count):
        assert client.run("set", f"key:{number}", number) == b"+OK\r\n"
    assert client.run("del", "key:7") == b":1\r\n"


def found(cluster: QuorumGroup, count: int = 40) -> None:
    for node in cluster.nodes:
        client = node.client()
        for number in range(count):
            shown = str(number)
            expected = b"$-1\r\n" if number == 7 else f"${len(shown)}\r\n{shown}\r\n".encode()
            assert client.run("get", f"key:{number}") == expected


def outage(cluster: QuorumGroup) -> None:
    """Kill all nodes at once and restart them."""
    for node in cluster.nodes:
        node.kill()
    cluster.net.run(0.1)
    for number in (1, 2, 3):
        cluster.add(number)


@pytest.mark.medium
def test_store_recovers_automatically_from_a_full_outage_with_fsync_always(net: Network) -> None:
    cluster = QuorumGroup(net, keeps=ALWAYS)
    cluster.make()
    fill(cluster)
    outage(cluster)
    cluster.served(30)
    found(cluster)
    assert cluster.nodes[0].client().run("set", "key:1", 1) == b"+OK\r\n"
    assert not any(node.failures for node in cluster.nodes)


def created_at_once(node: QuorumNode) -> list[bytes]:
    replies: list[bytes] = []
    node.named.create(StoreRequest(STORE, "quorum", 0, 0, "none", 0), replies.append)
    return replies


def test_store_created_before_cluster_bootstrap_is_served(net: Network) -> None:
    node = QuorumNode(net, 1)
    net.nodes.append(node)
    replies = created_at_once(node)
    net.until(lambda: replies)
    assert replies == [b"+OK\r\n"]
    assert node.client().run("set", "key", 1) == b"+OK\r\n"


@pytest.mark.medium
@pytest.mark.parametrize("asked", [0, 1, 2])
def test_store_created_while_all_nodes_start_is_served(net: Network, asked: int) -> None:
    cluster = QuorumGroup(net)
    outage(cluster)
    replies = created_at_once(cluster.nodes[asked])
    net.until(lambda: replies)
    assert replies == [b"+OK\r\n"]
    cluster.served(30)


@pytest.mark.medium
def test_node_with_an_uncommitted_boot_cannot_create_a_store(net: Network) -> None:
    cluster = QuorumGroup(net)
    for node in cluster.nodes:
        node.kill()
    replies = created_at_once(cluster.add(1))
    net.until(lambda: replies)
    assert replies[0].startswith(b"-CLUSTERDOWN no leader")


def test_tombstones_are_kept_while_a_node_is_down(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_tombstones, "QUORUM_WHOLE_SECONDS", 1.0)
    cluster = QuorumGroup(net)
    cluster.make()
    parts = [node.part.store for node in cluster.nodes]
    net.until(lambda: all(store.forgets for store in parts), 5)
    cluster.nodes[2].kill()
    net.until(lambda: not any(store.forgets for store in parts[:2]), 10)


@pytest.mark.medium
def test_stopping_node_hands_over_its_slots_first(cluster: QuorumGroup) -> None:
    net, leaving = cluster.net, cluster.nodes[1]
    key = next(b"k%d" % number for number in range(100) if cluster.primary_of(b"k%d" % number) is leaving)
    client = cluster.nodes[0].client()
    assert client.run("set", key, 0) == b"+OK\r\n"
    done: list[object] = []
    ensureDeferred(hand_over(leaving.server, leaving.control, leaving.ring, leaving.clock)).addBoth(done.append)
    longest, number = 0.0, 0
    while not done:
        began, number = net.clock.seconds(), number + 1
        assert client.run("set", key, number) == b"+OK\r\n"
        longest = max(longest, net.clock.seconds() - began)
    assert done == [None]
    # No write waits for lease expiry or failure detection.
    assert longest < 0.5
    assert not any(leaving.part.primary.owned)
    assert cluster.serving() == SLOTS
    leaving.kill()
    shown = str(number)
    assert client.run("get", key) == f"${len(shown)}\r\n{shown}\r\n".encode()


@pytest.mark.medium
def test_node_is_unfit_as_primary_until_it_reaches_a_majority_again(cluster: QuorumGroup) -> None:
    node = cluster.nodes[1]
    assert node.quorum.can_reach_majority()
    cluster.cut(node)
    cluster.net.until(lambda: not node.quorum.can_reach_majority(), 30)
    assert not node.quorum.holds_lease()
    cluster.net.heal()
    cluster.net.until(node.quorum.can_reach_majority, 30)
    cluster.served()


@pytest.mark.medium
def test_node_stays_fit_if_the_others_have_no_majority_without_it(cluster: QuorumGroup) -> None:
    node, dead, _ = cluster.nodes
    dead.kill()
    cluster.net.until(lambda: not node.cluster_state.members[dead.id].is_alive, 30)
    cluster.cut(node)
    cluster.net.until(lambda: not node.quorum.has_majorities, 30)
    cluster.net.run(5)
    assert node.quorum.can_reach_majority()
