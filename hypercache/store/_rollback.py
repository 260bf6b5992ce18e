"""Removes what a replaced copy has and its primary lacks (docs/internals/replication.md, "Joining").

Unlike a deletion or a flush, this leaves no stamp behind, so the store accepts the primary's older records afterwards.
"""

from typing import TYPE_CHECKING

from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.store.store import Store


def forget_keys(store: Store, keys: Iterable[bytes], until: int) -> None:
    """Remove the records and tombstones of some keys, unless their stamps are later than ``until``."""
    for key in keys:
        stamp = store.last_stamp(key)
        if stamp > until:
            continue
        if store.operation_log.leads_to(key, stamp):
            store.operation_log.clear()
        store.table.delete(key)
        store.leases.discard(key)
        store._tombstones.discard(slot_of(key), key)
        if store.received is not None:
            store.received[key] = 0


def reset(store: Store, floor: int, until: int) -> None:
    """Empty the store and give it a lower floor, unless its floor is later than ``until``."""
    if store.floor <= until:
        store.discard_all()
        store.floor = floor
