"""Packs the records that anti-entropy sends to a replica into messages of limited size and record count."""

from functools import cached_property
from itertools import islice
from typing import TYPE_CHECKING, Any, Protocol

from hypercache.changes.message_builder import deletion_of
from hypercache.changes.outbox import COPIED
from hypercache.changes.record_batches import PROMPT
from hypercache.changes.record_codec import EVICTED, RECORD, RECORD_BYTES, TOMBSTONE, entry
from hypercache.core import _compiled
from hypercache.limits import DELTA_VALUE_MIN_BYTES
from hypercache.wire import Message
from hypercache.wire.kinds import length, rest, text, u32
from hypercache.wire.messages import SlotRecords

if TYPE_CHECKING:
    from collections import deque
    from collections.abc import Callable

    from hypercache.changes.message_builder import RecordLike
    from hypercache.wire.messages import BatchedRecord


class PackedStore(Protocol):
    """The part of `hypercache.store.Store` that packing uses."""

    conflict_resolver: Any

    def record(self, key: bytes) -> RecordLike | None:
        """Return the live record of a key."""
        ...

    def freeze_record(self, key: bytes) -> object | None:
        """Return the live record of a key if it is slow to encode."""
        ...

    def tombstone(self, key: bytes) -> int:
        """Return the stamp of the key's deletion, or 0."""
        ...

    def is_evicted(self, key: bytes) -> bool:
        """Return True if the key's tombstone marks an eviction: the storage tier still has the record."""
        ...


def pack(
    store: PackedStore, keys: deque[bytes], max_bytes: int, longest: int, read: Callable[[bytes], RecordLike | None] | None = None
) -> tuple[list[BatchedRecord], list[bytes], int]:
    """Pop keys from the left until a message is full, and encode their records or tombstones.

    Args:
        store: the source store.
        keys: the keys. Processed keys are removed.
        max_bytes: maximum number of keys to process.
        longest: maximum total size of the records, in bytes.
        read: replaces ``store.record``.

    Returns:
        The records, the keys that need a message of their own, and the records' total size in bytes.
    """
    if store.conflict_resolver is not None:
        # Version vectors can only be sent in single-record messages.
        return [], [keys.popleft() for _ in range(min(max_bytes, len(keys)))], 0
    records: list[BatchedRecord] = []
    large: list[bytes] = []
    size, read = 0, read or store.record
    for _ in range(min(max_bytes, len(keys))):
        key = keys[0]
        record = read(key)
        if record is not None and record.size > longest and store.freeze_record(key) is not None:
            large.append(keys.popleft())
            continue
        if record is None:
            stamp, deadline, value = store.tombstone(key), 0, b""
            if not stamp:
                # The key is gone without a tombstone, so there is nothing to send.
                keys.popleft()
                continue
            kind = EVICTED if store.is_evicted(key) else TOMBSTONE
        else:
            kind, stamp, deadline, value = RECORD, record.stamp, record.deadline, record.value
        record_size = RECORD_BYTES + len(key) + len(value)
        if size + record_size > longest:
            if record_size <= longest:
                break
            large.append(keys.popleft())
            continue
        size += record_size
        records.append(entry(kind, key, stamp, deadline, value))
        keys.popleft()
    return records, large, size


class PackedRecords(Message, frozen=True, dict=True):
    """A SlotRecords whose records are decoded only on demand. It is the same on the wire."""

    TYPE, ANSWER, IDEMPOTENT = SlotRecords.TYPE, SlotRecords.ANSWER, SlotRecords.IDEMPOTENT
    PARTS = (length("store", 1), u32("number"), text("store"), rest("data"))
    number: int  # of records
    store: str
    data: bytes

    @cached_property
    def records(self) -> tuple[BatchedRecord, ...]:
        """The records. Raises MalformedMessageError."""
        return SlotRecords.decode_payload(self.encode_payload()).records


def pack_in_core(store: Any, keys: deque[bytes], max_count: int, longest: int) -> tuple[PackedRecords, list[bytes], list[bytes]]:
    """Pop keys like `pack`. Return the message, its keys, and those that the compiled core leaves to `pack`."""
    some = list(islice(keys, max_count))
    result: tuple[bytes, list[bytes], list[bytes], int] = PROMPT, [], some, len(some)
    # The core stops after the record that exceeds its limit.
    most = longest - DELTA_VALUE_MIN_BYTES - RECORD_BYTES
    if store.conflict_resolver is None and most > DELTA_VALUE_MIN_BYTES:
        encoded = _compiled.encode_keys_batch(store, some, 0, most, DELTA_VALUE_MIN_BYTES, COPIED, deletion_of)
        if len(encoded[0]) <= longest:
            result = encoded
    payload, packed, others, count = result
    for _ in range(count):
        keys.popleft()
    return PackedRecords.decode_payload(payload), packed, others
