"""Request routing, redirects, retries and timeouts."""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredList

from hypercache.backoff import Backoff
from hypercache.client._limits import CLIENT_REQUESTS_MAX_COUNT, CLIENT_RETRY_FIRST_SECONDS, CLIENT_RETRY_MAX_SECONDS
from hypercache.client.command_info import CommandTable, as_bytes
from hypercache.client.connection import Argument, Connection, Request, pack
from hypercache.client.topology import parse_redirect
from hypercache.errors import BusyError, CommandError, DeadlineError, LinkLostError, UnreachableError
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from twisted.internet.interfaces import IReactorTime

    from hypercache.client.cluster import Cluster
    from hypercache.client.link import Link
    from hypercache.client.servers import Address

_TICKS: Final = 10
"""Ticks per timeout. Requests are timed in ticks because reading the clock costs more than hashing the key."""
_SILENT_TICKS: Final = 5
_IMMEDIATE_REDIRECTS: Final = 4
RETRYABLE_ERRORS: Final = ("TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN")
"""Errors that mean the command did not run and may succeed shortly."""

RETRY_BACKOFF: Final = Backoff(CLIENT_RETRY_FIRST_SECONDS, CLIENT_RETRY_MAX_SECONDS)


class RoutedRequest(Request):
    """A request that follows redirects and retries until it times out."""

    dispatcher: Dispatcher
    arguments: tuple[Argument, ...]
    attempts = 0  # number of redirects and retryable errors so far
    last_error: CommandError | None = None  # the last redirect or retryable error

    @property
    def name(self) -> str:
        """The command name, for error messages."""
        name = self.arguments[0]
        return name.decode("utf-8", "replace") if isinstance(name, bytes) else str(name)

    def slot(self) -> int:
        """Return the slot of the keys, or -1 if there is no single slot."""
        request = as_bytes(self.arguments)
        return self.dispatcher.command_table.find(request).slot_of(request)

    def is_retryable(self) -> bool:
        """Return whether the request is safe to retry even though it may have run."""
        request = as_bytes(self.arguments)
        return self.dispatcher.command_table.find(request).is_read

    def send_on(self, connection: Connection) -> None:
        """Send the request on a connection."""
        connection.send(self, pack(self.arguments))

    def on_error_reply(self, error: CommandError) -> None:
        """Follow a redirect or retry; fail on any other error."""
        if not self.dispatcher.handle_redirect(self, error):
            self.errback(error)

    def on_connection_lost(self, error: LinkLostError) -> None:
        """Retry if that is safe, otherwise fail."""
        if self.called:
            return
        if self.is_retryable():
            self.dispatcher.retry_later(self, 0.0)
        else:
            self.errback(LinkLostError(f"{error}; whether {self.name} ran is unknown"))


class Dispatcher:
    """Routes requests to the shared connections, and queues them while no server is reachable."""

    def __init__(
        self,
        cluster: Cluster,
        command_table: CommandTable,
        clock: IReactorTime,
        timeout: float,
        run_at: Callable[[Address, RoutedRequest], Coroutine[Deferred[Any], Any, Any]],
    ) -> None:
        self.command_table = command_table
        self._cluster = cluster
        self._clock = clock
        self._timeout = timeout  # seconds per request, including retries
        self._run_at = run_at  # runs a request on the target of an ASK redirect
        self._queued: deque[RoutedRequest] = deque()
        self._tick = 0
        self._ticker: Any = None
        self._retry_timer: Any = None
        self._is_closed = False

    def submit(self, arguments: tuple[Argument, ...]) -> Deferred[Any]:
        """Send a non-blocking command on a shared connection."""
        request = RoutedRequest()
        request.dispatcher = self
        request.arguments = arguments
        request.created_tick = self._tick
        if self._ticker is None:
            self._start_ticker()
            if self._is_closed:
                request.errback(_closed_error())
                return request
        cluster = self._cluster
        link = cluster.default_link
        if cluster.is_sharded:
            info = self.command_table.by_name.get(arguments[0])
            if info is not None and info.key and info.key < len(arguments):
                key = arguments[info.key]
                link = cluster.owners[slot_of(key if type(key) is bytes else str(key).encode())]
            elif (slot := request.slot()) >= 0:
                link = cluster.owners[slot]
        connection = link.connection
        if connection is not None and cluster.is_known:
            connection.send(request, pack(arguments))
        else:
            self.dispatch(request)
        return request

    def begin(self, request: RoutedRequest, arguments: tuple[Argument, ...]) -> Deferred[Any]:
        """Send a request of a `RoutedRequest` subclass, such as a transaction."""
        request.dispatcher = self
        request.arguments = arguments
        request.created_tick = self._tick
        self._start_ticker()
        self.dispatch(request)
        return request

    def dispatch(self, request: RoutedRequest) -> None:
        """Send a request to a reachable server, or queue it until there is one."""
        if request.called:
            return
        if self._is_closed:
            request.errback(_closed_error())
            return
        cluster = self._cluster
        default_link = cluster.default_link
        slot = request.slot() if cluster.is_sharded else -1
        for link in (cluster.owners[slot], default_link) if slot >= 0 else (default_link,):
            link.ensure_connected()
            if link.connection is not None and cluster.is_known:
                request.send_on(link.connection)
                return
            if link.last_error is None:
                # The link is still connecting: wait for it.
                break
        if self._should_fail_fast(default_link):
            assert default_link.last_error is not None
            request.errback(default_link.last_error)
        elif len(self._queued) >= CLIENT_REQUESTS_MAX_COUNT:
            request.errback(BusyError(f"{CLIENT_REQUESTS_MAX_COUNT:,} requests are already waiting for a server"))
        else:
            self._queued.append(request)

    def retry_later(self, request: RoutedRequest, delay: float) -> None:
        """Queue a request and retry it after ``delay`` seconds."""
        self._queued.append(request)
        if self._retry_timer is None and not self._is_closed:
            self._retry_timer = self._clock.callLater(delay, self.dispatch_queued)

    def handle_redirect(self, request: RoutedRequest, error: CommandError) -> bool:
        """Handle a redirect or a retryable error. Return False for any other error."""
        kind = error.line.partition(" ")[0]
        if kind not in {"MOVED", "ASK", *RETRYABLE_ERRORS} or request.called:
            return False
        request.last_error = error
        request.attempts += 1
        delay = 0.0
        if kind in RETRYABLE_ERRORS or request.attempts > _IMMEDIATE_REDIRECTS:
            self._cluster.refresh()
            delay = RETRY_BACKOFF.delay(request.attempts)
        if kind in RETRYABLE_ERRORS:
            self.retry_later(request, delay)
            return True
        slot, address = parse_redirect(error.line, self._cluster.default_link.address)
        if kind == "ASK":
            Deferred.fromCoroutine(self._run_at(address, request)).addCallbacks(request.callback, request.errback)
            return True
        self._cluster.move(slot, address)
        self.retry_later(request, delay)
        return True

    async def finish(self) -> None:
        """Stop accepting requests, and wait until those already submitted complete or time out."""
        if self._queued:
            # The PING queues after the waiting requests, so it completes or fails when they do.
            await DeferredList([self.submit(("PING",))], consumeErrors=True)
        self._is_closed = True
        for timer in (self._ticker, self._retry_timer):
            if timer is not None and timer.active():
                timer.cancel()
        self._ticker = self._retry_timer = None
        self._fail_queued(lambda _: True, lambda _: _closed_error())
        connections = [link.connection for link in self._cluster.links() if link.connection is not None]
        # Replies are ordered, so the reply to PING is the last one.
        last = [connection.request("PING").addTimeout(self._timeout, self._clock) for connection in connections if len(connection)]
        await DeferredList(last, consumeErrors=True)

    def _should_fail_fast(self, default_link: Link) -> bool:
        """Return whether requests should fail now instead of waiting for a server."""
        if not default_link.is_backing_off:
            return False
        timed_out = self._clock.seconds() - default_link.down_since > self._timeout
        return isinstance(default_link.last_error, CommandError) or not default_link.has_connected or timed_out

    def dispatch_queued(self) -> None:
        """Dispatch the queued requests in order."""
        if self._retry_timer is not None and self._retry_timer.active():
            self._retry_timer.cancel()
        self._retry_timer = None
        queued, self._queued = self._queued, deque()
        for request in queued:
            self.dispatch(request)

    def _start_ticker(self) -> None:
        """Start the timeout ticker, which runs while requests are pending."""
        if self._ticker is None and not self._is_closed:
            self._ticker = self._clock.callLater(self._timeout / _TICKS, self._on_tick)

    def _on_tick(self) -> None:
        """Fail requests that have timed out, and close unresponsive connections."""
        self._ticker = None
        self._tick += 1
        expired_tick = self._tick - _TICKS
        has_pending = False
        for link in list(self._cluster.links()):
            connection = link.connection
            if connection is None:
                continue
            connection.expire(expired_tick, self._timeout_error)
            has_pending = has_pending or len(connection) > 0
            if connection.silent_ticks == _SILENT_TICKS:
                # Other servers may already know that this one has failed.
                self._cluster.refresh()
            elif connection.silent_ticks > _TICKS:
                connection.close()
        self._fail_queued(lambda request: request.created_tick <= expired_tick, self._unreachable_error)
        if has_pending or self._queued:
            self._start_ticker()

    def _fail_queued(self, predicate: Callable[[RoutedRequest], bool], error: Callable[[RoutedRequest], Exception]) -> None:
        queued, self._queued = self._queued, deque()
        failed: list[RoutedRequest] = []
        for request in queued:
            (failed if predicate(request) else self._queued).append(request)
        for request in failed:
            if not request.called:
                request.errback(error(request))

    def _timeout_error(self) -> DeadlineError:
        return DeadlineError(f"no reply within {self._timeout:g} s; whether the command ran is unknown")

    def _unreachable_error(self, request: RoutedRequest) -> Exception:
        cause = request.last_error or self._cluster.default_link.last_error
        return UnreachableError(f"{request.name} found no server within {self._timeout:g} s{f': {cause}' if cause else ''}")


def _closed_error() -> UnreachableError:
    return UnreachableError("the client is closed")
