"""Request retries with exponential backoff."""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.backoff import Backoff
from hypercache.errors import BusyError, DeadlineError, LinkLostError, RefusedError, RequestError
from hypercache.limits import REQUEST_ATTEMPTS_COUNT, REQUEST_TIMEOUT_SECONDS
from hypercache.net.peers._limits import REQUEST_RETRY_FIRST_SECONDS, REQUEST_RETRY_MAX_SECONDS
from hypercache.net.peers.pending_requests import sink_of
from hypercache.wire import ErrorCode

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire import Extension, Message

RETRYABLE_CODES: Final = frozenset(
    (
        ErrorCode.CHECKSUM_MISMATCH,
        ErrorCode.RATE_LIMITED,
        ErrorCode.NOT_LEADER,
        ErrorCode.STALE_RING,
        ErrorCode.SHUTTING_DOWN,
    )
)
"""Error codes that indicate a transient failure (wire-protocol.md, section 2)."""


_log = Logger()


class Retrying:
    """Sends requests and retries them when that is safe.

    A request that was written is retried only if its class is IDEMPOTENT; one that was never written can always be retried. The
    backoff doubles with each attempt, is jittered within its upper half, and is at least the peer's retry-after delay.

    Args:
        attempts: the maximum number of attempts (the setting ``cluster.request_attempts``).
        timeout: the timeout of one attempt, in seconds (the setting ``cluster.request_timeout``).
        first_seconds: the maximum delay before the first retry.
        max_seconds: the maximum delay, unless the peer requests a longer one.

    Attributes:
        repeated: the number of retries so far.
    """

    def __init__(
        self,
        clock: IReactorTime,
        rng: random.Random,
        *,
        attempts: int = REQUEST_ATTEMPTS_COUNT,
        timeout: float = REQUEST_TIMEOUT_SECONDS,
        first_seconds: float = REQUEST_RETRY_FIRST_SECONDS,
        max_seconds: float = REQUEST_RETRY_MAX_SECONDS,
    ) -> None:
        self.repeated = 0
        self._clock = clock
        self._rng = rng
        self._attempts = attempts
        self._timeout = timeout
        self._backoff = Backoff(first_seconds, max_seconds)

    async def request(
        self,
        message: Message,
        link_for: Callable[[], PeerLink | None],
        *,
        within: float | None = None,
        extension: Extension | None = None,
    ) -> Any:
        """Send a request, with retries.

        Args:
            message: the request. Its class defines the response type and whether it is idempotent.
            link_for: called before each attempt; returns the link to use, or None if there is none.
            within: the overall timeout in seconds, including backoff. None means attempts times the per-attempt timeout.
            extension: extension fields to send in addition to the request number.

        Returns:
            The response.

        Raises:
            RequestError: the last attempt's error, if the attempts are used up, the error is not transient, the message was written
                and is not idempotent, or the next attempt would start after the deadline.
        """
        clock = self._clock
        deadline = clock.seconds() + (self._timeout * self._attempts if within is None else within)
        attempt = 1
        while True:
            timeout = min(self._timeout, deadline - clock.seconds())
            written = False
            try:
                response = self._send(message, link_for(), timeout, extension)
                written = True
                return await response
            except RequestError as error:
                wait = self._wait_seconds(attempt, error)
                retry = not written or (message.IDEMPOTENT and _is_retryable(error))
                if not retry or attempt >= self._attempts or clock.seconds() + wait >= deadline:
                    raise
                _log.debug("attempt {attempt} of {name} failed: {error}", attempt=attempt, name=type(message).__name__, error=error)
            await deferLater(clock, wait)
            attempt += 1
            self.repeated += 1

    def _send(self, message: Message, link: PeerLink | None, timeout: float, extension: Extension | None) -> Deferred[Any]:
        """Write a request and return a Deferred for its response.

        Raises:
            RequestError: nothing was written.
        """
        if link is None:
            raise LinkLostError("there is no link to send it over")
        response: Deferred[Any] = Deferred()
        link.ask(message, sink_of(response, message), timeout=timeout, extension=extension)
        return response

    def _wait_seconds(self, failures: int, error: RequestError) -> float:
        """Return the delay after ``failures`` failed attempts, the last of which raised ``error``."""
        wait = self._backoff.jittered(failures - 1, self._rng)
        if isinstance(error, RefusedError) and error.retry_after is not None:
            wait = max(wait, error.retry_after)
        return wait


def _is_retryable(error: RequestError) -> bool:
    """Return whether the error is transient."""
    if isinstance(error, RefusedError):
        return error.code in RETRYABLE_CODES
    return isinstance(error, LinkLostError | DeadlineError | BusyError)
