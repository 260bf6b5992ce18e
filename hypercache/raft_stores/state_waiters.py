"""Callbacks that wait for the cluster state to satisfy a condition."""

from typing import TYPE_CHECKING

from hypercache.waiters import Waiters

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import ControlState


class StateWaiters(Waiters):
    """The waiting callbacks of one node. ``state`` returns its current cluster state."""

    def __init__(self, state: Callable[[], ControlState], clock: IReactorTime) -> None:
        super().__init__(clock)
        self.state = state

    def when(self, predicate: Callable[[ControlState], bool], then: Callable[[], None], timeout: float) -> None:
        """Call ``then`` once the state satisfies a predicate, or after ``timeout`` seconds."""
        self.wait(lambda: predicate(self.state()), then, timeout)

    def applied(self, state: ControlState) -> None:
        """Wake the waiters that the new current state satisfies, in order."""
        self.check()
