"""Delta queueing for large values: the queue stores deltas, and storage nodes periodically get the full value.

The first change of a value is sent immediately. Later ones wait for the next full write. The interval grows with the value's size,
and ends early once the deltas add up to that size.
"""

from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.limits import DELTA_VALUE_MIN_BYTES, OPERATION_LOG_STEP_BYTES
from hypercache.storage_tier.records import StoredRecord
from hypercache.storage_tier.write_behind._limits import (
    STORAGE_LONG_MAX_SECONDS,
    STORAGE_LONG_MIN_SECONDS,
    STORAGE_LONG_PER_SECOND_BYTES,
)
from hypercache.storage_tier.write_behind.queue import Kind, QueuedChange
from hypercache.store._frozen_record import value_or_frozen

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.store import Store
    from hypercache.store.replica import Record

    Name = tuple[str, bytes, bool]


class _LargeValue(msgspec.Struct):
    """State of a recently changed large value."""

    due: float  # clock time at which the full value may be sent again
    stamp: int  # stamp of its latest queued version; 0 if it has left the queue
    size: int = 0  # approximate total size of its queued deltas, in bytes


class LargeValues:
    """Chooses between a delta and a full record for each change, and schedules the full writes."""

    def __init__(self, bring: Callable[[Name], None], *, clock: IReactorTime) -> None:
        self._send_full = bring  # called when a value is due; must queue the full value or postpone it
        self._clock = clock
        self._tracked: dict[Name, _LargeValue] = {}
        self._due: list[tuple[float, Name]] = []
        self._timer: Any = None
        self.lagging: dict[Name, int] = {}  # by name, the earliest stamp not yet sent to the storage nodes

    def change_for(self, store: Store, key: bytes, record: Record) -> QueuedChange | None:
        """Return the change to queue for a key, or None if this version is already queued."""
        name = (store.name, key, False)
        if record.size < DELTA_VALUE_MIN_BYTES or not store.operation_log.leads_to(key, record.stamp):
            self.forget(name)
            return QueuedChange(0, _full_record(store, key, record))
        state = self._tracked.get(name)
        if state is None:
            return self.full_change(store, key, record)
        if state.stamp == record.stamp:
            return None
        deltas = store.operation_log.deltas(key, state.stamp, record.stamp, merged=False) if state.stamp else None
        if deltas is not None:
            commands = b"".join([each for _, _, each in deltas])
            size = state.size + len(commands) + len(deltas) * OPERATION_LOG_STEP_BYTES
            if size < record.size:
                follows, state.stamp, state.size = state.stamp, record.stamp, size
                self.lagging.setdefault(name, deltas[0][1])
                return QueuedChange(0, StoredRecord(store.name, key, commands, record.deadline, record.stamp), Kind.DELTA, follows)
        elif not state.stamp and self._clock.seconds() < state.due:
            state.stamp, state.size = record.stamp, 0
            self.lagging.setdefault(name, record.stamp)
            return QueuedChange(0, _full_record(store, key, record), Kind.HELD)
        return self.full_change(store, key, record)

    def full_change(self, store: Store, key: bytes, record: Record) -> QueuedChange:
        """Return the full value as a change to send now, and schedule the next full write."""
        name = (store.name, key, False)
        self.lagging.pop(name, None)
        wait = max(STORAGE_LONG_MIN_SECONDS, record.size / STORAGE_LONG_PER_SECOND_BYTES)
        self._schedule(name, record.stamp, min(wait, STORAGE_LONG_MAX_SECONDS))
        return QueuedChange(0, _full_record(store, key, record))

    def send_soon(self, name: Name, stamp: int) -> None:
        """Schedule an immediate full write of a value that the storage nodes have in an older version."""
        self.lagging[name] = stamp
        self._schedule(name, stamp, 0.0)

    def last_due(self, names: Iterable[Name]) -> float:
        """Return the seconds until the last of some held-back values is due."""
        now = self._clock.seconds()
        return float(max([0.0, *(self._tracked[name].due - now for name in names)]))

    def postpone(self, name: Name) -> None:
        """Postpone a full write that is not possible now."""
        state = self._tracked.get(name)
        if state is not None:
            self._schedule(name, state.stamp, STORAGE_LONG_MIN_SECONDS, state.size)

    def acknowledged(self, name: Name) -> None:
        """Record that all storage nodes have the value and it has left the queue."""
        state = self._tracked.get(name)
        if state is not None:
            state.stamp = 0

    def forget(self, name: Name) -> None:
        """Stop tracking a key that was deleted or replaced."""
        if self._tracked.pop(name, None) is not None:
            self.lagging.pop(name, None)

    def stop(self) -> None:
        """Cancel the timer."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    # Internals

    def _schedule(self, name: Name, stamp: int, wait: float, size: int = 0) -> None:
        due = self._clock.seconds() + wait
        self._tracked[name] = _LargeValue(due, stamp, size)
        heappush(self._due, (due, name))
        if self._timer is None or not self._timer.active():
            self._timer = self._clock.callLater(wait, self._on_timer)
        elif self._due[0] == (due, name):
            self._timer.reset(wait)

    def _on_timer(self) -> None:
        now = self._clock.seconds()
        while self._due and self._due[0][0] <= now:
            due, name = heappop(self._due)
            state = self._tracked.get(name)
            if state is None or state.due != due:
                continue
            if name in self.lagging:
                self._send_full(name)
            else:
                del self._tracked[name]
        if self._due and not self._timer.active():
            self._timer = self._clock.callLater(max(0.0, self._due[0][0] - self._clock.seconds()), self._on_timer)


def _full_record(store: Store, key: bytes, record: Record) -> StoredRecord:
    return StoredRecord(store.name, key, value_or_frozen(store, key, record), record.deadline, record.stamp)
