"""Seeded faults for the quorum simulator. Every fault is eventually repaired."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.testing.quorum.control import CONTROL
from hypercache.testing.quorum.scenarios import SCRIPTED_KINDS, FaultScripts
from hypercache.testing.sim.fault_scheduler import FaultScheduler

if TYPE_CHECKING:
    from hypercache.testing.quorum.node import DataNode
    from hypercache.testing.quorum.world import World

DATA_FAULT_KINDS: Final = (
    "crash",
    "sleep",
    "isolate",
    "split",
    "shun",
    "lag",
    "plan",
    "depose",
    "storm",
    "jump",
    "blackout",
    "empty",
    *SCRIPTED_KINDS,
)
_LATE_SECONDS: Final = ((0.1, 3.0), (2.0, 5.0), (4.0, 9.0))


class DataFaults(msgspec.Struct, frozen=True, kw_only=True):
    """Relative frequency of each fault; 0 for never."""

    every: float = 1.0  # mean seconds between faults
    crash: float = 2.0  # a node dies and restarts
    sleep: float = 1.0  # a node pauses
    isolate: float = 2.0  # a node is cut off from the others, from the control plane, or from all; in both directions or one
    split: float = 1.0  # the cluster is partitioned in two
    shun: float = 1.0  # a live node is marked down
    lag: float = 1.0  # a node receives no log entries for a while, and may be partitioned too
    plan: float = 2.0  # a rebalancing plan starts or is aborted
    depose: float = 0.7  # the control plane's leader is replaced, and some nodes do not notice
    storm: float = 0.5  # the network drops and duplicates many messages
    jump: float = 0.5  # a wall clock jumps
    blackout: float = 0.5  # several or all nodes lose power at once; their disks survive
    empty: float = 0.5  # a client empties the store
    # `usurp`, `relay`, `flap`, `handover`, `renew`: scripted sequences of faults (`FaultScripts`).
    usurp: float = 0.5
    relay: float = 0.5
    flap: float = 0.5
    handover: float = 0.5
    renew: float = 0.3
    durable: float = 0.5  # probability that a node's records survive a crash
    kind: float = 0.9  # probability that a crash loses records only if a majority of each slot still has them
    naps: float = 0.01  # probability that a node pauses between reading a value and replying
    cuts: float = 0.0  # probability of a power cut just as a write is acknowledged
    # `loss`, `doubling`, `stray`: the network's baseline fault rates.
    loss: float = 0.0
    doubling: float = 0.0
    stray: float = 0.0


class DataNemesis:
    """Injects faults until stopped, then repairs everything."""

    def __init__(self, world: World, faults: DataFaults, replicas: int) -> None:
        self._world = world
        self._faults = faults
        self._replicas = replicas
        self._random = world.random
        stories = FaultScripts(world, replicas)
        kinds = {
            getattr(stories, kind) if kind in SCRIPTED_KINDS else getattr(self, f"_{kind}"): getattr(faults, kind)
            for kind in DATA_FAULT_KINDS
        }
        self._scheduler = FaultScheduler(world.clock, world.random, kinds, self._wait, world.trace)
        self._end = self._scheduler.after
        world.naps, world.cuts, world.outage = faults.naps, faults.cuts, self._blackout
        network = world.network
        network.loss, network.doubling, network.stray = faults.loss, faults.doubling, faults.stray

    def start(self) -> None:
        """Start injecting faults."""
        self._scheduler.start()

    def stop(self) -> None:
        """Stop injecting faults and repair all of them."""
        self._scheduler.stop()
        world = self._world
        world.faults_stopped = True
        world.network.heal()
        world.marked_down.clear()
        world.lagging.clear()
        world.control.end_deposed_leader()
        for node in world.nodes.values():
            if not node.alive:
                node.start()
            node.wake()

    def _wait(self) -> float:
        random = self._random
        return random.choice((0.005, 0.05, 0.2)) if random.random() < 0.2 else random.expovariate(1 / self._faults.every)

    def _late(self) -> float:
        return self._random.uniform(*self._random.choice(_LATE_SECONDS))

    def _victim(self) -> DataNode:
        """Return a random node, preferring primaries."""
        nodes = list(self._world.nodes.values())
        serving = [node for node in nodes if node.epochs]
        return self._random.choice(serving if serving and self._random.random() < 0.6 else nodes)

    def _crash(self) -> None:
        node, random = self._victim(), self._random
        durable = random.random() < self._faults.durable
        if not durable and random.random() < self._faults.kind and not self._is_spare(node):
            durable = True
        node.die(durable=durable, stale=random.random() < 0.5)
        self._end(self._random.uniform(0.1, 3.0), self._restart, node)

    def _blackout(self) -> None:
        random, nodes = self._random, list(self._world.nodes.values())
        count = random.choice((2, len(nodes), len(nodes)))
        for node in random.sample(nodes, count):
            node.die(durable=True, stale=False)
            self._end(random.uniform(0.1, 3.0), self._restart, node)

    def _empty(self) -> None:
        self._world.empty()

    def _is_spare(self, node: DataNode) -> bool:
        """Return whether each of a node's slots has an in-sync majority without it."""
        world = self._world
        for slot, acting in world.control.state.acting.items():
            for nodes in (acting.active, acting.planned):
                in_sync = [
                    other for other in nodes if other != node.id and world.nodes[other].levels.epoch_of(slot) >= acting.epoch
                ]
                if node.id in nodes and len(in_sync) <= len(nodes) // 2:
                    return False
        return True

    def _restart(self, node: DataNode) -> None:
        if not node.alive:
            node.start()

    def _sleep(self) -> None:
        node = self._victim()
        node.sleep()
        duration = self._late()
        self._end(duration, node.wake)
        if self._random.random() < 0.5:
            others = [other for other in self._world.nodes if other != node.id]
            self._end(duration + 2.0, self._world.network.heal_pairs, self._world.network.separate([node.id], others))

    def _isolate(self) -> None:
        node, random = self._victim(), self._random
        others = [other for other in self._world.nodes if other != node.id]
        target = random.choice(([CONTROL], others, [CONTROL, *others]))
        pairs = self._world.network.separate([node.id], target)
        if random.random() < 0.3:
            kept = random.choice((0, 1))
            self._world.network.heal_pairs(pair for pair in pairs if (pair[0] == node.id) == kept)
        self._end(self._late(), self._world.network.heal_pairs, pairs)

    def _split(self) -> None:
        nodes = list(self._world.nodes)
        self._random.shuffle(nodes)
        nodes.insert(0, self._victim().id)
        half = self._random.randrange(1, len(nodes))
        some = nodes[:half] + [CONTROL] * (self._random.random() < 0.3)
        others = [node for node in (*nodes, CONTROL) if node not in some]
        self._end(self._late(), self._world.network.heal_pairs, self._world.network.separate(some, others))

    def _lag(self) -> None:
        world, node = self._world, self._victim()
        world.lagging.add(node.id)
        duration = self._late()
        self._end(duration, world.lagging.discard, node.id)
        if self._random.random() < 0.5:
            others = [other for other in world.nodes if other != node.id]
            self._end(duration, world.network.heal_pairs, world.network.separate([node.id], others))
        if self._random.random() < 0.5:
            world.marked_down.add(node.id)
            world.control.mark_down(node.id)
            self._end(duration, world.marked_down.discard, node.id)

    def _shun(self) -> None:
        world, node = self._world, self._victim()
        world.marked_down.add(node.id)
        world.control.mark_down(node.id)
        self._end(self._late(), world.marked_down.discard, node.id)

    def _plan(self) -> None:
        world, random = self._world, self._random
        state = world.control.state
        if state.plan:
            if random.random() < 0.3:
                world.control.abort()
            return
        lists = {}
        for slot, acting in state.acting.items():
            if random.random() < 0.6:
                nodes = list(world.nodes)
                random.shuffle(nodes)
                # Most plans keep most replicas; some replace all.
                stay = [node for node in acting.active if random.random() < 0.6]
                fresh = [node for node in nodes if node not in stay]
                new = (stay + fresh)[: self._replicas]
                random.shuffle(new)
                lists[slot] = tuple(new)
        if lists:
            world.control.propose(lists)

    def _depose(self) -> None:
        world = self._world
        if world.control.misled:
            return
        misled = {node for node in world.nodes if self._random.random() < 0.3} | {self._victim().id}
        world.control.depose(frozenset(misled))
        duration = self._late()
        self._end(duration, world.control.end_deposed_leader)
        if self._random.random() < 0.6:
            # Put the old leader's followers on one side of a partition.
            others = [node for node in world.nodes if node not in misled]
            self._end(duration, world.network.heal_pairs, world.network.separate(misled, others))

    def _storm(self) -> None:
        network = self._world.network
        network.loss, network.doubling = self._random.choice((0.1, 0.3)), 0.1
        self._end(self._random.uniform(0.1, 3.0), self._calm)

    def _calm(self) -> None:
        self._world.network.loss, self._world.network.doubling = self._faults.loss, self._faults.doubling

    def _jump(self) -> None:
        self._victim().jump()
