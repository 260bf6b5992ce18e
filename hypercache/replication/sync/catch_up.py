"""What this node must get in sync before it may speak for its slots: after a start, and for what a plan gives it.

A node that returns takes writes, but is no primary until it is in sync (consistency.md, rule 6). What it lacks comes from the
acting primary of each slot, by `hypercache.replication.sync.anti_entropy`. From then on it is told every change; so the slots of
which it
becomes the primary later pass to it without being compared again (`hypercache.replication.sync.handover`).

If no replica of a slot is in sync, the acting primary may be empty. The slot is then compared with every reachable replica.
"""

from __future__ import annotations

from functools import reduce
from itertools import islice
from operator import or_
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from twisted.logger import Logger

from hypercache.limits import ANTI_ENTROPY_RETRY_FIRST_SECONDS
from hypercache.ring import NOBODY, moved_slots
from hypercache.slots import flags_of, slots_in

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.replication.stream.replicator import Ring
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.job import SyncJob
    from hypercache.ring import View

_log = Logger()
_SLOTS_AT_ONCE: Final = 4096
"""So many slots are one piece of work: it is done again as a whole when the member that they come from goes away."""


class _Seen(NamedTuple):
    """What was looked at."""

    view: View
    agreed: View
    syncing: bool
    unsynced: frozenset[int]  # the other nodes that are there and not in sync

    def is_as(self, other: _Seen) -> bool:
        """Say whether all that matters here is as it was."""
        view, before = self.view, other.view
        return (
            (self.syncing, self.unsynced) == (other.syncing, other.unsynced)
            and self.agreed.live == other.agreed.live
            and (view.table, view.pending) == (before.table, before.pending)
            and view.primaries == before.primaries
            and self.agreed.primaries == other.agreed.primaries
        )


class CatchUp:
    """The slots of this node that are not in sync yet, and what is done about them.

    Attributes:
        on_in_sync: called when this node, which was not in sync since its start, is.
    """

    def __init__(self, ring: Ring, anti_entropy: AntiEntropy, *, clock: Any) -> None:
        self.on_in_sync: Callable[[], None] = _nobody
        self._ring = ring
        self._anti_entropy = anti_entropy
        self._clock = clock
        self._started = False
        self._syncing = False
        # All slots here are numbers (`hypercache.slots.slots_in`). What a plan gives this node: slots, or their primacy.
        self._gained = 0
        # What it holds or is to hold.
        self._kept = 0
        # What was looked at last.
        self._seen: _Seen | None = None
        # By source, the slots that are yet to be compared with it, and those of them that are being compared.
        self._missing: dict[int, int] = {}
        self._asked: dict[int, int] = {}
        # By node, the slots that were in sync with it, of those compared since they came; `NOBODY` where there was no other.
        self._in_sync: dict[int, int] = {}
        # The slots of which no replica is in sync.
        self._orphans = 0
        self._records_before = self._bytes_before = 0
        self._reported = False
        self._timer: Any = None
        ring.changed.append(self._ring_changed)

    def start(self) -> None:
        """Begin: the ring is known, or will be."""
        self._started = True
        self._look(self._ring.view)

    def stop(self) -> None:
        """Do nothing more."""
        self._started = False
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    @property
    def is_in_sync(self) -> bool:
        """Whether this start of the node holds all that the ring in force gives it."""
        return self._started and (not self._syncing or not any(slots & ~self._gained for slots in self._missing.values()))

    is_level = is_in_sync  # as earlier releases called it

    @property
    def behind(self) -> int:
        """How many slots are not in sync yet."""
        return self._all_missing().bit_count()

    def slots_synced_with(self, node_id: int) -> int:
        """Return the slots of which this node got all that a member, their primary then, held; it is told every change since."""
        return self._in_sync.get(node_id, 0)

    def progress(self) -> tuple[int, int, int, int]:
        """Return how far this node is with the slots that a plan gives it: those in sync, all, the records and bytes so far."""
        anti_entropy = self._anti_entropy
        gained = self._gained
        return (
            gained.bit_count() - (self._all_missing() & gained).bit_count(),
            gained.bit_count(),
            anti_entropy.records - self._records_before,
            anti_entropy.pace.spent_bytes - self._bytes_before,
        )

    # Inside

    def _all_missing(self) -> int:
        return reduce(or_, self._missing.values(), 0)

    def _ring_changed(self, old: View, new: View) -> None:
        if self._started:
            self._look(new)

    def _look(self, view: View) -> None:
        """See what a view gives this node."""
        # Who was held for dead has as much to catch up before anybody says that it is back.
        agreed, link_to = self._ring.committed, self._anti_entropy.replicator.link_to
        syncing = view.own_id not in agreed.live
        # A node that is linked again counts before the cluster has marked it as up.
        unsynced = frozenset(node for node in set(agreed.everyone()) - agreed.live if node in agreed.syncing or link_to(node))
        seen = _Seen(view, agreed, syncing, unsynced)
        before, self._seen = self._seen, seen
        if before is not None and seen.is_as(before):
            self._ask()
            return
        length = view.table.length
        held, kept = view.has(length), view.held_by(length)
        gained = kept & ~held | view.comes_to_own(length)
        lost, self._kept = self._kept & ~kept, kept
        orphans = agreed.served_by(agreed.syncing | {NOBODY})
        # A replica that got in sync meanwhile may have received more since this node compared with it.
        self._forget_moved(before, seen, lost | self._orphans & ~orphans & self._all_missing())
        self._orphans = orphans
        in_sync = self._in_sync
        if syncing and not self._syncing:
            for node_id in in_sync:
                in_sync[node_id] &= gained
            self._reported = False
        if gained != self._gained:
            self._records_before, self._bytes_before = self._anti_entropy.records, self._anti_entropy.pace.spent_bytes
        self._gained = gained
        self._syncing = syncing
        wanted = gained | held if syncing else gained
        missing = wanted & ~orphans
        for slots in in_sync.values():
            missing &= ~slots
        self._missing = self._by_source(view, missing)
        # No other replica lives: nobody has more.
        in_sync[NOBODY] = in_sync.get(NOBODY, 0) | self._missing.pop(NOBODY, 0)
        for node_id in sorted(unsynced) if wanted & orphans else ():
            if slots := wanted & orphans & view.shared_with(node_id, length) & ~in_sync.get(node_id, 0):
                self._missing[node_id] = self._missing.get(node_id, 0) | slots
        self._ask()

    def _forget_moved(self, before: _Seen | None, now: _Seen, lost: int) -> None:
        """Compare anew what another node speaks for by now: it may have more. What was given up has missed changes meanwhile."""
        moved = 0
        if before is not None:
            moved = moved_slots(before.view, now.view)
            if now.agreed is not now.view or before.agreed is not before.view:
                moved |= moved_slots(before.agreed, now.agreed)
        for source in self._asked:
            # A plan that is given up and begins anew finds the comparison of the one before under way.
            self._asked[source] &= ~(moved | lost)
        for node_id, slots in self._in_sync.items():
            # Of those that it speaks for yet, or again, it has no more.
            gone = slots & moved and slots & moved & ~now.view.served_by((node_id,))
            if gone and now.agreed is now.view:
                # Where this node is the primary, or nobody is, no other one has more.
                gone &= ~now.view.served_by((NOBODY, now.view.own_id))
            elif gone:
                gone = flags_of(slot for slot in slots_in(gone) if self._source(slot) not in (NOBODY, node_id))
            self._in_sync[node_id] = slots & ~(gone | lost)

    def _by_source(self, view: View, slots: int) -> dict[int, int]:
        """Sort slots by who has all of them."""
        found = view.by_primary(slots)
        # Whom this node alone does not hear may live, and have more.
        unclear = found.pop(NOBODY, 0) | found.pop(view.own_id, 0)
        for node_id, some in self._ring.committed.by_primary(unclear).items():
            source = NOBODY if node_id == view.own_id else node_id
            found[source] = found.get(source, 0) | some
        return found

    def _source(self, slot: int) -> int:
        """Return who has all of a slot: its acting primary, where that is another node; else `NOBODY`."""
        own = self._ring.view.own_id
        # Whom this node alone does not hear may live, and have more.
        for view in (self._ring.view, self._ring.committed):
            primary = view.primaries[slot]
            if primary not in (NOBODY, own):
                return primary
        return NOBODY

    def _ask(self) -> None:
        """Ask the acting primaries for what is missing, one piece of work each."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if not self._started:
            return
        for source, slots in self._missing.items():
            if source not in self._asked and self._anti_entropy.replicator.link_to(source) is not None:
                some = list(islice(slots_in(slots), _SLOTS_AT_ONCE))
                self._asked[source] = flags_of(some)
                self._anti_entropy.sync(source, some, self._told)
        if self._missing:
            # A source that is away, or whose piece of work failed, is asked again.
            self._timer = self._clock.callLater(ANTI_ENTROPY_RETRY_FIRST_SECONDS, lambda: self._look(self._ring.view))
        elif self._syncing and self._kept and not self._reported:
            self._reported = True
            _log.info("this node holds all that the ring gives it")
            self.on_in_sync()

    def _told(self, job: SyncJob, in_sync: bool) -> None:
        source = job.node_id
        asked = self._asked.pop(source, 0)
        missing = self._missing.get(source, 0)
        if in_sync and missing:
            self._in_sync[source] = self._in_sync.get(source, 0) | missing & asked
            self._missing[source] = missing & ~asked
            if not self._missing[source]:
                del self._missing[source]
            self._ask()


def _nobody() -> None:
    """Nobody wants to know."""
