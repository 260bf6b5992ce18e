"""Anti-entropy: digests identify the slots that differ between two members, and only the missing records are sent.

The same mechanism serves a new owner of slots, a returning member, a member whose hints overflowed, and background repair. A sync
can be aborted and restarted at any time, because it skips the slots that are already in sync.
"""

from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hypercache.changes.apply import REFUSED, RETRY_LATER
from hypercache.changes.record_batches import count_in_batch
from hypercache.errors import MalformedMessageError
from hypercache.listeners import Listeners
from hypercache.replication.sync._limits import (
    ANTI_ENTROPY_SERVED_MAX_COUNT,
    ANTI_ENTROPY_SLICE_COUNT,
    COMPILED_RECORDS_PER_COST,
    REPAIR_RECORDS_COUNT,
)
from hypercache.replication.sync._used_stores import USED_STORES_REQUEST, used_stores_response
from hypercache.replication.sync.diff import (
    REMOVED_AT_PRIMARY,
    REMOVED_BEFORE_HANDOVER,
    compare_slots,
    keys_of,
    unlisted_records,
    wanted_records,
)
from hypercache.replication.sync.job import READS_PER_WRITE, Replacer, SyncJob
from hypercache.replication.sync.rate_limit import RateLimit
from hypercache.replication.sync.scheduler import SliceScheduler
from hypercache.replication.sync.transfer import RecordTransfer
from hypercache.slots import SLOTS, flags_of, numbers_in, slot_of, without
from hypercache.store.keyspace import store_name
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import DigestResponse, GenericError, SlotPullResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.apply import Applier
    from hypercache.replication._copies.leftovers import Leftovers
    from hypercache.replication.stream.replicator import Resync, RingReplicator
    from hypercache.replication.sync._packed_pull import PackedPull
    from hypercache.replication.sync.record_packer import PackedRecords
    from hypercache.ring import View
    from hypercache.store import Keyspace, Store
    from hypercache.wire import Message
    from hypercache.wire.messages import (
        DigestRequest,
        JointDigest,
        PulledSlot,
        ReplicateResponse,
        SlotDigest,
        SlotPull,
        SlotRecords,
    )


def none_awaited(store: str) -> int:
    """Default for `AntiEntropy.awaited`: no slots."""
    return 0


class AntiEntropy:
    """Starts syncs with members and serves their sync requests.

    Args:
        rate: bandwidth limit for both directions together, in bytes per second; 0 for none.
        is_unattached: returns whether this node may have writes that the primaries would discard.

    Attributes:
        pace: the rate limiter.
        slices: runs the work in slices, so that clients are not blocked.
        awaited: returns the slots of a store that this node is to serve but has not yet received from their old primary, as a bit
            set (`hypercache.slots.slots_in`).
        replacer: replaces the copies of this node; None if all are merged.
        leftovers: finds the keys that a follower must drop; None if all are merged.
        records: number of records sent or received by syncs.
        jobs: the running jobs by member.
        completed: called with each job that has succeeded, before its own callback.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        replicator: RingReplicator,
        *,
        clock: IReactorTime,
        wall: Callable[[], float],
        rate: int,
        awaited: Callable[[str], int] = none_awaited,
        is_unattached: Callable[[], bool] = bool,
    ) -> None:
        self.keyspace = keyspace
        self.replicator = replicator
        self.clock = clock
        self._wall = wall
        self.pace = RateLimit(rate, clock.seconds())
        self.slices = SliceScheduler(clock, self.pace, self._is_primary)
        self.awaited = awaited
        self.replacer: Replacer | None = None
        self.leftovers: Leftovers | None = None
        self.records = 0
        self.jobs: dict[int, list[SyncJob]] = {}
        self.completed: Listeners[[SyncJob]] = Listeners()
        self._is_unattached = is_unattached
        self._served: dict[int, int] = {}
        # The jobs that `meet` has started and that are still running, by member.
        self._resyncing = replicator.resyncs
        # Members that missed changes, with the ring at that time. After a ring change, this node may no longer sync all affected
        # slots.
        self._missed: dict[int, tuple[object, ...]] = {}
        # The same, until a sync of the slots that both nodes hold has run without a ring change.
        self._unsynced: dict[int, tuple[object, ...]] = {}
        replicator.on_sync_needed.subscribe(self.meet)
        replicator.on_link_lost.subscribe(self._abort_jobs)

    def update_pace(self) -> None:
        """Lift the rate limit while a slot of this node is not served until a replica has caught up. Call it periodically."""
        ring, replicas_of = self.replicator.ring.view, self.replicator.replicas_of
        stores = filter(is_synced, self.keyspace.stores.values()) if ring.syncing else ()
        placements = {(ring.of(store.name), replicas_of(store)) for store in stores}
        is_awaited = any(
            view.short_of_replicas(count) & view.shared_with(node_id, count)
            for view, count in placements
            for node_id in ring.syncing
        )
        self.slices.waive_pace(is_waived=is_awaited)

    # Starting syncs

    def sync(
        self,
        node_id: int,
        slots: int,
        done: Callable[[SyncJob, bool], None],
        *,
        stores: Iterable[str] | None = None,
        urgent: bool = False,
    ) -> SyncJob:
        """Sync records and tombstones with a member in both directions, since either may become a slot's primary.

        Args:
            node_id: the member.
            slots: the slot set to sync (`hypercache.slots.slots_in`).
            done: called once, with the job and whether it succeeded. It fails if the member disconnects.
            stores: the stores to sync; None for all that may exist.
            urgent: clients are waiting, so the job ignores the rate limit and retries immediately.
        """
        job = SyncJob(self, node_id, done, urgent=urgent)
        self.jobs.setdefault(node_id, []).append(job)
        job.compare(self.store_names() if stores is None else stores, slots)
        return job

    def sweep(self, node_id: int, store: str, slots: int) -> SyncJob:
        """Compare a slot set with a member once, without waiting for the records that do not fit."""
        job = SyncJob(self, node_id, lambda job, in_sync: None, retries=False)
        self.jobs.setdefault(node_id, []).append(job)
        job.compare((store,), slots)
        return job

    def repair_slots(self, node_id: int, pairs: Iterable[tuple[str, int]], done: Callable[[SyncJob, bool], None]) -> SyncJob:
        """Sync (store, slot) pairs that are known to differ with a member."""
        job = SyncJob(self, node_id, done)
        self.jobs.setdefault(node_id, []).append(job)
        job.pull(pairs)
        return job

    def meet(self, node_id: int, known: bool) -> None:
        """Sync with a member that may have lost data or has missed too many changes.

        If both nodes would start the sync, only the one with the smaller id does. A node that is not in sync starts its own, and
        a second one could tear this node afterwards. ``known`` means that only this node knows that a sync is needed.
        """
        view = self.replicator.ring.view
        peer = self.replicator.peers.get(node_id)
        if peer is None or node_id in self._resyncing:
            return
        overflowed, peer.feed.overflowed = peer.feed.overflowed, False
        if overflowed:
            self._missed[node_id] = view.tables
        if overflowed or node_id in self._unsynced:
            self._unsynced[node_id] = view.tables
        if not known and node_id not in view.live:
            # It has yet to compare all its slots with this boot of this node.
            self._unsynced.pop(node_id, None)
        # Otherwise only a sync that this node starts ends `lacks_changes`.
        both, is_needed = {node_id, view.own_id}, node_id in self._unsynced
        if not known and (both & view.syncing or not (is_needed or both <= self.replicator.ring.view.live)):
            return
        if not known and not overflowed and node_id < view.own_id:
            return
        jobs: set[Resync] = {self.sync(node_id, slots, self._resync_done, stores=names) for slots, names in self._shared(node_id)}
        if jobs:
            self._resyncing[node_id] = jobs
        else:
            # The two nodes share no slot.
            self._unsynced.pop(node_id, None)

    def _resync_done(self, job: SyncJob, in_sync: bool) -> None:
        node_id = job.node_id
        jobs = self._resyncing.get(node_id, set())
        if job not in jobs:
            return
        jobs.remove(job)
        # The feed may return to units now.
        self.replicator.poke()
        if not in_sync:
            del self._resyncing[node_id]
            for other in jobs:
                other.abort()
            peer = self.replicator.peers.get(node_id)
            if peer is not None:
                # This restarts the sync when the member reconnects.
                peer.feed.overflowed = True
        elif not jobs:
            del self._resyncing[node_id]
            for members in (self._missed, self._unsynced):
                if members.get(node_id) == self.replicator.ring.view.tables:
                    del members[node_id]

    def _shared(self, node_id: int) -> list[tuple[int, list[str]]]:
        """Return the slots that both this node and a member hold or are about to hold, as (slot set, stores)."""
        groups: dict[tuple[View, bool], list[str]] = {}
        for name in self.store_names():
            groups.setdefault((self.replicator.ring.view.of(name), self._may_have_leftovers(name)), []).append(name)
        found = []
        for (view, needs_primary), names in groups.items():
            slots = view.shared_with(node_id, view.table.length)
            if needs_primary:
                # Two followers cannot tell which of them has missed a change.
                slots &= view.served_by((node_id, view.own_id))
            if slots:
                found.append((slots, names))
        return found

    def has_missed(self, node_id: int) -> bool:
        """Return True if a member may have missed changes."""
        return node_id in self._missed or node_id in self._resyncing

    def lacks_changes(self, node_id: int) -> bool:
        """Like `has_missed`, but only for the slots that both nodes hold now."""
        return node_id in self._unsynced or node_id in self._resyncing

    def has_overflowed(self, node_id: int) -> bool:
        """Return True if a member lacks changes that its feed has dropped, so that its acks prove nothing."""
        return node_id in self._unsynced

    def repair_stream(self, node_id: int) -> None:
        """Send a member the changes that it has refused for good, and sync with it if its feed has dropped some."""
        peer = self.replicator.peers.get(node_id)
        if peer is None or peer.link is None:
            return
        for name in list(peer.feed.rejected):
            peer.feed.resend_rejected(name)
            self.replicator.poke()
        if self.has_overflowed(node_id):
            self.meet(node_id, known=True)

    def resync_if_lacking(self, node_id: int) -> None:
        """Sync with a member that `lacks_changes`, unless it is offline or one of the two nodes is catching up."""
        replicator = self.replicator
        if node_id in self._unsynced and replicator.link_to(node_id) is not None:
            view = replicator.ring.view
            if {node_id, view.own_id}.isdisjoint(view.syncing):
                self.meet(node_id, known=True)

    def is_behind(self) -> bool:
        """Return True if this node may have writes that the primaries discard."""
        committed = self.replicator.ring.view
        return committed.own_id not in committed.live or self._is_unattached()

    def is_full_until_served(self, name: str) -> bool:
        """Return True if this node has no memory for a store's records, and holds only slots that it is elected to serve.

        Only a slot's primary evicts, and not before it serves the slot.
        """
        store, ring = self._store(name), self.replicator.ring.view
        if store is None or ring.own_id in ring.live or self.keyspace.evict_for_replica(store):
            return False

        def is_waiting(each: Store) -> bool:
            view, count = ring.of(each.name), self.replicator.replicas_of(each)
            return (
                each.owned is not None
                and 1 not in each.owned
                and not without(view.has(count), view.served_by((ring.own_id,), count))
            )

        return all(is_waiting(each) for each in self.keyspace.stores.values() if each.has_victims)

    def is_syncing(self, node_id: int) -> bool:
        """Return True if a sync with the member is running."""
        return bool(self.jobs.get(node_id))

    def forget(self, job: SyncJob) -> None:
        """Remove a finished job."""
        jobs = self.jobs.get(job.node_id, [])
        if job in jobs:
            jobs.remove(job)
            if not jobs:
                del self.jobs[job.node_id]

    def _abort_jobs(self, node_id: int) -> None:
        """Abort the jobs with a member that has disconnected."""
        for job in list(self.jobs.get(node_id, ())):
            job.abort()

    def store_names(self) -> list[str]:
        """Return the stores that a member may have: the local ones and those that SELECT creates on demand."""
        names = dict.fromkeys(store_name(index) for index in range(self.keyspace.databases))
        names.update(dict.fromkeys(self.keyspace.stores))
        return [name for name in names if (store := self.keyspace.stores.get(name)) is None or is_synced(store)]

    def keys_of(self, name: str, slots: Iterable[int], hashes: Collection[int] | None) -> list[bytes]:
        """Return the keys in some slots that have one of these hashes; None selects all keys."""
        store = self._store(name)
        return [] if store is None else keys_of(store, slots, hashes)

    def held_by(self, node_id: int, name: str, slots: Iterable[int]) -> list[int]:
        """Return those of a store's slots of which a member, or this node, is a current or pending replica."""
        store = self.keyspace.stores.get(name)
        if store is None:
            return []
        view, count = self.replicator.ring.view.of(name), self.replicator.replicas_of(store)
        return [slot for slot in slots if node_id in view.holders(slot, count) or node_id in view.newcomers(slot, count)]

    def replica_counts(self, names: Iterable[str]) -> set[int]:
        """Return the numbers of replicas of those of some stores that exist here."""
        stores = self.keyspace.stores
        return {self.replicator.replicas_of(stores[name]) for name in names if name in stores}

    def kept_slots(self, name: str) -> int:
        """Return the bit set of a store's slots of which this node is a current or pending replica."""
        view, store = self.replicator.ring.view.of(name), self.keyspace.stores.get(name)
        return view.slots_of(view.table.length if store is None else self.replicator.replicas_of(store))

    def slots_of(self, name: str) -> int:
        """Return the bit set of a store's slots that may hold records or tombstones (`hypercache.slots.slots_in`)."""
        store = self._store(name)
        return store.nonempty_slots() if store is not None else 0

    def is_empty(self, name: str) -> bool:
        """Return True if a store has no records and no tombstones here."""
        store = self._store(name)
        return store is None or not (store.count or store.tombstones or store.table.settles)

    def digest_of(self, name: str, slot: int) -> int:
        """Return a slot's digest. A missing store counts as empty."""
        store = self._store(name)
        return store.slot_digest(slot) if store is not None else 0

    def arrived(self, size: int, count: int = 1) -> None:
        """Account for received sync records. ``size`` is in bytes."""
        self.records += count
        self.pace.spend(size)

    # Serving requests

    def take(
        self, applier: Applier, message: SlotRecords | PackedRecords, admit: Callable[[], bool]
    ) -> Deferred[ReplicateResponse]:
        """Queue received records for the scheduler, which applies them if ``admit`` allows it. The sender awaits the response."""
        result: Deferred[ReplicateResponse] = Deferred()

        def apply() -> int:
            batch = message.encode_payload()
            count = count_in_batch(batch)
            self.arrived(len(batch), count)
            try:
                response = applier.apply_synced(message.store, batch, int(self._wall() * 1000)) if admit() else RETRY_LATER
            except MalformedMessageError:
                response = REFUSED
            result.callback(response)
            return count // COMPILED_RECORDS_PER_COST

        self.slices.add(apply)
        return result

    def compare_digests(self, request: DigestRequest, settled: int, view: int | None) -> Message | Deferred[Message]:
        """Report which slots differ.

        Args:
            request: the member's digests.
            settled: a stamp up to which all replicas were in sync; 0 if unknown.
            view: the member's ring version.
        """
        if self._has_older_ring(view):
            return GenericError(ErrorCode.STALE_RING, 0, "this node has not applied that ring version yet")
        if request == USED_STORES_REQUEST:
            return used_stores_response(name for name in self.keyspace.stores if not self.is_empty(name) or self.awaited(name))
        store = self._store(request.store)
        if not request.slots:
            # Include slots that are still being handed over: they may yet get data, so the requester must check them.
            nonempty = self.slots_of(request.store) | (self.awaited(request.store) if store is not None else 0)
            return DigestResponse(nonempty.to_bytes(SLOTS) if nonempty else b"")
        if self._is_awaited(request.store, request.slots):
            return GenericError(ErrorCode.STALE_RING, 0, "these slots are still being handed over to this node")
        if store is None:
            return DigestResponse(bytes([bool(each.digest) for each in request.slots]))
        result: Deferred[Message] = Deferred()
        tombstone_slots = frozenset(store.tombstone_slots()) if request.deletions else frozenset()
        self.slices.add(partial(self._compare_some, store, request.slots, settled, tombstone_slots, bytearray(), result))
        return result

    def compare_joint_digest(self, request: JointDigest, settled: int, view: int | None) -> Message:
        """Report immediately whether any slot differs. Slots with too many changes count as different and are compared singly.

        The arguments are those of `compare_digests`.
        """
        slots = numbers_in(request.slots)
        if self._has_older_ring(view) or max(slots, default=0) >= SLOTS or self.awaited(request.store):
            return DigestResponse(b"\1")
        store = self._store(request.store)
        digest = 0 if store is None else store.joint_digest(slots, REPAIR_RECORDS_COUNT)
        if digest != request.digest:
            return DigestResponse(b"\1")
        if store is not None and settled and store.tombstones:
            store.settle_slots(slots, settled)
        return DigestResponse(b"\0")

    def _compare_some(
        self,
        store: Store,
        slots: Sequence[SlotDigest],
        settled: int,
        tombstone_slots: Collection[int],
        differing: bytearray,
        result: Deferred[Message],
    ) -> int:
        """Compare the next slice of a request's slots."""
        checked = 0
        for each in slots[len(differing) :]:
            slot = each.slot
            if slot >= SLOTS:
                differing.append(0)
                continue
            checked += store.digest_cost(slot)
            same = store.slot_digest(slot) == each.digest
            if same and settled:
                settle(store, slot, settled)
            differing.append(not same or slot in tombstone_slots)
            if checked >= READS_PER_WRITE * ANTI_ENTROPY_SLICE_COUNT:
                break
        if len(differing) < len(slots):
            self.slices.add(partial(self._compare_some, store, slots, settled, tombstone_slots, differing, result))
        else:
            result.callback(DigestResponse(bytes(differing)))
        return checked // READS_PER_WRITE

    def serve_pull(
        self, node_id: int, request: SlotPull | PackedPull, view: int | None, listed_until: int = 0
    ) -> SlotPullResponse | Deferred[SlotPullResponse]:
        """Send a member the records it lacks in some slots. The response lists the records that this node lacks.

        ``view`` is the member's ring version. Up to the stamp ``listed_until``, it lists all keys of its primary slots.
        """
        if self._has_older_ring(view):
            return SlotPullResponse(Status.RETRY_LATER, ErrorCode.STALE_RING & 0xFF, 0, False, ())
        if max([each.slot for each in request.slots], default=SLOTS) >= SLOTS:
            return SlotPullResponse(Status.ERROR, ErrorCode.MALFORMED_MESSAGE & 0xFF, 0, False, ())
        if self._is_awaited(request.store, request.slots):
            return SlotPullResponse(Status.RETRY_LATER, ErrorCode.STALE_RING & 0xFF, 0, False, ())
        served = self._served.get(node_id, 0)
        if served >= ANTI_ENTROPY_SERVED_MAX_COUNT:
            return SlotPullResponse(Status.RETRY_LATER, 0, 0, False, ())
        self.replicator.send_floors(node_id)
        store = self._store(request.store)
        if store is None:
            return SlotPullResponse(Status.SUCCESS, 0, 0, bool(request.records), ())
        if listed_until and self.leftovers is not None:
            if view != self.replicator.ring.view.version or self.replicator.changes.script_suspended():
                return SlotPullResponse(Status.RETRY_LATER, ErrorCode.STALE_RING & 0xFF, 0, False, ())
            # Before the member's next changes, which may have older stamps if it has taken them from another copy.
            slots = [each.slot for each in request.slots]
            unlisted = unlisted_records(store, slots, request.records)
            self.leftovers.drop(node_id, store, slots, {each: stamp for each, stamp in unlisted.items() if stamp <= listed_until})
        self._served[node_id] = served + 1
        result: Deferred[SlotPullResponse] = Deferred()

        def respond(response: SlotPullResponse) -> None:
            self._served[node_id] -= 1
            result.callback(response)

        self.slices.add(lambda: self._serve_pull(node_id, store, request, view, respond))
        return result

    def _serve_pull(
        self,
        node_id: int,
        store: Store,
        request: SlotPull | PackedPull,
        view: int | None,
        respond: Callable[[SlotPullResponse], None],
    ) -> int:
        """Send a member the records it lacks, then respond with those that this node lacks."""
        link = self.replicator.link_to(node_id)
        if link is None or (self._may_have_leftovers(store.name) and view not in (None, self.replicator.ring.view.version)):
            respond(SlotPullResponse(Status.RETRY_LATER, 0, 0, False, ()))
            return 0
        slots = [each.slot for each in request.slots]
        to_send, hashes, older = compare_slots(store, slots, request.records)
        if given_up := self._given_up_by(node_id, store.name, slots, view):
            to_send = [key for key in to_send if slot_of(key) not in given_up]
        everything, wanted = wanted_records(hashes, link.longest[SlotPullResponse.TYPE])
        code = 0
        if wanted and self.leftovers is not None:
            # A follower would also drop a later version of a key that exists here. It has such versions in its own slots.
            owned = self.replicator.ring.view.of(store.name).owned
            if not any(owned[slot_of(key)] for key in older) and self.leftovers.vouches(store, slots):
                code |= REMOVED_AT_PRIMARY
            if not older and self.leftovers.vouches(store, slots, is_handover=True):
                code |= REMOVED_BEFORE_HANDOVER

        def sent(count: int, complete: bool) -> None:
            self.records += count
            status = Status.SUCCESS if complete else Status.RETRY_LATER
            respond(SlotPullResponse(status, code, count, everything, wanted))

        if to_send:
            RecordTransfer(self, node_id, store.name, to_send, sent)
        else:
            sent(0, True)
        return (len(to_send) + len(request.records)) // READS_PER_WRITE

    def _given_up_by(self, node_id: int, name: str, slots: Sequence[int], view: int | None) -> set[int]:
        """Return those of some slots that a member in sync compares before it drops them. Records would only make it torn."""
        ring = self.replicator.ring
        if view != ring.view.version or node_id not in ring.view.live:
            return set()
        primaries = ring.view.of(name).primaries
        return {slot for slot in slots if primaries[slot] != node_id}.difference(self.held_by(node_id, name, slots))

    def _is_primary(self) -> bool:
        view = self.replicator.ring.view
        return any(1 in each.owned for each in (view, *view.stores.values()))

    def _may_have_leftovers(self, name: str) -> bool:
        store = self._store(name)
        return store is not None and self.leftovers is not None and self.leftovers.may_exist(store)

    def _has_older_ring(self, view: int | None) -> bool:
        """Return True if a member has a newer ring than this node, which may then not be replicating to it yet."""
        return view is not None and view > self.replicator.ring.view.version

    def _is_awaited(self, name: str, slots: Iterable[SlotDigest] | Iterable[PulledSlot]) -> bool:
        """Return True if a slot is still being handed over to this node. A sync now would permanently miss the rest of it."""
        awaited = self.awaited(name)
        return bool(awaited) and bool(awaited & flags_of(each.slot for each in slots if each.slot < SLOTS))

    def _store(self, name: str) -> Store | None:
        store = self.keyspace.stores.get(name)
        return store if store is not None and is_synced(store) else None


def is_synced(store: Store) -> bool:
    """Return True if anti-entropy covers a store. Raft stores have their own synchronization."""
    return store.log is None


def settle(store: Store, slot: int, stamp: int) -> None:
    """Drop a slot's tombstones at or below ``stamp``, up to which all its replicas were in sync."""
    if store.tombstones:
        store.settle_slots((slot,), stamp)
