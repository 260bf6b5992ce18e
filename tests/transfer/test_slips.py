"""No slip during a migration erases the only copy: at the cluster by an import, or at the old server by REPLICAOF."""

import socket
import time
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from hypercache.cli import main
from hypercache.errors import TransferError
from hypercache.resp.state._write_watch import IMPORTER_PREFIX, WATCHDOG_NAME
from hypercache.transfer._guards import Guards
from hypercache.transfer.checkpoint import CHECKPOINT_STORE, ClusterReport
from hypercache.transfer.connection import Connection, Server
from hypercache.transfer.loader import Loader
from hypercache.transfer.psync.source import Source
from hypercache.transfer.registration import Registration
from hypercache.transfer.target import Target
from hypercache.transfer.target_connections import TargetConnections
from hypercache.wire import Operation
from hypercache.wire.messages import ReplicateData
from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.transfer.data import connect, hypercache
from tests.transfer.notifications import support
from tests.transfer.sources import info
from tests.transfer.test_follow import importing, interrupted, run, source_server, url

pytestmark = [pytest.mark.process, pytest.mark.slow]

MISSED_BACKLOG = ("CLIENT KILL TYPE replica", "SETRANGE large 0 " + "x" * 100_000, "SET after 1")


@pytest.fixture
def source(tmp_path):
    with source_server(tmp_path / "source", "--repl-backlog-size", "16kb") as port:
        run(port, "SET counter 10", "RPUSH list a")
        yield port


def switch_application(port):
    run(port, "MSET " + " ".join(f"new:{number} 1" for number in range(500)), "SET counter 99")


def assert_writes_are_kept(port):
    assert (len(run(port, "KEYS new:*")), run(port, "GET counter")) == (500, b"99")


def fail_import(monkeypatch, port, *arguments):
    """Run an import that fails when it has written its keys."""

    def finish(*_):
        raise TransferError("interrupted")

    with monkeypatch.context() as patch:
        patch.setattr(Target, "finish", finish)
        assert "interrupted" in hypercache(port, "import", *arguments, status=1)


@pytest.mark.parametrize("event", [MISSED_BACKLOG, ("FLUSHALL",), ("SWAPDB 0 1",), ("DEL counter",)], ids=lambda each: each[0])
def test_running_import_stops_when_the_application_is_switched(source, port, event):
    with importing(source, port) as follow:
        switch_application(port)
        run(source, *event)
        with pytest.raises(TransferError, match=r"another client has written.* keeps its 502 keys, and the source had 2"):
            follow()
    assert_writes_are_kept(port)


def test_commands_that_change_nothing_do_not_stop_an_import(source, port):
    with Connection(Server(f"127.0.0.1:{port}")) as worker:
        worker.send(b"BRPOP queue 0\r\n")
        wait_until(lambda: b"blocked_clients:1" in run(port, "INFO clients"))
        with importing(source, port) as follow:
            run(port, "BRPOP other 0.01", "DEL nothing", "EVAL return(1) 0", "EVAL redis.call('del','a') 0", "JSON.DEL a")
            run(source, "INCR counter")
            follow()
    assert run(port, "GET counter") == b"11"


@pytest.mark.parametrize("write", ["BRPOP list 0", "JSON.SET a $ 1", "EVAL redis.call('del','list') 0", "MOVE list 1"])
def test_any_kind_of_change_stops_an_import(source, port, write):
    with importing(source, port) as follow:
        run(port, write)
        with pytest.raises(TransferError, match="another client has written"):
            follow()


@pytest.mark.parametrize("event", [MISSED_BACKLOG, ("FLUSHALL",)], ids=lambda each: each[0])
def test_write_just_before_a_deletion_in_bulk_prevents_it(source, port, monkeypatch, event):
    receive = Source.receive

    def switch_first(self, size):
        monkeypatch.undo()
        switch_application(port)
        run(source, *event)
        wait_until(lambda: self._reader.has_bytes or event is MISSED_BACKLOG)
        return receive(self, size)

    with importing(source, port) as follow:
        run(source, "SET lag 1")
        monkeypatch.setattr(Source, "receive", switch_first)
        with pytest.raises(TransferError, match="another client has written"):
            follow()
    assert_writes_are_kept(port)


def test_write_between_the_check_and_a_flush_prevents_it(source, port, monkeypatch):
    require_own_keys = Guards.require_own_keys

    def switch_afterwards(*arguments, **options):
        require_own_keys(*arguments, **options)
        switch_application(port)

    with importing(source, port) as follow:
        monkeypatch.setattr(Guards, "require_own_keys", switch_afterwards)
        run(source, "FLUSHALL")
        with pytest.raises(TransferError, match="another client has written"):
            follow()
    assert_writes_are_kept(port)


def write_by_script(node):
    with connect(node.resp_port) as client:
        client.execute_command("HYPERCACHE.STORE", "CREATE", "own")
        client.execute_command("SELECT", "own")
        client.eval("redis.call('SET', 'own', 1)", 0)
        assert run(node.resp_port, "CONFIG GET import-watch")[1] == b"yes"
        client.eval("redis.call('SELECT', 0); redis.call('SET', 'new', 1)", 0)


def write_by_cluster_port(node):
    with socket.create_connection(("127.0.0.1", node.cluster_port), PATIENCE_SECONDS) as link:
        for store, state in (("own", b"yes"), ("", b"written")):
            link.sendall(ReplicateData(Operation.SET, 0, store, b"new", b"1").encode_frame())
            assert link.recv(1024)
            assert run(node.resp_port, "CONFIG GET import-watch")[1] == state


@pytest.mark.parametrize("write", [write_by_script, write_by_cluster_port])
def test_write_that_is_no_command_on_a_database_stops_the_import(source, start_node, write):
    node = start_node()
    with importing(source, node.resp_port) as follow:
        write(node)
        run(source, "FLUSHALL")
        with pytest.raises(TransferError, match="another client has written"):
            follow()
    assert run(node.resp_port, "GET new") == b"1"


@pytest.mark.parametrize("kind", ["tracking", "events"])
def test_comparison_deletes_no_key_of_the_application(source, port, kind):
    run(source, "ACL SETUSER reader on >PASSWORD ~* &* +@all", "CONFIG SET notify-keyspace-events EA")

    def switch():
        switch_application(port)
        run(source, "CLIENT KILL USER reader")

    with support.importing(source, port, kind) as follow, pytest.raises(TransferError, match="another client has written"):
        follow(switch, "PING")
    assert_writes_are_kept(port)


@pytest.mark.parametrize("options", [(), ("--follow",), ("--follow", "--changes", "tracking")])
def test_run_after_a_lost_terminal_is_refused_if_the_application_was_switched(source, port, options):
    interrupted(source, port)
    switch_application(port)
    run(source, *MISSED_BACKLOG)
    line = hypercache(port, "import", "--from", f"127.0.0.1:{source}", *options, status=1)
    assert all(each in line for each in ("another client has written", "503 keys", "--merge", "--replace"))
    assert_writes_are_kept(port)


def test_merge_continues_an_import_that_another_client_has_stopped(source, port):
    interrupted(source, port)
    switch_application(port)
    run(source, "SET late 1")
    with importing(source, port, merge=True) as follow:
        assert "resumed" in follow()
    assert_writes_are_kept(port)
    assert run(port, "GET late") == b"1"
    assert run(port, "CONFIG GET import-watch")[1] == b"no"


def test_file_is_not_imported_again_over_the_keys_of_the_application(source, port, tmp_path, monkeypatch):
    run(source, "SAVE")
    path = tmp_path / "source/dump.rdb"
    fail_import(monkeypatch, port, path)
    switch_application(port)
    assert "another client has written" in hypercache(port, "import", path, status=1)
    assert_writes_are_kept(port)
    assert hypercache(port, "import", path, "--replace")["keys"] == run(port, "DBSIZE") == 2


@pytest.mark.parametrize("is_switched", [False, True])
def test_import_of_an_earlier_release_starts_again_unless_the_target_has_more_keys(source, port, monkeypatch, is_switched):
    fail_import(monkeypatch, port, "--from", url(source))
    name, checkpoint = run(port, "SELECT hypercache-import", "HGETALL checkpoints")
    run(port, "HYPERCACHE.CONFIG RESET import-watch")
    run(port, "SELECT hypercache-import", f"HSET checkpoints {name.decode()} {checkpoint.decode().replace('is_guarded', 'other')}")
    if is_switched:
        switch_application(port)
    hypercache(port, "import", "--from", url(source), status=int(is_switched))
    assert run(port, "DBSIZE") == 2 + 500 * is_switched


def test_import_into_a_cluster_below_feature_level_7_is_refused(source, port, monkeypatch):
    first_report = TargetConnections.first_report

    def at_level_6(connections):
        return ClusterReport(tuple(replace(each, feature_level=6) for each in first_report(connections).nodes))

    monkeypatch.setattr(TargetConnections, "first_report", at_level_6)
    assert "is below feature level 7 (release 0.7.0); upgrade it" in hypercache(port, "import", "--from", url(source), status=1)
    assert run(port, "DBSIZE") == 0


def test_repeated_command_does_not_replace_the_keys_again(source, port, monkeypatch):
    command = ("--from", url(source), "--replace")
    fail_import(monkeypatch, port, *command)
    switch_application(port)
    assert "after CONFIG SET import-mode no" in hypercache(port, "import", *command, status=1)
    assert_writes_are_kept(port)
    run(port, "CONFIG SET import-mode no")
    assert hypercache(port, "import", *command)["keys"] == run(port, "DBSIZE") == 2


def test_replace_asks_at_a_terminal(source, port, monkeypatch):
    switch_application(port)
    for module in ("importing", "confirmation"):
        monkeypatch.setattr(f"hypercache.cli.{module}.sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    result = CliRunner().invoke(main, ["import", "--from", url(source), "--replace", "--url", f"127.0.0.1:{port}"], input="\n")
    assert "deletes the 501 keys" in result.stderr
    assert result.exit_code == 1
    assert_writes_are_kept(port)


@pytest.mark.parametrize("options", [(), ("--follow",)])
def test_import_in_the_wrong_direction_suggests_the_swap(source, port, options):
    assert "for a swap" in hypercache(source, "import", "--from", f"127.0.0.1:{port}", *options, status=1)


def test_keys_of_a_merge_are_not_deleted_by_the_next_run_of_another_import(source, port, tmp_path):
    interrupted(source, port)
    (tmp_path / "other.aof").write_bytes(b"*3\r\n$3\r\nSET\r\n$5\r\nother\r\n$1\r\n1\r\n")
    hypercache(port, "import", tmp_path / "other.aof", "--merge")
    hypercache(port, "import", "--from", url(source), status=1)
    assert run(port, "GET other") == b"1"


@pytest.mark.parametrize("event", [MISSED_BACKLOG, ("FLUSHALL",), ("CLIENT KILL USER reader",)], ids=lambda each: each[0])
def test_import_that_cannot_tell_who_has_written_deletes_nothing(source, port, event):
    run(source, "ACL SETUSER reader on >PASSWORD ~* &* +@all")
    is_tracking = "reader" in event[0]
    with support.importing(source, port, "tracking") if is_tracking else importing(source, port) as follow:
        run(port, "HYPERCACHE.CONFIG RESET import-watch")
        switch_application(port)
        run(source, *event)
        with pytest.raises(TransferError, match="cannot tell who has written"):
            follow()
    assert_writes_are_kept(port)
    assert hypercache(port, "import", "--from", url(source), "--replace")["keys"] == run(source, "DBSIZE") == run(port, "DBSIZE")


@pytest.mark.parametrize("options", [(), ("--follow", "--changes", "tracking")])
def test_run_after_a_lost_terminal_is_refused_if_the_source_was_emptied(source, port, options):
    interrupted(source, port)
    run(source, "FLUSHALL")
    line = hypercache(port, "import", "--from", f"127.0.0.1:{source}", *options, status=1)
    assert "may have the only copy; the target keeps its 3 keys, and the source had 0" in line


def test_resumed_import_does_not_repeat_a_flush_that_it_has_missed(source, port):
    interrupted(source, port)
    run(source, "FLUSHALL")
    with importing(source, port) as follow, pytest.raises(TransferError, match="may have the only copy"):
        follow()
    assert run(port, "DBSIZE") == 2


def test_file_that_was_replaced_by_an_empty_one_is_not_imported_again(source, port, tmp_path, monkeypatch):
    run(source, "SAVE")
    fail_import(monkeypatch, port, tmp_path / "source/dump.rdb")
    run(source, "FLUSHALL", "SAVE")
    assert "the target keeps its 2 keys" in hypercache(port, "import", tmp_path / "source/dump.rdb", status=1)


def test_target_keeps_its_keys_until_the_source_sends_the_next_snapshot(source, port):
    with importing(source, port) as follow:
        run(source, "ACL SETUSER importer -psync", *MISSED_BACKLOG)
        with pytest.raises(TransferError, match="refused PSYNC"):
            follow()
    assert run(port, "DBSIZE") == 2


def test_import_waits_while_the_leader_gives_up_an_earlier_one(source, start_node, monkeypatch):
    port = start_node().resp_port
    interrupted(source, port)
    # One client keeps the real watchdog idle, and the second acts in its place.
    with connect(port) as other, connect(port) as watchdog:
        other.execute_command("CLIENT", "IMPORT-SOURCE", "ON")
        run(port, "FLUSHALL")
        watchdog.client_setname(WATCHDOG_NAME)
        importers, seen = Registration.importers, []

        def give_up(self):
            monkeypatch.undo()
            names = importers(self)
            seen.append(watchdog.execute_command("CLIENT LIST").decode().count(f" name={IMPORTER_PREFIX}"))
            run(
                port,
                "CONFIG SET import-mode no",
                "HYPERCACHE.CONFIG RESET import-watch",
                f"HYPERCACHE.STORE DROP {CHECKPOINT_STORE}",
            )
            watchdog.client_setname("")
            return names

        monkeypatch.setattr(Registration, "importers", give_up)
        assert hypercache(port, "import", "--from", url(source))["keys"] == 3
    assert seen == [2]


def test_restore_keeps_the_keys_that_the_application_writes_meanwhile(start_node, tmp_path, monkeypatch):
    port = start_node().resp_port
    writes = (
        "SET string {}",
        "SET lasting {} EX 1000",
        "HSET hash field {}",
        "XADD stream 1-1 field {}",
        "SETRANGE large 5000000 {}",
    )
    run(port, "SET other old", *(each.format("old") for each in writes))
    hypercache(port, "backup", tmp_path / "backup")
    run(port, "FLUSHALL")
    require_empty, written = Loader.require_empty, []

    def start_application(self, stores):
        require_empty(self, stores)
        run(port, *(each.format("new") for each in writes))
        written.extend(run(port, f"DUMP {each.split()[1]}") for each in writes)

    monkeypatch.setattr(Loader, "require_empty", start_application)
    result = hypercache(port, "restore", tmp_path / "backup")
    assert (result["keys"], result["newer_keys_kept"], run(port, "DBSIZE")) == (1, 5, 6)
    assert [run(port, f"DUMP {each.split()[1]}") for each in writes] == written


@pytest.mark.parametrize("command", ["backup", "export"])
@pytest.mark.parametrize(("before", "after", "is_kept"), [(1, 0, True), (1000, 99, True), (1000, 100, False), (0, 0, False)])
def test_file_is_not_replaced_by_that_of_an_emptied_cluster(start_node, tmp_path, command, before, after, is_kept):
    port, path = start_node().resp_port, tmp_path / "file"
    run(port, "PING", *(f"SET key:{number} 1" for number in range(before)))
    hypercache(port, command, path)
    older = path.read_bytes()
    run(port, "FLUSHALL", *(f"SET new:{number} 1" for number in range(after)))
    result = hypercache(port, command, path, status=int(is_kept))
    if is_kept:
        assert f"has {before:,} keys and the cluster {after}" in result
        assert path.read_bytes() == older
        result = hypercache(port, command, path, "--replace")
    assert result["keys"] == after


@pytest.mark.parametrize("command", [("backup",), ("export", "--for", "valkey-9.0")], ids=lambda each: each[0])
def test_expired_keys_do_not_keep_a_file_from_being_replaced(start_node, tmp_path, monkeypatch, command):
    port, path = start_node().resp_port, tmp_path / "file"
    run(port, "SET text 1", "JSON.SET json $ 1", "RPUSH list a", "XADD stream * a 1", "HSET hash a 1")
    run(port, *(f"EXPIRE {key} 3600" for key in ("text", "json", "list", "stream")), "HEXPIRE hash 3600 FIELDS 1 a")
    hypercache(port, *command, path)
    run(port, "FLUSHALL")
    assert "may be the only copy" in hypercache(port, *command, path, status=1)
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9 + 3601)
    assert hypercache(port, *command, path)["keys"] == 0


# REPLICAOF


def refusal_of(server, port):
    """Return the reply to the PSYNC that a server would send."""
    state = info(server)
    with Connection(Server(f"127.0.0.1:{port}")) as cluster:
        cluster.call("REPLCONF", "listening-port", server)
        return str(cluster.attempt("PSYNC", state["master_replid"], int(state["master_repl_offset"]) + 1))


def report_of(server, port):
    """Return the server's line in INFO. The node also lists the servers of earlier tests."""
    return next(line for line in info(port, "replication").values() if f",port={server}," in line)


def assert_refused(server, port, cause):
    keys, line = run(server, "DBSIZE"), refusal_of(server, port)
    assert cause in line
    assert "HYPERCACHE.IMPORT FORGET" in line
    refusals = info(port, "errorstats")["errorstat_NOMASTERLINK"]
    run(server, f"REPLICAOF 127.0.0.1 {port}")
    wait_until(lambda: info(port, "errorstats")["errorstat_NOMASTERLINK"] != refusals)
    assert run(server, "DBSIZE") == keys


def assert_follows(server, port):
    run(server, f"REPLICAOF 127.0.0.1 {port}")
    wait_until(lambda: info(server)["master_link_status"] == "up")
    assert run(server, "DBSIZE") == run(port, "DBSIZE")


@pytest.mark.parametrize("afterwards", ["PING", "CONFIG SET import-mode no", "FLUSHALL"])
def test_server_whose_import_was_interrupted_is_not_erased(source, port, monkeypatch, afterwards):
    fail_import(monkeypatch, port, "--from", url(source))
    run(port, afterwards)
    assert_refused(source, port, "which had 2 keys, has not finished")
    run(port, "HYPERCACHE.IMPORT FORGET")
    assert_follows(source, port)


def test_server_follows_once_its_import_has_been_repeated(source, port, monkeypatch):
    fail_import(monkeypatch, port, "--from", url(source))
    assert_refused(source, port, "has not finished")
    run(source, "REPLICAOF NO ONE")
    with importing(source, port) as follow:
        run(source, "CLIENT PAUSE 60000 WRITE")
        follow()
    run(source, f"REPLICAOF 127.0.0.1 {port}", "CLIENT UNPAUSE")
    assert_follows(source, port)


@pytest.mark.parametrize(
    ("side", "command", "cause"), [("source", "SET late 1", "was written after"), ("cluster", "FLUSHDB", "was flushed after")]
)
def test_server_is_not_erased_if_the_sides_have_parted_since_the_import(source, port, side, command, cause):
    with importing(source, port) as follow:
        follow()
    run(source if side == "source" else port, command)
    assert_refused(source, port, cause)
    run(source, "REPLICAOF NO ONE")
    assert_refused(source, port, "HYPERCACHE.IMPORT FORGET")


@pytest.mark.parametrize("is_written", [False, True])
def test_server_follows_again_unless_it_was_written_after_the_rollback(source, port, is_written):
    with importing(source, port) as follow:
        follow()
    assert_follows(source, port)
    run(port, "SET new 1")
    wait_until(lambda: run(source, "GET new") and "state=online" in report_of(source, port))
    run(source, "REPLICAOF NO ONE")
    wait_until(lambda: "state=disconnected" in report_of(source, port))
    if is_written:
        run(source, "SET late 1")
        # Until its next tick has recorded the follower, the node refuses for another reason.
        wait_until(lambda: "another replication id" not in refusal_of(source, port))
        assert_refused(source, port, "after it stopped following")
    else:
        assert_follows(source, port)


def test_server_is_not_erased_after_a_rollback_from_a_cluster_that_was_down(source, start_node):
    node = start_node("--set", "persistence.mode=log", name="cluster")
    with importing(source, node.resp_port) as follow:
        follow()
    assert_follows(source, node.resp_port)
    run(node.resp_port, "SET new 1")
    wait_until(lambda: run(source, "GET new") and "lag=0" in report_of(source, node.resp_port))
    node.kill()
    run(source, "REPLICAOF NO ONE", "SET late 1")
    port = start_node("--set", "persistence.mode=log", name="cluster").resp_port
    wait_until(lambda: "still starting" not in refusal_of(source, port))
    assert_refused(source, port, "stopped following")


def test_server_follows_at_once_after_a_rollback_and_a_new_import(source, port):
    for _ in range(2):
        hypercache(port, "import", "--from", url(source), "--replace")
        assert_follows(source, port)
        run(source, "REPLICAOF NO ONE", "SET late 1")


def import_saved_file(source, port, tmp_path):
    """Import the RDB file of a server that has had a replica."""
    with Connection(Server(f"127.0.0.1:{source}")) as replica:
        replica.call("PSYNC", "?", -1)
    wait_until(lambda: not info(source, "persistence")["rdb_bgsave_in_progress"].strip("0"))
    run(source, "SET early 1", "SAVE")
    hypercache(port, "import", tmp_path / "source/dump.rdb")


def test_server_is_not_erased_if_it_was_written_after_it_saved_the_imported_file(source, port, tmp_path):
    import_saved_file(source, port, tmp_path)
    run(source, "SET late 1")
    assert "was written after it saved" in refusal_of(source, port)
    # This changes its replication id, as a restart does.
    run(source, f"REPLICAOF 127.0.0.1 {port}", "REPLICAOF NO ONE")
    assert_refused(source, port, "may have saved")


def test_server_is_not_erased_after_a_rollback_from_the_import_of_its_file(source, port, tmp_path):
    import_saved_file(source, port, tmp_path)
    assert_follows(source, port)
    run(port, "SET new 1")
    wait_until(lambda: run(source, "GET new") and "lag=0" in report_of(source, port))
    run(source, "REPLICAOF NO ONE", "SET late 1")
    wait_until(lambda: "after it stopped following" in refusal_of(source, port))
    assert_refused(source, port, "after it stopped following")


def test_server_is_not_erased_if_the_import_has_left_out_data(source, port):
    run(port, "CONFIG SET maxmemory 1mb", "CONFIG SET maxmemory-policy allkeys-lru")
    run(source, *(f"SETRANGE large:{number} 100000 x" for number in range(30)))
    hypercache(port, "import", "--from", url(source), status=3)
    run(port, "CONFIG SET maxmemory-policy noeviction")
    assert_refused(source, port, "has left out data")
