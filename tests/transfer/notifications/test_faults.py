"""``hypercache import --follow`` without PSYNC ends with exactly the source's data, whatever interrupts it."""

import subprocess
from contextlib import ExitStack

import psutil
import pytest

from hypercache.errors import TransferError
from hypercache.slots import slot_of
from hypercache.transfer.connection import Connection, Server, pack
from hypercache.transfer.notifications import copier
from tests.conftest import newer_server, wait_until
from tests.transfer.data import fill
from tests.transfer.notifications.support import TWO_SOURCES, assert_in_sync, importing, managed_cluster, managed_server, run
from tests.transfer.notifications.writes import writing
from tests.transfer.sources import frozen
from tests.transfer.test_cluster import start_cluster
from tests.transfer.test_follow import break_connection

pytestmark = pytest.mark.trial

# In one transaction, so that the importer cannot subscribe in between.
UNNOTICED = "MULTI; CLIENT KILL TYPE pubsub; INCR counter; DEL list; SELECT 5; SET new 1; EXEC"


def kill(server):
    process = psutil.Process(int(run(server, "INFO server").split(b"process_id:")[1].split()[0]))
    process.kill()
    wait_until(lambda: process.status() == psutil.STATUS_ZOMBIE)


def owned(server, node_id):
    """Return the slots of a node, as a server knows them."""
    return next(each for each in run(server, "CLUSTER NODES").splitlines() if each.startswith(node_id.encode())).split(
        b"connected"
    )[1]


@TWO_SOURCES
def test_lost_subscription_copies_only_the_differences(source, port, kind):
    fill(source)
    run(source, "SET ttl 1 PXAT 4102444800000; SELECT 7; SET alone 1")
    with importing(source, port, kind) as follow:
        notes = follow(UNNOTICED.replace("EXEC", "SELECT 7; DEL alone; SELECT 0; PEXPIREAT ttl 4102444800001; EXEC"), "PING")
    assert_in_sync(notes, source, port, "client-output-buffer-limit pubsub")
    assert follow.report.counts["keys copied again"] < 20 < follow.report.counts["keys"]


def test_subscription_is_lost_during_the_scan_and_later_under_load(source, port, kind):
    faults = [UNNOTICED]
    with writing([source]) as stop:
        stop.wait()
        with importing(source, port, kind, progress=lambda *_: faults and run(source, faults.pop())) as follow:
            notes = follow(stop.wait, "CLIENT KILL USER reader", stop.wait, stop)
    assert_in_sync(notes, source, port, "compared")


def test_output_buffer_limit_ends_the_subscription(source, port, kind):
    run(source, "CONFIG SET client-output-buffer-limit 'pubsub 64kb 0 0'")
    with importing(source, port, kind) as follow:
        notes = follow("EVAL \"for i = 1, 2000 do redis.call('SET', string.rep('k', 200) .. i, i) end\" 0")
    assert_in_sync(notes, source, port, "client-output-buffer-limit pubsub")


@TWO_SOURCES
def test_too_many_stale_keys_cause_a_comparison(source, port, kind, monkeypatch):
    monkeypatch.setattr("hypercache.transfer.notifications.subscription.IMPORT_STALE_MAX_COUNT", 100)
    with importing(source, port, kind) as follow:
        notes = follow("EVAL \"for i = 1, 1000 do redis.call('SET', i, i) end\" 0")
    assert_in_sync(notes, source, port, "the source changes faster than it is copied")


@TWO_SOURCES
def test_import_that_is_always_interrupted_fails(source, port, kind, monkeypatch):
    monkeypatch.setattr("hypercache.transfer.notifications.importer._RECOVERIES_MAX_COUNT", 2)
    read = copier.read_dumps
    monkeypatch.setattr(copier, "read_dumps", lambda *arguments: (run(source, "CLIENT KILL USER reader"), read(*arguments))[1])
    with pytest.raises(TransferError, match="subscribed again 2 times in a row"), importing(source, port, kind):
        pass


@TWO_SOURCES
def test_next_run_copies_the_differences(source, port, kind):
    with importing(source, port, kind):
        pass
    run(source, UNNOTICED)
    with writing([source]) as stop, importing(source, port, kind) as follow:
        notes = follow(stop.wait, stop)
    assert_in_sync(notes, source, port, "an earlier import")


@pytest.mark.parametrize("fault", [UNNOTICED, "FLUSHDB"])
@TWO_SOURCES
def test_merge_stops_at_a_fault(source, port, kind, fault):
    run(port, "SET own 1")
    with importing(source, port, kind, merge=True) as follow, pytest.raises(TransferError, match="a merge cannot"):
        follow(fault)
    assert run(port, "EXISTS own list") == 2


@pytest.mark.parametrize("word", [b"RESTORE", b"\nDEL\r"])
@TWO_SOURCES
def test_write_that_the_target_has_lost_is_repeated(source, port, kind, monkeypatch, word):
    with importing(source, port, kind) as follow:
        break_connection(monkeypatch, port, word, is_applied=False)
        assert_in_sync(follow("INCR counter; DEL list"), source, port)


@pytest.mark.parametrize(("binary", "kind"), [("Redis", "tracking")], indirect=["binary"])
def test_node_of_the_target_is_killed(source, kind, start_node):
    first, second, third = start_cluster(start_node, 3)
    wait_until(lambda: b"cluster_known_nodes:3" in run(third.resp_port, "HYPERCACHE.CLUSTER INFO"))
    wait_until(lambda: run(first.resp_port, "SET probe 1; DEL probe; WAIT 1 100") >= 1)
    with writing([source]) as stop, importing(source, first.resp_port, kind) as follow:
        notes = follow(stop.wait, first.kill, stop.wait, stop)
    assert_in_sync(notes, source, second.resp_port, "because" if "because" in notes else "")


@pytest.mark.parametrize("directory", [".", "source"])
def test_keys_are_kept_if_the_source_restarts_empty_or_from_an_old_file(tmp_path, port, directory):
    binary = newer_server("Valkey")
    with managed_server(binary, tmp_path / "source") as source:
        user = next(each for each in run(source, "ACL LIST") if b"reader" in each).decode().split()[1:]
        # Only a server with a backlog saves its replication id.
        with Connection(Server(f"127.0.0.1:{source}")) as replica:
            replica.send(pack("PSYNC", "?", -1))
            wait_until(lambda: b"sync_full:1" in run(source, "INFO stats"))
        wait_until(lambda: b"rdb_bgsave_in_progress:0" in run(source, "INFO persistence"))
        run(source, "SET counter 9; SAVE; SET counter 10")
        with importing(source, port, "tracking") as follow:
            kill(source)
            command = [binary, "--port", str(source), "--bind", "127.0.0.1", "--save", "", "--user", *user]
            with subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=tmp_path / directory) as restarted:
                try:
                    with pytest.raises(TransferError, match="the target may have the only copy"):
                        follow()
                finally:
                    restarted.terminate()
    assert run(port, "GET counter") == b"10"


def test_primary_is_followed_from_its_replica_and_through_a_failover(binary, source, port, kind, tmp_path):
    with managed_server(binary, tmp_path / "replica", "--replicaof", "127.0.0.1", str(source), kind=kind) as replica:
        wait_until(lambda: b"link_status:up" in run(replica, "INFO replication"))

        def fail_over():
            run(source, "INCR counter; FAILOVER")
            wait_until(lambda: b"role:master" in run(replica, "INFO replication"))
            run(replica, "DEL list")

        with importing(replica, port, kind) as follow:
            notes = follow(fail_over)
        assert_in_sync(notes, replica, port, "compared")
    assert f"in sync with 127.0.0.1:{replica}" in notes


def test_cluster_is_followed_through_a_resharding_and_a_failover(binary, port, kind, tmp_path):
    with managed_cluster(binary, tmp_path, kind) as ports, writing(ports) as stop:
        first, second, third, replica = ports
        ids = {each: run(each, "CLUSTER MYID").decode() for each in ports}
        slot = slot_of(b"a")

        def start_moving():
            run(second, f"CLUSTER SETSLOT {slot} IMPORTING {ids[third]}")
            run(third, f"CLUSTER SETSLOT {slot} MIGRATING {ids[second]}; MIGRATE 127.0.0.1 {second} a 0 10000")

        def finish_moving(phase, *_):
            if "slots of the source are moving" in phase:
                for each in (second, third):
                    run(each, f"CLUSTER SETSLOT {slot} NODE {ids[second]}")

        def move_atomically():
            slots = f"{slot_of(b'0')} {slot_of(b'0')}"
            if b"valkey" in run(third, "INFO server").partition(b"executable")[0]:
                run(third, f"CLUSTER MIGRATESLOTS SLOTSRANGE {slots} NODE {ids[second]}")
            else:
                run(second, f"CLUSTER MIGRATION IMPORT {slots}")
            wait_until(lambda: all(b" %d" % slot_of(b"0") in owned(each, ids[second]) for each in (second, third)))

        def fail_over():
            run(replica, "CLUSTER FAILOVER")
            wait_until(lambda: b"role:slave" in run(first, "INFO replication"))
            wait_until(lambda: b"role:master" in run(replica, "INFO replication"))
            run(second, "INCR a")
            run(replica, "DEL b")

        run(third, "SET a 1")
        run(first, "SET b 1")
        stop.wait()
        with importing(replica, port, kind, progress=finish_moving) as follow:
            notes = follow(stop.wait, start_moving, stop.wait, move_atomically, stop.wait, fail_over, stop.wait, stop)
        assert_in_sync(notes, second, port, "compared")
    assert notes.count("in sync with") == 3
    assert run(port, "MGET a b") == [b"2", None]


def test_cluster_is_followed_when_a_primary_dies(port, tmp_path):
    with managed_cluster(newer_server("Valkey"), tmp_path, "tracking") as (first, second, _, replica):
        run(first, "SET b 1; WAIT 1 0")
        with importing(first, port, "tracking") as follow:
            notes = follow("INCR b; WAIT 1 0", lambda: kill(first))
        wait_until(lambda: all(b"state:ok" in run(each, "CLUSTER INFO") for each in (second, replica)))
        assert_in_sync(notes, second, port, "compared")
    assert run(port, "GET b") == b"2"


@pytest.mark.parametrize("thaws", [False, True])
def test_cluster_is_followed_when_a_primary_freezes(port, tmp_path, monkeypatch, thaws):
    with managed_cluster(newer_server("Valkey"), tmp_path, "tracking") as (first, second, third, replica), ExitStack() as freeze:
        run(first, "SET b 1; WAIT 1 0")

        def take_over():
            freeze.enter_context(frozen(first))
            run(replica, "CLUSTER FAILOVER TAKEOVER")
            promoted = run(replica, "CLUSTER MYID").decode()
            wait_until(lambda: all(b"0-5460" in owned(each, promoted) for each in (second, third)))
            run(replica, "INCR b")
            if thaws:
                freeze.close()

        monkeypatch.setattr("hypercache.transfer.connection.TRANSFER_TIMEOUT_SECONDS", 5)
        with importing(first, port, "tracking") as follow:
            notes = follow(take_over)
        freeze.close()
        wait_until(lambda: b"role:slave" in run(first, "INFO replication"))
        assert_in_sync(notes, second, port, "compared")
    assert run(port, "GET b") == b"2"
