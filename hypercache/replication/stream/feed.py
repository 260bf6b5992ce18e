"""What one peer is sent: first what changed, then, beside it, records that it was promised; within a window.

A message's answer, known by its number, opens the window again. Whatever is sent is the record as it is at that moment, under its
stamp, so that doubled and reordered messages do no harm. A feed is kept while its peer is away: what gathers in the outbox then are
the hints that the peer gets when it is back.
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
from hypercache.changes.record_batches import PROMPT, tell_records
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
from hypercache.replication.stream.backfill import Backfill
from hypercache.replication.stream.full_copy import FullCopy
from hypercache.wire import ErrorCode, Message, Operation, Status
from hypercache.wire.messages import GenericError, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from hypercache.wire.extension import Trace
    from hypercache.wire.parts import Payload

__all__ = ["FLUSH_COMMAND", "Feed", "RecordLike", "SourceStore"]

_BESIDE_TURN: Final = 8
_RETRYABLE: Final = frozenset((ErrorCode.RATE_LIMITED, ErrorCode.NOT_LEADER, ErrorCode.STALE_RING, ErrorCode.SHUTTING_DOWN))
_SET: Final = int(Operation.SET)
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)
_RECORDS: Final = int(Operation.RECORDS)


Run = Sequence[tuple[bytes, Change]] | KeyBatch
"""Keys that one message tells of."""

_BACKOFF_MS: Final = Backoff(REPLICATION_RETRY_FIRST_MS, REPLICATION_RETRY_MAX_MS)


class Sent(msgspec.Struct, frozen=True, gc=False):
    """A request that is not answered yet."""

    store: str
    key: bytes
    operation: int
    size: int
    stamp: int
    change: Change
    owed: Backfill | None
    run: Run = ()


class Feed:
    """The stream of changes to one peer.

    Args:
        extended: the peer speaks version 0x02: it gets stamps, floors and tombstones. A base peer gets plain messages.
        max_frame: the longest payload that the peer takes, in bytes.
        window_count: how many messages may be unanswered.
        window_bytes: how many bytes of them.
        outbox_max: how many keys may wait.

    Attributes:
        outbox: the keys that wait.
        framer: makes the messages.
        window_count, window_bytes: as given.
        window, unanswered_bytes: the requests that are not answered, by their numbers, and how long they are together.
        overflowed: more changed than the outbox holds: an extended peer must be synced; whoever sees to that sets it back.
        refused: messages that the peer answered with an error.
        setbacks: messages after which the peer may not have what they told.
        incomplete_flushes: flushes of which a base peer, which gets a deletion a key, could not be told every key.
        holds: says whether the peer is still to hear of a key, ``holds(store, key)``; None while that needs no asking.
        full: told how many records of a store the peer had no room for, ``full(store, count)``; they are put off.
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
        self.refused = self.setbacks = 0
        self.incomplete_flushes = 0
        self.holds: Callable[[str, bytes], bool] | None = None
        self.full: Callable[[str, int], None] = _nobody
        self.window_count = window_count
        self.window_bytes = window_bytes
        self.window: dict[int, Sent] = {}
        self.unanswered_bytes = 0
        # The number of the next request.
        self._next = 1
        # Whether somebody waits for answers.
        self._prompts = False
        # The stream that it travels on; 0 for the link's own.
        self._stream = 0
        self._owed: deque[Backfill] = deque()
        self._copy = FullCopy()
        self._floors: dict[str, None] = {}
        self._floors_told: dict[str, int] = {}
        self._traced = TracedKeys()
        self._acknowledged = AcknowledgedStamps()
        # Deletions for a base peer after a flush: apart from the outbox, since no full copy makes good for them.
        self._emptied: Outbox[str] = Outbox(outbox_max)
        self._put_off: dict[tuple[str, bytes], Change] = {}
        self._floors_put_off: dict[str, None] = {}
        self._retry_at_ms = 0
        self._retries = 0

    @property
    def is_in_sync(self) -> bool:
        """Whether everything was sent and answered."""
        return not (self.window or self._has_changes or self.has_background or self.retry_at_ms or self.overflowed)

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to send, now or later, but what is sent already."""
        return not (self._has_changes or self._put_off or self._floors_put_off or self.has_background)

    @property
    def is_steady(self) -> bool:
        """Whether nothing is to be sent but what changes from now on, and nothing is to be known of that."""
        return self.accepts_batches and self.is_idle and not (self.overflowed or self._acknowledged.held)

    @property
    def backs_off(self) -> bool:
        """Whether the peer has put something off since all was last answered."""
        return self._retries > 0

    @property
    def has_unsent(self) -> bool:
        """Whether there are changes that the peer was not sent yet, or has put off."""
        return self._has_changes or bool(self._put_off or self._floors_put_off)

    @property
    def can_produce(self) -> bool:
        """Whether `produce` would get on now: something waits, and the window is open."""
        return self.can_send_changes or self.can_send_background

    @property
    def can_send_changes(self) -> bool:
        """Whether changes wait, and the window is open."""
        return self._is_open and self._has_changes

    @property
    def can_send_background(self) -> bool:
        """Whether what goes beside the changes would get on now."""
        # While many records are put off (the peer is full, say), it waits: it would only be refused too.
        return self._is_open and self.has_background and len(self._put_off) < REPLICATION_PUT_OFF_MAX_COUNT

    @property
    def has_background(self) -> bool:
        """Whether something goes beside the changes: records that were promised, a base peer's full copy."""
        return bool(self._owed or self._copy)

    @property
    def unanswered(self) -> int:
        """How many messages are not answered yet."""
        return len(self.window)

    def asked(self) -> frozenset[int]:
        """Return the numbers of the messages that are not answered yet."""
        return frozenset(self.window)

    @property
    def waiting(self) -> int:
        """How many keys wait to be told, those that were put off too: the hints of a peer that is away."""
        return len(self.outbox) + len(self._put_off) + len(self._emptied)

    @property
    def retry_at_ms(self) -> int:
        """When what the peer put off is sent again, Unix milliseconds; 0 for never."""
        return self._retry_at_ms if self._put_off or self._floors_put_off else 0

    @property
    def copies(self) -> int:
        """How many full copies have begun, to a base peer alone."""
        return self._copy.begun

    @property
    def oversized(self) -> int:
        """How many records no frame that the peer takes could hold."""
        return self.framer.oversized

    def limit_frame(self, max_frame: int) -> None:
        """Send no longer payload than the link to the peer carries, in bytes; in parts, where that is more than a frame."""
        self.framer.max_frame = max_frame

    # What is to be told

    def start_copy(self, owned: Sequence[int] | None = None) -> None:
        """Have a base peer sent everything there is, of the slots whose place in ``owned`` is not 0; None for all."""
        self._copy.want(owned)

    def add_backfill(self, owed: Backfill) -> None:
        """Have the peer sent records, beside what changes."""
        if owed.keys:
            self._owed.append(owed)
        else:
            owed.check()

    def changed(self, store: str, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None = None) -> None:
        """Have the peer hear of changed keys."""
        if not self.outbox.add(store, whole, deadlines):
            self._overflow()

    def prompt(self) -> None:
        """Have an extended peer answer at once what it was sent, and is sent next: it may put answers off for a moment."""
        self._prompts = self.extended and not self.is_in_sync

    def traced(self, store: str, key: bytes, trace: Trace) -> None:
        """Have the next message of a changed key carry a trace."""
        self._traced.add(store, key, trace)

    def emptied(self, store: str, keys: Iterator[bytes], change: Change) -> None:
        """Have a base peer hear that a store is emptied of ``keys``, by one deletion a key.

        Of these there are at most as many as an outbox holds; it keeps the rest until that is overwritten or expires.
        """
        self.outbox.forget(store)
        self._traced.forget_store(store)
        room = self._emptied.limit - len(self._emptied)
        self._emptied.add(store, dict.fromkeys(islice(keys, room), change))
        if next(keys, None) is not None:
            self.incomplete_flushes += 1

    def flushed(self, store: str) -> None:
        """Have an extended peer hear of a store's floor; what waits of the store is under it."""
        self.outbox.forget(store)
        self._traced.forget_store(store)
        self._floors[store] = None

    def send_floors(self, stores: Mapping[str, SourceStore]) -> None:
        """Have an extended peer hear of every floor that it has not taken yet."""
        for name, store in stores.items():
            if store.floor and self._floors_told.get(name) != store.floor:
                self._floors[name] = None

    # The peer comes and goes

    def unlinked(self) -> None:
        """The link is gone: what was promised over it is not sent; what has changed waits for the next one."""
        owed, self._owed = self._owed, deque()
        for each in owed:
            each.give_up()

    def linked(self, *, restarted: bool) -> None:
        """The peer is there again: what was put off is sent at once.

        One that has ``restarted`` may know nothing of what it was told before.
        """
        if restarted:
            self._floors_told.clear()
        self._retries = 0
        self._release()

    # Sending

    @property
    def accepts_batches(self) -> bool:
        """Whether records can be told past the outbox: nothing waits, and nothing more is to be known of them."""
        return (
            self.extended
            and self.holds is None
            and self._is_open
            and self._gathers
            and not (self.outbox.count or self._floors or self._traced.held)
        )

    def tell(self, store: SourceStore, told: EncodedRequest, run: KeyBatch, number: int) -> list[Payload]:
        """Return the request that tells of some records, as several peers are told, and what follows it.

        Args:
            store: has them.
            told: the request (`hypercache.changes.message_builder.records_request`).
            run: their keys.
            number: the request's; the next one is free, too.
        """
        acknowledged = self._acknowledged
        if acknowledged.held:
            for key in run.keys:
                acknowledged.forget(store.name, key)
        frames: list[Payload] = []
        self._next = number
        self._send(store.name, b"", told, COPIED, None, frames, run)
        if self._prompts or not self._is_open:
            frames += self.next_prompt({store.name: store}, number + 1)
        return frames

    def produce(self, stores: Mapping[str, SourceStore], now_ms: int, first: int, *, beside: bool = True) -> list[Payload]:
        """Return the next requests; a bounded piece of work, so ask again while `can_produce`.

        Args:
            stores: what is sent.
            now_ms: Unix milliseconds.
            first: the number of the first request; `REPLICATION_SLICE_COUNT` numbers from there are free.
            beside: whether what goes beside the changes is among them; else it goes by `next_background`.

        Returns:
            Payloads with their extensions; for a base peer, whole frames.
        """
        self._next = first
        if self.retry_at_ms and self._retry_at_ms <= now_ms:
            self._release()
        if beside and self._copy.wanted and len(self._put_off) < REPLICATION_PUT_OFF_MAX_COUNT:
            # Else it would only be refused.
            self._copy.begin(stores)
        frames: list[Payload] = []
        # What goes beside gets its turn between single keys.
        gathers = self.extended and self.holds is None and not self._traced.held and not (beside and self.has_background)
        gathers = gathers and self._gathers
        # Of no more keys than one call tells by itself, and in no more requests than there are numbers.
        left = REPLICATION_SLICE_COUNT
        for turn in range(REPLICATION_SLICE_COUNT):
            if not self._is_open or left <= 0 or len(frames) >= REPLICATION_SLICE_COUNT:
                break
            # Changes go first, yet what goes beside them gets on however many there are.
            if beside and turn % _BESIDE_TURN == _BESIDE_TURN - 1 and self._add_beside(stores, now_ms, frames):
                continue
            if self._floors:
                store = stores[self._floors.popitem()[0]]
                self._send(store.name, b"", self.framer.floor(store, self._next), COPIED, None, frames)
                continue
            if gathers and len(self.outbox) >= REPLICATION_RUN_MIN_COUNT:
                left -= self._add_run(
                    stores, now_ms, frames, min(left, REPLICATION_SLICE_COUNT - len(frames), REPLICATION_RUN_COUNT)
                )
                continue
            taken = self.outbox.pop() or self._emptied.pop()
            if taken is not None:
                name, key, change = taken
                if self.holds is None or self.holds(name, key):
                    self._add(stores[name], key, change, now_ms, frames)
            elif not (beside and self._add_beside(stores, now_ms, frames)):
                break
        return frames

    def next_prompt(self, stores: Mapping[str, SourceStore], number: int) -> list[Payload]:
        """Return what has an extended peer give the answers that it puts off, where somebody waits for them, or no room is left.

        Returns:
            One payload, or none.
        """
        frames: list[Payload] = []
        if self.extended and self.window and (self._prompts or not self._is_open):
            store = stores.get(next(reversed(self.window.values())).store)
            if store is not None:
                self._next = number
                self._send(store.name, b"", records_request(store.name, PROMPT, number), COPIED, None, frames)
        self._prompts = False
        return frames

    def next_background(self, stores: Mapping[str, SourceStore], now_ms: int, number: int, stream: int) -> Payload | None:
        """Return the next request that goes beside the changes, where that is on a stream of its own.

        Returns:
            A payload with its extension; None where nothing is left, or it must wait.
        """
        self._next, self._stream = number, stream
        frames: list[Payload] = []
        while not frames and self._is_open and self._add_beside(stores, now_ms, frames):
            # A key that is gone by now makes no request.
            pass
        self._stream = 0
        return frames[0] if frames else None

    # Answers

    def acknowledged(self, number: int) -> None:
        """Take the peer's success at the request of that number."""
        sent = self.window.pop(number)
        self.unanswered_bytes -= sent.size
        if not (self.window or self._put_off):
            self._retries = 0
        if sent.owed is not None:
            sent.owed.answered(taken=True)
        elif sent.operation == _APPLY:
            self._floors_told[sent.store] = sent.stamp

    def answered(self, number: int, answer: Message | None, now_ms: int) -> None:
        """Take the answer to the request of that number. It is None where none came, so that nobody knows what the peer did."""
        if isinstance(answer, ReplicateResponse) and answer.status == Status.SUCCESS:
            self.acknowledged(number)
            return
        sent = self.window.pop(number)
        self.unanswered_bytes -= sent.size
        if sent.operation == _RECORDS and not sent.run:
            # It was a prompt, and is answered.
            return
        self.setbacks += 1
        if is_full(answer):
            self.full(sent.store, len(sent.run) or 1)
        if sent.operation == DELTA_APPLY and self._acknowledged.was_resent(sent.store, sent.key, sent.stamp):
            return
        self._acknowledged.forget(sent.store, sent.key)
        if sent.run and (answer is None or _is_retryable(answer)):
            for key, change in sent.run:
                self._put_off_sent(Sent(sent.store, key, _SET, 0, 0, change, None), now_ms)
        elif sent.owed is not None:
            sent.owed.answered(taken=False)
            if sent.owed in self._owed:
                self._owed.remove(sent.owed)
        elif sent.operation in (_EXPIRE, DELTA_APPLY) or (sent.operation == SET_KEPT and not is_full(answer)):
            # Most likely the peer does not hold what the message refers to: it gets the whole.
            self.changed(sent.store, {sent.key: Change(0, sent.change.stamp, sent.change.floor)})
        elif answer is None or _is_retryable(answer):
            self._put_off_sent(sent, now_ms)
        else:
            self.refused += len(sent.run) or 1

    def hurry(self, now_ms: int) -> None:
        """Send what the peer put off with what is sent next."""
        if self.retry_at_ms:
            self._retry_at_ms = now_ms
            self._retries = 0

    # What waits

    @property
    def _is_open(self) -> bool:
        return len(self.window) < self.window_count and self.unanswered_bytes < self.window_bytes

    @property
    def _gathers(self) -> bool:
        """Whether the peer takes what tells of many records."""
        return self.framer.max_frame >= 2 * REPLICATION_RUN_BYTES

    @property
    def _has_changes(self) -> bool:
        return bool(self.outbox.count or self._floors or self._emptied.count or self._prompts)

    def _overflow(self) -> None:
        if self.extended:
            self.overflowed = True
        else:
            self._copy.wanted = True

    def _put_off_sent(self, sent: Sent, now_ms: int) -> None:
        if not self.retry_at_ms:
            self._retry_at_ms = now_ms + int(_BACKOFF_MS.delay(self._retries))
            self._retries += 1
        if sent.operation == _APPLY:
            self._floors_put_off[sent.store] = None
            return
        self._put_off[sent.store, sent.key] = sent.change
        if len(self._put_off) > self.outbox.limit:
            self._put_off.clear()
            self._overflow()

    def _release(self) -> None:
        """Send again what the peer put off."""
        put_off, self._put_off = self._put_off, {}
        self._floors.update(self._floors_put_off)
        self._floors_put_off.clear()
        for (name, key), change in put_off.items():
            self.changed(name, {key: change})

    # Messages

    def _add_beside(self, stores: Mapping[str, SourceStore], now_ms: int, frames: list[Payload]) -> bool:
        """Add the next key of what goes beside the changes, or look for one; False where there is none, or it must wait."""
        if len(self._put_off) >= REPLICATION_PUT_OFF_MAX_COUNT:
            return False
        if self._owed:
            owed = self._owed[0]
            key = owed.keys.popleft()
            if not owed.keys:
                self._owed.popleft()
            self._add(stores[owed.store], key, COPIED, now_ms, frames, owed)
            owed.check()
            return True
        copied = self._copy.next(stores)
        if copied is None:
            return False
        self._add(stores[copied[0]], copied[1], COPIED, now_ms, frames)
        return True

    def _add(
        self, store: SourceStore, key: bytes, change: Change, now_ms: int, frames: list[Payload], owed: Backfill | None = None
    ) -> None:
        trace = self._traced.held.pop((store.name, key), None) if self._traced.held else None
        acknowledged = self._acknowledged
        # What was promised is sent whole: it was found to differ.
        stands = acknowledged.of(store.name, key) if acknowledged.held and owed is None else 0
        framed = self.framer.change(store, key, change, now_ms, self._next, stream=self._stream, trace=trace, stands=stands)
        if framed is None:
            return
        self._send(store.name, key, framed, change, owed, frames)
        if stands or (framed.is_long and self.extended and owed is None):
            if framed.operation == _DELETE:
                acknowledged.forget(store.name, key)
            else:
                acknowledged.told(store.name, key, framed.stamp, whole=framed.is_whole)

    def _add_run(self, stores: Mapping[str, SourceStore], now_ms: int, frames: list[Payload], most: int) -> int:
        """Tell of the next keys of one store, together where they were set and are short; return how many they are."""
        taken = self.outbox.pop_batch(most)
        assert taken is not None
        name, keys = taken
        store = stores[name]
        at = 0
        while at < len(keys):
            if store.conflict_resolver is None:
                told, run, alone, at = tell_records(store, keys, at, self._acknowledged.held)
            else:
                # What a record has seen goes with it alone.
                told, run, alone, at = b"", [], keys, len(keys)
            for key, change in alone:
                self._add(store, key, change, now_ms, frames)
            if run:
                self._send(name, b"", records_request(name, told, self._next), COPIED, None, frames, run)
        return len(keys)

    def _send(
        self,
        store: str,
        key: bytes,
        framed: EncodedRequest,
        change: Change,
        owed: Backfill | None,
        frames: list[Payload],
        run: Run = (),
    ) -> None:
        operation, stamp, payload = framed
        # One that is as long as the window leaves room for others beside it.
        size = min(len(payload), self.window_bytes // 2)
        self.window[self._next] = Sent(store, key, operation, size, stamp, change, owed, run)
        self._next += 1
        self.unanswered_bytes += size
        if owed is not None:
            owed.sent(len(payload))
        frames.append(payload)


def is_full(answer: object) -> bool:
    """Say whether an answer to records is that there is no room for them."""
    return (
        isinstance(answer, ReplicateResponse)
        and answer.status == Status.RETRY_LATER
        and answer.error_code == ErrorCode.CLUSTER_FULL
    )


def _nobody(store: str, count: int) -> None:
    """Nobody makes room."""


def _is_retryable(answer: Message) -> bool:
    if isinstance(answer, ReplicateResponse):
        return answer.status == Status.RETRY_LATER
    return isinstance(answer, GenericError) and answer.error_code in _RETRYABLE
