"""A cache node embedded in another program's process."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred

from hypercache.client.command_info import CommandInfo, as_bytes
from hypercache.client.commands import Commands
from hypercache.client.connection import Argument
from hypercache.config import given_settings
from hypercache.errors import ConfigurationError, LinkLostError
from hypercache.limits import CLIENT_SINGLE_IDLE_COUNT
from hypercache.net.reactor.interfaces import installed_reactor
from hypercache.roles.local_connection import LocalConnection
from hypercache.roles.node import NodeService
from hypercache.roles.process.tuning import use_monotonic_clock
from hypercache.roles.settings.validation import validation_errors

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.resp_server.factory import ClientFactory


_PORTS: Final = {"resp.listen": "127.0.0.1:0", "cluster.listen": "127.0.0.1:0", "admin.listen": "off"}
"""Default ports. They are ephemeral, so that several embedded nodes can run on one machine."""


class Node(Commands):
    """An in-process node with the same settings, files and guarantees as ``twistd hypercache node``.

    By default the client and cluster ports are ephemeral ports on localhost, and the admin port is off. `execute` needs no network
    connection to this node, and forwards a command if another node has its keys. An error after which the node could violate its
    guarantees terminates the process, as it does for a standalone node.

    Args:
        settings: overrides by name, such as ``{"resp.listen": "127.0.0.1:0", "memory.maxmemory": "1gb"}``.
        config: the path of a TOML settings file. ``settings`` takes precedence.
        reactor: the reactor to use; None for the installed one.
    """

    def __init__(
        self,
        settings: Mapping[str, Any] | None = None,
        *,
        config: str | os.PathLike[str] | None = None,
        reactor: IReactor | None = None,
    ) -> None:
        if reactor is None:
            reactor = installed_reactor()
        self._reactor = reactor
        self._overrides = dict(settings or {})
        self._config = os.fspath(config) if config is not None else None
        self._service: NodeService | None = None
        self._stopping = DeferredLock()
        self._shared: LocalConnection | None = None
        # Idle connections for blocking commands. Each runs one command at a time, so that it blocks no others.
        self._idle: list[LocalConnection] = []

    @property
    def port(self) -> int:
        """The client port number, or 0 if there is none."""
        return self._running.ports.port_of("resp")

    @property
    def address(self) -> str:
        """The address at which other nodes join this one: HOST:PORT, or ``off``."""
        return self._running.ports.address_of("cluster")

    @property
    def _running(self) -> NodeService:
        if self._service is None:
            raise LinkLostError("the node is not running")
        return self._service

    def start(self) -> Deferred[None]:
        """Start the node.

        Returns:
            A Deferred that fires when the ports are open and the stores are loaded. If it fails, with
            `hypercache.errors.ConfigurationError` or `hypercache.errors.StorageError`, the node may be started again.
        """
        return ensureDeferred(self._start())

    async def _start(self) -> None:
        if self._service is not None:
            raise ConfigurationError("the node is already running")
        reading = given_settings(self._overrides, self._config)
        free = {name: address for name, address in _PORTS.items() if name not in reading.origins}
        reading = given_settings({**free, **self._overrides}, self._config)
        errors = validation_errors(reading, "node", self._reactor)
        if errors:
            raise ConfigurationError("\n".join(errors))
        use_monotonic_clock(self._reactor)
        self._service = service = NodeService(reading.settings, self._reactor)
        service.on_removed.subscribe(self.stop)
        service.startService()
        try:
            await service.started
        except BaseException:
            await self.stop()
            raise

    def stop(self) -> Deferred[None]:
        """Stop gracefully: hand over the slots, send pending replies and flush writes to disk.

        If the node is stopping already, after SHUTDOWN for example, this waits for that stop.
        """
        return self._stopping.run(self._stop)

    async def _stop(self) -> None:
        service, self._service = self._service, None
        if service is not None:
            self._shared = None
            self._idle.clear()
            await service.stopService()
            service.release()

    def execute(self, *arguments: Argument) -> Deferred[Any]:
        """Run a command on the node that has its keys (`Commands.execute`). A blocking command does not delay others."""
        clients = self._running.clients
        if self._shared is None:
            self._shared = LocalConnection(clients, self._reactor)
            self._shared.connection.lost.subscribe(self._lost)
        if not _is_blocking(clients, arguments):
            return self._shared.connection.request(*arguments)
        dedicated = self._idle.pop() if self._idle else LocalConnection(clients, self._reactor)
        dedicated.session.store = self._shared.session.store
        return dedicated.connection.request(*arguments).addBoth(self._release, dedicated)

    def _lost(self, _: object) -> None:
        self._shared = None

    def _release(self, reply: Any, dedicated: LocalConnection) -> Any:
        if self._service is not None and dedicated.connection.is_open and len(self._idle) < CLIENT_SINGLE_IDLE_COUNT:
            self._idle.append(dedicated)
        else:
            dedicated.connection.close()
        return reply


def _is_blocking(clients: ClientFactory, arguments: tuple[Argument, ...]) -> bool:
    """Return whether a command needs its own connection because it blocks. WAIT must use the connection that wrote."""
    request = as_bytes(arguments)
    entry = clients.table.find(request[0]) if request else None
    if entry is None or entry.blocks is None or entry.name.startswith("wait"):
        return False
    return CommandInfo(entry.name, (0, 0, 0), waits=True).blocking_seconds(request) is not None
