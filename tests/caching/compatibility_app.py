"""Uses every kind of client with the installed Python and redis-py.

Usage: ``compatibility_app.py PORT CLUSTER_PORT TLS_PORT TLS_CLUSTER_PORT CA_FILE``.

It has no ``from __future__ import annotations``, because Python 3.14 evaluates annotations lazily without it.
"""

import asyncio
import inspect
import logging
import os
import sys
import time
from typing import TYPE_CHECKING, Any

import redis
import redis.asyncio
from hypercache_caching import cached, cached_batch

if TYPE_CHECKING:
    from decimal import Decimal

PORT, CLUSTER_PORT, TLS_PORT, TLS_CLUSTER_PORT = map(int, sys.argv[1:5])
CA_FILE = sys.argv[5]
TLS = {"ssl": True, "ssl_ca_certs": CA_FILE, "password": "secret"}


def clients(module: Any) -> list[Any]:
    return [
        module.Redis(port=PORT, protocol=2, db=1),
        module.Redis(port=PORT, protocol=3, decode_responses=True),
        module.RedisCluster(host="127.0.0.1", port=CLUSTER_PORT),
        module.Sentinel([("127.0.0.1", PORT)]).master_for("mymaster"),
        module.Redis(host="localhost", port=TLS_PORT, **TLS),
        module.RedisCluster(host="localhost", port=TLS_CLUSTER_PORT, **TLS),
        module.Sentinel([("localhost", TLS_PORT)], sentinel_kwargs=TLS).master_for("mymaster", **TLS),
    ]


async def result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


async def check(client: Any, *, is_async: bool) -> None:
    runs = []

    def find(numbers: Any) -> Any:
        runs.append(numbers)
        return dict.fromkeys(numbers, b"\xff") if isinstance(numbers, list) else b"\xff"

    async def find_async(numbers: Any) -> Any:
        return find(numbers)

    options = {"ttl": 600, "stale": 10, "tags": "n:{numbers}", "name": os.urandom(8).hex(), "fail_open": False}
    function = find_async if is_async else find
    one, many = cached(client, local=10, **options)(function), cached_batch(client, **options)(function)
    deadline = time.monotonic() + 30
    for count in (1, 2):
        while len(runs) < count:
            assert (await result(one(1)), time.monotonic() < deadline) == (b"\xff", True), client
        before = one.cache_stats().local_hits
        while one.cache_stats().local_hits == before:
            assert (await result(one(1)), time.monotonic() < deadline) == (b"\xff", True), client
            await asyncio.sleep(0.01)
        # A command of its own, so that only the server's message can remove the copy.
        if count == 1:
            await result((client or redis_of_url()).delete(one.key(1)))
    assert await result(many([1, 2, 3])) == dict.fromkeys([1, 2, 3], b"\xff")
    assert (await result(many.invalidate([1, 2])), await result(one.invalidate_tags("n:3")), runs) == (2, 1, [1, 1, [2, 3]])


def redis_of_url() -> redis.Redis:
    return redis.Redis(host="localhost", port=TLS_PORT, **TLS)


async def main() -> None:
    os.environ["HYPERCACHE_URL"] = f"rediss+sentinel://:secret@localhost:{TLS_PORT}/mymaster?ssl_ca_certs={CA_FILE}"
    for client in (None, *clients(redis)):
        await check(client, is_async=False)
        await check(client, is_async=True)
    for client in clients(redis.asyncio):
        await check(client, is_async=True)
        await client.aclose()


def annotation_of_a_type_checker_is_not_evaluated() -> None:
    class Shop:
        @cached(redis.Redis(port=PORT), ttl=1, ignore="self", name="price")
        def price(self, rate: Decimal | None = None) -> Decimal:
            return 1

        @cached_batch(redis.Redis(port=PORT), ttl=1, ignore="self", name="prices")
        def prices(self, ids: list[Decimal]) -> dict[Decimal, int]:
            return {}

    assert (Shop().price(), Shop().prices([1])) == (1, {})


if __name__ == "__main__":
    logging.getLogger("hypercache.caching").addHandler(logging.StreamHandler(sys.stdout))
    asyncio.run(main())
    annotation_of_a_type_checker_is_not_evaluated()
