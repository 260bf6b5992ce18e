"""A server and a client process, each on its own core. The client runs tasks (`benchmarks.asking`)."""

import contextlib
import subprocess
import sys
import time
from statistics import median
from typing import TYPE_CHECKING

import msgspec

from benchmarks.asking import Task, Took
from benchmarks.processes import CLIENT_CORE, SERVER_CORE, pinned

if TYPE_CHECKING:
    from collections.abc import Iterator


class Pair:
    """A client process and its server."""

    def __init__(self, client: subprocess.Popen[str], server_pid: int) -> None:
        self._client = client
        self._server_pid = server_pid
        self._server_seconds: dict[Task, list[float]] = {}
        self.took: dict[Task, list[Took]] = {}

    def ask(self, task: Task) -> None:
        """Run a task and record its cost."""
        assert self._client.stdin
        before = _cpu_seconds(self._server_pid)
        self._client.stdin.write(msgspec.json.encode(task).decode() + "\n")
        self._client.stdin.flush()
        self.took.setdefault(task, []).append(msgspec.json.decode(_line(self._client), type=Took))
        self._server_seconds.setdefault(task, []).append(_cpu_seconds(self._server_pid) - before)

    def per_second(self, task: Task) -> float:
        """Return the requests per second."""
        return task.count / median(took.seconds for took in self.took[task])

    def per_cpu_second(self, task: Task) -> float:
        """Return the requests per second of client CPU time."""
        return task.count / median(took.cpu_seconds for took in self.took[task])

    def per_server_cpu_second(self, task: Task) -> float:
        """Return the requests per second of server CPU time."""
        return task.count / median(self._server_seconds[task])

    def sent_bytes(self, task: Task) -> float:
        """Return the bytes sent per request."""
        return median(took.sent_bytes for took in self.took[task]) / task.count


def module_command(name: str, *arguments: str) -> list[str]:
    """Return the command that runs a module of the benchmarks."""
    return [sys.executable, "-m", f"benchmarks.{name}", *arguments]


@contextlib.contextmanager
def running_pair(server_command: list[str], client_command: list[str], joining: str = "") -> Iterator[Pair]:
    """Run a server and a client. The client's last argument is ``joining`` followed by the server's port."""
    with _process(pinned(SERVER_CORE, server_command)) as server:
        port = _line(server).rpartition(" ")[2]
        with _process(pinned(CLIENT_CORE, [*client_command, joining + port])) as client:
            _line(client)
            yield Pair(client, server.pid)


@contextlib.contextmanager
def _process(command: list[str]) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def _line(process: subprocess.Popen[str]) -> str:
    """Return the next line of a process's output."""
    assert process.stdout
    line = process.stdout.readline().strip()
    if not line:
        raise SystemExit("a process that is measured has ended")
    return line


def _cpu_seconds(pid: int) -> float:
    """Return the CPU time of all threads of a process, from the clock that ``clock_getcpuclockid`` names on Linux."""
    return time.clock_gettime(~pid << 3 | 2)
