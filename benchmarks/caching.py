"""The decorator `cached` against cashews, dogpile.cache and a plain GET: hits, local hits and a stampede. All use one node.

The libraries use redis-py with hiredis, and their default options unless a row names one. A hit has one caller, one integer
argument and a ``dict`` of 5 items. The node and the caller run on different cores, in interleaved turns of 20 ms.
"""

import asyncio
import multiprocessing
import os
import pickle
import time
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from importlib.metadata import version
from operator import truediv
from statistics import median
from typing import TYPE_CHECKING, Any, Final

import cashews
import click
import redis
import redis.asyncio
from dogpile.cache import make_region

from benchmarks.processes import CLIENT_CORE, node
from benchmarks.report import Row
from hypercache.caching import cached

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from multiprocessing.synchronize import Barrier

    Function = Callable[[int], Any]

_TURNS_COUNT: Final = 20
"""Turns of hits per round. Short turns spread a slow period of the machine over all libraries."""
_TURN_SECONDS: Final = 0.02
_BATCH_COUNT: Final = 10
_WARM_UP_SECONDS: Final = 0.3
_TTL_SECONDS: Final = 600
_SECRET: Final = "benchmark"
_PROCESSES_COUNT: Final = 4
_CALLERS_COUNT: Final = 8
_COMPUTE_SECONDS: Final = 0.2
_BARRIER_SECONDS: Final = 60.0
_SPAWN: Final = multiprocessing.get_context("spawn")
_HIT_RATIO: Final = 1.2
_LOCAL_HIT_MICROSECONDS: Final = 5.0
_VALUE: Final = {"id": 7, "name": "Ada Lovelace", "email": "ada@example.com", "roles": ["author", "admin"], "score": 98.5}

# Ours, the peer, and the target ratio.
_HITS: Final = (
    ("cached", "GET", _HIT_RATIO),
    ("cached", "dogpile.cache", None),
    ("async cached", "async GET", _HIT_RATIO),
    ("async cached", "cashews", None),
    ("async cached", "cashews with lock", None),
    ("local cached", "dogpile.cache in memory", None),
    ("local async cached", "cashews client-side", None),
)
_STAMPEDES: Final = (
    ("cached", "GET"),
    ("cached", "dogpile.cache"),
    ("cached", "dogpile.cache with lock"),
    ("async cached", "cashews"),
    ("async cached", "cashews with lock"),
)


class _Database:
    """The source of the values. It counts its queries."""

    def __init__(self, seconds: float) -> None:
        self.queries: list[int] = []
        self._seconds = seconds

    def query(self, number: int) -> Any:
        self.queries.append(number)
        time.sleep(self._seconds)
        return _VALUE

    async def query_async(self, number: int) -> Any:
        self.queries.append(number)
        await asyncio.sleep(self._seconds)
        return _VALUE


def _synchronous(url: str, database: _Database, stack: AsyncExitStack) -> dict[str, Function]:
    """Return the same function, cached in each way. Options that the names do not mention have their defaults."""
    client = stack.enter_context(redis.Redis.from_url(url))

    def load(number: int) -> Any:
        return database.query(number)

    def with_get(number: int) -> Any:
        if (stored := client.get(f"get:{number}")) is not None:
            return pickle.loads(stored)
        client.set(f"get:{number}", pickle.dumps(value := load(number)), ex=_TTL_SECONDS)
        return value

    def with_dogpile(name: str, backend: str, **arguments: Any) -> Function:
        region = make_region().configure(f"dogpile.cache.{backend}", expiration_time=_TTL_SECONDS, arguments=arguments)
        return region.cache_on_arguments(namespace=name)(load)

    pool = client.connection_pool
    return {
        "cached": cached(client, ttl=_TTL_SECONDS, secret=_SECRET, name="cached")(load),
        "local cached": cached(client, ttl=_TTL_SECONDS, secret=_SECRET, name="local", local=1000)(load),
        "GET": with_get,
        "dogpile.cache": with_dogpile("plain", "redis", connection_pool=pool),
        "dogpile.cache with lock": with_dogpile(
            "lock", "redis", connection_pool=pool, distributed_lock=True, thread_local_lock=False
        ),
        "dogpile.cache in memory": with_dogpile("memory", "memory"),
    }


def _asynchronous(url: str, database: _Database, stack: AsyncExitStack) -> dict[str, Function]:
    client = redis.asyncio.Redis.from_url(url)
    stack.push_async_callback(client.aclose)

    async def load(number: int) -> Any:
        return await database.query_async(number)

    async def with_get(number: int) -> Any:
        if (stored := await client.get(f"async-get:{number}")) is not None:
            return pickle.loads(stored)
        await client.set(f"async-get:{number}", pickle.dumps(value := await load(number)), ex=_TTL_SECONDS)
        return value

    def with_cashews(name: str, *, lock: bool = False, **options: Any) -> Function:
        cache = cashews.Cache()
        cache.setup(url, suppress=False, **options)
        stack.push_async_callback(cache.close)
        return cache(ttl=_TTL_SECONDS, key=f"{name}:{{number}}", lock=lock)(load)

    return {
        "async cached": cached(client, ttl=_TTL_SECONDS, secret=_SECRET, name="async")(load),
        "local async cached": cached(client, ttl=_TTL_SECONDS, secret=_SECRET, name="async-local", local=1000)(load),
        "async GET": with_get,
        "cashews": with_cashews("plain"),
        "cashews with lock": with_cashews("locked", lock=True),
        # With RESP3, the default of redis-py 8, cashews receives no invalidations.
        "cashews client-side": with_cashews("client-side", client_side=True, protocol=2),
    }


@contextmanager
def _functions(url: str, database: _Database) -> Iterator[tuple[dict[str, Function], asyncio.Runner]]:
    """Yield the cached functions by name, and the event loop for those that are asynchronous."""
    stack = AsyncExitStack()
    with asyncio.Runner() as runner:
        try:
            yield _synchronous(url, database, stack) | _asynchronous(url, database, stack), runner
        finally:
            runner.run(stack.aclose())


def _is_async(name: str) -> bool:
    return "async" in name or "cashews" in name


def run(rounds: int, quick: bool) -> list[Row]:
    """Return the medians of interleaved rounds."""
    click.echo(", ".join(f"{name} {version(name)}" for name in ("cashews", "dogpile.cache", "redis", "hiredis")), err=True)
    with node() as server:
        url = f"redis://127.0.0.1:{server.port}/0"
        # The local tiers keep connections and threads until their process ends.
        with ProcessPoolExecutor(1, _SPAWN) as pool:
            rows = pool.submit(_hit_rows, url, rounds * (1 if quick else _TURNS_COUNT)).result()
        return rows + _stampede_rows(url, rounds)


def _hit_rows(url: str, turns: int) -> list[Row]:
    database, samples = _Database(0), defaultdict(list)
    names = list(dict.fromkeys(name for ours, peer, _ in _HITS for name in (ours, peer)))
    local = [name for name in names if name.startswith("local")]
    os.sched_setaffinity(0, {CLIENT_CORE})
    with _functions(url, database) as (functions, runner):

        def measure(name: str, seconds: float) -> float:
            return runner.run(_time_async(functions[name], seconds)) if _is_async(name) else _time(functions[name], seconds)

        for name in names:
            measure(name, _WARM_UP_SECONDS)
        for turn in range(turns):
            for name in reversed(names) if turn % 2 else names:
                samples[name].append(measure(name, _TURN_SECONDS))
        assert len(database.queries) == len(names), "a measured call was a miss"
        assert all(functions[name].cache_stats().local_hits for name in local), "the local tier had no hits"
    rows = [_row(f"hit, µs: {ours} / {peer}", samples[ours], samples[peer], wanted) for ours, peer, wanted in _HITS]
    return rows + [_row(f"hit, µs: {name} / target", samples[name], [_LOCAL_HIT_MICROSECONDS] * turns, 1) for name in local]


def _row(what: str, ours: list[float], peer: list[float], wanted: float | None = None) -> Row:
    """The ratio is the median of those within a turn, which the machine's changing speed affects least."""
    return Row(what, median(ours), median(peer), median(map(truediv, ours, peer, strict=False)), wanted, at_most=True)


def _time(function: Function, seconds: float) -> float:
    """Return the wall time per call in µs."""
    started, count = time.perf_counter(), 0
    while (elapsed := time.perf_counter() - started) < seconds or not count:
        for _ in range(_BATCH_COUNT):
            function(7)
        count += _BATCH_COUNT
    return 1e6 * elapsed / count


async def _time_async(function: Callable[[int], Awaitable[Any]], seconds: float) -> float:
    started, count = time.perf_counter(), 0
    while (elapsed := time.perf_counter() - started) < seconds or not count:
        for _ in range(_BATCH_COUNT):
            await function(7)
        count += _BATCH_COUNT
    return 1e6 * elapsed / count


def _stampede_rows(url: str, rounds: int) -> list[Row]:
    """Let all callers of several processes request a missing key at once. The first round only opens the connections."""
    names = list(dict.fromkeys(name for pair in _STAMPEDES for name in pair))
    turns = names * (rounds + 1)
    with _SPAWN.Manager() as manager, ProcessPoolExecutor(_PROCESSES_COUNT, _SPAWN) as pool, redis.Redis.from_url(url) as client:
        barrier = manager.Barrier(_PROCESSES_COUNT + 1, timeout=_BARRIER_SECONDS)
        workers = [pool.submit(_take_part, url, turns, barrier) for _ in range(_PROCESSES_COUNT)]
        commands = []
        for _ in turns:
            client.config_resetstat()
            barrier.wait()
            barrier.wait()
            commands.append(client.info("stats")["total_commands_processed"] - 1)
        results = list(zip(*(worker.result() for worker in workers), strict=True))
    figures: dict[str, dict[str, list[float]]] = defaultdict(partial(defaultdict, list))
    for name, result, count in list(zip(turns, results, commands, strict=True))[len(names) :]:
        figures["computations"][name].append(sum(queries for queries, _ in result))
        figures["slowest caller, ms"][name].append(1000 * max(seconds for _, seconds in result))
        figures["commands"][name].append(count)
    return [
        _row(f"stampede, {what}: {ours} / {peer}", samples[ours], samples[peer])
        for what, samples in figures.items()
        for ours, peer in _STAMPEDES
    ]


def _take_part(url: str, turns: list[str], barrier: Barrier) -> list[tuple[int, float]]:
    """Run the callers of one process. Return for each turn the number of queries, and the time until all callers had the value."""
    database, results = _Database(_COMPUTE_SECONDS), []
    with _functions(url, database) as (functions, runner), ThreadPoolExecutor(_CALLERS_COUNT) as threads:
        # The key of the hits is 7.
        for number, name in enumerate(turns, 100):
            barrier.wait()
            started, numbers = time.perf_counter(), [number] * _CALLERS_COUNT
            values = (
                runner.run(_gather(functions[name], numbers)) if _is_async(name) else list(threads.map(functions[name], numbers))
            )
            results.append((database.queries.count(number), time.perf_counter() - started))
            assert values == [_VALUE] * _CALLERS_COUNT
            barrier.wait()
    return results


async def _gather(function: Function, numbers: list[int]) -> list[Any]:
    return await asyncio.gather(*map(function, numbers))
