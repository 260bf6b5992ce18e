"""Control plane of a simulated node: the production `ControlPlane`, with a simulated log in place of Raft."""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, succeed

from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.cluster_state.machine import ControlMachine
from hypercache.raft_stores.machine import ClusterMachine
from hypercache.raft_stores.stores import RaftStores
from hypercache.testing.cluster.raft_log import GroupMember, SimulatedLog

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.data_plane import DataPlane
    from hypercache.cluster.control.reconciler import Reconciler
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings
    from hypercache.persistence._disk_watch import WatchedDisk


class SimulatedControl(ControlPlane):
    """A `ControlPlane` on a `SimulatedLog`."""

    def __init__(
        self,
        settings: Settings,
        identity: Any,
        log: SimulatedLog,
        *,
        clock: IReactorTime,
        rng: random.Random,
        on_applied: Callable[[ControlState, ControlState], None] = lambda *_: None,  # gets the states around each change
        since: int,
        data: DataPlane,
        left: Callable[[], None],
        machine: ClusterMachine | None = None,
        drain_clients: Callable[[], Deferred[None]] = lambda: succeed(None),
        disk: WatchedDisk | None = None,
    ) -> None:
        self._watched_disk = disk
        self._log = log
        self._member = GroupMember(log, identity.node_id)
        self._since = since  # the last entry on its disk; 0 for none
        self._stores_index = 0  # the raft stores have applied the log up to this entry
        machine = machine or ClusterMachine(ControlMachine(), RaftStores(), clock.seconds, rng)
        machine.on_control.subscribe(on_applied)
        nothing: Any = ()
        super().__init__(
            settings,
            identity,
            nothing,
            machine,
            clock=clock,
            rng=rng,
            journals=nothing,
            failed=_fail,
            data=data,
            drain_clients=drain_clients,
            left=left,
        )

    @property
    def control_index(self) -> int:
        """The last entry that this node has applied."""
        return self._member.applied

    @property
    def reconciler(self) -> Reconciler:
        """The reconciler of a node that has joined."""
        assert self._reconciler is not None
        return self._reconciler

    def watched_disk(self) -> WatchedDisk | None:
        """Return the model of the log's disk."""
        return self._watched_disk

    def _found_or_recover(self, *, chosen: bool = False) -> None:
        """Do nothing: simulated nodes never bootstrap a cluster."""

    def _open_group(self) -> Any:
        self._member.apply, self._member.prepare = self._apply, self.machine.prepare
        self._log.join_group(self._member, self._since)
        return self._member

    def _apply(self, state: ControlState) -> None:
        applied = self._member.applied
        # After a restart or a snapshot, there are several entries to apply.
        for index in range(self._stores_index + 1, applied + 1):
            if index in self._log.store_entries:
                self._apply_to_stores(index)
        self._stores_index = applied
        if applied not in self._log.store_entries:
            self.machine.stores.advance(self._log.times_ms[applied])
        self.machine.applying_index = applied
        self.machine.control.adopt(state)

    def _apply_to_stores(self, index: int) -> None:
        self.machine.stores.define(self._log.state_at(index).stores)
        reply = self.machine.apply(index, *self._log.store_entries[index])
        results = self._member.results
        if index in results:
            results[index] = results[index][0], reply


def _fail(error: BaseException) -> None:
    """End the run: no node is expected to fail fatally."""
    raise error
