"""A replica follows a simulated cluster through its changes and faults."""

import random
from functools import partial
from itertools import count

import pytest

from hypercache.external_replicas._limits import REPLICA_TIMEOUT_SECONDS
from hypercache.external_replicas.outbound._limits import FEED_SILENCE_SECONDS
from hypercache.testing.sim.clock import NodeClock
from hypercache.transfer._libraries import LibraryCheck
from tests.external_replicas.simulated import FAR, SimulatedReplica, assert_equal, following, report, reports, sharded
from tests.harness.simulated import SimulatedCluster

GROUPS = range(8)


class Transfers:
    """Moves money within groups of accounts, and appends to a large list of each group."""

    def __init__(self, cluster, number=1, store=None):
        self.is_running = True
        self._cluster, self._number, self._store, self._rng, self._serial = cluster, number, store, random.Random(1), count()
        self._client = cluster.client(number, store)
        for group in GROUPS:
            self._client.ask("MSET", *(word for name in "abc" for word in (f"{{{group}}}{name}", 0)))
            self._client.ask("RPUSH", f"{{{group}}}log", *["x" * 100] * 150)
        self._step()

    def _step(self):
        if not self.is_running:
            return
        self._cluster.world.clock.callLater(0.004, self._step)
        if self._client._connection.is_closed and self._cluster.world.machines[self._number].is_running:
            self._client = self._cluster.client(self._number)
            self._client.send("SELECT", self._store or 0)
        if self._client._connection._unanswered < 50:
            group, (source, target) = self._rng.choice(GROUPS), self._rng.sample("abc", 2)
            moves = ("DECR", f"{{{group}}}{source}"), ("INCR", f"{{{group}}}{target}")
            self._client.send_all(("MULTI",), *moves, ("RPUSH", f"{{{group}}}log", next(self._serial)), ("EXEC",))

    def stop(self):
        self.is_running = False
        self._cluster.wait(lambda: not self._client._connection._unanswered)


def keeps_sums(replica):
    for database in (0, 1):
        for group in GROUPS:
            assert not sum(int(replica.get(f"{{{group}}}{name}".encode(), database) or 0) for name in "abc")


@pytest.mark.medium
@pytest.mark.parametrize("capabilities", [("eof", "psync2"), ()], ids=["end mark", "length"])
def test_replica_gets_the_keys_of_all_primaries_and_databases(capabilities, tmp_path):
    cluster = sharded(3, "replication.replicas=1", f"node.data_dir={tmp_path}")
    cluster.fill()
    replica = following(cluster, 2, capabilities=capabilities)
    assert len(replica.contents()) == 24
    cluster.fill(1)
    for command in ("DEL key:1", f"PEXPIREAT key:2 {FAR}", "HSET hash a 1", "XADD stream 1-1 a 1", "RENAME key:3 {key:3}b"):
        cluster.ask(3, *command.split())
    assert_equal(cluster, replica)
    assert replica.full_copies == 1


def test_expired_keys_are_deleted_at_the_replica():
    cluster = sharded(3)
    cluster.ask(1, "SET", "in the copy", 1, "PX", 2000)
    replica = following(cluster)
    cluster.ask(1, "SET", "in the stream", 1, "PX", 2000)
    cluster.wait(lambda: len(replica.contents()) == 2)
    cluster.wait(lambda: not replica.contents())


@pytest.mark.parametrize("size", [1, 3])
def test_small_changes_of_a_large_value_are_sent_as_commands(size):
    cluster = sharded(size)
    cluster.ask(1, "RPUSH", "list", *range(3000))
    replica = following(cluster)
    for command in (("PEXPIREAT", "list", FAR), ("RPUSH", "list", "last"), ("PERSIST", "list")):
        cluster.ask(1, *command)
        assert_equal(cluster, replica)
    assert [each[0].upper() for each in replica.commands if each[0] != b"SELECT"] == [b"PEXPIREAT", b"RPUSH", b"PERSIST"]


@pytest.mark.medium
def test_field_ttls_follow_the_copy_and_each_change():
    cluster = sharded(3)
    cluster.ask(1, "HSET", "old", "a", 1, "b", 2)
    cluster.ask(1, "HPEXPIREAT", "old", FAR, "FIELDS", 1, "a")
    replica = following(cluster)
    cluster.ask(1, "HSETEX", "new", "PXAT", FAR, "FIELDS", 1, "c", 3)
    assert_equal(cluster, replica)
    assert (replica.get(b"old").deadlines, replica.get(b"new").deadlines) == ({b"a": FAR}, {b"c": FAR})


def test_client_that_acknowledges_only_offsets_above_0_gets_the_stream():
    cluster = sharded(1)
    replica = following(cluster)
    cluster.ask(1, "SET", "later", "v")
    cluster.wait(lambda: replica.get(b"later"))


def test_function_libraries_follow():
    cluster = sharded(1)
    code = "#!lua name={}\nredis.register_function('{}', function() return 1 end)".format
    cluster.ask(1, "FUNCTION", "LOAD", code("old", "f"))
    cluster.ask(1, "FUNCTION", "LOAD", code("changed", "g"))
    replica = following(cluster)
    assert replica.libraries.keys() == {b"old", b"changed"}
    cluster.ask(1, "FUNCTION", "DELETE", "old")
    cluster.ask(1, "FUNCTION", "LOAD", "REPLACE", code("changed", "f"))
    cluster.wait(lambda: replica.libraries == {b"changed": code("changed", "f").encode()})


def test_trial_loads_run_in_a_thread_while_the_node_and_the_stream_continue(monkeypatch):
    cluster, threads = sharded(1), []
    code = "#!lua name={0}\nredis.register_function('{0}', function() return 1 end)".format
    cluster.ask(1, "FUNCTION", "LOAD", code("a"))
    monkeypatch.setattr(NodeClock, "callInThread", lambda _, *call: threads.append(partial(*call)))
    replica = SimulatedReplica(cluster, 1)
    cluster.wait(lambda: threads)
    cluster.ask(1, "FUNCTION", "LOAD", code("b"))
    cluster.run(0.5)
    assert (len(threads), replica.is_online, reports(cluster)) == (1, False, [])
    threads.pop()()
    cluster.wait(lambda: replica.is_online)
    cluster.ask(1, "SET", "key", "value")
    cluster.wait(lambda: replica.get(b"key"))
    cluster.run(0.5)
    assert (len(threads), list(replica.libraries)) == (1, [b"a"])
    assert report(cluster).lag_ms >= 400
    threads.pop()()
    while list(replica.libraries) == [b"a"]:
        assert report(cluster).lag
        cluster.run(0.001)
    cluster.wait(lambda: list(replica.libraries) == [b"a", b"b"])
    assert replica.full_copies == 1


def test_unexpected_error_in_a_trial_load_refuses_the_replica(monkeypatch):
    cluster = sharded(1)
    cluster.ask(1, "FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('a', function() return 1 end)")
    monkeypatch.setattr(LibraryCheck, "errors", lambda *_: 1 / 0)
    replica = SimulatedReplica(cluster)
    cluster.wait(lambda: b"ZeroDivisionError" in replica.refusal)


@pytest.mark.medium
@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL"])
def test_flush_under_load_needs_no_full_copy(command):
    cluster = sharded(3)
    cluster.slow_down(0.03, [1], [3])
    cluster.fill()
    cluster.fill(1)
    replica, client = following(cluster), cluster.client(2)
    for number in range(300):
        client.send("SET", f"during:{number}", number)
        if number in (100, 104):
            cluster.send(3, command)
        cluster.run(0.002)
    cluster.wait(lambda: len(client.replies) == 300)
    assert_equal(cluster, replica)
    assert replica.full_copies == 1
    assert replica.get(b"during:299")
    assert not replica.get(b"key:1")


@pytest.mark.medium
def test_broken_connection_continues_from_the_backlog():
    cluster = sharded(3)
    load = Transfers(cluster)
    replica = following(cluster, check=keeps_sums)
    for _ in range(3):
        cluster.run(0.1)
        replica.stop_reading()
        cluster.run(0.1)
        replica.disconnect()
        replica.is_reading = True
        cluster.wait(lambda: replica.is_online)
    load.stop()
    assert_equal(cluster, replica)
    assert (replica.full_copies, replica.continues) == (1, 3)


def test_offset_before_the_backlog_gets_a_full_copy():
    cluster = sharded(1, "resp.replica_backlog=1024")
    replica = following(cluster)
    replica.is_reading = False
    for number in range(3):
        cluster.ask_and_run(1, "SET", number, "x" * 2000)
    replica.disconnect()
    replica.is_reading = True
    assert_equal(cluster, replica)
    assert (replica.full_copies, report(cluster).full_copies) == (2, 2)


@pytest.mark.medium
def test_feeds_are_closed_after_a_replica_has_gone():
    cluster = sharded(2)
    replica = following(cluster)
    replica.is_connecting = False
    replica.disconnect()
    cluster.run(1)
    assert (report(cluster).state, report(cluster).lag) == ("disconnected", 1)
    cluster.run(REPLICA_TIMEOUT_SECONDS)
    assert not reports(cluster)
    assert [cluster.node(number).keyspace.stores["default"].table.feed_keys for number in (1, 2)] == [None, None]


def test_lag_is_zero_only_if_the_replica_has_every_change():
    cluster = sharded(3)
    replica = following(cluster)
    assert_equal(cluster, replica)
    replica.stop_reading()
    cluster.ask(2, "SET", cluster.key_of(2), 1)
    cluster.run(3)
    assert (report(cluster).lag, report(cluster).pending_keys) == (4, 1)
    replica.resume_reading()
    assert_equal(cluster, replica)
    assert (report(cluster).lag_bytes, report(cluster).pending_keys) == (0, 0)


def test_slow_replica_overflows_the_buffer_and_gets_a_full_copy(monkeypatch):
    monkeypatch.setattr("hypercache.external_replicas.outbound.feed.FEED_UNIT_KEYS_COUNT", 2)
    cluster = sharded(2, "resp.replica_backlog=1024", "resp.replica_buffer=10000")
    replica = following(cluster)
    replica.stop_reading()
    for number in range(60):
        assert cluster.ask(1, "SET", number, "x" * 1000) == b"OK"
        cluster.run(0.05)
    replica.resume_reading()
    cluster.wait(lambda: replica.full_copies == 2)
    assert_equal(cluster, replica)


def test_field_ttls_of_a_full_copy_do_not_count_towards_the_buffer(monkeypatch):
    monkeypatch.setattr("hypercache.external_replicas.outbound.feed.FEED_UNIT_KEYS_COUNT", 1)
    monkeypatch.setattr("hypercache.external_replicas.outbound.feed.FEED_PAGE_BYTES", 1000)
    monkeypatch.setattr("hypercache.external_replicas.encoder._BATCH_BYTES", 1000)
    cluster = sharded(1, "resp.replica_backlog=1024", "resp.replica_buffer=10000")
    for number in range(300):
        assert cluster.ask(1, "HSETEX", number, "PXAT", FAR, "FIELDS", 1, "field", "value") == 1
    replica = following(cluster, check=lambda each: each.commands or each.full_copies > 1 or each.stop_reading())
    for number in range(3):
        assert cluster.ask(1, "SET", f"later:{number}", "value") == b"OK"
        cluster.run(0.1)
    replica.resume_reading()
    assert_equal(cluster, replica)
    assert replica.full_copies == 1


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["on", "off"])
@pytest.mark.parametrize("durable", [False, True], ids=["empty", "with its data"])
def test_rolling_restart_of_the_other_nodes_needs_no_full_copy(mode, durable):
    cluster = SimulatedCluster(3, f"cluster.sharding={mode}")
    gateway = next(number for number in (1, 2, 3) if number != cluster.primary())
    load = Transfers(cluster, gateway)
    replica = following(cluster, gateway, check=keeps_sums)
    for number in {1, 2, 3} - {gateway}:
        cluster.stop(number, durable=durable)
        cluster.run(0.2)
        cluster.start(number)
        cluster.wait_ready(number)
        cluster.run(0.5)
    load.stop()
    assert_equal(cluster, replica)
    assert replica.full_copies == 1


@pytest.mark.slow
def test_change_of_the_sharding_mode_needs_no_full_copy():
    cluster = sharded(3)
    load = Transfers(cluster)
    replica = following(cluster, check=keeps_sums)
    for mode in ("off", "on"):
        cluster.set_sharding(mode)
        cluster.run(0.5)
    load.stop()
    assert_equal(cluster, replica)
    assert replica.full_copies == 1


@pytest.mark.medium
def test_new_primary_waits_for_the_last_changes_of_the_old_one():
    cluster = sharded(3)
    cluster.slow_down(0.1, [1], [2])
    load = Transfers(cluster, 3)
    replica = following(cluster, check=keeps_sums)
    cluster.stop(2)
    cluster.run(0.5)
    load.stop()
    assert_equal(cluster, replica)
    assert replica.full_copies == 1


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_failed_primary_causes_a_full_copy(fault):
    cluster = sharded(3)
    load = Transfers(cluster, 2 if fault == "partition" else 1)
    replica = following(cluster, check=keeps_sums)
    cluster.partition([2], [1, 3]) if fault == "partition" else getattr(cluster, fault)(2)
    cluster.wait(lambda: replica.full_copies == 2, FEED_SILENCE_SECONDS - 5)
    cluster.heal() if fault == "partition" else cluster.start(2) if fault == "kill" else cluster.resume(2)
    cluster.wait_ready(2)
    cluster.run(0.5)
    load.stop()
    assert_equal(cluster, replica)


def test_async_write_that_a_failover_discards_leaves_the_replica():
    cluster = SimulatedCluster(3, level="async")
    replica, key = following(cluster), cluster.key_of(1)
    cluster.renew_leases()
    cluster.partition([1], [2, 3])
    cluster.ask(1, "SET", key, "lost")
    cluster.wait(lambda: replica.get(key))
    cluster.kill(1)
    replica.gateway = 2
    cluster.wait(lambda: replica.full_copies == 2, 60)
    assert replica.get(key) is None


@pytest.mark.medium
@pytest.mark.parametrize("size", [1, 3])
def test_cluster_that_has_lost_its_data_cannot_erase_the_replica(size):
    cluster, numbers = sharded(size), range(1, size + 1)
    cluster.fill()
    replica = following(cluster)
    cluster.kill(*numbers)
    cluster.start(*numbers)
    cluster.wait_ready(*numbers)
    cluster.wait(lambda: replica.refusal.startswith(b"NOMASTERLINK the cluster may have lost data"))
    assert (replica.full_copies, len(replica.contents())) == (1, 24)
    # REPLICAOF NO ONE gives a server a new id.
    replica.replication_id = b"0123456789" * 4
    assert_equal(cluster, replica)
    assert replica.full_copies == 2


@pytest.mark.medium
def test_replica_keeps_its_data_while_a_slot_has_no_primary():
    cluster = sharded(3, "replication.replicas=1")
    cluster.fill()
    replica = following(cluster)
    cluster.pause(2)
    cluster.wait(lambda: replica.refusal.startswith(b"NOMASTERLINK"), 90)
    assert (replica.full_copies, len(replica.contents())) == (1, 24)


def mapped(level):
    cluster = sharded(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", level) == b"OK"
    assert cluster.ask(1, "HYPERCACHE.STORE", "MAP", 1, "safe") == b"OK"
    cluster.run(1)
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("level", ["quorum", "raft"])
def test_stores_of_every_level_follow_through_a_restart_and_a_flush(level):
    cluster = mapped(level)
    load = Transfers(cluster, 1, 1)
    replica = following(cluster, check=keeps_sums)
    cluster.stop(2, durable=True)
    cluster.start(2)
    cluster.wait_ready(2)
    cluster.run(3)
    load.stop()
    assert_equal(cluster, replica)
    assert replica.contents(1)
    assert cluster.client(3, 1).ask("FLUSHDB") == b"OK"
    cluster.fill(1)
    assert_equal(cluster, replica)
    assert (replica.full_copies, len(replica.contents(1))) == (1, 24)


def test_quorum_write_is_sent_only_once_it_is_committed():
    cluster = mapped("quorum")
    replica, key, client = following(cluster), cluster.key_of(1), cluster.client(1, 1)
    cluster.slow_down(0.4)
    client.send("SET", key, 1)
    cluster.run(0.3)
    assert cluster.node(1).keyspace.stores["safe"].peek(key) == b"1"
    assert (replica.get(key, 1), report(cluster).lag) == (None, 1)
    cluster.wait(lambda: replica.get(key, 1), 1)


@pytest.mark.medium
def test_new_mapping_of_a_database_causes_a_full_copy():
    cluster = sharded(3, "resp.replica_exclude=stores")
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "named") == b"OK"
    cluster.fill("named")
    replica = following(cluster)
    assert not replica.contents(1)
    assert cluster.ask(1, "HYPERCACHE.STORE", "MAP", 1, "named") == b"OK"
    cluster.wait(lambda: replica.full_copies == 2)
    assert len(replica.contents(1)) == 24


@pytest.mark.medium
def test_keys_that_a_mapping_hides_refuse_the_replica_until_they_are_flushed():
    cluster = sharded(1)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "named") == b"OK"
    cluster.fill()
    replica = following(cluster)
    assert cluster.ask(1, "HYPERCACHE.STORE", "MAP", 0, "named") == b"OK"
    cluster.wait(lambda: b"without a database number, such as 'default'" in replica.refusal)
    assert cluster.client(1, "default").ask("FLUSHDB") == b"OK"
    cluster.wait(lambda: replica.full_copies == 2)


def test_import_mode_refuses_replicas():
    cluster = sharded(1)
    replica = following(cluster)
    assert cluster.ask(1, "CONFIG", "SET", "import-mode", "yes") == b"OK"
    cluster.wait(lambda: replica.refusal == b"NOMASTERLINK the cluster is in import mode")


def test_replica_never_counts_as_one_of_the_cluster():
    cluster = sharded(1)
    replica, client = following(cluster), cluster.client(1)
    client.ask("SET", "key", 1)
    assert_equal(cluster, replica)
    assert client.ask("WAIT", 1, 100) == 0
    info = client.ask("INFO", "replication").decode()
    assert "connected_slaves:0\r\n" in info
    assert f"master_replid:{replica.replication_id.decode()}\r\n" in info
    assert ",port=6380,state=online," in info
    assert client.ask("CLIENT", "KILL", "TYPE", "replica") == 1


@pytest.mark.parametrize(
    ("rules", "refusal"),
    [("~a* +@all", "NOPERM this user has no permissions to read all keys"), ("~* +@all db=0", "NOPERM"), ("~* +@read", "NOPERM")],
)
def test_user_needs_the_command_and_all_keys_and_databases(rules, refusal):
    cluster = sharded(1)
    client = cluster.client(1)
    assert client.ask("ACL", "SETUSER", "limited", "on", ">secret", *rules.split()) == b"OK"
    assert client.ask("AUTH", "limited", "secret") == b"OK"
    for command in (("PSYNC", "?", -1), ("SYNC",)):
        assert str(client.ask(*command)).startswith(refusal)


def test_other_ports_and_replicaof_are_refused_with_advice():
    cluster = sharded(1)
    assert "connect to the client port of a node" in str(cluster.ask(cluster.add_proxy(), "PSYNC", "?", -1))
    assert "resp.listen" in str(cluster.client(1, clustered=True).ask("SYNC"))
    assert "hypercache import --follow" in str(cluster.ask(1, "REPLICAOF", "old", 6379))


@pytest.mark.medium
def test_database_that_never_had_keys_is_not_selected():
    cluster = sharded(3)
    cluster.fill()
    replica = following(cluster)
    assert cluster.client(1, 1).ask("FLUSHDB") == cluster.ask(1, "FLUSHALL") == b"OK"
    assert_equal(cluster, replica)
    assert [b"SELECT", b"1"] not in map(list, replica.commands)


def test_every_node_refuses_an_imported_server_that_was_written_after_it_has_followed():
    cluster = sharded(3)
    assert cluster.ask(1, "HYPERCACHE.IMPORT", "RECORD", '{"source": "old", "port": 6380, "offsets": {"?": -1}}') == b"OK"
    replica = following(cluster)
    cluster.wait(lambda: cluster.state.imports[0].followed_until == -1)
    replica.is_connecting = False
    replica.disconnect()
    cluster.wait(lambda: cluster.state.imports[0].followed_until >= replica.offset)
    replica.gateway, replica.replication_id, replica.offset, replica.is_connecting = 2, b"promoted", replica.offset + 1000, True
    cluster.wait(lambda: b"was written after it stopped following" in replica.refusal)


@pytest.mark.parametrize("was_imported", [False, True])
def test_end_of_following_is_not_recorded_for_an_import_that_has_come_later(was_imported):
    cluster = sharded(1)
    record = '{{"source": "old", "port": 6380, "offsets": {{"{}": -1}}}}'.format
    if was_imported:
        assert cluster.ask(1, "HYPERCACHE.IMPORT", "RECORD", record("?")) == b"OK"
    replica = following(cluster)
    assert cluster.ask(1, "HYPERCACHE.IMPORT", "RECORD", record("promoted")) == b"OK"
    replica.is_connecting = False
    replica.disconnect()
    cluster.run(1)
    replica.replication_id, replica.offset, replica.is_connecting = b"promoted", replica.offset + 1000, True
    cluster.wait(lambda: replica.full_copies == 2 or replica.refusal)
    assert not replica.refusal
