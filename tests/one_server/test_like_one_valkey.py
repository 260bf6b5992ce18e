"""Connections that are spread over three nodes and a proxy see what they see on one Valkey, although the links are slow."""

import random
from contextlib import closing
from itertools import combinations

import pytest

from tests.conftest import newer_server, redis_server
from tests.harness.processes import ProcessCluster
from tests.harness.simulated import SimulatedCluster
from tests.one_server.comparison import Comparison
from tests.one_server.connections import SimulatedConnection, SocketConnection

STORES = {
    "sharded": [("HYPERCACHE.STORE", "SET", "default", "SHARDING", "on")],
    "unsharded": [],
    "quorum": [("HYPERCACHE.STORE", "CREATE", "data", "LEVEL", "quorum"), ("HYPERCACHE.STORE", "MAP", 0, "data")],
    "raft": [("HYPERCACHE.STORE", "CREATE", "data", "LEVEL", "raft"), ("HYPERCACHE.STORE", "MAP", 0, "data")],
}


@pytest.fixture
def valkey(tmp_path):
    with redis_server(newer_server("Valkey"), tmp_path) as port:
        yield port


def compare(cluster, proxy, connect, valkey, store, seed, *, steps, slow_seconds):
    rng, members = random.Random(seed), (1, 2, 3, proxy)
    for command in STORES[store]:
        assert cluster.ask(1, *command) == b"OK"
    cluster.wait_ready(*members)

    def connect_to(member):
        return connect(member) if member else SocketConnection(valkey)

    for member in (0, 1):
        with closing(connect_to(member)) as admin:
            assert admin.ask("CONFIG", "SET", "notify-keyspace-events", "K$g") == b"OK"
    with closing(Comparison(rng, members, connect_to, store)) as comparison:
        for step in range(steps):
            if step % 25 == 0:
                for first, second in combinations(members, 2):
                    cluster.slow_down(rng.choice([0, 0, slow_seconds]), [first], [second])
            comparison.step()
        assert all(comparison.seen[kind] for kind in ("messages", "invalidated")), comparison.seen


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("store", STORES)
def test_a_simulated_cluster_acts_like_one_valkey(valkey, store, seed):
    cluster = SimulatedCluster(3, sharded=False)
    compare(
        cluster,
        cluster.add_proxy(),
        lambda member: SimulatedConnection(cluster, member),
        valkey,
        store,
        seed,
        steps=300,
        slow_seconds=0.04,
    )


@pytest.mark.trial
@pytest.mark.parametrize("store", STORES)
def test_real_nodes_act_like_one_valkey(tmp_path, valkey, store, seed):
    with ProcessCluster(tmp_path, tls=True, relayed=True, sharded=False) as cluster:
        cluster.form()
        proxy = cluster.add(role="proxy").number
        compare(
            cluster,
            proxy,
            lambda member: SocketConnection(cluster.node(member).resp_at),
            valkey,
            store,
            seed,
            steps=1500,
            slow_seconds=0.01,
        )
