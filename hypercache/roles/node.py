"""The cache node service: builds the node's components, and starts and stops them in order."""

from __future__ import annotations

import os
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import ensureDeferred, inlineCallbacks
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.admin.dashboard.events import EventLog
from hypercache.admin.http import admin_site
from hypercache.cluster.nodes.history import founding_wait
from hypercache.errors import StorageError
from hypercache.interfaces import ILoader
from hypercache.limits import (
    DRAIN_SECONDS,
    EXPIRY_TICK_SECONDS,
    MAINTENANCE_PAUSE_SECONDS,
    MAINTENANCE_STEP_SECONDS,
    READY_STALLED_SECONDS,
    REST_TICK_SECONDS,
    SCRIPT_STOP_SECONDS,
)
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.net.resp_server.redis_cluster_port import RedisClusterFactory
from hypercache.persistence.stores.synced_epochs import SyncedEpochs
from hypercache.plugin_loader import log_plugins
from hypercache.resp.context import Services
from hypercache.roles.base import RoleContext
from hypercache.roles.process.last_copy import LastCopy
from hypercache.roles.process.script_stop import finish_script
from hypercache.roles.process.step_down import deliver_bulk, hand_over
from hypercache.roles.process.tuning import log_shutdown_timeout
from hypercache.roles.role import PORT_SECTIONS, Role
from hypercache.roles.wiring.admin import AdminWiring
from hypercache.roles.wiring.client_port import (
    close_clients_gracefully,
    connect_scripts,
    make_client_factory,
    make_server,
    share_parameters,
)
from hypercache.roles.wiring.compiled_paths import CompiledPaths
from hypercache.roles.wiring.consensus import ConsensusWiring
from hypercache.roles.wiring.dashboard import slot_placement
from hypercache.roles.wiring.keyspace import make_keyspace
from hypercache.roles.wiring.persistence import LocalPersistence
from hypercache.roles.wiring.ports import CLUSTER_CLIENTS
from hypercache.roles.wiring.routing import RoutingWiring
from hypercache.roles.wiring.sharding import ShardingWiring
from hypercache.roles.wiring.stats import NodeStats, ProcessStats
from hypercache.roles.wiring.storage_tier import StorageTier
from hypercache.storage_tier.loading.loaders import loader_named
from hypercache.storage_tier.loading.read_through import OriginSource
from hypercache.wire import Capability

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from twisted.internet.interfaces import IDelayedCall

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.resp import ServerContext
    from hypercache.store import Store

_log = Logger()


class NodeService(Role):
    """A cache node. Raises ConfigurationError if the settings conflict or the data directory is unusable."""

    name = "hypercache-node"

    def __init__(self, settings: Settings, reactor: IReactor) -> None:
        context = RoleContext("node", settings, (*PORT_SECTIONS, CLUSTER_CLIENTS), reactor)
        super().__init__(context)
        settings, identity, reactor = context.settings, context.identity, context.reactor

        # The stores, their replication and their files.
        self.keyspace = keyspace = make_keyspace(settings, identity.node_id, context.policies, context.rng, int(time.time() * 1000))
        epochs = SyncedEpochs()
        alone = not (settings.cluster.join or identity.clustered or founding_wait(settings, identity))
        self.sharding = sharding = ShardingWiring(
            settings, identity, keyspace, reactor=reactor, tracer=context.tracer, alone=alone, epochs=epochs
        )
        self.replication = sharding.replication
        self.replicator, changes = self.replication.replicator, self.replication.changes
        self.persistence = LocalPersistence(
            settings.persistence,
            identity,
            keyspace,
            changes,
            data_dir=Path(settings.node.data_dir),
            reactor=reactor,
            failed=self._exit_on_failure,
            stop=self._request_stop,
            epochs=epochs,
            replicated=self._after_bulk,
        )

        # The Raft group.
        self._events = EventLog(identity.node_id, identity.boot, time.time)
        self.consensus = consensus = ConsensusWiring(
            settings,
            identity,
            keyspace,
            sharding,
            context.policies,
            context.plugins.resolvers,
            reactor=reactor,
            rng=context.rng,
            failed=self._exit_on_failure,
            drain_clients=lambda: ensureDeferred(self._drain_clients()),
            left=self._request_stop,
            observed=self._events.state_changed,
        )
        control = consensus.control

        # The cluster port, and the routing of commands over it.
        self.cluster_port = cluster_port = context.cluster_port(
            keyspace,
            control=control,
            replication=self.replication,
            applier=sharding.applier,
            on_peer_clock=sharding.clock_skew.on_peer_clock,
            capabilities=Capability.CUCKOO_FILTERS,
        )
        sharding.attach(control, cluster_port, self.persistence)
        cluster_port.busy.on_busy = control.member_busy
        self.routing = routing = RoutingWiring(
            settings,
            keyspace,
            sharding,
            control,
            consensus.stores,
            cluster_port,
            consensus.barrier,
            reactor=reactor,
            tracer=context.tracer,
            own_addresses=self.ports.advertised_addresses,
        )

        # The client port, its statistics, and the context that commands run in.
        self.clients = self.client_factory = clients = make_client_factory(context, after_feed=changes.dispatch_if_changed)
        self.process = ProcessStats(keyspace, clients)
        self.paths = CompiledPaths(self.ports, cluster_port.peers)
        self.stats = NodeStats(
            context,
            keyspace,
            clients,
            self.replication,
            cluster_port,
            control,
            persistence=self.persistence.stats,
            sections={"quorum": sharding.quorum.stats, "plugins": context.stopwatch.stats, "paths": self.paths.stats},
        )
        sections = {
            "replication": self.stats.replication,
            "raft": self.stats.raft,
            "persistence": self.persistence.stats,
            "cluster": lambda: {"cluster_enabled": 1},
            **routing.sections,
        }
        services = routing.services | Services(
            members=consensus.members, libraries=consensus.libraries, saving=self.persistence, wall=lambda: time.time_ns() // 1000
        )
        server = make_server(context, clients, keyspace, self.process, sections, **services)
        share_parameters(context, server, cluster_port)
        connect_scripts(server, changes, reactor)
        consensus.serve(server)
        routing.serve(server)

        # Read-through sources for missing keys: the storage tier and the origin loader.
        self.tier = self._make_tier(server) if settings.persistence.mode == "storage" else None
        self.loading = self._make_loading(server)

        # The admin port.
        self.paths.add_clients(server)
        self.paths.add_replication(keyspace, self.replicator)
        self.admin_port = AdminWiring(
            context,
            cluster_port,
            stats=self.stats.all,
            status=self._status,
            not_ready_reason=lambda: sharding.not_ready_reason(has_leader=bool(control.leader)),
            clients=clients,
            placement=partial(slot_placement, sharding.ring, lambda: control.state, lambda: control.leader),
            events=self._events,
        )
        self.admin = self.admin_port.resource

        self._maintenance = PeriodicTask(self._maintain, reactor, rests=True)
        self._idle_detector = idle_detector_of(reactor)
        self._next_step: IDelayedCall | None = None

    def _after_bulk(self, store: Store, done: Callable[[str | None], None]) -> None:
        self.routing.replica_acks.after_bulk(store, done)

    def _make_tier(self, server: ServerContext) -> StorageTier:
        tier = StorageTier(
            self.settings,
            self.keyspace,
            self.replication.changes,
            state=lambda: self.consensus.control.state,
            link_to=self.cluster_port.link_to,
            reactor=self._reactor,
        )
        server.sections["storage"] = tier.stats
        self.sharding.attach_tier(tier)
        return tier

    def _make_loading(self, server: ServerContext) -> OriginSource | None:
        loader = loader_named(self.settings, self._context.plugins.loaders, self._reactor)
        if loader is None:
            return None
        loading = OriginSource(
            self._context.stopwatch.watched(ILoader, loader, self.settings.loading.loader),
            self.settings.loading,
            keyspace=self.keyspace,
            clock=self._reactor,
            wall=time.time,
            rng=self._context.rng,
            changed=self.replication.changes.schedule_dispatch,
        )
        server.sections["loading"] = loading.stats
        return loading

    # Start

    async def _start(self) -> None:
        log_plugins(self._context.plugins)
        await self.ports.listen("admin", admin_site(self.admin))
        if self.tier is not None:
            self.tier.start()
        if self.loading is not None:
            self.loading.attach()
        # Clients get LOADING while the stores are read. Peers see this node only after loading is complete.
        await self.ports.listen("resp", self.clients)
        await self.ports.listen_for_cluster_clients(
            RedisClusterFactory(self.clients), self.cluster_port.withdraw_cluster_client_address
        )
        self.admin.waits_for = "its stores"
        await self.persistence.start()
        # Open the cluster port before joining, because the node advertises its address.
        await self.ports.listen("cluster", self.cluster_port.port_factory)
        self.cluster_port.join(self.ports.host_of("cluster"), *self.ports.advertised_addresses())
        self.consensus.start()
        if getattr(self._reactor, "alone", False):
            # Only if the node has the process to itself: an embedding program sends commands without a socket.
            self._idle_detector.activity = self._activity
        self._maintenance.start(EXPIRY_TICK_SECONDS, now=False)
        self.process.begin()
        self.admin.waits_for = "members of its cluster"
        await self.consensus.control.founding_decided

    def _ready_timeout(self) -> float:
        return READY_STALLED_SECONDS if self.consensus.control.leader else super()._ready_timeout()

    def _exit_on_failure(self, error: BaseException) -> None:
        """Exit immediately. Continuing could violate a guarantee, and a restart recovers all acknowledged writes."""
        _log.critical("this node ends: {reason}", reason=error)
        if not isinstance(error, StorageError):
            _log.failure("what ended it", Failure(error))
        os._exit(1)

    # Stop

    @inlineCallbacks
    def stopService(self) -> Generator[Any, Any, None]:
        """Hand over the slots, drain the clients, flush replication, leave the cluster and close the files."""
        self._begin_stop()
        control = self.consensus.control
        last_copy = LastCopy(
            self.settings, control, self.sharding.ring, self.keyspace, link_to=self.cluster_port.link_to, clock=self._reactor
        )
        yield ensureDeferred(self._finish_script())
        if self.clients.server.scheduler.abandoned:
            # A handover would give the script's writes to other nodes.
            self.replication.groups.stop()
        else:
            yield ensureDeferred(deliver_bulk(self.replicator, last_copy.deadline, self._reactor))
            yield ensureDeferred(last_copy.around(self._step_down))
        yield ensureDeferred(self._drain_clients(last_copy.deadline))
        yield self.consensus.control.resign()
        self.sharding.quorum.stop()
        self.routing.fence.stop()
        self.routing.reply_fence.stop()
        self.consensus.stop()
        yield self.cluster_port.leave()
        yield ensureDeferred(self.ports.close("cluster"))
        yield self._context.tracer.stop()
        self._maintenance.stop()
        if self._next_step is not None:
            self._next_step.cancel()
        if self.loading is not None:
            self.loading.stop()
        yield self.persistence.stop()
        if self.tier is not None:
            yield self.tier.stop()
        yield ensureDeferred(self.ports.close("admin"))
        self.identity.close()
        _log.info("HyperCache node {name} stopped", name=self._context.name)
        yield super().stopService()

    async def _step_down(self) -> None:
        self.replication.groups.stop()
        await hand_over(self.clients.server, self.consensus.control, self.sharding.ring, self._reactor)

    async def _drain_clients(self, deadline: float | None = None) -> None:
        """Stop accepting clients, close each one after its last reply, and flush pending changes to the replicas.

        Large changes have until ``deadline`` in reactor time, by default for ``replication.last_copy_wait``.
        """
        self._begin_stop()
        await self.ports.close("resp", CLUSTER_CLIENTS)
        await close_clients_gracefully(self.clients, self._reactor)
        # Another node, or a client that has gone, may have started a script.
        self.clients.server.scheduler.close()
        await self._finish_script()
        if deadline is None:
            deadline = self._reactor.seconds() + self.settings.replication.last_copy_wait
        if not self.clients.server.scheduler.abandoned:
            await deliver_bulk(self.replicator, deadline, self._reactor)
        await self.replicator.flush().addTimeout(DRAIN_SECONDS, self._reactor).addErrback(log_shutdown_timeout)

    async def _finish_script(self) -> None:
        timeout = 0.0 if self.persistence.discards_at_stop else SCRIPT_STOP_SECONDS
        await finish_script(self.clients.server, self.replication.changes, self._reactor, timeout)

    # Running

    def _status(self) -> dict[str, Any]:
        dead_links = [{"between": [one, other], "relay": relay} for one, other, relay in self.cluster_port.dead_links()]
        return self.consensus.control.status() | {"dead_links": dead_links}

    def _maintain(self) -> None:
        """Run periodic maintenance. Work on the stores is incremental, so that clients are served between steps."""
        control = self.consensus.control
        self.routing.maintain()
        self.clients.sample_rates()
        self.stats.lag.sample()
        self.admin_port.history.sample()
        if control.consensus is not None:
            self._events.leader_known(control.state, control.leader, control.consensus.raft.term)
        if self._next_step is None:
            self._maintain_some()
        self._idle_detector.poll()

    def _activity(self) -> object:
        """Return a value that changes with every request and every key, link or log change; None if work is due soon."""
        consensus, server = self.consensus.control.consensus, self.clients.server
        if consensus is None or not consensus.raft.leader:
            return None
        if server.pause_until_ms or server.scheduler.suspended or self._next_step is not None:
            return None
        due_ms = (time.time() + 2 * REST_TICK_SECONDS) * 1000
        changes = 0
        for store in self.keyspace.all_stores():
            if store.soonest <= due_ms:
                return None
            changes += store.table.changes
        raft = consensus.raft
        requests = self.clients.bytes_in, server.commands_processed
        return requests, changes, raft.term, raft.log.last_index, raft.commit, *self.cluster_port.peers.links

    def _maintain_some(self) -> None:
        self._next_step = None
        if self.clients.server.scheduler.suspended:
            # A suspended script is using the stores.
            return
        begin = time.perf_counter()
        end = begin + min(self.settings.memory.expiry_budget, MAINTENANCE_STEP_SECONDS)
        self.keyspace.advance(int(time.time() * 1000))
        self.keyspace.maintain(lambda: time.perf_counter() > end)
        server = self.clients.server
        if server.pause_until_ms and self.keyspace.now_ms >= server.pause_until_ms:
            # No command has arrived to clear the expired pause.
            server.pause_until_ms = 0
        # A single large value can exceed the step's time budget.
        server.monitor.latencies.sample("expire-cycle", self.keyspace.now_ms, time.perf_counter() - begin)
        # Replicate expirations and evictions incrementally too.
        self.replication.changes.dispatch_if_changed()
        if time.perf_counter() > end and self._maintenance.running:
            # The budget ran out before the work was finished.
            self._next_step = self._reactor.callLater(MAINTENANCE_PAUSE_SECONDS, self._maintain_some)
