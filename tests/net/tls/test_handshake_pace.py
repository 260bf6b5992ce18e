"""A storm of TLS handshakes is spread over the iterations of the event loop."""

import socket
import ssl
from contextlib import ExitStack, suppress
from unittest.mock import Mock

import pytest
from twisted.internet import reactor
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.ssl import CertificateOptions
from twisted.python.failure import Failure

from hypercache.net.reactor import _handshake_pace
from hypercache.net.reactor.epoll import EpollReactor
from hypercache.net.tls.transport import Handshakes, TLSFactory
from tests.conftest import wait_until


@pytest.fixture
def loop():
    """Return a loop whose iterations the test runs."""
    found = EpollReactor(reactor)
    reactor.removeReader(found)
    yield found
    found.connectionLost(Failure(ConnectionError()))


def client_hello():
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="cache").do_handshake()
    return outgoing.read()


def test_handshakes_beyond_the_time_limit_wait_and_so_do_new_connections(loop, monkeypatch):
    monkeypatch.setattr(_handshake_pace, "LOOP_HANDSHAKES_SECONDS", 0)
    handshakes, reads = Handshakes(reactor, 100, 60), []
    wrapped = Factory.forProtocol(Protocol)
    factory = TLSFactory(CertificateOptions(), wrapped, dialled=False, clock=reactor, handshakes=handshakes, report=Mock())
    monkeypatch.setattr(factory.protocol, "dataReceived", lambda self, data: reads.append(self))
    address = "127.0.0.1", loop.listenTCP(0, factory, interface="127.0.0.1").getHost().port
    with ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(address)) for _ in range(5)]
        wait_until(lambda: loop.doRead() or len(handshakes) == 5)
        stack.enter_context(socket.create_connection(address))
        for client in clients:
            client.sendall(client_hello())
        wait_until(lambda: len(loop._epoll.poll(0)) == 6)
        for done in range(1, 6):
            loop.doRead()
            assert (len(set(reads)), len(handshakes)) == (done, 5)
        loop.doRead()
        assert len(handshakes) == 6
        reads[0]._on_established()
        assert [each.transport.is_in_handshake for each in reads[:2]] == [False, True]
