"""TLS in the compiled event loop: split, damaged and closing records, back pressure, and unsupported libraries."""

import gc
import os
import random
import socket
import ssl
import weakref
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from OpenSSL import SSL
from twisted.internet.task import Clock

from hypercache.errors import ConfigurationError
from hypercache.net.tls import binding, transport
from hypercache.net.tls.port import PortTLS
from hypercache.net.tls.transport import TLSTransport
from tests.certificates import TestAuthority
from tests.net.client_port import bulk, client_factory, request
from tests.net.sockets import Sockets, turns, until
from tests.net.tls.random_client import RandomClient, Server
from tests.net.tls.remotes import ENDPOINT, logged

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor

    Connect = Callable[[], Awaitable["Client"]]


PING, PONG = request(b"PING"), b"+PONG\r\n"
WAIT_SECONDS = 30.0


class Client:
    """A client of the standard library's TLS, whose records the test sends itself.

    Attributes:
        has_close_notify, has_eof: whether the server has ended TLS, and the connection.
    """

    def __init__(self, port: int, context: ssl.SSLContext, factory: Any) -> None:
        self.factory = factory
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setblocking(False)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self._outgoing)
        self.data = bytearray()
        self.has_close_notify = self.has_eof = False

    async def start(self) -> None:
        """Finish the handshake and the first request, which always goes through Python."""

        def is_established() -> bool:
            self._receive()
            with suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
            self.socket.sendall(self._outgoing.read())
            return self.tls.version() is not None

        await until(is_established, WAIT_SECONDS)
        await self.send(self.records(PING))
        assert await self.take(len(PONG)) == PONG

    def records(self, *plaintexts: bytes) -> bytes:
        for each in plaintexts:
            self.tls.write(each)
        return self._outgoing.read()

    def close_notify(self) -> bytes:
        with suppress(ssl.SSLWantReadError):
            self.tls.unwrap()
        return self._outgoing.read()

    async def send(self, data: bytes) -> None:
        rest = bytearray(data)

        def is_sent() -> bool:
            with suppress(BlockingIOError):
                del rest[: self.socket.send(rest)]
            return not rest

        await until(is_sent, WAIT_SECONDS)

    def _receive(self) -> None:
        with suppress(BlockingIOError):
            with suppress(ConnectionResetError):
                while data := self.socket.recv(1 << 20):
                    self._incoming.write(data)
            self.has_eof = True

    def poll(self) -> Client:
        self._receive()
        with suppress(ssl.SSLWantReadError):
            with suppress(ssl.SSLZeroReturnError):
                while data := self.tls.read(1 << 20):
                    self.data += data
            self.has_close_notify = True
        return self

    async def take(self, count: int) -> bytes:
        await until(lambda: len(self.poll().data) >= count, WAIT_SECONDS)
        taken, self.data = bytes(self.data[:count]), self.data[count:]
        return taken


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
def connect(sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Connect]:
    files, factory = TestAuthority(tmp_path).node(1), client_factory()
    tls = PortTLS(files.settings(clients="none"), "resp_tls", clock=Clock())
    context = files.client_context(own=False)
    context.maximum_version = request.param
    clients: list[Client] = []

    async def new_client() -> Client:
        port = await sockets.listen(ENDPOINT, tls.server(factory), epoll_loop)
        clients.append(Client(port.getHost().port, context, factory))
        await clients[-1].start()
        return clients[-1]

    yield new_client
    for each in clients:
        each.socket.close()


@pytest_twisted.ensureDeferred
async def test_requests_after_the_first_do_not_enter_python(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    client = await connect()
    calls: list[Any] = []
    with monkeypatch.context() as patch:
        for name in ("dataReceived", "finish_read", "_write"):
            patch.setattr(TLSTransport, name, lambda *args: calls.append(args))
        for number in range(1, 10):
            await client.send(client.records(request(b"INCR", b"n")))
            assert await client.take(4) == b":%d\r\n" % number
    assert not calls


@pytest_twisted.ensureDeferred
async def test_records_and_requests_may_be_split_anywhere(connect: Connect) -> None:
    client, rng = await connect(), random.Random(1)
    values = [rng.randbytes(rng.choice([0, 10, 3000, 16_384, 40_000])) for _ in range(30)]
    plaintext, records = b"".join(request(b"ECHO", each) for each in values), b""
    while plaintext:
        size = rng.choice([1, 100, 16_384, 50_000])
        records, plaintext = records + client.records(plaintext[:size]), plaintext[size:]
    while records:
        size = rng.choice([1, 4, 5, 6, 1000, 16_000, 70_000])
        await client.send(records[:size])
        records = records[size:]
        await turns(1)
    expected = b"".join(map(bulk, values))
    assert await client.take(len(expected)) == expected


@pytest_twisted.ensureDeferred
async def test_full_read_that_completes_a_full_record_is_served_without_more_input(connect: Connect) -> None:
    # This gives the most plaintext that one read can produce, behind a nearly full batch of another client.
    other, client = await connect(), await connect()
    count = 3 * 16_384 // len(PING)
    records = client.records(PING * count)
    await client.send(records[:16_400])
    await turns()
    other.socket.sendall(other.records(PING * 580))
    await client.send(records[16_400:])
    assert await client.take(count * len(PONG)) == PONG * count
    assert await other.take(580 * len(PONG)) == PONG * 580


@pytest_twisted.ensureDeferred
async def test_client_that_stalls_within_a_record_does_not_delay_others(connect: Connect) -> None:
    stalled, other = await connect(), await connect()
    record = stalled.records(PING)
    await stalled.send(record[:-1])
    await other.send(other.records(PING))
    assert await other.take(len(PONG)) == PONG
    assert not stalled.poll().data
    await stalled.send(record[-1:])
    assert await stalled.take(len(PONG)) == PONG


@pytest_twisted.ensureDeferred
async def test_requests_before_a_close_notify_are_answered_before_the_close(connect: Connect) -> None:
    client = await connect()
    await client.send(client.records(PING, PING) + client.close_notify())
    await until(lambda: client.poll().has_eof, WAIT_SECONDS)
    assert (client.data, client.has_close_notify) == (PONG * 2, True)
    await until(lambda: not len(client.factory), WAIT_SECONDS)


@pytest.mark.parametrize("cut", [0, 1, 20])
@pytest_twisted.ensureDeferred
async def test_half_close_runs_only_complete_records(connect: Connect, cut: int) -> None:
    client = await connect()
    records = client.records(request(b"INCR", b"n"), request(b"INCR", b"n"))
    await client.send(records[: len(records) - cut])
    client.socket.shutdown(socket.SHUT_WR)
    await until(lambda: not len(client.factory), WAIT_SECONDS)
    assert client.factory.server.keyspace.by_index(0).get(b"n") == (b"1" if cut else b"2")
    assert await client.take(4) == b":1\r\n"


@pytest.mark.parametrize("damage", ["changed", "replayed", "oversized", "plaintext"])
@pytest_twisted.ensureDeferred
async def test_nothing_runs_after_a_damaged_record_and_other_clients_are_unaffected(connect: Connect, damage: str) -> None:
    client, other = await connect(), await connect()
    first, second, third = (client.records(request(b"INCR", b"n")) for _ in range(3))
    damaged = {
        "changed": second[:-1] + bytes([second[-1] ^ 1]),
        "replayed": first,
        "oversized": second[:3] + b"\xff\xff" + second[5:],
        "plaintext": request(b"INCR", b"n"),
    }
    with logged("TLS with") as lines:
        await client.send(first + damaged[damage] + third)
        await until(lambda: len(client.factory) == 1, WAIT_SECONDS)
    (line,) = lines
    assert line.endswith("a record was altered in transit") == (damage in ("changed", "replayed"))
    # The new connection probably gets the same descriptor.
    for each in (other, await connect()):
        await each.send(each.records(request(b"GET", b"n")))
        assert await each.take(7) == bulk(b"1")


@pytest.mark.parametrize("size", [1000, 30_000, 300_000])
@pytest_twisted.ensureDeferred
async def test_replies_that_the_socket_does_not_take_follow_in_order(connect: Connect, size: int) -> None:
    client, value = await connect(), os.urandom(size)
    client.factory.server.keyspace.by_index(0).put(b"k", value)
    (served,) = client.factory
    served.transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    expected, count = b"", 0
    while served.transport.is_drained or count < 3:
        count += 1
        expected += bulk(value) * (30_000 // size + 1) + b":%d\r\n" % count
        await client.send(client.records(request(b"GET", b"k") * (30_000 // size + 1) + request(b"INCR", b"n")))
        await turns(1)
    await client.send(client.records(PING))
    served.transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
    assert await client.take(len(expected + PONG)) == expected + PONG


@pytest_twisted.ensureDeferred
async def test_client_killed_in_the_same_round_gets_its_reply_before_the_close_notify(connect: Connect) -> None:
    victim, killer = await connect(), await connect()
    await turns()
    victim.socket.sendall(victim.records(PING))
    killer.socket.sendall(killer.records(request(b"CLIENT", b"KILL", b"ID", b"1")))
    assert await killer.take(4) == b":1\r\n"
    await until(lambda: victim.poll().has_eof, WAIT_SECONDS)
    assert (victim.data, victim.has_close_notify) == (PONG, True)


@pytest_twisted.ensureDeferred
async def test_closed_connection_frees_its_openssl_objects_without_a_collection(connect: Connect) -> None:
    client = await connect()
    gc.disable()
    try:
        (connection,) = (weakref.ref(each.transport.getHandle()) for each in client.factory)
        client.socket.close()
        await until(lambda: not len(client.factory), WAIT_SECONDS)
        await turns()
        assert connection() is None
    finally:
        gc.enable()


@pytest.mark.medium
def test_randomly_split_delayed_and_damaged_records_never_give_a_wrong_reply(tmp_path: Path) -> None:
    with closing(Server(tmp_path)) as server:
        for seed in range(20):
            RandomClient(server).play(random.Random(seed))
        assert server.clients.bytes_in > server.clients.python_received_bytes, "the event loop has read some of the requests"


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda patch: patch.delattr(SSL.Connection, "_raise_ssl_error"), "_raise_ssl_error"),
        (lambda patch: patch.setitem(binding._FUNCTIONS, "SSL_renamed", "int(*)()"), "SSL_renamed"),
        (lambda patch: patch.setitem(binding._FUNCTIONS, "SSL_read", "int(*)(SSL *, void *, size_t)"), "expected int(*)(SSL *"),
    ],
)
def test_changed_library_is_refused_with_the_reason(
    change: Callable[[pytest.MonkeyPatch], None], reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    change(monkeypatch)
    monkeypatch.setattr(transport, "load_binding", binding.load_binding.__wrapped__)
    with pytest.raises(ConfigurationError, match=r"^pyOpenSSL \S+ with cryptography \S+ is not supported") as caught:
        PortTLS(TestAuthority(tmp_path).node(1).settings(), "resp_tls", clock=Clock()).server(client_factory())
    assert reason in str(caught.value)
