"""Storage tier: its cost for SET, and the read-through rate."""

import tempfile
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Final

import redis

from benchmarks import load
from benchmarks.processes import Server, node, storage_node, wait_for
from benchmarks.report import Row

if TYPE_CHECKING:
    from collections.abc import Iterator

_REQUESTS: Final = 300_000
_KEYS: Final = 100_000
_MEMORY_BYTES: Final = 6_000_000


def run(rounds: int, quick: bool) -> list[Row]:
    """Return one row for writes and one for reads."""
    share = 10 if quick else 1
    with ExitStack() as stack:
        plain = stack.enter_context(node())
        tiered = stack.enter_context(_tiered())
        rates: dict[str, list[float]] = {"none": [], "storage": []}
        for _ in range(rounds):
            rates["none"].append(_ask(plain, "SET KEY VALUE", _REQUESTS // share))
            rates["storage"].append(_ask(tiered, "SET KEY VALUE", _REQUESTS // share))
            _wait_until_brought(tiered)
        here = median([_ask(plain, "GET KEY", _REQUESTS // share) for _ in range(rounds)])
    own, base = median(rates["storage"]), median(rates["none"])
    rows = [Row("SET -P 16 with the storage tier, requests/s", own, base, own / base, None)]
    with _tiered(f"memory.maxmemory={_MEMORY_BYTES // share}", "memory.policy=lru") as tiered:
        fetched = _read_back(tiered, _KEYS // share, rounds)
    return [*rows, Row("GET -P 16 from the storage tier against memory, keys/s", fetched, here, fetched / here, None)]


@contextmanager
def _tiered(*settings: str) -> Iterator[Server]:
    options = [word for each in ("persistence.mode=storage", *settings) for word in ("--set", each)]
    with node(*options) as server, tempfile.TemporaryDirectory() as directory, storage_node(server, Path(directory)):
        wait_for(lambda: _figure(server, "storage_nodes_linked"), "the storage node")
        yield server


def _figure(server: Server, name: str) -> int:
    with closing(redis.Redis(port=server.port)) as client:
        return int(client.info("storage")[name])


def _wait_until_brought(server: Server) -> None:
    wait_for(lambda: not _figure(server, "storage_queue_keys"), "everything in the storage tier")


def _ask(server: Server, request: str, count: int, keys: int = _KEYS) -> float:
    return load.ask(server, request, count, keys=keys, depth=16).per_second


def _read_back(server: Server, keys: int, rounds: int) -> float:
    """Return the keys per second that a node with little memory fetches from the storage tier."""
    _ask(server, "SET KEY LONGER", keys, keys)
    _wait_until_brought(server)
    rates = []
    for _ in range(rounds):
        before, began = _figure(server, "storage_keys_fetched"), time.perf_counter()
        _ask(server, "GET KEY", keys, keys)
        rates.append((_figure(server, "storage_keys_fetched") - before) / (time.perf_counter() - began))
    return median(rates)
