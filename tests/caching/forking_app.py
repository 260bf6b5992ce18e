"""An application that uses the cache before it forks: ``forking_app.py``, a WSGI application, or a Celery application."""

import logging
import os
import sys
import threading
import time
from typing import Any

import redis
from hypercache_caching import cached
from hypercache_caching.invalidations import own_invalidations


@cached(ttl=600, local=10, name="origin", fail_open=False)
def origin() -> int:
    return os.getpid()


def read_locally() -> int:
    """Return the value of a local hit."""
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        before, value = origin.cache_stats().local_hits, origin()
        if origin.cache_stats().local_hits > before:
            return value
        time.sleep(0.01)
    raise TimeoutError("no local hit")


def wsgi(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    start_response("200 OK", [])
    return [b"%d %d" % (os.getpid(), read_locally())]


def fork_while_threads_hold_locks() -> None:
    """The child must wait neither for a lock nor for a computation of a thread that it does not have."""
    parent, holding, finish = os.getpid(), threading.Event(), threading.Event()
    transport = origin._cache._last_transport
    locks = [
        origin._cache._local._lock,
        own_invalidations._lock,
        transport.server.trackers._lock,
        transport.server.computations._lock,
    ]

    @cached(redis.Redis(unix_socket_path="missing", retry=None), ttl=600, lease=60, name="uncached")
    def uncached() -> int:
        if os.getpid() == parent:
            with locks[0], locks[1], locks[2], locks[3]:
                holding.set()
                finish.wait()
        return os.getpid()

    threading.Thread(target=uncached).start()
    holding.wait()
    if (child := os.fork()) == 0:
        threading.Timer(30, os._exit, [2]).start()
        is_correct = origin.cache_stats().misses == 0 and uncached() == os.getpid() and read_locally() == parent
        os._exit(0 if is_correct and origin.invalidate() and read_locally() == os.getpid() else 1)
    finish.set()
    assert os.waitpid(child, 0)[1] == 0
    # The parent's tracking connection has survived, or a warning would be logged.
    while read_locally() != child:
        time.sleep(0.01)


read_locally()
if __name__ == "__main__":
    logging.basicConfig(stream=sys.stdout)
    fork_while_threads_hold_locks()
elif "celery" in sys.modules:
    app = sys.modules["celery"].Celery()

    @app.task(name="report")
    def report() -> None:
        redis.Redis.from_url(os.environ["HYPERCACHE_URL"]).rpush("reports", f"{os.getpid()} {read_locally()}")
