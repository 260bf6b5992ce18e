"""Test nodes with only a cluster port, wired as in `hypercache.roles.node`, on real sockets."""

import random
import time
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet import reactor
from twisted.internet.endpoints import serverFromString

from hypercache.changes.apply import Applier
from hypercache.config import TLSSettings, load_settings
from hypercache.net.auth.keyfile import add_key
from hypercache.net.tracing import Tracer
from hypercache.persistence.identity import Identity
from hypercache.roles.wiring.cluster_port import ClusterPort
from hypercache.store import Keyspace
from tests.cluster.local_writes import set_locally
from tests.harness.full_mesh import replication_without_control_plane
from tests.net.auth.handshakes import key
from tests.net.peers.secured.messages import probe_plugins
from tests.net.sockets import until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from hypercache.cluster.nodes.members import Member
    from hypercache.cluster.nodes.membership import Membership
    from hypercache.net.auth.credentials import NodeCredential
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.epoll import EpollReactor

CLUSTER = 77
NOWHERE = "127.0.0.1:1"
"""Advertised address with no listener, so that no peer can dial the node."""

DAY_SECONDS = 24 * 3600.0
# Generous timeouts for busy machines. Tests of a timeout set their own value.
UNHURRIED = [
    f"cluster.{name}=180"
    for name in ("silence", "connect_timeout", "hello_timeout", "auth_timeout", "request_timeout", "frame_timeout")
]


class Handled(msgspec.Struct, frozen=True):
    """A message that reached a handler, and its link."""

    link: Any
    message: Any


class LinkedNode:
    """A node that links with other nodes.

    Args:
        directory: its data directory.
        node_id: its ID.
        lean: the reactor to listen on.
        overrides: settings, each as ``section.key=value``.
        tls: TLS settings of the cluster port.
        wall: its wall clock.
        layers: plug-in frame layers.

    Attributes:
        handled: messages that reached its handlers, in order.
        probes: the Probe handler.
    """

    def __init__(
        self,
        directory: Path,
        node_id: int,
        *,
        epoll_loop: EpollReactor,
        overrides: Iterable[str] = (),
        tls: TLSSettings | None = None,
        wall: Callable[[], float] = time.time,
        layers: Iterable[Any] = (),
    ) -> None:
        self.node_id = node_id
        self._lean = epoll_loop
        settings = load_settings(overrides=[f"node.id={node_id}", *UNHURRIED, *overrides])
        if tls is not None:
            settings = msgspec.structs.replace(settings, cluster_tls=tls)
        self.settings = settings
        rng = random.Random(time.perf_counter_ns() ^ node_id)
        self.identity = Identity(directory, rng, node_id=node_id, expected_cluster=settings.cluster.id)
        self.keyspace = Keyspace(origin=node_id, rng=rng)
        self.keyspace.advance(int(wall() * 1000))
        self.replication = replication_without_control_plane(
            self.keyspace,
            node_id,
            # Tests count messages, so background repair is effectively disabled.
            msgspec.structs.replace(settings.replication, outbox=1000, window=500, repair_interval=1e6),
            max_frame=settings.cluster.max_frame,
            clock=reactor,
            wall=wall,
        )
        self.replicator = self.replication.replicator
        plugins, self.probes = probe_plugins(*layers)
        self.cluster_port = ClusterPort(
            settings,
            self.identity,
            f"n{node_id}",
            plugins,
            keyspace=self.keyspace,
            replication=self.replication,
            applier=Applier(self.keyspace),
            outside=set_locally(self.keyspace),
            reactor=reactor,
            rng=rng,
            wall=wall,
            tracer=Tracer(settings.tracing, rng=rng, wall=wall, node_id=node_id),
        )
        self.peers = self.cluster_port.peers
        self.metrics = self.cluster_port.metrics
        self.handled: list[Handled] = []
        self._port: Any = None

    async def start(self, port: int = 0) -> LinkedNode:
        """Listen and join the configured nodes."""
        self._port = await serverFromString(self._lean, f"tcp:{port}:interface=127.0.0.1").listen(self.cluster_port.port_factory)
        self.cluster_port.join(self._port.getHost(), "")
        for cls in self.peers.router.schema:
            handler = self.peers.router.handler_for(cls.ID)
            if handler is not None:
                handler.handle = self._noting(handler.handle)
        return self

    def _noting(self, handle: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
        note = self.handled.append

        def noted(context: Any, message: Any) -> Any:
            note(Handled(context.link, message))
            return handle(context, message)

        return noted

    @property
    def port(self) -> int:
        """The listening port."""
        number: int = self._port.getHost().port
        return number

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def membership(self) -> Membership:
        assert self.cluster_port.membership is not None
        return self.cluster_port.membership

    def member(self, other: LinkedNode) -> Member | None:
        return self.membership.member(other.node_id)

    def link_to(self, other: LinkedNode) -> PeerLink:
        """Return the link to another member."""
        member = self.member(other)
        assert member is not None and member.link is not None
        return member.link

    def has_linked(self, *others: LinkedNode) -> bool:
        linked = {link.node_id for link in self.membership.links() if link.usable}
        return {other.node_id for other in others} - {self.node_id} == linked

    @property
    def is_in_sync(self) -> bool:
        """Whether all local writes have been replicated."""
        return not self.replication.anti_entropy.jobs and all(feed.is_in_sync for feed in self.replicator.feeds.values())

    def of(self, cls: type[Any]) -> list[Any]:
        """Return the messages of a class that were handled."""
        return [each.message for each in self.handled if isinstance(each.message, cls)]

    async def stop(self) -> None:
        """Shut down gracefully; abort links that are still open after 0.5 s."""
        if self._port is None:
            self.identity.close()
            return
        port, self._port = self._port, None
        await port.stopListening()
        self.cluster_port.leave()
        for link in list(self.peers.links):
            if not link.member:
                link.cut("the test is over")
        deadline = time.monotonic() + 0.5
        await until(lambda: not self.peers.links or time.monotonic() > deadline)
        for link in list(self.peers.links):
            link.cut("the test is over")
        await until(lambda: not self.peers.links)
        self.identity.close()


class Nodes:
    """Creates a test's nodes and stops them afterwards."""

    def __init__(self, directory: Path, epoll_loop: EpollReactor) -> None:
        self.directory = directory
        self.epoll_loop = epoll_loop
        self.made: list[LinkedNode] = []

    def make(self, node_id: int, *overrides: str, name: str = "", **options: Any) -> LinkedNode:
        """Return a node that is not started."""
        quick = ("cluster.reconnect_first=0.02", "cluster.reconnect_max=0.2", "security.failure_delay=0.02")
        directory = self.directory / (name or f"node{node_id}")
        node = LinkedNode(directory, node_id, epoll_loop=self.epoll_loop, overrides=(*quick, *overrides), **options)
        self.made.append(node)
        return node

    async def start(self, node_id: int, *overrides: str, name: str = "", port: int = 0, **options: Any) -> LinkedNode:
        return await self.make(node_id, *overrides, name=name, **options).start(port)

    async def stop(self, node: LinkedNode) -> None:
        self.made.remove(node)
        await node.stop()

    async def close(self) -> None:
        for node in self.made:
            await node.stop()


def joining(*others: LinkedNode | int) -> str:
    """Return the `cluster.join` setting for the given nodes or ports."""
    ports = [other if isinstance(other, int) else other.port for other in others]
    return f"cluster.join={','.join(f'127.0.0.1:{port}' for port in ports)}"


async def linked(*nodes: LinkedNode) -> None:
    """Wait until each node is linked with all others."""
    await until(lambda: all(node.has_linked(*nodes) for node in nodes))


def credential(
    key_id: str = "main", *, node_id: int = 0, start: float = -DAY_SECONDS, end: float = DAY_SECONDS, seed: int = 1
) -> Any:
    """Return a key valid from `start` to `end`, in seconds from now."""
    now = time.time()
    return key(key_id, node_id, now + start, now + end, seed)


def key_file(path: Path, *credentials: NodeCredential) -> str:
    """Append keys to a file, creating it if needed, and return the setting that names it."""
    for each in credentials or (credential(),):
        add_key(path, each)
    return f"security.key_file={path}"


def hmac(path: Path, *credentials: NodeCredential) -> tuple[str, str]:
    """Return the settings of a node that authenticates with keys."""
    return "security.auth=hmac", key_file(path, *credentials)
