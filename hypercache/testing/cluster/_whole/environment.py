"""The environment of a whole node, which builds the same persistence and control plane as `NodeContext`."""

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.persistence.directory_probe import LOG_DIRECTORY, STORES_DIRECTORY
from hypercache.persistence.manifest import Manifest
from hypercache.persistence.raft.records import ADVICE
from hypercache.roles.wiring.persistence import LocalPersistence
from hypercache.testing.cluster._device import Device, DiskFault
from hypercache.testing.cluster.environment import SimulatedEnvironment
from hypercache.testing.sim.crashes import CrashPoints
from hypercache.testing.sim.journal import SimulatedJournal

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hypercache.changes.dispatcher import Changes
    from hypercache.cluster.control.data_plane import DataPlane
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.store import Keyspace
    from hypercache.testing.cluster._whole.host import WholeHost

_DATA_DIR: Final = Path("/dev/null/simulated")
"""A path that cannot exist, because `LocalPersistence` also looks for unused files in the real file system."""

_JOB_SECONDS: Final = (0.0002, 0.003)
_HUNG_POLL_SECONDS: Final = 0.05


class WholeEnvironment(SimulatedEnvironment):
    """The `hypercache.roles.environment.NodeEnvironment` of one run of a whole node."""

    _host: WholeHost

    def persistence(self, keyspace: Keyspace, changes: Changes) -> Any:
        """Keep the stores in the host's data directory."""
        host, directory = self._host, self._host.directory
        self.machine_boot = str(directory.power_losses)
        return LocalPersistence(
            self.settings.persistence,
            self.identity,
            keyspace,
            changes,
            data_dir=_DATA_DIR,
            reactor=self.reactor,
            failed=host.exit,
            stop=host.stop,
            machine_boot=self.machine_boot,
            wall=self.wall,
            timer=self.timer,
            make_disk=lambda path: directory.stores if path.name == STORES_DIRECTORY else directory.root,
            make_journals=lambda _: self._journals(host.disk.device),
        )

    def control_plane(self, machine: ClusterMachine, data: DataPlane, drain_clients: Callable[[], Deferred[None]]) -> Any:
        """Keep the Raft log in the host's data directory."""
        host, directory = self._host, self._host.directory
        advice = ADVICE if self.identity.clustered else None
        return ControlPlane(
            self.settings,
            self.identity,
            directory.raft,
            machine,
            manifest=Manifest(directory.root, f"{LOG_DIRECTORY}.json", advice, current=True),
            clock=self._clock,
            rng=self.rng,
            journals=self._journals(host.raft_device),
            failed=host.exit,
            data=data,
            drain_clients=drain_clients,
            left=lambda: host.call_soon(self._world.shut_down_removed, host),
        )

    def _journals(self, device: Device) -> tuple[Any, Any]:
        """Return the workers that write a log and its snapshots."""

        def run(call: Callable[..., None], *arguments: Any) -> None:
            if device.fault is DiskFault.HUNG:
                hung.append((call, arguments))
                if len(hung) == 1:
                    self._clock.callLater(_HUNG_POLL_SECONDS, resume)
            else:
                resume()
                self._clock.callLater(0, call, *arguments)

        def resume() -> None:
            waiting, hung[:] = hung[:], []
            for call, arguments in waiting:
                run(call, *arguments)

        def job_seconds() -> float:
            return self.rng.uniform(*_JOB_SECONDS) + device.delay

        hung: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        log, snapshots = (SimulatedJournal(self._world.clock, run, CrashPoints(), job_seconds, float) for _ in range(2))
        return log, snapshots
