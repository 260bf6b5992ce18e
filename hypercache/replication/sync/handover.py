"""Slot handover from a live primary: this node serves a slot only once it has all writes that the old primary accepted.

A committed change reaches each member at a different time. The old primary accepts writes until it learns that it was replaced, and
the last of them are in flight for a while after that. The new primary therefore sends a HandoverLagRequest. The old one responds
when it has applied the same ring and every change is acknowledged (`hypercache.replication.sync.handover_source`).
That suffices for a slot already synced with the old primary (`CatchUp`), which includes all slots moved by a plan, so
commands on these slots wait for one round trip. Other slots are compared, and served batch by batch.

The response names the other replicas that may lack the old primary's last writes. This node sends them those writes before its own,
because its transactions build on them (`Failover.pass_on`). If the old primary lost the slots before it had taken them over, the
response also names the nodes that it was waiting for, and this node waits for them in its place.

The slots of a primary that has failed wait for `hypercache.replication.sync.failover` instead.

If no replica of a slot is in sync, any of them may hold the only copy of a key. The primary then treats every other replica as an
old primary, so that an empty node does not answer for keys that another node holds.

After `HANDOVER_MAX_SECONDS` without progress, an old primary that has stepped down and has not responded gets a failover. Otherwise
this node steps down. Only if no other replica is in sync does it serve the records that it has. The time in which this node
holds its slots does not count, nor does that before a Raft election. An elected primary that has no memory for the other
copies, and can get none, serves at once.

An unsharded store is served all or nothing. Otherwise a script could write, and then reach a slot that is not served yet.
A comparison would block all of it, so a replica that is in sync takes it over as soon as it has acknowledged the last change.
"""

from functools import partial, reduce
from operator import or_
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.cluster_state._holders import Holders
from hypercache.errors import HyperCacheError
from hypercache.listeners import Listeners
from hypercache.replication._limits import HANDOVER_MAX_SECONDS, MARK_DOWN_SUSPICIONS_COUNT
from hypercache.replication.sync._limits import HANDOVER_RETRY_SECONDS
from hypercache.replication.sync.handover_source import STILL_SENDING, lagging_in, unfinished_in
from hypercache.ring import NO_NODE
from hypercache.slots import SLOTS, first_of, without
from hypercache.wire import Extension, More
from hypercache.wire.messages import HandoverLagRequest, HandoverLagResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.errors import RequestError
    from hypercache.replication.stream.replicator import Ring
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.catch_up import CatchUp
    from hypercache.replication.sync.failover import Failover
    from hypercache.replication.sync.job import SyncJob
    from hypercache.ring import View
    from hypercache.wire import Message

_log = Logger()
_SLOTS_PER_BATCH: Final = 1024
"""Slots per comparison. Each batch is served as soon as it is in sync."""


class Handover:
    """The slots whose primary is this node according to the ring, but which it does not serve yet.

    Args:
        stores: returns the stores that ``ring`` places.
        store: one of the stores whose own view ``ring`` shows; empty for the sharded stores.
        suspicion_seconds: returns after how long a silence a member or this node is suspected.

    Attributes:
        waiting: 1 for each such slot; None if there are none. It is replaced on each change, never modified.
        changed: callbacks, called when `waiting` is replaced, unless a ring change notification is about to follow.
        received: called with an old primary and the slots of which this node has got all its writes, before it serves them.
        stuck: called when `is_stuck` may have become true.
        taken: number of slots taken over from other nodes.
        compared: how many of those needed a comparison.
        given_up: number of slots served without a response from the old primary.
        holding: whether all slots are waiting, between `hold` and `release`.
    """

    def __init__(
        self,
        ring: Ring,
        anti_entropy: AntiEntropy,
        catching_up: CatchUp,
        failover: Failover,
        *,
        clock: IReactorTime,
        stores: Callable[[], list[str]],
        store: str = "",
        suspicion_seconds: Callable[[int], float] = lambda node_id: 0.0,
    ) -> None:
        self.waiting: bytearray | None = None
        self.changed: Listeners[[]] = Listeners()
        self.received: Listeners[[int, int]] = Listeners()
        self.stuck: Listeners[[]] = Listeners()
        self.taken = 0
        self.compared = 0
        self.given_up = 0
        self.holding = False
        self._ring = ring
        self._stores = stores
        self._store = store
        self._suspicion_seconds = suspicion_seconds
        self._anti_entropy = anti_entropy
        self._catching_up = catching_up
        self._failover = failover
        self._clock = clock
        # By old primary: the slots that wait for it (`slots_in`), the timeout timer, and the request or job in flight.
        self._by_source: dict[int, int] = {}
        self._timeouts: dict[int, Any] = {}
        self._requests: dict[int, int] = {}
        self._jobs: dict[int, SyncJob] = {}
        self._retries: dict[int, Any] = {}
        self._lagging: dict[int, dict[int, int]] = {}  # by old primary, `lagging_in` of its response
        self._overdue: set[int] = set()  # the old primaries whose timer has expired
        # The old primary of an unsharded store, if both it and this node were in sync, so that no comparison is needed.
        self._followed = NO_NODE
        # By old primary: the slots that this node has lost while they waited for it, and those for which a later one has named it.
        self._unfinished: dict[int, int] = {}
        self._named: dict[int, int] = {}
        ring.changed.subscribe(self._ring_changed)

    @property
    def awaited(self) -> int:
        """The slots that wait for another node, as a bit set, whether or not all are held."""
        return reduce(or_, self._by_source.values(), 0)

    @property
    def is_stuck(self) -> bool:
        """Whether this node must step down, so that another replica in sync serves the slots."""
        return any(map(self._has_substitute, self._overdue))

    def by_source(self) -> dict[int, int]:
        """Return the slots that wait for each node."""
        return dict(self._by_source)

    def succeeds(self, source: int) -> bool:
        """Return True if this node waits for slots that the ring has moved here from a member."""
        return bool(self._by_source.get(source))

    def unfinished(self, successor: int) -> set[int]:
        """Return the nodes that this node was still waiting for when it lost slots that a member has now."""
        return {source for source, slots in self._unfinished.items() if slots & self._ring.view.served_by((successor,))}

    def needs_response(self, source: int) -> bool:
        """Return True if an old primary that has stepped down may yet name nodes to wait for."""
        view = self._ring.view
        return view.own_id in view.live and source not in self._lagging and not self._failover.has_stepped_back(source)

    def excuse(self, source: int, slots: int) -> None:
        """Stop waiting for a node in some slots, because it has no write there that counts."""
        self._complete(source, slots)

    def inherit(self, other: Handover) -> None:
        """Wait for the same slots as the handover that was responsible for the stores until now."""
        self._by_source = dict(other._by_source)
        self._unfinished, self._named = dict(other._unfinished), dict(other._named)
        self._followed = other._followed
        self._refresh()
        for source in self._by_source:
            self._schedule_retry(source)

    def hold(self) -> None:
        """Make commands on all slots wait until `release`: the view may be outdated, and peers may have closed their links."""
        self.holding = True
        self._publish()

    def release(self) -> None:
        """End `hold`."""
        self.holding, self._followed = False, NO_NODE
        self._extend(*self._timeouts)
        self._publish()

    def restart_timers(self) -> None:
        """Give the old primaries their full time again, because a new Raft leader needs it to mark them down."""
        self._overdue.clear()
        self._extend(*self._timeouts)

    def failed_over(self, source: int, *, in_sync: bool) -> None:
        """Stop waiting for the failover of an old primary. If no replica was in sync and it is back, take the slots from it."""
        view = self._ring.view
        if in_sync or source not in view.live | view.syncing:
            self._settle(source, self._by_source.get(source, 0))
        else:
            self._begin(source)

    def _ring_changed(self, old: View, new: View) -> None:
        """Find the slots that this node has gained, and their old primaries."""
        failed = self._failover.pending_views()
        own, up = new.own_id, new.live | new.syncing | failed.keys()
        owned, before = new.served_by((own,)), self._by_source
        gained = owned and without(owned, old.served_by((own,)))
        added = self._old_primaries(old, new, gained) if gained else {}
        if gained or own not in new.live:
            self._followed = _followed_primary(old) if new.unsharded and own in new.live else NO_NODE
        known = _unsynced_replicas(old)
        for source, slots in _unsynced_replicas(new).items():
            added[source] = added.get(source, 0) | without(slots, known.get(source, 0))
        for source, view in failed.items():
            # They may have had another primary since, or none. The failed node may not have handed over its other slots either.
            last = view.of(self._store)
            added[source] = (
                added.get(source, 0) | owned & last.served_by((source,)) | gained & last.shared_with(source, last.table.length)
            )
        sources = (before.keys() | added.keys()) & up - {own}
        self._by_source = {source: slots for source in sources if (slots := before.get(source, 0) & owned | added.get(source, 0))}
        lost = {source: without(self._unfinished.get(source, 0) | before.get(source, 0), owned) for source in up}
        self._unfinished = {source: slots for source, slots in lost.items() if slots}
        self._named = {
            source: without(slots, gained | added.get(source, 0)) for source, slots in self._named.items() if source in up
        }
        if self._by_source != before or new.unsharded != old.unsharded:
            self._refresh()
        for source in sorted(sources):
            if added.get(source):
                self._begin(source)

    def _old_primaries(self, old: View, new: View, gained: int) -> dict[int, int]:
        """Split slots by their old primary. A store with fewer replicas had another primary if none of them was in sync."""
        found = old.by_primary(gained)
        for count in self._anti_entropy.replica_counts(self._stores()):
            for source in old.syncing.intersection(old.acting(count)):
                found[source] = found.get(source, 0) | gained & old.served_by((source,), count) & new.has(count)
        return found

    def _begin(self, source: int) -> None:
        """Send a HandoverLagRequest to an old primary."""
        retry = self._retries.pop(source, None)
        if retry is not None and retry.active():
            retry.cancel()
        # A slot may have moved back and returned since, so earlier requests no longer count.
        self._requests.pop(source, None)
        self._jobs.pop(source, None)
        self._lagging.pop(source, None)
        slots = self._by_source.get(source, 0)
        if not slots or source in self._failover.pending:
            return
        if source not in self._timeouts:
            self._start_timer(source, 0)
        link = self._anti_entropy.replicator.link_to(source)
        if link is None:
            self._schedule_retry(source)
            return
        extension = Extension(more=More(view=self._ring.view.version))
        on_response = partial(self._on_response, source, slots)
        try:
            self._requests[source] = link.ask(HandoverLagRequest(), on_response, timeout=HANDOVER_MAX_SECONDS, extension=extension)
        except HyperCacheError:
            self._schedule_retry(source)

    def _schedule_retry(self, source: int) -> None:
        if source not in self._retries and source in self._by_source:
            self._retries[source] = self._clock.callLater(HANDOVER_RETRY_SECONDS, self._begin, source)

    def _on_response(self, source: int, slots: int, number: int, response: Message | RequestError) -> None:
        if self._requests.get(source) != number:
            return
        if not isinstance(response, HandoverLagResponse):
            if response == STILL_SENDING:
                self._extend(source)
            self._schedule_retry(source)
            return
        self._lagging[source] = lagging_in(response)
        self._await_named(unfinished_in(response), slots & self._by_source.get(source, 0))
        is_followed = source == self._followed and self._failover.has_complete_units(source)
        has_sent_all = response.has_sent_all and not self._failover.has_restarted(source)
        if has_sent_all and (is_followed or self._failover.has_stepped_back(source)):
            self.taken += self._complete(source, slots)
        elif has_sent_all:
            self.taken += self._complete(source, slots & self._catching_up.slots_synced_with(source))
            if source in self._named and self._failover.has_complete_units(source):
                self._complete(source, slots & self._named[source])
        if source in self._by_source and source not in self._ring.view.live:
            # It may be excused now (`needs_response`).
            self.changed()
        self._compare(source)

    def _await_named(self, sources: set[int], slots: int) -> None:
        """Make slots that wait for their old primary also wait for the nodes that it has named, once for each node.

        This node was a replica when those were the primaries, so it lacks only the changes that are queued for it.
        """
        view = self._ring.view
        others = (view.live | view.syncing) - {view.own_id, *self._failover.failed} if view.own_id in view.live else set()
        for source in sorted(sources & others):
            awaited, named = self._by_source.get(source, 0), self._named.get(source, 0)
            if added := without(slots, awaited | named):
                self._by_source[source], self._named[source] = awaited | added, named | added
                self._begin(source)

    def _compare(self, source: int) -> None:
        """Sync the next batch of slots that were not already synced with the old primary."""
        slots = first_of(self._by_source.get(source, 0), _SLOTS_PER_BATCH)
        if slots and source not in self._jobs:
            self._jobs[source] = self._anti_entropy.sync(source, slots, self._compared, stores=self._stores(), urgent=True)

    def _compared(self, job: SyncJob, in_sync: bool) -> None:
        source = job.node_id
        if self._jobs.get(source) is not job:
            return
        del self._jobs[source]
        if job.is_out_of_memory and self._may_give_up(source):
            self._give_up(source, "this node has no memory for the copy of node {id}: serving {count} slots from local data")
            return
        if not in_sync:
            self._schedule_retry(source)
            return
        self._extend(source)
        count = self._complete(source, job.slot_set)
        self.taken += count
        self.compared += count
        self._compare(source)

    def _start_timer(self, source: int, pulled: int) -> None:
        records = self._anti_entropy.records
        self._timeouts[source] = self._clock.callLater(self._max_seconds(source), self._time_out, source, pulled, records)

    def _extend(self, *sources: int) -> None:
        """Start the running timers of some old primaries again."""
        for source in self._timeouts.keys() & sources:
            self._timeouts[source].reset(self._max_seconds(source))

    def _max_seconds(self, source: int) -> float:
        return max(HANDOVER_MAX_SECONDS, MARK_DOWN_SUSPICIONS_COUNT * self._suspicion_seconds(source))

    def _time_out(self, source: int, pulled: int, records: int) -> None:
        """End the wait for an old primary, unless it is busy or the job has made progress.

        ``pulled`` and ``records`` are the job's slots and the node's synced records when the timer started.
        """
        job, link = self._jobs.get(source), self._anti_entropy.replicator.link_to(source)
        if not self._may_give_up(source) or (link is not None and self._clock.seconds() < link.busy_until):
            self._start_timer(source, pulled)
            return
        # The old primary serves a pull within its rate limit, so that one pull can outlast the timer.
        if job is not None and (job.pulled not in (0, pulled) or (job.is_pulling and self._anti_entropy.records != records)):
            self._start_timer(source, job.pulled)
            return
        if source not in self._lagging and self.succeeds(source) and self._failover.replace(source):
            _log.warn("node {id} did not hand over its slots in time; they fail over", id=source)
            self._start_timer(source, pulled)
            return
        if self._has_substitute(source):
            _log.warn("this node cannot take over the slots of node {id}; it steps down for a replica in sync", id=source)
            self._overdue.add(source)
            self._start_timer(source, pulled)
            self.stuck()
            return
        self._give_up(source, "node {id} did not hand over {count} slots in time: serving them from local data")

    def _may_give_up(self, source: int) -> bool:
        # A failover has no time limit, and may have added the old primary's other slots.
        return not self.holding and source not in self._failover.pending

    def _give_up(self, source: int, warning: str) -> None:
        count = self._settle(source, self._by_source.get(source, 0))
        self.given_up += count
        _log.warn(warning, id=source, count=count)

    def _has_substitute(self, source: int) -> bool:
        """Return True if this node can step down, and a slot that waits for an old primary has another replica in sync."""
        view, slots = self._ring.view, self._by_source.get(source, 0)
        if view.own_id not in view.live:
            return False
        others = view.live - {view.own_id}
        return bool(slots & Holders(view.table, view.table.length).held_by(others))

    def _complete(self, source: int, slots: int) -> int:
        """Like `_settle`, for slots of which this node has all writes of that node."""
        awaited, view = self._by_source.get(source, 0), self._ring.view
        completed = slots & awaited
        # A transaction of an unsharded store may span the batches.
        if completed and self._lagging.get(source) and (completed == awaited or not view.unsharded):
            served = view.served_by((view.own_id,)) if view.unsharded else completed
            self._failover.pass_on(source, self._lagging[source], self._stores(), served)
        self.received(source, completed)
        return self._settle(source, slots)

    def _settle(self, source: int, slots: int) -> int:
        """Stop waiting for a node in some slots (`slots_in`); return how many of them waited for it."""
        settled = slots & self._by_source.get(source, 0)
        if settled:
            # The other replicas may still lack the old primary's last writes, which a failover or `pass_on` has queued.
            self._anti_entropy.replicator.note_flush()
            self._by_source[source] ^= settled
            if not self._by_source[source]:
                del self._by_source[source]
            self._publish()
        return settled.bit_count()

    def _publish(self) -> None:
        self._refresh()
        self.changed()

    def _refresh(self) -> None:
        """Update `waiting` and cancel the timers of nodes that are no longer awaited."""
        for timers in (self._timeouts, self._retries):
            for source in timers.keys() - self._by_source.keys():
                timer = timers.pop(source)
                if timer.active():
                    timer.cancel()
        self._overdue &= self._by_source.keys()
        self._lagging = {source: each for source, each in self._lagging.items() if source in self._by_source}
        waiting = self.awaited
        if self.holding or (waiting and self._ring.view.unsharded):
            self.waiting = bytearray(b"\1" * SLOTS)
        else:
            self.waiting = bytearray(waiting.to_bytes(SLOTS)) if waiting else None


def _followed_primary(view: View) -> int:
    """Return the primary of an unsharded store if it and this node are replicas that are in sync, otherwise `NO_NODE`."""
    primary = view.primaries[0]
    is_replica = view.unsharded and view.own_id in view.holders(0, view.table.length)
    return primary if is_replica and {primary, view.own_id} <= view.live else NO_NODE


def _unsynced_replicas(view: View) -> dict[int, int]:
    """Return, by other replica, the slots that this node is the primary of only because no replica is in sync."""
    owned = int.from_bytes(view.owned) if view.own_id in view.syncing else 0
    return {node: owned & view.shared_with(node, view.table.length) for node in view.syncing - {view.own_id}} if owned else {}
