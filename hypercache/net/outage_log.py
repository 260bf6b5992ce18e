"""Of what fails for a while the log gets one line at the beginning, one now and then, and one at the end."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.logger import LogLevel

from hypercache.limits import OUTAGE_CHANGED_SECONDS, OUTAGE_REPEATED_SECONDS

if TYPE_CHECKING:
    from twisted.logger import Logger


class Outage:
    """Hears of each attempt, and tells of what changes.

    A line about the same reason follows another one after `OUTAGE_REPEATED_SECONDS`, one about another reason or a new outage after
    `OUTAGE_CHANGED_SECONDS`: what fails every other time fills no log either.

    Args:
        fails: says what fails: ``the storage tier cannot be read``.
        works: says that it does again: ``the storage tier can be read again``.

    Attributes:
        failing: whether the last attempt failed.
    """

    __slots__ = ("_clock", "_count", "_fails", "_level", "_log", "_reason", "_told_at", "_works", "failing")

    def __init__(self, log: Logger, clock: Any, fails: str, works: str) -> None:
        self._log = log
        self._clock = clock
        self._fails = fails
        self._works = works
        # Of the last line: what it said, and when; its level while the log says that it fails; the failures since.
        self._reason = ""
        self._told_at: float | None = None
        self._level: Any = None
        self._count = 0
        self.failing = False

    def failed(self, reason: object, level: Any = LogLevel.warn) -> None:
        """Take note that it did not work."""
        now = self._clock.seconds()
        shown = " ".join(str(reason).split())
        wait = OUTAGE_REPEATED_SECONDS if self.failing and shown == self._reason else OUTAGE_CHANGED_SECONDS
        self.failing = True
        self._count += 1
        if self._told_at is not None and now < self._told_at + wait:
            return
        more = f" ({self._count} times since this was last said)" if self._count > 1 else ""
        self._log.emit(level, "{fails}: {reason}{more}", fails=self._fails, reason=shown, more=more)
        self._reason, self._told_at, self._level, self._count = shown, now, level, 0

    def worked(self) -> None:
        """Take note that it worked."""
        if not self.failing:
            return
        self.failing = False
        if self._level is not None:
            self._log.emit(min(self._level, LogLevel.info), "{works}", works=self._works)
            self._level = None
