"""Faults of the network."""

from itertools import permutations, product
from typing import TYPE_CHECKING, Final

from hypercache.testing._swarm.faults.base import Fault
from hypercache.testing.cluster.faults import ROUND_TRIP_SECONDS

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.testing._swarm.scenario import SwarmScenario

_LATE_ROUND_TRIP_SECONDS: Final = (0.2, 1.2)
"""From less than the lease to more than the time after which a primary drops a replica."""


class CutOff(Fault):
    """A node is cut off from all other nodes, and sometimes from the proxies and storage nodes too."""

    weight = 5.0
    may_stay = True

    def links(self) -> list[tuple[int, int]]:
        """Return the links to block, by sender and receiver."""
        others = self._world.machines if self._random.random() < 0.5 else self._world.hosts
        return _between([self.host.number], others)

    def begin(self) -> None:
        """Block the links. Sometimes a firewall rejects their packets."""
        self._links = self.links()
        self._stage.cuts.update(self._links)
        self._world.wires.separate_pairs(self._links)
        rejects = self._random.random() < 0.15
        if rejects:
            self._world.wires.reject(self._links)
        self._world.trace(f"{'rejected' if rejects else 'blocked'}: {' '.join(f'{one}>{other}' for one, other in self._links)}")

    def end(self) -> None:
        """Heal the links."""
        self._heal(self._links)

    def _heal(self, links: list[tuple[int, int]]) -> None:
        cuts = self._stage.cuts
        cuts.subtract(links)
        self._world.wires.heal_pairs([each for each in links if not cuts[each]])
        self._stage.health.observe()


class PartialCut(CutOff):
    """A node loses one link, or all its links in one direction."""

    weight = 1.0
    may_stay = False

    def links(self) -> list[tuple[int, int]]:
        """Return the links to block."""
        node = self.host.number
        others = [each.number for each in self._stage.hosts if each is not self.host]
        one_link = _between([node], [self._random.choice(others)])
        return self._random.choice((one_link, list(product([node], others)), list(product(others, [node]))))


class Split(PartialCut):
    """The machines are partitioned in two."""

    def links(self) -> list[tuple[int, int]]:
        """Return the links between the halves."""
        machines = list(self._world.machines)
        self._random.shuffle(machines)
        return _between(machines[::2], machines[1::2])


class AllLinks(PartialCut):
    """All links fail, and those of one node return last."""

    weight = 3.0

    def links(self) -> list[tuple[int, int]]:
        """Return all links."""
        return list(permutations(self._world.machines, 2))

    def end(self) -> None:
        """Heal the links in two steps."""
        last = [each for each in self._links if self.host.number in each]
        self._heal([each for each in self._links if each not in last])
        self._world.clock.schedule(self._random.choice((0.0, 1.0, 3.0, 4.0, 4.0)), self._heal_last, last)

    def _heal_last(self, links: list[tuple[int, int]]) -> None:
        self._world.trace(f"the links of node {self.host.number} return")
        self._heal(links)


class Reset(Fault):
    """The connections between two machines break."""

    weight = 0.5

    def begin(self) -> None:
        """Reset them."""
        self._world.wires.reset(self.host.number, self._random.choice([n for n in self._world.machines if n != self.host.number]))


class SlowLinks(Fault):
    """A node's links have a long round trip."""

    def begin(self) -> None:
        """Slow them down."""
        self._world.wires.slow_down([self.host.number], self._world.machines, ROUND_TRIP_SECONDS[0])

    def end(self) -> None:
        """Restore them."""
        self._world.wires.slow_down([self.host.number], self._world.machines, 0.0)


class SlowReplica(SlowLinks):
    """A node's acks are late, although it is never silent for long enough to be marked down."""

    weight = 2.5

    def begin(self) -> None:
        """Slow its links down."""
        round_trip = self._random.uniform(*_LATE_ROUND_TRIP_SECONDS)
        self._world.trace(f"its round trip is {round_trip:.3f} s")
        self._world.wires.slow_down([self.host.number], self._world.machines, round_trip)
        self._stage.health.slow.add(self.host.number)

    def is_possible(self) -> bool:
        """Return whether it is not slow already."""
        return self.host.number not in self._stage.health.slow

    def end(self) -> None:
        """Restore its links."""
        super().end()
        self._stage.health.slow.remove(self.host.number)


class StandbyLink(Fault):
    """The link to the standby fails."""

    @classmethod
    def fits(cls, scenario: SwarmScenario) -> bool:
        """Return whether there is a standby."""
        return scenario.has_standby

    def begin(self) -> None:
        """Cut it."""
        self._stage.operator.cut_link()

    def end(self) -> None:
        """Heal it."""
        self._world.link.heal()


def _between(some: Iterable[int], others: Iterable[int]) -> list[tuple[int, int]]:
    return [link for one, other in product(some, others) if one != other for link in ((one, other), (other, one))]
