"""Members are synced: which slots differ is told by digests, and only what one of two lacks is sent.

There is one mechanism for a new owner of slots, a member that returns, one whose hints were too many, and what a comparison in the
background finds. It may be broken off at any time and begun again: what is in sync already is skipped.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from hypercache.levels import QUORUM
from hypercache.limits import ANTI_ENTROPY_SERVED_MAX_COUNT, ANTI_ENTROPY_SLICE_COUNT, REPAIR_RECORDS_COUNT
from hypercache.replication.sync.diff import compare, keys_of, summary, wanted_records
from hypercache.replication.sync.job import READS_PER_WRITE, SyncJob
from hypercache.replication.sync.rate_limit import RateLimit
from hypercache.replication.sync.scheduler import SliceScheduler
from hypercache.replication.sync.transfer import RecordTransfer
from hypercache.slots import SLOTS, flags_of, numbers_in, slots_in
from hypercache.store.keyspace import store_name
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import DigestResponse, GenericError, SlotPullResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from hypercache.changes.apply import Applier
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.ring import SlotTable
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


class AntiEntropy:
    """Brings members in sync with this node, and answers those that ask for it.

    Args:
        rate: how many bytes a second may go to and fro for it; 0 for no limit.

    Attributes:
        keyspace, replicator, clock: as given.
        pace: how much may go.
        slices: does the work, without holding up clients.
        awaited: returns the slots that this node is to serve, and has yet to get from who did (`hypercache.slots.slots_in`).
        records: how many records were sent to others, or came from them, for it.
        jobs: the members that are being synced, each with what is under way.
    """

    def __init__(self, keyspace: Keyspace, replicator: RingReplicator, *, clock: Any, wall: Callable[[], float], rate: int) -> None:
        self.keyspace = keyspace
        self.replicator = replicator
        self.clock = clock
        self._wall = wall
        self.pace = RateLimit(rate, clock.seconds())
        self.slices = SliceScheduler(clock, self.pace)
        self.awaited: Callable[[], int] = _none
        self.records = 0
        self.jobs: dict[int, list[SyncJob]] = {}
        self._served: dict[int, int] = {}
        self._meeting: set[int] = set()
        # Members that were not told of some changes, and the ring then: another one may have taken slots from who was to tell them.
        self._missed: dict[int, tuple[SlotTable, SlotTable | None]] = {}
        replicator.meeting = self.meet
        replicator.parting = self._part

    # Asking

    def sync(
        self,
        node_id: int,
        slots: Collection[int],
        done: Callable[[SyncJob, bool], None],
        *,
        stores: Iterable[str] | None = None,
        urgent: bool = False,
    ) -> SyncJob:
        """Make a member and this node hold the same, and know of the same deletions: each may come to speak for a slot.

        Args:
            node_id: the member.
            slots: of which slots.
            done: called once, with the job, and whether they are in sync; they are not where the member went away.
            stores: of which stores; None for all that there may be.
            urgent: whether clients wait for it: it takes no heed of the rate, and asks again at once.
        """
        job = SyncJob(self, node_id, done, urgent=urgent)
        self.jobs.setdefault(node_id, []).append(job)
        job.compare(self.store_names() if stores is None else stores, slots)
        return job

    def mend(self, node_id: int, places: Iterable[tuple[str, int]], done: Callable[[SyncJob, bool], None]) -> SyncJob:
        """Make a member and this node hold the same of some slots that are known to differ: (store, slot) each."""
        job = SyncJob(self, node_id, done)
        self.jobs.setdefault(node_id, []).append(job)
        job.pull(places)
        return job

    def meet(self, node_id: int, known: bool) -> None:
        """Level a member that may lack what it was told before, or that missed too much.

        Where both have to, one does: the one with the smaller id. A member that is about to come back (`View.syncing`) asks by
        itself.

        ``known``: this node alone knows that it must be.
        """
        view = self.replicator.ring.view
        peer = self.replicator.peers.get(node_id)
        if peer is None or node_id in self._meeting:
            return
        overflowed, peer.feed.overflowed = peer.feed.overflowed, False
        if overflowed:
            self._missed[node_id] = view.table, view.pending
        if not known and not {node_id, view.own_id}.isdisjoint(view.syncing):
            return
        if not known and not overflowed and node_id < view.own_id:
            return
        slots = self._shared(node_id)
        if slots:
            self._meeting.add(node_id)
            self.sync(node_id, slots, self._met)

    def _met(self, job: SyncJob, in_sync: bool) -> None:
        self._meeting.discard(job.node_id)
        if in_sync:
            view = self.replicator.ring.view
            if self._missed.get(job.node_id) == (view.table, view.pending):
                del self._missed[job.node_id]
        else:
            peer = self.replicator.peers.get(job.node_id)
            if peer is not None:
                # When it is back, this begins again.
                peer.feed.overflowed = True

    def _shared(self, node_id: int) -> list[int]:
        """Return the slots that a member and this node both hold, or are about to."""
        view = self.replicator.ring.view
        return list(slots_in(view.shared_with(node_id, view.table.length)))

    def has_missed(self, node_id: int) -> bool:
        """Say whether a member may lack what it was to be told."""
        return node_id in self._missed or node_id in self._meeting

    def is_syncing(self, node_id: int) -> bool:
        """Say whether a member is being synced."""
        return bool(self.jobs.get(node_id))

    def forget(self, job: SyncJob) -> None:
        """Take note that a job is over."""
        jobs = self.jobs.get(job.node_id, [])
        if job in jobs:
            jobs.remove(job)
            if not jobs:
                del self.jobs[job.node_id]

    def _part(self, node_id: int) -> None:
        """End what is under way with a member that went away."""
        for job in list(self.jobs.get(node_id, ())):
            job.give_up()

    def store_names(self) -> list[str]:
        """Return the stores that a member may have: those there are here, and those that SELECT makes."""
        names = dict.fromkeys(store_name(index) for index in range(self.keyspace.databases))
        names.update(dict.fromkeys(self.keyspace.stores))
        return [name for name in names if (store := self.keyspace.stores.get(name)) is None or is_synced(store)]

    def keys_of(self, name: str, slots: Iterable[int], hashes: Collection[int] | None) -> list[bytes]:
        """Return the keys of some slots with these hashes; None for all."""
        store = self._store(name)
        return [] if store is None else keys_of(store, slots, hashes)

    def slots_of(self, name: str) -> int:
        """Return the slots of which something of a store is held (`hypercache.slots.slots_in`)."""
        store = self._store(name)
        return store.nonempty_slots() if store is not None else 0

    def digest_of(self, name: str, slot: int) -> int:
        """Return the digest of a slot; of a store that is not there, that of nothing."""
        store = self._store(name)
        return store.slot_digest(slot) if store is not None else 0

    def arrived(self, size: int, count: int = 1) -> None:
        """Note that records came that this node lacked. ``size`` is that of their keys and values, in bytes."""
        self.records += count
        self.pace.spend(size)

    # Answering

    def take(self, applier: Applier, message: SlotRecords) -> Deferred[ReplicateResponse]:
        """Take records that this node lacks, when it is their turn; who sends them waits for the answer."""
        answer: Deferred[ReplicateResponse] = Deferred()

        def apply() -> int:
            records = message.records
            self.arrived(sum([len(each.key) + len(each.value) for each in records]), len(records))
            answer.callback(applier.apply_records(message, int(self._wall() * 1000)))
            return len(records)

        self.slices.add(apply)
        return answer

    def answer_digests(self, request: DigestRequest, settled: int, view: int | None) -> Message | Deferred[Message]:
        """Say which slots differ.

        Args:
            request: what a member holds.
            settled: a stamp up to which all holders were in sync; 0 where that is not said.
            view: the version of the ring that the member goes by.
        """
        if self._is_behind(view):
            return GenericError(ErrorCode.STALE_RING, 0, "this node has not heard of that ring yet")
        store = self._store(request.store)
        if not request.slots:
            # Of what is on its way here something may come yet: who asks is to look into it.
            shown = self.slots_of(request.store) | (self.awaited() if store is not None else 0)
            return DigestResponse(shown.to_bytes(SLOTS) if shown else b"")
        if self._is_awaited(request.slots):
            return GenericError(ErrorCode.STALE_RING, 0, "these slots are on their way here")
        if store is None:
            return DigestResponse(bytes([bool(each.digest) for each in request.slots]))
        answer: Deferred[Message] = Deferred()
        buried = frozenset(store.tombstone_slots()) if request.deletions else frozenset()
        self.slices.add(partial(self._compare_some, store, request.slots, settled, buried, bytearray(), answer))
        return answer

    def answer_joint(self, request: JointDigest, settled: int, view: int | None) -> Message:
        """Say whether slots differ, at once: where much has changed in them they count as different, and are compared one by one.

        The arguments are as of `answer_digests`.
        """
        slots = numbers_in(request.slots)
        if self._is_behind(view) or max(slots, default=0) >= SLOTS or self.awaited():
            return DigestResponse(b"\1")
        store = self._store(request.store)
        digest = 0 if store is None else store.joint_digest(slots, REPAIR_RECORDS_COUNT)
        if digest != request.digest:
            return DigestResponse(b"\1")
        if store is not None and settled and store.tombstones:
            for slot in slots:
                settle(store, slot, settled)
        return DigestResponse(b"\0")

    def _compare_some(
        self,
        store: Store,
        slots: Sequence[SlotDigest],
        settled: int,
        buried: Collection[int],
        differing: bytearray,
        answer: Deferred[Message],
    ) -> int:
        """Compare some of the slots that a member has asked about, behind those that were."""
        looked = 0
        for each in slots[len(differing) :]:
            slot = each.slot
            if slot >= SLOTS:
                differing.append(0)
                continue
            looked += store.count_in_slot(slot)
            same = store.slot_digest(slot) == each.digest
            if same and settled:
                settle(store, slot, settled)
            differing.append(not same or slot in buried)
            if looked >= READS_PER_WRITE * ANTI_ENTROPY_SLICE_COUNT:
                break
        if len(differing) < len(slots):
            self.slices.add(partial(self._compare_some, store, slots, settled, buried, differing, answer))
        else:
            answer.callback(DigestResponse(bytes(differing)))
        return looked // READS_PER_WRITE

    def answer_pull(self, node_id: int, request: SlotPull, view: int | None) -> SlotPullResponse | Deferred[SlotPullResponse]:
        """Send a member what it lacks of some slots; the answer says what this node lacks.

        ``view`` is the version of the ring that it goes by.
        """
        if self._is_behind(view):
            return SlotPullResponse(Status.RETRY_LATER, ErrorCode.STALE_RING & 0xFF, 0, False, ())
        if max([each.slot for each in request.slots], default=SLOTS) >= SLOTS:
            return SlotPullResponse(Status.ERROR, ErrorCode.MALFORMED_MESSAGE & 0xFF, 0, False, ())
        if self._is_awaited(request.slots):
            return SlotPullResponse(Status.RETRY_LATER, ErrorCode.STALE_RING & 0xFF, 0, False, ())
        served = self._served.get(node_id, 0)
        if served >= ANTI_ENTROPY_SERVED_MAX_COUNT:
            return SlotPullResponse(Status.RETRY_LATER, 0, 0, False, ())
        self.replicator.send_floors(node_id)
        store = self._store(request.store)
        if store is None:
            return SlotPullResponse(Status.SUCCESS, 0, 0, bool(request.records), ())
        self._served[node_id] = served + 1
        answer: Deferred[SlotPullResponse] = Deferred()

        def told(response: SlotPullResponse) -> None:
            self._served[node_id] -= 1
            answer.callback(response)

        self.slices.add(lambda: self._ship(node_id, store, request, told))
        return answer

    def _ship(self, node_id: int, store: Store, request: SlotPull, told: Callable[[SlotPullResponse], None]) -> int:
        """Send a member what it lacks, then tell it what this node lacks."""
        link = self.replicator.link_to(node_id)
        if link is None:
            told(SlotPullResponse(Status.RETRY_LATER, 0, 0, False, ()))
            return 0
        slots = [each.slot for each in request.slots]
        held = summary(store, slots)
        difference = compare(held, request.records, store.floor)
        everything, wanted = wanted_records(difference.wanted, link.longest[SlotPullResponse.TYPE])
        owed = keys_of(store, slots, difference.owed)

        def sent(count: int, complete: bool) -> None:
            self.records += count
            status = Status.SUCCESS if complete else Status.RETRY_LATER
            told(SlotPullResponse(status, 0, count, everything, wanted))

        if owed:
            RecordTransfer(self, node_id, store.name, owed, sent)
        else:
            sent(0, True)
        return (len(held) + len(request.records)) // READS_PER_WRITE

    def _is_behind(self, view: int | None) -> bool:
        """Say whether a member goes by a ring that this node has not heard of: it might not tell the member of changes yet."""
        return view is not None and view > self.replicator.ring.view.version

    def _is_awaited(self, slots: Iterable[SlotDigest] | Iterable[PulledSlot]) -> bool:
        """Say whether some slots have yet to come here: who took what is here for all would never hear of the rest."""
        awaited = self.awaited()
        return bool(awaited) and bool(awaited & flags_of(each.slot for each in slots if each.slot < SLOTS))

    def _store(self, name: str) -> Store | None:
        store = self.keyspace.stores.get(name)
        return store if store is not None and is_synced(store) else None


def _none() -> int:
    """No slots are awaited."""
    return 0


def is_synced(store: Store) -> bool:
    """Say whether a store is synced here: those of a log, and of level quorum, see to it themselves."""
    return store.log is None and store.level != QUORUM


def settle(store: Store, slot: int, stamp: int) -> None:
    """Forget the deletions of a slot that are so old; all its holders were in sync up to that stamp."""
    if store.tombstones:
        store.slot_in_sync(slot, stamp)
        store.collect_slot(slot, stamp)
