"""Encodes the current state of keys as the stamped records of a `Section`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.outbox import Change
from hypercache.changes.record_batches import encode_keys_batch
from hypercache.limits import KIB
from hypercache.remote.messages import LargeRecord, stamp_bytes
from hypercache.store._encoded_ahead import EncodedAhead, is_slow_to_encode

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from hypercache.remote.messages import Section
    from hypercache.store import Store
    from hypercache.store.replica import Record

_STRING_VERSION_MIN_BYTES: Final = 64 * KIB
"""The version of a shorter string is kept only once it was changed in place. Most are only ever overwritten."""


class RecordEncoder:
    """Knows which version of each large value of one store the standby gets, so that later changes can be deltas."""

    def __init__(self) -> None:
        self._resent_bytes = 0
        self._versions: dict[bytes, int] = {}
        self._ahead: dict[bytes, EncodedAhead] = {}  # the large values of the next step of a copy
        self._unfinished: list[EncodedAhead] = []

    @property
    def is_encoding_ahead(self) -> bool:
        """Whether `step_ahead` has work to do."""
        return bool(self._unfinished)

    def encode_ahead(self, store: Store, keys: Iterable[bytes]) -> bool:
        """Begin to encode the keys that are slow to encode. Return True if the step of the copy must wait for that.

        A step waits only once, although it may then have other keys. Otherwise it might never be sent.
        """
        if self._ahead:
            return False
        for key in keys:
            if (record := store.record(key)) is not None and is_slow_to_encode(record):
                self._ahead[key] = EncodedAhead(store, key, record)
        self._unfinished = list(self._ahead.values())
        return bool(self._ahead)

    def step_ahead(self) -> bool:
        """Do one step of encoding ahead. Return False if nothing is left to do."""
        while self._unfinished and not self._unfinished[-1].step():
            self._unfinished.pop()
        return bool(self._unfinished)

    def take_ahead(self) -> dict[bytes, EncodedAhead]:
        """Remove and return the values that were encoded ahead."""
        ahead, self._ahead, self._unfinished = self._ahead, {}, []
        return ahead

    def restore_ahead(self, ahead: dict[bytes, EncodedAhead]) -> None:
        """Take back a result of `take_ahead`, because its keys must be sent again."""
        self._ahead.update(ahead)

    def take_resent_bytes(self) -> int:
        """Return and reset the size of the values that were sent in full although the standby had an earlier version."""
        size, self._resent_bytes = self._resent_bytes, 0
        return size

    def forget(self, keys: Collection[bytes] | None = None) -> None:
        """Send the next change of some keys, or of all, in full."""
        if keys is None:
            self._versions.clear()
            self.take_ahead()
        for key in self._versions.keys() & keys if keys and self._versions else ():
            del self._versions[key]

    def size_of(self, store: Store, key: bytes) -> int:
        """Return about how many bytes a key needs. A delta counts as small."""
        return len(key) + (0 if key in self._versions else store.table.size_of(key))

    def encode(self, store: Store, keys: list[bytes], section: Section) -> None:
        """Add the records and deletions of some keys."""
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
        if type(record.held) is not bytes or record.size >= _STRING_VERSION_MIN_BYTES or log.leads_to(key, stamp):
            self._versions[key] = stamp
            log.begin_at(key, stamp)
        if commands is not None and 2 * len(commands) < record.size:
            return LargeRecord(key, stamp_bytes(stamp), record.deadline, commands, base=stamp_bytes(base))
        value = ((self._ahead[key].record() if key in self._ahead else None) or record).value
        self._resent_bytes += len(value) if base else 0
        data: Any = memoryview(value)
        return LargeRecord(key, stamp_bytes(stamp), record.deadline, data, type(value) is not bytes)
