"""Fill leases while the primary of their key changes."""

import pytest

from hypercache.slots import slot_of
from tests.harness.simulated import KEYS, SimulatedCluster

pytestmark = pytest.mark.few_slots


def key_of(cluster: SimulatedCluster, number: int) -> str:
    primaries = cluster.node(number).sharding.ring.view.primaries
    return next(key for key in KEYS if primaries[slot_of(key.encode())] == number)


def serves(cluster: SimulatedCluster, number: int, key: str) -> bool:
    owned = cluster.node(number).keyspace.stores["default"].owned
    return owned is None or bool(owned[slot_of(key.encode())])


def test_token_is_invalid_after_a_failover_and_a_waiter_gets_the_next_lease() -> None:
    cluster = SimulatedCluster(3)
    key = key_of(cluster, 3)
    token = cluster.ask(1, "HYPERCACHE.FETCH", key, 60_000)[2].decode()
    waiter = cluster.client(2)
    waiter.send("HYPERCACHE.FETCH", key, 60_000, "BLOCK", 0)
    cluster.run(0.1)
    cluster.kill(3)
    cluster.wait(lambda: waiter.replies)
    assert cluster.ask(1, "SET", key, "outdated", "IFLEASE", token) is None
    assert cluster.ask(1, "SET", key, "value", "IFLEASE", waiter.replies[0][2].decode()) == b"OK"


def test_lease_does_not_outlive_a_temporary_change_of_primary() -> None:
    cluster = SimulatedCluster(3)
    key = key_of(cluster, 3)
    token = cluster.ask(1, "HYPERCACHE.FETCH", key, 60_000)[2].decode()
    cluster.pause(3)
    cluster.wait(lambda: serves(cluster, 1, key) or serves(cluster, 2, key))
    # It leaves no tombstone, so the old primary never learns of it.
    assert cluster.ask(1, "DEL", key) == 0
    cluster.resume(3)
    cluster.wait(lambda: serves(cluster, 3, key) and not (serves(cluster, 1, key) or serves(cluster, 2, key)))
    assert cluster.ask(1, "SET", key, "outdated", "IFLEASE", token) is None


@pytest.mark.parametrize("clustered", [False, True])
def test_flush_ends_the_leases_of_a_primary(clustered: bool) -> None:
    cluster = SimulatedCluster(3)
    key = key_of(cluster, 3)
    token = cluster.ask(1, "HYPERCACHE.FETCH", key, 60_000)[2].decode()
    assert cluster.client(3 if clustered else 2, clustered=clustered).ask("FLUSHALL") == b"OK"
    assert cluster.ask(1, "SET", key, "outdated", "IFLEASE", token) is None
