"""Slows down the clients that write the keys of a subscription which has fallen behind (docs/internals/write-throttling.md).

While a backlog is closed, the node's commands run in Python. The check precedes routing, so it covers stores of every consistency
level. A write waits if one of its keys has a prefix of a closed backlog, and EXEC waits if one of its commands would. A script
that may write also waits if it declares no keys, or if its connection's scripts have written such keys since the backlog closed.
Blocking commands never wait.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import FORWARD_TIMEOUT_SECONDS, FORWARD_WAIT_SHARE
from hypercache.resp.execution.local_run import NOT_YET
from hypercache.resp.execution.pause import writes_of
from hypercache.resp.placement import key_positions
from hypercache.store_plugins._limits import CHANGED_KEYS_LAG_SECONDS
from hypercache.waiters import Waiters

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.store_plugins.backlog import Backlog

    Resume = Callable[[str | None], None]

_TURN_MIN_SECONDS: Final = 0.002
"""The work that a client may add in one turn, however many wait. Shorter turns would cost as much as their writes."""
_FORWARDED_TURN_MIN_SECONDS: Final = 0.02
"""The same for a forwarded message, which may stand for many clients, and is sent again unless it ends in time."""
_RELEASE_SECONDS: Final = 0.003
"""`WriteThrottle.release` starts no further turn after this time."""


class WriteThrottle:
    """The writes that wait for the subscriptions of one node (`hypercache.resp.contracts.Throttle`).

    A backlog is *closed* from the write that fills it until it has room and nothing waits for it. Writes to its keys then queue,
    and get *turns* in which they add a limited amount of work.

    Args:
        timer: returns monotonic seconds.
        forward_timeout: the seconds for which other nodes wait for the replies to forwarded commands.
    """

    def __init__(
        self,
        server: ServerContext,
        clock: IReactorTime,
        timer: Callable[[], float],
        forward_timeout: float = FORWARD_TIMEOUT_SECONDS,
    ) -> None:
        self._server = server
        self._clock = clock
        self._timer = timer
        self._forward_seconds = forward_timeout * FORWARD_WAIT_SHARE
        self._closed: dict[Backlog, None] = {}
        # Forwarded writes lose their place when they time out, so in one queue the node's own clients could starve them.
        self._own, self._forwarded = Waiters(clock), Waiters(clock)
        self._is_own_first = False
        self._may_wake = False  # true only during `release`, between turns
        self._release_until = 0.0
        self._turn_seconds: float | None = None  # the work that the current turn may still add; None outside a turn
        self._is_stopped = False

    @property
    def is_active(self) -> bool:
        """Whether a backlog is closed, so that `release` must be called after each step of the observers."""
        return bool(self._closed)

    def add(self, backlog: Backlog, key: bytes, size: int) -> bool:
        """Count a changed key, in the middle of its change. Returns whether that has closed the backlog."""
        seconds = backlog.add(key, size)
        if self._turn_seconds is None:
            must_close = backlog.is_full
        else:
            self._turn_seconds -= seconds
            backlog.credit -= seconds
            must_close = self._turn_seconds <= 0 or not backlog.has_room
        if backlog in self._closed:
            if (caller := self._server.scripting.caller) is not None:
                backlog.script_callers.add(caller)
        elif must_close and not self._is_stopped:
            self._set_closed(self._closed | {backlog: None})
            return True
        return False

    def delay(self, session: Session, entry: Command, request: list[bytes]) -> Callable[[Resume], None] | None:
        """Return the function that starts a command's wait; None if it may run now."""
        writes = writes_of(session, entry, request)
        if not writes or entry.blocks is not None:
            return None
        # A transaction may select other stores.
        is_anywhere = session.transaction is not None and session.transaction.selected is not None
        backlogs = [
            backlog
            for backlog in self._closed
            if (is_anywhere or backlog.store == session.store.name) and any(_adds_to(backlog, session, *each) for each in writes)
        ]
        return partial(self._wait, session, backlogs) if backlogs else None

    def release(self) -> None:
        """Give turns to waiting writes as far as there is room, and open the backlogs that no longer need to be closed."""
        for backlog in self._closed:
            backlog.promised = 0.0
        self._release_until = self._timer() + _RELEASE_SECONDS
        self._is_own_first = not self._is_own_first
        self._may_wake = any(backlog.has_room for backlog in self._closed)
        try:
            for queue in (self._own, self._forwarded) if self._is_own_first else (self._forwarded, self._own):
                if self._may_wake:
                    queue.check()
        finally:
            self._may_wake = False
        closed = {backlog: None for backlog in self._closed if backlog.waiter_count or backlog.is_full}
        for backlog in self._closed.keys() - closed.keys():
            backlog.promised = 0.0
            backlog.script_callers.clear()
        self._set_closed(closed)

    def stop(self) -> None:
        """End all waits, and start no more."""
        self._is_stopped = True
        self._set_closed({})
        self._own.stop()
        self._forwarded.stop()

    def _set_closed(self, closed: dict[Backlog, None]) -> None:
        self._closed = closed
        self._server.admission.throttle_with(self if closed else None)

    def _wait(self, session: Session, backlogs: list[Backlog], resume: Resume) -> None:
        self._count(session, backlogs, 1)
        self._server.stats.throttled_writes += 1

        def has_room() -> bool:
            return self._may_wake and all(backlog.has_room for backlog in backlogs)

        wake = partial(self._wake, session, backlogs, resume)
        if session.forwarded:
            now = self._clock.seconds()
            session.held_until = session.held_until or now + self._forward_seconds
            self._forwarded.wait(has_room, wake, session.held_until - now)
        else:
            self._own.wait(has_room, wake)

    def _count(self, session: Session, backlogs: list[Backlog], change: int) -> None:
        self._server.admission.throttled_count += change
        for backlog in backlogs:
            backlog.waiter_count += change
        link: Any = session.origin_link
        if link is not None:
            link.held_count += change

    def _wake(self, session: Session, backlogs: list[Backlog], resume: Resume) -> None:
        self._count(session, backlogs, -1)
        link: Any = session.origin_link
        if session.forwarded and (not self._may_wake or (link is not None and link.ended)):
            # The sender repeats this command and the later ones of its message, if it still waits for them.
            session.interruption = lambda: NOT_YET
            resume(NOT_YET)
        elif self._may_wake:
            self._give_turn(session, backlogs, resume)
        else:
            resume(None)

    def _give_turn(self, session: Session, backlogs: list[Backlog], resume: Resume) -> None:
        """Open the backlogs that have room, and let a connection run until it has used its part of that room."""
        closed, requests = self._closed, list(session.held_requests)
        minimum = _FORWARDED_TURN_MIN_SECONDS if session.forwarded else _TURN_MIN_SECONDS
        share = max(minimum, CHANGED_KEYS_LAG_SECONDS / (1 + self._server.admission.throttled_count))
        self._may_wake, self._turn_seconds = False, share
        self._set_closed({backlog: None for backlog in closed if not backlog.has_room})
        try:
            resume(None)
        finally:
            if self._turn_seconds == share and not session.closing:
                # The writes have gone to a Raft log or to another node.
                size = sum(sum(map(len, request)) for request in requests)
                for backlog in backlogs:
                    backlog.promise(len(requests), size)
            self._turn_seconds = None
            self._set_closed(closed | self._closed)
        self._may_wake = self._timer() < self._release_until and any(backlog.has_room for backlog in self._closed)


def _adds_to(backlog: Backlog, session: Session, entry: Command, request: list[bytes]) -> bool:
    """Return whether a write concerns a backlog. A script may write keys that it does not declare."""
    positions = key_positions(entry, request)
    if entry.runs_script and (not positions or session in backlog.script_callers):
        return True
    return any(request[position].startswith(backlog.prefixes) for position in positions if position < len(request))
