"""Which streams of plug-ins a node aborts when it lacks memory."""

from typing import TYPE_CHECKING
from unittest.mock import Mock

from hypercache.limits import KIB
from hypercache.net.streams._stalled import abort_stalled
from tests.net.streams.pipe import Side, pair

if TYPE_CHECKING:
    from hypercache.net.streams.stream import Stream


def filled(side: Side) -> Stream:
    """Return a plug-in's stream whose sender waits for a full queue."""
    stream = side.open()
    stream.is_custom = True
    stream.register_producer(Mock())
    while not stream.full:
        side.put(stream, bytes(40 * KIB))
    return stream


def test_a_stream_whose_sender_still_waits_is_not_spared_as_small() -> None:
    side, _ = pair()
    older = filled(side)
    side.pump(1)
    assert not older.full
    newer = filled(side)
    abort_stalled([older, newer], 1)
    assert (older.given_up, newer.given_up) == (True, False)
