"""Sends the write-behind queue to one storage node: in order, in units of whole transactions, with retries."""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.logger import Logger

from hypercache.backoff import Backoff
from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.record_codec import set_message
from hypercache.changes.stamps import ttl_of
from hypercache.changes.units import PART, UNIT, UnitHead
from hypercache.errors import RequestError
from hypercache.limits import (
    ANSWER_SILENCE_SECONDS,
    REPLICATION_RETRY_FIRST_MS,
    REPLICATION_RETRY_MAX_MS,
    REPLICATION_WINDOW_COUNT,
    TRANSFER_PART_BYTES,
)
from hypercache.net.outage_log import Outage
from hypercache.net.streams.fragments import transfer_seconds
from hypercache.storage_tier._limits import STORAGE_BATCH_MAX_BYTES
from hypercache.storage_tier.server.writes import REJECTED_SINGLE
from hypercache.storage_tier.write_behind._limits import STORAGE_UNIT_RECORD_SECONDS
from hypercache.wire import Message, Operation, Status
from hypercache.wire.extension import stamped_head
from hypercache.wire.messages import ReplicateData, ReplicateResponse
from hypercache.wire.parts import Payload, Pieces

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.storage_tier.write_behind.queue import QueuedChange

_log = Logger()
_DELETE: Final = int(Operation.DELETE)
_APPLY: Final = int(Operation.APPLY)
_HEAD_BYTES: Final = 512
"""Maximum size of a request, excluding its key and value."""

_BACKOFF: Final = Backoff(REPLICATION_RETRY_FIRST_MS / 1000, REPLICATION_RETRY_MAX_MS / 1000)


class Sender:
    """Sends to one storage node."""

    def __init__(
        self,
        node_id: int,
        *,
        link: Callable[[], PeerLink | None],
        read: Callable[[int], Deferred[tuple[list[QueuedChange], int]] | None],
        batch: int,
        taken: Callable[[], None],
        progressed: Callable[[], None],
        refused: Callable[[QueuedChange], None],
        clock: IReactorTime,
    ) -> None:
        self.node_id = node_id
        self.position = 0  # all changes up to this number are acknowledged
        self.failures = 0  # consecutive failed batches
        self._link = link
        self._read = read  # returns the changes of the unit after a number, and its last number; None if there is none yet
        self._batch = batch  # the most single changes in flight
        self._taken = taken  # called when `position` advances
        self._progressed = progressed  # called when more of a unit has arrived, unless that is a retry
        self._refused = refused  # called with each change that is rejected individually
        self._clock = clock
        fails, works = "is not accepting writes", "is accepting writes again"
        self._outage = Outage(_log, clock, f"storage node {node_id} {fails}", f"storage node {node_id} {works}")
        self._busy = False
        self._stopped = False
        self._again: Any = None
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
        reading = self._read(self.position)
        if reading is not None:
            self._busy = True
            ensureDeferred(self._send(reading))

    def stop(self) -> None:
        """Stop sending."""
        self._stopped = True
        if self._again is not None and self._again.active():
            self._again.cancel()

    # Internals

    async def _send(self, reading: Deferred[tuple[list[QueuedChange], int]]) -> None:
        """Send one unit, and continue with the next."""
        try:
            changes, last = await reading
            rejected = await self._deliver(changes) if changes else []
        except Exception as error:  # noqa: BLE001 - the unit must be retried whatever the disk or the link raises
            self._busy = False
            self._put_off(str(error))
            return
        self._busy = False
        if rejected is None:
            return
        if changes:
            self._outage.worked()
            self.failures = 0
        for queued in rejected:
            self._refused(queued)
        self.position = last
        self._taken()
        self.go()

    async def _deliver(self, changes: Sequence[QueuedChange]) -> list[QueuedChange] | None:
        """Return the changes that were rejected individually, or None if nothing can be sent now. Raises RequestError."""
        link = self._link()
        if self._stopped or link is None or not link.usable:
            return None
        is_unit = len(changes) > 1 and link.extended
        if is_unit and await self._send_unit(link, changes):
            return []
        return await self._send_each(link, changes, link.factory.numbers.take(len(changes)), 0)

    async def _send_unit(self, link: PeerLink, changes: Sequence[QueuedChange]) -> bool:
        """Send changes that are written together. Returns False if one of them is rejected. Raises RequestError."""
        first = link.factory.numbers.take(len(changes))
        commit = ReplicateData(UNIT, 0, "", UnitHead(first, 0, 0, len(changes)).encode(), b"")
        size = sum(map(_size_of, changes))
        timeout = ANSWER_SILENCE_SECONDS + len(changes) * STORAGE_UNIT_RECORD_SECONDS + transfer_seconds(size)
        parts = ensureDeferred(self._send_each(link, changes, first, PART))
        # The commit fails if a part has, and then makes the storage node drop the others.
        parts.addErrback(lambda failure: failure.trap(RequestError))
        # It must follow the last batch, and would overtake fragments.
        if len(changes) > REPLICATION_WINDOW_COUNT or size >= min(STORAGE_BATCH_MAX_BYTES, link.longest[commit.TYPE] - _HEAD_BYTES):
            await parts
        response: Deferred[Message | RequestError] = Deferred()
        link.ask(commit, lambda _, answer: response.callback(answer), timeout=timeout)
        return _is_accepted(await response)

    async def _send_each(self, link: PeerLink, changes: Sequence[QueuedChange], first: int, flags: int) -> list[QueuedChange]:
        """Send one request per change, numbered from ``first``. Returns those that were rejected. Raises RequestError."""
        rejected = []
        for some in _batches(changes, REPLICATION_WINDOW_COUNT if flags else self._batch):
            answers = await _request_all(link, first, [_payload(each, number, flags) for number, each in enumerate(some, first)])
            rejected += [each for number, each in enumerate(some, first) if not _is_accepted(answers[number])]
            first += len(some)
            if len(some) < len(changes) and not self.failures:
                self._progressed()
        return rejected

    def _put_off(self, reason: str) -> None:
        """Retry the batch with back-off. Duplicates are harmless because the later stamp wins."""
        if self._stopped:
            return
        self._refusal = reason
        self._outage.failed(reason)
        self._again = self._clock.callLater(_BACKOFF.delay(self.failures), self.go)
        self.failures += 1


def _size_of(queued: QueuedChange) -> int:
    return len(queued.record.key) + len(queued.record.value or b"")


def _batches(changes: Sequence[QueuedChange], count: int) -> Iterator[Sequence[QueuedChange]]:
    """Split changes into batches of at most ``count``, which end when they have `STORAGE_BATCH_MAX_BYTES`."""
    start = size = 0
    for end, queued in enumerate(changes, 1):
        size += _size_of(queued)
        if end - start == count or size >= STORAGE_BATCH_MAX_BYTES or end == len(changes):
            yield changes[start:end]
            start, size = end, 0


def _request_all(link: PeerLink, first: int, payloads: Sequence[Payload]) -> Deferred[dict[int, Message | RequestError]]:
    """Send requests. The Deferred fires with all their responses by request number. Raises RequestError."""
    answers: dict[int, Message | RequestError] = {}
    done: Deferred[dict[int, Message | RequestError]] = Deferred()

    def answered(number: int, answer: Message | RequestError) -> None:
        answers[number] = answer
        if len(answers) == len(payloads):
            done.callback(answers)

    link.request_batch(ReplicateData.TYPE, ReplicateResponse.TYPE, first, payloads, answered)
    return done


def _is_accepted(answer: Message | RequestError) -> bool:
    """Return True for a success, and False if the request was rejected individually. Raises RequestError otherwise."""
    if answer.__class__ is ReplicateResponse and answer.status == Status.SUCCESS:
        return True
    if answer == REJECTED_SINGLE:
        return False
    raise RequestError(_reason(answer))


def _reason(answer: Message | RequestError) -> str:
    if isinstance(answer, ReplicateResponse):
        return "retry later" if answer.status == Status.RETRY_LATER else f"refused, with error {answer.error_code}"
    return str(answer)


def _payload(queued: QueuedChange, number: int, flags: int) -> Payload:
    record = queued.record
    if queued.is_floor:
        message = ReplicateData(_APPLY, 0, record.store, b"", FLUSH_COMMAND)
    elif record.value is None:
        message = ReplicateData(_DELETE, 0, record.store, record.key, b"")
    else:
        message = set_message(record.store, record.key, record.value, ttl_of(record.deadline, record.stamp))
    if flags:
        message = ReplicateData(message.operation | flags, message.ttl, message.store, message.key, message.value)
    head = stamped_head(number, record.stamp)
    return Pieces(head, *message.encode_pieces()) if len(message.value) > TRANSFER_PART_BYTES else head + message.encode_payload()
