"""A cache node's part in the elections of slots (`hypercache.cluster_state.elections`): it reports its copies.

The primary of a cache does not wait for holders that are down. The copies that are present may be older than committed writes, so
it empties its own, which then wins. A missing key is always a correct answer of a cache.

Copies of a store with a storage tier are merged. A holder whose copy the tier has superseded empties it before it reports, because
that copy can add only writes that a takeover has discarded (docs/internals/write-behind.md, "Elections").
"""

from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state import elections
from hypercache.cluster_state.commands import ReportCopies, ReportStored
from hypercache.cluster_state.old_logs.reported_losses import failed_over
from hypercache.cluster_state.state import Claim, Loss, LossKind, Rank
from hypercache.listeners import Listeners
from hypercache.releases import WAITING_SLOTS_LEVEL
from hypercache.replication.sync.standings import NOTHING_LOST
from hypercache.slots import ALL_SLOTS, slots_in, to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.service import Replication
    from hypercache.ring import View
    from hypercache.store import Keyspace, Store

_DROPS_COUNT: Final = 16_384
"""The most keys that one `maintain` drops singly."""


class Candidacy:
    """Builds this node's reports. ``data_since`` returns the first boot whose data it has kept through all restarts.

    Attributes:
        report_due: called when `report` or `stored_report` has a new command.
    """

    def __init__(
        self, keyspace: Keyspace, replication: Replication, state: Callable[[], ControlState], data_since: Callable[[], int]
    ) -> None:
        self.report_due: Listeners[[]] = Listeners()
        self._keyspace = keyspace
        self._replication = replication
        self._ring = replication.replicator.ring
        self._state = state
        self._data_since = data_since
        self._stamps: dict[str, int] = {}  # by store, a stamp that covers its writes before this ring version
        self._down_since: dict[int, float] = {}  # by member that is down, since when this node has known that
        self._clock = replication.anti_entropy.clock
        self._ring.changed.subscribe(self._ring_changed)

    def _ring_changed(self, old: View, new: View) -> None:
        self._stamps.clear()
        down, now = self._state().members.keys() - new.live - new.syncing, self._clock.seconds()
        self._down_since = {node_id: self._down_since.get(node_id, now) for node_id in down}

    def _may_still_serve(self, node_id: int) -> bool:
        """Return whether a member may not have noticed its failure. Without a replica in sync, it has no lease that would end."""
        now = self._clock.seconds()
        return now < self._down_since.get(node_id, now) + self._replication.timeouts_of(node_id).failover_after

    def awaited_holders(self) -> set[int]:
        """Return the members that must keep their slots. A plan may give those of a cache to others, which then start empty."""
        state = self._state()
        awaited = elections.awaited_holders(state, lambda name: self._cache(name) is not None)
        if state.feature_level >= WAITING_SLOTS_LEVEL and self._stores_with_tier():
            # Their queues may have the only durable copy of a write.
            awaited |= {node_id for node_id, each in state.absences.items() if not each.is_superseded}
        return awaited

    def report(self) -> ReportCopies | None:
        """Return the report that an election waits for, or else that of the caches which this node has emptied."""
        state, view = self._state(), self._ring.view
        if not (state.awaited_copies and self._replication.catch_up.is_current) or view.version != state.ring_version:
            return None
        superseded = self._superseded_copies()
        ranked = [
            (name, rank, slots) for name, rank, slots in self._ranked(state) if rank.claim is Claim.INTACT or name not in superseded
        ]
        if ranked:
            return ReportCopies(view.own_id, _as_copies(ranked), view.version)
        stalled = self._stalled_caches()
        if not stalled or any(_first_keys(store, slots, 1) for store, slots in stalled.items()):
            return None
        emptied = ((store.name, Rank(Claim.DATED), slots) for store, slots in stalled.items())
        return ReportCopies(view.own_id, _as_copies(emptied), view.version, is_emptied=True)

    def stored_report(self) -> ReportStored | None:
        """Return the report that the storage tier has this node's slots, if it does and an absence waits for that."""
        state, view = self._state(), self._ring.view
        if not (elections.is_stored_report_due(state, view.own_id) and self._replication.catch_up.is_current):
            return None
        stores = self._stores_with_tier()
        if not stores or view.version != state.ring_version or self._replication.slots.pending:
            return None
        for store in stores:
            self._stamps.setdefault(store.name, store.stamp)
        if any(self._replication.retention.report(store) < self._stamps[store.name] for store in stores):
            return None
        return ReportStored(view.own_id, view.version)

    def _superseded_copies(self) -> dict[str, int]:
        """Return, by store, the slots that this node has yet to empty before it reports them."""
        state, due = self._state(), dict[str, int]()
        absence = state.absences.get(self._ring.view.own_id)
        if absence is None or not (absence.is_superseded and self._replication.catch_up.is_current):
            return {}
        for name, rank, slots in self._ranked(state):
            if rank.claim is not Claim.INTACT and self._has_storage_tier(name):
                due[name] = due.get(name, 0) | slots
        return {name: slots for name, slots in due.items() if not self._is_empty(self._keyspace.stores[name], slots)}

    def _is_empty(self, store: Store, slots: int) -> bool:
        return store.floor == self._floor_to_keep(store) and not _first_keys(store, slots, 1)

    def _floor_to_keep(self, store: Store) -> int:
        """Return the floor of a superseded copy. A takeover may have discarded the flush of an unsharded store."""
        return 0 if self._ring.view.of(store.name).unsharded else store.floor

    def _ranked(self, state: ControlState) -> Iterable[tuple[str, Rank, int]]:
        absence = state.absences.get(self._ring.view.own_id)
        has_kept_all = absence is not None and self._data_since() <= absence.boot
        has_failed_over = self._ring.view.own_id in failed_over(state)
        for name, slots, intact_boot in elections.due_reports(state, self._ring.view.own_id):
            for rank, some in self._replication.standings.of(name, slots):
                if rank.is_whole and self._data_since() <= intact_boot:
                    yield name, replace(rank, claim=Claim.INTACT), some
                elif rank.claim is Claim.UNDATED and has_failed_over:
                    # Its discarded writes may have the latest clock value. Another winner need not merge them.
                    yield name, Rank(Claim.UNDATED), some
                elif rank.claim is Claim.DATED and self._has_storage_tier(name):
                    # A holder that has restarted has no standing, but its queue may have later writes.
                    yield name, replace(rank, claim=Claim.UNDATED), some
                elif rank.claim is Claim.EMPTY:
                    # A node that has lost its copy may have pulled a part of it again.
                    yield name, replace(rank, position=len(self._keyspace.stores.get(name, ()))), some
                elif rank.is_whole and has_kept_all:
                    # A copy of the same epoch that has lost its last writes may have a later clock value.
                    yield name, replace(rank, position=NOTHING_LOST), some
                else:
                    yield name, rank, some

    def _stores_with_tier(self) -> list[Store]:
        return [store for store in self._keyspace.stores.values() if store.backing is not None and store.log is None]

    def _has_storage_tier(self, name: str) -> bool:
        store = self._keyspace.stores.get(name)
        return store is not None and store.backing is not None

    def maintain(self) -> None:
        """Continue to empty superseded copies, and caches whose holders are down. Call it several times per second."""
        if self._replication.changes.script_suspended():
            return
        stalled, superseded = self._stalled_caches(), self._superseded_copies()
        for store, slots in stalled.items():
            self._empty(store, slots, store.floor)
        for name, slots in superseded.items():
            store = self._keyspace.stores[name]
            self._empty(store, slots, self._floor_to_keep(store))
        if stalled or superseded or self.stored_report() is not None:
            self.report_due()

    def _empty(self, store: Store, slots: int, floor: int) -> None:
        if floor != store.floor or (slots == ALL_SLOTS and store.count):
            self._replication.replicator.take_floor(store, floor)
        elif keys := _first_keys(store, slots, _DROPS_COUNT):
            self._replication.changes.forget_keys(store, keys)

    def _cache(self, name: str) -> Store | None:
        store = self._keyspace.by_name(name, create=True)
        is_plain = store is not None and store.conflict_resolver is None and not store.write_refusal
        return store if store is not None and is_plain and self._keyspace.may_evict_any_key(store) else None

    def _stalled_caches(self) -> dict[Store, int]:
        """Return the slots of caches that this node would serve, if they did not wait for holders that are all down."""
        ring, found = self._ring.view, {}
        for name in ring.waits if ring.own_id in ring.live and self._replication.is_current() else ():
            view, count = ring.of(name), self._state().replicas_of(name)
            slots = without(ring.stalled_slots(name) & view.led(count), view.short_of_replicas(count))
            for wait in ring.waits[name] if slots else ():
                if self._may_still_serve(wait.node_id):
                    slots = without(slots, int.from_bytes(wait.slots))
            if slots and (store := self._cache(name)) is not None:
                found[store] = slots
        return found


def _first_keys(store: Store, slots: int, count: int) -> list[bytes]:
    return list(islice(chain.from_iterable(map(store.slot_keys, slots_in(store.nonempty_slots() & slots))), count))


def _as_copies(ranked: Iterable[tuple[str, Rank, int]]) -> tuple[Loss, ...]:
    """Join the stores that have the same rank in the same slots."""
    names: dict[tuple[Rank, int], list[str]] = {}
    for name, rank, slots in ranked:
        names.setdefault((rank, slots), []).append(name)
    return tuple(Loss(LossKind.WAITING, tuple(some), to_bitmap(slots), rank=rank) for (rank, slots), some in names.items())
