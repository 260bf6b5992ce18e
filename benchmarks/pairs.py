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
    from collections.abc import Callable, Iterator


class Pair:
    """A client process and its server."""

    def __init__(self, client: subprocess.Popen[str], server_cpu_seconds: Callable[[], float]) -> None:
        self._client = client
        self._server_cpu_seconds = server_cpu_seconds
        self._server_seconds: dict[Task, list[float]] = {}
        self.took: dict[Task, list[Took]] = {}

    def ask(self, task: Task) -> None:
        """Run a task and record its cost."""
        assert self._client.stdin
        before = self._server_cpu_seconds()
        self._client.stdin.write(msgspec.json.encode(task).decode() + "\n")
        self._client.stdin.flush()
        self.took.setdefault(task, []).append(msgspec.json.decode(_line(self._client), type=Took))
        self._server_seconds.setdefault(task, []).append(self._server_cpu_seconds() - before)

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
    with (
        running_server(pinned(SERVER_CORE, server_command)) as (port, cpu_seconds),
        running_client(pinned(CLIENT_CORE, [*client_command, joining + port]), cpu_seconds) as pair,
    ):
        yield pair


@contextlib.contextmanager
def running_server(command: list[str]) -> Iterator[tuple[str, Callable[[], float]]]:
    """Run a server. Yield its port, and the function that returns its CPU time."""
    with _process(command) as server:
        yield _line(server).rpartition(" ")[2], lambda: _cpu_seconds(server.pid)


@contextlib.contextmanager
def running_client(command: list[str], server_cpu_seconds: Callable[[], float]) -> Iterator[Pair]:
    """Run the client of a server that is running."""
    with _process(command) as client:
        _line(client)
        yield Pair(client, server_cpu_seconds)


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
