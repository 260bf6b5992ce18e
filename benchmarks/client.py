"""Client-side CPU cost of a GET: `hypercache.client` compared with redis-py's asyncio client, on the same redis-server."""

import subprocess
import sys
from statistics import median
from typing import Final

from benchmarks.processes import CLIENT_CORE, pinned, redis_server
from benchmarks.report import Measurement

_REQUESTS: Final = {1: 5_000, 16: 20_000, 100: 40_000}
_CLIENTS: Final = ("hypercache", "redis-py")


def run(rounds: int, quick: bool) -> list[Measurement]:
    """Return the medians of ``rounds`` runs. ``quick`` sends 10 % of the requests."""
    figures = []
    with redis_server() as server:
        for depth, requests in _REQUESTS.items():
            count = requests // (10 if quick else 1)
            took: dict[str, list[float]] = {name: [] for name in _CLIENTS}
            for _ in range(rounds):
                for name in _CLIENTS:
                    took[name].append(_ask(name, server.port, count, depth) / count * 1e6)
            values = {name: median(each) for name, each in took.items()}
            figures.append(Measurement("GET, µs of the asking program", values, f"{depth} at a time"))
    return figures


def _ask(name: str, port: int, count: int, depth: int) -> float:
    command = [sys.executable, "-m", "benchmarks.program", name, *map(str, (port, count, depth))]
    return float(subprocess.run(pinned(CLIENT_CORE, command), check=True, capture_output=True, text=True).stdout)
