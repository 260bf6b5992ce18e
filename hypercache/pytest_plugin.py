"""The pytest fixture ``hypercache_node``: a real node for testing applications."""

from __future__ import annotations

import re
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_READY: Final = re.compile(r"ready: resp (\S+):(\d+),")
_TIMEOUT_SECONDS: Final = 60.0
_RESET_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.01
_SHOWN_LINES: Final = 20

_RESET: Final = (
    # Clear what can be cleared.
    *("CLIENT UNPAUSE", "FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH", "SLOWLOG RESET", "ACL LOG RESET", "CONFIG RESETSTAT"),
    # List the rest.
    *("CONFIG GET *", "ACL LIST", "HYPERCACHE.STORE LIST", "QUIT"),
)


@dataclass(frozen=True)
class RunningNode:
    """The address of a node.

    Attributes:
        host, port: the client port.
    """

    host: str
    port: int

    @property
    def url(self) -> str:
        """The address as a ``redis://`` URL."""
        return f"redis://{self.host}:{self.port}/0"


class _NodeProcess:
    """One node for all tests of a process. It is replaced, on the same port, after a test has changed more than its data."""

    def __init__(self, directories: pytest.TempPathFactory) -> None:
        self._directories = directories
        self._process: subprocess.Popen[bytes] | None = None
        self._node = RunningNode("127.0.0.1", 0)
        self._pristine = b""  # a new node's replies to `_RESET`

    def reset(self) -> RunningNode:
        """Return a node in the state of a new one."""
        if self._process is not None:
            try:
                if self._send_reset(_RESET_SECONDS) == self._pristine:
                    return self._node
            except OSError:
                # The last test has stopped or paused it.
                pass
            self.stop()
        self._start()
        self._pristine = self._send_reset(_TIMEOUT_SECONDS)
        return self._node

    def stop(self) -> None:
        """Kill the node; its data is of no use."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.wait()

    def _start(self) -> None:
        directory = self._directories.mktemp("hypercache")
        log = directory / "log"
        command = [sys.executable, "-m", "twisted", "--log-format=text", f"--log-file={log}", "hypercache", "node"]
        command += [
            f"--resp={self._node.host}:{self._node.port}",
            "--listen=off",
            "--admin=off",
            "--set=resp_cluster.listen=off",
            f"--data-dir={directory / 'data'}",
        ]
        self._process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT)  # noqa: S603 - a fixed command
        self._node = _wait_for(self._process, log)

    def _send_reset(self, timeout_seconds: float) -> bytes:
        with socket.create_connection((self._node.host, self._node.port), timeout_seconds) as connection:
            connection.sendall("".join(f"{line}\r\n" for line in _RESET).encode())
            with connection.makefile("rb") as replies:
                return replies.read()


def _wait_for(process: subprocess.Popen[bytes], log: Path) -> RunningNode:
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while True:
        output = log.read_text() if log.exists() else ""
        ready = _READY.search(output)
        if ready is not None:
            return RunningNode(ready[1], int(ready[2]))
        if process.poll() is not None or time.monotonic() > deadline:
            pytest.fail("the HyperCache node did not start:\n" + "\n".join(output.splitlines()[-_SHOWN_LINES:]))
        time.sleep(_POLL_SECONDS)


@pytest.fixture(scope="session")
def _hypercache_process(tmp_path_factory: pytest.TempPathFactory) -> Iterator[_NodeProcess]:
    process = _NodeProcess(tmp_path_factory)
    yield process
    process.stop()


@pytest.fixture
def hypercache_node(_hypercache_process: _NodeProcess) -> RunningNode:
    """A HyperCache node with default settings and no keys, stores, users or scripts; `port`, `host` and `url` say where it is."""
    return _hypercache_process.reset()
