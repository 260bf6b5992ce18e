"""Values larger than a frame are replicated atomically to every replica of their slot."""

from typing import TYPE_CHECKING

import pytest

from tests.replication.test_ring import ReplicaRing

if TYPE_CHECKING:
    from tests.cluster.network import Network

FRAME = 2048
LONG = bytes(range(256)) * 400
LONGER = LONG[::-1] * 8


@pytest.fixture
def two(net: Network) -> ReplicaRing:
    return ReplicaRing(net, 2, 2, max_frame=FRAME)


def test_a_value_longer_than_a_frame_reaches_its_replicas(two: ReplicaRing) -> None:
    two.write([b"k"], LONG)
    two.net.until(lambda: all(node.store().peek(b"k") == LONG for node in two.nodes))
    assert not any(feed.oversized for node in two.nodes for feed in node.replicator.feeds.values())


def test_later_writes_do_not_overtake_a_fragmented_value(two: ReplicaRing) -> None:
    primary = two.primary(b"k")
    other = next(node for node in two.nodes if node is not primary)
    primary.store().put(b"k", LONGER)
    two.net.run(0.01)
    primary.store().put(b"short", b"v")
    two.net.until(lambda: other.store().peek(b"short"))
    assert other.store().peek(b"k") == LONGER
    assert not primary.replicator.feeds[other.identity.node_id].failures


def test_interrupted_large_value_is_resent_after_reconnect(two: ReplicaRing) -> None:
    primary = two.primary(b"k")
    other = next(node for node in two.nodes if node is not primary)
    primary.store().put(b"k", LONG)
    two.quiet()
    primary.store().put(b"k", LONGER)
    two.net.run(0.03)
    assert other.peers.parts.held > len(LONGER)
    two.away(other)
    assert other.store().peek(b"k") == LONG
    assert not other.peers.parts.held
    two.back()
    two.net.until(lambda: other.store().peek(b"k") == LONGER)


def test_new_holder_pulls_large_values(two: ReplicaRing) -> None:
    one, other = two.nodes
    two.ring.become([one])
    keys = [b"%d" % number for number in range(8)]
    two.write(keys, LONG)
    two.quiet()
    assert not other.contents()
    two.ring.become([one], pending=two.nodes)
    two.net.until(lambda: all(other.store().peek(key) == LONG for key in keys), 30)
    two.quiet()
