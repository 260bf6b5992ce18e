"""An import follows its source through reshardings and failovers."""

import os
import signal
import time
from contextlib import closing

import pytest

from hypercache.errors import TransferError
from hypercache.slots import slot_of
from hypercache.transfer.connection import Connection, Server
from hypercache.transfer.psync.resharding import keys_in
from hypercache.transfer.report import Report
from hypercache.transfer.target import Target
from tests.conftest import NEWER_SERVERS, newer_server, wait_until
from tests.transfer.data import contents, hypercache
from tests.transfer.sources import Import, Servers, ask, fill_slots, frozen, info, node_id, wait_for_replica, writing
from tests.transfer.test_cluster import start_cluster
from tests.transfer.test_follow import importing, run, url

pytestmark = pytest.mark.trial

MOVING = ["{06S}", "{Qi}", "{5L5}"]
TAGS = [*MOVING, "{b}", "{a}"]


def test_tags_are_in_the_first_slots():
    assert [slot_of(each.encode()) for each in MOVING] == [0, 1, 2]


@pytest.fixture(params=NEWER_SERVERS)
def servers(request, tmp_path):
    with Servers(newer_server(request.param), tmp_path) as servers:
        yield servers


def is_valkey(port):
    return "valkey_version" in info(port)


def start_migration(giver, taker, slots):
    if is_valkey(giver):
        run(giver, f"CLUSTER MIGRATESLOTS SLOTSRANGE {slots} NODE {node_id(taker)}")
    else:
        run(taker, f"CLUSTER MIGRATION IMPORT {slots}")


def migrate(servers, giver, taker, slots="0 2"):
    servers.wait_until_ok()
    before = run(taker, "CLUSTER SLOTS")
    start_migration(giver, taker, slots)
    wait_until(lambda: run(taker, "CLUSTER SLOTS") != before)
    servers.agree()


def move(servers, kind, giver, taker):
    if kind == "classic":
        servers.reshard(giver, taker, 3)
    else:
        migrate(servers, giver, taker)


def start_endless_migration(giver, taker):
    """Return once the taker has keys of a migration that does not end."""
    if is_valkey(giver):
        run(giver, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1")
    else:
        # Each large key fills the child's buffer.
        run(giver, "CONFIG SET rdbcompression no", "CONFIG SET rdb-key-save-delay 200000")
    start_migration(giver, taker, "0 2")
    wait_until(lambda: {"cmdstat_set", "cmdstat_restore"} & info(taker, "commandstats").keys())


def check(port, node):
    hypercache(port, "compare", "--from", url(node))


@pytest.mark.parametrize("kind", ["classic", "atomic"])
def test_slots_move_there_and_back_under_load(servers, port, kind):
    low, high = servers.cluster()
    fill_slots(low, TAGS)
    with Import(low, port) as running:
        with writing(low, TAGS):
            for giver, taker in ((low, high), (high, low), (low, high)):
                move(servers, kind, giver, taker)
        assert running.finish() == []
    check(port, low)


@pytest.mark.parametrize("kind", ["classic", "atomic"])
def test_primary_is_added_and_removed_before_the_importer_notices(servers, start_node, kind):
    port = start_cluster(start_node, 2)[0].resp_port
    low, _ = servers.cluster()
    fill_slots(low, TAGS)
    with importing(low, port) as follow:
        new, deadline = servers.node(), int(time.time() * 1000) + 1000
        for tag in MOVING:
            ask(low, f"SET {tag}expired 5 PXAT {deadline}")
        follow(dies=True)
        move(servers, kind, low, new)
        wait_until(lambda: time.time() * 1000 > deadline + 1)
        run(new, "DEL {06S}1", "RPUSH {Qi}long more", *(f"GET {tag}expired" for tag in MOVING))
        follow(dies=True)
        run(new, *(f"INCR {tag}expired" for tag in MOVING))
        follow(dies=True)
        check(port, low)
        run(new, "DEL {06S}2", "INCR {06S}3")
        move(servers, kind, new, low)
        os.kill(int(info(new)["process_id"]), signal.SIGKILL)
        notes = follow()
    assert notes.count("in sync") == len(notes.splitlines()) == 2
    check(port, low)


@pytest.mark.parametrize(
    ("servers", "begins_first"), [("Redis", "import"), ("Valkey", "import"), ("Valkey", "migration")], indirect=["servers"]
)
def test_cancelled_migration_deletes_nothing(servers, port, begins_first):
    low, high = servers.cluster()
    fill_slots(low, MOVING, 500)
    run(low, *(f"SETRANGE {MOVING[0]}{i} 20000 x" for i in range(2, 500)))
    if begins_first == "migration":
        start_endless_migration(low, high)
    with Import(low, port) as running:
        if begins_first == "import":
            start_endless_migration(low, high)
        run(low, "INCR {06S}1", "RPUSH {Qi}long more")
        running.catch_up()
        run(*((low, "CLUSTER CANCELSLOTMIGRATIONS") if is_valkey(low) else (high, "CLUSTER MIGRATION CANCEL ALL")))
        wait_until(lambda: "db0" not in info(high))
        assert running.finish() == []
    assert run(port, "DBSIZE") == 1503
    check(port, low)


def open_slot(low, high):
    run(high, f"CLUSTER SETSLOT 0 IMPORTING {node_id(low)}")
    run(low, f"CLUSTER SETSLOT 0 MIGRATING {node_id(high)}", "MSET {Qi}0 0", f"MIGRATE 127.0.0.1 {high} {{06S}}0 0 10000")


def close_slot(servers, low, high):
    run(low, f"MIGRATE 127.0.0.1 {high} {{06S}}long 0 10000")
    for each in (high, low):
        run(each, f"CLUSTER SETSLOT 0 NODE {node_id(high)}")
    servers.agree()


def test_open_slot_is_not_in_sync_and_is_not_lost_by_the_next_run(servers, port, monkeypatch):
    monkeypatch.setattr("hypercache.transfer.psync.replica.TRANSFER_RETRY_SECONDS", 1)
    low, high = servers.cluster()
    fill_slots(low, MOVING, 1)
    open_slot(low, high)
    assert "finish the resharding first" in hypercache(port, "import", "--from", url(low), status=1)
    with importing(low, port) as follow, pytest.raises(TransferError, match="resharding of the source is unfinished"):
        follow()
    with importing(low, port) as follow:
        close_slot(servers, low, high)
        assert "in sync" in follow()
    check(port, low)


@pytest.mark.parametrize("servers", ["Valkey"], indirect=True)
def test_flushed_slot_is_emptied(servers, port):
    low, _ = servers.cluster()
    fill_slots(low, TAGS)
    with importing(low, port) as follow:
        run(low, "SET {06S}before 1", "CLUSTER FLUSHSLOT 0", "INCR {06S}7")
        assert follow().startswith("in sync")
    check(port, low)


def test_expired_keys_of_a_moved_slot_are_found_without_a_scan(start_node, monkeypatch):
    node = start_node()
    send, sent = Connection.send, set()
    with Connection(Server(node.resp)) as connection, closing(Target(connection, Report())) as target:
        wait_until(lambda: "run_id" in str(connection.attempt("HYPERCACHE.NODE", "CONTINUITY")))
        target.begin(["source"], merge=False, replays=True)
        for key in ("{06S}expired", "{a}other"):
            target.connection.call("SET", key, 1, "PXAT", 1)
        monkeypatch.setattr(Connection, "send", lambda self, data: (sent.update(data.split()), send(self, data))[1])
        assert list(keys_in(target, {0})) == [(0, b"{06S}expired")]
    assert sent & {b"SCAN", b"HYPERCACHE.DUMPSLOTS"} == {b"HYPERCACHE.DUMPSLOTS"}


def test_merge_keeps_its_own_keys_if_their_slot_moves(servers, port):
    low, high = servers.cluster()
    run(port, "SET {06S}mine 1")
    with importing(low, port, merge=True) as follow:
        migrate(servers, low, high)
        with pytest.raises(TransferError, match="slots of the source have moved"):
            follow()
    assert run(port, "GET {06S}mine") == b"1"


def cut_off(primary, replica):
    """Keep a replica from receiving further changes."""
    wait_for_replica(replica)
    run(replica, "CONFIG SET masteruser nobody", "CONFIG SET masterauth nothing", "CLIENT KILL TYPE master")
    wait_until(lambda: info(primary)["connected_slaves"] == "1")


@pytest.mark.parametrize("thaws", ["at once", "after the import"])
def test_replica_takes_over_from_a_frozen_primary(servers, port, thaws):
    low, high = servers.cluster()
    spare = servers.node(primary=low)
    fill_slots(low, TAGS)
    with Import(low, port) as running:
        cut_off(low, spare)
        run(low, "INCR {b}1", "DEL {b}2", "MULTI", "SET {b}lost 1", "RPUSH {b}long lost", "EXEC")
        running.catch_up()
        with frozen(low):
            run(spare, "CLUSTER FAILOVER TAKEOVER")
            wait_until(lambda: info(spare)["role"] == "master")
            run(spare, "INCR {b}1", "INCR {b}2")
            if thaws == "after the import":
                assert running.finish() == []
        wait_until(lambda: info(low)["role"] == "slave")
        assert running.finish() == []
    servers.agree()
    check(port, high)


@pytest.mark.parametrize("is_kept", [True, False])
def test_demoted_server_is_followed_to_its_successor(servers, port, monkeypatch, is_kept):
    primary, replica = servers.pair()
    if not is_kept:
        monkeypatch.setattr("hypercache.transfer.psync.follower.IMPORT_REWIND_BYTES", 0)
    run(primary, "SET a 1", "SELECT 3", "RPUSH list a")
    with Import(primary, port) as running:
        cut_off(primary, replica)
        run(primary, "SELECT 3", "RPUSH list lost", "SELECT 0", "DEL a", "SET lost 1")
        running.catch_up()
        run(replica, "REPLICAOF NO ONE", "INCR a")
        run(primary, f"REPLICAOF 127.0.0.1 {replica}")
        wait_for_replica(primary)
        assert [each[:35] for each in running.finish()] == ([] if is_kept else ["started again, because a failover o"])
    assert contents(port) == contents(replica)


def test_keys_are_kept_if_the_source_becomes_a_replica_of_other_data(servers, port):
    primary, other = servers.start(), servers.start()
    run(primary, "SET only copy")
    with importing(primary, port) as follow:
        run(primary, f"REPLICAOF 127.0.0.1 {other}")
        wait_for_replica(primary)
        with pytest.raises(TransferError, match="the only copy"):
            follow()
    assert run(port, "GET only") == b"copy"


def test_keys_are_kept_if_the_source_restarts_from_an_older_file(servers, port, tmp_path, monkeypatch):
    with Servers(servers.binary, tmp_path) as first:
        primary = first.start("--dir", str(tmp_path))
        with importing(primary, port) as follow:
            wait_until(lambda: info(primary)["rdb_bgsave_in_progress"] == "0")
            run(primary, "SET a 1", "SAVE", "SET only copy")
            follow(dies=True)
            first.close()
            monkeypatch.setattr("tests.conftest.free_port", lambda: primary)
            servers.start("--dir", str(tmp_path))
            with pytest.raises(TransferError, match="has restarted"):
                follow()
    assert run(port, "GET only") == b"copy"
