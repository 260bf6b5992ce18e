"""Eviction of records backed by the storage tier: it is not a deletion, replicas agree, and the record can be reloaded."""

import random
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.changes.apply import Applier
from hypercache.changes.message_builder import RequestBuilder
from hypercache.changes.outbox import Change
from hypercache.slots import SLOTS, slot_of
from hypercache.store import Keyspace, Store, maintenance
from hypercache.store.replica import REVISIONS_COUNT, is_same_write
from hypercache.store.tombstones import Tombstones
from hypercache.wire.extension import decode_extended
from hypercache.wire.messages import ReplicateData
from hypercache.wire.parts import joined
from tests.store.stores import NOW, POLICIES, make, stamp_at, stamp_of

if TYPE_CHECKING:
    from collections.abc import Iterator


class Tier:
    """Fake storage tier that tracks unacknowledged keys."""

    def __init__(self) -> None:
        self.solo = False
        self.unacknowledged: set[bytes] = set()

    def keeps(self, slot: int, key: bytes) -> bool:
        assert slot == slot_of(key)
        return key in self.unacknowledged


@pytest.fixture
def tier() -> Tier:
    return Tier()


@pytest.fixture
def store(tier: Tier) -> Store:
    made = make("lru", replicating=True)
    made.backing = tier
    return made


def drained(store: Store) -> list[bytes]:
    dirty = list(store.dirty or ())
    store.dirty = {}
    return dirty


def test_eviction_is_replicated_with_the_record_stamp_plus_one(store: Store) -> None:
    store.put(b"k", b"v")
    drained(store)
    stamp = stamp_of(store, b"k")
    assert store.evict_one()
    assert store.record(b"k") is None
    assert store.is_evicted(b"k")
    assert store.tombstone(b"k") == stamp + 1
    assert drained(store) == [b"k"]


@pytest.mark.medium
def test_unreplicated_evictions_stay_marked_under_memory_pressure(store: Store) -> None:
    for number in range(6000):
        store.put(b"{slot}%d" % number, b"v")
    drained(store)
    while store.evict_one():
        # Eviction markers take a growing share of the store's memory, so the oldest are dropped.
        pass
    untold = drained(store)
    assert len(untold) > 5000
    assert all(store.is_evicted(key) for key in untold)
    # A marker may be dropped once it has been replicated.
    store.put(b"k", b"v")
    drained(store)
    assert store.evict_one()
    assert not all(store.is_evicted(key) for key in untold)


def test_unsent_or_unacknowledged_keys_are_not_evicted(store: Store, tier: Tier) -> None:
    keys = [b"%d" % number for number in range(40)]
    for key in keys:
        store.put(key, b"v")
    assert not store.evict_one(), "nothing of that was told to anybody yet"
    drained(store)
    tier.unacknowledged.update(keys[:39])
    assert store.evict_one()
    assert store.record(keys[39]) is None
    assert not store.evict_one()
    tier.unacknowledged.clear()
    assert store.evict_one()


def test_few_evictable_keys_are_found_among_many_unacknowledged(store: Store, tier: Tier) -> None:
    for number in range(1000):
        store.put(b"%d" % number, b"v")
    drained(store)
    tier.unacknowledged.update(b"%d" % number for number in range(800))
    evicted = 0
    while evicted < 150 and store.evict_one():
        evicted += 1
    assert evicted == 150


def test_pinned_key_is_not_evicted(store: Store) -> None:
    store.put(b"k", b"v")
    drained(store)
    store.pin([b"k", b"k", b"absent"])
    store.unpin([b"k"])
    assert not store.evict_one()
    store.unpin([b"k", b"absent"])
    assert store.evict_one()


def test_standalone_node_keeps_no_eviction_markers(store: Store, tier: Tier) -> None:
    tier.solo = True
    store.put(b"k", b"v")
    drained(store)
    assert store.evict_one()
    assert (store.tombstone(b"k"), drained(store)) == (0, [])


def test_evicted_record_is_reloaded_but_an_older_one_is_not(store: Store) -> None:
    store.put(b"k", b"v", NOW + 5000)
    drained(store)
    stamp = stamp_of(store, b"k")
    store.evict_one()
    drained(store)
    assert not store.apply_put(b"k", b"older", 0, stamp - (1 << 64))
    assert not store.apply_put(b"k", b"v", 0, stamp), "from another node it is what was evicted"
    assert not store.apply_reload(b"k", b"older", 0, stamp - (1 << 64))
    assert store.apply_reload(b"k", b"v", NOW + 5000, stamp)
    record = store.record(b"k")
    assert record is not None
    assert (record.value, record.deadline, record.stamp) == (b"v", NOW + 5000, stamp + 2)
    assert drained(store) == [b"k"]
    assert not store.is_evicted(b"k")
    assert not store.apply_reload(b"k", b"v", 0, stamp), "it is here"
    # Eviction and reload can repeat.
    for _ in range(3):
        store.evict_one()
        drained(store)
        assert store.apply_reload(b"k", b"v", NOW + 5000, stamp)
        drained(store)
    assert stamp_of(store, b"k") == stamp + 8


def test_stale_reload_does_not_override_a_record_deletion_or_floor(store: Store) -> None:
    old = stamp_at(-5)
    store.put(b"written", b"new")
    store.put(b"deleted", b"new")
    store.delete(b"deleted")
    for key in (b"written", b"deleted"):
        assert not store.apply_reload(key, b"old", 0, old)
    assert not store.apply_reload(b"gone", b"old", NOW, old)
    assert store.apply_reload(b"written", b"newer", 0, stamp_at(10**6)), "the tier may know of a write that this node does not"
    store.flush()
    assert not store.apply_reload(b"flushed", b"old", 0, old)


def test_record_that_arrives_after_its_slot_has_moved_is_not_replicated(store: Store) -> None:
    store.owned = bytes(SLOTS)
    assert store.apply_reload(b"k", b"v", 0, stamp_at(-5))
    assert drained(store) == []


def test_later_write_clears_the_eviction_marker(store: Store) -> None:
    store.put(b"k", b"v")
    drained(store)
    old = stamp_of(store, b"k")
    store.evict_one()
    store.put(b"k", b"w")
    store.delete(b"k")
    assert not store.is_evicted(b"k")
    assert not store.apply_reload(b"k", b"v", 0, old)


def test_is_same_write_matches_only_revisions_of_one_write() -> None:
    stamp = stamp_at(1, origin=1 << 63)
    assert is_same_write(stamp, stamp)
    assert is_same_write(stamp, stamp + 7)
    assert not is_same_write(stamp + 1, stamp)
    assert not is_same_write(stamp, stamp + REVISIONS_COUNT)
    assert not is_same_write(stamp, stamp + (1 << 64))
    assert not is_same_write(stamp_at(1, origin=(1 << 64) - 1), stamp_at(2, origin=1))


def test_eviction_markers_are_freed_with_their_tombstones() -> None:
    buried = Tombstones(100)
    keys = [b"%d" % number for number in range(300)]
    for stamp, key in enumerate(keys, 1):
        buried.bury(slot_of(key), key, stamp, evicted=bool(stamp % 2))
    assert len(buried.evicted) == buried.count / 2 == 50
    buried.bury(slot_of(keys[298]), keys[298], 1000)
    assert keys[298] not in buried.evicted
    buried.discard(slot_of(keys[296]), keys[296])
    buried.drop_slot(slot_of(keys[292]))
    assert not buried.evicted & {keys[296], keys[292]}
    buried.collect(10_000, lambda: False)
    assert (buried.evicted, buried.count, buried.used_bytes) == (set(), 0, 0)


# Replicas

KEYS = (b"{t}a", b"{t}b")
ACTIONS = st.lists(
    st.tuples(st.sampled_from(("put", "delete", "evict", "reload", "deliver", "deliver", "take over")), st.sampled_from(KEYS)),
    max_size=40,
)


class TieredStores:
    """A primary, two replicas and a storage tier that has every write. Messages arrive in any order."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.spaces = [Keyspace(origin=node, rng=rng, policy=POLICIES["lru"]) for node in (1 << 50, 1 << 60, 1 << 55)]
        self.stores: list[Store] = []
        for space in self.spaces:
            space.start_journals(lambda store: None)
            space.advance(NOW)
            store = space.by_name("default")
            assert store is not None
            store.backing = Tier()
            self.stores.append(store)
        self.appliers = [Applier(space) for space in self.spaces]
        self.framer = RequestBuilder(extended=True, max_frame=1 << 20)
        self.tier: dict[bytes, tuple[bytes | None, int]] = {}
        self.primary = 0
        self.messages: list[tuple[int, bytes]] = []
        self.expected: dict[bytes, bytes | None] = dict.fromkeys(KEYS)
        self.count = 0

    def act(self, action: str, key: bytes) -> None:
        store = self.stores[self.primary]
        self.count += 1
        if action == "put":
            value = b"%d" % self.count
            store.put(key, value)
            self.tier[key] = value, stamp_of(store, key)
            self.expected[key] = value
        elif action == "delete" and store.delete(key):
            self.tier[key] = None, store.tombstone(key)
            self.expected[key] = None
        elif action == "evict" and store.record(key) is not None:
            store.dirty = store.dirty or {}
            self.tell()
            maintenance._evict(store, key)
        elif action == "reload":
            assert self.read(key) == self.expected[key]
        elif action == "take over":
            # All sent changes arrive before a takeover.
            self.tell()
            self.deliver_all()
            self.primary = self.rng.randrange(3)
        self.tell()
        if action == "deliver" and self.messages:
            self.deliver(self.messages[self.rng.randrange(len(self.messages))])

    def read(self, key: bytes) -> bytes | None:
        """Read as the primary does."""
        store = self.stores[self.primary]
        if store.record(key) is None and key in self.tier:
            value, stamp = self.tier[key]
            if value is None:
                store.apply_delete(key, stamp)
            else:
                store.apply_reload(key, value, 0, stamp)
            self.tell()
        record = store.record(key)
        return record.value if record is not None else None

    def tell(self) -> None:
        store = self.stores[self.primary]
        for key in drained(store):
            framed = self.framer.change(store, key, Change(0, store.next_stamp(), 0), NOW, 1)
            assert framed is not None
            self.messages += [(to, joined(framed.payload)) for to in range(3) if to != self.primary]

    def deliver(self, message: tuple[int, bytes]) -> None:
        # The message may be delivered again.
        if self.rng.random() < 0.7:
            self.messages.remove(message)
        to, payload = message
        extension, body = decode_extended(payload, 1 << 26)
        self.appliers[to].apply(ReplicateData.decode_payload(body), extension, NOW)
        self.stores[to].dirty = {}

    def deliver_all(self) -> None:
        while self.messages:
            self.deliver(self.messages[self.rng.randrange(len(self.messages))])

    def states(self) -> Iterator[list[tuple[int, bool, int, bool]]]:
        for key in KEYS:
            yield [
                (
                    record.stamp if (record := store.record(key)) is not None else 0,
                    record is not None,
                    store.tombstone(key),
                    store.is_evicted(key),
                )
                for store in self.stores
            ]


@pytest.mark.medium
@given(ACTIONS, st.integers(0, 1 << 30))
@settings(max_examples=100, deadline=None)
def test_replicas_agree_on_evictions_and_lose_no_data(actions: list[tuple[str, bytes]], seed: int) -> None:
    cluster = TieredStores(random.Random(seed))
    for action, key in actions:
        cluster.act(action, key)
    cluster.deliver_all()
    for states in cluster.states():
        assert states[0] == states[1] == states[2]
    slot = slot_of(KEYS[0])
    assert len({store.slot_digest(slot) for store in cluster.stores}) == 1
    assert len({tuple(sorted(store.slot_summary(slot))) for store in cluster.stores}) == 1
    for primary in range(3):
        cluster.primary = primary
        for key in KEYS:
            assert cluster.read(key) == cluster.expected[key]
        cluster.deliver_all()
