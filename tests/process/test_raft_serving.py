"""A store of level raft behind a proxy, through freezes, partitions and restarts."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.harness.processes import ProcessCluster

pytestmark = [pytest.mark.process, pytest.mark.trial]
NODES, PROXY = (1, 2, 3), 4


@contextmanager
def raft_cluster(directory, **options):
    """Yield three nodes and a proxy, whose database 0 is a raft store. The proxy begins with node 1, which leads."""
    with ProcessCluster(directory, "node.id={number}", **options) as cluster:
        cluster.form()
        cluster.add(role="proxy")
        cluster.wait_ready(*NODES, PROXY)
        assert cluster.ask(PROXY, "HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft") == b"OK"
        assert cluster.ask(PROXY, "HYPERCACHE.STORE", "MAP", 0, "jobs") == b"OK"
        assert cluster.ask(PROXY, "SET", "k", 0) == b"OK"
        yield cluster


def move_leader_from_node_1(cluster):
    """Make the proxy's node a follower."""
    cluster.pause(PROXY)
    cluster.stop(1)
    cluster.start(1)
    cluster.wait_ready(1)
    cluster.kill(PROXY)
    cluster.start(PROXY)
    cluster.wait_ready(PROXY)
    assert cluster.ask(PROXY, "SET", "k", 0) == b"OK"


@pytest.mark.parametrize("leads", [True, False])
@pytest.mark.parametrize("fault", ["freeze", "partition", "partition from the nodes"])
def test_an_abandoned_write_does_not_overwrite_later_ones(tmp_path, fault, leads):
    with raft_cluster(tmp_path, relayed=fault != "freeze") as cluster:
        if not leads:
            move_leader_from_node_1(cluster)
        if fault == "freeze":
            cluster.pause(1)
        else:
            cluster.partition([1], [2, 3, PROXY] if fault == "partition" else [2, 3])
        assert str(cluster.ask(PROXY, "SET", "k", 1)).startswith("UNKNOWN")
        cluster.wait(lambda: cluster.ask(PROXY, "SET", "k", 1) == b"OK")
        assert cluster.ask(PROXY, "SET", "k", 2) == b"OK"
        cluster.resume(1)
        cluster.heal()
        cluster.wait(lambda: cluster.is_ready(1) and cluster.ask(1, "SET", "after", 1) == b"OK")
        assert cluster.ask(PROXY, "GET", "k") == b"2"


def test_a_proxy_leaves_a_node_that_is_cut_off_from_the_majority(tmp_path):
    with raft_cluster(tmp_path, relayed=True) as cluster:
        cluster.partition([1], [2, 3])
        assert cluster.ask(PROXY, "GET", "k") == b"0"
        client = cluster.client(PROXY)
        assert [client.ask("INCR", "k") for _ in range(5)] == [1, 2, 3, 4, 5]
        assert not cluster.is_ready(1)


@pytest.mark.parametrize("change", ["restart", "removal"])
def test_a_planned_change_of_the_leader_gives_no_error(tmp_path, change):
    with raft_cluster(tmp_path) as cluster, ThreadPoolExecutor(8) as pool:
        is_over = []

        def count(key):
            client, replies = cluster.client(PROXY), []
            while not is_over and not isinstance(replies and replies[-1], Exception):
                replies += [client.ask("INCR", key), client.ask("STRLEN", key)]
            return replies[::2], [each for each in replies if not isinstance(each, int)]

        counters = [pool.submit(count, f"counter:{number}") for number in range(8)]
        try:
            for number in NODES if change == "restart" else ():
                cluster.stop(number)
                cluster.start(number)
                cluster.wait_ready(number)
            if change == "removal":
                assert cluster.ask(2, "HYPERCACHE.NODE", "REMOVE", 1) == b"OK"
                cluster.wait(lambda: not cluster.node(1).is_alive)
        finally:
            is_over.append(True)
        for counts, errors in (each.result() for each in counters):
            assert errors == []
            assert counts == list(range(1, len(counts) + 1))


def test_no_read_after_a_restart_of_all_nodes_returns_an_expired_key(tmp_path):
    with raft_cluster(tmp_path) as cluster, ThreadPoolExecutor(3) as pool:
        assert cluster.ask(1, "SET", "token", "v", "PX", 1000) == b"OK"
        cluster.kill(*NODES)
        # Let the TTL pass.
        time.sleep(1.2)
        cluster.start(*NODES)

        def first_read(number):
            while True:
                try:
                    if not isinstance(reply := cluster.ask(number, "MGET", "token", "k"), Exception):
                        return reply
                except ConnectionError:
                    time.sleep(0.01)

        assert list(pool.map(first_read, NODES)) == [[None, b"0"]] * 3
