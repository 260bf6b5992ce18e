"""Lets the calls of one process share a computation when the server cannot pass its result on."""

from __future__ import annotations

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from .forking import ProcessState
from .invalidations import own_invalidations
from .keys import Tag
from .limits import FILL_LEASE_MAX_SECONDS, UNSTORED_RESULTS_MAX_COUNT

_enclosing: Final[ContextVar[frozenset[Computation]]] = ContextVar("hypercache_computations", default=frozenset())


class Computation:
    """One computation of a key's value."""

    def __init__(self, key: str, tags: Sequence[Tag], seconds: float) -> None:
        self.key = key
        self.deadline = time.monotonic() + seconds  # like a lease, it is not waited for after this time
        self.ended_at = math.inf  # when the function returned
        self.data: Future[bytes | None] = Future()  # the serialized value; None if the waiters must try again
        self.data.set_running_or_notify_cancel()  # so that a cancelled waiter cannot cancel it
        self._names = (key, *tags)
        self._invalidations = own_invalidations.count

    def serves(self, began: float) -> bool:
        """Return whether a call may use the value: it began before the function returned, and no own invalidation intervened."""
        return began < self.ended_at and not own_invalidations.include(self._names, self._invalidations)


@contextmanager
def running(computations: Iterable[Computation]) -> Iterator[None]:
    """Mark the code that performs these computations, including the tasks that it starts."""
    outer = _enclosing.get()
    _enclosing.set(outer.union(computations))
    try:
        yield
    finally:
        # Unlike `reset`, this also works when the garbage collector closes a coroutine in another context.
        _enclosing.set(outer)


class Computations(ProcessState):
    """The computations of this process for one cache."""

    def _reset(self) -> None:
        self._lock = threading.RLock()
        self._running: dict[str, Computation] = {}  # the latest of each key
        # Oldest first. A concurrent call may still be waiting for its timeout when the computation ends.
        self._unstored: OrderedDict[str, Computation] = OrderedDict()

    def is_recursive(self, key: str) -> bool:
        """Return whether the caller is part of the computation of a key, so that it would wait for itself."""
        return self._running.get(key) in _enclosing.get()

    def unstored(self, key: str, since: float) -> Computation | None:
        """Return a computation that has ended after ``since``, and whose value was not stored."""
        ended = self._unstored.get(key)
        return ended if ended is not None and ended.serves(since) else None

    def start(self, new: Computation) -> Computation:
        """Register a computation, and return it. The caller must `end` it."""
        with self._lock:
            self._running[new.key] = new
            self._prune()
        return new

    def join(self, new: Computation, since: float) -> Computation:
        """Return a computation of the same key that has been running after ``since``, or else `start` the new one."""
        with self._lock:
            other = self._running.get(new.key)
            if other is not None and time.monotonic() < other.deadline and other.serves(since):
                return other
            return self.unstored(new.key, since) or self.start(new)

    def end(self, computation: Computation, data: bytes | None, *, keeps: bool = False) -> None:
        """Pass a value to the waiters. With ``keeps``, it stays available to the calls that it `serves`."""
        key = computation.key
        with self._lock:
            if self._running.get(key) is computation:
                del self._running[key]
            self._unstored.pop(key, None)
            if data is not None and keeps:
                self._unstored[key] = computation
                self._prune()
            computation.data.set_result(data)

    def _prune(self) -> None:
        unstored, oldest = self._unstored, time.monotonic() - FILL_LEASE_MAX_SECONDS
        while unstored and (len(unstored) > UNSTORED_RESULTS_MAX_COUNT or next(iter(unstored.values())).ended_at < oldest):
            unstored.popitem(last=False)
