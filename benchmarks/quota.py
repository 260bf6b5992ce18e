"""The quota service of the guide on three nodes, beside a gRPC service in front of Valkey with two replicas and WAIT.

Both have a log, and no TLS. The CPU time is that of all servers, with 64 requests in flight on one connection, and the latency is
measured with one. Requests take one unit from 1,000 accounts in turn. Our client connects to the primary, or to a replica.
The gRPC service sends a Lua script and WAIT 2 in one pipeline, and carries raw bytes, without Protocol Buffers.
"""

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Final
from unittest.mock import patch

from benchmarks.asking import Task
from benchmarks.clusters import cluster
from benchmarks.pairs import module_command, running_client, running_server
from benchmarks.processes import cpu_seconds, wait_until_idle
from benchmarks.report import Row
from benchmarks.setups import Setup, installed_peers, node_settings, primary_first, primary_with_replicas

_SETUP: Final = Setup(3, sharding="off", log=True)
_SOURCE: Final = Path(__file__).parents[1] / "examples" / "hypercache-quota" / "src"
_CPU_WANTED, _LATENCY_WANTED = 0.25, 0.5


def run(rounds: int, quick: bool) -> list[Row]:
    """Return our CPU time and latency against those of the better gRPC API."""
    scale = 10 if quick else 1
    loaded, alone = Task(64 * (50 // scale), 64), Task(500 // scale, 1)
    paths = os.pathsep.join(filter(None, (str(_SOURCE), os.environ.get("PYTHONPATH"))))
    with tempfile.TemporaryDirectory() as name, patch.dict(os.environ, PYTHONPATH=paths), ExitStack() as stack:
        ours = stack.enter_context(cluster(3, *node_settings(_SETUP, Path(name)), f"plugins.quota.units={1 << 60}"))
        nodes = primary_first(_SETUP, ours.nodes)
        valkey = stack.enter_context(primary_with_replicas(_SETUP, Path(name), next(iter(installed_peers().values()))))
        systems = {}
        for entry, node in (("at the primary", nodes[0]), ("at a replica", nodes[1])):
            command = module_command("quota_peer", "hypercache", str(node.cluster_port))
            systems[entry] = stack.enter_context(running_client(command, lambda: cpu_seconds(nodes))), nodes
        for api in ("threads", "aio"):
            port, service_seconds = stack.enter_context(
                running_server(module_command("quota_peer", f"serve-{api}", str(valkey[0].port)))
            )
            client = running_client(
                module_command("quota_peer", api, port), lambda own=service_seconds: own() + cpu_seconds(valkey)
            )
            systems[api] = stack.enter_context(client), valkey
        for _ in range(rounds):
            for task in (loaded, alone):
                for pair, servers in systems.values():
                    pair.ask(task)
                    wait_until_idle(servers)
    cpu = {name: 1e6 / pair.per_server_cpu_second(loaded) for name, (pair, _) in systems.items()}
    latency = {name: 1e6 * median(each.seconds for each in pair.took[alone]) / alone.count for name, (pair, _) in systems.items()}
    rows = []
    for what, figures, wanted in (("CPU µs", cpu, _CPU_WANTED), ("latency in µs", latency, _LATENCY_WANTED)):
        peer = min(figures.pop("threads"), figures.pop("aio"))
        rows += [Row(f"{entry}: {what}", value, peer, value / peer, wanted, at_most=True) for entry, value in figures.items()]
    return rows
