"""Ends a connection at once and in order, where Twisted's own way to end one at once has the kernel reset it."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Any

from twisted.internet import tcp
from twisted.internet.main import CONNECTION_DONE
from twisted.protocols.policies import ProtocolWrapper
from twisted.python.failure import Failure


def hang_up(transport: Any) -> None:
    """Close a connection without waiting for its other side.

    What the kernel has taken still arrives, and the end of file behind it, whether the other side reads now or later; what waits
    for room is dropped. The other side can see the end before anybody is answered who asked for it.
    """
    connection: Any = transport
    while isinstance(connection, ProtocolWrapper):
        connection = connection.transport
    if not isinstance(connection, tcp.Connection) or not connection.connected:
        transport.abortConnection()
        return
    # Whoever ends a connection first says how: what the abort puts off comes too late to reset it.
    reactor: Any = connection.reactor
    reactor.callLater(0, connection.connectionLost, Failure(CONNECTION_DONE))
    # TLS says goodbye first.
    transport.abortConnection()
    with suppress(OSError):
        connection.socket.shutdown(socket.SHUT_RDWR)
