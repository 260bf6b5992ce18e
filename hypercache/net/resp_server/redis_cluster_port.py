"""The port for clients of Redis Cluster: the same clients as at the other one, served as by one node of such a cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.protocol import Factory

if TYPE_CHECKING:
    from twisted.internet.interfaces import IAddress

    from hypercache.net.resp_server.protocol import ClientFactory, ClientProtocol


class ClusterDoor(Factory):
    """Has clients answered by what this node is the primary of, and sent elsewhere for the rest (`Session.clustered`)."""

    noisy = False

    def __init__(self, clients: ClientFactory) -> None:
        self._clients = clients

    def doStart(self) -> None:
        """Start the clients' factory."""
        self._clients.doStart()
        super().doStart()

    def doStop(self) -> None:
        """Stop it."""
        self._clients.doStop()
        super().doStop()

    def buildProtocol(self, addr: IAddress | None) -> ClientProtocol:
        """Return the protocol of a new connection."""
        protocol = self._clients.buildProtocol(addr)
        protocol.session.clustered = True
        return protocol
