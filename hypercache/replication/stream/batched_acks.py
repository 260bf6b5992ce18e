"""One answer for all records that a member has told of within some milliseconds: answers cost as much as what they answer."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.changes.apply import DONE
from hypercache.limits import ANSWERS_DELAY_SECONDS, JOINT_ANSWERS_COUNT, JOINT_ANSWERS_SECONDS
from hypercache.wire.messages import RecordsTaken

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink


class _Joint(msgspec.Struct, eq=False):
    """An answer that is yet to come."""

    until: float  # what comes later is the last that it answers, by the reactor's clock
    numbers: list[int]  # of the requests that it answers


class BatchedAcks:
    """Answers that say that all was taken, each to several requests."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._open: dict[PeerLink, _Joint] = {}
        # Lines on which compiled code gathers such answers.
        self._watched: list[Any] = []

    def answer(self, link: PeerLink, number: int) -> None:
        """Have the request of that number answered, which came over a link and was taken."""
        now = self._clock.seconds()
        joint = self._open.get(link)
        if joint is None:
            joint = self._open[link] = _Joint(now + ANSWERS_DELAY_SECONDS, [])
            self._clock.callLater(JOINT_ANSWERS_SECONDS, self._end, link, joint)
        joint.numbers.append(number)
        if now >= joint.until or len(joint.numbers) >= JOINT_ANSWERS_COUNT:
            # It leaves with what else this read makes.
            self.end(link)

    def watch(self, line: Any) -> None:
        """Have a line answer soon, if nothing that it sends takes its answer along."""
        if not self._watched:
            self._clock.callLater(JOINT_ANSWERS_SECONDS, self._end_watch)
        self._watched.append(line)
        line.is_watched = True

    def _end_watch(self) -> None:
        watched, self._watched = self._watched, []
        for line in watched:
            line.is_watched = False
            if line.answer_taken(ANSWERS_DELAY_SECONDS):
                self.watch(line)

    def end(self, link: PeerLink) -> None:
        """Answer now what a link's peer has told of."""
        if link.line is not None:
            link.line.answer_taken()
        joint = self._open.pop(link, None)
        if joint is not None and not link.ended:
            link.send(RecordsTaken(struct.pack(f">{len(joint.numbers)}I", *joint.numbers)))

    def _end(self, link: PeerLink, joint: _Joint) -> None:
        if self._open.get(link) is joint:
            self.end(link)


def handle_batched_acks(link: PeerLink, answer: RecordsTaken) -> None:
    """Give all who have told of these records the answer that they were taken."""
    numbers = answer.numbers
    for number in struct.unpack(f">{len(numbers) // 4}I", numbers[: len(numbers) & ~3]):
        link.exchanges.answer(number, DONE)
