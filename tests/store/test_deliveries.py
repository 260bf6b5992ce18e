"""Pending entries list of a consumer group, ordered by entry ID."""

import random

import pytest

from hypercache.values._frozen_streams import FrozenDeliveries
from hypercache.values.streams import LAST, Deliveries, Pending


def test_deliveries_stay_ordered_across_insertions_and_removals() -> None:
    rng = random.Random(5)
    deliveries = Deliveries()
    expected: dict[tuple[int, int], Pending] = {}
    for step in range(3000):
        # Most entries arrive in order; some are redelivered later.
        entry = (step, 0) if rng.random() < 0.6 else (rng.randrange(step + 1), rng.randrange(2))
        if rng.random() < 0.55:
            deliveries.put(entry, Pending(b"", step, 1))
            expected[entry] = Pending(b"", step, 1)
        else:
            assert deliveries.take(entry) == expected.pop(entry, None)
        if step % 50 == 0 and expected:
            first = (rng.randrange(step + 1), 0)
            assert list(deliveries.in_order()) == sorted(expected.items())
            assert list(deliveries.within(first)) == [each for each in sorted(expected) if each >= first]
            assert list(deliveries.within(first, (step // 2, 1))) == [
                each for each in sorted(expected) if first <= each <= (step // 2, 1)
            ]
            assert deliveries.last_id == max(expected)
            assert len(deliveries.order) <= 2 * len(deliveries) + 20
    assert list(deliveries.within(LAST)) == []


def filled(count: int) -> Deliveries:
    deliveries = Deliveries()
    for number in range(count):
        deliveries.put((number, 0), Pending(b"", 0, 1))
    return deliveries


@pytest.mark.parametrize("count", [100, 2000])
def test_ids_can_be_removed_during_iteration(count: int) -> None:
    deliveries = filled(count)
    assert [deliveries.take(entry) is not None for entry in deliveries.within()] == [True] * count
    assert not deliveries


def test_iteration_visits_each_id_once_while_they_are_claimed_or_removed() -> None:
    deliveries, visited = filled(3000), []
    for entry in deliveries.within():
        visited.append(entry[0])
        pending = deliveries.take(entry)
        if entry[0] % 3:
            deliveries.put(entry, pending)
    assert visited == list(range(3000))


@pytest.mark.parametrize("pattern", ["oldest first", "newest first", "both ends", "random"])
def test_acknowledgements_never_rebuild_a_long_list(pattern: str) -> None:
    numbers = list(range(10_000))
    order = {
        "oldest first": numbers,
        "newest first": numbers[::-1],
        "both ends": [each for pair in zip(numbers, numbers[::-1], strict=True) for each in pair],
        "random": random.Random(1).sample(numbers, len(numbers)),
    }[pattern]
    deliveries = filled(len(numbers))
    ids = deliveries.order
    for number in order[:8000]:
        deliveries.take((number, 0))
    assert deliveries.order is ids
    assert list(deliveries.within()) == sorted(deliveries)


def test_snapshot_keeps_the_ids_that_are_purged() -> None:
    deliveries = filled(3000)
    frozen = FrozenDeliveries(deliveries)
    for number in range(1000):
        deliveries.take((number, 0))
    assert len(deliveries.order) < 2300
    assert list(frozen) == [(number, 0) for number in range(3000)]
