"""``hypercache export --for`` keeps what the server can load, and fails for other data unless that is excluded."""

import subprocess

import pytest

from hypercache.transfer.backups.export import version_for
from tests.conftest import newer_server, program, redis_server
from tests.transfer.data import FAR, connect, contents, fill, hypercache


@pytest.mark.parametrize(
    ("version", "servers"),
    [
        (10, ["redis-7", "redis-7.2.11", "valkey-7.2", "valkey-8.1"]),
        (12, ["redis-7.4", "redis-7.10", "redis8", " Redis v8.8.0"]),
        (80, ["valkey-9", "Valkey 9.1.2", "valkey:10"]),
    ],
)
def test_server_gets_the_oldest_format_that_has_all_its_features(version, servers):
    assert set(map(version_for, servers)) == {version}


@pytest.mark.parametrize("server", ["", "redis", "7.4", "redis-6.2", "keydb-7"])
def test_server_that_is_too_old_or_unclear_is_refused(server):
    with pytest.raises(ValueError, match=r"give the server and its version|requires Redis 7\.0"):
        version_for(server)


@pytest.mark.trial
@pytest.mark.parametrize(("name", "server"), [("Redis", "redis-7.4"), ("Valkey", "valkey-9"), ("", "valkey-8.1")])
def test_server_starts_on_the_file_with_the_ttls_of_fields(start_node, tmp_path, name, server):
    port = start_node().resp_port
    fill(port)
    for key in ("hash3", "hash700"):
        connect(port).execute_command("HPEXPIREAT", key, FAR + 5000, "FIELDS", 1, "member-1")
        connect(port).execute_command("HPEXPIREAT", key, FAR, "FIELDS", 1, "member-2")
    hypercache(port, "export", tmp_path / "dump.rdb", "--for", server, *(() if name else ("--exclude", "field-ttls")))
    with redis_server(newer_server(name) if name else program("redis-server", "redis-server"), tmp_path) as loaded:
        assert contents(loaded) == contents(port)
        for key in ("hash3", "hash700") if name else ():
            fields = (f"member-{i}" for i in range(3))
            assert connect(loaded).execute_command("HPEXPIRETIME", key, "FIELDS", 3, *fields) == [-1, FAR + 5000, FAR]


@pytest.mark.trial
def test_export_fails_for_each_kind_of_data_that_it_cannot_hold_until_that_is_excluded(start_node, tmp_path):
    port, file = start_node().resp_port, tmp_path / "dump.rdb"
    commands = {
        "indexes": ("FT.CREATE", "idx", "SCHEMA", "t", "TEXT"),
        "functions": ("FUNCTION", "LOAD", "#!lua name=jumps\nredis.register_function('f', function() goto done ::done:: end)"),
        "tags": ("SET", "tagged", "v", "TAGS", 1, "t"),
        "field-ttls": ("HSETEX", "fields", "PXAT", FAR, "FIELDS", 1, "f", "v"),
        "filters": ("BF.ADD", "filter", "a"),
    }
    options = ["--for", "valkey-8.1"]
    connect(port).execute_command("JSON.SET", "document", "$", "1")
    for kind, command in commands.items():
        connect(port).execute_command(*command)
        assert hypercache(port, "export", file, *options, status=1).endswith(f"add --exclude {kind}")
        assert not file.exists()
        options += ["--exclude", kind]
    assert hypercache(port, "export", file, *options, "--exclude", "json")["keys"] == 2
    with redis_server(program("redis-server", "redis-server"), tmp_path) as loaded:
        assert sorted(connect(loaded).execute_command("KEYS", "*")) == [b"fields", b"tagged"]


@pytest.mark.trial
def test_filters_are_exported_and_imported(start_node, tmp_path):
    port, file = start_node().resp_port, tmp_path / "dump.rdb"
    run = connect(port).execute_command
    for family in ("BF", "CF"):
        run(f"{family}.ADD", family, "a")
    assert hypercache(port, "export", file)["keys"] == 2
    subprocess.run([program("redis-check-rdb", "redis-tools"), file], check=True, capture_output=True)
    run("FLUSHALL")
    hypercache(port, "import", file)
    assert [run(f"{family}.MEXISTS", family, "a", "b") for family in ("BF", "CF")] == [[1, 0]] * 2
