"""Disconnects of blocked or paused clients are detected, and such clients pop no list elements."""

import socket
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.task import Clock

from hypercache.net._limits import READ_CHUNK_BYTES
from hypercache.net.tls.port import PortTLS
from hypercache.resp.execution.blocking import WaitQueues
from tests.certificates import TestAuthority
from tests.net.client_port import client_factory
from tests.net.resp_server.test_protocol import connected
from tests.net.sockets import Remote, Sockets, until
from tests.net.tls.remotes import context, dial_with
from tests.resp.exchange import request

if TYPE_CHECKING:
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor
    from hypercache.net.resp_server.factory import ClientFactory

ENDPOINT = "tcp:0:interface=127.0.0.1"
NOTICED_SECONDS = 20.0
BRPOP = request("BRPOP", "q", 0)
POPPED = b"*2\r\n$1\r\nq\r\n$3\r\njob\r\n"


def blocking_factory(clock: Any = reactor, **limits: Any) -> ClientFactory:
    factory = client_factory(clock, **limits)
    factory.server.waiting = WaitQueues(factory.server, Clock())
    return factory


def ask(factory: ClientFactory, *requests: bytes) -> bytes:
    """Return the replies that a new in-memory client gets."""
    client, wire = connected(factory)
    client.dataReceived(b"".join(requests))
    client.connectionLost(None)
    return bytes(wire.value())


@pytest.mark.parametrize("behind", [request("QUIT"), request("ECHO", bytes(100_000)) * 80], ids=["QUIT", "8 MB"])
@pytest.mark.parametrize("paused", [False, True], ids=["blocked", "paused"])
@pytest.mark.parametrize("kind", ["tcp", "unix", "tls"])
@pytest_twisted.ensureDeferred
async def test_a_waiting_client_that_closes_takes_nothing(
    sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path, kind: str, paused: bool, behind: bytes
) -> None:
    factory = blocking_factory()
    remote: Any
    if kind == "tcp":
        remote = await sockets.dial(await sockets.listen(ENDPOINT, factory, epoll_loop))
    elif kind == "unix":
        await sockets.listen(f"unix:{tmp_path}/s", factory, epoll_loop)
        remote = await sockets.connect(f"unix:path={tmp_path}/s")
    else:
        files = TestAuthority(tmp_path).node(1)
        tls = PortTLS(files.settings(clients="none"), "resp_tls", clock=reactor)
        remote = await dial_with(sockets, await sockets.listen(ENDPOINT, tls.server(factory), epoll_loop), context(files))
    if paused:
        ask(factory, request("CLIENT", "PAUSE", 600_000, "WRITE"))
    remote.transport.write(BRPOP)
    await until(lambda: factory.paused or factory.server.waiting.blocked)
    remote.transport.write(behind)
    remote.transport.loseConnection()
    await until(lambda: all(client.session.has_left for client in factory), NOTICED_SECONDS)
    assert ask(factory, request("CLIENT", "UNPAUSE"), request("LPUSH", "q", "job")) == b"+OK\r\n:1\r\n"
    await until(lambda: not factory.connections(), NOTICED_SECONDS)
    assert ask(factory, request("LLEN", "q")) == b":1\r\n"


@pytest_twisted.ensureDeferred
async def test_a_close_that_was_not_read_yet_leaves_the_job_to_the_next_client(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory, clock = client_factory(), Clock()
    factory.server.waiting = WaitQueues(factory.server, clock)
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    with socket.create_connection(("127.0.0.1", port.getHost().port)) as gone:
        gone.sendall(BRPOP)
        await until(lambda: factory.server.waiting.blocked)
        second, wire = connected(factory)
        second.dataReceived(BRPOP)
        gone.sendall(request("QUIT"))
    ask(factory, request("LPUSH", "q", "job"))
    factory.server.waiting.serve()
    assert wire.value() == POPPED
    clock.advance(0)
    await until(lambda: len(factory) == 1)


def test_pipeline_behind_a_blocking_command_runs_in_order_one_read_at_a_time() -> None:
    clock = Clock()
    factory = blocking_factory(clock)
    client, wire = connected(factory)
    count = 3 * READ_CHUNK_BYTES // len(request("INCR", "n"))
    client.dataReceived(BRPOP)
    for _ in range(2):
        client.dataReceived(request("INCR", "n") * count + BRPOP)
    assert client.describe()["qbuf"] > 5 * READ_CHUNK_BYTES
    for first in (1, count + 1):
        wire.clear()
        ask(factory, request("LPUSH", "q", "job"))
        factory.server.waiting.serve()
        # The rest of the read that had the BRPOP, and one more.
        assert wire.value().count(b":") <= 2 * count // 3 + 1
        assert wire.producerState == "paused"
        clock.advance(0)
        assert wire.value() == POPPED + b"".join(b":%d\r\n" % n for n in range(first, first + count))
        assert wire.producerState == "producing"


def test_a_blocked_client_that_exceeds_the_query_buffer_is_disconnected() -> None:
    factory = blocking_factory(Clock(), query_buffer=10_000)
    client, wire = connected(factory)
    client.dataReceived(BRPOP)
    client.dataReceived(bytes(10_000))
    assert not wire.aborted
    client.dataReceived(b"x")
    assert wire.aborted


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({}, [1, 300, 100, 3]),
        ({"tcp_keepalive": 1}, [1, 1, 1, 3]),
        ({"tcp_keepalive": 10**6}, [1, 32767, 10922, 3]),
        ({"tcp_keepalive": 0}, [0]),
    ],
)
@pytest_twisted.ensureDeferred
async def test_keepalive_follows_the_setting(
    sockets: Sockets, epoll_loop: EpollReactor, limits: dict[str, int], expected: list[int]
) -> None:
    factory = client_factory(**limits)
    remote: Remote = await sockets.dial(await sockets.listen(ENDPOINT, factory, epoll_loop))
    remote.transport.write(request("PING"))
    await remote.take(7)
    handle = next(iter(factory)).transport.socket
    found = [handle.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)]
    found += [
        handle.getsockopt(socket.IPPROTO_TCP, each) for each in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
    ]
    assert found[: len(expected)] == expected
