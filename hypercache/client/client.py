"""Cluster-aware RESP client for Twisted applications."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any, Self

from twisted.internet.defer import Deferred, DeferredList

from hypercache.caching._tokens import TokenSource
from hypercache.client._limits import CLIENT_TIMEOUT_SECONDS
from hypercache.client._renewal import Renewal
from hypercache.client.cluster import Cluster
from hypercache.client.command_info import CommandTable, as_bytes, unsupported_reason
from hypercache.client.commands import Commands
from hypercache.client.connector import Connector, Handshake
from hypercache.client.dispatcher import Dispatcher
from hypercache.client.near_cache import NearCache
from hypercache.client.pool import ConnectionPool
from hypercache.client.servers import parse_servers
from hypercache.client.subscriptions import Handler, Subscriptions
from hypercache.client.transactions import Transaction, TransactionRequest
from hypercache.errors import CommandError, ConfigurationError, HyperCacheError
from hypercache.net.reactor.interfaces import installed_reactor

if TYPE_CHECKING:
    import os
    from collections.abc import Callable, Sequence
    from types import TracebackType

    from hypercache.client.connection import Argument, Connection
    from hypercache.net.reactor.interfaces import IReactor


class Client(Commands):
    """Cluster client with slot routing, failover and automatic pipelining.

    Connects on the first request. Works with HyperCache, Redis 6 or later, Redis Cluster and proxies.

    Args:
        servers: seed addresses; one is enough: ``10.0.0.1:6379``, ``cache.example.com``, ``[::1]:6379``,
            ``redis://user:password@host:port/database``, ``rediss://…`` for TLS, ``unix:/path``. Default: ``localhost:6379``.
        user: user name; empty for the default user.
        password: the user's password; empty for none.
        database: database number or store name.
        name: connection name, as shown by CLIENT LIST.
        ca: file with the CA certificates that sign the servers' certificates; enables TLS. Default: the system's trust store.
        certificate: client certificate file; enables TLS.
        key: private key file; empty if the key is in the certificate file.
        timeout: time limit of a request in seconds, including retries.
        near_cache: maximum number of keys cached in the client to serve GET locally. Servers send invalidations.
        reactor: the reactor to use; None for the global one.
        token_file: a file with a token, instead of a password. It is read every second. All connections use each new token.
        token_callback: a function or coroutine function that returns a token, instead of that file. It is called after half of
            the token's remaining life, and at least once a minute.

    Raises:
        ConfigurationError: an argument is invalid.
    """

    _connector_class = Connector

    def __init__(
        self,
        *servers: str,
        user: str = "",
        password: str = "",
        database: int | str = 0,
        name: str = "",
        ca: str = "",
        certificate: str = "",
        key: str = "",
        timeout: float = CLIENT_TIMEOUT_SECONDS,
        near_cache: int = 0,
        reactor: IReactor | None = None,
        token_file: str | os.PathLike[str] = "",
        token_callback: Callable[[], object] | None = None,
    ) -> None:
        if reactor is None:
            reactor = installed_reactor()
        if timeout <= 0:
            raise ConfigurationError(f"timeout = {timeout!r}: must be a positive number of seconds")
        parsed = parse_servers(*(servers or ("localhost",)))
        greeting = Handshake(user or parsed.user or "", password or parsed.password or "", database or parsed.database or 0, name)
        tls = None
        if parsed.is_secure or ca or certificate or key:
            # Imported lazily because the import is slow.
            from hypercache.client.tls import ClientTLS

            tls = ClientTLS(ca, certificate, key)
        self._command_table = command_table = CommandTable()
        rng = random.Random()
        self._renewal = None
        if token_file or token_callback is not None:
            source = _token_source(token_file, token_callback, greeting.password, reactor)
            self._renewal = Renewal(source, greeting.user, reactor, timeout)
        connector = self._connector_class(reactor, greeting, tls, timeout / 4, self._renewal)
        self._near_cache = NearCache(near_cache) if near_cache > 0 else None
        tracks = self._near_cache is not None
        self._cluster = Cluster(
            parsed.addresses,
            connector,
            command_table,
            reactor,
            rng,
            on_connect=self._on_connect,
            on_change=self._on_cluster_change,
            tracks=tracks,
        )
        self._pool = ConnectionPool(self._cluster, connector, reactor, timeout, self._find_server, self._renewal)
        self._dispatcher = Dispatcher(self._cluster, command_table, reactor, timeout, self._pool.run_at)
        self._subscriptions = Subscriptions(lambda: connector.open_first(self._cluster.candidates), reactor, rng, timeout)

    def execute(self, *arguments: Argument) -> Deferred[Any]:
        """Run a command on the server that owns its keys.

        Blocking commands such as BLPOP get a dedicated connection. Commands that change connection state (SELECT, SUBSCRIBE, MULTI)
        are rejected: use the corresponding constructor arguments and methods.

        Args:
            arguments: the command name and its arguments, as in redis-cli: ``execute("HSET", "user:1", "name", "Ada")``. Strings
                are encoded as UTF-8.

        Returns:
            A Deferred that fires with the reply (bytes, number, list, dict or None), or fails with one of `hypercache.errors`:

            - `CommandError`: the server returned an error.
            - `LinkLostError`: the connection was lost; the command may have run.
            - `DeadlineError`: the request timed out; the command may have run.
            - `UnreachableError`, `BusyError`: the command did not run.

            Reads are retried before they fail. A write that may have run is never sent again.
        """
        info = self._command_table.by_name.get(arguments[0]) if arguments else None
        if info is None or not info.is_simple:
            return self._execute_special(arguments)
        if self._near_cache is not None:
            return self._execute_cached(arguments)
        return self._dispatcher.submit(arguments)

    def transaction(self, *watched: bytes | str) -> Transaction:
        """Return a context manager that queues commands and runs them atomically on exit.

        ::

            async with client.transaction("stock") as transaction:
                left = int(await transaction.read("GET", "stock"))
                transaction.set("stock", left - 1)

        Args:
            watched: keys to WATCH. If another client changes one before the block ends, no command runs and the block raises
                `hypercache.errors.ConflictError`; the caller should retry.
        """
        return Transaction(self._run_transaction, self._pool, watched, self._invalidate)

    def subscribe(self, channel: bytes | str, handler: Handler) -> Deferred[None]:
        """Subscribe to a channel. The subscription survives reconnects, but messages published while disconnected are lost.

        Args:
            channel: the channel name.
            handler: called with the channel and each message; may be a coroutine function.

        Returns:
            A Deferred that fires when the server confirms the subscription.
        """
        return self._subscriptions.add("SUBSCRIBE", as_bytes((channel,))[0], handler)

    def psubscribe(self, pattern: bytes | str, handler: Handler) -> Deferred[None]:
        """Subscribe to all channels that match a pattern, such as ``news.*``. See `subscribe`."""
        return self._subscriptions.add("PSUBSCRIBE", as_bytes((pattern,))[0], handler)

    def unsubscribe(self, channel: bytes | str, handler: Handler | None = None) -> None:
        """Remove one handler from a channel, or all handlers if ``handler`` is None."""
        self._subscriptions.remove("SUBSCRIBE", as_bytes((channel,))[0], handler)

    def punsubscribe(self, pattern: bytes | str, handler: Handler | None = None) -> None:
        """Remove one handler from a pattern, or all handlers if ``handler`` is None."""
        self._subscriptions.remove("PSUBSCRIBE", as_bytes((pattern,))[0], handler)

    def close(self) -> Deferred[None]:
        """Wait for outstanding replies, then close all connections. The Deferred fires when they are closed."""
        return Deferred.fromCoroutine(self._close())

    async def __aenter__(self) -> Self:
        """Return the client."""
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        """Close the client."""
        await self.close()

    async def _close(self) -> None:
        await self._dispatcher.finish()
        connections = [*self._pool.connections(), *self._subscriptions.close(), *self._cluster.close()]
        if self._renewal is not None:
            self._renewal.close()
        await DeferredList([connection.close() for connection in connections])

    def _execute_special(self, arguments: tuple[Argument, ...]) -> Deferred[Any]:
        if not arguments:
            raise HyperCacheError("no command given; use execute(NAME, ARGUMENT, …)")
        request = as_bytes(arguments)
        if refusal := unsupported_reason(request):
            raise HyperCacheError(refusal)
        if not self._cluster.is_known:
            return Deferred.fromCoroutine(self._execute_when_known(arguments))
        info = self._command_table.find(request)
        seconds = info.blocking_seconds(request)
        if seconds is not None:
            waiting = Deferred.fromCoroutine(
                self._pool.run(request, info.slot_of(request), seconds, repeats=info.is_read, info=info)
            )
            return waiting if self._near_cache is None or info.is_read else waiting.addBoth(self._invalidate_on_reply, (arguments,))
        return self._dispatcher.submit(arguments) if self._near_cache is None else self._execute_cached(arguments)

    async def _execute_when_known(self, arguments: tuple[Argument, ...]) -> Any:
        await self._find_server()
        return await self.execute(*arguments)

    async def _find_server(self) -> None:
        """Wait until a server is connected and the cluster topology is known."""
        try:
            await self._dispatcher.submit(("PING",))
        except CommandError:
            # The user may lack permission for PING, but the error still proves that a server is there.
            if not self._cluster.is_known:
                raise

    # Near cache

    def _execute_cached(self, arguments: tuple[Argument, ...]) -> Deferred[Any]:
        """Serve GET from the near cache, and invalidate on writes so that the client reads its own writes."""
        assert self._near_cache is not None
        if arguments[0] in {"GET", "get", b"GET", b"get"} and len(arguments) == 2:
            return self._near_cache.get(as_bytes(arguments[1:])[0], lambda: self._dispatcher.submit(arguments))
        if self._command_table.find(as_bytes(arguments)).is_read:
            return self._dispatcher.submit(arguments)
        self._invalidate((arguments,))
        return self._dispatcher.submit(arguments).addBoth(self._invalidate_on_reply, (arguments,))

    def _invalidate_on_reply(self, reply: Any, commands: Sequence[tuple[Argument, ...]]) -> Any:
        """Invalidate the keys that the commands wrote, before the caller sees the reply."""
        self._invalidate(commands)
        return reply

    def _invalidate(self, commands: Sequence[tuple[Argument, ...]]) -> None:
        if self._near_cache is None:
            return
        for request in map(as_bytes, commands):
            info = self._command_table.find(request)
            if info.flushes:
                self._near_cache.clear()
            elif not info.is_read:
                self._near_cache.invalidate(info.keys_of(request))

    def _on_connect(self, connection: Connection) -> None:
        if self._near_cache is not None:
            connection.on_push.subscribe(self._near_cache.on_push)

    def _on_cluster_change(self, is_lost: bool) -> None:
        if is_lost and self._near_cache is not None:
            self._near_cache.clear()
        self._dispatcher.dispatch_queued()

    def _run_transaction(self, commands: Sequence[tuple[Argument, ...]]) -> Deferred[Any]:
        batch = TransactionRequest()
        batch.commands = commands
        return self._dispatcher.begin(batch, ("EXEC",))


def _token_source(
    file: str | os.PathLike[str], callback: Callable[[], object] | None, password: str, reactor: IReactor
) -> TokenSource:
    if password or (file and callback is not None):
        raise ConfigurationError("give only one of a password, token_file and token_callback")
    if callback is not None and not callable(callback):
        raise ConfigurationError("token_callback must be a function that returns the token")
    try:
        return TokenSource(file if callback is None else callback, reactor.seconds)
    except ValueError as error:
        raise ConfigurationError(f"token_file: {error}") from None
