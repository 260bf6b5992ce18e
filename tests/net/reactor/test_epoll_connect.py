"""Outgoing connections of `EpollReactor` behave like Twisted's."""

import socket
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import interfaces, ssl
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import HostnameEndpoint, connectProtocol, wrapClientTLS
from twisted.internet.error import ConnectionLost, ConnectionRefusedError, TimeoutError, UserError
from twisted.internet.protocol import ClientFactory, Factory, Protocol
from zope.interface import implementer

from hypercache.net.reactor.direct_send import DirectClient
from tests.net.sockets import Remote, until, write_certificate

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor
    from tests.net.sockets import Sockets

old_certificates = pytest.mark.filterwarnings("ignore:Passing pyOpenSSL (X509|PKey) objects:DeprecationWarning")
BIG = bytes(range(256)) * (32 * 1024)  # 8 MiB


class Dialler:
    """A listener on the real reactor, and `EpollReactor` connections to it."""

    def __init__(self, sockets: Sockets, epoll_loop: EpollReactor) -> None:
        self.sockets = sockets
        self.epoll_loop = epoll_loop
        self.server_side = Remote()
        self.near: list[Any] = []

    async def listen(self, description: str = "tcp:0:interface=127.0.0.1") -> Any:
        made = self.server_side

        class Building(Factory):
            noisy = False

            def buildProtocol(self, addr: Any) -> Remote:
                return made

        return await self.sockets.listen(description, Building())

    async def connect(self, protocol: Any = None) -> Any:
        port = await self.listen()
        near = protocol or Remote()
        self.near.append(near)
        await connectProtocol(HostnameEndpoint(self.epoll_loop, "127.0.0.1", port.getHost().port), near)
        await until(lambda: self.server_side.transport)
        return near


@pytest_twisted.async_yield_fixture
async def dialler(sockets: Sockets, epoll_loop: EpollReactor) -> AsyncIterator[Dialler]:
    made = Dialler(sockets, epoll_loop)
    yield made
    for each in (made.server_side, *made.near):
        if each.transport is not None and not each.lost:
            each.transport.abortConnection()
            await each.ended


class Failing(ClientFactory):
    """Client factory that records the connection error."""

    noisy = False

    def __init__(self) -> None:
        self.failed: Deferred[Any] = Deferred()

    def clientConnectionFailed(self, connector: Any, reason: Any) -> None:
        self.failed.callback(reason.value)


@pytest_twisted.ensureDeferred
async def test_dialed_connection_is_direct_and_sends_synchronously(dialler: Dialler) -> None:
    near = await dialler.connect()
    assert isinstance(near.transport, DirectClient)
    assert near.transport in dialler.epoll_loop.getReaders()
    near.transport.write(b"one")
    near.transport.writeSequence([b"two", b"three"])
    assert near.transport not in dialler.epoll_loop.getWriters()
    assert await dialler.server_side.take(11) == b"onetwothree"
    dialler.server_side.transport.write(b"back")
    assert await near.take(4) == b"back"
    near.transport.loseConnection()
    await until(lambda: near.lost and dialler.server_side.lost)
    assert near.transport not in dialler.epoll_loop.getReaders()


@pytest_twisted.ensureDeferred
async def test_write_from_connection_made_arrives(dialler: Dialler) -> None:
    class Hasty(Remote):
        def connectionMade(self) -> None:
            self.transport.write(b"at once")

    await dialler.connect(Hasty())
    assert await dialler.server_side.take(7) == b"at once"


@pytest_twisted.ensureDeferred
async def test_hostname_endpoint_dials_ipv6(dialler: Dialler) -> None:
    port = await dialler.listen("tcp6:0:interface=\\:\\:1")
    near = Remote()
    await connectProtocol(HostnameEndpoint(dialler.epoll_loop, "::1", port.getHost().port), near)
    assert isinstance(near.transport, DirectClient)
    assert near.transport.getPeer().host == "::1"
    near.transport.loseConnection()
    await until(lambda: near.lost)


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_refused_connection_is_reported_and_unregistered(dialler: Dialler) -> None:
    port = await dialler.listen()
    number = port.getHost().port
    dialler.sockets.forget(port)
    await port.stopListening()
    with pytest.raises(ConnectionRefusedError):
        await connectProtocol(HostnameEndpoint(dialler.epoll_loop, "127.0.0.1", number), Protocol())
    assert not dialler.epoll_loop.getReaders()
    assert not dialler.epoll_loop.getWriters()


@pytest_twisted.ensureDeferred
async def test_connect_times_out(dialler: Dialler) -> None:
    with ExitStack() as opened:
        # Fill the listen backlog, so that the kernel ignores further connection attempts.
        listening = opened.enter_context(socket.socket())
        listening.bind(("127.0.0.1", 0))
        listening.listen(0)
        for _ in range(8):
            filling = opened.enter_context(socket.socket())
            filling.setblocking(False)
            filling.connect_ex(listening.getsockname())
        factory = Failing()
        dialler.epoll_loop.connectTCP("127.0.0.1", listening.getsockname()[1], factory, timeout=0.05)
        assert isinstance(await factory.failed, TimeoutError)
    assert not dialler.epoll_loop.getReaders()
    assert not dialler.epoll_loop.getWriters()


@pytest_twisted.ensureDeferred
async def test_an_attempt_can_be_stopped(dialler: Dialler) -> None:
    factory = Failing()
    port = await dialler.listen()
    connector: Any = dialler.epoll_loop.connectTCP("127.0.0.1", port.getHost().port, factory)
    connector.stopConnecting()
    assert isinstance(await factory.failed, UserError)
    assert not dialler.epoll_loop.getReaders()


@pytest_twisted.ensureDeferred
async def test_a_partial_send_pauses_the_producer_and_resumes_it(dialler: Dialler) -> None:
    told: list[str] = []

    class Push:
        def pauseProducing(self) -> None:
            told.append("pause")

        def resumeProducing(self) -> None:
            told.append("resume")

        def stopProducing(self) -> None:
            """The connection is gone."""

    near = await dialler.connect()
    dialler.server_side.transport.pauseProducing()
    near.transport.registerProducer(Push(), True)
    near.transport.write(BIG)
    near.transport.write(b"behind")
    assert near.transport in dialler.epoll_loop.getWriters()
    await until(lambda: told)
    assert set(told) == {"pause"}
    dialler.server_side.transport.resumeProducing()
    assert await dialler.server_side.take(len(BIG) + 6) == BIG + b"behind"
    await until(lambda: told[-1] == "resume")


@pytest_twisted.ensureDeferred
async def test_half_closing_is_reported_and_the_other_half_still_works(dialler: Dialler) -> None:
    @implementer(interfaces.IHalfCloseableProtocol)
    class Half(Remote):
        def readConnectionLost(self) -> None:
            self.transport.write(b"after")
            self.transport.loseConnection()

        def writeConnectionLost(self) -> None:
            """This side never half-closes."""

    near = await dialler.connect(Half())
    dialler.server_side.transport.loseWriteConnection()
    assert await dialler.server_side.take(5) == b"after"
    await until(lambda: near.lost)


@pytest_twisted.ensureDeferred
async def test_a_reset_is_noticed(dialler: Dialler) -> None:
    reasons: list[Any] = []

    class Requesting(Remote):
        def connectionLost(self, reason: Any = None) -> None:
            reasons.append(reason.type)
            super().connectionLost(reason)

    near = await dialler.connect(Requesting())
    # Unread data at the peer makes the close a reset.
    near.transport.write(b"unread")
    dialler.server_side.transport.abortConnection()
    await until(lambda: near.lost)
    assert reasons == [ConnectionLost]
    assert near.transport not in dialler.epoll_loop.getReaders()


@old_certificates
@pytest.mark.parametrize("way", ["wrapped", "connectSSL"])
@pytest_twisted.ensureDeferred
async def test_tls_works_over_a_dialled_connection(dialler: Dialler, tmp_path: Path, way: str) -> None:
    pem = write_certificate(tmp_path)
    port = await dialler.listen(f"ssl:0:interface=127.0.0.1:privateKey={pem}:certKey={pem}")
    number = port.getHost().port
    trust = ssl.optionsForClientTLS("localhost", ssl.Certificate.loadPEM(pem.read_bytes()))
    near = Remote()
    if way == "wrapped":
        await connectProtocol(wrapClientTLS(trust, HostnameEndpoint(dialler.epoll_loop, "127.0.0.1", number)), near)
    else:
        factory: Any = ClientFactory.forProtocol(lambda: near)
        factory.noisy = False
        dialler.epoll_loop.connectSSL("127.0.0.1", number, factory, trust)
    await until(lambda: near.transport and dialler.epoll_loop.getReaders())
    near.transport.write(b"hello")
    near.transport.write(BIG)
    assert await dialler.server_side.take(5 + len(BIG)) == b"hello" + BIG
    dialler.server_side.transport.write(b"back")
    assert await near.take(4) == b"back"
    near.transport.loseConnection()
    await until(lambda: near.lost and dialler.server_side.lost)
