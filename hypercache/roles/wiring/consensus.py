"""Construction of the Raft-based components: control plane, stores of level raft, and the command gateway."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hypercache.cluster.clients.confirmed_log import ConfirmedLog
from hypercache.cluster.clients.member_commands import MemberCommands
from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.cluster.control.features import FeatureGate
from hypercache.cluster.control.replay import ReplayFilter
from hypercache.cluster_state.feature_level import lowest_level
from hypercache.errors import StorageError
from hypercache.listeners import Listeners
from hypercache.persistence.directory_probe import LOG_DIRECTORY
from hypercache.persistence.disk import DirectoryDisk
from hypercache.persistence.io_worker import JournalThread, make_journal
from hypercache.persistence.manifest import Manifest
from hypercache.persistence.raft.records import ADVICE
from hypercache.raft_stores._local_limits import LocalLimits
from hypercache.raft_stores.gateway import Gateway
from hypercache.raft_stores.libraries import ClusterLibraries
from hypercache.raft_stores.log_clock import LogClock
from hypercache.raft_stores.machine import ClusterMachine
from hypercache.raft_stores.maintenance import RaftMaintenance
from hypercache.raft_stores.metadata import ClusterMetadata
from hypercache.raft_stores.named_stores import ClusterStores
from hypercache.raft_stores.read_sets import ReadSetCheck
from hypercache.raft_stores.start_hold import StartHold
from hypercache.raft_stores.stores import RaftStores
from hypercache.raft_stores.users import ClusterUsers
from hypercache.releases import COMMITS_LEVEL, FEATURE_LEVEL
from hypercache.replication.resolvers import ConflictResolvers
from hypercache.roles.process.tuning import report_failure
from hypercache.roles.settings.users_file_watch import UsersFileWatch
from hypercache.serving import Request, StoreKind

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.version_vectors import Resolver
    from hypercache.cluster.control.data_plane import DataPlane
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.persistence.identity import Identity
    from hypercache.resp import ServerContext
    from hypercache.resp.databases import DatabaseMap
    from hypercache.resp.pubsub.channels import Channels
    from hypercache.roles.wiring.sharding import ShardingWiring
    from hypercache.serving import Serving, Verdict
    from hypercache.store import EvictionPolicy


class RaftWiring:
    """A node's Raft-based components. ``make_control`` builds the control plane, which applies the log to a state machine."""

    def __init__(
        self,
        settings: Settings,
        sharding: ShardingWiring,
        policies: Mapping[str, EvictionPolicy],
        resolvers: Mapping[str, Resolver],
        *,
        reactor: IReactorTime,
        rng: random.Random,
        wall: Callable[[], float],
        make_control: Callable[[ClusterMachine], ControlPlane],
        store_plugins: Mapping[str, Any] | None = None,
    ) -> None:
        # Notified of the old and the new cluster state, once all components have applied a change.
        self.observers: Listeners[[ControlState, ControlState]] = Listeners()
        self._settings = settings
        self._database_map: DatabaseMap | None = None
        self._channels: Channels | None = None
        self._keyspace = keyspace = sharding.keyspace
        raft_stores = RaftStores(
            policies,
            report_failure,
            touched=sharding.replication.changes.check_logged,
            events=lambda: keyspace.events if machine.is_own_entry else None,
            is_own_entry=lambda: machine.is_own_entry,
        )
        read_sets = ReadSetCheck(lambda index, max_count: control.proposals_after(index, max_count))
        log_clock = LogClock(wall, reactor.seconds, lambda: raft_stores.now_ms)
        machine: ClusterMachine = ClusterMachine(
            sharding.control_machine, raft_stores, log_clock, rng, lambda: keyspace.importing, read_sets
        )
        control: ControlPlane = make_control(machine)
        self.control = control
        self._identity = identity = control.identity
        self._is_new = not identity.cluster_id

        self.log = log = ConfirmedLog(control, reactor, settings.cluster.heartbeat)
        self.barrier = log.barrier
        resolver_registry = ConflictResolvers(resolvers, reactor, tiered=settings.persistence.mode == "storage")
        self.stores = ClusterStores(log, machine, keyspace, policies, reactor, resolver_registry, barrier=self.barrier)
        self.members = MemberCommands(control, reactor, log)
        self.libraries = ClusterLibraries(log, machine, reactor)
        self.recovered = recovered = control.last_state()
        if recovered is not None:
            identity.lowest_level = lowest_level(recovered)
        self.limits = LocalLimits(keyspace, policies, recovered, self._is_replayed)
        self.users = ClusterUsers(log, machine, reactor, self._is_replayed)
        self._start_hold: StartHold | None = None
        self._users_file: UsersFileWatch | None = None
        self._reactor, self._joins = reactor, not sharding.alone
        # The mapping of database numbers. That of the recovered log applies until the log is replayed up to this boot.
        self._databases: Mapping[int, str] = {} if recovered is None else recovered.databases
        level = identity.feature_level
        if sharding.alone and identity.boot == 1 and not settings.cluster.max_feature_level:
            # A founder serves clients shortly before it has committed its level.
            level = FEATURE_LEVEL
        self.features = FeatureGate(level)
        self.gateway = self._make_gateway(sharding.serving, raft_stores, reactor, log_clock)
        self.metadata = self._make_metadata(log, reactor, store_plugins or {}, recovered)
        self._maintenance = RaftMaintenance(control, raft_stores, reactor, log_clock)
        self._subscribe(machine, sharding)

    def _subscribe(self, machine: ClusterMachine, sharding: ShardingWiring) -> None:
        def update_ring(before: ControlState, after: ControlState) -> None:
            sharding.ring.applied(after)

        replay = ReplayFilter(self._is_replayed, self.control.is_in_batch, update_ring, sharding.applied)
        self.control.batch_applied.subscribe(replay.flush)
        machine.on_control.subscribe(
            replay.changed,
            self._update_features,
            # The stores precede the ring: the slot comparison that a ring change triggers skips stores that do not exist yet.
            self.stores.changed,
            self.limits.changed,
            sharding.replication.dropped_stores.applied,
            self._update_databases,
            self.libraries.changed,
            self.metadata.changed,
            self.users.changed,
            replay.unless_skipped(update_ring),
            self.control.state_changed,
            replay.unless_skipped(sharding.applied),
            self.observers,
            # Last, because this replies to clients.
            lambda before, after: self.stores.waiters.applied(after),
        )

    def _make_gateway(self, serving: Serving, stores: RaftStores, reactor: IReactorTime, wall: Callable[[], float]) -> Gateway:
        def decide(began: float) -> Verdict:
            self._keyspace.before_advance()
            return serving.decide_interrupted(began)

        gateway = Gateway(
            self.control,
            stores,
            reactor,
            unsupported=lambda: self.features.unsupported,
            feature_level=lambda: self.control.state.feature_level,
            read_refusal=lambda: serving.decide(StoreKind.RAFT, Request.READ).error,
            write_refusal=lambda: serving.decide(StoreKind.RAFT, Request.WRITE).error,
            decide=decide,
            wall=wall,
            notify=partial(self._notify_clients, reactor),
        )
        serving.changed.subscribe(lambda _: reactor.callLater(0, gateway.recheck_reads))
        return gateway

    def _notify_clients(self, reactor: IReactorTime, done: Callable[[], None]) -> None:
        """Call ``done`` when the other members have applied the writes to raft stores, if they notify clients of them."""
        channels = self._channels
        if channels is None or not (channels.is_tracked_elsewhere or (self._keyspace.events and channels.key_event_names)):
            done()
            return
        channels.send_pending()
        # The entry is still being applied.
        reactor.callLater(0, lambda: self.barrier.wait(done, index=self.control.applied))

    def _make_metadata(
        self, log: ConfirmedLog, reactor: IReactorTime, factories: Mapping[str, Any], recovered: ControlState | None
    ) -> ClusterMetadata:
        self.control.store_plugins = tuple(sorted(factories))
        return ClusterMetadata(
            log,
            self.stores.waiters,
            reactor,
            plugins={name: bool(getattr(each, "metadata_survives_flush", False)) for name, each in factories.items()},
            recovered=recovered,
            is_replayed=self._is_replayed,
        )

    def serve(self, server: ServerContext) -> None:
        """Keep the server context's database numbers, features and users up to date. Raises ConfigurationError."""
        self._database_map, self._channels = server.config.database_map, server.channels
        self._database_map.update(self._databases)
        self.features.changed.subscribe(server.set_unsupported)
        server.set_unsupported(self.features.unsupported)
        self.users.serve(server.users, self._identity.node_id, self.recovered, is_new=self._is_new, joins=self._joins)
        if self._joins:
            self._start_hold = StartHold(server, self._reactor)
        if self._settings.resp.users_file:
            self._users_file = UsersFileWatch(self._settings.resp.users_file, server.users, self._reactor)

    def hold_clients(self) -> None:
        """Let the clients wait for the current users."""
        if self._start_hold is not None:
            self._start_hold.begin()

    def start(self) -> None:
        """Start the maintenance of stores and users."""
        self._maintenance.start()
        self.users.start()
        if self._users_file is not None:
            self._users_file.start()

    def reread_users(self) -> None:
        """Apply the users file now if it has changed."""
        if self._users_file is not None:
            self._users_file.poll()

    def stop(self) -> None:
        """Stop participating in the Raft group."""
        self._maintenance.stop()
        self.users.stop()
        if self._start_hold is not None:
            self._start_hold.end()
        if self._users_file is not None:
            self._users_file.stop()
        self.stores.waiters.stop()
        self.control.stop()

    def _update_features(self, before: ControlState, after: ControlState) -> None:
        if before.feature_level != after.feature_level:
            self.features.update(after)
            self._keyspace.await_expiries(are_all_sent=after.feature_level >= COMMITS_LEVEL)

    def _is_replayed(self, state: ControlState) -> bool:
        own = state.members.get(self._identity.node_id)
        return own is not None and own.boot == self._identity.boot

    def _update_databases(self, before: ControlState, after: ControlState) -> None:
        databases = after.databases if self._is_replayed(after) else {**after.databases, **self._databases}
        if before.stores is not after.stores or databases != self._databases:
            self._databases = databases
            if self._database_map is not None:
                self._database_map.update(databases)


def control_plane_on_disk(
    settings: Settings,
    identity: Identity,
    machine: ClusterMachine,
    data: DataPlane,
    *,
    reactor: IReactor,
    rng: random.Random,
    failed: Callable[[BaseException], None],
    drain_clients: Callable[[], Deferred[None]],
    left: Callable[[], None],
) -> ControlPlane:
    """Return a control plane whose log is in the data directory. Raises ConfigurationError or StorageError if that is unusable."""
    disk, manifest = _open_log_directory(Path(settings.node.data_dir), identity)
    return ControlPlane(
        settings,
        identity,
        disk,
        machine,
        manifest=manifest,
        clock=reactor,
        rng=rng,
        journals=(make_journal(reactor), JournalThread(reactor, "snapshots")),
        failed=failed,
        data=data,
        drain_clients=drain_clients,
        left=left,
    )


def _open_log_directory(data_dir: Path, identity: Identity) -> tuple[DirectoryDisk, Manifest]:
    try:
        disk, parent_disk = DirectoryDisk(data_dir / LOG_DIRECTORY), DirectoryDisk(data_dir)
        # Outside a cluster, a gap in the log affects no other node.
        advice = ADVICE if identity.clustered else None
        return disk, Manifest(parent_disk, f"{LOG_DIRECTORY}.json", advice, current=identity.manifests_count)
    except OSError as error:
        raise StorageError(f"{data_dir / LOG_DIRECTORY} cannot be used: {error.strerror}") from error
