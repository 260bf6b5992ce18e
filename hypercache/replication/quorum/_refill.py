"""Refills a new primary's slots from the storage tier after an accepted loss, before it serves them (docs/internals/quorum.md).

The primary reads from all reachable storage nodes, one of which must be complete. A plan waits for the refill.
"""

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from hypercache.limits import STORAGE_RETRY_SECONDS, STORAGE_SCANS_COUNT
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.replication.quorum.model.takeover import Refill
    from hypercache.replication.quorum.primary import QuorumPrimary
    from hypercache.store.replica import TierRecord


class Refiller:
    """Executes the `Refill` effects, one batch of slots at a time.

    A slot's records are applied in the step that settles its epoch. A part of them would look like unacknowledged writes to a later
    takeover, which deletes those.
    """

    def __init__(self, primary: QuorumPrimary) -> None:
        self.is_failing = False  # whether the last read has failed
        self._primary = primary
        self._due: dict[int, None] = {}
        self._is_reading = False
        self._retry_at = 0.0

    def add(self, slots: Iterable[int]) -> None:
        """Queue slots whose epochs wait for a refill."""
        self._due.update(dict.fromkeys(slots))

    def send(self, now: float) -> None:
        """Read the next batch, if one is due."""
        primary = self._primary
        while self._due and not self._is_reading and now >= self._retry_at:
            requested: dict[int, Refill] = {}
            for slot in list(islice(self._due, STORAGE_SCANS_COUNT)):
                del self._due[slot]
                if (refill := self._refill_of(slot)) is not None:
                    requested[slot] = refill
            if requested:
                assert primary.store.backing is not None
                self._is_reading = True
                primary.store.backing.read_slots(list(requested), partial(self._on_read, requested))

    def _refill_of(self, slot: int) -> Refill | None:
        epoch = self._primary.epochs.get(slot)
        return None if epoch is None else epoch.refill

    def _on_read(self, requested: dict[int, Refill], records: Sequence[TierRecord] | None) -> None:
        primary, store = self._primary, self._primary.store
        self._is_reading, self.is_failing = False, records is None
        if records is None:
            self.add(requested)
            self._retry_at = primary.now() + STORAGE_RETRY_SECONDS
            return
        # A takeover that has begun again asks again.
        current = {slot: refill for slot, refill in requested.items() if self._refill_of(slot) is refill}
        for key, value, deadline, stamp in records:
            refill, is_known = current.get(slot_of(key)), store.last_stamp(key)
            if refill is None or (is_known and refill.has_survivor):
                continue
            if value is not None:
                store.apply_put(key, value, deadline, stamp)
            elif is_known:
                store.apply_delete(key, stamp)
            else:
                # The next write must be later than the tier's tombstone.
                store.observe(stamp)
        for epoch, slots in primary.epoch_groups.sorted(current).items():
            primary.deliver(epoch, slots, lambda each: each.refilled(primary.now()))
        primary.schedule_send()
