"""SHARDING auto on simulated nodes: what unshards a store, what is recorded, and what happens when the cluster grows."""

from typing import Any

import msgspec
import pytest

from hypercache.cluster.nodes.members import CAPABILITIES
from hypercache.cluster_state.commands import AddMember, CreateStore, proposal
from hypercache.cluster_state.report import GroupStatus, status_report
from hypercache.cluster_state.sharding import sharding_of
from hypercache.cluster_state.state import UNSHARDED_STORES, NodeKind, Use
from tests.harness.simulated import SimulatedClient, SimulatedCluster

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
ONE_SLOT: Commands = [
    ("MSET", "a", 1, "b", 2),
    ("MGET", "a", "b"),
    ("DEL", "a", "b"),
    ("KEYS", "*"),
    ("HYPERCACHE.DUMPSLOTS", 0, 1),
    ("MSETNX", "{t}a", 1, "{t}b", 2),
    ("MOVE", "{t}a", 1),
    ("SORT", "list"),
    ("XREAD", "STREAMS", "stream", 0),
    *[("WATCH", "{t}a"), ("MULTI",), ("INCR", "{t}a"), ("DEL", "{t}a", "{t}b"), ("PING",), ("EXEC",)],
]


def run(client: SimulatedClient, commands: Commands) -> Any:
    """Run commands and return the last reply. No other may be an error."""
    replies = [client.ask(*command) for command in commands]
    assert not any(isinstance(reply, Exception) for reply in replies[:-1]), replies
    return replies[-1]


def use_of(cluster: SimulatedCluster, store: str = "default") -> Use:
    cluster.run(0.3)
    return sharding_of(cluster.state, store).use


def grow(cluster: SimulatedCluster, size: int) -> None:
    while len(cluster.world.hosts) < size:
        cluster.world.add(0.0)
    cluster.wait(lambda: len(cluster.state.ring) == size, step=0.1)
    cluster.run(0.5)


# The switch


@pytest.mark.parametrize("case", CROSS_SLOT)
@pytest.mark.parametrize("at_primary", [pytest.param(True, marks=pytest.mark.deterministic), False])
def test_the_first_cross_slot_command_waits_for_the_switch_and_succeeds(case: str, at_primary: bool) -> None:
    commands, expected = CROSS_SLOT[case]
    cluster = SimulatedCluster(3, sharded=False)
    number = cluster.primary() if at_primary else cluster.primary() % 3 + 1
    assert run(cluster.client(number), commands) == expected
    assert cluster.state.layout.unsharded == ("default",)
    assert use_of(cluster) is Use.CROSS_SLOT


@pytest.mark.parametrize("size", [1, 3])
def test_commands_that_work_on_a_sharded_store_leave_it_sharded(size: int) -> None:
    cluster = SimulatedCluster(size, sharded=False)
    run(cluster.client(1), ONE_SLOT)
    assert (use_of(cluster), use_of(cluster, "db1"), cluster.state.layout.unsharded) == (Use.NONE, Use.NONE, ())


def test_the_first_script_unshards_the_store_and_is_logged(log_lines: list[str]) -> None:
    cluster = SimulatedCluster(3, sharded=False)
    clients = [cluster.client(2) for _ in range(3)]
    for client in clients:
        client.send(*ONE_KEY)
    cluster.wait(lambda: all(client.replies for client in clients))
    assert sorted(client.replies[0] for client in clients) == [1, 2, 3]
    assert (use_of(cluster), cluster.state.layout.unsharded) == (Use.SCRIPT, ("default",))
    assert [line for line in log_lines if "needs one primary" in line] == [
        "store default needs one primary: client 192.168.1.1:54321 sent EVAL, which may access any key"
    ]


@pytest.mark.medium
def test_a_store_of_an_earlier_release_switches_only_at_a_command_that_would_fail() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    cluster.node(1).control.propose(proposal(CreateStore("old", "async")))
    cluster.run(0.3)
    client = cluster.client(1, "old")
    assert client.ask(*ONE_KEY) == 1
    assert (use_of(cluster, "old"), cluster.state.layout.unsharded) == (Use.NONE, ())
    assert client.ask("MSETNX", "x", 1, "y", 2) == 1
    assert cluster.state.layout.unsharded == ("old",)


def test_a_script_that_fails_on_a_store_of_an_earlier_release_causes_the_switch() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    cluster.node(1).control.propose(proposal(CreateStore("old", "async")))
    cluster.run(0.3)
    client = cluster.client(cluster.primary("old"), "old")
    assert isinstance(client.ask(*UNDECLARED), Exception)
    cluster.wait(lambda: cluster.state.layout.unsharded)
    assert client.ask(*UNDECLARED) == 1


@pytest.mark.parametrize(("port", "unsharded"), [("9379", ()), ("OFF", ("default",))])
def test_a_working_script_keeps_the_store_sharded_if_the_cluster_port_is_configured(port: str, unsharded: tuple[str, ...]) -> None:
    cluster = SimulatedCluster(3, f"resp_cluster.listen={port}", sharded=False)
    assert [cluster.ask(number, *ONE_KEY) for number in (1, 2, 3)] == [1, 2, 3]
    cluster.run(0.3)
    assert cluster.state.layout.unsharded == unsharded
    assert cluster.ask(1, "MSETNX", "x", 1, "y", 2) == 1


def test_a_node_that_has_not_applied_the_switch_does_not_refuse_a_forwarded_command() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    primary = cluster.primary()
    origin = next(number for number in (1, 2, 3) if number != primary)
    if primary == 1:
        cluster.world.log.leader = origin
    client = cluster.client(origin)
    client.send("MSETNX", "a", 1, "b", 2)
    cluster.wait(lambda: cluster.state.plan and cluster.node(primary).control.state.plan, step=0.001)
    cluster.world.log.lagging.add(primary)
    cluster.wait(lambda: cluster.state.layout.unsharded)
    cluster.run(0.5)
    assert client.replies == []
    cluster.world.log.lagging.clear()
    cluster.wait(lambda: client.replies)
    assert client.replies == [1]


def test_the_switch_waits_for_an_election() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    cluster.world.log.depose()
    assert cluster.ask(2, "MSETNX", "a", 1, "b", 2) == 1


def test_a_node_without_a_majority_decides_on_the_first_script_at_once() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    cluster.partition([3], [1, 2])
    cluster.run(4.0)
    client = cluster.client(3)
    client.send_all(("EVAL", "return redis.call('EXISTS', KEYS[1])", 1, "a"), ONE_KEY)
    cluster.run(0.1)
    # The majority may have unsharded the store for the same script.
    assert [str(each).split()[0] for each in client.replies] == ["0", "READONLY"]


@pytest.mark.parametrize(("size", "setting"), [(4, "cluster.sharding=auto"), (3, "cluster.sharding=on")])
def test_where_auto_may_not_act_the_error_names_the_command_to_type(size: int, setting: str) -> None:
    cluster = SimulatedCluster(size, setting, sharded=False)
    assert cluster.ask(2, *ONE_KEY) == 1
    assert str(cluster.ask(2, "MSETNX", "x", 1, "y", 2)) == HINT
    assert cluster.state.layout.unsharded == ()
    assert cluster.ask(2, *HINT.partition("run ")[2].split()) == b"OK"
    assert cluster.ask(2, "MSETNX", "x", 1, "y", 2) == 1


def test_redis_cluster_clients_never_cause_a_switch_and_keep_their_refusals() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    for unsharded in ((), ("default",)):
        replies = []
        for number in (1, 2, 3):
            client = cluster.client(number, clustered=True)
            assert str(client.ask("MSETNX", "x", 1, "y", 2)) == HINT.partition(";")[0]
            replies.append(client.ask(*ONE_KEY))
        assert sorted(str(reply).startswith("MOVED") for reply in replies) == [False, True, True]
        assert (use_of(cluster), cluster.state.layout.unsharded) == (Use.NONE, unsharded)
        cluster.set_sharding("off")
        cluster.run(1.0)


# Availability


def lose_majority(cluster: SimulatedCluster, survivor: int) -> None:
    for number in {1, 2, 3} - {survivor}:
        cluster.kill(number)
    cluster.run(4.0)


@pytest.mark.medium
@pytest.mark.parametrize("is_primary", [True, False])
def test_a_store_that_has_only_needed_single_slots_is_served_by_the_last_node(is_primary: bool) -> None:
    cluster = SimulatedCluster(3, sharded=False)
    cluster.fill()
    assert cluster.ask(1, *ONE_KEY) == 1
    assert run(cluster.client(1, 1), CROSS_SLOT["undeclared keys"][0]) == 1
    cluster.run(0.3)
    assert cluster.state.layout.unsharded == ("db1", "default")
    survivor = cluster.primary() if is_primary else cluster.primary() % 3 + 1
    lose_majority(cluster, survivor)
    assert cluster.is_filled(survivor)
    assert [cluster.ask(survivor, *command) for command in (("SET", "k", "v"), ("GET", "k"))] == [b"OK", b"v"]
    assert str(cluster.ask(survivor, *ONE_KEY)).startswith("READONLY")
    assert cluster.serving("db1") == []


@pytest.mark.medium
@pytest.mark.parametrize("is_primary", [True, False])
def test_a_store_that_has_only_needed_single_slots_keeps_the_writes_of_both_sides_of_a_partition(is_primary: bool) -> None:
    cluster = SimulatedCluster(3, sharded=False)
    assert cluster.ask(1, *ONE_KEY) == 1
    cluster.run(0.3)
    alone = cluster.primary() if is_primary else cluster.primary() % 3 + 1
    others = sorted({1, 2, 3} - {alone})
    cluster.partition([alone], others)
    cluster.wait(lambda: not cluster.state.members[alone].is_alive and alone in cluster.serving(), step=0.1)
    assert [cluster.ask(alone, "SET", "minority", 1), cluster.ask(others[0], "SET", "majority", 2)] == [b"OK", b"OK"]
    cluster.heal()
    cluster.wait(lambda: cluster.state.members[alone].may_be_primary, step=0.1)
    assert cluster.ask(others[0], "MGET", "minority", "majority") == [b"1", b"2"]


@pytest.mark.parametrize("need", [UNDECLARED, ("HYPERCACHE.STORE", "SET", 0, "SHARDING", "off")])
def test_a_store_needs_the_majority_from_the_moment_that_it_needs_one_primary(need: tuple[object, ...]) -> None:
    cluster = SimulatedCluster(3, sharded=False)
    assert run(cluster.client(1), [ONE_KEY, need]) in (1, b"OK")
    cluster.run(0.3)
    lose_majority(cluster, cluster.primary())
    assert cluster.serving() == []


@pytest.mark.medium
def test_the_first_script_stops_waiting_for_the_switch_when_the_majority_is_lost() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    client = cluster.client(1)
    client.send(*ONE_KEY)
    cluster.wait(lambda: cluster.state.plan and cluster.node(1).control.state.plan, step=0.001)
    lose_majority(cluster, 1)
    assert [str(each).split()[0] for each in client.replies] == ["READONLY"]


# Several databases


@pytest.mark.parametrize("at_primary", [pytest.param(True, marks=pytest.mark.deterministic), False])
@pytest.mark.parametrize(("source", "target"), [(0, 1), (1, 0)])
@pytest.mark.parametrize("command", [("MOVE", "{}", "{target}"), ("COPY", "{}", "{}", "DB", "{target}")])
def test_a_key_moves_between_an_unsharded_and_a_sharded_database(
    command: tuple[str, ...], source: int, target: int, at_primary: bool
) -> None:
    cluster = SimulatedCluster(3, sharded=False)
    cluster.set_sharding("off")
    client = cluster.client(cluster.primary() if at_primary else cluster.primary() % 3 + 1, source)
    for key in "abcdef":
        assert client.ask("SET", key, "v") == b"OK"
        assert client.ask(*(word.format(key, target=target) for word in command)) == 1
    assert cluster.client(1, target).ask("MGET", *"abcdef") == [b"v"] * 6


@pytest.mark.medium
def test_move_never_writes_a_key_at_a_node_that_is_not_its_primary() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=on", sharded=False)
    cluster.set_sharding("off")
    replies = [run(cluster.client(1), [("SET", key, "v"), ("MOVE", key, 1)]) for key in "abcdefgh"]
    assert {str(reply) for reply in replies} == {
        "1",
        "ERR the key has another primary in store 'db1'; both stores need the same SHARDING",
    }
    assert cluster.client(2, 1).ask("MGET", *"abcdefgh") == [b"v" if reply == 1 else None for reply in replies]


def test_a_transaction_may_select_another_database() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    client = cluster.client(cluster.primary())
    assert run(client, [("MULTI",), ("INCR", "a"), ("SELECT", 1), ("INCR", "a"), ("EXEC",)]) == [1, b"OK", 1]
    assert cluster.state.layout.unsharded == ("db1", "default")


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


# The record


@pytest.mark.parametrize("case", CROSS_SLOT)
def test_a_single_node_records_cross_slot_use(case: str) -> None:
    commands, expected = CROSS_SLOT[case]
    cluster = SimulatedCluster(1, sharded=False)
    client = cluster.client(1)
    # The compiled core runs only scripts that are already loaded, and a connection keeps what it knows of its store.
    for command in commands:
        assert command[0] != "EVAL" or isinstance(client.ask("SCRIPT", "LOAD", command[1]), bytes)
    assert run(client, [ONE_KEY, ONE_KEY, ("DEL", "a")]) == 1
    assert use_of(cluster) is Use.NONE
    assert run(client, commands) == expected
    assert use_of(cluster) is Use.CROSS_SLOT


@pytest.mark.medium
def test_a_recorded_store_stays_unsharded_when_the_cluster_grows_and_status_says_so() -> None:
    cluster = SimulatedCluster(1, "replication.replicas=2", sharded=False)
    cluster.fill()
    assert cluster.ask(1, "MSETNX", "a", 1, "b", 2) == 1
    grow(cluster, 3)
    assert cluster.serving() == [cluster.primary()]
    assert cluster.is_filled(3)
    assert cluster.ask(2, "RENAME", "a", "b") == b"OK"
    report = status_report(cluster.state, GroupStatus(1))
    assert report["unsharded"] == [{"name": "default", "sharding": "auto", "cross_slot": True, "nodes": 2}]
    assert cluster.ask(3, "HYPERCACHE.STORE", "INFO", 0)[4:] == [b"sharding", b"auto", b"unsharded", 1, b"cross_slot", 1]


def test_a_store_without_the_record_is_sharded_again_when_the_cluster_grows() -> None:
    cluster = SimulatedCluster(2, "replication.replicas=2", sharded=False)
    cluster.fill()
    assert cluster.ask(1, *ONE_KEY) == 1
    assert cluster.state.layout.unsharded == ("default",)
    grow(cluster, 3)
    assert cluster.serving() == [1, 2, 3]
    assert cluster.is_filled(3)
    assert cluster.ask(3, *ONE_KEY) == 2
    assert cluster.state.layout.unsharded == ()


def test_sharding_on_clears_the_record() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    assert cluster.ask(1, "MSETNX", "a", 1, "b", 2) == 1
    cluster.set_sharding("on")
    cluster.set_sharding("auto")
    assert (use_of(cluster), cluster.serving()) == (Use.NONE, [1, 2, 3])


# Mixed versions


def test_stores_are_sharded_while_a_member_runs_an_earlier_release() -> None:
    cluster = SimulatedCluster(3, sharded=False)
    assert cluster.ask(1, "MSETNX", "a", 1, "b", 2) == 1
    proxy = AddMember(9, "", NodeKind.PROXY, int(CAPABILITIES) & ~UNSHARDED_STORES, boot=1, vnodes=0)
    cluster.node(1).control.propose(proposal(proxy))
    cluster.wait(lambda: cluster.serving() == [1, 2, 3], 1.0)
    assert str(cluster.ask(2, "MSETNX", "x", 1, "y", 2)).startswith("CROSSSLOT")
    cluster.node(1).control.propose(proposal(msgspec.structs.replace(proxy, capabilities=int(CAPABILITIES), boot=2)))
    cluster.wait(lambda: cluster.serving() == [cluster.primary()], 1.0)
