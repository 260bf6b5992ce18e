"""The checks of the data."""

from itertools import islice
from math import inf
from typing import TYPE_CHECKING

from hypercache.config import ReplicationSettings
from hypercache.testing._swarm.checks.base import Check
from hypercache.testing._swarm.history import Violation
from hypercache.testing._swarm.workloads.lists import Appends
from hypercache.testing._swarm.workloads.registers import INDEX, Documents
from hypercache.testing.cluster.standby.contents import difference
from hypercache.testing.cluster.standby.pair import is_error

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


class KeyspaceEvents(Check):
    """A ``quorum`` or ``raft`` store publishes no keyspace event twice, and none for a write that never takes effect."""

    def run(self) -> Iterator[Violation]:
        """Compare the events of each list and counter with its final read."""
        stage = self._stage
        for group in stage.load.groups:
            counts, read = stage.subscribers.counts.get(group.key), next(reversed(group.reads), None)
            if not counts or read is None or not read.is_acknowledged or group.store not in stage.load.stores:
                continue
            writes_count = len(group.elements(read)) if isinstance(group, Appends) else int(read.reply or 0)
            may_lose = stage.losses.may_be_async(group.store) or group.exact_until() < inf or group in stage.losses.half_destroyed
            if max(counts.values()) > writes_count and not may_lose:
                yield group.violation("an event without a write", f"{dict(counts)} events by node, {writes_count} writes", read)


class Tier(Check):
    """The storage tier gets what the clients have read at the end, unless a write may have been lost."""

    def run(self) -> Iterator[Violation]:
        """Read the tier's records."""
        stage = self._stage
        if not stage.scenario.has_tier:
            return
        groups = [each for each in stage.load.groups if each.store.is_on_ring and each.store in stage.load.stores]
        groups = [each for each in groups if each.writes and each.exact_until() == inf]

        def complaint() -> str:
            copies = {group: stage.copies.read(group, None) for group in groups}
            groups[:] = [group for group, copy in copies.items() if not group.complete_among({0: copy}, stage.now)]
            return f"it has {copies[groups[0]]!r:.100}" if groups else ""

        if reason := self._wait(complaint):
            yield groups[0].violation("the tier differs", reason, groups[0].writes[-1])


class PlannedChanges(Check):
    """Planned changes fail no request, except on the connections of a node that stops."""

    def run(self) -> Iterator[Violation]:
        """Judge each request."""
        stage = self._stage
        for group in stage.load.groups if stage.scenario.is_planned else ():
            for request in (*group.writes, *group.reads):
                if is_error(request.reply) and not request.is_at_stopping_node:
                    yield group.violation("a planned change fails a request", f"{request}: {request.reply}", request)
