"""Records by the hundred: how what one member lacks travels to it, in messages of a bounded size and number of records."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from hypercache.changes.record_codec import EVICTED, RECORD, RECORD_BYTES, TOMBSTONE, entry

if TYPE_CHECKING:
    from collections import deque

    from hypercache.changes.message_builder import RecordLike
    from hypercache.wire.messages import QuorumRecord


class PackedStore(Protocol):
    """What packing needs of a store; `hypercache.store.Store` is the one."""

    conflict_resolver: Any

    def record(self, key: bytes) -> RecordLike | None:
        """Return the live record of a key."""
        ...

    def tombstone(self, key: bytes) -> int:
        """Return the stamp under which a key was deleted, 0 where it was not."""
        ...

    def is_evicted(self, key: bytes) -> bool:
        """Say whether what is remembered of a key that is not held is no deletion: the storage tier has it."""
        ...


def pack(store: PackedStore, keys: deque[bytes], most: int, longest: int) -> tuple[list[QuorumRecord], list[bytes], int]:
    """Take keys from the left until a message is full, and return what is held of each.

    Args:
        store: holds them.
        keys: the keys; those that were looked at are gone afterwards.
        most: how many to look at.
        longest: how many bytes the records may take.

    Returns:
        The records; the keys of those that no such message could hold; how many bytes the records take.
    """
    if store.conflict_resolver is not None:
        # What a record has seen goes with it alone.
        return [], [keys.popleft() for _ in range(min(most, len(keys)))], 0
    records: list[QuorumRecord] = []
    large: list[bytes] = []
    size = 0
    for _ in range(min(most, len(keys))):
        key = keys[0]
        record = store.record(key)
        if record is None:
            stamp, deadline, value = store.tombstone(key), 0, b""
            if not stamp:
                # It is gone, and nobody needs to hear of that.
                keys.popleft()
                continue
            kind = EVICTED if store.is_evicted(key) else TOMBSTONE
        else:
            kind, stamp, deadline, value = RECORD, record.stamp, record.deadline, record.value
        taken = RECORD_BYTES + len(key) + len(value)
        if size + taken > longest:
            if taken <= longest:
                break
            large.append(keys.popleft())
            continue
        size += taken
        records.append(entry(kind, key, stamp, deadline, value))
        keys.popleft()
    return records, large, size
