"""Three nodes with three replicas per key, compared with redis-server with two replicas and with Redis Cluster.

The measure is the total CPU time of all server processes, from the first request until replication has finished.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Final

import click

from benchmarks import load
from benchmarks.clusters import cluster
from benchmarks.processes import free_port, proxy, redis_server, wait_for
from benchmarks.report import Figure
from benchmarks.requests import WITH_VALUES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from benchmarks.processes import Server

    _Asked = tuple[Sequence[Server], Callable[..., None]]
    """Servers, and the function that sends them load."""

# Large enough that opening 50 connections and the nodes' idle CPU use are at most 10 % of the total.
_REQUESTS: Final = {1: 50_000, 16: 500_000, 100: 1_500_000}
# Levels quorum and raft are slower, so 10 % of the requests suffice.
_LEVELS_SHARE: Final = 10
_LEVELS: Final = {"quorum": 1, "raft": 2}
_KEYS_COUNT: Final = 20_000
_COPIES_COUNT: Final = 3
# Replication counts as finished when CPU use stays below this share of a core for this long.
_REST_SECONDS: Final = 0.3
_REST_CPU_SHARE: Final = 0.2
_REST_MAX_SECONDS: Final = 20.0
_IDLE_SECONDS: Final = 10.0
_REQUESTS_OF: Final = {"SET": WITH_VALUES, "GET": "GET KEY"}


def run(rounds: int, quick: bool) -> list[Figure]:
    """Return the medians of ``rounds`` runs. ``quick`` sends 10 % of the requests."""
    share = 10 if quick else 1
    stores = ",".join(f"{number}={level}" for level, number in _LEVELS.items())
    with cluster(_COPIES_COUNT, f"resp.stores={stores}") as ours, _redis_with_replicas() as replicated:
        nodes = ours.nodes
        for servers in (nodes, replicated):
            _fill(servers)

        def compared(how: str, own: _Asked, peer: _Asked, commands: Iterable[str] = _REQUESTS_OF, less: int = 1) -> list[Figure]:
            return [
                _figure(f"{each}, {how}", own, peer, each, depth, rounds, share * less) for each in commands for depth in _REQUESTS
            ]

        figures = compared("one node asked", (nodes, _ask_one), (replicated, _ask_one))
        with _redis_cluster() as redis_cluster:
            for servers in (nodes, redis_cluster):
                _ask_cluster(servers, "SET", 16, _KEYS_COUNT)
            # A cluster client would use a standalone server like any other client.
            figures += compared("cluster clients", (nodes, _ask_cluster), (replicated, _ask_one), ["SET"])
            figures += compared("cluster clients", (nodes, _ask_cluster), (redis_cluster, _ask_cluster), ["GET"])
            figures.append(_idle(nodes, redis_cluster, _IDLE_SECONDS / share))
        with _signed_cluster() as signed:
            _fill(signed)
            figures += compared("signed links against plain ones", (signed, _ask_one), (nodes, _ask_one))
        with proxy(nodes[0]) as front:
            # Unpin the proxy, like the other processes here.
            os.sched_setaffinity(front.pid, os.sched_getaffinity(0))
            figures += compared("through a proxy", ([front, *nodes], _ask_one), (replicated, _ask_one))
        for level, number in _LEVELS.items():
            _said(nodes[0], "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
            ask = partial(_benchmark, ("--dbnum", str(number)))
            ask(nodes, "SET", 16, _KEYS_COUNT)
            figures += compared(f"level {level}", (nodes, ask), (replicated, _ask_one), less=_LEVELS_SHARE)
    return figures


def _fill(servers: Sequence[Server]) -> None:
    load.ask(servers[0], WITH_VALUES, _KEYS_COUNT, keys=_KEYS_COUNT)


def _figure(what: str, own: _Asked, peer: _Asked, command: str, depth: int, rounds: int, share: int) -> Figure:
    costs = [[_cost(*each, command, depth, _REQUESTS[depth] // share) for each in (own, peer)] for _ in range(rounds)]
    ours, theirs = (median(each) for each in zip(*costs, strict=True))
    figure = Figure(what, {"hypercache": ours, "peer": theirs}, f"-P {depth}")
    click.echo(f"{what} -P {depth}: {figure}", err=True)
    return figure


def _idle(nodes: Sequence[Server], peers: Sequence[Server], seconds: float) -> Figure:
    # Let the first anti-entropy round after the writes pass, because it recomputes all digests.
    time.sleep(1.5 * seconds)
    before = _spent(nodes), _spent(peers)
    time.sleep(seconds)
    ours, theirs = ((_spent(each) - spent) / seconds / len(each) * 100 for each, spent in zip((nodes, peers), before, strict=True))
    return Figure("a node that nobody asks, % of a core", {"hypercache": ours, "peer": theirs})


def _cost(servers: Sequence[Server], ask: Callable[..., None], command: str, depth: int, count: int) -> float:
    """Return the CPU microseconds per request, for all servers together."""
    before = _spent(servers)
    ask(servers, command, depth, count)
    _rest(servers)
    return (_spent(servers) - before) / count * 1e6


def _ask_one(servers: Sequence[Server], command: str, depth: int, count: int) -> None:
    load.ask(servers[0], _REQUESTS_OF[command], count, keys=_KEYS_COUNT, depth=depth)


def _ask_cluster(servers: Sequence[Server], command: str, depth: int, count: int) -> None:
    _benchmark(("--cluster",), servers, command, depth, count)


def _benchmark(options: Sequence[str], servers: Sequence[Server], command: str, depth: int, count: int) -> None:
    words = ["redis-benchmark", *options, "-p", str(servers[0].port), "-t", command.lower(), "-c", "50", "-d", "64", "-q"]
    subprocess.run([*words, "-r", str(_KEYS_COUNT), "-P", str(depth), "-n", str(count)], capture_output=True, check=True)


def _spent(servers: Sequence[Server]) -> float:
    return sum(server.cpu_seconds() for server in servers)


def _rest(servers: Sequence[Server]) -> None:
    """Wait until replication has finished."""
    deadline = time.monotonic() + _REST_MAX_SECONDS
    before = _spent(servers)
    while time.monotonic() < deadline:
        time.sleep(_REST_SECONDS)
        after = _spent(servers)
        if after - before < _REST_SECONDS * _REST_CPU_SHARE:
            break
        before = after


@contextmanager
def _signed_cluster() -> Iterator[Sequence[Server]]:
    """Run a cluster with signed links."""
    with tempfile.TemporaryDirectory() as directory:
        keys = Path(directory) / "keys"
        subprocess.run([Path(sys.executable).with_name("hypercache"), "keygen", keys], check=True, stdout=subprocess.DEVNULL)
        with cluster(_COPIES_COUNT, "security.auth=hmac", f"security.key_file={keys}") as signed:
            yield signed.nodes


@contextmanager
def _redis_with_replicas() -> Iterator[Sequence[Server]]:
    """Run a redis-server and two replicas of it."""
    with redis_server() as primary, ExitStack() as stack:
        options = ("--replicaof", "127.0.0.1", str(primary.port))
        replicas = [stack.enter_context(redis_server(*options)) for _ in range(_COPIES_COUNT - 1)]
        wait_for(lambda: all("master_link_status:up" in _said(each, "INFO", "replication") for each in replicas), "replicas")
        yield [primary, *replicas]


@contextmanager
def _redis_cluster() -> Iterator[Sequence[Server]]:
    """Run three primaries of a Redis Cluster."""
    with ExitStack() as stack:
        options = ("--cluster-enabled", "yes", "--cluster-port")
        servers = [stack.enter_context(redis_server(*options, str(free_port()))) for _ in range(_COPIES_COUNT)]
        addresses = [f"127.0.0.1:{server.port}" for server in servers]
        subprocess.run(["redis-cli", "--cluster", "create", *addresses, "--cluster-yes"], capture_output=True, check=True)
        wait_for(lambda: all("cluster_state:ok" in _said(each, "CLUSTER", "INFO") for each in servers), "Redis Cluster")
        yield servers


def _said(server: Server, *words: str) -> str:
    return subprocess.run(["redis-cli", "-p", str(server.port), *words], capture_output=True, text=True, check=False).stdout
