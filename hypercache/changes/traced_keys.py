"""Keeps the trace context of each traced write, by key, until the change is sent to the peers."""

from typing import TYPE_CHECKING

from hypercache.changes._limits import TRACED_KEY_MAX_BYTES, TRACED_KEYS_MAX_COUNT

if TYPE_CHECKING:
    from hypercache.wire.extension import Trace


class TracedKeys:
    """The trace of the last traced write of each key. At the size limit a new entry replaces the oldest.

    Changes of keys longer than `TRACED_KEY_MAX_BYTES` are sent without a trace.

    Attributes:
        traces: maps (store, key) to its trace, oldest first. Usually empty, which is cheap to check.
    """

    __slots__ = ("_limit", "traces")

    def __init__(self, limit: int = TRACED_KEYS_MAX_COUNT) -> None:
        self._limit = limit
        self.traces: dict[tuple[str, bytes], Trace] = {}

    def add(self, store: str, key: bytes, trace: Trace) -> None:
        """Record that a traced request changed a key."""
        traces = self.traces
        traces.pop((store, key), None)
        if len(key) > TRACED_KEY_MAX_BYTES:
            return
        if len(traces) >= self._limit:
            del traces[next(iter(traces))]
        traces[store, key] = trace

    def forget_store(self, store: str) -> None:
        """Drop the keys of a flushed store."""
        for each in [each for each in self.traces if each[0] == store]:
            del self.traces[each]

    def pop_all(self) -> dict[tuple[str, bytes], Trace]:
        """Remove and return all entries."""
        traces, self.traces = self.traces, {}
        return traces
