"""Moving data between three nodes and current versions of Redis and Valkey, under load."""

import contextlib
import json
import random
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import redis

from tests.conftest import NEWER_SERVERS, PATIENCE_SECONDS, newer_server, program, redis_server, wait_until
from tests.transfer.data import FAR, LIBRARY, connect, contents, fill, hypercache

pytestmark = pytest.mark.trial

WRITES = [
    "INCR counter:{a}",
    "RPUSH list:{a} {n}",
    "LMOVE list:{a} list:{b} LEFT RIGHT",
    "SADD set:{a} {n}",
    "SPOP set:{a}",
    "SUNIONSTORE set:{a} set:{a} set:{b}",
    "HINCRBYFLOAT hash:{a} f{b} 0.5",
    "EXPIRE hash:{a} 9999",
    "ZINCRBY zset:{a} 1 m{b}",
    "XADD stream MAXLEN ~ 200 * f {n}",
    "XREADGROUP GROUP group worker{a} COUNT 2 STREAMS stream >",
    "SET string:{a} {n} EX 9999",
    "APPEND string:{a} {n}",
    "COPY string:{a} copy:{b} DB 3 REPLACE",
    # Older servers refuse these. HyperCache lacks some of them.
    "MSETEX 2 string:{a} {n} string:{b} {n} EX 9999",
    "BITOP DIFF string:{a} string:{a} string:{b}",
    "HSETEX hash:{a} EX 9999 FIELDS 1 f{b} {n}",
    "XACKDEL stream group IDS 1 {n}-1",
]


@pytest.fixture(params=["Redis 7", *NEWER_SERVERS])
def server(request):
    return program("redis-server", "redis-server") if request.param == "Redis 7" else newer_server(request.param)


def without_deadlines(found):
    return {key: (kind, deadline > 0, value) for key, (kind, deadline, value) in found.items()}


def start_cluster(start_node, count, prefix="node", *, sharded=False):
    options = ["--set=cluster.sharding=on"] if sharded else []
    first = start_node(*options, name=f"{prefix}0")
    return [first, *(start_node(*options, "--join", first.cluster, name=f"{prefix}{i}") for i in range(1, count))]


@contextlib.contextmanager
def writing(port, seed):
    """Run random writes until the block ends. Yields a list whose length is the number of writes."""
    stop, done = threading.Event(), []

    def write():
        rng, client = random.Random(seed), connect(port)
        while not stop.is_set():
            command = rng.choice(WRITES).format(a=rng.randrange(20), b=rng.randrange(20), n=rng.randrange(150))
            with contextlib.suppress(redis.ResponseError):
                client.execute_command(*command.split())
            done.append(None)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield done
    finally:
        stop.set()
        thread.join()


def test_cut_over_under_load_loses_nothing(server, start_node, tmp_path, seed):
    target = start_cluster(start_node, 3)[1].resp_port
    with redis_server(server, tmp_path, "--repl-diskless-sync-delay", "0") as source:
        fill(source)
        command = [str(Path(sys.executable).with_name("hypercache")), "import", "--from", f"redis://127.0.0.1:{source}", "--follow"]
        with subprocess.Popen([*command, "--url", f"127.0.0.1:{target}", "--json"], stdout=subprocess.PIPE) as importer:
            try:
                with writing(source, seed) as done:
                    assert "lag_bytes" in json.loads(importer.stdout.readline())
                    for _ in range(2):
                        goal = len(done) + 3000
                        wait_until(lambda goal=goal: len(done) > goal)
                        connect(source).execute_command("CLIENT", "KILL", "TYPE", "replica")
                importer.send_signal(signal.SIGINT)
                output, _ = importer.communicate(timeout=PATIENCE_SECONDS)
            finally:
                importer.kill()
        result = json.loads(output.splitlines()[-1])
        assert (importer.returncode, result["omitted"]) == (0, [])
        assert contents(target) == contents(source)


@pytest.mark.parametrize("name", NEWER_SERVERS)
def test_current_dumps_and_files_move_in_both_directions(name, start_node, tmp_path):
    port = start_node().resp_port
    with redis_server(newer_server(name), tmp_path) as source:
        fill(source)
        run = connect(source).execute_command
        for key in ("hash3", "hash700"):
            run("HPEXPIREAT", key, FAR, "FIELDS", 1, "member-1")
        if name == "Redis":
            run("XADD", "once", "IDMP", "producer", "id", "*", "a", 1)
            run("XNACK", "stream", "group", "FAIL", "IDS", 1, "2-1")
        expected = contents(source)
        run("SAVE")
        result = hypercache(port, "import", tmp_path / "dump.rdb", status=3 if name == "Redis" else 0)
        assert [each["examples"] for each in result["omitted"]] == ([["once"]] if name == "Redis" else [])
        assert contents(port) == expected
        connect(port).execute_command("FLUSHDB")
        run("MIGRATE", "127.0.0.1", port, "", 0, 10_000, "KEYS", *run("KEYS", "*"))
        # MIGRATE sends relative TTLs.
        migrated = contents(port)
        assert without_deadlines(migrated) == without_deadlines(expected)
    for key in ("hash3", "hash700"):
        assert connect(port).execute_command("HPEXPIRETIME", key, "FIELDS", 2, "member-0", "member-1") == [-1, FAR]
    hypercache(port, "export", tmp_path / "dump.rdb", "--exclude", "field-ttls")
    with redis_server(newer_server(name), tmp_path) as loaded:
        assert contents(loaded) == migrated


def test_backup_saves_what_the_last_of_three_nodes_has(start_node, tmp_path):
    nodes = start_cluster(start_node, 3, sharded=True)
    port, stores, file = nodes[2].resp_port, (0, 3, 7, "durable", "majority"), tmp_path / "backup"
    run = connect(port).execute_command
    for name, level in (("durable", "raft"), ("majority", "quorum")):
        run("HYPERCACHE.STORE", "CREATE", name, "LEVEL", level)
    run("HYPERCACHE.STORE", "MAP", 7, "durable")
    run("HYPERCACHE.STORE", "SET", 0, "SHARDING", "off")
    run("FUNCTION", "LOAD", LIBRARY)
    for store in (0, 3, "durable", "majority"):
        local = connect(port, store).execute_command
        for i in range(20):
            local("SET", f"{store}:{i}", i)
        wait_until(
            lambda local=local: local("HYPERCACHE.SNAPSHOT", "OPEN", "LOCAL") and local("HYPERCACHE.SNAPSHOT", "READ")[0] == 20
        )
        local("HYPERCACHE.SNAPSHOT", "CLOSE")
    expected = contents(port, stores)
    for node in nodes[:2]:
        node.kill()
    assert hypercache(port, "backup", tmp_path / "early", status=3)["keys"] == 80
    wait_until(lambda: "no contact with a majority" in nodes[2].log.read_text())
    result = hypercache(port, "backup", file, status=3)
    assert (result["keys"], result["function_libraries"]) == (80, 1)
    assert sorted(result["omitted"][-1]["examples"]) == ["db3", "default", "durable", "majority"]
    assert "give a new name" in hypercache(port, "backup", file, status=1)
    nodes[2].kill()
    port = start_node(name="new").resp_port
    hypercache(port, "restore", file)
    assert contents(port, stores) == expected


def test_backup_of_four_nodes_restores_into_two(start_node, tmp_path):
    nodes = start_cluster(start_node, 4, sharded=True)
    port, stores = nodes[2].resp_port, (0, 3, "durable", "majority")
    fill(port)
    for name, level in (("durable", "raft"), ("majority", "quorum")):
        connect(port).execute_command("HYPERCACHE.STORE", "CREATE", name, "LEVEL", level)
        client = connect(port, name)
        for i in range(50):
            client.execute_command("SET", f"{name}:{i}", i)
    # Large values make the nodes end their pages at different slots.
    client = connect(port)
    for i in range(40):
        client.execute_command("SET", f"large:{i}", random.Random(i).randbytes(1 << 20))
    expected = contents(port, stores)
    assert hypercache(port, "backup", tmp_path / "backup")["keys"] == len(expected)
    for node in nodes:
        node.kill()
    port = start_cluster(start_node, 2, "new")[1].resp_port
    hypercache(port, "restore", tmp_path / "backup")
    assert contents(port, stores) == expected
