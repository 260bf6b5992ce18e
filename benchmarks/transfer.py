"""DUMP, RESTORE, ``hypercache import`` and ``hypercache backup``, compared with Valkey, and the peak memory of the two commands.

The parts are ``values``, ``collections``, ``strings`` and ``follow``. Valkey's counterparts of import and backup are pipelined
RESTORE and SAVE. The times exclude the command's start-up of about 1 s, which a run without keys measures. Streams, hashes with
field TTLs and the types of plug-ins are encoded and decoded in Python, which is slower and not measured.
"""

import re
import resource
import socket
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import closing, contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

import redis

from benchmarks.delayed_link import delayed_link
from benchmarks.processes import node, redis_server, wait_until_idle
from benchmarks.report import Row
from benchmarks.setups import installed_peers
from hypercache.transfer.connection import Connection, pack
from hypercache.transfer.connection import Server as Endpoint
from hypercache.transfer.psync.replica import Replica
from hypercache.transfer.rdb_file import Key, KeyCommands, RdbReader
from hypercache.transfer.report import Report

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.processes import Server

ROUNDS_COUNT: Final = 3
_COUNTS: Final = {"values": 1_000_000, "collections": 200_000, "strings": 1_000_000, "follow": 50_000}
"""The parts of the benchmark, and their numbers of members, keys or writes."""

# Lua statements. Those that add the member `m` to `key`, and those that write the key number `i`.
_ADD: Final = {
    "sorted set": "redis.call('ZADD', key, m * 7919 % 1000003, 'member:' .. m)",
    "hash": "redis.call('HSET', key, 'field:' .. m, 'value:' .. m)",
    "set": "redis.call('SADD', key, 'member:' .. m)",
    "list": "redis.call('RPUSH', key, 'element:' .. m)",
}
_WRITE: Final = {
    "collections": " ".join(f"if i % 4 == {n} then for m = i, i + 9 do {add} end end" for n, add in enumerate(_ADD.values())),
    "strings": "redis.call('SET', key, redis.sha1hex(i) .. redis.sha1hex(-i):sub(1, 24))",
}
# The command prints its own peak memory, because ru_maxrss of a child includes the memory of its parent.
_COMMAND: Final = """
import atexit, runpy, sys
atexit.register(lambda: print(open('/proc/self/status').read()))
runpy.run_path(sys.argv.pop(1), run_name='__main__')
"""
_FAST_ENOUGH_SECONDS: Final = 0.2
_DELAY_SECONDS: Final = 0.001
# Lua statements that make the write number `i`. The others are compared with the first.
_FOLLOWED: Final = {
    "one database": "redis.call('INCR', 'key:' .. i % 1000)",
    "two databases in turn": "redis.call('SELECT', i % 2) redis.call('INCR', 'key:' .. i % 1000)",
    "16 databases in turn": "redis.call('SELECT', i % 16) redis.call('INCR', 'key:' .. i % 1000)",
}
_SCRIPT_WRITES_COUNT: Final = 100


def run(rounds: int, quick: bool, only: Sequence[str] = (), scale: float = 1) -> list[Row]:
    """Return the wall time and the CPU time of each operation. ``scale`` multiplies the amount of data."""
    if unknown := set(only) - set(_COUNTS):
        raise SystemExit(f"There is no part {', '.join(sorted(unknown))}, but: {', '.join(_COUNTS)}.")
    name, program = next(iter(installed_peers().items()))
    print(f"The peer is {name}.")
    rows = []
    for part in only or _COUNTS:
        count = max(1, int(_COUNTS[part] * scale / (10 if quick else 1)))
        with TemporaryDirectory() as directory, redis_server("--dir", directory, program=program) as peer, node() as ours:
            if part == "values":
                rows += [row for kind in _ADD for row in _large_value(ours, peer, kind, count, rounds)]
            elif part == "follow":
                rows += _follow(ours, peer, count, rounds)
            else:
                rows += _many_keys(ours, peer, part, count, rounds, Path(directory))
    return rows


class _Timings:
    """Wall times, and CPU times of a server together with the commands that this process ran."""

    def __init__(self, ours: Server, peer: Server) -> None:
        self._servers = ours, peer
        self._samples: dict[tuple[str, Server], list[tuple[float, float]]] = defaultdict(list)

    @contextmanager
    def of(self, operation: str, server: Server) -> Iterator[None]:
        def cpu_seconds() -> float:
            return server.cpu_seconds() + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

        wait_until_idle(self._servers)
        wall, cpu = time.perf_counter(), cpu_seconds()
        yield
        self._samples[operation, server].append((time.perf_counter() - wall, cpu_seconds() - cpu))

    def rows(self, operation: str, data: str, wanted: float | None, *, without: str = "") -> Iterator[Row]:
        """Yield the medians. ``without`` names an operation whose time is subtracted from ours."""
        for index, unit in enumerate(("seconds", "CPU seconds")):
            ours, peer = (median(each[index] for each in self._samples[operation, server]) for server in self._servers)
            if without:
                ours -= median(each[index] for each in self._samples[without, self._servers[0]])
            limit = None if index or wanted is None else max(wanted, round(_FAST_ENOUGH_SECONDS / peer, 1))
            yield Row(f"{operation}, {data}, {unit}", ours, peer, ours / peer, limit, at_most=True)


def _client(server: Server) -> redis.Redis:
    return redis.Redis(port=server.port, socket_timeout=None)


def _large_value(ours: Server, peer: Server, kind: str, count: int, rounds: int) -> list[Row]:
    """Both servers restore the peer's payload, and dump the result."""
    timings = _Timings(ours, peer)
    _client(peer).eval(f"local key = 'k' redis.call('DEL', key) for m = 1, {count} do {_ADD[kind]} end", 0)
    payload = _client(peer).dump("k")
    for server in (ours, peer) * rounds:
        client = _client(server)
        client.flushall()
        with timings.of("RESTORE", server):
            client.execute_command("RESTORE", "k", 0, payload)
        with timings.of("DUMP", server):
            client.dump("k")
    return [*timings.rows("DUMP", kind, 2), *timings.rows("RESTORE", kind, 2)]


def _many_keys(ours: Server, peer: Server, part: str, count: int, rounds: int, directory: Path) -> list[Row]:
    """The peer gets the same commands as the node, prepared in advance. A command's start-up is its time without keys."""
    timings, source, target = _Timings(ours, peer), _client(peer), _client(ours)
    source.save()
    (directory / "dump.rdb").rename(directory / "empty.rdb")
    source.eval(f"for i = 1, {count} do local key = 'key:' .. i {_WRITE[part]} end", 0)
    source.save()
    commands = b"".join(_commands(directory / "dump.rdb"))
    megabytes: dict[str, float] = defaultdict(float)
    for _ in range(rounds):
        source.flushall()
        target.flushall()
        for operation, file in (
            ("empty import", "empty.rdb"),
            ("empty backup", "backup"),
            ("import", "dump.rdb"),
            ("backup", "backup"),
        ):
            with timings.of(operation, ours):
                megabytes[operation] = max(megabytes[operation], _run_command(operation.split()[-1], directory / file, ours))
        with socket.create_connection(("127.0.0.1", peer.port)) as connection, timings.of("import", peer):
            connection.sendall(commands)
            connection.makefile("rb").read(count * len(b"+OK\r\n"))
        with timings.of("backup", peer):
            source.save()
        assert target.dbsize() == source.dbsize() == count
    rows: list[Row] = []
    for operation in ("import", "backup"):
        peak, empty = megabytes[operation], megabytes[f"empty {operation}"]
        rows += timings.rows(operation, part, None)
        rows += timings.rows(operation, f"{part}, without start-up", 3, without=f"empty {operation}")
        rows.append(Row(f"{operation}, {part}, peak MB with and without keys", peak, empty, peak / empty, None))
    return rows


def _follow(ours: Server, peer: Server, count: int, rounds: int) -> list[Row]:
    """Time how long the importer takes to apply writes that are waiting, over a delayed link to the node."""
    source, rates = _client(peer), defaultdict(list)
    source.config_set("repl-diskless-sync-delay", 0)
    for name, write in [*_FOLLOWED.items()] * rounds:
        source.flushall()
        _client(ours).flushall()
        with (
            delayed_link(ours.port, _DELAY_SECONDS) as port,
            Connection(Endpoint(f"127.0.0.1:{port}")) as target,
            closing(Replica(Endpoint(f"127.0.0.1:{peer.port}"), target, Report())) as replica,
        ):
            replica.copy(merge=False, follows=True)
            for first in range(0, count, _SCRIPT_WRITES_COUNT):
                source.eval(f"for i = {first}, {min(count, first + _SCRIPT_WRITES_COUNT) - 1} do {write} end", 0)
            began = time.perf_counter()
            replica.follow(lambda *_: None, lambda: True)
            rates[name].append(count / (time.perf_counter() - began))
    base = median(next(iter(rates.values())))
    return [Row(f"follow, {name}, writes per second", median(each), base, median(each) / base, 0.5) for name, each in rates.items()]


def _commands(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        for entry in RdbReader(file.read, str(path)).entries(now_ms=0):
            if isinstance(entry, KeyCommands):
                yield entry.commands
            elif isinstance(entry, Key):
                yield pack(b"RESTORE", entry.name, 0, entry.dump(), b"REPLACE")


def _run_command(name: str, file: Path, server: Server) -> float:
    """Run a subcommand of ``hypercache``, and return its peak memory in MB."""
    program = Path(sys.executable).with_name("hypercache")
    arguments = [sys.executable, "-c", _COMMAND, str(program), name, str(file), f"--url=127.0.0.1:{server.port}"]
    done = subprocess.run(arguments, check=False, capture_output=True, text=True)
    if done.returncode:
        raise SystemExit(f"hypercache {name} failed: {done.stderr.strip()}")
    return int(re.findall(r"VmHWM:\s*(\d+)", done.stdout)[0]) * 1024 / 1e6
