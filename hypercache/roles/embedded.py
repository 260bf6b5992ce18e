"""A node in the process of another program."""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.protocol import Factory, Protocol

from hypercache.client.command_info import CommandInfo, as_bytes
from hypercache.client.commands import Commands
from hypercache.client.connection import Argument, Connection
from hypercache.config import given_settings
from hypercache.errors import ConfigurationError, LinkLostError
from hypercache.limits import CLIENT_SINGLE_IDLE_COUNT
from hypercache.roles.node import NodeService
from hypercache.roles.process.tuning import make_time_steady
from hypercache.roles.settings.validation import faults_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from twisted.internet.interfaces import IAddress

    from hypercache.net.resp_server.protocol import ClientFactory
    from hypercache.resp.session import Session


_PORTS: Final = {"resp.listen": "127.0.0.1:0", "cluster.listen": "127.0.0.1:0", "admin.listen": "off"}
"""Where the settings do not say: several programs with a node get along on one machine."""


class Node(Commands):
    """A node that runs in this process, as ``twistd hypercache node`` would: with the same settings, files and promises.

    Where the settings do not say, clients and other nodes reach it at free ports of this machine, and operators do not.

    The program asks it without a way over the network: `execute` runs a command wherever its keys are, on another node of the
    cluster, too. A fault after which the node could break a promise ends the process, as it would end a node's own.

    Args:
        settings: by their names, ``{"resp.listen": "127.0.0.1:0", "memory.maxmemory": "1gb"}``; what is left out has its default.
        config: the path of a TOML file with settings, which count less.
        reactor: runs it; None for the one that Twisted has installed.
    """

    def __init__(
        self, settings: Mapping[str, Any] | None = None, *, config: str | os.PathLike[str] | None = None, reactor: Any = None
    ) -> None:
        if reactor is None:
            from twisted.internet import reactor
        self._reactor: Any = reactor
        self._given = dict(settings or {})
        self._config = os.fspath(config) if config is not None else None
        self._service: NodeService | None = None
        self._inside: _Inside | None = None
        # For commands that wait, one at a time: nobody else's are behind them.
        self._idle: list[_Inside] = []

    @property
    def port(self) -> int:
        """The port for Redis clients; 0 where there is none."""
        return self._running.ports.port_of("resp")

    @property
    def address(self) -> str:
        """Where other nodes join it: HOST:PORT; ``off`` where they cannot."""
        return self._running.ports.address_of("cluster")

    @property
    def _running(self) -> NodeService:
        if self._service is None:
            raise LinkLostError("the node does not run")
        return self._service

    def start(self) -> Deferred[None]:
        """Start.

        Returns:
            A Deferred that fires when its ports are open and its stores are read. Where it cannot start, it fails with
            `hypercache.errors.ConfigurationError` or `hypercache.errors.StorageError`, and may be started again.
        """
        return ensureDeferred(self._start())

    async def _start(self) -> None:
        if self._service is not None:
            raise ConfigurationError("the node runs already")
        reading = given_settings(self._given, self._config)
        free = {name: place for name, place in _PORTS.items() if name not in reading.origins}
        reading = given_settings({**free, **self._given}, self._config)
        faults = faults_of(reading, "node", self._reactor)
        if faults:
            raise ConfigurationError("\n".join(faults))
        make_time_steady(self._reactor)
        self._service = service = NodeService(reading.settings, self._reactor)
        service.let_go = self.stop
        service.startService()
        try:
            await service.started
        except BaseException:
            await self.stop()
            raise

    def stop(self) -> Deferred[None]:
        """Stop in good order: others serve what it served, replies go out, all that was written is on disk."""
        return ensureDeferred(self._stop())

    async def _stop(self) -> None:
        service, self._service = self._service, None
        if service is not None:
            self._inside = None
            self._idle.clear()
            await service.stopService()
            service.release()

    def execute(self, *arguments: Argument) -> Deferred[Any]:
        """Run a command where its keys are (`hypercache.client.commands.Commands.execute`); one that waits holds up no other."""
        clients = self._running.clients
        if self._inside is None:
            self._inside = _Inside(clients, self._reactor)
            self._inside.connection.lost = self._lost
        if not _waits(clients, arguments):
            return self._inside.connection.request(*arguments)
        apart = self._idle.pop() if self._idle else _Inside(clients, self._reactor)
        apart.session.store = self._inside.session.store
        return apart.connection.request(*arguments).addBoth(self._answered, apart)

    def _lost(self, _: object) -> None:
        self._inside = None

    def _answered(self, reply: Any, apart: _Inside) -> Any:
        if self._service is not None and apart.connection.is_open and len(self._idle) < CLIENT_SINGLE_IDLE_COUNT:
            self._idle.append(apart)
        else:
            apart.connection.close()
        return reply


def _waits(clients: ClientFactory, arguments: tuple[Argument, ...]) -> bool:
    """Say whether a command waits for others to write; what WAIT asks for are copies of what its own connection wrote."""
    request = as_bytes(arguments)
    entry = clients.table.find(request[0]) if request else None
    if entry is None or entry.blocks is None or entry.name.startswith("wait"):
        return False
    return CommandInfo(entry.name, (0, 0, 0), waits=True).blocking_seconds(request) is not None


class _Inside:
    """A connection to a door of this process, which may do everything there."""

    def __init__(self, clients: ClientFactory, reactor: Any) -> None:
        self.connection = Connection()
        trusted = _Trusted(clients)
        ours, theirs = socket.socketpair()
        with ours, theirs:
            for end, factory in ((theirs, trusted), (ours, Factory.forProtocol(lambda: self.connection))):
                end.setblocking(False)
                reactor.adoptStreamConnection(end.fileno(), socket.AF_UNIX, factory)
        self.session = trusted.session  # what the other one knows of it
        self.connection.request("HELLO", 3).addErrback(lambda _: None)


class _Trusted(Factory):
    """Has a door serve a connection that is the program's own."""

    noisy = False
    session: Session

    def __init__(self, clients: ClientFactory) -> None:
        self._clients = clients

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        protocol = self._clients.buildProtocol(addr)
        self.session = protocol.session
        self.session.trust()
        return protocol
