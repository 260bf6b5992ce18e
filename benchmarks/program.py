"""Client program: ``python -m benchmarks.program NAME PORT COUNT DEPTH`` prints its CPU seconds for COUNT GETs."""

import asyncio
import sys
import time
from typing import Any

VALUE = b"x" * 64


def hypercache(port: int, count: int, depth: int) -> None:
    """Send GETs with `hypercache.client.Client` from ``depth`` concurrent coroutines."""
    from twisted.internet.defer import Deferred, gatherResults
    from twisted.internet.task import react

    from hypercache.client import Client

    async def ask(client: Client, number: int) -> None:
        for _ in range(count // depth):
            assert await client.get(f"key:{number}") == VALUE

    async def main(reactor: Any) -> None:
        async with Client(f"127.0.0.1:{port}") as client:
            await gatherResults([client.set(f"key:{number}", VALUE) for number in range(depth)])
            began = time.process_time()
            await gatherResults([Deferred.fromCoroutine(ask(client, number)) for number in range(depth)])
            print(time.process_time() - began)

    react(main)


def redis_py(port: int, count: int, depth: int) -> None:
    """Send GETs with redis-py's asyncio client. Each coroutine uses a pooled connection, which is its default."""
    import redis.asyncio

    async def ask(client: redis.asyncio.Redis, number: int) -> None:
        for _ in range(count // depth):
            assert await client.get(f"key:{number}") == VALUE

    async def main() -> None:
        async with redis.asyncio.Redis(port=port, protocol=3) as client:
            await asyncio.gather(*(client.set(f"key:{number}", VALUE) for number in range(depth)))
            began = time.process_time()
            await asyncio.gather(*(ask(client, number) for number in range(depth)))
            print(time.process_time() - began)

    asyncio.run(main())


if __name__ == "__main__":
    {"hypercache": hypercache, "redis-py": redis_py}[sys.argv[1]](*map(int, sys.argv[2:]))
