"""No call stops the loop for long, whatever the number of keys: measured against writes in the same run, by this thread's time."""

from __future__ import annotations

import ctypes
import gc
import os
import platform
import subprocess
import sys
import time
from typing import TYPE_CHECKING

import pytest

from hypercache.core import COMPILED
from tests.store.stores import NOW, make, make_keyspace, never, store_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store import Store

# So many take 15 to 20 ms on a machine of today, the longest pause that is allowed; `benchmarks peers` tells the times.
PAUSE_MAX_WRITES = 10_000
TEND_SECONDS = 0.005
KEYS = 1_000_000
BATCH = 50


class Stopwatch:
    """The longest time that a call took, by what it did, and how long it may take."""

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
        """Time a batch of writes, which all else is measured against."""
        self._writing_seconds += self.time("write", write, store, name, first, deadline)
        self._written_count += BATCH

    def too_long(self) -> dict[str, float]:
        """Return what took longer than it may."""
        bound = self._writing_seconds / self._written_count * PAUSE_MAX_WRITES
        return {what: seconds for what, seconds in self.longest.items() if seconds >= bound}

    def tend(self, what: str, store: Store, done: Callable[[], bool]) -> None:
        for _ in range(5000):
            if done():
                return
            self.time(what, store.tend, past(time.thread_time() + TEND_SECONDS))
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
    """Return what took too long in it."""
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
    watch.tend("expire", store, lambda: not len(store))
    # A million tombstones by now.
    for first in range(0, KEYS // 4, BATCH):
        watch.write(store, b"k", first)
        journal.clear()
    flushed = store.next_stamp()
    write(store, b"late", 0)
    watch.time("flush from elsewhere", store.apply_flush, flushed)
    watch.tend("free", store, lambda: not store.release_one())
    assert len(store) == BATCH
    watch.time("flush", store.flush)
    watch.tend("free", store, lambda: not store.release_one())
    return watch.too_long()


@pytest.mark.trial
@pytest.mark.parametrize("frozen", [pytest.param(False, marks=pytest.mark.long), True], ids=["collected", "frozen"])
def test_nothing_takes_long_while_a_million_keys_are_written_evicted_expired_and_flushed(frozen: bool) -> None:
    assert gc.isenabled()
    gc.collect()
    if frozen:
        gc.freeze()
    try:
        # A machine that others use can take the processor away in the midst of anything: the better of two runs counts.
        too_long = life_of_a_million_keys() and life_of_a_million_keys()
    finally:
        gc.unfreeze()
    assert not too_long


@pytest.mark.skipif(not COMPILED, reason="the table in Python is short, not light")
def test_records_are_nothing_to_the_garbage_collector() -> None:
    store = make("lfu", replicating=True)
    gc.collect()
    before = len(gc.get_objects())
    for number in range(50_000):
        store.put(b"%d" % number, bytes(20), NOW + 5 if number % 2 else 0)
    gc.collect()
    assert len(gc.get_objects()) - before < 1000


def short_records_freed() -> dict[str, float]:
    """Return what took too long of freeing a million records, each so short that the allocator puts off what is to be done then."""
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
@pytest.mark.skipif(not COMPILED, reason="records of Python's are not the allocator's")
def test_the_allocator_puts_off_nothing_that_takes_long() -> None:
    # The better of two runs counts, as above.
    assert not (short_records_freed() and short_records_freed())


def room_made_under_a_lowered_bound() -> dict[str, float]:
    """Return what took too long of the writes' waits for room, under a bound that was lowered far."""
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
def test_a_bound_that_is_lowered_far_stops_no_write() -> None:
    # The better of two runs counts, as above.
    assert not (room_made_under_a_lowered_bound() and room_made_under_a_lowered_bound())


@pytest.mark.skipif(not COMPILED, reason="in Python memory comes back at once")
def test_a_flush_takes_no_time_and_the_memory_comes_back_in_steps() -> None:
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

    store.tend(at_the_tenth)
    assert calls == 10
    store.tend(never)
    assert calls == 10


M_TRIM_THRESHOLD = -1
KEPT_BYTES = 40 << 20
STEP_MAX_BYTES = 12 << 20


def steps_of_the_heap() -> None:
    """Print by how many bytes the allocator has less memory after a flush of `KEPT_BYTES`, and how many of them went at once."""
    libc = ctypes.CDLL(None)
    libc.sbrk.restype = ctypes.c_void_p
    # Its default, which otherwise grows with whatever was freed before: what Python reads as it starts, for one.
    libc.mallopt(M_TRIM_THRESHOLD, 128 << 10)
    store = make()
    for number in range(KEPT_BYTES // 150):
        store.put(b"%06d" % number, bytes(100))
    store.flush()
    first = before = libc.sbrk(0)
    at_once = 0
    # Nothing is collected meanwhile: a list that grows would lie on the heap, and hold all that is below it.
    while store.release_one():
        now = libc.sbrk(0)
        at_once = max(at_once, before - now)
        before = now
    print(first - before, at_once)


@pytest.mark.skipif(not COMPILED, reason="records of Python's are not the allocator's")
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators have ways of their own")
def test_memory_goes_back_to_the_system_in_steps() -> None:
    # In a process of its own: nothing else lies in its memory.
    program = f"from {__name__} import steps_of_the_heap as steps; steps()"
    # And the allocator keeps nothing for the next request: wherever that lay, all below it would stay.
    environment = {**os.environ, "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0"}
    result = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True)
    given_back, at_once = map(int, result.stdout.split())
    assert given_back > KEPT_BYTES * 0.7
    assert at_once < STEP_MAX_BYTES
