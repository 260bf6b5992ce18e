"""Pending entries list of a consumer group, ordered by entry ID."""

from __future__ import annotations

import random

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


def test_ids_can_be_removed_during_iteration() -> None:
    deliveries = Deliveries()
    for number in range(100):
        deliveries.put((number, 0), Pending(b"", 0, 1))
    assert [deliveries.take(entry) is not None for entry in deliveries.within()] == [True] * 100
    assert not deliveries
