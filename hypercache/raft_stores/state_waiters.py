"""Callbacks that wait for the cluster state to satisfy a condition."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import ControlState


class _Waiter(msgspec.Struct, eq=False):
    """A callback that waits for a cluster state."""

    predicate: Callable[[ControlState], bool]
    then: Callable[[], None]
    timer: Any = None


class StateWaiters:
    """The waiting callbacks of one node. ``state`` returns its current cluster state."""

    def __init__(self, state: Callable[[], ControlState], clock: IReactorTime) -> None:
        self.state = state
        self._clock = clock
        self._waiting: dict[_Waiter, None] = {}

    def when(self, predicate: Callable[[ControlState], bool], then: Callable[[], None], timeout: float) -> None:
        """Call ``then`` once the state satisfies a predicate, or after ``timeout`` seconds."""
        if predicate(self.state()):
            then()
            return
        waiter = _Waiter(predicate, then)
        self._waiting[waiter] = None
        waiter.timer = self._clock.callLater(timeout, self._end, waiter)

    def applied(self, state: ControlState) -> None:
        """Wake the waiters that a new state satisfies, in order."""
        for waiter in [each for each in self._waiting if each.predicate(state)]:
            self._end(waiter)

    def stop(self) -> None:
        """Wake all waiters."""
        for waiter in list(self._waiting):
            self._end(waiter)

    def _end(self, waiter: _Waiter) -> None:
        if waiter in self._waiting:
            del self._waiting[waiter]
            if waiter.timer.active():
                waiter.timer.cancel()
            waiter.then()
