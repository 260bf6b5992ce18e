"""Long iterations: a dedicated node process stays in the compiled loop under load without delaying other work."""

import asyncio
import socket
import threading
import time
from contextlib import closing
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.epollreactor import EPollReactor

from hypercache.net.reactor import epoll as epoll_module
from hypercache.net.reactor.epoll import SHARED_ITERATION_SECONDS, EpollReactor
from tests.net.reactor.test_event_loop import ACT, Served
from tests.resp.exchange import request

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


LONG_SECONDS = 60.0
"""Length of an uninterrupted iteration. One that takes less than half of this was interrupted."""


class Alone(Served):
    """A dedicated node process with one client that is busy enough for long iterations."""

    def __init__(self) -> None:
        super().__init__()
        self.real: Any = EPollReactor()
        self.epoll_loop = EpollReactor(self.real, alone=True)
        self.epoll.close()
        self.epoll, self.event_loop = self.epoll_loop._epoll, self.epoll_loop.event_loop
        self.client = self.connect()

    def is_ended_by(self, act: Callable[[], object], asked: bytes = b"") -> bool:
        """Return whether calling `act` and sending `asked` during a long iteration returns control to the real reactor."""
        acts = [lambda: self.client.sendall(asked + ACT), act]
        self.when_published(lambda: acts.pop(0)())
        # The first, short iteration has nothing to do.
        timeout = self.real.timeout
        self.real.timeout = lambda: (acts and self.client.sendall(ACT)) or timeout()
        self.event_loop.is_busy = True
        began = time.monotonic()
        self.epoll_loop.doRead()
        return not acts and time.monotonic() - began < LONG_SECONDS / 2

    def close(self) -> None:
        self.epoll_loop.end()
        super().close()


@pytest.fixture
def alone(monkeypatch: pytest.MonkeyPatch) -> Iterator[Alone]:
    monkeypatch.setattr(epoll_module, "LONG_ITERATION_SECONDS", LONG_SECONDS)
    # Count requests as back-to-back even on a busy machine.
    monkeypatch.setattr(epoll_module, "FREQUENT_REQUESTS_SECONDS", 1.0)
    made = Alone()
    yield made
    made.close()


@pytest.mark.parametrize("delay", [0.001, 0.02])
def test_new_timer_ends_a_long_iteration(alone: Alone, delay: float) -> None:
    assert alone.is_ended_by(lambda: alone.epoll_loop.callLater(delay, tuple))
    assert alone.real.timeout() == 0


def test_call_from_thread_on_the_real_reactor_ends_a_long_iteration(alone: Alone) -> None:
    assert alone.is_ended_by(threading.Thread(target=alone.real.callFromThread, args=(tuple,)).start)


def test_timer_on_the_real_reactor_ends_a_long_iteration_after_a_python_command(alone: Alone) -> None:
    assert alone.is_ended_by(lambda: alone.real.callLater(0, tuple), request("INFO"))


def waits_of(epoll_loop: EpollReactor) -> list[float]:
    """Return the time limits passed to the event loop during two reactor iterations under load."""
    waits: list[float] = []

    def serve(seconds: float = 0.001, **_: object) -> tuple[()]:
        waits.append(seconds)
        epoll_loop.event_loop.is_busy = seconds < LONG_SECONDS
        return ()

    door, epoll_loop.event_loop = epoll_loop.event_loop, SimpleNamespace(serve=serve)
    epoll_loop.doRead()
    epoll_loop.doRead()
    epoll_loop.event_loop = door
    return waits


def test_iterations_are_long_if_the_real_reactor_has_no_other_work(alone: Alone) -> None:
    assert waits_of(alone.epoll_loop) == [0.001, LONG_SECONDS] * 2


@pytest.mark.parametrize("watch", ["addReader", "addWriter"])
def test_iterations_are_short_if_the_real_reactor_has_its_own_sockets(alone: Alone, watch: str) -> None:
    with socket.socket() as other:
        getattr(alone.real, watch)(other)
        assert waits_of(alone.epoll_loop) == [0.001, SHARED_ITERATION_SECONDS]


@pytest.mark.usefixtures("alone")
def test_iterations_are_short_on_the_asyncio_reactor() -> None:
    with closing(asyncio.new_event_loop()) as loop:
        epoll_loop = EpollReactor(AsyncioSelectorReactor(loop), alone=True)
        assert waits_of(epoll_loop) == [SHARED_ITERATION_SECONDS] * 2
        epoll_loop.end()


def test_idle_iteration_returns_to_the_real_reactor(alone: Alone, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(epoll_module, "LONG_ITERATION_SECONDS", 0.01)
    turns: list[None] = []
    alone.real.timeout = lambda: 0 if len(turns) > 9 else turns.append(None)
    alone.event_loop.is_busy = True
    alone.epoll_loop.doRead()
    assert len(turns) == 1


def test_last_changes_are_flushed_without_a_further_request(alone: Alone) -> None:
    alone.node.keyspace.start_journals(lambda _: None)
    told: list[int] = []

    def changed() -> None:
        told.append(len(alone.node.session.store.dirty))
        if len(told) == 1:
            # A change right after a flush waits to be batched with others.
            alone.client.sendall(request("SET", "b", 1))
        else:
            alone.epoll_loop.callLater(0.001, tuple)

    alone.changed = changed  # type: ignore[method-assign]
    assert alone.is_ended_by(tuple, request("SET", "a", 1))
    assert told == [1, 2]
