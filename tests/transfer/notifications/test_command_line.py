"""How ``hypercache import --follow`` chooses between PSYNC and notifications, and what it prints."""

import contextlib
import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.transfer.connection import Server
from hypercache.transfer.progress import ImportProgress
from hypercache.transfer.psync.probe import psync_refusal
from tests.conftest import PATIENCE_SECONDS, free_port, newer_server, wait_until
from tests.deployment.test_chart import make_certificate
from tests.transfer.data import hypercache
from tests.transfer.notifications.support import TWO_SOURCES, managed_server, run, url


@contextlib.contextmanager
def following(source, port, *options):
    """Start the command. Yields the process, and its output up to the first line with the lag."""
    command = [Path(sys.executable).with_name("hypercache"), "import", "--from", url(source), "--follow", f"--url=127.0.0.1:{port}"]
    with subprocess.Popen([*command, *options], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            output = ""
            while "lag" not in output and (line := process.stdout.readline()):
                output += line
            yield process, output
        finally:
            process.kill()


def stop(process):
    process.send_signal(signal.SIGINT)
    output = process.stdout.read()
    assert process.wait(PATIENCE_SECONDS) == 0, output
    return output


def published(port):
    names = (word.removeprefix(b"name=") for word in run(port, "CLIENT LIST").split())
    return [(each.phase, each.unit, each.lag_keys) for each in map(ImportProgress.from_client_name, names) if each]


@pytest.mark.trial
@TWO_SOURCES
def test_source_that_refuses_psync_is_followed_by_what_it_accepts(source, port, kind):
    if kind == "events":
        run(source, "ACL SETUSER reader -client|tracking")
    with following(source, port) as (process, output):
        assert "refused PSYNC (NOPERM" in output
        assert f"so the import follows {'keyspace events' if kind == 'events' else 'CLIENT TRACKING'}" in output
        assert "following: lag 0 keys" in output
        wait_until(lambda: published(port) == [("following", "keys", 0)])
        run(source, "INCR counter")
        assert "in sync" in stop(process)
    hypercache(port, "compare", "--from", url(source))
    assert run(port, "CONFIG GET import-mode")[1] == b"no"
    assert b"hypercache-import" not in run(port, "HYPERCACHE.STORE LIST")


@pytest.mark.trial
@pytest.mark.parametrize(("binary", "kind"), [("Valkey", "events")], indirect=["binary"])
def test_killed_command_continues_without_emptying_the_target(source, port):
    with following(source, port, "--changes", "events", "--json") as (_, output):
        assert json.loads(output) == {"lag_bytes": None, "stale_keys": 0, "offset": None}
    run(source, "INCR counter")
    with following(source, port, "--json") as (process, _):
        result = json.loads(stop(process).splitlines()[-1])
    assert (result["keys"], result["keys_copied_again"]) == (0, 1)
    assert result["notes"][-1].startswith("in sync")


@pytest.mark.trial
def test_source_with_tls_is_followed(port, tmp_path):
    make_certificate(tmp_path, ["127.0.0.1"])
    secure, files = free_port(), ("--tls-cert-file", tmp_path / "tls.crt", "--tls-key-file", tmp_path / "tls.key")
    options = "--tls-port", str(secure), *files, "--tls-auth-clients", "no"
    with (
        managed_server(newer_server("Valkey"), tmp_path / "source", *options) as source,
        following(secure, port, "--from-ca", tmp_path / "ca.crt") as (process, _),
    ):
        # The notification spans many TLS records.
        run(source, "EVAL \"for i = 1, 20000 do redis.call('SET', 'key:' .. i, i) end\" 0")
        output = stop(process)
    assert "in sync" in output
    assert "compared" not in output
    assert run(port, "DBSIZE") == 20_000


@pytest.mark.trial
@pytest.mark.parametrize("kind", ["tracking"])
def test_probe_of_psync_takes_no_snapshot(source):
    run(source, "ACL SETUSER reader +psync")
    assert not psync_refusal(Server(url(source)))
    assert b"sync_full:0" in run(source, "INFO stats")


@pytest.mark.trial
@pytest.mark.parametrize(("binary", "is_diskless"), [("Redis", "yes"), ("Valkey", "no")], indirect=["binary"])
def test_renamed_psync_is_used(binary, port, tmp_path, is_diskless):
    with managed_server(
        binary, tmp_path / "source", "--rename-command", "psync", "xyz", "--repl-diskless-sync", is_diskless
    ) as source:
        run(source, "ACL SETUSER reader +@all; SET a 1")
        assert "unknown command" in psync_refusal(Server(url(source)))
        with following(source, port, "--psync-command", "xyz") as (process, _):
            run(source, "INCR a")
            assert "at replication offset" in stop(process)
    assert run(port, "GET a") == b"2"


@pytest.mark.trial
@pytest.mark.parametrize("kind", ["tracking"])
def test_import_fails_if_events_are_off_and_tracking_is_refused(source, port):
    run(source, "ACL SETUSER reader -client|tracking")
    with following(source, port) as (process, _):
        run(source, "INCR counter")
        process.send_signal(signal.SIGINT)
        output = process.stdout.read()
        assert process.wait(PATIENCE_SECONDS) == 1
    assert "ran INCR but sent no keyspace event; set notify-keyspace-events to EA" in output
    assert "in sync" not in output


@pytest.mark.trial
@pytest.mark.parametrize("kind", ["tracking"])
@pytest.mark.parametrize(
    ("rules", "changes", "cause"),
    [
        ("-dump", "auto", "refused DUMP"),
        ("-scan", "auto", "refused SCAN"),
        ("resetkeys ~some:*", "auto", "refused DUMP"),
        ("-client|tracking -psubscribe", "auto", "'client|tracking' command) and PSUBSCRIBE (NOPERM"),
        ("resetchannels", "auto", "refused CLIENT TRACKING (NOPERM"),
        ("-client|tracking", "tracking", "refused CLIENT TRACKING"),
        ("on", "psync", "refused PSYNC"),
    ],
)
def test_refused_command_is_named_before_anything_is_written(source, port, rules, changes, cause):
    run(source, f"ACL SETUSER reader {rules}")
    assert cause in hypercache(port, "import", "--from", url(source), "--follow", "--changes", changes, status=1)
    assert (run(port, "DBSIZE"), run(port, "CONFIG GET import-mode")[1]) == (0, b"no")


@pytest.mark.parametrize(
    "arguments",
    [
        "--from 127.0.0.1:1 --changes events",
        "dump.rdb --psync-command xyz",
        "--from 127.0.0.1:1 --follow --changes tracking --psync-command xyz",
        "--from 127.0.0.1:1 --follow --psync-command=",
    ],
)
def test_option_that_would_have_no_effect_is_refused(arguments):
    result = CliRunner().invoke(main, ["import", *arguments.split(), "--url", "127.0.0.1:1"])
    assert result.exit_code == 2
    assert "requires" in result.output
