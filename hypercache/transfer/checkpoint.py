"""The state of an unfinished import, and the rules that say whether the target still has its writes."""

from typing import Final

import msgspec

from hypercache.errors import TransferError
from hypercache.resp.commands.cluster.continuity import Continuity

CHECKPOINT_STORE: Final = "hypercache-import"
"""A store of level raft that exists while an import is unfinished."""
CHECKPOINT_KEY: Final = "checkpoints"
"""A hash in that store, with a `Checkpoint` for each importer's client name."""


class StartOverError(TransferError):
    """The import cannot continue from what the target has. The message is the cause."""


class ImportRunningError(TransferError):
    """Another process is importing."""


class Position(msgspec.Struct, frozen=True):
    """A point between two commands or transactions of a replication stream."""

    replication_id: str
    offset: int
    database: int  # the one that the stream has selected there
    foreign_slots: str = ""  # as in `SlotFilter`


class ClusterReport(msgspec.Struct, frozen=True):
    """The reports of the target's reachable nodes. It is empty for a server that gives none."""

    nodes: tuple[Continuity, ...] = ()

    @property
    def holders(self) -> set[str]:
        """The run ids of the nodes that own slots and have all their data."""
        return {each.run_id for each in self.nodes if each.is_in_sync and each.has_slots}

    @property
    def replicas(self) -> int:
        """The number of holders, besides its primary, that every key is certain to have."""
        return max(0, min((each.replicas - each.owners + len(self.holders) for each in self.nodes), default=0))

    @property
    def is_replicated(self) -> bool:
        """Whether that many replicas have acknowledged all earlier writes."""
        replicas = self.replicas
        return all(each.acknowledged >= replicas for each in self.nodes if each.is_in_sync)

    @property
    def floors(self) -> dict[int, str]:
        """The stamp of each database's last flush."""
        return dict(sorted(floor for each in self.nodes for floor in each.floors.items()))

    def had_failover_since(self, earlier: ClusterReport) -> bool:
        """Return whether writes that had reached no replica may have been lost."""
        return not {(each.run_id, each.failover_ms) for each in earlier.nodes} <= {(e.run_id, e.failover_ms) for e in self.nodes}

    def has_data_of(self, earlier: ClusterReport) -> bool:
        """Return whether a copy survives of each write that was replicated at the time of an earlier report."""
        return len(earlier.holders - self.holders) <= earlier.replicas

    def was_flushed_since(self, earlier: ClusterReport) -> bool:
        """Return whether a database is known to have been flushed in between."""
        floors, counts = earlier.floors, {each.run_id: each.local_flushes for each in earlier.nodes}
        return bool(earlier.nodes) and (
            any(floor > floors.get(number, "") for number, floor in self.floors.items())
            or any(each.local_flushes > counts.get(each.run_id, each.local_flushes) for each in self.nodes)
        )

    def evicted_since(self, earlier: ClusterReport) -> int:
        """Return the number of keys that were evicted in between."""
        before = {each.run_id: each.evicted for each in earlier.nodes}
        counts = [(before.get(each.run_id, 0), each.evicted) for each in self.nodes]
        # CONFIG RESETSTAT lowers a counter.
        return sum(new - old if new >= old else new for old, new in counts)


class Checkpoint(msgspec.Struct):
    """What the next run needs to resume an import. It is stored in the target, as JSON."""

    sources: list[str]  # addresses, replication ids or a path; any of them identifies the source
    merges: bool  # whether the target may have keys of its own
    cluster: ClusterReport = ClusterReport()  # as of the last confirmation
    positions: dict[str, Position] = {}  # by the slots of each followed primary; all earlier changes are confirmed
    omitted: dict[str, int] = {}  # as in `Report`
    databases: list[int] = []  # those that have been written
    histories: dict[str, set[str]] = {}  # by slots: the ids of the copied data, as in `Source.history`
    has_silent_node: bool = False  # whether a node that stopped responding may still run old commands
    size: int = 0  # of the files that are imported
    replaces: bool = False  # whether it has deleted the keys of the target with --replace
    is_guarded: bool = False  # False if release 0.5.0 or an earlier one wrote it, which watched for no other writers
