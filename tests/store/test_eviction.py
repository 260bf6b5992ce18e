"""Eviction policies and memory limits."""

import bisect
import itertools
import random

import pytest

from hypercache.errors import ConfigurationError
from hypercache.slots import SLOTS, slot_of
from hypercache.store import Candidate, Store, policy_named
from hypercache.store._limits import EVICTION_STEPS_PER_MS_COUNT
from hypercache.store.maintenance import sample_keys
from tests.store.stores import NOW, POLICIES, after, make, make_keyspace, never, stamp_of, store_of

MIB = 1 << 20


@pytest.mark.parametrize("policy", ["s3fifo", "lru", "lfu", "random", "ttl", "volatile-lru", "volatile-lfu", "volatile-random"])
def test_memory_stays_within_maxmemory(policy: str) -> None:
    keyspace = make_keyspace(policy)
    store = store_of(keyspace, 0)
    # The per-slot lists take 0.5 MiB of this.
    keyspace.maxmemory = keyspace.used_bytes() + 3 * MIB
    for number in range(20_000):
        keyspace.advance(NOW + number // 100)
        assert keyspace.make_room(store)
        store.put(b"%d" % number, bytes(100), NOW + 10**6 + number)
    assert keyspace.used_bytes() < keyspace.maxmemory * 1.02
    assert store.evicted > 1000
    # Eviction overshoots by at most one record plus the growth of one table.
    assert keyspace.used_bytes() > keyspace.maxmemory * 0.95
    assert len(store) > 2000


def test_store_has_its_own_memory_limit() -> None:
    keyspace = make_keyspace("lru")
    bound, free = store_of(keyspace, 0), store_of(keyspace, 1)
    bound.maxmemory = bound.used_bytes() + MIB
    for number in range(10_000):
        keyspace.advance(NOW + number // 100)
        assert keyspace.make_room(bound)
        bound.put(b"%d" % number, bytes(100))
        assert keyspace.make_room(free)
        free.put(b"%d" % number, bytes(100))
    assert bound.used_bytes() < bound.maxmemory * 1.02
    assert len(free) == 10_000


def test_noeviction_policy_keeps_keys_and_rejects_writes() -> None:
    keyspace = make_keyspace()
    store = store_of(keyspace, 0)
    store.put(b"k", b"v")
    keyspace.maxmemory = 1
    for _ in range(2 * EVICTION_STEPS_PER_MS_COUNT):
        assert not keyspace.make_room(store)
    assert len(store) == 1


@pytest.mark.medium
def test_lowered_limit_evicts_incrementally_and_writes_do_not_grow_memory() -> None:
    keyspace = make_keyspace("lru")
    store = store_of(keyspace, 0)
    for number in range(20_000):
        store.put(b"%d" % number, bytes(100))
    full = keyspace.used_bytes()
    keyspace.maxmemory = full // 4
    assert keyspace.make_room(store)
    assert store.evicted == EVICTION_STEPS_PER_MS_COUNT
    least = keyspace.used_bytes()
    # Within one millisecond, even large writes do not increase memory use.
    for number in range(100):
        store.put(b"large%d" % number, bytes(50_000))
        assert keyspace.make_room(store)
        assert keyspace.used_bytes() <= least
    keyspace.advance(NOW + 1)
    before = store.evicted
    assert keyspace.make_room(store)
    assert store.evicted - before == EVICTION_STEPS_PER_MS_COUNT


def test_background_work_evicts_down_to_the_limit() -> None:
    keyspace = make_keyspace("lru")
    store = store_of(keyspace, 0)
    for number in range(5000):
        store.put(b"%d" % number, bytes(100))
    keyspace.maxmemory = keyspace.used_bytes() // 2
    keyspace.maintain(after(100))
    assert 50 < store.evicted < 150
    keyspace.maintain(never)
    assert keyspace.used_bytes() <= keyspace.maxmemory


def test_flushed_memory_is_reclaimed_first_even_with_noeviction() -> None:
    keyspace = make_keyspace()
    store = store_of(keyspace, 0)
    for number in range(20_000):
        store.put(b"%d" % number, bytes(100))
    keyspace.maxmemory = keyspace.used_bytes() + 10_000
    store.flush()
    for number in range(20_000):
        keyspace.advance(NOW + number // 50)
        assert keyspace.make_room(store)
        store.put(b"%d" % number, bytes(100))
    assert len(store) == 20_000
    assert keyspace.used_bytes() <= keyspace.maxmemory + 1000


@pytest.mark.medium
def test_tombstones_are_dropped_before_writes_are_rejected() -> None:
    keyspace = make_keyspace()
    keyspace.start_journals(lambda store: None)
    store = store_of(keyspace, 0)
    keyspace.maxmemory = keyspace.used_bytes() + 2 * MIB
    for number in range(30_000):
        assert keyspace.make_room(store)
        store.put(b"%d" % number, b"v")
        store.delete(b"%d" % number)
    assert store.tombstones_lost
    assert store.tombstone(b"29999")
    assert not store.tombstone(b"0")


def test_expired_keys_are_removed_before_live_keys() -> None:
    store = make("lru")
    for number in range(500):
        store.put(b"%d" % number, b"v", NOW + 5 if number % 2 else 0)
    store.advance(NOW + 5)
    for _ in range(100):
        assert store.evict_one()
    assert store.expired > 85


def test_eviction_is_replicated_as_a_deletion() -> None:
    store = make("lru", replicating=True)
    for number in range(10):
        store.put(b"%d" % number, b"v")
    stamps = {key: stamp_of(store, key) for key in list(store.keys())}
    assert store.dirty is not None
    store.dirty.clear()
    assert store.evict_one()
    (gone,) = store.dirty
    assert (len(store), store.evicted, store.dirty) == (9, 1, {gone: 0})
    assert store.tombstone(gone) > max(stamps.values())


def test_eviction_without_replicas_leaves_no_tombstone() -> None:
    alone, single = make("lru"), make("lru", replicating=True)
    single.alone = True
    for store in (alone, single):
        store.put(b"k", b"v")
        assert store.evict_one()
        assert (len(store), store.tombstone(b"k"), store.tombstones) == (0, 0, 0)
        assert not store.evict_one()
    # Persistence still needs to log the eviction.
    assert single.dirty == {b"k": 0}


def owned(*slots: int) -> bytearray:
    """Return an ownership map that makes this node the primary of ``slots``."""
    marks = bytearray(SLOTS)
    for slot in slots:
        marks[slot] = 1
    return marks


@pytest.mark.parametrize("policy", ["s3fifo", "lru", "lfu", "random", "ttl", "volatile-lru"])
def test_only_the_primary_of_a_slot_evicts_from_it(policy: str) -> None:
    store = make(policy, replicating=True)
    keys = [b"%d" % number for number in range(2000)]
    for key in keys:
        store.put(key, b"v", NOW + 10**6)
    mine = {key for key in keys if slot_of(key) % 3 == 0}
    store.owned = owned(*map(slot_of, mine))
    while store.evict_one():
        pass
    assert set(store.keys()) == set(keys) - mine
    assert store.victims(5) == []
    # Keys become evictable as soon as the node is their primary.
    store.owned = None
    assert store.evict_one()


def test_pooled_candidate_is_not_evicted_after_its_primary_changes() -> None:
    store = make("lru", replicating=True)
    for number in range(100):
        store.put(b"%d" % number, b"v")
    assert store.evict_one()
    store.owned = owned()
    assert not store.evict_one()
    assert len(store) == 99


def test_in_place_ownership_change_soon_enables_eviction() -> None:
    store = make("lru", replicating=True)
    for number in range(100):
        store.put(b"%d" % number, b"v")
    store.owned = marks = owned()
    assert not store.evict_one()
    marks[slot_of(b"7")] = 1
    tries = next(number for number in itertools.count() if store.evict_one())
    assert tries < 10
    assert not store.contains(b"7")


@pytest.mark.parametrize("policy", ["s3fifo", "lru", "ttl"])
def test_evict_among_evicts_only_from_the_given_slots(policy: str) -> None:
    store = make(policy, replicating=True)
    keys = [b"%d" % number for number in range(300)]
    for key in keys:
        store.put(key, b"v", NOW + 10**6)
    there = {key for key in keys if slot_of(key) % 2}
    marks = bytes(owned(*map(slot_of, there)))
    assert store.evict_among(marks, 10) == 10
    assert len(store) == 290
    assert store.evict_among(marks, 1000) == len(there) - 10
    assert set(store.keys()) == set(keys) - there
    store.policy = POLICIES["none"]
    assert store.evict_among(b"\1" * SLOTS, 1) == 0


def test_replica_without_primary_records_sheds_tombstones_for_a_unit() -> None:
    keyspace = make_keyspace("lru")
    store = store_of(keyspace, 0)
    store.owned = bytes(SLOTS)
    store.apply_put(b"kept", b"v", 0, store.next_stamp())
    for number in range(2000):
        store.apply_delete(b"%d" % number, store.next_stamp())
    keyspace.maxmemory = keyspace.used_bytes()
    assert keyspace.reserve_for_replica(store, keyspace.maxmemory // 2, keyspace.maxmemory // 2)


@pytest.mark.parametrize("policy", ["lru", "none"])
@pytest.mark.parametrize("owner", ["node", "store"])
def test_replica_records_are_refused_only_beyond_the_reserve(policy: str, owner: str) -> None:
    keyspace = make_keyspace(policy)
    store = store_of(keyspace, 0)
    (keyspace if owner == "node" else store).maxmemory = limit = 2_000_000
    while keyspace.evict_for_replica(store):
        store.apply_put(b"%d" % store.count, bytes(500), 0, store.next_stamp())
    assert 0 < store.used_bytes() - (limit * 1.125 + 16 * store.count) < 5000
    assert (keyspace.reserve_for_replica(store, 1, 1), keyspace.reserve_for_replica(store, -1, -1)) == (False, True)


def test_keys_of_a_large_slot_are_evicted_proportionally() -> None:
    store = make("random")
    for number in range(20_000):
        store.put(b"%d{t}" % number, b"v")
    others = [b"%d" % number for number in range(200)]
    for key in others:
        store.put(key, b"v")
    for _ in range(5000):
        assert store.evict_one()
    # 25% of all keys were evicted.
    assert 100 < sum(map(store.contains, others)) < 190


@pytest.mark.parametrize("policy", ["lru", "lfu"])
def test_hot_keys_survive_eviction(policy: str) -> None:
    store = make(policy)
    for number in range(2000):
        store.put(b"%d" % number, b"v")
    for round_ in range(30):
        store.advance(NOW + 1000 * (round_ + 1))
        for number in range(200):
            store.get(b"%d" % number)
    for _ in range(1000):
        assert store.evict_one()
    hot = sum(store.contains(b"%d" % number) for number in range(200))
    assert hot >= 190


@pytest.mark.parametrize("policy", ["lru", "lfu"])
def test_hot_keys_survive_eviction_after_a_backward_clock_step(policy: str) -> None:
    store = make(policy)
    for number in range(2000):
        store.put(b"%d" % number, b"v")
    for round_ in range(30):
        store.advance(NOW + 3_600_000 + 1000 * round_)
        for number in range(200):
            store.get(b"%d" % number)
    store.advance(NOW + 3_600_000 - 60_000)
    for _ in range(1000):
        assert store.evict_one()
    assert sum(store.contains(b"%d" % number) for number in range(200)) >= 190


def hit_ratio(policy: str, samples: int = 5) -> float:
    """Return the hit ratio of skewed reads on a store that fits 20% of the keys."""
    rng = random.Random(5)
    weights = list(itertools.accumulate(1 / (rank + 1) ** 0.9 for rank in range(10_000)))
    store = make(policy, samples=samples)
    for step in range(40_000):
        if not step % 50:
            store.advance(NOW + step * 2)
        key = b"%d" % bisect.bisect(weights, rng.random() * weights[-1])
        if store.get(key) is None:
            if len(store) >= 2000:
                store.evict_one()
            store.put(key, b"v")
    return store.hits / 40_000


@pytest.mark.medium
def test_lru_and_lfu_hit_more_often_than_random() -> None:
    chance = hit_ratio("random")
    assert hit_ratio("lru") > chance + 0.02
    assert hit_ratio("lfu") > chance + 0.02


@pytest.mark.parametrize("way", ["own limit", "full replica", "raft log"])
def test_s3fifo_chooses_the_victims_of_every_kind_of_eviction(way: str) -> None:
    store = make("s3fifo")
    keys = [b"%d" % number for number in range(1000)]
    for key in keys:
        store.put(key, b"v")
    if way == "own limit":
        assert all(store.evict_one() for _ in range(50))
    elif way == "full replica":
        assert store.evict_among(b"\1" * SLOTS, 50) == 50
    else:
        assert all(map(store.delete, store.victims(50)))
    assert [key for key in keys if not store.contains(key)] == keys[800:850]


def test_s3fifo_evicts_another_key_if_its_victim_is_pinned() -> None:
    store = make("s3fifo")
    keys = [b"%d" % number for number in range(1000)]
    for key in keys:
        store.put(key, b"v")
    store.pin(keys[800:])
    assert all(store.evict_one() for _ in range(50))
    assert all(map(store.contains, keys[800:]))


@pytest.mark.medium
def test_larger_sample_improves_the_hit_ratio() -> None:
    assert hit_ratio("lru", 10) > hit_ratio("lru", 1) + 0.02


@pytest.mark.parametrize("policy", [name for name in POLICIES if name == "ttl" or name.startswith("volatile")])
def test_volatile_policies_never_evict_keys_without_a_ttl(policy: str) -> None:
    store = make(policy)
    for number in range(200):
        store.put(b"forever%d" % number, b"v")
    assert not store.evict_one()
    for number in range(200):
        store.put(b"%d" % number, b"v", NOW + 1000 + number)
    # A pooled candidate that loses its TTL must not be evicted.
    for number in range(100):
        assert store.evict_one()
        store.set_deadline(b"%d" % number, 0)
    while store.evict_one():
        pass
    assert store.volatile == 0
    assert all(store.contains(b"forever%d" % number) for number in range(200))


def test_ttl_policy_evicts_the_keys_that_expire_soonest() -> None:
    store = make("ttl")
    for number in range(500):
        store.put(b"%d" % number, b"v", NOW + 1000 + number)
    for _ in range(250):
        assert store.evict_one()
    assert sum(store.contains(b"%d" % number) for number in range(250)) < 80


def key_in_slot(slot: int) -> bytes:
    """Return a key of a slot."""
    return next(key for key in map(b"%d".__mod__, itertools.count()) if slot_of(key) == slot)


@pytest.mark.slow
def test_random_eviction_is_uniform_across_slots() -> None:
    # Space the keys evenly: a key after a long run of empty slots is sampled more often, which would skew the test.
    keys = [key_in_slot(slot) for slot in range(0, SLOTS, SLOTS // 128)]
    gone = dict.fromkeys(keys, 0)
    for seed in range(200):
        store = make("random", seed=seed)
        for key in keys:
            store.put(key, b"v")
        for _ in range(len(keys) // 2):
            store.evict_one()
        for key in keys:
            gone[key] += not store.contains(key)
    assert min(gone.values()) > 60
    assert max(gone.values()) < 140


def test_sampling_reaches_every_key_of_a_large_shard() -> None:
    store = make("random")
    keys = [b"{t}%d" % number for number in range(50)]
    for key in keys:
        store.put(key, b"v")
    seen: set[bytes] = set()
    for _ in range(4000):
        seen.update(sample_keys(store, 5, volatile_only=False))
    assert seen == set(keys)


class LongestKey:
    """Custom eviction policy."""

    name = "longest-key"
    evicts = True
    volatile_only = False
    counts_uses = True

    def score(self, candidate: Candidate) -> float:
        assert candidate.frequency > 0
        return len(candidate.key)


def test_custom_policy_evicts_by_its_own_score() -> None:
    store = Store("s", origin=1, rng=random.Random(1), policy=LongestKey(), samples=64)
    store.advance(NOW)
    for number in range(60):
        store.put(b"k" * (number + 1), b"v")
    for _ in range(30):
        store.evict_one()
    assert sum(len(key) > 30 for key in list(store.keys())) == 0


def test_frequency_tracking_starts_and_stops_with_the_lfu_policy() -> None:
    store = make()
    for number in range(10_000):
        store.put(b"%d" % number, b"v")
    assert store.frequency(b"1") is None
    store.policy = POLICIES["lfu"]
    first = store.frequency(b"1")
    for _ in range(100):
        store.get(b"1")
    assert first is not None
    assert (store.frequency(b"1") or 0) > first
    store.policy = POLICIES["lru"]
    assert store.frequency(b"1") is None


def test_frequency_decays_by_one_per_minute() -> None:
    store = make("lfu")
    store.put(b"k", b"v")
    for _ in range(500):
        store.get(b"k")
    before = store.frequency(b"k") or 0
    store.advance(NOW + 3 * 60_000)
    assert store.frequency(b"k") == before - 3
    store.advance(NOW + 1000 * 60_000)
    assert store.frequency(b"k") == 0


def test_policies_accept_native_and_redis_names() -> None:
    assert policy_named("noeviction", POLICIES) is POLICIES["none"]
    assert policy_named("allkeys-lru", POLICIES) is POLICIES["lru"]
    assert policy_named("allkeys-random", POLICIES) is POLICIES["random"]
    assert policy_named("allkeys-lfu", POLICIES) is policy_named("lfu", POLICIES) is POLICIES["lfu"]
    assert policy_named("volatile-ttl", POLICIES) is POLICIES["ttl"]
    assert policy_named("volatile-lru", POLICIES).volatile_only
    with pytest.raises(ConfigurationError, match="known are"):
        policy_named("best", POLICIES)


def test_limit_below_one_record_rejects_the_first_write() -> None:
    for policy in ("none", "lru"):
        keyspace = make_keyspace(policy)
        keyspace.maxmemory = 1
        assert not keyspace.make_room(store_of(keyspace, 0))
        assert keyspace.maxmemory == 1
