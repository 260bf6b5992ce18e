"""Echo server and client with HyperCache's custom messages.

Run ``python -m benchmarks.message_peer annotated|parts|node CERTIFICATES`` for the server, and add its port for the client. With
``node``, the server is a cache node, and its messages are annotated. CERTIFICATES is as for `benchmarks.amp_peer`.
"""

import sys
import tempfile
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import react

import hypercache
import hypercache.plugins
from benchmarks.asking import Asking, listen_to_orders, run_requests, say
from hypercache import Message, Plugin, Request, connect, handles, listen
from hypercache.wire.kinds import rest

CONTENT = bytes(100)


class Echoed(Message, frozen=True):
    """A response with a named field."""

    data: bytes


class Echo(Request[Echoed], frozen=True):
    """Its request."""

    data: bytes


class FixedEcho(Message, frozen=True):
    """A request with a part."""

    TYPE, ANSWER, PARTS = 0x92, 0x93, (rest("data"),)
    data: bytes


class FixedEchoed(Message, frozen=True):
    """Its response."""

    TYPE, PARTS = 0x93, (rest("data"),)
    data: bytes


class Echoing(Plugin):
    """Returns the data."""

    messages = Echo, Echoed, FixedEcho, FixedEchoed

    @handles(Echo)
    def echo(self, context: Any, message: Echo) -> Echoed:
        """Respond."""
        return Echoed(message.data)

    @handles(FixedEcho)
    def fixed_echo(self, context: Any, message: FixedEcho) -> FixedEchoed:
        """Respond."""
        return FixedEchoed(message.data)


def _settings(certificates: str, node: int) -> dict[str, Any]:
    if certificates == "-":
        return {}
    files = {"certificate": f"node-{node}.pem", "key": f"node-{node}.key", "ca": "ca.pem"}
    tls = {f"cluster_tls.{name}": Path(certificates, file) for name, file in files.items()}
    return tls | {"node.id": node, "cluster.id": 77, "security.auth": "mtls"}


async def _serve_in_node(settings: dict[str, Any]) -> str:
    """Start a node that has `Echoing` installed. `benchmarks.messages` removes the temporary directory."""
    directory = Path(tempfile.mkdtemp())
    (directory / "echoing.py").write_text("from __main__ import Echoing")
    hypercache.plugins.__path__.append(str(directory))
    node = hypercache.Node(settings | {"node.data_dir": directory / "data"})
    await node.start()
    return str(node.address)


async def _main(reactor: Any, kind: str, certificates: str, port: str = "") -> None:
    if port:
        link = await connect(f"127.0.0.1:{port}", Echoing.messages, settings=_settings(certificates, 2))
        cls = FixedEcho if kind == "parts" else Echo
        listen_to_orders(Asking(lambda task: run_requests(lambda: link.request(cls(CONTENT)), task)), reactor)
    elif kind == "node":
        say(f"ready {(await _serve_in_node(_settings(certificates, 1))).rpartition(':')[2]}")
    else:
        listening = await listen("0", settings=_settings(certificates, 1), plugins=[Echoing])
        say(f"ready {listening.address.rpartition(':')[2]}")
    await Deferred()


if __name__ == "__main__":
    react(_main, sys.argv[1:])
