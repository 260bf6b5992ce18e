"""Backfill of storage nodes, after this node takes over a slot or a storage node joins.

A node's write-behind queue is on its own disk. If that disk is lost, so is the queue, but the slot's other replicas still have the
records. A node that takes over a slot therefore compares its records with each storage node and queues the missing ones. Until then
nothing in the slot is evicted.

A key that is in the queue is compared once the storage node has it. The tier may have a later version that the other nodes have
evicted. The store's floor is queued without a comparison.

A storage node that is new or has lost its backend lacks older data. Each one records its complete slots in its own backend, so that
the marker is lost together with the data. For the other slots, the primary backfills from its own records and from the other
storage nodes, which may have records that are not in any cache.

If the tier has a later version, this copy was not in sync, so the node fetches it and logs a merge. Two nodes compare all their
slots after a partition or a stall. Backfill stays within ``replication.rebalance_rate``, by default 32 MiB/s here.
"""

from functools import partial
from operator import gt
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from hypercache.errors import BackendError, RequestError
from hypercache.limits import STORAGE_COLLECT_SECONDS, STORAGE_RETRY_SECONDS
from hypercache.net.outage_log import Outage
from hypercache.replication.sync.pulls import batch, later
from hypercache.replication.sync.rate_limit import RateLimit
from hypercache.slots import SLOTS, slot_of, slots_in, without
from hypercache.storage_tier._limits import STORAGE_SCANS_COUNT, STORAGE_WARM_UP_COUNT
from hypercache.storage_tier.records import HEAD_BYTES, StoredRecord
from hypercache.storage_tier.write_behind._limits import STORAGE_COMPARED_COUNT, STORAGE_COMPARED_SLOTS_COUNT, STORAGE_FILLING_SHARE
from hypercache.storage_tier.write_behind.eviction_guard import StoreBacking
from hypercache.store._frozen_record import value_or_frozen
from hypercache.store.replica import is_same_write

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.storage_tier.client import StorageClient
    from hypercache.storage_tier.read_through import ReadThrough
    from hypercache.storage_tier.write_behind.service import WriteBehind
    from hypercache.store import Keyspace, Store

_log = Logger()
_NONE: Final = bytes(SLOTS)
_ALL: Final = b"\1" * SLOTS


class _StorageNode:
    """Backfill state of one storage node."""

    __slots__ = ("filled", "known", "lacking", "link", "queried_at", "queued", "running", "since", "todo")

    def __init__(self, since: int) -> None:
        self.since = since  # log index at which it joined
        self.link: PeerLink | None = None  # the link used for the last query
        self.known = False  # whether it has reported its complete slots
        self.filled = bytearray(SLOTS)  # 1 for each complete slot
        self.lacking: set[int] = set()  # incomplete slots among those that this node serves
        self.todo: set[int] = set()  # slots that this node took over and must compare
        self.queued: set[tuple[str, bytes]] = set()  # the stores and keys to compare once it has their queued changes
        self.running = False
        self.queried_at = 0.0


class BackfillProgress:
    """What the storage nodes are known to have. `Backfill` updates it."""

    def __init__(self) -> None:
        self.nodes: dict[int, _StorageNode] = {}
        self.owned: dict[str, bytes] = {}  # by store, the slots that this node served at the last check
        self.backings: dict[str, StoreBacking] = {}

    def is_complete(self, node_id: int, slot: int) -> bool:
        """Return whether a storage node is known to have a complete copy of a slot."""
        node = self.nodes.get(node_id)
        return node is not None and bool(node.filled[slot])

    def is_settled(self, store: Store) -> bool:
        """Return whether the storage nodes have all records of a store's served slots, apart from queued changes."""
        backing, owned = self.backings.get(store.name), self.owned.get(store.name)
        return backing is not None and owned is not None and not any(map(gt, owned, backing.settled, strict=False))


class Backfill:
    """Compares records with the storage nodes and queues the missing ones. ``rate`` is the limit in bytes per second."""

    def __init__(
        self,
        keyspace: Keyspace,
        queue: WriteBehind,
        reading: ReadThrough,
        asking: StorageClient,
        *,
        progress: BackfillProgress,
        members: Callable[[], Mapping[int, int]],
        link_to: Callable[[int], PeerLink | None],
        queue_max: int,
        rate: int,
        clock: IReactorTime,
    ) -> None:
        self._keyspace = keyspace
        self._queue = queue
        self._read_through = reading
        self._client = asking
        self._members = members
        self._link_to = link_to
        self._queue_max = queue_max
        self._pace = RateLimit(rate, clock.seconds())
        self._clock = clock
        fails, works = "backfill of storage nodes is failing", "backfill of storage nodes has resumed"
        self._outage = Outage(_log, clock, fails, works)
        self.progress = progress
        # The slots that this node served in any store at the last check.
        self._served: frozenset[int] = frozenset()
        # Incremented whenever slot ownership changes.
        self._generation = 0
        self._merge_logged_in = -1
        self._stopped = False
        self.added = 0  # records queued because a storage node lacked them

    def back(self, store: Store) -> None:
        """Attach a `StoreBacking` to a store."""
        known = self.progress.backings.get(store.name)
        if known is None or known.store is not store:
            # A store that was dropped may have had this name.
            self.progress.owned.pop(store.name, None)
            self.progress.backings[store.name] = StoreBacking(self._queue, store, self._read_through)
        backing: Any = self.progress.backings[store.name]
        store.backing = backing
        store.follow_queue(partial(self._queue.has_change, store))

    def stop(self) -> None:
        """Stop comparing."""
        self._stopped = True

    @property
    def unsettled(self) -> int:
        """The number of served slots that may have records missing from a storage node, summed over all stores."""
        return sum(
            sum(map(gt, owned, self.progress.backings[name].settled, strict=False)) for name, owned in self.progress.owned.items()
        )

    @property
    def unfilled(self) -> int:
        """The number of served slots not known to be complete, summed over all storage nodes."""
        return sum(len(node.lacking if node.known else self._served) for node in self.progress.nodes.values())

    # Ownership and membership changes

    def owned_changed(self) -> dict[str, list[int]]:
        """Update the state after slot ownership has changed.

        Returns the newly owned slots that are empty here, by store.
        """
        empty: dict[str, list[int]] = {}
        changed = False
        for store in self._stores():
            now = bytes(store.owned) if store.owned is not None else _ALL
            before = self.progress.owned.get(store.name, _NONE)
            if now == before and store.name in self.progress.owned:
                continue
            self.progress.owned[store.name] = now
            changed = True
            with_tombstones = frozenset(store.tombstone_slots())
            settled = self.progress.backings[store.name].settled
            # Only gained slots matter: nothing is evicted from lost ones.
            gained = without(int.from_bytes(now), int.from_bytes(before))
            if gained:
                self._queue.flushed(store, store.floor)
            for slot in slots_in(gained):
                if store.count_in_slot(slot) or slot in with_tombstones:
                    settled[slot] = 0
                    for node in self.progress.nodes.values():
                        node.todo.add(slot)
                else:
                    settled[slot] = 1
                    empty.setdefault(store.name, []).append(slot)
        if changed:
            self._generation += 1
            served = 0
            for owned in self.progress.owned.values():
                served |= int.from_bytes(owned)
            self._served = frozenset(slots_in(served))
            for node in self.progress.nodes.values():
                node.todo &= self._served
                node.lacking = set(slots_in(served & ~int.from_bytes(node.filled)))
        return empty

    def maintain(self) -> None:
        """Track the set of storage nodes, and resume the backfill of each reachable one. Call this periodically."""
        members = self._members()
        for node_id in [each for each, node in self.progress.nodes.items() if members.get(each) != node.since]:
            del self.progress.nodes[node_id]
        for node_id, since in members.items():
            node = self.progress.nodes.get(node_id)
            if node is None:
                node = self.progress.nodes[node_id] = _StorageNode(since)
                node.todo.update(slot for slot in self._served if not self._all_settled(slot))
            link = self._link_to(node_id)
            if link is not None and link.usable and not node.running:
                node.running = True
                ensureDeferred(self._sync(node_id, node, link)).addBoth(self._on_sync_done, node)

    # Internals

    def _on_sync_done(self, result: Any, node: _StorageNode) -> None:
        node.running = False
        if not isinstance(result, Failure):
            self._outage.worked()
            return
        if result.check(RequestError, BackendError):
            self._outage.failed(result.getErrorMessage(), LogLevel.debug)
        else:
            _log.failure("backfill of a storage node failed", result)

    async def _sync(self, node_id: int, node: _StorageNode, link: PeerLink) -> None:
        """Backfill one storage node as far as is currently possible."""
        if node.link is not link or self._clock.seconds() >= node.queried_at + STORAGE_COLLECT_SECONDS:
            filled = await self._client.filled(link, node.since)
            node.filled = bytearray(map(int, f"{filled:0{SLOTS}b}"[::-1]))
            node.lacking = {slot for slot in self._served if not node.filled[slot]}
            node.link, node.known, node.queried_at = link, True, self._clock.seconds()
        while not self._stopped and link.usable and not self._queue.is_paused:
            # A slot cannot be completed while another storage node is unreachable: it may have the only copy of a record.
            can_complete = all(self._is_reachable(other) for other in self.progress.nodes)
            due = node.todo | node.lacking if can_complete else node.todo
            slot_batch = batch(due, STORAGE_COMPARED_SLOTS_COUNT, STORAGE_COMPARED_COUNT, self._count_in)
            if not slot_batch:
                break
            generation = self._generation
            lacking = [slot for slot in slot_batch if slot in node.lacking] if can_complete else []
            for store in self._stores():
                await self._compare_own(link, store, slot_batch)
                for other_id in self.progress.nodes.keys() - {node_id} if lacking else ():
                    await self._compare_with(link, self._link_to(other_id), store, lacking)
            await self._queue.when_delivered(node_id)
            if lacking:
                await self._client.mark_filled(link, node.since, _bitmap(lacking))
            for slot in lacking:
                node.filled[slot] = 1
            if generation != self._generation:
                # Ownership changed meanwhile, so compare these slots again.
                continue
            node.lacking.difference_update(lacking)
            node.todo.difference_update(slot_batch)
            self._settle(slot_batch)
        if node.queued and not self._stopped and not self._queue.is_paused:
            await self._compare_queued(node_id, node, link)

    def _is_reachable(self, node_id: int) -> bool:
        link = self._link_to(node_id)
        return link is not None and link.usable

    def _count_in(self, slot: int) -> int:
        return sum(store.count_in_slot(slot) for store in self._stores())

    async def _compare_own(self, link: PeerLink, store: Store, slots: Iterable[int]) -> None:
        owned = self.progress.owned.get(store.name, _NONE)
        keys = [key for slot in slots if owned[slot] for key in store.slot_keys(slot) if not store.is_evicted(key)]
        queued = [(store.name, key) for key in keys if self._queue.is_pending(store.name, key)]
        for node in self.progress.nodes.values():
            node.queued.update(queued)
        await self._compare_keys(link, store, keys)

    async def _compare_queued(self, node_id: int, node: _StorageNode, link: PeerLink) -> None:
        """Compare the keys that were queued. One that is still pending has a later write, or waits for a slower storage node."""
        queued = sorted(node.queued)
        await self._queue.when_delivered(node_id)
        for store in self._stores():
            owned = self.progress.owned.get(store.name, _NONE)
            await self._compare_keys(link, store, [key for name, key in queued if name == store.name and owned[slot_of(key)]])
        node.queued.difference_update(queued)

    async def _compare_keys(self, link: PeerLink, store: Store, keys: list[bytes]) -> None:
        """Queue the local records that a storage node lacks, and fetch those of which it has a later version."""
        for start in range(0, len(keys), STORAGE_COMPARED_COUNT):
            chunk = keys[start : start + STORAGE_COMPARED_COUNT]
            theirs = await self._stamps_at(link, store, chunk)
            records = {
                key: local
                for key in chunk
                if store.is_primary_of(key)
                and not self._queue.is_pending(store.name, key)
                and (local := _record_of(store, key)) is not None
                and not is_same_write(theirs[key], local.stamp)
            }
            ours = {key: record.stamp for key, record in records.items()}
            for key in later(ours, theirs):
                self._add(records[key])
            newer = later({key: theirs[key] for key in ours}, ours)
            if self._queue.is_paused:
                # The later versions may be a successor's, and the local ones may be discarded.
                raise RequestError("this node may have been replaced")
            if newer:
                self._report_merge(store)
                await self._read_through.fetch(store, newer)
            await self._pause()

    def _report_merge(self, store: Store) -> None:
        """Report that the tier has writes that this node's copy has missed. Log it once per change of ownership."""
        if self._merge_logged_in != self._generation:
            self._merge_logged_in = self._generation
            _log.warn(
                "the storage tier has later versions of keys of store {store} than this node; they are merged by stamp, so a "
                "transaction may be partly overwritten",
                store=store.name,
            )

    async def _compare_with(self, link: PeerLink, other: PeerLink | None, store: Store, slots: list[int]) -> None:
        """Queue the records that another storage node has and this one lacks."""
        for start in range(0, len(slots), STORAGE_SCANS_COUNT):
            if other is None or not other.usable:
                raise RequestError("another storage node has gone away")
            cursors = [(slot, b"") for slot in slots[start : start + STORAGE_SCANS_COUNT]]
            while cursors:
                pages = await self._client.parts(other, store.name, cursors, STORAGE_WARM_UP_COUNT)
                await self._add_missing(link, store, [record for _, records in pages for record in records])
                cursors = [(slot, cursor) for (slot, _), (cursor, _) in zip(cursors, pages, strict=True) if cursor]

    async def _add_missing(self, link: PeerLink, store: Store, records: list[StoredRecord]) -> None:
        for start in range(0, len(records), STORAGE_COMPARED_COUNT):
            chunk = {record.key: record for record in records[start : start + STORAGE_COMPARED_COUNT]}
            theirs = await self._stamps_at(link, store, list(chunk))
            for key in later({key: record.stamp for key, record in chunk.items()}, theirs):
                local = _record_of(store, key)
                if local is None or local.stamp <= chunk[key].stamp:
                    self._add(chunk[key])
            await self._pause()

    async def _stamps_at(self, link: PeerLink, store: Store, keys: list[bytes]) -> dict[bytes, int]:
        return dict(zip(keys, await self._client.stamps(link, store.name, keys), strict=True))

    def _add(self, record: StoredRecord) -> None:
        self.added += 1
        self._queue.add(record)
        self._pace.spend(HEAD_BYTES + len(record.key) + len(record.value or b""))

    async def _pause(self) -> None:
        """Wait for the rate limit and for the queue to drain, to leave capacity for client writes."""
        wait = self._pace.wait(self._clock.seconds())
        if wait:
            await deferLater(self._clock, wait)
        while self._queue.length > self._queue_max * STORAGE_FILLING_SHARE and not self._stopped:
            await deferLater(self._clock, STORAGE_RETRY_SECONDS)

    def _settle(self, slots: Iterable[int]) -> None:
        """Allow eviction in the slots that all storage nodes now have."""
        nodes = list(self.progress.nodes.values())
        for slot in slots:
            if nodes and all(slot not in node.todo for node in nodes):
                for name, owned in self.progress.owned.items():
                    if owned[slot]:
                        self.progress.backings[name].settled[slot] = 1
        self._queue.room.poll()

    def _all_settled(self, slot: int) -> bool:
        return all(self.progress.backings[name].settled[slot] for name, owned in self.progress.owned.items() if owned[slot])

    def _stores(self) -> list[Store]:
        return [store for store in self._keyspace.stores.values() if store.backing is not None and store.log is None]


def _record_of(store: Store, key: bytes) -> StoredRecord | None:
    """Return the local record or tombstone of a key, or None if there is neither or the key was evicted."""
    record = store.record(key)
    if record is not None:
        return StoredRecord(store.name, key, value_or_frozen(store, key, record), record.deadline, record.stamp)
    stamp = store.tombstone(key)
    return StoredRecord(store.name, key, None, 0, stamp) if stamp and not store.is_evicted(key) else None


def _bitmap(slots: Iterable[int]) -> int:
    digits = bytearray(b"0" * SLOTS)
    for slot in slots:
        digits[-1 - slot] = ord("1")
    return int(digits, 2)
