"""Per-slot operations: counting, listing, digests for replica comparison, and dropping.

A *digest* is a sum over the slot's records, so it is independent of their order and of how they arrived. It is cached until the
slot changes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec
from xxhash import xxh64_intdigest

from hypercache.core import COMPILED
from hypercache.limits import JOINT_DIGESTS_MAX_COUNT
from hypercache.slots import flags_of, numbered, slot_of, slots_in
from hypercache.store.maintenance import MaintainedStore
from hypercache.store.table import NEVER
from hypercache.values.rdb import encode_value, file_entry

if COMPILED:
    from hypercache.core._compiled import rdb_entries

if TYPE_CHECKING:
    import random
    from collections.abc import Sequence

    from hypercache.store.eviction import EvictionPolicy
    from hypercache.store.tombstones import Tombstones


class _Digest(msgspec.Struct, frozen=True, gc=False):
    """A cached digest, with the slot version and the time range (Unix milliseconds) for which it is valid."""

    version: int
    since: int
    until: int
    digest: int


class SlotOperations(MaintainedStore):
    """Base class of `hypercache.store.Store` that adds per-slot operations."""

    __slots__ = ("_digests", "_joint_digests")

    def __init__(
        self, origin: int, rng: random.Random, tombstones: Tombstones, policy: EvictionPolicy, samples: int, memory: Any = None
    ) -> None:
        super().__init__(origin, rng, tombstones, policy, samples, memory)
        self._digests: dict[int, _Digest] = {}
        # Keyed by slot set. The table's change counter and record count serve as the version.
        self._joint_digests: dict[bytes, _Digest] = {}

    def slots_in_use(self) -> list[int]:
        """Return the slots that hold records, in ascending order."""
        return list(slots_in(int.from_bytes(self.table.slots())))

    def nonempty_slots(self) -> int:
        """Return a bit set of the slots that may hold records or tombstones (`hypercache.slots.slots_in`)."""
        return int.from_bytes(self.table.slots(False)) | flags_of(self._tombstones.slots())

    def count_in_slot(self, slot: int) -> int:
        """Return the number of records in a slot, including expired ones that have not been removed yet."""
        return self.table.count_in(slot)

    def volatile_in_slot(self, slot: int) -> int:
        """Return the number of records with a deadline in a slot."""
        return self.table.volatile_in(slot)

    def count_among(self, owned: Sequence[int]) -> int:
        """Return the number of records in the slots marked 1."""
        return self.table.count_among(owned)

    def keys_in_slot(self, slot: int, count: int) -> list[bytes]:
        """Return up to ``count`` live keys of a slot."""
        return self._live_keys(slot)[:count]

    def dump_slot(self, slot: int) -> tuple[bytes, int]:
        """Return the live keys of a slot as entries of an RDB file, and their number."""
        table: Any = self.table
        now_ms = self.now_ms
        data, count, others = rdb_entries(table, slot, now_ms) if COMPILED else (b"", 0, table.keys(slot, now_ms))
        entries = [file_entry(key, table.deadline(key), encode_value(table.get(key))) for key in others]
        return b"".join((data, *entries)), count + len(entries)

    def slot_summary(self, slot: int) -> list[tuple[int, int]]:
        """Return xxh64 (seed 0) and the stamp of each key in a slot, including tombstones."""
        summary = self.table.stamps(slot)
        if self._tombstones.count:
            floor = self.floor
            tombstones = self._tombstones.of_slot(slot)
            summary += [(xxh64_intdigest(key), stamp) for key, stamp in tombstones.items() if stamp > floor]
        return summary

    def slot_digest(self, slot: int) -> int:
        """Return a digest of the keys and stamps of a slot's live records.

        It is the sum, modulo 2^64, of xxh64 (seed 0) of each record's stamp (16 bytes, big endian) followed by its key. If nodes
        expire keys independently, expired records are excluded (consistency.md, rule 9). Tombstones and the store's floor are
        always excluded.
        """
        version = self.table.version(slot)
        if not self.table.count_in(slot):
            self._digests.pop(slot, None)
            return 0
        cached = self._digests.get(slot)
        now = self.now_ms if self._expires_alone else 0
        if cached is not None and cached.version == version and cached.since <= now < cached.until:
            return cached.digest
        digest, since, until = self.table.digest(slot, now)
        self._digests[slot] = _Digest(version, since, until, digest)
        return digest

    def joint_digest(self, slots: Sequence[int], rehash_max: int) -> int | None:
        """Return the sum of the slots' digests modulo 2^64, or None if more than ``rehash_max`` records would need hashing."""
        # Cached, because an idle store gets the same query repeatedly.
        name, version = numbered(slots), self.table.changes << 64 | self.count
        now = self.now_ms if self._expires_alone else 0
        joint = self._joint_digests.get(name)
        if joint is not None and joint.version == version and joint.since <= now < joint.until:
            return joint.digest
        count_in, cached, version_of = self.table.count_in, self._digests, self.table.version
        total = rehashed = 0
        until = NEVER
        for slot in slots:
            count = count_in(slot)
            if count:
                known = cached.get(slot)
                if known is None or known.version != version_of(slot):
                    rehashed += count
                    if rehashed > rehash_max:
                        return None
                total += self.slot_digest(slot)
                until = min(until, cached[slot].until)
        if len(self._joint_digests) >= JOINT_DIGESTS_MAX_COUNT:
            self._joint_digests.clear()
        joint = self._joint_digests[name] = _Digest(version, now, until, total % (1 << 64))
        return joint.digest

    def drop_slot(self, slot: int) -> None:
        """Drop a slot's records and metadata at once, without journaling. `maintain` frees the memory."""
        self.table.drop(slot)
        if self._missing is not None and self._missing.slots[slot]:
            self._missing.discard_if(lambda key: slot_of(key) == slot)
        self._tombstones.drop_slot(slot)
        if self._histories is not None:
            self._histories.drop_slot(slot)
        self._digests.pop(slot, None)

    def collect_slot(self, slot: int, stamp: int) -> None:
        """Drop a slot's tombstones at or below ``stamp``, which all replicas and the storage tier have (rule 11)."""
        self._tombstones.collect_slot(slot, stamp)
        if self._histories is not None:
            self._histories.settle(slot, stamp)

    def slot_in_sync(self, slot: int, stamp: int) -> None:
        """Record that all replicas of a slot are in sync up to ``stamp``. Its oldest tombstones may then become its floor."""
        self._tombstones.slot_in_sync(slot, stamp)

    def slot_floor(self, slot: int) -> int:
        """Return the stamp at or below which a missing key of the slot counts as deleted; 0 for none."""
        return max(self.floor, self._tombstones.floors.get(slot, 0))

    def tombstone_slots(self) -> list[int]:
        """Return the slots with tombstones."""
        return self._tombstones.slots()

    @property
    def tombstones(self) -> int:
        """Number of tombstones."""
        return self._tombstones.count

    @property
    def tombstones_lost(self) -> int:
        """Number of tombstones dropped before all replicas were known to have them. Their keys may be resurrected."""
        return self._tombstones.lost

    # Internals

    def _live_keys(self, slot: int) -> list[bytes]:
        """Return the live keys of a slot. If keys expire only by a write, they count as live until that write."""
        return self.table.keys(slot, self.now_ms if self._expires_alone else 0)
