"""Encodes, digests and applies the records that the replicas of a quorum store exchange."""

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from xxhash import xxh64_intdigest

from hypercache.changes.record_codec import DELTA, NOTHING, RECORD, RECORD_BYTES, TOMBSTONE, TYPED, entry, stamp_in, value_in
from hypercache.changes.stamps import halves, joined
from hypercache.core import _compiled
from hypercache.limits import DELTA_VALUE_MIN_BYTES, QUORUM_BATCH_BYTES
from hypercache.replication.quorum._limits import QUORUM_PULL_BYTES
from hypercache.slots import SLOTS, slot_of
from hypercache.store._frozen_record import FROZEN_MIN_BYTES, FrozenRecord, value_or_frozen
from hypercache.values._decoded_ahead import is_slow_to_decode
from hypercache.wire import Message, Status
from hypercache.wire.kinds import length, rest, text, u32, u64
from hypercache.wire.messages import KnownKey, QuorumRecord, QuorumRecords, QuorumWrite, QuorumWritten, SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.changes.outbox import Change
    from hypercache.store import Store
    from hypercache.store.replica import Replay
    from hypercache.wire.messages import LevelSlot, QuorumPull


SYNC_PULL: Final = 0
"""QuorumPull kinds: by a replica; by a primary that wants later records; by a primary that wants all differences."""
LATER_PULL: Final = 1
OVERWRITE_PULL: Final = 2

_DELETED: Final = b"\0"
_STAMP_BYTES: Final = 16
_U64_MASK: Final = (1 << 64) - 1
_BATCH_HEAD_BYTES: Final = 5
"""The header of a `SlotRecords` without a store name: a zero byte and the number of records."""
_PACKED_MAX_BYTES: Final = 2 * QUORUM_BATCH_BYTES

WRITTEN: Final = QuorumWritten(Status.SUCCESS, ())
"""The response if all records of a write were stored."""


class PackedWrite(Message, frozen=True, gc=False):
    """A QuorumWrite whose records are not decoded. It is the same on the wire."""

    TYPE, ANSWER, IDEMPOTENT = QuorumWrite.TYPE, QuorumWrite.ANSWER, QuorumWrite.IDEMPOTENT
    PARTS = (length("store", 1), u64("view"), u32("number"), text("store"), rest("data"))
    view: int
    number: int  # of records
    store: str
    data: bytes

    def slot_records(self) -> bytes:
        """Return the records as the payload of a `SlotRecords`."""
        return self.number.to_bytes(_BATCH_HEAD_BYTES) + self.data

    def latest_ms(self) -> int:
        """Return the latest stamp time, in Unix milliseconds; -1 unless the compiled core can apply the records."""
        return _compiled.latest_time_in(self.slot_records(), DELTA_VALUE_MIN_BYTES)

    def unpacked(self) -> QuorumWrite:
        """Decode the records."""
        return QuorumWrite(self.view, self.store, SlotRecords.decode_payload(self.slot_records()).records)


def packed_write(view: int, store: Store, keys: list[bytes]) -> PackedWrite | None:
    """Return one message with the current state of changed keys, or None if a value is large or the message would be."""
    payload = _compiled.pack_changes(store, keys, _PACKED_MAX_BYTES, DELTA_VALUE_MIN_BYTES, deletion_of)
    return None if payload is None else PackedWrite(view, len(keys), store.name, payload[_BATCH_HEAD_BYTES:])


def deletion_of(store: Store, key: bytes, change: None) -> tuple[int, bool]:
    """Return the stamp of a missing key for the compiled encoder, and that it was not evicted."""
    return stamp_of_change(store, key), False


def stamp_of_change(store: Store, key: bytes) -> int:
    """Return the stamp of a changed key. If it is gone without a tombstone, create one, so that the deletion can be replicated."""
    stamp = store.last_stamp(key)
    if not stamp:
        stamp = store.next_stamp()
        store.add_tombstone(key, stamp)
    return stamp


def note_deadlines(store: Store, deadlines: Mapping[bytes, Change]) -> None:
    """Make deadline changes of large values available as deltas."""
    for key, change in deadlines.items():
        if store.is_large(key) and not store.operation_log.leads_to(key, change.stamp):
            store.operation_log.note(key, change.follows, change.stamp, ())


def digest_of(store: Store, slot: int) -> int:
    """Return a digest of a slot's records and tombstones.

    Tombstones are included, because a replica with a deletion must be consulted if another still holds the record.
    """
    digest = store.slot_digest(slot)
    if store.tombstones:
        for key in store.slot_keys(slot):
            stamp = store.tombstone(key)
            if stamp:
                digest += xxh64_intdigest(_DELETED + stamp.to_bytes(_STAMP_BYTES, "big") + key)
    return digest & _U64_MASK


def digests_of(store: Store, slots: Iterable[int]) -> list[int]:
    """Return `digest_of` for each slot, skipping the work for the many empty ones."""
    nonempty = store.nonempty_slots().to_bytes(SLOTS)
    return [digest_of(store, slot) if nonempty[slot] else 0 for slot in slots]


def current_record(store: Store, key: bytes) -> QuorumRecord:
    """Return the key's current state as a record, a tombstone or `NOTHING`."""
    record = store.record(key)
    if record is not None:
        return entry(RECORD, key, record.stamp, record.deadline, record.value)
    stamp = store.tombstone(key)
    return entry(TOMBSTONE if stamp else NOTHING, key, stamp)


def sendable_record(store: Store, key: bytes) -> QuorumRecord:
    """Like `current_record`, but a value that is slow to encode is a `FrozenRecord` until `completed`."""
    record = store.record(key)
    if record is None:
        return current_record(store, key)
    return entry(RECORD, key, record.stamp, record.deadline, value_or_frozen(store, key, record))


def completed(record: QuorumRecord) -> QuorumRecord:
    """Replace the frozen record in a result of `sendable_record` with its value."""
    value: Any = record.value
    return replace(record, value=value.data) if type(value) is FrozenRecord else record


def has_slow_value(message: Message) -> bool:
    """Return whether a message must be fragmented, so that its receiver can decode a value in steps.

    Only a value that was frozen counts, because only then do the later changes of its slot wait.
    """
    records = message.records if isinstance(message, QuorumWrite | QuorumRecords) else ()
    return any(each.kind == TYPED and len(each.value) >= FROZEN_MIN_BYTES and is_slow_to_decode(each.value) for each in records)


def known_keys(store: Store, slots: Iterable[int]) -> list[KnownKey]:
    """Return the keys and stamps of some slots."""
    return [KnownKey(*halves(store.last_stamp(key)), key) for slot in slots for key in store.slot_keys(slot)]


def stamps_of(store: Store, keys: Iterable[bytes]) -> dict[bytes, int]:
    """Return `Store.last_stamp` for each key."""
    return {key: store.last_stamp(key) for key in keys}


def serve_pull(
    store: Store, pull: QuorumPull, missing_keys: Callable[[LevelSlot, Mapping[bytes, int]], Iterable[bytes] | None]
) -> tuple[list[LevelSlot], tuple[QuorumRecord, ...]]:
    """Return as many of a pull's slots as fit in one response, and their records (`sendable_record`).

    ``missing_keys`` is called with a slot and the requester's stamps in it. It returns the keys to send, or None to skip the slot.
    """
    remote: dict[int, dict[bytes, int]] = {}
    for each in pull.records:
        remote.setdefault(slot_of(each.key), {})[each.key] = joined(each.hlc, each.origin)
    slots: list[LevelSlot] = []
    records: list[QuorumRecord] = []
    size = 0
    for requested in pull.slots:
        if size > QUORUM_PULL_BYTES:
            break
        keys = missing_keys(requested, remote.get(requested.slot, {}))
        if keys is None:
            continue
        slots.append(requested)
        for key in keys:
            records.append(sendable_record(store, key))
            size += len(key) + len(records[-1].value) + RECORD_BYTES
    return slots, tuple(records)


def logged_operation(store: Store, key: bytes, follows: int) -> QuorumRecord | None:
    """Return a delta from the stamp ``follows`` to the current record, or None if it is unknown or not much smaller."""
    record = store.record(key)
    commands = store.operation_log.commands_since(key, follows, record.stamp) if record is not None else None
    if record is None or commands is None:
        return None
    value = follows.to_bytes(_STAMP_BYTES, "big") + commands
    if len(value) >= record.size // 2:
        return None
    return entry(DELTA, key, record.stamp, record.deadline, value)


def apply_delta(store: Store, record: QuorumRecord, replay: Replay | None) -> None:
    """Apply a delta from `logged_operation` if the local record is its base. Otherwise nothing changes."""
    follows, commands = int.from_bytes(record.value[:_STAMP_BYTES], "big"), record.value[_STAMP_BYTES:]
    if replay is not None:
        store.apply_commands(record.key, commands, record.deadline, stamp_in(record), follows, replay)


def apply_if_newer(store: Store, record: QuorumRecord) -> None:
    """Apply a remote record or tombstone if it is newer than the local state."""
    value = value_in(record)
    if value is not None:
        store.apply_put(record.key, value, record.deadline, stamp_in(record))
    elif record.kind == TOMBSTONE:
        store.apply_delete(record.key, stamp_in(record))


def rewrite(store: Store, key: bytes, record: QuorumRecord, above: int) -> int:
    """Store a record or deletion with a new local stamp later than ``above``, and return that stamp."""
    store.observe(above)
    stamp, value = store.next_stamp(), value_in(record)
    if value is not None:
        store.apply_put(key, value, record.deadline, stamp)
    else:
        store.apply_delete(key, stamp)
    return stamp
