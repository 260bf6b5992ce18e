"""The ACL rules ``db=``, ``resetdbs`` and ``alldbs``."""

from typing import TYPE_CHECKING

import pytest

from hypercache.net.auth.users_file import UsersFile
from hypercache.resp.execution.refusing_log import RefusingLog
from tests.harness.simulated import SimulatedCluster
from tests.resp.client_port import Door
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from pathlib import Path

OK = b"+OK\r\n"
NIL = b"$-1\r\n"
DENIED = b"-NOPERM No permissions to access database\r\n"


def logged_in(rules: str) -> EngineClient:
    client = EngineClient()
    assert client.run("ACL", "SETUSER", "u", "on", "nopass", *rules.split()) == OK
    client.run("AUTH", "u", "x")
    return client


@pytest.mark.parametrize("keys", ["~*", "~k*"])
@pytest.mark.parametrize(
    "line",
    [
        *("GET k", "SET k v", "MGET k k", "HSET k f v", "DEL k", "WATCH k", "BLPOP k 1", "EVAL x 0", "MOVE k 1", "COPY k k2 DB 1"),
        *("DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "FLUSHDB", "MEMORY USAGE k", "CLUSTER GETKEYSINSLOT 0 1"),
    ],
)
def test_data_commands_are_denied_in_a_forbidden_database(keys: str, line: str) -> None:
    client = logged_in(f"+@all {keys} db=1")
    assert client.run(*line.split()) == DENIED
    assert client.run("PING") == b"+PONG\r\n"
    assert client.run("SELECT", 1) == OK
    assert client.run(*line.split()) != DENIED


@pytest.mark.parametrize(
    "line",
    [
        *("SELECT 0", "SELECT default", "SELECT db3", "SELECT sessions", "MOVE k 0", "COPY k l DB 3", "COPY k l DB 2 DB 3"),
        *("SWAPDB 1 0", "SWAPDB 0 2", "FLUSHALL", "HYPERCACHE.STORE MAP 1 sessions", "HYPERCACHE.STORE DROP sessions"),
    ],
)
def test_commands_cannot_reach_a_forbidden_database(line: str) -> None:
    client = logged_in("+@all ~* db=1,2")
    assert client.raw(b"SELECT 1\r\nSET k v\r\nCOPY k k DB 2\r\nSWAPDB 1 2\r\n") == OK + OK + b":1\r\n" + OK
    assert client.run(*line.split()) == DENIED
    client.run("MULTI")
    assert client.run(*line.split()) == DENIED
    assert client.run("EXEC").startswith(b"-EXECABORT")
    assert client.run("EVAL", "return redis.pcall(unpack(ARGV))", 0, *line.split()).startswith(b"-ERR ")
    assert client.run("GET", "k") == b"$1\r\nv\r\n"


@pytest.mark.medium
def test_each_selector_has_its_own_databases() -> None:
    client = logged_in("+select +multi +exec +eval ~* (+get ~* db=1) (+set ~k* db=2)")
    for _ in range(2):
        for number, may_get, may_set in ((1, True, False), (2, False, True), (0, False, False)):
            client.run("SELECT", number)
            assert (client.run("GET", "none") == NIL, client.run("SET", "k", "v") == OK) == (may_get, may_set)
            assert (client.run("EVAL", "return redis.call('get', 'none')", 0) == NIL) == may_get
    client.run("SELECT", 1)
    script = "redis.call('get', 'k') redis.call('select', 2) return redis.call('get', 'k')"
    assert client.run("EVAL", script, 0).startswith(b"-ERR ACL failure in script")
    script = "redis.call('select', 2) return redis.acl_check_cmd('set', 'k', 'v')"
    assert client.run("EVAL", script, 0) == b":1\r\n"
    client.run("MULTI")
    assert [client.run(*line.split())[:3] for line in ("GET k", "SELECT 2", "SET k v", "GET k")] == [b"+QU"] * 3 + [b"-NO"]


def test_named_store_is_allowed_through_the_numbers_that_are_mapped_to_it() -> None:
    client = logged_in("+@all ~* db=5")
    client.session.store = client.keyspace.by_name("sessions", create=True)
    assert client.run("GET", "k") == DENIED
    client.keyspace.map_databases({3: "sessions", 5: "sessions"}, RefusingLog)
    assert client.run("GET", "k") == NIL
    assert client.run("SELECT", "db5") == DENIED
    client.keyspace.map_databases({3: "sessions"}, RefusingLog)
    assert client.run("GET", "k") == DENIED


def test_changed_rules_apply_to_a_queued_transaction() -> None:
    admin, user = Door(2).clients
    admin.run("ACL", "SETUSER", "u", "on", "nopass", "+@all", "~*", "db=0")
    for line in ("AUTH u x", "MULTI", "SET k v"):
        user.run(*line.split())
    admin.run("ACL", "SETUSER", "u", "db=1")
    assert user.run("EXEC").startswith(b"*1\r\n-NOPERM ACLs rules changed")
    assert admin.run("GET", "k") == NIL
    assert b"$6\r\nreason\r\n$8\r\ndatabase\r\n" in admin.run("ACL", "LOG")


@pytest.mark.medium
def test_forwarded_transactions_and_scripts_are_checked_in_the_database_that_they_select() -> None:
    cluster = SimulatedCluster(2, "cluster.sharding=off")
    number = 3 - cluster.primary()
    rules = "reset on nopass ~* -@all +select +multi +exec +eval (~* -@all +set db={})"
    assert cluster.ask(number, "ACL", "SETUSER", "u", *rules.format("0").split()) == b"OK"
    replies: list[object] = []
    connection = cluster.node(number).client(replies.append)

    def ask(*words: bytes) -> object:
        connection.ask(*words)
        cluster.run(0.1)
        return replies[-1]

    ask(b"AUTH", b"u", b"x")
    assert ask(b"EVAL", b"return redis.call('set', 'a', 1)", b"0") == b"OK"
    assert "ACL failure" in str(ask(b"EVAL", b"redis.call('select', 1) redis.call('set', 'a', 1)", b"0"))
    assert cluster.ask(number, "ACL", "SETUSER", "u", *rules.format("0,1").split()) == b"OK"
    for line in (b"MULTI", b"SET b 1", b"SELECT 1", b"SET b 1"):
        ask(*line.split())
    assert cluster.ask(number, "ACL", "SETUSER", "u", *rules.format("0").split()) == b"OK"
    assert [str(each)[:6] for each in ask(b"EXEC")] == ["b'OK'", "b'OK'", "NOPERM"]
    assert not len(cluster.node(3 - number).keyspace.by_index(1))


@pytest.mark.parametrize(
    ("rules", "listed"),
    [("alldbs", ""), ("db=2,1,2", "db=1,2 "), ("db=1 DB=3", "db=3 "), ("db=1 resetdbs", "resetdbs "), ("db=1 reset", "")],
)
def test_rules_are_listed_so_that_they_can_be_loaded(rules: str, listed: str) -> None:
    client = EngineClient()
    client.run("ACL", "SETUSER", "u", *rules.split())
    assert client.run("ACL", "LIST").endswith(f" resetchannels {listed}-@all\r\n".encode())
    assert (b"databases" in client.run("ACL", "GETUSER", "u")) == bool(listed)


@pytest.mark.parametrize("rule", ["db=", "db=1,", "db=,1", "db=a", "db=1.5", "db=-1", "db=2147483648", "db=" + "9" * 5000], ids=len)
def test_invalid_database_lists_are_refused(rule: str) -> None:
    reason = b"The provided database ID is out of range" if rule[3:].lstrip("-").isdigit() else b"Syntax error"
    assert EngineClient().run("ACL", "SETUSER", "u", rule).endswith(b"': %b\r\n" % reason)


def test_file_that_valkey_saved_loads(tmp_path: Path) -> None:
    path = tmp_path / "users.acl"
    path.write_text(
        "user default on nopass sanitize-payload ~* &* alldbs +@all\n"
        "user u on nopass sanitize-payload ~* resetchannels db=1,2 +@all (~a resetchannels resetdbs -@all +commandlog|get)\n"
    )
    client = EngineClient()
    client.server.users.file = UsersFile(str(path))
    assert client.raw(b"ACL LOAD\r\nAUTH u x\r\nGET k\r\nSELECT 2\r\nGET k\r\n") == OK + OK + DENIED + OK + NIL


def test_blocked_client_is_released_when_it_loses_its_database() -> None:
    cluster = SimulatedCluster(1)
    server = cluster.node(1).server
    server.users.take({"u": b"on nopass ~* +@all db=0"})
    replies: list[object] = []
    connection = cluster.node(1).client(replies.append)
    connection.ask(b"AUTH", b"u", b"x")
    connection.ask(b"BLPOP", b"k", b"0")
    server.users.take({"u": b"on nopass ~* +@all db=1"})
    cluster.wait(lambda: len(replies) == 2)
    assert str(replies[-1]) == "NOPERM No permissions to access database"


def test_database_beyond_the_local_count_is_denied_because_the_primary_may_have_it() -> None:
    client = logged_in("+@all ~* db=0")
    beyond = client.keyspace.databases
    assert client.run("SELECT", beyond) == b"-ERR DB index is out of range\r\n"
    assert client.run("MOVE", "k", beyond) == client.run("COPY", "k", "l", "DB", beyond) == DENIED
    assert client.raw(b"MULTI\r\nSELECT %d\r\nGET k\r\n" % beyond) == OK + b"+QUEUED\r\n" + DENIED
