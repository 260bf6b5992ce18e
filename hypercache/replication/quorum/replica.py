"""The replica role for the slots of one quorum store (docs/internals/quorum.md)."""

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING

from hypercache.changes.record_batches import apply_newer_records
from hypercache.changes.record_codec import DELTA, TOMBSTONE, latest_stamp_in, stamp_in
from hypercache.changes.stamps import halves, is_too_far_ahead, milliseconds_of
from hypercache.core import _compiled
from hypercache.limits import CLOCK_SKEW_MAX_SECONDS
from hypercache.replication.quorum._limits import QUORUM_PULL_KEYS_COUNT, QUORUM_PULL_SLOTS_COUNT, QUORUM_PULLS_COUNT
from hypercache.replication.quorum.records import (
    OVERWRITE_PULL,
    SYNC_PULL,
    WRITTEN,
    PackedWrite,
    apply_delta,
    apply_if_newer,
    digests_of,
    known_keys,
    serve_pull,
    stamps_of,
)
from hypercache.replication.quorum.slot_columns import digests_of_bytes, slots_as_bytes, slots_of_bytes
from hypercache.replication.sync.pulls import Pulls, later
from hypercache.slots import SLOTS
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import (
    GenericError,
    HeldSlots,
    LaterRecord,
    LevelSlot,
    QuorumCompare,
    QuorumCompared,
    QuorumLevel,
    QuorumPull,
    QuorumRecords,
    QuorumWrite,
    QuorumWritten,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from hypercache.replication.quorum.contracts import QuorumNode
    from hypercache.replication.quorum.model.views import SlotViews
    from hypercache.store import Keyspace, Store
    from hypercache.wire import Message


_SKEW_MAX_MS = int(CLOCK_SKEW_MAX_SECONDS * 1000)


class QuorumReplica:
    """A node's replica role: it applies the primaries' writes, reports its synced epochs and pulls missing records.

    `hypercache.replication.quorum.manager` ensures that each request has the same ring version as this node.

    Attributes:
        skewed: number of writes refused because their stamps were too far ahead.
        caught_up: 1 for each slot that has matched its primary since this boot. Data recovered from disk may lack writes that other
            replicas acknowledged since.
        in_takeover: 1 for each slot whose primary was still taking it over at the last comparison.
        takeover_seen_at: since when `in_takeover` has had any slot, in seconds.
    """

    def __init__(self, node: QuorumNode, keyspace: Keyspace, store: Store, synced: SlotViews) -> None:
        self.skewed = 0
        self.caught_up = bytearray(SLOTS)
        self.in_takeover = bytearray(SLOTS)
        self.takeover_seen_at = 0.0
        self._node = node
        self._keyspace = keyspace
        self._store = store
        self._synced = synced
        # The slots to pull from each primary.
        self._pulls: defaultdict[int, Pulls[int]] = defaultdict(partial(Pulls, QUORUM_PULLS_COUNT))

    def compare(self, node_id: int, message: QuorumCompare) -> QuorumCompared | GenericError:
        """Report the synced epochs of slots, and whether their digests equal the primary's."""
        synced, caught_up = self._synced, self.caught_up
        in_takeover = self.in_takeover
        if 1 not in in_takeover:
            self.takeover_seen_at = self._node.seconds()
        missing: list[int] = []
        held: dict[tuple[int, bool], list[int]] = {}
        for each in message.slots:
            slots, remote, epoch = slots_of_bytes(each.slots), digests_of_bytes(each.digests), each.tenure
            if len(slots) != len(remote) or max(slots, default=0) >= SLOTS:
                return GenericError(ErrorCode.MALFORMED_MESSAGE, 0, "invalid slot, or the numbers of slots and digests differ")
            for slot, digest, other in zip(slots, digests_of(self._store, slots), remote, strict=True):
                equal = digest == other
                in_takeover[slot] = not epoch
                if equal and epoch:
                    synced.reach(slot, epoch)
                    caught_up[slot] = 1
                synced_epoch = synced.epoch_of(slot)
                if (synced_epoch, equal) in held:
                    held[synced_epoch, equal].append(slot)
                else:
                    held[synced_epoch, equal] = [slot]
                if epoch > synced_epoch or (not equal and (each.repair or (epoch and not caught_up[slot]))):
                    missing.append(slot)
        self._pulls[node_id].add(SYNC_PULL, missing)
        if self._pulls[node_id]:
            self._node.call_later(self._pull, node_id)
        return QuorumCompared(
            tuple([HeldSlots(synced_epoch, equal, slots_as_bytes(slots)) for (synced_epoch, equal), slots in held.items()])
        )

    def write(self, node_id: int, message: QuorumWrite) -> QuorumWritten:
        """Apply a primary's writes. The response lists keys that have a later stamp here or need the full value."""
        store, keyspace = self._store, self._keyspace
        limited = bool(keyspace.maxmemory or store.maxmemory)
        ahead = []
        # A command's changes are applied completely or not at all.
        if is_too_far_ahead(latest_stamp_in(message.records), self._latest_ms(), _SKEW_MAX_MS):
            self.skewed += 1
            return QuorumWritten(Status.RETRY_LATER, ())
        if (
            limited
            and any(record.kind != TOMBSTONE for record in message.records)
            and not (keyspace.make_room(store) or keyspace.evict_for_replica(store))
        ):
            return QuorumWritten(Status.RETRY_LATER, ())
        records = message.records
        first = 0 if limited else apply_newer_records(store, records, self._latest_ms() + _SKEW_MAX_MS)
        for index, record in enumerate(records[first:], first):
            stamp = stamp_in(record)
            if limited and record.kind != TOMBSTONE:
                keyspace.make_room(store)
            if record.kind == DELTA:
                apply_delta(store, record, self._node.replay)
            else:
                apply_if_newer(store, record)
            held = store.last_stamp(record.key)
            if held > stamp or (record.kind == DELTA and held != stamp):
                ahead.append(LaterRecord(index, *halves(held)))
        return QuorumWritten(Status.SUCCESS, tuple(ahead))

    def write_packed(self, node_id: int, message: PackedWrite) -> QuorumWritten:
        """Like `write`, but without decoding the records if they fit in memory and are simply newer than the local ones."""
        store = self._store
        latest_ms = self._latest_ms() + _SKEW_MAX_MS
        is_fast_path = 0 <= message.latest_ms() < latest_ms and self._keyspace.fits_without_eviction(store, 2 * len(message.data))
        if is_fast_path and _compiled.apply_records(store, message.slot_records(), latest_ms, None, True) < 0:
            return WRITTEN
        # Records that are applied already have no further effect.
        return self.write(node_id, message.unpacked())

    def _latest_ms(self) -> int:
        """Return the time against which stamps are checked. They never go back, even if all clocks do (consistency.md, rule 7)."""
        latest_ms: int = max(self._store.now_ms, self._keyspace.peak_ms, milliseconds_of(self._store.stamp))
        return latest_ms

    def copy(self, message: QuorumPull) -> QuorumRecords:
        """Serve a pull by a primary that is taking over, for the slots whose synced epoch matches the request."""
        store = self._store

        def missing_keys(requested: LevelSlot, remote: Mapping[bytes, int]) -> list[bytes] | None:
            if self._synced.epoch_of(requested.slot) != requested.level:
                return None
            # Include keys known only to the requester: the tombstone may be gone here while the slot's floor still covers it.
            local = stamps_of(store, (*store.slot_keys(requested.slot), *remote))
            return later(local, remote) + (later(remote, local) if message.kind == OVERWRITE_PULL else [])

        slots, records = serve_pull(store, message, missing_keys)
        return QuorumRecords(0, tuple(slots), records)

    # Pulling

    def queue_pulls(self, node_id: int, slots: Iterable[int]) -> None:
        """Queue slots to pull from their primary at the next `resume`."""
        self._pulls[node_id].add(SYNC_PULL, slots)

    def resume(self) -> None:
        """Retry failed pulls after a ring change or a reconnection."""
        for node_id, pulls in self._pulls.items():
            if pulls and self._node.is_linked(node_id):
                self._node.call_later(self._pull, node_id)

    def _pull(self, node_id: int) -> None:
        """Pull missing records from a primary, a few slots at a time."""
        pulls = self._pulls[node_id]
        while pulls.is_due:
            _, slots = pulls.begin(QUORUM_PULL_SLOTS_COUNT, QUORUM_PULL_KEYS_COUNT, self._store.count_in_slot)
            view = self._node.version
            requested = tuple([LevelSlot(slot, 0) for slot in slots])
            message = QuorumPull(view, SYNC_PULL, self._store.name, requested, tuple(known_keys(self._store, slots)))
            if not self._node.request(node_id, message, partial(self._pulled, node_id, view, slots)):
                pulls.end()
                # Requeue: a primary does not probe a replica again that is in sync with its epoch.
                pulls.add(SYNC_PULL, slots)
                return

    def _pulled(self, node_id: int, view: int, requested: list[int], response: Message | None) -> None:
        """Apply the primary's response, which completes the slots that it covers."""
        pulls = self._pulls[node_id]
        pulls.end()
        if not isinstance(response, QuorumRecords) or view != self._node.version:
            # The ring versions differed. Requeue, because the primary will not probe a replica that is in sync with its epoch.
            pulls.add(SYNC_PULL, requested)
            if view == self._node.version:
                return
        else:
            for record in response.records:
                apply_if_newer(self._store, record)
            for each in response.slots:
                self._synced.reach(each.slot, each.level)
                self.caught_up[each.slot] = 1
            if response.slots:
                self._report_in_sync(node_id, QuorumLevel(view, response.number, self._store.name))
                pulls.add(SYNC_PULL, set(requested).difference([each.slot for each in response.slots]))
        self._pull(node_id)

    def _report_in_sync(self, node_id: int, message: QuorumLevel) -> None:
        """Report to the primary that the pulled data is durable. If the disk is full, the primary probes again."""

        def done(durable: bool) -> None:
            if durable:
                self._node.notify(node_id, message)

        if not self._node.persistence.wait(done):
            done(True)
