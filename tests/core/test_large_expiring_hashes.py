"""The compiled class of large hashes with field TTLs equals the Python class, and a small command does not copy or index it."""

import random
import sys

import pytest

from hypercache.core._compiled import LargeExpiringHash, LargeHash
from hypercache.values import decoded, encoded, measured, type_of
from hypercache.values.expiring_hashes import ExpiringHash, deadline_of, expire_at, has_field_ttls, persist
from hypercache.values.hashes import Hash
from tests.raft_stores.test_raft_stores import Replicas, make_machine
from tests.resp.exchange import NOW_MS, EngineClient
from tests.resp.execution.test_engine_parity import PythonClient

FIELDS = [b"%d" % number for number in range(300)]
PAIRS = [(field, b"v") for field in FIELDS]
WORDS = [word for pair in PAIRS for word in pair]


def state_of(value, now_ms):
    state = [type_of(value).code, dict(value.items()), {field: deadline_of(value, field) for field in FIELDS}]
    if has_field_ttls(value):
        state += [dict(value.deadlines.items()), value.soonest, value.count_due(now_ms), value.soonest_after(now_ms)]
        state += [sorted(value.due(now_ms)), sorted(value.live_fields(now_ms))]
    return state


@pytest.mark.medium
@pytest.mark.parametrize("count", [3, 300])
def test_random_changes_have_the_same_effect_in_both_classes(count):
    rng, values = random.Random(count), [Hash(PAIRS[:count]), LargeHash(PAIRS[:count])]
    changes = [
        lambda value: value.put(field, text),
        lambda value: value.put_keeping_ttl(field, text),
        lambda value: value.discard(field),
        lambda value: persist(value, field),
        lambda value: has_field_ttls(value) and sorted(value.expire(now_ms // 20)),
        *[lambda value: field in value and expire_at(value, field, now_ms)] * 3,
    ]
    for step in range(1500):
        field, text, now_ms, change = (
            rng.choice(FIELDS[:count]),
            bytes(rng.randrange(80)),
            rng.randrange(1, 99),
            rng.choice(changes),
        )
        assert change(values[1]) == change(values[0])
        if step % 25 == 0:
            large = values[1]
            forms = [large, large.copied(), decoded(encoded(large))]
            assert [state_of(each, now_ms) for each in forms] == [state_of(values[0], now_ms)] * 3
            assert encoded(forms[2]) == encoded(large)


@pytest.mark.parametrize("kind", [EngineClient, PythonClient])
def test_first_and_last_deadline_and_first_scan_neither_copy_nor_index_the_hash(kind):
    client = kind()
    client.run("hset", "k", *WORDS)
    store = client.session.store
    value = store.peek(b"k")
    assert client.run("hexpire", "k", 9, "fields", 1, 7) == b"*1\r\n:1\r\n"
    assert store.peek(b"k") is value
    size = measured(value)
    client.run("hscan", "k", 0)
    client.run("hrandfield", "k")
    assert (type(value), measured(value), store.soonest) == (LargeExpiringHash, size, NOW_MS + 9000)
    client.run("hpersist", "k", "fields", 1, 7)
    assert store.peek(b"k") is value
    assert type(value) is LargeHash


def test_deadline_that_is_no_exact_double_is_kept():
    store, value = EngineClient().session.store, ExpiringHash(PAIRS, {b"1": (1 << 63) - 1, b"2": (1 << 53) + 1})
    store.put(b"k", value)
    assert (type(store.peek(b"k")), encoded(store.peek(b"k"))) == (LargeExpiringHash, encoded(value))


def test_hash_that_has_become_small_is_packed_with_its_deadlines():
    client = EngineClient()
    client.run("hsetex", "k", "px", 5000, "fields", len(PAIRS), *WORDS)
    client.run("hdel", "k", *FIELDS[2:])
    assert client.session.store.memory_of(b"k") < 200
    assert client.run("hpttl", "k", "fields", 1, 1) == b"*1\r\n:5000\r\n"


def test_hash_without_a_live_field_is_freed_in_steps():
    client = EngineClient()
    client.run("hsetex", "k", "px", 5, "fields", 10_000, *range(20_000))
    client.now_ms += 5
    assert client.run("hrandfield", "k") == b"$-1\r\n"
    assert sum(iter(client.session.store.release_one, False)) >= 5


def test_changing_the_class_keeps_the_reference_counts_of_both_classes():
    value = LargeHash(PAIRS)
    before = sys.getrefcount(LargeHash), sys.getrefcount(LargeExpiringHash)
    value.expire_at(b"1", 1)
    del value
    after = sys.getrefcount(LargeHash), sys.getrefcount(LargeExpiringHash)
    assert after == before


@pytest.mark.parametrize("is_restored", [False, True])
def test_raft_store_keeps_the_order_of_fields_that_its_digests_depend_on(is_restored):
    replicas = Replicas(1)
    replicas.run(("hset", "k", *WORDS), ("hexpire", "k", 900, "fields", 1, 7))
    if is_restored:
        chunks = list(replicas.machines[0].freeze())
        replicas.machines[0] = restored = make_machine(lambda: replicas.now_ms / 1000)
        restored.adopt(restored.load(chunks))
    replicas.run(("hdel", "k", 0))
    assert list(replicas.machines[0].stores.stores["s"].peek(b"k")) == FIELDS[1:]
