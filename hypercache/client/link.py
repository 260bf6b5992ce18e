"""On-demand connection with reconnect back-off."""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import CancelledError, Deferred

from hypercache.backoff import Backoff
from hypercache.limits import RECONNECT_FIRST_SECONDS, RECONNECT_MAX_SECONDS

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.client.connection import Connection
    from hypercache.client.servers import Address
    from hypercache.errors import LinkLostError

_BACKOFF: Final = Backoff(RECONNECT_FIRST_SECONDS, RECONNECT_MAX_SECONDS)


class Link:
    """Connects on demand: immediately, or with exponential back-off after recent failures."""

    def __init__(
        self,
        address: Address,
        open_: Callable[[], Deferred[Connection]],
        clock: IReactorTime,
        rng: random.Random,
        changed: Callable[[Link], None],
    ) -> None:
        self.address = address  # updated on connect, because ``open_`` may choose among several servers
        self._open = open_
        self._clock = clock
        self._rng = rng
        self._on_change = changed  # called on connect, on disconnect and after a failed attempt
        self._attempt: Deferred[Any] | None = None
        self._timer: Any = None
        self._failures = 0
        self._connected_at = 0.0
        self._retry_at = 0.0
        self.has_connected = False
        self.down_since = clock.seconds()  # clock time of the last disconnect
        self.connection: Connection | None = None  # None while disconnected
        self.last_error: Exception | None = None  # error of the last connection attempt, if it failed

    @property
    def is_backing_off(self) -> bool:
        """Whether the last attempt failed and no new one is in progress."""
        return self.last_error is not None and self._attempt is None

    def ensure_connected(self) -> None:
        """Start connecting, unless the link is connected or already trying."""
        if self.connection is not None or self._attempt is not None or self._timer is not None:
            return
        delay = self._retry_at - self._clock.seconds()
        if delay > 0:
            self._timer = self._clock.callLater(delay, self._connect)
        else:
            self._connect()

    def close(self) -> list[Connection]:
        """Stop connecting and return the open connection, if any."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._attempt is not None:
            self._attempt.cancel()
        self._on_change = lambda _: None
        return [self.connection] if self.connection is not None else []

    def _connect(self) -> None:
        self._timer = None
        self._attempt = attempt = self._open()
        attempt.addCallbacks(self._on_connect, self._on_failure)

    def _on_connect(self, connection: Connection) -> None:
        self._attempt = None
        self._connected_at = self._clock.seconds()
        self.connection, self.last_error = connection, None
        self.address = connection.address
        self.has_connected = True
        connection.lost.subscribe(self._on_disconnect)
        self._on_change(self)

    def _on_failure(self, failure: Failure) -> None:
        self._attempt = None
        if failure.check(CancelledError):
            return
        assert isinstance(failure.value, Exception)
        self.last_error = failure.value
        self._failures += 1
        self._back_off()
        self._on_change(self)

    def _on_disconnect(self, _: LinkLostError) -> None:
        self.connection = None
        self.down_since = self._clock.seconds()
        if self.down_since - self._connected_at > RECONNECT_MAX_SECONDS:
            # The connection was long-lived: reconnect immediately.
            self._failures = 0
            self._retry_at = 0.0
        else:
            # The first loss causes no delay: it may be a restart or a network glitch.
            self._back_off()
            self._failures += 1
        self._on_change(self)

    def _back_off(self) -> None:
        """Set the time of the next attempt, with jitter."""
        delay = _BACKOFF.jittered(self._failures - 1, self._rng) if self._failures else 0.0
        self._retry_at = self._clock.seconds() + delay
