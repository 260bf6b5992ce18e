"""Callbacks that wait for a condition, and are woken by the events that can change it instead of polling."""

from functools import partial
from math import inf
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime


def round_end_scheduler(clock: IReactorTime) -> Callable[[Callable[[], object]], object]:
    """Return a function that schedules a call for when the input that is ready has been processed.

    That is the end of the event loop's round (`hypercache.net.reactor.epoll.EpollReactor.call_after_round`) or, with any other
    clock, the end of the reactor iteration.
    """
    schedule: Callable[[Callable[[], object]], object] = getattr(clock, "call_after_round", partial(clock.callLater, 0))
    return schedule


class _Waiter(msgspec.Struct, eq=False):
    is_met: Callable[[], object]
    then: Callable[[], object]
    deadline: float


class Waiters:
    """The callbacks that wait for conditions of one subject. Its owner calls `check` or `check_soon` after each change.

    All share one timer, which is not cancelled when they end: most waits are shorter than a timer costs.

    Attributes:
        waiting: the waiting callbacks, oldest first; read-only.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self.waiting: dict[_Waiter, None] = {}
        self._clock = clock
        self._after_round = round_end_scheduler(clock)
        self._is_check_scheduled = False
        self._timer: IDelayedCall | None = None
        self._timer_at = inf

    def wait(self, is_met: Callable[[], object], then: Callable[[], object], timeout: float = inf) -> None:
        """Call ``then`` once ``is_met`` returns true, which may be at once, or after ``timeout`` seconds."""
        if is_met():
            then()
            return
        deadline = self._clock.seconds() + timeout
        self.waiting[_Waiter(is_met, then, deadline)] = None
        if deadline < self._timer_at:
            self._set_timer(deadline)

    def check(self) -> None:
        """Wake the callbacks whose conditions are met, oldest first."""
        self._is_check_scheduled = False
        for waiter in list(self.waiting):
            # An earlier callback may have woken it, or changed its condition.
            if waiter in self.waiting and waiter.is_met():
                del self.waiting[waiter]
                waiter.then()

    def check_soon(self) -> None:
        """Like `check`, but after the current call has returned: a callback may run a client's next commands."""
        if self.waiting and not self._is_check_scheduled:
            self._is_check_scheduled = True
            self._after_round(self.check)

    def stop(self) -> None:
        """Wake all callbacks, and cancel the timer."""
        self._set_timer(inf)
        self._wake(list(self.waiting))

    def _wake(self, waiters: list[_Waiter]) -> None:
        for waiter in waiters:
            # An earlier callback may have woken it.
            if waiter in self.waiting:
                del self.waiting[waiter]
                waiter.then()

    def _set_timer(self, deadline: float) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer_at = deadline
        self._timer = None if deadline == inf else self._clock.callLater(max(0.0, deadline - self._clock.seconds()), self._expire)

    def _expire(self) -> None:
        now = max(self._timer_at, self._clock.seconds())
        try:
            self._wake([each for each in self.waiting if each.deadline <= now])
        finally:
            self._set_timer(min((each.deadline for each in self.waiting), default=inf))
