"""End of an `EpollReactor` iteration: zero-delay calls and calls from other threads."""

import os
import threading
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.python.failure import Failure

from hypercache.net.reactor import epoll as epoll_module
from hypercache.net.reactor.epoll import EpollReactor
from tests.net.sockets import turns, until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class Iterations:
    """An `EpollReactor` whose iterations the test runs."""

    def __init__(self, epoll_loop: EpollReactor) -> None:
        self.epoll_loop = epoll_loop
        self.seen: list[Any] = []

    def run(self, work: Callable[[], object]) -> None:
        """Run one iteration that calls `work`."""
        self.epoll_loop.callFromThread(work)
        self.epoll_loop.doRead()

    def note(self, what: Any) -> None:
        self.seen.append(what)

    def later(self, what: Any, delay: float = 0) -> Any:
        return self.epoll_loop.callLater(delay, self.note, what)


@pytest.fixture
def iteration(epoll_loop: EpollReactor, monkeypatch: pytest.MonkeyPatch) -> Iterator[Iterations]:
    monkeypatch.setattr(epoll_module, "NESTED_CALLS_SECONDS", 1000.0)
    real: Any = reactor
    # Otherwise the real reactor would also run its iterations.
    real.removeReader(epoll_loop)
    yield Iterations(epoll_loop)
    epoll_loop.connectionLost(Failure(ConnectionError()))


def test_zero_delay_calls_run_in_order_at_the_end_of_the_iteration(iteration: Iterations) -> None:
    def work() -> None:
        iteration.later(1)
        iteration.later(2)
        iteration.note(0)

    iteration.run(work)
    assert iteration.seen == [0, 1, 2]


def test_nested_zero_delay_call_runs_in_the_same_iteration(iteration: Iterations) -> None:
    iteration.run(lambda: iteration.epoll_loop.callLater(0, iteration.later, "by another"))
    assert iteration.seen == ["by another"]


@pytest_twisted.ensureDeferred
async def test_nested_call_after_slow_ones_continues_in_the_real_reactor(
    iteration: Iterations, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(epoll_module, "NESTED_CALLS_SECONDS", -1000.0)
    iteration.run(lambda: (iteration.epoll_loop.callLater(0, iteration.later, "nested"), iteration.later("first")))
    assert iteration.seen == ["first"]
    await until(lambda: iteration.seen == ["first", "nested"])


@pytest_twisted.ensureDeferred
async def test_endless_call_chain_continues_in_the_real_reactor(iteration: Iterations) -> None:
    def again() -> None:
        iteration.note(1)
        iteration.epoll_loop.callLater(0, again)

    iteration.run(again)
    assert len(iteration.seen) == 1 + epoll_module.NESTED_CALLS_MAX_COUNT
    iteration.seen.clear()
    await until(lambda: iteration.seen)


@pytest_twisted.ensureDeferred
async def test_delayed_calls_and_calls_outside_an_iteration_use_the_real_reactor(iteration: Iterations) -> None:
    iteration.later("outside")
    iteration.run(lambda: iteration.later("delayed", 0.001))
    iteration.epoll_loop.doRead()
    assert iteration.seen == []
    await until(lambda: len(iteration.seen) == 2)


@pytest_twisted.ensureDeferred
async def test_a_call_that_is_cancelled_does_not_run(iteration: Iterations) -> None:
    def work() -> None:
        call = iteration.later("never")
        assert call.active()
        call.cancel()
        assert not call.active()
        with pytest.raises(AlreadyCancelled):
            call.cancel()

    iteration.run(work)
    await turns()
    assert iteration.seen == []


def test_completed_call_is_inactive(iteration: Iterations) -> None:
    calls: list[Any] = []
    iteration.run(lambda: calls.append(iteration.later("run")))
    assert not calls[0].active()
    with pytest.raises(AlreadyCalled):
        calls[0].cancel()


@pytest_twisted.ensureDeferred
async def test_call_can_be_rescheduled(iteration: Iterations) -> None:
    calls: list[Any] = []

    def work() -> None:
        calls.append(iteration.later("delayed"))
        calls[0].delay(0.001)
        calls.append(iteration.later("brought forward"))
        calls[1].reset(1000)
        calls[1].reset(0.002)
        calls.append(iteration.later("cancelled"))
        calls[2].reset(0.001)

    iteration.run(work)
    assert iteration.seen == []
    calls[1].reset(0)
    calls[2].cancel()
    await until(lambda: len(iteration.seen) == 2)
    await turns(5)
    assert sorted(iteration.seen) == ["brought forward", "delayed"]


def test_failing_call_does_not_affect_others(iteration: Iterations) -> None:
    def work() -> None:
        iteration.epoll_loop.callLater(0, int, "none")
        iteration.later("the next")
        iteration.epoll_loop.callFromThread(iteration.note, "of a thread")
        raise RuntimeError("a fault")

    iteration.run(work)
    iteration.epoll_loop.doRead()
    assert iteration.seen == ["the next", "of a thread"]


@pytest_twisted.ensureDeferred
async def test_calls_from_threads_run_once_in_order_on_the_loop_thread(epoll_loop: EpollReactor) -> None:
    seen: list[tuple[int, int]] = []
    loop = threading.get_ident()
    strange: list[int] = []

    def note(thread: int, number: int) -> None:
        seen.append((thread, number))
        if threading.get_ident() != loop:
            strange.append(thread)

    def hand_over(thread: int) -> None:
        for number in range(500):
            epoll_loop.callFromThread(note, thread, number)

    threads = [threading.Thread(target=hand_over, args=(number,)) for number in range(4)]
    for each in threads:
        each.start()
    await until(lambda: len(seen) == 2000)
    for each in threads:
        each.join()
    await turns()
    assert not strange
    for thread in range(4):
        assert [number for which, number in seen if which == thread] == list(range(500))


@pytest_twisted.ensureDeferred
async def test_calls_from_threads_go_to_the_real_reactor_after_close(epoll_loop: EpollReactor) -> None:
    real: Any = reactor
    real.removeReader(epoll_loop)
    seen: list[int] = []
    epoll_loop.callFromThread(seen.append, 1)
    epoll_loop.connectionLost(Failure(ConnectionError()))
    epoll_loop.callFromThread(seen.append, 2)
    await until(lambda: len(seen) == 2)
    assert seen == [1, 2]


def test_call_from_a_thread_during_wakeup_is_not_lost(iteration: Iterations, monkeypatch: pytest.MonkeyPatch) -> None:
    read = os.eventfd_read
    handed: list[int] = []

    def read_late(descriptor: int) -> int:
        # The thread runs between the two steps of the wakeup.
        if not handed:
            handed.append(1)
            iteration.epoll_loop.callFromThread(iteration.note, "during")
        return read(descriptor)

    monkeypatch.setattr(os, "eventfd_read", read_late)
    iteration.run(lambda: iteration.note("before"))
    iteration.epoll_loop.callFromThread(iteration.note, "after")
    iteration.epoll_loop.doRead()
    assert iteration.seen == ["before", "during", "after"]


def test_back_to_back_iteration_ends_idle_mode(iteration: Iterations) -> None:
    epoll_loop = iteration.epoll_loop
    epoll_loop.rest.activity = lambda: len(iteration.seen)
    epoll_loop.rest.poll()
    epoll_loop.rest.is_on = True
    epoll_loop.doRead()
    assert epoll_loop.rest.is_on
    epoll_loop.callFromThread(iteration.note, "asked")
    epoll_loop._run_iteration(0.001)
    assert not epoll_loop.rest.is_on
