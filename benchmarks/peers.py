"""redis-server, memcached and HyperCache in one interleaved run: the processor's time a request, throughput, waits, memory."""

from __future__ import annotations

import resource
import shutil
from contextlib import ExitStack
from statistics import median
from typing import TYPE_CHECKING, Final

import click

from benchmarks import housekeeping, load, publishing
from benchmarks.family_requests import CASES as FAMILY_CASES
from benchmarks.large_requests import LARGE
from benchmarks.operator_requests import CASES as OPERATOR_CASES
from benchmarks.processes import Server, memcached, node, redis_server
from benchmarks.report import Figure
from benchmarks.requests import CASES, Case, encoded

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_CASES: Final = FAMILY_CASES | CASES | OPERATOR_CASES | {"large": LARGE}

# By how many are under way on a connection.
_REQUESTS: Final = {1: 40_000, 16: 100_000, 100: 300_000}
_UNBOUND_MEGABYTES: Final = 8192
_PARTS: Final = {"publish": publishing.publish, **housekeeping.PARTS}

_MEASURES: Final[dict[str, Callable[[load.Took], float]]] = {
    "": lambda took: took.cpu_seconds / took.requests * 1e6,
    "requests/s": lambda took: took.per_second,
    "p99, ms": lambda took: took.p99_seconds * 1e3,
    "client's core, %": lambda took: took.own_cpu_seconds / took.seconds * 100,
}


def run(rounds: int, quick: bool, only: Sequence[str] = (), depth: int = 0) -> list[Figure]:
    """Return what was measured.

    Args:
        rounds: the medians of so many count.
        quick: a tenth of the requests and keys.
        only: the parts to be measured, in any letter case; none: all.
        depth: with so many requests under way alone; 0: with 1, 16 and 100 in turn.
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
    # Some are in several parts.
    cases = dict.fromkeys(case for name in chosen for case in _CASES.get(name, ()))
    figures: list[Figure] = []
    for megabytes in dict.fromkeys(case.megabytes for case in cases):
        with ExitStack() as stack:
            peers = _start(stack, megabytes)
            for case in cases:
                for each in ((depth,) if depth else _REQUESTS) if case.megabytes == megabytes else ():
                    measured = _compare(case, each, peers, rounds, quick)
                    # Of all commands at once, the throughput of two is enough to read.
                    figures += measured[: None if only else 3 if case.command in {"SET", "GET"} else 1]
    for name in chosen:
        if name in _PARTS:
            figures += _PARTS[name](rounds, quick)
    return figures


class _Peer:
    """A server, and what its keys are."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.name = server.name
        self._made: tuple[str, int] | None = None

    def ask(self, case: Case, depth: int, quick: bool) -> load.Took:
        """Make the keys what the case wants, and ask."""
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
    """Start the servers, each with room for so much; 0: as much as there is."""
    ours = ("--set", f"memory.maxmemory={megabytes}mb", "--set", "memory.policy=lru") if megabytes else ()
    theirs = ("--maxmemory", f"{megabytes}mb", "--maxmemory-policy", "allkeys-lru") if megabytes else ()
    servers = [node(*ours), redis_server(*theirs)]
    if shutil.which("memcached"):
        servers.append(memcached(megabytes or _UNBOUND_MEGABYTES))
    return [_Peer(stack.enter_context(server)) for server in servers]


def _compare(case: Case, depth: int, peers: list[_Peer], rounds: int, quick: bool) -> list[Figure]:
    took: dict[str, list[load.Took]] = {peer.name: [] for peer in peers if encoded(case.request, peer.name)}
    for _ in range(rounds):
        for peer in peers:
            if peer.name in took:
                took[peer.name].append(peer.ask(case, depth, quick))
    figures = []
    for measure, of in _MEASURES.items():
        what = ", ".join(filter(None, (case.command, case.where, measure)))
        values = {name: median(map(of, each)) for name, each in took.items()}
        figures.append(Figure(what, values, f"-P {depth}", more_is_better=measure == "requests/s"))
    click.echo(f"{figures[0].what} -P {depth}: {figures[0]}", err=True)
    return figures
