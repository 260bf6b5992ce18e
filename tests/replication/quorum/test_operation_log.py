"""Delta replication of large values in quorum stores."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.limits import MIB
from hypercache.resp.replies import OK, bulk
from hypercache.wire.messages import QuorumCompare, QuorumWrite
from tests.replication.quorum.quorums import TIMEOUT_SECONDS, Cluster

if TYPE_CHECKING:
    from tests.cluster.network import Network

LENGTH = 1_000_000


@pytest.fixture
def cluster(net: Network) -> Cluster:
    cluster = Cluster(net)
    cluster.make()
    return cluster


def is_everywhere(cluster: Cluster, key: bytes, value: bytes) -> bool:
    return all(node.held(key) == value for node in cluster.nodes if node.clock.alive)


def test_small_change_to_a_large_value_is_replicated_as_a_delta(cluster: Cluster) -> None:
    client = cluster.primary_of(b"k").client()
    assert client.run("set", "k", bytes(LENGTH)) == OK
    before = sum(transport.written for transport in cluster.net.transports)
    expected = bytearray(LENGTH)
    for place in range(20):
        assert client.run("setrange", "k", place * 1000, b"new") == b":%d\r\n" % LENGTH
        expected[place * 1000 : place * 1000 + 3] = b"new"
    assert client.run("pexpire", "k", 100_000) == b":1\r\n"
    cluster.net.until(lambda: is_everywhere(cluster, b"k", bytes(expected)))
    assert sum(transport.written for transport in cluster.net.transports) - before < LENGTH
    deadlines = {node.part.store.record(b"k").deadline for node in cluster.nodes}  # type: ignore[union-attr]
    assert len(deadlines) == 1
    assert deadlines != {0}


def test_large_value_gets_a_longer_quorum_timeout(cluster: Cluster) -> None:
    primary = cluster.primary_of(b"k")
    clients = [primary.client() for _ in range(2)]
    for node in cluster.others(primary):
        # Block both replication and background sync to the replicas.
        for message_type in (QuorumWrite.TYPE, QuorumCompare.TYPE):
            handler: Any = node.peers.router.handler_for(message_type)
            handler.handle = lambda context, message: None
    clients[0].send("set", "k", "short")
    clients[1].send("set", "l{k}", bytes(3 * MIB))
    cluster.net.until(lambda: not clients[0].waits, TIMEOUT_SECONDS)
    assert clients[0].session.withheld_error.startswith("UNKNOWN ")
    cluster.net.run(2)
    assert clients[1].waits
    cluster.net.until(lambda: not clients[1].waits, 2)
    assert clients[1].session.withheld_error.startswith("UNKNOWN ")


def test_replica_that_cannot_apply_a_delta_gets_the_full_value(cluster: Cluster) -> None:
    primary = cluster.primary_of(b"k")
    client = primary.client()
    assert client.run("set", "k", bytes(LENGTH)) == OK
    cluster.net.until(lambda: is_everywhere(cluster, b"k", bytes(LENGTH)))
    for node in cluster.others(primary):
        node.quorum.replay = None
    assert client.run("append", "k", b"x") == b":%d\r\n" % (LENGTH + 1)
    cluster.net.until(lambda: is_everywhere(cluster, b"k", bytes(LENGTH) + b"x"))
    assert not any(node.failures for node in cluster.nodes)


def test_large_values_converge_despite_link_resets(cluster: Cluster) -> None:
    rng = random.Random(1)
    keys = [b"k%d" % number for number in range(4)]
    client = cluster.nodes[0].client()
    model = {key: bytearray(10_000) for key in keys}
    for key in keys:
        assert client.run("set", key, bytes(10_000)) == OK
    for turn in range(120):
        key = rng.choice(keys)
        value = model[key]
        if rng.random() < 0.1:
            value[:] = rng.randbytes(10_000)
            assert client.run("set", key, bytes(value)) == OK
        elif rng.random() < 0.5:
            at, piece = rng.randrange(9000), rng.randbytes(5)
            client.run("setrange", key, at, piece)
            value[at : at + 5] = piece
        else:
            piece = rng.randbytes(3)
            client.run("append", key, piece)
            value += piece
        if turn in (40, 80):
            cluster.net.reset(cluster.nodes[1], cluster.nodes[2])
            cluster.net.reset(cluster.nodes[0], cluster.nodes[2])
    for key in keys:
        cluster.net.until(lambda key=key: is_everywhere(cluster, key, bytes(model[key])), 20)  # type: ignore[misc]
        assert client.run("get", key) == bulk(bytes(model[key]))
