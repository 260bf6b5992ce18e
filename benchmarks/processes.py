"""Starting, pinning and monitoring the processes under test."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

import psutil

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

REDIS_PROGRAM = os.environ.get("REDIS8_SERVER") or "redis-server"
TWISTD = str(Path(sys.executable).with_name("twistd"))
ENDED = "ended"  # the message of the SystemExit after SIGTERM
SERVER_CORE = 0
CLIENT_CORE = min(1, (os.cpu_count() or 1) - 1)
# Work counts as finished when the servers use less than this share of a core for this long.
_IDLE_CPU_SHARE = 0.2
_IDLE_SECONDS = 0.04
_BUSY_MAX_SECONDS = 20.0
_READY = re.compile(r"ready: resp \S+:(\d+), cluster \S+?(?::(\d+))?,")


class Server:
    """A running server, with its client port and, for a node, its cluster port."""

    def __init__(
        self, name: str, process: subprocess.Popen[bytes], port: int, cluster_port: int = 0, log: Path = Path(os.devnull)
    ) -> None:
        self.name = name
        self.log = log  # its standard output and error
        self.port = port
        self.cluster_port = cluster_port
        self.redis_cluster_port = port  # for Redis Cluster clients
        self.pid = process.pid
        self._popen = process
        self._process = psutil.Process(process.pid)

    def cpu_seconds(self) -> float:
        """Return the CPU time that all threads of the process have used, to the nanosecond."""
        # This is the clock id that clock_getcpuclockid() returns on Linux. /proc/PID/stat has only 10 ms resolution.
        return time.clock_gettime((~self.pid << 3) | 2)

    def children_cpu_seconds(self) -> float:
        """Return the CPU time of its running and finished child processes, such as those that rewrite an AOF."""
        times = self._process.cpu_times()
        total = float(times.children_user + times.children_system)
        for child in self._process.children():
            with contextlib.suppress(psutil.NoSuchProcess):
                total += sum(child.cpu_times()[:2])
        return total

    def kill(self) -> None:
        """Kill the process and its children, as the failure of a machine does."""
        with contextlib.suppress(psutil.NoSuchProcess):
            for each in (self._process, *self._process.children()):
                each.kill()
        self._popen.wait()

    def stop(self) -> None:
        """Send SIGTERM, and wait until the process has exited."""
        self._popen.terminate()
        wait_for(lambda: self._popen.poll() is not None, f"the exit of {self.name}")

    def is_runnable(self) -> bool:
        """Return whether the main thread runs, or waits for a core."""
        return bool(self._process.status() == psutil.STATUS_RUNNING)

    def run_on(self, core: int) -> None:
        """Pin the process to one core."""
        if hasattr(self._process, "cpu_affinity"):
            self._process.cpu_affinity([core])

    def rss_bytes(self) -> int:
        """Return the process' resident memory."""
        return int(self._process.memory_info().rss)


def cpu_seconds(servers: Sequence[Server]) -> float:
    """Return the CPU time that the servers have used together."""
    return sum(server.cpu_seconds() for server in servers)


def wait_until_idle(servers: Sequence[Server], idle_seconds: float = _IDLE_SECONDS) -> None:
    """Wait until the servers have finished their background work, such as replication."""
    deadline = time.monotonic() + _BUSY_MAX_SECONDS
    while time.monotonic() < deadline:
        before = cpu_seconds(servers)
        time.sleep(idle_seconds)
        if cpu_seconds(servers) - before < idle_seconds * _IDLE_CPU_SHARE and not any(each.is_runnable() for each in servers):
            return


def pinned(core: int, command: list[str]) -> list[str]:
    """Return a command that runs on one core."""
    return ["taskset", "-c", str(core), *command] if shutil.which("taskset") else command


@contextlib.contextmanager
def redis_server(*options: str, program: str = REDIS_PROGRAM, tls: bool = False, pin: bool = True) -> Iterator[Server]:
    """Run a Redis or Valkey server, without persistence unless the options say otherwise. With ``tls``, they name its files."""
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        ports = ["--port", "0", "--tls-port", str(port)] if tls else ["--port", str(port)]
        command = [program, *ports, "--bind", "127.0.0.1", "--save", "", "--dir", directory, *options]
        log = Path(directory) / "log"
        with _running(pinned(SERVER_CORE, command) if pin else command, log) as process:
            wait_for(lambda: process.poll() is not None or answers(port), program)
            if process.poll() is not None:
                raise SystemExit(f"{program} did not start: {log.read_text().strip()}")
            yield Server("redis-server", process, port, log=log)


@contextlib.contextmanager
def sentinel(program: str, primary: Server, down_after_ms: int, *tls_options: str) -> Iterator[Server]:
    """Run one of three Sentinels for a server, which it calls ``primary``."""
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "sentinel.conf"
        file.write_text(
            f"sentinel monitor primary 127.0.0.1 {primary.port} 2\nsentinel down-after-milliseconds primary {down_after_ms}\n"
        )
        ports = ["--port", "0", "--tls-port", str(port)] if tls_options else ["--port", str(port)]
        command = [program, str(file), "--sentinel", *ports, "--bind", "127.0.0.1", "--dir", directory, *tls_options]
        with _running(command, Path(directory) / "log") as process:
            wait_for(lambda: answers(port), "Sentinel")
            yield Server("sentinel", process, port)


@contextlib.contextmanager
def memcached(megabytes: int) -> Iterator[Server]:
    """Run memcached with a memory limit, and with one thread because it has one core."""
    port = free_port()
    command = ["memcached", "-l", "127.0.0.1", "-p", str(port), "-U", "0", "-u", "root", "-t", "1", "-m", str(megabytes)]
    with _running(pinned(SERVER_CORE, command), Path("/dev/null")) as process:
        wait_for(lambda: answers(port), "memcached")
        yield Server("memcached", process, port)


@contextlib.contextmanager
def node(*options: str, twistd: str = TWISTD) -> Iterator[Server]:
    """Run a HyperCache node. Like the servers that it is compared with, it has no log unless the options ask for one."""
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory) / "log"
        command = [twistd, "-n", "--pidfile=", "hypercache", "node", "--resp", "0", "--listen", "0", "--admin", "off"]
        command += ["--set", "persistence.mode=none"]
        with _running(pinned(SERVER_CORE, [*command, "--data-dir", f"{directory}/data", *options]), log) as process:
            wait_for(lambda: _READY.search(log.read_text()), "the node")
            match = _READY.search(log.read_text())
            assert match
            yield Server("hypercache", process, int(match[1]), int(match[2] or 0), log)


@contextlib.contextmanager
def proxy(behind: Server, *settings: str, pin: bool = True, twistd: str = TWISTD) -> Iterator[Server]:
    """Run a HyperCache proxy in front of a node."""
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory) / "log"
        command = [twistd, "-n", "--pidfile=", "hypercache", "proxy", "--resp", "0"]
        command += ["--listen", "0", "--admin", "off", "--join", f"127.0.0.1:{behind.cluster_port}"]
        command += [word for each in settings for word in ("--set", each)]
        command += ["--data-dir", f"{directory}/data"]
        with _running(pinned(SERVER_CORE, command) if pin else command, log) as process:
            wait_for(lambda: _READY.search(log.read_text()), "the proxy")
            match = _READY.search(log.read_text())
            assert match
            port = int(match[1])
            wait_for(lambda: says_ok(port), "the proxy's way to its node")
            yield Server("proxy", process, port)


@contextlib.contextmanager
def twemproxy(behind: Server, directory: Path) -> Iterator[Server]:
    """Run twemproxy in front of a redis-server."""
    port, stats = free_port(), free_port()
    pool = f"listen: 127.0.0.1:{port}\n  redis: true\n  hash: crc16\n  servers:\n   - 127.0.0.1:{behind.port}:1\n"
    configuration = directory / "nutcracker.yml"
    configuration.write_text(f"pool:\n  {pool}")
    command = ["nutcracker", "-c", str(configuration), "-a", "127.0.0.1", "-s", str(stats)]
    with _running(pinned(SERVER_CORE, command), directory / "nutcracker.log") as process:
        wait_for(lambda: answers(port), "twemproxy")
        yield Server("twemproxy", process, port)


@contextlib.contextmanager
def storage_node(behind: Server, directory: Path) -> Iterator[None]:
    """Run a storage node for a cache node, on the client's core."""
    log = directory / "log"
    command = [TWISTD, "-n", "--pidfile=", "hypercache", "storage", "--admin", "off"]
    command += ["--listen", str(free_port()), "--join", f"127.0.0.1:{behind.cluster_port}", "--data-dir", f"{directory}/data"]
    with _running(pinned(CLIENT_CORE, command), log):
        wait_for(lambda: " ready: " in log.read_text(), "the storage node")
        yield


def says_ok(port: int) -> bool:
    """Return whether a server accepts a SET."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 5) as probe:
        probe.sendall(b"SET probe 1\r\n")
        return probe.recv(64).startswith(b"+OK")
    return False


@contextlib.contextmanager
def _running(command: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("w") as out:
        process = subprocess.Popen(command, stdout=out, stderr=subprocess.STDOUT)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


_GIVEN_PORTS: set[int] = set()


def free_port() -> int:
    """Return a free port that was not returned before, because a server is given several before it binds any."""
    while True:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            port = int(probe.getsockname()[1])
        if port not in _GIVEN_PORTS:
            _GIVEN_PORTS.add(port)
            return port


def answers(port: int) -> bool:
    """Return whether a port accepts connections."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


def wait_for(condition: object, what: str, seconds: float = 120, every: float = 0.02) -> None:
    """Wait until a condition is true; exit on timeout."""
    assert callable(condition)
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"{what} did not start")
        time.sleep(every)
