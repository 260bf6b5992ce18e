"""What one replica of a store of level `quorum` is to be told: keys whose change it has not acknowledged yet."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from hypercache.limits import (
    AMENDED_VALUE_MIN_BYTES,
    QUORUM_BATCH_BYTES,
    QUORUM_BATCH_COUNT,
    QUORUM_FRAME_SPARE_BYTES,
    QUORUM_RETRY_SECONDS,
    QUORUM_WINDOW_COUNT,
    TRANSFER_MAX_BYTES,
)
from hypercache.replicas.quorum.records import logged_operation, told
from hypercache.replication.acknowledged import AcknowledgedStamps
from hypercache.replication.records import AMENDED, RECORD_BYTES, stamp_in
from hypercache.replication.stamps import joined
from hypercache.replication.takeover import SETTLED
from hypercache.slots import slot_of
from hypercache.wire import Status
from hypercache.wire.messages import QuorumRecord, QuorumWrite, QuorumWritten

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.replicas.quorum.tenures import Tenures
    from hypercache.replication.takeover import Tenure
    from hypercache.store import Store
    from hypercache.wire import Message

_MESSAGE_MAX_BYTES: Final = TRANSFER_MAX_BYTES - QUORUM_FRAME_SPARE_BYTES


class Told(NamedTuple):
    """A change that a replica was told.

    Attributes:
        slot, key, stamp: the change.
        tenure: the tenure that it was made in.
    """

    slot: int
    key: bytes
    stamp: int
    tenure: Tenure


class Primary(Protocol):
    """What an outbox needs of the primary (`hypercache.replicas.quorum.primary.QuorumPrimary`)."""

    tenures: dict[int, Tenure]
    in_step: Tenures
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

    def acknowledged(self, node_id: int, change: Told) -> None:
        """Note that a node holds a change."""
        ...

    def held_later(self, node_id: int, change: Told, stamp: int) -> None:
        """Note that a node holds a key under a later stamp."""
        ...


class QuorumOutbox:
    """The keys that one replica must still acknowledge, each once, oldest first.

    It names keys, not values: what is sent is what a key is when its turn comes. All that waits of a slot goes in one message, so
    that a replica has whole what a command changed there, or nothing of it. At its limit it forgets them all; then the replica must
    be compared with.

    Attributes:
        overflowed: more waited than that.
        retry_at: when it may be sent to again, seconds by the node's clock.
    """

    def __init__(self, node_id: int, primary: Primary, limit: int) -> None:
        self.overflowed = False
        self.retry_at = 0.0
        self._node_id = node_id
        self._primary = primary
        self._limit = limit
        # By slot, whose change has waited longest first.
        self._slots: dict[int, dict[bytes, None]] = {}
        self._count = 0
        self._unanswered = 0
        # It took nothing the last time: it may be full.
        self._refused = False
        self._acknowledged = AcknowledgedStamps()

    def __len__(self) -> int:
        return self._count

    def add(self, key: bytes) -> None:
        """Have the replica told of a key."""
        keys = self._slots.setdefault(slot_of(key), {})
        self._count += key not in keys
        keys[key] = None
        if self._count > self._limit:
            self._slots.clear()
            self._count = 0
            self.overflowed = True

    def send(self, now: float) -> None:
        """Send what may be sent now."""
        while self._slots and self._unanswered < QUORUM_WINDOW_COUNT and now >= self.retry_at:
            changes, records = self._batch()
            if records and not self._send(changes, records, now):
                break

    # Inside

    def _batch(self) -> tuple[list[Told], list[QuorumRecord]]:
        """Take what waits of the next slots, as it is now; for one that may be full deletions first, which make room there."""
        changes: list[Told] = []
        records: list[QuorumRecord] = []
        size = 0
        for slot, keys in ((self._refused and self._deleted()) or self._next()).items():
            tenure = self._primary.tenures.get(slot)
            # What is left of a former tenure was never acknowledged: told while the slot is taken over, it could win by its stamp.
            if tenure is None or tenure.phase not in SETTLED or self._node_id not in tenure.acting.nodes:
                self._take(slot, keys)
                continue
            told, more = self._whole(keys)
            if records and (size + more > QUORUM_BATCH_BYTES or len(records) + len(told) > QUORUM_BATCH_COUNT):
                break
            size += more
            self._take(slot, [record.key for record in told])
            for record in told:
                self._note(record)
                changes.append(Told(slot, record.key, stamp_in(record), tenure))
                records.append(record)
        return changes, records

    def _next(self) -> dict[int, list[bytes]]:
        """Return the keys that wait of the next slots."""
        return {slot: list(keys) for slot, keys in islice(self._slots.items(), QUORUM_BATCH_COUNT)}

    def _deleted(self) -> dict[int, list[bytes]]:
        """Return those of them that are no more."""
        record = self._primary.store.record
        gone = {slot: [key for key in keys if record(key) is None] for slot, keys in self._next().items()}
        return {slot: keys for slot, keys in gone.items() if keys}

    def _whole(self, keys: list[bytes]) -> tuple[list[QuorumRecord], int]:
        """Return what is told of the keys of a slot, and how long that is: all of it, but for what no message can hold."""
        records: list[QuorumRecord] = []
        size = 0
        for key in keys:
            record = self._told(key)
            more = len(key) + len(record.value) + RECORD_BYTES
            if records and size + more > _MESSAGE_MAX_BYTES:
                break
            size += more
            records.append(record)
        return records, size

    def _take(self, slot: int, keys: list[bytes]) -> None:
        """Have keys wait no more."""
        waiting = self._slots[slot]
        for key in keys:
            del waiting[key]
        self._count -= len(keys)
        if not waiting:
            del self._slots[slot]

    def _send(self, changes: list[Told], records: list[QuorumRecord], now: float) -> bool:
        primary = self._primary

        def answered(answer: Message | None) -> None:
            self._unanswered -= 1
            self._answered(changes, answer)

        self._unanswered += 1
        message = QuorumWrite(primary.view, primary.store.name, tuple(records))
        if primary.ask(self._node_id, message, answered):
            return True
        self._unanswered -= 1
        self.retry_at = now + QUORUM_RETRY_SECONDS
        self._again(changes)
        return False

    def _answered(self, changes: list[Told], answer: Message | None) -> None:
        self._refused = isinstance(answer, QuorumWritten) and answer.status != Status.SUCCESS
        if self._refused or not isinstance(answer, QuorumWritten):
            self.retry_at = self._primary.now() + QUORUM_RETRY_SECONDS
            self._again(changes)
            return
        later = {each.place: joined(each.hlc, each.origin) for each in answer.later}
        primary = self._primary
        for place, change in enumerate(changes):
            if not primary.in_step.is_in(change.slot, change.tenure):
                continue
            if place in later and later[place] < change.stamp:
                # It lacks what the change was made of.
                self._acknowledged.forget("", change.key)
                self.add(change.key)
            elif place in later:
                primary.held_later(self._node_id, change, later[place])
            else:
                primary.acknowledged(self._node_id, change)

    def _told(self, key: bytes) -> QuorumRecord:
        """Return what is told of a key: of a long value what has changed it, where the replica has what was there before."""
        store = self._primary.store
        stands = self._acknowledged.of("", key) if self._acknowledged.held else 0
        return (logged_operation(store, key, stands) if stands else None) or told(store, key)

    def _note(self, record: QuorumRecord) -> None:
        """Remember under which stamp the replica is about to hold a long value."""
        acknowledged = self._acknowledged
        if record.kind == AMENDED or len(record.value) >= AMENDED_VALUE_MIN_BYTES:
            acknowledged.told("", record.key, stamp_in(record), whole=record.kind != AMENDED)
        elif acknowledged.held:
            acknowledged.forget("", record.key)

    def _again(self, changes: list[Told]) -> None:
        for change in changes:
            self._acknowledged.forget("", change.key)
            if self._primary.in_step.is_in(change.slot, change.tenure):
                self.add(change.key)
