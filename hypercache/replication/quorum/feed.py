"""The feed of changes to one replica of a store of level `quorum`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from hypercache.changes.acked_stamps import AcknowledgedStamps
from hypercache.changes.outbox import COPIED, Change, Outbox
from hypercache.changes.record_codec import AMENDED, RECORD_BYTES
from hypercache.changes.stamps import joined
from hypercache.limits import (
    AMENDED_VALUE_MIN_BYTES,
    QUORUM_BATCH_BYTES,
    QUORUM_BATCH_COUNT,
    QUORUM_FRAME_SPARE_BYTES,
    QUORUM_RETRY_SECONDS,
    QUORUM_WINDOW_COUNT,
    TRANSFER_MAX_BYTES,
)
from hypercache.replication.quorum.model.takeover import SETTLED, Epoch
from hypercache.replication.quorum.records import logged_operation
from hypercache.wire import Status
from hypercache.wire.messages import QuorumRecord, QuorumWrite, QuorumWritten

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from hypercache.replication.quorum.epochs import Epochs
    from hypercache.store import Store
    from hypercache.wire import Message

_MESSAGE_MAX_BYTES: Final = TRANSFER_MAX_BYTES - QUORUM_FRAME_SPARE_BYTES


class SentChange(msgspec.Struct, frozen=True, gc=False):
    """A change that a replica was told, with the epoch that it was made in."""

    slot: int
    key: bytes
    stamp: int
    epoch: Epoch


class Primary(Protocol):
    """What a feed needs of the primary (`hypercache.replication.quorum.primary.QuorumPrimary`)."""

    epochs: dict[int, Epoch]
    epoch_groups: Epochs
    store: Store

    @property
    def view(self) -> int:
        """The ring version that the node goes by."""
        ...

    def now(self) -> float:
        """Return the time, seconds."""
        ...

    def ask(self, node_id: int, message: Message, sink: Callable[[Any], None]) -> bool:
        """Ask another node something; the sink takes the answer, None where none is to be had. False where it is away."""
        ...

    def acknowledged(self, node_id: int, changes: Iterable[SentChange]) -> None:
        """Note that a node holds changes."""
        ...

    def told(self, slot: int, key: bytes, epoch: Epoch) -> tuple[SentChange, QuorumRecord]:
        """Return what a key is now."""
        ...

    def held_later(self, node_id: int, change: SentChange, stamp: int) -> None:
        """Note that a node holds a key under a later stamp."""
        ...


class QuorumFeed:
    """Tells one replica what waits for it in an outbox, until it has acknowledged that.

    All that waits of a slot goes in one message, so that a replica has whole what a command changed there, or nothing of it. At
    its limit the outbox forgets all keys; then the replica must be compared with.

    Attributes:
        outbox: the keys that wait, by slot.
        overflowed: more waited than that holds.
        retry_at: when the replica may be sent to again, seconds by the node's clock.
    """

    def __init__(self, node_id: int, primary: Primary, limit: int) -> None:
        self.outbox: Outbox[int] = Outbox(limit)
        self.overflowed = False
        self.retry_at = 0.0
        self._node_id = node_id
        self._primary = primary
        self._unanswered = 0
        # It took nothing the last time: it may be full.
        self._refused = False
        self._acknowledged = AcknowledgedStamps()

    def add(self, slot: int, keys: Mapping[bytes, Change]) -> None:
        """Have the replica told of keys of a slot."""
        if not self.outbox.add(slot, keys):
            self.overflowed = True

    def send(self, now: float) -> None:
        """Send what may be sent now."""
        while self.outbox and self._unanswered < QUORUM_WINDOW_COUNT and now >= self.retry_at:
            self._send_next(now)

    # Inside

    def _send_next(self, now: float) -> None:
        """Send what waits of the next slots, as it is now: in one message, but for a long value."""
        primary, node_id = self._primary, self._node_id
        changes: list[SentChange] = []
        records: list[QuorumRecord] = []
        size = 0
        deleted = self._deleted() if self._refused else None
        for slot, keys in deleted or self._waiting():
            epoch = primary.epochs.get(slot)
            # What is left of a former epoch was never acknowledged: told while the slot is taken over, it could win by its stamp.
            if epoch is None or epoch.phase not in SETTLED or node_id not in epoch.acting.nodes:
                continue
            first, before = len(records), size
            for key in keys:
                change, record = primary.told(slot, key, epoch)
                if self._acknowledged.held or len(record.value) >= AMENDED_VALUE_MIN_BYTES:
                    record = self._shortened(change, record)
                more = len(key) + len(record.value) + RECORD_BYTES
                if first and size + more > 2 * QUORUM_BATCH_BYTES:
                    # The slots before do not wait for this one.
                    self._send(changes[:first], records[:first], now)
                    changes, records, size, first = changes[first:], records[first:], size - before, 0
                if records and size + more > _MESSAGE_MAX_BYTES:
                    self._send(changes, records, now)
                    changes, records, size = [], [], 0
                size += more
                changes.append(change)
                records.append(record)
            if not deleted and (size >= QUORUM_BATCH_BYTES or len(records) >= QUORUM_BATCH_COUNT):
                break
        if records:
            self._send(changes, records, now)

    def _waiting(self) -> Iterator[tuple[int, Iterable[bytes]]]:
        """Take one slot after the other, with its keys."""
        for _ in range(QUORUM_BATCH_COUNT):
            if not self.outbox:
                return
            yield self.outbox.pop_group()

    def _deleted(self) -> list[tuple[int, Iterable[bytes]]]:
        """Take those keys of the next slots that are no more: they make room at a replica that is full."""
        record = self._primary.store.record
        gone: list[tuple[int, Iterable[bytes]]] = []
        for slot, keys in list(self._waiting()):
            if there := {key: COPIED for key in keys if record(key) is not None}:
                self.add(slot, there)
            if deleted := [key for key in keys if key not in there]:
                gone.append((slot, deleted))
        return gone

    def _shortened(self, change: SentChange, record: QuorumRecord) -> QuorumRecord:
        """Return of a long value what has changed it, where the replica has what was there before; remember what it has then."""
        acknowledged, key = self._acknowledged, change.key
        stands = acknowledged.of("", key)
        record = (logged_operation(self._primary.store, key, stands) if stands else None) or record
        if record.kind == AMENDED or len(record.value) >= AMENDED_VALUE_MIN_BYTES:
            acknowledged.told("", key, change.stamp, whole=record.kind != AMENDED)
        else:
            acknowledged.forget("", key)
        return record

    def _send(self, changes: list[SentChange], records: list[QuorumRecord], now: float) -> None:
        primary = self._primary

        def answered(answer: Message | None) -> None:
            self._unanswered -= 1
            self._answered(changes, answer)

        self._unanswered += 1
        if not primary.ask(self._node_id, QuorumWrite(primary.view, primary.store.name, tuple(records)), answered):
            self._unanswered -= 1
            self.retry_at = now + QUORUM_RETRY_SECONDS
            self._again(changes)

    def _answered(self, changes: list[SentChange], answer: Message | None) -> None:
        primary = self._primary
        self._refused = isinstance(answer, QuorumWritten) and answer.status != Status.SUCCESS
        if self._refused or not isinstance(answer, QuorumWritten):
            self.retry_at = primary.now() + QUORUM_RETRY_SECONDS
            self._again(changes)
            return
        later = {each.place: joined(each.hlc, each.origin) for each in answer.later if each.place < len(changes)}
        for place, stamp in later.items():
            change = changes[place]
            if stamp < change.stamp:
                # It lacks what the change was made of.
                self._again((change,))
            elif primary.epoch_groups.is_in(change.slot, change.epoch):
                primary.held_later(self._node_id, change, stamp)
        primary.acknowledged(
            self._node_id, [each for place, each in enumerate(changes) if place not in later] if later else changes
        )

    def _again(self, changes: Iterable[SentChange]) -> None:
        for change in changes:
            self._acknowledged.forget("", change.key)
            if self._primary.epoch_groups.is_in(change.slot, change.epoch):
                self.add(change.slot, {change.key: COPIED})
