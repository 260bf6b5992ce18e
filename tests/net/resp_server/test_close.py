"""Server-initiated close of a client connection: pending replies first, then a clean EOF."""

import gc
import socket
import weakref
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor, ssl
from twisted.internet.endpoints import HostnameEndpoint, connectProtocol, wrapClientTLS
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.task import Clock

from tests.net.client_port import bulk, client_factory, request
from tests.net.sockets import Remote, Sockets, plain_and_tls, turns, until, write_certificate

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor
    from hypercache.net.resp_server.factory import ClientFactory

ENDPOINT = "tcp:0:interface=127.0.0.1"


def kill(factory: ClientFactory, near: Any) -> None:
    near.kill()


def stop(factory: ClientFactory, near: Any) -> None:
    factory.drain(lambda: None)


def time_out(factory: ClientFactory, near: Any) -> None:
    factory.limits.idle_timeout = 0.01


def quit_(factory: ClientFactory, near: Any) -> None:
    near.dataReceived(request(b"QUIT"))


WAYS = [kill, stop, time_out, quit_]


@pytest.mark.medium
@pytest.mark.parametrize("end", WAYS)
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_idle_client_reads_eof(sockets: Sockets, epoll_loop: EpollReactor, end: Callable[[ClientFactory, Any], None]) -> None:
    factory = client_factory()
    remote = await sockets.dial(await sockets.listen(ENDPOINT, factory, epoll_loop))
    remote.transport.write(request(b"PING"))
    await remote.take(7)
    end(factory, next(iter(factory)))
    await until(lambda: remote.lost)
    assert remote.reason.check(ConnectionDone)
    # With TLS, the server's side closes after the client's.
    await until(lambda: not len(factory))


@pytest.mark.parametrize("end", WAYS)
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_pending_replies_arrive_before_eof(
    sockets: Sockets, epoll_loop: EpollReactor, end: Callable[[ClientFactory, Any], None]
) -> None:
    factory = client_factory()
    # This fits in the kernel buffers, where a reset would discard it.
    value = bytes(100_000)
    factory.server.keyspace.by_index(0).put(b"k", value)
    remote = await sockets.dial(await sockets.listen(ENDPOINT, factory, epoll_loop))
    remote.transport.pauseProducing()
    remote.transport.write(request(b"GET", b"k"))
    await until(lambda: factory.server.stats.commands_processed and factory.bytes_out)
    end(factory, next(iter(factory)))
    remote.transport.resumeProducing()
    await until(lambda: remote.lost)
    assert remote.reason.check(ConnectionDone)
    assert bytes(remote.data[: len(bulk(value))]) == bulk(value)


@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_subscriber_gets_published_messages_before_shutdown(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory = client_factory()
    channels = factory.server.channels
    channels.clock = epoll_loop
    remote = await sockets.dial(await sockets.listen(ENDPOINT, factory, epoll_loop))
    remote.transport.write(request(b"SUBSCRIBE", b"a"))
    await until(lambda: remote.data)
    remote.data.clear()
    channels.publish(0, b"a", b"last")
    factory.drain(lambda: None)
    await until(lambda: remote.lost)
    assert bytes(remote.data) == b"*3\r\n" + bulk(b"message") + bulk(b"a") + bulk(b"last")


@pytest.mark.medium
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_disconnected_slow_reader_gets_the_sent_data_and_eof(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory = client_factory(output_pause=1 << 20, output_stall=0.2)
    value = bytes(64 << 20)
    factory.server.keyspace.by_index(0).put(b"k", value)
    remote = await sockets.dial(await sockets.listen(ENDPOINT, factory, epoll_loop))
    remote.transport.pauseProducing()
    remote.transport.write(request(b"GET", b"k"))
    await until(lambda: factory.cut)
    await until(lambda: not len(factory))
    remote.transport.resumeProducing()
    await until(lambda: remote.lost)
    # TLS reports that the data is truncated.
    assert remote.reason.check(ConnectionLost if sockets.tls else ConnectionDone)
    assert 0 < len(remote.data) < len(value)
    assert bulk(value).startswith(bytes(remote.data))


@pytest_twisted.ensureDeferred
async def test_killed_connection_closes_before_the_killer_gets_its_reply(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory = client_factory()
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    with socket.create_connection(("127.0.0.1", port.getHost().port)) as killed:
        killed.setblocking(False)
        await until(lambda: len(factory))
        near = next(iter(factory))
        near.kill()
        # The close must be synchronous: the killer may take this connection from a pool right after its reply.
        assert killed.recv(1) == b""


@pytest.mark.medium
@pytest.mark.parametrize("command", [request(b"PING"), request(b"GET", b"k"), request(b"SUBSCRIBE", b"a")])
@pytest_twisted.ensureDeferred
async def test_closed_client_leaves_no_reference_cycles(sockets: Sockets, epoll_loop: EpollReactor, command: bytes) -> None:
    factory = client_factory()
    factory.server.keyspace.by_index(0).put(b"k", bytes(8 << 20))
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    gc.collect()
    gc.disable()
    try:
        with socket.create_connection(("127.0.0.1", port.getHost().port)) as remote:
            remote.sendall(command)
            await until(lambda: factory.bytes_out)
            gone = [weakref.ref(each) for client in factory for each in (client, client.transport)]
        await until(lambda: not len(factory))
        await turns()
        assert [each() for each in gone] == [None] * 2
    finally:
        gc.enable()


@pytest.mark.filterwarnings("ignore:Passing pyOpenSSL (X509|PKey) objects:DeprecationWarning")
@pytest.mark.parametrize("end", WAYS)
@pytest_twisted.ensureDeferred
async def test_tls_connection_closes_cleanly(
    sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path, end: Callable[[ClientFactory, Any], None]
) -> None:
    pem = write_certificate(tmp_path)
    factory = client_factory()
    port = await sockets.listen(f"ssl:0:interface=127.0.0.1:privateKey={pem}:certKey={pem}", factory, epoll_loop)
    trust = ssl.optionsForClientTLS("localhost", ssl.Certificate.loadPEM(pem.read_bytes()))
    remote = Remote()
    await connectProtocol(wrapClientTLS(trust, HostnameEndpoint(reactor, "127.0.0.1", port.getHost().port)), remote)
    remote.transport.write(request(b"PING"))
    await remote.take(7)
    end(factory, next(iter(factory)))
    await until(lambda: remote.lost)
    assert remote.reason.check(ConnectionDone)
    await until(lambda: not len(factory))


@pytest.mark.medium
@pytest.mark.parametrize("end", [kill, stop, quit_])
@pytest.mark.parametrize("size", [500_000, 8 << 20])
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_unread_input_does_not_cost_the_replies(
    sockets: Sockets, epoll_loop: EpollReactor, end: Callable[[ClientFactory, Any], None], size: int
) -> None:
    factory = client_factory(Clock(), output_pause=2 * size)
    store = factory.server.keyspace.by_index(0)
    store.put(b"k", bytes(size))
    remote = await sockets.dial(await sockets.listen(ENDPOINT, factory, epoll_loop))
    remote.transport.pauseProducing()
    remote.transport.write(request(b"GET", b"k"))
    await until(lambda: factory.bytes_out)
    end(factory, next(iter(factory)))
    remote.transport.write(request(b"DEL", b"k") * 10_000)
    await turns()
    remote.transport.resumeProducing()
    await until(lambda: factory.clock.advance(1e-4) or remote.lost)
    assert len(remote.data.removesuffix(b"+OK\r\n")) == len(bulk(bytes(size)))
    assert list(store.keys()) == [b"k"]
