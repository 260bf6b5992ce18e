"""After a reply, every node and proxy acts on the command. No test here waits or retries before it checks that."""

import signal
from itertools import permutations
from typing import TYPE_CHECKING, Any

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until
from tests.harness.processes import ProcessCluster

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


def rounds(clients: list[redis.Redis]) -> Iterator[tuple[int, redis.Redis, redis.Redis]]:
    """Yield a number and two different members, for every pair."""
    for number, (one, other) in enumerate(permutations(clients, 2)):
        yield number, one, other


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """Yield three nodes and two proxies, the last with a near cache."""
    with ProcessCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.form("cluster.sharding=on")
        cluster.wait(lambda: b"cluster_size:3" in cluster.ask(3, "HYPERCACHE.CLUSTER", "INFO"))
        cluster.add(role="proxy")
        cluster.add("proxy.near_cache=1mb", role="proxy")
        yield cluster


def confirm(subscriber: Any, command: str, name: str) -> None:
    getattr(subscriber, command)(name)
    assert subscriber.get_message(timeout=PATIENCE_SECONDS)["type"] == command


@pytest.mark.parametrize(("command", "publish"), [("subscribe", "PUBLISH"), ("psubscribe", "PUBLISH"), ("ssubscribe", "SPUBLISH")])
def test_confirmed_subscription_gets_the_next_message(clients: list[redis.Redis], command: str, publish: str) -> None:
    for number, one, other in rounds(clients):
        with one.pubsub() as subscriber:
            for channel in (f"{command}:{number}:{each}" for each in range(5)):
                confirm(subscriber, command, channel)
                assert other.execute_command(publish, channel, "x") == 1
                assert subscriber.get_message(timeout=MESSAGE_SECONDS)["data"] == b"x"
                confirm(subscriber, command.replace("subscribe", "unsubscribe"), channel)
                assert other.execute_command(publish, channel, "x") == 0


def test_subscription_after_many_others_gets_the_next_message(clients: list[redis.Redis]) -> None:
    for number, one, other in list(rounds(clients))[::3]:
        with one.pubsub() as subscriber:
            # Enough for waivers, unless the earlier tests have made them rare.
            for job in range(150):
                confirm(subscriber, "subscribe", f"job:{job}")
                confirm(subscriber, "unsubscribe", f"job:{job}")
            confirm(subscriber, "subscribe", "last")
            if number % 2:
                assert other.publish("last", "x") == 1
            else:
                assert other.eval("return redis.call('PUBLISH', 'last', 'x')", 1, KEYS[number]) == 1
            assert subscriber.get_message(timeout=MESSAGE_SECONDS)["data"] == b"x"
            confirm(subscriber, "unsubscribe", "last")


@pytest.mark.parametrize("is_pipelined", [False, True])
def test_messages_of_one_client_arrive_in_order(clients: list[redis.Redis], is_pipelined: bool) -> None:
    script = ("EVAL", "return redis.call('PUBLISH', 'order', ARGV[1])", 1)
    for publisher, receiver in ((0, 1), (3, 2)):
        client = clients[publisher]
        with clients[receiver].pubsub() as subscriber:
            confirm(subscriber, "subscribe", "order")
            sender = client.pipeline(transaction=False) if is_pipelined else client
            for number in range(0, 300, 2):
                sender.execute_command(*script, KEYS[number % len(KEYS)], number)
                sender.publish("order", str(number + 1))
            if is_pipelined:
                sender.execute_command("PING").execute()
            assert [int(subscriber.get_message(timeout=MESSAGE_SECONDS)["data"]) for _ in range(300)] == list(range(300))
            confirm(subscriber, "unsubscribe", "order")


def test_subscriptions_that_exceed_a_small_frame_reach_all_members(clients: list[redis.Redis]) -> None:
    channels = [*(f"{number:0200}" for number in range(1000)), "x" * 100_000]
    with clients[0].pubsub() as subscriber:
        subscriber.subscribe(*channels)
        subscriber.get_message(timeout=PATIENCE_SECONDS)
        for client in clients:
            assert {count for _, count in client.pubsub_numsub(*channels)} == {1}


def test_pipeline_with_a_subscription_keeps_its_order_and_sees_its_own_events(
    cluster: ProcessCluster, clients: list[redis.Redis]
) -> None:
    clients[0].config_set("notify-keyspace-events", "K$")
    for member in cluster.members:
        with client_of(member, protocol=3) as client:
            connection = client.connection_pool.get_connection()
            for key in KEYS:
                channel = f"__keyspace@0__:{key}"
                connection.send_packed_command(connection.pack_commands([["ECHO", "a"], ["SUBSCRIBE", channel], ["SET", key, 1]]))
                replies: list[Any] = [connection.read_response(push_request=True) for _ in range(4)]
                assert (replies[0], replies[1][0]) == (b"a", b"subscribe")
                assert sorted(replies[2:], key=len) == [b"OK", [b"message", channel.encode(), b"set"]]


def test_loaded_function_runs_on_every_node(clients: list[redis.Redis]) -> None:
    for number, one, other in rounds(clients):
        one.function_load(library(number), replace=True)
        assert {client.fcall("f", 1, key) for client in (one, other) for key in KEYS[:6]} == {b"%d" % number}
    clients[3].function_delete("lib")
    assert [client.function_list() for client in clients] == [[]] * len(clients)


@pytest.mark.parametrize("library_bytes", [0, 200_000])
def test_changed_user_applies_at_every_member(cluster: ProcessCluster, clients: list[redis.Redis], library_bytes: int) -> None:
    # A large library makes the state that proxies receive exceed a small frame.
    clients[0].function_load(library("", library_bytes), replace=True)
    for number, one, other in rounds(clients):
        one.execute_command("ACL", "SETUSER", "app", "reset", "on", f">{number}", "+@all")
        with client_of(cluster.members[clients.index(other)], username="app", password=str(number)) as client:
            assert client.acl_whoami() == "app"
        assert one.acl_deluser("app") == 1
        assert other.acl_users() == ["default"]
    clients[0].function_flush()


def test_stores_and_scripts_change_at_every_member(clients: list[redis.Redis]) -> None:
    # Other tests share the cluster.
    clients[0].script_flush()
    for number, one, other in rounds(clients):
        one.execute_command("HYPERCACHE.STORE", "CREATE", "books")
        assert b"books" in other.execute_command("HYPERCACHE.STORE", "LIST")
        one.execute_command("HYPERCACHE.STORE", "DROP", "books")
        assert b"books" not in other.execute_command("HYPERCACHE.STORE", "LIST")
        digest = one.script_load(f"return {number}")
        assert [client.info("memory")["number_of_cached_scripts"] for client in clients[:3]] == [1, 1, 1]
        one.script_flush()
        assert other.script_exists(digest) == [False]


def test_flush_empties_near_caches(clients: list[redis.Redis]) -> None:
    proxy = clients[-1]
    for client in clients * 3:
        for key in KEYS:
            proxy.set(key, "x")
            assert proxy.get(key) == b"x"
        client.flushall()
        with proxy.pipeline(transaction=False) as pipeline:
            for key in KEYS:
                pipeline.get(key)
            assert set(pipeline.execute()) == {None}


def test_config_set_applies_to_every_member_unless_it_is_per_machine(clients: list[redis.Redis]) -> None:
    for number, one, other in rounds(clients):
        with one.pipeline(transaction=bool(number % 2)) as pipeline:
            pipeline.execute_command("CONFIG", "SET", "hash-max-ziplist-entries", number, "slowlog-max-len", 1000 + number)
            assert pipeline.execute() == [b"OK"]
        assert other.config_get("hash-max-listpack-entries") == {"hash-max-listpack-entries": str(number)}
        assert other.config_get("slowlog-max-len") != {"slowlog-max-len": str(1000 + number)}
    clients[3].config_set("notify-keyspace-events", "Ex")
    with clients[1].pubsub() as subscriber:
        confirm(subscriber, "subscribe", "__keyevent@0__:expired")
        for key in KEYS:
            clients[0].set(key, "x", px=1)
        assert {subscriber.get_message(timeout=MESSAGE_SECONDS)["data"].decode() for _ in KEYS} == set(KEYS)


@pytest.mark.parametrize("command", [("FLUSHALL",), ("ACL", "SETUSER", "late"), ("CONFIG", "SET", "maxmemory-samples", 7)])
def test_stopped_node_only_delays_the_reply(cluster: ProcessCluster, clients: list[redis.Redis], command: tuple[Any, ...]) -> None:
    first, _, last = clients[:3]
    cluster.pause(3)
    try:
        first.execute_command(*command)
        with first.pubsub() as subscriber:
            confirm(subscriber, "subscribe", "news")
    finally:
        cluster.resume(3)
    for query in (("ACL", "USERS"), ("CONFIG", "GET", "maxmemory-samples")):
        wait_until(lambda query=query: last.execute_command(*query) == first.execute_command(*query), what="its catching up")
    wait_until(lambda: b"cluster_size:3" in first.execute_command("HYPERCACHE.CLUSTER", "INFO"), what="its return")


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


def test_switched_sharding_applies_at_every_member(clients: list[redis.Redis]) -> None:
    for number, one, _ in rounds(clients):
        unsharded = 1 - number % 2
        assert one.execute_command("HYPERCACHE.STORE", "SET", 9, "SHARDING", "off" if unsharded else "on") == b"OK"
        for other in clients:
            facts = other.execute_command("HYPERCACHE.STORE", "INFO", 9)
            assert facts[facts.index(b"unsharded") + 1] == unsharded
