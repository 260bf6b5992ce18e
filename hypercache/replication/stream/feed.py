"""Per-peer replication feed: live changes first, backfill in the background, within a send window.

Each response, matched by request number, frees space in the window. A message always carries the record's state at send time, with
its stamp, so duplicated and reordered messages are harmless. A feed outlives its link: the keys that accumulate in the outbox while
the peer is offline are its hints (hinted handoff).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.backoff import Backoff
from hypercache.changes.acked_stamps import AcknowledgedStamps
from hypercache.changes.message_builder import (
    DELTA_APPLY,
    FLUSH_COMMAND,
    SET_KEPT,
    EncodedRequest,
    RecordLike,
    RequestBuilder,
    SourceStore,
    records_request,
)
from hypercache.changes.outbox import COPIED, Change, KeyBatch, Outbox
from hypercache.changes.record_batches import PROMPT, encode_records_batch
from hypercache.changes.traced_keys import TracedKeys
from hypercache.limits import (
    REPLICATION_OUTBOX_MAX_COUNT,
    REPLICATION_PUT_OFF_MAX_COUNT,
    REPLICATION_RETRY_FIRST_MS,
    REPLICATION_RETRY_MAX_MS,
    REPLICATION_RUN_BYTES,
    REPLICATION_RUN_COUNT,
    REPLICATION_RUN_MIN_COUNT,
    REPLICATION_SLICE_COUNT,
    REPLICATION_WINDOW_BYTES,
    REPLICATION_WINDOW_COUNT,
)
from hypercache.replication.send_window import SendWindow
from hypercache.replication.stream.backfill import Backfill
from hypercache.replication.stream.full_copy import FullCopy
from hypercache.wire import ErrorCode, Message, Operation, Status
from hypercache.wire.messages import GenericError, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from hypercache.wire.extension import Trace
    from hypercache.wire.parts import Payload

__all__ = ["FLUSH_COMMAND", "Feed", "RecordLike", "SourceStore"]

_BACKGROUND_PERIOD: Final = 8
_RETRYABLE: Final = frozenset((ErrorCode.RATE_LIMITED, ErrorCode.NOT_LEADER, ErrorCode.STALE_RING, ErrorCode.SHUTTING_DOWN))
_REJECTED_MAX_COUNT: Final = 10_000
"""Refused keys that are remembered per store. With more, the peer needs a sync."""
_SET: Final = int(Operation.SET)
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)
_RECORDS: Final = int(Operation.RECORDS)


Batch = Sequence[tuple[bytes, Change]] | KeyBatch
"""The keys covered by one batch message."""

_BACKOFF_MS: Final = Backoff(REPLICATION_RETRY_FIRST_MS, REPLICATION_RETRY_MAX_MS)


class Sent(msgspec.Struct, frozen=True, gc=False):
    """A request in flight."""

    store: str
    key: bytes
    operation: int
    size: int
    stamp: int
    change: Change
    backfill: Backfill | None
    batch: Batch = ()


class Feed:
    """The stream of changes to one peer.

    Args:
        extended: the peer speaks version 0x02 and gets stamps, floors and tombstones. A base peer gets unstamped messages.
        max_frame: the largest payload that the peer accepts, in bytes.
        window_count: maximum number of messages in flight.
        window_bytes: maximum bytes in flight.
        outbox_max: maximum number of queued keys.

    Attributes:
        outbox: the queued keys.
        framer: builds the requests.
        window: the requests in flight.
        rejected: by store, the keys that the peer lacks because it has refused them for good.
        overflowed: the outbox overflowed, so an extended peer needs a sync. Anti-entropy resets it.
        wants_acks: whether a caller is waiting for acks.
        refused: number of messages that the peer answered with an error.
        failures: number of messages that the peer may not have applied.
        incomplete_flushes: number of flushes with too many keys to send a base peer a deletion for each.
        holds: ``holds(store, key)`` returns whether the peer still needs a key; None if no check is necessary.
        full: ``full(store, count)`` is called with the number of records that the peer had no memory for. They are retried.
    """

    def __init__(
        self,
        *,
        extended: bool,
        max_frame: int,
        window_count: int = REPLICATION_WINDOW_COUNT,
        window_bytes: int = REPLICATION_WINDOW_BYTES,
        outbox_max: int = REPLICATION_OUTBOX_MAX_COUNT,
    ) -> None:
        self.extended = extended
        self.outbox: Outbox[str] = Outbox(outbox_max)
        self.framer = RequestBuilder(extended=extended, max_frame=max_frame)
        self.overflowed = False
        self.refused = self.failures = 0
        self.rejected: dict[str, set[bytes]] = {}
        self.incomplete_flushes = 0
        self.holds: Callable[[str, bytes], bool] | None = None
        self.full: Callable[[str, int], None] = _noop
        self.window: SendWindow[Sent] = SendWindow(window_count, window_bytes)
        # The next request number.
        self._next = 1
        self.wants_acks = False
        # The stream to send on; 0 for the link's default stream.
        self._stream = 0
        self._backfills: deque[Backfill] = deque()
        self._copy = FullCopy()
        self._floors: dict[str, None] = {}
        self._floors_acked: dict[str, int] = {}
        self._traced = TracedKeys()
        self._acknowledged = AcknowledgedStamps()
        # Deletions for a base peer after a flush. They are kept out of the outbox, because a full copy cannot replace them.
        self._flush_deletions: Outbox[str] = Outbox(outbox_max)
        self._to_retry: dict[tuple[str, bytes], Change] = {}
        self._floors_to_retry: dict[str, None] = {}
        self._retry_at_ms = 0
        self._retries = 0

    @property
    def is_in_sync(self) -> bool:
        """Whether everything has been sent and acknowledged."""
        return not (self.window.requests or self._has_changes or self.has_background or self.retry_at_ms or self.overflowed)

    @property
    def is_idle(self) -> bool:
        """Whether nothing is queued, now or for a retry. Requests may still be in flight."""
        return not (self._has_changes or self._to_retry or self._floors_to_retry or self.has_background)

    @property
    def is_behind(self) -> bool:
        """Whether the peer may lack changes even after all requests in flight."""
        return self.has_unsent or self.overflowed

    @property
    def backs_off(self) -> bool:
        """Whether the peer has asked for a retry since the window was last empty."""
        return self._retries > 0

    @property
    def has_unsent(self) -> bool:
        """Whether changes are queued or waiting for a retry."""
        return self._has_changes or bool(self._to_retry or self._floors_to_retry)

    @property
    def can_produce(self) -> bool:
        """Whether `produce` would make progress: something is queued and the window is open."""
        return self.can_send_changes or self.can_send_background

    @property
    def can_send_changes(self) -> bool:
        """Whether changes are queued and the window is open."""
        return self.window.is_open and self._has_changes

    @property
    def can_send_background(self) -> bool:
        """Whether background traffic can make progress."""
        # Pause it while many records wait for a retry (the peer is full, for example), since it would be refused too.
        return self.window.is_open and self.has_background and len(self._to_retry) < REPLICATION_PUT_OFF_MAX_COUNT

    @property
    def has_background(self) -> bool:
        """Whether there is background traffic: a backfill, or a base peer's full copy."""
        return bool(self._backfills or self._copy)

    @property
    def waiting(self) -> int:
        """Number of queued keys, including retries. For an offline peer, these are its hints."""
        return len(self.outbox) + len(self._to_retry) + len(self._flush_deletions)

    @property
    def retry_at_ms(self) -> int:
        """When refused messages are retried, in Unix milliseconds; 0 if there are none."""
        return self._retry_at_ms if self._to_retry or self._floors_to_retry else 0

    @property
    def copies(self) -> int:
        """Number of full copies started. Only base peers get them."""
        return self._copy.begun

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
        self._copy.want(owned)

    def add_backfill(self, backfill: Backfill) -> None:
        """Queue a backfill, to be sent alongside the changes."""
        if backfill.keys:
            self._backfills.append(backfill)
        else:
            backfill.check()

    def changed(self, store: str, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None = None) -> None:
        """Queue changed keys."""
        if not self.outbox.add(store, whole, deadlines):
            self._overflow()

    def prompt(self) -> None:
        """Request immediate acks, which an extended peer otherwise delays, for the messages in flight and the next ones."""
        self.wants_acks = self.extended and not self.is_in_sync

    def traced(self, store: str, key: bytes, trace: Trace) -> None:
        """Attach a trace to the next message for a changed key."""
        self._traced.add(store, key, trace)

    def emptied(self, store: str, keys: Iterator[bytes], change: Change) -> None:
        """Replicate a flush to a base peer as one deletion per key.

        At most one outbox of deletions is queued. The peer keeps the remaining keys until they are overwritten or expire.
        """
        self.outbox.forget(store)
        self._traced.forget_store(store)
        capacity = self._flush_deletions.limit - len(self._flush_deletions)
        self._flush_deletions.add(store, dict.fromkeys(islice(keys, capacity), change))
        if next(keys, None) is not None:
            self.incomplete_flushes += 1

    def flushed(self, store: str) -> None:
        """Queue a store's floor for an extended peer, and drop the store's queued keys, which the floor covers."""
        self.outbox.forget(store)
        self._traced.forget_store(store)
        self._floors[store] = None

    def send_floors(self, stores: Mapping[str, SourceStore]) -> None:
        """Queue all floors that the extended peer has not acknowledged yet."""
        for name, store in stores.items():
            if store.floor and self._floors_acked.get(name) != store.floor:
                self._floors[name] = None

    # Link events

    def unlinked(self) -> None:
        """Handle the loss of the link: backfills fail, and changes stay queued for the next link."""
        backfills, self._backfills = self._backfills, deque()
        for each in backfills:
            each.abort()

    def linked(self, *, restarted: bool) -> None:
        """Handle a new link: pending retries are sent at once.

        A peer that has ``restarted`` may have lost everything it was sent.
        """
        if restarted:
            self._floors_acked.clear()
        self._retries = 0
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
        self._next = first
        if self.retry_at_ms and self._retry_at_ms <= now_ms:
            self._requeue_retries()
        if background and self._copy.wanted and len(self._to_retry) < REPLICATION_PUT_OFF_MAX_COUNT:
            # With that many retries pending, the copy would only be refused.
            self._copy.begin(stores)
        frames: list[Payload] = []
        # Background traffic is interleaved with single-key messages, so it rules out batches.
        use_batches = self.extended and self.holds is None and not self._traced.traces and not (background and self.has_background)
        use_batches = use_batches and self._batches_fit
        # Limit the keys to what one call would send individually, and the requests to the reserved numbers.
        remaining = REPLICATION_SLICE_COUNT
        for step in range(REPLICATION_SLICE_COUNT):
            if not self.window.is_open or remaining <= 0 or len(frames) >= REPLICATION_SLICE_COUNT:
                break
            # Changes have priority, but background traffic gets a fixed share so that it cannot starve.
            if background and step % _BACKGROUND_PERIOD == _BACKGROUND_PERIOD - 1 and self._add_background(stores, now_ms, frames):
                continue
            if self._floors:
                store = stores[self._floors.popitem()[0]]
                self._send(store.name, b"", self.framer.floor(store, self._next), COPIED, None, frames)
                continue
            if use_batches and len(self.outbox) >= REPLICATION_RUN_MIN_COUNT:
                remaining -= self._add_batch(
                    stores, now_ms, frames, min(remaining, REPLICATION_SLICE_COUNT - len(frames), REPLICATION_RUN_COUNT)
                )
                continue
            popped = self.outbox.pop() or self._flush_deletions.pop()
            if popped is not None:
                name, key, change = popped
                if self.holds is None or self.holds(name, key):
                    self._add(stores[name], key, change, now_ms, frames)
            elif not (background and self._add_background(stores, now_ms, frames)):
                break
        return frames

    def next_prompt(self, stores: Mapping[str, SourceStore], number: int) -> list[Payload]:
        """Build an ack request for an extended peer, if a caller is waiting for acks or the window is full.

        Returns:
            A list of at most one payload.
        """
        frames: list[Payload] = []
        if self.extended and self.window.requests and (self.wants_acks or not self.window.is_open):
            store = stores.get(next(reversed(self.window.requests.values())).store)
            if store is not None:
                self._next = number
                self._send(store.name, b"", records_request(store.name, PROMPT, number), COPIED, None, frames)
        self.wants_acks = False
        return frames

    def next_background(self, stores: Mapping[str, SourceStore], now_ms: int, number: int, stream: int) -> Payload | None:
        """Build the next background request, for a dedicated stream.

        Returns:
            A payload with its extension, or None if there is nothing to send now.
        """
        self._next, self._stream = number, stream
        frames: list[Payload] = []
        while not frames and self.window.is_open and self._add_background(stores, now_ms, frames):
            # A key that no longer exists produces no request.
            pass
        self._stream = 0
        return frames[0] if frames else None

    # Responses

    def acknowledged(self, number: int) -> None:
        """Handle a success response."""
        sent = self.window.pop(number)
        if not (self.window.requests or self._to_retry):
            self._retries = 0
        if sent.backfill is not None:
            sent.backfill.on_response(accepted=True)
        elif sent.operation == _APPLY:
            self._floors_acked[sent.store] = sent.stamp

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
            self.full(sent.store, len(sent.batch) or 1)
        if sent.operation == DELTA_APPLY and self._acknowledged.was_resent(sent.store, sent.key, sent.stamp):
            return
        self._acknowledged.forget(sent.store, sent.key)
        if sent.batch and (response is None or is_retryable(response)):
            for key, change in sent.batch:
                self._schedule_retry(Sent(sent.store, key, _SET, 0, 0, change, None), now_ms)
        elif sent.backfill is not None:
            sent.backfill.on_response(accepted=False)
            if sent.backfill in self._backfills:
                self._backfills.remove(sent.backfill)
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
            self._overflow()

    def resend_rejected(self, store: str) -> None:
        """Queue the keys of a store that the peer has refused for good. It may accept them now."""
        if keys := self.rejected.pop(store, None):
            self.changed(store, dict.fromkeys(keys, COPIED))

    def retry_now(self, now_ms: int) -> None:
        """Retry refused messages with the next send, without waiting for the back-off."""
        if self.retry_at_ms:
            self._retry_at_ms = now_ms
            self._retries = 0

    # Queue state and retries

    @property
    def _batches_fit(self) -> bool:
        """Whether the peer's frames are large enough for batches."""
        return self.framer.max_frame >= 2 * REPLICATION_RUN_BYTES

    @property
    def _has_changes(self) -> bool:
        return bool(self.outbox.count or self._floors or self._flush_deletions.count or self.wants_acks)

    def _overflow(self) -> None:
        if self.extended:
            self.overflowed = True
        else:
            self._copy.wanted = True

    @staticmethod
    def _backoff_ms(retries: int) -> int:
        return int(_BACKOFF_MS.delay(max(0, retries)))

    def _schedule_retry(self, sent: Sent, now_ms: int) -> None:
        if not self.retry_at_ms:
            self._retry_at_ms = now_ms + self._backoff_ms(self._retries)
            self._retries += 1
        if sent.operation == _APPLY:
            self._floors_to_retry[sent.store] = None
            return
        self._to_retry[sent.store, sent.key] = sent.change
        if len(self._to_retry) > self.outbox.limit:
            self._to_retry.clear()
            self._overflow()

    def _requeue_retries(self) -> None:
        """Requeue the messages that were waiting for a retry."""
        to_retry, self._to_retry = self._to_retry, {}
        self._floors.update(self._floors_to_retry)
        self._floors_to_retry.clear()
        for (name, key), change in to_retry.items():
            self.changed(name, {key: change})

    # Building requests

    def _add_background(self, stores: Mapping[str, SourceStore], now_ms: int, frames: list[Payload]) -> bool:
        """Add the next background key. Returns False if there is none or it must wait."""
        if len(self._to_retry) >= REPLICATION_PUT_OFF_MAX_COUNT:
            return False
        if self._backfills:
            backfill = self._backfills[0]
            key = backfill.keys.popleft()
            if not backfill.keys:
                self._backfills.popleft()
            self._add(stores[backfill.store], key, COPIED, now_ms, frames, backfill)
            backfill.check()
            return True
        copied = self._copy.next(stores)
        if copied is None:
            return False
        self._add(stores[copied[0]], copied[1], COPIED, now_ms, frames)
        return True

    def _add(
        self, store: SourceStore, key: bytes, change: Change, now_ms: int, frames: list[Payload], backfill: Backfill | None = None
    ) -> None:
        trace = self._traced.traces.pop((store.name, key), None) if self._traced.traces else None
        acknowledged = self._acknowledged
        # A backfill sends full values, because the peer's copy is known to differ.
        base_stamp = acknowledged.of(store.name, key) if acknowledged.stamps and backfill is None else 0
        framed = self.framer.change(store, key, change, now_ms, self._next, stream=self._stream, trace=trace, base_stamp=base_stamp)
        if framed is None:
            return
        self._send(store.name, key, framed, change, backfill, frames)
        if backfill is None and self.extended:
            self._note_version(store.name, key, framed)

    def _note_version(self, name: str, key: bytes, request: EncodedRequest) -> None:
        """Remember which version of a large value the peer was sent, as the base of the next delta."""
        versions = self._acknowledged
        if request.operation == _DELETE:
            versions.forget(name, key)
        elif request.is_large or (name, key) in versions.stamps:
            versions.record_sent(name, key, request.stamp, is_full_value=request.is_full_value)

    def _add_batch(self, stores: Mapping[str, SourceStore], now_ms: int, frames: list[Payload], max_count: int) -> int:
        """Add the next keys of one store, batching small records. Returns the number of keys."""
        popped = self.outbox.pop_batch(max_count)
        assert popped is not None
        name, keys = popped
        store = stores[name]
        start = 0
        while start < len(keys):
            if store.conflict_resolver is None:
                payload, batch, individual, start = encode_records_batch(store, keys, start, self._acknowledged.stamps)
            else:
                # Version vectors can only be sent in single-record messages.
                payload, batch, individual, start = b"", [], keys, len(keys)
            for key, change in individual:
                self._add(store, key, change, now_ms, frames)
            if batch:
                self._send(name, b"", records_request(name, payload, self._next), COPIED, None, frames, batch)
        return len(keys)

    def _send(
        self,
        store: str,
        key: bytes,
        framed: EncodedRequest,
        change: Change,
        backfill: Backfill | None,
        frames: list[Payload],
        batch: Batch = (),
    ) -> None:
        operation, stamp, payload = framed
        # Count a huge message as half the window, so that others can still be sent.
        size = min(len(payload), self.window.max_bytes // 2)
        self.window.add(self._next, Sent(store, key, operation, size, stamp, change, backfill, batch))
        self._next += 1
        if backfill is not None:
            backfill.sent(len(payload))
        frames.append(payload)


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


def _noop(store: str, count: int) -> None:
    """Default `Feed.full` callback that does nothing."""


def is_retryable(response: Message) -> bool:
    """Return True if a refusal is temporary."""
    if isinstance(response, ReplicateResponse):
        return response.status == Status.RETRY_LATER
    return isinstance(response, GenericError) and response.error_code in _RETRYABLE
