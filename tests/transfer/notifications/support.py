"""Sources that refuse PSYNC, and a way to run an import step by step."""

import contextlib
import re
import shlex

import pytest

from hypercache.transfer.connection import Connection, Server
from hypercache.transfer.notifications.importer import NotificationImporter
from hypercache.transfer.report import Report
from tests.conftest import TESTS, free_port, redis_server, wait_until
from tests.transfer.data import connect, hypercache

GUIDE = TESTS.parent / "docs/guide/importing.md"
TWO_SOURCES = pytest.mark.parametrize(("binary", "kind"), [("Redis", "tracking"), ("Valkey", "events")], indirect=["binary"])
"""For behavior that depends on the importer alone. Other tests run with both servers and both kinds of notification."""


def run(port, commands):
    """Run commands that are separated by semicolons, and return the last reply."""
    with connect(port) as client:
        return [client.execute_command(*shlex.split(each)) for each in commands.split(";")][-1]


def url(source):
    return f"redis://reader:PASSWORD@127.0.0.1:{source}"


@contextlib.contextmanager
def managed_server(binary, directory, *options, kind="tracking"):
    """Run a server that has the user of the import guide, who lacks PSYNC, SYNC, REPLCONF and CONFIG."""
    directory.mkdir()
    events = ("--notify-keyspace-events", "EA" if kind == "events" else "")
    # Blocking commands time out at the next tick.
    with redis_server(binary, directory, "--hz", "200", "--repl-diskless-sync-delay", "0", *events, *options) as port:
        run(port, re.search(r"^ACL SETUSER reader .*", GUIDE.read_text(), re.MULTILINE)[0])
        yield port


@contextlib.contextmanager
def managed_cluster(binary, directory, kind):
    """Yield the ports of three primaries, and of a replica of the first."""
    with contextlib.ExitStack() as stack:
        buses = [str(free_port()) for _ in range(4)]
        options = ("--cluster-enabled", "yes", "--cluster-node-timeout", "3000", "--cluster-port")
        ports = [stack.enter_context(managed_server(binary, directory / bus, *options, bus, kind=kind)) for bus in buses]
        for epoch, (port, slots) in enumerate(zip(ports, ("0 5460", "5461 10922", "10923 16383", ""), strict=True), 1):
            run(port, f"CLUSTER SET-CONFIG-EPOCH {epoch}" + (f"; CLUSTER ADDSLOTSRANGE {slots}" if slots else ""))
        for index, port in enumerate(ports):
            for other, bus in zip(ports[:index], buses, strict=False):
                run(port, f"CLUSTER MEET 127.0.0.1 {other} {bus}")
        wait_until(lambda: all(b"state:ok" in run(each, "CLUSTER INFO") for each in ports))
        run(ports[3], f"CLUSTER REPLICATE {run(ports[0], 'CLUSTER MYID').decode()}")
        wait_until(lambda: b"link_status:up" in run(ports[3], "INFO replication"))
        wait_until(lambda: all(b"slave" in run(each, "CLUSTER NODES") for each in ports))
        yield ports


@contextlib.contextmanager
def importing(source, port, kind, *, merge=False, progress=lambda *_: None):
    """Copy all keys, and yield a function that follows and returns the notes and the omissions.

    Its arguments are steps, one for each round: commands for the source, or a function. The import is stopped with the last.
    """
    report = Report(progress)

    def follow(*steps):
        remaining = list(steps)

        def on_lag(_):
            if remaining:
                step = remaining.pop(0)
                step() if callable(step) else run(source, step)

        importer.follow(on_lag, lambda: not remaining)
        return "\n".join([*report.notes, *report.omitted])

    follow.report = report
    with (
        Connection(Server(f"127.0.0.1:{port}")) as target,
        contextlib.closing(NotificationImporter(Server(url(source)), target, report, [kind])) as importer,
    ):
        importer.copy(merge=merge)
        yield follow


def assert_in_sync(notes, source, port, cause=""):
    """Check the copy. ``cause`` matches the note of a recovery; without it, there must have been none."""
    assert "in sync with" in notes
    recoveries = re.findall(r"(?:compared all keys|started again), because .*", notes)
    assert any(re.search(cause, each) for each in recoveries) if cause else not recoveries, notes
    hypercache(port, "compare", "--from", url(source), "--ttl-tolerance", 0)
