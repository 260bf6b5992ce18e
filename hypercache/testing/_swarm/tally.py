"""Counts the writes whose loss the checks would have excused."""

from collections import Counter
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.testing._swarm.workloads.base import Workload


@dataclass
class WriteTally:
    """The acknowledged writes, and those whose loss would have been excused."""

    writes: int = 0
    excusable: Counter[str] = field(default_factory=Counter)  # by the first reason

    @classmethod
    def of(cls, groups: Iterable[Workload]) -> WriteTally:
        """Count the writes of a run."""
        tally = cls()
        for group in groups:
            for write in group.writes:
                if write.is_acknowledged:
                    tally.writes += 1
                    tally.excusable.update(each.reason.value for each in islice(group.losses_of(write), 1))
        return tally

    def __add__(self, other: WriteTally) -> WriteTally:
        return WriteTally(self.writes + other.writes, self.excusable + other.excusable)

    def __repr__(self) -> str:
        reasons = "".join(f"; {self._share(count)} {reason}" for reason, count in self.excusable.most_common())
        return f"{self.writes} acknowledged writes, {self._share(self.excusable.total())} excusable{reasons}"

    def _share(self, count: int) -> str:
        return f"{100 * count / max(self.writes, 1):.1f} %"
