"""The commands that a client has sent before it closes run, unless they are delayed. After a half-close, it gets their replies."""

import socket
import ssl
import struct
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.task import Clock

from hypercache.limits import CLOSED_CLIENT_SECONDS
from hypercache.net.tls.port import PortTLS
from hypercache.roles.workers.connections import serve_socket
from tests.certificates import TestAuthority
from tests.net.resp_server.test_disconnected_clients import BRPOP, ENDPOINT, POPPED, ask, blocking_factory
from tests.net.resp_server.test_protocol import connected
from tests.net.sockets import Sockets, turns, until, write_certificate
from tests.net.tls.test_compiled import Client
from tests.resp.exchange import request

if TYPE_CHECKING:
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor
    from hypercache.net.resp_server.factory import ClientFactory

SECONDS = 10.0
INCR, NIL = request("INCR", "n"), b"*-1\r\n"
REFUSED = b"-ERR the client has disconnected\r\n"
PAUSE, UNPAUSE = request("CLIENT", "PAUSE", 600_000, "WRITE"), request("CLIENT", "UNPAUSE")


def count_of(factory: ClientFactory) -> int:
    return int(factory.server.keyspace.by_index(0).get(b"n") or 0)


def reset(client: socket.socket) -> None:
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


async def dial(sockets: Sockets, loop: EpollReactor, factory: ClientFactory, directory: Path | None = None) -> socket.socket:
    """Return a connected socket; a Unix socket if there is a directory."""
    if directory is None:
        client = socket.create_connection(("127.0.0.1", (await sockets.listen(ENDPOINT, factory, loop)).getHost().port))
    else:
        await sockets.listen(f"unix:{directory}/s", factory, loop)
        client = socket.socket(socket.AF_UNIX)
        client.connect(f"{directory}/s")
    await until(lambda: len(factory))
    return client


async def read_all(client: socket.socket) -> bytes:
    received = bytearray()
    client.setblocking(False)

    def has_eof() -> bool:
        with suppress(BlockingIOError):
            while data := client.recv(1 << 20):
                received.extend(data)
            return True
        return False

    await until(has_eof, SECONDS)
    return bytes(received)


@pytest.mark.parametrize("end", ["close", "reset", "unix"])
@pytest.mark.parametrize("size", [1, 100_000], ids=["small replies", "large replies"])
@pytest_twisted.ensureDeferred
async def test_commands_run_although_their_replies_cannot_be_sent(
    sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path, end: str, size: int
) -> None:
    factory = blocking_factory(output_pause=1 << 18)
    ask(factory, request("SET", "k", bytes(size)))
    with await dial(sockets, epoll_loop, factory, tmp_path if end == "unix" else None) as client:
        client.sendall((request("GET", "k") + request("ECHO", bytes(200)) + INCR) * 150)
        if end == "reset":
            reset(client)
    await until(lambda: not factory.connections(), SECONDS)
    assert (count_of(factory), factory.cut) == (150, 0)


@pytest_twisted.ensureDeferred
async def test_a_half_closed_client_gets_replies_that_exceed_the_socket_buffers(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory, value = blocking_factory(), bytes(8 << 20)
    factory.server.keyspace.by_index(0).put(b"k", value)
    with await dial(sockets, epoll_loop, factory) as client:
        client.sendall(request("GET", "k") + INCR + b"*2\r\n$4\r\nINCR")
        client.shutdown(socket.SHUT_WR)
        await turns(10)
        assert await read_all(client) == b"$%d\r\n%b\r\n:1\r\n" % (len(value), value)
    await until(lambda: not factory.connections(), SECONDS)


@pytest.mark.parametrize("then", ["nothing", "idle timeout", "stop"])
@pytest_twisted.ensureDeferred
async def test_paused_commands_of_a_closed_client_do_not_run(sockets: Sockets, epoll_loop: EpollReactor, then: str) -> None:
    factory = blocking_factory()
    ask(factory, request("LPUSH", "q", "job"), PAUSE)
    with await dial(sockets, epoll_loop, factory) as client:
        client.sendall(INCR + BRPOP + INCR)
        client.shutdown(socket.SHUT_WR)
        await until(lambda: factory.paused)
        await turns(10)
        if then == "stop":
            factory.drain(lambda: None)
        elif then == "idle timeout":
            assert not next(iter(factory)).is_idle_since(float("inf"))
        ask(factory, UNPAUSE)
        assert await read_all(client) == REFUSED * 3
    assert ask(factory, request("LLEN", "q")) == b":1\r\n"


@pytest.mark.parametrize("is_blocked", [False, True], ids=["EOF first", "blocked first"])
@pytest_twisted.ensureDeferred
async def test_blocking_commands_take_nothing_from_the_first_that_has_to_wait(
    sockets: Sockets, epoll_loop: EpollReactor, is_blocked: bool
) -> None:
    factory = blocking_factory()
    push = request("LPUSH", "q", "job")
    with await dial(sockets, epoll_loop, factory) as client:
        client.sendall(push + BRPOP + BRPOP + push + BRPOP + request("XREAD", "BLOCK", 0, "STREAMS", "s", 0) + INCR)
        await until(lambda: not is_blocked or factory.server.waiting.blocked)
        client.shutdown(socket.SHUT_WR)
        assert await read_all(client) == b":1\r\n" + POPPED + NIL + b":1\r\n" + NIL + NIL + b":1\r\n"
    assert ask(factory, request("LLEN", "q")) == b":1\r\n"


@pytest.mark.filterwarnings("ignore:Passing pyOpenSSL (X509|PKey) objects:DeprecationWarning")
@pytest.mark.parametrize("end", ["close_notify", "EOF", "reset"])
@pytest.mark.parametrize("kind", ["1.2", "1.3", "ssl endpoint"])
@pytest.mark.parametrize("is_paused", [False, True], ids=["prompt", "paused"])
@pytest_twisted.ensureDeferred
async def test_a_tls_client_that_ends_its_input_gets_all_replies(
    sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path, kind: str, end: str, is_paused: bool
) -> None:
    factory = blocking_factory()
    if kind == "ssl endpoint":
        pem = write_certificate(tmp_path)
        port = await sockets.listen(f"ssl:0:interface=127.0.0.1:privateKey={pem}:certKey={pem}", factory, epoll_loop)
        context: Any = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(pem)
    else:
        files = TestAuthority(tmp_path).node(1)
        tls = PortTLS(files.settings(clients="none"), "resp_tls", clock=Clock())
        port, context = await sockets.listen(ENDPOINT, tls.server(factory), epoll_loop), files.client_context(own=False)
        context.maximum_version = ssl.TLSVersion.TLSv1_2 if kind == "1.2" else ssl.TLSVersion.TLSv1_3
    client = Client(port.getHost().port, context, factory)
    with client.socket:
        await client.start()
        if is_paused:
            ask(factory, PAUSE)
        await client.send(client.records(INCR, BRPOP, INCR) + (client.close_notify() if end == "close_notify" else b""))
        if end == "EOF":
            client.socket.shutdown(socket.SHUT_WR)
        elif end == "reset":
            reset(client.socket)
        if is_paused:
            await until(lambda: all(each.session.has_given_up for each in factory))
            ask(factory, UNPAUSE)
        await until(lambda: not factory.connections(), SECONDS)
        assert count_of(factory) == (0 if is_paused else 2)
        if end != "reset":
            assert client.poll().data == (REFUSED * 3 if is_paused else b":1\r\n" + NIL + b":2\r\n")
            assert client.has_close_notify or (end == "EOF" and not is_paused)


@pytest_twisted.ensureDeferred
async def test_a_worker_serves_a_connection_that_was_reset_before_it_arrived(epoll_loop: EpollReactor) -> None:
    factory = blocking_factory(reactor)
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as client:
        client.sendall(INCR)
        address = "{}:{}".format(*client.getsockname())
        reset(client)
        serve_socket(listener.accept()[0], factory.buildProtocol, epoll_loop)
    assert next(iter(factory)).session.address == address
    await until(lambda: not factory.connections(), SECONDS)
    assert count_of(factory) == 1


@pytest.mark.parametrize("kind", ["tcp", "unix"])
@pytest.mark.parametrize("closes", [True, False], ids=["closed", "open"])
@pytest_twisted.ensureDeferred
async def test_commands_that_waited_during_a_stall_run_only_if_the_client_is_still_there(
    sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path, kind: str, closes: bool
) -> None:
    factory = blocking_factory(epoll_loop)
    with await dial(sockets, epoll_loop, factory, tmp_path if kind == "unix" else None) as client:
        client.sendall(INCR)
        await until(lambda: count_of(factory))
        client.sendall(INCR + request("MULTI") + INCR + request("EXEC"))
        if closes:
            client.shutdown(socket.SHUT_WR)
        epoll_loop.loop_monitor.stalled()
        if not closes:
            client.shutdown(socket.SHUT_WR)
        replies = await read_all(client)
    assert (count_of(factory), replies.count(b"the client has disconnected")) == ((1, 4) if closes else (3, 0))


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_commands_of_a_closed_connection_that_waited_to_be_accepted_do_not_run(epoll_loop: EpollReactor) -> None:
    factory = blocking_factory(reactor)
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as client:
        client.sendall(INCR)
        time.sleep(CLOSED_CLIENT_SECONDS + 0.05)
        client.shutdown(socket.SHUT_WR)
        serve_socket(listener.accept()[0], factory.buildProtocol, epoll_loop)
        assert await read_all(client) == REFUSED


@pytest.mark.parametrize(("seconds", "count"), [(CLOSED_CLIENT_SECONDS / 2, 1), (CLOSED_CLIENT_SECONDS, 0)])
def test_a_long_script_of_another_client_is_a_delay(seconds: float, count: int) -> None:
    clock = Clock()
    factory = blocking_factory(clock)
    factory.server.scheduler._set_suspended(suspended=True)
    client, _ = connected(factory)
    client.dataReceived(INCR)
    client.on_input_end()
    clock.advance(seconds)
    factory.server.scheduler._set_suspended(suspended=False)
    clock.advance(0.03)
    assert (count_of(factory), client.session.closing) == (count, True)
