"""A replica that lacks something, and a ring that changes while it asks for that."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any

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
    """The node of a replica: its questions wait for their answers."""

    own_id = 1
    keeping = NoPersistence()
    replay = None

    def __init__(self) -> None:
        self.version = 7
        self.asked: list[tuple[QuorumPull, Callable[[Any], None]]] = []
        self.told: list[Any] = []

    def is_linked(self, node_id: int) -> bool:
        return True

    def call_later(self, function: Callable[..., None], *arguments: Any) -> None:
        function(*arguments)

    def ask(self, node_id: int, message: Any, sink: Callable[[Any], None]) -> bool:
        assert node_id == PRIMARY
        self.asked.append((message, sink))
        return True

    def tell(self, node_id: int, message: Any) -> None:
        self.told.append(message)


class Lacking:
    """A replica that its primary has found to lack a record."""

    def __init__(self) -> None:
        self.node = Node()
        node: Any = self.node
        keyspace = Keyspace(origin=1, rng=random.Random(1))
        self.store = keyspace.stores["default"]
        self.replica = QuorumReplica(node, keyspace, self.store, SlotViews())
        compared = ComparedSlots(EPOCH, False, slots_as_bytes([SLOT]), digests_as_bytes([1]))
        self.replica.compare(PRIMARY, QuorumCompare(self.node.version, "default", (compared,)))

    def answer(self, answer: Any = None) -> None:
        """Answer the oldest question; with the record by default."""
        _, sink = self.node.asked.pop(0)
        sink(answer or QuorumRecords(1, (LevelSlot(SLOT, EPOCH),), (QuorumRecord(0, 1 << 16, PRIMARY, 0, KEY, b"v"),)))


def test_an_answer_by_a_former_version_of_the_ring_is_asked_for_again() -> None:
    lacking = Lacking()
    lacking.node.version += 1
    lacking.replica.resume()
    lacking.answer()
    assert lacking.store.record(KEY) is None
    assert [message.view for message, _ in lacking.node.asked] == [8]
    lacking.answer()
    assert lacking.store.record(KEY).value == b"v"
    assert lacking.replica.caught_up[SLOT]
    assert not lacking.node.asked


def test_what_a_primary_refuses_is_asked_for_in_the_next_version_of_the_ring() -> None:
    lacking = Lacking()
    lacking.answer(GenericError(ErrorCode.STALE_RING, 0, "version 7 of the ring is over"))
    # Not before: it would be refused as often as it is asked.
    assert not lacking.node.asked
    lacking.node.version += 1
    lacking.replica.resume()
    lacking.answer()
    assert lacking.replica.caught_up[SLOT]
    assert len(lacking.node.told) == 1
