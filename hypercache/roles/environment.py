"""What a role takes from its surroundings: everything that differs between a process and a simulation."""

from typing import TYPE_CHECKING, Any, Protocol

from hypercache.replication._local_log import LocalLog
from hypercache.replication.sync.standings import StandingFiles
from hypercache.resp.commands.server.save import Persistence

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.cluster.control.data_plane import DataPlane
    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.tracing import Tracer
    from hypercache.persistence._disk_watch import WatchedDisk
    from hypercache.persistence.identity import Identity
    from hypercache.persistence.overrides import OverridesFile
    from hypercache.plugin_loader import Plugins
    from hypercache.plugin_loader.stopwatch import Stopwatch
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.roles.wiring.ports import Ports
    from hypercache.storage_tier.write_behind.queue import QueueFile
    from hypercache.storage_tier.write_behind.service import QueueJournal
    from hypercache.store import EvictionPolicy, Keyspace


class Environment(Protocol):
    """The surroundings of any role. `hypercache.roles.base.RoleContext` has those of a process."""

    name: str
    settings: Settings
    identity: Identity
    reactor: IReactor
    wall: Callable[[], float]  # returns Unix seconds
    timer: Callable[[], float]  # returns monotonic seconds, to limit steps of background work
    script_clock: IReactorTime  # measures and schedules the time slices of scripts
    rng: random.Random  # not for cryptographic keys
    plugins: Plugins
    policies: dict[str, EvictionPolicy]  # the eviction policies by name
    stopwatch: Stopwatch
    tracer: Tracer
    ports: Ports
    overrides_file: OverridesFile

    def cluster_port(self, keyspace: Keyspace, **parts: Any) -> ClusterPort:
        """Build the cluster port on this environment's network. ``parts`` are the role's own arguments of `ClusterPort`."""

    def endpoint_for(self, host: str, port: int) -> Any:
        """Return the endpoint of a node of another cluster."""

    def block(self, seconds: float) -> None:
        """Keep the reactor's thread busy (DEBUG SLEEP)."""

    def command_failed(self, command: str, error: Exception) -> None:
        """Report an unexpected exception of a command."""


class StorePersistence(Persistence, LocalLog, StandingFiles, Protocol):
    """What keeps a node's stores across restarts."""

    @property
    def discards_at_stop(self) -> bool:
        """Whether the node stops by SHUTDOWN NOSAVE."""

    def watched_disk(self) -> WatchedDisk | None:
        """Return the disk of the log; None without a log."""

    def begin_loading(self) -> None:
        """Refuse data commands until `start` has loaded the stores."""

    def start(self) -> Deferred[None]:
        """Load the stores, and then persist their changes."""

    def stop(self) -> Deferred[None]:
        """Write the remaining changes."""

    def stats(self) -> Mapping[str, str | int | float]:
        """Return the persistence section of INFO."""


class NodeEnvironment(Environment, Protocol):
    """The surroundings of a cache node, which also has a disk and a Raft log."""

    machine_boot: str  # differs after each start of the machine; empty if that cannot be known

    def persistence(self, keyspace: Keyspace, changes: Changes) -> StorePersistence:
        """Build the persistence of the stores."""

    def queue_file(self) -> QueueFile:
        """Return the unopened file of the write-behind queue."""

    def queue_journal(self) -> QueueJournal:
        """Start the worker that reads and writes that file."""

    def control_plane(self, machine: ClusterMachine, data: DataPlane, drain_clients: Callable[[], Deferred[None]]) -> ControlPlane:
        """Build the control plane on this environment's Raft log. It stops the node once that is removed from the cluster."""
