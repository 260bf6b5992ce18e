"""A storm of new TLS connections is accepted in small batches."""

import socket
from contextlib import ExitStack
from unittest.mock import Mock

from twisted.internet.ssl import CertificateOptions
from twisted.internet.testing import MemoryReactorClock

from hypercache.net.reactor.epoll import DirectPort
from hypercache.net.tls.transport import Handshakes, TLSFactory


def test_tls_port_accepts_few_connections_per_iteration() -> None:
    reactor, wrapped = MemoryReactorClock(), Mock(**{"buildProtocol.return_value": None})
    factory = TLSFactory(
        CertificateOptions(), wrapped, dialled=False, clock=reactor, handshakes=Handshakes(reactor, 100, 1), report=Mock()
    )
    port = DirectPort(0, factory, 100, "127.0.0.1", reactor)
    port.startListening()
    with port.socket, ExitStack() as stack:
        for _ in range(40):
            stack.enter_context(socket.create_connection(port.socket.getsockname()))
        port.doRead()
        assert 0 < wrapped.buildProtocol.call_count <= 8
        for _ in range(40):
            port.doRead()
        assert wrapped.buildProtocol.call_count == 40
