"""Wrapper for the load generator `load.c`, which repeats one request and uses less CPU than any of the servers."""

import atexit
import itertools
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from benchmarks.processes import CLIENT_CORE, cpu_seconds, pinned, wait_until_idle
from benchmarks.requests import KEYS_COUNT, encoded

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from benchmarks.processes import Server

_PING_EVERY_US = 5000
_PROBES_MAX_COUNT = 1_000_000
_seeds = itertools.count(1)


class LoadError(SystemExit):
    """The client has failed, for example on an error reply."""


class Result(msgspec.Struct, frozen=True):
    """The results of a run.

    Attributes:
        requests: number of requests answered.
        seconds: time until the last reply.
        cpu_seconds: the server's CPU time.
        own_cpu_seconds: the client's CPU time.
        median_seconds: median latency of a complete batch.
        p99_seconds: 99th percentile latency of a complete batch.
        longest_seconds: maximum latency of a complete batch.
        busiest_seconds: the most CPU time that the server's main thread used during one request of `probe`.
    """

    requests: int
    seconds: float
    cpu_seconds: float
    own_cpu_seconds: float
    median_seconds: float
    p99_seconds: float
    longest_seconds: float
    busiest_seconds: float

    @property
    def per_second(self) -> float:
        """Requests per second."""
        return self.requests / self.seconds


class Access(msgspec.Struct, frozen=True):
    """How the client connects.

    Attributes:
        login: the requests that start each connection, separated by ``;``.
        reconnect: ``new`` or ``resumed`` to open a connection for each batch, with such a TLS session; otherwise empty.
    """

    tls: bool = False
    login: str = ""
    reconnect: str = ""

    def options(self) -> list[str]:
        """Return the options of `load.c`."""
        login = ["-l", encoded(self.login, "") or ""] if self.login else []
        return [*(["-t"] if self.tls else []), *login, *{"": [], "new": ["-n"], "resumed": ["-r"]}[self.reconnect]]


_PLAIN = Access()


def ask(
    server: Server,
    request: str,
    count: int,
    *,
    keys: int = KEYS_COUNT,
    depth: int = 100,
    connections: int = 50,
    until: Callable[[], object] | None = None,
    access: Access = _PLAIN,
    seconds: float | None = None,
    others: Sequence[Server] = (),
    settle_seconds: float | None = None,
    cpu_max_seconds: float | None = None,
) -> Result:
    """Send a request repeatedly.

    Args:
        server: the server under test.
        request: the request template (`Case.request`).
        count: number of requests, sent in batches of `depth`.
        keys: number of keys. All are used once, in random order, before any is repeated.
        depth: pipeline depth per connection.
        connections: number of connections.
        until: waits for work that the requests trigger. The server's CPU time until then is included.
        access: how to connect.
        seconds: stop after this time, even if requests are left.
        others: more processes whose CPU time counts as the server's.
        settle_seconds: the pause before each reading of the CPU time, if a short one suffices for the servers to fall asleep.
        cpu_max_seconds: stop when the servers have used this CPU time.
    """
    servers = [server, *others]
    limits = {"-s": seconds, "-c": cpu_max_seconds, "-w": settle_seconds}
    options = access.options() + [word for option, limit in limits.items() if limit for word in (option, str(limit))]
    process, cpu_at_start = _start(servers, min(connections, count // depth), depth, count, keys, 0, request, options)
    result = _finish(process)
    if until is None:
        return result
    until()
    return msgspec.structs.replace(result, cpu_seconds=cpu_seconds(servers) - cpu_at_start)


def set_microseconds(servers: Sequence[Server], count: int, until: Callable[[], object] | None = None) -> float:
    """Return the servers' CPU time per SET at depth 16, by default until they are idle. The first gets the requests."""
    first, *others = servers
    result = ask(first, "SET KEY VALUE", count, depth=16, others=others, until=until or (lambda: wait_until_idle(servers)))
    return result.cpu_seconds / count * 1e6


def longest_wait(server: Server, work: Callable[[], object]) -> float:
    """Return the maximum latency, in seconds, of PINGs sent every 5 ms while ``work`` runs."""
    return probe(server, work, "PING", _PING_EVERY_US).longest_seconds


def probe(server: Server, work: Callable[[], object], request: str, pause_us: int, access: Access = _PLAIN) -> Result:
    """Repeat a request on one connection while ``work`` runs, with a pause after each reply."""
    process, _ = _start([server], 1, 1, _PROBES_MAX_COUNT, 1, pause_us, request, ["-b", *access.options()])
    try:
        work()
    finally:
        process.terminate()
        result = _finish(process)
    return result


def _start(
    servers: Sequence[Server],
    connections: int,
    depth: int,
    count: int,
    keys: int,
    pause_us: int,
    request: str,
    options: Sequence[str] = (),
) -> tuple[subprocess.Popen[bytes], float]:
    """Start the client on the first server. Return it when it starts sending, with the servers' CPU time at that moment."""
    server, pids = servers[0], ",".join(str(each.pid) for each in servers)
    text = encoded(request, server.name)
    assert text, f"{server.name} has no {request}"
    replies = request.count(";") + 1
    words = [compiled("load"), *options, pids, server.port, connections, depth, count, keys, next(_seeds), pause_us, replies]
    command = pinned(CLIENT_CORE, [str(word) for word in words])
    with tempfile.TemporaryFile() as file:
        file.write(text.encode("latin-1"))
        file.seek(0)
        process = subprocess.Popen(command, bufsize=0, stdin=file, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    assert process.stdout
    return process, float(process.stdout.readline() or 0)


def _finish(process: subprocess.Popen[bytes]) -> Result:
    try:
        output, error = process.communicate()
    finally:
        process.kill()
    if process.returncode:
        raise LoadError(f"The benchmark's client: {error.decode().strip() or process.returncode}")
    return msgspec.json.decode(output, type=Result)


@cache
def compiled(name: str) -> Path:
    """Compile a client into a temporary directory that is removed at exit."""
    directory = tempfile.TemporaryDirectory()
    atexit.register(directory.cleanup)
    program = Path(directory.name) / name
    compiler = shutil.which("cc")
    source = Path(__file__).with_name(f"{name}.c")
    if not compiler or subprocess.run([compiler, "-O2", "-o", program, source, "-ldl", "-lm"], check=False).returncode:
        raise SystemExit("The client of this benchmark is written in C and needs a compiler (cc; Debian: gcc libc6-dev).")
    return program
