"""Scripted in-memory servers for client tests."""

from functools import partial
from typing import TYPE_CHECKING, Any

import hiredis
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock, deferLater
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from hypercache.client import client as module
from hypercache.client.connection import Connection
from hypercache.errors import UnreachableError
from hypercache.resp import built_in_commands
from hypercache.resp.commands.server.command import command_info
from hypercache.resp.replies import array, bulk, error, integer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import pytest

_ASKED_FIRST = {b"CLUSTER", b"HYPERCACHE.CLUSTER", b"HYPERCACHE.NODE", b"COMMAND", b"PING"}


class Wire(StringTransport):
    """A transport that records each write of the client."""

    def __init__(self, connection: Connection, clock: Clock) -> None:
        super().__init__()
        self.clock = clock
        self.connection = connection
        self.reader = hiredis.Reader()
        self.writes: list[bytes] = []
        self.ended = False
        self.is_silent = False

    def write(self, data: bytes) -> None:
        self.writes.append(data)

    def abortConnection(self) -> None:
        self.clock.callLater(0, self.end)

    def end(self) -> None:
        if not self.ended:
            self.ended = True
            self.connection.connectionLost(Failure(ConnectionLost()))


class Server:
    """A scripted server.

    Attributes:
        asked: the received commands.
        replies: handlers by command name. Each returns RESP, or None to go silent. Other commands get the server's name.
        is_up: whether it accepts connections.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.asked: list[list[bytes]] = []
        self.replies: dict[bytes, Callable[[list[bytes]], bytes | None]] = {}
        self.is_up = True
        self.wires: list[Wire] = []

    def answer(self, request: list[bytes]) -> bytes | None:
        self.asked.append(request)
        found = self.replies.get(request[0])
        return bulk(self.name.encode()) if found is None else found(request)

    def names(self) -> list[bytes]:
        """Return the received command names, without the discovery commands."""
        return [request[0] for request in self.asked if request[0] not in _ASKED_FIRST]

    def die(self) -> None:
        self.is_up = False
        for wire in self.wires:
            wire.end()


class World:
    """Servers ``a``, ``b`` and ``c``. Replaces the client's connector."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.clock = Clock()
        self.servers = {(name, 6379): Server(name) for name in "abc"}
        monkeypatch.setattr(module.Client, "_connector_class", lambda *_: self)
        self.a, self.b, self.c = self.servers.values()
        told = array([command_info(3, entry) for entry in built_in_commands().commands.values()])
        for server in self.servers.values():
            server.replies[b"COMMAND"] = lambda _: told
            server.replies[b"HYPERCACHE.CLUSTER"] = server.replies[b"HYPERCACHE.NODE"] = lambda _: error("ERR unknown command")
            server.replies[b"CLUSTER"] = lambda _: error("ERR This instance has cluster support disabled")

    def divide(self, *shares: tuple[int, int, str]) -> None:
        """Make all servers report these slot ranges."""
        nodes = {name: array([bulk(name.encode()), integer(6379)]) for _, _, name in shares}
        told = array([array([integer(first), integer(last), nodes[name]]) for first, last, name in shares])
        for server in self.servers.values():
            server.replies[b"CLUSTER"] = lambda _: told

    def open(self, address: Any, *, tracks: bool = False) -> Deferred[Connection]:
        return deferLater(self.clock, 0, self._open, address)

    def _open(self, address: Any) -> Connection:
        server = self.servers[address]
        if not server.is_up:
            raise UnreachableError(f"{server.name}: refused")
        connection = Connection()
        connection.address = address
        connection.call_soon = partial(self.clock.callLater, 0)
        wire = Wire(connection, self.clock)
        server.wires.append(wire)
        connection.makeConnection(wire)
        return connection

    def open_first(self, addresses: Any, *, tracks: bool = False) -> Deferred[Connection]:
        up = [address for address in addresses if self.servers[address].is_up]
        return self.open(up[0] if up else addresses[0], tracks=tracks)

    def turn(self, seconds: float = 0.0) -> None:
        """Advance the clock, and exchange requests and replies until idle."""
        self.clock.advance(seconds)
        while self._goes_on():
            for server in self.servers.values():
                for wire in server.wires:
                    written, wire.writes[:] = b"".join(wire.writes), []
                    if written and not wire.ended:
                        wire.reader.feed(written)
                        replies = b"".join(self._replies(server, wire))
                        if replies:
                            wire.connection.dataReceived(replies)
            self.clock.advance(0)

    def _goes_on(self) -> bool:
        written = any(wire.writes for server in self.servers.values() for wire in server.wires)
        return written or any(call.getTime() <= self.clock.seconds() for call in self.clock.getDelayedCalls())

    def _replies(self, server: Server, wire: Wire) -> Iterator[bytes]:
        for request in iter(wire.reader.gets, False):
            reply = server.answer(request)
            wire.is_silent = wire.is_silent or reply is None
            if not wire.is_silent and reply is not None:
                yield reply


def outcome(deferred: Deferred[Any]) -> Any:
    """Return a Deferred's result or exception, or None if it has not fired."""
    if not deferred.called:
        return None
    found: list[Any] = []

    def see(result: Any) -> Any:
        found.append(result.value if isinstance(result, Failure) else result)
        return found[0]

    deferred.addBoth(see)
    return found[0] if found else None
