"""Construction of a cache node's side of the storage tier: write-behind and read-through (docs/guide/storage.md)."""

from pathlib import Path
from typing import TYPE_CHECKING, Final

from twisted.internet.task import deferLater

from hypercache.limits import DRAIN_POLL_SECONDS, DRAIN_SECONDS, DRAIN_STALL_SECONDS
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.persistence._disk_watch import WatchedDisk
from hypercache.roles._limits import (
    STORAGE_LINK_SECONDS,
    STORAGE_MEMBERS_SECONDS,
    STORAGE_SLOW_REQUEST_SECONDS,
    STORAGE_SYNC_BYTES_PER_SECOND,
)
from hypercache.storage_tier.client import StorageClient
from hypercache.storage_tier.read_through import ReadThrough
from hypercache.storage_tier.warm_up import WarmUp
from hypercache.storage_tier.write_behind.backfill import Backfill, BackfillProgress
from hypercache.storage_tier.write_behind.queue import QueueFile
from hypercache.storage_tier.write_behind.service import QueueJournal, WriteBehind
from hypercache.wire import NodeType

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.defer import Deferred

    from hypercache.changes.dispatcher import Changes
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.storage_tier.write_behind._replica_gate import ReplicaGate
    from hypercache.store import Keyspace, Store

QUEUE_DIRECTORY: Final = "queue"
"""The write-behind queue's location in the data directory."""


class StorageTier:
    """Backs all of a node's non-Raft stores with the storage tier, if ``persistence.mode`` is ``storage``."""

    def __init__(
        self,
        settings: Settings,
        keyspace: Keyspace,
        changes: Changes,
        *,
        state: Callable[[], ControlState],
        link_to: Callable[[int], PeerLink | None],
        reactor: IReactor,
        file: QueueFile | None = None,
        make_journal: Callable[[], QueueJournal] | None = None,
        gate: ReplicaGate | None = None,
    ) -> None:
        self._keyspace = keyspace
        self._state = state
        self._link_to = link_to
        self._reactor = reactor
        self._directory = Path(settings.node.data_dir) / QUEUE_DIRECTORY
        file = file or QueueFile(self._directory)
        # Changes that the storage tier has not acknowledged yet.
        self.queue = WriteBehind(
            file, keyspace, changes, settings.storage, link_to=link_to, clock=reactor, make_journal=make_journal, gate=gate
        )
        timeout = settings.storage.timeout
        client, background_client = StorageClient(timeout), StorageClient(max(timeout, STORAGE_SLOW_REQUEST_SECONDS))
        progress = BackfillProgress()
        self.read_through = ReadThrough(
            self._links,
            self.queue,
            keyspace,
            client,
            background_client,
            clock=reactor,
            is_complete=progress.is_complete,
            is_settled=progress.is_settled,
            has_nodes=lambda: bool(self._members()),
            is_linking=self._is_linking,
        )
        rate = settings.replication.rebalance_rate or STORAGE_SYNC_BYTES_PER_SECOND
        # Ensures that every storage node has all records.
        self.backfill = Backfill(
            keyspace,
            self.queue,
            self.read_through,
            background_client,
            progress=progress,
            members=self._members,
            link_to=link_to,
            queue_max=settings.storage.queue,
            rate=rate,
            clock=reactor,
        )
        self.warm_up = WarmUp(self.read_through, keyspace, rate=rate, clock=reactor)  # preloads empty slots
        self._started = False
        self._links_due_at = 0.0  # when the newest storage node should have a link to this node
        self._watch_task = PeriodicTask(self._watch, reactor)

    def start(self) -> None:
        """Restore the queued changes. Call before the ports open. Raises BackendRefusedError if the queue cannot be opened."""
        # Tombstones are needed, or a read-through could resurrect a key that was deleted meanwhile.
        self._keyspace.alone = False
        self.queue.start()
        self._keyspace.guard_stores(self._adopt)
        self._started = True
        self.owned_changed()
        self._watch_task.start(STORAGE_MEMBERS_SECONDS, now=True)

    def stop(self) -> Deferred[None]:
        """Flush buffered changes to the queue and close it. The stores must not change after this call."""
        self.warm_up.stop()
        self.backfill.stop()
        self._watch_task.stop()
        return self.queue.stop()

    def watched_disk(self) -> WatchedDisk:
        """Return the disk of the queue."""
        return WatchedDisk(str(self._directory), self.queue.disk_watch, self.queue.abandon_waiters)

    async def deliver(self) -> None:
        """Wait until the tier has the queued changes, as long as it makes progress and for at most `DRAIN_SECONDS`."""
        queue, clock = self.queue, self._reactor
        queue.catch_up()
        began = progress_at = clock.seconds()
        fewest = queue.moving
        while queue.moving and self._links() and not queue.is_paused:
            now = clock.seconds()
            if queue.moving < fewest:
                fewest, progress_at = queue.moving, now
            if now >= min(began + DRAIN_SECONDS, progress_at + DRAIN_STALL_SECONDS):
                return
            queue.flush_large_values()
            await deferLater(clock, DRAIN_POLL_SECONDS)

    def refresh_members(self) -> None:
        """Take the set of storage nodes from the cluster state."""
        wanted = self._members()
        if self._started and wanted.keys() != self.queue.senders.keys():
            if wanted.keys() - self.queue.senders.keys():
                self._links_due_at = self._reactor.seconds() + STORAGE_LINK_SECONDS
            self.queue.members(wanted)

    def owned_changed(self) -> None:
        """Handle a change in the slots that this node serves."""
        if self._started:
            self.warm_up.add(self.backfill.owned_changed())

    def stored_until(self, store: Store) -> int:
        """Return the stamp up to which the storage tier has all of a store's deletions (`TombstoneRetention`)."""
        return self.queue.oldest_stamp() - 1 if self.backfill.progress.is_settled(store) else 0

    def stats(self) -> Mapping[str, str | int | float]:
        """Return the storage section of INFO."""
        senders = self.queue.senders.values()
        return {
            "storage_nodes": len(senders),
            "storage_nodes_linked": len(self._links()),
            "storage_nodes_failing": sum(bool(sender.failures) for sender in senders),
            "storage_queue_keys": len(self.queue.pending),
            "storage_keys_held": self.queue.held,
            "storage_keys_refused": len(self.queue.rejected),
            "storage_keys_fetched": self.read_through.fetched,
            "storage_keys_found": self.read_through.found,
            "storage_writes_waiting": len(self.queue.room),
            "storage_slots_unsettled": self.backfill.unsettled,
            "storage_slots_unfilled": self.backfill.unfilled,
            "storage_records_added": self.backfill.added,
            "storage_warming_up": int(self.warm_up.running),
        }

    def _adopt(self, store: Store) -> WriteBehind:
        """Enable read-through for a store, and return the barrier that its replies wait for."""
        self.backfill.back(store)
        store.pressure = self.read_through.pressure
        if store.source is None:
            store.source = self.read_through
        return self.queue

    def _watch(self) -> None:
        """Refresh the set of storage nodes, and resume sending to the reachable ones."""
        self.refresh_members()
        self.queue.maintain()
        self.owned_changed()
        self.backfill.maintain()

    def _members(self) -> dict[int, int]:
        """Return the storage nodes, each with the index of the log entry that added it."""
        members = self._state().members.values()
        return {member.node_id: member.since_index for member in members if member.node_type == NodeType.STORAGE}

    def _is_linking(self) -> bool:
        return self._reactor.seconds() < self._links_due_at and len(self._links()) < len(self.queue.senders)

    def _links(self) -> list[PeerLink]:
        links = [self._link_to(node_id) for node_id in self.queue.senders]
        return [link for link in links if link is not None and link.usable]
