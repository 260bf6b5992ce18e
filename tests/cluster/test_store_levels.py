"""The levels of stores on nodes and proxies."""

import pytest

from tests.harness.simulated import SimulatedCluster
from tests.remote.pairs import fields

STORE = "HYPERCACHE.STORE"


def levels(cluster: SimulatedCluster, name: str) -> set[str]:
    """Return the levels that the members report, and act on."""
    found = {fields(cluster.ask(number, STORE, "INFO", name))["level"] for number in cluster.world.machines}
    tables = (cluster.node(number).keyspace.by_name(name).table for number in cluster.running())
    return found | {"quorum" if each.awaits_commit else "async" for each in tables}


@pytest.mark.parametrize(("options", "level"), [({}, "quorum"), ({"level": "async"}, "async")])
def test_a_database_that_is_created_on_demand_has_its_level(options: dict[str, str], level: str) -> None:
    cluster = SimulatedCluster(3, **options)
    assert levels(cluster, "default") == levels(cluster, "db1") == {level}


@pytest.mark.parametrize("through", ["node", "proxy"])
def test_all_members_have_a_new_level_before_the_reply(through: str) -> None:
    cluster = SimulatedCluster(3)
    cluster.world.log.reads_wait = True  # as in Raft; the barrier catches up with a read
    proxy = cluster.add_proxy()
    number = proxy if through == "proxy" else 2
    assert cluster.ask(number, STORE, "CREATE", "carts", "EVICTION", "lru") == b"OK"
    for name, argument in (("carts", "carts"), ("db1", 1)):
        client = cluster.client(proxy, argument)
        assert client.ask("SET", "key", 1) == b"OK"
        assert levels(cluster, name) == {"quorum"}
        for level in ("async", "quorum"):
            replies = cluster.send(number, STORE, "SET", argument, "LEVEL", level)
            cluster.wait(replies.__len__, step=0.0002)
            assert replies == [b"OK"]
            keyspaces = [cluster.proxy(proxy).keyspace, *(cluster.node(each).keyspace for each in cluster.running())]
            assert {each.by_name(name).level for each in keyspaces} == levels(cluster, name) == {level}
            assert client.ask("GET", "key") == b"1"
    assert "cannot change to or from raft" in str(cluster.ask(number, STORE, "SET", "carts", "LEVEL", "raft"))


def test_a_held_cluster_has_only_async_stores_until_the_raise() -> None:
    cluster = SimulatedCluster(3, "cluster.max_feature_level=7")
    for number in (2, cluster.add_proxy()):
        for command in (("CREATE", "locks", "LEVEL", "quorum"), ("SET", 0, "LEVEL", "quorum")):
            assert "requires feature level 8" in str(cluster.ask(number, STORE, *command))
    assert cluster.ask(2, STORE, "CREATE", "carts") == b"OK"
    assert levels(cluster, "carts") == levels(cluster, "default") == {"async"}
    assert cluster.ask(1, "HYPERCACHE.NODE", "RAISE-FEATURE-LEVEL") == 8
    cluster.run(0.3)
    assert levels(cluster, "carts") == levels(cluster, "default") == {"quorum"}
