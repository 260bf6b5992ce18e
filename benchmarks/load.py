"""Wrapper for the load generator `load.c`, which repeats one request and uses less CPU than any of the servers."""

from __future__ import annotations

import atexit
import itertools
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from benchmarks.processes import CLIENT_CORE, pinned
from benchmarks.requests import KEYS_COUNT, encoded

if TYPE_CHECKING:
    from collections.abc import Callable

    from benchmarks.processes import Server

_PING_EVERY_US = 5000
_PINGS_MOST = 200_000
_seeds = itertools.count(1)


class Took(msgspec.Struct, frozen=True):
    """The results of a run.

    Attributes:
        requests: number of requests answered.
        seconds: time until the last reply.
        cpu_seconds: the server's CPU time.
        own_cpu_seconds: the client's CPU time.
        p99_seconds: 99th percentile latency of a complete batch.
        longest_seconds: maximum latency of a complete batch.
    """

    requests: int
    seconds: float
    cpu_seconds: float
    own_cpu_seconds: float
    p99_seconds: float
    longest_seconds: float

    @property
    def per_second(self) -> float:
        """Requests per second."""
        return self.requests / self.seconds


def ask(
    server: Server,
    request: str,
    count: int,
    *,
    keys: int = KEYS_COUNT,
    depth: int = 100,
    connections: int = 50,
    until: Callable[[], object] | None = None,
) -> Took:
    """Send a request repeatedly.

    Args:
        server: the server under test.
        request: the request template (`Case.request`).
        count: number of requests, sent in batches of `depth`.
        keys: number of keys. All are used once, in random order, before any is repeated.
        depth: pipeline depth per connection.
        connections: number of connections.
        until: waits for work that the requests trigger. The server's CPU time until then is included.
    """
    process = _begun(server, min(connections, count // depth), depth, count, keys, 0, request)
    if until is None:
        return _took(process)
    began = server.cpu_seconds()
    took = _took(process)
    until()
    return msgspec.structs.replace(took, cpu_seconds=server.cpu_seconds() - began)


def longest_wait(server: Server, work: Callable[[], object]) -> float:
    """Return the maximum latency, in seconds, of PINGs sent every 5 ms while ``work`` runs."""
    pings = _begun(server, 1, 1, _PINGS_MOST, 1, _PING_EVERY_US, "PING")
    try:
        work()
    finally:
        pings.terminate()
        took = _took(pings)
    return took.longest_seconds


def _begun(
    server: Server, connections: int, depth: int, count: int, keys: int, pause_us: int, request: str
) -> subprocess.Popen[bytes]:
    text = encoded(request, server.name)
    assert text, f"{server.name} has no {request}"
    replies = request.count(";") + 1
    words = [_program(), server.pid, server.port, connections, depth, count, keys, next(_seeds), pause_us, replies]
    command = pinned(CLIENT_CORE, [str(word) for word in words])
    with tempfile.TemporaryFile() as file:
        file.write(text.encode("latin-1"))
        file.seek(0)
        process = subprocess.Popen(command, stdin=file, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    assert process.stdout
    # The program prints an empty line when it starts sending.
    process.stdout.readline()
    return process


def _took(process: subprocess.Popen[bytes]) -> Took:
    try:
        output, error = process.communicate()
    finally:
        process.kill()
    if process.returncode:
        raise SystemExit(f"The benchmark's client: {error.decode().strip() or process.returncode}")
    return msgspec.json.decode(output, type=Took)


@cache
def _program() -> Path:
    """Compile the client into a temporary directory that is removed at exit."""
    directory = tempfile.TemporaryDirectory()
    atexit.register(directory.cleanup)
    program = Path(directory.name) / "load"
    compiler = shutil.which("cc")
    if not compiler or subprocess.run([compiler, "-O2", "-o", program, Path(__file__).with_suffix(".c")], check=False).returncode:
        raise SystemExit("The client of this benchmark is written in C and needs a compiler (cc; Debian: gcc libc6-dev).")
    return program
