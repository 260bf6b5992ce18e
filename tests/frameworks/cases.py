"""Quick-start usage of frameworks that run on Redis: ``cases.py URL NAME``.

The URL ``sentinel://HOST:PORT,HOST:PORT`` makes each framework use its own Sentinel support.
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
SECONDS = 60
MASTER = "mymaster"
ADDRESSES = URL.removeprefix("sentinel://").split(",") if URL.startswith("sentinel:") else []
SENTINELS = [(host, int(port)) for host, port in (each.split(":") for each in ADDRESSES)]
SENTINEL_URL = f"redis+sentinel://{','.join(ADDRESSES)}"
CONNECT = f"redis.Sentinel({SENTINELS}).master_for({MASTER!r})" if SENTINELS else f"redis.Redis.from_url({URL!r})"
"""The expression that creates a client, for the modules that workers import."""

CLIENT = redis.Sentinel(SENTINELS).master_for(MASTER) if SENTINELS else redis.Redis.from_url(URL)


def module(name: str, text: str) -> None:
    """Write a module that the workers import too."""
    head = f"import redis\nURL, SENTINELS, MASTER = {URL!r}, {SENTINELS}, {MASTER!r}\nCLIENT = {CONNECT}\n"
    Path(f"{name}.py").write_text(head + text)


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


def celery() -> None:
    module(
        "celery_app",
        """
from celery import Celery
if URL.startswith("rediss:"):
    URL += "?ssl_cert_reqs=required"
if SENTINELS:
    URL = ";".join(f"sentinel://{host}:{port}" for host, port in SENTINELS)
app = Celery("celery_app", broker=URL, backend=URL)
if SENTINELS:
    app.conf.broker_transport_options = app.conf.result_backend_transport_options = {"master_name": MASTER}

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

    queue = Queue(connection=CLIENT)
    job = queue.enqueue(rq_jobs.add, 1, 2)
    Worker([queue]).work(burst=True)
    assert job.return_value(refresh=True) == 3


def dramatiq() -> None:
    module(
        "dramatiq_app",
        """
import dramatiq
from dramatiq.brokers.redis import RedisBroker
dramatiq.set_broker(RedisBroker(client=CLIENT))

@dramatiq.actor
def mark(value):
    CLIENT.rpush("marks", value)
""",
    )
    import dramatiq_app

    dramatiq_app.mark.send("done")
    with Worker(*program("dramatiq", "dramatiq_app", "--processes", "1", "--threads", "1")):
        assert CLIENT.blpop("marks", SECONDS) == (b"marks", b"done")


def huey() -> None:
    module(
        "huey_app",
        """
from huey import RedisHuey
huey = RedisHuey(connection_pool=CLIENT.connection_pool)

@huey.task()
def add(a, b):
    return a + b
""",
    )
    import huey_app

    result = huey_app.add(1, 2)
    with Worker(sys.executable, "-m", "huey.bin.huey_consumer", "huey_app.huey"):
        assert result.get(blocking=True, timeout=SECONDS) == 3


def arq() -> None:
    module(
        "arq_app",
        """
from arq.connections import RedisSettings

async def add(context, a, b):
    return a + b

class Settings:
    functions = [add]
    redis_settings = RedisSettings(SENTINELS, sentinel=True, sentinel_master=MASTER) if SENTINELS else RedisSettings.from_dsn(URL)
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

    storage = storage_from_string(f"{SENTINEL_URL}/{MASTER}" if SENTINELS else URL)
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

    limiter = Limiter(key_func=lambda: "one", storage_uri=f"{SENTINEL_URL}/{MASTER}" if SENTINELS else URL)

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

    built_in = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}
    other = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL}
    if SENTINELS:
        # The built-in backend has no Sentinel support.
        options = {"CLIENT_CLASS": "django_redis.client.SentinelClient", "SENTINELS": SENTINELS}
        options["CONNECTION_FACTORY"] = "django_redis.pool.SentinelConnectionFactory"
        options["CONNECTION_POOL_CLASS"] = "redis.sentinel.SentinelConnectionPool"
        built_in = other = {**other, "LOCATION": f"redis://{MASTER}/0", "OPTIONS": options}
    backends = {"default": built_in, "other": {**other, "KEY_PREFIX": "other"}}
    settings.configure(
        CACHES=backends,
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
    if SENTINELS:
        app.config.update(CACHE_TYPE="RedisSentinelCache", CACHE_REDIS_SENTINELS=SENTINELS, CACHE_REDIS_SENTINEL_MASTER=MASTER)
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


async def subscribed(channel: str, count: int) -> None:
    """Wait for the subscribers of a channel. The ``subscribe`` of redis-py returns before the server has confirmed it."""
    async with asyncio.timeout(SECONDS):
        while CLIENT.pubsub_numsub(channel)[0][1] < count:
            await asyncio.sleep(0.05)


def socketio() -> None:
    import socketio

    async def run() -> None:
        heard = asyncio.Event()
        managers = [socketio.AsyncRedisManager(f"{SENTINEL_URL}/0/{MASTER}" if SENTINELS else URL) for _ in range(2)]
        servers = [socketio.AsyncServer(client_manager=manager, async_mode="asgi") for manager in managers]

        async def hear(*_: object, **__: object) -> None:
            heard.set()

        managers[1]._handle_emit = hear
        for server in servers:
            server.manager.initialize()
        await subscribed("socketio", len(servers))
        await servers[0].emit("event", {"a": 1})
        await asyncio.wait_for(heard.wait(), SECONDS)

    asyncio.run(run())


def channels() -> None:
    from channels_redis.core import RedisChannelLayer
    from channels_redis.pubsub import RedisPubSubChannelLayer

    host = {"sentinels": SENTINELS, "master_name": MASTER} if SENTINELS else URL

    async def run() -> None:
        for layer in (RedisChannelLayer(hosts=[host]), RedisPubSubChannelLayer(hosts=[host])):
            channel = await layer.new_channel()
            await layer.group_add("group", channel)
            if isinstance(layer, RedisPubSubChannelLayer):
                await subscribed("asgi__group__group", 1)
            await layer.group_send("group", {"type": "event", "a": 1})
            assert (await asyncio.wait_for(layer.receive(channel), SECONDS))["a"] == 1

    asyncio.run(run())


def apscheduler() -> None:
    from apscheduler.jobstores.redis import RedisJobStore
    from apscheduler.schedulers.background import BackgroundScheduler

    scheduler = BackgroundScheduler(jobstores={"default": RedisJobStore(connection_pool=CLIENT.connection_pool)})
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

    host, port, password = map(CLIENT.get_connection_kwargs().get, ("host", "port", "password"))

    async def run() -> None:
        async with Cache(Cache.REDIS, endpoint=host, port=port, password=password, ssl=URL.startswith("rediss:")) as cache:
            await cache.multi_set([("a", "1"), ("b", "2")], ttl=30)
            assert await cache.multi_get(["a", "b"]) == ["1", "2"]
            assert await cache.increment("c") == 1
            async with RedLock(cache, "a", lease=2):
                pass

    asyncio.run(run())


def dogpile() -> None:
    from dogpile.cache import make_region

    arguments = {"sentinels": SENTINELS, "service_name": MASTER} if SENTINELS else {"url": URL}
    arguments |= {"distributed_lock": True, "thread_local_lock": False}
    region = make_region().configure("dogpile.cache.redis_sentinel" if SENTINELS else "dogpile.cache.redis", arguments=arguments)
    assert region.get_or_create("a", lambda: 5) == 5
    region.set_multi({"b": 1})
    assert region.get_multi(["a", "b"]) == [5, 1]


if __name__ == "__main__":
    sys.path.insert(0, ".")
    globals()[sys.argv[2]]()
