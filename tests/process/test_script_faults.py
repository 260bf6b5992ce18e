"""Real nodes that stop during a script, or die of a signal."""

import signal
import socket
import subprocess
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until
from tests.resp.exchange import request

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]

TRANSFER = """
redis.call('decrby', KEYS[1], 10)
redis.log(redis.LOG_WARNING, 'halfway')
local began = os.clock()
while os.clock() - began < tonumber(ARGV[1]) do end
return redis.call('incrby', KEYS[2], 10)
"""


@pytest.mark.parametrize(
    ("mode", "seconds", "stop", "balances"),
    [
        ("log", 1, "SIGTERM", [b"90", b"110"]),
        ("snapshot", 1, "SIGTERM", [b"90", b"110"]),
        ("log", 1000, "SIGTERM", [b"100", b"100"]),
        ("log", 1000, "NOSAVE", [b"100", b"100"]),
    ],
)
def test_a_stop_keeps_all_of_a_script_or_none(
    start_node: Callable[..., NodeProcess], mode: str, seconds: int, stop: str, balances: list[bytes]
) -> None:
    node = start_node("--set", f"persistence.mode={mode}")
    with redis.Redis(port=node.resp_port) as client:
        client.mset({"a": 100, "b": 100})
        client.ping()
    address = ("127.0.0.1", node.resp_port)
    with socket.create_connection(address) as caller, socket.create_connection(address) as operator:
        caller.sendall(request("EVAL", TRANSFER, 2, "a", "b", seconds))
        wait_until(lambda: "halfway" in node.log.read_text())
        if stop == "SIGTERM":
            node.process.terminate()
        else:
            operator.sendall(request("SHUTDOWN", "NOSAVE"))
        node.process.wait(PATIENCE_SECONDS)
        assert caller.recv(100) == (b":110\r\n" if seconds == 1 else b"")
    assert " stopped" in node.log.read_text()
    assert "Traceback" not in node.log.read_text()
    node.start()
    with redis.Redis(port=node.wait_ready().resp_port) as client:
        assert client.mget("a", "b") == balances


def test_a_fatal_signal_leaves_a_traceback_in_the_log(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node()
    node.process.send_signal(signal.SIGSEGV)
    assert node.process.wait(PATIENCE_SECONDS) == -signal.SIGSEGV
    assert "Fatal Python error: Segmentation fault" in node.log.read_text()
    assert 'File "' in node.log.read_text()


def test_the_traceback_goes_to_the_current_log_file(tmp_path: Path) -> None:
    log = tmp_path / "node.log"
    command = [*NodeProcess.twistd, "-n", "--pidfile=", "--logfile", log.name, "hypercache", "node", "--data-dir", "data"]
    with subprocess.Popen([*command, "--resp", "0", "--listen", "0", "--admin", "off"], cwd=tmp_path) as process:
        try:
            wait_until(lambda: log.exists() and " ready" in log.read_text())
            process.send_signal(signal.SIGUSR1)
            wait_until(lambda: log.with_name("node.log.1").exists() and log.exists())
            # Each reload logs a line, and the second shows that the first has been handled in full.
            for count in (1, 2):
                process.send_signal(signal.SIGHUP)
                wait_until(lambda count=count: log.read_text().count("\n") >= count)
            process.send_signal(signal.SIGABRT)
            assert process.wait(PATIENCE_SECONDS) == -signal.SIGABRT
        finally:
            process.kill()
    assert "Fatal Python error: Aborted" in log.read_text()
