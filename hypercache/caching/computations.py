"""Lets the calls of one process share what the server cannot pass on: a result that was not stored, or an exception.

A computation lists the keys that its nested calls wait for. Before a call waits, it follows these lists from the key's holder, and
computes the value itself if it reaches a computation that it is part of. A chain that leads to another process cannot be followed.
A cycle then requires a batch or recursion, so only such callers stop waiting after 1 s.
"""

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto
from types import TracebackType
from typing import Final
from weakref import WeakValueDictionary

from .forking import ProcessState
from .invalidations import own_invalidations
from .keys import Tag
from .limits import FILL_LEASE_MAX_SECONDS, UNSTORED_RESULTS_MAX_COUNT

_enclosing: Final[ContextVar[frozenset[Computation]]] = ContextVar("hypercache_computations", default=frozenset())


class Computation:
    """One computation of a key's value."""

    def __init__(self, key: str, tags: Sequence[Tag], seconds: float) -> None:
        self.key = key
        self.awaited: list[str] = []  # the keys that calls within the function are waiting for
        self.deadline = time.monotonic() + seconds  # like a lease, it is not waited for after this time
        self.ended_at = math.inf  # when the function returned
        self.data: Future[bytes | None] = Future()  # the serialized value; None if the waiters must try again
        self.data.set_running_or_notify_cancel()  # so that a cancelled waiter cannot cancel it
        self._names = (key, *tags)
        self._invalidations = own_invalidations.count

    def serves(self, began: float) -> bool:
        """Return whether a call may use the value: it began before the function returned, and no own invalidation intervened."""
        return began < self.ended_at and not own_invalidations.include(self._names, self._invalidations)


class Watch:
    """Holds the last failure to compute a key, for as long as a call needs the key. A traceback must not be kept for longer."""

    failed: Computation | None = None
    error: Exception | None = None  # None if the function has returned something that cannot be passed on
    traceback: TracebackType | None = None

    def report(self, computation: Computation, error: Exception | None) -> None:
        """Record a failure."""
        computation.ended_at = min(computation.ended_at, time.monotonic())
        self.error, self.traceback, self.failed = error, None if error is None else error.__traceback__, computation


class Deadlock(Enum):
    """Whether the holder of a lease waits, directly or through others, for a computation that the caller is part of."""

    NO = auto()
    POSSIBLE = auto()  # another process is involved, and the caller is recursive or holds the leases of a batch
    CERTAIN = auto()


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
        self._watches: WeakValueDictionary[str, Watch] = WeakValueDictionary()

    def watch(self, key: str) -> Watch:
        """Return the object through which the current calls for a key learn of a failure."""
        with self._lock:
            return self._watches.setdefault(key, Watch())

    def is_running(self, key: str) -> bool:
        """Return whether this process is computing a key."""
        return key in self._running

    @contextmanager
    def waiting(self, key: str) -> Iterator[Deadlock]:
        """Record that the caller waits for a key, and yield whether that is a deadlock."""
        enclosing = [each for each in _enclosing.get() if not each.data.done()]
        with self._lock:
            deadlock = self._deadlock(key, enclosing) if enclosing else Deadlock.NO
            waiters = [] if deadlock is Deadlock.CERTAIN else enclosing
            for each in waiters:
                each.awaited.append(key)
        try:
            yield deadlock
        finally:
            with self._lock:
                for each in waiters:
                    each.awaited.remove(key)

    def _deadlock(self, key: str, enclosing: list[Computation]) -> Deadlock:
        pending, seen, is_remote, own = [key], {key}, False, set(enclosing)
        while pending:
            holder = self._running.get(pending.pop())
            if holder in own:
                return Deadlock.CERTAIN
            is_remote |= holder is None
            awaited = set(() if holder is None else holder.awaited) - seen
            seen |= awaited
            pending += awaited
        # Functions that hold one lease each can only wait for each other if they are recursive.
        functions = [each.rpartition(":")[0] for each in (key, *(each.key for each in enclosing))]
        return Deadlock.POSSIBLE if is_remote and len(set(functions)) < len(functions) else Deadlock.NO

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
