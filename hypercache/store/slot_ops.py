"""What is done to one slot by itself: counted, listed, compared with another node's, dropped.

A *digest* is a sum over the slot's records, so that it does not depend on their order or on the route they came by. It is kept
until the slot changes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec
from xxhash import xxh64_intdigest

from hypercache.limits import JOINT_DIGESTS_MAX_COUNT
from hypercache.slots import flags_of, numbered, slot_of, slots_in
from hypercache.store.maintenance import Upkeep
from hypercache.store.table import NEVER

if TYPE_CHECKING:
    import random
    from collections.abc import Sequence

    from hypercache.store.eviction import EvictionPolicy
    from hypercache.store.tombstones import Tombstones


class _Digest(msgspec.Struct, frozen=True, gc=False):
    """A slot's digest, of which version of the slot it is, and from when until when it holds, Unix milliseconds."""

    version: int
    since: int
    until: int
    digest: int


class Slotwise(Upkeep):
    """Records by slot; the base of `hypercache.store.Store`, which documents it."""

    __slots__ = ("_digests", "_joint_digests")

    def __init__(
        self, origin: int, rng: random.Random, buried: Tombstones, policy: EvictionPolicy, samples: int, memory: Any = None
    ) -> None:
        super().__init__(origin, rng, buried, policy, samples, memory)
        self._digests: dict[int, _Digest] = {}
        # By the slots that they are of, with the table's changes and records in the place of a version.
        self._joint_digests: dict[bytes, _Digest] = {}

    def slots_in_use(self) -> list[int]:
        """Return the slots that hold records, in their order."""
        return list(slots_in(int.from_bytes(self.table.slots())))

    def slots_shown(self) -> int:
        """Return the slots that may hold records, or remember deletions (`hypercache.slots.slots_in`)."""
        return int.from_bytes(self.table.slots(False)) | flags_of(self._tombstones.slots())

    def count_in_slot(self, slot: int) -> int:
        """Return how many records a slot holds, those included whose deadline has passed since."""
        return self.table.count_in(slot)

    def volatile_in_slot(self, slot: int) -> int:
        """Return how many records of a slot have a deadline."""
        return self.table.volatile_in(slot)

    def count_among(self, owned: Sequence[int]) -> int:
        """Return how many records the slots hold that have a 1 there."""
        return self.table.count_among(owned)

    def keys_in_slot(self, slot: int, count: int) -> list[bytes]:
        """Return up to ``count`` live keys of a slot."""
        return self._live_keys(slot)[:count]

    def slot_summary(self, slot: int) -> list[tuple[int, int]]:
        """Return xxh64 (seed 0) and stamp of each key of a slot, of the deleted ones that are remembered too."""
        summary = self.table.stamps(slot)
        if self._tombstones.count:
            floor = self.floor
            buried = self._tombstones.of_slot(slot)
            summary += [(xxh64_intdigest(key), stamp) for key, stamp in buried.items() if stamp > floor]
        return summary

    def slot_digest(self, slot: int) -> int:
        """Return a number that is the same where the live records of a slot are: keys and stamps.

        It is the sum, modulo 2^64, of xxh64 (seed 0) of each record's stamp (16 bytes, big endian) followed by its key. Where nodes
        expire keys by themselves, those whose deadline has passed are left out (consistency.md, rule 9). Tombstones are no part of
        it, and neither is the store's floor.
        """
        version = self.table.version(slot)
        if not self.table.count_in(slot):
            self._digests.pop(slot, None)
            return 0
        held = self._digests.get(slot)
        now = self.now_ms if self._expires_alone else 0
        if held is not None and held.version == version and held.since <= now < held.until:
            return held.digest
        digest, since, until = self.table.digest(slot, now)
        self._digests[slot] = _Digest(version, since, until, digest)
        return digest

    def joint_digest(self, slots: Sequence[int], anew_max: int) -> int | None:
        """Return the sum of the digests of slots, modulo 2^64; None where more than so many records would be looked at for that."""
        # A store that nobody writes to is asked the same again and again.
        name, version = numbered(slots), self.table.changes << 64 | self.count
        now = self.now_ms if self._expires_alone else 0
        joint = self._joint_digests.get(name)
        if joint is not None and joint.version == version and joint.since <= now < joint.until:
            return joint.digest
        count_in, held, version_of = self.table.count_in, self._digests, self.table.version
        total = anew = 0
        until = NEVER
        for slot in slots:
            count = count_in(slot)
            if count:
                known = held.get(slot)
                if known is None or known.version != version_of(slot):
                    anew += count
                    if anew > anew_max:
                        return None
                total += self.slot_digest(slot)
                until = min(until, held[slot].until)
        if len(self._joint_digests) >= JOINT_DIGESTS_MAX_COUNT:
            self._joint_digests.clear()
        joint = self._joint_digests[name] = _Digest(version, now, until, total % (1 << 64))
        return joint.digest

    def drop_slot(self, slot: int) -> None:
        """Forget everything of a slot at once, as if it had never been there: nobody is told. `tend` frees the memory."""
        self.table.drop(slot)
        if self._missing is not None and self._missing.slots[slot]:
            self._missing.discard_if(lambda key: slot_of(key) == slot)
        self._tombstones.drop_slot(slot)
        if self._histories is not None:
            self._histories.drop_slot(slot)
        self._digests.pop(slot, None)

    def collect_slot(self, slot: int, stamp: int) -> None:
        """Forget the tombstones of a slot at or under ``stamp``: all its replicas, and the storage tier, have them (rule 11)."""
        self._tombstones.collect_slot(slot, stamp)
        if self._histories is not None:
            self._histories.settle(slot, stamp)

    def slot_in_sync(self, slot: int, stamp: int) -> None:
        """Hear that all replicas of a slot hold everything up to ``stamp``: its oldest tombstones may become its floor."""
        self._tombstones.slot_in_sync(slot, stamp)

    def slot_floor(self, slot: int) -> int:
        """Return the stamp at or under which a key of the slot that is not held here was deleted; 0 for none."""
        return max(self.floor, self._tombstones.floors.get(slot, 0))

    def tombstone_slots(self) -> list[int]:
        """Return the slots with tombstones."""
        return self._tombstones.slots()

    @property
    def tombstones(self) -> int:
        """How many deleted keys are remembered."""
        return self._tombstones.count

    @property
    def tombstones_lost(self) -> int:
        """How many deletions were forgotten before all replicas were known to have them: an older copy may bring the key back."""
        return self._tombstones.lost

    # Inside

    def _live_keys(self, slot: int) -> list[bytes]:
        """Return the live keys of a slot; where keys expire by a write alone, they live until that."""
        return self.table.keys(slot, self.now_ms if self._expires_alone else 0)
