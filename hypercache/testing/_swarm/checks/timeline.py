"""Which nodes the injected faults have affected, and when. It uses nothing that a node says about its own data."""

from bisect import bisect_right
from dataclasses import dataclass, field
from itertools import combinations, permutations
from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection

LAG_SECONDS: Final = 1.0
"""The longest replication lag, even on a slow link."""

SYNC_SECONDS: Final = 1.5
"""A write must be on disk after so long."""

RECOVERY_SECONDS: Final = 4.0
"""A node must be in sync after it has been connected to a majority for so long."""


@dataclass(frozen=True)
class Conditions:
    """The faults at one time."""

    nodes: frozenset[int]
    voters: frozenset[int]
    dead: frozenset[int] = frozenset()
    stopped: frozenset[int] = frozenset()  # stopping or stopped gracefully
    paused: frozenset[int] = frozenset()
    sick: frozenset[int] = frozenset()  # with a disk fault
    slow: frozenset[int] = frozenset()  # with links that are too slow for a replica in sync
    cut: frozenset[tuple[int, int]] = frozenset()  # the blocked links between nodes, by sender and receiver

    def majorities(self, among: Collection[int]) -> list[frozenset[int]]:
        """Return the largest groups of fully connected nodes that have a majority of the voters."""
        for size in range(len(among), 0, -1):
            groups = [frozenset(each) for each in combinations(sorted(among), size) if self.cut.isdisjoint(permutations(each, 2))]
            if found := [each for each in groups if 2 * len(each & self.voters) > len(self.voters)]:
                return found
        return []

    def is_isolated(self, node: int) -> bool:
        """Return whether all links to and from a node are blocked."""
        return all({(node, other), (other, node)} <= self.cut for other in self.nodes - {node})


@dataclass(frozen=True)
class Moment:
    """The effect of the faults, from `time` until the next moment."""

    time: float
    conditions: Conditions
    failed: frozenset[int]  # the nodes that a majority may mark down
    separated: frozenset[int]  # the same, but all nodes if there is no majority
    behind: frozenset[int]  # the nodes that have failed, or have not had `RECOVERY_SECONDS` since

    @property
    def exposed(self) -> frozenset[int]:
        """The nodes whose writes may not reach the majority. A graceful stop loses nothing if there is no other fault."""
        is_planned = self.separated == self.conditions.stopped != self.conditions.nodes and not self.conditions.cut
        is_impaired = self.conditions.paused or self.conditions.sick or self.conditions.slow
        return frozenset() if is_planned and not is_impaired else self.separated


@dataclass
class Outage:
    """The time from a fault until all nodes have had the time to recover."""

    start: float
    end: float = inf
    moments: list[Moment] = field(default_factory=list)
    emptied: set[int] = field(default_factory=set)  # the nodes that may have lost old writes in a restart
    lacks_majority: bool = False  # at some time
    behind_max: int = 0  # the most nodes that were behind at once


class Timeline:
    """Call `record` whenever the faults change, and several times per second. ``out_after`` is ``raft.out_after``."""

    def __init__(self, out_after: float = inf) -> None:
        self._out_after = out_after
        self._failed_at: dict[int, float] = {}
        self._out: frozenset[int] = frozenset()  # the nodes that may have left the ring, and are still behind
        self.moments: list[Moment] = []
        self.outages: list[Outage] = []
        self.full_until = -inf  # before this time, memory is full and nothing is evicted
        self._recovered_at: dict[int, float] = {}
        self._outage_ends_at = -inf

    @property
    def current(self) -> Outage | None:
        """The outage that has not ended."""
        return self.outages[-1] if self.outages and self.outages[-1].end == inf else None

    def record(self, time: float, conditions: Conditions) -> None:
        """Note the current faults."""
        nodes = conditions.nodes
        down = conditions.dead | conditions.stopped | conditions.paused | conditions.sick | conditions.slow
        failed = down.union(*(nodes - each for each in conditions.majorities(nodes)))
        has_majority = bool(conditions.majorities(nodes - down))
        behind = failed | {node for node, until in self._recovered_at.items() if until > time}
        recovered_at = time + RECOVERY_SECONDS
        # No node recovers without a majority.
        delayed = failed | self._kept_out(time, failed, behind)
        self._recovered_at.update(dict.fromkeys(delayed if has_majority else behind, recovered_at))
        moment = Moment(time, conditions, failed, failed if has_majority else nodes, behind)
        if moment.separated:
            self._outage_ends_at = recovered_at
        if not self.moments or (self.moments[-1].conditions, self.moments[-1].behind) != (conditions, behind):
            self.moments.append(moment)
            if time < self._outage_ends_at:
                self._extend_outage(moment, has_majority=has_majority)
        if self.current is not None and time >= self._outage_ends_at:
            self.current.end = time

    def replicated_at(self, time: float) -> float:
        """Return when a write of some time must have reached all replicas that have not failed."""
        return time + LAG_SECONDS

    def during(self, start: float, end: float) -> list[Moment]:
        """Return the moments that overlap a period."""
        first, last = (bisect_right(self.moments, time, key=lambda each: each.time) for time in (start, end))
        return self.moments[max(first - 1, 0) : last]

    def _kept_out(self, time: float, failed: frozenset[int], behind: frozenset[int]) -> frozenset[int]:
        """Return the nodes that cannot join the ring again yet. Their plan waits for a failed node until that is out too."""
        self._failed_at = {node: self._failed_at.get(node, time) for node in failed}
        overdue = {node for node, since in self._failed_at.items() if time - since >= self._out_after}
        self._out = (self._out | overdue) & behind
        return self._out if failed - overdue else frozenset()

    def _extend_outage(self, moment: Moment, *, has_majority: bool) -> None:
        if self.current is None:
            self.outages.append(Outage(moment.time))
        outage = self.outages[-1]
        outage.moments.append(moment)
        outage.lacks_majority |= not has_majority
        outage.behind_max = max(outage.behind_max, len(moment.behind))
