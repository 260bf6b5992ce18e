"""A simulated node, wired as in `hypercache.roles.node` but with a simulated disk and Raft log."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any, Final, cast

import hiredis
from twisted.internet.defer import Deferred, ensureDeferred, maybeDeferred

from hypercache.cluster.clients.barrier import ClusterBarrier
from hypercache.cluster.clients.member_commands import MemberCommands
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.net.tracing import Tracer
from hypercache.plugin_loader import Plugins
from hypercache.raft_stores.named_stores import ClusterStores
from hypercache.resp import RequestParser, ServerContext, Session, built_in_commands, engine_for
from hypercache.resp.context import Services
from hypercache.resp.execution.blocking import WaitQueues
from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
from hypercache.resp.replies import bulks
from hypercache.roles.process.step_down import hand_over
from hypercache.roles.wiring.cluster_port import ClusterPort
from hypercache.roles.wiring.keyspace import make_keyspace
from hypercache.roles.wiring.routing import RoutingWiring
from hypercache.roles.wiring.sharding import ShardingWiring
from hypercache.store import built_in_policies
from hypercache.testing.cluster.control import SimulatedControl
from hypercache.testing.cluster.wires import Endpoint

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.store import Store
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World
    from hypercache.testing.sim.clock import NodeClock

REQUEST_KINDS: Final = ("compare", "write", "packed", "pull", "level")
"""The requests of `hypercache.replication.quorum.manager.QuorumStores.handle`."""

_STALL_POLL_SECONDS: Final = 0.05
_DUPLICATE_DELAY_SECONDS: Final = 0.5
_MAINTENANCE_SECONDS: Final = 0.25
_POLL_SECONDS: Final = 0.01
_PLUGINS: Final = Plugins()
_TABLE: Final = built_in_commands()


class _NoClients:
    """Empty stand-in for the client port. Simulated clients use `Connection` instead."""

    accepted = rejected = bytes_in = bytes_out = cut = paused = 0

    def __iter__(self) -> Any:
        return iter(())

    def __len__(self) -> int:
        return 0

    def get(self, client_id: int) -> None:
        """Return None: there are no registered clients."""

    def reset_counters(self) -> None:
        """Do nothing: there are no counters."""


class SimulatedNode:
    """One run of a node, from start to crash."""

    def __init__(self, world: World, host: Host, clock: NodeClock) -> None:
        settings, identity = world.settings_of(host), host.identity
        self._host = host
        self._clock = clock
        rng = random.Random(f"{world.seed} {host.number} {host.starts}")
        log = world.log
        self.keyspace = make_keyspace(settings, identity.node_id, built_in_policies(), rng, self.now_ms())
        tracer = Tracer(settings.tracing, rng=rng, wall=host.wall, node_id=identity.node_id)
        node_identity: Any = identity
        self.sharding = ShardingWiring(
            settings,
            node_identity,
            self.keyspace,
            reactor=clock,
            tracer=tracer,
            alone=False,
            wall=host.wall,
            report_failure=world.command_failed,
            epochs=host.disk,
        )
        self.control = control = SimulatedControl(
            settings,
            node_identity,
            log,
            clock=clock,
            rng=rng,
            on_applied=self._on_applied,
            since=host.applied,
            data=self.sharding,
            left=lambda: host.call_soon(world.shut_down_removed, host),
        )
        barrier = ClusterBarrier(clock, settings.cluster.heartbeat)
        self._stores = ClusterStores(control, control.machine, self.keyspace, built_in_policies(), clock, barrier=barrier)
        self.cluster_port = ClusterPort(
            settings,
            node_identity,
            f"n{host.number}",
            _PLUGINS,
            keyspace=self.keyspace,
            replication=self.sharding.replication,
            applier=self.sharding.applier,
            on_peer_clock=self.sharding.clock_skew.on_peer_clock,
            reactor=cast("IReactor", clock),
            rng=rng,
            wall=host.wall,
            tracer=tracer,
            control=control,
            # A simulation must not depend on the name of the machine.
            default_zone=str,
            endpoint_for=lambda address, _port: Endpoint(world.wires, host, lambda: world.host_at(address)),
        )
        self.sharding.attach(control, self.cluster_port, host.disk)
        self.routing = RoutingWiring(
            settings,
            self.keyspace,
            self.sharding,
            control,
            self._stores,
            self.cluster_port,
            barrier,
            reactor=clock,
            tracer=tracer,
            wall=host.wall,
        )
        self.server = server = ServerContext(
            version="0",
            run_id="0" * 40,
            started_ms=self.keyspace.now_ms,
            password=b"",
            clients=_NoClients(),
            keyspace=self.keyspace,
            rng=rng,
            report_failure=world.command_failed,
            fill_leases=FillLeaseIssuer(clock, rng),
            sections=self.routing.sections,
            **(self.routing.services | Services(members=MemberCommands(control, clock))),
        )
        server.table = _TABLE
        server.waiting = WaitQueues(server, clock)
        self.routing.serve(server)
        self._maintenance = PeriodicTask(self._maintain, clock)
        self._world = world
        quorum: Any = self.sharding.quorum
        self._handle, quorum.handle = quorum.handle, self._handle_with_faults

    def now_ms(self) -> int:
        """Return its time in Unix milliseconds."""
        return int(self._host.wall() * 1000)

    def start(self) -> None:
        """Join or rejoin the cluster."""
        address: Any = _Address(self._host.address)
        self.cluster_port.join(address, self._host.address)
        self._maintenance.start(_MAINTENANCE_SECONDS, now=False)

    def step_down(self) -> Deferred[None]:
        """Hand the slots over, as before a graceful stop."""
        self.sharding.replication.groups.stop()
        return ensureDeferred(hand_over(self.server, self.control, self.sharding.ring, self._clock))

    def end(self) -> None:
        """Leave the Raft group because the process has died."""
        if self.control.consensus is not None:
            self.control.consensus.stop()

    def client(self, done: Callable[[Any], None], *, clustered: bool = False, store: Store | None = None) -> Connection:
        """Return a new client connection. ``done`` gets each reply, or an exception for an error reply."""
        return Connection(self, self._clock, done, clustered=clustered, store=store)

    def _handle_with_faults(self, kind: str, sender: int, message: Any) -> Any:
        """Handle a request for a quorum store, which may be dropped or duplicated. A duplicate arrives after later requests."""
        world = self._world
        if world.loss and world.random.random() < world.loss:
            return Deferred()
        if world.duplication and world.random.random() < world.duplication:
            self._clock.callLater(world.random.random() * _DUPLICATE_DELAY_SECONDS, self._handle, kind, sender, message)
        return self._handle_unless_stalled(kind, sender, message)

    def _handle_unless_stalled(self, kind: str, sender: int, message: Any) -> Any:
        """Handle a request for a quorum store, or defer it while it is in `World.stalled`."""
        route = sender, self._host.number, kind
        if route not in self._world.stalled:
            return self._handle(kind, sender, message)
        response: Deferred[Any] = Deferred()

        def poll() -> None:
            if route in self._world.stalled:
                self._clock.callLater(_STALL_POLL_SECONDS, poll)
            else:
                maybeDeferred(self._handle, kind, sender, message).chainDeferred(response)

        poll()
        return response

    def _on_applied(self, before: ControlState, state: ControlState) -> None:
        # In the order of `hypercache.roles.wiring.consensus`.
        self._stores.changed(before, state)
        self.sharding.ring.applied(state)
        self.control.state_changed(before, state)
        self.sharding.applied(before, state)
        self._stores.waiters.applied(state)

    def _maintain(self) -> None:
        self.routing.maintain()
        self.keyspace.advance(self.now_ms())
        self.keyspace.maintain(lambda: False)


class Connection:
    """A client connection that runs one command at a time."""

    def __init__(
        self, node: SimulatedNode, clock: NodeClock, done: Callable[[Any], None], *, clustered: bool, store: Store | None
    ) -> None:
        self._node = node
        self._clock = clock
        self._done = done
        self._reader = hiredis.Reader()
        self._session = Session(1, node.keyspace, node.server, node.now_ms())
        self._session.clustered = clustered
        if store is not None:
            self._session.use_database(-1, store)
        self._engine = engine_for(self._session, _TABLE, RequestParser(), self._ready)
        self._busy = False

    def ask(self, *command: bytes) -> None:
        """Run a command."""
        self._feed(bulks(list(command)))

    def _ready(self) -> None:
        if not self._busy:
            self._feed(b"")

    def _feed(self, data: bytes) -> None:
        self._busy = True
        self._reader.feed(self._engine.feed(data, self._node.now_ms()))
        self._busy = False
        self._node.sharding.replication.changes.schedule_dispatch()
        reply = self._reader.gets()
        if reply is not False:
            self._done(reply)
        elif self._session.closing:
            self._done(hiredis.ReplyError(self._session.withheld_error))
        elif self._engine.stalled and not self._engine.waiting:
            self._clock.callLater(_POLL_SECONDS, self._feed, b"")


class _Address:
    """A node's listening address."""

    def __init__(self, address: str) -> None:
        self.host, _, port = address.partition(":")
        self.port = int(port)
