"""Sends a `hypercache.KeyRequest` so that its handler runs once (docs/internals/routing.md, "Requests at a key").

All attempts of a request have one *stamp*: its deadline and a counter, and then the random id of a *sequence*. A sequence has one
request at a time, with rising stamps. So the primary recognizes a repetition with one record for each sequence and hash tag.
"""

import secrets
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.task import deferLater

from hypercache.backoff import Backoff
from hypercache.errors import (
    DeadlineError,
    HandlerError,
    InternalError,
    LinkLostError,
    NotConnectedError,
    RefusedError,
    RequestError,
)
from hypercache.framework._limits import KEY_REQUEST_MAX_SECONDS
from hypercache.wire import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    type Attempt = Callable[[int, float], Deferred[Any]]
    """Sends the request with a stamp and a timeout."""

SEQUENCE_BITS: Final = 64
COUNTER_BITS: Final = 16
_BACKOFF: Final = Backoff(0.02, 0.25)
_TRANSIENT_CODES: Final = frozenset((ErrorCode.UNAVAILABLE, ErrorCode.SHUTTING_DOWN, ErrorCode.RATE_LIMITED))


class KeyRequests:
    """The sequences of one sender."""

    def __init__(self, clock: IReactorTime, rng: Random) -> None:
        self._clock = clock
        self._rng = rng
        self._idle: list[int] = []  # the last stamp of each sequence that has no request

    def request(self, attempt: Attempt, timeout: float, now_ms: int) -> Deferred[Any]:
        """Repeat an attempt until it has an outcome, or the time is up. ``now_ms`` is the cluster's Unix time."""
        timeout = min(timeout, KEY_REQUEST_MAX_SECONDS)
        last = self._idle.pop() if self._idle else 0
        # A stamp is beyond the longest timeout if the clock has stepped back since.
        if not last or last >> SEQUENCE_BITS + COUNTER_BITS > now_ms + KEY_REQUEST_MAX_SECONDS * 1000:
            last = secrets.randbits(SEQUENCE_BITS)
        count = max((last >> SEQUENCE_BITS) + 1, (now_ms + int(timeout * 1000)) << COUNTER_BITS)
        stamp, deadline = count << SEQUENCE_BITS | last % (1 << SEQUENCE_BITS), self._clock.seconds() + timeout

        def send(failures: int) -> Deferred[Any]:
            return attempt(stamp, deadline - self._clock.seconds()).addErrback(retry, failures)

        def retry(failure: Failure, failures: int) -> Any:
            error, wait = failure.value, _BACKOFF.jittered(failures, self._rng)
            if not isinstance(error, RequestError) or isinstance(error, HandlerError | InternalError):
                return failure
            if _is_transient(error) and self._clock.seconds() + wait < deadline:
                return deferLater(self._clock, wait, send, failures + 1)
            if failures or _is_transient(error):
                raise DeadlineError(f"the request may have run: {error}")
            return failure

        def release(outcome: Any) -> Any:
            self._idle.append(stamp)
            return outcome

        return send(0).addBoth(release)


def _is_transient(error: RequestError) -> bool:
    if isinstance(error, RefusedError):
        return error.code in _TRANSIENT_CODES
    # A link that is not connected has waited until the deadline, or is closed.
    return isinstance(error, LinkLostError) and not isinstance(error, NotConnectedError)
