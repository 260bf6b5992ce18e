"""Store maintenance: active expiry, lazy freeing, tombstone collection and eviction.

Each step does a limited amount of work, independent of the number of keys.
"""

from __future__ import annotations

from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.slots import slot_of
from hypercache.store.eviction import Candidate, code_of
from hypercache.store.replica import MS_SHIFT, table_property
from hypercache.store.versioned import Versioned

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable

    from hypercache.store.eviction import EvictionPolicy
    from hypercache.store.replica import Backing
    from hypercache.store.tombstones import Tombstones

_TOMBSTONES_SHARE: Final = 4
"""A full store drops its oldest tombstones while they use more than 1/N of its memory, rather than refusing writes."""

_OWN_SHARE: Final = 4
"""At least 1/N of a node's records may be primary records. Otherwise replica records could fill its memory and block writes."""

_RECOUNT_MIN_CHECKS: Final = 16
_RECOUNT_SHARE: Final = 64
"""Primary records are recounted after (record count / N) checks, which limits how stale the count can be."""

_SAMPLE_TRIES_COUNT: Final = 16
"""Number of samples to try if sampled keys may be pinned or not yet in the storage tier."""

_RUNNERS_UP: Final = 2
"""Candidates carried over to the next sample. This makes 5 samples evict as well as 10, at lower cost."""

_EXPIRY_SCAN_COUNT: Final = 4096
_EXPIRY_YIELD: Final = 10
"""An expiry cycle continues past `_EXPIRY_SCAN_COUNT` records while at least 1/N of them were expired."""

_EXPIRY_STEP_COUNT: Final = 256
_RELEASE_STEP_COUNT: Final = 512
"""Records expired or freed per step."""


class MaintainedStore(Versioned):
    """Base class of `hypercache.store.Store` that adds eviction and background maintenance."""

    __slots__ = ("_checks_left", "_own_count", "_pinned", "_policy", "_runners_up")

    evicted = table_property("evicted", "How many keys were evicted.")
    samples = table_property("samples", "How many keys an eviction samples.")

    def __init__(
        self, origin: int, rng: random.Random, tombstones: Tombstones, policy: EvictionPolicy, samples: int, memory: Any = None
    ) -> None:
        super().__init__(origin, rng, tombstones, memory)
        self.samples = samples
        # Number of records in this node's primary slots, and checks left until the next recount.
        self._own_count = self._checks_left = 0
        # Pin count per key.
        self._pinned: dict[bytes, int] = {}
        self.table.pinned = self._pinned
        self.policy = policy

    @property
    def policy(self) -> EvictionPolicy:
        """The eviction policy. Setting an LFU policy starts frequency counting."""
        return self._policy

    @policy.setter
    def policy(self, policy: EvictionPolicy) -> None:
        self._policy = policy
        self._runners_up: list[bytes] = []
        self.table.counts_uses = policy.counts_uses
        self.table.policy = code_of(policy)

    def used_bytes(self) -> int:
        """Return the store's approximate memory use, in bytes."""
        return self.table.used_bytes + self.overhead_bytes()

    def overhead_bytes(self) -> int:
        """Return the approximate memory used in addition to the records, in bytes."""
        return self._tombstones.used_bytes + (self._histories.used_bytes if self._histories is not None else 0)

    def evict_one(self) -> bool:
        """Evict the highest-scoring key of a sample, or drop an expired key or some excess tombstones.

        Only keys in this node's primary slots are evicted (consistency.md, rule 10). Returns False if nothing can be evicted.
        """
        if self.shed_tombstones():
            return True
        policy = self._policy
        if not policy.evicts:
            return False
        for _ in range(_SAMPLE_TRIES_COUNT if self._pinned or self._backing is not None else 1):
            sample = self._sample(self.samples, volatile_only=policy.volatile_only)
            if self._evict_best(sample + [key for key in self._runners_up if self._is_evictable(key)]):
                return True
        return self._backing is not None and self._tombstones.drop_some(self.dirty or (), evicted=True)

    def shed_tombstones(self) -> bool:
        """Drop some tombstones if they use too much memory. Returns False if none were dropped."""
        return self._tombstones.used_bytes * _TOMBSTONES_SHARE > self.used_bytes() and self._tombstones.drop_some(self.dirty or ())

    def has_own_share(self) -> bool:
        """Return True if the primary slots hold their minimum share of the records, so some may be evicted for replica records."""
        owned = self.owned
        if owned is None:
            return True
        self._checks_left -= 1
        if self._checks_left <= 0:
            self._own_count = self.table.count_among(owned)
            self._checks_left = max(_RECOUNT_MIN_CHECKS, self.count // _RECOUNT_SHARE)
        return self._own_count * _OWN_SHARE >= self.count

    def evict_among(self, slots: bytes, count: int) -> int:
        """Evict up to ``count`` keys of the slots marked 1, because another node is out of memory. Returns the number evicted."""
        policy = self._policy
        tries = count + _SAMPLE_TRIES_COUNT if policy.evicts else 0
        evicted = 0
        while evicted < count and tries > 0:
            tries -= 1
            sample = self.table.sample(self.samples, policy.volatile_only, slots)
            if not sample:
                break
            evicted += self._evict_best(sample)
        return evicted

    def pin(self, keys: Iterable[bytes]) -> None:
        """Protect keys from eviction until a matching `unpin`, because pending commands need them."""
        pinned = self._pinned
        for key in keys:
            pinned[key] = pinned.get(key, 0) + 1

    def unpin(self, keys: Iterable[bytes]) -> None:
        """Undo one `pin` of each key."""
        pinned = self._pinned
        for key in keys:
            left = pinned[key] - 1
            if left:
                pinned[key] = left
            else:
                del pinned[key]

    @property
    def has_victims(self) -> bool:
        """Whether the policy can evict any key."""
        policy = self._policy
        return policy.evicts and bool(self.table.volatile if policy.volatile_only else self.table.count)

    def victims(self, count: int) -> list[bytes]:
        """Return up to ``count`` keys that the policy would evict, without removing them."""
        policy = self._policy
        chosen: dict[bytes, None] = {}
        for _ in range(count if policy.evicts else 0):
            sampled = self._sample(self.samples, volatile_only=policy.volatile_only)
            if not sampled:
                break
            sample = [key for key in sampled if key not in chosen]
            if sample:
                chosen[max(sample, key=lambda key: policy.score(self._candidate(key)))] = None
        return list(chosen)

    def expire_due(self) -> None:
        """Remove all expired keys now, so that they no longer appear in any count."""
        while self.soonest <= self.now_ms and self._expire_some()[0]:
            pass

    def due_keys(self, limit: int) -> list[bytes]:
        """Return up to ``limit`` expired keys of this node's primary slots.

        For stores whose keys expire only by a write (see `expires_alone`). The primary calls `delete_expired` with each key.
        """
        # Records that survive a lazy flush are checked once they are restored.
        return [] if self.table.settles else self.table.due(limit, self.owned)

    def delete_expired(self, key: bytes) -> bool:
        """Delete an expired key as a write. Returns False if it has not expired or this node is not its primary."""
        deadline = self.table.deadline(key)
        return bool(deadline) and deadline <= self.now_ms and self._drop_expired(key)

    @property
    def settles(self) -> bool:
        """Whether a lazy flush has surviving records still to restore. `release_one` restores them."""
        return self.table.settles

    def release_one(self) -> bool:
        """Free some memory of flushed or dropped records. Returns False if there is none left."""
        return self.table.release(_RELEASE_STEP_COUNT)

    def release_all(self) -> None:
        """Free everything that was removed. The owner of a store that gets no `maintain` calls must call this."""
        while self.release_one():
            pass

    def maintain(self, out_of_time: Callable[[], bool], *, expires: bool = True) -> None:
        """Free memory, collect tombstones and expire keys, until the work is done or ``out_of_time()`` returns True."""
        while self.release_one():
            if out_of_time():
                return
        if self._tombstones.used_bytes and self.forgets:
            self._tombstones.collect(max(self.floor, (self.now_ms - self._tombstones.ttl_ms) << MS_SHIFT), out_of_time)
        if expires and self.soonest <= self.now_ms and self._expires_alone and not self.keeps_expired:
            self._expire_cycle(out_of_time)
        if self._histories is not None:
            self._histories.sweep(self._stamp_of, self.now_ms)

    # Internals

    def _expire_some(self) -> tuple[int, int]:
        """Remove some expired keys. Returns the numbers of records checked and removed."""
        has_listener = self._events is not None or self.table.invalidated is not None
        need_keys = has_listener or (self.dirty is not None and not self.alone)
        checked, dropped, expired = self.table.expire(_EXPIRY_STEP_COUNT, need_keys)
        for key, stamp in expired or ():
            self._remember_expired(key, stamp)
            self._notify_expired(key)
        self.expired += dropped
        return checked, dropped

    def _expire_cycle(self, out_of_time: Callable[[], bool]) -> None:
        """Run one active expiry cycle, until it runs out of time or finds too few expired keys."""
        checked = dropped = 0
        while self.soonest <= self.now_ms:
            some = self._expire_some()
            checked += some[0]
            dropped += some[1]
            if not some[0] or out_of_time() or (checked > _EXPIRY_SCAN_COUNT and dropped * _EXPIRY_YIELD < checked):
                return

    def _sample(self, count: int, *, volatile_only: bool) -> list[bytes]:
        """Return up to ``count`` random keys that this node may evict."""
        return self.table.sample(count, volatile_only, self.owned)

    def _is_evictable(self, key: bytes) -> bool:
        deadline = self.table.deadline(key)
        if deadline is None or (self._policy.volatile_only and not deadline):
            return False
        return self.owned is None or bool(self.owned[slot_of(key)])

    def _evict_best(self, sample: list[bytes]) -> bool:
        policy, backing, pinned = self._policy, self._backing, self._pinned
        ranked: list[tuple[float, bytes]] = []
        for key in sample:
            if (pinned and key in pinned) or (backing is not None and self._is_unpersisted(backing, key)):
                continue
            candidate = self._candidate(key)
            if candidate.deadline and candidate.deadline <= self.now_ms:
                self._drop_expired(key)
                return True
            ranked.append((policy.score(candidate), key))
        if not ranked:
            return False
        ranked.sort(key=itemgetter(0), reverse=True)
        self._runners_up = [key for _, key in ranked[1 : 1 + _RUNNERS_UP]]
        key = ranked[0][1]
        self._evict(key)
        self.evicted += 1
        if self._events is not None:
            self._events.happened(self, "e", "evicted", key)
        return True

    def _is_unpersisted(self, backing: Backing, key: bytes) -> bool:
        """Return True if the storage tier has not acknowledged the record yet (consistency.md, rule 11)."""
        dirty = self.dirty
        return (dirty is not None and key in dirty) or backing.keeps(slot_of(key), key)

    def _candidate(self, key: bytes) -> Candidate:
        table = self.table
        frequency = table.frequency(key) if table.counts_uses else 0
        return Candidate(key, table.idle_ticks(key), frequency, table.deadline(key) or 0, self._rng.random())
