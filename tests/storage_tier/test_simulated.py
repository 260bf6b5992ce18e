"""The storage tier in the cluster simulator, and `Backing.load`."""

import pytest

from tests.storage_tier.simulated import TierCluster


@pytest.mark.medium
def test_keys_outlive_all_simulated_cache_nodes() -> None:
    cluster = TierCluster(3)
    cluster.fill()
    cluster.drain()
    cluster.kill(1, 2, 3)
    cluster.start(1, 2, 3)
    cluster.wait_ready(1, 2, 3)
    assert cluster.is_filled(2)


@pytest.mark.medium
@pytest.mark.parametrize("durable", [True, False])
def test_the_simulated_queue_survives_only_a_durable_crash(durable: bool) -> None:
    cluster = TierCluster(1)
    cluster.partition([1], [cluster.storage.number])
    assert cluster.ask(1, "SET", "k", "v") == b"OK"
    cluster.kill(1, durable=durable)
    cluster.heal()
    cluster.start(1)
    cluster.drain()
    assert cluster.stored(b"k") == (b"v" if durable else None)


def test_load_keeps_all_its_keys_in_memory_until_it_has_reported() -> None:
    cluster = TierCluster(1, "memory.maxmemory=1000000", "memory.policy=allkeys-lru")
    keys = [b"k%d" % each for each in range(40)]
    for key in keys:
        assert cluster.ask(1, "SET", key, b"x" * 50_000) == b"OK"
    cluster.drain()
    store = cluster.node(1).keyspace.stores["default"]
    assert store.backing is not None
    assert len(store) < 25
    seen: list[tuple[bool, int]] = []
    store.backing.load([*keys[:25], b"absent"], lambda ok: seen.append((ok, sum(store.peek(key) is not None for key in keys[:25]))))
    cluster.wait(lambda: seen)
    assert seen == [(True, 25)]


def test_load_reports_a_tier_that_cannot_be_read() -> None:
    cluster = TierCluster(1)
    cluster.kill(cluster.storage.number)
    backing, seen = cluster.node(1).keyspace.stores["default"].backing, list[bool]()
    assert backing is not None
    backing.load([b"k"], seen.append)
    cluster.wait(lambda: seen)
    assert seen == [False]
