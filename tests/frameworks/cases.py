"""Quick-start usage of frameworks that run on Redis: ``cases.py URL NAME [PREFIX]``.

With a prefix such as ``{app}``, all keys are in one slot, as transactions and scripts in a cluster require.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import redis

URL = sys.argv[1]
PREFIX = "".join(sys.argv[3:])
SECONDS = 60
CLIENT = redis.Redis.from_url(URL)
PLACE = {name: CLIENT.get_connection_kwargs().get(name) for name in ("host", "port", "password")}
IS_TLS = URL.startswith("rediss:")


def module(name: str, text: str) -> None:
    """Write a module that the workers import too."""
    Path(f"{name}.py").write_text(f"URL, PREFIX = {URL!r}, {PREFIX!r}\n{text}")


def program(name: str, *arguments: str) -> list[str]:
    return [str(Path(sys.executable).with_name(name)), *arguments]


class Worker:
    """A worker process that runs for the duration of a `with` block."""

    def __init__(self, *command: str) -> None:
        self.command = command

    def __enter__(self) -> None:
        self.process = subprocess.Popen(self.command, env={**os.environ, "PYTHONPATH": "."}, start_new_session=True)

    def __exit__(self, *_: object) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def finish(*command: str) -> None:
    subprocess.run(command, env={**os.environ, "PYTHONPATH": "."}, timeout=SECONDS, check=True)


def whole_store() -> str | int:
    """Return a store with cross-slot transactions, for frameworks that cannot prefix their keys."""
    if not PREFIX:
        return 0
    if b"jobs" not in CLIENT.execute_command("HYPERCACHE.STORE", "LIST"):
        CLIENT.execute_command("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft")
    return "jobs"


def celery() -> None:
    module(
        "celery_app",
        """
from celery import Celery
if URL.startswith("rediss:"):
    URL += "?ssl_cert_reqs=required"
app = Celery("celery_app", broker=URL, backend=URL)
app.conf.broker_transport_options = app.conf.result_backend_transport_options = {"global_keyprefix": PREFIX}

@app.task
def add(a, b):
    return a + b

@app.task
def total(numbers):
    return sum(numbers)

@app.task(bind=True)
def flaky(self):
    if not self.request.retries:
        raise self.retry(countdown=0)
    return "done"
""",
    )
    import celery_app
    from celery import chord

    with Worker(*program("celery", "-A", "celery_app", "worker", "--pool", "solo", "--loglevel", "WARNING")):
        assert celery_app.add.delay(1, 2).get(timeout=SECONDS) == 3
        assert chord([celery_app.add.s(n, n) for n in range(4)])(celery_app.total.s()).get(timeout=SECONDS) == 12
        assert celery_app.flaky.delay().get(timeout=SECONDS) == "done"


def rq() -> None:
    module("rq_jobs", "def add(a, b):\n    return a + b\n")
    import rq_jobs
    from rq import Queue, Worker

    queue = Queue(connection=redis.Redis(**PLACE, ssl=IS_TLS, db=whole_store()))
    job = queue.enqueue(rq_jobs.add, 1, 2)
    Worker([queue]).work(burst=True)
    assert job.return_value(refresh=True) == 3


def dramatiq() -> None:
    module(
        "dramatiq_app",
        """
import dramatiq, redis
from dramatiq.brokers.redis import RedisBroker
dramatiq.set_broker(RedisBroker(url=URL, namespace=PREFIX + "dramatiq"))

@dramatiq.actor
def mark(value):
    redis.Redis.from_url(URL).rpush("marks", value)
""",
    )
    import dramatiq_app

    dramatiq_app.mark.send("done")
    with Worker(*program("dramatiq", "dramatiq_app", "--processes", "1", "--threads", "1")):
        assert CLIENT.blpop("marks", SECONDS) == (b"marks", b"done")


def huey() -> None:
    module("huey_app", "from huey import RedisHuey\nhuey = RedisHuey(url=URL)\n@huey.task()\ndef add(a, b):\n    return a + b\n")
    import huey_app

    result = huey_app.add(1, 2)
    with Worker(sys.executable, "-m", "huey.bin.huey_consumer", "huey_app.huey"):
        assert result.get(blocking=True, timeout=SECONDS) == 3


def arq() -> None:
    module(
        "arq_app",
        f"STORE = {whole_store()!r}"
        """
from arq.connections import RedisSettings

async def add(context, a, b):
    return a + b

class Settings:
    functions = [add]
    redis_settings = RedisSettings.from_dsn(URL)
    redis_settings.database = STORE
""",
    )

    import arq_app
    from arq import create_pool

    async def run() -> None:
        job = await (await create_pool(arq_app.Settings.redis_settings)).enqueue_job("add", 1, 2)
        await asyncio.to_thread(finish, *program("arq", "--burst", "arq_app.Settings"))
        assert await job.result(timeout=SECONDS) == 3

    asyncio.run(run())


def limits() -> None:
    from limits import parse
    from limits.storage import storage_from_string
    from limits.strategies import STRATEGIES

    storage = storage_from_string(URL)
    for name, strategy in STRATEGIES.items():
        limiter = strategy(storage)
        assert [limiter.hit(parse("2/hour"), name) for _ in range(3)] == [True, True, False], name


def slowapi() -> None:
    from slowapi import Limiter
    from slowapi.errors import RateLimitExceeded
    from starlette.applications import Starlette
    from starlette.responses import PlainTextResponse
    from starlette.routing import Route
    from starlette.testclient import TestClient

    limiter = Limiter(key_func=lambda: "one", storage_uri=URL)

    @limiter.limit("2/hour")
    def page(request: object) -> PlainTextResponse:
        return PlainTextResponse("page")

    refused = {RateLimitExceeded: lambda request, failure: PlainTextResponse("", 429)}
    app = Starlette(routes=[Route("/", page)], exception_handlers=refused)
    app.state.limiter = limiter
    assert [TestClient(app).get("/").status_code for _ in range(3)] == [200, 200, 429]


def django() -> None:
    import django
    from django.conf import settings

    backends = {"default": "django.core.cache.backends.redis.RedisCache", "other": "django_redis.cache.RedisCache"}
    settings.configure(
        CACHES={name: {"BACKEND": backend, "LOCATION": URL, "KEY_PREFIX": PREFIX} for name, backend in backends.items()},
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        INSTALLED_APPS=["django.contrib.sessions"],
    )
    django.setup()
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import caches

    for name in backends:
        cache = caches[name]
        cache.set_many({"a": 1, "b": 2}, 30)
        assert cache.get_many(["a", "b"]) == {"a": 1, "b": 2}
        assert [cache.incr("a"), cache.add("a", 3), cache.get_or_set("c", 5), cache.touch("c", 60)] == [2, False, 5, True]
        cache.delete_many(["a", "b"])
        assert cache.get("a") is None
        settings.SESSION_CACHE_ALIAS = name
        session = SessionStore()
        session["user"] = name
        session.save()
        assert SessionStore(session.session_key)["user"] == name
    with caches["other"].lock("lock", timeout=5):
        pass
    assert caches["other"].delete_pattern("c*") == 1


def flask() -> None:
    from flask import Flask, session
    from flask_caching import Cache
    from flask_session import Session

    app = Flask("app")
    app.config.update(CACHE_TYPE="RedisCache", CACHE_REDIS_URL=URL, SESSION_TYPE="redis", SESSION_REDIS=CLIENT)
    cache = Cache(app)
    Session(app)

    @app.get("/")
    def count() -> str:
        session["count"] = session.get("count", 0) + 1
        return str(session["count"])

    with app.test_client() as browser:
        assert [browser.get("/").text for _ in range(2)] == ["1", "2"]
    with app.app_context():
        cache.set_many({"a": 1, "b": 2})
        assert cache.get_many("a", "b") == [1, 2]


def lock() -> None:
    with CLIENT.lock("lock", timeout=5) as held:
        held.extend(5)
        held.reacquire()
        assert not CLIENT.lock("lock", timeout=5).acquire(blocking=False)
    assert CLIENT.lock("lock", timeout=5).acquire(blocking=False)


def socketio() -> None:
    import socketio

    async def run() -> None:
        heard = asyncio.Event()
        managers = [socketio.AsyncRedisManager(URL) for _ in range(2)]
        servers = [socketio.AsyncServer(client_manager=manager, async_mode="asgi") for manager in managers]

        async def hear(*_: object, **__: object) -> None:
            heard.set()

        managers[1]._handle_emit = hear
        for server in servers:
            server.manager.initialize()
        while CLIENT.pubsub_numsub("socketio")[0][1] < len(servers):
            await asyncio.sleep(0.05)
        await servers[0].emit("event", {"a": 1})
        await asyncio.wait_for(heard.wait(), SECONDS)

    asyncio.run(run())


def channels() -> None:
    from channels_redis.core import RedisChannelLayer
    from channels_redis.pubsub import RedisPubSubChannelLayer

    host = {"address": URL.removesuffix("/0"), "db": whole_store()}

    async def run() -> None:
        for layer in (RedisChannelLayer(hosts=[host]), RedisPubSubChannelLayer(hosts=[URL])):
            channel = await layer.new_channel()
            await layer.group_add("group", channel)
            await layer.group_send("group", {"type": "event", "a": 1})
            assert (await asyncio.wait_for(layer.receive(channel), SECONDS))["a"] == 1

    asyncio.run(run())


def apscheduler() -> None:
    from apscheduler.jobstores.redis import RedisJobStore
    from apscheduler.schedulers.background import BackgroundScheduler

    scheduler = BackgroundScheduler(
        jobstores={"default": RedisJobStore(jobs_key=PREFIX + "jobs", run_times_key=PREFIX + "run_times", **PLACE, ssl=IS_TLS)}
    )
    scheduler.start()
    scheduler.add_job(time.sleep, "interval", minutes=1, args=[0], id="later")
    scheduler.add_job(subprocess.check_call, args=[["touch", "done"]], id="now")
    while scheduler.get_job("now") or not Path("done").exists():
        time.sleep(0.05)
    scheduler.remove_job("later")
    assert not scheduler.get_jobs()
    scheduler.shutdown()


def aiocache() -> None:
    from aiocache import Cache
    from aiocache.lock import RedLock

    host, port, password = PLACE.values()

    async def run() -> None:
        async with Cache(Cache.REDIS, endpoint=host, port=port, password=password, ssl=IS_TLS, namespace=PREFIX) as cache:
            await cache.multi_set([("a", "1"), ("b", "2")], ttl=30)
            assert await cache.multi_get(["a", "b"]) == ["1", "2"]
            assert await cache.increment("c") == 1
            async with RedLock(cache, "a", lease=2):
                pass

    asyncio.run(run())


def dogpile() -> None:
    from dogpile.cache import make_region

    arguments = {"url": URL, "distributed_lock": True, "thread_local_lock": False}
    region = make_region().configure("dogpile.cache.redis", arguments=arguments)
    assert region.get_or_create("a", lambda: 5) == 5
    region.set_multi({"b": 1})
    assert region.get_multi(["a", "b"]) == [5, 1]


if __name__ == "__main__":
    sys.path.insert(0, ".")
    CLIENT.flushall()
    globals()[sys.argv[2]]()
