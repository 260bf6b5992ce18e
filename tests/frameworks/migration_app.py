"""Celery as docs/guide/migrating.md configures it: a producer if run as a script, or a worker with ``-A migration_app``.

``BROKER`` in the environment has the broker's URLs. Each process appends lines of ``kind job`` to the file ``NAME.events``:

- ``sent``, ``failed``: the broker has acknowledged a job, or has not.
- ``held``: a worker has begun a job, and waits until the file ``hold`` is removed.
- ``done``: a worker has finished a job.
"""

import itertools
import os
import time
from pathlib import Path

import redis
from celery import Celery
from kombu.exceptions import OperationalError

NAME = os.environ["NAME"]
PAUSE_SECONDS = float(os.environ.get("PAUSE_SECONDS", "0.04"))

app = Celery("migration_app", broker=os.environ["BROKER"])
app.conf.task_acks_late = True
# A worker that starts then finds the job of a killed worker overdue.
app.conf.broker_transport_options = {"master_name": "mymaster", "visibility_timeout": 0.1}
# An error on that feature's connection makes a worker drop the one on which it is taking a job.
app.conf.worker_enable_remote_control = False
app.conf.task_publish_retry = False


def record(kind: str, job: str) -> None:
    with Path(f"{NAME}.events").open("a") as events:
        events.write(f"{kind} {job}\n")


@app.task(name="run")
def run(job: str) -> None:
    if Path("hold").exists():
        record("held", job)
    while Path("hold").exists():
        time.sleep(PAUSE_SECONDS)
    record("done", job)


def produce() -> None:
    for number in itertools.count():
        job = f"{NAME}:{number}"
        try:
            run.delay(job)
            record("sent", job)
        except redis.RedisError, OperationalError:
            record("failed", job)
        time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    produce()
