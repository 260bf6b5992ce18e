"""Catch-up: syncs the slots that this node needs before it may be their primary, after a start or in a rebalancing plan.

A returning node receives writes, but is not a primary until it is in sync (consistency.md, rule 6). It gets the missing records
from each slot's acting primary, through `hypercache.replication.sync.anti_entropy`. From then on it receives every change, so slots
whose primary it later becomes are handed over without another comparison (`hypercache.replication.sync.handover`).

If no replica of a slot is in sync, the acting primary may be empty. The slot is then compared with every reachable replica.

A node that has failed also compares the slots that it no longer holds. Once it is in sync, its stale writes would be merged.
"""

from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from hypercache.listeners import Listeners
from hypercache.replication._limits import ANTI_ENTROPY_RETRY_FIRST_SECONDS
from hypercache.ring import NO_NODE, moved_slots
from hypercache.slots import first_of, without

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.stream.replicator import Ring
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.job import SyncJob
    from hypercache.ring import View

_SLOTS_PER_BATCH: Final = 4096
"""Slots per sync job. The whole job is repeated if its source disconnects."""


class _Inputs(NamedTuple):
    """The inputs of the last check."""

    view: View
    syncing: bool
    unsynced: frozenset[int]  # other nodes that are up but not in sync
    former: int  # the slots that this node had before it failed, and no longer holds

    def is_as(self, other: _Inputs) -> bool:
        """Return True if nothing relevant to catch-up has changed."""
        view, before = self.view, other.view
        return (
            (self.syncing, self.unsynced, self.former) == (other.syncing, other.unsynced, other.former)
            and view.live == before.live
            and (view.table, view.pending) == (before.table, before.pending)
            and not moved_slots(before, view)
        )

    def ends_outage(self, before: _Inputs) -> bool:
        """Return True if the node has just learned that it was marked down."""
        return self.view.own_id in before.view.syncing - self.view.syncing


class CatchUp:
    """Tracks and syncs the slots of this node that are not in sync yet.

    Args:
        stores: returns the stores that ``ring`` places.
        has_failed: returns whether this node may have stale writes.
        unmet: returns the slots whose copies here do not follow their primaries. They are compared even if this node is in sync.
        unready: returns the slots that must not be compared with a member yet.

    Attributes:
        on_in_sync: called when this node has caught up after its start.
        on_complete: called when a sync has left no slot missing.
    """

    def __init__(
        self,
        ring: Ring,
        anti_entropy: AntiEntropy,
        *,
        clock: IReactorTime,
        stores: Callable[[], list[str]],
        has_failed: Callable[[], bool] = bool,
        unmet: Callable[[], int] = lambda: 0,
        unready: Callable[[int], int] = lambda node_id: 0,
    ) -> None:
        self.on_in_sync: Listeners[[]] = Listeners()
        self.on_complete: Listeners[[]] = Listeners()
        self._stores = stores
        self._has_failed = has_failed
        self._unmet = unmet
        self._unready = unready
        self._ring = ring
        self._anti_entropy = anti_entropy
        self._clock = clock
        self._started = False
        self._syncing = False
        # All slot sets here are bit sets (`hypercache.slots.slots_in`). These are the slots that a plan gives this node, as a
        # replica or as the primary.
        self._gained = 0
        # By number of replicas, the slots that it holds or is about to hold.
        self._kept: dict[int, int] = {}
        self._inputs: _Inputs | None = None
        # By source: the slots still to compare with it, and those of them that are being compared.
        self._missing: dict[int, int] = {}
        self._in_flight: dict[int, int] = {}
        self._jobs: dict[int, SyncJob] = {}  # the comparisons, by source
        # By node: the slots synced with it since this node got them. `NO_NODE` has the slots without another replica.
        self._in_sync: dict[int, int] = {}
        # The slots of which no replica is in sync.
        self._orphans = 0
        self._records_before = self._bytes_before = 0
        self._reported = False
        self._timer: Any = None
        ring.changed.subscribe(self._ring_changed)

    def start(self) -> None:
        """Start catching up. The ring may still be unknown."""
        self._started = True
        self._refresh(self._ring.view)

    def stop(self) -> None:
        """Stop catching up."""
        self._started = False
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def absorb(self, other: CatchUp) -> None:
        """Take over the stores of another catch-up on the same ring. A slot stays in sync only if it is in both."""
        for source, slots in other._missing.items():
            self._add_missing(source, slots)
        self._in_sync = {node_id: slots & other._in_sync.get(node_id, 0) for node_id, slots in self._in_sync.items()}
        # The running jobs do not compare those stores.
        self._in_flight = dict.fromkeys(self._in_flight, 0)

    def recheck(self) -> None:
        """Apply a change in the results of ``unmet`` or ``unready``."""
        if self._started and without(self._unmet(), self.missing):
            self._refresh(self._ring.view)
        elif self._missing:
            self._request_missing()

    @property
    def is_in_sync(self) -> bool:
        """Whether this boot has all data that the active ring assigns to it."""
        return self._started and (not self._syncing or not any(without(slots, self._gained) for slots in self._missing.values()))

    @property
    def missing(self) -> int:
        """The slots that are not yet in sync, as a bit set."""
        return reduce(or_, self._missing.values(), 0)

    @property
    def behind(self) -> int:
        """Number of slots not yet in sync."""
        return self.missing.bit_count()

    @property
    def planned(self) -> int:
        """The slots that this node must sync before a plan ends, as a bit set."""
        # The end of a plan marks a node that returns to the ring as in sync.
        former = self._inputs.former if self._inputs is not None else 0
        return self._gained | former | self._moved_up(self._ring.view, self._unmet())

    def slots_synced_with(self, node_id: int) -> int:
        """Return the slots fully synced from a member while it was their primary. All later changes were replicated here."""
        return self._in_sync.get(node_id, 0)

    def progress(self) -> tuple[int, int, int, int]:
        """Return the progress on a plan's slots: (slots in sync, total slots, records so far, bytes so far)."""
        anti_entropy, planned = self._anti_entropy, self.planned
        return (
            without(planned, self.missing).bit_count(),
            planned.bit_count(),
            anti_entropy.records - self._records_before,
            anti_entropy.pace.spent_bytes - self._bytes_before,
        )

    # Internals

    def _moved_up(self, view: View, unmet: int) -> int:
        """Return the slots that a plan gives this node only in the stores with fewer replicas, by moving it up in their lists."""
        slots = reduce(or_, (without(view.slots_of(count), view.has(count)) for count in range(1, view.table.length)), 0)
        return slots & unmet

    def _ring_changed(self, old: View, new: View) -> None:
        if self._started:
            self._refresh(new)

    def _refresh(self, view: View) -> None:
        """Recompute the missing slots for a view and request them."""
        # A node that was declared down must catch up even before the cluster marks it as up again.
        link_to = self._anti_entropy.replicator.link_to
        syncing = view.own_id not in view.live
        # A node that is linked again counts before the cluster has marked it as up.
        unsynced = frozenset(node for node in set(view.other_nodes()) - view.live if node in view.syncing or link_to(node))
        inputs = _Inputs(view, syncing, unsynced, self._former_slots(view))
        before, self._inputs = self._inputs, inputs
        has_failed_again = syncing and before is not None and inputs.ends_outage(before)
        unmet = self._unmet()
        if before is not None and inputs.is_as(before) and not (has_failed_again or without(unmet, self.missing)):
            self._request_missing()
            return
        for job in self._jobs.values():
            job.retry_soon()
        length = view.table.length
        held, kept = view.has(length), {count: view.slots_of(count) for count in range(1, length + 1)}
        gained = without(view.slots_of(length), held) | view.slots_to_own(length)
        # A slot misses changes while this node does not keep it, in any store.
        lost = reduce(or_, (self._kept.get(count, 0) ^ kept.get(count, 0) for count in {*self._kept, *kept}), 0)
        self._kept = kept
        orphans = view.served_by(view.syncing | {NO_NODE})
        # A replica that got in sync meanwhile may have received more since this node compared with it. If it has restarted, its
        # disk may have writes that it never sent to the new replicas of a plan.
        self._forget_moved(before, inputs, lost | without(self._orphans & (self.missing | gained), orphans))
        self._orphans = orphans
        in_sync = self._in_sync
        if has_failed_again:
            self._in_flight = dict.fromkeys(self._in_flight, 0)
        if has_failed_again or (syncing and not self._syncing):
            # This node may have missed changes, also to the slots that it has received for a plan.
            in_sync.clear()
            self._reported = False
        if gained != self._gained:
            self._records_before, self._bytes_before = self._anti_entropy.records, self._anti_entropy.pace.spent_bytes
        self._gained = gained
        self._syncing = syncing
        wanted = gained | self._moved_up(view, unmet) | (held | inputs.former if syncing else 0)
        for node_id in in_sync if unmet else ():
            in_sync[node_id] = without(in_sync[node_id], unmet)
        missing = without(wanted, orphans)
        for slots in in_sync.values():
            missing = without(missing, slots)
        self._missing = self._by_source(view, missing)
        # No other replica is up, so no node has more data.
        in_sync[NO_NODE] = in_sync.get(NO_NODE, 0) | self._missing.pop(NO_NODE, 0)
        for node_id in sorted(unsynced) if wanted & orphans else ():
            slots = without(wanted & orphans & view.shared_with(node_id, length), in_sync.get(node_id, 0))
            # Only the primary merges copies.
            self._add_missing(node_id, slots & view.served_by((node_id, view.own_id)))
        for node_id, slots in view.by_primary(unmet).items() if unmet else ():
            # The copies may not have seen this ring yet.
            self._add_missing(node_id, 0 if node_id in (NO_NODE, view.own_id) else slots)
        self._request_missing()

    def _add_missing(self, source: int, slots: int) -> None:
        if slots:
            self._missing[source] = self._missing.get(source, 0) | slots

    def _former_slots(self, view: View) -> int:
        """Return the slots that may have stale writes, and that this node neither holds nor is about to hold."""
        if not self._has_failed():
            return 0
        return without(reduce(or_, map(self._anti_entropy.slots_of, self._stores()), 0), view.slots_of(view.table.length))

    def _forget_moved(self, before: _Inputs | None, now: _Inputs, lost: int) -> None:
        """Invalidate the sync of slots with a new primary, which may have more data, and of dropped slots, which missed changes."""
        moved = 0 if before is None else moved_slots(before.view, now.view)
        for source in self._in_flight:
            # If a plan is aborted and restarted, a comparison for the previous plan may still be running.
            self._in_flight[source] = without(self._in_flight[source], moved | lost)
        for node_id, slots in self._in_sync.items():
            # Slots for which that node is still, or again, the primary stay in sync.
            invalid = slots & moved and without(slots & moved, now.view.served_by((node_id,)))
            if invalid:
                # If this node is the primary, or there is none, no other node has more data.
                invalid = without(invalid, now.view.served_by((NO_NODE, now.view.own_id)))
            self._in_sync[node_id] = without(slots, invalid | lost)

    def _by_source(self, view: View, slots: int) -> dict[int, int]:
        """Group slots by the node that has their complete data."""
        found = view.by_primary(slots)
        if own := found.pop(view.own_id, 0):
            found[NO_NODE] = found.get(NO_NODE, 0) | own
        return found

    def _request_missing(self) -> None:
        """Start one sync job for the missing slots with each acting primary."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if not self._started:
            return
        for source, slots in self._missing.items():
            if source not in self._in_flight and self._anti_entropy.replicator.link_to(source) is not None:
                some = first_of(without(slots, self._unready(source)), _SLOTS_PER_BATCH)
                if some:
                    self._in_flight[source] = some
                    self._jobs[source] = self._anti_entropy.sync(source, some, self._job_done, stores=self._stores())
        if self._missing:
            # Retry sources that are offline or whose job failed.
            self._timer = self._clock.callLater(ANTI_ENTROPY_RETRY_FIRST_SECONDS, self._retry)
        elif self._syncing and any(self._kept.values()) and not self._reported:
            self._reported = True
            self.on_in_sync()

    def _retry(self) -> None:
        # A node that is no longer a slot's primary refuses this node's records of it, so such a job would retry for good.
        for source, job in list(self._jobs.items()):
            if job.has_retried and without(job.slot_set, self._missing.get(source, 0)):
                job.abort()
        self._refresh(self._ring.view)

    def _job_done(self, job: SyncJob, in_sync: bool) -> None:
        source = job.node_id
        self._jobs.pop(source, None)
        requested = without(self._in_flight.pop(source, 0), self._unmet())
        missing = self._missing.get(source, 0)
        if in_sync and missing:
            self._in_sync[source] = self._in_sync.get(source, 0) | missing & requested
            self._missing[source] = without(missing, requested)
            if not self._missing[source]:
                del self._missing[source]
            self._request_missing()
            if not self._missing:
                self.on_complete()
