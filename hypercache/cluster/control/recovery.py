"""Disaster recovery: turns the log of one member into the start of a new majority.

The member's whole log is applied, including entries that it does not know to be committed, since they may have been acknowledged.
The result is saved as one snapshot in a new term, so that a crash leaves either the old or the new cluster.
"""

import random
import time
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from hypercache.cluster_state.machine import ControlMachine
from hypercache.cluster_state.recovery import recovered_state
from hypercache.cluster_state.state import Level, NodeKind
from hypercache.errors import ConfigurationError, StorageError
from hypercache.persistence.directory_probe import LOG_DIRECTORY, STORES_DIRECTORY
from hypercache.persistence.disk import DirectoryDisk
from hypercache.persistence.identity import stopped_node
from hypercache.persistence.manifest import Manifest
from hypercache.persistence.raft.log import open_raft_storage
from hypercache.raft import Configuration, SnapshotMeta
from hypercache.raft_driver.applier import EntryApplier
from hypercache.raft_stores.machine import ClusterMachine
from hypercache.raft_stores.stores import RaftStores
from hypercache.ring import SlotTable
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from pathlib import Path

    from hypercache.cluster_state.state import ControlState
    from hypercache.persistence.raft.log import Recovered


class Survivor:
    """A member's log, applied to a state machine of its own.

    ``snapshot`` has the data of the log's snapshot. ``has_store_files`` is whether the member has persisted its async and quorum
    stores. ``running_boot`` is 0 if it is stopped. Raises ConfigurationError if the log does not list it as a member.
    """

    def __init__(
        self,
        node_id: int,
        log: Recovered,
        snapshot: Iterator[bytes],
        *,
        has_store_files: bool,
        running_boot: int,
        rng: random.Random,
    ) -> None:
        self._node_id = node_id
        self._rng = rng
        self._machine = ClusterMachine(ControlMachine(), RaftStores(), time.time, rng)
        self._applier = applier = EntryApplier(self._machine, node_id, lambda *_: None)
        if log.snapshot.index:
            applier.adopt(applier.load(snapshot), log.snapshot)
        applier.apply(log.snapshot.index + 1, log.entries)
        self._state: ControlState = self._machine.control.state
        if node_id not in self._state.members:
            raise ConfigurationError("the log of this node does not list it as a member; recover another node")
        self._last_term = log.entries[-1].term if log.entries else log.snapshot.term
        self._term = log.hard_state.term
        self._has_store_files = has_store_files
        self._has_memory = self._state.members[node_id].boot == running_boot  # of the last boot that the cluster knows

    def report(self) -> dict[str, Any]:
        """Describe the recovery as JSON. Of two survivors, the one with the greater last term and index has the more recent log."""
        state, stores = self._state, self._machine.stores
        others = (each for node_id, each in sorted(state.members.items()) if node_id != self._node_id)
        last_change = datetime.fromtimestamp(stores.now_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        return {
            "id": str(self._node_id),
            "name": state.name_of(self._node_id),
            "cluster_id": str(state.cluster_id),
            "last_term": self._last_term,
            "last_index": self._applier.applied,
            "last_change": last_change,
            "raft_keys": {name: len(stores.stores[name]) for name in self._stores_of(Level.RAFT)},
            "slots": self._slot_count(),
            "removes": [
                {"id": str(each.node_id), "name": state.name_of(each.node_id)}
                for each in others
                if each.node_type != NodeKind.STORAGE
            ],
            "may_be_lost": [
                f"changes to raft stores, users, functions and store definitions after {last_change}, even if acknowledged",
                *self._lost_keys(),
            ],
        }

    def snapshot(self) -> tuple[SnapshotMeta, Iterable[bytes]]:
        """Return the snapshot in which the member is the only voter. Call it once, and after `report`."""
        before, index, history = self._state, self._applier.applied + 1, self._rng.randrange(1, 1 << 64)
        after = recovered_state(
            before, self._node_id, index=index, history=history, when_ms=self._machine.stores.now_ms, is_running=self._has_memory
        )
        self._machine.control.adopt(after)
        self._applier.sessions.forget(before.members.keys() - after.members.keys())
        return SnapshotMeta(index, self._term + 1, Configuration((self._node_id,))), self._applier.freeze()

    def _stores_of(self, level: Level) -> list[str]:
        return sorted(name for name, each in self._state.stores.items() if each.level is level)

    def _slot_count(self) -> int:
        """Return how many slots the member has a copy of, in a sharded store with the default number of replicas."""
        state = self._state
        table = SlotTable.of(state.ring, state.replicas, state.placement)
        return sum(size for order, size in zip(table.orders, table.sizes, strict=True) if self._node_id in order)

    def _lost_keys(self) -> Iterator[str]:
        state = self._state
        if not (self._has_memory or self._has_store_files):
            yield "all keys of async and quorum stores that are not in a storage tier: this node has not persisted them"
            return
        yield f"writes to async and quorum stores that this node had not received{'' if self._has_memory else ' and persisted'}"
        if not state.members[self._node_id].may_be_primary:
            yield "all writes that other nodes have accepted since this node was last in sync"
        fewest = min(state.replicas_of(name) for name in ("default", *state.stores))
        if fewest < len(state.ring) or not state.in_ring(self._node_id):
            missing = SLOTS - self._slot_count()
            share = f" ({missing:,} of {SLOTS:,} slots of a sharded store with {state.replicas} replicas)" if missing else ""
            yield f"all keys of async and quorum stores of which this node was not a replica{share}"


@contextmanager
def open_survivor(directory: Path) -> Iterator[tuple[Survivor, Callable[[], None]]]:
    """Lock the data directory of a stopped member, and apply its log. Yields the survivor, and a function that recovers it durably.

    Raises ConfigurationError if the node is running or is no voting member, and another HyperCacheError if its log is damaged or
    the disk fails.
    """
    with ExitStack() as stack:
        node_id, cluster_id, manifests_count = stack.enter_context(stopped_node(directory))
        if not cluster_id or not (directory / LOG_DIRECTORY).is_dir():
            raise ConfigurationError(f"{directory} has no Raft log; use the directory of a cache node that has joined the cluster")
        try:
            manifest = Manifest(DirectoryDisk(directory), f"{LOG_DIRECTORY}.json", current=manifests_count)
            storage, log = open_raft_storage(DirectoryDisk(directory / LOG_DIRECTORY), cluster_id, node_id, manifest=manifest)
        except OSError as error:
            raise StorageError(f"{directory} cannot be used: {error.strerror}") from None
        stack.callback(storage.close)
        has_files = any((directory / STORES_DIRECTORY).glob("*.hc"))
        survivor = Survivor(
            node_id, log, storage.load_snapshot(), has_store_files=has_files, running_boot=0, rng=random.SystemRandom()
        )
        # When the storage is next opened, it drops the log, which does not lead up to this snapshot.
        yield survivor, lambda: storage.save_snapshot(*survivor.snapshot())
