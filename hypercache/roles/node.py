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
from hypercache.changes.apply import Applier
from hypercache.cluster.history import founding_wait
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
from hypercache.net.auth.users_file import UsersFile
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.net.resp_server.redis_cluster_port import RedisClusterFactory
from hypercache.plugin_loader import log_plugins
from hypercache.raft_stores.command_replay import Replayer
from hypercache.resp import ServerContext
from hypercache.roles.base import RoleContext
from hypercache.roles.process.last_copy import LastCopy
from hypercache.roles.process.script_stop import finish_script
from hypercache.roles.process.step_down import hand_over
from hypercache.roles.process.tuning import log_script_message, log_shutdown_timeout, report_failure
from hypercache.roles.role import Role
from hypercache.roles.settings.exposure import enforce_exposure
from hypercache.roles.wiring.admin import AdminWiring
from hypercache.roles.wiring.client_port import close_clients_gracefully, make_client_factory, make_server, share_parameters
from hypercache.roles.wiring.compiled_paths import CompiledPaths
from hypercache.roles.wiring.consensus import ConsensusWiring
from hypercache.roles.wiring.dashboard import add_dashboard, data_access
from hypercache.roles.wiring.persistence import LocalPersistence
from hypercache.roles.wiring.ports import CLUSTER_CLIENTS
from hypercache.roles.wiring.sharding import ShardingWiring
from hypercache.roles.wiring.stats import NodeStats, ProcessStats
from hypercache.roles.wiring.storage_tier import StorageTier
from hypercache.storage_tier.loading.loaders import loader_named
from hypercache.storage_tier.loading.read_through import OriginSource
from hypercache.store import EvictionPolicy, Keyspace, built_in_policies, policy_named
from hypercache.wire import Capability

if TYPE_CHECKING:
    from collections.abc import Generator, Mapping

    from twisted.internet.interfaces import IDelayedCall

    from hypercache.config import Settings
    from hypercache.roles.wiring.cluster_port import ClusterPort

_log = Logger()
_SECTIONS = ("resp", "cluster", "admin")


class NodeService(Role):
    """A cache node. Raises ConfigurationError if the settings conflict or the data directory is unusable."""

    name = "hypercache-node"

    def __init__(self, settings: Settings, reactor: Any) -> None:
        super().__init__()
        self._context = context = RoleContext("node", settings, (*_SECTIONS, CLUSTER_CLIENTS), reactor)
        self.settings = settings = context.settings
        self._reactor = reactor = context.reactor
        self.ports = context.ports
        self.identity = context.identity
        policies = {**built_in_policies(), **context.plugins.policies}

        # Data, replication and persistence.
        self.keyspace = self._make_keyspace(policies)
        self.sharding = self._make_sharing()
        self.replication = self.sharding.replication
        self.replicator = self.replication.replicator
        self.persistence = self._make_persistence()

        # Consensus.
        self.consensus = self._make_agreement(policies)
        control = self.consensus.control

        # The client port and the cluster port.
        self.clients = self.client_factory = make_client_factory(context)
        self.clients.after_feed = self.replication.changes.look
        self.cluster_port = self._make_peering()
        self.consensus.confirmed_log.attach(self.cluster_port.barrier)

        # Statistics, and the context that commands run in.
        self.stats = NodeStats(
            context.name, self.identity, self.keyspace, self.clients, self.replication, self.cluster_port, control
        )
        self.stats.quorum, self.stats.plugins = self.sharding.quorum.stats, context.stopwatch.stats
        self.process = ProcessStats(self.keyspace, self.clients)
        server = self._make_server(policies)
        server.scheduler.on_idle = self.replication.changes.poke
        self.replication.changes.script_suspended = partial(getattr, server.scheduler, "suspended")
        self.sharding.serve(server, self.cluster_port, control, self.ports.advertised_addresses)
        self.sharding.router.scatter_gather.empty = self.consensus.stores.empty
        self.sharding.unshard_on_demand(self.consensus.stores)

        # Read-through sources for missing keys: the storage tier and the origin loader.
        self.tier = self._make_tier(server) if settings.persistence.mode == "storage" else None
        self.loading = self._make_loading(server)

        # The admin port.
        self.paths = CompiledPaths(self.ports, self.cluster_port.peers)
        self.paths.add_clients(server)
        self.paths.add_replication(self.keyspace, self.replicator)
        self.stats.paths = self.paths.stats
        self.stats.persistence = self.persistence.stats
        self.admin_port = AdminWiring(context, self.cluster_port, self.stats.all, self._status, server)
        self.admin = self.admin_port.resource
        self._events = EventLog(self.identity.node_id, self.identity.boot, time.time)
        self.consensus.observed = self._events.state_changed
        self.admin_port.inspector.topics["events"] = self._events.recent
        data = data_access(
            context, self.admin_port, self.clients, self.sharding.ring, lambda: control.state, lambda: control.leader
        )
        add_dashboard(context, self.admin_port, self.cluster_port, data)
        self.admin.not_ready_reason = lambda: self.sharding.not_ready_reason(led=bool(control.leader))

        self._maintenance = PeriodicTask(self._maintain, reactor, rests=True)
        self._rest = idle_detector_of(reactor)
        self._next_step: IDelayedCall | None = None

    # Components

    def _make_keyspace(self, policies: Mapping[str, EvictionPolicy]) -> Keyspace:
        memory, replication = self.settings.memory, self.settings.replication
        keyspace = Keyspace(
            origin=self.identity.node_id,
            rng=self._context.rng,
            maxmemory=memory.maxmemory,
            policy=policy_named(memory.policy, policies, "memory.policy"),
            samples=memory.samples,
            databases=self.settings.resp.databases,
            tombstones_max=replication.tombstones_max,
            tombstone_ttl_ms=int(replication.tombstone_ttl * 1000),
        )
        keyspace.advance(int(time.time() * 1000))
        return keyspace

    def _make_sharing(self) -> ShardingWiring:
        return ShardingWiring(
            self.settings,
            self.identity,
            self.keyspace,
            reactor=self._reactor,
            tracer=self._context.tracer,
            alone=not (self.settings.cluster.join or self.identity.clustered or founding_wait(self.settings, self.identity)),
        )

    def _make_persistence(self) -> LocalPersistence:
        persistence = LocalPersistence(
            self.settings.persistence,
            self.identity,
            self.keyspace,
            self.replication.changes,
            data_dir=Path(self.settings.node.data_dir),
            reactor=self._reactor,
            failed=self._exit_on_failure,
            stop=self._request_stop,
        )
        self.sharding.quorum.keeping = persistence.levels
        return persistence

    def _make_agreement(self, policies: Mapping[str, EvictionPolicy]) -> ConsensusWiring:
        sharing = self.sharding
        agreement = ConsensusWiring(
            self.settings,
            self.identity,
            self.keyspace,
            policies,
            self._context.plugins.resolvers,
            reactor=self._reactor,
            rng=self._context.rng,
            report_failure=report_failure,
            failed=self._exit_on_failure,
        )
        control = agreement.control
        control.left = self._request_stop
        control.drain_clients = lambda: ensureDeferred(self._drain_clients())
        control.plan_stats, control.is_in_sync = sharing.plan_stats, sharing.is_in_sync
        control.is_fit = sharing.is_fit
        control.slot_counts, control.suspects_changed = sharing.slot_counts, sharing.suspects_changed
        agreement.applied = sharing.ring.applied
        agreement.settled = sharing.applied
        agreement.logged.touched = self.replication.changes.check_logged
        return agreement

    def _make_peering(self) -> ClusterPort:
        applier = Applier(self.keyspace, int(self.settings.replication.clock_skew_max * 1000))
        applier.refuses_quorum = True
        applier.replay = self.sharding.quorum.replay = Replayer(report_failure).replay
        return self._context.cluster_port(
            self.keyspace,
            replication=self.replication,
            applier=applier,
            control=self.consensus.control,
            capabilities=Capability.CUCKOO_FILTERS,
        )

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
        self.sharding.back(tier)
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
            changed=self.replication.changes.poke,
        )
        server.sections["loading"] = loading.stats
        return loading

    def _make_server(self, policies: Mapping[str, EvictionPolicy]) -> ServerContext:
        sections = {
            "replication": self.stats.replication,
            "raft": self.stats.raft,
            "persistence": self.persistence.stats,
            "cluster": lambda: {"cluster_enabled": 1},
        }
        server = make_server(self._context, self.clients, self.keyspace, self.process, policies, sections)
        share_parameters(self._context, server, self.cluster_port)
        server.stores = self.consensus.stores
        self.consensus.databases_changed = server.database_map.update
        server.database_map.update(self.consensus.databases)
        server.members = self.consensus.members
        server.libraries = self.consensus.libraries
        self.consensus.features.changed = server.set_unsupported
        server.wall = lambda: time.time_ns() // 1000
        server.scheduler.clock = self._reactor
        server.scripting.seconds = self._reactor.seconds
        server.scripting.warn = lambda text: _log.warn("{text}", text=text)
        server.scripting.write_log = log_script_message
        server.saving = self.persistence
        if self.settings.resp.users_file:
            server.users.file = UsersFile(self.settings.resp.users_file)
        self.consensus.users.serve(server.users)
        if server.users.file is not None and server.users.is_open and server.users.file.requires_login():
            # The cluster's default user overrides the file, which therefore protects no port.
            enforce_exposure(self.settings, ("resp", CLUSTER_CLIENTS))
        return server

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
            self._rest.activity = self._activity
        self._maintenance.start(EXPIRY_TICK_SECONDS, now=False)
        self.process.begin()
        self.admin.waits_for = "members of its cluster"
        await self.consensus.control.founding_decided

    def _ready_timeout(self) -> float:
        return READY_STALLED_SECONDS if self.consensus.control.leader else super()._ready_timeout()

    def _log_ready(self) -> None:
        addresses = ", ".join(f"{section} {self.ports.address_of(section)}" for section in _SECTIONS)
        _log.info("HyperCache node {name} ready: {shown}{hint}", name=self._context.name, shown=addresses, hint=self.ports.hint())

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
            yield ensureDeferred(last_copy.around(self._step_down))
        yield ensureDeferred(self._drain_clients())
        yield self.consensus.control.resign()
        self.sharding.quorum.stop()
        self.sharding.fence.stop()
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

    async def _drain_clients(self) -> None:
        """Stop accepting clients, close each one after its last reply, and flush pending changes to the replicas."""
        self._begin_stop()
        await self.ports.close("resp", CLUSTER_CLIENTS)
        await close_clients_gracefully(self.clients, self._reactor)
        # Another node, or a client that has gone, may have started a script.
        self.clients.server.scheduler.close()
        await self._finish_script()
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
        self.sharding.maintain(led=bool(control.leader), level=control.is_marked_in_sync)
        self.clients.sample_rates()
        self.stats.lag.sample()
        self.admin_port.history.sample()
        if control.consensus is not None:
            self._events.leader_known(control.state, control.leader, control.consensus.raft.term)
        if self._next_step is None:
            self._maintain_some()
        self._rest.look()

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
        self.replication.changes.look()
        if time.perf_counter() > end and self._maintenance.running:
            # The budget ran out before the work was finished.
            self._next_step = self._reactor.callLater(MAINTENANCE_PAUSE_SECONDS, self._maintain_some)
