"""``hypercache import --follow`` with tracking and with keyspace events: its rate, its stop, and its cost for the source.

The rate is that of 200,000 of 1,000,000 small keys that change at once, in one database. With tracking, each changed key is read
once for each database that has keys.
"""

import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Final

import psutil
import redis

from benchmarks.processes import node, redis_server, wait_for
from benchmarks.report import Row
from benchmarks.setups import installed_peers

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.processes import Server

ROUNDS_COUNT: Final = 3
_KEYS_COUNT: Final = 1_000_000
_SCRIPT_COUNT: Final = 1000
"""The number of writes in one script."""
_LARGE_SECONDS: Final = 30.0
_WANTED_KEYS_PER_SECOND: Final = 20_000
_WANTED_STOP_SECONDS: Final = 2.0
_WANTED_CPU_PERCENT: Final = 10.0


def run(rounds: int, quick: bool) -> list[Row]:
    """Return each figure next to its target."""
    name, program = next(iter(installed_peers().items()))
    print(f"The source is {name}.")
    count, rows = _KEYS_COUNT // (20 if quick else 1), []
    for kind in ("tracking", "events"):
        options = "--notify-keyspace-events", "EA" if kind == "events" else ""
        with redis_server(*options, program=program, pin=False) as source, node() as target:
            rows += _small_keys(source, target, kind, count, rounds)
        with redis_server(*options, program=program, pin=False) as source, node() as target:
            rows.append(_large_key(source, target, kind, count, _LARGE_SECONDS / (10 if quick else 1)))
    return rows


def _row(what: str, ours: float, wanted: float, *, at_most: bool) -> Row:
    return Row(what, ours, wanted, ours / wanted, 1, at_most=at_most)


def _write(server: Server, statement: str, count: int) -> None:
    """Run a Lua statement for each `i` below ``count``."""
    with redis.Redis(port=server.port) as client:
        for first in range(0, count, _SCRIPT_COUNT):
            client.eval(f"for i = tonumber(ARGV[1]), ARGV[1] + {_SCRIPT_COUNT - 1} do {statement} end", 0, first)


@contextmanager
def _following(source: Server, target: Server, kind: str) -> Iterator[subprocess.Popen[str]]:
    """Start an import, and wait until it has copied all keys."""
    command = [str(Path(sys.executable).with_name("hypercache")), "import", "--follow", f"--changes={kind}"]
    command += [f"--from=127.0.0.1:{source.port}", f"--url=127.0.0.1:{target.port}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            _wait_for_line(process, "following")
            yield process
        finally:
            process.kill()


def _wait_for_line(process: subprocess.Popen[str], text: str) -> None:
    lines = []
    for line in process.stdout or ():
        if text in line:
            return
        lines.append(line)
    raise SystemExit(f"hypercache import did not print {text!r}: {''.join(lines[-3:])}")


def _small_keys(source: Server, target: Server, kind: str, count: int, rounds: int) -> list[Row]:
    """In each round, 20 % of the keys change at once. The last one to change is the last one to be copied."""
    _write(source, "redis.call('SET', 'key:' .. i, redis.sha1hex(i))", count)
    changed, client, rates, cpu_rates = count // 5, redis.Redis(port=target.port), [], []
    with _following(source, target, kind) as process:

        def cpu_seconds() -> float:
            return target.cpu_seconds() + sum(psutil.Process(process.pid).cpu_times()[:2])

        for number in range(rounds):
            began, cpu_before = time.perf_counter(), cpu_seconds()
            _write(source, f"redis.call('SET', 'key:' .. i, 'round {number}')", changed)
            wait_for(lambda number=number: client.get(f"key:{changed - 1}") == b"round %d" % number, "the last key")
            rates.append(changed / (time.perf_counter() - began))
            cpu_rates.append(changed / (cpu_seconds() - cpu_before))
        began = time.perf_counter()
        process.send_signal(signal.SIGINT)
        _wait_for_line(process, "in sync")
        stop_seconds = time.perf_counter() - began
    return [
        _row(f"{kind}, changed keys per second", median(rates), _WANTED_KEYS_PER_SECOND, at_most=False),
        _row(
            f"{kind}, changed keys per CPU second of importer and node", median(cpu_rates), _WANTED_KEYS_PER_SECOND, at_most=False
        ),
        _row(f"{kind}, seconds from Ctrl-C to in sync", stop_seconds, _WANTED_STOP_SECONDS, at_most=True),
    ]


def _large_key(source: Server, target: Server, kind: str, count: int, seconds: float) -> Row:
    """A sorted set changes 50 times per second. The source's CPU time includes these writes."""
    _write(source, "redis.call('ZADD', 'large', i * 7919 % 1000003, 'member:' .. i)", count)
    with _following(source, target, kind), redis.Redis(port=source.port) as client:
        began, cpu_before = time.perf_counter(), source.cpu_seconds()
        while time.perf_counter() < began + seconds:
            client.zincrby("large", 1, "member:1")
            time.sleep(0.02)
        percent = 100 * (source.cpu_seconds() - cpu_before) / (time.perf_counter() - began)
    return _row(f"{kind}, % of the source's CPU for a large sorted set", percent, _WANTED_CPU_PERCENT, at_most=True)
