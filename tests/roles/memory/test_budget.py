"""The decisions of `MemoryBudget`, on a model of a process."""

import random

import pytest

from hypercache.limits import MIB
from hypercache.roles._memory.budget import MemoryBudget
from hypercache.roles._memory.consumers import Consumer
from hypercache.roles._memory.levels import levels_for

LIMIT, EMPTY = 400 * MIB, 100 * MIB


class Process:
    """The keyspace and the allocators. Evicted keys leave `fragmented` memory, or `stuck` memory that only new keys reuse."""

    def __init__(self, limit: int = LIMIT, *, is_movable: bool = True, overhead: float = 1.1) -> None:
        self.used = self.key_limit = self.fragmented = self.stuck = self.free = self.other = self.reserved = self.purges = 0
        self.now = self.purge_seconds = 0.0
        self.consumers: dict[str, Consumer] = {}
        self._is_movable, self._overhead = is_movable, overhead
        self.budget = MemoryBudget(
            limit,
            self,
            None,
            [lambda: list(self.consumers.values())],
            allocators=self,
            timer=self.timer,
            reserved_bytes=lambda: self.reserved,
        )

    def timer(self) -> float:
        return self.now

    def used_bytes(self) -> int:
        return self.used

    def limit_by_budget(self, size: int) -> None:
        self.key_limit = size

    def resident_bytes(self) -> int:
        held = sum(each.size for each in self.consumers.values())
        return EMPTY + int(self.used * self._overhead) + self.fragmented + self.stuck + self.free + self.other + held

    def fragmented_bytes(self) -> int:
        return self.fragmented

    def defragment(self, seconds: float, min_bytes: int) -> None:
        if self.fragmented >= min_bytes:
            self.fragmented = 0

    def purge(self) -> None:
        self.free, self.purges = 0, self.purges + 1
        self.now += self.purge_seconds

    def hold(self, name: str, size: int, **options: object) -> None:
        def end() -> None:
            self.free += self.consumers.pop(name).size

        self.consumers[name] = Consumer("clients", size, end, **options)

    def write(self, size: int) -> None:
        """Evict down to the limit, write, and check."""
        evicted = min(self.used, max(0, self.used + size - self.key_limit)) if self.key_limit else 0
        self.used += size - evicted
        if self._is_movable:
            self.fragmented += evicted
        else:
            self.stuck = max(0, self.stuck + int((evicted - size) * self._overhead))
        self.check()

    def check(self) -> None:
        self.now += self.budget.interval
        self.budget.check()

    def fill(self) -> Process:
        for _ in range(1000):
            self.write(MIB)
        return self


@pytest.mark.parametrize(("limit", "margin"), [(128, 4.67), (256, 24), (400, 24), (4096, 124.9), (50, 0)])
def test_the_margin_follows_the_space_above_the_empty_process(limit: int, margin: float) -> None:
    assert levels_for(limit * MIB, EMPTY).margin == pytest.approx(margin * MIB, rel=0.01)


def test_nothing_happens_far_from_the_limit() -> None:
    process = Process()
    process.hold("client", 100 * MIB)
    for _ in range(100):
        process.write(MIB)
    assert (process.key_limit, process.purges, list(process.consumers)) == (0, 0, ["client"])


@pytest.mark.parametrize("overhead", [1.0, 1.1, 2.5])
@pytest.mark.parametrize("is_movable", [True, False])
def test_the_keys_take_what_the_process_leaves(overhead: float, is_movable: bool) -> None:
    process = Process(is_movable=is_movable, overhead=overhead).fill()
    levels = process.budget.levels
    assert process.resident_bytes() <= levels.ceiling
    assert EMPTY + process.used * overhead >= levels.target - 2 * levels.margin


def test_evictions_that_return_no_memory_cause_no_further_ones() -> None:
    process = Process(is_movable=False).fill()
    before = process.key_limit
    process.other = process.budget.levels.margin
    process.fill()
    assert before - 2 * process.other <= process.key_limit < before


def test_the_limit_on_keys_reaches_its_minimum_before_the_process_reaches_its_limit() -> None:
    process = Process(is_movable=False).fill()
    while process.resident_bytes() < LIMIT:
        process.other += MIB
        process.now += 1
        process.write(0)
    process.now += 1
    process.check()
    assert process.key_limit == MIB


def test_free_memory_is_returned_before_the_process_reaches_its_ceiling() -> None:
    process = Process().fill()
    process.free = process.budget.levels.high + MIB - process.resident_bytes()
    process.check()
    assert process.free == 0


def test_no_consumer_ends_for_free_memory_that_a_burst_has_left_since_a_slow_purge() -> None:
    process = Process().fill()
    process.hold("client", 10 * MIB)
    process.purge_seconds = 0.05
    for _ in range(3):
        process.free += 40 * MIB
        process.check()
        assert (process.free, list(process.consumers)) == (0, ["client"])


def test_purges_that_free_nothing_take_a_share_of_the_time() -> None:
    process = Process()
    process.other, process.purge_seconds = process.budget.levels.paused - EMPTY, 0.05
    while process.now < 10:
        process.check()
    assert process.purges * process.purge_seconds < 1.5


def test_a_short_burst_evicts_nothing() -> None:
    process = Process().fill()
    before = process.key_limit
    process.other = 55 * MIB
    for _ in range(50):
        process.check()
    process.other = 0
    assert process.key_limit == before


def test_the_limit_on_keys_rises_again_and_ends_after_a_flush() -> None:
    process = Process().fill()
    before = process.key_limit
    process.other = 50 * MIB
    assert process.fill().key_limit < before - 40 * MIB
    process.other = 0
    assert process.fill().fill().key_limit == pytest.approx(before, abs=15 * MIB)
    process.used = process.fragmented = 0
    for _ in range(300):
        process.check()
    assert process.key_limit == 0


def test_the_largest_consumer_ends_before_any_key_is_evicted() -> None:
    process = Process().fill()
    before = process.key_limit
    process.hold("small", 2 * MIB)
    for size in range(1, 100):
        if size == 1 or "large" in process.consumers:
            process.hold("large", size * MIB)
        process.check()
        assert process.resident_bytes() < LIMIT
    assert list(process.consumers) == ["small"]
    assert process.key_limit >= before


def test_the_keys_leave_the_memory_that_is_reserved() -> None:
    process = Process().fill()
    before = process.used
    process.reserved = 50 * MIB
    assert process.fill().fill().used == pytest.approx(before - 50 * MIB, abs=8 * MIB)


def test_a_spared_consumer_ends_last() -> None:
    process = Process().fill()
    process.hold("spared", 22 * MIB, is_spared=True)
    process.hold("other", 20 * MIB)
    process.check()
    assert list(process.consumers) == ["spared"]
    process.hold("spared", 45 * MIB, is_spared=True)
    process.check()
    assert not process.consumers


def test_small_consumers_stay_while_keys_can_give_way() -> None:
    process = Process().fill()
    process.hold("client", MIB)
    process.other = 45 * MIB
    process.fill()
    assert list(process.consumers) == ["client"]
    assert process.resident_bytes() <= process.budget.levels.ceiling


def test_a_consumer_ends_before_it_takes_what_it_is_expected_to() -> None:
    process = Process()
    process.hold("transaction", 100 * MIB, expected=200 * MIB)
    process.check()
    assert not process.consumers


def test_free_memory_is_returned_before_a_request_is_refused() -> None:
    process = Process()
    process.free = 200 * MIB
    assert process.budget.fits(250 * MIB)
    assert not process.budget.fits(300 * MIB)
    process.other = 200 * MIB
    assert [process.budget.may_fit(size * MIB) for size in (250, 300)] == [True, False]
    assert Process(limit=0).budget.fits(1 << 50)


@pytest.mark.parametrize("seed", range(20))
def test_random_loads_never_reach_the_limit(seed: int) -> None:
    rng = random.Random(seed)
    process = Process(overhead=rng.uniform(1, 2))
    for _ in range(1500):
        growth = rng.randrange(4 * MIB)
        if (name := rng.choice("abcd....")) != ".":
            process.hold(name, growth + (process.consumers[name].size if name in process.consumers else 0))
        elif rng.random() < 0.1:
            process.other = rng.randrange(min(process.other + growth + 1, 60 * MIB))
        process.write(rng.randrange(2 * MIB))
        assert process.resident_bytes() < LIMIT
    assert process.used > 80 * MIB


def test_a_lowered_limit_evicts_only_what_it_must_however_slow_that_is() -> None:
    process = Process(limit=1024 * MIB).fill()
    process.budget.resize(LIMIT)
    while process.used > process.key_limit:
        process.used -= MIB
        process.now += 0.1
        process.check()
    assert process.fill().used == pytest.approx(Process().fill().used, abs=15 * MIB)
    assert process.resident_bytes() < process.budget.levels.ceiling


@pytest.mark.parametrize("limit", [0, 1024 * MIB])
def test_a_raised_limit_lifts_that_on_the_keys(limit: int) -> None:
    process = Process().fill()
    process.budget.resize(limit)
    assert process.key_limit == 0


def test_the_limit_of_a_buffer_follows_the_free_memory() -> None:
    process = Process()
    process.check()
    assert (process.budget.buffer_bytes, process.budget.is_exhausted) == (132 * MIB, False)
    process.other = 264 * MIB
    process.check()
    assert (process.budget.buffer_bytes, process.budget.is_exhausted) == (3 * MIB, True)
