"""A backup or an export that is interrupted leaves the older file, and nothing else."""

import os
import signal
import subprocess
import sys

import pytest

from hypercache.transfer.backups import locations
from hypercache.transfer.rdb_file import RdbWriter
from tests.conftest import PATIENCE_SECONDS
from tests.transfer.data import connect, hypercache

SIGNALS = {signal.SIGTERM: -signal.SIGTERM, signal.SIGHUP: -signal.SIGHUP, signal.SIGINT: 1}
"""The exit status after each signal."""

SIGNAL_BEFORE_THE_END = """
from hypercache.transfer.rdb_file import RdbWriter
RdbWriter.finish = lambda _: os.kill(os.getpid(), NUMBER)
"""
# A second signal arrives just before the temporary file is removed.
WITH_A_NAMED_FILE = """
from pathlib import Path
vars(os).pop("O_TMPFILE", None)
unlink = Path.unlink
Path.unlink = lambda path, **options: (os.kill(os.getpid(), NUMBER), unlink(path, **options))
"""


def run_patched(patch, number, port, *arguments):
    """Run the command line in a process of its own, whose signal handlers do not depend on how the tests were started."""
    start = "signal.signal(signal.SIGHUP, signal.SIG_DFL); signal.signal(signal.SIGINT, signal.default_int_handler)"
    code = f"import os, signal\nNUMBER = {int(number)}\n{start}\n{patch}\nfrom hypercache.cli import main\nmain()"
    command = [sys.executable, "-c", code, *map(str, arguments), "--url", f"127.0.0.1:{port}"]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=4 * PATIENCE_SECONDS)


@pytest.fixture
def older(tmp_path):
    (tmp_path / "backups").mkdir()
    (tmp_path / "backups" / "file").write_text("older")
    return tmp_path / "backups" / "file"


def files_beside(path):
    return {each.name: each.read_text() for each in path.parent.iterdir()}


@pytest.mark.trial
@pytest.mark.parametrize("job", ["backup", "export"])
@pytest.mark.parametrize("number", SIGNALS)
def test_signal_leaves_no_temporary_file(node, older, job, number):
    done = run_patched(SIGNAL_BEFORE_THE_END + WITH_A_NAMED_FILE, number, node.resp_port, job, older)
    assert (done.returncode, "Traceback" in done.stderr, files_beside(older)) == (SIGNALS[number], False, {"file": "older"})


@pytest.mark.trial
def test_sigkill_leaves_no_temporary_file(node, older):
    done = run_patched(SIGNAL_BEFORE_THE_END, signal.SIGKILL, node.resp_port, "backup", older)
    assert (done.returncode, files_beside(older)) == (-signal.SIGKILL, {"file": "older"})


@pytest.mark.trial
@pytest.mark.parametrize("job", ["backup", "export"])
def test_node_stops_while_it_is_read_and_no_temporary_file_remains(start_node, older, monkeypatch, job):
    node = start_node()
    for database in (0, 1):
        connect(node.resp_port, database).execute_command("SET", "key", "value")

    def stop(*_):
        node.process.terminate()
        assert node.process.wait(PATIENCE_SECONDS) in (0, -signal.SIGTERM)

    monkeypatch.setattr(RdbWriter, "database", stop)
    monkeypatch.delattr(os, "O_TMPFILE")
    assert f"127.0.0.1:{node.resp_port}" in hypercache(node.resp_port, job, older, status=1)
    assert files_beside(older) == {"file": "older"}


@pytest.mark.parametrize("has_unnamed_files", [True, False])
def test_complete_file_replaces_the_older_one_and_only_its_owner_reads_it(older, monkeypatch, has_unnamed_files):
    if not has_unnamed_files:
        monkeypatch.delattr(os, "O_TMPFILE")
    with locations.writing(older) as file:
        file.write(b"newer")
    assert (files_beside(older), older.stat().st_mode & 0o777) == ({"file": "newer"}, 0o600)
