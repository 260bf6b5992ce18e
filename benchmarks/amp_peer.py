"""Echo server and client for Twisted's AMP.

Run ``python -m benchmarks.amp_peer CERTIFICATES`` for the server, and add its port for the client. CERTIFICATES is the directory
of `benchmarks.messages`, or ``-`` for no TLS.
"""

import sys
from pathlib import Path
from typing import Any

from twisted.internet import reactor, ssl
from twisted.internet.endpoints import (
    SSL4ClientEndpoint,
    SSL4ServerEndpoint,
    TCP4ClientEndpoint,
    TCP4ServerEndpoint,
    connectProtocol,
)
from twisted.internet.protocol import Factory
from twisted.protocols import amp

from benchmarks.asking import Asking, listen_to_orders, run_requests, say

CONTENT = bytes(100)
_HOST = "127.0.0.1"


class Echo(amp.Command):
    """The echo command."""

    arguments = [(b"data", amp.String())]  # noqa: RUF012 - required by AMP
    response = [(b"data", amp.String())]  # noqa: RUF012


class Echoing(amp.AMP):
    """The echo server, and its client."""

    def connectionMade(self) -> None:
        """Send without delay, as HyperCache and gRPC do."""
        self.transport.setTcpNoDelay(True)

    def echo(self, data: bytes) -> dict[str, bytes]:
        """Return the data."""
        return {"data": data}

    Echo.responder(echo)


def _tls(directory: str, node: int) -> Any:
    pem = b"".join(Path(directory, f"node-{node}.{end}").read_bytes() for end in ("pem", "key"))
    return ssl.PrivateCertificate.loadPEM(pem).options(ssl.Certificate.loadPEM(Path(directory, "ca.pem").read_bytes()))


def _answer(certificates: str) -> None:
    endpoint: Any = TCP4ServerEndpoint(reactor, 0, interface=_HOST)
    if certificates != "-":
        endpoint = SSL4ServerEndpoint(reactor, 0, _tls(certificates, 1), interface=_HOST)
    endpoint.listen(Factory.forProtocol(Echoing)).addCallback(lambda port: say(f"ready {port.getHost().port}"))


def _ask(certificates: str, port: str) -> None:
    def connected(peer: amp.AMP) -> None:
        listen_to_orders(Asking(lambda task: run_requests(lambda: peer.callRemote(Echo, data=CONTENT), task)), reactor)

    endpoint: Any = TCP4ClientEndpoint(reactor, _HOST, int(port))
    if certificates != "-":
        endpoint = SSL4ClientEndpoint(reactor, _HOST, int(port), _tls(certificates, 2))
    connectProtocol(endpoint, Echoing()).addCallback(connected)


def main() -> None:
    """Run until killed."""
    (_ask if len(sys.argv) > 2 else _answer)(*sys.argv[1:])
    loop: Any = reactor
    loop.run()


if __name__ == "__main__":
    main()
