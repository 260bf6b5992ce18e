"""Cancels the handlers of custom requests whose callers no longer wait."""

from math import inf
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    from collections.abc import Hashable

    from twisted.internet.defer import Deferred

_CANCELLED: Final = GenericError(ErrorCode.CANCELLED, 0, "the request timed out or was cancelled, and so was its handler")


class RunningHandlers:
    """The handlers of one link that have yet to respond, by request number. Times are in reactor time."""

    __slots__ = ("_cancelled", "_earliest", "_running")

    def __init__(self) -> None:
        self._running: dict[Hashable, tuple[Deferred[Any], float]] = {}
        self._cancelled: set[Deferred[Any]] = set()
        self._earliest = inf  # a lower bound of all deadlines

    def __len__(self) -> int:
        return len(self._running)

    def add(self, number: Hashable, response: Deferred[Any], deadline: float = inf) -> None:
        """Follow a handler. If it ends with the cancellation, its result becomes the error for the caller."""
        self._running[number] = response, deadline
        self._earliest = min(self._earliest, deadline)
        response.addBoth(self._ended, number, response)

    def _ended(self, result: Any, number: Hashable, response: Deferred[Any]) -> Any:
        self._running.pop(number, None)
        if response not in self._cancelled:
            return result
        self._cancelled.remove(response)
        return _CANCELLED if isinstance(result, Failure) and result.check(CancelledError) else result

    def cancel(self, number: Hashable) -> None:
        """Cancel a handler, unless it has ended."""
        response, _ = self._running.pop(number, (None, inf))
        if response is not None:
            self._cancelled.add(response)
            response.cancel()

    def expire(self, now: float) -> None:
        """Cancel the handlers whose deadline has passed."""
        if now < self._earliest:
            return
        self._earliest = min((deadline for _, deadline in self._running.values() if deadline > now), default=inf)
        for number in [number for number, (_, deadline) in self._running.items() if deadline <= now]:
            self.cancel(number)

    def cancel_all(self) -> None:
        """Cancel all handlers, because the link is lost."""
        for number in list(self._running):
            self.cancel(number)
