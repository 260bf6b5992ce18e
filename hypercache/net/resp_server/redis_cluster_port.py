"""Port for Redis Cluster clients. It shares the main port's client factory, but behaves as a Redis Cluster node."""

from typing import TYPE_CHECKING

from twisted.internet.protocol import Factory

if TYPE_CHECKING:
    from twisted.internet.interfaces import IAddress

    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.net.resp_server.protocol import ClientProtocol


class RedisClusterFactory(Factory):
    """Marks connections as `Session.clustered`: the node serves the slots it is primary for, and redirects the rest."""

    noisy = False

    def __init__(self, clients: ClientFactory) -> None:
        self._clients = clients

    def doStart(self) -> None:
        """Start the shared client factory."""
        self._clients.doStart()
        super().doStart()

    def doStop(self) -> None:
        """Stop the shared client factory."""
        self._clients.doStop()
        super().doStop()

    def buildProtocol(self, addr: IAddress | None) -> ClientProtocol:
        """Return the protocol of a new connection."""
        protocol = self._clients.buildProtocol(addr)
        protocol.session.clustered = True
        return protocol
