"""Overhead of message metrics: links over loopback TCP, with real metrics and with no-op metrics.

Both ends run in this process on a node's reactor, and the handler does nothing. The overhead is smaller for real traffic.
"""

import time
from statistics import median
from typing import TYPE_CHECKING, Any

from twisted.internet import reactor
from twisted.internet.protocol import ClientFactory
from zope.interface import implementer

from benchmarks.report import Row
from hypercache.interfaces import IMessageHandler
from hypercache.limits import ERRORS_MAX_COUNT, MAX_FRAME_BYTES, RESYNC_MAX_BYTES
from hypercache.net.histogram import Latency
from hypercache.net.metrics import MessageMetrics, Meter
from hypercache.net.peers.factory import LinkSettings, PeerFactory, PeerLink
from hypercache.net.peers.handler_registry import Router
from hypercache.net.reactor.epoll import epoll_reactor
from hypercache.wire.messages import SCHEMA, ReplicateData, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.wire import Message

WANTED_RATIO = 0.97
_MESSAGES = {200: 60_000, 1: 6_000}
# Each round alternates this often between the two, so that other load on the machine affects both equally.
_SLICES = 20
_loop: Any = reactor


class _NoLatency(Latency):
    """A no-op latency histogram."""

    def record(self, seconds: float, count: int = 1) -> None:
        pass


class _NoMeter(Meter):
    """A meter whose methods do nothing."""

    def __init__(self) -> None:
        super().__init__()
        self.round_trips = _NoLatency()

    def handled(self, count: int, seconds: float, later: int = 0) -> None:
        pass

    def took(self, seconds: float) -> None:
        pass


class _NoMetrics(MessageMetrics):
    """Metrics with one no-op meter for all message types."""

    _nothing = _NoMeter()

    def meter(self, message_type: int) -> Meter:
        return self._nothing


@implementer(IMessageHandler)
class _Done:
    """Answers every write with a constant response."""

    message_type = ReplicateData.TYPE
    requires_auth = False
    _answer = ReplicateResponse(0, 0)

    def handle(self, context: Any, message: Message) -> Message:
        return self._answer


class _Dialling(ClientFactory):
    noisy = False

    def __init__(self, link: PeerLink) -> None:
        self._link = link

    def buildProtocol(self, addr: Any) -> PeerLink:
        return self._link


class _Pair:
    """The client and server ends of a link."""

    def __init__(self, metrics: MessageMetrics) -> None:
        settings = LinkSettings(MAX_FRAME_BYTES, RESYNC_MAX_BYTES, ERRORS_MAX_COUNT)
        factory = PeerFactory(Router(SCHEMA, [_Done()]), metrics, settings, clock=_loop)
        self._port = epoll_reactor(_loop).listenTCP(0, factory, interface="127.0.0.1")
        self._link = PeerLink(factory, dialled=True)
        _loop.connectTCP("127.0.0.1", self._port.getHost().port, _Dialling(self._link))
        _iterate(lambda: len(factory.links) == 2)
        self._factory = factory
        self._answers = 0

    def seconds(self, frames: list[bytes], repeats: int) -> float:
        """Return the CPU time for sending a batch of requests and receiving all responses, ``repeats`` times."""
        started = time.process_time()
        for _ in range(repeats):
            self._answers = 0
            self._link.request_batch(ReplicateData.TYPE, ReplicateResponse.TYPE, 1, frames, self._answered)
            _iterate(lambda: self._answers == len(frames))
        return time.process_time() - started

    def _answered(self, number: int, answer: object) -> None:
        self._answers += 1

    def close(self) -> None:
        self._port.stopListening()
        self._link.lose("measured")
        _iterate(lambda: not self._factory.links)


def _iterate(done: Callable[[], bool]) -> None:
    while not done():
        _loop.iterate(1)


def run(rounds: int, quick: bool) -> list[Row]:
    """Return one row for batched requests and one for single requests."""
    frame = ReplicateData(1, 0, "", b"key:%012d" % 5, bytes(66)).encode_frame()
    pairs = [_Pair(MessageMetrics(SCHEMA)), _Pair(_NoMetrics(SCHEMA))]
    rows = []
    for together, messages in _MESSAGES.items():
        repeats = messages // together // _SLICES // (10 if quick else 1)
        measured: list[list[float]] = [[], []]
        for number in range(rounds * _SLICES):
            # Alternate the order, because the first one runs with colder caches.
            for index in (0, 1) if number % 2 else (1, 0):
                seconds = pairs[index].seconds([frame] * together, repeats)
                measured[index].append(repeats * together / seconds)
        ratio = median(ours / without for ours, without in zip(*measured, strict=True))
        what = f"answered/s, {together} together, with figures and without"
        rows.append(Row(what, median(measured[0]), median(measured[1]), ratio, WANTED_RATIO))
    for pair in pairs:
        pair.close()
    return rows
