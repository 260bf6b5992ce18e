"""What a node agrees on with others, wired: the control plane, the stores of level raft, the way of commands to both."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hypercache.cluster.control_plane import ControlPlane
from hypercache.cluster.features import FeatureGate
from hypercache.cluster.member_commands import NamedMembers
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
from hypercache.raft_stores.maintenance import RaftUpkeep
from hypercache.raft_stores.named_stores import ClusterStores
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


class Agreement:
    """A node's share in what all agree on.

    ``report_failure`` gets the name of a command that failed by a bug, and the exception. ``failed`` is called when the node must
    end. Raises ConfigurationError or StorageError, with the reason, if the log is unusable.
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
        self.applied: Callable[[ControlState], None] = lambda _: None  # called with each state that was agreed on
        # Called with the state before and the one behind each change, when all else has taken it.
        self.settled: Callable[[ControlState, ControlState], None] = lambda *_: None
        # `logged`: the stores of level raft.
        kept = self.logged = RaftStores(policies, report_failure)
        machine = ClusterMachine(ControlMachine(), kept, time.time, rng)
        data_dir = Path(settings.node.data_dir)
        try:
            disk, beside = DirectoryDisk(data_dir / LOG_DIRECTORY), DirectoryDisk(data_dir)
            # What a node without others lacks of its log, nobody else misses.
            advice = ADVICE if identity.clustered else None
            manifest = Manifest(beside, f"{LOG_DIRECTORY}.json", advice, current=identity.manifests_count)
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
        self.stores = ClusterStores(self.control, machine, keyspace, policies, reactor, resolver_registry)
        self.stores.starts_known = self.control.starts.known
        self.members = NamedMembers(self.control, reactor)
        self.libraries = ClusterLibraries(self.control, machine, reactor)
        self.users = ClusterUsers(self.control, machine, reactor, self.control.last_users())
        machine.on_control = self._agreed
        kept.events = lambda: keyspace.events if self.control.leads else None
        self.features = FeatureGate(identity.node_id)
        gateway = Gateway(self.control, kept, reactor)
        gateway.unsupported = lambda: self.features.unsupported
        gateway.write_refusal = lambda: identity.write_refusal
        self._upkeep = RaftUpkeep(self.control, kept, reactor, time.time)

    def start(self) -> None:
        """Look after the stores and the users."""
        self._upkeep.start()
        self.users.start()

    def stop(self) -> None:
        """Take part no more."""
        self._upkeep.stop()
        self.users.stop()
        self.control.stop()

    def _agreed(self, before: ControlState, behind: ControlState) -> None:
        if before.members is not behind.members:
            self.features.update(behind)
        # The stores first: who compares slots with another node when the ring changes leaves out those that are not there.
        self.stores.changed(before, behind)
        self.libraries.changed(before, behind)
        self.users.changed(before, behind)
        self.applied(behind)
        self.control.agreed(before, behind)
        self.settled(before, behind)
