"""Calls into a store plug-in, so that an exception harms only that plug-in."""

from inspect import isgenerator
from typing import TYPE_CHECKING, Any

from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache._hook_results import started
from hypercache.limits import REPORTS_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

_log = Logger()


class PluginCalls:
    """Calls the methods of one plug-in's objects through ``timed``, which takes the method and its arguments."""

    def __init__(self, name: str, clock: IReactorTime, timed: Callable[..., Any]) -> None:
        self.name = name
        self._timed = timed
        self._clock = clock
        self._quiet_until: dict[str, float] = {}  # by method; its problems are logged once per `REPORTS_SECONDS`

    def attempt(self, method: str, function: Callable[..., Any], *arguments: Any) -> tuple[bool, Any]:
        """Return True and the function's result, or log its exception under the name ``method`` and return False and None."""
        try:
            return True, self._timed(function, *arguments)
        except Exception, SystemExit:  # noqa: BLE001 - a plug-in may raise anything
            self.complain(method, "failed", Failure())  # type: ignore[no-untyped-call]
            return False, None

    def attempt_method(self, target: Any, method: str, *arguments: Any, may_yield: bool = False) -> tuple[bool, Any]:
        """Like `attempt`, for a method that must do its work before it returns. With ``may_yield``, it may return a generator."""
        return self.attempt(method, _call_method, target, method, arguments, may_yield)

    def complain(self, method: str, problem: str, failure: Failure | None = None) -> None:
        """Log a problem with a method."""
        if (now := self._clock.seconds()) >= self._quiet_until.get(method, now):
            self._quiet_until[method] = now + REPORTS_SECONDS
            details = {} if failure is None else {"log_failure": failure}
            _log.error("{method} of the plug-in {name} {problem}", method=method, name=self.name, problem=problem, **details)


def _call_method(target: Any, method: str, arguments: tuple[Any, ...], may_yield: bool) -> Any:
    result = getattr(target, method)(*arguments)
    return result if may_yield and isgenerator(result) else started(result)
