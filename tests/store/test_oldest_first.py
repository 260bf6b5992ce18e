"""Size-limited containers drop their oldest entry in constant time."""

import time
import timeit
from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock

from hypercache.resp.execution.blocking import WaitQueues
from hypercache.store.operation_log import OperationLog
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from collections.abc import Callable

FEW, MANY = 1000, 50_000


def amended(count: int) -> None:
    """Overfill an operation log with entries sized so that about ``count`` of them fit."""
    operation_log = OperationLog()
    command = [b"x" * (4_000_000 // min(count, 15_000) - 200)]
    for number in range(4 * MANY):
        operation_log.note(b"%d" % number, 1, 2, command)


def awaited(count: int) -> None:
    """Serve batches of ``count`` ready keys to blocked clients."""
    node = EngineClient()
    store = node.session.store
    waiting = WaitQueues(node.server, Clock())
    for _ in range(MANY // count):
        for number in range(count):
            waiting._ready[store, b"%d" % number] = None
        waiting.serve()


def seconds(work: Callable[[int], None], count: int) -> float:
    """Return the CPU time. `timeit` turns off the garbage collector, which only the larger count would trigger."""
    return timeit.timeit(lambda: work(count), timer=time.thread_time, number=1)


@pytest.mark.trial
@pytest.mark.parametrize("work", [amended, awaited])
def test_dropping_the_oldest_entry_takes_constant_time(work: Callable[[int], None]) -> None:
    # Use the better of two runs, because a shared machine adds noise.
    assert min(seconds(work, MANY) for _ in range(2)) < 3 * max(seconds(work, FEW) for _ in range(2))
