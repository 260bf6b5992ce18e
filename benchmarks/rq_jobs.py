"""``python rq_jobs.py PORT SECONDS``: enqueues RQ jobs and runs them in one worker, then prints their number and the elapsed time.

It runs in the frameworks' environment (``make frameworks``), and prints an empty line when it starts.
"""

import sys
import time

from redis import Redis
from rq import Queue, SimpleWorker

_BATCH_COUNT = 100


def main(port: int, seconds: float) -> None:
    """Process batches of jobs until the time is over."""
    queue = Queue(connection=Redis(port=port))
    print(flush=True)
    count, start = 0, time.perf_counter()
    while not count or time.perf_counter() - start < seconds:
        jobs = [queue.enqueue("operator.add", number, 1, result_ttl=10) for number in range(_BATCH_COUNT)]
        # This is the loop of `work`, whose shutdown would wait a second for its pub/sub thread.
        worker = SimpleWorker([queue], connection=queue.connection)
        worker.register_birth()
        while (found := worker.dequeue_job_and_maintain_ttl(None)) is not None:
            worker.execute_job(*found)
        worker.register_death()
        if jobs[-1].return_value() != _BATCH_COUNT:
            sys.exit("a job did not finish")
        count += _BATCH_COUNT
    print(count, time.perf_counter() - start)


if __name__ == "__main__":
    main(int(sys.argv[1]), float(sys.argv[2]))
