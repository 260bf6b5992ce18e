"""Records of several keys in one message: written from a store, and put into one.

Of nearly all records there is no more to say than key, value, deadline and stamp. So compiled code, where there is some, copies
them from table to message and back. It leaves out what is rare.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.message_builder import deletion_of
from hypercache.changes.record_codec import EVICTED, RECORD, TOMBSTONE, entry
from hypercache.core import COMPILED
from hypercache.limits import AMENDED_VALUE_MIN_BYTES, REPLICATION_RUN_BYTES
from hypercache.wire.messages import SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Container

    from hypercache.changes.message_builder import SourceStore
    from hypercache.changes.outbox import Change
    from hypercache.wire.messages import QuorumRecord

    Keys = list[tuple[bytes, Change]]

if COMPILED:
    from hypercache.core import _compiled

_HEAD_BYTES: Final = 5
_ENTRY_BYTES: Final = 33
PROMPT: Final = bytes(_HEAD_BYTES)
"""A `SlotRecords`, encoded, that tells of nothing: who gets it gives the answers that it has put off."""


def tell_records(
    store: SourceStore, keys: Keys, at: int, acknowledged: Container[tuple[str, bytes]]
) -> tuple[bytes, Keys, Keys, int]:
    """Write what one message tells of the next keys: of their records, and of what was deleted.

    Args:
        store: has their records.
        keys: the keys, each with what is known of its change.
        at: where the next one stands.
        acknowledged: keys, by store, of which the peer may be told by commands.

    Returns:
        A `SlotRecords`, encoded; the keys that need no more than that, none where it has no records; those that must be told by
        themselves; where the first key stands that was not looked at.
    """
    table: Any = getattr(store, "table", None)
    if COMPILED and type(table) is _compiled.Table:
        told: tuple[bytes, Keys, Keys, int] = _compiled.tell_records(
            store, keys, at, REPLICATION_RUN_BYTES, AMENDED_VALUE_MIN_BYTES, acknowledged, deletion_of
        )
        return told
    return tell_in_python(store, keys, at, acknowledged)


def tell_keys(store: SourceStore, keys: list[bytes], at: int, change: Change) -> tuple[bytes, list[bytes], list[bytes], int]:
    """Write what one message tells of the next keys, of which the whole is wanted.

    Args:
        store: has their records.
        keys: the keys.
        at: where the next one stands.
        change: what is known of the change of all.

    Returns:
        As `tell_records`, with keys alone.
    """
    table: Any = getattr(store, "table", None)
    if COMPILED and type(table) is _compiled.Table:
        told: tuple[bytes, list[bytes], list[bytes], int] = _compiled.tell_keys(
            store, keys, at, REPLICATION_RUN_BYTES, AMENDED_VALUE_MIN_BYTES, change, deletion_of
        )
        return told
    payload, run, alone, end = tell_in_python(store, [(key, change) for key in keys[at:]], 0, ())
    return payload, [key for key, _ in run], [key for key, _ in alone], at + end


def tell_in_python(
    store: SourceStore, keys: Keys, at: int, acknowledged: Container[tuple[str, bytes]]
) -> tuple[bytes, Keys, Keys, int]:
    """Do what `tell_records` does, for any store."""
    gone: list[QuorumRecord] = []
    records: list[QuorumRecord] = []
    run: Keys = []
    alone: Keys = []
    size = _HEAD_BYTES + len(store.name.encode())
    while at < len(keys) and size < REPLICATION_RUN_BYTES:
        key, change = keys[at]
        record = None if change.follows else store.record(key)
        if change.follows or (store.name, key) in acknowledged or (record is not None and record.size >= AMENDED_VALUE_MIN_BYTES):
            alone.append(keys[at])
        else:
            run.append(keys[at])
            if record is not None:
                records.append(entry(RECORD, key, record.stamp, record.deadline, record.value))
                size += _ENTRY_BYTES + len(key) + len(record.value)
            else:
                stamp, evicted = deletion_of(store, key, change)
                if stamp:
                    gone.append(entry(EVICTED if evicted else TOMBSTONE, key, stamp))
                    size += _ENTRY_BYTES + len(key)
        at += 1
    # What is gone stands first: it makes room where there is none.
    told = SlotRecords(store.name, (*gone, *records))
    return told.encode_payload(), run if told.records else [], alone, at


def take_records(store: Any, data: bytes, latest_ms: int, has_room: Callable[[Any], bool] | None) -> int:
    """Put the first records of a `SlotRecords` into a store, as far as there is nothing more to them.

    Args:
        store: where they belong.
        data: the message, encoded.
        latest_ms: no stamp may be later, Unix milliseconds.
        has_room: asked for each record, ``has_room(store)``; None where there is enough for all.

    Returns:
        How many were seen to; -1 where that is all.
    """
    if not COMPILED:
        return 0
    taken: int = _compiled.take_records(store, data, latest_ms, has_room)
    return taken


def take_later(store: Any, records: tuple[QuorumRecord, ...], latest_ms: int) -> int:
    """Put the first records into a store, as long as each is later than what is held and no more; return how many they are."""
    if not COMPILED or max([len(each.value) for each in records], default=0) >= AMENDED_VALUE_MIN_BYTES:
        return 0
    taken: int = _compiled.take_records(store, SlotRecords("", records).encode_payload(), latest_ms, None, True)
    return len(records) if taken < 0 else taken
