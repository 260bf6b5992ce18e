"""Construction of the Raft-based components: control plane, stores of level raft, and the command gateway."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hypercache.cluster.confirmed_log import ConfirmedLog
from hypercache.cluster.control_plane import ControlPlane
from hypercache.cluster.features import FeatureGate
from hypercache.cluster.member_commands import MemberCommands
from hypercache.cluster_state.machine import ControlMachine
from hypercache.errors import StorageError
from hypercache.persistence.directory_probe import LOG_DIRECTORY
from hypercache.persistence.disk import DirectoryDisk
from hypercache.persistence.io_worker import JournalThread, make_journal
from hypercache.persistence.manifest import Manifest
from hypercache.persistence.raft.records import ADVICE
from hypercache.raft_stores.gateway import Gateway
from hypercache.raft_stores.libraries import ClusterLibraries
from hypercache.raft_stores.machine import ClusterMachine
from hypercache.raft_stores.maintenance import RaftMaintenance
from hypercache.raft_stores.named_stores import ClusterStores
from hypercache.raft_stores.read_sets import ReadSetCheck
from hypercache.raft_stores.stores import RaftStores
from hypercache.raft_stores.users import ClusterUsers
from hypercache.replication.resolvers import ConflictResolvers

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from hypercache.changes.version_vectors import Resolver
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings
    from hypercache.persistence.identity import Identity
    from hypercache.store import EvictionPolicy, Keyspace


class ConsensusWiring:
    """A node's Raft-based components.

    ``report_failure`` is called with a command's name and its unexpected exception. ``failed`` is called when the node must exit.
    Raises ConfigurationError or StorageError if the log is unusable.
    """

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        keyspace: Keyspace,
        policies: Mapping[str, EvictionPolicy],
        resolvers: Mapping[str, Resolver],
        *,
        reactor: Any,
        rng: random.Random,
        report_failure: Callable[[str, Exception], None],
        failed: Callable[[BaseException], None],
    ) -> None:
        self.applied: Callable[[ControlState], None] = lambda _: None  # called with each committed state
        # Called with the states before and after each change, once all other components have applied it.
        self.settled: Callable[[ControlState, ControlState], None] = lambda *_: None
        self.observed: Callable[[ControlState, ControlState], None] = lambda *_: None  # likewise, for the event log
        # Called with the cluster's mapping of database numbers, when it or the set of stores changes.
        self.databases_changed: Callable[[Mapping[int, str]], None] = lambda _: None
        # The stores of level raft.
        raft_stores = self.logged = RaftStores(policies, report_failure)
        machine = ClusterMachine(ControlMachine(), raft_stores, time.time, rng)
        data_dir = Path(settings.node.data_dir)
        try:
            disk, parent_disk = DirectoryDisk(data_dir / LOG_DIRECTORY), DirectoryDisk(data_dir)
            # Outside a cluster, a gap in the log affects no other node.
            advice = ADVICE if identity.clustered else None
            manifest = Manifest(parent_disk, f"{LOG_DIRECTORY}.json", advice, current=identity.manifests_count)
        except OSError as error:
            raise StorageError(f"{data_dir / LOG_DIRECTORY} cannot be used: {error.strerror}") from error
        self.control = ControlPlane(
            settings,
            identity,
            disk,
            machine,
            manifest=manifest,
            clock=reactor,
            rng=rng,
            journals=(make_journal(reactor), JournalThread(reactor, "snapshots")),
            failed=failed,
        )
        resolver_registry = ConflictResolvers(resolvers, reactor, tiered=settings.persistence.mode == "storage")
        self.confirmed_log = log = ConfirmedLog(self.control)
        self.stores = ClusterStores(log, machine, keyspace, policies, reactor, resolver_registry)
        self.stores.starts_known = self.control.boot_barrier.known
        self.members = MemberCommands(self.control, reactor, log)
        self.libraries = ClusterLibraries(log, machine, reactor)
        recovered = self.control.last_state()
        self.users = ClusterUsers(log, machine, reactor, None if recovered is None else recovered.users)
        # The mapping of database numbers. That of the recovered log applies until the log is replayed up to this boot.
        self.databases: Mapping[int, str] = {} if recovered is None else recovered.databases
        self._identity = identity
        machine.read_sets = ReadSetCheck(self.control.proposals_after)
        machine.on_control = self._state_changed
        raft_stores.events = lambda: keyspace.events if self.control.leads else None
        self.features = FeatureGate(identity.node_id)
        gateway = Gateway(self.control, raft_stores, reactor)
        gateway.unsupported = lambda: self.features.unsupported
        gateway.write_refusal = lambda: identity.write_refusal
        self._upkeep = RaftMaintenance(self.control, raft_stores, reactor, time.time)

    def start(self) -> None:
        """Start the maintenance of stores and users."""
        self._upkeep.start()
        self.users.start()

    def stop(self) -> None:
        """Stop participating in the Raft group."""
        self._upkeep.stop()
        self.users.stop()
        self.stores.waiters.stop()
        self.control.stop()

    def _state_changed(self, before: ControlState, after: ControlState) -> None:
        if before.members is not after.members:
            self.features.update(after)
        # Stores first: the slot comparison that a ring change triggers skips stores that do not exist yet.
        self.stores.changed(before, after)
        own = after.members.get(self._identity.node_id)
        is_replayed = own is not None and own.boot == self._identity.boot
        databases = after.databases if is_replayed else {**after.databases, **self.databases}
        if before.stores is not after.stores or databases != self.databases:
            self.databases = databases
            self.databases_changed(databases)
        self.libraries.changed(before, after)
        self.users.changed(before, after)
        self.applied(after)
        self.control.state_changed(before, after)
        self.settled(before, after)
        self.observed(before, after)
        self.stores.waiters.applied(after)
