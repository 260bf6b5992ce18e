"""Batched acks between peers that both support them."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.limits import JOINT_ANSWERS_COUNT
from hypercache.replication.stream.batched_acks import handle_batched_acks
from hypercache.wire.messages import RecordsTaken, ReplicateResponse
from tests.replication.test_ring import ReplicaRing

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Replica


@pytest.fixture
def pair(net: Network) -> ReplicaRing:
    cluster = ReplicaRing(net, 2, 2)
    cluster.quiet()
    return cluster


def answers(node: Replica) -> int:
    return node.metrics.meter(ReplicateResponse.TYPE).sent + node.metrics.meter(RecordsTaken.TYPE).sent


def tell(node: Replica, count: int) -> None:
    """Write ``count`` keys and replicate each in its own message."""
    for number in range(count):
        node.store().put(b"%d" % number, b"v")
        node.net.clock.advance(0)


def test_requests_within_a_few_milliseconds_share_one_ack(pair: ReplicaRing) -> None:
    writer, reader = pair.nodes
    before = answers(reader)
    tell(writer, 20)
    feed = writer.replicator.feeds[reader.identity.node_id]
    assert len(feed.window) == 20
    # The ack is delayed only briefly, because no further request may follow.
    pair.net.until(lambda: feed.is_in_sync)
    assert answers(reader) - before == 1
    assert len(pair.held(reader)) == 20


def test_flush_gets_its_acks_immediately(pair: ReplicaRing, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.replication.stream.batched_acks.JOINT_ANSWERS_SECONDS", 60.0)
    writer, reader = pair.nodes
    before = answers(reader)
    tell(writer, 3)
    done: list[Any] = []
    writer.replicator.flush().addCallback(done.append)
    pair.net.until(lambda: done, 1.0)
    # The compiled core acknowledges the request for acks in the same message.
    assert answers(reader) - before == 1


def test_ack_batch_size_is_limited(pair: ReplicaRing) -> None:
    writer, reader = pair.nodes
    writer.replicator.feeds[reader.identity.node_id].window.max_count = 4 * JOINT_ANSWERS_COUNT
    before = answers(reader)
    tell(writer, 3 * JOINT_ANSWERS_COUNT)
    pair.quiet()
    assert answers(reader) - before == 3


def test_a_full_window_asks_for_acks_once(pair: ReplicaRing) -> None:
    writer, reader = pair.nodes
    feed = writer.replicator.feeds[reader.identity.node_id]
    tell(writer, 2 * feed.window.max_count)
    assert len(feed.window) == feed.window.max_count + 1


def test_truncated_request_number_is_ignored(pair: ReplicaRing) -> None:
    writer, reader = pair.nodes
    link = writer.replicator.link_to(reader.identity.node_id)
    heard: list[Any] = []
    link.exchanges.expect(7, ReplicateResponse.TYPE, lambda number, answer: heard.append((number, answer)), 9.0)
    handle_batched_acks(link, RecordsTaken(bytes([0, 0, 0, 7, 0, 0])))
    assert heard == [(7, ReplicateResponse(0, 0))]
