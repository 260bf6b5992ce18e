"""However an import ends, import mode does not outlast its use."""

import signal
import subprocess
import sys

import pytest

from hypercache.transfer.connection import pack
from tests.conftest import wait_until
from tests.transfer.data import hypercache
from tests.transfer.test_follow import run

pytestmark = [pytest.mark.process, pytest.mark.slow]

SIGNALLED_IMPORT = """
import signal, sys
from hypercache.cli import main
from hypercache.transfer.target import Target
Target.finish = lambda self: signal.raise_signal(int(sys.argv[1]))
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)
main(sys.argv[2:])
"""


@pytest.fixture
def port(node):
    run(node.resp_port, "CONFIG SET import-mode no", "CONFIG SET maxmemory 0", "CONFIG SET maxmemory-policy noeviction", "FLUSHALL")
    return node.resp_port


@pytest.fixture(params=["rdb", "aof"])
def file(request, port, tmp_path):
    """A file with 100 keys and 5 MB."""
    path, commands = tmp_path / f"data.{request.param}", [f"SETRANGE key:{number} 50000 x" for number in range(100)]
    if request.param == "aof":
        path.write_bytes(b"".join(pack(*each.split()) for each in commands))
    else:
        run(port, *commands)
        hypercache(port, "export", path)
        run(port, "FLUSHALL")
    return path


def is_mode_on(port):
    return run(port, "CONFIG GET import-mode")[1] == b"yes"


def fail_with_oom(port, file):
    run(port, "CONFIG SET maxmemory 2mb")
    assert "OOM" in hypercache(port, "import", file, status=1)
    run(port, "CONFIG SET maxmemory 0")


def signalled(port, file, number):
    arguments = [str(int(number)), "import", file, "--url", f"redis://127.0.0.1:{port}"]
    return subprocess.run([sys.executable, "-c", SIGNALLED_IMPORT, *arguments], capture_output=True, text=True, timeout=60)


def test_keys_expire_after_a_failed_import_and_a_flush(port, file):
    fail_with_oom(port, file)
    assert not is_mode_on(port)
    run(port, "FLUSHALL", "SET short v PX 1")
    wait_until(lambda: run(port, "DBSIZE") == 0)
    wait_until(lambda: b"hypercache-import" not in run(port, "HYPERCACHE.STORE LIST"))


@pytest.mark.parametrize("file", ["aof"], indirect=True)
@pytest.mark.parametrize("command", ["backup", "export"])
def test_checkpoint_is_not_saved(port, file, tmp_path, command):
    fail_with_oom(port, file)
    hypercache(port, command, tmp_path / "saved")
    assert b"hypercache-import" in run(port, "HYPERCACHE.STORE LIST")
    assert b"checkpoints" not in (tmp_path / "saved").read_bytes()


def test_failed_import_starts_again(port, file):
    fail_with_oom(port, file)
    assert hypercache(port, "import", file)["notes"][0].startswith("started again")
    assert (run(port, "DBSIZE"), is_mode_on(port)) == (100, False)
    assert b"hypercache-import" not in run(port, "HYPERCACHE.STORE LIST")


def test_failed_import_that_was_given_up_flushes_nothing(port, file):
    fail_with_oom(port, file)
    run(port, "CONFIG SET import-mode no", "SET mine 1")
    assert "pass --merge" in hypercache(port, "import", file, status=1)
    assert run(port, "GET mine") == b"1"


@pytest.mark.parametrize("file", ["aof"], indirect=True)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_signal_ends_import_mode(port, file, number):
    result = signalled(port, file, number)
    assert result.returncode == (1 if number == signal.SIGINT else -number)
    assert "run the import again" in result.stderr
    assert not is_mode_on(port)


@pytest.mark.parametrize("flush", ["FLUSHALL", "FLUSHDB"])
def test_flush_ends_the_import_mode_of_a_killed_import(port, file, flush):
    assert signalled(port, file, signal.SIGKILL).returncode == -signal.SIGKILL
    assert is_mode_on(port) == (file.suffix == ".aof")
    run(port, flush)
    wait_until(lambda: not is_mode_on(port))


@pytest.mark.parametrize("file", ["rdb"], indirect=True)
def test_import_of_a_snapshot_leaves_the_mode_of_another_tool_on(port, file):
    wait_until(lambda: b"hypercache-import" not in run(port, "HYPERCACHE.STORE LIST"))
    run(port, "CONFIG SET import-mode yes")
    hypercache(port, "import", file)
    assert is_mode_on(port)
