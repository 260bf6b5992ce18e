"""Values with the extreme values of each number reach real servers, and come back, in each format."""

import pytest
import redis

from hypercache.core.dumps import crc64
from hypercache.values import rdb
from hypercache.values.expiring_hashes import ExpiringHash
from tests.conftest import wait_until
from tests.external_replicas.servers import RELEASES, ask, quiet_client, replica_servers
from tests.harness.processes import ProcessCluster
from tests.transfer.data import FAR, contents, hypercache

pytestmark = [pytest.mark.process, pytest.mark.slow]

INT64_MAX, UINT64_MAX = 2**63 - 1, 2**64 - 1
LAST = f"{UINT64_MAX}-{UINT64_MAX}"
INTEGERS = [sign * 2**bits + step for bits in (7, 12, 15, 23, 31, 63, 64) for sign in (1, -1) for step in (-1, 0)]
SCORES = ["inf", "-inf", "5e-324", "1.7976931348623157e308", "-1.7976931348623157e308", *INTEGERS]
LENGTHS = [0, 63, 64, 125, 126, 4095, 4096, 16377, 16379, 16383, 16384, 65535, 65536]
ID_PARTS = (0, 1, INT64_MAX, INT64_MAX + 1, INT64_MAX + 2, UINT64_MAX)
IDS = [f"{ms}-{number}" for ms in ID_PARTS for number in ID_PARTS][1:]


def write_extremes(port):
    """Write each value in a small and a large encoding. The numbers are valid for HyperCache and for each server."""
    with quiet_client(port) as client:
        run = client.execute_command
        for name, texts in {"integers": INTEGERS[:-8], "numbers": INTEGERS, "lengths": ["x" * each for each in LENGTHS]}.items():
            run("MSET", *(word for index, text in enumerate(texts) for word in (f"{name}:{index}", text)))
            run("RPUSH", f"list:{name}", *texts)
            run("SADD", f"set:{name}", *texts)
            run("HSET", f"hash:{name}", *(word for text in texts for word in (text, text)))
            run("ZADD", f"zset:{name}", *(word for pair in zip(SCORES, texts, strict=False) for word in pair))
            for index, text in enumerate(texts, 1):
                run("XADD", f"stream:{name}", index, text, text)
        run("SADD", "intset", INT64_MAX, -INT64_MAX - 1)
        for deadline in (2**42, 2**46, 2**48, 2**53 + 1, INT64_MAX):
            run("SET", f"string:{deadline}", "v", "PXAT", deadline)
            run("RPUSH", f"list:{deadline}", "v")
            run("PEXPIREAT", f"list:{deadline}", deadline)
        for start, first in enumerate(IDS):
            for entry in IDS[start:]:
                run("XADD", f"ids:{first}", entry, "f", "v")
        run("XADD", "wide", 1, *range(70_000))
        for key in ("ids:0-1", f"ids:{LAST}"):
            run("XSETID", key, LAST, "ENTRIESADDED", INT64_MAX, "MAXDELETEDID", LAST)
            run("XGROUP", "CREATE", key, "last", LAST, "ENTRIESREAD", INT64_MAX)
            run("XGROUP", "CREATE", key, "first", 0, "ENTRIESREAD", 0)
            run("XCLAIM", key, "first", "c", 0, *IDS, "FORCE", "TIME", 0, "RETRYCOUNT", INT64_MAX)
            run("XCLAIM", key, "last", "c", 0, LAST, "FORCE", "RETRYCOUNT", 0)


def write_unportable_streams(port):
    """Write streams with the strings that Redis 8.8 and Valkey 9.1 encode differently than their predecessors."""
    with quiet_client(port) as client:
        run = client.execute_command
        run("XADD", "unportable:field", 1, "x" * 16378, "v")
        run("PEXPIREAT", "unportable:field", FAR)
        for index, length in enumerate((5000, 1, 16378, 1, 2097146, 1, 1), 1):
            run("XADD", "unportable:value", index, "f", "x" * length, "g", "y")
        run("XGROUP", "CREATE", "unportable:value", "g", 0)
        run("XREADGROUP", "GROUP", "g", "c", "STREAMS", "unportable:value", ">")
        run("XDEL", "unportable:value", 4, 7)


def state(port):
    """Return the `contents`, and the numbers of each stream and its groups."""
    found = contents(port, (0,))
    with quiet_client(port) as client:
        for key in [key for (_, key), (kind, *_) in found.items() if kind == b"stream"]:
            flat = client.execute_command("XINFO", "STREAM", key)
            fields = dict(zip(flat[::2], flat[1::2], strict=True))
            found[key] = [fields[name] for name in (b"last-generated-id", b"max-deleted-entry-id", b"entries-added", b"last-entry")]
            found[key] += [group[:10] for group in client.execute_command("XINFO", "GROUPS", key)]
    return found


def assert_state(port, expected):
    found = state(port)
    assert not [key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key)]


def copy_by_dump(source, target):
    with quiet_client(source) as reader, quiet_client(target) as writer:
        for key in reader.execute_command("KEYS", "*"):
            deadline, dump = (reader.execute_command(name, key) for name in ("PEXPIRETIME", "DUMP"))
            writer.execute_command("RESTORE", key, max(0, deadline), dump, "ABSTTL")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("extremes"), "resp.replica_exclude=field-ttls") as cluster:
        port = cluster.add().resp_at
        cluster.wait_ready(1)
        yield port


@pytest.fixture
def port(node):
    ask(node, "FLUSHALL")
    return node


@pytest.fixture
def replicas(tmp_path):
    with replica_servers(tmp_path, "--sanitize-dump-payload", "yes", needs_newer=False) as servers:
        yield servers


@pytest.mark.parametrize("is_streamed", [False, True], ids=["full copy", "stream"])
def test_replicas_get_extreme_values(port, replicas, is_streamed):
    if is_streamed:
        replicas.follow(port)
    write_extremes(port)
    write_unportable_streams(port)
    if not is_streamed:
        replicas.follow(port)
    ask(port, "XADD", "unportable:value", 9, "f", "x" * 16378)
    ask(port, "SET", "last", "")
    wait_until(lambda: all(replicas.ask("EXISTS", "last")))
    replicas.wait_in_sync()
    expected = state(port)
    for each in replicas:
        each.assert_no_errors()
        assert_state(each.port, expected)


def test_servers_start_on_an_export_with_extreme_values(port, replicas):
    write_extremes(port)
    write_unportable_streams(port)
    expected = state(port)
    for each in replicas:
        each.load_export(port, "--for", RELEASES[each.name])
        assert_state(each.port, expected)


def test_export_for_any_server_fails_for_the_streams_that_would_abort_some(port, replicas):
    ask(port, "XADD", "similar", 1, "f", b"\xf0" + (16378).to_bytes(4, "little"))
    replicas[0].load_export(port)
    write_unportable_streams(port)
    assert "name the server with --for" in replicas[0].load_export(port, status=1)
    assert replicas[0].ask("KEYS", "*") == [b"similar"]


def test_servers_restore_dumps_with_extreme_values(port, replicas):
    write_extremes(port)
    expected = state(port)
    for each in replicas:
        copy_by_dump(port, each.port)
        assert_state(each.port, expected)


def test_dumps_and_files_of_servers_with_extreme_values_are_read(port, replicas):
    for each in replicas:
        write_extremes(each.port)
        write_unportable_streams(each.port)
        each.ask("SAVE")
        expected = state(each.port)
        copy_by_dump(each.port, port)
        assert_state(port, expected)
        ask(port, "FLUSHALL")
        hypercache(port, "import", each.directory / "dump.rdb")
        assert_state(port, expected)
        ask(port, "FLUSHALL")


def test_field_ttl_of_valkey_is_shortened_to_the_latest_that_redis_accepts(port, replicas):
    value = ExpiringHash([(b"f", b"v"), (b"g", b"v")], {b"f": INT64_MAX, b"g": FAR})
    ask(port, "RESTORE", "hash", 0, rdb.with_footer(rdb.encode_valkey_hash(value), crc64, rdb.VALKEY_VERSION))
    replicas.follow(port)
    replicas.wait_in_sync()
    for each in replicas[1:]:
        expected = [INT64_MAX if each.name == "valkey" else 2**46 - 1, FAR]
        assert each.ask("HPEXPIRETIME", "hash", "FIELDS", 2, "f", "g") == expected
        each.load_export(port, "--for", RELEASES[each.name])
        assert each.ask("HPEXPIRETIME", "hash", "FIELDS", 2, "f", "g") == expected


def test_restore_refuses_a_deadline_beyond_64_bits(port):
    with pytest.raises(redis.ResponseError, match="invalid expire time"):
        ask(port, "RESTORE", "key", INT64_MAX, rdb.dump(b"v", crc64))
