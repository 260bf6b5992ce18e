"""The processes of `test_failover`. The database is an array of version numbers in shared memory."""

import asyncio
import logging
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

import redis
import redis.asyncio

from hypercache import cached, cached_batch
from hypercache.caching.transports import CLIENT_ERRORS

KEYS_COUNT = 24
CALLERS_COUNT = 3
COMPUTE_SECONDS = 0.01
TIMEOUTS: dict[str, Any] = {"socket_timeout": 2, "socket_connect_timeout": 2}
OPTIONS: dict[str, Any] = {"ttl": 600, "lease": 5, "name": "row", "tags": "row:{number}"}


@dataclass
class History:
    """The operations of one process. Times are monotonic, which is one clock for all processes."""

    reads: dict[tuple[int, int], list[float]] = field(default_factory=dict)  # the starts of the calls, by key and version
    computations: list[tuple[int, int, float]] = field(default_factory=list)  # key, version and end
    invalidations: list[tuple[int, int, float]] = field(default_factory=list)  # key, new version and the time of the reply
    last_local_hit: float = 0.0


@dataclass
class Worker:
    """A process. ``route`` is a URL; ``cluster://`` stands for a cluster client."""

    route: str
    seed: int
    versions: Any
    acknowledged: Any  # the versions whose invalidation has succeeded
    started: Any
    stop: Any
    results: Any
    history: History = field(default_factory=History)

    def connect(self, module: Any = redis) -> Any:
        logging.disable()
        if "sentinel" in self.route:
            os.environ["HYPERCACHE_URL"] = f"{self.route}?socket_timeout=2&socket_connect_timeout=2"
            return None
        if self.route.startswith("cluster"):
            return module.RedisCluster.from_url(self.route.replace("cluster", "redis"), **TIMEOUTS)
        return module.Redis.from_url(self.route, **TIMEOUTS)

    def query(self, numbers: list[int]) -> dict[int, int]:
        rows = {number: self.versions[number] for number in numbers}
        time.sleep(COMPUTE_SECONDS)
        self.history.computations += [(*row, time.monotonic()) for row in rows.items()]
        return rows

    def record(self, function: Any, began: float, rows: dict[int, int], local_hits: int) -> None:
        for row in rows.items():
            self.history.reads.setdefault(row, []).append(began)
        if function.cache_stats().local_hits > local_hits:
            self.history.last_local_hit = began

    def read(self, style: str, local: int) -> None:
        """Call the function from several threads or tasks."""
        self.started.wait()
        rngs = [random.Random(f"{self.seed} {caller}") for caller in range(CALLERS_COUNT)]
        if style == "asyncio":
            asyncio.run(self._read_in_tasks(rngs, local))
        else:
            self._read_in_threads(rngs, local, is_batch=style == "batch")
        self.results.put((local, self.history))

    def _read_in_threads(self, rngs: list[random.Random], local: int, *, is_batch: bool) -> None:
        client = self.connect()
        one = cached(client, local=local, **OPTIONS)(lambda number: self.query([number])[number])
        many = cached_batch(client, local=local, **OPTIONS)(lambda number: self.query(number))
        function = many if is_batch else one

        def call(rng: random.Random) -> None:
            while not self.stop.value:
                numbers, local_hits, began = rng.sample(range(KEYS_COUNT), 4), function.cache_stats().local_hits, time.monotonic()
                self.record(function, began, many(numbers) if is_batch else {numbers[0]: one(numbers[0])}, local_hits)
                time.sleep(rng.uniform(0, 0.03))

        with ThreadPoolExecutor(len(rngs)) as pool:
            list(pool.map(call, rngs))

    async def _read_in_tasks(self, rngs: list[random.Random], local: int) -> None:
        @cached(self.connect(redis.asyncio), local=local, **OPTIONS)
        async def one(number: int) -> int:
            return (await asyncio.to_thread(self.query, [number]))[number]

        async def call(rng: random.Random) -> None:
            while not self.stop.value:
                number, local_hits, began = rng.randrange(KEYS_COUNT), one.cache_stats().local_hits, time.monotonic()
                self.record(one, began, {number: await one(number)}, local_hits)
                await asyncio.sleep(rng.uniform(0, 0.03))

        await asyncio.gather(*map(call, rngs))

    def write(self, numbers: range) -> None:
        """Update rows, and invalidate each by its key or tag until that succeeds."""
        self.started.wait()
        rng, function = random.Random(self.seed), cached(self.connect(), **OPTIONS)(lambda number: None)
        while not self.stop.value:
            for number in rng.sample(numbers, len(numbers)):
                self.versions[number] += 1
                by_tag = rng.random() < 0.5
                while not self.stop.value:
                    try:
                        function.invalidate_tags(f"row:{number}") if by_tag else function.invalidate(number)
                    except CLIENT_ERRORS:
                        time.sleep(0.05)
                    else:
                        self.acknowledged[number] = self.versions[number]
                        self.history.invalidations.append((number, self.versions[number], time.monotonic()))
                        break
                time.sleep(rng.uniform(0, 0.08))
        self.results.put((0, self.history))
