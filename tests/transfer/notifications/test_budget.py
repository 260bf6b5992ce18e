"""Large keys that keep changing are read for a limited share of the time."""

import pytest

from hypercache.limits import MIB
from hypercache.transfer._limits import IMPORT_LARGE_KEY_BYTES
from hypercache.transfer.notifications.budget import ReadBudget


@pytest.mark.parametrize("count", [1, 30])
@pytest.mark.parametrize("seconds", [0.25, 3])
def test_all_large_keys_together_are_read_for_5_percent_of_the_time(count, seconds):
    budget, keys, reads = ReadBudget(), [(0, b"%d" % i) for i in range(count)], []
    for key in keys:
        budget.on_read(key, 20 * MIB, seconds, 0)
    for now in range(3000):
        assert budget.hold_back(keys, now) == set(keys)
        for key in budget.take(now):
            budget.on_read(key, 20 * MIB, seconds, now + seconds)
            budget.charge(seconds, now)
            reads.append(key)
    assert len(reads) * seconds == 150
    assert set(reads) == set(keys)


@pytest.mark.parametrize(("size", "changed_at"), [(IMPORT_LARGE_KEY_BYTES - 1, 1), (MIB, 11)])
def test_small_key_or_rare_change_is_not_held_back(size, changed_at):
    budget = ReadBudget()
    budget.on_read((0, b"key"), size, 0.01, 0)
    assert not budget.hold_back([(0, b"key")], changed_at)
