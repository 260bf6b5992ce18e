"""A server that is being imported behaves as if the importer were not one of its replicas."""

import subprocess
from contextlib import closing

import pytest
import redis

from hypercache.transfer.connection import Connection, Server
from hypercache.transfer.psync.replica import Replica
from hypercache.transfer.report import Report
from tests.conftest import NEWER_SERVERS, PATIENCE_SECONDS, free_port, newer_server, wait_until
from tests.net.sockets import write_certificate
from tests.transfer.data import FAR, connect, contents, hypercache
from tests.transfer.notifications import support
from tests.transfer.sources import Import, Servers, fill_slots, info, wait_for_replica
from tests.transfer.test_follow import break_connection, importing, interrupted, overflow_backlog, run, source_server, url

pytestmark = pytest.mark.trial


@pytest.fixture(params=NEWER_SERVERS)
def servers(request, tmp_path):
    with Servers(newer_server(request.param), tmp_path) as servers:
        yield servers


def test_resharding_does_not_wait_for_the_importer(servers, port):
    low, high = servers.cluster()
    for each in (low, high):
        servers.node(primary=each)
    fill_slots(low, ["{06S}", "{Qi}"])
    with importing(low, port) as follow:
        # The importer is as busy as it can be: it applies nothing.
        servers.reshard(low, high, 3)
        assert follow().startswith("in sync")
    hypercache(port, "compare", "--from", url(low))


def test_importer_is_no_replica_for_wait(servers, port):
    primary = servers.start("--appendonly", "yes")
    with Import(primary, port) as running, connect(primary) as client:
        client.execute_command("SET", "a", 1)
        running.catch_up()
        assert client.execute_command("WAIT", 1, 600) == 0
        assert client.execute_command("WAITAOF", 0, 1, 300)[1] == 0
        assert running.finish() == []


def is_writable(primary):
    try:
        return bool(run(primary, "INCR a"))
    except redis.ResponseError as error:
        assert "NOREPLICAS" in str(error)  # noqa: PT017 - either outcome is expected
        return False


@pytest.mark.parametrize("minimum", [1, 2])
def test_importer_does_not_stand_in_for_a_missing_replica(servers, port, minimum):
    primary, replica = servers.pair()
    if minimum == 2:
        wait_for_replica(servers.start("--replicaof", "127.0.0.1", str(primary)))
        run(primary, "ACL SETUSER importer +config|get")
    run(primary, f"CONFIG SET min-replicas-to-write {minimum}")
    with Import(primary, port) as running:
        assert is_writable(primary)
        run(replica, "REPLICAOF NO ONE")
        wait_until(lambda: not is_writable(primary))
        run(replica, f"REPLICAOF 127.0.0.1 {primary}")
        wait_until(lambda: is_writable(primary))
        running.catch_up()
        run(replica, "REPLICAOF NO ONE")
        wait_until(lambda: not is_writable(primary))
        assert running.finish() == []
    assert contents(port) == contents(primary)


def test_sentinel_does_not_list_the_importer(servers, port, tmp_path):
    primary, replica = servers.pair()
    sentinel, configuration = free_port(), tmp_path / "sentinel.conf"
    configuration.write_text(f"port {sentinel}\nbind 127.0.0.1\nsentinel monitor main 127.0.0.1 {primary} 1\n")
    command = [servers.binary, configuration, "--sentinel"]
    with importing(primary, port), subprocess.Popen(command, stdout=subprocess.PIPE, cwd=tmp_path) as process:
        try:
            next(line for line in process.stdout if b"+slave" in line)
            with redis.Redis(port=sentinel, protocol=2) as client:
                assert [each["port"] for each in client.sentinel_slaves("main")] == [replica]
        finally:
            process.kill()


def test_failover_command_chooses_a_real_replica(servers, port):
    primary = servers.start()
    run(primary, "SET a 1")
    with Import(primary, port) as running:
        replica = servers.start("--replicaof", "127.0.0.1", str(primary))
        wait_for_replica(replica)
        run(primary, "INCR a")
        running.catch_up()
        run(primary, "FAILOVER")
        wait_until(lambda: info(replica)["role"] == "master")
        run(replica, "INCR a")
        wait_for_replica(primary)
        assert running.finish() == []
    assert run(port, "GET a") == b"3"


def test_shutdown_does_not_wait_for_the_importer(servers, port):
    primary = servers.start("--shutdown-timeout", str(int(2 * PATIENCE_SECONDS)))
    with importing(primary, port), connect(primary, socket_timeout=PATIENCE_SECONDS, retry=None) as client:
        client.execute_command("SET", "a", 1)
        with pytest.raises(redis.ConnectionError):
            client.execute_command("SHUTDOWN")


def test_source_buffers_nothing_and_keeps_the_link_while_nothing_is_applied(servers, port):
    primary = servers.start(
        "--repl-timeout", "3", "--repl-backlog-size", "16kb", "--client-output-buffer-limit", "replica 16mb 0 0"
    )
    with importing(primary, port) as follow, connect(primary) as client:
        for number in range(40):
            client.execute_command("SET", number % 3, bytes([number]) * 1_000_000)
            wait_until(lambda: int(info(primary)["mem_total_replication_buffers"]) < 2e6)
        began = int(info(primary)["uptime_in_seconds"])
        wait_until(lambda: int(info(primary)["uptime_in_seconds"]) > began + 4)
        assert follow().startswith("in sync")
    assert (info(primary)["sync_full"], info(primary)["sync_partial_ok"]) == ("1", "0")
    assert contents(port) == contents(primary)


def test_changes_that_are_gone_cost_the_source_one_snapshot(servers, port):
    primary = servers.start("--repl-backlog-size", "16kb")
    interrupted(primary, port)
    overflow_backlog(primary)
    with importing(primary, port) as follow:
        assert follow().startswith("started again")
    assert info(primary)["sync_full"] == "2"


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_stream_over_tls_has_the_current_format_and_can_be_left_and_continued(servers, port, tmp_path, diskless):
    secure, certificate = free_port(), str(write_certificate(tmp_path))
    primary = servers.start(
        *("--tls-port", str(secure), "--tls-cert-file", certificate, "--tls-key-file", certificate, "--tls-auth-clients", "no"),
        *("--repl-diskless-sync", diskless),
    )
    run(primary, "HSET hash a 1", f"HPEXPIREAT hash {FAR} FIELDS 1 a", "SETRANGE large 5000000 x")
    with (
        Connection(Server(f"127.0.0.1:{port}")) as target,
        closing(Replica(Server(url(secure), ca=certificate, server_name="localhost"), target, Report())) as replica,
    ):
        replica.copy(merge=False, follows=True)
        run(primary, "INCR a", "CONFIG SET min-replicas-to-write 1")
        wait_until(lambda: not is_writable(primary))
        run(primary, "CONFIG SET min-replicas-to-write 0", "INCR a")
        replica.follow(lambda *_: None, lambda: True)
    assert contents(port) == contents(primary)
    assert run(port, "HPEXPIRETIME hash FIELDS 1 a") == [FAR]
    assert info(primary)["sync_full"] == "1"


def test_user_without_replconf_causes_one_snapshot_and_follows_a_failover(servers, port):
    primary, replica = servers.pair()
    for each in (primary, replica):
        run(each, "ACL SETUSER importer -replconf")
    run(primary, "INCR a")
    before = info(primary)
    with Import(primary, port) as running:
        run(primary, "INCR a")
        running.catch_up()
        after = info(primary)
        assert [int(after[each]) - int(before[each]) for each in ("sync_full", "sync_partial_ok")] == [1, 0]
        wait_for_replica(replica)
        run(replica, "REPLICAOF NO ONE", "INCR a")
        run(primary, f"REPLICAOF 127.0.0.1 {replica}")
        assert running.finish() == []
    assert run(port, "GET a") == b"3"


@pytest.mark.parametrize("mode", ["scan", "tracking", "stale keys"])
def test_large_values_are_not_all_read_at_once(port, tmp_path, monkeypatch, mode):
    monkeypatch.setattr("hypercache.transfer.scan.RECOPY_BATCH_BYTES", 10_000)
    writes, send, counts = [f"SETRANGE {i} 1000 x" for i in range(100)], Connection.send, []

    def counting(self, data):
        counts.append(data.count(b"\n$4\r\nDUMP\r"))
        send(self, data)

    monkeypatch.setattr(Connection, "send", counting)
    with source_server(tmp_path / "source", "--rdbcompression", "no") as source:
        run(source, *writes, "ACL SETUSER reader on >PASSWORD ~* &* +@all -psync")
        if mode == "scan":
            hypercache(port, "import", "--from", support.url(source))
        elif mode == "tracking":
            with support.importing(source, port, mode) as follow:
                follow()
        else:
            with importing(source, port) as follow:
                run(source, "MSET " + " ".join(f"{i} {'y' * 1000}" for i in range(100)))
                break_connection(monkeypatch, port, b"MSET", is_applied=False)
                follow()
        assert (sum(counts) >= 100, max(counts)) == (True, 9)
        assert contents(port) == contents(source)
