"""Values that change in place, and by themselves: parts of them that expire.

A part that has expired is removed by the primary of its slot, when a command looks at the value or in the background, and the other
nodes are told so. Until they hear of it they look past it. So equal stamps mean equal values.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import AMENDED_VALUE_MIN_BYTES
from hypercache.slots import slot_of
from hypercache.store.clock_correction import Corrected
from hypercache.store.replica import new_table
from hypercache.values import measured, type_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.store.table import Table
    from hypercache.values.registry import Parts

_STEP_COUNT: Final = 16
"""Values that one step looks at."""

_LOOKS_COUNT: Final = 2
"""For each value that is new among those with parts that expire so many others are looked at: half of them at most are gone."""


class Parted(Corrected):
    """Records whose values may have parts that expire; the base of `hypercache.store.Store`, which documents it."""

    __slots__ = ("_due", "_renewed")

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        # When each of these values has a part that expires, as the deadline of its key; None while there was none.
        self._due: Table | None = None
        # By key, the values that were copied since the last frozen copy: they may change.
        self._renewed: dict[bytes, Any] = {}

    @property
    def soonest(self) -> int:
        """No deadline is earlier, of a key or a part of its value, Unix milliseconds."""
        return self.table.soonest if self._due is None else min(self.table.soonest, self._due.soonest)

    def beside_bytes(self) -> int:
        """Return about what the store takes beside its records, in bytes."""
        return super().beside_bytes() + (0 if self._due is None else self._due.used_bytes)

    def release_one(self) -> bool:
        """Free a little of what a flush or a drop took; False where there is nothing to do."""
        return super().release_one() or (self._due is not None and self._due.release(_STEP_COUNT))

    def current(self, key: bytes, value: Any) -> Any:
        """Return a value that is held as it is now: without the parts that have expired; None where nothing is left."""
        parts = type_of(value).parts
        if parts is None or parts.soonest(value) > self.now_ms:
            return value
        if self.owned is not None and not self.owned[slot_of(key)]:
            return parts.left(value, self.now_ms) or None
        return self._expire_parts(key, self._lend(key, value), parts)

    def expire_parts(self, limit: int = _STEP_COUNT) -> int:
        """Remove what has expired of some values whose primary this node is; return how many were looked at."""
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
            elif parts.soonest(value) > self.now_ms:
                due.put(key, b"", parts.soonest(value), 0)
            else:
                self._expire_parts(key, self._lend(key, value), parts)
        return len(keys)

    def unwatch_parts(self, key: bytes) -> None:
        """Hear that nothing of a key's value expires by itself any more."""
        if self._due is not None:
            self._due.delete(key)

    # Inside

    def _lend(self, key: bytes, value: Any) -> Any:
        """Return a value, or what may be changed in its place."""
        if not self.table.copies:
            if self._renewed:
                self._renewed.clear()
            return value
        if value is None or type(value) is bytes or self._renewed.get(key) is value:
            return value
        self._renewed[key] = value = type_of(value).copy(value)
        return value

    def _watch_parts(self, key: bytes, value: Any) -> None:
        """Take note of when a value that is no string, and was put there, has a part that expires."""
        parts = type_of(value).parts
        due = self._due
        if parts is None:
            self.unwatch_parts(key)
            return
        if due is None:
            due = self._due = new_table(0, self._rng)
        if due.put(key, b"", parts.soonest(value), 0):
            for other in due.sample(_LOOKS_COUNT):
                if self.table.deadline(other) is None and other != key:
                    due.delete(other)

    def _expire_parts(self, key: bytes, value: Any, parts: Parts) -> Any:
        gone = parts.expire(value, self.now_ms)
        self._revise(key, value, (parts.command, key, *gone))
        if self._events is not None:
            self._events.happened(self, *parts.event, key)
            if not value:
                self._events.happened(self, "g", "del", key)
        return value or None

    def _revise(self, key: bytes, value: Any, by: Sequence[bytes]) -> None:
        """Take back a value that has changed by itself.

        That is no write: it must not win over one that another node took meanwhile. So it is told under the stamp of the record
        plus one (`hypercache.store.replica.REVISIONS_COUNT`). Where keys expire by a write of their primary alone, parts do, too.
        """
        table, dirty = self.table, self.dirty
        follows = table.stamp_of(key)
        if self._histories is not None:
            self._succeed(key)
        stamp = follows + 1 if self._expires_alone and self._histories is None and dirty is not None else table.next_stamp()
        if value:
            table.put(key, value, table.deadline(key) or 0, stamp)
            self._watch_parts(key, value)
            if dirty is not None and self._histories is None and measured(value) >= AMENDED_VALUE_MIN_BYTES:
                self.operation_log.note(key, follows, stamp, by)
        else:
            table.delete(key)
            if self._due is not None:
                self._due.delete(key)
            if dirty is not None and not self.alone:
                self._tombstones.bury(slot_of(key), key, stamp)
        if dirty is not None:
            dirty[key] = 0
        elif self.lapsed is not None:
            self.lapsed[key] = 0

    def _expire_some(self) -> tuple[int, int]:
        looked = self.expire_parts()
        return (looked, looked) if looked else super()._expire_some()
