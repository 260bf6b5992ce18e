"""The checks of the data."""

from itertools import islice
from typing import TYPE_CHECKING

from hypercache.config import ReplicationSettings
from hypercache.testing._swarm.checks.base import Check
from hypercache.testing._swarm.history import Violation
from hypercache.testing._swarm.workloads.registers import INDEX, Documents
from hypercache.testing.cluster.standby.contents import difference

if TYPE_CHECKING:
    from collections.abc import Iterator


class CommittedCopies(Check):
    """In a ``quorum`` store, each copy in sync has each committed write, and so do half of the holders. WAIT's counts are true."""

    def run(self) -> Iterator[Violation]:
        """Yield what was found during the run."""
        return iter(self._stage.copies.violations)


class EqualCopies(Check):
    """All replicas of the stores on the ring become equal, and so does the standby, unless the source may have lost data."""

    def run(self) -> Iterator[Violation]:
        """Compare the records."""
        stage, world = self._stage, self._stage.world
        if stage.scenario.has_tier:
            # Each node keeps its own part of the tier in memory.
            return
        stores = [each.store for each in stage.load.groups if each.store.is_on_ring]
        may_be_held = any(max(stage.health.outages) >= min(each.replicas, stage.scenario.nodes) for each in stores)
        # A tombstone that only one replica has kept needs a repair round to reach the primary, and another for the others.
        extra_seconds = ReplicationSettings().repair_interval if stage.scenario.has_few_tombstones else 0.0
        if reason := self._wait(lambda: difference(world, world), extra_seconds):
            yield Violation("the replicas differ", reason)
        elif stage.scenario.has_standby and not may_be_held and (reason := self._wait(lambda: difference(*stage.operator.worlds))):
            yield Violation("the standby differs", reason)


class Histories(Check):
    """Each read of the run agrees with the rule of its workload."""

    def run(self) -> Iterator[Violation]:
        """Yield the first violation of each group of keys."""
        for group in self._stage.load.groups:
            yield from islice(group.violations(), 1)


class Index(Check):
    """The index has the documents of the final reads, with their values, and no others."""

    def run(self) -> Iterator[Violation]:
        """Search for all values, and for the current ones."""
        stage = self._stage
        # FLUSHALL drops it.
        if not stage.scenario.has_index or stage.losses.flushes:
            return
        reads = {each.key.encode(): each.reads[-1] for each in stage.load.groups if isinstance(each, Documents) and each.writes}
        values = {key: int(read.reply[0]) for key, read in reads.items() if read.is_acknowledged and read.reply[0]}
        for query in ("@v:[0 +inf]", "|".join(f"(@v:[{each} {each}])" for each in (0, *values.values()))):
            reply = stage.operator.ask(stage.world, "FT.SEARCH", INDEX, query, "NOCONTENT", "LIMIT", 0, len(reads))
            if not isinstance(reply, list) or (reply[0], set(reply[1:])) != (len(values), set(values)):
                yield Violation("the index differs", f"{query} finds {reply}, but the documents are {values}")
