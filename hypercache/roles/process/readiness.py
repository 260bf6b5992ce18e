"""Waits at start-up until the node can serve, before readiness is logged and reported to the service manager."""

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.limits import READY_POLL_SECONDS
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.roles.process._limits import READY_REPORT_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

_log = Logger()


class ReadinessWait:
    """Fires `done` when the process is ready, or has made no progress towards that for too long.

    The limit lets a cluster be started one node at a time: the first node has no majority until the second one runs.
    ``/health/ready`` has no such limit.

    Args:
        reason: returns why the process is not ready; empty if it is. A different text counts as progress.
        timeout: returns how long to wait without progress in the current situation, in seconds.
    """

    def __init__(self, reason: Callable[[], str], timeout: Callable[[], float], clock: IReactorTime) -> None:
        self.done: Deferred[None] = Deferred()
        self._reason = reason
        self._timeout = timeout
        self._clock = clock
        self._seen = ("", 0.0)
        self._progress_at = self._reported_at = 0.0
        self._polling = PeriodicTask(self._poll, clock)

    def start(self) -> None:
        """Begin to wait; `done` fires at once if the process is ready."""
        self._polling.start(READY_POLL_SECONDS)

    def stop(self) -> None:
        """Stop waiting without firing `done`."""
        self._polling.stop()

    def _poll(self) -> None:
        now, reason, timeout = self._clock.seconds(), self._reason(), self._timeout()
        if reason:
            if not self._seen[0] or now - self._reported_at >= READY_REPORT_SECONDS:
                self._reported_at = now
                _log.info("the ports are open; waiting to serve because {reason}", reason=reason)
            if (reason, timeout) != self._seen:
                self._seen, self._progress_at = (reason, timeout), now
            if now - self._progress_at < timeout:
                return
            _log.warn(
                "start-up ends after {timeout:g} s without progress; /health/ready answers 503 while {reason}",
                timeout=timeout,
                reason=reason,
            )
        self.stop()
        self.done.callback(None)
