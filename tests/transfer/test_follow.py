"""``hypercache import --follow`` ends with exactly the source's data, whatever interrupts it."""

import contextlib
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from hypercache.errors import TransferError
from hypercache.transfer.connection import Connection, ConnectionLostError, Server, pack
from hypercache.transfer.psync.replica import Replica
from hypercache.transfer.report import Report
from tests.conftest import free_port, program, redis_server, wait_until
from tests.transfer.data import FAR, LIBRARY, connect, contents, fill, hypercache

pytestmark = [pytest.mark.process, pytest.mark.slow]

GUIDE = Path(__file__).parents[2] / "docs/guide/migrating.md"


def run(port, *commands):
    with connect(port) as client:
        return [client.execute_command(*each.split()) for each in commands][-1]


@contextlib.contextmanager
def source_server(directory, *options, binary=None):
    """Run a server that has the user of the migration guide."""
    directory.mkdir()
    with redis_server(
        binary or program("redis-server", "redis-server"), directory, "--repl-diskless-sync-delay", "0", *options
    ) as port:
        run(port, re.search(r"ACL SETUSER importer .*", GUIDE.read_text())[0])
        yield port


def url(source):
    return f"redis://importer:PASSWORD@127.0.0.1:{source}"


@pytest.fixture
def source(tmp_path):
    with source_server(tmp_path / "source", "--repl-backlog-size", "16kb") as port:
        run(port, "SET counter 10", "RPUSH list a")
        yield port


@contextlib.contextmanager
def importing(source, port, *, merge=False):
    """Load the snapshot. Yields a function that applies the changes, and returns the notes unless it is told to die."""
    report = Report()

    def follow(*, dies=False):
        def die(lag, stale):
            if dies and not lag and not stale:
                raise KeyboardInterrupt

        with contextlib.suppress(KeyboardInterrupt):
            replica.follow(die, lambda: True)
        return "\n".join([*report.notes, *report.omitted])

    with (
        Connection(Server(f"127.0.0.1:{port}")) as target,
        contextlib.closing(Replica(Server(url(source)), target, report)) as replica,
    ):
        replica.copy(merge=merge, follows=True)
        yield follow


def interrupted(source, port, **options):
    with importing(source, port, **options) as follow:
        run(source, "SELECT 3", "INCR counter")
        follow(dies=True)


def break_connection(monkeypatch, port, word, *, is_applied):
    """Lose the connection to the target once, at a write that contains a word."""
    send = Connection.send

    def failing(self, data):
        if self.address[1] != port or word not in data:
            return send(self, data)
        monkeypatch.setattr(Connection, "send", send)
        if is_applied:
            send(self, data)
            self.replies(1)
        raise ConnectionLostError("lost", self)

    monkeypatch.setattr(Connection, "send", failing)


def test_late_commands_find_the_keys_that_they_found_at_the_source(source, port):
    with importing(source, port) as follow:
        keys, deadline = ("counter", "list", "hash", "set", "hll"), int(time.time() * 1000) + 300
        run(source, "HSET hash a 1", "SADD set a", "PFADD hll a", *(f"PEXPIREAT {key} {deadline}" for key in keys))
        run(source, "INCR counter", "HSET hash b 2", "SUNIONSTORE union set", "PFMERGE merged hll", "COPY list copy")
        run(source, f"PEXPIREAT counter {FAR}", "PERSIST hash", "PERSIST copy")
        wait_until(lambda: time.time() * 1000 > deadline + 1)
        assert follow().startswith("in sync")
    assert contents(port) == contents(source)


def test_finished_import_leaves_no_trace(source, port):
    with importing(source, port) as follow:
        follow()
    assert run(port, "CONFIG GET import-mode")[1] == b"no"
    assert b"hypercache-import" not in run(port, "HYPERCACHE.STORE LIST")


@pytest.mark.parametrize("is_applied", [True, False])
@pytest.mark.parametrize("word", [b"RESTORE", b"INCR"])
def test_write_whose_reply_is_lost_takes_effect_once(source, port, monkeypatch, word, is_applied):
    break_connection(monkeypatch, port, word, is_applied=is_applied)
    with importing(source, port) as follow:
        run(source, "INCR counter", "RPUSH list b", "COPY counter copy", "MOVE list 3")
        assert follow().startswith("in sync")
    assert contents(port) == contents(source)


@pytest.mark.parametrize("word", [b"hypercache-part", b"ABSTTL"])
def test_expired_value_in_parts_survives_a_fault(source, port, monkeypatch, word):
    monkeypatch.setattr("hypercache.transfer.loader.RESTORE_PART_BYTES", 100)
    break_connection(monkeypatch, port, word, is_applied=True)
    deadline, send = int(time.time() * 1000) + 1000, Connection.send

    def late(self, data):
        if b"RESTOREPARTS" in data:
            monkeypatch.setattr(Connection, "send", send)
            run(source, "PERSIST large")
            wait_until(lambda: time.time() * 1000 > deadline + 1)
        send(self, data)

    monkeypatch.setattr(Connection, "send", late)
    run(source, f"SET large {bytes(range(256)).hex()} PXAT {deadline}")
    with importing(source, port) as follow:
        assert follow().startswith("in sync")
    assert contents(port) == contents(source)


def test_swap_whose_reply_is_lost_starts_the_import_again(source, port, monkeypatch):
    break_connection(monkeypatch, port, b"SWAPDB", is_applied=False)
    with importing(source, port) as follow:
        run(source, "SWAPDB 0 3")
        assert follow().startswith("started again")
    assert contents(port) == contents(source)


def test_aof_is_replayed_from_its_start_after_a_fault(port, monkeypatch, tmp_path):
    (tmp_path / "a.aof").write_bytes(b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n")
    break_connection(monkeypatch, port, b"INCR", is_applied=True)
    hypercache(port, "import", tmp_path / "a.aof")
    assert run(port, "GET a") == b"1"


def test_aof_extends_ttls_in_a_target_without_import_mode(tmp_path):
    commands = ("SET a 1 PXAT 5", "INCR a", f"PEXPIREAT a {FAR}", "SET gone 1 PXAT 5", "INCR gone")
    (tmp_path / "a.aof").write_bytes(b"".join(pack(*each.split()) for each in commands))
    with source_server(tmp_path / "target") as target:
        hypercache(target, "import", tmp_path / "a.aof")
        assert [run(target, each) for each in ("MGET a gone", "PEXPIRETIME a")] == [[b"2", None], FAR]


@pytest.mark.parametrize("denied", ["hypercache.store|create", "config|set"])
def test_follow_is_refused_if_keys_could_expire_too_early(source, port, denied):
    run(port, f"ACL SETUSER default -{denied}")
    try:
        with pytest.raises(TransferError, match=r"needs import mode.*NOPERM"), importing(source, port):
            pass
    finally:
        run(port, "ACL SETUSER default +@all")
    assert (run(port, "DBSIZE"), run(port, "CONFIG GET import-mode")[1]) == (0, b"no")


def test_closed_connections_are_reopened(source, port):
    with importing(source, port) as follow:
        run(port, "CLIENT KILL TYPE normal")
        run(source, "CLIENT KILL USER importer", "INCR counter", "FLUSHALL", "INCR counter")
        assert follow().startswith("in sync")
    assert contents(port) == contents(source)


def test_next_run_resumes_and_repeats_no_command(source, port):
    interrupted(source, port)
    # The first run had sent this one after its last checkpoint.
    for each in (source, port):
        run(each, "CLIENT SETNAME hypercache-import-first", "SELECT 3", "INCR counter")
    run(source, "DEL list")
    with importing(source, port) as follow:
        run(source, "INCR counter")
        assert re.fullmatch("resumed .*\nin sync .*", follow())
    assert contents(port) == contents(source)
    assert b"sync_full:1\r" in run(source, "INFO stats")


def overflow_backlog(source):
    run(source, "CLIENT KILL TYPE replica", "DEL list", *[f"SET large {'x' * 20_000}"] * 10)


def test_next_run_starts_again_if_it_cannot_resume(source, port):
    interrupted(source, port)
    overflow_backlog(source)
    with importing(source, port) as follow:
        assert re.fullmatch("started again.*\nin sync .*", follow())
    assert contents(port) == contents(source)


@pytest.mark.parametrize(
    ("merge", "command", "error"),
    [
        (True, "PING", "a merge cannot start again"),
        (False, "CONFIG SET import-mode no", "pass --merge"),
        (False, "FLUSHDB", "pass --merge"),
    ],
)
def test_keys_of_a_merge_or_of_an_abandoned_import_are_never_flushed(source, port, merge, command, error):
    interrupted(source, port, merge=merge)
    run(port, command, "SET mine 1")
    overflow_backlog(source)
    assert error in hypercache(port, "import", "--from", url(source), "--follow", status=1)
    assert run(port, "GET mine") == b"1"


@pytest.mark.parametrize("is_running", [True, False])
def test_keys_are_kept_if_the_source_restarts(port, tmp_path, monkeypatch, is_running):
    with contextlib.ExitStack() as stack:
        with source_server(tmp_path / "first") as source:
            run(source, "SET only copy")
            follow = stack.enter_context(importing(source, port))
            follow(dies=True)
        monkeypatch.setattr("tests.conftest.free_port", lambda: source)
        with source_server(tmp_path / "second"):
            if is_running:
                with pytest.raises(TransferError, match="has restarted"):
                    follow()
            stack.close()
            error = hypercache(port, "import", "--from", url(source), "--follow", status=1)
    assert ("keep those keys" if is_running else "has restarted") in error
    assert run(port, "GET only") == b"copy"


def test_new_replication_id_of_a_running_primary_is_no_restart(port, tmp_path):
    with source_server(tmp_path / "source", "--enable-debug-command", "yes") as source:
        interrupted(source, port)
        run(source, "DEBUG CHANGE-REPL-ID")
        with importing(source, port) as follow:
            assert follow().startswith("started again")


def test_import_that_loses_the_race_to_register_is_refused(source, port, monkeypatch):
    monkeypatch.setattr("hypercache.transfer.registration._PREDECESSOR_SECONDS", 0)
    send = Connection.send

    def overtaken(self, data):
        if b"MULTI" in data:
            monkeypatch.setattr(Connection, "send", send)
            stack.enter_context(importing(source, port, merge=True))
        send(self, data)

    monkeypatch.setattr(Connection, "send", overtaken)
    with contextlib.ExitStack() as stack, pytest.raises(TransferError, match="another import is running"):
        stack.enter_context(importing(source, port, merge=True))


def test_second_import_of_a_source_is_refused(source, port, monkeypatch):
    monkeypatch.setattr("hypercache.transfer.registration._PREDECESSOR_SECONDS", 0)
    with importing(source, port) as follow:
        assert "another import is running" in hypercache(port, "import", "--from", url(source), "--merge", status=1)
        assert follow().startswith("in sync")


@pytest.mark.parametrize(("command", "error"), [("FLUSHALL", "was flushed"), ("CONFIG SET import-mode no", "turned off")])
def test_interference_at_the_target_ends_the_import(source, port, command, error):
    with importing(source, port) as follow:
        run(port, command)
        with pytest.raises(TransferError, match=error):
            follow()


def test_evictions_are_reported_instead_of_in_sync(source, port):
    run(port, "CONFIG SET maxmemory-policy allkeys-lru", "CONFIG SET maxmemory 2mb")
    run(source, *(f"SETRANGE key:{i} 50000 x" for i in range(100)))
    with importing(source, port) as follow:
        assert re.fullmatch("stopped following .*\nthe target evicted keys.*", follow())


def test_user_of_the_guide_can_compare_and_go_back(source, port, tmp_path):
    fill(source)
    with importing(source, port) as follow:
        hypercache(port, "compare", "--from", url(source))
        follow()
    hypercache(port, "export", tmp_path / "dump.rdb")
    with redis_server(program("redis-server", "redis-server"), tmp_path) as back:
        hypercache(port, "compare", "--from", f"127.0.0.1:{back}")


@pytest.mark.trial
def test_all_primaries_of_a_redis_cluster_are_followed(port, tmp_path, monkeypatch):
    with contextlib.ExitStack() as stack:
        buses = [free_port() for _ in range(3)]
        low, high, spare = nodes = [
            stack.enter_context(source_server(tmp_path / str(bus), "--cluster-enabled", "yes", "--cluster-port", str(bus)))
            for bus in buses
        ]
        ids = {each: run(each, "CLUSTER MYID").decode() for each in nodes}
        run(low, "CLUSTER ADDSLOTSRANGE 0 8191")
        run(high, "CLUSTER ADDSLOTSRANGE 8192 16383", f"CLUSTER MEET 127.0.0.1 {low} {buses[0]}")
        run(spare, f"CLUSTER MEET 127.0.0.1 {low} {buses[0]}", f"CLUSTER MEET 127.0.0.1 {high} {buses[1]}")
        wait_until(lambda: all(b"state:ok" in run(each, "CLUSTER INFO") for each in nodes))
        run(spare, f"CLUSTER REPLICATE {ids[high]}")
        run(low, "SET b 1", "SET c 1")
        run(high, "SET a 1", "SET d 1", "WAIT 1 0")
        wait_until(lambda: b"slave" in run(low, "CLUSTER NODES") and b"slave" in run(high, "CLUSTER NODES"))
        break_connection(monkeypatch, port, b"INCR", is_applied=False)
        with importing(spare, port) as follow:
            run(low, "MULTI", "INCR b", "EXPIRE b 9999", "EXEC", "EXPIRE c 9999")
            follow(dies=True)
            for each in (low, high):
                connect(each).execute_command("FUNCTION", "LOAD", LIBRARY)
            run(spare, "CLUSTER FAILOVER")
            wait_until(lambda: b"role:slave" in run(high, "INFO replication"))
            run(spare, "INCR a")
            assert "started again" not in follow(dies=True)
            assert contents(port) == contents(low, (0,)) | contents(spare, (0,))
            run(spare, f"CLUSTER SETSLOT 3300 IMPORTING {ids[low]}")
            run(low, f"CLUSTER SETSLOT 3300 MIGRATING {ids[spare]}", f"MIGRATE 127.0.0.1 {spare} b 0 10000")
            for each in (spare, low):
                run(each, f"CLUSTER SETSLOT 3300 NODE {ids[spare]}")
            assert re.fullmatch("in sync .*\nin sync .*", follow())
        assert contents(port) == contents(low, (0,)) | contents(spare, (0,))
        hypercache(port, "compare", "--from", url(spare))


@pytest.mark.trial
@pytest.mark.parametrize("case", ["stopped together", "worker stopped first", "no import mode"])
def test_one_merge_per_primary_applies_each_command_once(port, tmp_path, case):
    with contextlib.ExitStack() as stack:
        buses = [free_port(), free_port()]
        low, high = nodes = [
            stack.enter_context(source_server(tmp_path / str(bus), "--cluster-enabled", "yes", "--cluster-port", str(bus)))
            for bus in buses
        ]
        run(low, "CLUSTER ADDSLOTSRANGE 0 8191")
        run(high, "CLUSTER ADDSLOTSRANGE 8192 16383", f"CLUSTER MEET 127.0.0.1 {low} {buses[0]}")
        wait_until(lambda: all(b"state:ok" in run(each, "CLUSTER INFO") for each in nodes))
        if case == "no import mode":
            port = stack.enter_context(source_server(tmp_path / "target"))
        command = [
            Path(sys.executable).with_name("hypercache"),
            "import",
            "--merge",
            "--follow",
            "--url",
            f"redis://127.0.0.1:{port}",
        ]
        imports = []
        for each in nodes:
            process = subprocess.Popen([*command, "--from", url(each)], stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
            imports.append(stack.enter_context(process))
            stack.callback(process.kill)
        imports.sort(key=lambda each: b"takes over" in next(line for line in each.stdout if b"follow" in line))
        for stopped in [imports[:1], imports[1:]] if case == "worker stopped first" else [imports]:
            run(low, "INCR b")
            run(high, "INCR a")
            for each in stopped:
                each.terminate()
            for each in stopped:
                assert each.wait(30) == 0, each.stdout.read()
        assert run(port, "MGET a b") == [run(high, "GET a"), run(low, "GET b")]
        assert b"yes" not in run(port, "CONFIG GET import-mode")
