"""Store operations on records with version vectors.

`hypercache.changes.merge` compares received versions with the local ones.
"""

from typing import TYPE_CHECKING

import msgspec

from hypercache.slots import slot_of
from hypercache.store import replica
from hypercache.store.histories import Histories
from hypercache.store.table import ORIGIN_BITS, ORIGIN_MASK

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.store.histories import FrozenVectors
    from hypercache.store.store import Store


class Version(msgspec.Struct, frozen=True):
    """A key's local version in a store that keeps version vectors."""

    value: bytes | None  # None if the key was deleted
    deadline: int  # Unix milliseconds; 0 for none
    stamp: int  # the stamp of the record or deletion
    vector: dict[int, int]  # node id to the clock of its last write that this version has seen


def version(store: Store, key: bytes) -> Version | None:
    """Return the key's version, or None if it has neither a record nor a tombstone."""
    slot = slot_of(key)
    record = store.record(key)
    if record is not None:
        return Version(record.value, record.deadline, record.stamp, _full_vector(store, key, record.stamp))
    stamp = store._tombstones.get(slot, key)
    return Version(None, 0, stamp, _full_vector(store, key, stamp)) if stamp > store.floor else None


def vector_of(store: Store, key: bytes, stamp: int) -> dict[int, int] | None:
    """Return the version vector of a record or deletion, or None if the stamp implies it."""
    histories = store._histories
    return histories.get(slot_of(key), key, stamp, store.now_ms) if histories is not None else None


def vectors(store: Store) -> FrozenVectors | None:
    """Return a snapshot of the version vectors, or None if the store keeps none."""
    return store._histories.freeze() if store._histories is not None else None


def apply_version(
    store: Store, key: bytes, value: bytes | None, deadline: int, stamp: int, vector: Mapping[int, int], *, relay: bool = False
) -> None:
    """Replace the key's local version with the result of a merge (`hypercache.changes.merge`).

    ``value`` is None for a deletion. An expired version leaves a tombstone. ``relay`` replicates the version to the slot's
    other replicas.
    """
    if value is None:
        store.observe(stamp)
        replica.bury(store, key, stamp)
    else:
        replica.put_received(store, key, value, deadline, stamp)
    store.restore_vector(key, stamp, vector)
    if store.received is not None:
        store.received[key] = 0
    if relay and store.dirty is not None:
        store.dirty[key] = 0


def restore_vector(store: Store, key: bytes, stamp: int, vector: Mapping[int, int]) -> None:
    """Store the version vector of the record or deletion with this stamp."""
    if store._histories is None:
        store._histories = Histories(store.tombstone_ttl_ms)
    store._histories.note(slot_of(key), key, stamp, vector, store.now_ms)


def _full_vector(store: Store, key: bytes, stamp: int) -> dict[int, int]:
    """Return the full version vector of a record or deletion, including its own write."""
    seen = vector_of(store, key, stamp)
    return {stamp & ORIGIN_MASK: stamp >> ORIGIN_BITS} if seen is None else seen
