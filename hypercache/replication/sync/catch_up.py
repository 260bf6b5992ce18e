"""The replica's side of joining: it replaces its copies by those of their sources (docs/internals/replication.md, "Joining").

A node does so for the slots that it holds while it is not in sync, and for those that a plan gives it. A slot's *source* is its
primary or, after an election, the winner. With each source, in each ring version:

1. It gets the source's token and floors (`hypercache.replication.sync.joining`).
2. It compares the slots that it has not compared under that token. The source sends it all changes meanwhile.
3. When all comparisons have ended, it asks the source to wait for it.

A source whose own copy has no standing, as in the files of an earlier release, first merges the copies of the other holders.
"""

from functools import partial, reduce
from operator import or_
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.changes.stamps import origin_of
from hypercache.cluster_state import elections
from hypercache.listeners import Listeners
from hypercache.releases import WAITING_SLOTS_LEVEL
from hypercache.replication._requests import Requests
from hypercache.replication.sync.job import SyncJob
from hypercache.replication.sync.joining import Opening
from hypercache.ring import NO_NODE
from hypercache.slots import ALL_SLOTS, without
from hypercache.wire.messages import AwaitReplica, AwaitResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.epochs import Epochs
    from hypercache.replication.stream.inbound import InboundStreams
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.standings import Standings
    from hypercache.ring import View
    from hypercache.store import Store

_OPENING: Final = msgspec.msgpack.Decoder(Opening)

type _Slots = dict[str, int]
"""Slot sets by store (`hypercache.slots.slots_in`)."""


class _Source(msgspec.Struct):
    """What this node takes from one member."""

    slots: _Slots  # all that it takes
    merges: bool = False  # whether it keeps its own versions if they are later
    missing: _Slots = {}  # those that are not compared yet
    token: int = 0
    stamps: dict[str, bytes] = {}  # those of its last `Opening`
    job: SyncJob | None = None
    # In the current ring version:
    is_open: bool = False  # whether the member has given the token
    is_asked: bool = False  # whether this node has asked it to wait
    is_waiting: bool = False  # whether it does
    is_spoiled: bool = False  # whether `Standings.spoil` was called for the slots


class CatchUp:
    """Brings this node's copies in sync. ``is_current`` returns whether the ring has this boot of the node.

    Attributes:
        progressed: called when `is_complete` or the result of `join` may have become true.
    """

    def __init__(
        self,
        anti_entropy: AntiEntropy,
        inbound: InboundStreams,
        epochs: Epochs,
        standings: Standings,
        *,
        state: Callable[[], ControlState],
        is_current: Callable[[], bool],
    ) -> None:
        self.progressed: Listeners[[]] = Listeners()
        self.is_running = False
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._inbound = inbound
        self._epochs = epochs
        self._standings = standings
        self._state = state
        self._is_current = is_current
        self._view: View | None = None  # the one that `_sources` is for
        self._sources: dict[int, _Source] = {}
        self._undecided = 0  # the slots for which this node must wait until they have a source
        self._merged: dict[int, _Slots] = {}  # by member, what the last merges have covered, until this node is in sync
        self._lacks_memory = False
        self._records_before = self._bytes_before = 0
        self._requests = Requests(self._replicator, anti_entropy.clock)
        self._replicator.ring.changed.subscribe(lambda old, new: self.refresh())
        inbound.torn_changed.subscribe(self._follow_tear)

    def start(self) -> None:
        """Start catching up. The ring may still be unknown."""
        self.is_running = True
        self.refresh()

    def stop(self) -> None:
        """Stop catching up."""
        self.is_running, self._view = False, None
        self._abort()

    # Progress

    @property
    def is_current(self) -> bool:
        """Whether it is running, and has applied the ring."""
        return self._view is self._replicator.ring.view

    @property
    def is_complete(self) -> bool:
        """Whether this node has compared all that the ring assigns to it."""
        return self.is_current and not (self._undecided or any(any(each.missing.values()) for each in self._sources.values()))

    @property
    def behind(self) -> int:
        """Number of slots that are not compared yet in some store."""
        return _union(self._undecided, *(slots for each in self._sources.values() for slots in each.missing.values())).bit_count()

    @property
    def is_merging(self) -> bool:
        """Whether this node has yet to merge the copies of other holders into its own."""
        return any(each.merges and any(each.missing.values()) for each in self._sources.values())

    @property
    def is_replacing(self) -> bool:
        """Whether this node is not in sync, and so may have changes that its sources lack."""
        view = self._replicator.ring.view
        return view.own_id not in view.live

    def progress(self) -> tuple[int, int, int, int]:
        """Return the slots that are compared, all slots to compare, and the records and bytes that this has taken so far."""
        total = _union(self._undecided, *(slots for each in self._sources.values() for slots in each.slots.values())).bit_count()
        anti_entropy = self._anti_entropy
        records, size = anti_entropy.records - self._records_before, anti_entropy.pace.spent_bytes - self._bytes_before
        return total - self.behind, total, records, size

    def join(self) -> bool:
        """Return whether this node is complete and all its sources wait for it. If only the former is true, ask them to."""
        if not self.is_complete:
            return False
        sources = {node_id: each for node_id, each in self._sources.items() if not each.merges}
        for node_id, source in sources.items():
            if source.is_open and not source.is_asked:
                source.is_asked = True
                self._requests.repeat(node_id, AwaitReplica(source.token, False), partial(self._on_response, node_id))
        return all(each.is_waiting for each in sources.values())

    # The sources

    def refresh(self) -> None:
        """Follow the ring. What this node has compared with a member stays valid while that member is the source."""
        view, before = self._replicator.ring.view, self._view
        if not (self.is_running and self._is_current()) or view is before:
            return
        self._abort()
        self._view = view
        self._standings.follow_ring(view, is_torn=self._epochs.is_torn())
        earlier = self._sources if before is not None and view.version <= before.version + 1 else {}
        if not earlier:
            self._records_before, self._bytes_before = self._anti_entropy.records, self._anti_entropy.pace.spent_bytes
        self._find_sources(view)
        for node_id, source in self._sources.items():
            source.missing = dict(source.slots)
            if (old := earlier.get(node_id)) is not None and old.merges == source.merges:
                source.token = old.token
                for name in source.missing.keys() & old.slots.keys():
                    source.missing[name] = without(source.missing[name], without(old.slots[name], old.missing[name]))
            self._open(node_id)
        self._lacks_memory &= bool(self._sources)
        self._screen()
        if self.is_complete:
            self._anti_entropy.clock.callLater(0, self.progressed)

    def _find_sources(self, ring: View) -> None:
        own, state = ring.own_id, self._state()
        self._sources, self._undecided = {}, 0
        merged: dict[int, _Slots] = {}
        for (view, count), names in self._replicator.placements(ring).items():
            held = view.has(count)
            # A holder gets its mark first, because its slots may not be served without it.
            wanted = without(view.slots_of(count), held) if own in ring.live or not state.in_ring(own) else held
            by_primary = view.by_primary(wanted, count) if wanted else {}
            for name in names if wanted else ():
                waiting, winners = ring.awaiting_slots(name) & wanted, ring.winners.get(name, {})
                found = {node_id: without(slots, waiting) for node_id, slots in by_primary.items()}
                for node_id, slots in winners.items():
                    found[node_id] = found.get(node_id, 0) | slots & wanted
                skipped = ring.stalled_slots(name) & held
                self._undecided |= without(waiting, _union(ring.stalled_slots(name), *winners.values()))
                if skipped and own not in ring.live:
                    self._standings.spoil(name, skipped)
                if own not in ring.live:
                    for node_id, slots in self._holders_to_merge(ring, name, count, found.get(own, 0)).items():
                        merged.setdefault(node_id, {})[name] = slots
                for node_id, slots in found.items():
                    if slots and node_id not in (own, NO_NODE):
                        self._sources.setdefault(node_id, _Source({})).slots[name] = slots
        if own in ring.live:
            self._merged = {}
        if merged and merged != self._merged:
            # They precede all else. A member may be waiting for them, while this node waits for that member.
            self._sources = {node_id: _Source(slots, merges=True) for node_id, slots in merged.items()}

    def _holders_to_merge(self, ring: View, name: str, count: int, own_slots: int) -> dict[int, int]:
        """Return, by other holder, the slots whose source is this node although no standing says that it has all their writes."""
        won, state = ring.winners.get(name, {}).get(ring.own_id, 0), self._state()
        slots = without(own_slots, won) | (own_slots & elections.undated_wins(state, ring.own_id, name) if won else 0)
        # Below that level, nothing else keeps a slot from being served without a holder that is down.
        members = {node_id for node_id, each in state.members.items() if not each.gone}
        holders = set(ring.syncing) if state.feature_level >= WAITING_SLOTS_LEVEL else members
        definition = state.stores.get(name)
        has_resolver = definition is not None and bool(definition.resolver)
        if slots and not has_resolver and name not in state.unmerged_stores:
            holders -= self._standings.superseded_members(ring.own_id)
        table = ring.of(name).table
        others = sorted(holders - {ring.own_id}) if slots else ()
        return {node_id: some for node_id in others if (some := slots & table.slots_with(node_id, count))}

    def _abort(self) -> None:
        self._requests.cancel()
        for source in self._sources.values():
            job, source.job = source.job, None
            if job is not None:
                job.abort()

    # The steps

    def _open(self, node_id: int) -> None:
        source = self._sources[node_id]
        source.is_open = source.is_asked = source.is_waiting = False
        self._requests.repeat(node_id, AwaitReplica(0, source.merges), partial(self._on_response, node_id))

    def _on_response(self, node_id: int, response: object) -> bool:
        if not isinstance(response, AwaitResponse) or self._replicator.changes.script_suspended():
            return False
        source, view = self._sources[node_id], self._replicator.ring.view
        if not response.opening:
            source.is_waiting = True
            self._inbound.of_member(node_id).settle(response.committed)
            if view.own_id not in view.live:
                self._standings.follow_primary(source.slots, view.version)
            self._screen()
            self.progressed()
            return True
        if response.token != source.token:
            source.token, source.missing = response.token, dict(source.slots)
        source.is_open = source.is_asked = False
        opening = _OPENING.decode(response.opening)
        source.stamps = opening.stamps
        for member, epoch in opening.closed.items():
            if member != view.own_id:
                self._epochs.close(member, epoch)
        for name in source.slots:
            self._take_floor(node_id, name, int.from_bytes(opening.floors.get(name, b"")))
        source.is_open, changing = True, partial(self.spoil, node_id)
        source.job = SyncJob(
            self._anti_entropy,
            node_id,
            source.missing,
            changing,
            self._on_compared,
            merges=source.merges,
            last_deletions=self._skip_tombstones(source, opening),
        )
        return True

    def _skip_tombstones(self, source: _Source, opening: Opening) -> dict[str, int]:
        """Return the stores whose tombstones need no comparison, each with the source's last deletion. A merge needs all."""
        if source.merges or self._state().feature_level < WAITING_SLOTS_LEVEL:
            return {}
        found = {name: int.from_bytes(stamp) for name, stamp in opening.last_deletions.items() if name in source.slots}
        for name, stamp in found.items():
            if (store := self._anti_entropy.keyspace.by_name(name, create=bool(stamp))) is not None:
                store.miss_deletions(stamp)
        return found

    def _take_floor(self, node_id: int, name: str, floor: int) -> None:
        """Take a source's floor. A later one of this node is a flush that no primary has got, and is discarded."""
        store, source = self._anti_entropy.keyspace.by_name(name, create=bool(floor)), self._sources[node_id]
        if store is None or floor == store.floor:
            return
        if floor > store.floor or not (source.merges or self._has_valid_slots(store)):
            self.spoil(node_id)
            if floor < store.floor:
                self._restart(name)
            self._replicator.take_floor(store, floor)

    def _has_valid_slots(self, store: Store) -> bool:
        """Return whether this node has slots of a store that it takes from no source. Its floor then counts for all slots."""
        ring = self._replicator.ring.view
        taken = _union(*(each.slots.get(store.name, 0) for each in self._sources.values()))
        return bool(without(ring.of(store.name).has(self._replicator.replicas_of(store)), taken))

    def _restart(self, name: str) -> None:
        """Compare all slots of a store again, because it is about to be emptied."""
        self._standings.spoil(name, ALL_SLOTS)
        for node_id, source in self._sources.items():
            if name in source.slots:
                source.missing[name] = source.slots[name]
                if source.job is not None:
                    source.job.abort()
                elif source.is_open:
                    self._open(node_id)

    def _on_compared(self, job: SyncJob, has_succeeded: bool) -> None:
        source = self._sources.get(job.node_id)
        if source is None or source.job is not job:
            return
        source.job = None
        if not has_succeeded:
            self._open(job.node_id)
        elif source.merges and not self.is_merging:
            self._merged, self._view = {node_id: each.slots for node_id, each in self._sources.items()}, None
            self.refresh()
        elif self.is_complete:
            self.progressed()

    # Changes that arrive

    def spoil(self, node_id: int) -> None:
        """Record that this node is about to take changes from a member, after which its copies may not be whole."""
        source, view = self._sources.get(node_id), self._replicator.ring.view
        if source is not None and not (source.is_spoiled or source.is_waiting or view.own_id in view.live):
            source.is_spoiled = True
            for name, slots in source.slots.items():
                self._standings.spoil(name, slots, save=False)
            self._standings.save()
            self._screen()

    def _follow_tear(self) -> None:
        """Keep the copies from counting as whole while they have only a part of a unit."""
        view, is_torn = self._replicator.ring.view, self._epochs.is_torn()
        if view.own_id in view.live and self._is_current():
            self._standings.follow_ring(view, is_torn=is_torn)
        elif is_torn:
            for name in self._anti_entropy.keyspace.stores:
                self._standings.spoil(name, ALL_SLOTS, save=False)
            self._standings.save()

    def _screen(self) -> None:
        """Keep the compiled core from applying the units that need `spoil`."""
        view = self._replicator.ring.view
        due = {node_id for node_id, each in self._sources.items() if not (each.is_spoiled or each.is_waiting)}
        for node_id in due | self._inbound.by_node.keys():
            self._inbound.of_member(node_id).screened = node_id in due and view.own_id not in view.live

    @property
    def takes_units(self) -> bool:
        """Whether changes may be applied. A stopping node that is not in sync keeps its copies as they are, and so whole."""
        view = self._replicator.ring.view
        return self.is_running or view.own_id in view.live

    def takes_records(self, link: PeerLink, name: str, version: int | None) -> bool:
        """Return whether a member's records outside a unit belong to a running comparison, which began in a ring version."""
        source = self._sources.get(link.node_id)
        is_current = version in (None, self._replicator.ring.view.version)
        return is_current and source is not None and source.job is not None and name in source.slots

    def is_new_at_source(self, node_id: int, name: str, stamp: int) -> bool:
        """Return whether a stamp is that of a write which a member has made during the running comparison."""
        source = self._sources.get(node_id)
        return origin_of(stamp) == node_id and (source is None or stamp > int.from_bytes(source.stamps.get(name, b"")))

    def free_memory(self) -> bool:
        """Return whether this full node has yet to drop what its sources lack. They would otherwise evict for its old keys."""
        view = self._replicator.ring.view
        self._lacks_memory = view.own_id not in view.live
        return self._lacks_memory and not self.has_swept()

    def has_swept(self) -> bool:
        """Return whether `free_memory` has begun and ended. The rest of the sources' keys then fits only if they evict."""
        due = (each for each in self._sources.values() if any(each.missing.values()))
        return self._lacks_memory and all(each.job is not None and each.job.has_tried_all for each in due)


def _union(*slot_sets: int) -> int:
    # Most stores share their slot sets, which are 16 KiB each.
    return reduce(or_, {id(each): each for each in slot_sets}.values(), 0)
