"""Redis Cluster clients against three real nodes: they query each node and sum the results."""

import subprocess
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, program, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.process, pytest.mark.slow]
KEYS = {b"key:%d" % number for number in range(100)}


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[NodeProcess]]:
    """Start three nodes with a hundred keys."""
    nodes: list[NodeProcess] = []
    try:
        for number in range(3):
            join = ("--join", nodes[0].cluster) if nodes else ()
            options = ("--resp", "0", "--listen", "0", "--admin", "off", "--set=cluster.sharding=on", *join)
            nodes.append(NodeProcess(tmp_path_factory.mktemp(f"node{number}"), *options).wait_ready())
        clients = [redis.Redis(port=node.resp_port) for node in nodes]
        wait_until(
            lambda: all(b"cluster_size:3" in client.execute_command("HYPERCACHE.CLUSTER", "INFO") for client in clients),
            what="a share of the slots for each",
        )
        assert clients[0].mset(dict.fromkeys(KEYS, "x"))
        for client in clients:
            client.close()
        yield nodes
    finally:
        for node in nodes:
            node.kill()


def test_every_key_is_counted_once(three: list[NodeProcess]) -> None:
    with redis.RedisCluster(host="127.0.0.1", port=three[0].cluster_clients_port, socket_timeout=PATIENCE_SECONDS) as client:
        assert sorted(client.scan_iter()) == sorted(KEYS)
        assert client.dbsize(target_nodes="primaries") == len(KEYS)
        assert sorted(client.keys("*", target_nodes="primaries")) == sorted(KEYS)
        assert {node.port for node in client.get_primaries()} == {node.cluster_clients_port for node in three}
        assert client.get("key:7") == b"x"


def test_redis_cli_adds_up_what_the_masters_hold(three: list[NodeProcess]) -> None:
    address = f"127.0.0.1:{three[1].cluster_clients_port}"
    cli = program("redis-cli", "redis-tools")
    for what, said in (("info", "100 keys in 3 masters"), ("check", "All 16384 slots covered")):
        run = subprocess.run([cli, "--cluster", what, address], capture_output=True, text=True, timeout=PATIENCE_SECONDS)
        assert run.returncode == 0, run
        assert said in run.stdout


def test_standalone_client_sees_all_keys_at_each_node(three: list[NodeProcess]) -> None:
    for node in three:
        with redis.Redis(port=node.resp_port) as client:
            assert client.dbsize() == len(KEYS)
            assert sorted(client.scan_iter()) == sorted(KEYS)


def test_each_port_reports_its_mode(three: list[NodeProcess]) -> None:
    for port, mode in ((three[0].resp_port, "standalone"), (three[0].cluster_clients_port, "cluster")):
        with redis.Redis(port=port, decode_responses=True) as client:
            assert client.info("server")["redis_mode"] == mode
            assert client.execute_command("HELLO", 3)["mode"] == mode
            assert client.info("cluster")["cluster_enabled"] == (mode == "cluster")


def test_commands_sent_to_every_node_are_applied_and_counted_once(three: list[NodeProcess]) -> None:
    code = "#!lua name=mine\nredis.register_function('one', function() return 1 end)"
    with redis.RedisCluster(host="127.0.0.1", port=three[0].cluster_clients_port, socket_timeout=PATIENCE_SECONDS) as client:
        for _ in range(2):
            client.function_load(code)
            assert client.fcall("one", 1, "a") == 1
            with pytest.raises(redis.ResponseError, match="Library 'mine' already exists"):
                client.function_load(code)
            client.function_delete("mine")
            with pytest.raises(redis.ResponseError, match="Library not found"):
                client.function_delete("mine")
        with redis.Redis(port=three[1].resp_port) as other, other.pubsub() as listener:
            listener.subscribe("news")
            listener.psubscribe("n*")
            assert [listener.get_message(timeout=PATIENCE_SECONDS) for _ in range(2)]
            for node in three:
                with redis.Redis(port=node.resp_port) as plain:
                    wait_until(lambda plain=plain: plain.pubsub_numsub("news") == [(b"news", 1)], what="word of who listens")
            assert client.pubsub_numsub("news", target_nodes="all") == [(b"news", 1)]
            assert client.pubsub_numpat(target_nodes="all") == 1
            assert client.pubsub_channels(target_nodes="all") == [b"news"]


def test_cluster_slots_has_the_port_right_after_start_up(tmp_path_factory: pytest.TempPathFactory) -> None:
    node = NodeProcess(tmp_path_factory.mktemp("node"), "--resp", "0", "--listen", "0", "--admin", "off")
    try:
        node.wait_ready()
        with redis.Redis(port=node.resp_port) as client:
            [(_, _, (host, port, *_))] = client.execute_command("HYPERCACHE.CLUSTER", "SLOTS")
            assert (host, port) == (b"127.0.0.1", node.cluster_clients_port)
    finally:
        node.kill()


def test_after_a_flush_at_every_node_nothing_is_left(three: list[NodeProcess]) -> None:
    """Must run last: it deletes the shared nodes' keys."""
    with redis.RedisCluster(host="127.0.0.1", port=three[2].cluster_clients_port, socket_timeout=PATIENCE_SECONDS) as client:
        first = client.get_node(port=three[0].cluster_clients_port, host="127.0.0.1")
        assert first is not None
        own = client.dbsize(target_nodes=first)
        assert client.flushall(target_nodes=first)
        assert client.dbsize(target_nodes="primaries") == len(KEYS) - own
        assert client.flushall()
        assert client.dbsize(target_nodes="primaries") == 0
