"""Background repair: a primary finds the keys in which a replica in sync differs from it, and overwrites them in a unit.

It compares its slots once per `replication.repair_interval`: first many slots with one joint digest, then fewer, then each.
Writes in flight make slots differ briefly. So the replica names the keys only if a slot differs again a second later, and those
that were written in between are left out. The stores that are empty on both nodes cost one request together.
"""

from collections import deque
from functools import partial
from itertools import batched, compress
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple

from hypercache.errors import HyperCacheError, MessageTooLargeError
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.replication.sync._limits import (
    REPAIR_DOUBT_SECONDS,
    REPAIR_JOINT_SLOTS_COUNT,
    REPAIR_LOOK_SECONDS,
    REPAIR_PART_SLOTS_COUNT,
    REPAIR_RECORDS_COUNT,
    REPAIR_SUSPECTS_MAX_COUNT,
    REPAIR_TICK_SECONDS,
)
from hypercache.replication.sync._used_stores import USED_STORES_REQUEST, used_stores_in
from hypercache.replication.sync.diff import differing_keys, slot_diff_request
from hypercache.replication.sync.pulls import batch
from hypercache.slots import SLOTS, numbered, slots_in
from hypercache.wire import Extension, More
from hypercache.wire.messages import DigestRequest, DigestResponse, JointDigest, SlotDiffResponse, SlotDigest

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.retention import TombstoneRetention
    from hypercache.ring import View
    from hypercache.store import Store
    from hypercache.wire import Message


class _Chunk(NamedTuple):
    """Some slots to compare with a member."""

    step: Callable[[_Chunk], int]  # sends the request, and returns its cost in records
    node_id: int
    store: Store
    slots: Sequence[int]
    since: int = 0  # the store's latest stamp when the slots first differed; 0 if they have not


class Repair:
    """Compares this node's primary slots with their other replicas. A ring change ends the round.

    Args:
        drop: takes a member out of sync, so that it catches up.
        interval: the duration of a round, in seconds.
        may_run: returns whether this node serves all its slots, and the members support the repair.

    Attributes:
        rounds: number of rounds started.
        repaired: number of times that keys of a slot were overwritten.
    """

    def __init__(
        self,
        anti_entropy: AntiEntropy,
        retention: TombstoneRetention,
        drop: Callable[[int, str], None],
        *,
        interval: float,
        may_run: Callable[[], bool],
    ) -> None:
        self.rounds = self.repaired = 0
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._clock = anti_entropy.clock
        self._retention = retention
        self._drop = drop
        self._interval = interval
        self._may_run = may_run
        self._began = -inf  # the start of this round
        self._chunks: deque[_Chunk] = deque()
        self._total = self._queued = 0  # the slots of this round, and those in `_chunks`
        self._suspects: deque[tuple[float, _Chunk]] = deque()  # each with the time when it is due
        self._in_flight = 0
        self._batches: dict[int, list[tuple[int, ...]]] = {}  # by slot set, until the ring changes
        self._idle = idle_detector_of(self._clock)
        self._task = PeriodicTask(self._tick, self._clock, rests=True)
        self._timer: Any = None
        self._replicator.ring.changed.subscribe(self._ring_changed)

    def start(self) -> None:
        """Start the rounds."""
        self._task.start(REPAIR_LOOK_SECONDS, now=False)

    def stop(self) -> None:
        """Stop the rounds."""
        self._task.stop()
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _ring_changed(self, old: View, new: View) -> None:
        self._chunks, self._suspects, self._batches, self._queued = deque(), deque(), {}, 0

    # Rounds

    def _tick(self) -> None:
        """Do the next slice of work, but only once earlier requests are answered: more would only queue at a busy member."""
        if (self._in_flight or self._do_some()) and (self._timer is None or not self._timer.active()):
            self._timer = self._clock.callLater(REPAIR_TICK_SECONDS, self._tick)

    def _do_some(self) -> bool:
        """Do a slice of the work that is due. Return whether there was any."""
        now = self._clock.seconds()
        if not self._may_run() or self._replicator.changes.script_suspended():
            return False
        if now >= self._began + self._interval and not self._chunks:
            self._begin(now)
            return True
        # An idle node does not pace the round, so that it wakes the members only briefly.
        left = 0.0 if self._idle.is_on else max(0.0, self._total * (1 - (now - self._began) / self._interval))
        cost = 0
        while cost < REPAIR_RECORDS_COUNT:
            if self._suspects and self._suspects[0][0] <= now:
                _, chunk = self._suspects.popleft()
            elif self._queued > left:
                chunk = self._chunks.popleft()
                self._queued -= len(chunk.slots)
            else:
                break
            if not cost:
                # The members must have the changes that the digests include.
                self._replicator.request_acks()
            cost += 1 + chunk.step(chunk)
        return cost > 0

    def _begin(self, now: float) -> None:
        self.rounds, self._began, self._total = self.rounds + 1, now, 0
        ring = self._replicator.ring.view
        led = {name: slots for name, slots in self._replicator.led_slots(ring).items() if slots}
        for node_id in sorted(ring.live.intersection(ring.other_nodes())) if led else ():
            self._ask(node_id, USED_STORES_REQUEST, partial(self._plan, node_id, led))

    def _plan(self, node_id: int, led: dict[str, int], response: Message) -> None:
        """Queue the slots that a member holds, in the stores that it or this node uses."""
        ring, used = self._replicator.ring.view, used_stores_in(response)
        for name in led:
            if (used is not None and name in used) or not self._anti_entropy.is_empty(name):
                store = self._anti_entropy.keyspace.by_name(name, create=True)
                slots = led[name] & ring.of(name).table.slots_with(node_id, self._replicator.count_of(name))
                if slots not in self._batches:
                    self._batches[slots] = list(batched(slots_in(slots), REPAIR_JOINT_SLOTS_COUNT, strict=False))
                if store is not None:
                    self._chunks += (_Chunk(self._compare_jointly, node_id, store, each) for each in self._batches[slots])
                    self._queued += slots.bit_count()
        self._total = self._queued

    def _queue_first(self, chunk: _Chunk, step: Callable[[_Chunk], int], slots: Sequence[int]) -> None:
        self._chunks.appendleft(chunk._replace(step=step, slots=slots))
        self._queued += len(slots)

    def _ask(self, node_id: int, request: Message, handle: Callable[[Any], None], stored: int = 0) -> None:
        """Send a request, unless the member lags. ``handle`` gets the response or the error, if the ring is still the same."""
        link, ring = self._replicator.link_to(node_id), self._replicator.ring.view
        if link is None or not link.usable or not link.writable or self._replicator.lags(node_id):
            return

        def on_response(number: int, response: object) -> None:
            self._in_flight -= 1
            if ring is self._replicator.ring.view:
                handle(response)

        try:
            link.ask(request, on_response, extension=Extension(stamp=stored, more=More(view=ring.version)))
        except MessageTooLargeError:
            self._drop(node_id, "differs in a slot that has too many keys to list")
        except HyperCacheError:
            # The next round compares the slots.
            return
        else:
            self._in_flight += 1

    # The steps

    def _compare_jointly(self, chunk: _Chunk) -> int:
        def on_response(response: object) -> None:
            if isinstance(response, DigestResponse) and response.slots != b"\0":
                self._split(chunk)

        store, slots = chunk.store, chunk.slots
        digest = store.joint_digest(slots, REPAIR_RECORDS_COUNT)
        if digest is None:
            self._split(chunk)
        else:
            self._ask(chunk.node_id, JointDigest(digest, store.name, numbered(slots)), on_response, self._retention.report(store))
        # An idle node compares a whole store in one slice.
        return len(slots) * REPAIR_RECORDS_COUNT // SLOTS if self._idle.is_on and digest is not None else REPAIR_RECORDS_COUNT // 4

    def _split(self, chunk: _Chunk) -> None:
        """Queue slots that differ, or have too many records to hash at once, in smaller parts."""
        step = self._compare_jointly if len(chunk.slots) > REPAIR_PART_SLOTS_COUNT else self._compare_singly
        for slots in batched(chunk.slots, REPAIR_PART_SLOTS_COUNT, strict=False):
            self._queue_first(chunk, step, slots)

    def _compare_singly(self, chunk: _Chunk) -> int:
        def on_response(response: object) -> None:
            differing = list(compress(slots, response.slots)) if isinstance(response, DigestResponse) else []
            if chunk.since:
                self._suspects.extendleft((0.0, chunk._replace(step=self._list_keys, slots=(slot,))) for slot in differing)
            elif differing and len(self._suspects) < REPAIR_SUSPECTS_MAX_COUNT:
                suspect = chunk._replace(slots=differing, since=store.stamp or 1)
                self._suspects.append((self._clock.seconds() + REPAIR_DOUBT_SECONDS, suspect))

        store = chunk.store
        slots = batch(chunk.slots, len(chunk.slots), REPAIR_RECORDS_COUNT, store.digest_cost)
        if rest := chunk.slots[len(slots) :]:
            self._queue_first(chunk, self._compare_singly, rest)
        cost = sum(map(store.digest_cost, slots)) + 4 * len(slots)
        digests = tuple([SlotDigest(slot, store.slot_digest(slot)) for slot in slots])
        self._ask(chunk.node_id, DigestRequest(False, store.name, digests), on_response, self._retention.report(store))
        return cost

    def _list_keys(self, chunk: _Chunk) -> int:
        def on_response(response: object) -> None:
            is_unchanged = self._anti_entropy.keyspace.stores.get(store.name) is store and store.floor <= chunk.since
            if isinstance(response, SlotDiffResponse) and is_unchanged and not self._replicator.changes.script_suspended():
                keys = [key for key in differing_keys(store, slot, response) if store.last_stamp(key) <= chunk.since]
                self.repaired += bool(keys)
                self._replicator.overwrite(store.name, sorted(keys))

        store, (slot,) = chunk.store, chunk.slots
        self._ask(chunk.node_id, slot_diff_request(store, slot), on_response)
        return store.count_in_slot(slot) + REPAIR_PART_SLOTS_COUNT // 4
