"""A cluster of whole nodes."""

from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from hypercache.cluster_state.state import ControlState
from hypercache.listeners import Listeners
from hypercache.testing.cluster._whole.host import WholeHost
from hypercache.testing.cluster.world import World

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.config import Settings
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.node import SimulatedNode
    from hypercache.testing.cluster.raft_log import SimulatedLog


class WholeWorld(World):
    """The first node founds the cluster, and the others join it. `log` can only be read: it is an `ObservedLog`."""

    _host_class = WholeHost
    hosts: dict[int, WholeHost]  # type: ignore[assignment]

    def _found(self, weights: Sequence[int]) -> None:
        self.exited: Listeners[[WholeHost, BaseException]] = Listeners()  # called when a fatal error has ended a node
        self.ended: Listeners[[WholeHost, SimulatedNode, bool]] = Listeners()  # called at each exit, with whether the files remain
        self.committed: Listeners[[ControlState, ControlState]] = Listeners()  # called when the first node applies a change
        self.log = cast("SimulatedLog", ObservedLog(self))
        self.founders = {}
        self._weights = dict(zip(self.hosts, weights, strict=False))

    def start(self) -> None:
        """Start all nodes."""
        for host in self.hosts.values():
            host.start()

    def settings_of(self, host: Machine[Any]) -> Settings:
        """Return the settings of a node or a proxy."""
        settings = super().settings_of(host)
        cluster = replace(settings.cluster, vnodes=self._weights.get(host.number, settings.cluster.vnodes))
        if host.number == next(iter(self.hosts)) and host.starts == 1:
            cluster = replace(cluster, join=())
        return replace(settings, cluster=cluster)


class ObservedLog:
    """The readable members of `SimulatedLog`, taken from the nodes' real Raft logs."""

    def __init__(self, world: WholeWorld) -> None:
        self.state = ControlState()  # the latest that any node has applied
        self.ahead = 0.0  # the sum of the steps of all clocks, in seconds
        self._world = world
        world.started.subscribe(self._follow)

    @property
    def last(self) -> int:
        """The last entry that a running node has applied."""
        return max((each.applied for each in self._controls()), default=0)

    @property
    def term(self) -> int:
        """The highest term of a running node."""
        return max((each.term for each in self._controls()), default=0)

    @property
    def leader(self) -> int:
        """The running node that leads the highest term; 0 for none."""
        return max(((each.term, each.leader) for each in self._controls() if each.leads), default=(0, 0))[1]

    def reaches(self, one: int, other: int) -> bool:
        """Return whether two nodes are running, and their link works in both directions."""
        hosts, wires = self._world.hosts, self._world.wires
        return hosts[one].is_running and hosts[other].is_running and not (wires.is_cut(one, other) or wires.is_cut(other, one))

    @property
    def is_changing_voters(self) -> bool:
        """Whether a node has appended other voters than the committed ones. They count before their commit."""
        latest = (each.consensus.raft.configuration for each in self._controls() if each.consensus is not None)
        return any({*each.voters, *each.outgoing} != set(self.state.voters) for each in latest)

    def _controls(self) -> list[ControlPlane]:
        return [host.node.control for host in self._world.hosts.values() if host.node is not None and host.is_running]

    def _follow(self, host: Host) -> None:
        assert host.node is not None
        host.node.control.machine.on_control.subscribe(self._applied)

    def _applied(self, _: ControlState, state: ControlState) -> None:
        if state.version > self.state.version:
            before, self.state = self.state, state
            self._world.committed(before, state)
