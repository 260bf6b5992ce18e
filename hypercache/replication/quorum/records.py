"""Records of a store of level `quorum` as they travel between its replicas, and as they are taken."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from xxhash import xxh64_intdigest

from hypercache.changes.record_codec import AMENDED, NOTHING, RECORD, RECORD_BYTES, TOMBSTONE, entry, stamp_in, value_in
from hypercache.changes.stamps import halves, joined
from hypercache.limits import QUORUM_PULL_BYTES
from hypercache.resp.replies import bulks
from hypercache.slots import SLOTS, slot_of
from hypercache.wire.messages import KnownKey, QuorumRecord

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.store import Store
    from hypercache.store.store import Replay
    from hypercache.wire.messages import LevelSlot, QuorumPull

LEVEL_PULL: Final = 0
"""Kinds of QuorumPull: by a replica; by a primary that takes what is later; by one that takes whatever differs."""
LATER_PULL: Final = 1
WHOLE_PULL: Final = 2

_DELETED: Final = b"\0"
_STAMP_BYTES: Final = 16
_U64_MASK: Final = (1 << 64) - 1


def stamp_of(store: Store, key: bytes) -> int:
    """Return the stamp of a record or tombstone; 0 for neither."""
    # Nothing expires by itself in such a store: the table has the last word.
    return store.table.stamp_of(key) or store.tombstone(key)


def digest_of(store: Store, slot: int) -> int:
    """Return a number for all that is held of a slot, deletions too.

    A deletion counts here: who has it must be asked when another replica still holds the record.
    """
    digest = store.slot_digest(slot)
    if store.tombstones:
        for key in store.slot_keys(slot):
            stamp = store.tombstone(key)
            if stamp:
                digest += xxh64_intdigest(_DELETED + stamp.to_bytes(_STAMP_BYTES, "big") + key)
    return digest & _U64_MASK


def digests_of(store: Store, slots: Iterable[int]) -> list[int]:
    """Return `digest_of` each of some slots; most hold nothing."""
    shown = store.nonempty_slots().to_bytes(SLOTS)
    return [digest_of(store, slot) if shown[slot] else 0 for slot in slots]


def told(store: Store, key: bytes) -> QuorumRecord:
    """Return what a store holds of a key."""
    record = store.record(key)
    if record is not None:
        return entry(RECORD, key, record.stamp, record.deadline, record.value)
    stamp = store.tombstone(key)
    return entry(TOMBSTONE if stamp else NOTHING, key, stamp)


def known(store: Store, slots: Iterable[int]) -> list[KnownKey]:
    """Return what a store holds of some slots, by key and stamp."""
    return [KnownKey(*halves(stamp_of(store, key)), key) for slot in slots for key in store.slot_keys(slot)]


def stamps_of(store: Store, keys: Iterable[bytes]) -> dict[bytes, int]:
    """Return `stamp_of` each of some keys."""
    return {key: stamp_of(store, key) for key in keys}


def answer_pull(
    store: Store, pull: QuorumPull, owed: Callable[[LevelSlot, Mapping[bytes, int]], Iterable[bytes] | None]
) -> tuple[list[LevelSlot], tuple[QuorumRecord, ...]]:
    """Return the slots of a pull that are answered, as many as fit, and their records.

    ``owed`` is given a slot with the stamps that the asker holds in it. It returns the keys to be sent; None leaves the slot out.
    """
    theirs: dict[int, dict[bytes, int]] = {}
    for each in pull.records:
        theirs.setdefault(slot_of(each.key), {})[each.key] = joined(each.hlc, each.origin)
    slots: list[LevelSlot] = []
    records: list[QuorumRecord] = []
    size = 0
    for asked in pull.slots:
        if size > QUORUM_PULL_BYTES:
            break
        keys = owed(asked, theirs.get(asked.slot, {}))
        if keys is None:
            continue
        slots.append(asked)
        for key in keys:
            records.append(told(store, key))
            size += len(key) + len(records[-1].value) + RECORD_BYTES
    return slots, tuple(records)


def logged_operation(store: Store, key: bytes, follows: int) -> QuorumRecord | None:
    """Return what makes the record of a key of the one under another stamp; None where that is not known, or not much shorter."""
    record = store.record(key)
    commands = store.operation_log.since(key, follows, record.stamp) if record is not None else None
    if record is None or commands is None:
        return None
    value = follows.to_bytes(_STAMP_BYTES, "big") + b"".join(map(bulks, commands))
    if len(value) >= record.size // 2:
        return None
    return entry(AMENDED, key, record.stamp, record.deadline, value)


def amend(store: Store, record: QuorumRecord, replay: Replay | None) -> None:
    """Take what `logged_operation` has returned, where the record before is held; else nothing changes."""
    follows, commands = int.from_bytes(record.value[:_STAMP_BYTES], "big"), record.value[_STAMP_BYTES:]
    if replay is not None:
        store.apply_commands(record.key, commands, record.deadline, stamp_in(record), follows, replay)


def take(store: Store, record: QuorumRecord) -> None:
    """Take a record or a tombstone of another node, unless what is held is as late."""
    value = value_in(record)
    if value is not None:
        store.apply_put(record.key, value, record.deadline, stamp_in(record))
    elif record.kind == TOMBSTONE:
        store.apply_delete(record.key, stamp_in(record))


def rewrite(store: Store, key: bytes, record: QuorumRecord, above: int) -> int:
    """Put a record, or a deletion, under a new stamp of this node that is later than another one; return that stamp."""
    store.observe(above)
    stamp, value = store.next_stamp(), value_in(record)
    if value is not None:
        store.apply_put(key, value, record.deadline, stamp)
    else:
        store.apply_delete(key, stamp)
    return stamp
