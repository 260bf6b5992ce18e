"""Store operations on records with version vectors.

`hypercache.changes.merge` compares received versions with the local ones.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from hypercache.slots import slot_of
from hypercache.store.histories import Histories
from hypercache.store.replica import ORIGIN_BITS, ORIGIN_MASK, Replica

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.store.histories import FrozenVectors


class Version(msgspec.Struct, frozen=True):
    """A key's local version in a store that keeps version vectors."""

    value: bytes | None  # None if the key was deleted
    deadline: int  # Unix milliseconds; 0 for none
    stamp: int  # the stamp of the record or deletion
    vector: dict[int, int]  # node id to the clock of its last write that this version has seen


class Versioned(Replica):
    """Base class of `hypercache.store.Store` that adds version vectors."""

    __slots__ = ()

    def version(self, key: bytes) -> Version | None:
        """Return the key's version, or None if it has neither a record nor a tombstone."""
        slot = slot_of(key)
        record = self.record(key)
        if record is not None:
            return Version(record.value, record.deadline, record.stamp, self._seen_by(slot, key, record.stamp))
        stamp = self._tombstones.get(slot, key)
        return Version(None, 0, stamp, self._seen_by(slot, key, stamp)) if stamp > self.floor else None

    def vector_of(self, key: bytes, stamp: int) -> dict[int, int] | None:
        """Return the version vector of a record or deletion, or None if the stamp implies it."""
        histories = self._histories
        return histories.get(slot_of(key), key, stamp, self.now_ms) if histories is not None else None

    @property
    def has_vectors(self) -> bool:
        """Whether the store keeps version vectors."""
        return self._histories is not None

    def vectors(self) -> FrozenVectors | None:
        """Return a snapshot of the version vectors, or None if the store keeps none."""
        return self._histories.freeze() if self._histories is not None else None

    def apply_version(
        self, key: bytes, value: bytes | None, deadline: int, stamp: int, vector: Mapping[int, int], *, relay: bool = False
    ) -> None:
        """Replace the key's local version with the result of a merge (`hypercache.changes.merge`).

        ``value`` is None for a deletion. An expired version leaves a tombstone. ``relay`` replicates the version to the slot's
        other replicas.
        """
        if value is None:
            self.observe(stamp)
            self._bury(key, stamp)
        else:
            self._take(key, value, deadline, stamp)
        self.restore_vector(key, stamp, vector)
        if self.received is not None:
            self.received[key] = 0
        if relay and self.dirty is not None:
            self.dirty[key] = 0

    def restore_vector(self, key: bytes, stamp: int, vector: Mapping[int, int]) -> None:
        """Store the version vector of the record or deletion with this stamp."""
        if self._histories is None:
            self._histories = Histories(self._tombstones.ttl_ms)
        self._histories.note(slot_of(key), key, stamp, vector, self.now_ms)

    # Internals

    def _seen_by(self, slot: int, key: bytes, stamp: int) -> dict[int, int]:
        """Return the full version vector of a record or deletion, including its own write."""
        seen = self._histories.get(slot, key, stamp, self.now_ms) if self._histories is not None else None
        return {stamp & ORIGIN_MASK: stamp >> ORIGIN_BITS} if seen is None else seen

    def _stamp_of(self, slot: int, key: bytes) -> int:
        """Return the stamp of the key's record or tombstone, or 0."""
        return self.table.stamp_of(key) or self._tombstones.get(slot, key)
