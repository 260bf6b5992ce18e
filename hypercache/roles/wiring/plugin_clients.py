"""The clients with which plug-ins run commands on their own node or proxy."""

from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.protocol import Factory

from hypercache.client.client import Client
from hypercache.client.connector import Connector
from hypercache.errors import ConfigurationError
from hypercache.roles.local_connection import connect_locally

if TYPE_CHECKING:
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.resp_server.factory import ClientFactory


class PluginClients:
    """One client per store. A role that has a client port sets `factory`."""

    def __init__(self, reactor: IReactor) -> None:
        self.factory: ClientFactory | None = None
        self._reactor = reactor
        self._clients: dict[str, Client] = {}

    def client(self, store: str) -> Client:
        """Return the client of a store. Raises ConfigurationError in a role without stores."""
        if self.factory is None:
            raise ConfigurationError("only nodes and proxies run commands, and this is a storage node")
        if store not in self._clients:
            self._clients[store] = _LocalClient(self.factory, store, self._reactor)
        return self._clients[store]

    def close(self) -> Deferred[Any]:
        """Close the clients, once they have their replies."""
        clients, self._clients = self._clients, {}
        return DeferredList([client.close() for client in clients.values()])


class _LocalClient(Client):
    """A client whose connections all lead to this process's client port, with all permissions."""

    def __init__(self, factory: ClientFactory, store: str, reactor: IReactor) -> None:
        self._connector_class = partial(_LocalConnector, factory)  # type: ignore[assignment]
        super().__init__(database=store, name="plug-ins", reactor=reactor)


class _LocalConnector(Connector):
    def __init__(self, factory: ClientFactory, reactor: IReactor, *arguments: Any) -> None:
        super().__init__(reactor, *arguments)
        self._endpoint = _LocalEndpoint(factory, reactor)

    async def _endpoints(self, host: str, port: int) -> list[Any]:
        return [self._endpoint]


class _LocalEndpoint:
    def __init__(self, factory: ClientFactory, reactor: IReactor) -> None:
        self._factory = factory
        self._reactor = reactor

    def connect(self, own: Factory) -> Deferred[None]:
        if self._factory.is_draining:
            raise ConnectionRefusedError("this process is stopping")
        connect_locally(self._factory, own, self._reactor)
        return succeed(None)
