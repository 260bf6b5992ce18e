"""What keeps so many entries at most gives up the oldest at once, however many there are."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import pytest

from hypercache.resp.execution.blocking import WaitQueues
from hypercache.store.operation_log import OperationLog
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from collections.abc import Callable

FEW, MANY = 1000, 50_000


def amended(count: int) -> None:
    """Remember so many changes, long before the last one more than there is room for."""
    operation_log = OperationLog()
    command = [b"x" * (4_000_000 // min(count, 15_000) - 200)]
    for number in range(4 * MANY):
        operation_log.note(b"%d" % number, 1, 2, command)


def awaited(count: int) -> None:
    """Have so many keys ready at once for who waits for them."""
    node = EngineClient()
    store = node.session.store
    waiting = WaitQueues(node.server, None)
    for _ in range(MANY // count):
        for number in range(count):
            waiting._ready[store, b"%d" % number] = None
        waiting.serve()


def seconds(work: Callable[[int], None], count: int) -> float:
    started = time.thread_time()
    work(count)
    return time.thread_time() - started


@pytest.mark.trial
@pytest.mark.parametrize("work", [amended, awaited])
def test_the_oldest_of_many_costs_what_the_oldest_of_few_does(work: Callable[[int], None]) -> None:
    # The better of two runs counts: a machine that others use can take the processor away.
    assert min(seconds(work, MANY) for _ in range(2)) < 3 * max(seconds(work, FEW) for _ in range(2))
