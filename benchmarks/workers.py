"""A node behind a proxy with workers: the CPU time per request of each process, and the throughput that it predicts.

The projection gives the node a core, the supervisor none, and each worker one. It assumes that the costs per request stay as
measured and that the clients run elsewhere.

With fewer busy connections per worker, the batches to the node are smaller and the throughput is lower. A network interface also
costs more than loopback. In the measurement, all servers share one core, and ``load.c`` has the other, with 50 connections per
worker.
"""

from statistics import median

import psutil

from benchmarks import load
from benchmarks.processes import Server, cpu_seconds, node, proxy
from benchmarks.report import Row

ROUNDS_COUNT = 3
_WORKERS_COUNT = 2
_CONNECTIONS_PER_WORKER = 50
_CORES = (8, 16)
_SECONDS = 1.5
_REQUESTS_MAX_COUNT = 100_000_000
_KEYS = 10_000
_CASES = {f"{request.split()[0]} -P {depth}": (request, depth) for depth in (1, 16) for request in ("SET KEY VALUE", "GET KEY")}
_DIRECT, _SINGLE = "direct", "single"


def projected(node_us: float, worker_us: float, cores: int) -> float:
    """Return the requests per second of one node and ``cores - 1`` workers, given their CPU µs per request."""
    return 1e6 * min(1 / node_us, (cores - 1) / worker_us)


def run(rounds: int, quick: bool) -> list[Row]:
    """Return the costs and the projections. The reference is the node with direct clients, or for a worker a plain proxy."""
    seconds = _SECONDS / (5 if quick else 1)
    costs: dict[tuple[str, str], list[float]] = {}
    with node() as behind, proxy(behind) as single, proxy(behind, f"proxy.workers={_WORKERS_COUNT}") as supervisor:
        children = sorted(psutil.Process(supervisor.pid).children(), key=lambda each: each.cmdline()[-1])
        workers = {f"worker {number}": Server("worker", each, supervisor.port) for number, each in enumerate(children, 1)}
        for _ in range(rounds):
            for case, (request, depth) in _CASES.items():
                measured = {
                    **_costs(behind, {_DIRECT: behind}, request, depth, seconds),
                    **_costs(single, {_SINGLE: single}, request, depth, seconds),
                    **_costs(supervisor, {"node": behind, "supervisor": supervisor}, request, depth, seconds, workers),
                }
                for name, cost in measured.items():
                    costs.setdefault((case, name), []).append(cost)
    rows = []
    for case in _CASES:
        cost = {name: median(values) for (each, name), values in costs.items() if each == case}
        references = {"node": cost[_DIRECT], **dict.fromkeys([*workers, "supervisor"], cost[_SINGLE])}
        for name, reference in references.items():
            rows.append(Row(f"{case}, CPU µs a request, {name}", cost[name], reference, reference / cost[name], None))
        direct = 1e6 / cost[_DIRECT]
        for cores in _CORES:
            rate = projected(cost["node"], max(cost[name] for name in workers), cores)
            rows.append(Row(f"{case}, projected requests/s, {cores} cores", rate, direct, rate / direct, None))
    return rows


def _costs(
    endpoint: Server, servers: dict[str, Server], request: str, depth: int, seconds: float, workers: dict[str, Server] | None = None
) -> dict[str, float]:
    """Return the CPU µs per request of each process. The workers have equally many connections, and so equal shares."""
    workers = workers or {}
    everyone = servers | workers
    before = {name: cpu_seconds([each]) for name, each in everyone.items()}
    connections = _CONNECTIONS_PER_WORKER * max(1, len(workers))
    result = load.ask(endpoint, request, _REQUESTS_MAX_COUNT, keys=_KEYS, depth=depth, connections=connections, seconds=seconds)
    return {
        name: (cpu_seconds([each]) - before[name]) * 1e6 / result.requests * (len(workers) if name in workers else 1)
        for name, each in everyone.items()
    }
