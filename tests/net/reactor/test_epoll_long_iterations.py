"""A process that is a node alone stays in compiled code while requests come; nothing else that is due waits for that."""

from __future__ import annotations

import socket
import threading
import time
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.epollreactor import EPollReactor

from hypercache.core import COMPILED, REASON
from hypercache.net.reactor import epoll as lean_module
from hypercache.net.reactor.epoll import LeanReactor
from tests.net.reactor.test_event_loop import ACT, Served
from tests.resp.exchange import request

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

pytestmark = pytest.mark.skipif(not COMPILED, reason=REASON or "it is there")

LONG_SECONDS = 60.0
"""A turn that nothing ends lasts so long here: one that ends in half the time was ended."""


class Alone(Served):
    """A client of such a process, which has asked often enough to be waited for."""

    def __init__(self) -> None:
        super().__init__()
        self.real: Any = EPollReactor()
        self.lean = LeanReactor(self.real, alone=True)
        self.epoll.close()
        self.epoll, self.door = self.lean._epoll, self.lean.door
        self.client = self.connect()

    def is_ended_by(self, act: Callable[[], object], asked: bytes = b"") -> bool:
        """Say whether the real reactor gets a turn once something is done, and asked, in the midst of a long one."""
        acts = [lambda: self.client.sendall(asked + ACT), act]
        self.when_published(lambda: acts.pop(0)())
        # The first turn, which is short, has nothing to do.
        timeout = self.real.timeout
        self.real.timeout = lambda: (acts and self.client.sendall(ACT)) or timeout()
        self.door.lively = True
        began = time.monotonic()
        self.lean.doRead()
        return not acts and time.monotonic() - began < LONG_SECONDS / 2

    def close(self) -> None:
        self.lean.end()
        super().close()


@pytest.fixture
def alone(monkeypatch: pytest.MonkeyPatch) -> Iterator[Alone]:
    monkeypatch.setattr(lean_module, "LONG_TURN_SECONDS", LONG_SECONDS)
    # However busy the machine is, requests count as following one another.
    monkeypatch.setattr(lean_module, "JOINED_SECONDS", 1.0)
    made = Alone()
    yield made
    made.close()


@pytest.mark.parametrize("delay", [0.001, 0.02])
def test_a_timer_that_is_set_meanwhile_ends_it(alone: Alone, delay: float) -> None:
    assert alone.is_ended_by(lambda: alone.lean.callLater(delay, tuple))
    assert alone.real.timeout() == 0


def test_what_a_thread_hands_to_the_real_reactor_ends_it(alone: Alone) -> None:
    assert alone.is_ended_by(threading.Thread(target=alone.real.callFromThread, args=(tuple,)).start)


def test_a_command_that_python_runs_may_have_used_the_real_reactor(alone: Alone) -> None:
    assert alone.is_ended_by(lambda: alone.real.callLater(0, tuple), request("INFO"))


@pytest.mark.parametrize("watch", ["addReader", "addWriter"])
def test_it_is_short_where_the_real_reactor_has_sockets_of_its_own(alone: Alone, watch: str) -> None:
    with socket.socket() as other:
        getattr(alone.real, watch)(other)
        assert alone.is_ended_by(tuple)


def test_the_real_reactor_has_its_turn_when_nothing_has_come_for_a_whole_one(alone: Alone, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lean_module, "LONG_TURN_SECONDS", 0.01)
    turns: list[None] = []
    alone.real.timeout = lambda: 0 if len(turns) > 9 else turns.append(None)
    alone.door.lively = True
    alone.lean.doRead()
    assert len(turns) == 1


def test_the_last_changes_are_told_though_no_request_follows(alone: Alone) -> None:
    alone.node.keyspace.start_journals(lambda _: None)
    told: list[int] = []

    def changed() -> None:
        told.append(len(alone.node.session.store.dirty))
        if len(told) == 1:
            # Right behind a telling it waits for others.
            alone.client.sendall(request("SET", "b", 1))
        else:
            alone.lean.callLater(0.001, tuple)

    alone.changed = changed  # type: ignore[method-assign]
    assert alone.is_ended_by(tuple, request("SET", "a", 1))
    assert told == [1, 2]
