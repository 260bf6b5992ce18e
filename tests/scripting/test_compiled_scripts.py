"""Scripts run entirely in the compiled core, with the same behaviour as in Python."""

import hashlib

import pytest

from hypercache.resp.lua._limits import SCRIPTS_EVALUATED_MAX_COUNT
from hypercache.resp.replies import NIL2, OK, bulk, integer
from tests.resp.cluster_state import AgreedLibraries
from tests.resp.exchange import EngineClient, request
from tests.routing.routes import RouterNet
from tests.scripting.long_scripts import ENDLESS, LONG, busy_node, finish, make_busy, turn

COUNT = "return redis.call('incr', KEYS[1])"


@pytest.fixture
def alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail the test if Python starts a script."""

    def refuse(*_: object, **__: object) -> None:
        pytest.fail("Python has begun a script")

    monkeypatch.setattr("hypercache.resp.lua.runner.Scripting.run", refuse)


def load(client: EngineClient, script: str) -> str:
    """Load a script and return its SHA-1."""
    digest = hashlib.sha1(script.encode()).hexdigest()
    assert client.run("SCRIPT", "LOAD", script) == bulk(digest.encode())
    return digest


@pytest.mark.usefixtures("alone")
def test_pipelined_scripts_are_answered_in_order() -> None:
    client = EngineClient()
    count = load(client, COUNT)
    load(client, "return #KEYS * 10 + #ARGV")
    load(client, "return redis.call('get', KEYS[1])")
    sent = (
        request("SET", "a", 5),
        request("EVALSHA", count, 1, "a"),
        request("EVAL", "return #KEYS * 10 + #ARGV", 2, "a", "b", "x"),
        request("GET", "a"),
        request("EVAL_RO", "return redis.call('get', KEYS[1])", 1, "a"),
        request("EVALSHA", count.upper().lower(), 1, "a"),
    )
    assert client.raw(b"".join(sent) * 30).endswith(OK + integer(6) + integer(21) + bulk(b"6") * 2 + integer(7))
    client.server.stats.settle()
    assert client.server.table.commands["evalsha"].calls == 60
    assert client.server.table.commands["incr"].calls == 60


@pytest.mark.usefixtures("alone")
def test_uncached_script_also_runs_in_the_core() -> None:
    client = EngineClient()
    fill = "for i = 1, 300 do redis.call('sadd', KEYS[1], i) end return redis.call('scard', KEYS[1])"
    assert client.run("EVAL", fill, 1, "a") == integer(300)
    assert client.run("EVAL", "return 1 +", 0).startswith(b"-ERR Error compiling script")
    assert client.run("EVALSHA", hashlib.sha1(fill.encode()).hexdigest(), 1, "b") == integer(300)


@pytest.mark.usefixtures("alone")
def test_eval_ro_refuses_writes() -> None:
    client = EngineClient()
    load(client, COUNT)
    assert client.run("EVAL_RO", COUNT, 1, "a").startswith(b"-ERR Write commands are not allowed from read-only scripts.")
    assert client.run("GET", "a") == NIL2


def test_long_script_in_a_pipeline_is_suspended() -> None:
    node = busy_node()
    one, other = node.client(), node.client()
    count, both = load(one, COUNT), load(one, f"redis.call('incr', 'a') {LONG} return redis.call('incr', 'a')")
    one.send(request("EVALSHA", count, 1, "a") + request("EVALSHA", both, 0) + request("EVALSHA", count, 1, "a") + request("PING"))
    assert one.replies() == integer(1)
    other.send(request("EVALSHA", count, 1, "a"))
    turn(node, 2)
    assert node.server.scheduler.suspended
    answered = b"".join(finish(node, one, other))
    assert answered in (integer(3) + integer(4) + b"+PONG\r\n" + integer(5), integer(3) + integer(5) + b"+PONG\r\n" + integer(4))


@pytest.mark.usefixtures("alone")
def test_endless_script_can_be_killed_unless_it_has_written() -> None:
    node = busy_node()
    client, other = node.client(), node.client()
    endless, writing = load(client, ENDLESS), load(client, f"redis.call('set', 'a', 1) {ENDLESS}")
    client.send(request("EVALSHA", endless, 0))
    assert other.run("SCRIPT", "KILL") == OK
    assert finish(node, client)[0].startswith(b"-ERR Script killed by user with SCRIPT KILL... ")
    client.send(request("EVALSHA", endless, 0))
    assert node.server.scripting.stop()
    assert b"this node is stopping" in finish(node, client)[0]
    assert client.run("EVALSHA", load(client, "return 7"), 0) == integer(7)
    client.send(request("EVALSHA", writing, 0))
    assert other.run("SCRIPT", "KILL").startswith(b"-UNKILLABLE ")
    assert not node.server.scripting.stop()


def test_a_script_runs_where_its_keys_are() -> None:
    net = RouterNet(2)
    digests = {node: load(net.nodes[node].client(), COUNT) for node in net.nodes}
    for node in net.nodes:
        make_busy(net.nodes[node])
        for key in (net.key_of(1), net.key_of(2)):
            net.nodes[node].client().run("EVALSHA", digests[node], 1, key)
    assert [net.nodes[node].store.get(net.key_of(node)) for node in net.nodes] == [b"2", b"2"]


@pytest.mark.usefixtures("alone")
def test_script_cache_evicts_the_least_recently_used() -> None:
    client = EngineClient()
    texts = [f"return {number}" for number in range(SCRIPTS_EVALUATED_MAX_COUNT + 1)]
    scripts = client.server.scripting.scripts
    for text in texts[:-1]:
        scripts.of(text.encode())
    assert client.run("EVAL", texts[0], 0) == integer(0)
    scripts.of(texts[-1].encode())
    digests = [hashlib.sha1(text.encode()).hexdigest().encode() for text in texts]
    assert [number for number, digest in enumerate(digests) if scripts.get(digest) is None] == [1]


@pytest.mark.usefixtures("alone")
def test_functions_run_in_the_core_until_they_are_replaced() -> None:
    client = EngineClient()
    client.server.cluster.libraries = AgreedLibraries()
    library = (
        "#!lua name=l\nlocal calls = 0 redis.register_function('count', function(keys, args) calls = calls + 1 "
        "return {calls, redis.call('incrby', keys[1], args[1])} end) "
        "redis.register_function{function_name='writes', callback=function(keys) return redis.call('incr', keys[1]) end, "
        "flags={'no-writes'}}"
    )
    assert client.run("FUNCTION", "LOAD", library) == bulk(b"l")
    assert [client.run("FCALL", "count", 1, "a", 5) for _ in range(2)] == [b"*2\r\n:1\r\n:5\r\n", b"*2\r\n:2\r\n:10\r\n"]
    for command in ("FCALL", "FCALL_RO"):
        assert client.run(command, "writes", 1, "a").startswith(b"-ERR Write commands are not allowed from read-only scripts.")
    assert client.run(
        "FUNCTION", "LOAD", "REPLACE", "#!lua name=l\nredis.register_function('other', function() return 7 end)"
    ) == bulk(b"l")
    assert client.run("FCALL", "count", 1, "a", 5) == b"-ERR Function not found\r\n"
    assert client.run("FCALL", "other", 0) == integer(7)


def restricted_client(rules: str) -> EngineClient:
    client = EngineClient()
    assert client.run("ACL", "SETUSER", "app", "on", "nopass", *rules.split()) == OK
    assert client.run("AUTH", "app", "x") == OK
    return client


@pytest.mark.usefixtures("alone")
@pytest.mark.parametrize("keys", ["~*", "~app:*"])
def test_scripts_of_a_restricted_user_run_in_the_core(keys: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.resp.lua.runner.Scripting.invoke", lambda *_: (b"a command ran in Python", b"refused"))
    client = restricted_client(f"{keys} +@all -@dangerous")
    assert client.run("EVAL", COUNT, 2, "app:a", "app:b", "argument") == integer(1)
    assert client.run("EVAL", "return redis.call('incr', 'app:a')", 0) == integer(2)


@pytest.mark.usefixtures("alone")
@pytest.mark.parametrize(
    ("rules", "command"),
    [
        ("~* +@all -set", "set app:a 1"),
        ("~* +@all -time", "time"),
        ("~* +@all resetchannels", "publish channel text"),
        ("~app:* +@all", "set other 1"),
        ("~app:* +@all", "mset app:a 1 other 1"),
        ("~app:* +@all", "del app:a other"),
        ("~app:* +@all", "rename app:a other"),
        ("~app:* %R~other +@all", "set other 1"),
        ("~app:* +eval +dbsize +acl (~other +set)", "set app:a 1"),
    ],
)
def test_commands_in_a_script_need_the_users_permission(rules: str, command: str) -> None:
    client = restricted_client(rules)
    reply = client.run("EVAL", "return redis.call(unpack(ARGV))", 0, *command.split())
    assert reply.startswith(b"-ERR ACL failure in script: ")
    assert b"\r\nlua\r\n" in client.run("ACL", "LOG")
    assert not list(client.session.store.keys())


def test_declared_keys_need_the_users_permission() -> None:
    client = restricted_client("~app:* +@all -eval_ro")
    assert client.run("EVAL", "return 1", 2, "app:a", "other").startswith(b"-NOPERM")
    assert client.run("EVAL", "return 1", 1, "other", "app:a").startswith(b"-NOPERM")
    assert client.run("EVAL_RO", "return 1", 1, "app:a").startswith(b"-NOPERM")
    for count in (2, -1, "x"):
        assert client.run("EVAL", "return 1", count, "app:a").startswith(b"-ERR")


@pytest.mark.usefixtures("alone")
def test_permissions_that_change_during_a_script_apply_to_its_next_command() -> None:
    node = busy_node()
    client = node.client()
    client.send(request("ACL", "SETUSER", "app", "on", "nopass", "~*", "+@all", "-keys") + request("AUTH", "app", "x"))
    client.send(request("ACL", "SETUSER", "reader", "~*", "+@read"))
    assert client.replies() == OK * 3
    client.send(request("EVAL", f"{LONG} return redis.call('incr', 'a')", 0))
    assert node.server.scheduler.suspended
    users = node.server.users
    users.get(b"app").permissions = users.get(b"reader").permissions
    assert finish(node, client)[0].startswith(b"-ERR ACL failure in script: User reader has no permissions to run")
