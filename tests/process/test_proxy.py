"""End-to-end tests of proxies in front of real nodes."""

import json
import signal
import subprocess
import sys
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.request import urlopen

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, program, wait_until
from tests.harness.processes import ProcessCluster

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.process, pytest.mark.slow]
NODES_COUNT = 3
KEYS_COUNT = 1000
PLAIN, NEAR = 4, 5


@contextmanager
def proxied_cluster(directory: Path) -> Iterator[ProcessCluster]:
    """Run three nodes and two proxies: `PLAIN` only forwards, and `NEAR` has a near cache."""
    with ProcessCluster(directory) as cluster:
        cluster.form()
        cluster.add(role="proxy")
        cluster.add("proxy.near_cache=1mb", "proxy.near_cache_max_age=3600", "proxy.filters=true", role="proxy")
        cluster.wait(lambda: all(map(knows_all_nodes, cluster.proxies)))
        yield cluster


def knows_all_nodes(proxy: NodeProcess) -> bool:
    """Return whether a proxy is linked to all nodes, and they all hold slots."""
    with client_of(proxy) as client:
        members = client.execute_command("HYPERCACHE.NODE", "LIST")
        facts = [dict(zip(each[::2], each[1::2], strict=True)) for each in members]
        holding = [each for each in facts if each[b"slots"]]
        linked = client.info("replication")["hypercache_linked_members"]
        return len(holding) == NODES_COUNT and linked >= NODES_COUNT


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with proxied_cluster(tmp_path_factory.mktemp("proxied")) as cluster:
        yield cluster


def client_of(node: NodeProcess, protocol: int = 2) -> redis.Redis:
    return redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS, protocol=protocol)


def session_of(node: NodeProcess) -> redis.Redis:
    """Return a single-connection client, so that SELECT persists."""
    return redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS, single_connection_client=True)


def are_there(client: redis.Redis, keys: list[str]) -> bool:
    """Return whether every key exists and has its own name as its value."""
    return all(client.get(key) == key.encode() for key in keys)


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("proxy", [PLAIN, NEAR], ids=["plain", "near"])
def test_a_proxy_is_one_server_with_all_the_keys(cluster: ProcessCluster, proxy: int, protocol: int) -> None:
    with client_of(cluster.node(proxy), protocol) as client:
        client.flushall()
        with client.pipeline(transaction=False) as pipe:
            for number in range(KEYS_COUNT):
                pipe.set(f"k{number}", number)
            assert all(pipe.execute())
            for number in range(KEYS_COUNT):
                pipe.get(f"k{number}")
            assert pipe.execute() == [b"%d" % number for number in range(KEYS_COUNT)]
        assert client.dbsize() == KEYS_COUNT
        assert len(set(client.scan_iter(count=200))) == KEYS_COUNT
        assert client.mget("k1", "missing", "k999") == [b"1", None, b"999"]
        assert client.incr("k1") == 2
        assert client.get("k1") == b"2"
        assert client.get("missing") is None
        assert client.set("missing", "x", px=60_000, nx=True)
        assert client.get("missing") == b"x"
        assert client.delete(*(f"k{number}" for number in range(KEYS_COUNT))) == KEYS_COUNT
        assert client.get("k1") is None


def test_redis_benchmark_works_through_a_proxy(cluster: ProcessCluster) -> None:
    command = [program("redis-benchmark", "redis-tools"), "-p", str(cluster.node(PLAIN).resp_port), "-n", "5000", "-P", "16", "-q"]
    result = subprocess.run(
        [*command, "-t", "ping,set,get,incr,mset"], capture_output=True, text=True, check=True, timeout=PATIENCE_SECONDS
    )
    assert "GET" in result.stdout
    assert "rror" not in result.stdout + result.stderr


def test_named_stores_are_created_selected_and_dropped_through_a_proxy(cluster: ProcessCluster) -> None:
    with client_of(cluster.node(PLAIN)) as client, client_of(cluster.node(NEAR)) as other:
        for name, level in (("catalog", "async"), ("ledger", "raft")):
            assert client.execute_command("HYPERCACHE.STORE", "CREATE", name, "LEVEL", level) == b"OK"
            with session_of(cluster.node(PLAIN)) as one, session_of(cluster.node(NEAR)) as two:
                assert one.execute_command("SELECT", name)
                assert one.set("n", 41)
                assert two.execute_command("SELECT", name)
                assert two.incr("n") == 42
                assert one.get("n") == b"42"
                assert one.dbsize() == 1
            assert client.get("n") is None
        assert other.execute_command("HYPERCACHE.STORE", "LIST") == [b"catalog", b"ledger"]
        assert other.execute_command("HYPERCACHE.STORE", "DROP", "catalog") == b"OK"
        with pytest.raises(redis.ResponseError, match="no such store"):
            other.execute_command("SELECT", "catalog")
        with pytest.raises(redis.ResponseError, match=r"built.in"):
            client.execute_command("HYPERCACHE.STORE", "DROP", "default")


def test_near_cache_is_invalidated_by_a_write_at_a_node(cluster: ProcessCluster) -> None:
    with client_of(cluster.node(NEAR)) as near, client_of(cluster.nodes[1]) as door:
        door.set("hot", "old")
        wait_until(lambda: near.get("hot") == b"old", what="the first value")
        hits = near.info("proxy")["near_hits"]
        for _ in range(100):
            assert near.get("hot") == b"old"
        assert near.info("proxy")["near_hits"] >= hits + 99
        door.set("hot", "new")
        # The entry would only expire after an hour.
        wait_until(lambda: near.get("hot") == b"new", what="what was pushed")


def test_key_filters_answer_misses_in_the_proxy(cluster: ProcessCluster) -> None:
    with client_of(cluster.node(NEAR)) as near, client_of(cluster.nodes[0]) as door:
        near.set("there", "x")
        wait_until(lambda: near.info("proxy").get("filters_trusted", 0) >= NODES_COUNT, what="every node's filter")
        filtered = near.info("proxy")["reads_filtered"]
        assert [near.get(f"never:{number}") for number in range(200)] == [None] * 200
        assert near.info("proxy")["reads_filtered"] > filtered + 100
        assert near.get("there") == b"x"
        # A write through this proxy is visible at once, and other writes soon after.
        near.set("never:1", "now")
        assert near.get("never:1") == b"now"
        door.set("never:2", "soon")
        wait_until(lambda: near.get("never:2") == b"soon", what="what another door has written")


def test_proxy_reports_its_stats(cluster: ProcessCluster) -> None:
    with client_of(cluster.node(PLAIN)) as client:
        client.set("k", "v")
        assert client.info("proxy")["commands_sent"] >= 1
        assert client.info("cluster")["cluster_enabled"] == 0
    with urlopen(f"http://{cluster.node(PLAIN).admin}/stats") as answer:
        stats = json.load(answer)
    assert stats["proxy"]["ring_version"] > 0
    assert stats["clients"]["accepted"] > 0
    with urlopen(f"http://{cluster.node(PLAIN).admin}/metrics") as answer:
        assert b"proxy" in answer.read()


def test_a_proxy_without_a_cluster_to_join_says_so(tmp_path: Path) -> None:
    command = [str(Path(sys.executable).with_name("twistd")), "-n", "--pidfile=", "hypercache", "proxy"]
    result = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path, timeout=PATIENCE_SECONDS, check=False)
    assert result.returncode != 0
    assert "--join HOST:PORT" in result.stdout + result.stderr
    assert "Traceback" not in result.stdout + result.stderr


@pytest.mark.trial
def test_proxy_clients_survive_a_node_failure_and_the_proxy_stops_cleanly(cluster: ProcessCluster) -> None:
    """Must run last: it stops a shared node and a proxy."""
    with client_of(cluster.node(PLAIN)) as client:
        keys = [f"alive{number}" for number in range(200)]
        refusals: set[str] = set()
        for key in keys:
            assert client.set(key, key)
        for node in cluster.nodes:
            with session_of(node) as copy:
                copy.readonly()
                wait_until(partial(are_there, copy, keys), what="all copies")
        cluster.kill(3)

        def served() -> bool:
            try:
                return are_there(client, keys) and all(client.set(key, key) for key in keys)
            except redis.ConnectionError:
                return False
            except redis.ResponseError as error:
                if not str(error).startswith("UNKNOWN "):
                    refusals.add(str(error))
                return False

        wait_until(served, what="the other nodes' answers")
    assert not refusals
    assert cluster.node(PLAIN).terminate() in (0, -signal.SIGTERM)
    assert "stopped" in cluster.node(PLAIN).log.read_text()
    with client_of(cluster.node(NEAR)) as client:
        wait_until(lambda: client.get(keys[0]) == keys[0].encode())
