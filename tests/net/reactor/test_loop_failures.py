"""The event loop recovers from an exception, or reports that it has failed for good."""

import asyncio
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted

from hypercache.net._limits import LOOP_FAILURES_MAX_COUNT
from tests.net.client_port import client_factory
from tests.net.sockets import Sockets, until
from tests.resp.exchange import request

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.net.reactor.epoll import EpollReactor

ENDPOINT = "tcp:0:interface=127.0.0.1"
SECONDS = 20.0
pytestmark = pytest.mark.usefixtures("logged")


@pytest.mark.parametrize("error", [MemoryError, asyncio.CancelledError])
@pytest_twisted.ensureDeferred
async def test_loop_continues_and_reports_the_change_again(
    sockets: Sockets, epoll_loop: EpollReactor, logged: Sequence[dict[str, Any]], error: type[BaseException]
) -> None:
    factory = client_factory()
    factory.server.keyspace.start_journals(lambda _: None)
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    remote = await sockets.dial(port)
    remote.transport.write(request("PING"))
    await remote.take(7)
    reports: list[None] = []

    def fail_once() -> None:
        reports.append(None)
        if len(reports) == 1:
            raise error

    factory.after_feed = fail_once
    remote.transport.write(request("SET", "k", "v"))
    assert await remote.take(5, SECONDS) == b"+OK\r\n"
    await sockets.dial(port)
    await until(lambda: len(reports) == 2, SECONDS)
    remote.transport.write(request("GET", "k"))
    assert await remote.take(7, SECONDS) == b"$1\r\nv\r\n"
    assert [event["log_failure"].type for event in logged if "log_failure" in event] == [error]


@pytest_twisted.ensureDeferred
async def test_any_exception_of_one_connection_closes_only_that_one(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory = client_factory()
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    failing, other = await sockets.dial(port), await sockets.dial(port)
    await until(lambda: len(factory) == 2)

    def fail(data: bytes) -> None:
        raise SystemExit

    next(iter(factory)).dataReceived = fail  # type: ignore[method-assign]
    failing.transport.write(request("PING"))
    await until(lambda: failing.lost, SECONDS)
    other.transport.write(request("PING"))
    assert await other.take(7, SECONDS) == b"+PONG\r\n"


@pytest_twisted.ensureDeferred
async def test_a_loop_that_keeps_failing_reports_it(epoll_loop: EpollReactor, monkeypatch: pytest.MonkeyPatch) -> None:
    attempts: list[None] = []
    reported: list[int] = []

    def fail(seconds: float) -> None:
        attempts.append(None)
        raise MemoryError

    monkeypatch.setattr(epoll_loop, "_serve", fail)
    epoll_loop.on_failure.subscribe(lambda: epoll_loop.callLater(0, reported.append, len(attempts)))
    epoll_loop.callFromThread(tuple)
    await until(lambda: reported, SECONDS)
    assert reported == [LOOP_FAILURES_MAX_COUNT]
