"""Requests in pieces, between a channel and a responder on a link that the test drives."""

from collections import deque
from types import SimpleNamespace

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache.errors import LinkLostError, RemoteError
from hypercache.memory_share import MemoryShare
from hypercache.remote._limits import REMOTE_PIECE_BYTES, REMOTE_PIECES_PER_STEP_COUNT
from hypercache.remote.channel import Channel, Responder
from hypercache.remote.messages import Done
from hypercache.replication.sync.rate_limit import RateLimit


class Link:
    def __init__(self, frame_bytes=1 << 26):
        self.longest = [frame_bytes] * 256
        self.factory = SimpleNamespace(memory=MemoryShare())
        self.in_flight = deque()
        self.served = []
        self.responder = Responder(bytes, self.serve)

    def serve(self, link, request):
        if request == b"bad":
            raise RemoteError("no room", "full")
        self.served.append(request)
        return Done()

    def ask(self, message, sink, timeout):
        self.in_flight.append((message, sink))

    def deliver(self, clock):
        while self.in_flight or clock.getDelayedCalls():
            while self.in_flight:
                message, sink = self.in_flight.popleft()
                response = self.responder.handle(SimpleNamespace(link=self), message)
                sink(0, response.result if isinstance(response, Deferred) else response)
            clock.advance(0.01)


def send(channel, data, **options):
    results = []
    request = channel.request(msgspec.msgpack.encode(data), **options)
    request.addBoth(results.append)
    return request, results


def test_small_request_follows_a_large_one_unless_it_may_overtake() -> None:
    link, clock, large = Link(), Clock(), bytes(range(256)) * 10_000
    channel = Channel(link, clock, 1 << 30)
    results = [send(channel, large)[1], send(channel, b"after")[1], send(channel, b"urgent", may_overtake=True)[1]]
    assert len(link.in_flight) == REMOTE_PIECES_PER_STEP_COUNT + 1
    link.deliver(clock)
    assert link.served == [b"urgent", large, b"after"]
    assert results == [[Done()]] * 3


def test_pieces_fit_small_frames_and_the_window() -> None:
    link, clock = Link(frame_bytes=1024), Clock()
    send(Channel(link, clock, 1500), bytes(5000))
    clock.advance(1)
    assert [len(message.piece) < 1024 for message, _ in link.in_flight] == [True, True]
    link.deliver(clock)
    assert link.served == [bytes(5000)]


def test_cancelled_request_leaves_no_piece_in_the_next() -> None:
    link, clock = Link(), Clock()
    channel = Channel(link, clock, 1 << 30)
    send(channel, bytes(20 * REMOTE_PIECE_BYTES))[0].cancel()
    send(channel, b"next")
    link.deliver(clock)
    assert link.served == [b"next"]


def test_rate_limits_the_bandwidth() -> None:
    link, clock = Link(), Clock()
    send(Channel(link, clock, 1 << 30, RateLimit(REMOTE_PIECE_BYTES, 0.0)), bytes(10 * REMOTE_PIECE_BYTES))
    link.deliver(clock)
    assert 9 < clock.seconds() < 11


def test_refusal_and_a_lost_link_fail_the_request() -> None:
    link, clock = Link(), Clock()
    channel = Channel(link, clock, 1 << 30)
    _, refused = send(channel, b"bad")
    _, malformed = send(channel, "text")
    link.deliver(clock)
    _, lost = send(channel, b"lost")
    link.in_flight.popleft()[1](0, LinkLostError("reset"))
    assert [(str(each[0].value), each[0].value.state) for each in (refused, lost)] == [("no room", "full"), ("reset", "offline")]
    assert "malformed request" in str(malformed[0].value)


def test_request_above_the_limit_is_refused_and_not_kept() -> None:
    link, clock = Link(), Clock()
    link.responder = Responder(bytes, link.serve, lambda: 2 * REMOTE_PIECE_BYTES)
    channel = Channel(link, clock, 100 * REMOTE_PIECE_BYTES)
    _, refused = send(channel, bytes(4 * REMOTE_PIECE_BYTES))
    link.deliver(clock)
    assert "accepts no request above" in str(refused[0].value)
    assert not link.responder._buffers
    send(channel, bytes(REMOTE_PIECE_BYTES))
    link.deliver(clock)
    assert link.served == [bytes(REMOTE_PIECE_BYTES)]


def test_request_whose_copy_does_not_fit_is_refused_unless_it_has_one_piece() -> None:
    link, clock = Link(), Clock()
    link.factory.memory.fits = lambda size: False
    channel = Channel(link, clock, 100 * REMOTE_PIECE_BYTES)
    _, refused = send(channel, bytes(4 * REMOTE_PIECE_BYTES))
    send(channel, b"small")
    link.deliver(clock)
    assert (refused[0].value.state, link.responder.held_bytes, link.served) == ("full", 0, [b"small"])
