"""A key's primary decides between its record and a versioned write from outside, and replicates the result."""

import random

import pytest

from hypercache.changes.apply import REFUSED, RETRY_LATER
from hypercache.changes.stamps import hlc_of
from hypercache.plugin_loader import Plugins
from hypercache.wire import Operation
from hypercache.wire.messages import DONE, ReplicateData
from tests.changes.test_conflicts import Union
from tests.harness.simulated import SimulatedCluster
from tests.routing.outside import change, copies, send, stamp_at, write

LEFT, RIGHT = 101, 102


def with_store(*options):
    """Return three nodes with the store ``shared``."""
    cluster = SimulatedCluster(3, plugins=Plugins(resolvers={"union": Union()}))
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "shared", *options) == b"OK"
    cluster.run(2.0)
    return cluster


@pytest.fixture
def cluster():
    return with_store("CONFLICT", "version-vector", "RESOLVER", "union")


def resolvers(cluster):
    return [cluster.node(number).keyspace.named("shared").conflict_resolver for number in cluster.running()]


@pytest.mark.parametrize("level", ["async", "quorum"])
def test_the_later_stamp_wins(level):
    cluster = with_store("LEVEL", level)
    client = cluster.client(1, "shared")
    assert client.ask("SET", "k", "client") == b"OK"
    stamps = {after_ms: stamp_at(cluster, after_ms) for after_ms in (-1000, 1000, 2000, 3000, 4000)}
    steps = ((-1000, b"old", b"client"), (2000, b"new", b"new"), (1000, None, b"new"), (4000, None, None), (3000, b"late", None))
    for number, (after_ms, value, expected) in enumerate(steps):
        assert write(cluster, number % 3 + 1, change(b"k", value, "shared"), stamps[after_ms]) == DONE
        assert copies(cluster, b"k", "shared").count(expected) >= (3 if level == "async" else 2)
        assert client.ask("GET", "k") == expected
    assert client.ask("SET", "k", "client") == b"OK"
    cluster.run(0.1)
    assert copies(cluster, b"k", "shared") == [b"client"] * 3


def test_a_stamp_too_far_in_the_future_is_put_off(cluster):
    assert write(cluster, 1, change(b"k", b"v"), stamp_at(cluster, 70_000)) == RETRY_LATER
    assert copies(cluster, b"k") == [None] * 3


def test_the_ttl_counts_from_the_stamp_and_defaults_to_that_of_the_store():
    cluster = with_store("TTL", 100_000)
    assert write(cluster, 1, change(b"own", b"v", "shared", ttl_ms=20_000), stamp_at(cluster, 10_000)) == DONE
    assert write(cluster, 1, change(b"default", b"v", "shared"), stamp_at(cluster, 0)) == DONE
    assert [cluster.client(2, "shared").ask("TTL", key) for key in ("own", "default")] == [30, 100]


def test_only_the_primary_calls_the_resolver_and_only_for_concurrent_writes(cluster):
    first, second, other = stamp_at(cluster, 1, LEFT), stamp_at(cluster, 2, LEFT), stamp_at(cluster, 3, RIGHT)
    for number, (stamp, value) in enumerate(((first, b"a"), (second, b"b"), (first, b"a")), 1):
        assert write(cluster, number, change(b"k", value, "shared"), stamp) == DONE
    assert copies(cluster, b"k", "shared") == [b"b"] * 3
    for number in (1, 2, 3):
        assert write(cluster, number, change(b"k", b"c", "shared"), other, {LEFT: hlc_of(first), RIGHT: hlc_of(other)}) == DONE
    assert copies(cluster, b"k", "shared") == [b"b,c"] * 3
    assert sorted(each.conflicts for each in resolvers(cluster)) == [0, 0, 1]


def test_a_write_that_has_not_seen_that_of_a_client_is_merged_with_it(cluster):
    early = stamp_at(cluster, 0)
    cluster.run(0.1)
    assert cluster.client(1, "shared").ask("SET", "k", "client") == b"OK"
    assert write(cluster, 2, change(b"k", b"peer", "shared"), early) == DONE
    assert copies(cluster, b"k", "shared") == [b"client,peer"] * 3


def test_the_next_primary_knows_the_vector(cluster):
    key, left, right = cluster.key_of(3), stamp_at(cluster, 1, LEFT), stamp_at(cluster, 2, RIGHT)
    assert write(cluster, 1, change(key, b"a", "shared"), left) == DONE
    assert write(cluster, 1, change(key, b"b", "shared"), right, {LEFT: hlc_of(left), RIGHT: hlc_of(right)}) == DONE
    cluster.kill(3)
    cluster.run(3.0)
    assert write(cluster, 1, change(key, b"a", "shared"), left) == DONE
    assert copies(cluster, key, "shared") == [b"b"] * 2


def test_a_primary_without_the_resolver_refuses_only_concurrent_writes(cluster):
    for each in resolvers(cluster):
        each.lacks_resolver = True
    first, second, other = stamp_at(cluster, 1, LEFT), stamp_at(cluster, 2, LEFT), stamp_at(cluster, 3, RIGHT)
    assert write(cluster, 1, change(b"k", b"a", "shared"), first) == DONE
    assert write(cluster, 1, change(b"k", b"b", "shared"), second) == DONE
    assert write(cluster, 1, change(b"k", b"c", "shared"), other) == RETRY_LATER
    assert copies(cluster, b"k", "shared") == [b"b"] * 3


def test_a_vector_that_is_ahead_of_its_stamp_is_refused(cluster):
    stamp = stamp_at(cluster, 1)
    assert write(cluster, 1, change(b"k", b"v", "shared"), stamp, {LEFT: hlc_of(stamp), RIGHT: hlc_of(stamp) + 1}) == REFUSED


def test_a_versioned_change_of_a_deadline_needs_the_whole_record(cluster):
    assert write(cluster, 1, change(b"k", b"v", "shared")) == DONE
    assert write(cluster, 1, ReplicateData(Operation.EXPIRE, 10**9, "shared", b"k", b""), stamp_at(cluster, 1)) == RETRY_LATER


@pytest.mark.parametrize("seed", range(2))
def test_no_acknowledged_write_is_lost_in_partitions(cluster, seed):
    rng, keys = random.Random(seed), [cluster.key_of(number) for number in (1, 2, 3)]
    sent = []
    for cut in rng.sample((1, 2, 3), 3):
        cluster.partition([cut], {1, 2, 3} - {cut})
        for _ in range(12):
            key, writer = rng.choice(keys), 100 + len(sent)
            message = change(key, b"%d" % writer, "shared")
            sent.append((message, send(cluster, rng.randint(1, 3), message, stamp_at(cluster, 0, writer))))
            cluster.run(rng.choice((0.01, 0.3, 0.6)))
        cluster.heal()
        cluster.run(4.0)
    cluster.wait(lambda: all(responses for _, responses in sent))
    cluster.wait(lambda: all(len(set(copies(cluster, key, "shared"))) == 1 for key in keys))
    acknowledged = [message for message, responses in sent if responses == [DONE]]
    assert acknowledged
    assert all(each.value in copies(cluster, each.key, "shared")[0].split(b",") for each in acknowledged)
