"""Eviction policies under maxmemory, in both engines."""

import random
from typing import Any

import pytest

from hypercache.slots import SLOTS, slot_of
from hypercache.store.eviction import EvictionPolicy, built_in_policies
from tests.resp.exchange import EngineClient
from tests.resp.execution.test_engine_parity import PythonClient

STEPS_COUNT = 1500
BOUND_BYTES = 60_000
VALUE_MAX_BYTES = 3000
SLACK_BYTES = VALUE_MAX_BYTES + 10_000
"""Memory that one write may add: the record and its index overhead."""

MOST_GO_COUNT = 30


@pytest.mark.parametrize("kind", [EngineClient, PythonClient])
@pytest.mark.parametrize("policy", built_in_policies().values(), ids=lambda policy: policy.name)
def test_memory_stays_within_the_limit_and_only_eligible_keys_are_evicted(kind: type[EngineClient], policy: EvictionPolicy) -> None:
    client = kind()
    rng = random.Random(1)
    client.keyspace.policy = policy
    bound = client.keyspace.maxmemory = client.keyspace.used_bytes() + BOUND_BYTES
    written: dict[bytes, bytes] = {}
    expiring: set[bytes] = set()
    refused = gone = 0
    for _ in range(STEPS_COUNT):
        client.now_ms += rng.randrange(100)
        key = b"%d" % rng.randrange(60)
        if rng.random() < 0.5:
            held = client.run("get", key)
            value = written.get(key)
            assert held in (b"$-1\r\n", b"" if value is None else b"$%d\r\n%b\r\n" % (len(value), value))
            if value is not None and held == b"$-1\r\n":
                gone += 1
                assert policy.evicts
                assert key in expiring or not policy.volatile_only
                del written[key]
            continue
        value = rng.randbytes(rng.randrange(VALUE_MAX_BYTES))
        expires = rng.random() < 0.5
        options = ("px", 10_000_000) if expires else ()
        if client.run("set", key, value, *options) == b"+OK\r\n":
            written[key] = value
            (expiring.add if expires else expiring.discard)(key)
            assert client.keyspace.used_bytes() <= bound + SLACK_BYTES
        else:
            refused += 1
            assert client.keyspace.used_bytes() > bound
            assert not policy.evicts or (policy.volatile_only and not client.session.store.volatile)
    assert bool(refused) != bool(gone) or policy.volatile_only
    assert not client.failures


def noting(client: EngineClient, journal: str) -> None:
    """Enable the change journal for persistence or for replication, or leave it off."""
    if journal != "none":
        client.keyspace.start_journals(lambda _: None)
    client.keyspace.alone = journal != "for others"


@pytest.mark.parametrize("journal", ["none", "for the disk", "for others"])
@pytest.mark.parametrize("policy", ["s3fifo", "lru"])
def test_lowered_maxmemory_is_reached_gradually_without_stalling_writes(journal: str, policy: str) -> None:
    client = EngineClient()
    noting(client, journal)
    client.keyspace.policy = built_in_policies()[policy]
    for number in range(2000):
        client.run("set", number, bytes(100))
    client.keyspace.maxmemory = client.keyspace.used_bytes() // 2
    used = client.keyspace.used_bytes()
    if journal == "for others":
        # Until tombstones have their share of the memory, each eviction adds one that may be larger than the record.
        used += used // 3
    for number in range(2000):
        before = len(client.session.store)
        assert client.run("set", f"new {number}", bytes(100)) == b"+OK\r\n"
        assert len(client.session.store) >= before - MOST_GO_COUNT
        assert client.keyspace.used_bytes() <= used
    assert client.keyspace.used_bytes() <= client.keyspace.maxmemory + SLACK_BYTES


@pytest.mark.parametrize("kind", [EngineClient, PythonClient])
@pytest.mark.parametrize("journal", ["for the disk", "for others"])
@pytest.mark.parametrize("policy", ["s3fifo", "lru"])
def test_evictions_and_expirations_are_recorded_for_disk_and_replicas(kind: type[EngineClient], journal: str, policy: str) -> None:
    client = kind()
    noting(client, journal)
    client.keyspace.policy = built_in_policies()[policy]
    store = client.session.store
    # Only keys for which this node is the primary are evicted.
    owned = store.owned = bytearray(slot % 2 for slot in range(SLOTS))
    tags = [b"{%d}" % number for number in range(16)]
    first = [tag + b"%d" % number for number in range(30) for tag in tags]
    second = [tag + b"new %d" % number for number in range(8) for tag in tags if owned[slot_of(tag)]]
    # Values must be larger than their tombstones, or the tombstones would soon be dropped.
    for key in first:
        client.run("set", key, bytes(600), "px", 1000 if key.endswith(b"9") else 100_000)
    client.now_ms += 1000
    client.keyspace.maxmemory = client.keyspace.used_bytes()
    assert store.dirty is not None
    store.dirty.clear()
    before = {key: store.table.record(key) for key in first}
    for key in second:
        assert client.run("set", key, bytes(600)) == b"+OK\r\n"
    gone = {key for key in before if store.table.record(key) is None}
    assert all(owned[slot_of(key)] for key in gone)
    expired = {key for key in gone if before[key][1] <= client.now_ms}
    assert 0 < len(expired) < len(gone)
    assert {key for key in gone if key in store.dirty} == gone - expired
    for key in gone:
        stamp = store.tombstone(key)
        assert stamp == 0 if journal == "for the disk" else stamp == before[key][2] if key in expired else stamp > before[key][2]


@pytest.mark.parametrize("kind", [EngineClient, PythonClient])
@pytest.mark.parametrize("policy", ["s3fifo", "lru", "lfu"])
def test_keys_in_use_outlive_others(kind: type[EngineClient], policy: str) -> None:
    client = kind()
    client.keyspace.policy = built_in_policies()[policy]
    for number in range(2000):
        client.run("set", number, bytes(100))
    for _ in range(30):
        client.now_ms += 1000
        for number in range(200):
            client.run("get", number)
    client.keyspace.maxmemory = client.keyspace.used_bytes()
    for number in range(1000):
        client.run("set", f"new {number}", bytes(100))
    held = client.session.store
    assert held.evicted > 900
    assert sum(held.contains(b"%d" % number) for number in range(200)) >= 180


@pytest.mark.parametrize("kind", [EngineClient, PythonClient])
@pytest.mark.parametrize("write", ["set {} v", "set {} v ex 100", "hset {} f v", "rpush {} v", "incr {}"])
def test_s3fifo_keeps_its_main_part_while_new_keys_are_written_once(kind: type[EngineClient], write: str) -> None:
    client = kind()
    client.keyspace.policy = built_in_policies()["s3fifo"]
    for number in range(200):
        client.run("set", f"{{tag}}{number}", "v")
    client.keyspace.maxmemory = client.keyspace.used_bytes() * 3 // 2
    for number in range(500):
        key = f"{{tag}}new:{number}"
        client.run("get", key)
        client.run(*write.format(key).split())
        client.run("expire", key, 100)
    assert client.session.store.evicted > 100
    assert sum(client.session.store.contains(b"{tag}%d" % number) for number in range(120)) > 100


def forgotten_that_stay(tag: str) -> int:
    """Return how many of 20 cold keys among 1,000 survive enough evictions to sample every key once."""
    client = EngineClient()
    client.keyspace.policy = built_in_policies()["lru"]
    for number in range(1000):
        client.run("set", f"{number}{tag}", bytes(100))
    client.now_ms += 1000
    forgotten = range(0, 1000, 50)
    for number in set(range(1000)).difference(forgotten):
        client.run("get", f"{number}{tag}")
    client.keyspace.maxmemory = client.keyspace.used_bytes()
    samples = client.keyspace.samples
    written = 0
    while client.session.store.evicted < 1000 // samples + samples:
        client.run("set", f"new {written}{tag}", bytes(100))
        written += 1
    return sum(client.session.store.contains(b"%d%b" % (number, tag.encode())) for number in forgotten)


@pytest.mark.medium
@pytest.mark.parametrize("tag", ["", "{tag}"])
def test_every_key_is_sampled_before_any_is_sampled_again(tag: str) -> None:
    # A cold key survives if it is sampled with another or skipped as others are removed: 2 on average, versus 7 with random
    # sampling. Key positions differ in each process.
    assert sum(forgotten_that_stay(f"{tag}{round_}") for round_ in range(8)) <= 8 * 4


def replicating_client(owner: str) -> tuple[EngineClient, Any]:
    """Return a client whose deletions leave tombstones, and its store or keyspace with a memory limit."""
    client = EngineClient()
    client.keyspace.start_journals(lambda _: None)
    client.keyspace.policy = built_in_policies()["lru"]
    limited = client.keyspace if owner == "node" else client.session.store
    limited.maxmemory = limited.used_bytes() + BOUND_BYTES
    return client, limited


@pytest.mark.parametrize("owner", ["node", "store"])
def test_the_tombstones_of_deleted_keys_count_towards_a_limit_at_once(owner: str) -> None:
    client, limited = replicating_client(owner)
    client.run("set", "kept", "v")
    for number in range(1000):
        client.run("set", number, "v")
        client.run("del", number)
    assert limited.used_bytes() <= limited.maxmemory + SLACK_BYTES


@pytest.mark.parametrize("owner", ["node", "store"])
def test_no_key_is_evicted_for_tombstones_that_writes_have_replaced(owner: str) -> None:
    keys, needed = [f"{{t}}{number}" for number in range(300)], 0
    # The first run has no limit, and measures the memory that the keys need.
    for _ in range(2):
        client, limited = replicating_client(owner)
        limited.maxmemory = needed
        client.run("mset", *(word for key in keys for word in (key, "v")))
        client.run("del", *keys)
        client.keyspace.used_bytes()  # as maintenance does
        for key in keys[1:]:
            client.run("set", key, "v" * 1000)
        assert client.session.store.evicted == 0
        needed = limited.used_bytes() + VALUE_MAX_BYTES
