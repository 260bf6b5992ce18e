"""Sends a quorum store's changes from the primary to one replica, and retries until they are acknowledged.

While a large value is encoded in steps, the later changes of its slot wait until the replica has responded, so that they cannot
overtake it. If the view changes during the encoding, the keys are queued again.
"""

from bisect import bisect_right
from functools import partial
from itertools import accumulate, count
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from hypercache.changes.acked_stamps import AcknowledgedStamps
from hypercache.changes.outbox import COPIED, Change, Outbox
from hypercache.changes.record_codec import RECORD_BYTES, stamp_in
from hypercache.changes.stamps import joined
from hypercache.limits import QUORUM_BATCH_BYTES, QUORUM_FRAME_SPARE_BYTES, QUORUM_WINDOW_COUNT, TRANSFER_MAX_BYTES
from hypercache.replication.quorum._limits import QUORUM_BATCH_COUNT, QUORUM_RETRY_SECONDS
from hypercache.replication.quorum.model.takeover import SETTLED, Epoch
from hypercache.replication.quorum.records import WRITTEN, PackedWrite, completed, logged_operation
from hypercache.replication.send_window import SendWindow
from hypercache.slots import slot_of
from hypercache.store._frozen_record import FrozenRecord, frozen_among
from hypercache.wire import Status
from hypercache.wire.messages import QuorumRecord, QuorumWrite, QuorumWritten

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from hypercache.replication.quorum.epochs import Epochs
    from hypercache.store import Store
    from hypercache.wire import Message

_MESSAGE_MAX_BYTES: Final = TRANSFER_MAX_BYTES - QUORUM_FRAME_SPARE_BYTES


class SentChange(msgspec.Struct, frozen=True, gc=False):
    """A change sent to a replica, with the epoch in which it was made."""

    slot: int
    key: bytes
    stamp: int
    epoch: Epoch


class _Request(msgspec.Struct, frozen=True):
    """A message in flight."""

    on_response: Callable[[Message | None], None]
    size: int = 0  # only the number of messages is limited


class _LargeWrite(msgspec.Struct):
    """The changes of a slot that has a frozen record, until the replica has responded."""

    view: int
    changes: list[SentChange]
    records: list[QuorumRecord]
    later: dict[bytes, Change] = {}  # the slot's keys that were queued since


class Primary(Protocol):
    """The part of `hypercache.replication.quorum.primary.QuorumPrimary` that a feed uses."""

    epochs: dict[int, Epoch]
    epoch_groups: Epochs
    store: Store

    @property
    def view(self) -> int:
        """The ring version that the node has applied."""
        ...

    def now(self) -> float:
        """Return the time in seconds."""
        ...

    def request(self, node_id: int, message: Message, sink: Callable[[Any], None]) -> bool:
        """Send a request. ``sink`` gets the response, or None on failure. Returns False if the node is unreachable."""
        ...

    def encode(self, records: Iterable[FrozenRecord], done: Callable[[], object]) -> None:
        """Encode frozen records in steps, and then call ``done``."""
        ...

    def schedule_send(self) -> None:
        """Send the queued messages at the end of this reactor iteration."""
        ...

    def acknowledged(self, node_id: int, changes: Iterable[SentChange]) -> None:
        """Record that a node has acknowledged changes."""
        ...

    def current_record(self, slot: int, key: bytes, epoch: Epoch) -> tuple[SentChange, QuorumRecord]:
        """Return the key's current state."""
        ...

    def on_later_stamp(self, node_id: int, change: SentChange, stamp: int) -> None:
        """Handle a node's report that it holds the key with a later stamp."""
        ...


class QuorumFeed:
    """Sends the keys in an outbox to one replica and retries until they are acknowledged.

    All queued keys of a slot go in one message, so that the replica applies a command's changes atomically. On overflow the outbox
    drops all keys, and the replica must be repaired by comparison.

    Attributes:
        outbox: the queued keys, by slot.
        overflowed: whether the outbox has overflowed.
        retry_at: the earliest time of the next send, in seconds on the node's clock.
        window: the messages in flight, including those of the compiled core.
        refused: whether the replica has refused the last message, possibly because it is full.
        large: by slot, the changes with a value that is encoded in steps. Only the other slots are sent until the response.
    """

    def __init__(self, node_id: int, primary: Primary, limit: int) -> None:
        self.outbox: Outbox[int] = Outbox(limit)
        self.overflowed = False
        self.retry_at = 0.0
        self._node_id = node_id
        self._primary = primary
        self.window: SendWindow[Any] = SendWindow(QUORUM_WINDOW_COUNT)
        self._numbers = count()
        self.refused = False
        self.large: dict[int, _LargeWrite] = {}
        self._acknowledged = AcknowledgedStamps()

    def add(self, slot: int, keys: Mapping[bytes, Change]) -> None:
        """Queue keys of a slot."""
        if not self.outbox.add(slot, keys):
            self.overflowed = True

    def send(self, now: float) -> None:
        """Send as much as the window and the retry delay allow."""
        while self.outbox and self.window.is_open and now >= self.retry_at and len(self.large) < QUORUM_WINDOW_COUNT:
            self._send_next(now)

    def is_ready(self, now: float) -> bool:
        """Return True if a message can be sent now, without overtaking queued keys."""
        return not (self.outbox or self.refused or self.large) and self.window.is_open and now >= self.retry_at

    def send_packed(self, message: PackedWrite, epochs: Callable[[], Mapping[int, Epoch]], done: Callable[[bool], None]) -> None:
        """Send records that bypass the outbox. ``done`` gets whether the replica has stored them all.

        Any other outcome is then handled key by key, with the epochs by slot that ``epochs`` returns.
        """

        def on_response(response: Message | None) -> None:
            done(response == WRITTEN)
            if response != WRITTEN:
                by_slot, records = epochs(), message.unpacked().records
                changes = [SentChange(slot := slot_of(each.key), each.key, stamp_in(each), by_slot[slot]) for each in records]
                self._on_response(changes, response)

        if not self._request(message, on_response):
            on_response(None)

    def retry(self, keys: Iterable[bytes], response: object) -> None:
        """Queue the keys of a message that the compiled core has sent in vain. The next response has the details."""
        self.refused = isinstance(response, QuorumWritten) and response.status != Status.SUCCESS
        self.retry_at = self._primary.now() + QUORUM_RETRY_SECONDS
        for key in keys:
            if (slot := slot_of(key)) in self._primary.epochs:
                self.add(slot, {key: COPIED})

    # Internals

    def _request(self, message: Message, on_response: Callable[[Message | None], None]) -> bool:
        """Send a message within the window. Returns False if the replica is unreachable."""
        number = next(self._numbers)
        self.window.add(number, _Request(on_response))
        is_sent = self._primary.request(self._node_id, message, lambda response: self.window.pop(number).on_response(response))
        if not is_sent:
            self.window.pop(number)
        return is_sent

    def _send_next(self, now: float) -> None:
        """Send the current state of the next slots' queued keys, in one message unless large values require more."""
        primary, node_id = self._primary, self._node_id
        changes: list[SentChange] = []
        records: list[QuorumRecord] = []
        size = 0
        deleted = self._pop_deleted() if self.refused else None
        for slot, keys in deleted or self._pop_slots():
            epoch = primary.epochs.get(slot)
            # Leftovers of a former epoch were never acknowledged. If sent during a takeover, they could win by their stamps.
            if epoch is None or epoch.phase not in SETTLED or node_id not in epoch.acting.nodes:
                continue
            if slot in self.large:
                self.large[slot].later.update(dict.fromkeys(keys, COPIED))
                continue
            found = [self._delta_or_full(slot, key, epoch) for key in keys]
            new_changes, new_records = [change for change, _ in found], [record for _, record in found]
            if frozen := frozen_among(each.value for each in new_records):
                self.large[slot] = _LargeWrite(primary.view, new_changes, new_records)
                primary.encode(frozen, partial(self._send_large, slot))
                break
            new_size = sum(map(_size_of, new_records))
            if records and size + new_size > 2 * QUORUM_BATCH_BYTES:
                # Send the preceding slots first, so that this one does not delay them.
                self._send(changes, records, now)
                changes, records, size = [], [], 0
            changes += new_changes
            records += new_records
            size += new_size
            if not deleted and (size >= QUORUM_BATCH_BYTES or len(records) >= QUORUM_BATCH_COUNT):
                break
        if records:
            self._send(changes, records, now)

    def _pop_slots(self) -> Iterator[tuple[int, Iterable[bytes]]]:
        """Pop slots with their keys from the outbox, one by one."""
        for _ in range(QUORUM_BATCH_COUNT):
            if not self.outbox:
                return
            yield self.outbox.pop_group()

    def _pop_deleted(self) -> list[tuple[int, Iterable[bytes]]]:
        """Pop only the deleted keys of the next slots. They free memory on a full replica."""
        record = self._primary.store.record
        deletions: list[tuple[int, Iterable[bytes]]] = []
        for slot, keys in list(self._pop_slots()):
            if live := {key: COPIED for key in keys if record(key) is not None}:
                self.add(slot, live)
            if deleted := [key for key in keys if key not in live]:
                deletions.append((slot, deleted))
        return deletions

    def _delta_or_full(self, slot: int, key: bytes, epoch: Epoch) -> tuple[SentChange, QuorumRecord]:
        """Return a delta if the replica has the base of a large value, which is then not encoded. Remember the stamp sent."""
        acknowledged, store = self._acknowledged, self._primary.store
        peer_stamp = acknowledged.of("", key)
        delta = logged_operation(store, key, peer_stamp) if peer_stamp else None
        if delta is not None:
            acknowledged.record_sent("", key, stamp_in(delta), is_full_value=False)
            return SentChange(slot, key, stamp_in(delta), epoch), delta
        change, record = self._primary.current_record(slot, key, epoch)
        if store.is_large(key):
            acknowledged.record_sent("", key, change.stamp, is_full_value=True)
        elif peer_stamp:
            acknowledged.forget("", key)
        return change, record

    def _send_large(self, slot: int) -> None:
        """Send a slot's changes, whose values are now encoded. After a change of the view or an error, queue their keys again."""
        primary, write = self._primary, self.large[slot]
        # The encodings are not needed for a retry, which sends the current state.
        records, write.records = write.records, []
        is_encoded = not any(each.has_failed for each in frozen_among(each.value for each in records))
        if is_encoded and write.view == primary.view and primary.epoch_groups.is_in(slot, write.changes[0].epoch):
            self._send(write.changes, list(map(completed, records)), primary.now(), partial(self._end_large, slot))
        else:
            self.retry_at = self.retry_at if is_encoded else primary.now() + QUORUM_RETRY_SECONDS
            self._requeue(write.changes)
            self._end_large(slot)

    def _end_large(self, slot: int) -> None:
        if later := self.large.pop(slot).later:
            self.add(slot, later)
        self._primary.schedule_send()

    def _send(
        self, changes: list[SentChange], records: list[QuorumRecord], now: float, then: Callable[[], None] = lambda: None
    ) -> None:
        """Send records in one message, unless they exceed its limit. Call ``then`` when the last one has a response or fails."""
        sizes = list(accumulate(map(_size_of, records)))
        end = max(1, bisect_right(sizes, _MESSAGE_MAX_BYTES))
        if end < len(records):
            self._send(changes[:end], records[:end], now)
            self._send(changes[end:], records[end:], now, then)
            return

        def on_response(response: Message | None) -> None:
            then()
            self._on_response(changes, response)

        if not self._request(QuorumWrite(self._primary.view, self._primary.store.name, tuple(records)), on_response):
            self.retry_at = now + QUORUM_RETRY_SECONDS
            self._requeue(changes)
            then()

    def _on_response(self, changes: list[SentChange], response: Message | None) -> None:
        primary = self._primary
        self.refused = isinstance(response, QuorumWritten) and response.status != Status.SUCCESS
        if self.refused or not isinstance(response, QuorumWritten):
            self.retry_at = primary.now() + QUORUM_RETRY_SECONDS
            self._requeue(changes)
            return
        later = {each.place: joined(each.hlc, each.origin) for each in response.later if each.place < len(changes)}
        for index, stamp in later.items():
            change = changes[index]
            if stamp < change.stamp:
                # The replica lacks the delta's base.
                self._requeue((change,))
            elif primary.epoch_groups.is_in(change.slot, change.epoch):
                primary.on_later_stamp(self._node_id, change, stamp)
        primary.acknowledged(
            self._node_id, [each for index, each in enumerate(changes) if index not in later] if later else changes
        )

    def _requeue(self, changes: Iterable[SentChange]) -> None:
        for change in changes:
            self._acknowledged.forget("", change.key)
            if self._primary.epoch_groups.is_in(change.slot, change.epoch):
                self.add(change.slot, {change.key: COPIED})


def _size_of(record: QuorumRecord) -> int:
    return len(record.key) + len(record.value) + RECORD_BYTES
