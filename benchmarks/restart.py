"""Time to replay a log of small changes to one key, as each server reports it. Valkey uses an AOF. A lower ratio is better.

The commands are written in pipelines of 16, and the server is then killed. Neither server rewrites its log.
"""

import re
import tempfile
from contextlib import contextmanager
from statistics import median
from typing import TYPE_CHECKING, Final

import click
import redis

from benchmarks import load
from benchmarks.cases import COUNTER
from benchmarks.processes import node, redis_server, wait_for
from benchmarks.report import Row
from benchmarks.setups import OURS, installed_peers

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.processes import Server

ROUNDS_COUNT: Final = 3
_COMMANDS_COUNT: Final = 1_000_000
_QUICK_SHARE: Final = 10
_DEPTH: Final = 16
_RATIO: Final = 3.0
_LOADED: Final = re.compile(r"(?:loaded the stores: .* in|DB loaded from append only file:) ([0-9.]+) seconds")

_REQUESTS: Final = {
    "list": "RPUSH one VALUE",
    "set": f"SADD one {COUNTER}",
    "hash": f"HSET one {COUNTER} VALUE",
    "field-ttls": f"HSETEX one EX 3600 FIELDS 1 {COUNTER} VALUE",
    "sorted-set": f"ZADD one {COUNTER} {COUNTER}",
    "stream": "XADD one * field VALUE",
    "string": f"APPEND one {COUNTER}",
    "hyperloglog": f"PFADD one {COUNTER}",
}


def run(rounds: int, quick: bool, only: Sequence[str] = ()) -> list[Row]:
    """Return one row per type."""
    if unknown := set(only) - _REQUESTS.keys():
        raise click.UsageError(f"There is no part {', '.join(sorted(unknown))}, but: {', '.join(_REQUESTS)}.")
    systems, count = (OURS, next(iter(installed_peers()))), _COMMANDS_COUNT // (_QUICK_SHARE if quick else 1)
    rows = []
    for name in only or _REQUESTS:
        ours, peer = _replay_seconds(systems, _REQUESTS[name], count, rounds)
        rows.append(Row(f"{name}: seconds to replay {count:,} commands", ours, peer, ours / peer, _RATIO, at_most=True))
    return rows


def _replay_seconds(systems: Sequence[str], request: str, count: int, rounds: int) -> list[float]:
    """Return each system's median time to load the log of some requests."""
    with tempfile.TemporaryDirectory() as directory:
        for system in systems:
            with _loaded(system, directory) as server:
                load.ask(server, request, count, depth=_DEPTH, connections=1)
        runs = [[_restart(system, directory) for system in systems] for _ in range(rounds)]
    return [median(each) for each in zip(*runs, strict=True)]


def _restart(system: str, directory: str) -> float:
    with _loaded(system, directory) as server, redis.Redis(port=server.port) as client:
        found = _LOADED.search(server.log.read_text())
        if found is None or not client.exists("one"):
            raise SystemExit(f"{system} has not loaded its log")
        return float(found[1])


@contextmanager
def _loaded(system: str, directory: str) -> Iterator[Server]:
    """Run a server that never rewrites its log, and kill it at the end."""
    if system == OURS:
        running = node("--data-dir", f"{directory}/ours", "--set", "persistence.mode=log", "--set", "persistence.rewrite_after=0")
    else:
        options = ("--dir", directory, "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")
        running = redis_server(*options, program=installed_peers()[system])
    with running as server, redis.Redis(port=server.port) as client:
        wait_for(lambda: not client.info("persistence")["loading"], system)
        yield server
