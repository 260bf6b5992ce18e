"""Runs commands on a redis-py client, so that one coroutine serves synchronous and asyncio callers.

The coroutines of `SyncTransport` never suspend, and `run_sync` runs them without an event loop.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from redis.client import NEVER_DECODE
from redis.exceptions import RedisClusterException, RedisError

_T = TypeVar("_T")

Command = tuple[str | bytes | int, ...]
Cleanup = Callable[[Any], Command | None]
"""Takes the reply to a cancelled call, and returns the command that undoes its effect, if one is needed."""


def is_async(client: Any) -> bool:
    """Return whether a client is one of ``redis.asyncio``."""
    return inspect.iscoroutinefunction(client.execute_command) or hasattr(client, "__await__")


def run_sync(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Return the result of a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: _T = stop.value
        return result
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
    async def execute_in_turn(self, key: str, seconds: float, command: Command, cleanup: Cleanup) -> Any:
        """Run a blocking command after the other callers that wait for a key. Return None if these take over ``seconds``."""

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Wait."""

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

    async def execute_in_turn(self, key: str, seconds: float, command: Command, cleanup: Cleanup) -> Any:
        """See `Transport.execute_in_turn`."""
        lock = self.shared.lock(key, threading.Lock)
        if not lock.acquire(timeout=seconds):
            return None
        try:
            return self._send(command)
        finally:
            lock.release()

    async def sleep(self, seconds: float) -> None:
        """See `Transport.sleep`."""
        time.sleep(seconds)


class AsyncioTransport(Transport):
    """Suspends the calling task. A synchronous client runs in the event loop's default executor."""

    async def execute(self, command: Command, cleanup: Cleanup | None = None) -> Any:
        """See `Transport.execute`. The command finishes even if the caller is cancelled, so that no lease is left behind."""
        task = asyncio.ensure_future(self._send_async(command))
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            cleaning = asyncio.ensure_future(self._clean_up(task, cleanup))
            self.shared.cleanups.add(cleaning)
            cleaning.add_done_callback(self.shared.cleanups.discard)
            raise

    async def execute_in_turn(self, key: str, seconds: float, command: Command, cleanup: Cleanup) -> Any:
        """See `Transport.execute_in_turn`."""
        lock = self.shared.lock((asyncio.get_running_loop(), key), asyncio.Lock)
        try:
            async with asyncio.timeout(seconds):
                await lock.acquire()
        except TimeoutError:
            return None
        try:
            return await self.execute(command, cleanup)
        finally:
            lock.release()

    async def sleep(self, seconds: float) -> None:
        """See `Transport.sleep`."""
        await asyncio.sleep(seconds)

    async def _send_async(self, command: Command) -> Any:
        return await (self._send(command) if is_async(self.client) else asyncio.to_thread(self._send, command))

    async def _clean_up(self, task: asyncio.Future[Any], cleanup: Cleanup | None) -> None:
        # After an error, the lease times out.
        with suppress(RedisError, RedisClusterException):
            reply = await task
            command = None if cleanup is None else cleanup(reply)
            if command is not None:
                await self._send_async(command)
