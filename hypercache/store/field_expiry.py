"""Per-field expiry, and copy-on-write for values that are modified in place.

The slot's primary removes an expired field, on access or in the background, and replicates the removal. Until it arrives, replicas
only hide the field. Equal stamps therefore always mean equal values.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import DELTA_VALUE_MIN_BYTES, HASH_LINGER_SECONDS
from hypercache.slots import slot_of
from hypercache.store.clock_correction import ClockCorrection
from hypercache.store.replica import new_table
from hypercache.values import measured, type_of
from hypercache.values.expiring_hashes import LingeringHash
from hypercache.values.hashes import Hash
from hypercache.values.registry import COMPACT_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.store.table import Table
    from hypercache.values.registry import Parts

_STEP_COUNT: Final = 16
"""Values checked per step."""

_STALE_CHECKS_COUNT: Final = 2
"""Expiry index entries checked for each new entry. This keeps at most half of the entries stale."""


class FieldExpiry(ClockCorrection):
    """Base class of `hypercache.store.Store` that adds field expiry."""

    __slots__ = ("_due", "_renewed")

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        # Expiry index: each key's deadline here is that of its earliest field. Created on first use.
        self._due: Table | None = None
        # Values copied since the last snapshot, by key. They are safe to modify in place.
        self._renewed: dict[bytes, Any] = {}

    @property
    def soonest(self) -> int:
        """Lower bound of all key and field deadlines, in Unix milliseconds."""
        return self.table.soonest if self._due is None else min(self.table.soonest, self._due.soonest)

    def overhead_bytes(self) -> int:
        """Return the approximate memory used in addition to the records, in bytes."""
        return super().overhead_bytes() + (0 if self._due is None else self._due.used_bytes)

    def release_one(self) -> bool:
        """Free some memory of flushed or dropped records. Returns False if there is none left."""
        return super().release_one() or (self._due is not None and self._due.release(_STEP_COUNT))

    def current(self, key: bytes, value: Any) -> Any:
        """Return a stored value without its expired fields, or None if no field remains."""
        parts = type_of(value).parts
        if parts is None or parts.soonest(value) > self.now_ms:
            return value
        if self.owned is not None and not self.owned[slot_of(key)]:
            return parts.left(value, self.now_ms) or None
        return self._expire_parts(key, self._copy_on_write(key, value), parts)

    def expire_fields(self, limit: int = _STEP_COUNT) -> int:
        """Remove expired fields from some values in this node's primary slots. Returns the number of values checked."""
        due = self._due
        if due is None or due.soonest > self.now_ms:
            return 0
        due.now_ms = self.now_ms
        keys = due.due(limit, self.owned)
        for key in keys:
            value = self.peek(key)
            parts = None if value is None else type_of(value).parts
            if parts is None:
                due.delete(key)
                if type(value) is LingeringHash:
                    value.__class__ = Hash  # type: ignore[assignment]
                    self.table.put(key, value, self.table.deadline(key) or 0, self.table.stamp_of(key))
            elif parts.soonest(value) > self.now_ms:
                due.put(key, b"", parts.soonest(value), 0)
            else:
                self._expire_parts(key, self._copy_on_write(key, value), parts)
        return len(keys)

    def unwatch_fields(self, key: bytes) -> None:
        """Remove a key from the expiry index, because its value has no expiring fields any more."""
        if self._due is not None:
            self._due.delete(key)

    # Internals

    def _copy_on_write(self, key: bytes, value: Any) -> Any:
        """Return the value for modification in place, or a copy if a snapshot shares it."""
        if not self.table.copies:
            if self._renewed:
                self._renewed.clear()
            return value
        if value is None or type(value) is bytes or self._renewed.get(key) is value:
            return value
        self._renewed[key] = value = type_of(value).copy(value)
        return value

    def _watch_fields(self, key: bytes, value: Any) -> None:
        """Update the expiry index for a newly stored non-string value."""
        parts = type_of(value).parts
        due = self._due
        if parts is None and type(value) is not LingeringHash:
            self.unwatch_fields(key)
            return
        if due is None:
            due = self._due = new_table(0, self._rng)
        if due.put(key, b"", value.until if parts is None else parts.soonest(value), 0):
            for other in due.sample(_STALE_CHECKS_COUNT):
                if self.table.deadline(other) is None and other != key:
                    due.delete(other)

    def _linger(self, key: bytes, value: Any) -> None:
        """Keep a large hash in its class for a while if it has just lost its last deadline. Call this before storing it.

        A Raft store cannot: the class determines the order of the fields, and with it the digests that its members compare.
        """
        has_lost_deadlines = type(value) is Hash and self._due is not None and self._due.deadline(key) is not None
        if has_lost_deadlines and len(value) > COMPACT_MAX_COUNT and not self.table.logged:
            value.__class__, value.until = LingeringHash, self.now_ms + int(HASH_LINGER_SECONDS * 1000)

    def _expire_parts(self, key: bytes, value: Any, parts: Parts) -> Any:
        expired = parts.expire(value, self.now_ms)
        self._revise(key, value, (parts.command, key, *expired))
        if self._events is not None:
            self._events.happened(self, *parts.event, key)
            if not value:
                self._events.happened(self, "g", "del", key)
        return value or None

    def _revise(self, key: bytes, value: Any, by: Sequence[bytes]) -> None:
        """Store a value after some of its fields expired.

        Expiry is not a write and must not win over a concurrent write on another node, so it is replicated with the record's stamp
        plus one (`hypercache.store.replica.REVISIONS_COUNT`). In stores whose keys expire only by a write of the primary, fields do
        too.
        """
        table, dirty = self.table, self.dirty
        follows = table.stamp_of(key)
        if self._histories is not None:
            self._succeed(key)
        stamp = follows + 1 if self._expires_alone and self._histories is None and dirty is not None else table.next_stamp()
        if value:
            self._linger(key, value)
            table.put(key, value, table.deadline(key) or 0, stamp)
            self._watch_fields(key, value)
            if dirty is not None and self._histories is None and measured(value) >= DELTA_VALUE_MIN_BYTES:
                self.operation_log.note(key, follows, stamp, by)
        else:
            table.delete(key)
            if self._due is not None:
                self._due.delete(key)
            if dirty is not None and not self.alone:
                self._tombstones.bury(slot_of(key), key, stamp)
        if dirty is not None:
            dirty[key] = 0
        elif self.invalidated is not None:
            self.invalidated[key] = 0

    def _expire_some(self) -> tuple[int, int]:
        checked = self.expire_fields()
        return (checked, checked) if checked else super()._expire_some()
