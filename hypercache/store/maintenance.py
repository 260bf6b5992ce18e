"""Store maintenance: active expiry, lazy freeing, tombstone collection and eviction.

Each step does a limited amount of work, independent of the number of keys.

In a store with replicas, a key's primary removes it when it has expired, and replicates that as a deletion. The other nodes only
hide the key until then, or until `Store.removal_ms`.
"""

import sys
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from hypercache.limits import KIB
from hypercache.slots import slot_of
from hypercache.store import field_expiry
from hypercache.store.eviction import S3FIFO_CODE, Candidate
from hypercache.store.replica import note_removal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.store.replica import Backing
    from hypercache.store.store import Store

_TOMBSTONES_SHARE: Final = 4
"""A full store drops its oldest tombstones while they use more than 1/N of its memory, rather than refusing writes."""

_REMOVALS_SHARE: Final = 32
_REMOVALS_MIN_BYTES: Final = 256 * KIB
"""A generation of recent removals ends at 1/N of the store's memory, but not below this size."""

_SAMPLE_TRIES_COUNT: Final = 16
"""Number of samples to try if sampled keys may be pinned or not yet in the storage tier."""

_RUNNERS_UP: Final = 2
"""Candidates carried over to the next sample. This makes 5 samples evict as well as 10, at lower cost."""

_TYPICAL_SAMPLE_COUNT: Final = 16
"""Keys sampled to compare a store with others."""

_EXPIRY_SCAN_COUNT: Final = 4096
_EXPIRY_YIELD: Final = 10
"""An expiry cycle continues past `_EXPIRY_SCAN_COUNT` records while at least 1/N of them were expired."""

_EXPIRY_STEP_COUNT: Final = 256
_RELEASE_STEP_COUNT: Final = 512
"""Records expired or freed per step."""


def evict_one(store: Store) -> bool:
    """Evict the highest-scoring key of a sample, or drop an expired key or some excess tombstones.

    Only keys in this node's primary slots are evicted (consistency.md, rule 10). Returns False if nothing can be evicted.
    """
    if store.shed_tombstones():
        return True
    policy = store._policy
    if not policy.evicts:
        return False
    if store.table.policy == S3FIFO_CODE and _evict_s3fifo_victim(store, store.owned):
        return True
    for _ in range(_SAMPLE_TRIES_COUNT if store._pinned or store._backing is not None else 1):
        sample = sample_keys(store, store.samples, volatile_only=policy.volatile_only)
        if _evict_best(store, sample + [key for key in store._runners_up if _is_evictable(store, key)]):
            return True
    return store._backing is not None and store._tombstones.drop_some(store.dirty or (), evicted=True)


def shed_tombstones(store: Store) -> bool:
    """Drop some tombstones if they use too much memory. Returns False if none were dropped."""
    return store._tombstones.used_bytes * _TOMBSTONES_SHARE > store.used_bytes() and store._tombstones.drop_some(store.dirty or ())


def evicts_in_core(store: Store) -> bool:
    """Return whether the compiled core can run `evict_among`."""
    return store.table.policy != 0 and store._backing is None and store._histories is None


def evict_among(store: Store, slots: Sequence[int], count: int, size: int = sys.maxsize) -> int:
    """Evict from the slots marked 1 until about ``count`` keys or ``size`` bytes are gone. Returns the number of keys."""
    if evicts_in_core(store):
        return _evict_in_core(store, slots, count, size)
    policy, before = store._policy, store.table.used_bytes
    tries = count + _SAMPLE_TRIES_COUNT if policy.evicts else 0
    evicted = 0
    while evicted < count and before - store.table.used_bytes < size and tries > 0:
        tries -= 1
        if store.table.policy == S3FIFO_CODE and _evict_s3fifo_victim(store, slots):
            evicted += 1
            continue
        sample = store.table.sample(store.samples, policy.volatile_only, slots)
        if not sample:
            break
        evicted += _evict_best(store, sample)
    return evicted


def _evict_in_core(store: Store, slots: Sequence[int], count: int, size: int) -> int:
    removed: list[tuple[bytes, bool]] = []
    evicted = store.table.evict_among(slots, count, size, None if store._events is None else removed)
    for key, has_expired in removed:
        if has_expired:
            notify_expired(store, key)
        else:
            store._events.happened(store, "e", "evicted", key)
    return evicted


def pin(store: Store, keys: Iterable[bytes]) -> None:
    """Protect keys from eviction until a matching `unpin`, because pending commands need them."""
    pinned = store._pinned
    for key in keys:
        pinned[key] = pinned.get(key, 0) + 1


def unpin(store: Store, keys: Iterable[bytes]) -> None:
    """Undo one `pin` of each key."""
    pinned = store._pinned
    for key in keys:
        left = pinned[key] - 1
        if left:
            pinned[key] = left
        else:
            del pinned[key]


def victims(store: Store, count: int) -> list[bytes]:
    """Return up to ``count`` keys that the policy would evict, without removing them."""
    policy = store._policy
    chosen: dict[bytes, None] = {}
    for _ in range(count if policy.evicts else 0):
        if store.table.policy == S3FIFO_CODE and (victim := store.table.victim(store.owned)) is not None and victim not in chosen:
            chosen[victim] = None
            continue
        sampled = sample_keys(store, store.samples, volatile_only=policy.volatile_only)
        if not sampled:
            break
        sample = [key for key in sampled if key not in chosen]
        if sample:
            chosen[max(sample, key=lambda key: policy.score(_candidate(store, key)))] = None
    return list(chosen)


def typical_victim(store: Store, slots: Sequence[int] | None) -> tuple[float, Candidate] | None:
    """Return the score and description of a key like those that eviction takes from the slots marked 1; None if they have none."""
    policy = store._policy
    candidates = [_candidate(store, key) for key in store.table.sample(_TYPICAL_SAMPLE_COUNT, policy.volatile_only, slots)]
    ranked = sorted([(policy.score(each), each) for each in candidates], key=itemgetter(0), reverse=True)
    # On average, 1 in N + 1 keys has a higher score than the best of N samples.
    return ranked[len(ranked) // (store.samples + 1)] if ranked else None


def expire_due(store: Store) -> None:
    """Remove all expired keys now, so that they no longer appear in any count."""
    while store.soonest <= store.now_ms and _expire_some(store)[0]:
        pass


def release_one(store: Store) -> bool:
    """Free some memory of flushed or dropped records. Returns False if there is none left."""
    return store.table.release(_RELEASE_STEP_COUNT) or (store._due is not None and store._due.release(field_expiry.STEP_COUNT))


def release_all(store: Store) -> None:
    """Free everything that was removed. The owner of a store that gets no `maintain` calls must call this."""
    while store.release_one():
        pass


def maintain(store: Store, out_of_time: Callable[[], bool], *, expires: bool = True) -> None:
    """Free memory, collect tombstones and expire keys, until the work is done or ``out_of_time()`` returns True."""
    while store.release_one():
        if out_of_time():
            return
    if store._tombstones.removals:
        max_bytes = max(store.table.used_bytes // _REMOVALS_SHARE, _REMOVALS_MIN_BYTES)
        store._tombstones.age_removals(store.now_ms, max_bytes, expects_more=store.is_full_cache)
    if store._tombstones.used_bytes:
        # The floor of a flush replaces the tombstones below it.
        store._tombstones.collect(max(store.floor, 0 if store._tombstones.is_pinned else store.forgets_until), out_of_time)
    if expires and store.soonest <= store.now_ms and not store.keeps_expired:
        _expire_cycle(store, out_of_time)
    if store._histories is not None:
        store._histories.sweep(store._stamp_of, store.now_ms)


def restart_ages(store: Store) -> None:
    """Count the age of loaded version vectors from now. Other disks may still have what they have replaced."""
    if store._histories is not None:
        store._histories.loaded_ms = store.now_ms


def drop_expired(store: Store, key: bytes) -> bool:
    """Remove an expired key, unless this node may only hide it. Returns False if it counts as live, because an importer asks."""
    if store.table.importing:
        return not store.shows_expired
    if store.keeps_expired or (not store.is_primary_of(key) and (store.table.deadline(key) or 0) > store.removal_ms):
        return True
    stamp = store.table.stamp_of(key)
    store.table.delete(key)
    _record_expiry(store, key, stamp)
    store.expired += 1
    notify_expired(store, key)
    return True


def notify_expired(store: Store, key: bytes) -> None:
    """Report an expired key. Of all its replicas, only the primary publishes the keyspace event."""
    if store.table.invalidated is not None:
        store.table.invalidated[key] = 0
    if store._events is not None and store.is_primary_of(key):
        store._events.happened(store, "x", "expired", key)


def _record_expiry(store: Store, key: bytes, stamp: int) -> None:
    """Leave a tombstone for a removed record, so that an older record cannot resurrect the key. A primary also replicates it.

    That deletion is a revision of the record (`hypercache.store.replica.REVISIONS_COUNT`), so that it never wins over a write in a
    merge. A version vector cannot express that, and gets a new version instead.
    """
    if store.dirty is None or store.alone:
        return
    if not store.is_primary_of(key):
        store.expired_copies += 1
    elif store.replicates_expiry:
        if store._histories is None:
            stamp += 1
        else:
            previous, stamp = stamp, store.next_stamp()
            store._histories.succeed(slot_of(key), key, previous, stamp, store.now_ms)
        store.dirty[key] = -stamp
    note_removal(store, key, stamp, had_deadline=True)


def _evict(store: Store, key: bytes) -> None:
    """Evict an existing key. With a storage tier, this does not count as a deletion.

    A tagged key is always deleted, because an invalidation finds only the keys in memory.
    """
    backing = store._backing
    if backing is None or store.table.tags(key):
        store._delete(key)
        return
    mark = store.table.stamp_of(key) + 1
    store.table.delete(key)
    if store.dirty is not None and not backing.solo:
        store._tombstones.bury(slot_of(key), key, mark, evicted=True)
        store.dirty[key] = 0


def _expire_some(store: Store) -> tuple[int, int]:
    """Remove some expired fields, or else some expired keys. Returns the numbers of records checked and removed."""
    if store.importing:
        return 0, 0
    if checked := store.expire_fields():
        return checked, checked
    has_listener = store._events is not None or store.table.invalidated is not None
    need_keys = has_listener or (store.dirty is not None and not store.alone)
    checked, dropped, expired = store.table.expire(_EXPIRY_STEP_COUNT, need_keys, store.owned, store.removal_ms)
    for key, stamp in expired or ():
        _record_expiry(store, key, stamp)
        notify_expired(store, key)
    store.expired += dropped
    return checked, dropped


def _expire_cycle(store: Store, out_of_time: Callable[[], bool]) -> None:
    """Run one active expiry cycle, until it runs out of time or finds too few expired keys."""
    checked = dropped = 0
    while store.soonest <= store.now_ms:
        some = _expire_some(store)
        checked += some[0]
        dropped += some[1]
        if not some[0] or out_of_time() or (checked > _EXPIRY_SCAN_COUNT and dropped * _EXPIRY_YIELD < checked):
            return


def sample_keys(store: Store, count: int, *, volatile_only: bool) -> list[bytes]:
    """Return up to ``count`` random keys that this node may evict."""
    return store.table.sample(count, volatile_only, store.owned)


def _is_evictable(store: Store, key: bytes) -> bool:
    deadline = store.table.deadline(key)
    if deadline is None or (store._policy.volatile_only and not deadline):
        return False
    return store.is_primary_of(key)


def _evict_s3fifo_victim(store: Store, slots: Sequence[int] | None) -> bool:
    """Evict the key that the table chooses. Returns False if there is none, or if it is pinned or not in the storage tier yet."""
    key = store.table.victim(slots)
    return key is not None and _evict_best(store, [key])


def _evict_best(store: Store, sample: list[bytes]) -> bool:
    policy, backing, pinned = store._policy, store._backing, store._pinned
    ranked: list[tuple[float, bytes]] = []
    for key in sample:
        if (pinned and key in pinned) or (backing is not None and _is_unpersisted(store, backing, key)):
            continue
        candidate = _candidate(store, key)
        if candidate.deadline and candidate.deadline <= store.now_ms and not store.importing:
            drop_expired(store, key)
            return True
        ranked.append((policy.score(candidate), key))
    if not ranked:
        return False
    ranked.sort(key=itemgetter(0), reverse=True)
    store._runners_up = [key for _, key in ranked[1 : 1 + _RUNNERS_UP]]
    key = ranked[0][1]
    _evict(store, key)
    store.evicted += 1
    if store._events is not None:
        store._events.happened(store, "e", "evicted", key)
    return True


def _is_unpersisted(store: Store, backing: Backing, key: bytes) -> bool:
    """Return True if the storage tier has not acknowledged the record yet (consistency.md, rule 11)."""
    dirty = store.dirty
    return (dirty is not None and key in dirty) or backing.keeps(slot_of(key), key)


def _candidate(store: Store, key: bytes) -> Candidate:
    table = store.table
    frequency = table.frequency(key) if table.counts_uses else 0
    return Candidate(key, table.idle_ticks(key), frequency, table.deadline(key) or 0, store._rng.random())
