"""What goes wrong in a simulated data plane, and when: drawn from the seed, each fault with its end."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.testing.quorum.control import CONTROL
from hypercache.testing.quorum.scenarios import STORY_KINDS, Stories
from hypercache.testing.sim.fault_scheduler import Strikes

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
    *STORY_KINDS,
)
_LATE_SECONDS: Final = ((0.1, 3.0), (2.0, 5.0), (4.0, 9.0))


class DataFaults(msgspec.Struct, frozen=True, kw_only=True):
    """What may go wrong, and how often: weights; 0 for never."""

    every: float = 1.0  # seconds between two faults, on the average
    crash: float = 2.0  # a node dies and starts again
    sleep: float = 1.0  # a node sleeps
    isolate: float = 2.0  # a node is cut off from the others, from the control plane, or from all; in both directions or one
    split: float = 1.0  # the nodes are cut in two
    shun: float = 1.0  # a node is held for down though it is not
    lag: float = 1.0  # the log does not come to a node for a while; perhaps nothing of the others does
    plan: float = 2.0  # a plan begins, or one is given up
    depose: float = 0.7  # the control plane's leader is replaced, and some do not hear of it
    storm: float = 0.5  # the network loses and doubles a lot
    jump: float = 0.5  # a wall clock jumps
    blackout: float = 0.5  # several nodes, or all, lose power at once; their disks have what they had
    empty: float = 0.5  # a client empties the store
    # `usurp`, `relay`, `flap`, `handover`, `renew`: several in a row (`dataplane_stories.Stories`).
    usurp: float = 0.5
    relay: float = 0.5
    flap: float = 0.5
    handover: float = 0.5
    renew: float = 0.3
    durable: float = 0.5  # how likely a node's records outlast its crash
    kind: float = 0.9  # how likely a crash that loses records is only allowed where the others of its slots are well
    naps: float = 0.01  # how likely a node falls asleep between reading a value and answering
    cuts: float = 0.0  # how likely the power goes just when a write is answered
    # `loss`, `doubling`, `stray`: what the network does all the time.
    loss: float = 0.0
    doubling: float = 0.0
    stray: float = 0.0


class DataNemesis:
    """Breaks things until it is told to stop, and then puts all right."""

    def __init__(self, world: World, faults: DataFaults, replicas: int) -> None:
        self._world = world
        self._faults = faults
        self._replicas = replicas
        self._random = world.random
        stories = Stories(world, replicas)
        kinds = {
            getattr(stories, kind) if kind in STORY_KINDS else getattr(self, f"_{kind}"): getattr(faults, kind)
            for kind in DATA_FAULT_KINDS
        }
        self._strikes = Strikes(world.clock, world.random, kinds, self._wait, world.trace)
        self._end = self._strikes.after
        world.naps, world.cuts, world.outage = faults.naps, faults.cuts, self._blackout
        network = world.network
        network.loss, network.doubling, network.stray = faults.loss, faults.doubling, faults.stray

    def start(self) -> None:
        """Begin."""
        self._strikes.start()

    def stop(self) -> None:
        """Put all right."""
        self._strikes.stop()
        world = self._world
        world.calm = True
        world.network.heal()
        world.shunned.clear()
        world.lagging.clear()
        world.control.enlighten()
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
        """Return a node; more often than not one that serves."""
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
        """Whether all slots of a node have a majority that holds everything without it."""
        world = self._world
        for slot, acting in world.control.state.acting.items():
            for nodes in (acting.active, acting.planned):
                well = [other for other in nodes if other != node.id and world.nodes[other].levels.level(slot) >= acting.epoch]
                if node.id in nodes and len(well) <= len(nodes) // 2:
                    return False
        return True

    def _restart(self, node: DataNode) -> None:
        if not node.alive:
            node.start()

    def _sleep(self) -> None:
        node = self._victim()
        node.sleep()
        late = self._late()
        self._end(late, node.wake)
        if self._random.random() < 0.5:
            others = [other for other in self._world.nodes if other != node.id]
            self._end(late + 2.0, self._world.network.mend, self._world.network.separate([node.id], others))

    def _isolate(self) -> None:
        node, random = self._victim(), self._random
        others = [other for other in self._world.nodes if other != node.id]
        target = random.choice(([CONTROL], others, [CONTROL, *others]))
        pairs = self._world.network.separate([node.id], target)
        if random.random() < 0.3:
            kept = random.choice((0, 1))
            self._world.network.mend(pair for pair in pairs if (pair[0] == node.id) == kept)
        self._end(self._late(), self._world.network.mend, pairs)

    def _split(self) -> None:
        nodes = list(self._world.nodes)
        self._random.shuffle(nodes)
        nodes.insert(0, self._victim().id)
        half = self._random.randrange(1, len(nodes))
        some = nodes[:half] + [CONTROL] * (self._random.random() < 0.3)
        others = [node for node in (*nodes, CONTROL) if node not in some]
        self._end(self._late(), self._world.network.mend, self._world.network.separate(some, others))

    def _lag(self) -> None:
        world, node = self._world, self._victim()
        world.lagging.add(node.id)
        late = self._late()
        self._end(late, world.lagging.discard, node.id)
        if self._random.random() < 0.5:
            others = [other for other in world.nodes if other != node.id]
            self._end(late, world.network.mend, world.network.separate([node.id], others))
        if self._random.random() < 0.5:
            world.shunned.add(node.id)
            world.control.shun(node.id)
            self._end(late, world.shunned.discard, node.id)

    def _shun(self) -> None:
        world, node = self._world, self._victim()
        world.shunned.add(node.id)
        world.control.shun(node.id)
        self._end(self._late(), world.shunned.discard, node.id)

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
                # Most plans leave most in place; some leave nobody.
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
        late = self._late()
        self._end(late, world.control.enlighten)
        if self._random.random() < 0.6:
            # The old leader and those who hear it are on one side of a cut.
            others = [node for node in world.nodes if node not in misled]
            self._end(late, world.network.mend, world.network.separate(misled, others))

    def _storm(self) -> None:
        network = self._world.network
        network.loss, network.doubling = self._random.choice((0.1, 0.3)), 0.1
        self._end(self._random.uniform(0.1, 3.0), self._calm)

    def _calm(self) -> None:
        self._world.network.loss, self._world.network.doubling = self._faults.loss, self._faults.doubling

    def _jump(self) -> None:
        self._victim().jump()
