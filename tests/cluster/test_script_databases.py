"""The first script that uses another database runs to its end: SHARDING auto gives those databases one primary before it starts."""

from hashlib import sha1

import pytest

from hypercache.cluster_state.state import Use
from hypercache.resp.lua._databases import database_use
from tests.cluster.test_auto_sharding import ONE_KEY, Commands, run, use_of
from tests.harness.simulated import SimulatedCluster

ALL = [0, 1, 2, 3]
DATABASES = "resp.databases=4"
WRITE = "redis.call('MSET', 'a', 1, 'b', 1, 'c', 1)"
SELECT = f"{WRITE} redis.call('SELECT', 2) {WRITE}"
DIGEST = sha1(SELECT.encode(), usedforsecurity=False).hexdigest()
LIBRARY = f"#!lua name=l\nredis.register_function('f', function() {SELECT} end)"
EACH = f"{WRITE} for _, key in ipairs({{'a', 'b', 'c'}}) do redis.call(%s) end"
CASES: dict[str, Commands] = {
    "SELECT": [("EVAL", SELECT, 0)],
    "after another script": [ONE_KEY, ("EVAL", SELECT, 1, "a")],
    "digest": [("SCRIPT", "LOAD", SELECT), ("EVALSHA", DIGEST, 0)],
    "function": [("FUNCTION", "LOAD", LIBRARY), ONE_KEY, ("FCALL", "f", 0)],
    "transaction": [("MULTI",), ("INCR", "a"), ("EVAL", SELECT, 0), ("EXEC",)],
    "user": [("ACL", "SETUSER", "u", "on", "nopass", "~?", "+@all"), ("AUTH", "u", "x"), ONE_KEY, ("EVAL", SELECT, 0)],
    "computed number": [("EVAL", f"{WRITE} redis.call('select', ARGV[1] + 1) {WRITE}", 0, 1)],
    "computed command": [ONE_KEY, ("EVAL", f"{WRITE} redis.call(unpack(ARGV)) {WRITE}", 0, "select", 2)],
    "from another database": [("SELECT", 1), ("EVAL", SELECT.replace(WRITE, f"redis.call('select', 0) {WRITE}", 1), 0)],
    "SWAPDB": [("EVAL", f"{WRITE} redis.call('SWAPDB', 0, 2)", 0)],
    "MOVE": [("EVAL", EACH % "'MOVE', key, 2", 0)],
    "COPY": [("EVAL", EACH % "'COPY', key, key, 'DB', 2", 0)],
}


@pytest.mark.parametrize(
    ("source", "arguments", "numbers"),
    [
        ("redis.call('SELECT', 1) redis.pcall( \"select\" , '3' )", "", [1, 3]),
        ("redis.call('select', 99) return select('#', 1)", "", []),
        ("redis.call('select', n)", "", ALL),
        ("redis.call('select', '1' .. '')", "", ALL),
        ("redis.call('move', key(1, ',)'), 2)", "", [2]),
        ("redis.call('move', unpack(ARGV))", "", ALL),
        ("redis.call('copy', KEYS[1], KEYS[2], 'REPLACE') redis.call('copy', a, b)", "", []),
        ("redis.call('copy', KEYS[1], KEYS[2], 'REPLACE', 'DB', 3)", "", [3]),
        ("redis.call('copy', KEYS[1], KEYS[2], 'DB', ARGV[1])", "", ALL),
        ("redis.call('swapdb', 1, 2)", "", [1, 2]),
        ("pcall(redis.call, 'select', 1)", "", ALL),
        ("local name = 'select' redis.call(name, 1)", "", ALL),
        ("if ARGV[1] == 'move' then redis.call('set', 'k', 'copy') end", "move 1", []),
        ("redis.call(ARGV[1], KEYS[1], ARGV[2])", "k MOVE 3", [3]),
        ("redis.call(ARGV[1], KEYS[1], ARGV[2])", "k SET 3", []),
    ],
)
def test_the_source_and_the_arguments_show_the_databases(source: str, arguments: str, numbers: list[int]) -> None:
    assert list(database_use(source.encode()).numbers_for(arguments.encode().split(), len(ALL))) == numbers


def check(cluster: SimulatedCluster, number: int, commands: Commands) -> None:
    reply = run(cluster.client(number), commands)
    assert reply in (None, [1, None])
    assert cluster.client(1, 2).ask("MGET", *"abc") == [b"1"] * 3


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize(
    "way", ["replica", *(pytest.param(each, marks=pytest.mark.deterministic) for each in ("primary", "proxy"))]
)
def test_the_first_script_that_uses_another_database_succeeds(case: str, way: str) -> None:
    cluster = SimulatedCluster(3, DATABASES, sharded=False)
    check(cluster, cluster.add_proxy() if way == "proxy" else (cluster.primary() - (way == "primary")) % 3 + 1, CASES[case])
    assert use_of(cluster, "db2") is Use.CROSS_SLOT
    if case == "computed number":
        assert use_of(cluster, "db1") is Use.SCRIPT
    else:
        assert "db3" not in cluster.state.layout.unsharded


def test_a_script_that_its_primary_must_fetch_succeeds() -> None:
    cluster = SimulatedCluster(3, DATABASES, sharded=False)
    cluster.ask(1, *ONE_KEY)
    cluster.node(cluster.primary() % 3 + 1).server.scripting.scripts.of(SELECT.encode())
    check(cluster, cluster.primary(), [("EVALSHA", DIGEST, 0)])


@pytest.mark.parametrize("owner", [1, 2, 3])
@pytest.mark.parametrize("by_digest", [False, True])
def test_such_a_script_starts_the_switch_where_other_scripts_do_not(owner: int, by_digest: bool) -> None:
    cluster = SimulatedCluster(3, DATABASES, "resp_cluster.listen=9379", sharded=False)
    cluster.node(owner).server.scripting.scripts.of(SELECT.encode())
    call = ("EVALSHA", DIGEST) if by_digest else ("EVAL", SELECT)
    check(cluster, 1, [(*call, 1, cluster.key_of(owner))])


def test_a_script_in_a_store_that_stays_sharded_unshards_no_other() -> None:
    cluster = SimulatedCluster(3, DATABASES, sharded=False)
    cluster.set_sharding("on")
    assert "SELECT is not allowed" in str(cluster.ask(1, "EVAL", "redis.call('select', 0 + 1)", 0))
    assert "db2" not in cluster.state.layout.unsharded


@pytest.mark.parametrize("is_sent", [True, False])
def test_a_forwarded_transaction_may_call_an_unknown_digest_several_times(is_sent: bool) -> None:
    """ioredis sends a script's source once, and then its digest, also within one transaction."""
    cluster = SimulatedCluster(3, sharded=False)
    digest = sha1(ONE_KEY[1].encode(), usedforsecurity=False).hexdigest()
    calls = [*[ONE_KEY] * is_sent, *[("EVALSHA", digest, 1, "a")] * 2]
    replies = run(cluster.client(cluster.primary() % 3 + 1), [("MULTI",), *calls, ("EXEC",)])
    assert [str(each)[:8] for each in replies] == (["1", "2", "3"] if is_sent else ["NOSCRIPT"] * 2)
