"""Clients that follow the rules of Lettuce, Redisson and Jedis while a node fails."""

from typing import Any

import pytest

from hypercache.resp.topology import node_of
from tests.harness.simulated import KEYS, SimulatedCluster

pytestmark = pytest.mark.few_slots


class CachingClient:
    """Like Lettuce's client-side cache, it evicts the keys that an invalidation names, and cannot read a null."""

    def __init__(self, cluster: SimulatedCluster, number: int, *options: str, store: object = None) -> None:
        self.connection = cluster.client(number, store)
        self.connection.ask("HELLO", 3)
        assert self.connection.ask("CLIENT", "TRACKING", "ON", *options) == b"OK"
        self.connection.ask("MGET", *KEYS)

    @property
    def cached(self) -> set[str]:
        return set(KEYS) - {key.decode() for _, keys in self.connection.replies for key in keys or ()}

    @property
    def nulls(self) -> int:
        return sum(keys is None for _, keys in self.connection.replies)


def cluster_with_entry(entry: str) -> tuple[SimulatedCluster, int]:
    cluster = SimulatedCluster(3)
    cluster.fill()
    return cluster, cluster.add_proxy() if entry == "proxy" else 1


@pytest.mark.medium
@pytest.mark.parametrize("entry", ["node", "proxy"])
@pytest.mark.parametrize("fault", ["kill", "stop", "pause"])
def test_failure_of_another_node_invalidates_the_keys_by_name(entry: str, fault: str) -> None:
    cluster, number = cluster_with_entry(entry)
    client = CachingClient(cluster, number)
    getattr(cluster, fault)(3)
    cluster.wait(lambda: not client.cached)
    cluster.run(0.5)
    assert (client.nulls, client.connection.is_closed) == (0, False)


@pytest.mark.medium
@pytest.mark.parametrize("entry", ["node", "proxy"])
def test_lost_link_closes_the_connection_that_gets_broadcasts(entry: str) -> None:
    cluster, number = cluster_with_entry(entry)
    client, target = CachingClient(cluster, number, "BCAST"), cluster.client(number)
    redirecting = CachingClient(cluster, number, "BCAST", "REDIRECT", target.ask("CLIENT", "ID"))
    cluster.kill(3)
    cluster.wait(lambda: client.connection.is_closed and target.is_closed)
    assert (client.nulls, redirecting.connection.is_closed) == (0, False)


@pytest.mark.medium
@pytest.mark.parametrize("sharding", ["on", "off"])
@pytest.mark.parametrize("stopped", [1, 2, 3])
def test_broadcasts_continue_through_the_graceful_restart_of_another_node(stopped: int, sharding: str) -> None:
    cluster, proxy = cluster_with_entry("proxy")
    cluster.set_sharding(sharding)
    other = stopped % 3 + 1
    clients = [CachingClient(cluster, number, "BCAST") for number in (other, proxy)]
    for step in (cluster.stop, cluster.start):
        step(stopped)
        cluster.run(5.0)
        for key in KEYS:
            cluster.ask(other, "SET", key, "new")
        cluster.run(0.1)
        assert [(each.cached, each.nulls, each.connection.is_closed) for each in clients] == [(set(), 0, False)] * 2
        for each in clients:
            each.connection.replies.clear()


@pytest.mark.medium
def test_broadcast_client_is_closed_if_a_node_returns_without_a_link_to_its_proxy() -> None:
    cluster, proxy = cluster_with_entry("proxy")
    client = CachingClient(cluster, proxy, "BCAST")
    cluster.stop(3)
    cluster.run(1.0)
    assert not client.connection.is_closed
    cluster.partition([proxy], [3])
    cluster.start(3)
    cluster.wait(lambda: client.connection.is_closed)


@pytest.mark.medium
@pytest.mark.parametrize(("default", "store"), [(3, "single"), (1, None)])
def test_graceful_stop_of_the_only_replica_closes_the_broadcast_clients_of_that_store(default: int, store: object) -> None:
    cluster = SimulatedCluster(3, f"replication.replicas={default}")
    proxy = cluster.add_proxy()
    assert cluster.ask_and_run(1, "HYPERCACHE.STORE", "CREATE", "single", "REPLICAS", 1) == b"OK"
    clients = [CachingClient(cluster, number, "BCAST", store=store) for number in (1, proxy)]
    cluster.stop(3)
    cluster.run(1.0)
    assert [each.connection.is_closed for each in clients] == [True, True]


@pytest.mark.medium
def test_swap_of_other_databases_names_their_keys_to_broadcast_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.cluster.clients.tracking_sink.TRACKING_STEP_COUNT", 2)
    cluster, proxy = cluster_with_entry("proxy")
    cluster.set_sharding("off")
    cluster.set_sharding("off", "db1")
    for name in ("selected", "dropped"):
        assert cluster.ask_and_run(1, "HYPERCACHE.STORE", "CREATE", name) == b"OK"
    clients = [CachingClient(cluster, each, "BCAST", store="selected") for each in (1, 2, 3, proxy)]
    assert cluster.ask_and_run(1, "SWAPDB", 0, 1) == cluster.ask_and_run(1, "HYPERCACHE.STORE", "DROP", "dropped") == b"OK"
    assert [(each.cached, each.nulls, each.connection.is_closed) for each in clients] == [(set(), 0, False)] * 4


@pytest.mark.medium
def test_new_stores_and_a_failed_proxy_invalidate_nothing() -> None:
    cluster, proxy = cluster_with_entry("proxy")
    clients = [CachingClient(cluster, number, *options) for number in (1, proxy) for options in ((), ("BCAST",))]
    for level in ("async", "quorum", "raft"):
        assert cluster.ask_and_run(1, "HYPERCACHE.STORE", "CREATE", f"new-{level}", "LEVEL", level) == b"OK"
    cluster.kill(proxy)
    cluster.run(1.0)
    assert [each.connection.replies for each in clients] == [[]] * 4
    assert not any(each.connection.is_closed for each in clients[:2])


@pytest.mark.medium
@pytest.mark.parametrize("level", ["async", "quorum", "raft"])
def test_dropping_a_store_invalidates_its_keys_by_name(level: str) -> None:
    cluster = SimulatedCluster(3)
    assert cluster.ask_and_run(1, "HYPERCACHE.STORE", "CREATE", "s", "LEVEL", level) == b"OK"
    cluster.run(3.0)
    client = CachingClient(cluster, 1, store="s")
    assert cluster.ask_and_run(1, "HYPERCACHE.STORE", "DROP", "s") == b"OK"
    cluster.wait(lambda: not client.cached)
    assert not client.nulls


@pytest.mark.medium
def test_swap_invalidates_the_keys_by_name() -> None:
    cluster, proxy = cluster_with_entry("proxy")
    cluster.set_sharding("off")
    cluster.set_sharding("off", "db1")
    clients, broadcast = ([CachingClient(cluster, each, *mode) for each in (1, 2, 3, proxy)] for mode in ((), ("BCAST",)))
    assert cluster.ask_and_run(1, "SWAPDB", 0, 1) == b"OK"
    assert [(each.cached, each.nulls) for each in clients] == [(set(), 0)] * 4
    assert [(each.connection.is_closed, each.nulls) for each in broadcast] == [(True, 0)] * 4


@pytest.mark.medium
@pytest.mark.parametrize("level", ["async", "raft"])
def test_flush_is_sent_as_a_null(level: str) -> None:
    cluster, proxy = cluster_with_entry("proxy")
    assert cluster.ask_and_run(1, "HYPERCACHE.STORE", "CREATE", "named", "LEVEL", level) == b"OK"
    clients = [CachingClient(cluster, number, *mode, store="named") for number in (1, proxy) for mode in ((), ("BCAST",))]
    assert cluster.client(2, "named").ask("FLUSHDB") == b"OK"
    cluster.run(0.5)
    assert [(each.nulls > 0, each.connection.is_closed) for each in clients] == [(True, False)] * 4


def from_nodes(reply: bytes) -> list[int]:
    """Like Redisson, keep only the masters that have slots, and their replicas."""
    lines = [line.split() for line in reply.splitlines()]
    (master,) = (fields[0] for fields in lines if fields[8:])
    replicas = [fields[0] for fields in lines if b"slave" in fields[2] and fields[3] == master]
    return [node for node in map(node_of, (master, *replicas)) if node]


def from_slots(reply: Any) -> list[int]:
    ((_, _, *nodes),) = reply
    return [node_of(node[2]) for node in nodes]


def from_shards(reply: Any) -> list[int]:
    (nodes,) = ([dict(zip(each[::2], each[1::2], strict=True)) for each in nodes] for _, slots, _, nodes in reply if slots)
    assert [each[b"role"] for each in nodes] == [b"master"] + [b"replica"] * (len(nodes) - 1)
    return [node_of(each[b"id"]) for each in nodes]


def known_nodes(cluster: SimulatedCluster, number: int) -> list[int]:
    """Return the primary and its replicas, on which all topology replies of a node must agree."""
    client = cluster.client(number, clustered=True)
    found = from_nodes(client.ask("CLUSTER", "NODES"))
    assert found == from_slots(client.ask("CLUSTER", "SLOTS")) == from_shards(client.ask("CLUSTER", "SHARDS"))
    shard = client.ask("CLUSTER", "MYSHARDID")
    assert node_of(shard) == (found[0] if number in found else number)
    listed = [node_of(line.split()[0]) for line in client.ask("CLUSTER", "REPLICAS", shard)]
    assert listed == (found[1:] if number in found else [])
    return found


def test_cluster_client_finds_the_next_primary_of_an_unsharded_store_at_a_replica() -> None:
    cluster = SimulatedCluster(3)
    cluster.set_sharding("off")
    primary, *replicas = known_nodes(cluster, 1)
    assert (primary, sorted([primary, *replicas])) == (cluster.primary(), [1, 2, 3])
    cluster.kill(primary)
    cluster.wait(lambda: len(cluster.serving()) == 1)
    found = known_nodes(cluster, replicas[0])
    assert sorted(found) == replicas
    assert cluster.client(found[0], clustered=True).ask("INCR", "n") == 1


@pytest.mark.medium
def test_only_the_holders_of_an_unsharded_store_are_listed_as_replicas() -> None:
    cluster = SimulatedCluster(4)
    assert b"slave" not in cluster.client(1, clustered=True).ask("CLUSTER", "NODES")
    cluster.set_sharding("off")
    cluster.wait(lambda: len(cluster.serving()) == 1 and cluster.state.plan is None)
    holders = cluster.node(1).sharding.ring.view.of("default").holders(0, 3)
    assert [sorted(known_nodes(cluster, number)) for number in cluster.running()] == [sorted(holders)] * 4
