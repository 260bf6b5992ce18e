"""TLS transport: batching of reads and writes, and limits on unfinished handshakes."""

import ctypes
import gc
import hashlib
import random
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.address import IPv4Address
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hypercache.limits import REPORTS_SECONDS, TLS_WRITE_BYTES
from hypercache.net._limits import REPORTS_MAX_COUNT
from hypercache.net.tls._limits import TLS_HANDSHAKE_SECONDS
from hypercache.net.tls.port import PortTLS
from tests.certificates import TestAuthority
from tests.net.peers.stubs import peer_factory
from tests.net.sockets import Remote, Sockets, until
from tests.net.tls.remotes import ENDPOINT, Near, Nears, One, context, dial, dial_with, logged

if TYPE_CHECKING:
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor
    from tests.certificates import Files


@pytest.fixture
def files(tmp_path: Path) -> Files:
    return TestAuthority(tmp_path).node(1)


class Sink(StringTransport):
    """Transport that records each write."""

    def __init__(self) -> None:
        super().__init__()
        self.writes: list[bytes] = []

    def write(self, data: bytes) -> None:
        self.writes.append(data)

    def take(self) -> bytes:
        taken = b"".join(self.writes)
        self.writes.clear()
        return taken


class Quiet(Near):
    """Protocol that records reads and sends nothing."""

    def dataReceived(self, data: bytes) -> None:
        self.reads.append(data)


class Pair:
    """Both ends of an in-memory TLS connection; the test moves the bytes."""

    def __init__(self, files: Files, near: Near) -> None:
        tls = PortTLS(files.settings(), "cluster_tls", clock=Clock(), dials=True)
        self.near, self.far = near, Quiet()
        self.near_end = tls.server(One(near)).buildProtocol(None)
        self.far_end = tls.client(One(self.far), "localhost").buildProtocol(None)
        self.near_wire, self.far_wire = Sink(), Sink()
        self.far_end.makeConnection(self.far_wire)
        self.near_end.makeConnection(self.near_wire)

    def shake_hands(self) -> Pair:
        while (forth := self.far_wire.take()) or self.near_wire.writes:
            if forth:
                self.near_end.dataReceived(forth)
            if back := self.near_wire.take():
                self.far_end.dataReceived(back)
        return self


class HeapInfo(ctypes.Structure):
    """glibc's ``struct mallinfo2``."""

    _fields_ = (
        ("before", ctypes.c_size_t * 4),
        ("hblkhd", ctypes.c_size_t),
        ("between", ctypes.c_size_t * 2),
        ("uordblks", ctypes.c_size_t),
        ("after", ctypes.c_size_t * 2),
    )


def allocated_bytes() -> int:
    mallinfo = ctypes.CDLL(None).mallinfo2
    mallinfo.restype = HeapInfo
    gc.collect(0)
    info = mallinfo()
    return int(info.uordblks + info.hblkhd)


@pytest.mark.skipif(not hasattr(ctypes.CDLL(None), "mallinfo2"), reason="it takes glibc 2.33")
def test_idle_connection_keeps_little_memory_after_a_large_transfer(files: Files) -> None:
    pairs = [Pair(files, Quiet()).shake_hands() for _ in range(4)]
    data = random.Random(1).randbytes(2 << 20)
    before = allocated_bytes()
    for pair in pairs:
        pair.far.transport.write(data)
        pair.near_end.dataReceived(pair.far_wire.take())
        assert pair.near.reads.pop() == data
    assert (allocated_bytes() - before) / len(pairs) < 128 << 10


def test_records_of_one_read_are_delivered_together_and_answered_in_one_write(files: Files) -> None:
    pair = Pair(files, Near()).shake_hands()
    for _ in range(10):
        pair.far.transport.write(b"0123456789" * 1000)
    pair.near_end.dataReceived(pair.far_wire.take())
    assert pair.near.reads == [b"0123456789" * 10_000]
    assert len(pair.near_wire.writes) == 1
    pair.far_end.dataReceived(pair.near_wire.take())
    assert pair.far.reads == pair.near.reads


def test_split_record_is_delivered_when_complete(files: Files) -> None:
    pair = Pair(files, Near()).shake_hands()
    pair.far.transport.writeSequence([b"ab", b"cd"])
    for byte in pair.far_wire.take():
        pair.near_end.dataReceived(bytes([byte]))
    assert pair.near.reads == [b"abcd"]


def test_large_write_is_encrypted_in_bounded_chunks(files: Files) -> None:
    pair = Pair(files, Near()).shake_hands()
    value = hashlib.sha256(b"seed").digest() * (4 * TLS_WRITE_BYTES // 32) + b"tail"
    pair.near.transport.write(value)
    assert len(pair.near_wire.writes) == 5
    assert max(map(len, pair.near_wire.writes)) < TLS_WRITE_BYTES * 1.01
    pair.far_end.dataReceived(pair.near_wire.take())
    assert b"".join(pair.far.reads) == value


def test_writes_before_the_handshake_are_sent_after_it_in_order(files: Files) -> None:
    pair = Pair(files, Near())
    value = bytes(range(256)) * 256
    pair.near.transport.write(b"first")
    pair.near.transport.write(value)
    pair.near.transport.write(b"last")
    pair.shake_hands()
    assert b"".join(pair.far.reads) == b"first" + value + b"last"


def test_read_with_handshake_end_and_data_delivers_the_data_and_flushes_tickets(files: Files) -> None:
    pair = Pair(files, Quiet())
    pair.near_end.dataReceived(pair.far_wire.take())
    pair.far_end.dataReceived(pair.near_wire.take())
    pair.far.transport.write(b"early")
    pair.near_end.dataReceived(pair.far_wire.take())
    assert pair.near.reads == [b"early"]
    assert pair.near_wire.writes, "the tickets of TLS 1.3 have left"


def test_nothing_is_delivered_after_an_abort(files: Files) -> None:
    class Aborting(Near):
        def dataReceived(self, data: bytes) -> None:
            super().dataReceived(data)
            self.transport.abortConnection()

    pair = Pair(files, Aborting()).shake_hands()
    pair.far.transport.write(b"one")
    pair.near_end.dataReceived(pair.far_wire.take())
    pair.far.transport.write(b"two")
    pair.near_end.dataReceived(pair.far_wire.take())
    assert pair.near.reads == [b"one"]


def test_tampered_record_closes_the_connection_after_the_valid_ones(files: Files) -> None:
    pair = Pair(files, Near()).shake_hands()
    pair.far.transport.write(b"sound")
    sound = pair.far_wire.take()
    pair.far.transport.write(b"changed")
    changed = bytearray(pair.far_wire.take())
    changed[-1] ^= 1
    address = IPv4Address("TCP", "192.0.2.1", 9)
    pair.near_wire.peerAddr = address
    with logged() as lines:
        pair.near_end.dataReceived(sound + bytes(changed))
        assert pair.near_wire.disconnecting
        pair.near_end.connectionLost(Exception("unused"))
    assert pair.near.reads == [b"sound"]
    assert lines == ["cluster_tls: TLS with 192.0.2.1:9 failed: a record was altered in transit"]


@pytest_twisted.ensureDeferred
async def test_megabytes_go_both_ways_over_epoll_connections(sockets: Sockets, epoll_loop: EpollReactor, files: Files) -> None:
    tls = PortTLS(files.settings(), "cluster_tls", clock=reactor, dials=True)
    port = await sockets.listen(ENDPOINT, tls.server(Nears()), epoll_loop)
    remote = await dial(sockets, port, tls)
    value = hashlib.sha256(b"seed").digest() * (1 << 18)
    remote.transport.write(value)
    assert await remote.take(len(value)) == value


@pytest_twisted.ensureDeferred
async def test_buffer_size_is_forwarded_to_the_socket_transport(sockets: Sockets, epoll_loop: EpollReactor, files: Files) -> None:
    tls = PortTLS(files.settings(), "cluster_tls", clock=reactor, dials=True)
    nears = Nears()
    port = await sockets.listen(ENDPOINT, tls.server(nears), epoll_loop)
    remote = await dial(sockets, port, tls)
    remote.transport.write(b"x")
    await remote.take(1)
    (near,) = nears.made
    near.transport.bufferSize = 4096
    assert near.transport.transport.bufferSize == near.transport.bufferSize == 4096
    remote.transport.write(bytes(100_000))
    await remote.take(100_000)
    # A record is delivered when its last bytes arrive.
    assert 4096 < max(map(len, near.reads)) <= 4096 + (1 << 14)


# Handshakes that do not finish


@pytest_twisted.ensureDeferred
async def test_handshake_timeout_closes_and_logs_one_line(sockets: Sockets, epoll_loop: EpollReactor, files: Files) -> None:
    clock = Clock()
    tls = PortTLS(files.settings(), "resp_tls", clock=clock)
    port = await sockets.listen(ENDPOINT, tls.server(Nears()), epoll_loop)
    silent, slow = await sockets.dial(port), await sockets.dial(port)
    # The first bytes of a ClientHello, and no more.
    slow.transport.write(b"\x16\x03\x01\x02\x00\x01\x00")
    await until(lambda: len(tls.handshakes) == 2)
    clock.advance(TLS_HANDSHAKE_SECONDS - 0.1)
    assert len(tls.handshakes) == 2
    with logged("did not finish") as lines:
        clock.advance(0.1)
        await until(lambda: silent.lost and slow.lost)
    ends = [line.partition(" failed: ")[2] for line in lines]
    assert ends == [f"it did not finish its TLS handshake within {TLS_HANDSHAKE_SECONDS:g} s"] * 2
    assert tls.failures == 2
    assert not clock.getDelayedCalls()


@pytest_twisted.ensureDeferred
async def test_completed_handshake_does_not_time_out(sockets: Sockets, epoll_loop: EpollReactor, files: Files) -> None:
    clock = Clock()
    tls = PortTLS(files.settings(), "resp_tls", clock=clock)
    port = await sockets.listen(ENDPOINT, tls.server(Nears()), epoll_loop)
    remote = await dial_with(sockets, port, context(files, files))
    remote.transport.write(b"x")
    await remote.take(1)
    assert not clock.getDelayedCalls()
    clock.advance(10 * TLS_HANDSHAKE_SECONDS)
    remote.transport.write(b"y")
    assert await remote.take(1) == b"y"


@pytest_twisted.ensureDeferred
async def test_oldest_handshake_is_dropped_at_the_limit(sockets: Sockets, epoll_loop: EpollReactor, files: Files) -> None:
    tls = PortTLS(files.settings(), "resp_tls", clock=reactor, handshakes_max=10)
    port = await sockets.listen(ENDPOINT, tls.server(Nears()), epoll_loop)
    halves: list[Remote] = []
    with logged("TLS handshakes are in progress") as lines:
        for _ in range(30):
            halves.append(await sockets.dial(port))
            await until(lambda: len(tls.handshakes) + tls.handshakes.dropped == len(halves))
        remote = await dial_with(sockets, port, context(files, files))
        remote.transport.write(b"x")
        await remote.take(1)
        await until(lambda: sum(half.lost for half in halves) == 21)
    assert [half.lost for half in halves] == [True] * 21 + [False] * 9
    assert (tls.handshakes.dropped, len(tls.handshakes), len(lines)) == (21, 9, 21)
    assert lines[0].endswith("more than 10 TLS handshakes are in progress, and this is the oldest")


@pytest_twisted.ensureDeferred
async def test_cluster_links_limit_their_own_handshakes(sockets: Sockets, epoll_loop: EpollReactor, files: Files) -> None:
    tls = PortTLS(files.settings(), "cluster_tls", clock=reactor)
    peers = peer_factory()
    port = await sockets.listen(ENDPOINT, tls.server(peers), epoll_loop)
    await sockets.dial(port)
    await until(lambda: peers.links)
    assert len(tls.handshakes) == 0


def test_failure_flood_is_rate_limited_in_the_log_but_fully_counted(files: Files) -> None:
    clock = Clock()
    tls = PortTLS(files.settings(), "resp_tls", clock=clock)
    factory: Any = tls.server(Nears())
    address = IPv4Address("TCP", "192.0.2.1", 9)

    def flood() -> list[str]:
        with logged("TLS") as lines:
            for _ in range(1000):
                factory.report(address, "it is at fault", None)
        return lines

    lines = flood()
    assert lines[0] == "resp_tls: TLS with 192.0.2.1:9 failed: it is at fault"
    assert len(lines) == REPORTS_MAX_COUNT + 1
    assert lines[-1].startswith(f"more than {REPORTS_MAX_COUNT} TLS failures at resp_tls within ")
    assert flood() == []
    clock.advance(REPORTS_SECONDS)
    assert len(flood()) == REPORTS_MAX_COUNT + 1
    assert tls.failures == 3000
