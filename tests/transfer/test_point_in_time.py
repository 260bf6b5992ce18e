"""A backup of a cluster is one instant per primary."""

import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from hypercache.resp._limits import BACKUPS_MAX_COUNT
from hypercache.transfer.backups import snapshot
from hypercache.transfer.backups.backup import backup
from hypercache.transfer.connection import Connection, Server, pack
from hypercache.transfer.rdb_file import Key, RdbReader, parse_entries
from hypercache.transfer.report import Report
from hypercache.values import rdb
from tests.conftest import ProxyProcess, wait_until
from tests.transfer.data import connect, contents, hypercache
from tests.transfer.test_cluster import start_cluster

pytestmark = pytest.mark.trial

ACCOUNTS = 200
# The stores and the key prefix of each bank. Money stays within a bank, so its balances add up to 0.
BANKS = [((0, 9), "unsharded"), (("raft",), "raft"), *(((store,), f"{{{store}{i}}}") for store in (3, "quorum") for i in range(4))]


def opened(port):
    return Connection(Server(f"redis://127.0.0.1:{port}"))


def transfer(client, rng):
    for stores, prefix in (BANKS[0], rng.choice(BANKS)):
        amount, (payer, payee) = rng.randrange(1000), (f"{prefix}:{rng.randrange(ACCOUNTS)}" for _ in range(2))
        switch = [("SELECT", store) for store in stores[1:]]
        commands = [("SELECT", stores[0]), ("MULTI",), ("DECRBY", payer, amount), *switch, ("INCRBY", payee, amount), ("EXEC",)]
        client.send(b"".join(pack(*each) for each in commands))
        assert isinstance(client.replies(len(commands))[-1][-1], int)


def test_backup_never_has_half_a_transfer(start_node, tmp_path, request):
    nodes = start_cluster(start_node, 3, sharded=True)
    proxy = ProxyProcess(tmp_path / "proxy", "--resp", "0", "--listen", "0", "--admin", "off", "--join", nodes[0].cluster)
    request.addfinalizer(proxy.kill)
    proxy.wait_ready()
    port, stop = nodes[0].resp_port, threading.Event()
    for level in ("raft", "quorum"):
        connect(port).execute_command("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
    for number in (0, 9):
        connect(port).execute_command("HYPERCACHE.STORE", "SET", number, "SHARDING", "off")
    for stores, prefix in BANKS:
        for store in stores:
            # The padding spreads the accounts over several pages.
            pairs = [(f"{prefix}:{i}", 0, f"{prefix}:padding{i}", "0" * 4000) for i in range(ACCOUNTS)]
            connect(port, store).execute_command("MSET", *(each for pair in pairs for each in pair))

    def write():
        rng = random.Random(0)
        with opened(port) as client:
            while not stop.is_set():
                transfer(client, rng)

    with ThreadPoolExecutor() as pool, opened(port) as client:
        writer, rng = pool.submit(write), random.Random(1)
        try:
            for member in (nodes[1], proxy):
                with opened(member.resp_port) as source:
                    backup(source, tmp_path / "backup", Report(lambda *_: transfer(client, rng)))
                with (tmp_path / "backup").open("rb") as file:
                    keys = [each for each in RdbReader(file.read, "backup").entries() if isinstance(each, Key)]
                totals = Counter()
                for key in keys:
                    totals[key.name.split(b":")[0]] += int(rdb.restore(key.dump()))
                assert (len(keys), set(totals.values())) == (2 * ACCOUNTS * (len(BANKS) + 1), {0})
        finally:
            stop.set()
        writer.result()


def test_backup_starts_again_if_a_primary_fails(start_node, tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot, "BACKUP_RETRY_SECONDS", 1)
    nodes = start_cluster(start_node, 3, sharded=True)
    run = connect(nodes[0].resp_port, 3).execute_command
    run("MSET", *range(600))
    wait_until(lambda: run("WAIT", 2, 1000) == 2)
    report = Report(lambda *_: nodes[2].kill())
    with opened(nodes[0].resp_port) as source:
        backup(source, tmp_path / "backup", report)
    assert "started again" in report.notes[0]
    assert report.counts["keys"] == hypercache(0, "backup", "--verify", tmp_path / "backup")["keys"] == 300


def test_snapshots_are_released_when_their_client_disconnects(start_node):
    port = start_node().resp_port
    clients = [opened(port) for _ in range(BACKUPS_MAX_COUNT)]
    for client in clients:
        client.call("HYPERCACHE.SNAPSHOT", "OPEN")
    with opened(port) as last:
        assert "already running" in str(last.attempt("HYPERCACHE.SNAPSHOT", "OPEN"))
        for client in clients:
            client.socket.close()
        wait_until(lambda: last.attempt("HYPERCACHE.SNAPSHOT", "OPEN") == b"OK")


def test_restore_into_five_nodes_keeps_cross_slot_commands_and_large_values(start_node, tmp_path):
    source, stores = start_node(name="source"), (0, 3, "async", "quorum", "raft")
    run = connect(source.resp_port).execute_command
    for level in stores[2:]:
        run("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
    for store in stores:
        run("SELECT", store)
        for i in range(9):
            run("RPUSH", "jobs", bytes([i]) * (1 << 20))
        if store in (0, "async"):
            run("LMOVE", "jobs", "done", "LEFT", "LEFT")
    expected = contents(source.resp_port, stores)
    hypercache(source.resp_port, "backup", tmp_path / "backup")
    source.kill()
    port = start_cluster(start_node, 5)[3].resp_port
    hypercache(port, "restore", tmp_path / "backup")
    assert contents(port, stores) == expected
    for store in (0, "async"):
        assert connect(port, store).execute_command("LMOVE", "jobs", "done", "LEFT", "LEFT")


def test_value_that_moves_to_a_saved_store_keeps_its_instant(start_node):
    with opened(start_node().resp_port) as client:
        client.call("SADD", "k", *range(500))
        stores = snapshot.ClusterSnapshot(client, [0, 1], Report(), 0)
        assert not list(stores.read(1))
        for command in ("SELECT 0", "MOVE k 1", "SELECT 1", "SADD k later"):
            client.call(*command.split())
        (key,) = parse_entries(b"", stores.read(0))
    assert len(rdb.restore(key.dump())) == 500
