"""Echo server and client for Twisted's AMP.

Run ``python -m benchmarks.amp_peer`` for the server and ``python -m benchmarks.amp_peer PORT`` for the client.
"""

from __future__ import annotations

import sys
from typing import Any

from twisted.internet import reactor
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP4ServerEndpoint, connectProtocol
from twisted.internet.protocol import Factory
from twisted.protocols import amp

from benchmarks.asking import Asking, keep_in_flight, listen_to_orders, say

CONTENT = bytes(100)


class Echo(amp.Command):
    """The echo command."""

    arguments = [(b"data", amp.String())]  # noqa: RUF012 - required by AMP
    response = [(b"data", amp.String())]  # noqa: RUF012


class Echoing(amp.AMP):
    """The echo server."""

    def echo(self, data: bytes) -> dict[str, bytes]:
        """Return the data."""
        return {"data": data}

    Echo.responder(echo)


def _answer() -> None:
    listening: Any = TCP4ServerEndpoint(reactor, 0, interface="127.0.0.1").listen(Factory.forProtocol(Echoing))
    listening.addCallback(lambda port: say(f"ready {port.getHost().port}"))


def _ask(port: int) -> None:
    def connected(peer: amp.AMP) -> None:
        listen_to_orders(Asking(lambda task: keep_in_flight(lambda: peer.callRemote(Echo, data=CONTENT), task)), reactor)

    connecting: Any = connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", port), amp.AMP())
    connecting.addCallback(connected)


def main() -> None:
    """Run until killed."""
    if len(sys.argv) > 1:
        _ask(int(sys.argv[1]))
    else:
        _answer()
    loop: Any = reactor
    loop.run()


if __name__ == "__main__":
    main()
