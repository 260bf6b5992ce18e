"""Encodes batches of records from a store and applies them to a store.

Most records consist only of key, value, deadline and stamp. The compiled core copies those directly between table and message,
and leaves the rare cases to Python.
"""

import struct
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.message_builder import deletion_of
from hypercache.core import _compiled
from hypercache.errors import MalformedMessageError
from hypercache.limits import DELTA_VALUE_MIN_BYTES, REPLICATION_RUN_BYTES
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Sequence

    from hypercache.changes.message_builder import SourceStore
    from hypercache.changes.outbox import Change

    Keys = list[tuple[bytes, Change]]


_HEAD_BYTES: Final = 5
_ENTRY_BYTES: Final = 33
_ENTRY_SIZES: Final = struct.Struct(">II").unpack_from
PROMPT: Final = bytes(_HEAD_BYTES)
"""An empty encoded `SlotRecords`. It makes the receiver send its deferred acks."""


def encode_records_batch(
    store: SourceStore, keys: Keys, start: int, acknowledged: Container[tuple[str, bytes]]
) -> tuple[bytes, Keys, Keys, int]:
    """Encode the records and deletions of the next keys into one message.

    Args:
        store: the source store.
        keys: (key, change) pairs.
        start: index of the first key to encode.
        acknowledged: the (store, key) pairs that may be sent to the peer as deltas.

    Returns:
        The encoded `SlotRecords`; the keys it covers (empty if it has no records); the keys that need a request of their own; and
        the index of the first unprocessed key.
    """
    return _compiled.encode_records_batch(
        store, keys, start, REPLICATION_RUN_BYTES, DELTA_VALUE_MIN_BYTES, acknowledged, deletion_of
    )


def encode_keys_batch(
    store: SourceStore, keys: list[bytes], start: int, change: Change
) -> tuple[bytes, list[bytes], list[bytes], int]:
    """Encode the full records of the next keys into one message.

    Args:
        store: the source store.
        keys: the keys.
        start: index of the first key to encode.
        change: the change that all keys share.

    Returns:
        The same as `encode_records_batch`, with bare keys instead of pairs.
    """
    return _compiled.encode_keys_batch(store, keys, start, REPLICATION_RUN_BYTES, DELTA_VALUE_MIN_BYTES, change, deletion_of)


def count_in_batch(data: bytes) -> int:
    """Return the number of records in an encoded `SlotRecords`."""
    return int.from_bytes(data[1:_HEAD_BYTES])


def split_batch(data: bytes, owners: Sequence[int]) -> dict[int, bytes]:
    """Split an encoded `SlotRecords` by the owner of each record's slot. Raises MalformedMessageError."""
    entries: defaultdict[int, list[bytes]] = defaultdict(list)
    try:
        first = start = _HEAD_BYTES + data[0]
        for _ in range(count_in_batch(data)):
            key_size, value_size = _ENTRY_SIZES(data, start)
            key_end = start + _ENTRY_BYTES + key_size
            entries[owners[slot_of(data[start + _ENTRY_BYTES : key_end])]].append(data[start : (start := key_end + value_size)])
    except IndexError, struct.error:
        start = -1
    if start != len(data):
        raise MalformedMessageError("a batch of records has the wrong size")
    return {owner: b"".join([data[:1], len(some).to_bytes(4), data[_HEAD_BYTES:first], *some]) for owner, some in entries.items()}


def apply_records(store: Any, data: bytes, latest_ms: int, has_room: Callable[[Any], bool] | None) -> int:
    """Apply the leading records of an encoded `SlotRecords`, up to the first one that needs the Python path.

    Args:
        store: the target store.
        data: the encoded message.
        latest_ms: the latest acceptable stamp time, Unix milliseconds.
        has_room: ``has_room(store)`` is called for each record; None if all of them fit.

    Returns:
        The number of records handled, or -1 if all were.
    """
    return _compiled.apply_records(store, data, latest_ms, has_room)
