"""Peer sockets read by the compiled event loop, and the fallback to Python."""

import random
import socket
import time
from itertools import pairwise
from math import inf
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted

from hypercache.net.tls.transport import direct_socket
from hypercache.resp.replies import bulk
from hypercache.routing.reply_budget import ReplyBudget
from hypercache.wire import Capability, Extension
from hypercache.wire.extension import encode_extended
from hypercache.wire.messages import Command, CommandReply, Heartbeat
from hypercache.wire.seals import SEAL_BYTES, Sealer, Unsealer
from tests.net.peers.stubs import MAX_FRAME, RemotePeer, extend, hello, peer_factory
from tests.net.sockets import Sockets, plain_and_tls, until
from tests.resp.exchange import request
from tests.routing.routes import RouterNet

if TYPE_CHECKING:
    from hypercache.net.reactor.epoll import EpollReactor


KEYS = b"k" * 32, b"K" * 32


def command(number: int, *words: Any) -> bytes:
    return encode_extended(Command(2, 0, "default", request(*words)), Extension(number))


class Linked:
    """Both ends of a member link, with a count of the reads done in Python."""

    def __init__(self, link: Any, remote: RemotePeer, *, sealed: bool) -> None:
        self.link = link
        self.remote = remote
        remote._decoder.extended = True
        self.seal: Any = bytes
        if sealed:
            link.own_greeting = link.greeting = hello()
            link.establish(Capability.SEALS, SimpleNamespace(keys=KEYS, expires=inf), MAX_FRAME)
            unsealer, take = Unsealer(KEYS[0], bytes(64), MAX_FRAME), remote.dataReceived
            self.seal = Sealer(KEYS[1], bytes(64), MAX_FRAME).seal
            remote.dataReceived = lambda data: take(unsealer.open(data))  # type: ignore[method-assign]
        else:
            extend(link)
        link.member = True
        self.reads = 0
        self._receive = link.dataReceived
        link.dataReceived = self._count

    def _count(self, data: bytes) -> None:
        self.reads += 1
        self._receive(data)

    async def ask(self, number: int, *words: Any) -> bytes:
        self.remote.transport.write(self.seal(command(number, *words)))
        await until(lambda: self.remote.events)
        event: Any = self.remote.events.pop()
        assert event.extension.exchange == number
        replies: bytes = event.message.replies
        return replies


async def linked(sockets: Sockets, epoll_loop: EpollReactor, *, sealed: bool = False) -> Linked:
    node = RouterNet(1).nodes[1]
    node.keyspace.advance(int(time.time() * 1000))
    # On a busy machine any command can be slow, and logging it would send an OriginQuery.
    node.server.monitor.slow.threshold = -1
    node.handler.reply_budget = ReplyBudget(epoll_loop)
    factory = peer_factory(node.handler, clock=epoll_loop)  # type: ignore[arg-type]
    port = await sockets.listen("tcp:0:interface=127.0.0.1", factory, epoll_loop)
    remote = await sockets.connect(f"tcp:host=127.0.0.1:port={port.getHost().port}", RemotePeer())
    await until(lambda: factory.links)
    return Linked(next(iter(factory.links)), remote, sealed=sealed)


@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_only_the_first_read_goes_through_python(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    both = await linked(sockets, epoll_loop)
    for number in range(1, 20):
        assert await both.ask(number, "INCR", "n") == b":%d\r\n" % number
    both.remote.transport.write(encode_extended(Heartbeat(7, 9, 3), Extension(30)))
    await until(lambda: both.remote.events)
    assert both.reads == 1
    heard = both.link.last_received
    both.remote.events.clear()
    assert await both.ask(31, "GET", "n") == bulk(b"19")
    assert both.link.last_received > heard


@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_paused_link_reads_nothing_until_resumed(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    both = await linked(sockets, epoll_loop)
    await both.ask(1, "INCR", "n")
    both.link.pause_reading()
    both.remote.transport.write(command(2, "INCR", "n"))
    # Another link is served meanwhile.
    assert await (await linked(sockets, epoll_loop)).ask(1, "PING") == b"+PONG\r\n"
    assert both.remote.events == []
    both.link.resume_reading()
    await until(lambda: both.remote.events)
    both.remote.events.clear()
    assert await both.ask(3, "INCR", "n") == b":3\r\n"
    assert both.reads == 2


@pytest.mark.medium
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_close_is_detected_and_the_descriptor_can_be_reused(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    for _ in range(3):
        both = await linked(sockets, epoll_loop)
        assert await both.ask(1, "GET", "n") == b"$-1\r\n"
        assert await both.ask(2, "GET", "n") == b"$-1\r\n"
        both.remote.transport.loseConnection()
        await until(lambda both=both: not both.link.connected_now)


@pytest.mark.parametrize("sealed", [False, True])
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_unsent_output_is_written_later_in_order(sockets: Sockets, epoll_loop: EpollReactor, sealed: bool) -> None:
    both, value = await linked(sockets, epoll_loop, sealed=sealed), bytes(15_000)
    await both.ask(1, "SET", "a", value)
    transport, meter, count = direct_socket(both.link.transport)[0], both.link.factory.metrics.meter(Command.TYPE), 1

    async def request_again() -> None:
        nonlocal count
        count += 1
        both.remote.transport.write(both.seal(command(count, "GET", "a")))
        await until(lambda: meter.received == count)

    transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    both.remote.transport.pauseProducing()
    while transport not in epoll_loop.getWriters():
        await request_again()
    # The socket becomes writable before the transport is notified.
    epoll_loop.removeWriter(transport)
    transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 17)
    await request_again()
    both.remote.transport.resumeProducing()
    await until(lambda: len(both.remote.events) == count - 1)
    events: list[Any] = both.remote.events
    assert [(each.extension.exchange, each.message) for each in events] == [
        (number, CommandReply(bulk(value))) for number in range(2, count + 1)
    ]


@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_seals_are_verified_in_the_core_however_they_are_split(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    both = await linked(sockets, epoll_loop, sealed=True)
    await both.ask(1, "INCR", "n")
    writes = b"".join(both.seal(command(number, "INCR", "n")) for number in range(2, 7))
    each, budget = len(writes) // 5, both.link.factory.budget
    for start, end in pairwise((0, each + 5, 4 * each - 3, 5 * each)):
        both.remote.transport.write(writes[start:end])
        await until(lambda end=end: len(both.remote.events) == end // each and budget.held == end % each)
    both.remote.events.clear()
    assert (await both.ask(7, "INCR", "n"), both.reads) == (b":7\r\n", 1)


@pytest.mark.parametrize("sealed", [False, True])
@pytest_twisted.ensureDeferred
async def test_core_and_python_may_take_turns_within_a_large_frame(
    sockets: Sockets, epoll_loop: EpollReactor, sealed: bool
) -> None:
    both, value = await linked(sockets, epoll_loop, sealed=sealed), random.Random(1).randbytes(200_000)
    await both.ask(1, "PING")
    data, budget = both.seal(command(2, "SET", "a", value)) + both.seal(command(3, "GET", "a")), both.link.factory.budget
    for index, (start, end) in enumerate(pairwise((0, 100, 40_000, 80_000, 80_001, 150_000, 199_000))):
        if index % 3 == 2:
            # Python does the next read.
            both.link.pause_reading()
            both.link.resume_reading()
        both.remote.transport.write(data[start:end])
        await until(lambda end=end: budget.held == end)
    both.remote.transport.write(data[199_000:])
    await until(lambda: len(both.remote.events) == 2)
    assert [each.message.replies for each in both.remote.events] == [b"+OK\r\n", bulk(value)]
    assert budget.held == 0


@pytest.mark.medium
@pytest.mark.parametrize("sealed", [False, True])
@pytest_twisted.ensureDeferred
async def test_large_frames_survive_a_full_socket(sockets: Sockets, epoll_loop: EpollReactor, sealed: bool) -> None:
    both, rng = await linked(sockets, epoll_loop, sealed=sealed), random.Random(2)
    both.link.transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16384)
    values = [rng.randbytes(rng.choice((10, 20_000, 33_000, 100_000, 250_000))) for _ in range(20)]
    for number, value in enumerate(values, 1):
        both.remote.transport.write(both.seal(command(2 * number, "SET", "a", value)))
        both.remote.transport.write(both.seal(command(2 * number + 1, "GET", "a")))
    await until(lambda: len(both.remote.events) == 2 * len(values))
    assert [each.message.replies for each in both.remote.events[1::2]] == [bulk(value) for value in values]


@pytest.mark.parametrize("change", ["header", "checksum", "signature", "frame", "dropped", "doubled"])
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_nothing_runs_from_the_first_out_of_sequence_write(sockets: Sockets, epoll_loop: EpollReactor, change: str) -> None:
    both = await linked(sockets, epoll_loop, sealed=True)
    await both.ask(1, "INCR", "n")
    first, second, third = (both.seal(command(number, "INCR", "n")) for number in (2, 3, 4))
    changed = {
        "header": second[:4] + b"\1" + second[5:],
        "checksum": second[:10] + bytes(4) + second[14:],
        "signature": third[:SEAL_BYTES] + second[SEAL_BYTES:],
        "frame": second[:SEAL_BYTES] + command(3, "DECR", "n"),
        "dropped": b"",
        "doubled": first,
    }
    both.remote.transport.write(first + changed[change] + third)
    await until(lambda: both.remote.lost)
    events: list[Any] = both.remote.events
    assert [each.message for each in events] == [CommandReply(b":2\r\n")]


@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_paused_socket_is_not_handed_to_the_event_loop_which_would_miss_its_close(
    sockets: Sockets, epoll_loop: EpollReactor
) -> None:
    both = await linked(sockets, epoll_loop)
    await both.ask(1, "INCR", "n")
    both.link.pause_reading()
    # The rest of the read that caused the pause.
    both.link._fast_path._event_loop = SimpleNamespace(open_peer=lambda *_: pytest.fail("it was given to the door"))
    both.link.dataReceived(command(2, "INCR", "n"))
    await until(lambda: both.remote.events)
    both.link.resume_reading()
