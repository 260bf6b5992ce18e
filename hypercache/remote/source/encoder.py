"""Encodes the current state of keys as the stamped records of a `Section`."""

from typing import TYPE_CHECKING, Any, Final, cast

from msgspec.structs import replace

from hypercache.changes.outbox import Change
from hypercache.changes.record_batches import encode_keys_batch
from hypercache.limits import DELTA_VALUE_MIN_BYTES, KIB
from hypercache.remote.messages import LargeRecord, stamp_bytes
from hypercache.store._frozen_record import FrozenRecord, value_or_frozen

if TYPE_CHECKING:
    from collections.abc import Collection, Sized

    from hypercache.remote.messages import Section
    from hypercache.store import Store
    from hypercache.store.replica import Record

_STRING_VERSION_MIN_BYTES: Final = 64 * KIB
"""The version of a shorter string is kept only once it was changed in place. Most are only ever overwritten."""


class RecordEncoder:
    """Knows which version of each large value of one store the standby gets, so that later changes can be deltas."""

    def __init__(self) -> None:
        self._versions: dict[bytes, int] = {}
        self._resent: list[Sized] = []

    def take_resent_bytes(self) -> int:
        """Return and reset the size of the values that were sent in full although the standby had an earlier version."""
        values, self._resent = self._resent, []
        return sum(map(len, values))

    def forget(self, keys: Collection[bytes] | None = None) -> None:
        """Send the next change of some keys, or of all, in full."""
        if keys is None:
            self._versions.clear()
        for key in self._versions.keys() & keys if keys and self._versions else ():
            del self._versions[key]

    def size_of(self, store: Store, key: bytes) -> int:
        """Return about how many bytes a key needs. A delta counts as small."""
        return len(key) + (0 if key in self._versions else store.table.size_of(key))

    def encode(self, store: Store, keys: list[bytes], section: Section) -> None:
        """Add the records and deletions of some keys. A value that is slow to encode is a `FrozenRecord` until `complete`."""
        versions = self._versions
        known = {key: versions.pop(key) for key in versions.keys() & keys} if versions else {}
        change, start = Change(0, store.next_stamp(), store.floor), 0
        while start < len(keys):
            batch, encoded, others, start = encode_keys_batch(store, keys, start, change)
            if encoded:
                section.batches.append(batch)
            for key in others:
                record = store.record(key)
                assert record is not None, "deletions are in the batch, and the store's time has not changed"
                section.large.append(self._large(store, key, record, known.get(key, 0)))

    def _large(self, store: Store, key: bytes, record: Record, base: int) -> LargeRecord:
        log, stamp = store.operation_log, record.stamp
        commands = log.commands_since(key, base, stamp) if base and base != stamp else None
        min_bytes = _STRING_VERSION_MIN_BYTES if type(record.held) is bytes else DELTA_VALUE_MIN_BYTES
        if record.size >= min_bytes or log.leads_to(key, stamp):
            self._versions[key] = stamp
            log.begin_at(key, stamp)
        if commands is not None and 2 * len(commands) < record.size:
            return LargeRecord(key, stamp_bytes(stamp), record.deadline, commands, base=stamp_bytes(base))
        value = value_or_frozen(store, key, record)
        if base:
            self._resent.append(value)
        data: Any = value if type(value) is FrozenRecord else memoryview(value)
        return LargeRecord(key, stamp_bytes(stamp), record.deadline, data, type(value) is not bytes)


def complete(section: Section) -> int:
    """Replace the frozen records of a section with their values. Return the size of its records."""
    for index, each in enumerate(section.large):
        if type(data := cast("object", each.data)) is FrozenRecord:
            section.large[index] = replace(each, data=data.value)
    return sum(map(len, section.batches)) + sum(len(each.data) for each in section.large)
