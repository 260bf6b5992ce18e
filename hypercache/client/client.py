"""The client: asks a cluster, from a program that runs on Twisted."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any, Self

from twisted.internet.defer import Deferred, DeferredList

from hypercache.client.cluster import Cluster
from hypercache.client.command_info import Rules, as_bytes, refusal_of
from hypercache.client.commands import Commands
from hypercache.client.connector import Dialler, Greeting
from hypercache.client.dispatcher import Dispatcher
from hypercache.client.near_cache import NearCache
from hypercache.client.pool import Singles
from hypercache.client.servers import parse_servers
from hypercache.client.subscriptions import Handler, Subscriptions
from hypercache.client.transactions import Batch, Transaction
from hypercache.errors import CommandError, ConfigurationError, HyperCacheError
from hypercache.limits import CLIENT_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import TracebackType

    from hypercache.client.connection import Argument, Connection


class Client(Commands):
    """Asks a cluster: each command where its keys are, another server where one has died, many at a time over one connection.

    It connects when it is asked first. HyperCache, Redis from version 6 on, Redis Cluster and proxies will do.

    Args:
        servers: any of the cluster, one is enough: ``10.0.0.1:6379``, ``cache.example.com``, ``[::1]:6379``,
            ``redis://user:password@host:port/database``, ``rediss://…`` for TLS, ``unix:/path``. None: port 6379 of this machine.
        user: whom it says that it is; empty for the default user.
        password: that user's; empty for none.
        database: a number, or the name of a store.
        name: what CLIENT LIST calls its connections.
        ca: a file with the authorities that sign the servers' certificates; turns TLS on. Empty: those that the system trusts.
        certificate: a file with a certificate that it shows; turns TLS on.
        key: a file with the key of that; empty where they share one.
        timeout: how many seconds a request may take, all attempts together.
        near_cache: how many keys' values it keeps, to answer GET itself; servers tell when they change.
        repeat_writes: whether SET without a condition, SETEX, PSETEX and MSET are sent again when the connection is lost before
            their answer. What others wrote in between is overwritten then.
        reactor: runs it; None for the one that Twisted has installed.

    Raises:
        ConfigurationError: an argument will not do; the text says what to do.
    """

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
        repeat_writes: bool = True,
        reactor: Any = None,
    ) -> None:
        if reactor is None:
            from twisted.internet import reactor
        if timeout <= 0:
            raise ConfigurationError(f"timeout = {timeout!r}: give the seconds that a request may take")
        said = parse_servers(*(servers or ("localhost",)))
        greeting = Greeting(user or said.user or "", password or said.password or "", database or said.database or 0, name)
        tls = None
        if said.is_secure or ca or certificate or key:
            # It takes its time to import.
            from hypercache.client.tls import ClientTLS

            tls = ClientTLS(ca, certificate, key)
        self._rules = rules = Rules()
        rng = random.Random()
        dialler = Dialler(reactor, greeting, tls, timeout / 4)
        self._near = NearCache(near_cache) if near_cache > 0 else None
        tracks = self._near is not None
        self._cluster = Cluster(said.addresses, dialler, rules, reactor, rng, made=self._made, changed=self._changed, tracks=tracks)
        self._singles = Singles(self._cluster, dialler, reactor, timeout, self._find_server)
        self._requests = Dispatcher(self._cluster, rules, reactor, timeout, self._singles.run_at, repeat_writes=repeat_writes)
        self._subscriptions = Subscriptions(lambda: dialler.open_first(self._cluster.doors), reactor, rng, timeout)

    def execute(self, *arguments: Argument) -> Deferred[Any]:
        """Run a command where its keys are.

        Commands that wait, such as BLPOP, hold up nobody else's. What many connections would have to know (SELECT, SUBSCRIBE,
        MULTI) is refused: there are arguments and methods for it.

        Args:
            arguments: its name and what belongs to it, as in redis-cli: ``execute("HSET", "user:1", "name", "Ada")``. Texts
                go as UTF-8.

        Returns:
            A Deferred of the reply: bytes, numbers, lists, dicts, None. It fails with

            - `CommandError`: the command is refused,
            - `LinkLostError`: the connection was lost, and whether the command ran is unknown,
            - `DeadlineError`: no answer came in time, and whether it ran is unknown,
            - `UnreachableError`, `BusyError`: it did not run,

            all of `hypercache.errors`. Reads are sent again before that, and so is what does no harm when it is done twice.
        """
        rule = self._rules.by_spelling.get(arguments[0]) if arguments else None
        if rule is None or not rule.is_plain:
            return self._execute_special(arguments)
        if self._near is not None:
            return self._execute_near(arguments)
        return self._requests.submit(arguments)

    def transaction(self, *watched: bytes | str) -> Transaction:
        """Return a block whose commands run together when it ends, with nobody else's between them.

        ::

            async with client.transaction("stock") as transaction:
                left = int(await transaction.read("GET", "stock"))
                transaction.set("stock", left - 1)

        Args:
            watched: keys on which the commands depend. Where another client changes one before the block has ended, nothing is
                done, and the block raises `hypercache.errors.ConflictError`: begin again.
        """
        return Transaction(self._run_together, self._singles, watched, self._forget)

    def subscribe(self, channel: bytes | str, handler: Handler) -> Deferred[None]:
        """Listen to a channel, from now on and over lost connections; what is published while there is none is missed.

        Args:
            channel: the channel.
            handler: called with the channel and each message; may be a coroutine function.

        Returns:
            A Deferred that fires when it is listened to.
        """
        return self._subscriptions.add("SUBSCRIBE", as_bytes((channel,))[0], handler)

    def psubscribe(self, pattern: bytes | str, handler: Handler) -> Deferred[None]:
        """Listen to all channels that a pattern fits, such as ``news.*``, as `subscribe` does to one."""
        return self._subscriptions.add("PSUBSCRIBE", as_bytes((pattern,))[0], handler)

    def unsubscribe(self, channel: bytes | str, handler: Handler | None = None) -> None:
        """Listen to a channel no more, with one handler or with none."""
        self._subscriptions.remove("SUBSCRIBE", as_bytes((channel,))[0], handler)

    def punsubscribe(self, pattern: bytes | str, handler: Handler | None = None) -> None:
        """Listen to a pattern no more, with one handler or with none."""
        self._subscriptions.remove("PSUBSCRIBE", as_bytes((pattern,))[0], handler)

    def close(self) -> Deferred[None]:
        """End all connections, when what was sent is answered; return a Deferred that fires when they are closed."""
        return Deferred.fromCoroutine(self._close())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.close()

    async def _close(self) -> None:
        await self._requests.finish()
        ending = [*self._singles.connections(), *self._subscriptions.close(), *self._cluster.close()]
        await DeferredList([connection.close() for connection in ending])

    def _execute_special(self, arguments: tuple[Argument, ...]) -> Deferred[Any]:
        if not arguments:
            raise HyperCacheError("there is no command; write execute(NAME, ARGUMENT, …)")
        request = as_bytes(arguments)
        if refusal := refusal_of(request):
            raise HyperCacheError(refusal)
        if not self._cluster.is_known:
            return Deferred.fromCoroutine(self._execute_when_known(arguments))
        rule = self._rules.find(request)
        seconds = rule.seconds_of(request)
        if seconds is not None:
            waiting = Deferred.fromCoroutine(self._singles.run(request, rule.slot_of(request), seconds, repeats=rule.is_read))
            return waiting if self._near is None or rule.is_read else waiting.addBoth(self._forget_behind, (arguments,))
        return self._requests.submit(arguments) if self._near is None else self._execute_near(arguments)

    async def _execute_when_known(self, arguments: tuple[Argument, ...]) -> Any:
        await self._find_server()
        return await self.execute(*arguments)

    async def _find_server(self) -> None:
        """Return when there is a server that has told how its cluster lies."""
        try:
            await self._requests.submit(("PING",))
        except CommandError:
            # A user that may not even do this is answered all the same.
            if not self._cluster.is_known:
                raise

    # The near cache

    def _execute_near(self, arguments: tuple[Argument, ...]) -> Deferred[Any]:
        """Answer GET of what is known; see to it that a program reads what it has written."""
        assert self._near is not None
        if arguments[0] in {"GET", "get", b"GET", b"get"} and len(arguments) == 2:
            return self._near.get(as_bytes(arguments[1:])[0], lambda: self._requests.submit(arguments))
        if self._rules.find(as_bytes(arguments)).is_read:
            return self._requests.submit(arguments)
        self._forget((arguments,))
        return self._requests.submit(arguments).addBoth(self._forget_behind, (arguments,))

    def _forget_behind(self, reply: Any, commands: Sequence[tuple[Argument, ...]]) -> Any:
        """Forget what commands have changed, before anybody has their reply."""
        self._forget(commands)
        return reply

    def _forget(self, commands: Sequence[tuple[Argument, ...]]) -> None:
        if self._near is None:
            return
        for request in map(as_bytes, commands):
            rule = self._rules.find(request)
            if rule.flushes:
                self._near.clear()
            elif not rule.is_read:
                self._near.forget(rule.keys_of(request))

    def _made(self, connection: Connection) -> None:
        if self._near is not None:
            connection.pushed = self._near.hear

    def _changed(self, is_lost: bool) -> None:
        if is_lost and self._near is not None:
            self._near.clear()
        self._requests.release()

    def _run_together(self, commands: Sequence[tuple[Argument, ...]]) -> Deferred[Any]:
        batch = Batch()
        batch.commands = commands
        return self._requests.begin(batch, ("EXEC",))
