"""RESP client port, on real sockets or on an in-memory transport with a fake clock."""

import socket
import time
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor, ssl
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import HostnameEndpoint, connectProtocol, wrapClientTLS
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hypercache.limits import OUTPUT_PIECE_BYTES
from hypercache.net.resp_server.factory import ClientFactory
from hypercache.net.resp_server.output_buffer import _unsent_bytes
from hypercache.resp.external_replicas import Handshake
from hypercache.roles.wiring.stats import ProcessStats, client_info
from tests.net.client_port import FULL, bulk, client_factory, request
from tests.net.sockets import Remote, Sockets, plain_and_tls, turns, until, write_certificate

if TYPE_CHECKING:
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor

ENDPOINT = "tcp:0:interface=127.0.0.1"
MIB = 1 << 20
old_certificates = pytest.mark.filterwarnings("ignore:Passing pyOpenSSL (X509|PKey) objects:DeprecationWarning")


class Wire(StringTransport):
    """In-memory transport that records write sizes and aborts, and can simulate a full buffer."""

    def __init__(self) -> None:
        super().__init__()
        self.writes: list[int] = []
        self.full = False
        self.aborted = False
        self.protocol: Any = None

    def write(self, data: bytes) -> None:
        self.writes.append(len(data))
        super().write(data)
        if self.full and self.producer is not None:
            self.producer.pauseProducing()

    def drain(self) -> None:
        """Let the producer write one more chunk."""
        assert self.producer is not None
        self.producer.resumeProducing()

    def abortConnection(self) -> None:
        self.aborted = True
        super().abortConnection()


def connected(factory: ClientFactory) -> tuple[Any, Wire]:
    client: Any = factory.buildProtocol(None)
    wire = Wire()
    client.makeConnection(wire)
    return client, wire


def store_of(factory: ClientFactory) -> Any:
    return factory.server.keyspace.by_index(0)


@pytest.mark.parametrize("place", [ENDPOINT, "tcp6:0:interface=\\:\\:1"])
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_commands_are_served_over_ipv4_and_ipv6(sockets: Sockets, epoll_loop: EpollReactor, place: str) -> None:
    factory = client_factory()
    port = await sockets.listen(place, factory, epoll_loop)
    remote = await sockets.dial(port)
    remote.transport.write(request(b"SET", b"k", b"v") + request(b"GET", b"k"))
    assert await remote.take(12) == b"+OK\r\n$1\r\nv\r\n"
    (client,) = factory
    assert client.transport.getTcpNoDelay()
    assert client.transport.getTcpKeepAlive()


def test_a_pipeline_is_answered_in_one_write() -> None:
    client, wire = connected(client_factory(Clock()))
    client.dataReceived(request(b"PING") * 500)
    assert wire.value() == b"+PONG\r\n" * 500
    assert len(wire.writes) == 1


def test_info_reports_the_buffers_subscriptions_and_watched_keys_among_idle_clients() -> None:
    factory = client_factory(Clock())
    _, (sender, _), (reader, wire), (subscriber, _), (watcher, _) = (connected(factory) for _ in range(5))
    store_of(factory).put(b"k", bytes(100))
    sender.dataReceived(b"*2\r\n$3\r\nGE")
    wire.full = True
    for _ in range(2):
        reader.dataReceived(request(b"GET", b"k"))
    subscriber.dataReceived(request(b"SUBSCRIBE", b"news"))
    watcher.dataReceived(request(b"WATCH", b"a", b"b"))
    read, waiting = sender.buffers[0], reader.buffers[1]
    assert min(read, waiting) > 0
    assert client_info(factory) == {
        "client_recent_max_input_buffer": read,
        "client_recent_max_output_buffer": waiting,
        "pubsub_clients": 1,
        "watching_clients": 1,
        "total_watched_keys": 2,
    }
    assert ProcessStats(factory.server.keyspace, factory).memory()["mem_clients_normal"] == read + waiting


def test_command_sent_byte_by_byte_runs_when_complete() -> None:
    client, wire = connected(client_factory(Clock()))
    for byte in request(b"SET", b"k", b"v"):
        assert wire.value() == b""
        client.dataReceived(bytes([byte]))
    assert wire.value() == b"+OK\r\n"


@pytest.mark.slow
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_64_mib_go_both_ways_and_others_are_served_meanwhile(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory = client_factory()
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    big, other = await sockets.dial(port), await sockets.dial(port)
    value = bytes(range(256)) * (256 * 1024)
    big.transport.write(request(b"SET", b"big", value))
    other.transport.write(request(b"PING"))
    assert await other.take(7) == b"+PONG\r\n"
    assert await big.take(5) == b"+OK\r\n"
    assert store_of(factory).get(b"big") == value
    big.transport.write(request(b"GET", b"big"))
    other.transport.write(request(b"PING"))
    assert await other.take(7) == b"+PONG\r\n"
    assert await big.take(len(bulk(value))) == bulk(value)
    assert factory.cut == 0


@pytest.mark.medium
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_client_that_never_reads_is_paused_and_then_disconnected(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory = client_factory(output_pause=MIB, output_max=64 * MIB, output_stall=0.3)
    store_of(factory).put(b"k", bytes(100_000))
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    mute, other = await sockets.dial(port), await sockets.dial(port)
    mute.transport.pauseProducing()
    mute.transport.write(request(b"GET", b"k") * 100)
    near = next(iter(factory))
    await until(lambda: near.describe()["events"] == "")
    assert MIB < int(near.describe()["omem"]) <= 10 * MIB
    mute.transport.write(request(b"GET", b"k") * 100)
    await until(lambda: factory.cut)
    other.transport.write(request(b"PING"))
    assert await other.take(7) == b"+PONG\r\n"
    await until(lambda: len(factory) == 1)


def test_client_over_the_output_limit_is_disconnected_immediately() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, output_pause=10 * MIB, output_max=2 * MIB)
    store_of(factory).put(b"k", bytes(MIB))
    client, wire = connected(factory)
    wire.full = True
    for _ in range(2):
        client.dataReceived(request(b"GET", b"k"))
    assert not wire.aborted
    client.dataReceived(request(b"GET", b"k"))
    assert wire.aborted
    assert factory.cut == 1
    assert client.describe()["omem"] == 0


def test_one_large_reply_may_exceed_the_limit() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, output_pause=MIB, output_max=2 * MIB)
    value = bytes(3 * MIB)
    store_of(factory).put(b"k", value)
    client, wire = connected(factory)
    wire.full = True
    client.dataReceived(request(b"GET", b"k"))
    while client.describe()["omem"]:
        wire.drain()
    assert wire.value() == bulk(value)
    assert max(wire.writes) <= OUTPUT_PIECE_BYTES
    assert not wire.aborted


def test_reading_pauses_on_an_output_backlog_and_resumes() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, output_pause=MIB)
    store_of(factory).put(b"k", bytes(2 * MIB))
    client, wire = connected(factory)
    wire.full = True
    client.dataReceived(request(b"GET", b"k"))
    assert wire.producerState == "paused"
    while client.describe()["omem"] > MIB:
        wire.drain()
    assert wire.producerState == "producing"


def test_slow_reader_is_disconnected_only_if_it_stops_making_progress() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, output_stall=60.0)
    store_of(factory).put(b"k", bytes(4 * MIB))
    client, wire = connected(factory)
    wire.full = True
    client.dataReceived(request(b"GET", b"k"))
    for _ in range(5):
        clock.advance(50)
        wire.drain()
    assert not wire.aborted
    clock.advance(61)
    assert wire.aborted
    assert factory.cut == 1


@pytest.mark.medium
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_very_slow_reader_is_not_disconnected(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    # The reader is too slow to make the socket writable; only the kernel's unsent byte count shows progress.
    clock = Clock()
    factory = client_factory(clock, clock.seconds, output_stall=100.0)
    store_of(factory).put(b"k", bytes(16 * MIB))
    remote = await sockets.dial(await sockets.listen(ENDPOINT, factory, epoll_loop))
    remote.transport.pauseProducing()
    remote.transport.bufferSize = 16 * 1024
    # Otherwise the kernel may enlarge the receive buffer until it takes all unsent bytes.
    remote.transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * 1024)
    remote.transport.write(request(b"GET", b"k"))
    near = next(iter(factory))
    await until(lambda: near.describe()["omem"])
    for _ in range(50):
        # Large replies are sent one chunk per iteration until the socket buffer is full.
        clock.advance(0.01)
        await turns(2)
    for _ in range(3):
        before = _unsent_bytes(near.transport)
        await until(lambda: remote.transport.doRead() or _unsent_bytes(near.transport) < before)  # noqa: B023
        clock.advance(100.0)
        assert factory.cut == 0
    await until(lambda: clock.advance(100.0) or factory.cut)


@pytest.mark.parametrize("blocked", [False, True])
def test_quit_closes_after_all_replies(blocked: bool) -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds)
    store_of(factory).put(b"k", bytes(MIB))
    client, wire = connected(factory)
    wire.full = blocked
    client.dataReceived(request(b"GET", b"k") + request(b"QUIT") + request(b"PING"))
    for _ in range(10 if blocked else 0):
        if wire.disconnecting:
            break
        wire.drain()
    assert wire.disconnecting
    assert wire.producer is None
    assert wire.value() == bulk(bytes(MIB)) + b"+OK\r\n"


@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_quit_after_a_large_reply_closes_a_slow_readers_connection(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory = client_factory()
    value = bytes(8 * MIB)
    store_of(factory).put(b"k", value)
    remote = await sockets.dial(await sockets.listen(ENDPOINT, factory, epoll_loop))
    remote.transport.pauseProducing()
    remote.transport.write(request(b"GET", b"k") + request(b"QUIT"))
    await until(lambda: len(factory) and next(iter(factory)).session.closing)
    await turns(5)
    remote.transport.resumeProducing()
    await until(lambda: remote.lost)
    assert bytes(remote.data) == bulk(value) + b"+OK\r\n"
    await until(lambda: not len(factory))


@old_certificates
@pytest_twisted.ensureDeferred
async def test_tls_clients_are_served_and_quit(sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path) -> None:
    pem = write_certificate(tmp_path)
    factory = client_factory()
    value = bytes(4 * MIB)
    store_of(factory).put(b"k", value)
    port = await sockets.listen(f"ssl:0:interface=127.0.0.1:privateKey={pem}:certKey={pem}", factory, epoll_loop)
    trust = ssl.optionsForClientTLS("localhost", ssl.Certificate.loadPEM(pem.read_bytes()))
    remote = Remote()
    await connectProtocol(wrapClientTLS(trust, HostnameEndpoint(reactor, "127.0.0.1", port.getHost().port)), remote)
    remote.transport.write(request(b"GET", b"k") + request(b"QUIT"))
    await until(lambda: remote.lost)
    assert bytes(remote.data) == bulk(value) + b"+OK\r\n"
    await until(lambda: not len(factory))


def test_closing_client_that_does_not_read_is_aborted() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, output_stall=60.0)
    client, wire = connected(factory)
    client.dataReceived(request(b"QUIT"))
    assert wire.disconnecting
    clock.advance(61)
    assert wire.aborted


@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_clients_over_max_clients_get_an_error_and_are_closed(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory = client_factory(max_clients=2)
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    first, second = await sockets.dial(port), await sockets.dial(port)
    await until(lambda: len(factory) == 2)
    extra = await sockets.dial(port)
    await until(lambda: extra.lost)
    assert bytes(extra.data) == FULL
    assert (factory.accepted, factory.rejected) == (3, 1)
    second.transport.loseConnection()
    await until(lambda: len(factory) == 1)
    late = await sockets.dial(port)
    late.transport.write(request(b"PING"))
    assert await late.take(7) == b"+PONG\r\n"
    first.transport.write(request(b"PING"))
    assert await first.take(7) == b"+PONG\r\n"


def test_a_refused_client_that_stays_is_aborted() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, max_clients=0, output_stall=60.0)
    client, wire = connected(factory)
    client.dataReceived(request(b"SET", b"k", b"v"))
    assert wire.value() == FULL
    assert store_of(factory).get(b"k") is None
    clock.advance(61)
    assert wire.aborted


def test_an_idle_client_is_closed_after_the_timeout_and_a_busy_one_is_not() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, idle_timeout=10.0)
    factory.doStart()
    _, idle = connected(factory)
    client, busy = connected(factory)
    for _ in range(12):
        clock.advance(1)
        client.dataReceived(request(b"PING"))
    assert idle.disconnecting
    assert not busy.disconnecting
    factory.doStop()


def test_incomplete_command_is_limited_by_the_query_buffer() -> None:
    factory = client_factory(Clock(), query_buffer=10_000)
    held, wire = connected(factory)
    held.dataReceived(b"*2\r\n$4\r\nECHO\r\n$20000\r\n" + bytes(5_000))
    assert held.describe()["qbuf"] >= 5_000
    assert not wire.disconnecting
    held.dataReceived(bytes(6_000))
    assert wire.value().startswith(b"-ERR Protocol error")
    assert wire.disconnecting


def test_protocol_error_follows_earlier_replies_and_closes() -> None:
    client, wire = connected(client_factory(Clock()))
    client.dataReceived(request(b"PING") + b"*1\r\n!\r\n")
    assert wire.value() == b"+PONG\r\n-ERR Protocol error: expected '$', got '!'\r\n"
    assert wire.disconnecting


def test_killed_client_is_closed_immediately() -> None:
    factory = client_factory(Clock())
    killer, wire = connected(factory)
    victim, other = connected(factory)
    killer.dataReceived(request(b"CLIENT", b"KILL", b"ID", b"%d" % victim.session.client_id))
    assert wire.value() == b":1\r\n"
    assert other.aborted


def test_shutdown_flushes_replies_and_closes_all_clients() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds)
    store_of(factory).put(b"k", bytes(MIB))
    client, slow = connected(factory)
    other, idle = connected(factory)
    slow.full = True
    client.dataReceived(request(b"GET", b"k"))
    drained: Deferred[None] = Deferred()
    factory.drain(lambda: drained.callback(None))
    assert idle.disconnecting
    assert not slow.disconnecting
    while not slow.disconnecting:
        slow.drain()
    assert slow.value() == bulk(bytes(MIB))
    client.connectionLost(None)
    assert not drained.called
    other.connectionLost(None)
    assert drained.called


def test_shutdown_does_not_wait_for_a_stalled_reader() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, output_stall=60.0)
    store_of(factory).put(b"k", bytes(MIB))
    (asleep, mute), (reader, slow) = connected(factory), connected(factory)
    for client, wire in ((asleep, mute), (reader, slow)):
        wire.full = True
        client.dataReceived(request(b"GET", b"k"))
    clock.advance(30)
    factory.drain(lambda: None)
    for _ in range(3):
        clock.advance(0.9)
        slow.drain()
    assert mute.aborted
    assert not slow.aborted


def test_paused_clients_resume_on_timeout_or_unpause() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds)
    admin, _ = connected(factory)
    client, wire = connected(factory)
    for lift in (False, True):
        wire.clear()
        admin.dataReceived(request(b"CLIENT", b"PAUSE", b"1000", b"WRITE"))
        client.dataReceived(request(b"PING") + request(b"SET", b"k", b"v") + request(b"GET", b"k"))
        assert wire.value() == b"+PONG\r\n"
        # Reading continues, so that a disconnect is detected.
        assert wire.producerState == "producing"
        for _ in range(10):
            clock.advance(0.02)
        assert wire.value() == b"+PONG\r\n"
        if lift:
            admin.dataReceived(request(b"CLIENT", b"UNPAUSE"))
            clock.advance(0.02)
        else:
            for _ in range(50):
                clock.advance(0.02)
        assert wire.value() == b"+PONG\r\n+OK\r\n$1\r\nv\r\n"
        assert wire.producerState == "producing"


def test_downgrading_a_pause_to_write_releases_reads() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds)
    admin, _ = connected(factory)
    client, wire = connected(factory)
    admin.dataReceived(request(b"CLIENT", b"PAUSE", b"10000", b"ALL"))
    client.dataReceived(request(b"GET", b"k"))
    assert wire.value() == b""
    factory.server.admission.pause_writes_only = True
    clock.advance(0.02)
    assert wire.value() == b"$-1\r\n"


def test_paused_commands_are_not_polled() -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds)
    admin, _ = connected(factory)
    fed: list[bytes] = []
    clients = [connected(factory)[0] for _ in range(100)]
    admin.dataReceived(request(b"CLIENT", b"PAUSE", b"10000"))
    for client in clients:
        client.dataReceived(request(b"SET", b"k", b"v"))
        engine = client._engine

        class Watched:
            stalled = True

            def feed(self, data: bytes, now_ms: int, engine: Any = engine) -> bytes:
                fed.append(data)
                return bytes(engine.feed(data, now_ms))

        client._engine = Watched()
    for _ in range(100):
        clock.advance(0.02)
    assert not fed


@pytest.mark.trial
@pytest_twisted.ensureDeferred
async def test_2000_idle_connections_cost_next_to_nothing(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, max(soft, 8192)), hard))
    factory = client_factory()
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    remotes = [await sockets.dial(port) for _ in range(2000)]
    await until(lambda: len(factory) == 2000)
    started = time.process_time()
    await turns(100)
    assert time.process_time() - started < 0.5
    remotes[0].transport.write(request(b"PING") * 100)
    assert await remotes[0].take(700) == b"+PONG\r\n" * 100
    for remote in remotes:
        remote.transport.abortConnection()
    await until(lambda: not len(factory))
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert not epoll_loop.getWriters()
    assert epoll_loop.getReaders() == [port]


def test_connection_counters() -> None:
    factory = client_factory(Clock())
    client, _ = connected(factory)
    client.dataReceived(request(b"PING"))
    assert (factory.accepted, factory.bytes_in, factory.bytes_out) == (1, len(request(b"PING")), 7)
    factory.reset_counters()
    assert (factory.accepted, factory.bytes_in, factory.bytes_out) == (0, 0, 0)


def test_killed_client_is_not_listed() -> None:
    factory = client_factory()
    (killed, wire), (other, answers) = connected(factory), connected(factory)
    other.dataReceived(request(b"CLIENT", b"KILL", b"ID", b"%d" % killed.session.client_id) + request(b"CLIENT", b"LIST"))
    assert wire.aborted
    assert answers.value().startswith(b":1\r\n")
    assert answers.value().count(b"id=") == 1


@pytest.mark.parametrize("event", ["release", "time limit", "new client"])
def test_killed_client_waits_for_held_replies_within_limits(event: str) -> None:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, max_clients=1)
    client, wire = connected(factory)
    release = client.session.hold_output()
    client.dataReceived(request(b"SUBSCRIBE", b"a"))
    client.kill()
    clock.advance(9.9)
    assert (len(factory), wire.disconnecting) == (0, False)
    {"release": release, "time limit": lambda: clock.advance(0.2), "new client": lambda: connected(factory)}[event]()
    assert wire.disconnecting
    assert wire.value() == (b"*3\r\n" + bulk(b"subscribe") + bulk(b"a") + b":1\r\n" if event == "release" else b"")


@pytest.mark.parametrize("command", [(b"RESET",), (b"AUTH", b"reader", b"")])
def test_replica_stream_ends_with_the_login_that_allowed_it(command: tuple[bytes, ...]) -> None:
    factory = client_factory(Clock())
    client, wire = connected(factory)
    client.dataReceived(b"ACL SETUSER reader on nopass +@read ~*\r\nACL SETUSER default off\r\n")
    client.session.replica = Handshake(is_attached=True)
    client.dataReceived(request(*command))
    assert (client.is_writable, wire.disconnecting) == (False, True)
