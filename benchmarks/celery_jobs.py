"""``python celery_jobs.py PORT SECONDS``: the same as ``rq_jobs.py``, for Celery with one worker and stored results."""

import sys
import time

from celery import Celery
from celery.contrib.testing.worker import start_worker

_BATCH_COUNT = 100
_RESULT_SECONDS = 60


def main(port: int, seconds: float) -> None:
    """Process batches of jobs until the time is over."""
    url = f"redis://127.0.0.1:{port}"
    app = Celery(broker=url, backend=url)
    app.conf.result_expires = 10

    @app.task(name="add")
    def add(one: int, other: int) -> int:
        return one + other

    with start_worker(app, pool="solo", perform_ping_check=False):
        print(flush=True)
        # No result is freed: its finalizer unsubscribes, which deadlocks if the collector runs it inside redis-py's Pub/Sub lock.
        jobs, start = [], time.perf_counter()
        while not jobs or time.perf_counter() - start < seconds:
            jobs += [add.delay(number, 1) for number in range(_BATCH_COUNT)]
            if [job.get(timeout=_RESULT_SECONDS) for job in jobs[-_BATCH_COUNT:]][-1] != _BATCH_COUNT:
                sys.exit("a job has a wrong result")
        print(len(jobs), time.perf_counter() - start, flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]), float(sys.argv[2]))
