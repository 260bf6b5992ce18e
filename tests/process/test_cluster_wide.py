"""After a reply, every node and proxy acts on the command. No test here waits or retries before it checks that."""

from __future__ import annotations

import signal
from itertools import permutations
from typing import TYPE_CHECKING, Any

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until
from tests.process.test_proxy import ProxyProcess

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]

PORTS = ("--resp", "0", "--listen", "0", "--admin", "off")
KEYS = [f"key:{number}" for number in range(30)]
MESSAGE_SECONDS = 5


def client_of(node: NodeProcess, **options: Any) -> redis.Redis:
    return redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS, retry=None, **{"protocol": 2, **options})


def library(result: object, padding: int = 0) -> str:
    return f"#!lua name=lib\nredis.register_function('f', function() return '{result}' end) --{'x' * padding}"


class Cluster:
    """Three nodes and two proxies, the last with a near cache."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.members: list[NodeProcess] = []
        self.clients: list[redis.Redis] = []

    def add(self, kind: type[NodeProcess] = NodeProcess, *options: str) -> redis.Redis:
        join = ("--join", self.members[0].cluster) if self.members else ()
        self.members.append(kind(self.directory / str(len(self.members)), *PORTS, *join, *options))
        self.clients.append(client_of(self.members[-1].wait_ready()))
        return self.clients[-1]

    def rounds(self) -> Iterator[tuple[int, redis.Redis, redis.Redis]]:
        """Yield a number and two different members, for every pair."""
        for number, (one, other) in enumerate(permutations(self.clients, 2)):
            yield number, one, other


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    try:
        for _ in range(3):
            first = cluster.add(NodeProcess, "--set", "cluster.sharding=on")
        wait_until(lambda: b"cluster_size:3" in first.execute_command("CLUSTER", "INFO"), what="slots for all nodes")
        cluster.add(ProxyProcess)
        cluster.add(ProxyProcess, "--set", "proxy.near_cache=1mb")
        yield cluster
    finally:
        for member in cluster.members:
            member.kill()
        for client in cluster.clients:
            client.close()


def confirm(subscriber: Any, command: str, name: str) -> None:
    getattr(subscriber, command)(name)
    assert subscriber.get_message(timeout=PATIENCE_SECONDS)["type"] == command


@pytest.mark.parametrize(("command", "publish"), [("subscribe", "PUBLISH"), ("psubscribe", "PUBLISH"), ("ssubscribe", "SPUBLISH")])
def test_confirmed_subscription_gets_the_next_message(cluster: Cluster, command: str, publish: str) -> None:
    for number, one, other in cluster.rounds():
        with one.pubsub() as subscriber:
            for channel in (f"{command}:{number}:{each}" for each in range(5)):
                confirm(subscriber, command, channel)
                assert other.execute_command(publish, channel, "x") == 1
                assert subscriber.get_message(timeout=MESSAGE_SECONDS)["data"] == b"x"
                confirm(subscriber, command.replace("subscribe", "unsubscribe"), channel)
                assert other.execute_command(publish, channel, "x") == 0


@pytest.mark.parametrize("is_pipelined", [False, True])
def test_messages_of_one_client_arrive_in_order(cluster: Cluster, is_pipelined: bool) -> None:
    script = ("EVAL", "return redis.call('PUBLISH', 'order', ARGV[1])", 1)
    for publisher, receiver in ((0, 1), (3, 2)):
        client = cluster.clients[publisher]
        with cluster.clients[receiver].pubsub() as subscriber:
            confirm(subscriber, "subscribe", "order")
            sender = client.pipeline(transaction=False) if is_pipelined else client
            for number in range(0, 300, 2):
                sender.execute_command(*script, KEYS[number % len(KEYS)], number)
                sender.publish("order", str(number + 1))
            if is_pipelined:
                sender.execute_command("PING").execute()
            assert [int(subscriber.get_message(timeout=MESSAGE_SECONDS)["data"]) for _ in range(300)] == list(range(300))
            confirm(subscriber, "unsubscribe", "order")


def test_subscriptions_that_exceed_a_small_frame_reach_all_members(cluster: Cluster) -> None:
    channels = [*(f"{number:0200}" for number in range(1000)), "x" * 100_000]
    with cluster.clients[0].pubsub() as subscriber:
        subscriber.subscribe(*channels)
        subscriber.get_message(timeout=PATIENCE_SECONDS)
        for client in cluster.clients:
            assert {count for _, count in client.pubsub_numsub(*channels)} == {1}


def test_pipeline_with_a_subscription_keeps_its_order_and_sees_its_own_events(cluster: Cluster) -> None:
    cluster.clients[0].config_set("notify-keyspace-events", "K$")
    for member in cluster.members:
        with client_of(member, protocol=3) as client:
            connection = client.connection_pool.get_connection()
            for key in KEYS:
                channel = f"__keyspace@0__:{key}"
                connection.send_packed_command(connection.pack_commands([["ECHO", "a"], ["SUBSCRIBE", channel], ["SET", key, 1]]))
                replies: list[Any] = [connection.read_response(push_request=True) for _ in range(4)]
                assert (replies[0], replies[1][0]) == (b"a", b"subscribe")
                assert sorted(replies[2:], key=len) == [b"OK", [b"message", channel.encode(), b"set"]]


def test_loaded_function_runs_on_every_node(cluster: Cluster) -> None:
    for number, one, other in cluster.rounds():
        one.function_load(library(number), replace=True)
        assert {client.fcall("f", 1, key) for client in (one, other) for key in KEYS[:6]} == {b"%d" % number}
    cluster.clients[3].function_delete("lib")
    assert [client.function_list() for client in cluster.clients] == [[]] * len(cluster.clients)


@pytest.mark.parametrize("library_bytes", [0, 200_000])
def test_changed_user_applies_at_every_member(cluster: Cluster, library_bytes: int) -> None:
    # A large library makes the state that proxies receive exceed a small frame.
    cluster.clients[0].function_load(library("", library_bytes), replace=True)
    for number, one, other in cluster.rounds():
        one.execute_command("ACL", "SETUSER", "app", "reset", "on", f">{number}", "+@all")
        with client_of(cluster.members[cluster.clients.index(other)], username="app", password=str(number)) as client:
            assert client.acl_whoami() == "app"
        assert one.acl_deluser("app") == 1
        assert other.acl_users() == ["default"]
    cluster.clients[0].function_flush()


def test_stores_and_scripts_change_at_every_member(cluster: Cluster) -> None:
    # Other tests share the cluster.
    cluster.clients[0].script_flush()
    for number, one, other in cluster.rounds():
        one.execute_command("HYPERCACHE.STORE", "CREATE", "books")
        assert b"books" in other.execute_command("HYPERCACHE.STORE", "LIST")
        one.execute_command("HYPERCACHE.STORE", "DROP", "books")
        assert b"books" not in other.execute_command("HYPERCACHE.STORE", "LIST")
        digest = one.script_load(f"return {number}")
        assert [client.info("memory")["number_of_cached_scripts"] for client in cluster.clients[:3]] == [1, 1, 1]
        one.script_flush()
        assert other.script_exists(digest) == [False]


def test_flush_empties_near_caches(cluster: Cluster) -> None:
    proxy = cluster.clients[-1]
    for client in cluster.clients * 3:
        for key in KEYS:
            proxy.set(key, "x")
            assert proxy.get(key) == b"x"
        client.flushall()
        with proxy.pipeline(transaction=False) as pipeline:
            for key in KEYS:
                pipeline.get(key)
            assert set(pipeline.execute()) == {None}


def test_config_set_applies_to_every_member_unless_it_is_per_machine(cluster: Cluster) -> None:
    for number, one, other in cluster.rounds():
        with one.pipeline(transaction=bool(number % 2)) as pipeline:
            pipeline.execute_command("CONFIG", "SET", "hash-max-ziplist-entries", number, "slowlog-max-len", 1000 + number)
            assert pipeline.execute() == [b"OK"]
        assert other.config_get("hash-max-listpack-entries") == {"hash-max-listpack-entries": str(number)}
        assert other.config_get("slowlog-max-len") != {"slowlog-max-len": str(1000 + number)}
    cluster.clients[3].config_set("notify-keyspace-events", "Ex")
    with cluster.clients[1].pubsub() as subscriber:
        confirm(subscriber, "subscribe", "__keyevent@0__:expired")
        for key in KEYS:
            cluster.clients[0].set(key, "x", px=1)
        assert {subscriber.get_message(timeout=MESSAGE_SECONDS)["data"].decode() for _ in KEYS} == set(KEYS)


@pytest.mark.parametrize("command", [("FLUSHALL",), ("ACL", "SETUSER", "late"), ("CONFIG", "SET", "maxmemory-samples", 7)])
def test_stopped_node_only_delays_the_reply(cluster: Cluster, command: tuple[Any, ...]) -> None:
    first, _, last = cluster.clients[:3]
    stopped = cluster.members[2].process
    stopped.send_signal(signal.SIGSTOP)
    try:
        first.execute_command(*command)
        with first.pubsub() as subscriber:
            confirm(subscriber, "subscribe", "news")
    finally:
        stopped.send_signal(signal.SIGCONT)
    for query in (("ACL", "USERS"), ("CONFIG", "GET", "maxmemory-samples")):
        wait_until(lambda query=query: last.execute_command(*query) == first.execute_command(*query), what="its catching up")
    wait_until(lambda: b"cluster_size:3" in first.execute_command("CLUSTER", "INFO"), what="its return")


def test_config_set_survives_a_restart_until_the_file_is_edited_or_it_is_reset(tmp_path: Path) -> None:
    def restart() -> None:
        node.kill()
        node.start()
        node.wait_ready()

    def events() -> str:
        with client_of(node) as client:
            return str(client.config_get("notify-keyspace-events")["notify-keyspace-events"])

    def run(*command: str) -> Any:
        with client_of(node) as client:
            return client.execute_command(*command)

    file = tmp_path / "node.toml"
    file.write_text('[resp]\nnotify_keyspace_events = "gK"\n')
    node = NodeProcess(tmp_path / "node", *PORTS, "--config", str(file))
    try:
        node.wait_ready()
        assert events() == "gK"
        run("CONFIG", "SET", "notify-keyspace-events", "xE")
        restart()
        assert events() == "xE"
        assert "overrides 'gK' in this node's settings" in node.log.read_text()
        file.write_text('[resp]\nnotify_keyspace_events = "lK"\n')
        node.process.send_signal(signal.SIGHUP)
        wait_until(lambda: events() == "lK", what="the reload")
        run("CONFIG", "SET", "notify-keyspace-events", "xE")
        assert run("HYPERCACHE.CONFIG", "LIST") == [b"notify-keyspace-events", b"xE"]
        assert run("HYPERCACHE.CONFIG", "RESET", "notify-keyspace-events") == 1
        assert events() == "lK"
    finally:
        node.kill()


def test_switched_sharding_applies_at_every_member(cluster: Cluster) -> None:
    for number, one, _ in cluster.rounds():
        unsharded = 1 - number % 2
        assert one.execute_command("HYPERCACHE.STORE", "SET", 9, "SHARDING", "off" if unsharded else "on") == b"OK"
        for other in cluster.clients:
            facts = other.execute_command("HYPERCACHE.STORE", "INFO", 9)
            assert facts[facts.index(b"unsharded") + 1] == unsharded
