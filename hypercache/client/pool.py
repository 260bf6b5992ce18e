"""Connections for one request at a time: for commands that wait at the server, and for transactions that watch keys."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.task import deferLater

from hypercache.client.dispatcher import LATER, Routed
from hypercache.client.topology import redirection_in
from hypercache.errors import BusyError, CommandError, DeadlineError, LinkLostError, UnreachableError
from hypercache.limits import (
    CLIENT_RETRY_FIRST_SECONDS,
    CLIENT_RETRY_MAX_SECONDS,
    CLIENT_SINGLE_IDLE_COUNT,
    CLIENT_SINGLE_MAX_COUNT,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.defer import Deferred

    from hypercache.client.cluster import Cluster
    from hypercache.client.connection import Connection
    from hypercache.client.connector import Dialler
    from hypercache.client.servers import Address


class Singles:
    """Such connections; some are kept for the next who needs one.

    Finding a server may take ``timeout`` seconds, and so may a reply, besides the time for which a command blocks. ``found``
    returns when there is a server.
    """

    def __init__(
        self, cluster: Cluster, dialler: Dialler, clock: Any, timeout: float, found: Callable[[], Awaitable[object]]
    ) -> None:
        self._cluster = cluster
        self._dialler = dialler
        self._clock = clock
        self._timeout = timeout
        self._found = found
        self._idle: dict[Address, list[Connection]] = {}
        self._taken: set[Connection] = set()

    async def run(self, request: list[bytes], slot: int, seconds: float, *, repeats: bool) -> Any:
        """Run a command that waits at the server; `begin` has the arguments."""
        connection, reply = await self.begin(request, slot, seconds, repeats=repeats)
        self.give_back(connection)
        return reply

    async def run_at(self, address: Address, request: Routed) -> Any:
        """Run a command at the server to which its slot is on the way (``-ASK``)."""
        connection = await self._take(address)
        try:
            connection.request("ASKING").addErrback(lambda _: None)
            return await self.in_time(connection.request(*request.arguments))
        finally:
            self.give_back(connection)

    async def begin(
        self, request: list[bytes], slot: int, seconds: float | None = None, *, repeats: bool = True
    ) -> tuple[Connection, Any]:
        """Run a command where its keys are; return the connection and the reply.

        ``slot`` is -1 for no keys. The command may block for ``seconds``: 0 is for ever, None not at all. ``repeats`` allows to
        send it again when it is unknown whether it ran.
        """
        pause, since = CLIENT_RETRY_FIRST_SECONDS, None
        while True:
            began = self._clock.seconds()
            fault: Exception
            try:
                connection = await self._take(await self._place_of(slot))
                try:
                    asked = connection.request(*request)
                    return connection, await (asked if seconds == 0 else self.in_time(asked, seconds or 0.0))
                except BaseException:
                    self.give_back(connection)
                    raise
            except CommandError as error:
                kind = error.line.partition(" ")[0]
                if kind == "MOVED":
                    self._cluster.move(*redirection_in(error.line, self._cluster.door.address))
                elif kind not in {"ASK", *LATER}:
                    raise
                fault = error
            except UnreachableError as error:
                fault = error
            except LinkLostError as error:
                if not repeats:
                    name = request[0].decode("utf-8", "replace")
                    raise LinkLostError(f"{error}; whether {name} ran is unknown") from None
                fault = error
            now = self._clock.seconds()
            # One that has waited for long has all its time again.
            since = now if since is None or now - began > self._timeout else since
            if now - since + pause > self._timeout:
                raise fault
            self._cluster.refresh()
            await deferLater(self._clock, pause)
            pause = min(CLIENT_RETRY_MAX_SECONDS, 2 * pause)

    def in_time(self, request: Deferred[Any], wait: float = 0.0) -> Deferred[Any]:
        """Have a request fail where its answer takes longer than it may, besides the seconds that it waits at the server."""
        return request.addTimeout(self._timeout + wait, self._clock, _overdue)

    def give_back(self, connection: Connection) -> None:
        """Have a connection back that has nothing of its last user's on it; one that still waits for an answer ends."""
        self._taken.remove(connection)
        idle = self._idle.setdefault(connection.address, [])
        if connection.is_open and not len(connection) and len(idle) < CLIENT_SINGLE_IDLE_COUNT:
            idle.append(connection)
        else:
            connection.close()

    def connections(self) -> list[Connection]:
        """Return all of them."""
        return [*self._taken, *(each for idle in self._idle.values() for each in idle)]

    async def _place_of(self, slot: int) -> Address:
        """Return which server to ask."""
        cluster = self._cluster
        if not cluster.is_known or cluster.door.connection is None:
            await self._found()
        link = cluster.owners[slot] if slot >= 0 else cluster.door
        return link.address if link.fault is None else cluster.door.address

    async def _take(self, address: Address) -> Connection:
        idle = self._idle.get(address, [])
        while idle:
            connection = idle.pop()
            if connection.is_open:
                break
        else:
            if len(self._taken) >= CLIENT_SINGLE_MAX_COUNT:
                raise BusyError(f"{CLIENT_SINGLE_MAX_COUNT:,} commands and transactions have connections of their own already")
            connection = await self._dialler.open(address)
        self._taken.add(connection)
        return connection


def _overdue(_: object, seconds: float) -> Any:
    raise DeadlineError(f"no answer came within {seconds:g} s; whether the command ran is unknown")
