"""Runs commands on a redis-py client, so that one coroutine serves synchronous and asyncio callers.

The coroutines of `SyncTransport` never suspend, and `run_sync` runs them without an event loop.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from redis.client import NEVER_DECODE
from redis.exceptions import RedisClusterException, RedisError

from .limits import CACHED_BLOCKED_MAX_COUNT, CACHED_POLL_SECONDS

_T = TypeVar("_T")

Command = tuple[str | bytes | int, ...]
Cleanup = Callable[[Any], Command | None]
"""Takes the reply to a cancelled call, and returns the command that undoes its effect, if one is needed."""

_blocked: Final[set[Transport]] = set()
"""The calls of this process that occupy a connection while they wait."""


def is_async(client: Any) -> bool:
    """Return whether a client is one of ``redis.asyncio``."""
    return inspect.iscoroutinefunction(client.execute_command) or hasattr(client, "__await__")


def _connection_limit(client: Any) -> float:
    """Return how many connections a client may open to one server."""
    if getattr(client, "single_connection_client", False) or getattr(client, "connection", None) is not None:
        return 1
    pool = getattr(client, "connection_pool", None)
    return getattr(pool, "max_connections", None) or client.get_connection_kwargs().get("max_connections") or math.inf


def run_sync(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Return the result of a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: _T = stop.value
        return result
    except RuntimeError as error:
        # Python replaces a StopIteration that leaves a coroutine, but the caller expects the exception of a plain function.
        if isinstance(error.__cause__, StopIteration) and str(error) == "coroutine raised StopIteration":
            raise error.__cause__ from None
        raise
    raise AssertionError("a synchronous call has suspended")


class SharedState:
    """State shared by the concurrent calls of one cached function or cache backend."""

    def __init__(self) -> None:
        self.next_warning_at = 0.0  # the monotonic time from which an outage is logged again
        self.cleanups: set[asyncio.Future[None]] = set()  # the event loop holds only weak references to its tasks
        self._locks: WeakValueDictionary[object, Any] = WeakValueDictionary()

    def lock(self, name: object, create: Callable[[], _T]) -> _T:
        """Return the lock for the callers that wait for a key. Only its holder occupies a connection."""
        lock: _T = self._locks.setdefault(name, create())
        return lock


class Transport(ABC):
    """The I/O of one call."""

    def __init__(self, client: Any, shared: SharedState) -> None:
        self.client: Final = client
        self.shared: Final = shared

    @abstractmethod
    async def execute(self, command: Command, cleanup: Cleanup | None = None) -> Any:
        """Return a command's reply, undecoded. ``cleanup`` is used if the caller is cancelled meanwhile."""

    @abstractmethod
    async def wait(self, key: str, seconds: float, fetch: Command, block_ms: int, cleanup: Cleanup) -> Any:
        """Run ``fetch`` after the other callers that wait for a key, and wait up to ``block_ms`` for a value or a token.

        Return the reply, or None if the other callers take over ``seconds``.
        """

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Wait."""

    @abstractmethod
    async def _request(self, command: Command, *, blocks: bool = False) -> Any:
        """Send a command and return its reply."""

    async def _block_or_poll(self, fetch: Command, block_ms: int) -> Any:
        """Block at the server, unless that would leave too few connections for the calls that store the awaited values."""
        _blocked.add(self)
        try:
            if len(_blocked) <= min(CACHED_BLOCKED_MAX_COUNT, _connection_limit(self.client) / 2):
                return await self._request((*fetch, "BLOCK", block_ms), blocks=True)
        finally:
            _blocked.discard(self)
        _, data, token = reply = await self._request(fetch)
        if data is None and token is None:
            await self.sleep(min(CACHED_POLL_SECONDS, block_ms / 1000))
        return reply

    def _send(self, command: Command) -> Any:
        options: dict[str, Any] = {NEVER_DECODE: True}
        if command[0] == "HYPERCACHE.TAG" and hasattr(self.client, "RANDOM"):
            # A cluster client cannot route a command without keys. Any node passes it on to all primaries.
            options["target_nodes"] = self.client.RANDOM
        return self.client.execute_command(*command, **options)


class SyncTransport(Transport):
    """Blocks the calling thread."""

    def __init__(self, client: Any, shared: SharedState) -> None:
        if is_async(client):
            raise TypeError("a synchronous function needs a synchronous client, not one of redis.asyncio")
        super().__init__(client, shared)

    async def execute(self, command: Command, cleanup: Cleanup | None = None) -> Any:
        """See `Transport.execute`."""
        return self._send(command)

    async def wait(self, key: str, seconds: float, fetch: Command, block_ms: int, cleanup: Cleanup) -> Any:
        """See `Transport.wait`."""
        lock = self.shared.lock(key, threading.Lock)
        if not lock.acquire(timeout=seconds):
            return None
        try:
            return await self._block_or_poll(fetch, block_ms)
        finally:
            lock.release()

    async def sleep(self, seconds: float) -> None:
        """See `Transport.sleep`."""
        time.sleep(seconds)

    async def _request(self, command: Command, *, blocks: bool = False) -> Any:
        return self._send(command)


class AsyncioTransport(Transport):
    """Suspends the calling task. A synchronous client runs in threads."""

    async def execute(self, command: Command, cleanup: Cleanup | None = None) -> Any:
        """See `Transport.execute`."""
        return await self._shield(self._request(command), cleanup)

    async def wait(self, key: str, seconds: float, fetch: Command, block_ms: int, cleanup: Cleanup) -> Any:
        """See `Transport.wait`."""
        lock = self.shared.lock((asyncio.get_running_loop(), key), asyncio.Lock)
        try:
            async with asyncio.timeout(seconds):
                await lock.acquire()
        except TimeoutError:
            return None
        try:
            return await self._shield(self._block_or_poll(fetch, block_ms), cleanup)
        finally:
            lock.release()

    async def sleep(self, seconds: float) -> None:
        """See `Transport.sleep`."""
        await asyncio.sleep(seconds)

    async def _request(self, command: Command, *, blocks: bool = False) -> Any:
        if is_async(self.client):
            return await self._send(command)
        if not blocks:
            return await asyncio.to_thread(self._send, command)
        # The default executor has few threads, and the awaited value may need one of them to be stored.
        executor = ThreadPoolExecutor(1, "hypercache-wait")
        try:
            return await asyncio.get_running_loop().run_in_executor(executor, self._send, command)
        finally:
            executor.shutdown(wait=False)

    async def _shield(self, request: Coroutine[Any, Any, Any], cleanup: Cleanup | None) -> Any:
        """Finish a request even if the caller is cancelled, so that no lease is left behind."""
        task = asyncio.ensure_future(request)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            cleaning = asyncio.ensure_future(self._clean_up(task, cleanup))
            self.shared.cleanups.add(cleaning)
            cleaning.add_done_callback(self.shared.cleanups.discard)
            raise

    async def _clean_up(self, task: asyncio.Future[Any], cleanup: Cleanup | None) -> None:
        # After an error, the lease times out.
        with suppress(RedisError, RedisClusterException):
            reply = await task
            command = None if cleanup is None else cleanup(reply)
            if command is not None:
                await self._request(command)
