"""Which nodes are affected by a fault. It decides when a fault may begin and what must serve, and permits no loss."""

from itertools import combinations, permutations
from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.testing.cluster._whole.world import WholeWorld

RECOVERY_SECONDS: Final = 4.0
"""A node must be in sync after it has been connected to a majority for so long."""


class Health:
    """Call `observe` whenever the faults change, and several times per second."""

    def __init__(self, world: WholeWorld) -> None:
        self.stopped: set[int] = set()  # the nodes that are stopping or have stopped gracefully
        self.slow: set[int] = set()  # the nodes whose acks may be so late that they are taken out of sync
        self.failed: set[int] = set()  # the nodes that a majority may mark down
        self.has_majority = True
        self.recovering: set[int] = set()  # the nodes that have failed, are not in sync, or have not had `RECOVERY_SECONDS` since
        self.outages = [0]  # the most nodes that were recovering at once, in each period without a full recovery
        self.sick_at: dict[int, float] = {}  # by node, when it last had a disk fault
        self.isolated_since: dict[int, float] = {}  # the nodes whose links to all others are blocked, except an only voter
        self._failed_at: dict[int, float] = {}
        self._world = world

    @property
    def is_calm(self) -> bool:
        """Whether all nodes have recovered."""
        return self.has_majority and not self.recovering

    def observe(self) -> None:
        """Note the current faults."""
        world, now, state = self._world, self._world.clock.seconds(), self._world.log.state
        hosts = {number: each for number, each in world.hosts.items() if not each.left}
        nodes = set(hosts)
        self.sick_at.update({number: now for number, each in hosts.items() if each.has_sick_disk})
        self.isolated_since = {each: self.isolated_since.get(each, now) for each in nodes if self._is_isolated(each, nodes)}
        down = {number for number, each in hosts.items() if not each.is_running or each.has_sick_disk}
        down |= nodes & (self.stopped | self.slow)
        self.failed = down.union(*(nodes - each for each in self._majorities(nodes)))
        self.has_majority = bool(self._majorities(nodes - down))
        # No node recovers without a majority.
        self._failed_at.update(dict.fromkeys(self.failed if self.has_majority else self.failed | self.recovering, now))
        self.recovering = {each for each in nodes if now < self._failed_at.get(each, -inf) + RECOVERY_SECONDS}
        self.recovering |= {each for each in nodes if state.in_ring(each) and not state.members[each].may_be_primary}
        if self.outages[-1] and self.is_calm:
            self.outages.append(0)
        self.outages[-1] = max(self.outages[-1], len(self.recovering))

    def _majorities(self, among: Collection[int]) -> list[set[int]]:
        """Return the largest groups of fully connected nodes that have a majority of the voters."""
        cut, voters = self._world.wires.cut, set(self._world.log.state.voters)
        for size in range(len(among), 0, -1):
            groups = [set(each) for each in combinations(sorted(among), size) if not any(x in cut for x in permutations(each, 2))]
            if found := [each for each in groups if 2 * len(each & voters) > len(voters)]:
                return found
        return []

    def _is_isolated(self, node: int, nodes: set[int]) -> bool:
        cut = self._world.wires.cut
        is_cut_off = all((node, other) in cut and (other, node) in cut for other in nodes - {node})
        return is_cut_off and set(self._world.log.state.voters) != {node}
