"""While an import watches, the first change by another client of a database changes ``import-watch`` on all members."""

import random
import shlex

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
    commands = [shlex.split(each) for each in line.split("; ")]
    replies = client.send_all(*commands)
    cluster.wait(lambda: len(replies) == len(commands))
    return replies


WRITES = (
    "SET a 1",
    "GET a; GET b; SET c 1",
    "SELECT 1; SET a 1",
    "SELECT own; GET a; SELECT 0; SET a 1",
    "MULTI; INCR a; EXEC",
    "SELECT own; MULTI; SELECT 0; INCR a; EXEC",
    "MULTI; INCR a; SELECT own; EXEC",
    "EVAL redis.call([[incr]],KEYS[1]) 1 a",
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


DATA = (
    "FLUSHDB; SET {k}text 1; RPUSH {k}list 2 1; SADD {k}set a; HSET {k}hash a 1; ZADD {k}zset 1 a; PFADD {k}count a; "
    "XGROUP CREATE {k}stream group $ MKSTREAM; XGROUP CREATECONSUMER {k}stream group worker; "
    "SADD {k}large " + " ".join(f"member:{number}" for number in range(1000))
)
UNCHANGING = (
    "DEL nothing; UNLINK a b c d; GETDEL a; EXPIRE a 1; PERSIST {k}text; GETEX {k}text; RENAME {k}a {k}b; SET a 1 XX",
    "SET {k}text 2 NX GET; SETNX {k}text 2; MSETNX {k}text 2 {k}a 1; INCR {k}list; SET a 1 WRONG; BITFIELD {k}text GET u8 0",
    "LPOP a; LPUSHX a 1; LREM {k}list 0 a; LTRIM {k}list 0 -1; RPOPLPUSH {k}a {k}list; SORT {k}list; BRPOP {k}a {k}b 0.05",
    "SADD {k}set a; SREM {k}large a; HDEL {k}hash b; HSETNX {k}hash a 2; ZADD {k}zset 1 a; ZREMRANGEBYSCORE {k}zset 5 6",
    "PFADD {k}count a; SINTERSTORE {k}a {k}b; BZPOPMIN a 0.05",
    "XREADGROUP GROUP group worker BLOCK 50 STREAMS {k}stream >; XACK {k}stream group 1-1; XGROUP CREATE {k}stream group $",
    "XAUTOCLAIM {k}stream group worker 0 0; XTRIM {k}stream MAXLEN 5",
    "EVAL 'return 1' 0; SCRIPT LOAD 'return 1'; EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 1 a; EVALSHA " + "0" * 40 + " 0",
    "EVAL 'return {redis.call([[get]], KEYS[1]), redis.call([[del]], KEYS[2])}' 2 {k}text {k}a",
    "WATCH {k}a; MULTI; DEL {k}a; PING; EVAL 'return 1' 0; GET {k}text; EXEC; MULTI; SET a 1; NOSUCH; EXEC",
    "AUTH limited any; DEL {k}a; EVAL 'return redis.pcall([[get]], [[a]])' 1 {k}a",
)
UNCHANGING_IF_ASYNC = ("MOVE a 2; SORT {k}list BY weight*; MULTI; DBSIZE; SELECT 2; DEL a; EXEC; DBSIZE",)
CHANGING = (
    "DEL a b {k}text",
    "SET {k}text 1",
    "EXPIRE {k}text 100",
    "BRPOP {k}list 0",
    "SREM {k}large member:1",
    "LTRIM {k}list 0 0",
    "XREADGROUP GROUP group new STREAMS {k}stream >",
    "EVAL 'redis.pcall([[incr]], KEYS[1]) return redis.pcall([[get]], KEYS[1])' 1 {k}text",
    "MULTI; DEL {k}a; INCR {k}text; EXEC",
)


def target(kind):
    """Return a cluster, and the member of the application."""
    cluster = SimulatedCluster(1 if kind == "single" else 3, sharded=kind == "sharded")
    if level := next((each for each in ("raft", "quorum") if each in kind), ""):
        send(cluster, cluster.client(1), f"HYPERCACHE.STORE CREATE jobs LEVEL {level}; HYPERCACHE.STORE MAP 0 jobs")
        cluster.run(1.0)
    return cluster, cluster.add_proxy() if "proxy" in kind else cluster.running()[-1]


TARGETS = ("single", "sharded", "proxy", "quorum", "raft", "proxy of raft")


@pytest.mark.slow
@pytest.mark.parametrize("kind", TARGETS)
def test_only_changes_count_and_all_replies_are_as_without_an_import(kind):
    cluster, entry = target(kind)
    assert cluster.ask(1, "ACL", "SETUSER", "limited", "on", "nopass", "~{k}*", "+@all") == b"OK"
    for line in (*UNCHANGING, *CHANGING, *UNCHANGING_IF_ASYNC * (kind in ("single", "proxy"))):
        replies = []
        for state in ("no", "yes"):
            send(cluster, cluster.client(1), f"CONFIG SET import-watch no; {DATA}; CONFIG SET import-watch {state}")
            replies.append(repr(send(cluster, cluster.client(entry), line)))
        assert (replies[1], states(cluster)) == (replies[0], {b"written" if line in CHANGING else b"yes"}), line


@pytest.mark.medium
@pytest.mark.parametrize("is_earlier", [False, True])
@pytest.mark.parametrize("kind", TARGETS)
def test_blocked_worker_counts_once_it_pops(kind, is_earlier):
    cluster, entry = target(kind)
    worker, importer = cluster.client(entry), cluster.client(1)
    if not is_earlier:
        watch(cluster)
    popped = worker.send_all(("BRPOP", "queue", 0))
    cluster.run(0.1)
    watch(cluster)
    send(cluster, importer, "CLIENT SETNAME hypercache-import-1; RPUSH other job")
    assert states(cluster) == {b"yes"}
    importer.send("RPUSH", "queue", "first", "second")
    cluster.wait(lambda: popped)
    assert (popped, states(cluster), importer.is_closed) == ([[b"queue", b"second"]], {b"written"}, True)
    assert cluster.ask(1, "LRANGE", "queue", 0, -1) == [b"first"]


@pytest.mark.parametrize(("command", "state"), [("del", b"yes"), ("incr", b"written")])
def test_script_publishes_once(command, state):
    cluster = SimulatedCluster(1)
    published = []
    cluster.node(1).clients.server.channels.publish = lambda *message: published.append(message) or 0
    watch(cluster)
    cluster.ask(1, "EVAL", f"redis.call('publish', 'news', 'text') redis.call('{command}', 'a')", 0)
    assert (len(published), states(cluster)) == (1, {state})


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
