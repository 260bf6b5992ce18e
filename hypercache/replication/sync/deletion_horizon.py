"""How far the members have received and saved the deletions. The slots that they may have must keep later tombstones.

A node that is up can have old copies on disk too: in its last snapshot in mode ``snapshot``, and in slots that it has dropped. It
reports the time of that snapshot, and its slots keep later tombstones for up to ``replication.tombstone_ttl``. In mode ``log``,
dropping slots starts a compaction.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.cluster_state.former_rings import FORMER_RINGS_LEVEL, has_base_peers
from hypercache.cluster_state.sharding import anchor_slot, is_ring_store
from hypercache.limits import CLOCK_SKEW_MAX_SECONDS, TOMBSTONE_SETTLE_SECONDS
from hypercache.ring import SlotTable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.cluster_state.state import ControlState, FormerRing
    from hypercache.ring import View

_SETTLE_MS: Final = int(TOMBSTONE_SETTLE_SECONDS * 1000)


class Horizon(NamedTuple):
    """The times (Unix milliseconds) up to which tombstones may be collected."""

    everywhere: int
    by_member: Mapping[int, int]  # for the slots that a member may have; most members set no limit
    former_rings: tuple[FormerRing, ...]  # those that have such a member

    def of(self, holders: Iterable[int]) -> int:
        """Return the time for a slot that these members may have."""
        return min([self.everywhere, *(self.by_member[each] for each in holders if each in self.by_member)])


class DeletionHorizon:
    """Derives the times from the cluster state."""

    def __init__(self, state: Callable[[], ControlState], wall: Callable[[], float], repair_interval: float) -> None:
        self._state = state
        self._wall = wall
        self._repair_interval = repair_interval
        # By the version of a former ring: its slot table under None, and those of unsharded stores by their anchor slots.
        self._tables: dict[int, dict[int | None, SlotTable]] = {}

    def now(self) -> Horizon:
        """Return the current times."""
        state, settled = self._state(), int(self._wall() * 1000) - _SETTLE_MS
        if state.feature_level < FORMER_RINGS_LEVEL or has_base_peers(state):
            return Horizon(min(each for each in (settled, self.seen_until(), self.saved_until()) if each is not None), {}, ())
        by_member = self._saved_by_member()
        for node_id, seen in self._seen_by_member().items():
            by_member[node_id] = min(seen, by_member.get(node_id, seen))
        rings = [former for former in state.former_rings if any(each.node_id in by_member for each in former.ring)]
        self._tables = {each.version: self._tables.get(each.version, {}) for each in rings}
        anywhere = [*state.any_slot_takers, *(each.node_id for former in rings if not former.length for each in former.ring)]
        return Horizon(Horizon(settled, by_member, ()).of(anywhere), by_member, tuple(each for each in rings if each.length))

    def tables_of(self, store: str, view: View, horizon: Horizon) -> tuple[SlotTable, ...]:
        """Return the tables whose lists name the members that may have a store's slots; none if no member sets a limit.

        The whole lists count, because a sync covers the slots of the store with the most replicas in all stores.
        """
        if not horizon.by_member:
            return ()
        own = view.of(store)
        pairs = (own.table, view.table), (own.pending, view.pending)
        tables = [table if table is not None and table.anchored else sharded for table, sharded in pairs]
        return (*filter(None, tables), *(self._former_table(store, each) for each in horizon.former_rings))

    def seen_until(self) -> int | None:
        """Return the time (Unix milliseconds) up to which every member has seen all deletions; None if all members are up."""
        return min(self._seen_by_member().values(), default=None)

    def saved_until(self) -> int | None:
        """Return the time (Unix milliseconds) up to which every member's disk has all deletions; None if none lacks any."""
        return min(self._saved_by_member().values(), default=None)

    def _seen_by_member(self) -> dict[int, int]:
        """Return the time up to which each member has seen the deletions, for those that are down or have just returned.

        A node that is down for long leaves the ring, and returns with all the data on its disk. The tombstones that it missed must
        be retained until it has compared that data with the other nodes (consistency.md, rule 11).
        """
        now_ms = int(self._wall() * 1000)
        compared_ms = int(max(TOMBSTONE_SETTLE_SECONDS, 3 * self._repair_interval) * 1000)
        return {
            member.node_id: 0 if member.is_alive else member.changed_ms - int(CLOCK_SKEW_MAX_SECONDS * 1000)
            for member in self._state().members.values()
            if (now_ms - member.changed_ms < compared_ms or not member.is_alive) and member.may_vote
        }

    def _saved_by_member(self) -> dict[int, int]:
        members, skew_ms = self._state().members.values(), int(CLOCK_SKEW_MAX_SECONDS * 1000)
        return {each.node_id: each.unsaved_since_ms - skew_ms for each in members if each.unsaved_since_ms}

    def _former_table(self, store: str, former: FormerRing) -> SlotTable:
        state, tables = self._state(), self._tables.setdefault(former.version, {})
        if None not in tables:
            tables[None] = SlotTable.of(former.ring, former.length, state.placement)
        anchor = anchor_slot(former.layout, store) if store in former.layout.unsharded and is_ring_store(state, store) else None
        if anchor is not None and anchor not in tables:
            tables[anchor] = tables[None].anchored_at(anchor, former.length)
        return tables[anchor]
