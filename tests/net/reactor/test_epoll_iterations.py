"""End of an `EpollReactor` iteration: zero-delay calls and calls from other threads."""

from __future__ import annotations

import os
import threading
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.python.failure import Failure

from hypercache.net.reactor import epoll as lean_module
from hypercache.net.reactor.epoll import EpollReactor
from tests.net.sockets import turns, until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class Turns:
    """An `EpollReactor` whose iterations the test runs."""

    def __init__(self, lean: EpollReactor) -> None:
        self.lean = lean
        self.seen: list[Any] = []

    def run(self, work: Callable[[], object]) -> None:
        """Run one iteration that calls `work`."""
        self.lean.callFromThread(work)
        self.lean.doRead()

    def note(self, what: Any) -> None:
        self.seen.append(what)

    def later(self, what: Any, delay: float = 0) -> Any:
        return self.lean.callLater(delay, self.note, what)


@pytest.fixture
def a_turn(lean: EpollReactor) -> Iterator[Turns]:
    real: Any = reactor
    # Otherwise the real reactor would also run its iterations.
    real.removeReader(lean)
    yield Turns(lean)
    lean.connectionLost(Failure(ConnectionError()))


def test_zero_delay_calls_run_in_order_at_the_end_of_the_iteration(a_turn: Turns) -> None:
    def work() -> None:
        a_turn.later(1)
        a_turn.later(2)
        a_turn.note(0)

    a_turn.run(work)
    assert a_turn.seen == [0, 1, 2]


def test_nested_zero_delay_call_runs_in_the_same_iteration(a_turn: Turns) -> None:
    a_turn.run(lambda: a_turn.lean.callLater(0, a_turn.later, "by another"))
    assert a_turn.seen == ["by another"]


@pytest_twisted.ensureDeferred
async def test_endless_call_chain_continues_in_the_real_reactor(a_turn: Turns) -> None:
    def again() -> None:
        a_turn.note(1)
        a_turn.lean.callLater(0, again)

    a_turn.run(again)
    assert len(a_turn.seen) == 1 + lean_module.NESTED_CALLS_MAX_COUNT
    a_turn.seen.clear()
    await until(lambda: a_turn.seen)


@pytest_twisted.ensureDeferred
async def test_delayed_calls_and_calls_outside_an_iteration_use_the_real_reactor(a_turn: Turns) -> None:
    a_turn.later("outside")
    a_turn.run(lambda: a_turn.later("delayed", 0.001))
    a_turn.lean.doRead()
    assert a_turn.seen == []
    await until(lambda: len(a_turn.seen) == 2)


@pytest_twisted.ensureDeferred
async def test_a_call_that_is_cancelled_does_not_run(a_turn: Turns) -> None:
    def work() -> None:
        call = a_turn.later("never")
        assert call.active()
        call.cancel()
        assert not call.active()
        with pytest.raises(AlreadyCancelled):
            call.cancel()

    a_turn.run(work)
    await turns()
    assert a_turn.seen == []


def test_completed_call_is_inactive(a_turn: Turns) -> None:
    calls: list[Any] = []
    a_turn.run(lambda: calls.append(a_turn.later("run")))
    assert not calls[0].active()
    with pytest.raises(AlreadyCalled):
        calls[0].cancel()


@pytest_twisted.ensureDeferred
async def test_call_can_be_rescheduled(a_turn: Turns) -> None:
    calls: list[Any] = []

    def work() -> None:
        calls.append(a_turn.later("delayed"))
        calls[0].delay(0.001)
        calls.append(a_turn.later("brought forward"))
        calls[1].reset(1000)
        calls[1].reset(0.002)
        calls.append(a_turn.later("cancelled"))
        calls[2].reset(0.001)

    a_turn.run(work)
    assert a_turn.seen == []
    calls[1].reset(0)
    calls[2].cancel()
    await until(lambda: len(a_turn.seen) == 2)
    await turns(5)
    assert sorted(a_turn.seen) == ["brought forward", "delayed"]


def test_failing_call_does_not_affect_others(a_turn: Turns) -> None:
    def work() -> None:
        a_turn.lean.callLater(0, int, "none")
        a_turn.later("the next")
        a_turn.lean.callFromThread(a_turn.note, "of a thread")
        raise RuntimeError("a fault")

    a_turn.run(work)
    a_turn.lean.doRead()
    assert a_turn.seen == ["the next", "of a thread"]


@pytest_twisted.ensureDeferred
async def test_calls_from_threads_run_once_in_order_on_the_loop_thread(lean: EpollReactor) -> None:
    seen: list[tuple[int, int]] = []
    loop = threading.get_ident()
    strange: list[int] = []

    def note(thread: int, number: int) -> None:
        seen.append((thread, number))
        if threading.get_ident() != loop:
            strange.append(thread)

    def hand_over(thread: int) -> None:
        for number in range(500):
            lean.callFromThread(note, thread, number)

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
async def test_calls_from_threads_go_to_the_real_reactor_after_close(lean: EpollReactor) -> None:
    real: Any = reactor
    real.removeReader(lean)
    seen: list[int] = []
    lean.callFromThread(seen.append, 1)
    lean.connectionLost(Failure(ConnectionError()))
    lean.callFromThread(seen.append, 2)
    await until(lambda: len(seen) == 2)
    assert seen == [1, 2]


def test_call_from_a_thread_during_wakeup_is_not_lost(a_turn: Turns, monkeypatch: pytest.MonkeyPatch) -> None:
    read = os.eventfd_read
    handed: list[int] = []

    def read_late(descriptor: int) -> int:
        # The thread runs between the two steps of the wakeup.
        if not handed:
            handed.append(1)
            a_turn.lean.callFromThread(a_turn.note, "during")
        return read(descriptor)

    monkeypatch.setattr(os, "eventfd_read", read_late)
    a_turn.run(lambda: a_turn.note("before"))
    a_turn.lean.callFromThread(a_turn.note, "after")
    a_turn.lean.doRead()
    assert a_turn.seen == ["before", "during", "after"]


def test_back_to_back_iteration_ends_idle_mode(a_turn: Turns) -> None:
    lean = a_turn.lean
    lean.rest.activity = lambda: len(a_turn.seen)
    lean.rest.look()
    lean.rest.is_on = True
    lean.doRead()
    assert lean.rest.is_on
    lean.callFromThread(a_turn.note, "asked")
    lean._run_iteration(0.001)
    assert not lean.rest.is_on
