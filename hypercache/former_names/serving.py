"""The arguments and methods of the fences and of WAIT from before `hypercache.serving` had the state."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType


def _serving_of(given: Any, ring: Any) -> Any:
    """Return a `Serving`. The fences took the `SyncGroups` instead, and held their slots themselves."""
    serving_class = import_module("hypercache.serving").Serving
    if isinstance(given, serving_class):
        return given
    if "_serving" not in vars(given):
        given._serving = serving_class()
        import_module("hypercache.cluster.fences.gates").gate_slots(given._serving, ring, given)
    return given._serving


def adapt_majority_fence(module: ModuleType) -> None:
    """``MajorityFence`` took ``groups``."""
    current = module.MajorityFence.__init__

    def initialize(self: Any, group: Any, ring: Any, groups: Any = None, *, serving: Any = None, **named: Any) -> None:
        current(self, group, ring, serving or _serving_of(groups, ring), **named)

    module.MajorityFence.__init__ = initialize


def adapt_stall_fence(module: ModuleType) -> None:
    """``StallFence`` took ``handover`` and ``serves_alone``."""
    current = module.StallFence.__init__

    def initialize(self: Any, log: Any, ring: Any, handover: Any = None, majority: Any = None, **named: Any) -> None:
        serving = named.pop("serving", None) or _serving_of(handover, ring)
        serving.serves_alone = named.pop("serves_alone", serving.serves_alone)
        current(self, log, ring, serving, majority, **named)

    module.StallFence.__init__ = initialize


def adapt_sharding_wiring(module: ModuleType) -> None:
    """``ShardingWiring.note_leader`` recorded whether there is a leader, and the module had the text ``NO_MAJORITY``."""
    reasons = import_module("hypercache.serving.reasons")

    def note_leader(self: Any, *, has_leader: bool) -> None:
        self.serving.record(reasons.Event.LEADER_FOUND if has_leader else reasons.Event.LEADER_LOST, self._reactor.seconds())

    module.ShardingWiring.note_leader = note_leader
    vars(module)["NO_MAJORITY"] = reasons.NO_MAJORITY.text


def adapt_write_history(module: ModuleType) -> None:
    """``WriteHistory`` reported the last failure of each node."""

    def last_failure(history: Any, node_id: int) -> int:
        return int(max((event_ms for event_ms, failure in history._failures if failure.node_id == node_id), default=0))

    def lost_at(self: Any, node_id: int) -> int:
        return 0 if node_id == self.own_id else last_failure(self, node_id)

    def has_failed(self: Any, node_id: int, since_ms: int) -> bool:
        return last_failure(self, node_id) >= max(1, since_ms)

    module.WriteHistory.lost_at, module.WriteHistory.has_failed = lost_at, has_failed


def declare_has_failed(module: ModuleType) -> None:
    """``ReplicationProgress`` declared ``has_failed``, which `adapt_write_history` adds to its implementations."""

    def has_failed(self: Any, node_id: int, since_ms: int) -> Any: ...

    module.ReplicationProgress.has_failed = has_failed


def adapt_client_writes(module: ModuleType) -> None:
    """``ClientWrites.note_failure`` made a store doubtful if a node with unconfirmed writes had failed."""

    def note_failure(self: Any, store: str, has_failed: Callable[[int, int], bool]) -> None:
        if any(has_failed(node, 0) for node in self.unconfirmed.get(store, ())):
            del self.unconfirmed[store]
            self.interrupted[store] = [module.InterruptedWrites(module.NodeFailure(module.OTHERS, (), {}), module.NO_POSITION)]
            self.doubtful += (store,)

    module.ClientWrites.note_failure = note_failure
