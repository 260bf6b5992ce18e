"""Abusive peers on real sockets: bounded cost, clear errors, and continued service for other peers."""

import contextlib
import resource
import struct
import time
from compression import zstd
from typing import TYPE_CHECKING, Any

import lz4.frame
import msgspec
import psutil
import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.task import deferLater

from hypercache.changes.record_batches import PROMPT
from hypercache.limits import KIB, MIB
from hypercache.net.streams._limits import STREAM_OUTBOX_MAX_COUNT, STREAM_WINDOW_COUNT
from hypercache.wire import Extension, Operation
from hypercache.wire.compression import Codec
from hypercache.wire.extension import COMPRESSED, CORRELATED, Trace
from hypercache.wire.header import HEADER, MAGIC_NUMBER
from hypercache.wire.messages import (
    AuthProof,
    AuthResult,
    GenericError,
    Goodbye,
    Heartbeat,
    HeartbeatResponse,
    ReplicateData,
    ReplicateResponse,
    StreamReset,
    WindowUpdate,
)
from tests.certificates import CLUSTER, TestAuthority
from tests.net.peers.secured.manual_peer import ManualPeer, approach
from tests.net.peers.secured.messages import Probe
from tests.net.peers.secured.nodes import LinkedNode, Nodes, credential, hmac, joining, linked
from tests.net.peers.secured.test_rotation import Load
from tests.net.peers.stubs import write
from tests.net.sockets import Remote, until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

SETTINGS = (
    f"cluster.id={CLUSTER}",
    "cluster.hello_timeout=0.5",
    "cluster.auth_timeout=0.5",
    "cluster.frame_timeout=3",
    "cluster.handshakes_max=100",
    "cluster.streams_max=64",
    "cluster.receive_budget=8mb",
    "compression.codec=zstd",
)
RSS_BYTES = 64 * MIB
SLOW_SECONDS = 5.0
"""Maximum CPU time that one peer may cause, even on a slow machine."""


class Siege(msgspec.Struct):
    """A node under attack, with continuous load from a well-behaved peer.

    Attributes:
        node: the attacked node.
        load: the well-behaved traffic.
        log: the logged lines.
    """

    node: LinkedNode
    load: Load
    log: list[str]

    async def manual_peer(self, **fields: Any) -> ManualPeer:
        """Return an authenticated manual peer."""
        return await (await approach(self.node, **fields)).link(credential())

    def links(self) -> int:
        """Return the number of links other than the well-behaved peer's."""
        return len(self.node.peers.links) - 1

    async def ended(self, manual_peer: ManualPeer, reason: str = "") -> None:
        await until(lambda: manual_peer.lost)
        await until(lambda: any(reason in line for line in self.log))


@pytest.fixture
def hello_timeout() -> float:
    """Hello timeout of the attacked node. Tests override it by parametrization."""
    return 0.5


@pytest_twisted.async_yield_fixture
async def siege(nodes: Nodes, log: list[str], hello_timeout: float) -> AsyncIterator[Siege]:
    keys = hmac(nodes.directory / "keys", credential())
    one = await nodes.start(1, *keys, *SETTINGS, f"cluster.hello_timeout={hello_timeout}", f"cluster.auth_timeout={hello_timeout}")
    two = await nodes.start(2, *keys, *SETTINGS, joining(one))
    await linked(one, two)
    made = Siege(one, Load(one, two).start(), log)
    process = psutil.Process()
    before = process.memory_info().rss
    yield made
    # In every test, the well-behaved peer must be served throughout, over its original link.
    await made.load.goes_on()
    await made.load.stop()
    assert not made.load.failed
    assert len(made.load.links) == 2
    assert process.memory_info().rss - before < RSS_BYTES
    assert not [line for line in log if "Traceback" in line]


async def sleep(seconds: float) -> None:
    await deferLater(reactor, seconds)


async def pushed(manual_peer: ManualPeer, data: bytes, step: int = 64 * KIB) -> None:
    """Write data in chunks, yielding to the reactor between them."""
    for at in range(0, len(data), step):
        if manual_peer.lost:
            return
        manual_peer.transport.write(data[at : at + step])
        await sleep(0)


# Frames


def bomb(codec: Codec, announced: int) -> bytes:
    zeros = bytes(48 * MIB)
    body = zstd.compress(zeros) if codec is Codec.ZSTD else lz4.frame.compress(zeros)
    return bytes((COMPRESSED | CORRELATED,)) + struct.pack(">I", 7) + struct.pack(">BI", codec, announced) + body


BOMBS = {
    "zstd that says what it is": (Codec.ZSTD, 48 * MIB, "exceeds the ratio of 1000"),
    "zstd that says less": (Codec.ZSTD, 2000, "is not exactly one frame of 2000 bytes"),
    "zstd that says 4 GiB": (Codec.ZSTD, (1 << 32) - 1, "exceeds the limit of"),
    "lz4 that says less": (Codec.LZ4, 2000, "is not exactly one frame of 2000 bytes"),
    "lz4 that says 4 GiB": (Codec.LZ4, (1 << 32) - 1, "exceeds the limit of"),
}


@pytest.mark.parametrize("what", BOMBS)
@pytest_twisted.ensureDeferred
async def test_a_compression_bomb_ends_its_link(siege: Siege, what: str) -> None:
    codec, announced, reason = BOMBS[what]
    manual_peer = await siege.manual_peer()
    manual_peer.transport.write(manual_peer.raw(ReplicateData.TYPE, bomb(codec, announced)))
    await siege.ended(manual_peer, reason)
    assert manual_peer.errors == [0x0100]
    assert not [each for each in siege.node.handled if each.link.node_id == 50]


@pytest.mark.parametrize("authenticated", [False, True])
@pytest_twisted.ensureDeferred
async def test_a_length_of_4_gib_is_refused_at_its_header(siege: Siege, authenticated: bool) -> None:
    manual_peer = await siege.manual_peer() if authenticated else await approach(siege.node)
    manual_peer.transport.write(
        HEADER.pack(MAGIC_NUMBER, 2 if authenticated else 1, ReplicateData.TYPE, 0xFFFFFFFF, 0) + bytes(MIB)
    )
    await until(lambda: manual_peer.errors or manual_peer.lost)
    assert manual_peer.errors[:1] == [0x0004]
    assert siege.node.peers.budget.held < MIB
    await until(lambda: manual_peer.lost)


@pytest.mark.parametrize("path", [tuple(range(100, 117)), (100, 101, 100)], ids=["17 hops", "a node twice"])
@pytest_twisted.ensureDeferred
async def test_looping_trace_is_refused_and_the_link_stays_open(siege: Siege, path: tuple[int, ...]) -> None:
    manual_peer = await siege.manual_peer()
    trace = Trace(bytes(16), bytes(16), 1, path)
    for _ in range(1000):
        manual_peer.send(Heartbeat(50, 1, 1), Extension(5, trace=trace))
    manual_peer.send(Heartbeat(50, 2, 1), Extension(6, trace=msgspec.structs.replace(trace, path=path[:1])))
    assert await manual_peer.said(HeartbeatResponse) == HeartbeatResponse(2, 0)
    # The heartbeat response is urgent and may overtake the errors.
    await until(lambda: len(manual_peer.errors) >= 1000)
    assert manual_peer.errors == [0x0100] * 1000
    assert not manual_peer.lost


@pytest_twisted.ensureDeferred
async def test_frame_embedded_in_a_value_is_not_executed(siege: Siege) -> None:
    forged = write(b"forged") * 100
    for cut in (60, 200, 1000, -1):
        manual_peer = await siege.manual_peer()
        value = manual_peer.frame(ReplicateData(1, 0, "", b"k", bytes(30) + forged), Extension(1))
        assert b"forged" in value
        manual_peer.transport.write(value[:cut])
        await until(lambda: siege.node.peers.budget.held)
        manual_peer.transport.loseConnection()
        await until(lambda manual_peer=manual_peer: manual_peer.lost)  # type: ignore[misc]
    # A bad checksum must not trigger a resync that finds the embedded frame.
    manual_peer = await siege.manual_peer()
    damaged = bytearray(manual_peer.frame(ReplicateData(1, 0, "", b"k", bytes(30) + forged), Extension(1)))
    damaged[-1] ^= 1
    manual_peer.transport.write(bytes(damaged))
    await siege.ended(manual_peer)
    # Members send empty units, and requests for their acks.
    received = {(each.operation, each.value) for each in siege.node.of(ReplicateData)}
    assert received <= {(Operation.UNIT, b""), (Operation.RECORDS, PROMPT)}


@pytest_twisted.ensureDeferred
async def test_frame_embedded_in_a_truncated_base_peer_value_is_not_executed(nodes: Nodes) -> None:
    one = await nodes.start(1)
    forged = write(b"forged") * 100
    value = ReplicateData(1, 0, "", b"k", bytes(30) + forged).encode_frame()
    for cut in (60, 200, 1000, len(value) - 1):
        manual_peer = await approach(one)
        manual_peer.transport.write(value[:cut])
        await until(lambda: one.peers.budget.held)
        manual_peer.transport.loseConnection()
        await until(lambda: not one.peers.links)
    assert not one.handled
    assert not one.peers.budget.held


@pytest.mark.trial
@pytest.mark.parametrize("authenticated", [False, True])
@pytest_twisted.ensureDeferred
async def test_megabytes_of_nested_headers_cost_bounded_cpu_time(siege: Siege, authenticated: bool) -> None:
    manual_peer = await siege.manual_peer() if authenticated else await approach(siege.node)
    began = time.process_time()
    lie = HEADER.pack(MAGIC_NUMBER, 1, Heartbeat.TYPE, 50 * KIB, 0)
    await pushed(manual_peer, lie * (4 * MIB // len(lie)))
    await until(lambda: manual_peer.lost)
    assert time.process_time() - began < SLOW_SECONDS
    assert not siege.node.peers.budget.held


@pytest.mark.trial
@pytest_twisted.ensureDeferred
async def test_nested_headers_from_a_base_peer_cost_bounded_cpu_time(nodes: Nodes) -> None:
    one = await nodes.start(1)
    for size in (50 * KIB, 100, 14):
        manual_peer = await approach(one)
        began = time.process_time()
        lie = HEADER.pack(MAGIC_NUMBER, 1, Heartbeat.TYPE, size, 0)
        await pushed(manual_peer, lie * (4 * MIB // len(lie)))
        await until(lambda manual_peer=manual_peer: manual_peer.lost)  # type: ignore[misc]
        assert time.process_time() - began < SLOW_SECONDS
        assert len(manual_peer.errors) <= 17
    assert not one.handled


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_incomplete_frames_time_out_and_share_a_budget(siege: Siege) -> None:
    many = [await siege.manual_peer(node_id=60 + number) for number in range(20)]
    for each in many:
        value = each.frame(ReplicateData(1, 0, "", b"k", bytes(MIB)), Extension(1))
        each.transport.write(value[: 900 * KIB])
    await until(lambda: siege.node.peers.budget.held > 4 * MIB)
    most = 0

    def ended() -> bool:
        nonlocal most
        most = max(most, siege.node.peers.budget.held)
        return all(each.lost for each in many)

    await until(ended)
    assert most <= siege.node.peers.budget.limit + 64 * KIB
    assert not siege.node.peers.budget.held
    assert any("exceed the receive budget" in line for line in siege.log)
    assert any("timed out waiting for the rest of a frame" in line for line in siege.log)


# Handshakes


def room_for(count: int) -> int:
    """Return how many loopback connections, up to `count`, fit in the open file limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 8192) if hard > 0 else 8192, hard))
    return min(count, (resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 300) // 2)


BATCH = 20
"""Number of connections opened at a time."""


async def half_open(node: LinkedNode, count: int, data: bytes = b"") -> list[Remote]:
    """Open `count` connections that send only `data`."""
    made: list[Remote] = []
    while len(made) < count:
        batch = [Remote() for _ in range(min(BATCH, count - len(made)))]
        await gatherResults([connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", node.port), each) for each in batch])
        for each in batch:
            if data and not each.lost:
                each.transport.write(data)
        made += batch
    return made


@pytest.mark.slow
@pytest.mark.parametrize("hello_timeout", [5.0])
@pytest.mark.parametrize("said", ["nothing", "half a Hello", "Hello"])
@pytest_twisted.ensureDeferred
async def test_half_open_handshakes_are_limited_and_a_valid_peer_still_connects(siege: Siege, said: str) -> None:
    """test_bounded.py covers much larger counts without sockets."""
    hello = ManualPeer(60).hello(key_id="main")
    data = {"nothing": b"", "half a Hello": hello[:40], "Hello": hello}[said]
    count = room_for(500)
    waiting = half_open(siege.node, count, data)
    held: list[Remote] = []
    opening: Deferred[Any] = Deferred.fromCoroutine(waiting)
    opening.addCallback(held.extend)
    most = entered = tries = 0
    while not (held and entered):
        tries += 1
        assert tries < 1000
        most = max(most, siege.links())
        # Meanwhile a peer with the key connects, retrying if its handshake is dropped.
        good = await approach(siege.node, node_id=70)
        with contextlib.suppress(AssertionError):
            good.transport.write(await good.greet(credential()))
            entered += (await good.said(AuthResult)).status == 0
        good.transport.abortConnection()
    assert most <= 100 + 2 * BATCH, "the end of those that were dropped is on its way"
    assert siege.node.metrics.handshakes_dropped, "not only those that took too long"
    await until(lambda: all(each.lost for each in held))


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_half_open_tls_handshakes_are_bounded_too(nodes: Nodes) -> None:
    authority = TestAuthority(nodes.directory / "ca")
    settings = (*SETTINGS, "security.auth=mtls")
    one = await nodes.start(1, *settings, tls=authority.node(1).settings())
    two = await nodes.start(2, *settings, joining(one), tls=authority.node(2).settings())
    await linked(one, two)
    load = Load(one, two).start()
    held: list[Remote] = []
    for data in (b"", b"\x16\x03\x01\x02\x00\x01\x00"):
        held += await half_open(one, 200, data)
        await until(lambda: len(one.peers.links) <= 1 + 100)
    await load.goes_on()
    three = await nodes.start(3, *settings, joining(one), tls=authority.node(3).settings())
    await until(lambda: three.has_linked(one, two))
    await until(lambda: all(each.lost for each in held))
    await load.stop()
    assert not load.failed


@pytest.mark.slow
@pytest.mark.parametrize("said", ["nothing yet", "Hello", "the proof"])
@pytest_twisted.ensureDeferred
async def test_peer_that_trickles_bytes_times_out(siege: Siege, said: str) -> None:
    manual_peer = await approach(siege.node)
    data = manual_peer.hello(key_id="main")
    if said == "Hello":
        data = await manual_peer.greet(credential())
    elif said == "the proof":
        await manual_peer.link(credential())
        data = manual_peer.frame(ReplicateData(1, 0, "", b"k", bytes(1000)), Extension(1))
    sent = 0
    while sent < len(data) and not manual_peer.lost:
        manual_peer.transport.write(data[sent : sent + 1])
        sent += 1
        await sleep(0.03)
    assert sent < len(data)
    assert not [each for each in siege.node.handled if each.link.node_id == 50]


@pytest_twisted.ensureDeferred
async def test_flood_of_proofs_or_hellos_is_answered_once(siege: Siege) -> None:
    for number in range(3):
        manual_peer = await approach(siege.node)
        if number == 0:
            manual_peer.transport.write(AuthProof(bytes(32)).encode_frame() * 5000)
        elif number == 1:
            manual_peer.transport.write(manual_peer.hello(key_id="main") * 2000)
        else:
            await manual_peer.greet(credential())
            manual_peer.transport.write(AuthProof(bytes(32)).encode_frame() * 5000)
        await until(lambda manual_peer=manual_peer: manual_peer.lost)  # type: ignore[misc]
        assert len(manual_peer.events) <= 2
    assert siege.node.metrics.auth_failures == 1


# Floods from an authenticated peer

STORMS: dict[str, Callable[[ManualPeer, int], tuple[Any, Extension]]] = {
    "errors": lambda manual_peer, number: (GenericError(7, 0, "no"), Extension(number % 100, reply=number % 2 == 0)),
    "answers": lambda manual_peer, number: (ReplicateResponse(0, 0), Extension(number, reply=True)),
    "answers that are none": lambda manual_peer, number: (ReplicateResponse(0, 0), Extension(number)),
    "credit for no stream": lambda manual_peer, number: (WindowUpdate(number % 65536, 0xFFFFFFFF, 0xFFFFFFFF), Extension()),
    "ends of no stream": lambda manual_peer, number: (StreamReset(number % 65536, number % 5, "no"), Extension()),
    "messages of streams that it may not open": lambda manual_peer, number: (Heartbeat(50, 1, 1), Extension(stream=2)),
    "streams": lambda manual_peer, number: (Probe(1, number, b"x"), Extension(stream=(2 * number + 1) % 65536)),
}


@pytest.mark.trial
@pytest.mark.parametrize("what", STORMS)
@pytest_twisted.ensureDeferred
async def test_node_keeps_serving_during_a_flood(siege: Siege, what: str) -> None:
    manual_peer = await siege.manual_peer()
    # Responses would end the streams, so never respond.
    silent: Deferred[Any] = Deferred()
    answer = siege.node.probes.answer
    siege.node.probes.answer = lambda question: silent if question.data == b"x" else answer(question)
    count = 65_535 // 2 if what == "streams" else 20_000
    data = b"".join(manual_peer.frame(*STORMS[what](manual_peer, number)) for number in range(count))
    began = time.process_time()
    await pushed(manual_peer, data)
    manual_peer.send(Heartbeat(50, 7, 1), Extension(99))
    await until(lambda: HeartbeatResponse(7, 0) in manual_peer.messages)
    assert time.process_time() - began < 2 * SLOW_SECONDS
    (link,) = [each for each in siege.node.peers.links if each.node_id == 50]
    assert len(link.streams) <= 64
    if what == "streams":
        refused = [each for each in manual_peer.messages if isinstance(each, StreamReset)]
        assert len(refused) == count - 64
    else:
        assert len(manual_peer.events) < 10
    siege.node.probes.answer = answer
    manual_peer.transport.abortConnection()


@pytest_twisted.ensureDeferred
async def test_flood_of_goodbyes_gets_one_goodbye(siege: Siege) -> None:
    manual_peer = await siege.manual_peer()
    manual_peer.transport.write(b"".join(manual_peer.frame(Goodbye(0, "bye")) for _ in range(5000)))
    await siege.ended(manual_peer, "the peer sent Goodbye: bye")
    assert [each for each in manual_peer.messages if isinstance(each, Goodbye)] == manual_peer.messages
    assert len(manual_peer.messages) == 1


@pytest_twisted.ensureDeferred
async def test_stream_without_credit_blocks_only_itself(siege: Siege) -> None:
    manual_peer = await siege.manual_peer()
    (link,) = [each for each in siege.node.peers.links if each.node_id == 50]
    stalled, other = link.open_stream(), link.open_stream()
    sent = 0
    while not stalled.full:
        link.send_on(stalled, ReplicateData(1, 0, "", b"k", b"v"))
        sent += 1
        await sleep(0)
    assert sent == STREAM_WINDOW_COUNT + STREAM_OUTBOX_MAX_COUNT
    link.send_on(other, ReplicateData(1, 0, "", b"other", b"v"))
    asked = link.request(Heartbeat(1, 3, 1))
    await until(lambda: any(isinstance(each, Heartbeat) for each in manual_peer.messages))
    await until(lambda: any(isinstance(each, ReplicateData) and each.key == b"other" for each in manual_peer.messages))
    assert sum(isinstance(each, ReplicateData) and each.key == b"k" for each in manual_peer.messages) == STREAM_WINDOW_COUNT
    asked.addErrback(lambda failure: None)
    # Excess credit is clamped to the maximum.
    manual_peer.send(WindowUpdate(stalled.stream_id, 0xFFFFFFFF, 0xFFFFFFFF))
    await until(lambda: not stalled.full)
    manual_peer.transport.abortConnection()
