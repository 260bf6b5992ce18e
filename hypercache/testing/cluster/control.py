"""Control plane of a simulated node: the production `ControlPlane`, with a simulated log in place of Raft."""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.cluster_state.machine import ControlMachine
from hypercache.testing.cluster.raft_log import GroupMember, SimulatedLog

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.data_plane import DataPlane
    from hypercache.cluster.control.reconciler import Reconciler
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings


class _Machine:
    """The part of the state machine that `ControlPlane` and `ClusterStores` use. It has no stores of level raft."""

    applying_index = 0

    def __init__(self) -> None:
        self.control = ControlMachine()
        self.stores = SimpleNamespace(stores={}, now_ms=0)


class SimulatedControl(ControlPlane):
    """A `ControlPlane` on an `SimulatedLog`."""

    def __init__(
        self,
        settings: Settings,
        identity: Any,
        log: SimulatedLog,
        *,
        clock: IReactorTime,
        rng: random.Random,
        on_applied: Callable[[ControlState, ControlState], None],  # called with the states before and after each entry
        since: int,
        data: DataPlane,
        left: Callable[[], None],
    ) -> None:
        self._log = log
        self._member = GroupMember(log, identity.node_id)
        self._on_applied = on_applied
        self._since = since  # the last entry on its disk; 0 for none
        machine: Any = _Machine()
        self.machine = machine
        nothing: Any = ()
        super().__init__(
            settings, identity, nothing, machine, clock=clock, rng=rng, journals=nothing, failed=_fail, data=data, left=left
        )

    @property
    def control_index(self) -> int:
        """The last entry that this node has applied."""
        return self._member.applied

    @property
    def last_control_index(self) -> int:
        """The last entry of this node's log."""
        return self._member.applied if self._log.deposed_leader == self._member.node_id else self._log.last

    @property
    def reconciler(self) -> Reconciler:
        """The reconciler of a node that has joined."""
        assert self._reconciler is not None
        return self._reconciler

    def report_fitness(self) -> None:
        """Report a change of fitness, unless a script makes all decisions."""
        if not self._log.is_scripted:
            super().report_fitness()

    def _found_or_recover(self, *, chosen: bool = False) -> None:
        """Do nothing: simulated nodes never bootstrap a cluster."""

    def _open_group(self) -> Any:
        self._member.apply = self._apply
        self._log.join_group(self._member, self._since)
        return self._member

    def _apply(self, state: ControlState) -> None:
        control = self._machine.control
        before = control.state
        control.adopt(state)
        self.machine.applying_index, self.machine.stores.now_ms = self._member.applied, self._log.times_ms[self._member.applied]
        if state is not before:
            self._on_applied(before, state)


def _fail(error: BaseException) -> None:
    """End the run: no node is expected to fail fatally."""
    raise error
