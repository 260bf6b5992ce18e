"""Logs redis-py's connections in with a token, and renews it."""

import asyncio
import inspect
import os
from collections.abc import Callable
from functools import cache
from typing import Any

from redis import exceptions
from redis.credentials import CredentialProvider

from ._tokens import TokenError, TokenSource, log


class TokenProvider(CredentialProvider):
    """A ``credential_provider`` for redis-py and Django, with the current token of a file or a callback.

    Args:
        source: the path of a file, which is read every second; or a function that returns a token. That is called after half
            of the token's remaining life, and at least once a minute. If either fails, the previous token stays in use.
        user: the name to send with the token, if it allows several users.
    """

    def __init__(self, source: str | os.PathLike[str] | Callable[[], str | bytes], user: str = "") -> None:
        if inspect.iscoroutinefunction(source):
            raise TypeError("the token callback must not be async; for an asyncio client, it is called in a thread")
        self._source = TokenSource(source)
        self._user = user

    def get_credentials(self) -> tuple[str] | tuple[str, str]:
        """Return the arguments of AUTH. Raises redis-py's AuthenticationError if there is no token."""
        try:
            token = self._source.current()
        except TokenError as error:
            raise exceptions.AuthenticationError(str(error)) from None
        return (self._user, token) if self._user else (token,)

    async def get_credentials_async(self) -> tuple[str] | tuple[str, str]:
        """Like `get_credentials`, without blocking the event loop."""
        return await asyncio.to_thread(self.get_credentials) if self._source.is_due else self.get_credentials()

    def __deepcopy__(self, _: object) -> TokenProvider:
        # Settings are copied, but all connections of a process share one token.
        return self


class Login(CredentialProvider):
    """The provider of one connection. It remembers the credentials that the connection has sent."""

    def __init__(self, provider: CredentialProvider) -> None:
        self._provider = provider
        self._sent: tuple[str, ...] = ()

    def get_credentials(self) -> Any:
        """Return the credentials for a new socket."""
        self._sent = self._provider.get_credentials()
        return self._sent

    def renew(self, connection: Any, read_reply: Callable[[], Any]) -> None:
        """Send AUTH if there is a new token. A refusal is only logged."""
        before = self._sent
        if self.get_credentials() == before:
            return
        connection.send_command("AUTH", *self._sent, check_health=False)
        try:
            reply = read_reply()
        except (exceptions.AuthenticationError, exceptions.ResponseError) as error:
            reply = error
        if isinstance(reply, Exception):
            log.warning("a new token was refused: %s", reply)


class _Renewing:
    """A mixin for a connection class. A pool calls ``connect`` each time that it lends a connection."""

    _sock: Any

    def __init__(self, **options: Any) -> None:
        self._login = Login(options["credential_provider"])
        super().__init__(**options | {"credential_provider": self._login})

    def connect(self) -> Any:
        """Connect, or renew the token of an open connection."""
        connection: Any = self
        if self._sock is not None:
            try:
                self._login.renew(connection, connection.read_response)
            except exceptions.ConnectionError:
                # The connection has been idle beyond its expiry.
                connection.disconnect()
        return super().connect()  # type: ignore[misc]


@cache
def _renewing_class(base: type) -> type:
    return type(base.__name__, (_Renewing, base), {})


def renewing(pool: Any) -> Any:
    """Make a new synchronous pool renew its tokens before they expire, if it has a `TokenProvider`. Return the pool."""
    if isinstance(pool.connection_kwargs.get("credential_provider"), TokenProvider) and not issubclass(
        pool.connection_class, _Renewing
    ):
        pool.connection_class = _renewing_class(pool.connection_class)
    return pool
