"""No reply leaves a node before the writes that it reflects are committed, and the lease is valid."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from hypercache.admin.dashboard.commands import UserCommands
from hypercache.limits import HELD_RESPONSES_MAX_BYTES, PENDING_ANSWERS_MAX_COUNT
from hypercache.plugin_loader import Plugins
from hypercache.resp.shares import call
from hypercache.resp.table import command
from tests.harness.simulated import SimulatedCluster

SHORT_SECONDS = 0.1  # less than half of the lease
SLOW = "redis.call('INCR', KEYS[1]) local n = 0 for i = 1, ARGV[1] do n = n + i end return 1"
LARGE = b"x" * 300_000
seen_by_plugin: list[bytes] = []


@command("later.incr", 2, "write", keys=(1, 1, 1), group="later")
def later_incr(session: Any, args: list[bytes]) -> Any:
    seen_by_plugin.append((yield call(session, b"INCR", args[1])))
    return seen_by_plugin[-1]


@command("later.exists", 2, "readonly", keys=(1, 1, 1), group="later")
def later_exists(session: Any, args: list[bytes]) -> Any:
    yield
    return b":%d\r\n" % session.store.contains(args[1])


class Trio:
    """Three nodes with an unsharded store. The primary has a fresh lease."""

    def __init__(self, *settings: str) -> None:
        self.cluster = SimulatedCluster(3, *settings, sharded=False, plugins=Plugins(commands=(later_incr, later_exists)))
        self.primary = self.cluster.primary()
        self.other, self.slow = (each for each in (1, 2, 3) if each != self.primary)
        self.nodes = {"primary": self.primary, "other": self.other}
        assert self.cluster.ask(self.primary, "SET", "earlier", 1) == b"OK"

    def client_without_replicas(self, number: int) -> Any:
        """Return a client of a new store that only the primary holds. Its name decides where it is placed."""
        for name in "bcdefghijklmnop":
            assert self.cluster.ask(1, "HYPERCACHE.STORE", "CREATE", name, "REPLICAS", 1) == b"OK"
            self.cluster.run(1.0)
            if self.cluster.primary(name) == self.primary:
                break
            assert self.cluster.ask(1, "HYPERCACHE.STORE", "DROP", name) == b"OK"
        assert self.cluster.primary(name) == self.primary
        self.unreplicated = name
        return self.cluster.client(number, name)

    def withhold_acks(self) -> None:
        self.cluster.pause(self.slow)

    def held_until_acks(self, replies: list[Any], count: int = 1) -> list[Any]:
        """Assert that the last of some replies arrives only after the acks, and return all."""
        self.cluster.run(SHORT_SECONDS)
        assert len(replies) < count
        self.cluster.resume(self.slow)
        self.cluster.wait(lambda: len(replies) == count, SHORT_SECONDS)
        return replies

    def isolate_primary(self) -> None:
        self.cluster.partition([self.primary], [self.other, self.slow])

    def wait_for_failover(self) -> None:
        view = self.cluster.node(self.other).sharding.ring
        self.cluster.wait(lambda: self.primary not in view.view.live)


def is_unknown(reply: Any) -> bool:
    return str(reply).startswith("UNKNOWN ")


entry_nodes = pytest.mark.parametrize("node", ["primary", "other"])

WRITES = {
    "compiled": ([("SET", "k", 1)], b"OK"),
    "Python": ([("CLIENT", "NO-TOUCH", "ON"), ("SET", "k", 1)], b"OK"),
    "large reply": ([("MULTI",), ("SET", "k", LARGE), ("GET", "k"), ("EXEC",)], [b"OK", LARGE]),
    "transaction": ([("MULTI",), ("INCR", "k"), ("EXEC",)], [1]),
    "script": ([("EVAL", SLOW, 1, "k", 1)], 1),
    "move": ([("MOVE", "earlier", 1)], 1),
    "flush": ([("FLUSHDB",)], b"OK"),
    "asynchronous": ([("LATER.INCR", "k")], 1),
}


@entry_nodes
@pytest.mark.parametrize("kind", WRITES)
def test_a_write_is_answered_only_when_all_replicas_have_it(kind: str, node: str) -> None:
    trio, (commands, expected) = Trio(), WRITES[kind]
    trio.withhold_acks()
    replies = trio.cluster.client(trio.nodes[node]).send_all(*commands)
    assert trio.held_until_acks(replies, len(commands))[-1] == expected


READS = {
    "same key": ("GET", "k"),
    "several keys": ("MGET", "other", "k"),
    "whole store": ("DBSIZE",),
    "in steps": ("KEYS", "*"),
    "script": ("EVAL_RO", "return redis.call('GET', 'k')", 0),
    "asynchronous": ("LATER.EXISTS", "k"),
    "snapshot": ("HYPERCACHE.SNAPSHOT", "OPEN"),
}


@entry_nodes
@pytest.mark.parametrize("kind", READS)
def test_a_read_waits_for_the_write_that_it_reflects(kind: str, node: str) -> None:
    trio = Trio()
    trio.withhold_acks()
    trio.cluster.send(trio.primary, "SET", "k", 1)
    trio.cluster.run(0.01)
    (reply,) = trio.held_until_acks(trio.cluster.send(trio.nodes[node], *READS[kind]))
    assert not isinstance(reply, Exception)


@entry_nodes
def test_other_replies_do_not_wait_for_a_write(node: str) -> None:
    trio = Trio()
    cluster, number = trio.cluster, trio.nodes[node]
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "locks", "LEVEL", "raft") == b"OK"
    locks = cluster.client(number, "locks")
    assert cluster.ask(trio.primary, "GET", "earlier") == b"1"
    trio.withhold_acks()
    write = cluster.send(trio.primary, "SET", "k", 1)
    commands = [("GET", "earlier"), ("PING",), ("INFO", "server"), ("CLIENT", "ID"), ("CONFIG", "GET", "maxmemory")]
    replies = [locks.send("INCR", "k"), *(cluster.send(number, *each) for each in commands)]
    cluster.run(SHORT_SECONDS)
    assert all(replies)
    assert not write


def test_a_read_of_a_replica_does_not_wait() -> None:
    trio = Trio()
    trio.withhold_acks()
    trio.cluster.send(trio.primary, "SET", "k", 1)
    trio.cluster.run(0.01)
    replies = trio.cluster.client(trio.other).send_all(("READONLY",), ("GET", "k"))
    trio.cluster.run(0.01)
    assert replies == [b"OK", b"1"]


@pytest.mark.parametrize("mode", [("PING",), ("CLIENT", "NO-TOUCH", "ON")], ids=["compiled", "Python"])
def test_a_batch_with_a_forwarded_command_waits_for_its_local_write(mode: tuple[str, ...]) -> None:
    cluster = SimulatedCluster(3)
    client, remote, local = cluster.client(1), cluster.key_of(2), cluster.key_of(1)
    client.ask(*mode)
    assert client.ask("GET", remote) is None
    cluster.pause(3)
    replies = client.send_all(("GET", remote), ("INCR", local))
    cluster.run(SHORT_SECONDS)
    assert len(replies) < 2
    cluster.resume(3)
    cluster.run(SHORT_SECONDS)
    assert replies == [None, 1]


@entry_nodes
def test_a_blocked_client_gets_a_job_only_when_its_pop_is_committed(node: str) -> None:
    trio = Trio()
    replies = trio.cluster.send(trio.nodes[node], "BLPOP", "jobs", 0)
    trio.cluster.run(0.01)
    trio.withhold_acks()
    trio.cluster.send(trio.primary, "RPUSH", "jobs", "job")
    assert trio.held_until_acks(replies) == [[b"jobs", b"job"]]


STREAM = [("XGROUP", "CREATE", "k", "group", 0, "MKSTREAM"), ("XADD", "k", "*", "f", "v")]
# The commands that fill a key, and one that blocks on it for 50 ms.
BLOCKING = {
    "BLPOP": ([("RPUSH", "k", "job")], ("BLPOP", "k", 0.05)),
    "BLMOVE": ([("RPUSH", "k", "job")], ("BLMOVE", "k", "to", "LEFT", "LEFT", 0.05)),
    "BLMPOP": ([("RPUSH", "k", "job")], ("BLMPOP", 0.05, 2, "other", "k", "LEFT")),
    "BZPOPMIN": ([("ZADD", "k", 1, "job")], ("BZPOPMIN", "k", 0.05)),
    "BZMPOP": ([("ZADD", "k", 1, "job")], ("BZMPOP", 0.05, 1, "k", "MIN")),
    "XREAD": (STREAM, ("XREAD", "BLOCK", 50, "STREAMS", "k", 0)),
    "XREADGROUP": (STREAM, ("XREADGROUP", "GROUP", "group", "worker", "BLOCK", 50, "STREAMS", "k", ">")),
}


@entry_nodes
@pytest.mark.parametrize("name", BLOCKING)
def test_a_timeout_waits_for_the_write_that_has_emptied_its_key(name: str, node: str) -> None:
    trio, (fills, blocks) = Trio(), BLOCKING[name]
    for each in fills:
        trio.cluster.ask(trio.primary, *each)
    trio.withhold_acks()
    trio.cluster.send(trio.primary, *(("XTRIM", "k", "MAXLEN", 0) if fills is STREAM else ("DEL", "k")))
    trio.cluster.run(0.01)
    assert trio.held_until_acks(trio.cluster.send(trio.nodes[node], *blocks)) == [None]


def test_an_unblocked_client_waits_for_the_write_that_has_emptied_its_key() -> None:
    trio = Trio()
    cluster, worker = trio.cluster, trio.cluster.client(trio.primary)
    number = worker.ask("CLIENT", "ID")
    cluster.ask(trio.primary, "RPUSH", "k", "job")
    trio.withhold_acks()
    cluster.send(trio.primary, "LPOP", "k")
    replies = worker.send("BLPOP", "k", 0)
    cluster.run(0.01)
    assert cluster.ask(trio.primary, "CLIENT", "UNBLOCK", number) == 1
    assert trio.held_until_acks(replies) == [None]


def test_a_timeout_does_not_wait_for_later_writes() -> None:
    trio = Trio()
    trio.cluster.send(trio.primary, "SET", "k", 1)
    replies = trio.cluster.send(trio.primary, "BLPOP", "jobs", 0.1)
    trio.cluster.run(0.05)
    trio.withhold_acks()
    trio.cluster.send(trio.primary, "SET", "k", 2)
    trio.cluster.run(SHORT_SECONDS)
    assert replies == [None]


@pytest.mark.parametrize("is_early", [True, False], ids=["before the timeout", "after the timeout"])
def test_a_timeout_reads_again_if_the_write_that_has_emptied_its_key_is_given_up(is_early: bool) -> None:
    trio = Trio()
    cluster = trio.cluster
    cluster.ask(trio.primary, "RPUSH", "k", "job")
    trio.withhold_acks()
    cluster.send(trio.primary, "LPOP", "k")
    replies = cluster.client(trio.primary).send_all(("BLPOP", "k", 0.1), ("PING",))
    cluster.run(0.05 if is_early else 0.15)
    cluster.node(trio.primary).sharding.replication.committer.discard()
    assert trio.held_until_acks(replies, 2) == [None, b"PONG"]


def test_a_plugin_sees_the_reply_to_its_call_only_after_the_commit() -> None:
    trio = Trio()
    seen_by_plugin.clear()
    trio.withhold_acks()
    trio.cluster.send(trio.primary, "LATER.INCR", "k")
    assert trio.held_until_acks(seen_by_plugin) == [b":1\r\n"]


@pytest.mark.parametrize("runs", [1, 2], ids=["Python", "compiled"])
@pytest.mark.parametrize("end", ["", "redis.call('SELECT', ARGV[1])"], ids=["stays", "returns"])
def test_a_script_waits_for_the_store_that_it_selects(end: str, runs: int) -> None:
    trio = Trio()
    client = trio.client_without_replicas(trio.primary)
    script = "EVAL", f"redis.call('SELECT', 0) local n = redis.call('INCR', 'k') {end} return n", 0, trio.unreplicated
    assert runs == 1 or client.ask(*script) == 1
    assert trio.cluster.ask(trio.primary, "SET", "earlier", 2) == b"OK"
    trio.withhold_acks()
    assert trio.held_until_acks(client.send(*script)) == [runs]


INTO_OTHER_STORES = {
    "move": ([("MOVE", "k", 0)], 1),
    "copy": ([("COPY", "k", "k", "DB", 0)], 1),
    "swap": ([("SWAPDB", 0, 1)], b"OK"),
    "transaction": ([("MULTI",), ("MOVE", "k", 0), ("EXEC",)], [1]),
    "script": ([("EVAL", "return redis.call('MOVE', 'k', 0)", 0)], 1),
    "flush": ([("MULTI",), ("FLUSHALL",), ("EXEC",)], [b"OK"]),
}


@pytest.mark.parametrize(("kind", "node"), [*((kind, "primary") for kind in INTO_OTHER_STORES), ("move", "other")])
def test_a_write_from_a_store_without_replicas_waits_for_its_target(kind: str, node: str) -> None:
    trio, (commands, expected) = Trio(), INTO_OTHER_STORES[kind]
    client = trio.client_without_replicas(trio.nodes[node])
    assert client.ask("SET", "k", 1) == trio.cluster.ask(trio.primary, "SET", "earlier", 2) == b"OK"
    trio.withhold_acks()
    assert trio.held_until_acks(client.send_all(*commands), len(commands))[-1] == expected


@pytest.mark.parametrize("command", [("MOVE", "k", 0), ("COPY", "k", "k", "DB", 0)], ids=["move", "copy"])
def test_a_refusal_waits_for_the_key_that_exists_in_the_target(command: tuple[Any, ...]) -> None:
    trio = Trio()
    client = trio.client_without_replicas(trio.primary)
    assert client.ask("SET", "k", 1) == trio.cluster.ask(trio.primary, "SET", "earlier", 2) == b"OK"
    trio.withhold_acks()
    trio.cluster.send(trio.primary, "SET", "k", 2)
    trio.cluster.run(0.01)
    assert trio.held_until_acks(client.send(*command)) == [0]


@entry_nodes
@pytest.mark.parametrize("is_given_up", [False, True])
def test_migrate_sends_only_a_committed_value(node: str, is_given_up: bool) -> None:
    trio, sent = Trio(), []
    for number in trio.nodes.values():
        trio.cluster.node(number).server.local.targets = SimpleNamespace(send=lambda _, requests, done: sent.append(requests))
    trio.withhold_acks()
    trio.cluster.send(trio.primary, "SET", "k", 1)
    trio.cluster.run(0.01)
    replies = trio.cluster.send(trio.nodes[node], "MIGRATE", "target.invalid", 6379, "k", 0, 1000)
    if is_given_up:
        trio.cluster.run(0.01)
        trio.cluster.node(trio.primary).sharding.replication.committer.discard()
        assert is_unknown(trio.cluster.wait_reply(replies))
        assert not sent
    else:
        assert trio.held_until_acks(sent)[0][-1][:2] == [b"RESTORE", b"k"]


@entry_nodes
@pytest.mark.parametrize("stops", ["primary", "other"])
def test_a_graceful_stop_sends_the_held_replies(node: str, stops: str) -> None:
    trio = Trio()
    trio.withhold_acks()
    replies = trio.cluster.send(trio.nodes[node], "INCR", "k")
    trio.cluster.run(0.01)
    machine = trio.cluster.world.machines[trio.nodes[stops]]
    machine.stop(durable=False)
    trio.cluster.run(SHORT_SECONDS)
    assert not replies
    trio.cluster.resume(trio.slow)
    trio.cluster.wait(lambda: not machine.alive)
    assert replies == [1]


def test_the_dashboard_waits_for_the_commit() -> None:
    trio, replies = Trio(), []
    commands = UserCommands(trio.cluster.node(trio.primary).clients)
    trio.withhold_acks()
    Deferred.fromCoroutine(commands.run("default", "default", ("INCR", "k"))).addBoth(replies.append)
    assert trio.held_until_acks(replies) == [[1]]


@pytest.mark.parametrize("size", [100, 100_000], ids=["compiled", "Python"])
@pytest.mark.parametrize("buffer_bytes", [2 * HELD_RESPONSES_MAX_BYTES, 200_000], ids=["much memory", "little memory"])
def test_forwarded_commands_wait_while_their_link_holds_too_many_responses(size: int, buffer_bytes: int) -> None:
    trio = Trio()
    cluster, primary = trio.cluster, trio.cluster.node(trio.primary)
    assert cluster.ask(trio.other, "SET", "k", bytes(size)) == b"OK"
    link, others_bytes = primary.sharding.links.link_to(trio.other), min(HELD_RESPONSES_MAX_BYTES, buffer_bytes) - size
    link.factory.memory.buffer_bytes = buffer_bytes
    link.held_bytes += others_bytes
    trio.withhold_acks()
    first = cluster.send(trio.other, "GETDEL", "k")
    cluster.run(0.01)
    second = cluster.send(trio.other, "INCR", "n")
    cluster.run(0.01)
    assert primary.keyspace.stores["default"].peek(b"n") is None
    assert trio.held_until_acks(second) == [1]
    assert first == [bytes(size)]
    assert (link.held_bytes, link.held_count) == (others_bytes, 0)


@pytest.mark.parametrize("held_bytes", [0, HELD_RESPONSES_MAX_BYTES], ids=["held", "delayed"])
def test_held_responses_do_not_keep_a_link_from_reading_the_acks(held_bytes: int) -> None:
    trio = Trio()
    link = trio.cluster.node(trio.primary).sharding.links.link_to(trio.other)
    link.held_bytes += held_bytes
    trio.withhold_acks()
    replies = []
    for _ in range(PENDING_ANSWERS_MAX_COUNT + 10):
        replies.append(trio.cluster.send(trio.other, "INCR", "k"))
        trio.cluster.run(0.0001)
    assert link.reading
    link.held_bytes -= held_bytes
    trio.cluster.resume(trio.slow)
    trio.cluster.run(SHORT_SECONDS)
    assert sorted(each[0] for each in replies) == list(range(1, len(replies) + 1))
    assert len(trio.cluster.node(trio.primary).sharding.ring.view.live) == 3


@pytest.mark.parametrize("mode", [("PING",), ("CLIENT", "IMPORT-SOURCE", "ON")], ids=["compiled", "Python"])
def test_a_held_response_survives_a_lost_link(mode: tuple[str, ...]) -> None:
    trio = Trio()
    client = trio.cluster.client(trio.other)
    assert [client.ask(*mode) and client.ask("INCR", "k") for _ in range(2)] == [1, 2]
    trio.withhold_acks()
    replies = client.send("INCR", "k")
    trio.cluster.run(0.01)
    trio.cluster.world.wires.reset(trio.primary, trio.other)
    trio.cluster.run(SHORT_SECONDS)
    assert not replies
    trio.cluster.resume(trio.slow)
    assert trio.cluster.wait_reply(replies) == 3


# Failures


def test_a_primary_whose_links_go_silent_grants_no_lock() -> None:
    trio = Trio()
    trio.isolate_primary()
    granted = [trio.cluster.send(trio.primary, "SET", f"lock:{number}", "first", "NX") for number in range(60)]
    trio.cluster.run(0.5)
    trio.cluster.kill(trio.primary)
    assert not any(granted)
    trio.wait_for_failover()
    assert trio.cluster.ask(trio.other, "SET", "lock:0", "second", "NX") == b"OK"


@pytest.mark.parametrize("read", [("GET", "earlier"), ("EVAL_RO", "return redis.call('GET', 'earlier')", 0), ("KEYS", "earl*")])
def test_a_frozen_primary_that_wakes_up_gives_no_stale_read(read: tuple[Any, ...]) -> None:
    trio = Trio()
    client = trio.cluster.client(trio.primary)
    stale = client.ask(*read)
    trio.cluster.pause(trio.primary)
    trio.isolate_primary()
    trio.wait_for_failover()
    assert trio.cluster.ask(trio.other, "DEL", "earlier") == 1
    replies = client.send(*read)
    trio.cluster.resume(trio.primary)
    trio.cluster.run(SHORT_SECONDS)
    trio.cluster.heal()
    assert trio.cluster.wait_reply(replies) != stale


def test_a_replaced_primary_fails_each_held_reply_in_the_way_that_its_client_can_handle() -> None:
    trio = Trio()
    cluster = trio.cluster
    assert cluster.ask(trio.primary, "RPUSH", "jobs", 1, 2) == 2
    writer, reader, worker, producer = (cluster.client(trio.primary) for _ in range(4))
    cluster_reader = cluster.client(trio.primary, clustered=True)
    trio.isolate_primary()
    writer.send("SET", "k", 1)
    reader.send("GET", "k")
    cluster_reader.send("GET", "k")
    worker.send("BLPOP", "jobs", 0)
    producer.send_all(("INCR", "n"), ("BLPOP", "jobs", 0))
    trio.wait_for_failover()
    cluster.heal()
    clients = writer, producer, reader, worker, cluster_reader
    cluster.wait(lambda: all(each.replies for each in clients))
    assert [each.is_closed for each in clients] == [False, False, True, True, False]
    assert all(map(is_unknown, writer.replies + producer.replies))
    assert str(cluster_reader.replies[0]).startswith("CLUSTERDOWN ")


def test_the_sender_repeats_a_forwarded_read_that_was_given_up_but_not_a_write() -> None:
    trio = Trio()
    trio.withhold_acks()
    write = trio.cluster.send(trio.other, "INCR", "k")
    trio.cluster.run(0.01)
    read = trio.cluster.send(trio.other, "GET", "k")
    trio.cluster.run(0.01)
    trio.cluster.node(trio.primary).sharding.replication.committer.discard()
    assert trio.held_until_acks(read) == [b"1"]
    assert is_unknown(write[0])


@entry_nodes
@pytest.mark.parametrize("kind", ["Python", "compiled", "transaction"])
@pytest.mark.parametrize("is_given_up", [False, True])
def test_a_suspended_script_waits_for_its_commit_and_fails_if_writes_were_given_up(kind: str, node: str, is_given_up: bool) -> None:
    trio, script = Trio(), ("EVAL", SLOW, 1, "k", 100_000)
    primary = trio.cluster.node(trio.primary)
    assert kind == "Python" or trio.cluster.ask(trio.primary, "EVAL", SLOW, 1, "k", 1) == 1
    commands = [("MULTI",), script, ("EXEC",)] if kind == "transaction" else [script]
    replies = trio.cluster.client(trio.nodes[node]).send_all(*commands)
    trio.cluster.wait(lambda: primary.server.scheduler.suspended, step=0.001)
    if is_given_up:
        primary.sharding.replication.committer.discard()
        trio.cluster.wait(lambda: len(replies) == len(commands))
        assert is_unknown(replies[-1])
    else:
        primary.server.scheduler.on_idle.subscribe(trio.withhold_acks)
        trio.cluster.wait(lambda: not primary.server.scheduler.suspended)
        assert trio.held_until_acks(replies, len(commands))[-1] in (1, [1])


def test_writes_that_were_given_up_while_a_client_was_blocked_do_not_fail_its_pop() -> None:
    trio = Trio()
    replies = trio.cluster.client(trio.primary).send_all(("SET", "k", 1), ("BLPOP", "jobs", 0))
    trio.cluster.run(SHORT_SECONDS)
    trio.cluster.node(trio.primary).sharding.replication.committer.discard()
    assert trio.cluster.ask(trio.primary, "RPUSH", "jobs", "job") == 1
    trio.cluster.run(SHORT_SECONDS)
    assert replies == [b"OK", [b"jobs", b"job"]]


def test_an_async_store_waits_only_for_the_lease() -> None:
    trio = Trio()
    assert trio.cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "fast", "LEVEL", "async") == b"OK"
    trio.cluster.run(1.0)
    primary = trio.cluster.primary("fast")
    client, trio.slow = trio.cluster.client(primary, "fast"), next(each for each in (3, 2) if each != primary)
    assert client.ask("INCR", "k") == 1
    trio.withhold_acks()
    assert client.ask("INCR", "k") == 2
    trio.cluster.run(0.3)
    assert trio.held_until_acks(client.send("INCR", "k")) == [3]
