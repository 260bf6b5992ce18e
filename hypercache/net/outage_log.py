"""Outage log: one line when failures start, occasional reminders, and one line on recovery."""

from typing import TYPE_CHECKING, Any

from twisted.logger import LogLevel

from hypercache.net._limits import OUTAGE_CHANGED_SECONDS, OUTAGE_REPEATED_SECONDS

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime
    from twisted.logger import Logger


class Outage:
    """Receives the outcome of each attempt and logs the changes.

    The same reason is logged again after `OUTAGE_REPEATED_SECONDS`. A different reason or a new outage is logged after
    `OUTAGE_CHANGED_SECONDS`, so that flapping cannot flood the log either.

    Args:
        fails: the failure text, such as ``the storage tier cannot be read``.
        works: the recovery text, such as ``the storage tier can be read again``.

    Attributes:
        failing: whether the last attempt failed.
    """

    __slots__ = ("_clock", "_count", "_fails", "_level", "_log", "_logged_at", "_reason", "_works", "failing")

    def __init__(self, log: Logger, clock: IReactorTime, fails: str, works: str) -> None:
        self._log = log
        self._clock = clock
        self._fails = fails
        self._works = works
        # The last failure line's reason, time and level (None once recovery is logged), and the failures since that line.
        self._reason = ""
        self._logged_at: float | None = None
        self._level: Any = None
        self._count = 0
        self.failing = False

    def failed(self, reason: object, level: Any = LogLevel.warn) -> None:
        """Record a failed attempt."""
        now = self._clock.seconds()
        text = " ".join(str(reason).split())
        wait = OUTAGE_REPEATED_SECONDS if self.failing and text == self._reason else OUTAGE_CHANGED_SECONDS
        self.failing = True
        self._count += 1
        if self._logged_at is not None and now < self._logged_at + wait:
            return
        more = f" ({self._count} times since the last report)" if self._count > 1 else ""
        self._log.emit(level, "{fails}: {reason}{more}", fails=self._fails, reason=text, more=more)
        self._reason, self._logged_at, self._level, self._count = text, now, level, 0

    def worked(self) -> None:
        """Record a successful attempt."""
        if not self.failing:
            return
        self.failing = False
        if self._level is not None:
            self._log.emit(min(self._level, LogLevel.info), "{works}", works=self._works)
            self._level = None
