"""Queue of commands that are blocked until the storage tier catches up."""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.resp.execution.local_run import NOT_YET
from hypercache.storage_tier.write_behind._limits import (
    STORAGE_WAITING_LOOK_SECONDS,
    STORAGE_WAITING_MAX_BYTES,
    STORAGE_WAITING_MAX_COUNT,
    STORAGE_WAITING_MAX_SECONDS,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    Done = Callable[[str | None], None]


class _Waiter(msgspec.Struct, eq=False):
    """A blocked command: start time, wake-up deadline (0 for none), size in bytes, readiness check and callback."""

    since: float
    until: float
    size: int
    has_room: Callable[[], bool]
    done: Done


class BlockedWrites:
    """FIFO queue of blocked commands.

    Commands wait as long as the storage tier makes progress. After ``timeout`` without progress, all of them fail, and new ones
    fail immediately until the tier makes progress again.
    """

    def __init__(self, *, timeout: float, trouble: Callable[[], str], clock: IReactorTime) -> None:
        self._timeout = timeout  # seconds without progress before commands fail
        self._trouble = trouble
        self._clock = clock
        self._waiting: deque[_Waiter] = deque()
        self._bytes = 0
        # Since when commands have been waiting without any progress.
        self._blocked_at: float | None = None
        self._timer: Any = None
        self._closed = False

    def __len__(self) -> int:
        return len(self._waiting)

    def wait(self, has_room: Callable[[], bool], done: Done, *, size: int = 0, until: float = 0.0) -> None:
        """Call ``done`` asynchronously: with None once there is space, or with an error reply.

        ``has_room`` is checked after each progress. ``size`` is the number of bytes that the command holds. ``until`` is the clock
        time at which ``done`` is called with `NOT_YET`; 0 for never.
        """
        now = self._clock.seconds()
        if self._blocked_at is None:
            self._blocked_at = now
        error = None
        if self._closed:
            error = "OOM the node is shutting down, and the storage tier does not have everything"
        elif self._is_stalled(now):
            error = self._stalled_error()
        elif self._waiting and (len(self._waiting) >= STORAGE_WAITING_MAX_COUNT or self._bytes + size > STORAGE_WAITING_MAX_BYTES):
            error = "OOM too many commands are waiting for the storage tier"
        if error is not None:
            self._clock.callLater(0, done, error)
            return
        self._waiting.append(_Waiter(now, until, size, has_room, done))
        self._bytes += size
        self._set_timer()

    def poll(self) -> None:
        """Record progress, and resume the commands for which there is space."""
        self._blocked_at = self._clock.seconds() if self._waiting else None
        self._resume_ready()

    def close(self) -> None:
        """Resume all commands; each is then admitted or rejected as usual."""
        self._closed = True
        waiting, self._waiting = self._waiting, deque()
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        for waiter in waiting:
            self._clock.callLater(0, partial(waiter.done, None))

    # Internals

    def _resume_ready(self) -> None:
        # Resume one at a time, so that the next check sees the space that this command used.
        while self._waiting and self._waiting[0].has_room():
            first = self._waiting.popleft()
            self._bytes -= first.size
            self._blocked_at = self._clock.seconds() if self._waiting else None
            first.done(None)

    def _poll(self) -> None:
        """Periodic check: space may have been freed by other means, and waiters may have timed out."""
        self._resume_ready()
        now = self._clock.seconds()
        failed: list[tuple[Done, str]] = []
        still_waiting: deque[_Waiter] = deque()
        for waiter in self._waiting:
            error = self._error_for(waiter, now)
            if error is None:
                still_waiting.append(waiter)
            else:
                failed.append((waiter.done, error))
                self._bytes -= waiter.size
        self._waiting = still_waiting
        for done, error in failed:
            done(error)
        self._set_timer()

    def _error_for(self, waiter: _Waiter, now: float) -> str | None:
        """Return the error reply for a waiter, or None if it keeps waiting."""
        if self._is_stalled(now):
            return self._stalled_error()
        if now >= waiter.since + STORAGE_WAITING_MAX_SECONDS:
            return f"OOM the storage tier is too slow: {STORAGE_WAITING_MAX_SECONDS:g} seconds of waiting freed no memory"
        return NOT_YET if waiter.until and now >= waiter.until else None

    def _is_stalled(self, now: float) -> bool:
        return self._blocked_at is not None and now >= self._blocked_at + self._timeout

    def _stalled_error(self) -> str:
        return f"OOM memory is full, and the storage tier has accepted nothing for {self._timeout:g} seconds: {self._trouble()}"

    def _set_timer(self) -> None:
        if self._waiting and not self._closed and (self._timer is None or not self._timer.active()):
            self._timer = self._clock.callLater(STORAGE_WAITING_LOOK_SECONDS, self._poll)
