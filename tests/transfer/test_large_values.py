"""Values that exceed the limit of a command or a reply pass through backup, restore, export and import."""

import pytest
import redis

from tests.conftest import program, redis_server
from tests.transfer.data import FAR, connect, contents, fill, hypercache

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.mark.parametrize("level", ["async", "quorum", "raft"])
def test_values_above_the_limits_are_saved_and_restored(start_node, tmp_path, level):
    port = start_node("--set", "resp.value_max=1mb", "--set", "resp.output_max=2mb").resp_port
    connect(port).execute_command("HYPERCACHE.STORE", "CREATE", "large", "LEVEL", level, "TTL", 9_000_000)
    run = connect(port, "large").execute_command
    batches = [[b"%01024d" % i for i in range(first, first + 500)] for first in range(0, 9000, 500)]
    for batch in batches:
        run("RPUSH", "a}{", *batch)
    run("PERSIST", "a}{")
    run("SET", "", bytes(1 << 20), "PXAT", FAR, "TAGS", 1, "tag")
    assert hypercache(port, "backup", tmp_path / "backup")["keys"] == 2
    assert hypercache(port, "export", tmp_path / "export", "--exclude", "tags")["keys"] == 2
    run("FLUSHDB")
    assert hypercache(port, "restore", tmp_path / "backup")["keys"] == 2
    assert [run("LRANGE", "a}{", first, first + 499) for first in range(0, 9000, 500)] == batches
    assert (run("DBSIZE"), run("TTL", "a}{"), run("PEXPIRETIME", ""), run("GET", "")) == (2, -1, FAR, bytes(1 << 20))
    assert run("HYPERCACHE.TAG", "INVALIDATE", "tag") == 1


def test_every_type_is_imported_in_parts(start_node, tmp_path):
    port = start_node("--set", "resp.value_max=2kb").resp_port
    with redis_server(program("redis-server", "redis-server"), tmp_path) as source:
        fill(source)
        connect(source).execute_command("PEXPIREAT", "packed", FAR)
        connect(source).execute_command("SAVE")
        expected = contents(source)
    hypercache(port, "import", tmp_path / "dump.rdb")
    assert contents(port) == expected
    assert hypercache(port, "backup", tmp_path / "backup")["keys"] == len(expected)


def test_value_that_redis_as_the_target_would_refuse_is_listed(tmp_path):
    (tmp_path / "target").mkdir()
    binary = program("redis-server", "redis-server")
    with redis_server(binary, tmp_path, "--rdbcompression", "no") as source:
        connect(source).execute_command("MSET", "small", 1, "large", bytes(2 << 20))
        connect(source).execute_command("SAVE")
    with redis_server(binary, tmp_path / "target", "--proto-max-bulk-len", "1mb") as target:
        (omitted,) = hypercache(target, "import", tmp_path / "dump.rdb", status=3)["omitted"]
        assert connect(target).execute_command("KEYS", "*") == [b"small"]
    assert (omitted["reason"], omitted["count"]) == ("the value is larger than the target's proto-max-bulk-len", 1)


def test_key_keeps_its_value_until_all_parts_are_intact(start_node):
    run = connect(start_node().resp_port).execute_command
    run("SET", "k", "new" * 50)
    dump = run("DUMP", "k")
    run("MSET", "k", "old", "{k}1", dump[64:100], "{k}2", dump[100:])
    for parts, error in (("2 {k}1 {k}3", "NOPART"), ("2 {k}2 {k}1", "checksum"), ("9 {k}1", "numkeys"), ("1 k", "differ")):
        with pytest.raises(redis.ResponseError, match=error):
            run("HYPERCACHE.RESTOREPARTS", "k", 0, dump[:64], *parts.split(), "REPLACE")
        assert run("GET", "k") == b"old"
    run("HYPERCACHE.RESTOREPARTS", "k", 0, dump[:64], 2, "{k}1", "{k}2", "REPLACE")
    assert (run("GET", "k"), run("DBSIZE")) == (b"new" * 50, 1)
