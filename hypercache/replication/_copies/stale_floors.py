"""Discards a stale swap by overwriting: the primary writes its records again above that floor, and then takes it.

A storage tier may have records that no memory has. The primary loads and rewrites those too, and refuses the floor until then.
Only a member without the tier can have made such a swap.
"""

from typing import TYPE_CHECKING

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred

from hypercache.limits import STORAGE_SCANS_COUNT
from hypercache.replication._limits import FLOOR_REWRITE_SLICE_COUNT
from hypercache.replication.sync._screening import take_floor
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.ring import View
    from hypercache.store import Store
    from hypercache.store.replica import Backing, TierRecord


class _Rewrite(msgspec.Struct, eq=False):
    """The progress through the tier's records of one store."""

    store: Store
    floor: int
    view: View  # in any other, a failover may have discarded the rewritten records
    slot: int = 0  # the first one that has not been read
    keys: list[bytes] = []  # those of the earlier slots that are still due
    is_running: bool = False

    @property
    def is_done(self) -> bool:
        return self.slot == SLOTS and not self.keys


class StaleFloors:
    """Overwrites the stale floors of the stores that this node serves."""

    def __init__(self, replicator: RingReplicator) -> None:
        self._replicator = replicator
        self._rewrites: dict[str, _Rewrite] = {}

    def overwrite(self, store: Store, floor: int) -> bool:
        """Take a floor so that it deletes nothing. Return False if the sender must retry, which also resumes after a failure."""
        if store.backing is not None and not self._has_rewritten_tier(store, store.backing, floor):
            return False
        store.rewrite_above(floor)
        take_floor(self._replicator, store, floor)
        return True

    def _has_rewritten_tier(self, store: Store, backing: Backing, floor: int) -> bool:
        rewrite = self._rewrites.get(store.name)
        if rewrite is None or rewrite.store is not store or rewrite.floor < floor or not self._is_current(rewrite):
            rewrite = self._rewrites[store.name] = _Rewrite(store, floor, self._replicator.ring.view)
            # A queued record may reach the tier after its slot was read, and then be evicted.
            store.rewrite_above(floor)
            self._replicator.poke()
        if not rewrite.is_running:
            ensureDeferred(self._resume(rewrite, backing))
        return rewrite.is_done

    def _is_current(self, rewrite: _Rewrite) -> bool:
        return self._rewrites.get(rewrite.store.name) is rewrite and rewrite.view is self._replicator.ring.view

    async def _resume(self, rewrite: _Rewrite, backing: Backing) -> None:
        """Continue until the end, or until the tier cannot be read or memory is full."""
        rewrite.is_running = True
        try:
            while not rewrite.is_done and self._is_current(rewrite):
                step = self._rewrite_keys if rewrite.keys else _read_slots
                if not await step(rewrite, backing):
                    return
        finally:
            rewrite.is_running = False

    def _rewrite_keys(self, rewrite: _Rewrite, backing: Backing) -> Deferred[bool]:
        store, keys = rewrite.store, rewrite.keys[-FLOOR_REWRITE_SLICE_COUNT:]

        def on_loaded(is_loaded: bool) -> bool:
            if not is_loaded or not self._is_current(rewrite):
                return False
            for key in keys:
                if 0 < store.table.stamp_of(key) <= rewrite.floor:
                    store.supersede(key, rewrite.floor + 1)
            self._replicator.poke()
            del rewrite.keys[-len(keys) :]
            return True

        loaded: Deferred[bool] = Deferred()
        backing.load(keys, loaded.callback)
        return loaded.addCallback(on_loaded)


async def _read_slots(rewrite: _Rewrite, backing: Backing) -> bool:
    slots = range(rewrite.slot, min(rewrite.slot + STORAGE_SCANS_COUNT, SLOTS))
    read: Deferred[Sequence[TierRecord] | None] = Deferred()
    backing.read_slots(slots, read.callback)
    records = await read
    if records is None:
        return False
    rewrite.slot = slots.stop
    rewrite.keys = [key for key, value, _, stamp in records if value is not None and stamp <= rewrite.floor]
    return True
