"""Workers time out, disconnect and are unblocked while links break and primaries change: no job is lost or delivered twice."""

import random
from collections import Counter
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple

import hiredis
import pytest

from hypercache.testing.cluster.client import PersistentClient
from tests.blocking.routes import Route
from tests.conftest import seeds

if TYPE_CHECKING:
    from collections.abc import Callable

WORKERS_COUNT = 8
FAULTS_COUNT = 6


class Queue(NamedTuple):
    """The commands of one kind of queue."""

    adds: str
    takes: str
    job_of: Callable[[Any], bytes]


QUEUES = [
    Queue("RPUSH @list JOB", "BLPOP @list SECONDS", lambda reply: reply[1]),
    Queue("RPUSH @moved JOB", "BLMOVE @moved @taken LEFT RIGHT SECONDS", lambda reply: reply),
    Queue("ZADD @set JOB JOB", "BZPOPMIN @set SECONDS", lambda reply: reply[1]),
]


class Jobs:
    """Producers and workers at all members."""

    def __init__(self, route: Route, rng: random.Random) -> None:
        self.acknowledged: set[int] = set()
        self.delivered: Counter[int] = Counter()
        self.interrupted = 0  # the takes whose connection the cluster has closed
        self.is_running = True
        self._route, self._rng, self._world = route, rng, route.cluster.world
        self._numbers = count(1)
        self._workers: dict[PersistentClient, int] = {}  # those that wait, with their client ids
        for number in range(WORKERS_COUNT):
            self._start_worker(QUEUES[number % len(QUEUES)])
        self._step()

    def _words(self, line: str) -> list[bytes]:
        return [each.encode() for each in self._route.words(line)]

    def _connect(self, then: Callable[[PersistentClient, int], object], otherwise: Callable[[], object] = bool) -> None:
        client = PersistentClient(self._world, self._rng.choice([each for each in self._world.machines.values() if each.node]))

        def on_replies(replies: list[Any]) -> None:
            if any(isinstance(each, hiredis.ReplyError) for each in replies):
                client.close()
                self._world.clock.schedule(0.05, otherwise)
            else:
                self._world.clock.schedule(0, then, client, replies[1])

        client.send([self._words(f"SELECT {self._route.store or 0}"), [b"CLIENT", b"ID"]], on_replies)

    def _start_worker(self, queue: Queue) -> None:
        if self.is_running:
            self._connect(partial(self._take, queue), partial(self._start_worker, queue))

    def _take(self, queue: Queue, client: PersistentClient, client_id: int) -> None:
        def on_replies(replies: list[Any]) -> None:
            (reply,), has_left = replies, self._workers.pop(client, None) is None
            if reply is not None and not isinstance(reply, hiredis.ReplyError):
                self.delivered[int(queue.job_of(reply))] += 1
            elif reply is not None and not has_left and (client.is_closed or str(reply).startswith("UNKNOWN")):
                self.interrupted += 1
            if client.is_closed:
                self._start_worker(queue)
            else:
                self._world.clock.schedule(self._rng.random() * 0.02, self._take, queue, client, client_id)

        if client.is_closed:
            self._start_worker(queue)
        elif self.is_running:
            self._workers[client] = client_id
            client.send([self._words(queue.takes.replace("SECONDS", self._rng.choice(("0.05", "0.1", "2"))))], on_replies)

    def _step(self) -> None:
        rng, draw = self._rng, self._rng.random()
        if not self.is_running:
            return
        self._world.clock.schedule(rng.expovariate(40), self._step)
        if draw < 0.75 or not self._workers:
            self._connect(partial(self._add, rng.choice(QUEUES), next(self._numbers)))
            return
        worker = rng.choice(list(self._workers))
        if self._has_held_reply(worker):
            # A pop that has not blocked is not put back, like LPOP.
            return
        if draw < 0.9:
            del self._workers[worker]
            worker.close()
        else:
            unblock = self._words(f"CLIENT UNBLOCK {self._workers[worker]}")
            self._connect(lambda client, _: client.send([unblock], lambda _: self._world.clock.schedule(0, client.close)))

    def _has_held_reply(self, worker: PersistentClient) -> bool:
        clients = () if worker.is_closed else worker.machine.node.server.clients
        return any(each.session.client_id == self._workers[worker] and each.buffers[1] for each in clients)

    def _add(self, queue: Queue, job: int, client: PersistentClient, _: int) -> None:
        def on_replies(replies: list[Any]) -> None:
            if isinstance(replies[0], int):
                self.acknowledged.add(job)
            self._world.clock.schedule(0, client.close)

        client.send([self._words(queue.adds.replace("JOB", str(job)))], on_replies)


def inject(route: Route, rng: random.Random, fault: str) -> None:
    cluster = route.cluster
    node, other = rng.sample((1, 2, 3), 2)
    if fault == "reset":
        for _ in range(3):
            cluster.world.wires.reset(*rng.sample((1, 2, 3, route.via), 2))
            cluster.run(0.3)
    elif fault == "partition":
        cluster.partition([node], [rng.choice((other, route.via))])
        cluster.run(rng.choice((0.2, 3.0)))
        cluster.heal()
    elif fault == "pause":
        cluster.pause(node)
        cluster.run(rng.choice((0.2, 3.0)))
        cluster.resume(node)
    else:
        getattr(cluster, fault)(node, durable=True)
        cluster.run(rng.random())
        cluster.start(node)
    cluster.wait(lambda: all(map(cluster.is_ready, (1, 2, 3))), 60)
    cluster.run(0.5)


# Resets and graceful stops must lose no reply.
FAULTS = {"unsharded": ("reset", "stop"), "sharded": ("reset", "stop"), "quorum": ("reset", "stop", "kill", "pause", "partition")}


@pytest.mark.parametrize("seed", seeds(1, 6, pytest.mark.slow))
@pytest.mark.parametrize("kind", FAULTS)
def test_no_acknowledged_job_is_lost_or_delivered_twice(kind: str, seed: int) -> None:
    route, rng = Route(f"{kind} proxy"), random.Random(f"{kind} {seed}")
    cluster = route.cluster
    cluster.slow_down(0.02)
    jobs, faults = Jobs(route, rng), []
    cluster.run(3.0)
    assert not jobs.interrupted
    for _ in range(FAULTS_COUNT):
        faults.append(rng.choice(FAULTS[kind]))
        inject(route, rng, faults[-1])
    jobs.is_running = False
    cluster.run(15.0)
    route.writer = route.connect()
    left = Counter(int(job) for line in ("LRANGE @list 0 -1", "LRANGE @moved 0 -1", "ZRANGE @set 0 -1") for job in route.ask(line))
    found = jobs.delivered + left
    assert len(jobs.delivered) > 100
    assert not [job for job, times in found.items() if times > 1], faults
    # As with Redis, a reply is lost if a failure closes its connection. BLMOVE then leaves the job in its destination.
    lost = jobs.acknowledged - set(found) - set(map(int, route.ask("LRANGE @taken 0 -1")))
    assert len(lost) <= (jobs.interrupted if set(faults) - {"reset", "stop"} else 0), (lost, faults)
    for machine in cluster.world.machines.values():
        waiting = machine.node.server.waiting
        assert (waiting.blocked, waiting.timed, waiting.key_counts, waiting.has_claims) == (0, 0, (0, 0), False)
