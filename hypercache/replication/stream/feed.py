"""Per-peer replication feed: live changes first, backfill in the background, within a send window.

Each response, matched by request number, frees space in the window. A message always carries the record's state at send time, with
its stamp, so duplicated and reordered messages are harmless. A feed outlives its link: the keys that accumulate in the outbox while
the peer is offline are its hints (hinted handoff).
"""

import sys
from typing import TYPE_CHECKING, Final

from hypercache.changes.message_builder import (
    DELTA_APPLY,
    FLUSH_COMMAND,
    SET_KEPT,
    RecordLike,
    RequestBuilder,
    SourceStore,
    records_request,
)
from hypercache.changes.outbox import COPIED, Change, Outbox
from hypercache.changes.record_batches import PROMPT
from hypercache.limits import REPLICATION_OUTBOX_MAX_COUNT, REPLICATION_WINDOW_BYTES, REPLICATION_WINDOW_COUNT
from hypercache.replication.send_window import SendWindow
from hypercache.replication.stream._limits import REPLICATION_RUN_COUNT, REPLICATION_RUN_MIN_COUNT, REPLICATION_SLICE_COUNT
from hypercache.replication.stream.background import BackgroundTraffic
from hypercache.replication.stream.flushes import FloorQueue, FlushDeletions
from hypercache.replication.stream.recipient import NullRecipient, Recipient
from hypercache.replication.stream.request_writer import Batch, RequestWriter, Sent
from hypercache.replication.stream.retries import PendingRetries
from hypercache.wire import ErrorCode, Message, Operation, Status
from hypercache.wire.messages import GenericError, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from hypercache.replication.stream.backfill import Backfill
    from hypercache.wire.extension import Trace
    from hypercache.wire.parts import Payload

__all__ = ["FLUSH_COMMAND", "Batch", "Feed", "RecordLike", "Sent", "SourceStore"]

_BACKGROUND_PERIOD: Final = 8
_RETRYABLE: Final = frozenset((ErrorCode.RATE_LIMITED, ErrorCode.NOT_LEADER, ErrorCode.STALE_RING, ErrorCode.SHUTTING_DOWN))
_REJECTED_MAX_COUNT: Final = 10_000
"""Refused keys that are remembered per store. With more, the peer needs a sync."""
_SET: Final = int(Operation.SET)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)
_RECORDS: Final = int(Operation.RECORDS)


class Feed:
    """Chooses the next message for one peer, and what to send again after a response.

    A subclass that holds unsent changes of its own extends `has_changes` and `on_overflow`.

    Args:
        extended: the peer speaks version 0x02 and gets stamps, floors and tombstones. A base peer gets unstamped messages.
        max_frame: the largest payload that the peer accepts, in bytes.
        window_count: maximum number of messages in flight.
        window_bytes: maximum bytes in flight.
        outbox_max: maximum number of queued keys.
        recipient: answers questions about the peer.

    Attributes:
        outbox: the queued keys.
        floors: the queued floors.
        retries: the keys and floors that wait for a retry.
        framer: encodes the requests.
        writer: numbers the requests and adds them to the window.
        window: the requests in flight.
        rejected: by store, the keys that the peer lacks because it has refused them for good.
        overflowed: the outbox overflowed, so an extended peer lacks changes until it has compared its copies.
        wants_acks: whether a caller is waiting for acks.
        refused: number of messages that the peer answered with an error.
        failures: number of messages that the peer may not have applied.
        incomplete_flushes: number of flushes with too many keys to send a base peer a deletion for each.
    """

    def __init__(
        self,
        *,
        extended: bool,
        max_frame: int,
        window_count: int = REPLICATION_WINDOW_COUNT,
        window_bytes: int = REPLICATION_WINDOW_BYTES,
        outbox_max: int = REPLICATION_OUTBOX_MAX_COUNT,
        recipient: Recipient | None = None,
    ) -> None:
        self.extended = extended
        self.recipient = recipient or NullRecipient()
        self.outbox: Outbox[str] = Outbox(outbox_max)
        self.framer = RequestBuilder(extended=extended, max_frame=max_frame, reference_to=self.recipient.reference_to)
        self.overflowed = False
        self.refused = self.failures = 0
        self.rejected: dict[str, set[bytes]] = {}
        self.incomplete_flushes = 0
        self.wants_acks = False
        self.window: SendWindow[Sent] = SendWindow(window_count, window_bytes)
        self.writer = RequestWriter(self.framer, self.window)
        self.floors = FloorQueue()
        self.retries = PendingRetries()
        self._last_prompt = 0  # the number of the last ack request
        self._background = BackgroundTraffic(self.writer)
        self._flush_deletions = FlushDeletions(outbox_max)

    @property
    def is_in_sync(self) -> bool:
        """Whether everything has been sent and acknowledged."""
        return not (self.window.requests or self.has_changes or self.has_background or self.retry_at_ms or self.overflowed)

    @property
    def is_idle(self) -> bool:
        """Whether nothing is queued, now or for a retry. Requests may still be in flight."""
        return not (self.has_changes or self.retries.keys or self.retries.floors or self.has_background)

    @property
    def is_behind(self) -> bool:
        """Whether the peer may lack changes even after all requests in flight."""
        return self.has_unsent or self.overflowed

    @property
    def backs_off(self) -> bool:
        """Whether the peer has asked for a retry since the window was last empty."""
        return self.retries.attempts > 0

    @property
    def has_changes(self) -> bool:
        """Whether anything other than background traffic is ready to be sent."""
        return bool(self.outbox.count or self.floors.queued or self._flush_deletions.count or self.wants_acks)

    @property
    def has_unsent(self) -> bool:
        """Whether changes are queued or waiting for a retry."""
        return self.has_changes or bool(self.retries.keys or self.retries.floors)

    @property
    def can_produce(self) -> bool:
        """Whether `produce` would make progress: something is queued and the window is open."""
        return self.can_send_changes or self.can_send_background

    @property
    def can_send_changes(self) -> bool:
        """Whether changes are queued and the window is open."""
        return self.window.is_open and self.has_changes

    @property
    def can_send_background(self) -> bool:
        """Whether background traffic can make progress."""
        return self.window.is_open and self.has_background and not self.retries.is_backlogged

    @property
    def has_background(self) -> bool:
        """Whether there is background traffic: a backfill, or a base peer's full copy."""
        return bool(self._background.backfills or self._background.copy)

    @property
    def waiting(self) -> int:
        """Number of queued keys, including retries. For an offline peer, these are its hints."""
        return len(self.outbox) + len(self.retries.keys) + len(self._flush_deletions)

    @property
    def retry_at_ms(self) -> int:
        """When refused messages are retried, in Unix milliseconds; 0 if there are none."""
        return self.retries.due_ms if self.retries.keys or self.retries.floors else 0

    @property
    def copies(self) -> int:
        """Number of full copies started. Only base peers get them."""
        return self._background.copy.begun

    @property
    def oversized(self) -> int:
        """Number of records too large for the peer's frames."""
        return self.framer.oversized

    def limit_frame(self, max_frame: int) -> None:
        """Set the largest payload that the link carries, in bytes. The link fragments payloads larger than a frame."""
        self.framer.max_frame = max_frame

    # Queueing

    def start_copy(self, owned: Callable[[str], Sequence[int]] | None = None) -> None:
        """Schedule a full copy for a base peer, of the slots that are nonzero in ``owned(store name)``; None for all slots."""
        self._background.copy.want(owned)

    def add_backfill(self, backfill: Backfill) -> None:
        """Queue a backfill, to be sent alongside the changes."""
        self._background.add(backfill)

    def changed(self, store: str, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None = None) -> None:
        """Queue changed keys."""
        if not self.outbox.add(store, whole, deadlines):
            self.on_overflow()

    def prompt(self) -> None:
        """Request immediate acks, which an extended peer otherwise delays, for the messages in flight and the next ones."""
        self.wants_acks = self.extended and not self.is_in_sync

    def traced(self, store: str, key: bytes, trace: Trace) -> None:
        """Attach a trace to the next message for a changed key."""
        self.writer.traced.add(store, key, trace)

    def emptied(self, store: str, keys: Iterator[bytes], change: Change) -> None:
        """Replicate a flush to a base peer as one deletion per key.

        At most one outbox of deletions is queued. The peer keeps the remaining keys until they are overwritten or expire.
        """
        self.outbox.forget(store)
        self.writer.traced.forget_store(store)
        if not self._flush_deletions.add_flushed(store, keys, change):
            self.incomplete_flushes += 1

    def flushed(self, store: str) -> None:
        """Queue a store's floor for an extended peer, and drop the store's queued keys, which the floor covers."""
        self.outbox.forget(store)
        self.writer.traced.forget_store(store)
        self.floors.add([store])

    def send_floors(self, stores: Mapping[str, SourceStore]) -> None:
        """Queue all floors that the extended peer has not acknowledged yet."""
        self.floors.add_unacknowledged(stores)

    def on_overflow(self) -> None:
        """Handle dropped changes: an extended peer now needs a sync, and a base peer a full copy."""
        if self.extended:
            self.overflowed = True
        else:
            self._background.copy.wanted = True

    # Link events

    def unlinked(self) -> None:
        """Handle the loss of the link: backfills fail, and changes stay queued for the next link."""
        self._background.abort_backfills()

    def linked(self, *, restarted: bool) -> None:
        """Handle a new link: pending retries are sent at once.

        A peer that has ``restarted`` may have lost everything it was sent.
        """
        # Also if it has the same boot number: a start on an old copy of its directory reuses one.
        self.floors.acknowledged.clear()
        self.retries.attempts = 0
        self._requeue_retries()

    # Sending

    def produce(self, stores: Mapping[str, SourceStore], now_ms: int, first: int, *, background: bool = True) -> list[Payload]:
        """Build the next requests. The work per call is limited, so call it again while `can_produce`.

        Args:
            stores: the stores by name.
            now_ms: Unix milliseconds.
            first: the first of `REPLICATION_SLICE_COUNT` free request numbers.
            background: include background traffic. If False, it is sent through `next_background`.

        Returns:
            Payloads with their extensions, or complete frames for a base peer.
        """
        self.writer.number = first
        if self.retry_at_ms and self.retries.due_ms <= now_ms:
            self._requeue_retries(2 * REPLICATION_SLICE_COUNT)
        if background and self._background.copy.wanted and not self.retries.is_backlogged:
            self._background.copy.begin(stores)
        frames: list[Payload] = []
        # Background traffic is interleaved with single-key messages, so it rules out batches.
        use_batches = self.extended and not self.writer.traced.traces and not (background and self.has_background)
        use_batches = use_batches and self.writer.batches_fit
        # Limit the keys to what one call would send individually, and the requests to the reserved numbers.
        remaining = REPLICATION_SLICE_COUNT
        for step in range(REPLICATION_SLICE_COUNT):
            if not self.window.is_open or remaining <= 0 or len(frames) >= REPLICATION_SLICE_COUNT:
                break
            # Changes have priority, but background traffic gets a fixed share so that it cannot starve.
            if background and step % _BACKGROUND_PERIOD == _BACKGROUND_PERIOD - 1 and self._add_background(stores, now_ms, frames):
                continue
            if self.floors.queued:
                store = stores[self.floors.pop()]
                if store.floor:
                    self.writer.write(store.name, b"", self.framer.floor(store, self.writer.number), COPIED, None, frames)
                continue
            if use_batches and len(self.outbox) >= REPLICATION_RUN_MIN_COUNT:
                remaining -= self._add_batch(
                    stores, now_ms, frames, min(remaining, REPLICATION_SLICE_COUNT - len(frames), REPLICATION_RUN_COUNT)
                )
                continue
            popped = self.outbox.pop() or self._flush_deletions.pop()
            if popped is not None:
                name, key, change = popped
                self.writer.write_key(stores[name], key, change, now_ms, frames)
            elif not (background and self._add_background(stores, now_ms, frames)):
                break
        return frames

    def next_prompt(self, stores: Mapping[str, SourceStore], number: int) -> list[Payload]:
        """Build an ack request for an extended peer, if a caller is waiting for acks or the window is full.

        Returns:
            A list of at most one payload.
        """
        frames: list[Payload] = []
        last = next(reversed(self.window.requests), None)
        # Ack requests count towards the window, so repeated ones could keep it full.
        is_due = self.wants_acks if self.window.is_open else last != self._last_prompt
        if self.extended and last is not None and is_due:
            store = stores.get(self.window.requests[last].store)
            if store is not None:
                self.writer.number = self._last_prompt = number
                self.writer.write(store.name, b"", records_request(store.name, PROMPT, number), COPIED, None, frames)
        self.wants_acks = False
        return frames

    def next_background(self, stores: Mapping[str, SourceStore], now_ms: int, number: int, stream: int) -> Payload | None:
        """Build the next background request, for a dedicated stream.

        Returns:
            A payload with its extension, or None if there is nothing to send now.
        """
        self.writer.number, self.writer.stream = number, stream
        frames: list[Payload] = []
        while not frames and self.window.is_open and self._add_background(stores, now_ms, frames):
            # A key that no longer exists produces no request.
            pass
        self.writer.stream = 0
        return frames[0] if frames else None

    def _add_background(self, stores: Mapping[str, SourceStore], now_ms: int, frames: list[Payload]) -> bool:
        """Add the next background key. Returns False if there is none or it must wait."""
        return not self.retries.is_backlogged and self._background.write_next(stores, now_ms, frames)

    def _add_batch(self, stores: Mapping[str, SourceStore], now_ms: int, frames: list[Payload], max_count: int) -> int:
        """Add the next keys of one store. Returns their number."""
        popped = self.outbox.pop_batch(max_count)
        assert popped is not None
        name, keys = popped
        self.writer.write_batch(stores[name], keys, now_ms, frames)
        return len(keys)

    # Responses

    def acknowledged(self, number: int) -> None:
        """Handle a success response."""
        sent = self.window.pop(number)
        if not (self.window.requests or self.retries.keys):
            self.retries.attempts = 0
        if sent.backfill is not None:
            sent.backfill.on_response(accepted=True)
        elif sent.operation == _APPLY:
            self.floors.acknowledged[sent.store] = sent.stamp

    def on_response(self, number: int, response: Message | None, now_ms: int) -> None:
        """Handle the response to a request. ``response`` is None if none arrived and the outcome is unknown."""
        if is_success(response):
            self.acknowledged(number)
            return
        sent = self.window.pop(number)
        if sent.operation == _RECORDS and not sent.batch:
            # It was an ack request, which needs no retry.
            return
        self.failures += 1
        if is_full(response):
            self.recipient.on_full(sent.store, len(sent.batch) or 1)
        if sent.operation == DELTA_APPLY and self.writer.versions.was_resent(sent.store, sent.key, sent.stamp):
            return
        self.writer.versions.forget(sent.store, sent.key)
        if sent.batch and (response is None or is_retryable(response)):
            for key, change in sent.batch:
                self._schedule_retry(Sent(sent.store, key, _SET, 0, 0, change, None), now_ms)
        elif sent.backfill is not None:
            self._background.on_refused(sent.backfill)
        elif sent.operation in (_EXPIRE, DELTA_APPLY) or (sent.operation == SET_KEPT and not is_full(response)):
            # The peer most likely lacks the base that the message refers to. Send the full record.
            self.changed(sent.store, {sent.key: Change(0, sent.change.stamp, sent.change.floor)})
        elif response is None or is_retryable(response):
            self._schedule_retry(sent, now_ms)
        else:
            self.refused += len(sent.batch) or 1
            self._note_rejected(sent)

    def _note_rejected(self, sent: Sent) -> None:
        keys = self.rejected.setdefault(sent.store, set())
        keys.update([key for key, _ in sent.batch] or [sent.key])
        if len(keys) > _REJECTED_MAX_COUNT:
            del self.rejected[sent.store]
            self.on_overflow()

    def resend_rejected(self, store: str) -> None:
        """Queue the keys of a store that the peer has refused for good. It may accept them now."""
        if keys := self.rejected.pop(store, None):
            self.changed(store, dict.fromkeys(keys, COPIED))

    def retry_now(self, now_ms: int) -> None:
        """Retry refused messages with the next send, without waiting for the back-off."""
        if self.retry_at_ms:
            self.retries.end_backoff(now_ms)

    def _schedule_retry(self, sent: Sent, now_ms: int) -> None:
        if not self.retry_at_ms:
            self.retries.back_off(now_ms)
        if sent.operation == _APPLY:
            self.retries.floors[sent.store] = None
        elif not self.retries.add(sent.store, sent.key, sent.change, self.outbox.limit):
            self.on_overflow()

    def _requeue_retries(self, max_count: int = sys.maxsize) -> None:
        """Requeue the floors, and up to ``max_count`` of the keys, that were waiting for a retry."""
        keys, floors = self.retries.pop_first(max_count)
        self.floors.add(floors)
        for (name, key), change in keys.items():
            self.changed(name, {key: change})


def is_success(response: object) -> bool:
    """Return True if a response says that the peer has accepted the request."""
    return isinstance(response, ReplicateResponse) and response.status == Status.SUCCESS


def is_full(response: object) -> bool:
    """Return True if a response says that the peer has no memory for the records."""
    return (
        isinstance(response, ReplicateResponse)
        and response.status == Status.RETRY_LATER
        and response.error_code == ErrorCode.CLUSTER_FULL
    )


def is_retryable(response: Message) -> bool:
    """Return True if a refusal is temporary."""
    if isinstance(response, ReplicateResponse):
        return response.status == Status.RETRY_LATER
    return isinstance(response, GenericError) and response.error_code in _RETRYABLE
