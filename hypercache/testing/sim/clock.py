"""Virtual time: one event heap, and per-node clocks that drift and jump.

`HeapClock` is the simulation's true time. `NodeClock` stands in for one node's reactor. Both provide `IReactorTime`. Runs are
deterministic: events due at the same time run in the order in which they were scheduled.
"""

from collections.abc import Callable
from functools import partial
from heapq import heapify, heappop, heappush
from typing import Any, Final

from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from zope.interface import implementer

from hypercache._tasks import TaskScheduler

_PENDING: Final = 0
_CALLED: Final = 1
_CANCELLED: Final = 2
_SWEEP_COUNT: Final = 256
_ROUNDING_SECONDS: Final = 1e-9
_BUSY_LOOP_COUNT: Final = 500_000


@implementer(IDelayedCall)
class Timer:
    """A delayed call, as returned by `callLater`."""

    __slots__ = ("__weakref__", "_clock", "arguments", "call", "named", "state", "time")

    def __init__(
        self, clock: HeapClock | NodeClock, time: float, call: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]
    ) -> None:
        self.time = time  # due time in seconds, on its clock
        self.call = call
        self.arguments = arguments
        self.named = named
        self.state = _PENDING
        self._clock = clock

    def getTime(self) -> float:
        """Return the due time in seconds, on its clock."""
        return self.time

    def active(self) -> bool:
        """Return whether the call is still pending."""
        return self.state == _PENDING

    def cancel(self) -> None:
        """Cancel the call. Raises AlreadyCalled or AlreadyCancelled if it is not pending."""
        self._require_active()
        self.state = _CANCELLED
        self._clock.cancelled(self)

    def reset(self, secondsFromNow: float) -> None:  # noqa: N803 - the interface's name
        """Reschedule the call relative to now. Raises AlreadyCalled or AlreadyCancelled if it is not pending."""
        self._require_active()
        self._move(self._clock.seconds() + secondsFromNow)

    def delay(self, secondsLater: float) -> None:  # noqa: N803 - the interface's name
        """Postpone the call. Raises AlreadyCalled or AlreadyCancelled if it is not pending."""
        self._require_active()
        self._move(self.time + secondsLater)

    def fire(self) -> None:
        """Make the call."""
        self.state = _CALLED
        self.call(*self.arguments, **self.named)

    def _move(self, time: float) -> None:
        earlier = time < self.time
        self.time = time
        # A heap entry that is too early is rescheduled when it is popped.
        if earlier:
            self._clock.place(self)

    def _require_active(self) -> None:
        if self.state == _CALLED:
            raise AlreadyCalled
        if self.state == _CANCELLED:
            raise AlreadyCancelled


@implementer(IReactorTime)
class HeapClock:
    """The true time of a simulation."""

    def __init__(self, start: float = 0.0) -> None:
        self._now = start
        self._count = 0
        self._cancelled = 0
        # Entries are ordered by time and sequence number. One without a call holds a `Timer`.
        self._heap: list[tuple[float, int, Callable[..., Any] | None, Any]] = []

    def seconds(self) -> float:
        """Return the time."""
        return self._now

    def callLater(self, delay: float, callable: Callable[..., Any], *args: Any, **kw: Any) -> Timer:  # noqa: A002
        """Schedule a call after ``delay`` seconds."""
        timer = Timer(self, self._now + _checked(delay), callable, args, kw)
        self.place(timer)
        return timer

    def schedule(self, delay: float, call: Callable[..., Any], *arguments: Any) -> None:
        """Schedule a call that cannot be cancelled, which is cheaper than `callLater`."""
        self._count += 1
        heappush(self._heap, (self._now + delay, self._count, call, arguments))

    def getDelayedCalls(self) -> list[Timer]:
        """Return the pending timers, in the order in which they were scheduled."""
        timers = {id(subject): subject for _, _, call, subject in sorted(self._heap, key=_count_of) if call is None}
        return [timer for timer in timers.values() if timer.active()]

    def step(self) -> bool:
        """Run the next event. Return False if there is none."""
        while self._heap:
            if self._run_next():
                return True
        return False

    def run_until(self, time: float) -> None:
        """Run all events due up to ``time`` in order, and set the clock to it. Raises RuntimeError in a busy loop."""
        heap = self._heap
        run_next = self._run_next
        count, checked = 0, self._now
        while heap and heap[0][0] <= time:
            run_next()
            count += 1
            if count == _BUSY_LOOP_COUNT:
                if self._now == checked:
                    raise RuntimeError(f"a busy loop: {count} events ran while no time passed")
                count, checked = 0, self._now
        self._now = max(self._now, time)

    def advance(self, amount: float) -> None:
        """Advance the clock by ``amount`` seconds."""
        self.run_until(self._now + amount)

    def place(self, timer: Timer) -> None:
        """Put a timer on the heap."""
        self._count += 1
        heappush(self._heap, (timer.time, self._count, None, timer))

    def cancelled(self, timer: Timer) -> None:
        """Count a cancelled timer. Its heap entry is removed when popped, or in a sweep once there are many."""
        self._cancelled += 1
        if self._cancelled > _SWEEP_COUNT and self._cancelled * 2 > len(self._heap):
            self._heap[:] = [entry for entry in self._heap if entry[2] is not None or entry[3].state == _PENDING]
            heapify(self._heap)
            self._cancelled = 0

    def _run_next(self) -> bool:
        """Pop the first entry, and return whether it ran a call."""
        when, _, call, subject = heappop(self._heap)
        if call is not None:
            self._now = when
            call(*subject)
            return True
        if subject.state != _PENDING:
            self._cancelled -= subject.state == _CANCELLED
            return False
        if subject.time > when:
            self.place(subject)
            return False
        self._now = when
        subject.fire()
        return True


@implementer(IReactorTime)
class NodeClock:
    """One node's clock, which has its own rate and can jump.

    Timers follow the clock's reading, as in a reactor: a forward jump fires all that become due, and a backward jump delays them.
    The clock starts ``offset`` seconds ahead and advances ``rate`` seconds per true second. ``run`` receives each due call and may
    defer it while the node is paused.
    """

    def __init__(
        self, clock: HeapClock, offset: float = 0.0, rate: float = 1.0, run: Callable[[Callable[[], None]], None] | None = None
    ) -> None:
        self._clock = clock
        self._run = run
        self._rate = rate
        self._base = clock.seconds() + offset
        self._since = clock.seconds()
        self._timers: dict[int, Timer] = {}
        self._stopped = False
        self.task_scheduler = TaskScheduler(self, self.seconds)

    def seconds(self) -> float:
        """Return the clock's reading."""
        return self._base + (self._clock.seconds() - self._since) * self._rate

    def callLater(self, delay: float, callable: Callable[..., Any], *args: Any, **kw: Any) -> Timer:  # noqa: A002
        """Schedule a call after ``delay`` seconds on this clock."""
        timer = Timer(self, self.seconds() + _checked(delay), callable, args, kw)
        self.place(timer)
        return timer

    def getDelayedCalls(self) -> list[Timer]:
        """Return the pending timers."""
        return list(self._timers.values())

    def callInThread(self, function: Callable[..., Any], *args: Any) -> None:
        """Run a thread's work, or the delivery of its result, as the next event."""
        self.callLater(0, function, *args)

    callFromThread = callInThread

    def jump(self, amount: float) -> None:
        """Move the clock forward or back by ``amount`` seconds."""
        self._base += amount
        self._place_all()

    def set_rate(self, rate: float) -> None:
        """Change the clock's rate from now on."""
        self._base, self._since = self.seconds(), self._clock.seconds()
        self._rate = rate
        self._place_all()

    def stop(self) -> None:
        """Cancel all current and future timers, because the node has died."""
        self._stopped = True
        for timer in self._timers.values():
            timer.state = _CANCELLED
        self._timers.clear()

    def place(self, timer: Timer) -> None:
        """Schedule a timer on the true clock."""
        if self._stopped:
            return
        self._timers[id(timer)] = timer
        missing = timer.time - self.seconds()
        # Always advance a little: a timer that rounding made early would otherwise be rescheduled with zero delay for ever.
        self._clock.schedule(max(missing / self._rate, _ROUNDING_SECONDS) if missing > 0 else 0.0, self._on_due, timer)

    def cancelled(self, timer: Timer) -> None:
        """Forget a cancelled timer."""
        self._timers.pop(id(timer), None)

    def _place_all(self) -> None:
        for timer in list(self._timers.values()):
            self.place(timer)

    def _on_due(self, timer: Timer) -> None:
        if timer.state != _PENDING:
            return
        if timer.time > self.seconds():
            self.place(timer)
            return
        if self._run is None:
            del self._timers[id(timer)]
            timer.fire()
        else:
            # It can still be cancelled until it runs, as on a busy reactor.
            self._run(partial(self._fire, timer))

    def _fire(self, timer: Timer) -> None:
        if timer.state != _PENDING:
            return
        if timer.time > self.seconds():
            self.place(timer)
            return
        del self._timers[id(timer)]
        timer.fire()


@implementer(IReactorTime)
class WorkClock:
    """The clock of work that takes time: each reading costs ``step`` seconds. The work's next delayed call is late by as much."""

    def __init__(self, clock: NodeClock, step: float) -> None:
        self._clock = clock
        self._step = step
        self._now = clock.seconds()

    def seconds(self) -> float:
        """Return the time that the work has reached."""
        self._now = max(self._now, self._clock.seconds()) + self._step
        return self._now

    def callLater(self, delay: float, callable: Callable[..., Any], *args: Any, **kw: Any) -> Timer:  # noqa: A002
        """Schedule a call ``delay`` seconds after that time."""
        return self._clock.callLater(delay + max(0.0, self._now - self._clock.seconds()), callable, *args, **kw)

    def getDelayedCalls(self) -> list[Timer]:
        """Return the node's pending timers."""
        return self._clock.getDelayedCalls()


def _checked(delay: float) -> float:
    if delay < 0:
        raise ValueError(f"a delay of {delay:g} s lies in the past")
    return delay


def _count_of(entry: tuple[float, int, Any, Any]) -> int:
    return entry[1]
