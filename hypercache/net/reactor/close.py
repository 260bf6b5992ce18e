"""Immediate connection close with a FIN. Twisted's `abortConnection` sends a RST instead."""

import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

from twisted.internet import tcp
from twisted.internet.main import CONNECTION_DONE
from twisted.protocols.policies import ProtocolWrapper
from twisted.python.failure import Failure

if TYPE_CHECKING:
    from hypercache.net.reactor.interfaces import IReactor


def hang_up(transport: Any) -> None:
    """Close a connection without waiting for the peer.

    Data that is already in the kernel's buffer is delivered, followed by EOF, even if the peer reads later. Data queued in Twisted
    is dropped. The peer can see the EOF before the client that requested the close gets its reply.
    """
    connection: Any = transport
    while isinstance(connection, ProtocolWrapper):
        connection = connection.transport
    if not isinstance(connection, tcp.Connection) or not connection.connected:
        transport.abortConnection()
        return
    # The first `connectionLost` call decides how the socket closes, so schedule a clean one before the abort's reset.
    reactor = cast("IReactor", connection.reactor)
    reactor.callLater(0, connection.connectionLost, Failure(CONNECTION_DONE))
    # Through the outer transport, so that TLS sends its close_notify first.
    transport.abortConnection()
    with suppress(OSError):
        connection.socket.shutdown(socket.SHUT_RDWR)
