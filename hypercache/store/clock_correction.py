"""Takes a store's stamps back after its clock was ahead (docs/internals/replication.md, "Clock skew").

A running node lowers no record's stamp, because a replica with the higher one would ignore later writes. Releases up to 0.7.0 did,
and their logs have markers for it.
"""

from typing import TYPE_CHECKING, Final

from hypercache.slots import slots_in
from hypercache.store.replica import MS_SHIFT, ORIGIN_BITS, REVISIONS_COUNT

if TYPE_CHECKING:
    from hypercache.store.store import Store

_BACKDATE_STEP: Final = 40 * 366 * 24 * 3_600_000 << MS_SHIFT
"""Forty years. Stamps moved back by this precede all current stamps and keep their relative order."""


def rewind_stamps(store: Store, limit: int) -> None:
    """Make new stamps follow the clock again, as far as the stamps in the store allow. Those above ``limit`` are backdated."""
    table, tombstones = store.table, store._tombstones
    if store.stamp > limit:
        store.operation_log.clear()
        if store._histories is not None:
            store._histories.clear()
    # This call completes a pending lazy flush while its floor is still unchanged.
    store.slots_in_use()
    store.keep_removals(limit, bool)
    slots = list(slots_in(store.nonempty_slots()))
    table.rewind_clock(table.now_ms << MS_SHIFT)
    store.floor = _backdate(store.floor, limit)
    tombstones.rewind(limit)
    # The floor may still be ahead of the clock. Replicas would drop a new write that is not above it.
    table.observe(store.floor)
    future: list[tuple[int, bytes]] = []
    for slot in slots:
        latest = max([stamp for _, stamp in store.slot_summary(slot)], default=0)
        if latest <= limit:
            table.observe(latest)
            continue
        for key in store.slot_keys(slot):
            stamp = store._stamp_of(slot, key)
            if stamp > limit:
                future.append((slot, key))
            else:
                table.observe(stamp)
    for slot, key in future:
        _restamp(store, slot, key, limit)


def _restamp(store: Store, slot: int, key: bytes, limit: int) -> None:
    table, tombstones = store.table, store._tombstones
    current = table.stamp_of(key)
    stamp = _backdate_above(store.floor, current or tombstones.get(slot, key), limit)
    table.observe(stamp)
    if current:
        table.retime(key, table.deadline(key) or 0, stamp)
    else:
        tombstones.bury(slot, key, stamp, evicted=key in tombstones.evicted)


def _backdate_above(floor: int, stamp: int, limit: int) -> int:
    """Backdate the stamp of a key, but not to the floor, where replicas and recovery would drop it as flushed.

    Such stamps keep their order within the 0.5 s after the floor instead.
    """
    backdated = _backdate(stamp, limit)
    return backdated if backdated > floor else floor + (stamp >> ORIGIN_BITS) * REVISIONS_COUNT


def _backdate(stamp: int, limit: int) -> int:
    """Backdate a stamp until it is at or below ``limit``."""
    while stamp > limit:
        stamp = max(1, stamp - _BACKDATE_STEP)
    return stamp
