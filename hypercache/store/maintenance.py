"""What a store does unasked: it expires, frees what a flush took, forgets tombstones, and evicts when memory is full.

Every step is bounded, whatever the number of keys.
"""

from __future__ import annotations

from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.slots import slot_of
from hypercache.store.eviction import Candidate, code_of
from hypercache.store.replica import MS_SHIFT, held_by_table
from hypercache.store.versioned import Versioned

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable

    from hypercache.store.eviction import EvictionPolicy
    from hypercache.store.replica import Backing
    from hypercache.store.tombstones import Tombstones

_TOMBSTONES_SHARE: Final = 4
"""A full store gives up its oldest tombstones while they take more than one in so many bytes: better than to refuse writes."""

_OWN_SHARE: Final = 4
"""One in so many of a node's records is its own, at least: else copies would fill its memory, and it could take no writes."""

_ASKS_MIN_COUNT: Final = 16
_ASKS_SHARE: Final = 64
"""They are counted after as many questions as one in so many of all records: no more can have gone or come meanwhile."""

_KEPT_TRIES_COUNT: Final = 16
"""So many samples are taken where of one nothing may go yet."""

_RUNNERS_UP: Final = 2
"""Of a sample, kept for the next: with 5 samples that evicts as well as 10 do, at less cost."""

_EXPIRY_SCAN_COUNT: Final = 4096
_EXPIRY_YIELD: Final = 10
"""A round of expiry goes on after `_EXPIRY_SCAN_COUNT` records while the deadline of one in so many has passed."""

_EXPIRY_STEP_COUNT: Final = 256
_RELEASE_STEP_COUNT: Final = 512
"""Records that one step expires or frees."""


class Upkeep(Versioned):
    """Records that are kept within bounds; the base of `hypercache.store.Store`, which documents it."""

    __slots__ = ("_asks_left", "_own_count", "_pinned", "_policy", "_runners_up")

    evicted = held_by_table("evicted", "How many keys were evicted.")
    samples = held_by_table("samples", "How many keys an eviction looks at.")

    def __init__(
        self, origin: int, rng: random.Random, buried: Tombstones, policy: EvictionPolicy, samples: int, memory: Any = None
    ) -> None:
        super().__init__(origin, rng, buried, memory)
        self.samples = samples
        # How many records the slots hold whose primary this node is, and when they are counted again.
        self._own_count = self._asks_left = 0
        # How many wait for each key to stay.
        self._pinned: dict[bytes, int] = {}
        self.policy = policy

    @property
    def policy(self) -> EvictionPolicy:
        """The eviction policy; setting one that counts uses starts the counting."""
        return self._policy

    @policy.setter
    def policy(self, policy: EvictionPolicy) -> None:
        self._policy = policy
        self._runners_up: list[bytes] = []
        self.table.counts_uses = policy.counts_uses
        self.table.policy = code_of(policy)

    def used_bytes(self) -> int:
        """Return about what the store takes of the process' memory, in bytes."""
        return self.table.used_bytes + self.beside_bytes()

    def beside_bytes(self) -> int:
        """Return about what the store takes beside its records, in bytes."""
        return self._tombstones.used_bytes + (self._histories.used_bytes if self._histories is not None else 0)

    def evict_one(self) -> bool:
        """Evict the key of a sample with the highest score, or drop an expired key, or some of too many tombstones.

        Only keys of slots whose primary this node is are evicted (consistency.md, rule 10). Returns False if nothing may go.
        """
        if self.shed_tombstones():
            return True
        policy = self._policy
        if not policy.evicts:
            return False
        for _ in range(_KEPT_TRIES_COUNT if self._pinned or self._backing is not None else 1):
            sample = self._sample(self.samples, volatile_only=policy.volatile_only)
            if self._evict_of(sample + [key for key in self._runners_up if self._may_go(key)]):
                return True
        return self._backing is not None and self._tombstones.drop_some(self.dirty or (), evicted=True)

    def shed_tombstones(self) -> bool:
        """Drop some tombstones where they take too much of the memory; False where they do not, or none may go."""
        return self._tombstones.used_bytes * _TOMBSTONES_SHARE > self.used_bytes() and self._tombstones.drop_some(self.dirty or ())

    def has_own_share(self) -> bool:
        """Say whether the slots whose primary this node is hold their share of its records: then some may go for copies."""
        owned = self.owned
        if owned is None:
            return True
        self._asks_left -= 1
        if self._asks_left <= 0:
            self._own_count = self.table.count_among(owned)
            self._asks_left = max(_ASKS_MIN_COUNT, self.count // _ASKS_SHARE)
        return self._own_count * _OWN_SHARE >= self.count

    def evict_among(self, slots: bytes, count: int) -> int:
        """Evict up to ``count`` keys of the slots marked 1, since another node lacks room. Returns how many were evicted."""
        policy = self._policy
        tries = count + _KEPT_TRIES_COUNT if policy.evicts else 0
        evicted = 0
        while evicted < count and tries > 0:
            tries -= 1
            sample = self.table.sample(self.samples, policy.volatile_only, slots)
            if not sample:
                break
            evicted += self._evict_of(sample)
        return evicted

    def pin(self, keys: Iterable[bytes]) -> None:
        """Evict none of these keys until each was unpinned as often: commands are about to find them here."""
        pinned = self._pinned
        for key in keys:
            pinned[key] = pinned.get(key, 0) + 1

    def unpin(self, keys: Iterable[bytes]) -> None:
        """Let these keys be evicted again."""
        pinned = self._pinned
        for key in keys:
            left = pinned[key] - 1
            if left:
                pinned[key] = left
            else:
                del pinned[key]

    @property
    def has_victims(self) -> bool:
        """Whether the policy lets any key go."""
        policy = self._policy
        return policy.evicts and bool(self.table.volatile if policy.volatile_only else self.table.count)

    def victims(self, count: int) -> list[bytes]:
        """Return up to ``count`` keys that should go by the policy, without dropping any."""
        policy = self._policy
        chosen: dict[bytes, None] = {}
        for _ in range(count if policy.evicts else 0):
            drawn = self._sample(self.samples, volatile_only=policy.volatile_only)
            if not drawn:
                break
            sample = [key for key in drawn if key not in chosen]
            if sample:
                chosen[max(sample, key=lambda key: policy.score(self._candidate(key)))] = None
        return list(chosen)

    def expire_due(self) -> None:
        """Drop every key whose deadline has passed: from then on nothing shows that it was there."""
        while self.soonest <= self.now_ms and self._expire_some()[0]:
            pass

    def due_keys(self, limit: int) -> list[bytes]:
        """Return up to ``limit`` keys past their deadline in slots whose primary this node is.

        For stores whose keys expire by a write alone (`expires_alone`): the primary calls `delete_expired` with each.
        """
        # What a flush left is looked at once it is brought back.
        return [] if self.table.settles else self.table.due(limit, self.owned)

    def delete_expired(self, key: bytes) -> bool:
        """Delete a key whose deadline has passed, as a write; False where it has not, or this node is not the primary."""
        deadline = self.table.deadline(key)
        return bool(deadline) and deadline <= self.now_ms and self._drop_expired(key)

    @property
    def settles(self) -> bool:
        """Whether a flush has left records that are yet to be brought back; `release_one` does that, too."""
        return self.table.settles

    def release_one(self) -> bool:
        """Free a little of what a flush or a drop took; False where there is nothing to do."""
        return self.table.release(_RELEASE_STEP_COUNT)

    def release_all(self) -> None:
        """Free everything that was removed. The owner of a store that gets no `tend` calls must call this."""
        while self.release_one():
            pass

    def tend(self, out_of_time: Callable[[], bool], *, expires: bool = True) -> None:
        """Do background work until ``out_of_time()`` or all is done: free memory, expire, collect tombstones."""
        while self.release_one():
            if out_of_time():
                return
        if self._tombstones.used_bytes and self.forgets:
            self._tombstones.collect(max(self.floor, (self.now_ms - self._tombstones.ttl_ms) << MS_SHIFT), out_of_time)
        if expires and self.soonest <= self.now_ms and self._expires_alone and not self.keeps_expired:
            self._expire_round(out_of_time)
        if self._histories is not None:
            self._histories.sweep(self._stamp_of, self.now_ms)

    # Inside

    def _expire_some(self) -> tuple[int, int]:
        """Drop some keys whose deadline has passed; return how many records were looked at, and how many went."""
        heard = self._events is not None or self.table.lapsed is not None
        named = heard or (self.dirty is not None and not self.alone)
        looked, dropped, gone = self.table.expire(_EXPIRY_STEP_COUNT, named)
        for key, stamp in gone or ():
            self._remember_expired(key, stamp)
            self._tell_expired(key)
        self.expired += dropped
        return looked, dropped

    def _expire_round(self, out_of_time: Callable[[], bool]) -> None:
        """Expire keys for as long as it is worth it."""
        looked = dropped = 0
        while self.soonest <= self.now_ms:
            some = self._expire_some()
            looked += some[0]
            dropped += some[1]
            if not some[0] or out_of_time() or (looked > _EXPIRY_SCAN_COUNT and dropped * _EXPIRY_YIELD < looked):
                return

    def _sample(self, count: int, *, volatile_only: bool) -> list[bytes]:
        """Return ``count`` keys by chance that this node may evict, or all where there are fewer."""
        return self.table.sample(count, volatile_only, self.owned)

    def _may_go(self, key: bytes) -> bool:
        deadline = self.table.deadline(key)
        if deadline is None or (self._policy.volatile_only and not deadline):
            return False
        return self.owned is None or bool(self.owned[slot_of(key)])

    def _evict_of(self, sample: list[bytes]) -> bool:
        policy, backing, pinned = self._policy, self._backing, self._pinned
        ranked: list[tuple[float, bytes]] = []
        for key in sample:
            if (pinned and key in pinned) or (backing is not None and self._is_kept(backing, key)):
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

    def _is_kept(self, backing: Backing, key: bytes) -> bool:
        """Say whether the storage tier has not acknowledged a record yet (consistency.md, rule 11)."""
        dirty = self.dirty
        return (dirty is not None and key in dirty) or backing.keeps(slot_of(key), key)

    def _candidate(self, key: bytes) -> Candidate:
        table = self.table
        frequency = table.frequency(key) if table.counts_uses else 0
        return Candidate(key, table.idle_ticks(key), frequency, table.deadline(key) or 0, self._rng.random())
