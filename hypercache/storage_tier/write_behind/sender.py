"""Sends the write-behind queue to one storage node: in order, in batches, with retries."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.backoff import Backoff
from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.record_codec import set_message
from hypercache.changes.stamps import ttl_of
from hypercache.errors import RequestError
from hypercache.limits import REPLICATION_RETRY_FIRST_MS, REPLICATION_RETRY_MAX_MS, TRANSFER_PART_BYTES
from hypercache.net.outage_log import Outage
from hypercache.storage_tier.server.writes import REJECTED_SINGLE
from hypercache.wire import Message, Operation, Status
from hypercache.wire.extension import stamped_head
from hypercache.wire.messages import ReplicateData, ReplicateResponse
from hypercache.wire.parts import Payload, Pieces

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.defer import Deferred

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.storage_tier.write_behind.queue import QueuedChange

_log = Logger()
_DELETE: Final = int(Operation.DELETE)
_APPLY: Final = int(Operation.APPLY)

_BACKOFF: Final = Backoff(REPLICATION_RETRY_FIRST_MS / 1000, REPLICATION_RETRY_MAX_MS / 1000)


class Sender:
    """Sends to one storage node."""

    def __init__(
        self,
        node_id: int,
        *,
        link: Callable[[], PeerLink | None],
        read: Callable[[int], Deferred[list[QueuedChange]]],
        written: Callable[[], int],
        taken: Callable[[], None],
        refused: Callable[[QueuedChange], None],
        clock: Any,
    ) -> None:
        self.node_id = node_id
        self.position = 0  # all changes up to this number are acknowledged
        self.failures = 0  # consecutive failed batches
        self._link = link
        self._read = read
        self._written = written
        self._taken = taken  # called when `position` advances
        self._refused = refused  # called with each change that is rejected individually
        self._clock = clock
        fails, works = "is not accepting writes", "is accepting writes again"
        self._outage = Outage(_log, clock, f"storage node {node_id} {fails}", f"storage node {node_id} {works}")
        self._busy = False
        self._stopped = False
        self._again: Any = None
        # State of the batch in flight: missing responses, the reason to resend it, and individually rejected changes.
        self._open = 0
        self._failed = ""
        self._alone: list[QueuedChange] = []
        self._refusal = ""

    @property
    def trouble(self) -> str:
        """Why the storage node is not accepting changes; empty if there is no known problem."""
        link = self._link()
        if link is None or not link.usable:
            return f"storage node {self.node_id} cannot be reached"
        return f"storage node {self.node_id} says: {self._refusal}" if self.failures else ""

    def go(self) -> None:
        """Send the next batch, if the link is up and no batch or retry is pending."""
        if self._busy or self._stopped or (self._again is not None and self._again.active()):
            return
        link = self._link()
        if link is None or not link.usable:
            return
        self._busy = True
        self._read(self.position).addCallbacks(self._send, self._not_read, callbackArgs=(self._written(),))

    def stop(self) -> None:
        """Stop sending."""
        self._stopped = True
        if self._again is not None and self._again.active():
            self._again.cancel()

    # Internals

    def _send(self, batch: Sequence[QueuedChange], written: int) -> None:
        self._busy = bool(batch)
        link = self._link()
        if not batch and written > self.position:
            # The changes with these numbers were superseded or dropped.
            self.position = written
            self._taken()
        if not batch or self._stopped:
            return
        if link is None or not link.usable:
            self._busy = False
            return
        self._open, self._failed, self._alone, last = len(batch), "", [], batch[-1].number
        first = link.factory.numbers.take(len(batch))
        payloads = [_payload(each, number) for number, each in enumerate(batch, first)]

        def answered(number: int, answer: Message | RequestError) -> None:
            if answer.__class__ is not ReplicateResponse or answer.status != Status.SUCCESS:
                if answer == REJECTED_SINGLE:
                    self._alone.append(batch[number - first])
                else:
                    self._failed = _reason(answer)
            self._open -= 1
            if not self._open:
                self._over(last)

        try:
            link.request_batch(ReplicateData.TYPE, ReplicateResponse.TYPE, first, payloads, answered)
        except RequestError as error:
            self._failed, self._open = str(error), 0
            self._over(last)

    def _over(self, last: int) -> None:
        self._busy = False
        if self._failed:
            self._put_off(self._failed)
            return
        self._outage.worked()
        self.failures = 0
        for queued in self._alone:
            self._refused(queued)
        self.position = last
        self._taken()
        self.go()

    def _not_read(self, failure: Any) -> None:
        self._busy = False
        self._put_off(failure.getErrorMessage())

    def _put_off(self, reason: str) -> None:
        """Retry the batch with back-off. Duplicates are harmless because the later stamp wins."""
        if self._stopped:
            return
        self._refusal = reason
        self._outage.failed(reason)
        self._again = self._clock.callLater(_BACKOFF.delay(self.failures), self.go)
        self.failures += 1


def _reason(answer: Message | RequestError) -> str:
    if isinstance(answer, ReplicateResponse):
        return "retry later" if answer.status == Status.RETRY_LATER else f"refused, with error {answer.error_code}"
    return str(answer)


def _payload(queued: QueuedChange, number: int) -> Payload:
    record = queued.record
    if queued.is_floor:
        message = ReplicateData(_APPLY, 0, record.store, b"", FLUSH_COMMAND)
    elif record.value is None:
        message = ReplicateData(_DELETE, 0, record.store, record.key, b"")
    else:
        message = set_message(record.store, record.key, record.value, ttl_of(record.deadline, record.stamp))
    head = stamped_head(number, record.stamp)
    return Pieces(head, *message.encode_pieces()) if len(message.value) > TRANSFER_PART_BYTES else head + message.encode_payload()
