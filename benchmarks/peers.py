"""HyperCache, redis-server and memcached in one interleaved run: CPU time per request, throughput, latency and memory.

The servers run in turn on one core with default settings. The client, ``load.c``, runs on the other with 50 connections, and checks
every reply. A part of ``--only`` is a string command such as ``GET``, or a group such as ``scripts``, ``server``, ``clients`` or
``memory``. An unknown name lists all parts.
"""

import resource
import shutil
from contextlib import ExitStack
from statistics import median
from typing import TYPE_CHECKING, Final

import click

from benchmarks import housekeeping, load, publishing
from benchmarks.operator_requests import CASES as OPERATOR_CASES
from benchmarks.processes import Server, memcached, node, redis_server
from benchmarks.report import Measurement
from benchmarks.requests import CASES, Case, encoded

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_CASES: Final = CASES | OPERATOR_CASES

# Request count per pipeline depth.
_REQUESTS: Final = {1: 40_000, 16: 100_000, 100: 300_000}
_UNBOUND_MEGABYTES: Final = 8192
_PARTS: Final = {"publish": publishing.publish, "publish-cluster": publishing.publish_in_cluster, **housekeeping.PARTS}

_MEASURES: Final[dict[str, Callable[[load.Result], float]]] = {
    "": lambda result: result.cpu_seconds / result.requests * 1e6,
    "requests/s": lambda result: result.per_second,
    "p99, ms": lambda result: result.p99_seconds * 1e3,
    "client's core, %": lambda result: result.own_cpu_seconds / result.seconds * 100,
}


def run(rounds: int, quick: bool, only: Sequence[str] = (), depth: int = 0) -> list[Measurement]:
    """Run the benchmark.

    Args:
        rounds: number of runs; the medians are reported.
        quick: use 10 % of the requests and keys.
        only: the parts to measure, case-insensitive; empty for all.
        depth: the pipeline depth; 0 for 1, 16 and 100.
    """
    parts = {name.lower(): name for name in (*_CASES, *_PARTS)}
    unknown = [name for name in only if name.lower() not in parts]
    if unknown:
        raise click.UsageError(f"peers has no part {', '.join(unknown)}, but: {', '.join(parts.values())}.")
    if not shutil.which("memcached"):
        click.echo("memcached is not installed (Debian: memcached), and left out.", err=True)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    chosen = [parts[name.lower()] for name in only] or [*parts.values()]
    # Some cases are in several parts.
    cases = dict.fromkeys(case for name in chosen for case in _CASES.get(name, ()))
    figures: list[Measurement] = []
    for megabytes in dict.fromkeys(case.megabytes for case in cases):
        with ExitStack() as stack:
            peers = _start(stack, megabytes)
            for case in cases:
                for each in ((depth,) if depth else _REQUESTS) if case.megabytes == megabytes else ():
                    measured = _compare(case, each, peers, rounds, quick)
                    # In a full run, report throughput and latency only for SET and GET.
                    figures += measured[: None if only else 3 if case.command in {"SET", "GET"} else 1]
    for name in chosen:
        if name in _PARTS:
            figures += _PARTS[name](rounds, quick)
    return figures


class _Peer:
    """A server and the data set that it currently holds."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.name = server.name
        self._made: tuple[str, int] | None = None

    def ask(self, case: Case, depth: int, quick: bool) -> load.Result:
        """Prepare the keys for a case, then run it."""
        share = 10 if quick else 1
        keys, count = case.keys // share, _REQUESTS[depth] // share
        if self._made != (case.before, keys):
            if encoded("FLUSHALL", self.name):
                load.ask(self.server, "FLUSHALL", 1, keys=1, depth=1)
            load.ask(self.server, case.before, keys, keys=keys)
        self._made = None if case.once else (case.before, keys)
        if case.once:
            count = min(count, keys)
        return load.ask(self.server, case.request, count, keys=keys, depth=depth, connections=case.connections)


def _start(stack: ExitStack, megabytes: int) -> list[_Peer]:
    """Start the servers with a memory limit; 0 for none."""
    ours = ("--set", f"memory.maxmemory={megabytes}mb", "--set", "memory.policy=lru") if megabytes else ()
    theirs = ("--maxmemory", f"{megabytes}mb", "--maxmemory-policy", "allkeys-lru") if megabytes else ()
    servers = [node(*ours), redis_server(*theirs)]
    if shutil.which("memcached"):
        servers.append(memcached(megabytes or _UNBOUND_MEGABYTES))
    return [_Peer(stack.enter_context(server)) for server in servers]


def _compare(case: Case, depth: int, peers: list[_Peer], rounds: int, quick: bool) -> list[Measurement]:
    result: dict[str, list[load.Result]] = {peer.name: [] for peer in peers if encoded(case.request, peer.name)}
    for _ in range(rounds):
        for peer in peers:
            if peer.name in result:
                result[peer.name].append(peer.ask(case, depth, quick))
    figures = []
    for measure, of in _MEASURES.items():
        what = ", ".join(filter(None, (case.command, case.where, measure)))
        values = {name: median(map(of, each)) for name, each in result.items()}
        figures.append(Measurement(what, values, f"-P {depth}", more_is_better=measure == "requests/s"))
    click.echo(f"{figures[0].what} -P {depth}: {figures[0]}", err=True)
    return figures
