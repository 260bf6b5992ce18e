"""Job queue load that tracks every job: enqueued, delivered and acknowledged.

There are three kinds of queue. Their redis-py clients move to another node on failure.

- ``reliable``: LPUSH, BLMOVE to the consumer's own list, and LREM when the job is done. After a reconnect the consumer repeats the
  jobs left in its list. Celery, RQ and Sidekiq have such queues.
- ``plain``: RPUSH and BRPOP. A lost reply loses its job.
- ``stream``: XADD, XREADGROUP and XACK. Unacknowledged entries are read again.
"""

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Any, Final

import redis.asyncio
from redis import exceptions
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from tests.chaos.cluster import eventually

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Sequence

TAG: Final = "{jobs}"
GROUP: Final = "workers"
BLOCK_SECONDS: Final = 2
ANSWER_SECONDS: Final = 20.0
"""A live node always replies within this time: a command has 5 s to reach its primary, and then blocks."""

CONNECT_SECONDS: Final = 2.0
REFUSED_SECONDS: Final = 0.05
COPIES_MS: Final = 1000
PAUSE_SECONDS: Final = 0.03
BACKLOG_COUNT: Final = 10
PRODUCERS_COUNT: Final = 2
CONSUMERS_COUNT: Final = 3
_NOT_DONE: Final = (exceptions.BusyLoadingError, exceptions.ClusterDownError, exceptions.TryAgainError)
_NOT_DONE_CODES: Final = ("BUSY", "CLUSTERDOWN", "TRYAGAIN", "LOADING")


class NotDoneError(Exception):
    """A command was refused and had no effect."""


class UnsureError(Exception):
    """The outcome of a command is unknown."""


class Job:
    """The state of one job.

    Attributes:
        sure: the job is definitely enqueued: it was acknowledged, and in async stores it reached all nodes.
        added: when it was enqueued, on the test's clock.
        handed: the consumer of each delivery.
        done: the job is definitely removed, in the same sense as `sure`.
        wrong: the description of a violation.
    """

    __slots__ = ("added", "done", "handed", "sure", "wrong")

    def __init__(self) -> None:
        self.sure = False
        self.added = 0.0
        self.handed: list[str] = []
        self.done = False
        self.wrong = ""


class Queue:
    """One queue, as its clients have observed it.

    Args:
        kind: one of the kinds in the module docstring.
        store: the store that holds it.
        strict: whether a reply alone makes a write certain. Otherwise all nodes must have it.

    Attributes:
        jobs: the jobs, by name.
        unsure: the number of lost replies that may have carried a job.
        handed_at: the time of the last delivery, on the test's clock.
        latest: the enqueue time of the newest delivered job.
        waiting: the enqueued jobs that were not delivered yet.
    """

    def __init__(self, kind: str, store: str, *, strict: bool) -> None:
        self.kind = kind
        self.store = store
        self.strict = strict
        self.key = f"{kind}{TAG}"
        self.jobs: dict[str, Job] = {}
        self.unsure = 0
        self.handed_at = 0.0
        self.latest = 0.0
        self.waiting: dict[str, Job] = {}

    def __str__(self) -> str:
        return f"{self.kind} queue in store {self.store!r}"

    def hand(self, name: str, consumer: str) -> None:
        """Record the delivery of a job."""
        job = self.jobs[name]
        if job.done:
            job.wrong = f"{name} was handed to {consumer} after it was done by {job.handed}"
        elif self.strict and job.handed and job.handed[-1] != consumer:
            job.wrong = f"{name} was handed to {consumer} while {job.handed} had it"
        job.handed.append(consumer)
        self.handed_at = time.monotonic()
        self.latest = max(self.latest, job.added)
        self.waiting.pop(name, None)

    @property
    def doubled(self) -> list[str]:
        """The forbidden duplicate deliveries."""
        return [job.wrong for job in self.jobs.values() if job.wrong]

    def take(self, name: str) -> None:
        """Record that a job was enqueued."""
        job = self.jobs[name]
        if not job.handed:
            self.waiting[name] = job

    @property
    def backlog(self) -> int:
        """The number of waiting jobs that are newer than the newest delivered one."""
        return sum(job.added > self.latest for job in self.waiting.values())

    @property
    def lost(self) -> list[str]:
        """The definitely enqueued jobs that were never delivered."""
        return [name for name, job in self.waiting.items() if job.sure]


class Worker:
    """One client of one queue.

    Args:
        queue: the queue.
        name: the client's name.
        ports: the nodes' ports. It moves to the next one on failure.
        at: the index of the first port.

    Attributes:
        asked: the pending command.
        since: when that command was sent.
        heard: the last error.
        answered_from: when the last successful command was sent.
        silences: the commands that timed out at a live node.
        longest: the longest wait in seconds, and its description.
    """

    def __init__(self, queue: Queue, name: str, ports: Sequence[int], at: int) -> None:
        self.queue = queue
        self.name = name
        self.ports = ports
        self.asked: tuple[Any, ...] = ()
        self.since = 0.0
        self.heard = ""
        self.answered_from = 0.0
        self.silences: list[str] = []
        self.longest = 0.0, ""
        self._at = at
        self._client: redis.asyncio.Redis | None = None

    def __str__(self) -> str:
        waited = time.monotonic() - self.since
        heard = f"; heard last: {self.heard}" if self.heard else ""
        return f"{self.name} of the {self.queue} waits {waited:.1f} s for {self.asked} at port {self.port}{heard}"

    @property
    def port(self) -> int:
        return self.ports[self._at % len(self.ports)]

    async def ask(self, *command: Any) -> Any:
        """Return the reply to a command.

        Raises:
            NotDoneError: the command had no effect.
            UnsureError: the command may have had an effect.
        """
        if self._client is None:
            self._client = redis.asyncio.Redis(
                port=self.port,
                db=self.queue.store,  # type: ignore[arg-type]
                single_connection_client=True,
                socket_timeout=ANSWER_SECONDS,
                socket_connect_timeout=CONNECT_SECONDS,
                retry=Retry(NoBackoff(), 0),
                decode_responses=True,
            )
            try:
                await self._client.initialize()
            except redis.RedisError as error:
                await self._failed(error)
                raise NotDoneError from error
        self.asked, self.since = command, time.monotonic()
        try:
            reply = await self._client.execute_command(*command)
        except redis.RedisError as error:
            not_done = isinstance(error, _NOT_DONE) or str(error).startswith(_NOT_DONE_CODES)
            if isinstance(error, exceptions.TimeoutError):
                self.silences.append(str(self))
            elif isinstance(error, exceptions.ResponseError) and not not_done and not str(error).startswith("UNKNOWN"):
                raise
            await self._failed(error)
            raise (NotDoneError if not_done else UnsureError) from error
        finally:
            self.longest = max(self.longest, (time.monotonic() - self.since, str(self)))
        self.answered_from = self.since
        return reply

    async def confirmed(self) -> bool:
        """Return whether the last write is as durable as its store can make it."""
        if self.queue.strict:
            return True
        try:
            return bool(await self.ask("WAIT", 2, COPIES_MS) == 2)
        except NotDoneError, UnsureError:
            return False

    async def _failed(self, error: Exception) -> None:
        self.heard = f"{type(error).__name__}: {error} (port {self.port})"
        self._at += 1
        await self.close()
        await asyncio.sleep(REFUSED_SECONDS)

    async def close(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            await client.aclose()


class QueueLoad:
    """Producers and consumers of queues.

    Args:
        ports: the nodes' client ports.
        queues: the queues.
        rng: chooses the pauses.
    """

    def __init__(self, ports: Sequence[int], queues: Sequence[Queue], rng: random.Random) -> None:
        self.queues = queues
        self._rng = rng
        self._workers: list[Worker] = []
        self._producers: list[asyncio.Task[None]] = []
        self._consumers: list[asyncio.Task[None]] = []
        self._ports = ports
        self._producing = self._consuming = True

    async def start(self) -> None:
        """Start all producers and consumers."""
        for queue in self.queues:
            if queue.kind == "stream":
                founder = Worker(queue, "founder", self._ports, 0)
                await founder.ask("XGROUP", "CREATE", queue.key, GROUP, "0", "MKSTREAM")
                await founder.close()
            for number in range(PRODUCERS_COUNT):
                producer = self._worker(queue, f"producer{number}", number)
                self._producers.append(asyncio.ensure_future(self._produce(producer)))
            consume = {"reliable": self._move, "plain": self._pop, "stream": self._read}[queue.kind]
            for number in range(CONSUMERS_COUNT):
                consumer = self._worker(queue, f"consumer{number}", number)
                self._consumers.append(asyncio.ensure_future(self._consume(consumer, consume)))

    async def progress(self, seconds: float) -> None:
        """Wait until each client gets a reply to a new request, and each queue delivers a new job.

        Raises:
            AssertionError: the wait timed out. The message lists the waiting clients.
        """
        began = time.monotonic()

        def late() -> list[str]:
            self._look_at_tasks()
            silent = [str(worker) for worker in self._workers if worker.answered_from < began]
            for queue in self.queues:
                if queue.latest < began:
                    seconds = time.monotonic() - queue.handed_at
                    silent.append(f"the {queue} has {len(queue.waiting)} jobs and handed none out for {seconds:.1f} s")
                    silent += [str(worker) for worker in self._workers if worker.queue is queue]
            return silent

        try:
            await eventually(lambda: not late(), seconds, "an answer to each client of the queues")
        except AssertionError as error:
            raise AssertionError("\n".join([str(error), *late()])) from None

    async def stop(self, seconds: float) -> None:
        """Stop producing, and drain the queues."""
        self._producing = False
        await asyncio.gather(*self._producers)

        def is_drained() -> bool:
            self._look_at_tasks()
            return all(len(queue.lost) <= queue.unsure for queue in self.queues)

        # `wrong` reports the missing jobs.
        with contextlib.suppress(AssertionError):
            await eventually(is_drained, seconds, "the end of all queues")
        self._consuming = False
        await asyncio.gather(*self._consumers)

    def wrong(self) -> list[str]:
        """Return the violations of each level's guarantees."""
        found = [silence for worker in self._workers for silence in worker.silences]
        for queue in self.queues:
            found += [f"{queue}: {each}" for each in queue.doubled]
            if len(queue.lost) > queue.unsure:
                found.append(f"{queue}: {len(queue.lost)} jobs are lost, with {queue.unsure} replies: {queue.lost[:5]}")
        return found

    def counts(self) -> str:
        """Return a summary of the job counts."""
        told = []
        for queue in self.queues:
            jobs = queue.jobs.values()
            sure, again = sum(job.sure for job in jobs), sum(len(job.handed) > 1 for job in jobs)
            told.append(f"{queue}: {len(jobs)} jobs, {sure} sure, {again} handed out again, {len(queue.lost)} lost with replies")
        longest = max(worker.longest for worker in self._workers)
        return "\n".join([*told, f"the longest wait: {longest[1]}"])

    def _worker(self, queue: Queue, name: str, at: int) -> Worker:
        self._workers.append(Worker(queue, name, self._ports, at))
        return self._workers[-1]

    def _look_at_tasks(self) -> None:
        for task in (*self._producers, *self._consumers):
            if task.done():
                task.result()

    async def _produce(self, worker: Worker) -> None:
        queue = worker.queue
        key = queue.key
        add = {"reliable": ("LPUSH", key), "plain": ("RPUSH", key), "stream": ("XADD", key, "*", "job")}[queue.kind]
        number = 0
        while self._producing:
            # Each attempt has its own name: a failed attempt's job may still appear, but only once.
            number += 1
            name = f"{queue.store}-{queue.kind}-{worker.name}-{number}"
            job = queue.jobs[name] = Job()
            job.added = time.monotonic()
            try:
                await worker.ask(*add, name)
                queue.take(name)
                job.sure = await worker.confirmed()
            except NotDoneError:
                del queue.jobs[name]
            except UnsureError:
                pass
            await asyncio.sleep(PAUSE_SECONDS * 2 * self._rng.random())
            while self._producing and queue.backlog > BACKLOG_COUNT:
                # On a busy machine consumers are slower than producers.
                await asyncio.sleep(PAUSE_SECONDS)
        await worker.close()

    async def _consume(self, worker: Worker, consume: Callable[[Worker], Awaitable[None]]) -> None:
        while self._consuming:
            try:
                await consume(worker)
            except NotDoneError, UnsureError:
                continue
        await worker.close()

    async def _move(self, worker: Worker) -> None:
        """Move jobs to the consumer's own list and remove them, starting with any left there."""
        queue = worker.queue
        own = f"{queue.kind}:{worker.name}{TAG}"
        jobs = await worker.ask("LRANGE", own, 0, -1)
        while self._consuming:
            for name in jobs:
                queue.hand(name, worker.name)
                removed = await worker.ask("LREM", own, 1, name)
                assert removed == 1 or not queue.strict, f"{worker}: {name} is not in its list any more"
                queue.jobs[name].done |= await worker.confirmed()
            moved = await worker.ask("BLMOVE", queue.key, own, "RIGHT", "LEFT", BLOCK_SECONDS)
            jobs = [moved] if moved else await worker.ask("LRANGE", own, 0, -1)

    async def _pop(self, worker: Worker) -> None:
        queue = worker.queue
        try:
            found = await worker.ask("BRPOP", queue.key, BLOCK_SECONDS)
        except UnsureError:
            queue.unsure += 1
            raise
        if found:
            queue.hand(found[1], worker.name)
            queue.jobs[found[1]].done |= await worker.confirmed()

    async def _read(self, worker: Worker) -> None:
        """Read the pending entries, then new ones."""
        queue = worker.queue
        group = ("XREADGROUP", "GROUP", GROUP, worker.name, "COUNT", 10)
        found = await worker.ask(*group, "STREAMS", queue.key, "0")
        while self._consuming:
            for entry, fields in found[0][1] if found else ():
                queue.hand(fields["job"], worker.name)
                acknowledged = await worker.ask("XACK", queue.key, GROUP, entry)
                assert acknowledged == 1 or not queue.strict, f"{worker}: {entry} is not its own any more"
                queue.jobs[fields["job"]].done |= await worker.confirmed()
            found = await worker.ask(*group, "BLOCK", BLOCK_SECONDS * 1000, "STREAMS", queue.key, ">")
