"""A client of a node's own client port, within its process."""

import socket
from typing import TYPE_CHECKING

from twisted.internet.protocol import Factory, Protocol

from hypercache.client.connection import Connection

if TYPE_CHECKING:
    from twisted.internet.interfaces import IAddress

    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.resp.session import Session


class LocalConnection:
    """An in-process connection to the client port, with all permissions."""

    def __init__(self, clients: ClientFactory, reactor: IReactor) -> None:
        self.connection = Connection()
        self.session = connect_locally(clients, Factory.forProtocol(lambda: self.connection), reactor)
        self.connection.request("HELLO", 3).addErrback(lambda _: None)


def connect_locally(clients: ClientFactory, own: Factory, reactor: IReactor) -> Session:
    """Connect a protocol to the client port, with all permissions. Return the server side's session."""
    trusted = _TrustedFactory(clients)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        for end, factory in ((theirs, trusted), (ours, own)):
            end.setblocking(False)
            reactor.adoptStreamConnection(end.fileno(), socket.AF_UNIX, factory)  # type: ignore[arg-type]
    return trusted.session


class _TrustedFactory(Factory):
    """Factory that marks the server side of an in-process connection as trusted."""

    noisy = False
    session: Session

    def __init__(self, clients: ClientFactory) -> None:
        self._clients = clients

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        protocol = self._clients.buildProtocol(addr)
        self.session = protocol.session
        self.session.trust()
        return protocol
