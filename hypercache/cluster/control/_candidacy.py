"""A cache node's part in the elections of slots (`hypercache.cluster_state.elections`): it reports its copies.

The primary of a cache does not wait for holders that are down. The copies that are present may be older than committed writes, so
it empties its own, which then wins. A missing key is always a correct answer of a cache.
"""

from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state import elections
from hypercache.cluster_state.commands import ReportCopies
from hypercache.cluster_state.state import Claim, Loss, LossKind, Rank
from hypercache.listeners import Listeners
from hypercache.slots import ALL_SLOTS, slots_in, to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.service import Replication
    from hypercache.store import Keyspace, Store

_DROPS_COUNT: Final = 16_384
"""The most keys that one `maintain` drops singly."""


class Candidacy:
    """Builds this node's reports. ``data_since`` returns the first boot whose data it has kept through all restarts.

    Attributes:
        report_due: called when `report` has a new command.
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

    def awaited_holders(self) -> set[int]:
        """Return the members that must keep their slots. A plan may give those of a cache to others, which then start empty."""
        return elections.awaited_holders(self._state(), lambda name: self._cache(name) is not None)

    def report(self) -> ReportCopies | None:
        """Return the report that an election waits for, or else that of the caches which this node has emptied."""
        state, view = self._state(), self._ring.view
        if not (state.awaited_copies and self._replication.catch_up.is_current) or view.version != state.ring_version:
            return None
        if ranked := list(self._ranked(state)):
            return ReportCopies(view.own_id, _as_copies(ranked), view.version)
        stalled = self._stalled_caches()
        if not stalled or any(_first_keys(store, slots, 1) for store, slots in stalled.items()):
            return None
        emptied = ((store.name, Rank(Claim.DATED), slots) for store, slots in stalled.items())
        return ReportCopies(view.own_id, _as_copies(emptied), view.version, is_emptied=True)

    def _ranked(self, state: ControlState) -> Iterable[tuple[str, Rank, int]]:
        for name, slots, intact_boot in elections.due_reports(state, self._ring.view.own_id):
            for rank, some in self._replication.standings.of(name, slots):
                if rank.is_whole and self._data_since() <= intact_boot:
                    yield name, replace(rank, claim=Claim.INTACT), some
                elif rank.claim is Claim.DATED and self._has_storage_tier(name):
                    # A holder that has restarted has no standing, but its queue may have later writes.
                    yield name, replace(rank, claim=Claim.UNDATED), some
                else:
                    yield name, rank, some

    def _has_storage_tier(self, name: str) -> bool:
        store = self._keyspace.stores.get(name)
        return store is not None and store.backing is not None

    def maintain(self) -> None:
        """Continue to empty the caches that wait for holders that are down. Call it several times per second."""
        changes = self._replication.changes
        stalled = self._stalled_caches() if not changes.script_suspended() else {}
        for store, slots in stalled.items():
            if slots == ALL_SLOTS and store.count:
                self._replication.replicator.take_floor(store, store.floor)
            elif keys := _first_keys(store, slots, _DROPS_COUNT):
                changes.forget_keys(store, keys)
        if stalled:
            self.report_due()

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
