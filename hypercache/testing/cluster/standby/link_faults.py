"""Seeded faults of the link between two simulated clusters."""

from typing import TYPE_CHECKING

from hypercache.testing.sim.fault_scheduler import FaultScheduler

if TYPE_CHECKING:
    from hypercache.testing.cluster.standby.pair import Pair


class LinkNemesis:
    """Injects a fault every ``mean_seconds`` on average; never if that is 0."""

    def __init__(self, pair: Pair, mean_seconds: float) -> None:
        self._pair = pair
        self._link = pair.link
        self._random = random = pair.random
        kinds = dict.fromkeys((self._outage, self._cut_node, self._reset, self._slow_node), float(bool(mean_seconds)))
        self._scheduler = FaultScheduler(pair.clock, random, kinds, lambda: random.expovariate(1 / mean_seconds), pair.trace)

    def start(self) -> None:
        """Start injecting faults."""
        self._scheduler.start()

    def stop(self) -> None:
        """Stop injecting faults and repair all of them."""
        self._scheduler.stop()
        self._link.slow.clear()
        self._link.heal()

    def _outage(self) -> None:
        self._pair.cut_link()
        self._scheduler.after(self._duration(), self._link.heal)

    def _cut_node(self) -> None:
        """Block one node's traffic to the other cluster, or also that from it."""
        pairs = self._link.separate(*self._node_and_others(), one_way=self._random.random() < 0.5)
        self._scheduler.after(self._duration(), self._link.heal_pairs, pairs)

    def _reset(self) -> None:
        (node,), others = self._node_and_others()
        for other in others:
            self._link.reset(node, other)

    def _slow_node(self) -> None:
        """Let other nodes' later messages overtake those of one node."""
        node, others = self._node_and_others()
        self._link.slow_down(node, others, self._random.uniform(0.2, 3.0))
        self._scheduler.after(self._duration(), self._link.slow_down, node, others, 0.0)

    def _node_and_others(self) -> tuple[list[int], list[int]]:
        world = self._random.choice(self._pair.worlds)
        return [self._random.choice(list(world.hosts))], list(self._pair.other(world).hosts)

    def _duration(self) -> float:
        return self._random.uniform(*self._random.choice(((0.1, 2.0), (2.0, 8.0))))
