"""``hypercache import``, ``backup``, ``restore`` and ``export`` between one node and Redis."""

import contextlib
import socket
import stat

import pytest
import redis
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.errors import TransferError
from hypercache.transfer.connection import Connection, Server, pack
from hypercache.transfer.psync.replica import Replica
from hypercache.transfer.rdb_file import BACKUP_HEADER, DATABASE_FIELD, STORE_FIELD, RdbWriter
from hypercache.transfer.report import Report
from tests.conftest import free_port, program, redis_server, wait_until
from tests.transfer.data import FAR, connect, contents, fill, hypercache

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture
def port(node):
    wipe(node.resp_port)
    return node.resp_port


@pytest.fixture
def source(tmp_path):
    with redis_server(program("redis-server", "redis-server"), tmp_path, "--repl-diskless-sync-delay", "0") as port:
        fill(port)
        yield port


def wipe(port):
    run = connect(port).execute_command
    with contextlib.suppress(redis.ResponseError):
        run("HYPERCACHE.STORE", "UNMAP", 7)
    run("HYPERCACHE.STORE", "SET", 3, "SHARDING", "off")
    if b"accounts" in run("HYPERCACHE.STORE", "LIST"):
        run("HYPERCACHE.STORE", "DROP", "accounts")
    run("FLUSHALL")
    run("FUNCTION", "FLUSH")
    run("ACL", "DELUSER", "reader")


def aof(path, *commands, tail=b""):
    path.write_bytes(b"".join(pack(*each.split()) for each in commands) + tail)
    return path


def test_rdb_file_is_imported_with_all_databases_ttls_and_functions(port, source, tmp_path):
    connect(source).execute_command("SAVE")
    result = hypercache(port, "import", tmp_path / "dump.rdb")
    assert contents(port) == contents(source)
    assert result["keys"] == len(contents(source))
    assert connect(port).execute_command("FCALL", "hello", 0) == b"hello"


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_running_server_is_imported(port, source, diskless):
    connect(source).execute_command("CONFIG", "SET", "repl-diskless-sync", diskless)
    assert hypercache(port, "import", "--from", f"redis://127.0.0.1:{source}")["notes"] == []
    assert contents(port) == contents(source)


def test_server_that_refuses_replicas_is_read_key_by_key(port, source):
    connect(source).execute_command("ACL", "SETUSER", "default", "-psync")
    options = "--follow", "--changes", "psync"
    assert "use a user with +psync" in hypercache(port, "import", "--from", f"127.0.0.1:{source}", *options, status=1)
    assert "refused PSYNC" in hypercache(port, "import", "--from", f"127.0.0.1:{source}")["notes"][0]
    assert contents(port) == contents(source)


def test_data_directory_is_imported_from_its_aof(port, source, tmp_path):
    run = connect(source).execute_command
    run("SAVE")
    run("CONFIG", "SET", "appendonly", "yes", "appendfsync", "always", "aof-timestamp-enabled", "yes")
    wait_until(lambda: b"aof_rewrite_in_progress:0" in run("INFO") and b"aof_rewrite_scheduled:0" in run("INFO"))
    run("EVAL", "redis.call('INCR', 'int') redis.call('SPOP', 'set3') redis.call('EXPIRE', 'list3', 9999)", 0)
    run("MOVE", "wide", 3)
    hypercache(port, "import", tmp_path)
    assert contents(port) == contents(source)


def test_key_in_an_aof_does_not_expire_before_its_ttl_is_extended(port, tmp_path):
    commands = ["HSET session a 1", "PEXPIREAT session 1000", "HSET session b 2", f"PEXPIREAT session {FAR}"]
    result = hypercache(port, "import", aof(tmp_path / "a.aof", *commands, "SET counter 1 PXAT 1000", "INCR counter"))
    assert contents(port) == {(0, b"session"): (b"hash", FAR, {b"a": b"1", b"b": b"2"})}
    assert (result["keys"], result["expired_keys"]) == (1, 1)


def test_incomplete_end_of_an_aof_is_ignored_and_reported(port, tmp_path):
    result = hypercache(port, "import", aof(tmp_path / "a.aof", "SET a 1", "MULTI", "SET b 2", tail=b"*3\r\n$3\r\nSE"))
    assert list(contents(port)) == [(0, b"a")]
    assert ["incomplete command" in result["notes"][0], "incomplete transaction" in result["notes"][1]] == [True, True]


def test_unknown_commands_in_an_aof_are_listed(port, tmp_path):
    result = hypercache(port, "import", aof(tmp_path / "a.aof", "TS.ADD doc 1 1", "SET a 1"), status=3)
    assert [(each["count"], each["examples"]) for each in result["omitted"]] == [(1, ["doc"])]
    assert list(contents(port)) == [(0, b"a")]


def test_flushall_in_an_aof_spares_named_stores(port, tmp_path):
    connect(port).execute_command("HYPERCACHE.STORE", "CREATE", "accounts")
    connect(port, "accounts").execute_command("SET", "mine", 1)
    hypercache(port, "import", aof(tmp_path / "a.aof", "SELECT 3", "SET a 1", "FLUSHALL"))
    assert list(contents(port, (0, 3, "accounts"))) == [("accounts", b"mine")]


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (b"", "neither an RDB nor an AOF"),
        (b"\x1f\x8b\x08", "decompress it first"),
        (pack("SET", "a", 1) + b"garbage\r\n" + pack("SET", "b", 1), "damaged near byte 27"),
        (b"REDIS0009\xfe\0\0\1a\1b\0\1c", "truncated"),
    ],
)
def test_bad_file_is_refused_before_anything_is_written(port, tmp_path, content, error):
    (tmp_path / "file").write_bytes(content)
    assert error in hypercache(port, "import", tmp_path / "file", status=1)
    assert contents(port) == {}


def test_keys_in_the_target_are_overwritten_only_with_merge(port, tmp_path):
    connect(port, 3).execute_command("MSET", "a", "old", "b", "old")
    file = aof(tmp_path / "a.aof", "SELECT 3", "SET a new")
    assert "database 3" in hypercache(port, "import", file, status=1)
    hypercache(port, "import", file, "--merge")
    assert connect(port, 3).execute_command("MGET", "a", "b") == [b"new", b"old"]


@pytest.mark.parametrize("command", ["RPUSH queue job", "flushall", "FLUSHDB", "SWAPDB 0 3", "RENAME new queue", "SET queue 1 NX"])
def test_aof_that_would_change_the_keys_of_the_target_is_not_merged(port, tmp_path, command):
    connect(port, 3).execute_command("RPUSH", "queue", "job")
    before, file = contents(port), aof(tmp_path / "a.aof", "RPUSH queue other", "SELECT 3", "SET new 1", command)
    assert "merge an RDB file instead" in hypercache(port, "import", file, "--merge", status=1)
    assert contents(port) == before


def test_flush_at_a_followed_server_spares_the_keys_of_a_merge(port, source):
    connect(port).execute_command("SET", "mine", 1)
    with Connection(Server(f"127.0.0.1:{port}")) as target:
        replica = Replica(Server(f"127.0.0.1:{source}"), target, Report())
        with contextlib.closing(replica):
            replica.copy(merge=True, follows=True)
            connect(source).execute_command("FLUSHALL")
            with pytest.raises(TransferError, match="the source ran FLUSHALL"):
                replica.follow(lambda *_: None, lambda: True)
    assert connect(port).execute_command("GET", "mine") == b"1"


def test_data_that_the_source_user_may_not_read_is_not_skipped_silently(port, source):
    run, arguments = connect(source).execute_command, ("import", "--from", f"127.0.0.1:{source}", "--merge")
    run("ACL", "SETUSER", "default", "-psync", "-function")
    assert "functions could not be read" in hypercache(port, *arguments, status=3)["omitted"][0]["reason"]
    run("ACL", "SETUSER", "default", "-select")
    assert "refused SELECT 3" in hypercache(port, *arguments, status=1)


def test_missing_server_or_file_gets_one_line(port, tmp_path):
    assert "Connection refused" in hypercache(free_port(), "backup", tmp_path / "b", status=1)
    assert "No such file" in hypercache(port, "restore", tmp_path / "b", status=1)


def fill_cluster(port):
    fill(port)
    run = connect(port).execute_command
    run("HSETEX", "fields", "PXAT", FAR, "FIELDS", 1, "a", 1)
    run("HYPERCACHE.STORE", "CREATE", "accounts", "LEVEL", "raft", "MAXMEMORY", "64mb")
    run("ACL", "SETUSER", "reader", "on", ">secret", "~key:*", "+@all", "(~other:* +get)")
    connect(port, "accounts").execute_command("HSET", "ada", "balance", 5)


@pytest.mark.medium
def test_backup_restores_the_limits_of_a_database_and_gives_no_key_a_ttl(start_node, tmp_path):
    port, file = start_node().resp_port, tmp_path / "backup"
    run = connect(port, 3).execute_command
    run("SET", "lasting", 1)
    run("HYPERCACHE.STORE", "SET", 3, "MAXMEMORY", "1mb", "TTL", 900_000)
    hypercache(port, "backup", file)
    for options in (("EVICTION", "lru"), ("MAXMEMORY", 0, "TTL", 0)):
        run("FLUSHALL")
        run("HYPERCACHE.STORE", "SET", 3, *options)
        hypercache(port, "restore", file)
        assert run("HYPERCACHE.STORE", "INFO", 3)[-6:] == [b"maxmemory", 1 << 20, b"eviction", b"default", b"ttl", 900_000]
        assert run("PTTL", "lasting") == -1


def test_backup_restores_stores_definitions_users_and_functions(port, tmp_path):
    def state():
        run = connect(port).execute_command
        definition = run("HYPERCACHE.STORE", "INFO", "accounts")[:14], run("HYPERCACHE.STORE", "INFO", 3)[:6]
        fields = run("HPEXPIRETIME", "fields", "FIELDS", 1, "a")
        return contents(port, (0, 3, 7, "accounts")), definition, fields, run("ACL", "LIST"), run("FUNCTION", "LIST", "WITHCODE")

    fill_cluster(port)
    connect(port).execute_command("HYPERCACHE.STORE", "MAP", 7, "accounts")
    connect(port).execute_command("HYPERCACHE.STORE", "SET", 3, "SHARDING", "on")
    before, file = state(), tmp_path / "backup"
    assert hypercache(port, "backup", file)["keys"] == len(contents(port, (0, 3, "accounts")))
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert "pass --merge" in hypercache(port, "restore", file, status=1)
    assert "use hypercache restore" in hypercache(port, "import", file, status=1)
    wipe(port)
    data = file.read_bytes()
    for damaged in (data[:-1], data[:-8] + bytes(8), data[:-100] + bytes((data[-100] ^ 1,)) + data[-99:], data + b"\n"):
        (tmp_path / "damaged").write_bytes(damaged)
        hypercache(port, "restore", tmp_path / "damaged", status=1)
        assert contents(port) == {}
    hypercache(port, "restore", file)
    assert state() == before


def test_restore_clears_the_database_rules_of_an_existing_user(port, tmp_path):
    run = connect(port).execute_command
    run("ACL", "SETUSER", "app", "on", "~*", "+get")
    saved = run("ACL", "LIST")
    hypercache(port, "backup", tmp_path / "backup")
    run("ACL", "SETUSER", "app", "db=1")
    hypercache(port, "restore", tmp_path / "backup")
    assert run("ACL", "LIST") == saved
    run("ACL", "DELUSER", "app")


@pytest.mark.parametrize("job", ["backup", "export"])
def test_server_without_snapshots_is_refused(port, tmp_path, monkeypatch, job):
    monkeypatch.setattr("hypercache.transfer.backups.snapshot._COMMAND", "HYPERCACHE.MISSING")
    assert "cannot read the store: ERR unknown command" in hypercache(port, job, tmp_path / "file", status=1)
    assert not (tmp_path / "file").exists()


def test_keys_of_a_database_whose_number_is_mapped_are_saved(port, tmp_path):
    run = connect(port).execute_command
    connect(port, 7).execute_command("SET", "former", 1)
    run("HYPERCACHE.STORE", "CREATE", "accounts")
    run("HYPERCACHE.STORE", "MAP", 7, "accounts")
    connect(port, 7).execute_command("SET", "current", 1)
    assert hypercache(port, "export", tmp_path / "dump.rdb")["notes"] == ["store db7 is database 0"]
    assert hypercache(port, "backup", tmp_path / "backup")["keys"] == 2
    wipe(port)
    hypercache(port, "restore", tmp_path / "backup")
    assert sorted(contents(port, ("accounts", "db7"))) == [("accounts", b"current"), ("db7", b"former")]


def test_restore_creates_a_store_that_the_settings_map(port, start_node, tmp_path):
    connect(port).execute_command("HYPERCACHE.STORE", "CREATE", "accounts", "LEVEL", "raft")
    connect(port).execute_command("HYPERCACHE.STORE", "MAP", 7, "accounts")
    connect(port, 7).execute_command("SET", "ada", 1)
    hypercache(port, "backup", tmp_path / "backup")
    target = start_node("--set", "resp.stores=7=accounts").resp_port
    hypercache(target, "restore", tmp_path / "backup")
    assert connect(target, 7).execute_command("GET", "ada") == b"1"


def test_restore_gives_persistent_keys_no_default_ttl(port, tmp_path):
    connect(port).execute_command("HYPERCACHE.STORE", "CREATE", "accounts", "TTL", 600_000)
    for command in ("SET string 1", "PERSIST string", "HSET hash a 1", "PERSIST hash", "SET volatile 1", "SADD set 1"):
        connect(port, "accounts").execute_command(*command.split())
    before = contents(port, ("accounts",))
    hypercache(port, "backup", tmp_path / "backup")
    wipe(port)
    hypercache(port, "restore", tmp_path / "backup")
    assert contents(port, ("accounts",)) == before


def test_restore_never_removes_the_password_of_the_default_user(port, tmp_path, monkeypatch):
    hypercache(port, "backup", tmp_path / "backup")
    admin = connect(port)
    admin.execute_command("ACL", "SETUSER", "default", ">secret")
    try:
        assert "requires a password" in hypercache(port, "restore", tmp_path / "backup", status=1)
        monkeypatch.setenv("REDISCLI_AUTH", "secret")
        assert "default user was not restored" in hypercache(port, "restore", tmp_path / "backup")["notes"][0]
        with pytest.raises(redis.AuthenticationError):
            connect(port)
    finally:
        admin.execute_command("ACL", "SETUSER", "default", "nopass")


def test_restore_brings_no_replaced_password_of_the_default_user_back(port, tmp_path, monkeypatch):
    admin = connect(port)
    try:
        for password, command in (("old", "backup"), ("new", "restore")):
            admin.execute_command("ACL", "SETUSER", "default", "resetpass", f">{password}")
            monkeypatch.setenv("REDISCLI_AUTH", password)
            hypercache(port, command, tmp_path / "backup")
        with redis.Redis(port=port, password="new") as client:
            assert client.ping()
        with redis.Redis(port=port, password="old") as client, pytest.raises(redis.AuthenticationError):
            client.ping()
    finally:
        admin.execute_command("ACL", "SETUSER", "default", "nopass")


def test_backup_passes_through_standard_output_and_input(port):
    fill(port)
    before, url = contents(port), ("--url", f"redis://127.0.0.1:{port}")
    saved = CliRunner().invoke(main, ["backup", "-", *url])
    assert saved.stderr.startswith("saved in")
    wipe(port)
    truncated = CliRunner().invoke(main, ["restore", "-", *url], input=saved.stdout_bytes[:-20])
    assert "standard input is truncated" in truncated.stderr
    assert contents(port) == {}
    assert CliRunner().invoke(main, ["restore", "-", *url], input=saved.stdout_bytes).exit_code == 0
    assert contents(port) == before


def test_backup_is_verified_without_a_cluster(port, tmp_path):
    fill_cluster(port)
    file = tmp_path / "backup"
    saved = hypercache(port, "backup", file)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        verified = hypercache(closed.getsockname()[1], "backup", "--verify", file)
    assert [verified[each] for each in ("keys", "users", "function_libraries")] == [saved["keys"], 2, 1]
    assert verified["notes"][1:] == ["store db3; keys: 300", "store accounts; keys: 1"]
    file.write_bytes(file.read_bytes()[:-8] + bytes(8))
    assert "damaged" in hypercache(port, "backup", "--verify", file, status=1)


def test_restore_of_some_stores_leaves_the_rest_alone(port, tmp_path):
    fill_cluster(port)
    run, file = connect(port).execute_command, tmp_path / "backup"
    run("HYPERCACHE.STORE", "MAP", 7, "accounts")
    run("HYPERCACHE.STORE", "SET", 3, "SHARDING", "on")
    before = contents(port, (3, "accounts"))
    hypercache(port, "backup", file)
    wipe(port)
    run("SET", "mine", 1)
    assert "has no store typo; it has default, db3, accounts" in hypercache(port, "restore", file, "--store", "typo", status=1)
    assert "pass --merge" in hypercache(port, "restore", file, "--store", 0, status=1)
    assert "MAP 7 accounts" in hypercache(port, "restore", file, "--store", 3, "--store", 7)["notes"][0]
    assert contents(port, (3, 7, "accounts")) == before
    assert b"on" in run("HYPERCACHE.STORE", "INFO", 3)
    assert (run("KEYS", "*"), run("FUNCTION", "LIST"), run("ACL", "USERS")) == ([b"mine"], [], [b"default"])


def test_stores_that_had_the_mode_auto_are_restored_unsharded(port, tmp_path):
    run = connect(port).execute_command
    run("HYPERCACHE.STORE", "SET", 3, "SHARDING", "on")
    with (tmp_path / "backup").open("wb") as file:
        writer = RdbWriter(file, BACKUP_HEADER)
        writer.field(STORE_FIELD, b"accounts LEVEL async SHARDING auto")
        writer.field(DATABASE_FIELD, b"USED db3 CROSS-SLOT")
        writer.finish()
    hypercache(port, "restore", tmp_path / "backup")
    assert all(b"off" in run("HYPERCACHE.STORE", "INFO", store) for store in (3, "accounts"))


def test_user_with_a_key_pattern_cannot_dump_slots(port):
    fill_cluster(port)
    with pytest.raises(redis.exceptions.NoPermissionError):
        connect(port, username="reader", password="secret").execute_command("HYPERCACHE.DUMPSLOTS", 0, 16384)
    with pytest.raises(redis.exceptions.NoPermissionError):
        connect(port, username="reader", password="secret").execute_command("HYPERCACHE.SNAPSHOT", "OPEN")


def test_redis_loads_an_export(port, tmp_path):
    fill_cluster(port)
    result = hypercache(port, "export", tmp_path / "dump.rdb", "--exclude", "field-ttls")
    assert result["notes"] == ["store accounts is database 1"]
    assert result["excluded_field-ttls"] == 1
    with redis_server(program("redis-server", "redis-server"), tmp_path) as loaded:
        assert contents(loaded) == contents(port)
        assert list(contents(loaded, (1,)).values()) == list(contents(port, ("accounts",)).values())
        assert connect(loaded).execute_command("FCALL", "hello", 0) == b"hello"


def test_node_warns_of_redis_files_in_its_data_directory(start_node, tmp_path):
    (tmp_path / "node0" / "data").mkdir(parents=True)
    (tmp_path / "node0" / "data" / "dump.rdb").touch()
    assert f"hypercache import {tmp_path}/node0/data/dump.rdb" in start_node().log.read_text()
