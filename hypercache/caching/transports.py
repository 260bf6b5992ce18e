"""Runs commands on a redis-py client, so that one coroutine serves synchronous and asyncio callers.

The coroutines of `SyncTransport` never suspend, and `run_sync` runs them without an event loop.
"""

import asyncio
import contextvars
import math
import threading
import time
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Hashable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from random import SystemRandom
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from redis import exceptions
from redis.client import NEVER_DECODE

from .clients import address_of, connection_limit, is_async, is_cluster
from .forking import ProcessState
from .limits import (
    CACHED_BLOCKED_MAX_COUNT,
    CACHED_POLL_SECONDS,
    PROBE_TASK_MAX_SECONDS,
    REFRESH_TASKS_MAX_COUNT,
    REFRESH_THREADS_MAX_COUNT,
)
from .local import LocalTier
from .servers import server_of
from .statistics import Recorder

_T = TypeVar("_T")

Command = tuple[str | bytes | int, ...]
Cleanup = Callable[[Any], Command | None]
"""Takes the reply to a cancelled call, and returns the command that undoes its effect, if one is needed."""

FETCH: Final = "HYPERCACHE.FETCH"
RELEASE: Final = "HYPERCACHE.RELEASE"
RACE_ERRORS: Final = (OSError, AttributeError, LookupError)
"""What some versions of redis-py raise if they close a connection or reload the slots while another request is running."""
CLIENT_ERRORS: Final = (exceptions.RedisError, exceptions.RedisClusterException, RuntimeError, TypeError, ValueError, *RACE_ERRORS)
"""What redis-py raises. Others, such as Celery's time limits, come from signal handlers and must reach the caller."""
_REFRESH_THREAD: Final = "hypercache-refresh"
_UNDECODED: Final = {NEVER_DECODE: True}


class SkippedError(exceptions.ConnectionError):
    """A request was not sent, because the circuit breaker of its node is open."""


def run_sync[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    except RuntimeError as error:
        # Python replaces a StopIteration that leaves a coroutine, but the caller expects the exception of a plain function.
        if isinstance(error.__cause__, StopIteration) and str(error) == "coroutine raised StopIteration":
            raise error.__cause__ from None
        raise
    raise AssertionError("a synchronous call has suspended")


class _Usage(ProcessState):
    """The limited resources of this process."""

    def _reset(self) -> None:
        self.blocked: set[object] = set()  # the calls that occupy a connection while they wait
        self.refresh_threads = threading.Semaphore(REFRESH_THREADS_MAX_COUNT)
        self.refresh_tasks: dict[asyncio.Future[Any], Callable[[], object]] = {}  # each with what to call if it is aborted


_usage: Final = _Usage()


def end_abandoned_refreshes() -> None:
    """Abort the refreshes whose event loop was closed without cancelling them."""
    for task in list(_usage.refresh_tasks):
        if task.get_loop().is_closed():
            _end_refresh(task)


def _end_refresh(task: asyncio.Future[Any]) -> None:
    on_abort = _usage.refresh_tasks.pop(task, None)
    if on_abort is not None and (task.cancelled() or not task.done()):
        on_abort()


class SharedState(ProcessState):
    """State shared by the concurrent calls of one cached function or cache backend."""

    def __init__(self, name: str = "", local: LocalTier | None = None, *, skips_outages: bool = False) -> None:
        self.refreshes_in_caller = False  # once, because the last refresh could not finish in the background
        self.copies_arguments = False  # because they have changed during a call, possibly by the function itself
        self.recorder: Final = Recorder(name)
        self.local: Final = local
        self.skips_outages: Final = skips_outages  # whether calls obey the circuit breakers
        self.cleanups: set[asyncio.Future[Any]] = set()  # the event loop holds only weak references to its tasks
        super().__init__()

    def _reset(self) -> None:
        self.retry_at: OrderedDict[str, float] = OrderedDict()  # for the keys whose refresh has failed, oldest first
        self._locks: WeakValueDictionary[object, Any] = WeakValueDictionary()

    def lock(self, name: object, create: Callable[[], _T]) -> _T:
        """Return the lock for the callers that wait for a key. Only its holder occupies a connection."""
        lock: _T = self._locks.setdefault(name, create())
        return lock


class Transport(ABC):
    """The I/O of one function's calls on one client."""

    def __init__(self, client: Any, shared: SharedState) -> None:
        self.client: Final = client
        self.shared: Final = shared
        self.server: Final = server_of(client)
        self._is_async: Final = is_async(client)
        self._is_cluster: Final = is_cluster(client)
        self._may_expire: Final = self.server.may_expire
        self.probe_seconds: Final = PROBE_TASK_MAX_SECONDS if self._is_async else math.inf

    @staticmethod
    @abstractmethod
    async def run(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Return the result of the application's function."""

    @abstractmethod
    async def execute(self, command: Command, cleanup: Cleanup | None = None) -> Any:
        """Return a command's reply, undecoded. ``cleanup`` is used if the caller is cancelled meanwhile."""

    @abstractmethod
    async def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Return the replies or errors of commands, with one round trip per node. A cancelled call releases its new leases."""

    @abstractmethod
    async def wait(
        self,
        key: str,
        seconds: float,
        fetch: Command,
        block_ms: int,
        cleanup: Cleanup | None = None,
        is_over: Callable[[], bool] = bool,
    ) -> Any:
        """Run ``fetch`` after the other callers that wait for a key, and wait up to ``block_ms`` for a value or a token.

        Return the reply, or None if the other callers take over ``seconds``, or if ``is_over`` is true after them.
        """

    @abstractmethod
    async def result(self, future: Future[_T], seconds: float) -> _T | None:
        """Return the result of a future, or None after ``seconds``."""

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Wait."""

    @abstractmethod
    def refresh(self, work: Callable[[], Coroutine[Any, Any, object]], on_abort: Callable[[], object] = bool) -> bool:
        """Start work in the background, with the caller's context variables. Return False if too much is running.

        ``on_abort`` is called if the work ends with its event loop.
        """

    @abstractmethod
    def probe(self, work: Callable[[Transport], Coroutine[Any, Any, None]], on_abort: Callable[[], None]) -> None:
        """Start work in the background that uses only the transport that it is given. Call ``on_abort`` if it cannot finish."""

    @abstractmethod
    async def _request(self, send: Callable[[], Any], *, blocks: bool = False) -> Any:
        """Call a function that uses the client, and return its reply."""

    def node_of(self, key: Any) -> Hashable:
        """Return the name of a key's circuit breaker."""
        return address_of(self.client, key) if self._is_cluster else None

    def skip_error(self, key: Any) -> SkippedError | None:
        """Return an error if a key's node must be skipped."""
        outages = self.server.breakers.outages
        outage = outages.get(self.node_of(key)) if outages and self.shared.skips_outages else None
        return None if outage is None else SkippedError(f"the node is skipped after {outage.cause}")

    async def _block_or_poll(self, fetch: Command, block_ms: int) -> Any:
        """Block at the server, unless that would leave too few connections for the calls that store the awaited values."""
        blocked, call = _usage.blocked, object()
        blocked.add(call)
        try:
            if len(blocked) <= min(CACHED_BLOCKED_MAX_COUNT, connection_limit(self.client) / 2):
                return await self._request(partial(self.send, (*fetch, "BLOCK", block_ms)), blocks=True)
        finally:
            blocked.discard(call)
        _, data, token = reply = await self._request(partial(self.send, fetch))
        if data is None and token is None:
            await self.sleep(min(CACHED_POLL_SECONDS, block_ms / 1000))
        return reply

    def _raise_if_skipped(self, command: Command) -> None:
        if command[0] == FETCH and (error := self.skip_error(command[1])):
            raise error

    def send(self, command: Command) -> Any:
        """Pass a command to the client. Return its undecoded reply, or with an asyncio client a coroutine."""
        # The breaker may also have opened while the call waited for a lock or a thread.
        if self.server.breakers.outages:
            self._raise_if_skipped(command)
        if self._is_cluster and command[0] == "HYPERCACHE.TAG":
            sending = self._send_to_any_node(command)
            return sending if self._is_async else run_sync(sending)
        if self._may_expire and _may_repeat(command):
            return self._outlasting_expiry(partial(self.client.execute_command, *command, **_UNDECODED))
        return self.client.execute_command(*command, **_UNDECODED)

    def _outlasting_expiry(self, send: Callable[[], Any]) -> Any:
        """Repeat a request once if its connection closes. At a token's expiry, a node first replies to what has run."""

        async def attempts() -> Any:
            try:
                return await send() if self._is_async else send()
            except exceptions.ConnectionError as error:
                if type(error) is not exceptions.ConnectionError:
                    raise
            return await send() if self._is_async else send()

        return attempts() if self._is_async else run_sync(attempts())

    async def _send_to_any_node(self, command: Command) -> Any:
        """Send a command without keys, which a cluster client cannot route. Any node passes it on to all primaries.

        redis-py 7.1 to 8.1 fail with ``target_nodes=RANDOM``, and no version tries another node if it is given one.
        A PING finds a node that responds, because the command must not be sent twice.
        """

        async def send_to(node: Any, *sent: object, **options: bool) -> Any:
            reply = self.client.execute_command(*sent, target_nodes=node, **options)
            return await reply if self._is_async else reply

        if self._is_async:
            await self.client.initialize()
        nodes, outages = self.client.get_nodes(), self.server.breakers.outages
        *others, last = sorted(nodes, key=lambda node: ((node.host, node.port) in outages, SystemRandom().random()))
        for node in others:
            try:
                with suppress(exceptions.ResponseError):
                    await send_to(node, "PING")
            except exceptions.ConnectionError, exceptions.TimeoutError:
                continue
            return await send_to(node, *command, **_UNDECODED)
        return await send_to(last, *command, **_UNDECODED)

    def _send_all(self, commands: Sequence[Command]) -> Any:
        send = partial(self._send_pipeline, commands)
        return self._outlasting_expiry(send) if self._may_expire and all(map(_may_repeat, commands)) else send()

    def _send_pipeline(self, commands: Sequence[Command]) -> Any:
        pipeline = self.client.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command, **_UNDECODED)
        return pipeline.execute(raise_on_error=False)


def _may_repeat(command: Command) -> bool:
    """Return whether a second run of a command can change no value. A lease's token is valid only once."""
    return command[0] in ("GET", FETCH, RELEASE) or (command[0] == "SET" and command[3:4] == ("IFLEASE",))


def _start_thread(work: Callable[[], object], name: str, *, daemon: bool) -> bool:
    try:
        threading.Thread(target=work, name=name, daemon=daemon).start()
    except RuntimeError:  # the process has too many threads, or is exiting
        return False
    return True


def start_refresh_thread(work: Callable[[], Coroutine[Any, Any, object]]) -> bool:
    """Like `Transport.refresh`. The process waits for the thread when it exits, so that no lease is left behind."""
    threads, context = _usage.refresh_threads, contextvars.copy_context()

    def run() -> None:
        try:
            context.run(run_sync, work())
        finally:
            threads.release()

    if not threads.acquire(blocking=False):
        return False
    if not (started := _start_thread(run, _REFRESH_THREAD, daemon=False)):
        threads.release()
    return started


def _join_refresh_threads() -> None:
    for thread in threading.enumerate():
        if thread.name == _REFRESH_THREAD and thread.is_alive():
            thread.join()


# Thread pools, which asyncio needs even to resolve a name, refuse work once the main thread has ended. This hook runs first.
with suppress(AttributeError, RuntimeError):
    threading._register_atexit(_join_refresh_threads)  # type: ignore[attr-defined]


class SyncTransport(Transport):
    """Blocks the calling thread."""

    def __init__(self, client: Any, shared: SharedState) -> None:
        super().__init__(client, shared)
        if self._is_async:
            raise TypeError("a synchronous function needs a synchronous client, not one of redis.asyncio")

    @staticmethod
    async def run(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """See `Transport.run`."""
        return function(*args, **kwargs)

    async def execute(self, command: Command, cleanup: Cleanup | None = None) -> Any:
        """See `Transport.execute`."""
        return self.send(command)

    async def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """See `Transport.pipeline`."""
        return list(self._send_all(commands))

    async def wait(
        self,
        key: str,
        seconds: float,
        fetch: Command,
        block_ms: int,
        cleanup: Cleanup | None = None,
        is_over: Callable[[], bool] = bool,
    ) -> Any:
        """See `Transport.wait`."""
        lock = self.shared.lock(key, threading.Lock)
        if not lock.acquire(timeout=seconds):
            return None
        try:
            return None if is_over() else await self._block_or_poll(fetch, block_ms)
        finally:
            lock.release()

    async def result(self, future: Future[_T], seconds: float) -> _T | None:
        """See `Transport.result`."""
        with suppress(TimeoutError):
            return future.result(seconds)
        return None

    async def sleep(self, seconds: float) -> None:
        """See `Transport.sleep`."""
        time.sleep(seconds)

    def refresh(self, work: Callable[[], Coroutine[Any, Any, object]], on_abort: Callable[[], object] = bool) -> bool:
        """See `Transport.refresh`."""
        return start_refresh_thread(work)

    def probe(self, work: Callable[[Transport], Coroutine[Any, Any, None]], on_abort: Callable[[], None]) -> None:
        """See `Transport.probe`."""

        def run() -> None:
            try:
                run_sync(work(self))
            except Exception:  # noqa: BLE001 - for example, the application has closed the client meanwhile
                on_abort()

        if not _start_thread(run, "hypercache-probe", daemon=True):
            on_abort()

    async def _request(self, send: Callable[[], Any], *, blocks: bool = False) -> Any:
        return send()


class AsyncioTransport(Transport):
    """Suspends the calling task. A synchronous client runs in threads."""

    @staticmethod
    async def run(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """See `Transport.run`."""
        return await function(*args, **kwargs)

    async def execute(self, command: Command, cleanup: Cleanup | None = None) -> Any:
        """See `Transport.execute`."""
        if self._is_async:
            return await self._shield(self.send, command, cleanup)
        # All threads may be waiting for a dead node.
        self._raise_if_skipped(command)
        return await self._shield(lambda sent: asyncio.to_thread(self.send, sent), command, cleanup)

    async def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """See `Transport.pipeline`."""
        return list(await self._shield(lambda sent: self._request(partial(self._send_all, sent)), list(commands), None))

    async def wait(
        self,
        key: str,
        seconds: float,
        fetch: Command,
        block_ms: int,
        cleanup: Cleanup | None = None,
        is_over: Callable[[], bool] = bool,
    ) -> Any:
        """See `Transport.wait`."""
        lock = self.shared.lock((asyncio.get_running_loop(), key), asyncio.Lock)
        try:
            async with asyncio.timeout(seconds):
                await lock.acquire()
        except TimeoutError:
            return None
        try:
            return None if is_over() else await self._shield(partial(self._block_or_poll, block_ms=block_ms), fetch, cleanup)
        finally:
            lock.release()

    async def result(self, future: Future[_T], seconds: float) -> _T | None:
        """See `Transport.result`."""
        if future.done():
            return future.result()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                return await asyncio.wrap_future(future)
        return None

    async def sleep(self, seconds: float) -> None:
        """See `Transport.sleep`."""
        await asyncio.sleep(seconds)

    def refresh(self, work: Callable[[], Coroutine[Any, Any, object]], on_abort: Callable[[], object] = bool) -> bool:
        """See `Transport.refresh`."""
        tasks = _usage.refresh_tasks
        if has_room := len(tasks) < REFRESH_TASKS_MAX_COUNT:
            task = asyncio.ensure_future(work())
            tasks[task] = partial(contextvars.copy_context().run, on_abort)
            task.add_done_callback(_end_refresh)
        return has_room

    def probe(self, work: Callable[[Transport], Coroutine[Any, Any, None]], on_abort: Callable[[], None]) -> None:
        """See `Transport.probe`."""
        if self._is_async:

            async def run() -> None:
                async with asyncio.timeout(self.probe_seconds):
                    await work(self)

            task = self._keep(asyncio.ensure_future(run()))
            task.add_done_callback(lambda _: on_abort() if task.cancelled() or task.exception() else None)
        else:
            # A thread outlives the event loop, and does not delay its end.
            SyncTransport(self.client, self.shared).probe(work, on_abort)

    async def _request(self, send: Callable[[], Any], *, blocks: bool = False) -> Any:
        if self._is_async:
            return await send()
        if not blocks:
            return await asyncio.to_thread(send)
        # The default executor has few threads, and the awaited value may need one of them to be stored.
        executor = ThreadPoolExecutor(1, "hypercache-wait")
        try:
            return await asyncio.get_running_loop().run_in_executor(executor, send)
        finally:
            executor.shutdown(wait=False)

    def _keep(self, task: asyncio.Future[_T]) -> asyncio.Future[_T]:
        self.shared.cleanups.add(task)
        task.add_done_callback(self.shared.cleanups.discard)
        return task

    async def _shield(self, request: Callable[[Any], Any], sent: Command | list[Command], cleanup: Cleanup | None) -> Any:
        """Finish ``request(sent)`` even if the caller is cancelled, so that no lease is left behind.

        `asyncio.shield` would take up to two more iterations of the event loop.
        """
        loop = asyncio.get_running_loop()
        waiter = loop.create_future()
        task = asyncio.Task(_notify(request, sent, waiter), loop=loop, eager_start=True)
        try:
            await waiter
        except asyncio.CancelledError:
            self._keep(loop.create_task(self._clean_up(task, sent, cleanup)))
            raise
        return task.result()

    async def _clean_up(self, task: asyncio.Future[Any], sent: Command | list[Command], cleanup: Cleanup | None) -> None:
        # After an error, the lease times out.
        with suppress(*CLIENT_ERRORS):
            reply = await task
            pairs = zip(sent, reply, strict=True) if isinstance(sent, list) else [(sent, reply)]
            undoing = [cleanup(reply)] if cleanup else [_release(*pair) for pair in pairs]
            if commands := [command for command in undoing if command is not None]:
                await self._request(partial(self._send_all, commands))


async def _notify(request: Callable[[Any], Any], sent: object, waiter: asyncio.Future[None]) -> Any:
    try:
        return await request(sent)
    finally:
        if not waiter.done():
            waiter.set_result(None)


def _release(command: Command, reply: Any) -> Command | None:
    """Return the command that releases the lease in a reply, if it has one."""
    return (RELEASE, command[1], reply[2]) if command[0] == FETCH and isinstance(reply, list) and reply[2] else None
