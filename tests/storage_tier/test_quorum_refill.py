"""A quorum store serves a slot only after its refill from the storage tier."""

from typing import Any

import pytest

from hypercache.testing.cluster._storage import add_storage_node
from tests.storage_tier.simulated import TierCluster

KEYS = [b"counter:%d" % each for each in range(300)]


def ask_all(cluster: TierCluster, number: int, *command: object) -> list[Any]:
    """Send a command for each key, and repeat those that were not run."""
    results: dict[bytes, Any] = {}
    for _ in range(100):
        replies = {key: cluster.client(number, "q").send(command[0], key, *command[1:]) for key in KEYS if key not in results}
        cluster.wait(lambda: all(replies.values()))  # noqa: B023 - called at once
        results |= {key: reply for key, (reply,) in replies.items() if not isinstance(reply, Exception)}
        if len(results) == len(KEYS):
            return [results[key] for key in KEYS]
        cluster.run(0.2)
    raise AssertionError(replies)


def restart(cluster: TierCluster, *numbers: int, durable: bool = True) -> None:
    cluster.kill(*numbers, durable=durable)
    cluster.start(*numbers)
    cluster.run(15.0)


def accept_loss(cluster: TierCluster) -> None:
    assert cluster.ask(1, "HYPERCACHE.STORE", "RECOVER", "q", "ACCEPT-LOSS") == b"OK"


def refilling(cluster: TierCluster, number: int) -> int:
    return int(cluster.node(number).sharding.quorum.stats()["quorum_refilling"])


@pytest.fixture
def cluster() -> TierCluster:
    """Return three nodes whose tier has counters at 10."""
    cluster = TierCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "q", "LEVEL", "quorum") == b"OK"
    assert set(ask_all(cluster, 1, "INCRBY", 10)) == {10}
    cluster.drain()
    return cluster


@pytest.mark.medium
def test_counters_continue_after_all_nodes_have_restarted(cluster: TierCluster) -> None:
    restart(cluster, 1, 2, 3)
    cluster.storage.backend.seconds = 0.2
    accept_loss(cluster)
    assert set(ask_all(cluster, 1, "INCR")) == {11}


@pytest.mark.medium
def test_a_slot_waits_for_an_unreachable_storage_node(cluster: TierCluster) -> None:
    cluster.kill(cluster.storage.number)
    restart(cluster, 1, 2, 3)
    accept_loss(cluster)
    cluster.run(10.0)
    assert "must be refilled from the storage tier" in str(cluster.client(1, "q").ask("INCR", KEYS[0]))
    cluster.start(cluster.storage.number)
    assert set(ask_all(cluster, 1, "INCR")) == {11}


@pytest.mark.medium
def test_removing_the_last_storage_node_ends_the_wait(cluster: TierCluster) -> None:
    cluster.kill(cluster.storage.number)
    restart(cluster, 1, 2, 3)
    accept_loss(cluster)
    assert cluster.ask(1, "HYPERCACHE.NODE", "REMOVE", cluster.storage.number) == b"OK"
    assert set(ask_all(cluster, 1, "INCR")) == {1}


@pytest.mark.medium
def test_the_next_primary_repeats_a_refill_that_was_interrupted(cluster: TierCluster) -> None:
    restart(cluster, 1, 2, 3)
    cluster.storage.backend.seconds = 1.0
    accept_loss(cluster)
    cluster.wait(lambda: cluster.node(3).sharding.quorum.stats()["quorum_serving"], 200.0)
    assert refilling(cluster, 3)
    cluster.kill(3)
    cluster.storage.backend.seconds = 0.01
    cluster.run(10.0)
    assert set(ask_all(cluster, 1, "INCR")) == {11}


@pytest.mark.medium
def test_the_refill_has_the_writes_that_were_still_queued(cluster: TierCluster) -> None:
    cluster.kill(cluster.storage.number)
    assert set(ask_all(cluster, 1, "INCR")) == {11}
    assert cluster.client(1, "q").ask("DEL", KEYS[0]) == 1
    restart(cluster, 1, 2, 3)
    accept_loss(cluster)
    cluster.start(cluster.storage.number)
    assert ask_all(cluster, 1, "INCR") == [1] + [12] * 299


@pytest.mark.medium
def test_the_refill_takes_the_latest_version_of_all_storage_nodes(cluster: TierCluster) -> None:
    lagging = add_storage_node(cluster.world)
    cluster.run(2.0)
    cluster.drain()
    cluster.kill(lagging.number)
    assert set(ask_all(cluster, 1, "INCR")) == {11}
    cluster.run(1.0)
    cluster.kill(1, 2, 3)
    cluster.start(lagging.number, 1, 2, 3)
    cluster.run(15.0)
    accept_loss(cluster)
    assert set(ask_all(cluster, 1, "INCR")) == {12}


@pytest.mark.medium
def test_the_tier_adds_the_keys_that_a_surviving_replica_has_missed(cluster: TierCluster) -> None:
    cluster.partition([3], [1, 2])
    cluster.run(10.0)
    client, new = cluster.client(1, "q"), b"{%s}new" % KEYS[0]
    assert client.ask("SET", new, "v") == b"OK"
    cluster.drain(1, 2)
    cluster.kill(1, 2)
    cluster.heal()
    cluster.start(1, 2)
    cluster.run(15.0)
    accept_loss(cluster)
    assert set(ask_all(cluster, 1, "INCR")) == {11}
    assert cluster.client(1, "q").ask("GET", new) == b"v"


@pytest.mark.medium
def test_a_failover_does_not_need_the_tier(cluster: TierCluster) -> None:
    cluster.kill(cluster.storage.number, 3)
    cluster.run(10.0)
    assert set(ask_all(cluster, 1, "INCR")) == {11}


@pytest.mark.medium
def test_a_flush_is_not_undone_by_a_refill(cluster: TierCluster) -> None:
    assert cluster.client(1, "q").ask("FLUSHDB") == b"OK"
    restart(cluster, 1, 2, 3, durable=False)
    accept_loss(cluster)
    assert set(ask_all(cluster, 1, "INCR")) == {1}
