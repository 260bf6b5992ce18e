"""The collections of Python's garbage collector stay short."""

import gc
import weakref
from itertools import count

import pytest

from hypercache.limits import MIB
from hypercache.roles.process import _gc_pacer
from hypercache.roles.process._gc_pacer import GcPacer


@pytest.fixture
def visited():
    """Return the number of young objects of each collection. Earlier objects are frozen, as in a node."""
    counts, thresholds = [], gc.get_threshold()

    def note(phase, info):
        if phase == "start":
            counts.append(sum(len(gc.get_objects(each)) for each in range(min(info["generation"], 1) + 1)))

    gc.freeze()
    gc.collect()
    gc.set_threshold(5000, 3, 900)
    gc.callbacks.append(note)
    yield counts
    gc.callbacks.remove(note)
    gc.set_threshold(*thresholds)
    gc.unfreeze()


def pacer(used=0, excess=0):
    """Return a pacer to which each collection of generation 0 takes 1 ms."""
    return GcPacer(timer=count(0, 0.001).__next__, used_bytes=lambda: used, excess_bytes=lambda: excess)


def test_young_generations_stay_small_while_new_values_replace_old_ones(visited):
    values, paced = [[] for _ in range(50_000)], pacer()
    gc.collect()
    visited.clear()
    for number in range(len(values)):
        values[number] = []
        if number % 1000 == 0:
            paced.tick()
    gc.collect(1)
    assert max(visited) < len(values) / 10


@pytest.mark.parametrize(
    ("used", "excess", "is_collected"),
    [(0, 16 * MIB, False), (0, 17 * MIB, True), (400 * MIB, 100 * MIB, False), (400 * MIB, 101 * MIB, True)],
)
def test_old_objects_are_collected_only_if_the_process_is_much_larger_than_its_data(
    visited, monkeypatch, used, excess, is_collected
):
    monkeypatch.setattr(_gc_pacer, "GC_FULL_AFTER_COUNT", 1)
    gc.set_threshold(5000, 3, 1)
    cycle, paced = lambda: None, pacer(used, excess)
    cycle.itself, reference = cycle, weakref.ref(cycle)
    for _ in range(10):
        paced.tick()
    del cycle
    kept = [[] for _ in range(50_000)]
    assert (reference() is None, len(kept)) == (False, 50_000)
    for _ in range(10):
        paced.tick()
    assert (reference() is None) == is_collected


def test_memory_of_removed_keys_causes_no_full_collection(visited, monkeypatch):
    monkeypatch.setattr(_gc_pacer, "GC_FULL_AFTER_COUNT", 1)
    sizes, full_counts = [0, 0], []
    paced = GcPacer(timer=count(0, 0.001).__next__, used_bytes=lambda: sizes[0] * MIB, excess_bytes=lambda: sizes[1] * MIB)
    # The data and the excess: after a flush, after its memory was returned, and with garbage.
    for sizes[:] in ([400, 0], [0, 400], [0, 10], [0, 30]):
        before = gc.get_stats()[2]["collections"]
        for _ in range(10):
            paced.tick()
        full_counts.append(gc.get_stats()[2]["collections"] - before)
    assert list(map(bool, full_counts)) == [False, False, False, True]
