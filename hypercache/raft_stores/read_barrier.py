"""Holds the reads of raft stores until they are linearizable, and until the keys that are due have expired."""

from math import inf
from typing import TYPE_CHECKING, Final

from hypercache.errors import BusyError
from hypercache.limits import EXPIRY_TICK_SECONDS
from hypercache.raft_stores.batches import batch_entry
from hypercache.serving import Verdict

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.raft_stores.gateway import Log

    Done = Callable[[Failure | None], None]

_EXPIRY_DELAY_MS: Final = int(EXPIRY_TICK_SECONDS * 1000)


class ReadBarrier:
    """Waits for the read index, and then for an entry that expires overdue keys.

    Keys expire only with a log entry. The leader proposes one in time, but a new leader may serve reads before its first.

    Args:
        is_due: returns whether an entry with a time, in Unix milliseconds, would expire a key.
        wall: returns Unix seconds.
    """

    def __init__(self, log: Log, clock: IReactorTime, is_due: Callable[[int], bool], wall: Callable[[], float]) -> None:
        self._log = log
        self._clock = clock
        self._is_due = is_due
        self._wall = wall
        self._reading: dict[Done, float] = {}  # the callbacks that wait for the read index, with the time of their request
        self._expiring: list[Done] = []  # those that wait for the entry
        self._expired_at = -inf

    @property
    def is_busy(self) -> bool:
        """Whether reads are waiting."""
        return bool(self._reading or self._expiring)

    def wait(self, done: Done) -> None:
        """Call ``done`` later, with None once the stores may be read."""
        self._reading[done] = self._clock.seconds()
        self._log.read().addBoth(self._indexed, done)

    def abandon(self, decide: Callable[[float], Verdict], failure: Failure) -> None:
        """Fail the reads that ``decide`` refuses, given the time at which they began."""
        for done, began in list(self._reading.items()):
            if decide(began) is Verdict.REFUSE and self._reading.pop(done, None) is not None:
                done(failure)

    def _indexed(self, failure: Failure | None, done: Done) -> None:
        if self._reading.pop(done, None) is None:
            return
        # If this clock is ahead of the leader's, keys look overdue all the time.
        is_recent = self._clock.seconds() - self._expired_at < EXPIRY_TICK_SECONDS
        if failure is not None or is_recent or not self._is_due(int(self._wall() * 1000) - _EXPIRY_DELAY_MS):
            done(failure)
            return
        self._expiring.append(done)
        if len(self._expiring) == 1:
            self._log.propose(batch_entry([])).addCallback(lambda _: None).addBoth(self._expired)

    def _expired(self, failure: Failure | None) -> None:
        waiting, self._expiring = self._expiring, []
        # A log that accepts no entries, because its disk is full, must still serve reads.
        if failure is None or failure.check(BusyError):
            self._expired_at, failure = self._clock.seconds(), None
        for done in waiting:
            done(failure)
