"""The storage tier, standbys, Redis replicas and base peers get only committed changes."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest

from hypercache.errors import LinkLostError
from hypercache.external_replicas.outbound import feed
from hypercache.replication.stream import handler
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import DONE, ReplicateResponse
from tests.external_replicas.simulated import SimulatedReplica, following
from tests.harness.simulated import SimulatedCluster
from tests.remote.pairs import pair
from tests.storage_tier.simulated import TierCluster

FULL = ReplicateResponse(Status.RETRY_LATER, ErrorCode.CLUSTER_FULL)
WITHHELD_SECONDS = 0.4  # less than the time after which a replica is dropped


class Consumer(NamedTuple):
    cluster: SimulatedCluster
    value: Callable[[bytes], Any]  # of a key at the consumer


def tier() -> Consumer:
    cluster = TierCluster(3)
    return Consumer(cluster, cluster.stored)


def standby() -> Consumer:
    source, target = pair(3, 1)
    return Consumer(source, lambda key: target.node(target.first).keyspace.by_name("default", create=True).peek(key))


def redis_replica() -> Consumer:
    cluster = SimulatedCluster(3)
    return Consumer(cluster, following(cluster).get)


def base_peer() -> Consumer:
    cluster, values = SimulatedCluster(3), {}

    def request_batch(node: int, _type: int, _response: int, first: int, frames: list[bytes], respond: Any, _stream: None) -> None:
        for number, frame in enumerate(frames, first):
            values[key] = frame.partition(key)[2] or None
            cluster.world.machines[node].call_soon(respond, number, DONE)

    key = cluster.key_of(1)
    for node in (1, 2, 3):
        replicator = cluster.node(node).sharding.replication.replicator
        link = Mock(node_id=99, extended=False, greeting=None, conn=None, request_batch=partial(request_batch, node))
        real = replicator.link_to(node % 3 + 1)
        link.factory, link.kept = real.factory, real.kept
        link.open_stream.side_effect = LinkLostError
        replicator.link_up(link)
    return Consumer(cluster, values.get)


consumers = pytest.mark.parametrize("start", [tier, standby, redis_replica, base_peer])


def with_uncommitted(consumer: Consumer, command: str, paused: int = 3) -> bytes:
    """Run a SET or a FLUSHDB on node 1 without the acks of another node, and assert that it does not arrive. Return the key."""
    cluster, key = consumer.cluster, consumer.cluster.key_of(1)
    assert cluster.ask(1, "SET", key, "old") == b"OK"
    cluster.wait(lambda: consumer.value(key) == b"old")
    cluster.pause(paused)
    cluster.send(1, command, *((key, "new") if command == "SET" else ()))
    cluster.run(WITHHELD_SECONDS)
    assert consumer.value(key) == b"old"
    return key


@consumers
def test_a_write_arrives_only_after_its_commit(start: Callable[[], Consumer]) -> None:
    consumer = start()
    key = with_uncommitted(consumer, "SET")
    consumer.cluster.resume(3)
    consumer.cluster.wait(lambda: consumer.value(key) == b"new", WITHHELD_SECONDS)


@pytest.mark.parametrize("start", [standby, redis_replica, base_peer])
def test_a_flush_arrives_only_after_its_commit(start: Callable[[], Consumer]) -> None:
    consumer = start()
    consumer.cluster.set_sharding("off")
    consumer.cluster.run(2.0)
    replica = 2 if consumer.cluster.primary() == 3 else 3
    key = with_uncommitted(consumer, "FLUSHDB", replica)
    consumer.cluster.resume(replica)
    consumer.cluster.wait(lambda: consumer.value(key) is None, WITHHELD_SECONDS)


@consumers
def test_a_write_that_was_given_up_arrives_if_it_is_committed_after_all(start: Callable[[], Consumer]) -> None:
    consumer = start()
    cluster, key = consumer.cluster, with_uncommitted(consumer, "SET")
    cluster.node(1).sharding.replication.committer.discard()
    cluster.run(0.1)
    assert consumer.value(key) == b"old"
    cluster.resume(3)
    cluster.wait(lambda: consumer.value(key) == b"new", 5.0)


@consumers
def test_a_key_that_always_has_an_uncommitted_write_still_arrives(start: Callable[[], Consumer], monkeypatch: Any) -> None:
    # An outbound feed then cuts a unit at each interval.
    monkeypatch.setattr(feed, "FEED_UNIT_KEYS_COUNT", 1)
    cluster, value = start()
    cluster.slow_down(0.1, [1], [2, 3])
    key, client = cluster.key_of(1), cluster.client(1)
    for number in range(100):
        client.send("SET", key, number)
        cluster.run(0.01)
    assert int(value(key) or 0) > 50


def test_a_full_copy_is_sent_only_after_the_commit_of_its_writes() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    primary = cluster.primary()
    slow = primary % 3 + 1
    cluster.pause(slow)
    cluster.send(primary, "SET", "k", "v")
    cluster.run(0.01)
    # The replica's feed opens, but its acks take longer.
    cluster.partition([primary], [slow])
    cluster.resume(slow)
    replica = SimulatedReplica(cluster, 6 - primary - slow)
    cluster.run(WITHHELD_SECONDS)
    assert not replica.is_online
    cluster.heal()
    cluster.wait(lambda: replica.get(b"k") == b"v")


def test_the_tier_gets_no_write_that_a_full_replica_in_sync_refuses(monkeypatch: Any) -> None:
    cluster = TierCluster(3)
    key, applier = cluster.key_of(1), cluster.node(2).sharding.applier
    monkeypatch.setattr(handler, "check_unit", lambda each, parts, *_: FULL if each is applier and parts else DONE)
    cluster.node(2).sharding.replication.inbound.by_node[1].expected = 0
    cluster.send(1, "SET", key, "v")
    cluster.wait(lambda: cluster.stored(key))
    assert 2 not in cluster.node(1).sharding.ring.view.live
