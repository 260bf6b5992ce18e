"""WAIT and WAITAOF of real clients, at a node and through a proxy."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from hypercache.slots import slot_of
from tests.conftest import PATIENCE_SECONDS
from tests.harness.processes import ProcessCluster
from tests.resp.exchange import request

pytestmark = [pytest.mark.process, pytest.mark.slow]
NODE, PROXY = 1, 4
ENTRIES = pytest.mark.parametrize("entry", [NODE, PROXY], ids=["node", "proxy"])
KEYS = [f"key:{number}" for number in range(20)]


def with_proxy(cluster):
    cluster.form()
    cluster.add(role="proxy")
    cluster.wait(lambda: cluster.is_ready(PROXY) and cluster.ask(PROXY, "WAIT", 2, 1000) == 2)
    return cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("wait"), "persistence.mode=log") as cluster:
        yield with_proxy(cluster)


def make_async(cluster):
    """Let the default store reply before replication, so that WAIT has to count its copies."""
    assert cluster.ask(NODE, "HYPERCACHE.STORE", "SET", "default", "LEVEL", "async") == b"OK"
    return cluster


def key_of(cluster, number):
    """Return a key whose primary is the given node."""
    node_id = cluster.ask(number, "HYPERCACHE.CLUSTER", "MYID")
    ranges = [each[:2] for each in cluster.ask(number, "HYPERCACHE.CLUSTER", "SLOTS") if each[2][2] == node_id]
    return next(key for key in KEYS if any(first <= slot_of(key.encode()) <= last for first, last in ranges))


@ENTRIES
@pytest.mark.parametrize("pipelined", [False, True])
def test_every_replica_has_a_write_once_wait_has_confirmed_it(cluster, entry, pipelined):
    def write_and_check(writer):
        client, readers = cluster.node(entry).client(), [cluster.client(number) for number in (1, 2, 3)]
        assert [each.ask("READONLY") for each in readers] == [b"OK"] * 3
        for round_, key in enumerate(KEYS * 3):
            key, value = f"{key}:{writer}", f"{entry}:{pipelined}:{round_}".encode()
            if pipelined:
                assert client.pipeline(transaction=False).set(key, value).wait(2, 0).execute() == [True, 2]
            else:
                assert [client.set(key, value), client.wait(2, 0)] == [True, 2]
            assert [each.ask("GET", key) for each in readers] == [value] * 3
        for each in (client, *readers):
            each.close()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(write_and_check, range(4)))


@ENTRIES
def test_replies_keep_their_order_in_a_pipeline_of_several_waits(cluster, entry):
    with cluster.node(entry).client() as client:
        pipeline = client.pipeline(transaction=False)
        for key in KEYS:
            pipeline.set(key, key).lpush(key, "wrong").wait(2, 0).get(key).append(key, "!").wait(2, 0)
        replies = [type(each) if isinstance(each, Exception) else each for each in pipeline.execute(raise_on_error=False)]
    assert replies == [each for key in KEYS for each in (True, redis.ResponseError, 2, key.encode(), len(key) + 1, 2)]


@ENTRIES
def test_waitaof_counts_the_disks_of_all_nodes(cluster, entry):
    with cluster.node(entry).client() as client:
        assert client.mset(dict.fromkeys(KEYS, 1))
        assert client.waitaof(1, 2, 0) == [1, 2]


@ENTRIES
@pytest.mark.parametrize(("level", "count"), [("quorum", 2), ("raft", 1)])
def test_wait_on_a_store_of_a_higher_level_reports_the_replicas_that_a_commit_needs(cluster, entry, level, count):
    name, client = f"{level}{entry}", cluster.client(entry)
    assert client.ask("HYPERCACHE.STORE", "CREATE", name, "LEVEL", level) == b"OK"
    assert [client.ask("SELECT", name), client.ask("SET", "key", 1), client.ask("WAIT", 2, 0)] == [b"OK", b"OK", count]
    client.close()


@pytest.mark.trial
def test_a_proxy_confirms_no_write_of_a_node_that_has_failed_since(tmp_path):
    with ProcessCluster(tmp_path, "persistence.mode=none") as cluster:
        client, key = make_async(with_proxy(cluster)).client(PROXY), key_of(cluster, 3)
        assert "appendonly is disabled" in str(client.ask("WAITAOF", 1, 0, 0))
        assert client.ask("SET", key, 1) == b"OK"
        cluster.kill(3)
        assert client.ask("WAIT", 1, 0) == 0
        assert [client.ask("SET", key, 2), client.ask("WAIT", 1, 0)] == [b"OK", 1]
        client.close()


@pytest.mark.trial
def test_a_client_that_disconnects_behind_an_endless_wait_is_released(tmp_path):
    with ProcessCluster(tmp_path, "cluster.sharding=off") as cluster:
        cluster.form()
        make_async(cluster)
        key = KEYS[0]

        def primaries():
            return {each[2][2] for each in cluster.ask(1, "HYPERCACHE.CLUSTER", "SLOTS")}

        cluster.wait(lambda: len(primaries()) == 1 and cluster.ask(1, "WAIT", 2, 1000) == 2)
        [primary] = [number for number in (1, 2, 3) if cluster.ask(number, "HYPERCACHE.CLUSTER", "MYID") in primaries()]
        cluster.kill(primary % 3 + 1)
        with cluster.node(primary).client() as observer:
            with socket.create_connection(("127.0.0.1", cluster.node(primary).resp_port), PATIENCE_SECONDS) as waiter:
                waiter.sendall(request("CLIENT", "SETNAME", "waiter"))
                assert waiter.recv(100) == b"+OK\r\n"
                waiter.sendall(request("SET", key, 1) + request("WAIT", 2, 0))
                assert waiter.recv(100) == b"+OK\r\n"
                for _ in range(3):
                    waiter.sendall(request("PING"))
                    assert "waiter" in [each["name"] for each in observer.client_list()]
            cluster.wait(lambda: "waiter" not in [each["name"] for each in observer.client_list()])
