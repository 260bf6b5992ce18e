"""The byte stream of a relayed link: ordering, flow control and closing."""

from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock
from twisted.internet.testing import AccumulatingProtocol

from hypercache.cluster._limits import TUNNEL_WINDOW_BYTES
from hypercache.cluster.links.tunnel import Tunnel
from hypercache.net.addresses import RelayedAddress
from hypercache.wire.codes import RelayKind

if TYPE_CHECKING:
    from collections.abc import Callable

DATA = bytes(range(256)) * (3 * TUNNEL_WINDOW_BYTES // 256)


class End(AccumulatingProtocol):
    """A protocol on one end of a tunnel, and that end's producer."""

    other: End
    paused = False

    def __init__(self, clock: Clock) -> None:
        self.sent_bytes = 0
        self.tunnel = Tunnel(RelayedAddress("10.0.0.2", 7379, 2), clock, self._send, lambda: None)
        self.tunnel.protocol = self
        self.tunnel.registerProducer(self, True)
        self._clock = clock

    def _send(self, kind: RelayKind, offset: int, data: bytes) -> None:
        self.sent_bytes += len(data)
        far = self.other.tunnel
        if kind == RelayKind.DATA:
            self._clock.callLater(0, far.data_received, offset, data)
        elif kind == RelayKind.ACK:
            self._clock.callLater(0, far.acknowledged, offset)
        else:
            self._clock.callLater(0, far.peer_closed)

    def pauseProducing(self) -> None:
        self.paused = True

    def resumeProducing(self) -> None:
        self.paused = False


def connected() -> tuple[Clock, End, End]:
    clock = Clock()
    near, far = End(clock), End(clock)
    near.other, far.other = far, near
    return clock, near, far


def test_a_reader_that_pauses_stops_the_sender_after_one_window() -> None:
    clock, near, far = connected()
    far.tunnel.pauseProducing()
    near.tunnel.write(DATA)
    clock.advance(0)
    assert (near.sent_bytes, near.paused, far.data) == (TUNNEL_WINDOW_BYTES, True, b"")
    far.tunnel.resumeProducing()
    clock.advance(0)
    assert (far.data, near.paused) == (DATA, False)


def test_an_orderly_close_follows_the_last_byte() -> None:
    clock, near, far = connected()
    near.tunnel.write(DATA)
    near.tunnel.loseConnection()
    clock.advance(0)
    assert (far.data, near.closed, far.closed) == (DATA, 1, 1)


@pytest.mark.parametrize(
    "violation",
    [
        lambda tunnel: tunnel.data_received(1, b"after a gap"),
        lambda tunnel: tunnel.data_received(0, bytes(TUNNEL_WINDOW_BYTES + 1)),
        lambda tunnel: tunnel.acknowledged(1),
    ],
    ids=["gap", "window exceeded", "unsent bytes acknowledged"],
)
def test_a_broken_stream_closes_both_ends_and_delivers_nothing(violation: Callable[[Tunnel], None]) -> None:
    clock, near, far = connected()
    violation(far.tunnel)
    clock.advance(0)
    assert (far.data, near.closed, far.closed) == (b"", 1, 1)
