"""A TLS client that splits, delays and damages its records at random. A seeded test and the fuzzer both drive it."""

import socket
import ssl
from contextlib import suppress
from typing import TYPE_CHECKING

from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock

from hypercache.net.reactor.epoll import DirectServer, EpollReactor
from hypercache.net.tls.port import PortTLS
from tests.certificates import TestAuthority
from tests.net.client_port import bulk, client_factory, request

if TYPE_CHECKING:
    import random
    from pathlib import Path

SIZES = (1, 2, 5, 30, 1000, 8191, 16_383, 16_384, 16_385, 32_768, 70_000, 300_000)
STEPS_COUNT = 40
PATTERN = bytes(range(251)) * (max(SIZES) // 251 + 2)


class Server:
    """A client port with TLS whose event loop runs only when it is called."""

    def __init__(self, directory: Path) -> None:
        files = TestAuthority(directory).node(1)
        self.clock = MemoryReactorClock()
        self.reactor = EpollReactor(self.clock)
        self.clients = client_factory(self.reactor)
        self.factory = PortTLS(files.settings(clients="none"), "resp_tls", clock=Clock()).server(self.clients)
        self.context = files.client_context(own=False)
        self._listener = socket.create_server(("127.0.0.1", 0))

    def connect(self) -> socket.socket:
        far = socket.create_connection(self._listener.getsockname())
        near, address = self._listener.accept()
        near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
        far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        far.setblocking(False)
        protocol = self.factory.buildProtocol(None)
        protocol.makeConnection(DirectServer(near, protocol, address, None, 0, self.reactor))
        return far

    def run(self) -> None:
        self.reactor.doRead()
        self.clock.advance(0.0001)

    def close(self) -> None:
        self.reactor.end()
        self._listener.close()


class RandomClient:
    """Sends ECHO requests. The replies must be a prefix of the right ones, and complete unless a record was damaged."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._socket = server.connect()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = server.context.wrap_bio(self._incoming, self._outgoing)
        # Requests that are not encrypted yet, and records that are not sent yet.
        self._plaintext, self._records = bytearray(), bytearray()
        self._expected, self._replies = bytearray(), bytearray()
        self._is_damaged = self._has_ended = False
        while self._tls.version() is None:
            with suppress(ssl.SSLWantReadError):
                self._tls.do_handshake()
            self._socket.sendall(self._outgoing.read())
            server.run()
            self._receive(1 << 16)

    def play(self, rng: random.Random) -> None:
        """Take random steps, then finish and check the exchange, also if ``rng`` raises an exception."""
        steps = [self._request, self._encrypt, self._send, self._receive] * 10 + [self._damage]
        try:
            for _ in range(STEPS_COUNT):
                rng.choice(steps)(rng.choice(SIZES))
                self._server.run()
        finally:
            self._finish()

    def _request(self, size: int) -> None:
        start = len(self._expected) % 251
        self._plaintext += request(b"ECHO", PATTERN[start : start + size])
        self._expected += bulk(PATTERN[start : start + size])

    def _encrypt(self, size: int) -> None:
        if self._plaintext and not self._has_ended:
            del self._plaintext[: self._tls.write(self._plaintext[:size])]
            self._records += self._outgoing.read()

    def _damage(self, position: int) -> None:
        if self._records:
            self._records[(position - 1) % len(self._records)] ^= 1 << position % 8
            self._is_damaged = True

    def _send(self, size: int) -> None:
        with suppress(BlockingIOError, ConnectionError):
            del self._records[: self._socket.send(self._records[:size])]

    def _receive(self, size: int) -> None:
        with suppress(BlockingIOError, ConnectionError):
            self._incoming.write(self._socket.recv(size))
        try:
            while self._tls.version() is not None and (data := self._tls.read(1 << 14)):
                self._replies += data
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError:
            self._has_ended = True

    def _finish(self) -> None:
        with self._socket:
            while not self._is_damaged and len(self._replies) < len(self._expected):
                assert len(self._server.clients), "the server closed a valid connection"
                for step in (self._encrypt, self._send, self._receive):
                    step(1 << 20)
                self._server.run()
        while len(self._server.clients):
            self._server.run()
        assert self._expected.startswith(self._replies)
