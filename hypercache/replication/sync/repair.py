"""The comparison in the background: what is not the same everywhere is found and mended, what is deleted everywhere is forgotten.

Each primary compares its slots with their other holders, once in `replication.repair_interval`: many by one digest, singly where
that differs. Writes that are on their way make two slots differ for a moment: a slot is mended when it differs twice and was not
written in between, or again and again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import partial
from itertools import compress
from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.stamps import make_stamp
from hypercache.errors import HyperCacheError
from hypercache.limits import (
    ANTI_ENTROPY_DIGESTS_COUNT,
    ANTI_ENTROPY_DIGESTS_RECORDS_COUNT,
    ANTI_ENTROPY_SLICE_COUNT,
    REPAIR_DOUBT_SECONDS,
    REPAIR_DOUBTS_MAX_COUNT,
    REPAIR_JOINT_SLOTS_COUNT,
    REPAIR_LOOK_SECONDS,
    REPAIR_RECORDS_COUNT,
    REPAIR_STRIKES_COUNT,
    REPAIR_TICK_SECONDS,
    TOMBSTONE_SETTLE_SECONDS,
)
from hypercache.net.reactor.idle import rest_of
from hypercache.net.reactor.periodic import Duty
from hypercache.replication.sync.anti_entropy import is_synced, settle
from hypercache.ring import NOBODY
from hypercache.slots import SLOTS, numbered, slot_of, slots_in
from hypercache.wire import Extension, More
from hypercache.wire.messages import DigestRequest, DigestResponse, JointDigest, SlotDigest

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator

    from hypercache.errors import RequestError
    from hypercache.net.peers.factory import PeerLink
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.job import SyncJob
    from hypercache.ring import Replicas, View
    from hypercache.store import Store
    from hypercache.wire import Message

_SETTLE_MS: Final = int(TOMBSTONE_SETTLE_SECONDS * 1000)
_PLANNED_SLOTS_COUNT: Final = 256
_PLANNED_STEPS_COUNT: Final = 16
"""Slots for which a round is planned at a time, and how often a tick."""

_Chunk = tuple[str, Sequence[int], Sequence[int], bool]
"""A store, slots of it, the members that hold them, and whether one digest is to do for all of them."""


class Repair:
    """Compares what this node is the primary of with the other holders.

    Args:
        interval: how long a round takes, in seconds.

    Attributes:
        rounds: how many were begun.
        mended: how many slots were found to differ, and mended.
        dropped: how many slots were given up that this node no longer holds.
        deletions_seen_until: returns the time up to which every member that may have a copy has heard of all deletions, Unix
            milliseconds: no later one is forgotten; None where nobody is away.
        stored_until: returns the stamp up to which the storage tier has all of a store: no later deletion is forgotten
            (consistency.md, rule 11); None where it is not to have it.
    """

    def __init__(self, anti_entropy: AntiEntropy, *, wall: Callable[[], float], interval: float) -> None:
        self.rounds = 0
        self.mended = 0
        self.dropped = 0
        self.deletions_seen_until: Callable[[], int | None] = _nobody_away
        self.stored_until: Callable[[Store], int | None] = _not_stored
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._keyspace = anti_entropy.keyspace
        self._wall = wall
        self._interval = interval
        # When this round began, by the reactor's clock.
        self._began = -inf
        self._chunks: deque[_Chunk] = deque()
        # Finds the chunks of a round.
        self._planning: Generator[None, None, None] | None = None
        self._total = 0
        # While the ring stays, by the number of replicas: this node's slots by the members that hold them too.
        self._planned: dict[int, dict[Replicas, list[int]]] = {}
        self._planned_by: View | None = None  # the ring of this round
        # Questions that are not answered yet.
        self._open = 0
        # Of this round: up to which stamp deletions are forgotten where all is in sync; by store and slot, which of the slot's
        # targets must still be seen in sync, a bit each, once one was.
        self._stamps: dict[str, int] = {}
        self._unseen: dict[str, dict[int, int]] = {}
        # By store and slot: the stamp up to which all were seen in sync, which the others are told.
        self._settled: dict[str, dict[int, int]] = {}
        # (member, store, slot) that differed: when that was, the own digest then, how often.
        self._doubts: dict[tuple[int, str, int], tuple[float, int, int]] = {}
        anti_entropy.replicator.ring.changed.append(self._ring_changed)
        self._call = Duty(self._turn, anti_entropy.clock, rests=True)
        self._rest = rest_of(anti_entropy.clock)
        # The next part of what is due.
        self._soon: Any = None

    def start(self) -> None:
        """Begin the rounds."""
        self._call.start(REPAIR_LOOK_SECONDS, now=False)

    def stop(self) -> None:
        """Compare nothing any more."""
        self._call.stop()
        if self._soon is not None:
            self._soon.cancel()
            self._soon = None

    def suspect(self, store: Store, key: bytes) -> None:
        """Have the slot of a key mended at once: somebody was seen to hold the key otherwise."""
        view = self._replicator.ring.view
        count = self._replicator.replicas_of(store)
        slot = slot_of(key)
        primary = view.primaries_by(count)[slot]
        others = view.targets(slot, count) if primary == view.own_id else (primary,)
        for node_id in others:
            if node_id != NOBODY and self._replicator.link_to(node_id) is not None:
                self._anti_entropy.mend(node_id, [(store.name, slot)], self._mended)

    def _ring_changed(self, old: View, new: View) -> None:
        self._planned.clear()
        # Whoever holds a slot now must be seen in sync with all others.
        if old.table is not new.table or old.pending is not new.pending or old.primaries is not new.primaries:
            self._unseen.clear()
            self._settled.clear()

    # Rounds

    def _turn(self) -> None:
        """Do some of what is due, once what was asked before is answered: at a busy member more would only wait."""
        self._mind_deletions()
        if (self._open or self._do_some()) and self._soon is None:
            self._soon = self._anti_entropy.clock.callLater(REPAIR_TICK_SECONDS, self._go_on)

    def _go_on(self) -> None:
        self._soon = None
        self._turn()

    def _do_some(self) -> bool:
        """Do some of what is due of a round; say whether there is more."""
        now = self._anti_entropy.clock.seconds()
        if now >= self._began + self._interval and not self._chunks and self._planning is None:
            self._began, self._planning = now, self._plan()
        if self._planning is not None:
            for _ in range(_PLANNED_STEPS_COUNT):
                if next(self._planning, self) is self:
                    # It has ended.
                    self._planning = None
                    break
            else:
                return True
        # A round that takes longer than it should goes on: nothing is left out for that. At rest it is done at once, so that
        # members are woken once for it.
        left = 0.0 if self._rest.is_on else max(0.0, self._total * (1 - (now - self._began) / self._interval))
        records = 0
        while len(self._chunks) > left and records < REPAIR_RECORDS_COUNT:
            name, slots, members, jointly = self._chunks.popleft()
            store = self._keyspace.stores.get(name)
            if store is None:
                continue
            if jointly:
                self._compare_jointly(members, store, slots)
            else:
                records += sum(map(store.count_in_slot, slots))
                self._compare(members, name, slots)
        self._compare_doubtful()
        return bool(len(self._chunks) > left)

    def _mind_deletions(self) -> None:
        """Let deletions be forgotten for their age only while nobody is away who would bring the records back."""
        forgets = self.deletions_seen_until() is None
        for store in self._keyspace.stores.values():
            if is_synced(store):
                store.forgets = forgets

    def _plan(self) -> Generator[None, None, None]:
        """Begin a round: what is to be compared with whom. It is found a few slots at a time."""
        self.rounds += 1
        view = self._planned_by = self._replicator.ring.view
        heard = self.deletions_seen_until()
        settled_ms = int(self._wall() * 1000) - _SETTLE_MS
        stamp = make_stamp(max(0, settled_ms if heard is None else min(settled_ms, heard)), 0)
        for name, store in list(self._keyspace.stores.items()):
            if store.log is not None:
                continue
            stored = self.stored_until(store)
            self._stamps[name] = stamp if stored is None else min(stamp, stored)
            self._unseen[name] = {}
            self._settled.setdefault(name, {})
            count = self._replicator.replicas_of(store)
            planned = self._planned.get(count)
            if planned is None:
                planned = {}
                for number, slot in enumerate(slots_in(int.from_bytes(view.owned_by(count)))):
                    if not number % _PLANNED_SLOTS_COUNT:
                        yield
                    if members := view.targets(slot, count):
                        planned.setdefault(members, []).append(slot)
                if view is self._replicator.ring.view:
                    self._planned[count] = planned
            for members, slots in planned.items():
                parts = range(0, len(slots), REPAIR_JOINT_SLOTS_COUNT)
                self._chunks += ((name, slots[at : at + REPAIR_JOINT_SLOTS_COUNT], members, True) for at in parts)
            given = store.nonempty_slots() & ~view.held_by(count)
            if given:
                self._give_up(store, list(slots_in(given)), view.primaries_by(count))
        self._total = len(self._chunks)

    def _parts(self, store: Store, slots: Sequence[int]) -> Iterator[Sequence[int]]:
        """Split slots so that each part has few enough, and few enough records."""
        mean = store.count // SLOTS + 1
        size = max(1, min(ANTI_ENTROPY_DIGESTS_COUNT, ANTI_ENTROPY_DIGESTS_RECORDS_COUNT // mean))
        return (slots[at : at + size] for at in range(0, len(slots), size))

    def _compare_jointly(self, members: Sequence[int], store: Store, slots: Sequence[int]) -> None:
        """Ask members whether they hold the same in all of these slots; where not, the slots are compared one by one."""
        digest = store.joint_digest(slots, REPAIR_RECORDS_COUNT)
        if digest is None:
            self._compare_singly(members, store, slots)
            return
        same: list[int] = []
        unanswered = set(members)

        def told(node_id: int, number: int, answer: Message | RequestError) -> None:
            self._open -= 1
            unanswered.discard(node_id)
            if isinstance(answer, DigestResponse) and answer.slots == b"\0":
                same.append(node_id)
            else:
                # A member of an older release does not know the question.
                self._compare_singly((node_id,), store, slots)
            if unanswered:
                return
            if len(same) == len(members) and self._planned_by is self._replicator.ring.view and not self._doubts:
                self._all_in_sync(store, slots)
                return
            for each in same:
                self._are_same(each, store.name, slots)

        self._ask(members, JointDigest(digest, store.name, numbered(slots)), slots, lambda node_id: partial(told, node_id))

    def _compare_singly(self, members: Sequence[int], store: Store, slots: Sequence[int]) -> None:
        """Have slots compared one by one, in this round."""
        parts = [(store.name, some, members, False) for some in self._parts(store, slots)]
        self._chunks.extendleft(parts)
        self._total += len(parts)

    def _compare(self, members: Iterable[int], name: str, slots: Sequence[int]) -> None:
        """Ask members which of these slots they hold otherwise."""
        digests = tuple([SlotDigest(slot, self._anti_entropy.digest_of(name, slot)) for slot in slots])
        self._ask(members, DigestRequest(False, name, digests), slots, lambda node_id: partial(self._told, node_id, name, digests))

    def _ask(
        self,
        members: Iterable[int],
        request: DigestRequest | JointDigest,
        slots: Sequence[int],
        sink_for: Callable[[int], Callable[[int, Any], None]],
    ) -> None:
        """Send members a question about slots, with the stamp up to which all holders of these were in sync."""
        told = self._settled.get(request.store, {})
        settled = min([told.get(slot, 0) for slot in slots]) if told else 0
        extension = Extension(stamp=settled, more=More(view=self._replicator.ring.view.version))
        for node_id in members:
            link = self._usable(node_id)
            if link is None:
                continue
            try:
                link.ask(request, sink_for(node_id), extension=extension)
            except HyperCacheError:
                # The next round compares them.
                continue
            self._open += 1

    def _usable(self, node_id: int) -> PeerLink | None:
        """Return the link to a member that can be compared with now."""
        link = self._replicator.link_to(node_id)
        if link is None or not link.usable or not link.writable or self._anti_entropy.is_syncing(node_id):
            return None
        return link

    def _told(self, node_id: int, name: str, digests: tuple[SlotDigest, ...], number: int, answer: Message | RequestError) -> None:
        self._open -= 1
        if not isinstance(answer, DigestResponse):
            return
        now = self._anti_entropy.clock.seconds()
        self._are_same(node_id, name, [each.slot for each, differs in zip(digests, answer.slots, strict=False) if not differs])
        differing = compress(digests, answer.slots)
        mend = [(name, each.slot) for each in differing if self._is_to_mend(node_id, name, each.slot, each.digest, now)]
        if mend and not self._anti_entropy.is_syncing(node_id):
            self._anti_entropy.mend(node_id, mend, self._mended)

    def _are_same(self, node_id: int, name: str, slots: Sequence[int]) -> None:
        """Take note that a member holds the same in some slots."""
        if self._doubts:
            for slot in slots:
                self._doubts.pop((node_id, name, slot), None)
        self._seen_in_sync(node_id, name, slots)

    def _is_to_mend(self, node_id: int, name: str, slot: int, digest: int, now: float) -> bool:
        """Say whether a slot that differs is not just being written."""
        place = node_id, name, slot
        since, before, strikes = self._doubts.pop(place, (now, -1, 0))
        if strikes >= REPAIR_STRIKES_COUNT or (before == digest and now - since >= REPAIR_DOUBT_SECONDS):
            return True
        if len(self._doubts) < REPAIR_DOUBTS_MAX_COUNT:
            self._doubts[place] = (now if before != digest else since, digest, strikes + 1)
        return False

    def _compare_doubtful(self) -> None:
        """Compare again what differed a while ago."""
        due = self._anti_entropy.clock.seconds() - REPAIR_DOUBT_SECONDS
        again: dict[tuple[int, str], list[int]] = {}
        for (node_id, name, slot), (since, _, _) in self._doubts.items():
            # The oldest come first.
            if since > due:
                break
            slots = again.setdefault((node_id, name), [])
            slots.append(slot)
            if len(slots) >= ANTI_ENTROPY_DIGESTS_COUNT:
                break
        for (node_id, name), slots in again.items():
            if self._replicator.link_to(node_id) is None:
                for slot in slots:
                    del self._doubts[node_id, name, slot]
            else:
                self._compare((node_id,), name, slots)

    def _mended(self, job: SyncJob, in_sync: bool) -> None:
        self.mended += job.pulled

    # Deletions

    def _seen_in_sync(self, node_id: int, name: str, slots: Iterable[int]) -> None:
        """Take note that a member is in sync in some slots; where all are, old deletions need not be remembered any more."""
        store, unseen = self._keyspace.stores.get(name), self._unseen.get(name)
        if store is None or unseen is None:
            return
        view, count = self._replicator.ring.view, self._replicator.replicas_of(store)
        stamp, settled = self._stamps[name], self._settled[name]
        remembers = bool(store.tombstones)
        for slot in slots:
            left = unseen.get(slot, -1)
            if not left:
                continue
            targets = view.targets(slot, count)
            if node_id not in targets:
                continue
            if left < 0:
                left = (1 << len(targets)) - 1
            unseen[slot] = left = left & ~(1 << targets.index(node_id))
            if not left:
                settled[slot] = stamp
                if remembers:
                    settle(store, slot, stamp)

    def _all_in_sync(self, store: Store, slots: Sequence[int]) -> None:
        """Do as `_seen_in_sync` for all members that hold some slots, at once."""
        stamp = self._stamps[store.name]
        self._unseen[store.name].update(dict.fromkeys(slots, 0))
        self._settled[store.name].update(dict.fromkeys(slots, stamp))
        if store.tombstones:
            for slot in slots:
                settle(store, slot, stamp)

    # Slots that are another's now

    def _give_up(self, store: Store, slots: list[int], primaries: tuple[int, ...]) -> None:
        """Drop the slots that this node holds no longer, once their primary has all that is here."""
        by_primary: dict[int, list[int]] = {}
        for slot in slots:
            by_primary.setdefault(primaries[slot], []).append(slot)
        for node_id, given in by_primary.items():
            if node_id == NOBODY or self._replicator.link_to(node_id) is None or self._anti_entropy.is_syncing(node_id):
                continue
            self._anti_entropy.sync(node_id, given, partial(self._handed_over, store), stores=[store.name])

    def _handed_over(self, store: Store, job: SyncJob, in_sync: bool) -> None:
        if in_sync:
            self._anti_entropy.slices.add(partial(self._drop, store, job.node_id, deque(job.slots)))

    def _drop(self, store: Store, primary: int, slots: deque[int]) -> int:
        """Drop some of the slots that their primary has all of."""
        view = self._replicator.ring.view
        count = self._replicator.replicas_of(store)
        primaries = view.primaries_by(count)
        for _ in range(min(len(slots), ANTI_ENTROPY_SLICE_COUNT)):
            slot = slots.popleft()
            # The ring may have given it back meanwhile, and another node may speak for it.
            if not view.holds(slot, count) and primaries[slot] == primary:
                store.drop_slot(slot)
                self.dropped += 1
        if slots:
            self._anti_entropy.slices.add(partial(self._drop, store, primary, slots))
        return ANTI_ENTROPY_SLICE_COUNT


def _nobody_away() -> int | None:
    """There is no member but those that are there."""
    return None


def _not_stored(store: Store) -> int | None:
    """There is no storage tier."""
    return None
