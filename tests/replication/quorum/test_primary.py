"""Quorum primary with slow replicas."""

import random
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.replication.quorum._limits import QUORUM_COMPARE_COUNT, QUORUM_TICK_SECONDS
from hypercache.replication.quorum.contracts import NoPersistence
from hypercache.replication.quorum.model.views import Acting, SlotViews
from hypercache.replication.quorum.primary import QuorumPrimary
from hypercache.replication.quorum.slot_columns import slots_as_bytes, slots_of_bytes
from hypercache.store import Keyspace
from hypercache.wire.messages import HeldSlots, QuorumCompare, QuorumCompared

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.all_slots
VIEW = 7
LEVEL = 5
SLOTS = range(3000)
REPLICAS = (2, 3)


class SlowReplicas:
    """Fake node of a primary. Queues its requests until the test answers them."""

    own_id = 1
    version = VIEW
    persistence = NoPersistence()

    def __init__(self) -> None:
        self.time = 100.0
        self.asked: list[tuple[int, int]] = []
        self.waiting: list[tuple[QuorumCompare, Callable[[Any], None]]] = []

    def seconds(self) -> float:
        return self.time

    def is_linked(self, node_id: int) -> bool:
        return True

    def schedule_send(self) -> None:
        """Do nothing, so that requests are sent only on the next tick."""

    def request(self, node_id: int, message: Any, sink: Callable[[Any], None]) -> bool:
        assert isinstance(message, QuorumCompare)
        self.asked += [(node_id, slot) for each in message.slots for slot in slots_of_bytes(each.slots)]
        self.waiting.append((message, sink))
        return True


@pytest.mark.medium
def test_requests_to_slow_replicas_are_resent_only_after_link_loss() -> None:
    node: Any = SlowReplicas()
    store = Keyspace(origin=1, rng=random.Random(1)).stores["default"]
    primary = QuorumPrimary(node, store, SlotViews(), outbox_max=10)

    def run(seconds: float) -> None:
        for _ in range(round(seconds / QUORUM_TICK_SECONDS)):
            node.time += QUORUM_TICK_SECONDS
            primary.tick(node.time)
            primary.send()

    primary.begin(SLOTS, Acting(VIEW, VIEW, 1, (1, *REPLICAS)), until=0.0, former=None)
    run(4.0)
    every = len(SLOTS) * len(REPLICAS)
    assert len(node.asked) == every
    # The links drop and reconnect.
    lost, node.waiting = node.waiting, []
    for _, sink in lost:
        sink(None)
    run(1.0)
    assert len(node.asked) == 2 * every
    while node.waiting:
        answers, node.waiting = node.waiting, []
        for message, sink in answers:
            sink(QuorumCompared(tuple(HeldSlots(each.tenure or 1, True, each.slots) for each in message.slots)))
        run(0.2)
    assert sum(primary.owned) == len(SLOTS)


class ProbingPrimary:
    """Primary of some slots, with its pending requests to replicas."""

    def __init__(self) -> None:
        node: Any = SlowReplicas()
        self.node = node
        store = Keyspace(origin=1, rng=random.Random(1)).stores["default"]
        synced = SlotViews()
        for slot in SLOTS:
            synced.reach(slot, LEVEL)
        self.primary = QuorumPrimary(node, store, synced, outbox_max=10)
        self.primary.begin(SLOTS, Acting(VIEW, VIEW, 1, (1, *REPLICAS)), until=0.0, former=None)

    def answer(self, level: int = LEVEL, but: tuple[int, ...] = ()) -> None:
        """Answer all pending requests. Unsettled slots report the synced epoch ``level``, or none if they are in ``but``."""
        self.primary.send()
        answers, self.node.waiting = self.node.waiting, []
        for message, sink in answers:
            held = []
            for each in message.slots:
                slots = slots_of_bytes(each.slots)
                others = [slot for slot in slots if each.tenure or slot not in but]
                held.append(HeldSlots(each.tenure or level, True, slots_as_bytes(others)))
                held.append(HeldSlots(0, True, slots_as_bytes([slot for slot in slots if slot not in others])))
            sink(QuorumCompared(tuple(held)))


def test_slots_with_equal_responses_take_over_as_one_group() -> None:
    asked = ProbingPrimary()
    for _ in range(3):
        asked.answer()
    assert sum(asked.primary.owned) == len(SLOTS)
    assert not any(asked.primary.unserved)
    # One group per compare message.
    assert len(asked.primary.epoch_groups.items()) <= 1 + len(SLOTS) // QUORUM_COMPARE_COUNT


def test_slot_with_a_different_response_leaves_its_group() -> None:
    asked = ProbingPrimary()
    primary = asked.primary
    # No replica has a synced epoch for slot 7, so that slot has no majority.
    asked.answer(but=(7,))
    asked.answer(but=(7,))
    assert [slot for slot in SLOTS if not primary.owned[slot]] == [7]
    assert [slot for slot in SLOTS if primary.unserved[slot]] == [7]
    assert "2 of the 3 replicas of hash slot 7 " in primary.refusal(7)
    assert primary.refusal(8) == ""
    primary.step_down([7, 8])
    assert primary.epochs.keys() == set(SLOTS) - {7, 8}
    assert not any((primary.owned[7], primary.unserved[7], primary.owned[8], primary.unserved[8]))


def test_restarted_takeover_ignores_responses_to_earlier_requests() -> None:
    asked = ProbingPrimary()
    primary = asked.primary
    primary.send()
    before, asked.node.waiting = asked.node.waiting, []
    primary.step_down([5])
    primary.begin([5], Acting(VIEW, VIEW, 1, (1, *REPLICAS)), until=0.0, former=None)
    for message, sink in before:
        sink(QuorumCompared(tuple(HeldSlots(LEVEL, True, each.slots) for each in message.slots)))
    asked.answer(0)
    assert [slot for slot in SLOTS if not primary.owned[slot]] == [5]
