"""`EpollReactor`: Twisted-compatible behaviour with one reader for all sockets and direct sends."""

import select
import socket
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import interfaces, reactor, ssl
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import HostnameEndpoint, connectProtocol, wrapClientTLS
from twisted.internet.protocol import Factory, Protocol
from twisted.python.failure import Failure
from zope.interface import implementer

from hypercache.net.reactor import epoll as epoll_module
from hypercache.net.reactor.epoll import EpollReactor
from tests.net.sockets import Remote, Sockets, turns, until, write_certificate

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

# Twisted itself hands its certificates to pyOpenSSL in the old form.
old_certificates = pytest.mark.filterwarnings("ignore:Passing pyOpenSSL (X509|PKey) objects:DeprecationWarning")
BIG = bytes(range(256)) * (32 * 1024)  # 8 MiB


class Near(Protocol):
    """Server-side protocol that passes each read to a callback."""

    transport: Any

    def __init__(self, on_data: Callable[[Near, bytes], None]) -> None:
        self.on_data = on_data
        self.lost: Any = None

    def dataReceived(self, data: bytes) -> None:
        self.on_data(self, data)

    def connectionLost(self, reason: Any = None) -> None:
        self.lost = reason


def factory(on_data: Callable[[Near, bytes], None], made: list[Near] | None = None, cls: type[Near] = Near) -> Factory:
    class Building(Factory):
        noisy = False

        def buildProtocol(self, addr: Any) -> Near:
            near = cls(on_data)
            if made is not None:
                made.append(near)
            return near

    return Building()


def echo(near: Near, data: bytes) -> None:
    near.transport.write(data)


class Push:
    """Streaming producer that counts its calls."""

    def __init__(self) -> None:
        self.pauses = self.resumes = self.stops = 0

    def pauseProducing(self) -> None:
        self.pauses += 1

    def resumeProducing(self) -> None:
        self.resumes += 1

    def stopProducing(self) -> None:
        self.stops += 1


@pytest.mark.parametrize("description", ["tcp:0:interface=127.0.0.1", "tcp6:0:interface=\\:\\:1"])
@pytest_twisted.ensureDeferred
async def test_endpoint_strings_listen_over_ipv4_and_ipv6(sockets: Sockets, epoll_loop: EpollReactor, description: str) -> None:
    port = await sockets.listen(description, factory(echo), epoll_loop)
    remote = await sockets.dial(port)
    remote.transport.write(b"hello")
    assert await remote.take(5) == b"hello"
    assert epoll_loop.getReaders()
    assert not epoll_loop.getWriters()


@pytest_twisted.ensureDeferred
async def test_write_that_fits_the_socket_buffer_is_sent_synchronously(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    queued: list[bool] = []

    def answer(near: Near, data: bytes) -> None:
        near.transport.write(b"one")
        near.transport.writeSequence([b"two", b"three"])
        queued.append(near.transport in epoll_loop.getWriters())

    remote = await sockets.dial(await sockets.listen("tcp:0:interface=127.0.0.1", factory(answer), epoll_loop))
    remote.transport.write(b"x")
    assert await remote.take(11) == b"onetwothree"
    assert queued == [False]


@pytest_twisted.ensureDeferred
async def test_a_partial_send_queues_the_rest_in_order_and_pauses_and_resumes_the_producer(
    sockets: Sockets, epoll_loop: EpollReactor
) -> None:
    push = Push()

    def answer(near: Near, data: bytes) -> None:
        near.transport.registerProducer(push, True)
        near.transport.write(BIG)
        near.transport.write(b"behind")

    remote = await sockets.dial(await sockets.listen("tcp:0:interface=127.0.0.1", factory(answer), epoll_loop))
    remote.transport.pauseProducing()
    remote.transport.write(b"x")
    await until(lambda: push.pauses)
    assert push.resumes == 0
    remote.transport.resumeProducing()
    assert await remote.take(len(BIG) + 6) == BIG + b"behind"
    await until(lambda: push.resumes)


@pytest_twisted.ensureDeferred
async def test_pull_producer_is_resumed_after_a_complete_send(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    class Pull:
        def __init__(self, transport: Any) -> None:
            self.transport = transport
            self.left = 5

        def resumeProducing(self) -> None:
            self.left -= 1
            self.transport.write(b"x")
            if not self.left:
                self.transport.unregisterProducer()

        def stopProducing(self) -> None:
            """The connection is gone."""

    def answer(near: Near, data: bytes) -> None:
        near.transport.registerProducer(Pull(near.transport), False)

    remote = await sockets.dial(await sockets.listen("tcp:0:interface=127.0.0.1", factory(answer), epoll_loop))
    remote.transport.write(b"go")
    assert await remote.take(5) == b"xxxxx"


@pytest.mark.parametrize("size", [5, len(BIG)])
@pytest_twisted.ensureDeferred
async def test_losing_the_connection_after_a_write_delivers_it_first(sockets: Sockets, epoll_loop: EpollReactor, size: int) -> None:
    def answer(near: Near, data: bytes) -> None:
        near.transport.write(BIG[:size])
        near.transport.loseConnection()

    remote = await sockets.dial(await sockets.listen("tcp:0:interface=127.0.0.1", factory(answer), epoll_loop))
    remote.transport.write(b"x")
    await until(lambda: remote.lost)
    assert bytes(remote.data) == BIG[:size]


@pytest_twisted.ensureDeferred
async def test_half_closing_is_reported_and_the_other_half_still_works(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    @implementer(interfaces.IHalfCloseableProtocol)
    class Half(Near):
        def readConnectionLost(self) -> None:
            self.transport.write(b"after")
            self.transport.loseConnection()

        def writeConnectionLost(self) -> None:
            """This side never half-closes."""

    made: list[Near] = []
    remote = await sockets.dial(await sockets.listen("tcp:0:interface=127.0.0.1", factory(echo, made, Half), epoll_loop))
    remote.transport.write(b"before")
    await remote.take(6)
    remote.transport.loseWriteConnection()
    await until(lambda: remote.lost)
    assert bytes(remote.data) == b"after"
    await until(lambda: made[0].lost)


@pytest_twisted.ensureDeferred
async def test_local_half_close_flushes_pending_data(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    def answer(near: Near, data: bytes) -> None:
        near.transport.write(BIG)
        near.transport.loseWriteConnection()

    remote = await sockets.dial(await sockets.listen("tcp:0:interface=127.0.0.1", factory(answer), epoll_loop))
    remote.transport.write(b"x")
    await until(lambda: remote.lost)
    assert bytes(remote.data) == BIG


class Raising(Near):
    def connectionLost(self, reason: Any = None) -> None:
        super().connectionLost(reason)
        raise RuntimeError("a fault in connectionLost")


@pytest_twisted.ensureDeferred
async def test_protocol_exception_closes_only_its_connection(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    def answer(near: Near, data: bytes) -> None:
        if data == b"raise":
            raise RuntimeError("a fault in dataReceived")
        near.transport.write(data)

    made: list[Near] = []
    port = await sockets.listen("tcp:0:interface=127.0.0.1", factory(answer, made, Raising), epoll_loop)
    good, bad, gone = await sockets.dial(port), await sockets.dial(port), await sockets.dial(port)
    await until(lambda: len(made) == 3)
    bad.transport.write(b"raise")
    gone.transport.loseConnection()
    await until(lambda: bad.lost and made[1].lost and made[2].lost)
    good.transport.write(b"still here")
    assert await good.take(10) == b"still here"
    later = await sockets.dial(port)
    later.transport.write(b"new")
    assert await later.take(3) == b"new"


@pytest_twisted.ensureDeferred
async def test_connection_closed_earlier_in_the_iteration_is_not_served(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    made: list[Near] = []
    served: list[Near] = []

    def answer(near: Near, data: bytes) -> None:
        served.append(near)
        for each in made:
            if each is not near:
                each.transport.abortConnection()

    port = await sockets.listen("tcp:0:interface=127.0.0.1", factory(answer, made), epoll_loop)
    remotes = [await sockets.dial(port) for _ in range(5)]
    await until(lambda: len(made) == 5)
    for remote in remotes:
        remote.transport.write(b"x")
    await until(lambda: sum(remote.lost for remote in remotes) == 4)
    assert len(served) == 1


@pytest_twisted.ensureDeferred
async def test_timers_run_while_a_connection_is_always_ready(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    port = await sockets.listen("tcp:0:interface=127.0.0.1", factory(echo), epoll_loop)
    remote = await sockets.dial(port)
    remote.dataReceived = remote.transport.write
    remote.transport.write(b"x" * 1000)
    await turns(20)


class Epoll:
    """Fake epoll and event loop that returns scripted events."""

    closed = is_busy = False

    def __init__(self, *events: tuple[int, int]) -> None:
        self.events = list(events)

    def serve(self, seconds: float = 0) -> list[tuple[int, int]]:
        return self.events

    def close(self, number: int) -> None:
        """No connection is served."""

    def register(self, number: int, mask: int) -> None:
        """Nothing is watched."""

    modify = register

    def unregister(self, number: int) -> None:
        """Nothing was watched."""


class Descriptor:
    """Fake socket descriptor."""

    def __init__(self, number: int, on_read: Callable[[], object] = lambda: None) -> None:
        self.number = number
        self.on_read = on_read
        self.written = 0
        self.lost: list[Any] = []

    def fileno(self) -> int:
        return self.number

    def doRead(self) -> Any:
        self.on_read()

    def doWrite(self) -> Any:
        self.written += 1

    def connectionLost(self, reason: Any) -> None:
        self.lost.append(reason)


@pytest.fixture
def scripted(monkeypatch: pytest.MonkeyPatch, epoll_loop: EpollReactor) -> Callable[..., Epoll]:
    def script(*events: tuple[int, int]) -> Epoll:
        epoll = Epoll(*events)
        monkeypatch.setattr(epoll_loop, "_epoll", epoll)
        monkeypatch.setattr(epoll_loop, "event_loop", epoll)
        return epoll

    real: Any = reactor
    real.removeReader(epoll_loop)
    return script


def test_reused_descriptor_does_not_get_the_old_connections_hangup(
    epoll_loop: EpollReactor, scripted: Callable[..., Epoll]
) -> None:
    scripted((5, select.EPOLLIN), (6, select.EPOLLHUP))
    old, new = Descriptor(6), Descriptor(6)

    def replace() -> None:
        epoll_loop.removeReader(old)
        epoll_loop.addReader(new)

    epoll_loop.addReader(Descriptor(5, replace))
    epoll_loop.addReader(old)
    epoll_loop.doRead()
    assert not new.lost
    epoll_loop.doRead()
    assert new.lost


def test_connection_closed_during_a_read_is_not_written_to(epoll_loop: EpollReactor, scripted: Callable[..., Epoll]) -> None:
    scripted((5, select.EPOLLIN | select.EPOLLOUT))

    def end() -> None:
        epoll_loop.removeReader(each)
        epoll_loop.removeWriter(each)

    each = Descriptor(5, end)
    epoll_loop.addReader(each)
    epoll_loop.addWriter(each)
    epoll_loop.doRead()
    assert not each.written


@pytest.mark.parametrize("event", [select.EPOLLHUP, select.EPOLLERR, select.EPOLLHUP | select.EPOLLERR])
def test_hangup_or_error_closes_the_connection(epoll_loop: EpollReactor, scripted: Callable[..., Epoll], event: int) -> None:
    scripted((5, event))
    each = Descriptor(5)
    epoll_loop.addReader(each)
    epoll_loop.doRead()
    assert len(each.lost) == 1
    assert not epoll_loop.getReaders()


@old_certificates
@pytest_twisted.ensureDeferred
async def test_tls_works_over_epoll_connections(sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path) -> None:
    pem = write_certificate(tmp_path)
    made: list[Near] = []

    def answer(near: Near, data: bytes) -> None:
        if data.endswith(b"end"):
            near.transport.loseConnection()
        else:
            near.transport.write(data)
            near.transport.writeSequence([b"big:", BIG])

    description = f"ssl:0:interface=127.0.0.1:privateKey={pem}:certKey={pem}"
    port = await sockets.listen(description, factory(answer, made), epoll_loop)
    assert port in epoll_loop.getReaders()
    remote = Remote()
    trust = ssl.optionsForClientTLS("localhost", ssl.Certificate.loadPEM(pem.read_bytes()))
    endpoint = wrapClientTLS(trust, HostnameEndpoint(reactor, "127.0.0.1", port.getHost().port))
    await connectProtocol(endpoint, remote)
    remote.transport.write(b"hello")
    assert await remote.take(9 + len(BIG)) == b"hellobig:" + BIG
    remote.transport.write(b"end")
    await until(lambda: remote.lost)


@old_certificates
@pytest_twisted.ensureDeferred
async def test_start_tls_works(sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path) -> None:
    pem = write_certificate(tmp_path)
    certificate = ssl.PrivateCertificate.loadPEM(pem.read_bytes())

    def answer(near: Near, data: bytes) -> None:
        if data == b"starttls":
            near.transport.write(b"ok")
            near.transport.startTLS(certificate.options())
        else:
            near.transport.write(data * 2)

    remote = await sockets.dial(await sockets.listen("tcp:0:interface=127.0.0.1", factory(answer), epoll_loop))
    remote.transport.write(b"starttls")
    assert await remote.take(2) == b"ok"
    remote.transport.startTLS(ssl.CertificateOptions(verify=False))
    remote.transport.write(b"secret")
    assert await remote.take(12) == b"secretsecret"


@pytest_twisted.ensureDeferred
async def test_client_endpoints_unix_sockets_and_timers_work(sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path) -> None:
    port = await sockets.listen(f"unix:{tmp_path}/s", factory(echo), epoll_loop)
    remote = await sockets.connect(f"unix:{port.getHost().name.decode()}", using=epoll_loop)
    remote.transport.write(b"unix")
    assert await remote.take(4) == b"unix"
    tcp = await sockets.listen("tcp:0:interface=127.0.0.1", factory(echo), epoll_loop)
    over_tcp = Remote()
    await connectProtocol(HostnameEndpoint(epoll_loop, "127.0.0.1", tcp.getHost().port), over_tcp)
    over_tcp.transport.write(b"named")
    assert await over_tcp.take(5) == b"named"
    over_tcp.transport.loseConnection()
    fired: Deferred[None] = Deferred()
    epoll_loop.callLater(0, fired.callback, None)
    await fired
    assert interfaces.IReactorTime.providedBy(epoll_loop)
    assert interfaces.IReactorFDSet.providedBy(epoll_loop)


@pytest_twisted.ensureDeferred
async def test_reset_is_detected_while_reading_is_paused(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    made: list[Near] = []

    def answer(near: Near, data: bytes) -> None:
        near.transport.pauseProducing()
        near.transport.write(BIG)

    remote = await sockets.dial(await sockets.listen("tcp:0:interface=127.0.0.1", factory(answer, made), epoll_loop))
    remote.transport.pauseProducing()
    remote.transport.write(b"x")
    await until(lambda: made[0].transport in epoll_loop.getWriters())
    remote.transport.abortConnection()
    await until(lambda: made[0].lost)
    assert made[0].transport not in epoll_loop.getWriters()


@pytest_twisted.ensureDeferred
async def test_reactor_shutdown_notifies_every_connection(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    made: list[Near] = []
    port = await sockets.listen("tcp:0:interface=127.0.0.1", factory(echo, made, Raising), epoll_loop)
    remotes = [await sockets.dial(port) for _ in range(2)]
    await until(lambda: len(made) == 2)
    await port.stopListening()
    sockets.forget(port)
    real: Any = reactor
    real.removeReader(epoll_loop)
    epoll_loop.connectionLost(Failure(ConnectionError()))
    assert all(near.lost for near in made)
    await until(lambda: all(remote.lost for remote in remotes))


@pytest.mark.parametrize("is_overdue", [True, False])
@pytest_twisted.ensureDeferred
async def test_an_overdue_socket_is_read_before_a_crowd_of_slow_ones(
    sockets: Sockets, epoll_loop: EpollReactor, monkeypatch: pytest.MonkeyPatch, is_overdue: bool
) -> None:
    made: list[Near] = []
    seen: list[bytes] = []

    def work(near: Near, data: bytes) -> None:
        seen.append(data)
        now[0] += 2 * epoll_module.SLOW_ITERATION_SECONDS

    port = await sockets.listen("tcp:0:interface=127.0.0.1", factory(work, made), epoll_loop)
    now = [0.0]
    with ExitStack() as stack:
        remotes = [stack.enter_context(socket.create_connection(("127.0.0.1", port.getHost().port))) for _ in range(4)]
        await until(lambda: len(made) == len(remotes))
        monkeypatch.setattr(epoll_loop, "seconds", lambda: now[0])
        one_at_a_time = Epoll()
        monkeypatch.setattr(one_at_a_time, "serve", lambda *_: epoll_loop._epoll.poll(0, 1))
        monkeypatch.setattr(epoll_loop, "event_loop", one_at_a_time)
        epoll_loop.read_urgently(made[-1].transport, lambda: is_overdue)
        for remote, data in zip(remotes, (b"1", b"2", b"3", b"member"), strict=True):
            remote.sendall(data)
        await until(lambda: len(seen) == len(remotes))
    assert seen.index(b"member") == (1 if is_overdue else 3)
