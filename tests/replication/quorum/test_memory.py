"""Memory limits and loaders in quorum stores."""

import random
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred

from hypercache.config import LoadingSettings
from hypercache.resp.replies import NIL2, OK, bulk
from hypercache.slots import slot_of
from hypercache.storage_tier.loading.read_through import OriginSource
from tests.replication.quorum.quorums import STORE, QuorumGroup

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.replication.quorum.quorums import QuorumNode


@pytest.fixture
def cluster(net: Network) -> QuorumGroup:
    cluster = QuorumGroup(net)
    cluster.make()
    return cluster


# Memory limits. These tests use one slot, because the first key of each slot has extra overhead.


def test_full_store_rejects_writes_and_accepts_deletions(cluster: QuorumGroup) -> None:
    client = cluster.nodes[0].client()
    assert client.run("set", "{t}first", "v") == OK
    for node in cluster.nodes:
        node.part.store.maxmemory = node.part.store.used_bytes() + 50_000
    replies = [client.run("set", f"{{t}}key:{number}", bytes(1000)) for number in range(60)]
    taken = replies.count(OK)
    assert 20 < taken < 60
    assert replies == [OK] * taken + [b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"] * (60 - taken)
    assert client.run("get", "{t}key:0") == bulk(bytes(1000))
    for number in range(5):
        assert client.run("del", f"{{t}}key:{number}") == b":1\r\n"
    assert client.run("set", "{t}new", "v") == OK


@pytest.mark.medium
def test_write_is_rejected_instead_of_blocking_on_slightly_smaller_replicas(cluster: QuorumGroup) -> None:
    client = cluster.nodes[0].client()
    assert client.run("set", "{t}first", "v") == OK
    for number, node in enumerate(cluster.nodes):
        node.part.store.maxmemory = node.part.store.used_bytes() + 50_000 - 2000 * number
    replies = {client.run("set", f"{{t}}key:{number}", bytes(1000))[:4] for number in range(60)}
    assert replies == {b"+OK\r", b"-OOM"}


@pytest.mark.medium
def test_full_replicas_accept_deletions_while_writes_are_blocked(cluster: QuorumGroup) -> None:
    client = cluster.nodes[0].client()
    keys = [key for number in range(60) if cluster.primary_of(key := b"key:%d" % number) is cluster.nodes[0]]
    for key in keys[:6]:
        assert client.run("set", key, bytes(1000)) == OK
    # Let the initial sync finish: a replica accepts all missing records during it.
    cluster.net.run(3)
    for node in cluster.nodes[1:]:
        # Exceed the headroom that replicas are allowed.
        node.part.store.maxmemory = node.part.store.used_bytes() * 8 // 9 - 2000
    writer = cluster.nodes[0].client()
    writer.send("set", keys[6], bytes(10))
    cluster.net.run(0.5)
    assert writer.waits
    # The first three deletions free enough memory.
    for key in keys[:5]:
        assert client.run("del", key) == b":1\r\n"
    cluster.net.until(lambda: not writer.waits)
    assert writer.replies() == OK


# Loaders


class Origin:
    """Origin that has a value for every key except those starting with ``no``."""

    def __init__(self) -> None:
        self.calls: list[bytes] = []
        self.stored: Deferred[Any] | None = None

    def load(self, store: str, key: bytes) -> Any:
        self.calls.append(key)
        return self.stored or (None if key.startswith(b"no") else b"of " + key)

    def close(self) -> None:
        """Do nothing."""


def load_into(cluster: QuorumGroup, origin: Origin) -> None:
    for node in cluster.nodes:
        loading = OriginSource(
            origin,
            LoadingSettings(stores=(STORE,), ttl=60.0, beta=0.0),
            keyspace=node.keyspace,
            clock=node.clock,
            wall=node.wall,
            rng=random.Random(1),
            changed=node.replication.changes.schedule_dispatch,
        )
        loading.attach()


def holders(cluster: QuorumGroup, key: bytes, value: bytes) -> list[QuorumNode]:
    return [node for node in cluster.nodes if node.clock.alive and node.stored(key) == value]


@pytest.mark.medium
def test_missing_key_is_loaded_once_and_replicated_before_it_is_returned(cluster: QuorumGroup) -> None:
    origin = Origin()
    load_into(cluster, origin)
    clients = [node.client() for node in cluster.nodes]
    for client in clients:
        client.send("get", "k")
    while all(client.waits for client in clients):
        cluster.net.clock.advance(0.001)
    assert len(holders(cluster, b"k", b"of k")) >= 2
    cluster.net.until(lambda: not any(client.waits for client in clients))
    assert [client.replies() for client in clients] == [bulk(b"of k")] * 3
    assert origin.calls == [b"k"]
    # The successor also has the key and does not call the origin.
    cluster.primary_of(b"k").kill()
    cluster.served()
    survivor = next(node for node in cluster.nodes if node.clock.alive)
    assert survivor.client().run("get", "k") == bulk(b"of k")
    assert survivor.client().run("get", "none") == NIL2
    assert origin.calls == [b"k", b"none"]


def test_loaded_value_does_not_overwrite_a_client_write(cluster: QuorumGroup) -> None:
    origin = Origin()
    load_into(cluster, origin)
    held = origin.stored = Deferred()
    reader, writer = cluster.nodes[0].client(), cluster.nodes[1].client()
    reader.send("get", "k")
    cluster.net.run(0.1)
    assert writer.run("set", "k", "new") == OK
    held.callback(b"old")
    cluster.net.until(lambda: not reader.waits)
    assert reader.replies() == bulk(b"new")


@pytest.mark.medium
def test_former_primary_discards_a_late_load(cluster: QuorumGroup) -> None:
    origin = Origin()
    load_into(cluster, origin)
    held = origin.stored = Deferred()
    primary = cluster.primary_of(b"k")
    reader = primary.client()
    reader.send("get", "k")
    cluster.net.run(0.1)
    assert origin.calls == [b"k"]
    cluster.cut(primary)
    others = cluster.others(primary)
    cluster.net.until(lambda: any(node.part.primary.owned[slot_of(b"k")] for node in others), 30)
    cluster.net.heal()
    cluster.net.until(lambda: not primary.part.primary.owned[slot_of(b"k")], 30)
    held.callback(b"late")
    cluster.net.run(1)
    assert holders(cluster, b"k", b"late") == []
