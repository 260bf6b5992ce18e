"""Replica catch-up across a ring change."""

import random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from hypercache.replication.quorum.contracts import NoPersistence
from hypercache.replication.quorum.model.views import SlotViews
from hypercache.replication.quorum.replica import QuorumReplica
from hypercache.replication.quorum.slot_columns import digests_as_bytes, slots_as_bytes
from hypercache.slots import slot_of
from hypercache.store import Keyspace
from hypercache.wire import ErrorCode
from hypercache.wire.messages import (
    ComparedSlots,
    GenericError,
    LevelSlot,
    QuorumCompare,
    QuorumPull,
    QuorumRecord,
    QuorumRecords,
)

if TYPE_CHECKING:
    from collections.abc import Callable

KEY = b"key"
SLOT = slot_of(KEY)
PRIMARY = 2
EPOCH = 5


class Node:
    """Fake node of a replica. Queues its requests until the test answers them."""

    own_id = 1
    persistence = NoPersistence()
    replay = None

    def __init__(self) -> None:
        self.version = 7
        self.requests: list[tuple[QuorumPull, Callable[[Any], None]]] = []
        self.notifications: list[Any] = []

    def seconds(self) -> float:
        return 0.0

    def is_linked(self, node_id: int) -> bool:
        return True

    def call_later(self, function: Callable[..., None], *arguments: Any) -> None:
        function(*arguments)

    def request(self, node_id: int, message: Any, sink: Callable[[Any], None]) -> bool:
        assert node_id == PRIMARY
        self.requests.append((message, sink))
        return True

    def notify(self, node_id: int, message: Any) -> None:
        self.notifications.append(message)


class LaggingReplica:
    """Replica that is missing one of its primary's records."""

    def __init__(self) -> None:
        self.node = Node()
        node: Any = self.node
        keyspace = Keyspace(origin=1, rng=random.Random(1))
        self.store = keyspace.stores["default"]
        self.replica = QuorumReplica(node, keyspace, self.store, SlotViews())
        compared = ComparedSlots(EPOCH, False, slots_as_bytes([SLOT]), digests_as_bytes([1]))
        self.replica.compare(PRIMARY, QuorumCompare(self.node.version, "default", (compared,)))

    def respond(self, response: Any = None) -> None:
        """Answer the oldest request, by default with the record."""
        _, sink = self.node.requests.pop(0)
        sink(response or QuorumRecords(1, (LevelSlot(SLOT, EPOCH),), (QuorumRecord(0, 1 << 16, PRIMARY, 0, KEY, b"v"),)))


def test_pull_is_repeated_if_answered_under_an_old_ring_version() -> None:
    lagging = LaggingReplica()
    lagging.node.version += 1
    lagging.replica.resume()
    lagging.respond()
    assert lagging.store.record(KEY) is None
    assert [message.view for message, _ in lagging.node.requests] == [8]
    lagging.respond()
    assert lagging.store.record(KEY).value == b"v"
    assert lagging.replica.caught_up[SLOT]
    assert not lagging.node.requests


def test_refused_pull_is_retried_in_the_next_ring_version() -> None:
    lagging = LaggingReplica()
    lagging.respond(GenericError(ErrorCode.STALE_RING, 0, "version 7 of the ring is over"))
    # An earlier retry would be refused again.
    assert not lagging.node.requests
    lagging.node.version += 1
    lagging.replica.resume()
    lagging.respond()
    assert lagging.replica.caught_up[SLOT]
    assert len(lagging.node.notifications) == 1


def test_pull_that_could_not_be_sent_is_retried() -> None:
    lagging = LaggingReplica()
    lagging.respond(GenericError(ErrorCode.STALE_RING, 0, "version 7 of the ring is over"))
    with patch.object(lagging.node, "request", return_value=False):
        lagging.replica.resume()
    lagging.replica.resume()
    lagging.respond()
    assert lagging.replica.caught_up[SLOT]


def test_the_wait_for_takeovers_does_not_begin_again_with_each_slot() -> None:
    lagging = LaggingReplica()

    def probe(seconds: float, slot: int, epoch: int) -> float:
        lagging.node.seconds = lambda: seconds
        compared = ComparedSlots(epoch, False, slots_as_bytes([slot]), digests_as_bytes([0]))
        lagging.replica.compare(PRIMARY, QuorumCompare(lagging.node.version, "default", (compared,)))
        return lagging.replica.takeover_seen_at

    assert [probe(1, 1, 0), probe(2, 2, 0), probe(3, 1, EPOCH), probe(4, 2, EPOCH), probe(5, 3, 0)] == [1, 1, 1, 1, 5]
