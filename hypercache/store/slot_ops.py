"""Per-slot operations: counting, listing, digests for replica comparison, and dropping.

A *digest* is a sum over the slot's records, so it is independent of their order and of how they arrived. The compiled table of a
large store keeps it up to date. Otherwise it is cached until the slot changes.
"""

import sys
from typing import TYPE_CHECKING, Any

import msgspec
from xxhash import xxh64_intdigest

from hypercache.core._compiled import count_unhashed, rdb_entries, sum_digests
from hypercache.core.dumps import encode_value
from hypercache.slots import flags_of, numbered, slot_of, slots_in
from hypercache.store._limits import JOINT_DIGESTS_MAX_COUNT, RUNNING_DIGESTS_MIN_COUNT
from hypercache.store.table import NEVER
from hypercache.values.rdb import file_entry

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.store.store import Store


class CachedDigest(msgspec.Struct, frozen=True, gc=False):
    """A cached digest, with the slot version and the time range (Unix milliseconds) for which it is valid."""

    version: int
    since: int
    until: int
    digest: int


def slots_in_use(store: Store) -> list[int]:
    """Return the slots that hold records, in ascending order."""
    return list(slots_in(int.from_bytes(store.table.slots())))


def nonempty_slots(store: Store) -> int:
    """Return a bit set of the slots that may hold records or tombstones (`hypercache.slots.slots_in`)."""
    return int.from_bytes(store.table.slots(False)) | flags_of(store._tombstones.slots())


def count_in_slot(store: Store, slot: int) -> int:
    """Return the number of records in a slot, including expired ones that have not been removed yet."""
    return store.table.count_in(slot)


def volatile_in_slot(store: Store, slot: int) -> int:
    """Return the number of records with a deadline in a slot."""
    return store.table.volatile_in(slot)


def count_among(store: Store, owned: Sequence[int]) -> int:
    """Return the number of records in the slots marked 1."""
    return store.table.count_among(owned)


def keys_in_slot(store: Store, slot: int, count: int) -> list[bytes]:
    """Return up to ``count`` live keys of a slot."""
    return live_keys(store, slot)[:count]


def dump_slot(store: Store, slot: int) -> tuple[bytes, int]:
    """Return the live keys of a slot as entries of an RDB file, and their number."""
    table, now_ms = store.table, store.expiry_ms
    data, count, others = rdb_entries(table, slot, now_ms)
    entries = [file_entry(key, table.deadline(key) or 0, encode_value(table.get(key)), table.tags(key)) for key in others]
    return b"".join((data, *entries)), count + len(entries)


def slot_summary(store: Store, slot: int) -> list[tuple[int, int]]:
    """Return xxh64 (seed 0) and the stamp of each key in a slot, including tombstones."""
    summary = store.table.stamps(slot)
    if store._tombstones.count:
        floor = store.floor
        tombstones = store._tombstones.of_slot(slot)
        summary += [(xxh64_intdigest(key), stamp) for key, stamp in tombstones.items() if stamp > floor]
    return summary


def slot_digest(store: Store, slot: int) -> int:
    """Return a digest of the keys and stamps of a slot's live records.

    It is the sum, modulo 2^64, of xxh64 (seed 0) of each record's stamp (16 bytes, big endian) followed by its key. It excludes
    the records that have expired by `Store.removal_ms` (consistency.md, rule 9), tombstones and the store's floor.
    """
    if table := _running_digests(store):
        return sum_digests(table, (slot,), store.removal_ms, sys.maxsize) or 0
    version = store.table.version(slot)
    if not store.table.count_in(slot):
        store._digests.pop(slot, None)
        return 0
    cached = store._digests.get(slot)
    now = store.removal_ms
    if cached is not None and cached.version == version and cached.since <= now < cached.until:
        return cached.digest
    digest, since, until = store.table.digest(slot, now)
    store._digests[slot] = CachedDigest(version, since, until, digest)
    return digest


def digest_cost(store: Store, slot: int) -> int:
    """Return at most how many records `slot_digest` has to hash."""
    table = _running_digests(store)
    return count_unhashed(table, slot, store.removal_ms) if table else store.table.count_in(slot)


def _running_digests(store: Store) -> Any:
    """Return the store's table if it keeps the digests up to date, otherwise None."""
    return store.table if store.table.count > RUNNING_DIGESTS_MIN_COUNT else None


def joint_digest(store: Store, slots: Sequence[int], rehash_max: int) -> int | None:
    """Return the sum of the slots' digests modulo 2^64, or None if more than ``rehash_max`` records would need hashing.

    It is also None while the survivors of a flush are restored, because counting a slot then visits all its former records.
    """
    if store.table.settles:
        return None
    if table := _running_digests(store):
        return sum_digests(table, slots, store.removal_ms, rehash_max)
    # Cached, because an idle store gets the same query repeatedly. The version is the table's change and record counts.
    name, version = numbered(slots), store.table.changes << 64 | store.count
    now = store.removal_ms
    joint = store._joint_digests.get(name)
    if joint is not None and joint.version == version and joint.since <= now < joint.until:
        return joint.digest
    count_in, cached, version_of = store.table.count_in, store._digests, store.table.version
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
            total += store.slot_digest(slot)
            until = min(until, cached[slot].until)
    if len(store._joint_digests) >= JOINT_DIGESTS_MAX_COUNT:
        store._joint_digests.clear()
    joint = store._joint_digests[name] = CachedDigest(version, now, until, total % (1 << 64))
    return joint.digest


def drop_slot(store: Store, slot: int) -> None:
    """Drop a slot's records and metadata at once, without journaling. `maintain` frees the memory."""
    store.table.drop(slot)
    if store._missing is not None and store._missing.slots[slot]:
        store._missing.discard_if(lambda key: slot_of(key) == slot)
    store._tombstones.drop_slot(slot)
    if store._histories is not None:
        store._histories.drop_slot(slot)
    store._digests.pop(slot, None)


def tombstones_in(store: Store, slots: Iterable[int]) -> list[tuple[int, int, bytes]]:
    """Return the tombstones that `slot_summary` has for some slots, each with its key."""
    by_slot, floor = store._tombstones.by_slot, store.floor
    pairs = (pair for slot in slots if slot in by_slot for pair in by_slot[slot].items())
    return [(xxh64_intdigest(key), stamp, key) for key, stamp in pairs if stamp > floor]


def tombstones_after(store: Store, slots: Iterable[int], stamp: int) -> list[tuple[bytes, int]]:
    """Return the tombstones of some slots that are later than a stamp, as (key, stamp)."""
    by_slot: Any = store._tombstones.by_slot
    return [pair for slot in slots if slot in by_slot for pair in by_slot[slot].later_than(stamp)]


def tombstone_slots(store: Store) -> list[int]:
    """Return the slots with tombstones."""
    return store._tombstones.slots()


def slot_keys(store: Store, slot: int) -> list[bytes]:
    """Return the keys of a slot, including those with tombstones."""
    keys = store.table.keys(slot)
    if store._tombstones.count:
        floor = store.floor
        keys += [key for key, stamp in store._tombstones.of_slot(slot).items() if stamp > floor]
    return keys


def live_keys(store: Store, slot: int) -> list[bytes]:
    """Return the live keys of a slot."""
    return store.table.keys(slot, store.expiry_ms)
