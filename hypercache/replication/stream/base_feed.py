"""Feed for a base peer, which speaks only protocol version 0x01. It gets one unstamped message per key.

That version has no stamps or digests, so the peer cannot report what it lacks. It gets a full copy on each link, and after an
overflow. The feed ends with its link.
"""

from itertools import islice
from typing import TYPE_CHECKING, Final

from hypercache.changes.outbox import COPIED, Change, Outbox
from hypercache.replication.stream._limits import REPLICATION_PUT_OFF_MAX_COUNT, REPLICATION_SLICE_COUNT
from hypercache.replication.stream.feed import Feed, FeedLimits, backoff_ms, is_retryable
from hypercache.replication.stream.full_copy import FullCopy
from hypercache.wire import Message, Operation

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from hypercache.changes.message_builder import SourceStore
    from hypercache.wire.parts import Payload

_COPY_PERIOD: Final = 8
"""Changes have priority, but a full copy gets one in this many requests, so that it cannot starve."""


class BaseFeed(Feed):
    """The changes and the full copy for a base peer."""

    extended = False

    def __init__(self, limits: FeedLimits) -> None:
        super().__init__(limits)
        self._copy = FullCopy()
        # Flushed keys are not in the outbox, because a full copy cannot replace them.
        self._flushed: Outbox[str] = Outbox(limits.outbox_count)
        self._retries: dict[tuple[str, bytes], Change] = {}

    @property
    def has_unsent(self) -> bool:
        """Whether changes are queued or waiting for a retry."""
        return bool(self.waiting)

    @property
    def has_background(self) -> bool:
        """Whether a full copy is scheduled or in progress."""
        return bool(self._copy)

    @property
    def waiting(self) -> int:
        """Number of queued keys, including retries."""
        return len(self.outbox) + len(self._flushed) + len(self._retries)

    @property
    def can_produce(self) -> bool:
        """Whether `produce` would make progress without a retry."""
        return self.window.is_open and bool(self.outbox.count or self._flushed.count or self._may_copy)

    @property
    def _may_copy(self) -> bool:
        # If many keys wait (the peer is full, for example), it would refuse the copy too.
        return bool(self._copy) and len(self._retries) < REPLICATION_PUT_OFF_MAX_COUNT

    def start_copy(self, owned: Callable[[str], Sequence[int]] | None = None) -> None:
        """Schedule a full copy of the slots that are nonzero in ``owned(store name)``; None for all slots."""
        self._copy.want(owned)

    def changed(self, store: str, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None = None) -> None:
        """Queue changed keys."""
        if not self.outbox.add(store, whole, deadlines):
            self._copy.wanted = True

    def emptied(self, store: str, keys: Iterator[bytes], change: Change) -> bool:
        """Queue a flush as one deletion per key, for at most one outbox of keys. Return whether that was all of them."""
        self.outbox.forget(store)
        self._flushed.add(store, dict.fromkeys(islice(keys, self._flushed.limit - self._flushed.count), change))
        return next(keys, None) is None

    def produce(self, stores: Mapping[str, SourceStore], now_ms: int, first: int) -> list[Payload]:
        """Build the next frames. ``first`` is the first of `REPLICATION_SLICE_COUNT` free request numbers."""
        self.writer.number = first
        if self._retries and self.retry_at_ms <= now_ms:
            self._requeue_retries()
        if self._copy.wanted and self._may_copy:
            self._copy.begin(stores)
            self.copies += 1
        frames: list[Payload] = []
        for step in range(1, REPLICATION_SLICE_COUNT + 1):
            found = self._pop_key(stores, prefers_copy=step % _COPY_PERIOD == 0) if self.window.is_open else None
            if found is None:
                break
            name, key, change = found
            self.writer.write_key(stores[name], key, change, now_ms, frames)
        return frames

    def _pop_key(self, stores: Mapping[str, SourceStore], *, prefers_copy: bool) -> tuple[str, bytes, Change] | None:
        has_changes = self.outbox.count or self._flushed.count
        if self._may_copy and (prefers_copy or not has_changes) and (copied := self._copy.next(stores)) is not None:
            return *copied, COPIED
        return self.outbox.pop() or self._flushed.pop()

    def _requeue_retries(self) -> None:
        for name, key in list(islice(self._retries, 2 * REPLICATION_SLICE_COUNT)):
            self.changed(name, {key: self._retries.pop((name, key))})
        if not self._retries:
            self.retry_at_ms = 0

    def acknowledged(self, number: int) -> None:
        """Handle a success response."""
        self.window.pop(number)
        if not (self.window.requests or self._retries):
            self.attempts = 0

    def on_failure(self, number: int, response: Message | None, now_ms: int) -> None:
        """Retry a key after a back-off, unless the peer has refused it for good."""
        sent = self.window.pop(number)
        self.failures += 1
        if sent.operation == Operation.EXPIRE:
            # The peer most likely lacks the record.
            self.changed(sent.store, {sent.key: Change(0, sent.change.stamp, sent.change.floor)})
        elif response is not None and not is_retryable(response):
            self.refused += 1
        elif len(self._retries) >= self.outbox.limit:
            self._retries, self.retry_at_ms = {}, 0
            self._copy.wanted = True
        else:
            if not self._retries:
                self.retry_at_ms = now_ms + backoff_ms(self.attempts)
                self.attempts += 1
            self._retries[sent.store, sent.key] = sent.change

    def retry_now(self, now_ms: int) -> None:
        """Retry with the next send, without waiting for the back-off."""
        if self._retries:
            self.retry_at_ms, self.attempts = now_ms, 0
