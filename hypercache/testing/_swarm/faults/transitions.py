"""The named transitions at which a fault can be aimed. They only decide when a fault begins, and excuse nothing."""

from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.listeners import Listeners

if TYPE_CHECKING:
    from hypercache.cluster_state.state import ControlState
    from hypercache.testing.cluster._whole.world import WholeWorld
    from hypercache.testing.cluster.host import Host


class Transition(StrEnum):
    """A step in the life of a node."""

    MARKED_DOWN = "marked down"
    MARKED_UP = "marked up"
    CAUGHT_UP = "caught up"
    """It is about to report that it is in sync."""
    HANDOVER_BEGUN = "handover begun"
    """The cluster has committed that it takes its slots back, or gives them up."""
    PLAN_BEGUN = "plan begun"
    PLAN_ENDED = "plan ended"
    """The node is one that has entered or left the ring, or else the leader."""
    SNAPSHOT_HALF_WRITTEN = "snapshot half written"


_SNAPSHOT_POINT: Final = "append snapshot.part done"


class Transitions:
    """Watches a cluster. Create it before the nodes start."""

    def __init__(self, world: WholeWorld) -> None:
        self.reached: Listeners[[Transition, int]] = Listeners()  # called with the node, from within that or another node's code
        self._world = world
        world.committed.subscribe(self._committed)
        world.started.subscribe(self._started)

    def _committed(self, before: ControlState, state: ControlState) -> None:
        for number in sorted(before.members.keys() & state.members.keys() & self._world.hosts.keys()):
            old, new = before.members[number], state.members[number]
            if old.is_alive != new.is_alive:
                self.reached(Transition.MARKED_UP if new.is_alive else Transition.MARKED_DOWN, number)
            elif old.may_be_primary != new.may_be_primary and old.boot == new.boot:
                self.reached(Transition.HANDOVER_BEGUN, number)
        if (before.plan is None) != (state.plan is None):
            moved = (number for number in self._world.hosts if before.in_ring(number) != state.in_ring(number))
            self.reached(Transition.PLAN_BEGUN if state.plan else Transition.PLAN_ENDED, next(moved, self._world.log.leader))

    def _started(self, host: Host) -> None:
        assert host.node is not None
        control = host.node.control
        data: Any = control.data
        is_in_sync = data.is_in_sync

        def watched() -> bool:
            result = bool(is_in_sync())
            if result and not control.is_marked_in_sync:
                self.reached(Transition.CAUGHT_UP, host.number)
            return result

        data.is_in_sync = watched
        if host.starts == 1:
            self._world.hosts[host.number].points.reached.subscribe(partial(self._disk_point, host.number))

    def _disk_point(self, number: int, point: str) -> None:
        if point == _SNAPSHOT_POINT:
            self.reached(Transition.SNAPSHOT_HALF_WRITTEN, number)
