"""The primary of a quorum store removes expired hash fields in several steps per tick."""

import pytest

from tests.harness.simulated import SimulatedCluster


@pytest.mark.medium
def test_twenty_thousand_fields_are_removed_within_half_a_second():
    cluster = SimulatedCluster(1)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "quorum") == b"OK"
    client = cluster.client(1, "safe")
    for key in range(40):
        client.ask("HSETEX", key, "PX", 2000, "FIELDS", 500, *range(1000))
    store = cluster.node(1).keyspace.stores["safe"]
    cluster.wait(lambda: store.expired_fields)
    cluster.wait(lambda: store.expired_fields == 20_000, 0.5)
