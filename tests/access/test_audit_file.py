"""The audit file: its lines, its limits and its rotation."""

import errno
import json
import os
import socket
from collections import Counter
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from hypercache.access._audit_destination import RotatedFile, descriptor_of, destination_of
from hypercache.access._audit_file import AuditFile
from hypercache.access._limits import AUDIT_QUEUE_MAX_COUNT
from hypercache.config.sections import AuditSettings
from hypercache.errors import ConfigurationError
from hypercache.resp.acl._audit import Audit
from tests.conftest import PATIENCE_SECONDS


class Log(Clock):
    """An audit file and its reactor."""

    def __init__(self, path, max_size=0):
        super().__init__()
        self.path, self.results = path, SimpleQueue()
        self.audit = Audit(SimpleNamespace(microseconds=lambda: self.seconds() * 1e6, users=SimpleNamespace(agreed={"app", "ann"})))
        self.file = AuditFile(destination_of(AuditSettings(str(path), max_size)), self.audit, self)

    def callFromThread(self, function, *args):
        self.results.put(lambda: function(*args))

    def add(self, kind, count=1, **fields):
        for _ in range(count):
            self.file.add(self.audit.event(kind, **fields))

    def write(self):
        self.advance(1)
        self.results.get(timeout=PATIENCE_SECONDS)()

    def run(self, seconds):
        for _ in range(seconds):
            self.advance(1)
            if self.file._is_writing:
                self.results.get(timeout=PATIENCE_SECONDS)()

    def lines(self):
        return [json.loads(line) for line in self.path.read_text("ascii").splitlines()]


@pytest.fixture
def log(tmp_path):
    (tmp_path / "logs").mkdir()
    log = Log(tmp_path / "logs" / "audit.log")
    yield log
    if log.file._stopped is None:
        log.file.stop()


def test_event_is_one_line_without_control_characters(log):
    log.add("login", user=(name := 'Zoë\n"\u2028\x1b[2J'))
    log.write()
    assert log.lines() == [{"time": "1970-01-01T00:00:00.000+00:00", "node": "", "event": "login", "user": name}]


def test_repeated_logins_take_few_lines_and_are_all_counted(log):
    for second in range(600):
        for port in range(20):
            log.add("login", user="app", address=f"10.0.0.1:{port}", client=20 * second + port)
        log.run(1)
    log.run(200)
    lines = log.lines()
    assert (len(lines) < 100, sum(each.get("count", 1) for each in lines), log.audit.dropped) == (True, 12_000, 0)
    assert (lines[-1]["user"], lines[-1]["address"], "client" in lines[-1]) == ("app", "10.0.0.1", False)
    assert lines[-1]["time"] < lines[-1]["until"] == "1970-01-01T00:09:59.000+00:00"
    assert log.getDelayedCalls() == []


FLOODS = {
    "one denial": lambda _: ("denied", {"user": "app", "reason": "key", "object": "a"}),
    "many keys": lambda number: ("denied", {"user": "app", "reason": "key", "object": str(number)}),
    "one password": lambda _: ("login-failed", {"user": "app"}),
    "many names": lambda number: ("login-failed", {"user": f"name{number}", "address": "10.0.0.9:1"}),
    "many hosts": lambda number: ("login", {"user": "app", "address": f"10.0.{number}:1"}),
    "a monitor": lambda _: ("command", {"user": "app", "command": "slowlog|get", "outcome": "ok"}),
}


@pytest.mark.parametrize("flood", FLOODS)
def test_flood_hides_no_other_event(log, flood):
    rare = [("login-failed", {"user": "ann", "address": "10.0.0.9:1"})] * 20
    rare += [
        ("denied", {"user": "app", "reason": "command", "object": "flushall"}),
        ("command", {"user": "app", "command": "save"}),
    ]
    for number in range(200 * len(rare)):
        for kind, fields in [FLOODS[flood](number), *([rare[number // 200]] if number % 200 == 199 else [])]:
            log.add(kind, **fields)
    log.run(3)
    lines = log.lines()
    singles = [(each.pop("event"), {name: each[name] for name in each.keys() - {"time", "node"}}) for each in log.lines()]
    assert [each for each in singles if each in rare] == rare
    assert (len(lines) < 130, sum(each.get("count", 1) for each in lines)) == (True, 201 * len(rare))


def test_different_commands_are_never_merged(log):
    for number in range(500):
        log.add("command", user="ann", command="acl|deluser", arguments=(str(number),))
    log.write()
    assert [each["arguments"] for each in log.lines()] == [[str(number)] for number in range(500)]


def test_stop_writes_the_summaries(log):
    log.add("login", 100, user="app")
    log.file.stop()
    log.results.get(timeout=PATIENCE_SECONDS)()
    assert sum(each.get("count", 1) for each in log.lines()) == 100


def test_rotation_keeps_administrative_events_however_many_others_follow(tmp_path):
    log = Log(tmp_path / "log", 4096)
    for number in range(900):
        log.add("login", user="app", subject=str(number), reason='"event":"command"')
        if number % 100 == 0:
            log.add("reload" if number else "command", client=number)
    log.write()
    log.file.stop()
    kinds = Counter(json.loads(line)["event"] for each in tmp_path.iterdir() for line in each.read_text().splitlines())
    assert (kinds["command"], kinds["reload"], kinds["login"] < 200) == (1, 8, True)


def test_administrative_events_alone_fill_a_limited_number_of_files(tmp_path):
    file = RotatedFile(AuditSettings(str(tmp_path / "log"), 4096))
    for _ in range(100):
        file.append(b'{"event":"command"}\n' * 50)
    assert {each.name for each in tmp_path.iterdir()} == {"log", *(f"log.{number}" for number in range(1, 7))}
    assert max(each.stat().st_size for each in tmp_path.iterdir()) <= 4096


def test_hung_destination_limits_the_queue_and_the_stop_and_leaves_room_for_commands():
    reader, writer = os.pipe()
    log = Log(f"/dev/fd/{writer}")
    log.add("command", arguments=("x" * 100_000,))
    log.advance(1)
    for number in range(AUDIT_QUEUE_MAX_COUNT // 2 + 6):
        log.add("denied", user="app", subject=str(number % 900), object=str(number))
    log.add("command")
    stopped = log.file.stop()
    log.advance(2)
    assert (log.audit.dropped, stopped.called) == (7, True)
    os.close(reader)
    log.results.get(timeout=PATIENCE_SECONDS)
    os.close(writer)


def test_events_wait_until_they_can_be_written_and_dropped_ones_are_reported(log, monkeypatch):
    monkeypatch.setattr("hypercache.access._audit_file.AUDIT_QUEUE_MAX_COUNT", 4)
    log.path.parent.rmdir()
    log.run(1)
    for _ in range(5):
        log.add("login")
        log.run(1)
    log.path.parent.mkdir()
    log.run(2)
    assert [each["event"] for each in log.lines()] == ["login", "login", "dropped"]
    assert log.lines()[-1]["count"] == log.audit.dropped == 3


@pytest.mark.parametrize("form", ["/dev/fd/{}", "/proc/self/fd/{}", "/proc/{pid}/fd/{}", "link"])
@pytest.mark.parametrize("is_blocking", [True, False])
def test_socket_of_journald_gets_whole_lines(tmp_path, form, is_blocking):
    journal, output = socket.socketpair()
    with journal, output, journal.makefile() as lines:
        output.setblocking(is_blocking)
        journal.settimeout(PATIENCE_SECONDS)
        (tmp_path / "link").symlink_to(f"/dev/fd/{output.fileno()}")
        log = Log(tmp_path / form.format(output.fileno(), pid=os.getpid()))
        log.add("command", arguments=("x" * 1_000_000,))
        log.advance(1)
        assert len(json.loads(lines.readline())["arguments"][0]) == 1_000_000
        log.results.get(timeout=PATIENCE_SECONDS)()
        log.file.stop()


def test_standard_streams_have_names():
    names = ["stdout", "-", "/dev/stdout", "stderr", "/dev/stderr", "./stdout", "1", ""]
    assert list(map(descriptor_of, names)) == [1, 1, 1, 2, 2, None, None, None]


def test_fifo_gets_the_events_from_before_its_reader_and_between_readers_and_never_ends(log):
    os.mkfifo(log.path)
    for number in range(2):
        log.add("login", client=1)
        log.run(2)
        with os.fdopen(os.open(log.path, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as reader:
            log.run(1)
            assert json.loads(reader.read(4096))["client"] == 1, number
            assert reader.read(4096) is None


def test_file_that_cannot_be_renamed_keeps_growing_and_the_older_files_stay(tmp_path, monkeypatch):
    def replace(path, target):
        if path.name == "log":
            raise OSError(errno.EBUSY, "it is a mount point")
        path.rename(target)

    monkeypatch.setattr(Path, "replace", replace)
    (tmp_path / "log.1").write_text("old")
    file = RotatedFile(AuditSettings(str(tmp_path / "log"), 10))
    assert [bool(file.append(b"0123456789\n")) for _ in range(9)] == [False, *[True] * 8]
    assert sorted(each.stat().st_size for each in tmp_path.iterdir()) == [3, 99]


def test_truncated_file_gets_no_hole(log):
    for kind in ("login", "command"):
        log.path.write_text("")
        log.add(kind)
        log.write()
    assert [each["event"] for each in log.lines()] == ["command"]


def test_directories_within_the_data_directory_are_created(tmp_path):
    file = RotatedFile(AuditSettings(str(path := tmp_path / "data" / "logs" / "audit.log")))
    file.check(str(tmp_path / "data"))
    file.append(b"line\n")
    assert path.read_text() == "line\n"


def test_descriptor_that_was_not_inherited_is_refused(tmp_path):
    with (tmp_path / "data").open("w") as own:
        for number in (own.fileno(), 99_999, 10**30):
            with pytest.raises(ConfigurationError, match="was not started with that descriptor"):
                destination_of(AuditSettings(f"/dev/fd/{number}")).check("data")


def test_socket_and_read_only_file_system_are_refused_with_advice(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
    monkeypatch.setattr(os, "access", lambda *_: False)
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))
    for name, cause in (("socket", "it is a socket"), ("log", "the file system is read-only")):
        with pytest.raises(ConfigurationError, match=f"{cause}; .*give stdout"):
            RotatedFile(AuditSettings(name)).check("data")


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
