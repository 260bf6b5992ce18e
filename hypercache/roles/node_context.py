"""The environment of a real cache node."""

from pathlib import Path
from typing import TYPE_CHECKING

from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.errors import StorageError
from hypercache.persistence.io_worker import JournalThread
from hypercache.persistence.stores.saved_boots import read_machine_boot
from hypercache.roles.base import RoleContext
from hypercache.roles.process.log_queue import exit_at_once
from hypercache.roles.role import PORT_SECTIONS
from hypercache.roles.wiring.consensus import control_plane_on_disk
from hypercache.roles.wiring.persistence import LocalPersistence
from hypercache.roles.wiring.ports import CLUSTER_CLIENTS
from hypercache.roles.wiring.storage_tier import QUEUE_DIRECTORY
from hypercache.storage_tier.write_behind.queue import QueueFile

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hypercache.changes.dispatcher import Changes
    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.cluster.control.data_plane import DataPlane
    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.store import Keyspace

_log = Logger()


class NodeContext(RoleContext):
    """A `hypercache.roles.environment.NodeEnvironment` with real sockets and files. ``stop`` asks the owner to stop the node."""

    def __init__(self, settings: Settings, reactor: IReactor, stop: Callable[[], None]) -> None:
        super().__init__("node", settings, (*PORT_SECTIONS, CLUSTER_CLIENTS, "remote"), reactor, has_stores=True)
        self._stop = stop
        self.machine_boot = read_machine_boot()

    def persistence(self, keyspace: Keyspace, changes: Changes) -> LocalPersistence:
        """Keep the stores in the data directory."""
        return LocalPersistence(
            self.settings.persistence,
            self.identity,
            keyspace,
            changes,
            data_dir=Path(self.settings.node.data_dir),
            reactor=self.reactor,
            failed=_exit_on_failure,
            stop=self._stop,
            machine_boot=self.machine_boot,
            before_writing=self.identity.record_boot,
        )

    def queue_file(self) -> QueueFile:
        """Keep the write-behind queue in the data directory."""
        return QueueFile(Path(self.settings.node.data_dir) / QUEUE_DIRECTORY)

    def queue_journal(self) -> JournalThread:
        """Start a thread for the write-behind queue."""
        return JournalThread(self.reactor, "storage-queue")

    def control_plane(self, machine: ClusterMachine, data: DataPlane, drain_clients: Callable[[], Deferred[None]]) -> ControlPlane:
        """Keep the Raft log in the data directory."""
        return control_plane_on_disk(
            self.settings,
            self.identity,
            machine,
            data,
            reactor=self.reactor,
            rng=self.rng,
            failed=_exit_on_failure,
            drain_clients=drain_clients,
            left=self._stop,
        )


def _exit_on_failure(error: BaseException) -> None:
    """Exit immediately. Continuing could violate a guarantee, and a restart recovers all acknowledged writes."""
    _log.critical("this node ends: {reason}", reason=error)
    if not isinstance(error, StorageError):
        _log.failure("what ended it", Failure(error))
    exit_at_once(1)
