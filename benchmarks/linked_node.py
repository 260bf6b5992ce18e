"""A node without a client port, for link benchmarks. It is the server, or the client if ``cluster.join`` is set.

Run as ``python -m benchmarks.linked_node DIRECTORY OVERRIDE …``.
"""

import random
import socket
import struct
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet import reactor
from twisted.internet.defer import Deferred, ensureDeferred

from benchmarks.asking import Asking, Task, keep_in_flight, listen_to_orders, run_requests, say
from benchmarks.json_values import json_values
from benchmarks.message_peer import CONTENT, Echo, Echoing, FixedEcho, FixedEchoed
from hypercache.changes.apply import Applier
from hypercache.config import load_settings
from hypercache.limits import KIB
from hypercache.net.reactor.epoll import epoll_reactor
from hypercache.net.tracing import Tracer
from hypercache.persistence.identity import Identity
from hypercache.plugin_loader import Plugins
from hypercache.roles.process.tuning import tune_garbage_collection
from hypercache.roles.wiring.cluster_port import ClusterPort
from hypercache.store import Keyspace
from hypercache.wire import SCHEMA
from hypercache.wire.extension import request_head
from hypercache.wire.messages import DONE, ReplicateData
from tests.harness.full_mesh import replication_without_control_plane

if TYPE_CHECKING:
    from hypercache.config import Settings
    from hypercache.net.peers.protocol import PeerLink

_VALUE_BYTES = 64 * KIB
_SO_MAX_PACING_RATE = 47
_UNPACED = (1 << 64) - 1
# Size of struct tcp_info (linux/tcp.h), and the offset of tcpi_bytes_acked.
_INFO_BYTES = 192
_BYTES_SENT_AT = 120
_loop: Any = reactor


def _cluster_port(settings: Settings) -> ClusterPort:
    rng = random.Random()
    identity = Identity(Path(settings.node.data_dir), rng, node_id=settings.node.id, expected_cluster=settings.cluster.id)
    keyspace = Keyspace(origin=identity.node_id, rng=rng)
    keyspace.advance(int(time.time() * 1000))
    replication = replication_without_control_plane(
        keyspace,
        identity.node_id,
        msgspec.structs.replace(settings.replication, outbox=1000, window=500),
        max_frame=settings.cluster.max_frame,
        clock=reactor,
        wall=time.time,
    )
    return ClusterPort(
        settings,
        identity,
        f"n{identity.node_id}",
        Plugins(schema=SCHEMA.extended(Echoing.messages), messages=tuple(Echoing.messages), classes=(Echoing,)),
        keyspace=keyspace,
        replication=replication,
        applier=Applier(keyspace),
        outside=lambda context, message: DONE,
        reactor=reactor,
        rng=rng,
        wall=time.time,
        tracer=Tracer(settings.tracing, rng=rng, wall=time.time, node_id=identity.node_id),
    )


class _Asker:
    """Sends requests over the node's only link."""

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        self._content = FixedEcho(CONTENT)
        rng = random.Random(1)
        self._values = [
            ReplicateData(1, 0, "", b"key:%d" % number, value) for number, value in enumerate(json_values(_VALUE_BYTES, rng))
        ]

    def ask(self, task: Task) -> Deferred[None]:
        """Run a task."""
        self._pace(task.bytes_per_second)
        if task.kind == "runs":
            return self._ask_in_runs(task)
        if task.kind == "values":
            numbers = iter(range(task.count))
            values = self._values
            return keep_in_flight(lambda: self._link.request(values[next(numbers) % len(values)]), task)
        return run_requests(lambda: self._link.request(Echo(CONTENT)), task)

    def _ask_in_runs(self, task: Task) -> Deferred[None]:
        """Send as replication does: pre-encoded batches, each half the size of the window."""
        done: Deferred[None] = Deferred()
        link, content = self._link, self._content
        numbers = link.factory.numbers
        unasked = task.count
        unanswered = task.count
        each = task.in_flight // 2
        room = task.in_flight

        def send() -> None:
            nonlocal room, unasked
            while room >= each and unasked:
                first = numbers.take(each)
                payloads = [request_head(number) + content.encode_payload() for number in range(first, first + each)]
                link.request_batch(FixedEcho.TYPE, FixedEchoed.TYPE, first, payloads, answered)
                room -= each
                unasked -= each

        def answered(number: int, answer: Any) -> None:
            nonlocal room, unanswered
            room += 1
            unanswered -= 1
            if room == each:
                send()
            elif not unanswered:
                done.callback(None)

        send()
        send()
        return done

    def _pace(self, bytes_per_second: int) -> None:
        """Limit the socket's send rate, to simulate a network."""
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_MAX_PACING_RATE, struct.pack("Q", bytes_per_second or _UNPACED))

    def sent_bytes(self) -> int:
        """Return the bytes that TCP has sent and the peer has acknowledged."""
        info = self._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO_BYTES)
        acknowledged: int = struct.unpack_from("Q", info, _BYTES_SENT_AT)[0]
        return acknowledged

    @property
    def _socket(self) -> socket.socket:
        transport: Any = self._link.transport
        found: socket.socket = transport.getHandle() if hasattr(transport.getHandle(), "setsockopt") else transport.transport.socket
        return found


def main() -> None:
    """Run until killed."""
    directory, *overrides = sys.argv[1:]
    settings = load_settings(overrides=[f"node.data_dir={directory}", *overrides])
    cluster_port = _cluster_port(settings)
    listening = epoll_reactor(_loop).listenTCP(0, cluster_port.port_factory, interface="127.0.0.1")
    tune_garbage_collection()

    def begin() -> None:
        ensureDeferred(cluster_port.plugin_host.start())
        cluster_port.join(listening.getHost(), "")
        if settings.cluster.join:
            wait()
        else:
            say(f"ready {listening.getHost().port}")

    def wait() -> None:
        assert cluster_port.membership is not None
        links = [link for link in cluster_port.membership.links() if link.usable]
        if links:
            asker = _Asker(links[0])
            listen_to_orders(Asking(asker.ask, asker.sent_bytes), reactor)
        else:
            _loop.callLater(0.05, wait)

    _loop.callWhenRunning(begin)
    _loop.run()


if __name__ == "__main__":
    main()
