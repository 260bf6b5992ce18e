"""``hypercache compare``."""

import json
from contextlib import ExitStack

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.transfer import compare
from hypercache.transfer.compare import Comparison, Options
from hypercache.transfer.connection import Server
from hypercache.transfer.dataset import open_dataset
from tests.conftest import NEWER_SERVERS, NodeProcess, free_port, newer_server, program, redis_server, wait_until
from tests.harness.processes import ProcessCluster
from tests.transfer.data import FAR, connect, fill, hypercache

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = NodeProcess(tmp_path_factory.mktemp("compare") / "node", "--resp", "0", "--listen", "0", "--admin", "off")
    try:
        yield node.wait_ready()
    finally:
        node.kill()


@pytest.fixture
def target(node):
    run(node.resp_port, "FLUSHALL; FUNCTION FLUSH")
    return node.resp_port


@pytest.fixture
def source(tmp_path):
    with redis_server(program("redis-server", "redis-server"), tmp_path) as port:
        yield port


def run(port, commands):
    with connect(port) as client:
        for command in commands.split(";"):
            client.execute_command(*command.split())


def differences(source, target, *options, login=""):
    arguments = [
        "compare",
        "--from",
        f"redis://{login}127.0.0.1:{source}",
        "--url",
        f"redis://127.0.0.1:{target}",
        "--recheck=0",
        "--json",
    ]
    outcome = CliRunner().invoke(main, [*arguments, *options], catch_exceptions=False)
    assert outcome.output.startswith("{"), outcome.output
    found = {each["key"]: each["kind"] for each in json.loads(outcome.output)["examples"]}
    assert outcome.exit_code == bool(found)
    return found


def compared(source, target, sleep):
    with open_dataset(Server(f"127.0.0.1:{source}")) as first, open_dataset(Server(f"127.0.0.1:{target}")) as second:
        return Comparison(first, second, Options(), sleep=sleep).run()


def test_every_kind_of_difference_is_found_with_the_documented_rights(source, target):
    fill(source)
    fill(target)
    run(source, "PFDEBUG TODENSE hll; PFCOUNT hll; ACL SETUSER ada on >pw ~* +@read +@connection +info +cluster|slots")
    assert differences(source, target, login="ada:pw@") == {}
    for change, key, kind in [
        ("DEL int", "int", "missing"),
        ("SELECT 9; SET new 1", "new", "extra"),
        ("SET list3 1", "list3", "type"),
        ("PERSIST expiring", "expiring", "ttl"),
        (f"PEXPIREAT hash3 {FAR + 2000}", "hash3", "ttl"),
        ("SETBIT bitmap 8999999 1", "bitmap", "value"),
        ("PFADD hll new", "hll", "value"),
        ("LSET list700 -1 x", "list700", "value"),
        ("SREM set700 member-9; SADD set700 x", "set700", "value"),
        ("HEXPIRE hash700 999 FIELDS 1 member-9", "hash700", "value"),
        ("ZINCRBY zset700 0.001 member-699", "zset700", "value"),
        ("XCLAIM stream group other 0 1-1", "stream", "value"),
        ("XSETID empty-stream 5-5", "empty-stream", "value"),
    ]:
        run(target, change)
        assert differences(source, target, "--match", key) == {key: kind}


@pytest.mark.parametrize("server", NEWER_SERVERS)
def test_field_deadlines_and_long_streams_of_current_servers(server, target, tmp_path):
    with redis_server(newer_server(server), tmp_path) as source:
        for port in (source, target):
            run(port, f"HSET h f 1 g 2; HPEXPIREAT h {FAR} FIELDS 1 f;" + ";".join(f"XADD s 1-{i} f v" for i in range(300)))
        assert differences(source, target) == {}
        run(source, "HPERSIST h FIELDS 1 f; XDEL s 1-256")
        assert differences(source, target) == {"h": "value", "s": "value"}


def test_a_recheck_tells_late_and_changing_keys_from_wrong_ones(source, target):
    run(source, "MSET late 1 hot 1 wrong 1")

    def meanwhile(_):
        run(source, "INCR hot; SET wrong 2")
        run(target, "SET late 1")

    result = compared(source, target, meanwhile)
    assert {each.key: each.kind for each in result.examples} == {"hot": "changing", "wrong": "missing"}


def test_a_sample_and_the_limit_on_differences_bound_the_work(source, target, monkeypatch):
    pairs = " ".join(f"k{i} v" for i in range(1000))
    run(source, f"MSET {pairs}")
    assert set(differences(source, target, "--sample=20").values()) == {"missing"}
    assert set(differences(target, source, "--sample=20").values()) == {"extra"}
    monkeypatch.setattr(compare, "SUSPECTS_MAX_COUNT", 10)
    result = compared(source, target, lambda _: None)
    assert (result.stopped_early, result.keys < 1000) == (True, True)
    run(target, f"MSET {pairs}")
    assert 0 < hypercache(target, "compare", "--from", f"127.0.0.1:{source}", "--sample=20")["keys"] <= 20


def test_urls_select_stores_and_mistakes_are_no_success(source, target, start_node):
    run(source, "SELECT 2; SET k v; ACL SETUSER ada on >pw ~other +@all")
    run(target, "HYPERCACHE.STORE CREATE named LEVEL raft; SELECT named; SET k v")
    assert differences(f"{source}/2", f"{target}/named") == {}
    assert differences(target, start_node().resp_port) == {"k": "missing"}
    for url, cause in [
        (f"localhost:{target}", "the same server"),
        (f"redis://127.0.0.1:{source}/99", "has no database 99"),
        (f"redis://ada:pw@127.0.0.1:{source}", "NOPERM"),
    ]:
        assert cause in hypercache(target, "compare", "--from", url, status=1)


def test_all_primaries_of_a_redis_cluster_are_read(node, target, tmp_path_factory):
    binary, buses = program("redis-server", "redis-server"), [str(free_port()), str(free_port())]
    with ExitStack() as stack:
        low, high = (
            stack.enter_context(
                redis_server(binary, tmp_path_factory.mktemp("shard"), "--cluster-enabled", "yes", "--cluster-port", bus)
            )
            for bus in buses
        )
        run(low, f"CLUSTER ADDSLOTSRANGE 0 8000; CLUSTER MEET 127.0.0.1 {high} {buses[1]}")
        run(high, "CLUSTER ADDSLOTSRANGE 8001 16383")
        wait_until(lambda: all(b"state:ok" in connect(port).execute_command("CLUSTER", "INFO") for port in (low, high)))
        run(low, "SET b 1")
        run(high, "SET a 1")
        run(target, "SET b 1; SELECT 1; SET c 1")
        assert differences(low, target) == {"a": "missing", "c": "extra"}
        assert differences(f"{node.cluster_clients_port}/0", high) == {"a": "extra"}


def test_each_key_counts_once_although_all_nodes_list_it_and_its_store_has_a_number(tmp_path_factory):
    with (
        ProcessCluster(tmp_path_factory.mktemp("source"), "resp_cluster.listen=off") as source,
        ProcessCluster(tmp_path_factory.mktemp("target")) as target,
    ):
        ports = source.form()[0].resp_port, target.add().resp_port
        for port in ports:
            run(port, "HYPERCACHE.STORE CREATE jobs; HYPERCACHE.STORE MAP 1 jobs; MSET a 1 b 2 c 3")
        run(ports[0], "SELECT jobs; SET d 4")
        result = compared(*ports, sleep=lambda _: None)
    assert (result.keys, result.differences) == (4, {"missing": 1})


def test_sharded_and_unsharded_stores_are_read_through_any_port(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("source")) as source, ProcessCluster(tmp_path_factory.mktemp("target")) as empty:
        nodes, target = source.form(), empty.add().resp_port
        run(nodes[0].resp_port, "HYPERCACHE.STORE CREATE wide SHARDING on; HYPERCACHE.STORE MAP 1 wide")
        run(nodes[0].resp_port, "HYPERCACHE.STORE CREATE jobs SHARDING off; HYPERCACHE.STORE MAP 0 jobs")

        def primaries(node, database):
            with connect(node.resp_port) as client:
                client.execute_command("SELECT", database)
                return len({each[2][2] for each in client.execute_command("HYPERCACHE.CLUSTER", "SLOTS")})

        wait_until(lambda: all((primaries(each, 0), primaries(each, 1)) == (1, 3) for each in nodes), what="both layouts")
        run(nodes[0].resp_port, "SET a 1; SELECT 1; SET b 1; SET c 1; SET d 1; SET e 1")
        # The ring has just changed, so the first port forwards instead of redirecting.
        for port in [port for each in nodes for port in (each.cluster_clients_port, each.resp_port)]:
            assert differences(port, target) == dict.fromkeys("abcde", "missing")


@pytest.mark.parametrize("name", NEWER_SERVERS)
def test_hash_whose_fields_have_expired_at_a_paused_server_is_no_difference(name, target, tmp_path):
    with redis_server(newer_server(name), tmp_path) as source, connect(source) as client:
        run(source, "MULTI; HSETEX hash PX 50 FIELDS 1 a 1; CLIENT PAUSE 60000 WRITE; EXEC")
        wait_until(lambda: client.execute_command("HGET", "hash", "a") is None)
        assert differences(source, target) == {}
        run(source, "CLIENT UNPAUSE")
