"""In-memory proxy in front of nodes. Tests can lose, delay or reorder pushed invalidations."""

import random
from typing import TYPE_CHECKING, Any

from hypercache.changes.dispatcher import Changes
from hypercache.cluster.clients.tracking import RemoteTracking
from hypercache.levels import ASYNC
from hypercache.limits import MAX_FRAME_BYTES
from hypercache.proxy.any_node import AnyNode
from hypercache.proxy.circuit_breaker import CircuitBreakers
from hypercache.proxy.near_cache.cache import NearCache
from hypercache.proxy.near_cache.invalidator import Invalidator
from hypercache.proxy.reads import ReadOptions
from hypercache.proxy.recent_keys import RecentKeys
from hypercache.proxy.replica_choice import HedgeBudget, LatencyTracker, ReadPolicies, ReplicaChooser
from hypercache.proxy.router import ProxyRouter
from hypercache.resp import ServerContext, built_in_commands
from hypercache.ring import View
from hypercache.routing.command_handler import CommandHandler
from hypercache.store import Keyspace
from tests.resp.exchange import NOW_MS, NoClients
from tests.routing.routes import LATENCY_SECONDS, Client, Node, Ring, RouterNet, Wire

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from hypercache.wire.messages import Invalidate

PROXY_ID = 99


class Back:
    """The node's side of its link to the proxy.

    Attributes:
        usable, writable: as on a real link.
        change: maps a pushed message to the messages that arrive.
    """

    is_late = reports_positions = ended = False

    node_id = PROXY_ID
    connected_now = True
    waiting_bytes = held_bytes = 0
    longest = (MAX_FRAME_BYTES,) * 256

    def __init__(self, proxy: Proxy, wire: ProxyWire) -> None:
        self._proxy = proxy
        self._wire = wire
        self.usable = self.writable = True
        self.outgoing = self.departures = self
        self.pushed: list[Invalidate] = []
        self.change: Callable[[Invalidate], list[Invalidate]] = lambda message: [message]

    def carries(self, message_type: int) -> int:
        """Return the maximum payload size in bytes."""
        return self.longest[message_type]

    def send(self, message: Any) -> None:
        """Push a message."""
        self.pushed.append(message)
        for each in self.change(message):
            self._proxy.net.clock.callLater(LATENCY_SECONDS, self.arrive, each)

    def arrive(self, message: Invalidate) -> None:
        """Deliver a message to the proxy."""
        if self.usable:
            self._proxy.near.on_invalidate(self._wire, message)  # type: ignore[arg-type]
            self._proxy.tracked.on_invalidate(self._wire, message)  # type: ignore[arg-type]


class ProxyContext:
    """Context of a command that a node receives from the proxy."""

    member = True
    trace = None

    def __init__(self, link: Back) -> None:
        self.link = link


class ProxyWire(Wire):
    """The proxy's link to a node.

    Attributes:
        hold_requests, hold_responses: extra latency in each direction, in seconds.
    """

    def __init__(self, proxy: Proxy, target: int) -> None:
        super().__init__(proxy.net, target)
        self._clock = proxy.net.clock
        self.hold_requests = self.hold_responses = 0.0
        self.node_id = target
        self.back = Back(proxy, self)
        self.context = ProxyContext(self.back)

    def _arrive(self, message: Any, sink: Callable[[int, Any], None], timeout: float) -> None:
        def answered(number: int, answer: Any) -> None:
            if held:
                self._clock.callLater(held, sink, number, answer)
            else:
                sink(number, answer)

        held = self.hold_responses
        if self.hold_requests:
            self._clock.callLater(self.hold_requests, super()._arrive, message, answered, timeout)
        else:
            super()._arrive(message, answered, timeout)

    def commands(self) -> list[bytes]:
        """Return and clear the commands sent so far."""
        sent: list[Any] = list(self.frames)
        self.frames.clear()
        return [frame.commands for frame in sent]


def pusher_of(node: Node) -> Invalidator:
    """Return the node's near cache invalidator, creating it if necessary."""
    if node.server.cluster.near is None:
        clock = node.net.clock
        changes = Changes(node.keyspace, clock)
        node.server.cluster.near = Invalidator(changes, clock=clock, view_of=lambda slot: 1)
        node.handler = CommandHandler(
            node.server, node.server.table, clock=clock, wall=node.net.wall, after=changes.schedule_dispatch
        )
    assert isinstance(node.server.cluster.near, Invalidator)
    return node.server.cluster.near


class Proxy:
    """Proxy whose clients feed it raw bytes.

    Args:
        net: the nodes.
        level: the level of the default store.
        near: near cache size in bytes.
        max_age: maximum age of a near cache entry in seconds.
        percentile: latency percentile at which reads are hedged.
        policy: read policy.
        failures: number of failures that open a node's circuit breaker.
    """

    def __init__(
        self,
        net: RouterNet,
        *,
        level: str = ASYNC,
        near: int = 0,
        max_age: float = 10.0,
        percentile: float = 0.0,
        policy: str = "primary",
        failures: int = 8,
        filters: Any = None,
    ) -> None:
        self.net = net
        rng = random.Random(PROXY_ID)
        self.ring: Any = Ring(self._view())
        self.failures: list[Exception] = []
        self.keyspace = Keyspace(origin=PROXY_ID, rng=rng)
        self.keyspace.advance(NOW_MS)
        self.keyspace.stores["default"].level = level
        self.server = ServerContext(
            version="0",
            run_id="0" * 40,
            started_ms=NOW_MS,
            password=b"",
            clients=NoClients(),
            keyspace=self.keyspace,
            rng=rng,
            report_failure=lambda _, failure: self.failures.append(failure),
            sections={},
        )
        self.server.table = table = built_in_commands()
        self.server.trackers.clock = net.clock
        self.tracked = RemoteTracking(self.server.trackers)
        self.breakers = CircuitBreakers(net.clock, failures=failures)
        self.near = NearCache(budget=near, max_age=max_age, clock=net.clock)
        self.latencies = LatencyTracker(percentile, rng)
        policies = ReadPolicies(policy)
        read_options = ReadOptions(
            policies,
            ReplicaChooser(self.latencies, lambda node: self.link_to(node) is not None and not self.breakers.is_open(node)),
            self.latencies,
            self.near if near else None,
            filters,
            HedgeBudget() if percentile else None,
            RecentKeys(net.clock, seconds=1.0, max_keys=1000) if percentile or policies.reads_replicas else None,
        )
        self.wires: dict[int, ProxyWire] = {node: ProxyWire(self, node) for node in net.nodes}
        self.any_node = AnyNode(lambda: sorted(self.wires), self.link_to, clock=net.clock)
        self.router = self.server.router = ProxyRouter(
            self.ring,
            replicas=net.replicas,
            link_to=self.link_to,
            clock=net.clock,
            breakers=self.breakers,
            options=read_options,
            any_node=self.any_node,
            get=table.commands["get"],
        )
        self.pushers: dict[int, Invalidator] = {}
        for number, node in net.nodes.items():
            self.pushers[number] = pusher_of(node)
            self.near.link_up(self.wires[number])  # type: ignore[arg-type]

    def _view(self, *, gone: Collection[int] = (), version: int = 1) -> View:
        return self.net.view(PROXY_ID, gone=gone, version=version)

    def change(self, *, gone: Collection[int] = (), version: int) -> None:
        """Give the proxy a new ring view."""
        before, self.ring.view = self.ring.view, self._view(gone=gone, version=version)
        self.near.ring_changed(before, self.ring.view)

    def link_to(self, node_id: int) -> Any:
        """Return the link to a node."""
        return self.wires.get(node_id)

    def cut(self, node_id: int) -> None:
        """Break the link to a node and notify both sides."""
        wire = self.wires.pop(node_id)
        wire.back.usable = False
        self.near.link_down(wire)  # type: ignore[arg-type]

    def restore(self, node_id: int) -> None:
        """Reconnect to a node."""
        self.wires[node_id] = ProxyWire(self, node_id)
        self.near.link_up(self.wires[node_id])  # type: ignore[arg-type]
        self.breakers.succeeded(node_id)

    def client(self) -> Client:
        """Return a new client of the proxy."""
        node: Any = self
        return Client(node)

    def sent(self) -> int:
        """Return how many commands were sent to nodes since the last call."""
        return sum(each.count(b"*") for wire in self.wires.values() for each in wire.commands())
