"""Client-side caching with redis-py, against one node and three."""

import resource
import socket
from typing import TYPE_CHECKING

import psutil
import pytest
import redis
from redis.cache import CacheConfig

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until
from tests.resp.exchange import SocketClient, request

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]
OPTIONS = ("--resp", "0", "--listen", "0", "--admin", "off", "--set=cluster.sharding=on")


@pytest.fixture(scope="module", params=[1, 3])
def nodes(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[NodeProcess]]:
    """Start nodes that share the keys."""
    started: list[NodeProcess] = []
    try:
        for number in range(request.param):
            join = ("--join", started[0].cluster) if started else ()
            started.append(NodeProcess(tmp_path_factory.mktemp(f"node{number}"), *OPTIONS, *join).wait_ready())
        for node in started:
            with redis.Redis(port=node.resp_port) as client:
                wait_until(
                    lambda client=client: b"cluster_size:%d" % len(started) in client.execute_command("HYPERCACHE.CLUSTER", "INFO"),
                    what="a share of the slots for each",
                )
        yield started
    finally:
        for node in started:
            node.kill()


def test_value_is_cached_until_it_changes_at_any_node(nodes: list[NodeProcess]) -> None:
    keys = [f"key:{number}" for number in range(20)]
    with (
        redis.Redis(port=nodes[0].resp_port, protocol=3, cache_config=CacheConfig(), socket_timeout=PATIENCE_SECONDS) as cached,
        redis.Redis(port=nodes[-1].resp_port) as writer,
    ):
        for value in (b"old", b"new"):
            writer.mset(dict.fromkeys(keys, value))
            wait_until(lambda value=value: all(cached.get(key) == value for key in keys), what="the values")
            cache = cached.get_cache()
            assert cache is not None
            asked = cached.info("commandstats")["cmdstat_get"]["calls"]
            assert all(cached.get(key) == value for key in keys)
            assert cached.info("commandstats")["cmdstat_get"]["calls"] == asked
        writer.flushall()
        wait_until(lambda: all(cached.get(key) is None for key in keys), what="that all are gone")


def test_a_thousand_clients_with_a_thousand_keys_each_take_bounded_memory(tmp_path: Path) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    node = NodeProcess(tmp_path, *OPTIONS).wait_ready()
    clients = []
    try:
        process = psutil.Process(node.process.pid)
        used = []
        for _ in range(1000):
            client = SocketClient(node.resp_port)
            clients.append(client)
            assert client.run("HELLO", 3).startswith(b"%")
            assert client.run("CLIENT", "TRACKING", "ON") == b"+OK\r\n"
        used.append(process.memory_info().rss)
        for turn in range(3):
            for number, client in enumerate(clients):
                client.socket.sendall(request(b"MGET", *[f"{turn}:{number}:{key}" for key in range(1000)]))
                # Skip the invalidations for keys evicted from the tracking table.
                while not client.reply().startswith(b"*"):
                    pass
            used.append(process.memory_info().rss)
        with redis.Redis(port=node.resp_port) as asking:
            assert asking.info()["tracking_total_keys"] == 1_000_000
        # Beyond the limit, new keys replace old ones.
        assert used[1] - used[0] < 400 << 20, used
        assert used[3] - used[1] < 200 << 20, used
    finally:
        for client in clients:
            client.close()
        node.kill()
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_a_publisher_that_closes_its_own_direction_gets_its_reply(nodes: list[NodeProcess]) -> None:
    with redis.Redis(port=nodes[-1].resp_port) as client, client.pubsub() as subscriber:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=PATIENCE_SECONDS)["type"] == "subscribe"
        for count in (1, 20) * 5:
            with socket.create_connection(("127.0.0.1", nodes[0].resp_port), PATIENCE_SECONDS) as publisher:
                publisher.sendall(b"PUBLISH news hello\r\n" * count)
                publisher.shutdown(socket.SHUT_WR)
                with publisher.makefile("rb") as replies:
                    assert replies.read() == b":1\r\n" * count
