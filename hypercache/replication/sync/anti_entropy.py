"""Answers the comparisons of members: digests identify the slots that differ, and only the records that differ are sent.

It keeps no state between requests, so a comparison (`hypercache.replication.sync.job`) can be interrupted at any time.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import Deferred

from hypercache.changes.apply import REFUSED
from hypercache.changes.record_batches import count_in_batch
from hypercache.errors import MalformedMessageError
from hypercache.replication._requests import NOT_YET
from hypercache.replication.sync._limits import ANTI_ENTROPY_SERVED_MAX_COUNT, ANTI_ENTROPY_SLICE_COUNT, REPAIR_RECORDS_COUNT
from hypercache.replication.sync._used_stores import USED_STORES_REQUEST, used_stores_response
from hypercache.replication.sync.diff import NO_OTHER_VERSION, compare_slots, keys_of, wanted_records
from hypercache.replication.sync.job import READS_PER_WRITE, SyncJob
from hypercache.replication.sync.rate_limit import RateLimit
from hypercache.replication.sync.scheduler import SliceScheduler
from hypercache.replication.sync.transfer import RecordTransfer
from hypercache.slots import SLOTS, numbers_in
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import DigestResponse, GenericError, SlotPullResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.apply import Applier
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.replication.sync._packed_pull import PackedPull
    from hypercache.replication.sync.record_packer import PackedRecords
    from hypercache.store import Keyspace, Store
    from hypercache.wire import Message
    from hypercache.wire.messages import DigestRequest, JointDigest, ReplicateResponse, SlotDigest

_RETRY: Final = SlotPullResponse(Status.RETRY_LATER, 0, 0, False, ())


class AntiEntropy:
    """Serves the members' comparisons, and paces those of this node.

    Args:
        rate: bandwidth limit for both directions together, in bytes per second; 0 for none.

    Attributes:
        pace: the rate limiter.
        slices: runs the work in slices, so that clients are not blocked.
        records: number of records sent or received by comparisons.
        jobs: this node's running comparisons.
    """

    def __init__(
        self, keyspace: Keyspace, replicator: RingReplicator, *, clock: IReactorTime, wall: Callable[[], float], rate: int
    ) -> None:
        self.keyspace = keyspace
        self.replicator = replicator
        self.clock = clock
        self.wall = wall
        self.pace = RateLimit(rate, clock.seconds())
        self.slices = SliceScheduler(clock, self.pace, self._is_primary)
        self.records = 0
        self.jobs: set[SyncJob] = set()
        self._served: dict[int, int] = {}
        replicator.unlinked.subscribe(self._abort_jobs)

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

    def _abort_jobs(self, link: PeerLink) -> None:
        for job in [each for each in self.jobs if each.node_id == link.node_id]:
            job.abort()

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

    def take(self, applier: Applier, message: PackedRecords) -> ReplicateResponse:
        """Apply the records of a pull. They must not be queued, because a later unit may delete them."""
        batch = message.encode_payload()
        self.arrived(len(batch), count_in_batch(batch))
        try:
            return applier.apply_synced(message.store, batch, int(self.wall() * 1000))
        except MalformedMessageError:
            return REFUSED

    # Serving requests

    def compare_digests(self, request: DigestRequest, view: int | None) -> Message | Deferred[Message]:
        """Report which slots differ. ``view`` is the member's ring version."""
        if self._has_older_ring(view):
            return NOT_YET
        if request == USED_STORES_REQUEST:
            return used_stores_response(name for name in self.keyspace.stores if not self.is_empty(name))
        store = self._store(request.store)
        if not request.slots:
            nonempty = self.slots_of(request.store)
            return DigestResponse(nonempty.to_bytes(SLOTS) if nonempty else b"")
        if store is None:
            return DigestResponse(bytes([bool(each.digest) for each in request.slots]))
        result: Deferred[Message] = Deferred()
        tombstone_slots = frozenset(store.tombstone_slots()) if request.deletions else frozenset()
        self.slices.add(partial(self._compare_some, store, request.slots, tombstone_slots, bytearray(), result))
        return result

    def compare_joint_digest(self, request: JointDigest, view: int | None) -> Message:
        """Report immediately whether any slot differs. Slots with too many changes count as different and are compared singly.

        The arguments are those of `compare_digests`.
        """
        slots = numbers_in(request.slots)
        if self._has_older_ring(view) or max(slots, default=0) >= SLOTS:
            return DigestResponse(b"\1")
        store = self._store(request.store)
        digest = 0 if store is None else store.joint_digest(slots, REPAIR_RECORDS_COUNT)
        return DigestResponse(bytes([digest != request.digest]))

    def _compare_some(
        self,
        store: Store,
        slots: Sequence[SlotDigest],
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
            differing.append(store.slot_digest(slot) != each.digest or slot in tombstone_slots)
            if checked >= READS_PER_WRITE * ANTI_ENTROPY_SLICE_COUNT:
                break
        if len(differing) < len(slots):
            self.slices.add(partial(self._compare_some, store, slots, tombstone_slots, differing, result))
        else:
            result.callback(DigestResponse(bytes(differing)))
        return checked // READS_PER_WRITE

    def serve_pull(self, node_id: int, request: PackedPull, view: int | None) -> Message | Deferred[Message]:
        """Send a member the records that it lacks in some slots. The response lists its versions that this node lacks.

        ``view`` is the member's ring version.
        """
        if request.is_truncated or max([each.slot for each in request.slots], default=SLOTS) >= SLOTS:
            return GenericError(ErrorCode.MALFORMED_MESSAGE, 0, "a slot is out of range, or the list of records is truncated")
        served = self._served.get(node_id, 0)
        if self._has_older_ring(view) or served >= ANTI_ENTROPY_SERVED_MAX_COUNT:
            return _RETRY
        store = self._store(request.store)
        if store is None:
            return SlotPullResponse(Status.SUCCESS, 0, 0, bool(request.records), ())
        self._served[node_id] = served + 1
        result: Deferred[Message] = Deferred()

        def respond(response: SlotPullResponse) -> None:
            self._served[node_id] -= 1
            result.callback(response)

        self.slices.add(lambda: self._serve_pull(node_id, store, request, view, respond))
        return result

    def _serve_pull(
        self, node_id: int, store: Store, request: PackedPull, view: int | None, respond: Callable[[SlotPullResponse], None]
    ) -> int:
        link = self.replicator.link_to(node_id)
        if link is None:
            respond(_RETRY)
            return 0
        slots = [each.slot for each in request.slots]
        to_send, hashes = compare_slots(store, slots, request.records)
        everything, wanted = wanted_records(hashes, link.longest[SlotPullResponse.TYPE])

        def sent(count: int, complete: bool) -> None:
            self.records += count
            code = 0 if everything or keys_of(store, slots, set(hashes)) else NO_OTHER_VERSION
            respond(SlotPullResponse(Status.SUCCESS if complete else Status.RETRY_LATER, code, count, everything, wanted))

        if to_send:
            RecordTransfer(self, node_id, store.name, to_send, sent, version=view)
        else:
            sent(0, True)
        return (len(to_send) + len(request.records)) // READS_PER_WRITE

    def _is_primary(self) -> bool:
        view = self.replicator.ring.view
        return any(1 in each.owned for each in (view, *view.stores.values()))

    def _has_older_ring(self, view: int | None) -> bool:
        """Return True if a member has a newer ring than this node, which may then not be replicating to it yet."""
        return view is not None and view > self.replicator.ring.view.version

    def _store(self, name: str) -> Store | None:
        store = self.keyspace.stores.get(name)
        return store if store is not None and is_synced(store) else None


def is_synced(store: Store) -> bool:
    """Return True if anti-entropy covers a store. Raft stores have their own synchronization."""
    return store.log is None
