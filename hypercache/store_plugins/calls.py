"""Calls into a store plug-in, so that an exception harms only that plug-in."""

from __future__ import annotations

from operator import methodcaller
from typing import TYPE_CHECKING, Any

from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.net.log_limiter import LogLimiter

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

_log = Logger()


class PluginCalls:
    """Calls the methods of one plug-in's objects through ``timed``, which takes the method and its arguments."""

    def __init__(self, name: str, clock: IReactorTime, timed: Callable[..., Any]) -> None:
        self.name = name
        self._timed = timed
        self._log = LogLimiter(_log, clock, f"failures of the plug-in {name}")

    def attempt(self, method: str, function: Callable[..., Any], *arguments: Any) -> tuple[bool, Any]:
        """Return True and the function's result, or log its exception under the name ``method`` and return False and None."""
        try:
            return True, self._timed(function, *arguments)
        except (Exception, SystemExit):  # noqa: BLE001 - a plug-in may raise anything
            failure = Failure()  # type: ignore[no-untyped-call]
            self._log.error("{method} of the plug-in {name} failed", method=method, name=self.name, log_failure=failure)
            return False, None

    def attempt_method(self, target: Any, method: str, *arguments: Any) -> tuple[bool, Any]:
        """Like `attempt`, for a method that may be missing."""
        return self.attempt(method, methodcaller(method, *arguments), target)

    def complain(self, problem: str) -> None:
        """Log a mistake of the plug-in."""
        self._log.error("the plug-in {name} {problem}", name=self.name, problem=problem)
