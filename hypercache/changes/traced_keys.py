"""Keeps the trace context of each traced write, by key, until the change is sent to the peers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.limits import TRACED_KEY_MAX_BYTES, TRACED_KEYS_MAX_COUNT

if TYPE_CHECKING:
    from hypercache.wire.extension import Trace


class TracedKeys:
    """The trace of the last traced write of each key. At the size limit a new entry replaces the oldest.

    Changes of keys longer than `TRACED_KEY_MAX_BYTES` are sent without a trace.

    Attributes:
        held: maps (store, key) to its trace, oldest first. Usually empty, which is cheap to check.
    """

    __slots__ = ("_limit", "held")

    def __init__(self, limit: int = TRACED_KEYS_MAX_COUNT) -> None:
        self._limit = limit
        self.held: dict[tuple[str, bytes], Trace] = {}

    def add(self, store: str, key: bytes, trace: Trace) -> None:
        """Record that a traced request changed a key."""
        held = self.held
        held.pop((store, key), None)
        if len(key) > TRACED_KEY_MAX_BYTES:
            return
        if len(held) >= self._limit:
            del held[next(iter(held))]
        held[store, key] = trace

    def forget_store(self, store: str) -> None:
        """Drop the keys of a flushed store."""
        for each in [each for each in self.held if each[0] == store]:
            del self.held[each]

    def take(self) -> dict[tuple[str, bytes], Trace]:
        """Remove and return all entries."""
        traces, self.held = self.held, {}
        return traces
