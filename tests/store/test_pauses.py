"""Event loop pauses with many keys, measured in thread CPU time relative to writes in the same run."""

import gc
import time
from typing import TYPE_CHECKING

import pytest

from tests.store.stores import NOW, make, make_keyspace, never, store_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.store import Store

# This many writes take 15 to 20 ms on current hardware, the longest pause allowed. `benchmarks peers` reports the times.
PAUSE_MAX_WRITES = 10_000
TEND_SECONDS = 0.005
KEYS = 1_000_000
BATCH = 50


@pytest.fixture(autouse=True)
def thresholds_of_a_node() -> Iterator[None]:
    """The other tests collect garbage more rarely than a node, and so with longer pauses."""
    before = gc.get_threshold()
    gc.set_threshold(20_000, 20, 50)
    yield
    gc.set_threshold(*before)


class Stopwatch:
    """Records the longest call of each operation and compares it with the pause limit."""

    def __init__(self) -> None:
        self.longest: dict[str, float] = {}
        self._written_count = 0
        self._writing_seconds = 0.0

    def time(self, what: str, call: Callable[..., object], *arguments: object) -> float:
        started = time.thread_time()
        call(*arguments)
        taken = time.thread_time() - started
        self.longest[what] = max(self.longest.get(what, 0.0), taken)
        return taken

    def write(self, store: Store, name: bytes, first: int, deadline: int = 0) -> None:
        """Time a batch of writes, the baseline for all other operations."""
        self._writing_seconds += self.time("write", write, store, name, first, deadline)
        self._written_count += BATCH

    def too_long(self) -> dict[str, float]:
        """Return the operations that exceeded the pause limit."""
        bound = self._writing_seconds / self._written_count * PAUSE_MAX_WRITES
        return {what: seconds for what, seconds in self.longest.items() if seconds >= bound}

    def maintain(self, what: str, store: Store, done: Callable[[], bool]) -> None:
        for _ in range(5000):
            if done():
                return
            self.time(what, store.maintain, past(time.thread_time() + TEND_SECONDS))
        pytest.fail(f"{what} does not end")


def past(end: float) -> Callable[[], bool]:
    return lambda: time.thread_time() > end


def write(store: Store, name: bytes, first: int, deadline: int = 0) -> None:
    for number in range(first, first + BATCH):
        store.put(b"%s%012d" % (name, number), bytes(100), deadline)


def evict(store: Store) -> None:
    for _ in range(BATCH):
        store.evict_one()


def life_of_a_million_keys() -> dict[str, float]:
    """Write, evict, expire and flush a million keys. Return the operations that exceeded the pause limit."""
    watch = Stopwatch()
    store = make("lru", replicating=True)
    journal = store.dirty
    assert journal is not None
    for first in range(0, KEYS, BATCH):
        watch.write(store, b"k", first)
        journal.clear()
    assert len(store) == KEYS
    for _ in range(2000):
        watch.time("evict", evict, store)
    store.advance(NOW + 1)
    for first in range(0, KEYS, BATCH):
        watch.write(store, b"k", first, NOW + 500 + first % 1000)
        journal.clear()
    store.advance(NOW + 5000)
    watch.maintain("expire", store, lambda: not len(store))
    # The store now has a million tombstones.
    for first in range(0, KEYS // 4, BATCH):
        watch.write(store, b"k", first)
        journal.clear()
    flushed = store.next_stamp()
    write(store, b"late", 0)
    watch.time("flush from elsewhere", store.apply_flush, flushed)
    watch.maintain("free", store, lambda: not store.release_one())
    assert len(store) == BATCH
    watch.time("flush", store.flush)
    watch.maintain("free", store, lambda: not store.release_one())
    return watch.too_long()


@pytest.mark.trial
@pytest.mark.alone
@pytest.mark.parametrize("frozen", [pytest.param(False, marks=pytest.mark.long), True], ids=["collected", "frozen"])
def test_no_long_pause_while_writing_evicting_expiring_and_flushing_a_million_keys(frozen: bool) -> None:
    assert gc.isenabled()
    gc.collect()
    if frozen:
        gc.freeze()
    try:
        # Use the better of two runs, because a shared machine adds noise.
        too_long = life_of_a_million_keys() and life_of_a_million_keys()
    finally:
        gc.unfreeze()
    assert not too_long


def test_records_are_not_tracked_by_the_garbage_collector() -> None:
    store = make("lfu", replicating=True)
    gc.collect()
    before = len(gc.get_objects())
    for number in range(50_000):
        store.put(b"%d" % number, bytes(20), NOW + 5 if number % 2 else 0)
    gc.collect()
    assert len(gc.get_objects()) - before < 1000


def short_records_freed() -> dict[str, float]:
    """Free a million records small enough that the allocator defers coalescing. Return the operations that were too slow."""
    store = make()
    watch = Stopwatch()
    watch.write(store, b"k", 0)
    for number in range(KEYS):
        store.put(b"short %d" % number, bytes(50))
    store.flush()
    while store.table.used_bytes > KEYS:
        watch.time("free", store.release_one)
    watch.time("ask for memory", bytearray, 5000)
    return watch.too_long()


@pytest.mark.trial
@pytest.mark.alone
def test_deferred_allocator_work_causes_no_long_pause() -> None:
    # The better of two runs counts, as above.
    assert not (short_records_freed() and short_records_freed())


def room_made_under_a_lowered_bound() -> dict[str, float]:
    """Evict after a large reduction of maxmemory. Return the operations that exceeded the pause limit."""
    keyspace = make_keyspace("lru")
    store = store_of(keyspace, 0)
    watch = Stopwatch()
    for first in range(0, 100_000, BATCH):
        watch.write(store, b"k", first)
    keyspace.maxmemory = keyspace.used_bytes() // 5
    for number in range(400):
        keyspace.advance(NOW + number)
        watch.time("make room", keyspace.make_room, store)
    assert keyspace.used_bytes() <= keyspace.maxmemory
    return watch.too_long()


@pytest.mark.trial
@pytest.mark.alone
def test_large_maxmemory_reduction_stalls_no_write() -> None:
    # The better of two runs counts, as above.
    assert not (room_made_under_a_lowered_bound() and room_made_under_a_lowered_bound())


def test_flush_returns_immediately_and_frees_memory_incrementally() -> None:
    store = make()
    watch = Stopwatch()
    for first in range(0, 100_000, BATCH):
        watch.write(store, b"k", first)
    watch.time("flush", store.flush)
    assert not watch.too_long()
    assert len(store) == 0
    calls = 0

    def at_the_tenth() -> bool:
        nonlocal calls
        calls += 1
        return calls == 10

    store.maintain(at_the_tenth)
    assert calls == 10
    store.maintain(never)
    assert calls == 10
