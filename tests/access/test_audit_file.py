"""The audit file: its lines, its limits and its rotation."""

from __future__ import annotations

import json
import os
from queue import SimpleQueue
from threading import Thread
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from hypercache.access._audit_file import AuditFile, RotatedFile
from hypercache.access._limits import AUDIT_FAILURES_BURST_COUNT, AUDIT_QUEUE_MAX_COUNT
from hypercache.config.sections import AuditSettings
from hypercache.errors import ConfigurationError
from hypercache.resp.acl._audit import Audit
from tests.conftest import PATIENCE_SECONDS


class Log(Clock):
    """An audit file and its reactor."""

    def __init__(self, path):
        super().__init__()
        self.path, self.results = path, SimpleQueue()
        self.audit = Audit(SimpleNamespace(microseconds=lambda: 0))
        self.file = AuditFile(RotatedFile(AuditSettings(str(path))), self.audit, self)

    def callFromThread(self, function, *args):
        self.results.put(lambda: function(*args))

    def add(self, kind, count=1, **fields):
        for _ in range(count):
            self.file.add(self.audit.event(kind, **fields))

    def write(self):
        self.advance(1)
        self.results.get(timeout=PATIENCE_SECONDS)()

    def lines(self):
        return [json.loads(line) for line in self.path.read_text("ascii").splitlines()]


@pytest.fixture
def log(tmp_path):
    (tmp_path / "logs").mkdir()
    log = Log(tmp_path / "logs" / "audit.log")
    yield log
    log.file.stop()


def test_event_is_one_line_without_control_characters(log):
    log.add("login", user=(name := 'Zoë\n"\u2028\x1b[2J'))
    log.write()
    assert log.lines() == [{"time": "1970-01-01T00:00:00.000+00:00", "node": "", "event": "login", "user": name}]


def test_flood_of_failures_is_counted_and_displaces_no_other_event(log):
    log.add("login-failed", 3000)
    log.add("denied", 2000)
    log.add("command")
    log.write()
    *failures, command, dropped = log.lines()
    assert (len(failures), command["event"]) == (AUDIT_FAILURES_BURST_COUNT, "command")
    assert (dropped["event"], dropped["count"], log.audit.dropped) == ("dropped", 4000, 4000)


def test_hung_disk_limits_the_queue_and_the_stop(log):
    os.mkfifo(log.path)
    log.add("login")
    log.advance(1)
    log.add("login", AUDIT_QUEUE_MAX_COUNT + 7)
    stopped = log.file.stop()
    log.advance(2)
    assert (log.audit.dropped, stopped.called, len(log.lines())) == (7, True, 1)


def test_events_that_could_not_be_written_are_reported_once_that_works(log):
    log.path.parent.rmdir()
    log.add("login", 3)
    log.write()
    log.write()
    log.path.parent.mkdir()
    log.write()
    assert ([(each["event"], each["count"]) for each in log.lines()], log.audit.dropped) == ([("dropped", 3)], 3)
    assert log.getDelayedCalls() == []


def test_renamed_file_is_replaced_and_the_stop_writes_the_rest(log):
    log.add("login")
    log.write()
    log.path.rename(log.path.with_suffix(".old"))
    log.add("command")
    stopped = log.file.stop()
    log.results.get(timeout=PATIENCE_SECONDS)()
    assert (stopped.called, [each["event"] for each in log.lines()]) == (True, ["command"])


def test_full_disk_leaves_no_part_of_a_line(tmp_path, monkeypatch):
    file, write = RotatedFile(AuditSettings(str(tmp_path / "log"))), os.write
    file.append(b"first\n")
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", lambda descriptor, data: write(descriptor if len(data) > 4 else -1, data[:3]))
        with pytest.raises(OSError, match="Bad file"):
            file.append(b"second\n")
    assert (tmp_path / "log").read_text() == "first\n"


@pytest.mark.parametrize(("lines", "kept"), [(100, 400), (200, 500)])
def test_writers_share_the_rotation_and_the_files_stay_limited(tmp_path, lines, kept):
    def write(number):
        file = RotatedFile(AuditSettings(str(tmp_path / "log"), 1000))
        for line in range(lines):
            file.append(b"%d %07d\n" % (number, line))

    writers = [Thread(target=write, args=(number,)) for number in range(4)]
    for step in (Thread.start, Thread.join):
        list(map(step, writers))
    assert {each.stat().st_size for each in tmp_path.iterdir()} == {1000}
    assert len({line for each in tmp_path.iterdir() for line in each.read_text().splitlines()}) == kept


@pytest.mark.parametrize(
    ("name", "size", "cause"),
    [("", 0, "is a directory"), ("missing/log", 0, "directory does not exist"), ("log", 64, "add a unit")],
)
def test_unusable_setting_is_refused(tmp_path, name, size, cause):
    with pytest.raises(ConfigurationError, match=cause):
        RotatedFile(AuditSettings(str(tmp_path / name), size)).check("data")
