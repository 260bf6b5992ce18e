"""Stores are unsharded until an operator shards them, on simulated nodes with the default settings."""

from typing import Any

import pytest

from hypercache.cluster_state.plans import target_layout_of
from hypercache.cluster_state.report import GroupStatus, status_report
from tests.harness.simulated import KEYS, SimulatedClient, SimulatedCluster

HINT = "CROSSSLOT Keys in request don't hash to the same slot; to allow that, run HYPERCACHE.STORE SET default SHARDING off"
ONE_KEY = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "a")
UNDECLARED = ("EVAL", "for i = 1, 20 do redis.call('INCR', 'k' .. i) end return 1", 0)

Commands = list[tuple[object, ...]]
CROSS_SLOT: dict[str, tuple[Commands, Any]] = {
    "command": ([("MSETNX", "a", 1, "b", 2)], 1),
    "compiled command": ([("SUNIONSTORE", "a", "b")], 0),
    "blocking command": ([("RPUSH", "b", "v"), ("BRPOP", "a", "b", 0)], [b"b", b"v"]),
    "transaction": ([("MULTI",), ("INCR", "a"), ("INCR", "b"), ("EXEC",)], [1, 1]),
    "split command in a transaction": ([("MULTI",), ("DEL", "a", "b"), ("EXEC",)], [0]),
    "watched key": ([("WATCH", "b"), ("MULTI",), ("INCR", "a"), ("EXEC",)], [1]),
    "several watched keys": ([("WATCH", "a", "b")], b"OK"),
    "declared keys": ([("EVAL", "return #KEYS", 2, "a", "b")], 2),
    "undeclared keys": ([UNDECLARED], 1),
    "one undeclared key": ([("EVAL", "return redis.call('INCR', 'b')", 1, "a")], 1),
    "KEYS in a script": ([("EVAL", "return #redis.call('KEYS', '*')", 1, "a")], 0),
    "SORT with a pattern": ([("SORT", "a", "BY", "w:*")], []),
}
TRANSFER = "redis.call('DECRBY', KEYS[1], 1) return redis.call('INCRBY', ARGV[1], 1)"
"""Debits a declared key, and then credits an undeclared one."""


def run(client: SimulatedClient, commands: Commands) -> Any:
    """Run commands and return the last reply. No other may be an error."""
    replies = [client.ask(*command) for command in commands]
    assert not any(isinstance(reply, Exception) for reply in replies[:-1]), replies
    return replies[-1]


def grow(cluster: SimulatedCluster, size: int) -> None:
    while len(cluster.world.hosts) < size:
        cluster.world.add(0.0)
    cluster.wait(lambda: len(cluster.state.ring) == size, step=0.1)
    cluster.run(0.5)


# The default


@pytest.mark.parametrize("size", [1, 3, 4])
def test_commands_across_slots_work_at_every_node_and_proxy(size: int) -> None:
    cluster = SimulatedCluster(size, sharded=False)
    for number in (*cluster.running(), cluster.add_proxy()):
        for commands, expected in CROSS_SLOT.values():
            assert run(cluster.client(number), [("FLUSHDB",), *commands]) == expected, commands


@pytest.mark.parametrize("size", [3, 4])
def test_mget_never_sees_half_an_mset(size: int) -> None:
    cluster = SimulatedCluster(size, sharded=False)
    cluster.slow_down(0.004)
    writer, readers = cluster.client(1), [cluster.client(number) for number in cluster.running()]
    for value in range(60):
        writer.send("MSET", *[word for key in KEYS for word in (key, value)])
        for reader in readers:
            reader.send("MGET", *KEYS)
            cluster.run(0.001)
    cluster.wait(lambda: all(len(each.replies) == 60 for each in (writer, *readers)))
    seen = {frozenset(reply) for reader in readers for reply in reader.replies}
    assert {len(values) for values in seen} == {1}
    assert len(seen) > 10


@pytest.mark.parametrize("size", [3, 4])
def test_a_transfer_script_never_fails_after_its_debit(size: int) -> None:
    cluster = SimulatedCluster(size, sharded=False)
    replies = [cluster.ask(i % size + 1, "EVAL", TRANSFER, 1, "source", key) for i, key in enumerate(KEYS)]
    assert replies == [1] * len(KEYS)
    assert cluster.ask(1, "GET", "source") == b"-%d" % len(KEYS)


def test_a_fourth_node_changes_no_command_and_the_log_says_how_to_use_it(log_lines: list[str]) -> None:
    cluster = SimulatedCluster(1, sharded=False)
    cluster.fill()
    grow(cluster, 3)
    assert not any("SHARDING on" in line for line in log_lines)
    grow(cluster, 4)
    assert cluster.serving() == cluster.serving("db1") == [cluster.primary()]
    assert cluster.is_filled(4)
    assert [cluster.ask(number, *UNDECLARED) for number in (1, 2, 3, 4)] == [1] * 4
    assert {line for line in log_lines if "SHARDING on" in line} == {
        "store default is unsharded, so it uses only 3 of 4 nodes; HYPERCACHE.STORE SET default SHARDING on would use all"
    }
    assert status_report(cluster.state, GroupStatus(1))["unsharded"] == [{"name": "default", "sharding": "off", "nodes": 3}]


@pytest.mark.parametrize("size", [1, 3, 5])
@pytest.mark.parametrize("name", ["a", "jobs"])
def test_a_new_store_is_unsharded_without_a_plan(size: int, name: str) -> None:
    cluster = SimulatedCluster(size, sharded=False)
    first = cluster.world.log.last
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", name) == b"OK"
    assert [cluster.client(number, name).ask(*UNDECLARED) for number in cluster.running()] == [1] * size
    cluster.run(2.0)
    assert not any(cluster.world.log.state_at(index).plan for index in range(first, cluster.world.log.last + 1))
    assert cluster.counts(name)[-3:] == [20] * min(size, 3)
    assert cluster.state.losses == ()


@pytest.mark.parametrize("down", [2, 3, 4])
def test_a_store_that_is_created_while_a_node_is_down_is_unsharded(down: int) -> None:
    cluster = SimulatedCluster(4, sharded=False)
    cluster.kill(down)
    cluster.wait(lambda: not cluster.state.members[down].is_alive, step=0.1)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs") == b"OK"
    assert cluster.client(1, "jobs").ask(*UNDECLARED) == 1
    cluster.start(down)
    cluster.wait_ready(down)
    assert cluster.client(down, "jobs").ask("GET", "k20") == b"1"


def test_a_store_that_is_created_during_a_plan_stays_unsharded() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    cluster.slow_down(0.02)
    cluster.world.add(0.0)
    cluster.wait(lambda: cluster.state.plan, step=0.001)
    plan = cluster.state.plan
    cluster.send(1, "HYPERCACHE.STORE", "CREATE", "jobs")
    cluster.wait(lambda: "jobs" in cluster.node(1).keyspace.stores, step=0.001)
    assert cluster.state.plan.index == plan.index
    assert "jobs" in target_layout_of(cluster.state).unsharded
    cluster.fill("jobs")
    grow(cluster, 4)
    assert cluster.serving("jobs") == [cluster.primary("jobs")]
    assert cluster.is_filled(4, "jobs")
    assert cluster.counts("jobs")[1:] == [len(KEYS)] * 3


def test_redis_cluster_and_sentinel_clients_are_sent_to_the_one_primary() -> None:
    cluster = SimulatedCluster(4, sharded=False)
    primary = cluster.primary()
    client = cluster.client(primary % 4 + 1, clustered=True)
    ((first, _, master, *replicas),) = client.ask("CLUSTER", "SLOTS")
    assert (first, len(replicas)) == (0, 2)
    assert str(client.ask("GET", "a")).startswith("MOVED")
    assert cluster.ask(primary % 4 + 1, "SENTINEL", "get-master-addr-by-name", "mymaster")[0] == master[0]
    # The port for Redis Cluster clients keeps the rules of Redis Cluster.
    assert str(cluster.client(primary, clustered=True).ask("MSETNX", "x", 1, "y", 2)) == HINT.partition(";")[0]


# Sharded stores


def test_no_command_unshards_a_store_and_the_error_names_the_command_to_type() -> None:
    cluster = SimulatedCluster(3)
    assert cluster.ask(2, *ONE_KEY) == 1
    assert str(cluster.ask(2, "MSETNX", "x", 1, "y", 2)) == HINT
    cluster.run(1.0)
    assert cluster.state.layout.unsharded == ()
    assert cluster.ask(2, *HINT.partition("run ")[2].split()) == b"OK"
    assert cluster.ask(2, "MSETNX", "x", 1, "y", 2) == 1


@pytest.mark.parametrize(
    "call",
    [
        "'GET', ARGV[1]",
        "'INCR', ARGV[1]",
        "'MGET', KEYS[1], ARGV[1]",
        "'MSET', KEYS[1], 1, ARGV[1], 1",
        "'DEL', KEYS[1], ARGV[1]",
        "'RENAME', ARGV[1], KEYS[1]",
        "'SORT', KEYS[1], 'GET', 'key*'",
        "'SORT', KEYS[1], 'STORE', ARGV[1]",
        "'KEYS', '*'",
        "'DBSIZE'",
        "'FLUSHDB'",
    ],
)
def test_a_script_on_a_sharded_store_gets_an_error_for_the_keys_of_another_primary(call: str) -> None:
    cluster = SimulatedCluster(3)
    own, other = cluster.key_of(1), cluster.key_of(2)
    assert run(cluster.client(1), [("RPUSH", own, 1), ("SET", other, 7)]) == b"OK"
    # The second call runs in the compiled core.
    for number in (1, 1, 2):
        assert isinstance(cluster.ask(number, "EVAL", f"return redis.call({call})", 1, own, other), Exception)
    assert [cluster.ask(3, "LRANGE", own, 0, -1), cluster.ask(3, "GET", other)] == [[b"1"], b"7"]


def test_a_node_with_the_default_does_not_undo_the_setting_of_the_others() -> None:
    cluster = SimulatedCluster(3)
    cluster.world.add(0.0).overrides = ("cluster.sharding=off",)
    cluster.kill(4)
    cluster.start(4)
    grow(cluster, 4)
    assert cluster.serving() == [1, 2, 3, 4]


# Several databases


@pytest.mark.parametrize("way", ["primary", "replica", "proxy"])
def test_scripts_and_transactions_may_use_other_databases(way: str) -> None:
    cluster = SimulatedCluster(4, sharded=False)
    number = cluster.add_proxy() if way == "proxy" else (cluster.primary() - (way == "primary")) % 4 + 1
    client = cluster.client(number)
    script = "redis.call('MSET', 'a', 1, 'b', 1) redis.call('MOVE', 'b', 1) redis.call('sel' .. 'ect', 1) redis.call('INCR', 'a')"
    assert client.ask("EVAL", script, 0) is None
    assert run(client, [("MULTI",), ("INCR", "a"), ("SELECT", 1), ("INCR", "b"), ("EXEC",)]) == [2, b"OK", 2]
    assert client.ask("MGET", "a", "b") == [b"1", b"2"]


@pytest.mark.medium
def test_move_never_writes_a_key_at_a_node_that_is_not_its_primary() -> None:
    cluster = SimulatedCluster(3)
    cluster.set_sharding("off")
    replies = [run(cluster.client(1), [("SET", key, "v"), ("MOVE", key, 1)]) for key in "abcdefgh"]
    assert {str(reply) for reply in replies} == {
        "1",
        "ERR the key has another primary in store 'db1'; both stores need the same SHARDING",
    }
    assert cluster.client(2, 1).ask("MGET", *"abcdefgh") == [b"v" if reply == 1 else None for reply in replies]


@pytest.mark.medium
def test_swapdb_reaches_the_replicas() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    primary = cluster.primary()
    assert run(cluster.client(primary), [("MSET", "a", 0, "b", 0), ("SELECT", 1), ("SET", "a", 1), ("SWAPDB", 0, 1)]) == b"OK"
    cluster.run(0.3)
    cluster.kill(primary)
    cluster.wait(lambda: not cluster.state.members[primary].is_alive, step=0.1)
    values = [cluster.client(primary % 3 + 1, index).ask("MGET", "a", "b") for index in (0, 1)]
    assert values == [[b"1", None], [b"0", b"0"]]
