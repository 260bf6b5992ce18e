"""Pool of dedicated connections, for blocking commands and transactions with WATCH."""

from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.task import deferLater

from hypercache.client._blocking import run_in_parts
from hypercache.client._limits import CLIENT_SINGLE_MAX_COUNT
from hypercache.client.dispatcher import RETRY_BACKOFF, RETRYABLE_ERRORS, RoutedRequest
from hypercache.client.topology import parse_redirect
from hypercache.errors import BusyError, CommandError, DeadlineError, LinkLostError, UnreachableError
from hypercache.limits import CLIENT_SINGLE_IDLE_COUNT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hypercache.client._renewal import Renewal
    from hypercache.client.cluster import Cluster
    from hypercache.client.command_info import CommandInfo
    from hypercache.client.connection import Connection
    from hypercache.client.connector import Connector
    from hypercache.client.servers import Address


class ConnectionPool:
    """Lends out connections for exclusive use, and keeps some idle ones for reuse.

    ``timeout`` limits, in seconds, both finding a server and waiting for a reply; the time for which a command blocks is added.
    ``found`` waits until a server is available. ``renewal`` is that of the connector.
    """

    def __init__(
        self,
        cluster: Cluster,
        connector: Connector,
        clock: IReactorTime,
        timeout: float,
        found: Callable[[], Awaitable[object]],
        renewal: Renewal | None = None,
    ) -> None:
        self._cluster = cluster
        self._connector = connector
        self._clock = clock
        self._timeout = timeout
        self._wait_for_server = found
        self._renewal = renewal
        self._idle: dict[Address, list[Connection]] = {}
        self._in_use: set[Connection] = set()

    async def run(self, request: list[bytes], slot: int, seconds: float, *, repeats: bool, info: CommandInfo | None = None) -> Any:
        """Run a blocking command. The arguments are as for `begin`."""
        connection, reply = await self.begin(request, slot, seconds, repeats=repeats, info=info)
        self.release(connection)
        return reply

    async def run_at(self, address: Address, request: RoutedRequest) -> Any:
        """Run a command on the server that is importing its slot (``-ASK``)."""
        connection = await self._acquire(address)
        try:
            connection.request("ASKING").addErrback(lambda _: None)
            return await self.with_timeout(connection.request(*request.arguments))
        finally:
            self.release(connection)

    async def begin(
        self,
        request: list[bytes],
        slot: int,
        seconds: float | None = None,
        *,
        repeats: bool = True,
        info: CommandInfo | None = None,
    ) -> tuple[Connection, Any]:
        """Run a command on the owner of ``slot``, and return the connection, still checked out, and the reply.

        ``slot`` is -1 for no keys. The command may block for ``seconds``: 0 for no limit, None if it does not block. ``repeats``
        allows a retry even though the command may have run. With ``info``, it may block beyond the life of the connection's token.
        """
        retries, since = 0, None
        while True:
            began = self._clock.seconds()
            last_error: Exception
            try:
                connection = await self._acquire(await self._address_for(slot))
                try:
                    send, renewal = partial(self._send, connection), self._renewal
                    if renewal is None or info is None or seconds is None:
                        return connection, await send(request, seconds)
                    limit = partial(renewal.blocking_limit, connection)
                    return connection, await run_in_parts(info, request, seconds, send, limit, self._clock)
                except BaseException:
                    self.release(connection)
                    raise
            except CommandError as error:
                kind = error.line.partition(" ")[0]
                if kind == "MOVED":
                    self._cluster.move(*parse_redirect(error.line, self._cluster.default_link.address))
                elif kind not in {"ASK", *RETRYABLE_ERRORS}:
                    raise
                last_error = error
            except UnreachableError as error:
                last_error = error
            except LinkLostError as error:
                if not repeats:
                    name = request[0].decode("utf-8", "replace")
                    raise LinkLostError(f"{error}; whether {name} ran is unknown") from None
                last_error = error
            now = self._clock.seconds()
            # An attempt that blocked for longer than the timeout restarts the retry budget.
            since = now if since is None or now - began > self._timeout else since
            delay = RETRY_BACKOFF.delay(retries)
            if now - since + delay > self._timeout:
                raise last_error
            self._cluster.refresh()
            await deferLater(self._clock, delay)
            retries += 1

    def with_timeout(self, request: Deferred[Any], wait: float = 0.0) -> Deferred[Any]:
        """Add the request timeout to a Deferred, extended by the ``wait`` seconds for which the command may block."""
        return request.addTimeout(self._timeout + wait, self._clock, _on_timeout)

    def release(self, connection: Connection) -> None:
        """Return a connection to the pool. It must carry no session state. It is closed if a reply is still pending."""
        self._in_use.remove(connection)
        idle = self._idle.setdefault(connection.address, [])
        if connection.is_open and not len(connection) and len(idle) < CLIENT_SINGLE_IDLE_COUNT:
            idle.append(connection)
        else:
            connection.close()

    def connections(self) -> list[Connection]:
        """Return all connections, in use or idle."""
        return [*self._in_use, *(each for idle in self._idle.values() for each in idle)]

    def _send(self, connection: Connection, request: list[bytes], seconds: float | None) -> Deferred[Any]:
        sent = connection.request(*request)
        return sent if seconds == 0 else self.with_timeout(sent, seconds or 0.0)

    async def _address_for(self, slot: int) -> Address:
        """Return the address of the server for a slot."""
        cluster = self._cluster
        if not cluster.is_known or cluster.default_link.connection is None:
            await self._wait_for_server()
        link = cluster.owners[slot] if slot >= 0 else cluster.default_link
        return link.address if link.last_error is None else cluster.default_link.address

    async def _acquire(self, address: Address) -> Connection:
        idle = self._idle.get(address, [])
        while idle:
            connection = idle.pop()
            if connection.is_open:
                break
        else:
            if len(self._in_use) >= CLIENT_SINGLE_MAX_COUNT:
                raise BusyError(f"{CLIENT_SINGLE_MAX_COUNT:,} dedicated connections are already in use")
            connection = await self._connector.open(address)
        self._in_use.add(connection)
        return connection


def _on_timeout(_: object, seconds: float) -> Any:
    raise DeadlineError(f"no reply within {seconds:g} s; whether the command ran is unknown")
