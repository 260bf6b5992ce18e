"""An unsharded store gives the same results at every node, because each data command runs whole at its primary."""

import shlex
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.resp.execution.blocking import WaitQueues
from hypercache.resp.execution.engine import Engine
from hypercache.resp.execution.failover import NO_PRIMARY
from hypercache.resp.lua._limits import BUSY_NOTICE_SECONDS
from hypercache.resp.replies import OK, array, bulk, bulks, integer
from hypercache.slots import slot_of
from tests.proxy.proxies import Proxy
from tests.resp.exchange import request
from tests.routing.routes import RouterNet
from tests.routing.test_blocked_clients import waiting_net

if TYPE_CHECKING:
    from tests.routing.routes import Client

DELETE_ALL = "local keys = redis.call('KEYS', '*') for _, key in ipairs(keys) do redis.call('DEL', key) end return #keys"
SHA_OF_ONE = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"  # "return 1"
SESSIONS = {
    "several keys": "RENAME a x; MSETNX y 1 z 2; LMOVE list other LEFT LEFT; GET x",
    "numkeys": "ZADD z1 1 m; ZADD z2 2 m; ZUNIONSTORE z3 2 z1 z2; ZSCORE z3 m",
    "whole store": "DBSIZE; KEYS *; SCAN 0; FLUSHDB; DBSIZE; RANDOMKEY",
    "sort": "SORT list BY * GET * DESC",
    "script without keys": f'EVAL "{DELETE_ALL}" 0; DBSIZE',
    "undeclared keys": """EVAL "return redis.call('MGET', KEYS[1], KEYS[2], 'c')" 2 a b""",
    "transaction": "MULTI; INCR a; INCR list; MSET b 5 n 6; PING; DEL c n; EXEC",
    "transactions": "; ".join(["MULTI; INCR a; INCR list; MSET b 5 n 6; EXEC; GET a; MULTI; INCR b; EXEC; DEL n x"] * 40),
    "whole store in a transaction": "MULTI; KEYS *; SCAN 0; DBSIZE; FLUSHDB; DBSIZE; EXEC",
    "script in a transaction": f'MULTI; SCRIPT LOAD "return 1"; EVALSHA {SHA_OF_ONE} 0; EVAL "{DELETE_ALL}" 0; EXEC',
    "select": "MULTI; SELECT 1; SET a one; SELECT 99; DBSIZE; EXEC; GET a; SELECT 0; GET a",
    "watch": "WATCH a b none; MULTI; INCR c; EXEC; WATCH a b; INCR b; MULTI; INCR c; EXEC; MULTI; INCR c; EXEC",
    "watch in another store": "WATCH a; SELECT 1; MULTI; INCR n; EXEC; WATCH n; INCR n; SELECT 0; MULTI; INCR a; EXEC",
    "unusual transactions": "MULTI; GET a; EXEC; MULTI; EXEC; MULTI; INCR a; GET; EXEC; MULTI; INCR a; DISCARD; EXEC; GET a",
}


def requests_of(session: str) -> list[bytes]:
    return [request(*shlex.split(command)) for command in session.split("; ")]


def run_all(client: Client, session: str) -> bytes:
    return client.raw(b"".join(requests_of(session)))


def filled(client: Client) -> Client:
    run_all(client, "SELECT 1; FLUSHDB; SELECT 0; FLUSHDB; MSET a 1 b 2 c 3; RPUSH list a b c")
    return client


@pytest.mark.parametrize("name", SESSIONS)
def test_replies_are_those_of_a_single_node_at_every_node_and_proxy(name: str) -> None:
    requests = requests_of(SESSIONS[name])
    expected = filled(RouterNet(1).nodes[1].client()).raw(b"".join(requests))
    net = RouterNet(3, replicas=3, primary=2)
    for entry in (net.nodes[2], net.nodes[1], Proxy(net)):
        assert filled(entry.client()).raw(b"".join(requests)) == expected
        assert b"".join(map(filled(entry.client()).raw, requests)) == expected
    assert not any(len(store) for node in (1, 3) for store in net.nodes[node].keyspace.all_stores())
    assert not any(node.failures for node in net.nodes.values())


@pytest.mark.parametrize("entry", ["node", "proxy"])
@pytest.mark.parametrize(("primary", "other"), [(2, "b"), (0, "{a}b")], ids=["unsharded", "sharded"])
def test_transactions_and_scripts_are_forwarded_in_one_message_and_without_python(
    monkeypatch: pytest.MonkeyPatch, entry: str, primary: int, other: str
) -> None:
    net = RouterNet(3, replicas=3, primary=primary)
    owner = net.view(1).of("default").primaries[slot_of(b"a")]
    node: Any = Proxy(net) if entry == "proxy" else net.nodes[owner % 3 + 1]
    client = node.client()
    script = f"""EVAL "return redis.call('INCR', KEYS[1])" 2 a {other}"""
    assert run_all(client, script) == integer(1)
    node.wires[owner].frames.clear()
    monkeypatch.setattr(Engine, "run", None)
    replies = run_all(client, f"MULTI; INCR a; INCR {other}; EXEC; {script}; MULTI; DEL a {other}; EXEC; INCR a")
    queued = OK + b"+QUEUED\r\n"
    assert replies == queued + b"+QUEUED\r\n*2\r\n:2\r\n:1\r\n:3\r\n" + queued + b"*1\r\n:2\r\n:1\r\n"
    assert len(node.wires[owner].frames) == 1


def test_transaction_that_reaches_a_former_primary_runs_once_at_the_new_one() -> None:
    net = RouterNet(3, replicas=3, primary=2)
    net.primary = 3
    net.change(version=2, nodes=[2, 3])
    client = net.nodes[1].client()
    client.send(b"".join(requests_of("MULTI; INCR a; INCR b; EXEC; MULTI; INCR a; EXEC")))
    net.clock.pump([0.01] * 5)
    net.change(version=2)
    assert client.raw(b"").endswith(b"*2\r\n:1\r\n:1\r\n+OK\r\n+QUEUED\r\n*1\r\n:2\r\n")
    assert [len(node.store) for node in net.nodes.values()] == [0, 0, 2]


@pytest.mark.parametrize(
    "arguments", ["9 a", "1 a", "1 a 2 m", "1 a 0 9 GET", "1 a 0 0", "1 a -1 x", "x 0", "0 0 3 hypercache.batch 0 x"]
)
def test_malformed_batch_is_refused(arguments: str) -> None:
    assert b"-ERR " in run_all(RouterNet(1).nodes[1].client(), f"hypercache.batch {arguments}")


def test_command_waits_until_the_primary_knows_that_the_store_is_unsharded() -> None:
    net = RouterNet(3, replicas=3)
    keys = net.key_of(2), net.key_of(3)
    net.primary = 2
    net.change(version=2, nodes=[1])
    client = net.nodes[1].client()
    client.send(request("MSETNX", keys[0], 1, keys[1], 2))
    net.clock.pump([0.01] * 10)
    assert client.replies() == b""
    net.change(version=2)
    assert client.raw(b"") == integer(1)


def test_flushall_at_the_primary_reaches_the_other_nodes() -> None:
    net = RouterNet(3, replicas=3, primary=2)
    sharded: Any = net.nodes[3].keyspace.by_index(5)
    sharded.put(b"k", b"v")
    assert net.nodes[2].client().run("FLUSHALL") == OK
    assert not len(sharded)


@pytest.mark.parametrize("entry", [1, 2])
def test_transaction_does_not_start_if_it_selects_a_store_with_other_primaries(entry: int) -> None:
    net = RouterNet(3, replicas=3, primary=2)
    reply = run_all(net.nodes[entry].client(), "MULTI; SET a 1; SELECT 5; SET a 1; EXEC")
    assert b"-EXECABORT Transaction discarded because of: store 'db5' has other primaries" in reply
    assert not len(net.nodes[2].store)


def test_watched_key_of_a_store_with_other_primaries_is_not_compared_with_a_replica() -> None:
    net = RouterNet(3, replicas=3, primary=2)
    client = net.nodes[2].client()
    session = f"SELECT 5; WATCH {net.key_of(3).decode()}; SELECT 0; MULTI; SET a 1; EXEC"
    assert b"-ERR keys of another store are watched" in run_all(client, session)


def test_client_blocked_on_keys_in_several_slots_is_served_through_another_node() -> None:
    net = waiting_net(3, replicas=3, primary=2)
    blocked = net.nodes[1].client()
    blocked.send(request("BRPOP", "high", "low", 0))
    net.clock.pump([0.001] * 10)
    net.nodes[3].client().run("RPUSH", "low", "job")
    assert blocked.raw(b"") == bulks([b"low", b"job"])


def test_node_without_a_primary_closes_its_connections_even_if_they_are_blocked() -> None:
    net = waiting_net(3, replicas=3, primary=2)
    blocked, other = net.nodes[1].client(), net.nodes[1].client()
    blocked.send(request("BRPOP", "high", "low", 0))
    net.clock.pump([0.001] * 10)
    net.change(gone={1, 2, 3}, version=2, nodes=[1])
    waiting = net.nodes[1].server.waiting
    assert isinstance(waiting, WaitQueues)
    waiting.moved()
    assert other.raw(request("PING") + request("GET", "a") + request("PING")) == b"+PONG\r\n"
    assert blocked.raw(b"", seconds=0.1) == b""
    assert blocked.session.withheld_error == other.session.withheld_error == NO_PRIMARY


@pytest.mark.parametrize("ending", ["the script ends", "the primary dies"])
def test_other_nodes_are_busy_while_the_primary_is(monkeypatch: pytest.MonkeyPatch, ending: str) -> None:
    net = RouterNet(3, replicas=3, primary=2)
    primary, client, sharded = net.nodes[2].server, net.nodes[1].client(), net.nodes[1].client()
    sharded.run("SELECT", 5)
    net.nodes[1].server.scheduler.clock = net.clock
    monkeypatch.setattr(type(primary.scripting), "is_busy", property(lambda scripting: scripting is primary.scripting))
    primary.admission.busy_primaries.script_continues()
    net.clock.pump([0.001] * 3)
    assert run_all(client, "MULTI; INCR a").startswith(OK + b"-BUSY Redis is busy running a script")
    assert sharded.run("PING") == b"+PONG\r\n"
    if ending == "the script ends":
        primary.admission.busy_primaries.script_ended()
    net.clock.pump([0.001 if ending == "the script ends" else BUSY_NOTICE_SECONDS] * 3)
    assert client.run("EXEC").startswith(b"-EXECABORT Transaction discarded because of previous errors")


ADVICE = b"HYPERCACHE.STORE SET default SHARDING off"


@pytest.mark.parametrize("command", ["KEYS *", "KEYS {*}", "SCAN 0", "DBSIZE", "RANDOMKEY", "FLUSHDB", "FLUSHALL"])
def test_whole_store_command_on_a_sharded_store_fails_and_names_the_way_out(command: str) -> None:
    net = RouterNet(3)
    client = filled(net.nodes[1].client())
    script = "return redis.call(unpack(ARGV))"
    assert ADVICE in client.run("EVAL", script, 0, *command.split())
    assert ADVICE in client.run("EVAL", script, 1, net.key_of(2), *command.split())
    assert ADVICE in run_all(client, f"MULTI; {command}; EXEC")
    assert client.run("DBSIZE") == integer(4)


def test_patterns_and_undeclared_keys_on_a_sharded_store_name_the_way_out() -> None:
    net = RouterNet(3)
    client = filled(net.nodes[1].client())
    assert ADVICE in client.run("SORT", "list", "BY", "*")
    assert ADVICE in client.run("EVAL", "return redis.call('SORT', KEYS[1], 'GET', '*')", 1, "list")
    assert ADVICE in client.run("EVAL", "return redis.call('GET', ARGV[1])", 1, net.key_of(2), net.key_of(3))


def test_script_may_list_the_keys_of_its_own_hash_tag_on_a_sharded_store() -> None:
    client = RouterNet(3).nodes[1].client()
    client.run("SET", "job:{t}:1", 1)
    assert client.run("EVAL", "return redis.call('KEYS', 'job:{t}:*')", 1, "{t}") == bulks([b"job:{t}:1"])
    scan = "return redis.call('SCAN', 0, 'MATCH', 'job:{t}:*', 'COUNT', 1000)"
    assert client.run("EVAL", scan, 1, "{t}") == array([bulk(b"0"), bulks([b"job:{t}:1"])])


@pytest.mark.parametrize(
    ("session", "value"), [("MULTI; FLUSHDB; EXEC", b"$-1\r\n"), ("SELECT 1; MULTI; SELECT 0; INCR a; EXEC", bulk(b"2"))]
)
def test_near_cache_does_not_hide_a_transaction_that_writes_unlisted_keys(session: str, value: bytes) -> None:
    client = filled(Proxy(RouterNet(3, replicas=3, primary=2), near=1 << 20).client())
    assert run_all(client, "GET a") == run_all(client, "GET a") == bulk(b"1")
    assert run_all(client, f"{session}; GET a").endswith(value)
