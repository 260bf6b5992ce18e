"""How a client sees its connection end, whatever the node ends it for: in order, behind the replies that were under way."""

from __future__ import annotations

import gc
import socket
import weakref
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor, ssl
from twisted.internet.endpoints import HostnameEndpoint, connectProtocol, wrapClientTLS
from twisted.internet.error import ConnectionDone

from tests.net.client_port import bulk, client_factory, request
from tests.net.sockets import Doors, Remote, turns, until, write_certificate

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor
    from hypercache.net.resp_server.protocol import ClientFactory

PLACE = "tcp:0:interface=127.0.0.1"


def kill(factory: ClientFactory, near: Any) -> None:
    near.kill()


def stop(factory: ClientFactory, near: Any) -> None:
    factory.drain(lambda: None)


def time_out(factory: ClientFactory, near: Any) -> None:
    factory.limits.idle_timeout = 0.01


def quit_(factory: ClientFactory, near: Any) -> None:
    near.dataReceived(request(b"QUIT"))


WAYS = [kill, stop, time_out, quit_]


@pytest.mark.parametrize("end", WAYS)
@pytest_twisted.ensureDeferred
async def test_an_idle_client_reads_the_end_of_file(
    doors: Doors, lean: EpollReactor, end: Callable[[ClientFactory, Any], None]
) -> None:
    factory = client_factory()
    remote = await doors.dial(await doors.listen(PLACE, factory, lean))
    remote.transport.write(request(b"PING"))
    await remote.take(7)
    end(factory, next(iter(factory)))
    await until(lambda: remote.lost)
    assert remote.reason.check(ConnectionDone)
    assert not len(factory)


@pytest.mark.parametrize("end", WAYS)
@pytest_twisted.ensureDeferred
async def test_replies_that_were_under_way_come_before_the_end(
    doors: Doors, lean: EpollReactor, end: Callable[[ClientFactory, Any], None]
) -> None:
    factory = client_factory()
    # So much is in the kernel's buffers, where a reset would leave it.
    value = bytes(100_000)
    factory.server.keyspace.by_index(0).put(b"k", value)
    remote = await doors.dial(await doors.listen(PLACE, factory, lean))
    remote.transport.pauseProducing()
    remote.transport.write(request(b"GET", b"k"))
    await until(lambda: factory.server.commands_processed and factory.bytes_out)
    end(factory, next(iter(factory)))
    remote.transport.resumeProducing()
    await until(lambda: remote.lost)
    assert remote.reason.check(ConnectionDone)
    assert bytes(remote.data[: len(bulk(value))]) == bulk(value)


@pytest_twisted.ensureDeferred
async def test_a_subscriber_is_told_what_was_published_before_the_node_stops(doors: Doors, lean: EpollReactor) -> None:
    factory = client_factory()
    channels = factory.server.channels
    channels.clock = lean
    remote = await doors.dial(await doors.listen(PLACE, factory, lean))
    remote.transport.write(request(b"SUBSCRIBE", b"a"))
    await until(lambda: remote.data)
    remote.data.clear()
    channels.publish(0, b"a", b"last")
    factory.drain(lambda: None)
    await until(lambda: remote.lost)
    assert bytes(remote.data) == b"*3\r\n" + bulk(b"message") + bulk(b"a") + bulk(b"last")


@pytest_twisted.ensureDeferred
async def test_a_client_that_is_cut_for_not_reading_finds_what_was_sent_and_the_end(doors: Doors, lean: EpollReactor) -> None:
    factory = client_factory(output_pause=1 << 20, output_stall=0.2)
    value = bytes(64 << 20)
    factory.server.keyspace.by_index(0).put(b"k", value)
    remote = await doors.dial(await doors.listen(PLACE, factory, lean))
    remote.transport.pauseProducing()
    remote.transport.write(request(b"GET", b"k"))
    await until(lambda: factory.cut)
    await until(lambda: not len(factory))
    remote.transport.resumeProducing()
    await until(lambda: remote.lost)
    assert remote.reason.check(ConnectionDone)
    assert 0 < len(remote.data) < len(value)
    assert bulk(value).startswith(bytes(remote.data))


@pytest_twisted.ensureDeferred
async def test_whoever_killed_a_client_is_answered_after_its_end(doors: Doors, lean: EpollReactor) -> None:
    factory = client_factory()
    port = await doors.listen(PLACE, factory, lean)
    with socket.create_connection(("127.0.0.1", port.getHost().port)) as killed:
        killed.setblocking(False)
        await until(lambda: len(factory))
        near = next(iter(factory))
        near.kill()
        # Not a turn later: whoever is answered now may take this connection out of a pool.
        assert killed.recv(1) == b""


@pytest.mark.parametrize("asked", [request(b"PING"), request(b"GET", b"k"), request(b"SUBSCRIBE", b"a")])
@pytest_twisted.ensureDeferred
async def test_a_client_that_is_gone_leaves_nothing_to_the_garbage_collector(
    doors: Doors, lean: EpollReactor, asked: bytes
) -> None:
    factory = client_factory()
    factory.server.keyspace.by_index(0).put(b"k", bytes(8 << 20))
    port = await doors.listen(PLACE, factory, lean)
    gc.collect()
    gc.disable()
    try:
        with socket.create_connection(("127.0.0.1", port.getHost().port)) as remote:
            remote.sendall(asked)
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
async def test_tls_says_goodbye(
    doors: Doors, lean: EpollReactor, tmp_path: Path, end: Callable[[ClientFactory, Any], None]
) -> None:
    pem = write_certificate(tmp_path)
    factory = client_factory()
    port = await doors.listen(f"ssl:0:interface=127.0.0.1:privateKey={pem}:certKey={pem}", factory, lean)
    trust = ssl.optionsForClientTLS("localhost", ssl.Certificate.loadPEM(pem.read_bytes()))
    remote = Remote()
    await connectProtocol(wrapClientTLS(trust, HostnameEndpoint(reactor, "127.0.0.1", port.getHost().port)), remote)
    remote.transport.write(request(b"PING"))
    await remote.take(7)
    end(factory, next(iter(factory)))
    await until(lambda: remote.lost)
    assert remote.reason.check(ConnectionDone)
    await until(lambda: not len(factory))
