"""Asynchronous and scatter/gather commands of plug-ins, in simulated clusters."""

from functools import cache
from typing import TYPE_CHECKING, Any

import pytest
from hiredis import ReplyError

from hypercache.plugin_loader import Plugins
from hypercache.plugin_loader._limits import NESTED_REQUESTS_MAX_COUNT
from hypercache.resp.table import command
from tests.harness.simulated import KEYS, SimulatedCluster
from tests.plugins.async_plugin import COMMANDS, EVENTS, GATES

if TYPE_CHECKING:
    from tests.harness.simulated import SimulatedClient

LEVELS = ("async", "quorum")  # the simulator has no raft stores
ALL_KEYS = sorted(key.encode() for key in KEYS)
USER = ("on", ">secret", "~key:1*", "%R~key:2*", "+@all")


@pytest.fixture(autouse=True)
def _no_events() -> None:
    EVENTS.clear()
    GATES.clear()


def make_cluster(size: int, *settings: str, levels: tuple[str, ...] = ()) -> SimulatedCluster:
    """Return a cluster with a filled default store, and one for each level. Keys have two replicas by default."""
    cluster = SimulatedCluster(size, "replication.replicas=2", *settings, vnodes=8, plugins=Plugins(commands=COMMANDS))
    cluster.set_sharding("on")
    for level in levels:
        options = {"async": ("SHARDING", "on"), "quorum": ("REPLICAS", min(size, 3))}[level]
        assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level, *options) == b"OK"
    cluster.run(1.0)
    assert cluster.ask(1, "ACL", "SETUSER", "ann", *USER) == b"OK"
    for store in (None, *levels):
        cluster.fill(store)
    return cluster


@cache
def shared_cluster(size: int) -> SimulatedCluster:
    """Return a cluster for all tests. It is no fixture, because scripts need the greenlet in which their node was created."""
    return make_cluster(size, levels=LEVELS if size > 1 else ())


def as_ann(client: SimulatedClient) -> SimulatedClient:
    assert client.ask("AUTH", "ann", "secret") == b"OK"
    return client


def error_of(reply: Any) -> str:
    assert isinstance(reply, ReplyError), reply
    return str(reply)


def in_transaction(client: SimulatedClient, *commands: tuple[object, ...]) -> Any:
    for each in (("MULTI",), *commands):
        client.ask(*each)
    return client.ask("EXEC")


def in_script(client: SimulatedClient, *command: object, key: str = "key:1") -> Any:
    return client.ask("EVAL", "return redis.pcall(unpack(ARGV))", 1, key, *command)


# Generator commands


@pytest.mark.medium
@pytest.mark.parametrize("level", LEVELS)
def test_command_with_a_key_runs_at_its_primary_and_calls_commands_on_any_node(level: str) -> None:
    three = shared_cluster(3)
    for node in (1, 2, 3):
        client = three.client(node, level)
        for key in KEYS[:6]:
            assert client.ask("T.UPPER", key) == key.upper().encode()
            assert client.ask("T.KEYCALL", key, "MGET", *KEYS) == [each.encode() for each in KEYS]
        assert client.ask("T.KEYCALL", "key:1", "INCR", "counter") == node


@pytest.mark.medium
@pytest.mark.parametrize("level", LEVELS)
def test_pipelined_commands_keep_their_order_across_nodes(level: str) -> None:
    three = shared_cluster(3)
    client = three.client(2, level)
    commands = [each for key in KEYS[:6] for each in (("INCR", "order"), ("T.KEYCALL", key, "INCR", "order"))]
    replies = client.send_all(*commands)
    three.wait(lambda: len(replies) == len(commands))
    assert replies == list(range(1, len(commands) + 1))


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("clustered", [False, True])
def test_cluster_wide_write_calls_a_gather_command_and_deletes(level: str, clustered: bool) -> None:
    three = shared_cluster(3)
    client = three.client(1, level)
    assert client.ask("MSET", *[word for number in range(12) for word in (f"doc:{number}", "v")]) == b"OK"
    other = three.client(2, level)
    other._connection.session.clustered = clustered
    assert other.ask("T.DROP", "doc:") == 12
    assert client.ask("T.KEYS", "doc:") == []


@pytest.mark.parametrize("level", LEVELS)
def test_direct_write_is_refused(level: str) -> None:
    three = shared_cluster(3)
    client = three.client(1, level)
    assert "can write only through call" in error_of(client.ask("T.FAULT", "key:1", "write"))
    assert "can write only through call" in error_of(in_transaction(client, ("T.FAULT", "key:1", "write"))[0])
    assert "lacks the flag write" in error_of(client.ask("T.READCALL", "-", "DEL", "key:1"))
    assert client.ask("GET", "key:1") == b"key:1"


@pytest.mark.parametrize("level", LEVELS)
def test_users_permissions_apply_on_every_node(level: str) -> None:
    three = shared_cluster(3)
    for node in (1, 2, 3):
        client = as_ann(three.client(node, level))
        assert client.ask("T.KEYCALL", "key:1", "GET", "key:2") == b"key:2"
        assert error_of(client.ask("T.KEYCALL", "key:1", "DEL", "key:2")).startswith("NOPERM")
        assert error_of(client.ask("T.DROP", "key:2")).startswith("NOPERM")
        assert client.ask("T.KEYS", "key:23") == [b"key:23"]
        assert error_of(client.ask("T.KEYS", "key:")).startswith("NOPERM")
        assert b"key:*" in client.ask("ACL", "LOG", 1)[0]


@pytest.mark.parametrize("level", LEVELS)
def test_call_in_a_transaction_or_script_is_part_of_it(level: str) -> None:
    three = shared_cluster(3)
    for node in (1, 2, 3):
        client = as_ann(three.client(node, level))
        increment = ("T.KEYCALL", "key:1n", "INCR", "key:1n")
        assert in_transaction(client, ("SET", "key:1n", 5), increment, ("T.UPPER", "key:1n")) == [b"OK", 6, b"6"]
        assert in_script(client, *increment, key="key:1n") == 7
        assert client.ask("GET", "key:1n") == b"7"
        assert client.ask("DEL", "key:1n") == 1
        (refusal,) = in_transaction(client, ("T.KEYCALL", "key:1", "DEL", "key:3"))
        assert "only the keys that it declares" in error_of(refusal)


def test_deferred_result_resumes_the_command_while_others_are_served() -> None:
    one = shared_cluster(1)
    replies = one.client(1).send_all(("T.WAIT",), ("PING",))
    assert one.ask(1, "GET", "key:1") == b"key:1"
    assert not replies
    GATES[0].callback(b"result")
    one.run(0.01)
    assert replies == [b"result", b"PONG"]


@pytest.mark.parametrize("request_", [("T.WAIT",), ("T.CALL", "-", "T.WAIT"), ("T.KEYS", "", "gate")])
def test_disconnect_cancels_the_deferred_and_closes_the_generator(request_: tuple[str, ...]) -> None:
    one = shared_cluster(1)
    client = one.client(1)
    client.send(*request_)
    one.wait(lambda: GATES)
    client.close()
    one.run(0.01)
    assert EVENTS[-2:] == ["cancelled", "closed"]


@pytest.mark.parametrize(("request_", "count"), [(("T.WAITKEY", "{key}"), 1), (("T.KEYS", "", "gate"), 3)])
def test_disconnect_cancels_the_command_on_other_nodes(request_: tuple[str, ...], count: int) -> None:
    three = shared_cluster(3)
    client = three.client(1)
    client.send(*(word.format(key=three.key_of(2).decode()) for word in request_))
    three.wait(lambda: len(GATES) == count)
    client.close()
    three.run(0.5)
    assert sorted(each for each in EVENTS if each != "share") == ["cancelled"] * count + ["closed"] * count
    assert len(GATES) == count


@pytest.mark.medium
def test_lost_link_cancels_the_commands_that_it_has_carried() -> None:
    cluster = make_cluster(3)
    cluster.send(3, "T.WAITKEY", cluster.key_of(2))
    cluster.wait(lambda: GATES)
    cluster.kill(3)
    cluster.wait(lambda: EVENTS == ["cancelled", "closed"], 15)


def test_calls_cannot_nest_without_limit() -> None:
    client = shared_cluster(1).client(1)
    assert client.ask(*["T.CALL", "-"] * NESTED_REQUESTS_MAX_COUNT, "GET", "key:1") == b"key:1"
    assert "nested too deeply" in error_of(client.ask(*["T.CALL", "-"] * (NESTED_REQUESTS_MAX_COUNT + 1), "GET", "key:1"))


def test_called_write_waits_for_client_pause() -> None:
    one = shared_cluster(1)
    replies = one.send(1, "T.LATESET")
    one.wait(lambda: GATES)
    assert one.ask(1, "CLIENT", "PAUSE", 1000, "WRITE") == b"OK"
    GATES.pop().callback(None)
    one.run(0.5)
    assert one.ask(1, "EXISTS", "late") == 0
    assert one.wait_reply(replies) == b"OK"


def test_slow_log_has_the_command_once() -> None:
    client = make_cluster(1).client(1)
    assert client.ask("CONFIG", "SET", "slowlog-log-slower-than", 0) == b"OK"
    assert client.ask("T.UPPER", "key:1") == b"KEY:1"
    assert [entry[3][0] for entry in client.ask("SLOWLOG", "GET", 2)] == [b"T.UPPER", b"CONFIG"]


def test_timeout_cancels_the_deferred_and_closes_the_generator() -> None:
    one = shared_cluster(1)
    client = one.client(1)
    assert error_of(client.ask("T.WAIT")) == "ERR plug-in command 't.wait' timed out after 8 seconds"
    assert EVENTS == ["cancelled", "closed"]
    assert "timed out" in error_of(in_transaction(client, ("T.FAULT", "k", "spin"))[0])


@pytest.mark.medium
def test_forwarded_command_may_wait_longer_than_the_forwarding_timeout() -> None:
    three = shared_cluster(3)
    replies = three.send(1, "T.WAITKEY", three.key_of(2))
    three.run(7.0)
    (gate,) = GATES
    gate.callback(None)
    assert three.wait_reply(replies) is None


@pytest.mark.parametrize(
    ("kind", "line"),
    [
        *(
            (kind, "ERR internal error, see the node's log (plug-in command 't.fault')")
            for kind in ("raise", "exit", "thread-exit")
        ),
        *((kind, "ERR refused") for kind in ("refuse", "thread-refuse", "failed")),
        ("yield", "ERR plug-in command 't.fault' yielded a value of type int instead of None, a function or a Deferred"),
        ("reply", "ERR plug-in command 't.fault' returned a value of type str instead of an encoded reply"),
    ],
)
def test_fault_harms_only_its_command(monkeypatch: pytest.MonkeyPatch, kind: str, line: str) -> None:
    one = shared_cluster(1)
    reported: list[str] = []
    monkeypatch.setattr(one.node(1).server.process, "report_failure", lambda name, _: reported.append(name))
    client = one.client(1)
    assert error_of(client.ask("T.FAULT", "k", kind)) == line
    failed, after = in_transaction(client, ("T.FAULT", "k", kind), ("PING",))
    assert (error_of(failed), after) == (line, b"PONG")
    assert reported == (["t.fault"] * 2 if "internal" in line else [])


def test_transaction_and_script_refuse_to_wait() -> None:
    one = shared_cluster(1)
    client = one.client(1)
    for reply in (in_transaction(client, ("T.WAIT",))[0], in_script(client, "T.WAIT")):
        assert "would have to wait" in error_of(reply)
    assert EVENTS == ["cancelled"] * 2
    wide = ("T.WIDECALL", "-", "DEL", "key:1")
    client.ask("MULTI")
    assert "not allowed inside a transaction" in error_of(client.ask(*wide))
    assert "EXECABORT" in error_of(client.ask("EXEC"))
    assert "cannot run in a transaction or a script" in error_of(in_script(client, *wide))
    assert client.ask("EXISTS", "key:1") == 1


@pytest.mark.parametrize("called", ["SELECT", "NOSUCH", "HYPERCACHE.MARKS"])
def test_only_data_commands_can_be_called(called: str) -> None:
    one = shared_cluster(1)
    assert "it is not a data command" in error_of(one.ask(1, "T.CALL", "-", called, 1))


def test_called_command_may_block() -> None:
    one = shared_cluster(1)
    replies = one.send(1, "T.CALL", "-", "T.CALL", "-", "BLMOVE", "from", "to", "LEFT", "LEFT", 0)
    one.run(0.1)
    assert not replies
    assert one.ask(1, "RPUSH", "from", "job") == 1
    assert one.wait_reply(replies) == b"job"


def test_call_is_not_redirected() -> None:
    cluster = SimulatedCluster(2, "replication.replicas=1", vnodes=8, plugins=Plugins(commands=COMMANDS))
    cluster.run(1.5)
    client = cluster.client(1, clustered=True)
    assert error_of(client.ask("SET", cluster.key_of(2), "v")).startswith("MOVED")
    assert client.ask("T.CALL", "-", "SET", cluster.key_of(2), "v") == b"OK"


@pytest.mark.medium
def test_nothing_is_acknowledged_or_read_without_a_majority() -> None:
    cluster = make_cluster(3, levels=("quorum",))
    writer, reader = cluster.client(3, "quorum"), cluster.client(3, "quorum")
    cluster.partition([3], [1, 2])
    write = writer.send("T.WIDECALL", "-", "MSET", *(word for key in KEYS for word in (key, "new")))
    read = reader.send("T.KEYS", "")
    cluster.wait(lambda: write and read, 40)
    assert error_of(write[0]).startswith(("UNKNOWN", "CLUSTERDOWN"))
    assert error_of(read[0]).startswith(("TRYAGAIN", "CLUSTERDOWN"))


# Scatter/gather


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("clustered", [False, True])
def test_each_key_is_answered_once(level: str, clustered: bool) -> None:
    three = shared_cluster(3)
    for node in (1, 2, 3):
        client = three.client(node, level)
        client._connection.session.clustered = clustered
        assert client.ask("T.KEYS", "key:") == ALL_KEYS


def test_built_in_commands_still_answer_per_node_on_the_cluster_port() -> None:
    three = shared_cluster(3)
    assert 0 < len(three.client(1, clustered=True).ask("KEYS", "key:*")) < len(KEYS)


def test_share_query_is_hidden_from_clients() -> None:
    one = shared_cluster(1)
    client = one.client(1)
    assert error_of(client.ask("T.KEYS-SHARE", "a", "b")).startswith("ERR unknown command")
    assert error_of(client.ask("HYPERCACHE.SHARE", "plugin:t.keys-share", -1, "", "")).startswith("ERR unknown command")
    assert client.ask("COMMAND", "LIST", "FILTERBY", "PATTERN", "*t.keys*") == [b"t.keys"]
    assert "can use call only in a generator command" in error_of(client.ask("T.KEYS", "k", "call"))


@pytest.mark.medium
def test_own_tryagain_reaches_the_client_without_a_retry() -> None:
    three = shared_cluster(3)
    assert error_of(three.ask(1, "T.KEYS", "", "tryagain")) == "TRYAGAIN still indexing"
    assert EVENTS == ["share"] * 3


@pytest.mark.medium
def test_gather_command_in_a_transaction_or_script_needs_all_keys_at_one_node() -> None:
    one = shared_cluster(1)
    assert in_transaction(one.client(1), ("T.KEYS", "key:")) == [ALL_KEYS]
    assert in_script(one.client(1), "T.KEYS", "key:") == ALL_KEYS
    cluster = make_cluster(3)
    for clustered in (False, True):
        key = cluster.key_of(1).decode()
        assert "needs all keys" in error_of(in_script(cluster.client(1, clustered=clustered), "T.KEYS", "key:", key=key))
        assert error_of(in_transaction(cluster.client(1, clustered=clustered), ("T.KEYS", "key:"))).startswith("EXECABORT")
    cluster.set_sharding("off")
    for node in (1, 2, 3):
        client = cluster.client(node)
        assert client.ask("T.KEYS", "key:") == in_script(client, "T.KEYS", "key:") == ALL_KEYS
        assert in_transaction(client, ("T.KEYS", "key:")) == [ALL_KEYS]
        allowed, denied = in_transaction(as_ann(client), ("T.KEYS", "key:23"), ("T.KEYS", "key:"))
        assert allowed == [b"key:23"]
        assert "NOPERM" in error_of(denied)
        assert "NOPERM" in error_of(in_script(client, "T.KEYS", "key:"))


def open_gates(cluster: SimulatedCluster, replies: list[Any]) -> Any:
    """Fire the Deferreds that commands wait for until the reply arrives, and return it."""

    def is_answered() -> bool:
        while GATES:
            GATES.pop().callback(b"")
        return bool(replies)

    cluster.wait(is_answered)
    return replies[0]


@pytest.mark.medium
def test_commands_notice_that_slots_move_while_they_wait() -> None:
    cluster = make_cluster(3)
    key = cluster.key_of(2)
    gathered, keyed = cluster.send(1, "T.KEYS", "key:", "gate"), cluster.send(1, "T.WAITKEY", key)
    cluster.wait(lambda: len(GATES) == 4)
    assert cluster.ask(1, "HYPERCACHE.NODE", "WEIGHT", 2, 0) == b"OK"
    cluster.wait(lambda: 2 not in cluster.serving())
    cluster.run(1.0)
    assert cluster.ask(1, "SET", key, "moved") == b"OK"
    assert open_gates(cluster, gathered) == ALL_KEYS
    assert EVENTS.count("share") > 3
    assert open_gates(cluster, keyed) == b"moved"


@pytest.mark.medium
def test_failover_gives_the_whole_result_and_lost_slots_an_error() -> None:
    cluster = make_cluster(3)
    cluster.kill(3)
    assert cluster.ask(1, "T.KEYS", "key:") == ALL_KEYS
    cluster = make_cluster(3, "replication.replicas=1")
    cluster.kill(3)
    assert error_of(cluster.ask(1, "T.KEYS", "key:")).startswith("CLUSTERDOWN")


@pytest.mark.medium
@pytest.mark.parametrize(("mode", "starts"), [("same", 2), ("any", 1)])
def test_rounds_start_again_only_if_they_need_the_same_assignment(mode: str, starts: int) -> None:
    cluster = make_cluster(2)
    replies = cluster.send(1, "T.ROUNDS", mode)
    cluster.wait(lambda: GATES)
    assert cluster.ask(1, "HYPERCACHE.NODE", "WEIGHT", 2, 1) == b"OK"
    cluster.run(1.0)
    assert open_gates(cluster, replies) == b"OK"
    assert EVENTS.count("begin") == starts


@pytest.mark.medium
def test_node_without_the_plugin_gives_a_clear_error() -> None:
    cluster = make_cluster(2)
    cluster.world.plugins = Plugins()
    cluster.stop(2)
    cluster.start(2)
    cluster.wait(lambda: cluster.serving() == [1, 2])
    for request in (("T.KEYS", ""), ("T.UPPER", cluster.key_of(2))):
        assert "a node lacks the plug-in" in error_of(cluster.ask(1, *request))


@pytest.mark.medium
def test_share_reply_may_be_larger_than_a_frame() -> None:
    assert list(map(len, make_cluster(2).ask(1, "T.KEYS", "", "large"))) == [20 << 20] * 2


@pytest.mark.parametrize(
    ("adapt_reply", "expected"),
    [
        (lambda session, reply: b"+%b %b" % (session.name, reply[1:]), "b'ann OK'"),
        (lambda session, reply: None, "returned None instead of an encoded reply"),
        (lambda session, reply: 1 / 0, "internal error"),
    ],
)
def test_proxy_adapts_the_reply_of_a_node_and_survives_a_failure(
    adapt_reply: Any, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    declare = command("t.adapted", 1, "readonly", group="t", cluster_wide=True, timeout=1, adapt_reply=adapt_reply)
    cluster = SimulatedCluster(1, plugins=Plugins(commands=(declare(lambda session, args: b"+OK\r\n"),)))
    monkeypatch.setattr(cluster.world, "command_failed", lambda *_: None)
    client = cluster.client(cluster.add_proxy())
    assert client.ask("CLIENT", "SETNAME", "ann") == cluster.ask(1, "T.ADAPTED") == b"OK"
    assert expected in str(client.ask("T.ADAPTED"))
    assert client.ask("PING") == b"PONG"
