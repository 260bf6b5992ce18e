"""Offline recovery: turns the data directory of a stopped member into the start of a new majority.

The member's whole log is applied, including entries that it does not know to be committed, since they may have been acknowledged.
The result is saved as one snapshot in a new term, so that a crash leaves either the old or the new cluster.
"""

import random
import time
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

from hypercache.cluster_state.machine import ControlMachine
from hypercache.cluster_state.recovery import recovered_state
from hypercache.cluster_state.state import Level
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

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from hypercache.cluster_state.state import ControlState
    from hypercache.persistence.raft.log import RaftStorage, Recovered


class Survivor:
    """A stopped member with its log applied. Create it with `open_survivor`."""

    def __init__(self, node_id: int, storage: RaftStorage, log: Recovered, *, has_store_files: bool) -> None:
        self.node_id = node_id
        self.has_store_files = has_store_files  # whether it has persisted async and quorum stores
        self._storage = storage
        self._rng = random.SystemRandom()
        self._machine = ClusterMachine(ControlMachine(), RaftStores(), time.time, self._rng)
        self._applier = applier = EntryApplier(self._machine, node_id, lambda *_: None)
        if log.snapshot.index:
            applier.adopt(applier.load(storage.load_snapshot()), log.snapshot)
        applier.apply(log.snapshot.index + 1, log.entries)
        # The position of its last entry. Of two survivors, the one with the greater pair has the more recent log.
        self.last_term = log.entries[-1].term if log.entries else log.snapshot.term
        self.last_index = applier.applied
        self._term = log.hard_state.term

    @property
    def state(self) -> ControlState:
        """The cluster state after its last entry."""
        return self._machine.control.state

    @property
    def last_change_ms(self) -> int:
        """When its last command was logged, in Unix milliseconds."""
        return self._machine.stores.now_ms

    def raft_keys(self) -> dict[str, int]:
        """Return the number of keys of each store of level raft."""
        stores = self._machine.stores.stores
        return {name: len(stores[name]) for name, each in sorted(self.state.stores.items()) if each.level is Level.RAFT}

    def slot_count(self) -> int:
        """Return how many slots it has a copy of, in a sharded store with the default number of replicas."""
        state = self.state
        table = SlotTable.of(state.ring, state.replicas, state.placement)
        return sum(size for order, size in zip(table.orders, table.sizes, strict=True) if self.node_id in order)

    def recover(self) -> None:
        """Durably make it the only voter. Raises StorageError if the disk is full or fails."""
        before, index = self.state, self.last_index + 1
        after = recovered_state(before, self.node_id, index=index, history=self._rng.randrange(1, 1 << 64))
        self._machine.control.adopt(after)
        self._applier.sessions.forget(before.members.keys() - after.members.keys())
        # When the storage is next opened, it drops the log, which does not lead up to this snapshot.
        self._storage.save_snapshot(SnapshotMeta(index, self._term + 1, Configuration((self.node_id,))), self._applier.freeze())


@contextmanager
def open_survivor(directory: Path) -> Iterator[Survivor]:
    """Lock a data directory and apply its log.

    Raises ConfigurationError if the node is running or is no voting member, and another HyperCacheError if its log is damaged.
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
        survivor = Survivor(node_id, storage, log, has_store_files=any((directory / STORES_DIRECTORY).glob("*.hc")))
        if node_id not in survivor.state.members:
            raise ConfigurationError(f"the log in {directory} does not list this node as a member; use another node's directory")
        yield survivor
