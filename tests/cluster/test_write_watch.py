"""While an import watches, the first write of another client to a database changes ``import-watch`` on all members."""

import random

import pytest

from tests.harness.simulated import SimulatedCluster


def new_cluster():
    cluster = SimulatedCluster(3)
    for command in (("CREATE", "own"), ("CREATE", "jobs", "LEVEL", "raft"), ("MAP", "1", "jobs")):
        assert cluster.ask(1, "HYPERCACHE.STORE", *command) == b"OK"
    return cluster


def watch(cluster):
    assert cluster.ask(1, "CONFIG", "SET", "import-watch", "yes") == b"OK"


def states(cluster):
    cluster.run(0.1)
    return {cluster.ask(number, "CONFIG", "GET", "import-watch")[1] for number in cluster.running()}


def send(cluster, client, line):
    commands = [each.split() for each in line.split("; ")]
    replies = client.send_all(*commands)
    cluster.wait(lambda: len(replies) == len(commands))


WRITES = (
    "SET a 1",
    "GET a; GET b; SET c 1",
    "SELECT 1; SET a 1",
    "SELECT own; GET a; SELECT 0; SET a 1",
    "MULTI; INCR a; EXEC",
    "SELECT own; MULTI; SELECT 0; INCR a; EXEC",
    "MULTI; INCR a; SELECT own; EXEC",
    "EVAL return 1 a",
    "FLUSHDB",
    "SELECT own; FLUSHALL",
    "SELECT own; SWAPDB 0 2",
)
OTHERS = (
    "GET a; SCAN 0; DUMP a",
    "PUBLISH channel text",
    "SELECT own; SET a 1; FLUSHDB",
    "EVAL_RO return 1 a",
    "MULTI; SET a 1; DISCARD",
    "MULTI; SELECT own; SET a 1; EXEC",
)


@pytest.mark.medium
@pytest.mark.parametrize("is_proxy", [False, True])
def test_only_writes_of_other_clients_to_databases_count(is_proxy):
    cluster = new_cluster()
    entry = cluster.add_proxy() if is_proxy else 2
    assert cluster.ask(1, "ACL", "SETUSER", "reader", "on", "nopass", "~*", "+@read") == b"OK"
    importer = "CLIENT SETNAME hypercache-import-1; SET a 1; SET b 1; SET c 1; SELECT 1; SET a 1; FLUSHDB"
    for line in (*WRITES, *OTHERS, importer, "AUTH reader any; SET a 1"):
        client = cluster.client(entry)
        client.ask("PING")
        watch(cluster)
        send(cluster, client, line)
        assert states(cluster) == {b"written" if line in WRITES else b"yes"}, line


@pytest.mark.medium
@pytest.mark.parametrize("is_proxy", [False, True])
def test_write_that_was_sent_before_the_watch_counts(is_proxy):
    cluster = new_cluster()
    client = cluster.client(cluster.add_proxy() if is_proxy else 2)
    send(cluster, client, "MULTI; SET a 1")
    watch(cluster)
    client.ask("EXEC")
    assert states(cluster) == {b"written"}
    for line, state in (("XREAD BLOCK 1000 STREAMS stream $", b"yes"), ("BLPOP queue 0", b"written")):
        assert cluster.ask(1, "CONFIG", "SET", "import-watch", "no") == b"OK"
        client.send(*line.split())
        cluster.run(0.1)
        watch(cluster)
        assert states(cluster) == {state}
        cluster.run(2.0)


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.medium) for each in range(1, 4))])
def test_no_deletion_by_the_importer_follows_an_acknowledged_write(seed):
    rng, cluster = random.Random(seed), new_cluster()
    members = [1, 2, 3, cluster.add_proxy()]
    for attempt in range(25):
        for one in members:
            for other in (each for each in members if each > one):
                cluster.slow_down(rng.choice([0.001, 0.01, 0.1]), [one], [other])
        database, key = rng.choice([0, 1]), f"key:{attempt}"
        importer, application = (cluster.client(rng.choice(members), database) for _ in range(2))
        importer.ask("CLIENT", "SETNAME", "hypercache-import-1")
        watch(cluster)
        application.send("SET", key, "new")
        cluster.run(rng.choice([0, 0.001, 0.005, 0.02, 0.05]))
        if not importer.is_closed:
            importer.send(*rng.choice([("FLUSHDB",), ("DEL", key)]))
        cluster.run(1.0)
        assert application.replies.pop() == b"OK"
        assert (application.ask("GET", key), importer.is_closed) == (b"new", True), attempt


def test_imports_are_recorded_and_forgotten_through_a_proxy():
    cluster = new_cluster()
    client = cluster.client(cluster.add_proxy())
    for record, reply in (("{}", "not the record"), (" " * 70_000, "at most"), ('{"source": "old:6379"}', "OK")):
        assert reply in str(client.ask("HYPERCACHE.IMPORT", "RECORD", record))
    assert [each.source for each in cluster.state.imports] == ["old:6379"]
    assert (client.ask("HYPERCACHE.IMPORT", "FORGET"), cluster.state.imports) == (b"OK", ())


@pytest.mark.medium
def test_write_is_remembered_through_a_restart_of_all_nodes():
    cluster = new_cluster()
    watch(cluster)
    assert cluster.ask(2, "SET", "a", "1") == b"OK"
    cluster.kill(1, 2, 3, durable=True)
    cluster.start(1, 2, 3)
    cluster.wait_ready(1, 2, 3)
    assert states(cluster) == {b"written"}
