"""No single command takes a real process above ``memory.limit``, as the kernel's `VmHWM` shows. ``pytest -s`` prints the peaks."""

from itertools import batched, chain
from typing import TYPE_CHECKING

import pytest

from hypercache.limits import MIB
from tests.conftest import free_port, wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.process.memory_load import Connection, peak_mib, reset_peak

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial, pytest.mark.timeout(600)]


def fill(connection: Connection, command: str, rows: Iterable[tuple[bytes, ...]], count: int = 500) -> None:
    for batch in batched(rows, count, strict=False):
        assert not isinstance(connection.run([[*command.encode().split(), *chain(*batch)]])[0], Exception)


def fields(mib: int) -> Iterable[tuple[bytes, bytes]]:
    return ((b"%d" % number, bytes(1000)) for number in range(mib * MIB // 1040))


def assert_within_limit(nodes: list[Member], limit_mib: int, what: str) -> None:
    peaks = [peak_mib(each) for each in nodes]
    print(f"{what[:60]}: peak resident MiB:", *peaks)
    assert max(peaks) < limit_mib, what
    for node in nodes:
        reset_peak(node)


def test_a_copy_that_does_not_fit_is_refused_at_any_node(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, "memory.limit=400mb", "persistence.mode=log") as cluster:
        nodes = cluster.form()
        with Connection(nodes[0]) as connection:
            fill(connection, "HSET {k}", fields(150))
        for node in nodes:
            with Connection(node) as connection:
                refusal, exists = connection.run([[b"COPY", b"{k}", b"{k}copy"], [b"EXISTS", b"{k}", b"{k}copy"]])
            assert_within_limit(nodes, 400, "COPY")
            assert (str(refusal)[:3], exists) == ("OOM", 1)


@pytest.mark.parametrize("level", ["quorum", "raft"])
def test_the_largest_copies_that_are_admitted_fit_at_the_replicas_and_in_the_log(tmp_path: Path, level: str) -> None:
    with ProcessCluster(tmp_path, "memory.limit=300mb", "persistence.mode=log", "resp.stores=0=tested") as cluster:
        nodes = cluster.form()
        with nodes[0].client(db=1) as client:
            client.execute_command("HYPERCACHE.STORE", "CREATE", "tested", "LEVEL", level)
        with Connection(nodes[0]) as connection:
            fill(connection, "HSET {k}", fields(20))
            for form in ("pipeline", "one by one"):
                copies = [[b"COPY", b"{k}", b"{k}%d" % number, b"REPLACE"] for number in range(6)]
                replies = connection.run(copies) if form == "pipeline" else [connection.run([each])[0] for each in copies]
                assert form != "pipeline" or replies[0] == 1
                # Once a refusal has returned free memory, a later copy may fit again.
                assert {str(each)[:3] for each in replies} - {"1"} == {"OOM"}
                assert_within_limit(nodes, 300, f"{form}, {replies.count(1)} copies")


@pytest.mark.parametrize("command", ["HSET k", "RPUSH k"])
def test_a_value_that_fills_a_node_is_saved_and_loaded(tmp_path: Path, command: str) -> None:
    with ProcessCluster(tmp_path, "memory.limit=400mb", "persistence.mode=log") as cluster:
        with Connection(node := cluster.add()) as connection:
            fill(connection, command, fields(180))
        with node.client() as client:
            wait_until(lambda: not client.info()["rdb_bgsave_in_progress"])
            assert client.save()
        assert_within_limit([node], 400, "SAVE")
        cluster.stop(1)
        cluster.start(1)
        wait_until(cluster.node(1).is_ready)
        with cluster.node(1).client() as client:
            assert client.memory_usage("k") > 170 * MIB
        assert_within_limit([cluster.node(1)], 400, "loading")


@pytest.mark.parametrize("kind", ["string", "set"])
def test_a_standby_refuses_a_value_that_does_not_fit(tmp_path: Path, kind: str) -> None:
    port = free_port()
    with (
        ProcessCluster(tmp_path / "source", f"remote.listen={free_port()}") as source,
        ProcessCluster(tmp_path / "standby", f"remote.listen={port}", "memory.limit=200mb") as standby,
        Connection(source.add()) as connection,
    ):
        node = standby.add()
        if kind == "string":
            fill(connection, "SET k", [(bytes(55 * MIB),)])
        else:
            fill(connection, "SADD k", ((b"%d" % number,) for number in range(2_500_000)), 5000)
        assert source.ask(1, "HYPERCACHE.REMOTE", "ADD", "dr", f"127.0.0.1:{port}") == b"OK"
        wait_until(lambda: peak_mib(node) >= 200 or "memory.limit" in str(source.ask(1, "HYPERCACHE.REMOTE", "STATUS")))
        assert_within_limit([node], 200, kind)


CASES = {
    "set": ["SUNIONSTORE new k k", "SUNION k k", "SINTERSTORE new k k", "SPOP k 9999999", "SORT k ALPHA STORE new", "DUMP k"],
    "zset": [
        *("ZUNIONSTORE new 2 k k", "ZINTER 2 k k", "ZRANGESTORE new k 0 -1", "ZRANDMEMBER k 9999999", "ZPOPMIN k 9999999"),
        *("GEOSEARCHSTORE new k FROMLONLAT 0 0 BYRADIUS 30000 km", "ZINTERCARD 2 k k", "ZREMRANGEBYRANK k 0 -2"),
    ],
    "list": ["SORT_RO k ALPHA", "LPOP k 9999999", "LPOS k x COUNT 0", "COPY k new", "LTRIM k 0 1"],
    "stream": ["XRANGE k - +", "XREAD STREAMS k 0", "XREADGROUP GROUP g c STREAMS k >", "COPY k new"],
    "string": [
        *("BITOP NOT new k", "COPY k new", "GETRANGE k 1 -1", "SETRANGE new 200000000 x", "BITFIELD k SET u8 0 1 GET u8 #99999999"),
        *("EVAL return#string.rep('x',2e8) 0", "EVAL return#cjson.decode('['..string.rep('{},',5e6)..'0]') 0"),
        "EVAL for\ti=1,99\tdo\tredis.call('SETRANGE',i,9e6,'x')end 0",
    ],
    "json": ["JSON.GET k $..*", "JSON.SET new $ @text", "JSON.RESP k"],
}


@pytest.mark.parametrize("kind", CASES)
def test_commands_on_a_value_that_fills_half_of_a_node(tmp_path: Path, kind: str) -> None:
    with (
        ProcessCluster(tmp_path, "memory.limit=300mb", "persistence.mode=log") as cluster,
        Connection(node := cluster.add()) as client,
    ):
        members = ((b"%d" % (number << 30), b"%100d" % number) for number in range(400_000))
        if kind == "stream":
            assert client.run([[b"XGROUP", b"CREATE", b"k", b"g", b"0", b"MKSTREAM"]]) == [b"OK"]
            for _ in range(400):
                client.run([[b"XADD", b"k", b"*", b"field", bytes(100)]] * 1000)
        elif kind == "string":
            fill(client, "APPEND k", [(bytes(MIB),)] * 70, 1)
        elif kind == "json":
            client.run([[b"JSON.SET", b"k", b"$", b"[]"]])
            fill(client, "JSON.ARRAPPEND k $", [(b"[%b{}]" % (b"{}," * 50_000),)] * 4, 1)
        else:
            command = {"set": "SADD k", "zset": "ZADD k", "list": "RPUSH k"}[kind]
            fill(client, command, members if kind == "zset" else (each[1:] for each in members), 5000)
        for case in CASES[kind]:
            words = [b"[%b{}]" % (b"{}," * 5_000_000) if each == "@text" else each.encode() for each in case.split(" ")]
            (reply,) = client.run([words])
            assert not isinstance(reply, Exception) or "memory" in str(reply)
            assert_within_limit([node], 300, f"{str(reply)[:8]} for {case}")
