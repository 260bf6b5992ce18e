"""Applications that keep working while nodes fail: ``failover_apps.py producers|rq``, or a Celery worker with ``-A failover_apps``.

They are configured as docs/guide/high-availability.md recommends. ``SENTINELS`` in the environment has the nodes' addresses. Each
process appends its events to the file ``events``, as lines of ``[time, framework, kind, detail]``:

- ``sent``: a job was enqueued, both for a worker and in the queue ``parked``, which has no worker.
- ``confirmed``: WAIT has confirmed it.
- ``done``: a worker has run it, or Django has completed a transfer.
- ``reply``: the server replied with an error.
- ``wrong``: the server returned data that cannot be.
"""

from __future__ import annotations

import itertools
import json
import os
import random
import sys
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import redis
import rq
from celery import Celery, bootsteps
from celery.worker.state import all_total_count
from kombu.exceptions import OperationalError
from redis.backoff import ConstantBackoff
from redis.retry import Retry

if TYPE_CHECKING:
    from collections.abc import Callable

MASTER = "mymaster"
SENTINELS = [(host, int(port)) for host, port in (each.split(":") for each in os.environ["SENTINELS"].split(","))]
TIMEOUTS = {"socket_timeout": 0.4, "socket_connect_timeout": 0.4}
SENTINEL_TIMEOUTS = {"socket_timeout": 0.15, "socket_connect_timeout": 0.15}
WAIT_MS = 200
PAUSE_SECONDS = 0.1
ACCOUNTS = [f"account{number}" for number in range(10)]


def record(framework: str, kind: str, detail: object) -> None:
    with Path("events").open("a") as events:
        events.write(json.dumps([time.time(), framework, kind, detail]) + "\n")


def produce(framework: str, client: Callable[[], redis.Redis], send: Callable[[str], None]) -> None:
    """Send jobs forever. WAIT confirms a job only if both used the same connection, as in Redis."""
    for number in itertools.count():
        job = f"job{number}"
        try:
            before = client().client_info()
            send(job)
            record(framework, "sent", job)
            if client().wait(1, WAIT_MS) and client().client_info()["addr"] == before["addr"]:
                record(framework, "confirmed", job)
        except (redis.RedisError, OperationalError) as failure:
            if isinstance(failure, redis.ResponseError | redis.BusyLoadingError):
                record(framework, "reply", repr(failure))
        time.sleep(PAUSE_SECONDS)


# Celery

# Celery pauses for 2 s after it has tried each URL once.
app = Celery("failover_apps", broker=";".join(f"sentinel://{host}:{port}" for host, port in SENTINELS * 2))
app.conf.broker_transport_options = {"master_name": MASTER, "sentinel_kwargs": SENTINEL_TIMEOUTS, **TIMEOUTS}
app.conf.task_publish_retry = False
# Each further connection would wait for the frozen Sentinel again.
app.conf.worker_enable_remote_control = False


class Watchdog(bootsteps.StartStopStep):
    """Reconnects a worker that cannot reach its broker or gets none of the waiting jobs. Celery has no timeout for BRPOP."""

    requires = ("celery.worker.consumer.tasks:Tasks",)
    timer = None

    def start(self, consumer: Any) -> None:
        channel = consumer.connection.default_channel
        client, backlog_at = channel._create_client(), None

        def check() -> None:
            nonlocal backlog_at
            before, backlog_at = backlog_at, all_total_count[0] if client.llen("celery") and channel.qos.can_consume() else None
            if backlog_at is not None and backlog_at == before:
                raise redis.ConnectionError("no job has arrived")

        self.timer = consumer.timer.call_repeatedly(0.25, check)

    def stop(self, consumer: Any) -> None:
        if self.timer is not None:
            self.timer.cancel()


app.steps["consumer"].add(Watchdog)


@app.task(name="run")
def run_celery_job(job: str) -> None:
    record("celery", "done", job)


def celery_producer() -> None:
    connection = app.connection_for_write()

    def send(job: str) -> None:
        run_celery_job.apply_async([job], connection=connection)
        run_celery_job.apply_async([job], connection=connection, queue="parked", task_id=job)

    produce("celery", lambda: connection.default_channel._create_client(), send)


# RQ


class Worker(rq.SimpleWorker):
    """RQ's own timeouts are at least 11 s."""

    dequeue_timeout = 0.2
    connection_timeout = TIMEOUTS["socket_timeout"]


def run_rq_job(job: str) -> None:
    record("rq", "done", job)


def rq_worker() -> None:
    retry = {"retry": Retry(ConstantBackoff(0.1), 100), "retry_on_error": [redis.ConnectionError, redis.TimeoutError]}
    client = redis.Sentinel(SENTINELS, sentinel_kwargs=SENTINEL_TIMEOUTS).master_for(MASTER, **TIMEOUTS, **retry)
    Worker(["default"], connection=client).work(logging_level="WARNING")


def rq_producer() -> None:
    client = redis.Sentinel(SENTINELS, sentinel_kwargs=SENTINEL_TIMEOUTS).master_for(MASTER, **TIMEOUTS)
    queue, parked = rq.Queue(connection=client), rq.Queue("parked", connection=client)

    def send(job: str) -> None:
        # The worker is slower than the producer, and a backlog would look like an outage.
        while queue.count > 1:
            time.sleep(PAUSE_SECONDS / 2)
        queue.enqueue("failover_apps.run_rq_job", job)
        parked.enqueue("failover_apps.run_rq_job", job, job_id=job)

    produce("rq", lambda: client, send)


# Django


def django_site() -> None:
    """Transfer money between accounts in several slots, and use the cache."""
    from django.conf import settings

    options = {
        "CLIENT_CLASS": "django_redis.client.SentinelClient",
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "CONNECTION_POOL_CLASS": "redis.sentinel.SentinelConnectionPool",
        "SENTINELS": SENTINELS,
        "SENTINEL_KWARGS": SENTINEL_TIMEOUTS,
        "SOCKET_TIMEOUT": TIMEOUTS["socket_timeout"],
        "SOCKET_CONNECT_TIMEOUT": TIMEOUTS["socket_connect_timeout"],
    }
    settings.configure(
        CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://{MASTER}/0", "OPTIONS": options}}
    )
    from django.core.cache import cache
    from django_redis import get_redis_connection

    client, rng = get_redis_connection(), random.Random(1)

    def transfer(job: str) -> None:
        source, target = rng.sample(ACCOUNTS, 2)
        amount = rng.randrange(1, 100)
        # The large value travels to the replicas separately from the small ones.
        client.pipeline().decrby(source, amount).set("receipt", job * 4000).incrby(target, amount).rpush("ledger", job).execute()
        if total := sum(int(balance or 0) for balance in client.mget(ACCOUNTS)):
            record("django", "wrong", f"the accounts sum to {total}")
        cache.set_many({"a": job, "b": job})
        if len(set(cache.get_many(["a", "b"]).values())) != 1:
            record("django", "wrong", "half of set_many")
        record("django", "done", job)

    produce("django", lambda: client, transfer)


def producers() -> None:
    """Run the producers, and exit if one of them fails."""
    threads = [threading.Thread(target=each, daemon=True) for each in (celery_producer, rq_producer, django_site)]
    for thread in threads:
        thread.start()
    while all(thread.is_alive() for thread in threads):
        time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    {"producers": producers, "rq": rq_worker}[sys.argv[1]]()
