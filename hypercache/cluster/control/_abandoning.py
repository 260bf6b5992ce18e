"""A cache node's part when slots stop waiting for a holder that is down (`hypercache.cluster_state.elections`).

The primary of a cache ends such a wait by itself. The copies that are present may be older than committed writes, so it first
evicts all keys of those slots, and waits until its replicas have followed. A missing key is always a correct answer of a cache.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.commands import StartEmpty
from hypercache.cluster_state.elections import awaited_holders
from hypercache.cluster_state.state import LossKind
from hypercache.listeners import Listeners
from hypercache.replication.sync._screening import is_replaceable
from hypercache.slots import SLOTS, from_bitmap, to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.service import Replication
    from hypercache.store import Keyspace, Store

# The most keys that one `maintain` evicts, with a compiled policy and with any other.
_CORE_EVICTIONS_COUNT: Final = 16_384
_EVICTIONS_COUNT: Final = 1024


class Abandoning:
    """Empties the waiting slots of caches, and keeps abandoned copies from being merged.

    Attributes:
        report_due: called when `report` has a new command.
    """

    def __init__(self, keyspace: Keyspace, replication: Replication, state: Callable[[], ControlState]) -> None:
        self.report_due: Listeners[[]] = Listeners()
        self._keyspace = keyspace
        self._replication = replication
        self._ring = replication.replicator.ring
        self._state = state
        self._report: StartEmpty | None = None
        self._is_committing = False

    def awaited_holders(self) -> set[int]:
        """Return the members that must keep their slots. A plan may give those of a cache to others, which then start empty."""
        return awaited_holders(self._state(), lambda name: self._cache(name) is not None)

    def report(self) -> StartEmpty | None:
        """Return the command that ends the wait of the slots that this node has emptied."""
        return self._report if self._report is not None and self._report.version == self._ring.view.version else None

    def close_epochs(self) -> None:
        """Make this node's copies replace the abandoned ones. Call it after each change of the cluster state."""
        for each in self._state().awaited_copies:
            for name in each.stores if each.kind is LossKind.ABANDONED else ():
                self._replication.copies.close(name, from_bitmap(each.slots), each.version)

    def maintain(self) -> None:
        """Continue with the first cache that has slots to empty. Call it several times per second."""
        self.close_epochs()
        if self._is_committing or self.report() is not None or self._replication.changes.script_suspended():
            return
        for name in self._ring.view.waits:
            if (store := self._cache(name)) is not None and (slots := self._stalled_here(name)):
                self._empty(store, slots)
                return

    def _cache(self, name: str) -> Store | None:
        store = self._keyspace.by_name(name, create=True)
        return store if store is not None and self._keyspace.may_evict_any_key(store) and is_replaceable(store) else None

    def _stalled_here(self, name: str) -> int:
        """Return the slots of a store that this node would serve, if they did not wait for holders that are all down."""
        ring, count = self._ring.view, self._state().replicas_of(name)
        view, in_handover = ring.of(name), int.from_bytes(self._replication.groups.waiting_of(name) or b"")
        return without(
            ring.stalled_slots(name) & view.served_by((ring.own_id,), count), view.short_of_replicas(count) | in_handover
        )

    def _empty(self, store: Store, slots: int) -> None:
        replication, flags, version = self._replication, slots.to_bytes(SLOTS), self._ring.view.version
        if store.count_among(flags):
            store.evict_among(flags, _CORE_EVICTIONS_COUNT if store.evicts_in_core() else _EVICTIONS_COUNT)
            replication.replicator.poke()
            return
        # A holder that returns before the entry is applied must not fill the slots again.
        replication.copies.close(store.name, slots, version - 1)
        self._is_committing = True
        report = StartEmpty(store.name, to_bitmap(slots), version)
        replication.committer.after_commit(partial(self._committed, report))

    def _committed(self, report: StartEmpty, is_committed: bool) -> None:
        self._is_committing = False
        if is_committed:
            self._report = report
            self.report_due()
