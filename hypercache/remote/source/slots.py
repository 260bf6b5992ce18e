"""Which slots of a store the standby is known to follow, and the comparison that gets the others there.

All attributes are slot sets (`hypercache.slots.slots_in`). A new slot goes through these steps:

    due --digest--> equal: ready
                    the standby has no records: missing, and ready once all other slots are
                    otherwise: differing --summary--> ready, with the keys that differ
    ready --its keys are put into a unit--> streaming

A query describes the source as of its unit. So a slot's changes are *recorded* from its query on. Repair runs the same queries on
slots that stream. Those are exact, because the standby answers after it has applied all earlier changes.

Missing slots wait for the others, so that deletions can make room. A slot with a large share of its store's keys is sent last, so
that the source's evictions arrive before the keys for which they made room.
"""

from typing import TYPE_CHECKING, NamedTuple

from hypercache.remote._limits import (
    REMOTE_LARGE_SLOT_SHARE,
    REMOTE_STEP_DIGESTS_COUNT,
    REMOTE_STEP_HASHED_COUNT,
    REMOTE_STEP_LISTED_COUNT,
    REMOTE_STEP_SUMMARIES_COUNT,
)
from hypercache.remote.messages import HASH_BYTES, STAMP_BYTES, Query
from hypercache.replication.sync.pulls import batch
from hypercache.slots import flags_of, numbered, numbers_in, slots_in

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.remote.messages import Finding
    from hypercache.store import Store


class QueriedSlots(NamedTuple):
    """The slots of a query in flight."""

    digests: int
    summaries: int
    new: int  # those that were neither ready nor streaming


class SlotStates:
    """The slots of one store of which this node is the primary."""

    def __init__(self) -> None:
        self.assigned = 0
        self.streaming = 0  # the standby equals the source once it has the units in flight and the keys that wait
        self.ready = 0  # the same, with the keys that are held back
        self.missing = 0  # the ready slots of which the standby needs all keys
        self.recorded = 0  # the slots whose changed keys are held back
        self._due = 0
        self._differing = 0
        self._postponed = 0  # missing slots that are not ready yet

    @property
    def syncing(self) -> int:
        """The slots that do not stream."""
        return 0 if self.assigned == self.streaming else self.assigned & ~self.streaming

    @property
    def has_queries(self) -> bool:
        """Whether slots wait to be compared."""
        return bool(self._due or self._differing)

    def assign(self, slots: int) -> None:
        """Forget the slots that have left, and compare the new ones. No query may be in flight."""
        self._due = (self._due | ~self.assigned) & slots
        self.assigned = slots
        self.streaming &= slots
        self.ready &= slots
        self.missing &= slots
        self.recorded &= slots
        self._differing &= slots
        self._postponed &= slots
        self._end_postponement()

    def reset(self) -> None:
        """Assume nothing about the standby. The results of the queries in flight must be ignored."""
        slots = self.assigned
        self.assign(0)
        self.assign(slots)

    def repair(self) -> None:
        """Compare the slots that stream."""
        self._due |= self.streaming & ~self._differing

    def put_off(self, slots: int) -> None:
        """Note that all keys which the standby lacks in some slots are held back."""
        self.streaming &= ~slots
        self.missing &= ~slots
        self.ready |= slots
        self.recorded |= slots

    def stream(self, slots: int) -> None:
        """Note that a unit has the remaining keys of some slots."""
        self.streaming |= slots
        self.ready &= ~slots
        self.missing &= ~slots
        self.recorded &= ~slots

    def next_query(self, store: Store | None, unserved: int, *, may_list: bool) -> tuple[Query, QueriedSlots] | None:
        """Return the next query, if there is one. Without ``may_list`` it has no summaries, whose results need memory."""
        query, digests, summaries = Query(), 0, 0
        if due := self._due & ~unserved:
            used = 0 if store is None else due & int.from_bytes(store.table.slots(False))
            if store is not None:
                some = batch(slots_in(used), REMOTE_STEP_DIGESTS_COUNT, REMOTE_STEP_HASHED_COUNT, store.count_in_slot)
                query.digests = {slot: store.slot_digest(slot) for slot in some}
            query.empty = numbered(slots_in(due & ~used))
            digests = due & ~used | flags_of(query.digests)
        elif may_list and (differing := self._differing & ~unserved):
            count_in = None if store is None else store.count_in_slot
            ordered = slots_in(differing) if store is None else large_last(store, differing)
            some = batch(ordered, REMOTE_STEP_SUMMARIES_COUNT, REMOTE_STEP_LISTED_COUNT, count_in)
            query.summaries = {slot: b"" if store is None else _summary_of(store, slot) for slot in some}
            summaries = flags_of(some)
        else:
            return None
        self._due &= ~digests
        self._differing &= ~summaries
        new = (digests | summaries) & ~self.streaming & ~self.ready
        self.recorded |= new
        return query, QueriedSlots(digests, summaries, new)

    def requeue(self, queried: QueriedSlots) -> None:
        """Note that a query will get no answer."""
        self._due |= queried.digests
        self._differing |= queried.summaries
        self.recorded &= ~queried.new

    def answer(self, queried: QueriedSlots, findings: Sequence[Finding]) -> None:
        """Apply the answers of the standby's primaries."""
        missing = queried.digests & flags_of(slot for each in findings for slot in numbers_in(each.missing))
        differing = queried.digests & flags_of(slot for each in findings for slot in numbers_in(each.differing))
        self._postponed |= missing & queried.new
        self.ready |= queried.new & ~(missing | differing)
        self.recorded &= ~(queried.new & (missing | differing))
        self._differing |= differing | missing & ~queried.new
        self._end_postponement()

    def _end_postponement(self) -> None:
        """Make the missing slots ready. Ahead of the deletions in other slots, they could fill the standby's memory for good."""
        if self._postponed and self.syncing == self.ready | self._postponed:
            self.ready |= self._postponed
            self.missing |= self._postponed
            self._postponed = 0


def large_last(store: Store, slots: int) -> Iterator[int]:
    """Yield slots in the order in which to compare and send them. The deletions in the others make room for the large ones."""
    large = []
    for slot in slots_in(slots):
        if store.count_in_slot(slot) * REMOTE_LARGE_SLOT_SHARE > store.count:
            large.append(slot)
        else:
            yield slot
    yield from sorted(large, key=store.count_in_slot)


def _summary_of(store: Store, slot: int) -> bytes:
    return b"".join([key_hash.to_bytes(HASH_BYTES) + stamp.to_bytes(STAMP_BYTES) for key_hash, stamp in store.table.stamps(slot)])
