"""Runs the steps of a fault script (`hypercache.testing.cluster.scripts`): commands, faults and control plane decisions."""

import math
from itertools import product
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state.commands import BeginPlan, EmptyStore, EndPlan, MemberLevel, SetMemberState, SetWeight
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.ring_actions import PlanProgress, RingView, next_ring_action
from hypercache.cluster_state.state import MemberState
from hypercache.slots import slot_of
from hypercache.testing.cluster.node import REQUEST_KINDS
from hypercache.testing.cluster.quorum_load import KEY, STORE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.testing.cluster.quorum_load import QuorumLoad
    from hypercache.testing.cluster.world import World

_SLOT: Final = slot_of(KEY)
_STEP_SECONDS: Final = 0.05
_REPLY_SECONDS: Final = 0.3
_TIMEOUT_SECONDS: Final = 3.5
"""Long enough for a new primary to wait out a lease."""


class Director:
    """Runs a script's steps on the slot of `KEY`. Nodes are given by number, and most steps advance the clock.

    The nodes' reconcilers are stopped, so membership and primaries change only when the script says so. A step never fails: a
    correct cluster often refuses what the script attempts, and the history decides.

    Attributes:
        nodes: all nodes in the slot's order, so its replicas come first. The last one is the Raft leader and its only voter.
        must_recover: whether the slot must be served again after the script.
    """

    def __init__(self, world: World, load: QuorumLoad) -> None:
        self.world = world
        replicas = load.replicas_of(_SLOT)
        self.nodes = tuple(dict.fromkeys((*replicas, *world.table().lists[_SLOT], *world.hosts)))
        self.must_recover = True
        self._load = load
        self._flushes: list[int] = []  # the operations of `flush` that have not completed

    def run(self, script: Callable[[Director], None]) -> None:
        """Write the key, run a script, and return control to the reconcilers."""
        self._reconcile(enabled=False)
        self.world.log.appoint(self.nodes[-1])
        self.await_primary(self.nodes[0])
        self.send(self.nodes[0], "set")
        self.wait(_REPLY_SECONDS)
        script(self)
        self._reconcile(enabled=True)

    def wait(self, seconds: float, until: Callable[[], object] = bool) -> None:
        """Advance the clock, but no further once ``until`` returns a true value."""
        for _ in range(math.ceil(seconds / _STEP_SECONDS)):
            if until():
                return
            self.world.clock.advance(_STEP_SECONDS)

    def await_primary(self, node: int) -> None:
        """Wait a limited time for a node to serve the slot."""
        self.wait(_TIMEOUT_SECONDS, lambda: self._load.serves(node, _SLOT))
        store = self._load.store_at(node)
        if self._load.serves(node, _SLOT) and store and store.created == self.world.log.state.stores[STORE].created_index:
            while self._flushes:
                self._load.history.ok(self._flushes.pop(), True)

    def send(self, node: int, operation: str, *, ttl_ms: int = 0, wait: float = _REPLY_SECONDS) -> None:
        """Send a command on the key (`QuorumLoad.send`), and wait briefly for its reply."""
        replies: list[bool] = []
        self._load.send(self.world.hosts[node], operation, KEY, replies.append, ttl_ms)
        self.wait(wait, lambda: replies)

    def flush(self) -> None:
        """Commit a flush. It completes when `await_primary` finds the slot served in the new store."""
        self._flushes += [self._load.history.begin(self.nodes[-1], key, ("set", None)) for key in self._load.keys]
        self.world.log.append(EmptyStore(STORE))
        self.wait(_STEP_SECONDS)

    def read_at_primary(self, node: int) -> None:
        """Read the key once a node serves it."""
        self.await_primary(node)
        self.send(node, "get")

    # Faults

    def stall(self, senders: Iterable[int], receivers: Iterable[int], *kinds: str) -> None:
        """Hold back quorum requests of some `REQUEST_KINDS`, by default of all. Other messages still arrive."""
        self.world.stalled.update(product(senders, receivers, kinds or REQUEST_KINDS))

    def release(self, senders: Iterable[int], receivers: Iterable[int], *kinds: str) -> None:
        """End a `stall`, and deliver its requests."""
        self.world.stalled.difference_update(product(senders, receivers, kinds or REQUEST_KINDS))

    def crash(self, *nodes: int, durable: bool = True) -> None:
        """Kill nodes and mark them as down."""
        for node in nodes:
            self.world.hosts[node].die(durable=durable)
        self.mark_down(*nodes)

    def restart(self, *nodes: int) -> None:
        """Start nodes, and commit their new boots."""
        for node in nodes:
            self.world.hosts[node].start()
        self._reconcile(enabled=False)
        self.wait(_REPLY_SECONDS)
        for node in nodes:
            self.world.log.append(replace(self.world.founders[node], boot=self.world.hosts[node].identity.boot))
        self.mark_up(*nodes)

    # Control plane

    def mark_down(self, *nodes: int) -> None:
        """Mark nodes as down, even if they are not."""
        for node in nodes:
            self.world.log.append(SetMemberState(node, MemberState.DOWN))

    def mark_up(self, *nodes: int) -> None:
        """Make nodes eligible as primaries, even if they are not in sync. Safety must not depend on that."""
        for node in nodes:
            self.world.log.append(SetMemberState(node, MemberState.UP))
            self.world.log.append(MemberLevel(node, self.world.hosts[node].identity.boot))

    def begin_drain(self, node: int) -> None:
        """Start a plan that removes a node from the ring."""
        log = self.world.log
        log.append(SetWeight(node, 0))
        log.append(BeginPlan("drain", encode_plan(PlanData(tuple(each for each in log.state.ring if each.node_id != node)))))

    def plan_reports(self) -> dict[int, PlanProgress]:
        """Return each node's report on the plan, as soon as they would complete it or after a timeout."""
        self.wait(_TIMEOUT_SECONDS, lambda: self._completion(self._reports()))
        return self._reports()

    def end_plan(self, reports: dict[int, PlanProgress]) -> None:
        """Complete the plan if a leader with these reports would."""
        if completion := self._completion(reports):
            self.world.log.append(completion)
            self.wait(_STEP_SECONDS)

    def _reports(self) -> dict[int, PlanProgress]:
        running = [host.node for host in self.world.hosts.values() if host.node is not None]
        return {number: report for node in running for number, report in node.control.reconciler.plans.progress().items()}

    def _completion(self, reports: dict[int, PlanProgress]) -> EndPlan | None:
        action = next_ring_action(self.world.log.state, RingView(self.nodes, {}, math.inf, reports, databases=1))
        return action if isinstance(action, EndPlan) and action.done else None

    def _reconcile(self, *, enabled: bool) -> None:
        self.world.log.is_scripted = not enabled
        for host in self.world.hosts.values():
            if host.node is not None and enabled:
                host.node.control.reconciler.start()
            elif host.node is not None:
                host.node.control.reconciler.stop()
