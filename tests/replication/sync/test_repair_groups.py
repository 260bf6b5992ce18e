"""A round of repair groups a primary's slots by their current, pending and former replicas."""

import random

import pytest

from hypercache.replication.sync.repair import _group
from hypercache.ring import RingMember, SlotTable, View
from hypercache.slots import SLOTS

OWN = 1


@pytest.mark.parametrize("seed", range(8))
def test_each_slot_is_in_the_group_of_its_own_replicas(seed: int) -> None:
    rng = random.Random(seed)
    count = rng.randint(1, 3)
    current, pending, former = (
        SlotTable.of([RingMember(node, 8) for node in (OWN, *rng.sample(range(2, 7), rng.randint(1, 3)))], 3) for _ in range(3)
    )
    view = View(current, OWN, range(1, 7), pending=pending if seed % 2 else None)
    expected = {}
    for slot in range(SLOTS):
        if view.primaries_by(count)[slot] == OWN and view.targets(slot, count):
            holders = frozenset(current.lists[slot] + former.lists[slot])
            expected.setdefault((view.targets(slot, count), holders), []).append(slot)
    steps = _group(view, count, (current, former))
    with pytest.raises(StopIteration) as end:
        while True:
            next(steps)
    assert end.value.value == expected
