"""What a store that keeps version vectors does with its records: it tells what they have seen, and takes what was decided on.

`hypercache.changes.merge` compares what comes with what is held.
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
    """What a store that keeps vectors knows of a key."""

    value: bytes | None  # the value; None where the key was deleted
    deadline: int  # Unix milliseconds; 0 for none
    stamp: int  # the stamp of the record, or of the deletion
    vector: dict[int, int]  # by node id, the clock of its last write that this has seen


class Versioned(Replica):
    """Records that may have vectors; the base of `hypercache.store.Store`, which documents it."""

    __slots__ = ()

    def version(self, key: bytes) -> Version | None:
        """Return what is known of a key, with what it has seen; None where it is neither held nor known to be deleted."""
        slot = slot_of(key)
        record = self.record(key)
        if record is not None:
            return Version(record.value, record.deadline, record.stamp, self._seen_by(slot, key, record.stamp))
        stamp = self._tombstones.get(slot, key)
        return Version(None, 0, stamp, self._seen_by(slot, key, stamp)) if stamp > self.floor else None

    def vector_of(self, key: bytes, stamp: int) -> dict[int, int] | None:
        """Return what a record or a deletion has seen, by node id the clock of its last write; None where its stamp says it all."""
        histories = self._histories
        return histories.get(slot_of(key), key, stamp, self.now_ms) if histories is not None else None

    @property
    def has_vectors(self) -> bool:
        """Whether there may be more to say of a record than its stamp does."""
        return self._histories is not None

    def vectors(self) -> FrozenVectors | None:
        """Return the vectors as of now; what changes later does not change them. None where the store keeps none."""
        return self._histories.freeze() if self._histories is not None else None

    def apply_version(
        self, key: bytes, value: bytes | None, deadline: int, stamp: int, vector: Mapping[int, int], *, relay: bool = False
    ) -> None:
        """Replace what is held of a key by a later version that it was compared with (`hypercache.changes.merge`).

        ``value`` is None for a deletion. An expired version leaves a tombstone. ``vector`` maps node ids to the clocks of their
        last writes that it has seen. ``relay`` tells the other nodes that hold the slot.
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
        """Take note of what the record, or the deletion, of a key under a stamp has seen."""
        if self._histories is None:
            self._histories = Histories(self._tombstones.ttl_ms)
        self._histories.note(slot_of(key), key, stamp, vector, self.now_ms)

    # Inside

    def _seen_by(self, slot: int, key: bytes, stamp: int) -> dict[int, int]:
        """Return what a record or a deletion has seen, its own write included."""
        seen = self._histories.get(slot, key, stamp, self.now_ms) if self._histories is not None else None
        return {stamp & ORIGIN_MASK: stamp >> ORIGIN_BITS} if seen is None else seen

    def _stamp_of(self, slot: int, key: bytes) -> int:
        """Return the stamp of a key of a slot, or of its deletion; 0 for none."""
        return self.table.stamp_of(key) or self._tombstones.get(slot, key)
