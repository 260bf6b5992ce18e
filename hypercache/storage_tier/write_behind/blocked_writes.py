"""Commands that wait for room: until the storage tier has taken some of what it is to have."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.limits import (
    STORAGE_WAITING_LOOK_SECONDS,
    STORAGE_WAITING_MAX_BYTES,
    STORAGE_WAITING_MAX_COUNT,
    STORAGE_WAITING_MAX_SECONDS,
)
from hypercache.resp.execution.local_run import NOT_YET

if TYPE_CHECKING:
    from collections.abc import Callable

    Done = Callable[[str | None], None]


class _Waiting(msgspec.Struct, eq=False):
    """Who waits: since when, until when it wants to hear of it in any case (0: never), how much it holds, and whom to tell."""

    since: float
    until: float
    size: int
    has_room: Callable[[], bool]
    done: Done


class Room:
    """Who waits, in the order of their coming.

    As long as the storage tier takes something there is hope, and who waits is patient. Once it has taken nothing for ``timeout``,
    everybody is refused, and at once, until it does again.
    """

    def __init__(self, *, timeout: float, trouble: Callable[[], str], clock: Any) -> None:
        self._timeout = timeout  # how long the storage tier may take nothing, in seconds
        self._trouble = trouble
        self._clock = clock
        self._waiting: deque[_Waiting] = deque()
        self._bytes = 0
        # Since when somebody has waited, and nothing was taken.
        self._blocked_at: float | None = None
        self._timer: Any = None
        self._closed = False

    def __len__(self) -> int:
        return len(self._waiting)

    def wait(self, has_room: Callable[[], bool], done: Done, *, size: int = 0, until: float = 0.0) -> None:
        """Call ``done`` with None once there is room, with an error line where there will be none; never before this has returned.

        ``has_room``: asked when something was taken. ``size``: how many bytes wait with it. ``until``: when ``done`` is to be
        called with `NOT_YET` in any case, by the clock; 0 for never.
        """
        now = self._clock.seconds()
        if self._blocked_at is None:
            self._blocked_at = now
        line = None
        if self._closed:
            line = "OOM the node is shutting down, and the storage tier does not have everything"
        elif self._is_stuck(now):
            line = self._stuck_line()
        elif self._waiting and (len(self._waiting) >= STORAGE_WAITING_MAX_COUNT or self._bytes + size > STORAGE_WAITING_MAX_BYTES):
            line = "OOM too much waits already for the storage tier to take something"
        if line is not None:
            self._clock.callLater(0, done, line)
            return
        self._waiting.append(_Waiting(now, until, size, has_room, done))
        self._bytes += size
        self._set_timer()

    def look(self) -> None:
        """Something was taken: let those go on for whom there is room."""
        self._blocked_at = self._clock.seconds() if self._waiting else None
        self._serve()

    def close(self) -> None:
        """Let everybody go: what they do then is refused where it must be."""
        self._closed = True
        waiting, self._waiting = self._waiting, deque()
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        for each in waiting:
            self._clock.callLater(0, partial(each.done, None))

    # Inside

    def _serve(self) -> None:
        # One by one, so that the next sees what this one takes.
        while self._waiting and self._waiting[0].has_room():
            first = self._waiting.popleft()
            self._bytes -= first.size
            self._blocked_at = self._clock.seconds() if self._waiting else None
            first.done(None)

    def _look_again(self) -> None:
        """Something else may have made room; and nobody waits for ever."""
        self._serve()
        now = self._clock.seconds()
        over: list[tuple[Done, str]] = []
        patient: deque[_Waiting] = deque()
        for each in self._waiting:
            line = self._verdict(each, now)
            if line is None:
                patient.append(each)
            else:
                over.append((each.done, line))
                self._bytes -= each.size
        self._waiting = patient
        for done, line in over:
            done(line)
        self._set_timer()

    def _verdict(self, each: _Waiting, now: float) -> str | None:
        """Return what who waits is told now; None where it goes on waiting."""
        if self._is_stuck(now):
            return self._stuck_line()
        if now >= each.since + STORAGE_WAITING_MAX_SECONDS:
            return f"OOM the storage tier is too slow: {STORAGE_WAITING_MAX_SECONDS:g} seconds have made no room"
        return NOT_YET if each.until and now >= each.until else None

    def _is_stuck(self, now: float) -> bool:
        return self._blocked_at is not None and now >= self._blocked_at + self._timeout

    def _stuck_line(self) -> str:
        return f"OOM there is no room, and the storage tier has taken nothing for {self._timeout:g} seconds: {self._trouble()}"

    def _set_timer(self) -> None:
        if self._waiting and not self._closed and (self._timer is None or not self._timer.active()):
            self._timer = self._clock.callLater(STORAGE_WAITING_LOOK_SECONDS, self._look_again)
