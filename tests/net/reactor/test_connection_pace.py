"""A storm of connections that open or close is spread over the iterations of the event loop."""

import socket
import ssl
import time
from contextlib import ExitStack, suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import load_pem_x509_certificate
from twisted.internet import reactor
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.ssl import CertificateOptions
from twisted.python.failure import Failure

from hypercache.net.auth.issuing import make_authority
from hypercache.net.reactor import _connection_pace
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


def handshake(client, outgoing):
    """Continue a client's handshake. Return the bytes that it sends."""
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


class Recorder(Protocol):
    def connectionMade(self):
        self.factory.accepted += 1

    def dataReceived(self, data):
        self.factory.reads.append(data)

    def connectionLost(self, reason):
        self.factory.accepted -= 1


def test_first_reads_and_closings_beyond_the_time_limit_wait_and_so_do_new_connections(loop, monkeypatch):
    monkeypatch.setattr(_connection_pace, "LOOP_CONNECTIONS_SECONDS", 0)
    factory = Factory.forProtocol(Recorder)
    factory.accepted, factory.reads = 0, []
    address = "127.0.0.1", loop.listenTCP(0, factory, interface="127.0.0.1").getHost().port
    with ExitStack() as stack:
        known, *clients = [stack.enter_context(socket.create_connection(address)) for _ in range(6)]
        known.sendall(b"first")
        wait_until(lambda: loop.doRead() or (factory.accepted, factory.reads) == (6, [b"first"]))
        factory.reads.clear()
        stack.enter_context(socket.create_connection(address))
        for client in clients:
            client.sendall(b"first")
        known.sendall(b"second")
        wait_until(lambda: len(loop._epoll.poll(0)) == 7)
        for done in range(1, 6):
            loop.doRead()
            assert (factory.reads, factory.accepted) == ([b"second", *[b"first"] * done], 7 if done == 5 else 6)
    wait_until(lambda: len(loop._epoll.poll(0)) == 7)
    for left in reversed(range(7)):
        loop.doRead()
        assert factory.accepted == left


@pytest.mark.parametrize(("seconds", "served"), [(0, [2]), (1, [2, 3, 1])])
def test_worker_receives_further_connections_only_if_there_is_time(monkeypatch, seconds, served):
    monkeypatch.setattr(_connection_pace, "LOOP_CONNECTIONS_SECONDS", seconds)
    opening = SimpleNamespace(is_opening=True)
    sockets = {1: SimpleNamespace(factory=Factory()), 2: opening, 3: opening}
    assert [fd for fd, _ in _connection_pace.paced([(fd, 1) for fd in sockets], sockets, lambda: 0)] == served


def test_connection_is_opening_until_its_tls_handshake_has_ended(loop):
    handshakes = Handshakes(reactor, 100, 60)
    issued, options = make_authority("cache", time.time()), CertificateOptions()
    options.getContext().use_certificate(load_pem_x509_certificate(issued.certificate))
    options.getContext().use_privatekey(load_pem_private_key(issued.key, None))
    factory = TLSFactory(options, Factory.forProtocol(Protocol), dialled=False, clock=reactor, handshakes=handshakes, report=Mock())
    address = "127.0.0.1", loop.listenTCP(0, factory, interface="127.0.0.1").getHost().port
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing)
    with socket.create_connection(address) as client:
        wait_until(lambda: loop.doRead() or len(handshakes) == 1)
        (transport,) = [each for each in loop.getReaders() if getattr(each, "is_opening", False)]
        hello = handshake(tls, outgoing)
        for part in (hello[:50], hello[50:]):
            client.sendall(part)
            wait_until(lambda: loop._epoll.poll(0))
            loop.doRead()
            assert (loop._epoll.poll(0), transport.is_opening) == ([], True)
        client.setblocking(False)

        def has_ended():
            with suppress(BlockingIOError):
                incoming.write(client.recv(65536))
            client.sendall(handshake(tls, outgoing))
            loop.doRead()
            return len(handshakes) == 0

        wait_until(has_ended)
        assert not transport.is_opening
