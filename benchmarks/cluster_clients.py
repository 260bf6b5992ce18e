"""Redis Cluster clients on three nodes with three replicas per key, and the CPU use of idle nodes.

SET is compared with a redis-server with two replicas, and GET with a Redis Cluster of three primaries. The measure is the total CPU
time of all server processes, from the first connection until replication has finished.
"""

import subprocess
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Final

from benchmarks.clusters import cluster
from benchmarks.processes import cpu_seconds, free_port, redis_server, wait_for, wait_until_idle
from benchmarks.report import Measurement
from benchmarks.setups import Setup, primary_with_replicas

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.processes import Server

# Large enough that opening 50 connections and the nodes' idle CPU use are at most 10 % of the total.
_REQUESTS: Final = {1: 50_000, 16: 500_000, 100: 1_500_000}
_KEYS_COUNT: Final = 20_000
_THREE: Final = Setup(3)
_IDLE_SECONDS: Final = 10.0


def run(rounds: int, quick: bool) -> list[Measurement]:
    """Return the medians of ``rounds`` runs. ``quick`` sends 10 % of the requests."""
    share = 10 if quick else 1
    figures = []
    with (
        cluster(_THREE.nodes) as ours,
        primary_with_replicas(_THREE, Path(), "redis-server") as replicated,
        _redis_cluster() as redis_cluster,
    ):
        for servers in (ours.nodes, redis_cluster):
            _cost(servers, "SET", 16, 5 * _KEYS_COUNT, is_cluster=True)
        for command, peer in (("SET", replicated), ("GET", redis_cluster)):
            for depth, count in _REQUESTS.items():
                costs = [
                    [_cost(each, command, depth, count // share, is_cluster=each is not replicated) for each in (ours.nodes, peer)]
                    for _ in range(rounds)
                ]
                own, other = (median(each) for each in zip(*costs, strict=True))
                figures.append(Measurement(f"{command}, cluster clients", {"hypercache": own, "peer": other}, f"-P {depth}"))
        figures.append(_idle(ours.nodes, redis_cluster, _IDLE_SECONDS / share))
    return figures


def _cost(servers: Sequence[Server], command: str, depth: int, count: int, *, is_cluster: bool) -> float:
    """Return the CPU microseconds per request, for all servers together."""
    port = servers[0].redis_cluster_port if is_cluster else servers[0].port
    words = ["redis-benchmark", *(["--cluster"] if is_cluster else []), "-p", str(port), "-t", command.lower(), "-q"]
    words += ["-c", "50", "-d", "64", "-r", str(_KEYS_COUNT), "-P", str(depth), "-n", str(count)]
    before = cpu_seconds(servers)
    subprocess.run(words, capture_output=True, check=True)
    wait_until_idle(servers)
    return (cpu_seconds(servers) - before) / count * 1e6


def _idle(nodes: Sequence[Server], peers: Sequence[Server], seconds: float) -> Measurement:
    # Let the first anti-entropy round after the writes pass, because it recomputes all digests.
    time.sleep(1.5 * seconds)
    before = cpu_seconds(nodes), cpu_seconds(peers)
    time.sleep(seconds)
    own, other = ((cpu_seconds(each) - used) / seconds / len(each) * 100 for each, used in zip((nodes, peers), before, strict=True))
    return Measurement("an idle node, % of a core", {"hypercache": own, "peer": other})


@contextmanager
def _redis_cluster() -> Iterator[Sequence[Server]]:
    """Run three primaries of a Redis Cluster."""
    with ExitStack() as stack:
        options = ("--cluster-enabled", "yes", "--cluster-port")
        servers = [stack.enter_context(redis_server(*options, str(free_port()), pin=False)) for _ in range(_THREE.nodes)]
        addresses = [f"127.0.0.1:{server.port}" for server in servers]
        subprocess.run(["redis-cli", "--cluster", "create", *addresses, "--cluster-yes"], capture_output=True, check=True)
        clients = [_THREE.client(each) for each in servers]
        wait_for(lambda: all(b"cluster_state:ok" in each.execute_command("CLUSTER", "INFO") for each in clients), "Redis Cluster")
        yield servers
