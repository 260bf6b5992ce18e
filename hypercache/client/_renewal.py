"""Gives new connections the current token, and logs the open ones in again when it changes."""

import math
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.python.failure import Failure

from hypercache.caching._tokens import RETRY_SECONDS, TokenError, log, renewal_delay
from hypercache.errors import CommandError, UnreachableError

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.caching._tokens import TokenSource
    from hypercache.client.connection import Connection


class Renewal:
    """The token of one client. ``timeout`` limits a call of an asynchronous source, in seconds."""

    def __init__(self, source: TokenSource, user: str, clock: IReactorTime, timeout: float) -> None:
        self._source = source
        self._user = user or "default"
        self._clock = clock
        self._timeout = timeout
        self._tokens: dict[Connection, str] = {}  # the open connections, with the token of their login
        self._renewing: set[Connection] = set()  # those that wait for the reply to AUTH
        self._fetching: Deferred[Any] | None = None
        self._waiting: list[Deferred[None]] = []  # for the end of that
        self._timer: Any = None  # runs while there are connections
        self._refused = ""  # the last token whose refusal was logged

    async def token(self) -> str:
        """Return the token for a new connection. Raises UnreachableError if the source has none."""
        self._fetch_if_due()
        if self._fetching is not None and not self._source.is_valid:
            waiter: Deferred[None] = Deferred()
            self._waiting.append(waiter)
            await waiter
        try:
            return self._source.last()
        except TokenError as error:
            raise UnreachableError(str(error)) from None

    def add(self, connection: Connection, token: str) -> None:
        """Keep a connection logged in until it closes."""
        if connection.is_open:
            self._tokens[connection] = token
            connection.lost.subscribe(lambda _: self._remove(connection))
            self._schedule()

    def blocking_limit(self, connection: Connection) -> float:
        """Return for how many seconds a command may block a connection, which cannot log in again while blocked."""
        token = self._tokens.get(connection)
        return math.inf if token is None else renewal_delay(token)

    def close(self) -> None:
        """Cancel a call of the source."""
        if self._fetching is not None:
            self._fetching.cancel()

    def _remove(self, connection: Connection) -> None:
        del self._tokens[connection]
        if not self._tokens and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self) -> None:
        if self._timer is None and self._tokens:
            due_in = self._source.due_at - self._clock.seconds()
            self._timer = self._clock.callLater(min(due_in, RETRY_SECONDS) if due_in > 0 else RETRY_SECONDS, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._fetch_if_due()
        self._renew_all()

    def _fetch_if_due(self) -> None:
        if self._fetching is None and self._source.is_due:
            self._fetching = call = maybeDeferred(self._source.fetch).addTimeout(self._timeout, self._clock, _on_timeout)
            call.addCallback(self._source.accept).addBoth(self._on_fetched)

    def _on_fetched(self, failure: Failure | None) -> None:
        if failure is not None and not failure.check(CancelledError):
            self._source.fail(failure.value)
        self._fetching = None
        self._renew_all()
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            if not each.called:
                each.callback(None)

    def _renew_all(self) -> None:
        token = self._source.token
        for connection in [each for each, own in self._tokens.items() if own != token and each not in self._renewing]:
            self._renewing.add(connection)
            connection.request("AUTH", self._user, token).addBoth(self._on_reply, connection, token)
        self._schedule()

    def _on_reply(self, reply: object, connection: Connection, token: str) -> None:
        """After a failure, the connection keeps its login, and the next tick tries again."""
        self._renewing.remove(connection)
        if not isinstance(reply, Failure):
            if connection in self._tokens:
                self._tokens[connection] = token
        elif reply.check(CommandError) and token != self._refused:
            self._refused = token
            log.warning("the new token from %s was refused: %s", self._source.name, reply.value)


def _on_timeout(_: object, seconds: float) -> Any:
    raise TokenError(f"no result within {seconds:g} s")
