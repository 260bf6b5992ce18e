"""The files of a simulated node."""

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, succeed

from hypercache.persistence.overrides import OverridesFile, SavedOverrides

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.persistence._disk_watch import WatchedDisk
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.sim.clock import NodeClock


class SimulatedPersistence:
    """Keeps a node's stores on its `HostDisk` (`hypercache.roles.environment.StorePersistence`). It takes no snapshots."""

    mode = "none"
    fault = ""
    last_save_ms = 0
    saving = False

    def __init__(self, host: Host, clock: NodeClock) -> None:
        disk = host.disk
        self.sync, self.has_replayed_log, self.last_loaded_change = disk.sync, disk.has_replayed_log, disk.last_loaded_change
        self.data_since, self.saved_standings, self.save_standings = disk.data_since, disk.saved_standings, disk.save_standings
        self.discards_at_stop = False
        self._host = host
        self._clock = clock

    def watched_disk(self) -> WatchedDisk:
        """Return the model of the disk."""
        return self._host.disk.device.watched(self._clock)

    def begin_loading(self) -> None:
        """Do nothing: a simulated node opens its ports and loads in one step."""

    def start(self) -> Deferred[None]:
        """Load the stores."""
        node = self._host.node
        assert node is not None
        self._host.disk.load(node.keyspace)
        return succeed(None)

    def stop(self) -> Deferred[None]:
        """Wait until all changes are durable."""
        stopped: Deferred[None] = Deferred()
        self.sync(lambda _: stopped.callback(None))
        return stopped

    def save(self, done: Callable[[str | None], None] | None = None, *, hurried: bool = False) -> None:
        """Raise, because the commands refuse snapshots in this mode."""
        raise NotImplementedError

    def shutdown(self, save: bool | None) -> None:
        """Stop the node."""
        self.discards_at_stop = save is False
        self._clock.callLater(0, self._host.stop)

    def stats(self) -> dict[str, str | int | float]:
        """Return the persistence section of INFO."""
        return {"loading": 0, "hypercache_persistence_mode": self.mode}


class MemoryOverrides(OverridesFile):
    """Keeps the values from CONFIG SET across restarts."""

    def __init__(self) -> None:
        self._saved = SavedOverrides()

    def load(self) -> SavedOverrides:
        """Return what was last saved."""
        return self._saved

    def save(self, saved: SavedOverrides) -> None:
        """Replace it."""
        self._saved = saved
