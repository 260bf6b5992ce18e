"""Lets the handler of an HTTP request continue as a task of the scheduler (`hypercache._tasks`)."""

from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hypercache._tasks import Task, scheduler_of

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime


def next_slice(clock: IReactorTime, rest: float = 0.0) -> Deferred[None]:
    """Return a Deferred that fires in a time slice, after ``rest`` seconds."""
    turn: Deferred[None] = Deferred()
    Task(scheduler_of(clock), "monitoring", partial(turn.callback, None)).schedule(rest)
    return turn
