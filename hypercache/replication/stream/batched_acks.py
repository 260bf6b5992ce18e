"""Batches the acks for a member's record messages over a few milliseconds, since an ack costs as much as its message."""

import struct
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.limits import ANSWERS_DELAY_SECONDS, JOINT_ANSWERS_COUNT
from hypercache.replication.stream._limits import JOINT_ANSWERS_SECONDS
from hypercache.wire.messages import DONE, RecordsTaken

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink


class _PendingAck(msgspec.Struct, eq=False):
    """A pending batched ack."""

    until: float  # the first request after this reactor time closes the batch
    numbers: list[int]  # the request numbers to acknowledge


class BatchedAcks:
    """Sends one success response for several requests."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._open: dict[PeerLink, _PendingAck] = {}
        # Connections on which the compiled core is collecting acks.
        self._watched: list[Any] = []

    def answer(self, link: PeerLink, number: int) -> None:
        """Add a successfully applied request to the link's pending ack."""
        now = self._clock.seconds()
        pending = self._open.get(link)
        if pending is None:
            pending = self._open[link] = _PendingAck(now + ANSWERS_DELAY_SECONDS, [])
            self._clock.callLater(JOINT_ANSWERS_SECONDS, self._end, link, pending)
        pending.numbers.append(number)
        if now >= pending.until or len(pending.numbers) >= JOINT_ANSWERS_COUNT:
            # The ack goes out together with the other output of this read.
            self.end(link)

    def is_open(self, link: PeerLink) -> bool:
        """Return whether a link has a pending ack, apart from those that the compiled core collects."""
        return link in self._open

    def watch(self, conn: Any) -> None:
        """Make a connection send its ack soon, unless outgoing traffic carries it first."""
        if not self._watched:
            self._clock.callLater(JOINT_ANSWERS_SECONDS, self._end_watch)
        self._watched.append(conn)
        conn.is_watched = True

    def _end_watch(self) -> None:
        watched, self._watched = self._watched, []
        for conn in watched:
            conn.is_watched = False
            if conn.send_acks(ANSWERS_DELAY_SECONDS):
                self.watch(conn)

    def end(self, link: PeerLink) -> None:
        """Send the link's pending ack now."""
        if link.conn is not None:
            link.conn.send_acks()
        pending = self._open.pop(link, None)
        if pending is not None and not link.ended:
            link.send(RecordsTaken(struct.pack(f">{len(pending.numbers)}I", *pending.numbers)))

    def _end(self, link: PeerLink, pending: _PendingAck) -> None:
        if self._open.get(link) is pending:
            self.end(link)


def handle_batched_acks(link: PeerLink, answer: RecordsTaken) -> None:
    """Complete each request listed in a batched ack with a success response."""
    numbers = answer.numbers
    for number in struct.unpack(f">{len(numbers) // 4}I", numbers[: len(numbers) & ~3]):
        link.exchanges.answer(number, DONE)
