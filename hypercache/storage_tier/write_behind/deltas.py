"""Long values that change in small steps: the queue is told the steps, and storage nodes get the whole now and then.

The first change of a value is brought at once. Those that follow wait for the next time, which comes the later the longer the value
is, and sooner where the steps become as long as the value.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.limits import (
    AMENDED_VALUE_MIN_BYTES,
    STORAGE_LONG_MAX_SECONDS,
    STORAGE_LONG_MIN_SECONDS,
    STORAGE_LONG_PER_SECOND_BYTES,
)
from hypercache.resp.replies import bulks
from hypercache.storage_tier.records import StoredRecord
from hypercache.storage_tier.write_behind.queue import Kind, Queued

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store import Store
    from hypercache.store.replica import Record

    Name = tuple[str, bytes, bool]


class _Long(msgspec.Struct):
    """A long value that was told lately."""

    due: float  # when storage nodes may be brought it again, by the clock
    stamp: int  # under which the queue has it, or is about to; 0 where it is gone from there
    size: int = 0  # about how long the steps are together that the queue has of it, in bytes


class LongValues:
    """Says how changes of long values are told, and when those are due that storage nodes do not have as they are."""

    def __init__(self, bring: Callable[[Name], None], *, clock: Any) -> None:
        self._bring = bring  # called with the name of one that is due; it is to be told `whole`, or to be put off
        self._clock = clock
        self._known: dict[Name, _Long] = {}
        self._due: list[tuple[float, Name]] = []
        self._timer: Any = None
        self.lagging: dict[Name, int] = {}  # by name, the earliest stamp that storage nodes are not brought yet

    def told(self, store: Store, key: bytes, record: Record) -> Queued | None:
        """Return what the queue is to be told of a changed key; None where it has been."""
        name = (store.name, key, False)
        if record.size < AMENDED_VALUE_MIN_BYTES or not store.operation_log.leads_to(key, record.stamp):
            self.forget(name)
            return Queued(0, _whole(store, key, record))
        known = self._known.get(name)
        if known is None:
            return self.whole(store, key, record)
        if known.stamp == record.stamp:
            return None
        steps = store.operation_log.steps(key, known.stamp, record.stamp) if known.stamp else None
        if steps is not None:
            size = known.size + sum([each.size for each in steps])
            if size < record.size:
                follows, known.stamp, known.size = known.stamp, record.stamp, size
                self.lagging.setdefault(name, steps[0].stamp)
                commands = b"".join([bulks(each.command) for each in steps if each.command])
                return Queued(0, StoredRecord(store.name, key, commands, record.deadline, record.stamp), Kind.STEPS, follows)
        elif not known.stamp and self._clock.seconds() < known.due:
            known.stamp, known.size = record.stamp, 0
            self.lagging.setdefault(name, record.stamp)
            return Queued(0, _whole(store, key, record), Kind.HELD)
        return self.whole(store, key, record)

    def whole(self, store: Store, key: bytes, record: Record) -> Queued:
        """Return a long value as storage nodes are brought it now."""
        name = (store.name, key, False)
        self.lagging.pop(name, None)
        wait = max(STORAGE_LONG_MIN_SECONDS, record.size / STORAGE_LONG_PER_SECOND_BYTES)
        self._set(name, record.stamp, min(wait, STORAGE_LONG_MAX_SECONDS))
        return Queued(0, _whole(store, key, record))

    def lags(self, name: Name, stamp: int) -> None:
        """Storage nodes do not have a value as the queue has it: bring it soon."""
        self.lagging[name] = stamp
        self._set(name, stamp, 0.0)

    def put_off(self, name: Name) -> None:
        """A value cannot be brought now."""
        known = self._known.get(name)
        if known is not None:
            self._set(name, known.stamp, STORAGE_LONG_MIN_SECONDS, known.size)

    def taken(self, name: Name) -> None:
        """Every storage node has a value as it is, and the queue lets go of it."""
        known = self._known.get(name)
        if known is not None:
            known.stamp = 0

    def forget(self, name: Name) -> None:
        """A key is deleted, or was set anew."""
        if self._known.pop(name, None) is not None:
            self.lagging.pop(name, None)

    def stop(self) -> None:
        """Bring nothing any more."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    # Inside

    def _set(self, name: Name, stamp: int, wait: float, size: int = 0) -> None:
        due = self._clock.seconds() + wait
        self._known[name] = _Long(due, stamp, size)
        heappush(self._due, (due, name))
        if self._timer is None or not self._timer.active():
            self._timer = self._clock.callLater(wait, self._look)
        elif self._due[0] == (due, name):
            self._timer.reset(wait)

    def _look(self) -> None:
        now = self._clock.seconds()
        while self._due and self._due[0][0] <= now:
            due, name = heappop(self._due)
            known = self._known.get(name)
            if known is None or known.due != due:
                continue
            if name in self.lagging:
                self._bring(name)
            else:
                del self._known[name]
        if self._due and not self._timer.active():
            self._timer = self._clock.callLater(max(0.0, self._due[0][0] - self._clock.seconds()), self._look)


def _whole(store: Store, key: bytes, record: Record) -> StoredRecord:
    return StoredRecord(store.name, key, record.value, record.deadline, record.stamp)
