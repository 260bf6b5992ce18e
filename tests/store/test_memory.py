"""Accuracy of a store's memory accounting."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.store.stores import NOW, after, make, never

MEASURE = """
import random, sys, psutil
sys.path.insert(0, {root!r})
from hypercache.store import Store, built_in_policies
from hypercache.store import defragmenter as defragmentation
process = psutil.Process()
store = Store("s", origin=1 << 63, rng=random.Random(1), policy=built_in_policies()[{policy!r}])
store.advance(1_800_000_000_000)
before, counted = process.memory_info().rss, store.used_bytes()
{body}
# The tables of all slots have outgrown their first blocks. Those belong to no key, and defragmentation returns them.
defragmentation.DEFRAG_THRESHOLD_PERCENT = 0
defragmenter = defragmentation.Defragmenter()
for _ in range(3):
    list(defragmenter.steps(lambda: [store.table], float))
defragmenter.purge()
print((store.used_bytes() - counted) / (process.memory_info().rss - before), (process.memory_info().rss - before) / {count})
"""
FILL = """
for number in range({count}):
    store.put(b"%0{key}d" % number, bytes({value}), {deadline})
"""
DELETE = """
store.dirty = {}
for number in range(300_000):
    store.put(b"%016d" % number, b"v")
    store.delete(b"%016d" % number)
    store.dirty.clear()
"""


def measured(body: str, count: int, policy: str = "none") -> tuple[float, float]:
    """Return the accounted share of the process's RSS growth after defragmentation, and the growth per key in bytes."""
    script = MEASURE.format(root=str(Path(__file__).parents[2]), body=body, count=count, policy=policy)
    run = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    ratio, each = map(float, run.stdout.split())
    return ratio, each


@pytest.mark.medium
@pytest.mark.parametrize(
    ("count", "key", "value", "deadline", "policy"),
    [
        pytest.param(20_000, 16, 10_000, "0", "none", id="large"),
        pytest.param(400_000, 8, 4, "0", "none", id="tiny"),
        pytest.param(300_000, 16, 100, "1_900_000_000_000 + number", "none", id="expiring"),
        pytest.param(300_000, 16, 100, "0", "lfu", id="counted"),
        pytest.param(100_000, 16, 600, "0", "none", id="above what the allocator calls small"),
    ],
)
def test_memory_is_accounted_within_ten_per_cent(count: int, key: int, value: int, deadline: str, policy: str) -> None:
    ratio, _ = measured(FILL.format(count=count, key=key, value=value, deadline=deadline), count, policy)
    assert 0.9 < ratio < 1.1


@pytest.mark.slow
def test_a_million_small_keys_use_less_memory_than_redis() -> None:
    ratio, each = measured(FILL.format(count=1_000_000, key=16, value=100, deadline="0"), 1_000_000)
    assert 0.95 < ratio < 1.05
    # redis-server 7 uses 190 bytes per key.
    assert each < 175


@pytest.mark.slow
def test_tombstones_are_accounted_within_ten_per_cent() -> None:
    ratio, _ = measured(DELETE, 300_000)
    assert 0.9 < ratio < 1.1


def test_deleted_keys_are_no_longer_accounted() -> None:
    store = make("lfu")
    empty = store.used_bytes()
    for number in range(1000):
        store.put(b"%d" % number, bytes(number), NOW + 50 if number % 2 else 0)
    for number in range(1000):
        assert (store.memory_of(b"%d" % number) or 0) > number
        store.delete(b"%d" % number)
    assert store.used_bytes() == empty


def test_flushed_memory_is_accounted_until_it_is_freed() -> None:
    store = make()
    empty = store.used_bytes()
    for number in range(5000):
        store.put(b"%d" % number, bytes(100))
    full = store.used_bytes()
    store.flush()
    assert store.used_bytes() > full * 0.9
    store.maintain(after(5))
    assert full * 0.4 < store.used_bytes() < full * 0.7
    store.maintain(never)
    assert store.used_bytes() == empty


def test_a_small_store_is_small() -> None:
    store = make()
    assert store.used_bytes() < 200_000
    for number in range(10):
        store.put(b"%d" % number, b"v")
    assert store.used_bytes() < 400_000
    store.flush()
    assert store.used_bytes() < 200_000


@pytest.mark.medium
def test_hundreds_of_empty_stores_cost_little() -> None:
    _, each = measured("stores = [Store('s', origin=1, rng=random.Random(1)) for _ in range(256)]", 256)
    assert each < 150_000
