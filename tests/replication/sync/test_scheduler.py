"""Anti-entropy runs in slices, so that each reactor iteration does limited work."""

from itertools import pairwise
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache._tasks import NEXT_ITERATION_SECONDS
from hypercache.changes.apply import Applier
from hypercache.changes.record_batches import count_in_batch
from hypercache.replication.sync._limits import (
    ANTI_ENTROPY_REST_MAX_SECONDS,
    ANTI_ENTROPY_REST_MIN_SECONDS,
    ANTI_ENTROPY_SLICE_COUNT,
    COMPILED_RECORDS_PER_COST,
)
from hypercache.replication.sync.rate_limit import RateLimit
from hypercache.replication.sync.scheduler import SliceScheduler
from hypercache.replication.sync.transfer import RecordTransfer
from tests.cluster.nodes import GivenRing

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.cluster.network import Network

KEYS = 20_000


class Loop(Clock):
    """Clock on which tasks take time."""

    def pieces(self, slices: SliceScheduler, count: int, records: int, seconds: float = 0.0) -> list[float]:
        """Add ``count`` tasks. Return the list that receives the time at which each one runs."""
        done: list[float] = []

        def work() -> int:
            done.append(self.rightNow)
            self.rightNow += seconds
            return records

        for _ in range(count):
            slices.add(work)
        return done

    def until(self, condition: Callable[[], object]) -> None:
        for _ in range(100_000):
            if condition():
                return
            self.advance(0.0001)
        raise AssertionError("it never came true")


@pytest.fixture
def loop() -> Loop:
    return Loop()


def test_slice_ends_at_its_record_limit(loop: Loop) -> None:
    slices = SliceScheduler(loop, RateLimit(0, 0.0))
    done = loop.pieces(slices, 100, ANTI_ENTROPY_SLICE_COUNT // 4)
    loop.until(lambda: len(done) == 100)
    assert max(map(done.count, done)) == 4


def test_the_next_slice_waits_as_long_as_the_last_one_took(loop: Loop) -> None:
    slices = SliceScheduler(loop, RateLimit(0, 0.0))
    done = loop.pieces(slices, 10, ANTI_ENTROPY_SLICE_COUNT, 0.01)
    loop.until(lambda: len(done) == 10)
    assert all(after - before >= 0.02 for before, after in pairwise(done))


def test_slices_pause_longer_on_a_busy_loop(loop: Loop) -> None:
    slices = SliceScheduler(loop, RateLimit(0, 0.0))
    done = loop.pieces(slices, 3, ANTI_ENTROPY_SLICE_COUNT)
    loop.until(lambda: len(done) == 1)
    # Other work takes 8 ms when the second slice is due.
    loop.advance(0.008)
    late = loop.seconds()
    assert len(done) == 2
    loop.until(lambda: len(done) == 3)
    assert done[2] - late >= 0.008 - 2 * ANTI_ENTROPY_REST_MIN_SECONDS
    assert done[2] - late <= ANTI_ENTROPY_REST_MAX_SECONDS


def test_failing_task_does_not_stop_others(loop: Loop) -> None:
    slices = SliceScheduler(loop, RateLimit(0, 0.0))
    slices.add(lambda: 1 // 0)
    done = loop.pieces(slices, 1, 1)
    with pytest.raises(ZeroDivisionError):
        loop.advance(NEXT_ITERATION_SECONDS)
    loop.until(lambda: done)


@pytest.mark.medium
def test_records_per_iteration_are_limited_while_slots_move(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    ring = GivenRing(1)
    old = net.replica(1, ring=ring)
    new = net.replica(2, join=(old,), ring=ring)
    net.until(lambda: old.linked() and new.linked())
    ring.become([old], live=[old, new])
    for number in range(KEYS):
        old.store().put(b"%d" % number, b"v")
    net.until(old.is_in_sync)
    handled, turns = 0, [0]

    def counted(owner: type, name: str, count: Callable[..., int]) -> None:
        real = getattr(owner, name)

        def method(*args: Any) -> Any:
            nonlocal handled
            handled += count(*args)
            return real(*args)

        monkeypatch.setattr(owner, name, method)

    def turn(function: Callable[..., Any], args: Any, options: Any) -> None:
        before = handled
        function(*args, **options)
        turns.append(handled - before)

    counted(RecordTransfer, "_send_batch", lambda transfer, link, message, keys, size: len(keys))
    counted(Applier, "apply_synced", lambda applier, name, batch, now_ms: count_in_batch(batch))
    call_later = net.clock.callLater
    monkeypatch.setattr(
        net.clock, "callLater", lambda delay, function, *args, **options: call_later(delay, turn, function, args, options)
    )
    ring.become([old], live=[old, new], pending=[new])
    net.until(lambda: new.store().count == KEYS, 60)
    assert sum(turns) >= 2 * KEYS
    assert max(turns) <= ANTI_ENTROPY_SLICE_COUNT * (1 + COMPILED_RECORDS_PER_COST)
