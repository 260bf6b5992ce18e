"""Runs the same test against a synchronous function and a coroutine function."""

import asyncio
import inspect
import itertools
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

import psutil
import redis
import redis.asyncio
import redis.asyncio.retry
import redis.retry
from redis.backoff import NoBackoff

from hypercache import cached, cached_batch
from hypercache.caching.secret import secret_of
from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SECRET = "the secret of the tests"
_names = (f"function{number}" for number in itertools.count())


class Application:
    """Decorates plain functions. With ``is_async``, they become coroutine functions in an event loop that has its own thread."""

    def __init__(self, port: int, cluster_port: int = 0, *, is_async: bool) -> None:
        self._ports = {"Redis": port, "RedisCluster": cluster_port}
        self._module: Any = redis.asyncio if is_async else redis
        self._clients: list[Any] = []
        self.is_async = is_async
        if is_async:
            started = threading.Event()
            self._thread = threading.Thread(target=lambda: asyncio.run(self._serve(started)))
            self._thread.start()
            started.wait()

    async def _serve(self, started: threading.Event) -> None:
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        self._loop.set_default_executor(ThreadPoolExecutor(128))
        started.set()
        await self._stop.wait()
        for task in (others := asyncio.all_tasks() - {asyncio.current_task()}):
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
        for client in self._clients:
            await client.aclose()

    def close(self) -> None:
        if self.is_async:
            self._loop.call_soon_threadsafe(self._stop.set)
            self._thread.join()
        else:
            for client in self._clients:
                client.close()

    def connect(self, kind: str = "Redis", retries: int = 0, **options: Any) -> Any:
        retry = self._module.retry.Retry(NoBackoff(), retries)
        defaults = {"host": "127.0.0.1", "port": self._ports[kind], "socket_timeout": PATIENCE_SECONDS, "retry": retry}
        self._clients.append(getattr(self._module, kind)(**defaults | options))
        return self._clients[-1]

    def cached(self, client: Any = None, decorator: Any = cached, **options: Any) -> Callable[[Callable[..., Any]], Any]:
        decorate = decorator(client or self.connect(), **{"name": next(_names), "supplied": ()} | options)

        def in_loop(function: Callable[..., Any]) -> Any:
            @wraps(function)
            async def coroutine_function(*args: Any, **kwargs: Any) -> Any:
                return await asyncio.to_thread(function, *args, **kwargs)

            return Blocking(decorate(coroutine_function), self._loop)

        return in_loop if self.is_async else decorate

    def cached_batch(self, client: Any = None, **options: Any) -> Callable[[Callable[..., Any]], Any]:
        return self.cached(client, cached_batch, **options)


class Blocking:
    """Calls a cached coroutine function and its methods from any thread."""

    def __init__(self, function: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._function = function
        self._loop = loop

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._run(self._function, *args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return partial(self._run, getattr(self._function, name))

    def _run(self, function: Any, *args: Any, **kwargs: Any) -> Any:
        result = function(*args, **kwargs)
        return asyncio.run_coroutine_threadsafe(result, self._loop).result() if inspect.iscoroutine(result) else result


def store(client: redis.Redis, key: str, payload: bytes, **options: Any) -> None:
    """Store a serialized result as another process of the deployment does."""
    client.set(key, secret_of(SECRET).sign(key, payload), **options)


def stored(client: redis.Redis, key: str) -> bytes | None:
    """Return the serialized result under a key."""
    data = client.get(key)
    return None if data is None else secret_of(SECRET).verify(key, data)


def server_tag(tag: str) -> str:
    return f"{secret_of(SECRET).namespace}:{tag}"


def active_leases(client: redis.Redis) -> int:
    return int(client.info("stats")["fill_leases_active"])


def commands(client: redis.Redis) -> dict[str, int]:
    """Return how often the node has run each command since CONFIG RESETSTAT, without those for monitoring and connecting."""
    counts = {name.removeprefix("cmdstat_"): each["calls"] for name, each in client.info("commandstats").items()}
    return {name: count for name, count in counts.items() if not name.startswith(("config", "info", "sentinel", "client", "hello"))}


def is_local_hit(function: Any, *args: Any) -> bool:
    before = function.cache_stats().local_hits
    function(*args)
    return bool(function.cache_stats().local_hits > before)


def copy_locally(function: Any, *args: Any) -> None:
    wait_until(lambda: is_local_hit(function, *args), what="a local hit")


@contextmanager
def frozen(node: NodeProcess) -> Iterator[None]:
    node.process.send_signal(signal.SIGSTOP)
    try:
        wait_until(lambda: psutil.Process(node.process.pid).status() == psutil.STATUS_STOPPED)
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)
