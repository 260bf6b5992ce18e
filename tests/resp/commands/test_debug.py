"""The DEBUG command: enabled by a setting, and limited to harmless subcommands."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.config import load_settings
from hypercache.resp.commands.server.debug import debug_command
from hypercache.resp.replies import NIL2, OK, bulk
from hypercache.roles.wiring.client_port import debugging
from tests.conftest import free_port
from tests.resp.commands.test_dump_against_redis import VALUES
from tests.resp.exchange import NOW_MS, EngineClient, SocketClient
from tests.storage_tier.servers import redis_server

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture
def client() -> EngineClient:
    client = EngineClient()
    client.slept = []  # type: ignore[attr-defined]
    client.logged = []  # type: ignore[attr-defined]
    debug = debug_command("yes", client.slept.append, client.logged.append)  # type: ignore[attr-defined]
    client.server.table = client.server.table.extended([debug])
    client.connect()
    return client


def test_debug_is_available_only_if_enabled() -> None:
    assert debugging(load_settings("", []).resp) == []
    assert EngineClient().run("DEBUG", "DIGEST").startswith(b"-ERR unknown command 'DEBUG'")
    (debug,) = debugging(load_settings("", ["resp.debug_command=LOCAL"]).resp)
    client = EngineClient()
    client.server.table = client.server.table.extended([debug])
    client.connect()
    for address, allowed in (("127.0.0.1:5", True), ("[::1]:5", True), ("unix:0", True), ("10.0.0.7:5", False), ("?:0", False)):
        client.session.address = address
        assert client.run("DEBUG", "change-repl-id").startswith(OK if allowed else b"-ERR DEBUG command not allowed."), address


def test_scripts_can_call_debug_only_if_redis_would_allow_it() -> None:
    (debug,) = debugging(load_settings("", ["resp.debug_command=local"]).resp)
    client = EngineClient()
    client.server.table = client.server.table.extended([debug])
    client.connect()
    client.session.address = "127.0.0.1:5"
    script = "redis.setresp(3) return redis.call('DEBUG', 'PROTOCOL', 'double').double * 1000"
    assert client.run("EVAL", script, 0).startswith(b"-ERR This Redis command is not allowed from script")
    assert client.run("DEBUG", "SET-DISABLE-DENY-SCRIPTS", 1) == OK
    assert client.run("EVAL", script, 0) == b":3141\r\n"


def test_digests_are_those_of_redis(client: EngineClient, tmp_path: Path) -> None:
    server = redis_server("redis-server", free_port(), tmp_path, "--enable-debug-command", "yes")
    other = SocketClient(server.port)
    try:
        for place, commands in enumerate(VALUES.values()):
            for each in (client, other):
                each.run("SELECT", place % 3)
                for command in commands:
                    each.run(*[f"key:{place}" if part == "K" else part for part in command])
                if place % 2:
                    each.run("PEXPIREAT", f"key:{place}", NOW_MS + 10**9)
        for command in (("DIGEST",), ("DIGEST-VALUE", *[f"key:{place}" for place in range(len(VALUES))])):
            assert client.run("DEBUG", *command) == other.run("DEBUG", *command)
    finally:
        other.close()
        server.stop()


def test_debug_reload_preserves_values(client: EngineClient) -> None:
    for place, commands in enumerate(VALUES.values()):
        for command in commands:
            client.run(*[f"key:{place}" if part == "K" else part for part in command])
    before = client.run("DEBUG", "DIGEST")
    assert client.run("DEBUG", "RELOAD", "NOSAVE") == OK
    assert client.run("DEBUG", "DIGEST") == before
    assert b"only supports" in client.run("DEBUG", "RELOAD", "NOTHING")


def test_keys_expire_only_on_access_with_active_expiry_off(client: EngineClient) -> None:
    client.run("SET", "k", 1, "PX", 5)
    client.run("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    client.now_ms += 10
    client.keyspace.advance(client.now_ms)
    client.keyspace.maintain(lambda: False)
    assert client.run("DBSIZE") == b":1\r\n"
    assert b"encoding:int" in client.run("DEBUG", "OBJECT", "k")
    assert client.run("GET", "k") == NIL2
    assert client.run("DEBUG", "OBJECT", "k") == b"-ERR no such key\r\n"
    client.run("SET", "k", 1, "PX", 5)
    client.run("DEBUG", "SET-ACTIVE-EXPIRE", 1)
    client.keyspace.advance(client.now_ms + 10)
    client.keyspace.maintain(lambda: False)
    assert len(client.keyspace.by_index(0) or ()) == 0


def test_debug_sleep_advances_time_in_a_transaction(client: Any) -> None:
    for command in (("MULTI",), ("SET", "k", 1, "PX", 50), ("DEBUG", "SLEEP", "0.1"), ("GET", "k")):
        client.run(*command)
    assert client.run("EXEC") == b"*3\r\n" + OK + OK + NIL2
    assert client.slept == [0.1]


def test_debug_sleep_does_not_advance_time_in_a_script(client: Any) -> None:
    client.run("DEBUG", "SET-DISABLE-DENY-SCRIPTS", 1)
    script = "redis.call('SET', KEYS[1], 1, 'PX', 50) redis.call('DEBUG', 'SLEEP', 0.1) return redis.call('EXISTS', KEYS[1])"
    assert client.run("EVAL", script, 1, "k") == b":1\r\n"
    assert client.slept == [0.1]


@pytest.mark.parametrize(
    ("command", "answer"),
    [
        (("ERROR", "MINE of my own"), b"-MINE of my own\r\n"),
        (("STRINGMATCH-LEN", "a*", "abc"), b":1\r\n"),
        (("STRINGMATCH-LEN", "a?", "abc"), b":0\r\n"),
        (("QUICKLIST-PACKED-THRESHOLD", "200b"), OK),
        (("QUICKLIST-PACKED-THRESHOLD", "5gb"), b"-ERR argument must be a memory value bigger than 1 and smaller than 4gb\r\n"),
        (("PROTOCOL", "string"), bulk(b"Hello World")),
        (("SEGFAULT",), b"-ERR unknown subcommand or wrong number of arguments for 'SEGFAULT'. Try DEBUG HELP.\r\n"),
        (("OBJECT", "none"), b"-ERR no such key\r\n"),
        (("SLEEP", "long"), b"-ERR value is not a valid float\r\n"),
    ],
)
def test_other_subcommands_match_redis(client: EngineClient, command: tuple[str, ...], answer: bytes) -> None:
    assert client.run("DEBUG", *command) == answer


def test_debug_populate_keeps_existing_keys(client: EngineClient) -> None:
    client.run("SET", "p:1", "mine")
    assert client.run("DEBUG", "POPULATE", 3, "p", 10) == OK
    assert client.run("MGET", "p:0", "p:1", "p:2") == b"*3\r\n" + bulk(b"value:0\0\0\0") + bulk(b"mine") + bulk(b"value:2\0\0\0")
