"""A slot that passes from a node that lives to this one: nothing of it is served here before all that the other took is here.

What members agree on reaches each at another moment. Until the old primary hears that it is one no longer it takes writes, and the
last ones are on their way for a while after that. So the new one asks it whether all is told. The old one answers when it has heard
of the same ring, and has sent every change (`hypercache.replication.sync.handover_source`); answers and changes travel in one
order. That
is enough for a slot that was compared with the old primary before (`CatchUp`), and so for all that a plan moves: commands on
these slots wait for a round trip. Others are compared, and served a part after another.

If no replica of a slot is in sync, any of them may hold the only copy of a key. The primary then treats every other replica as an
old primary, so that an empty node does not answer for keys that another node holds.

It ends after `HANDOVER_MAX_SECONDS` without progress: stores of level ``async`` go on without a node that does not answer.

A node that was stalled takes its own slots back in the same way (`Handover.hold`, `Handover.release`).
"""

from __future__ import annotations

from functools import partial, reduce
from itertools import islice
from operator import or_
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.errors import HyperCacheError
from hypercache.limits import HANDOVER_MAX_SECONDS, HANDOVER_RETRY_SECONDS
from hypercache.ring import NOBODY
from hypercache.slots import SLOTS, flags_of, slots_in
from hypercache.wire import Extension, More
from hypercache.wire.messages import HandoverRequest, HandoverResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.errors import RequestError
    from hypercache.replication.stream.replicator import Ring
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.catch_up import CatchUp
    from hypercache.replication.sync.job import SyncJob
    from hypercache.ring import View
    from hypercache.wire import Message

_log = Logger()
_SLOTS_AT_ONCE: Final = 1024
"""So many slots are compared before they are served."""


class Handover:
    """The slots that this node is the primary of by the ring, and does not serve yet.

    Attributes:
        waiting: 1 for each of these slots; None where there are none. It is never changed; each change makes another one.
        changed: called when it is another one, unless that is about to be told by the ring.
        taken: how many slots were taken over from others.
        compared: how many of them had to be compared for that.
        given_up: how many were served without an answer of the old primary.
        holding: whether all slots are waiting, between `hold` and `release`.
    """

    def __init__(self, ring: Ring, anti_entropy: AntiEntropy, catching_up: CatchUp, *, clock: Any) -> None:
        self.waiting: bytearray | None = None
        self.changed: list[Callable[[], None]] = []
        self.taken = 0
        self.compared = 0
        self.given_up = 0
        self.holding = False
        self._ring = ring
        self._anti_entropy = anti_entropy
        self._catching_up = catching_up
        self._clock = clock
        # By old primary: the slots that wait for it (`slots_in`), when it is waited for no longer, and what is asked of it.
        self._old: dict[int, int] = {}
        self._limits: dict[int, Any] = {}
        self._asked: dict[int, int] = {}
        self._jobs: dict[int, SyncJob] = {}
        self._retries: dict[int, Any] = {}
        # Slots that this node takes back after `hold` (`slots_in`). Its copy lacks only the changes that are queued for it.
        self._reclaimed = 0
        anti_entropy.awaited = lambda: int.from_bytes(self.waiting or b"")
        ring.changed.append(self._ring_changed)

    def hold(self) -> None:
        """Have commands on all slots wait until `release`: the view may be outdated, and the peers may have closed their links."""
        self.holding = True
        self._publish()

    def release(self, *, reclaim: bool) -> None:
        """End `hold`. With ``reclaim``, each slot of this node first waits until its next replica has sent all its changes.

        A replica that heard no majority may have served the slot on its own suspicion, which the log does not show.
        """
        self.holding = False
        sources = self._reclaim() if reclaim else set()
        self._publish()
        for source in sources:
            self._begin(source)

    def _reclaim(self) -> set[int]:
        """Take the next linked replica of each of this node's slots for its old primary; return these nodes."""
        view, link_to = self._ring.view, self._anti_entropy.replicator.link_to
        linked = {node for node in view.live | view.syncing if node != view.own_id and link_to(node) is not None}
        reclaimed: dict[int, list[int]] = {}
        for slot in slots_in(int.from_bytes(view.owned) & ~self._awaited()):
            source = next((node for node in view.holders(slot, view.table.length) if node in linked), NOBODY)
            if source != NOBODY:
                reclaimed.setdefault(source, []).append(slot)
        for source, slots in reclaimed.items():
            flags = flags_of(slots)
            self._old[source] = self._old.get(source, 0) | flags
            self._reclaimed |= flags
        return set(reclaimed)

    def _ring_changed(self, old: View, new: View) -> None:
        """See which slots have come to this node, and from whom."""
        own, there = new.own_id, new.live | new.syncing
        owned, before = int.from_bytes(new.owned), self._old
        came = owned & ~int.from_bytes(old.owned)
        self._reclaimed &= ~came
        added = old.by_primary(came) if came else {}
        known = _unsynced_replicas(old)
        for source, slots in _unsynced_replicas(new).items():
            added[source] = added.get(source, 0) | slots & ~known.get(source, 0)
        sources = (before.keys() | added.keys()) & there - {own}
        self._old = {source: slots for source in sources if (slots := before.get(source, 0) & owned | added.get(source, 0))}
        if self._old != before:
            self._tidy()
        for source in sorted(sources):
            if added.get(source):
                self._begin(source)

    def _begin(self, source: int) -> None:
        """Ask an old primary whether it has told all that it took."""
        retry = self._retries.pop(source, None)
        if retry is not None and retry.active():
            retry.cancel()
        # A slot may have gone back to it and come again: what was asked before counts no more.
        self._asked.pop(source, None)
        self._jobs.pop(source, None)
        slots = self._old.get(source, 0)
        if not slots:
            return
        if source not in self._limits:
            self._limits[source] = self._clock.callLater(HANDOVER_MAX_SECONDS, self._give_up, source, 0)
        link = self._anti_entropy.replicator.link_to(source)
        if link is None:
            self._again(source)
            return
        extension = Extension(more=More(view=self._ring.view.version))
        answered = partial(self._answered, source, slots)
        try:
            self._asked[source] = link.ask(HandoverRequest(), answered, timeout=HANDOVER_MAX_SECONDS, extension=extension)
        except HyperCacheError:
            self._again(source)

    def _again(self, source: int) -> None:
        if source not in self._retries and source in self._old:
            self._retries[source] = self._clock.callLater(HANDOVER_RETRY_SECONDS, self._begin, source)

    def _answered(self, source: int, slots: int, number: int, answer: Message | RequestError) -> None:
        if self._asked.get(source) != number:
            return
        if not isinstance(answer, HandoverResponse):
            self._again(source)
            return
        if answer.told:
            self._settle(source, slots & self._reclaimed)
            self.taken += self._settle(source, slots & self._catching_up.slots_synced_with(source))
        self._compare(source)

    def _compare(self, source: int) -> None:
        """Take what an old primary has of slots that were not compared before, some at a time."""
        slots = list(islice(slots_in(self._old.get(source, 0)), _SLOTS_AT_ONCE))
        if slots and source not in self._jobs:
            self._jobs[source] = self._anti_entropy.sync(source, slots, self._compared, urgent=True)

    def _compared(self, job: SyncJob, in_sync: bool) -> None:
        source = job.node_id
        if self._jobs.get(source) is not job:
            return
        del self._jobs[source]
        if not in_sync:
            self._again(source)
            return
        if source in self._limits:
            self._limits[source].reset(HANDOVER_MAX_SECONDS)
        count = self._settle(source, flags_of(job.slots))
        self.taken += count
        self.compared += count
        self._compare(source)

    def _give_up(self, source: int, pulled: int) -> None:
        """Serve without what an old primary may have, unless its job has pulled another number of slots than ``pulled`` by now."""
        job = self._jobs.get(source)
        if job is not None and job.pulled not in (0, pulled):
            self._limits[source] = self._clock.callLater(HANDOVER_MAX_SECONDS, self._give_up, source, job.pulled)
            return
        del self._limits[source]
        count = self._settle(source, self._old.get(source, 0))
        self.given_up += count
        _log.warn("node {id} did not hand over {count} slots in time: they are served as they are here", id=source, count=count)

    def _settle(self, source: int, slots: int) -> int:
        """Stop waiting for a node in some slots (`slots_in`); return how many of them waited for it."""
        settled = slots & self._old.get(source, 0)
        if settled:
            self._old[source] ^= settled
            if not self._old[source]:
                del self._old[source]
            self._publish()
        return settled.bit_count()

    def _publish(self) -> None:
        self._tidy()
        for told in self.changed:
            told()

    def _tidy(self) -> None:
        """Show what is waited for, and for nobody else."""
        for timers in (self._limits, self._retries):
            for source in timers.keys() - self._old.keys():
                timer = timers.pop(source)
                if timer.active():
                    timer.cancel()
        waiting = self._awaited()
        self._reclaimed &= waiting
        if self.holding:
            self.waiting = bytearray(b"\1" * SLOTS)
        else:
            self.waiting = bytearray(waiting.to_bytes(SLOTS)) if waiting else None

    def _awaited(self) -> int:
        return reduce(or_, self._old.values(), 0)


def _unsynced_replicas(view: View) -> dict[int, int]:
    """Return, by other replica, the slots that this node is the primary of only because no replica is in sync."""
    owned = int.from_bytes(view.owned) if view.own_id in view.syncing else 0
    return {node: owned & view.shared_with(node, view.table.length) for node in view.syncing - {view.own_id}} if owned else {}
