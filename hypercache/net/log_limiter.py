"""Log rate limiter for errors that any remote host can trigger. Metrics still count every error."""

from typing import TYPE_CHECKING, Any

from hypercache.limits import REPORTS_SECONDS
from hypercache.net._limits import REPORTS_MAX_COUNT

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime
    from twisted.logger import Logger


class LogLimiter:
    """Logs at most `REPORTS_MAX_COUNT` lines per `REPORTS_SECONDS`, then one line saying that more are suppressed.

    Args:
        what: describes the errors in that last line, such as ``TLS failures of cluster_tls``.
    """

    __slots__ = ("_clock", "_count", "_log", "_what", "_window_end")

    def __init__(self, log: Logger, clock: IReactorTime, what: str) -> None:
        self._log = log
        self._clock = clock
        self._what = what
        self._count = 0
        self._window_end: float = 0.0

    def error(self, text: str, /, **values: Any) -> None:
        """Log an error, unless the limit is reached."""
        if self._admits():
            self._log.error(text, **values)

    def warn(self, text: str, /, **values: Any) -> None:
        """Log a warning, unless the limit is reached."""
        if self._admits():
            self._log.warn(text, **values)

    def _admits(self) -> bool:
        now = self._clock.seconds()
        if now >= self._window_end:
            self._window_end = now + REPORTS_SECONDS
            self._count = 0
        self._count += 1
        if self._count == REPORTS_MAX_COUNT + 1:
            self._log.error(
                "more than {count} {what} within {seconds:g} s: further ones are counted but not logged",
                count=REPORTS_MAX_COUNT,
                what=self._what,
                seconds=REPORTS_SECONDS,
            )
        return self._count <= REPORTS_MAX_COUNT
