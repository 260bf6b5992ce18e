"""The Django backend `hypercache.caching.django.HyperCache`, in the frameworks' environment: ``django_backend.py URL``."""

import asyncio
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from urllib.parse import urlsplit

import redis
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.cache import cache, caches

URL = sys.argv[1]
CLIENT = redis.Redis.from_url(URL)
BACKEND = {"BACKEND": "hypercache.caching.django.HyperCache", "LOCATION": URL, "OPTIONS": {"lease": 20, "socket_timeout": 20}}
BUILT_IN = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}
UNUSED = socket.socket()
UNUSED.bind(("127.0.0.1", 0))
DOWN = f"127.0.0.1:{UNUSED.getsockname()[1]}"
SENTINELS = f"redis+sentinel://{DOWN},{urlsplit(URL).netloc}/mymaster/0"
CACHES = {
    "default": BACKEND,
    "other": {**BACKEND, "KEY_PREFIX": "other"},
    "built_in": BUILT_IN,
    "sentinel": {**BACKEND, "LOCATION": SENTINELS},
    "sentinel_list": {**BACKEND, "LOCATION": [SENTINELS]},
    "down": {**BACKEND, "LOCATION": f"redis://{DOWN}"},
    "tolerant": {**BACKEND, "LOCATION": f"redis://{DOWN}", "OPTIONS": {"fail_open": True}},
}


def has_waiter() -> bool:
    return bool(CLIENT.info("clients")["blocked_clients"])


def behaves_like_the_built_in_backend() -> None:
    assert [cache.get_or_set("n", 41), cache.get_or_set("n", 0), cache.incr("n"), caches["built_in"].get("n")] == [41, 41, 42, 42]
    assert [cache.get_or_set("none", lambda: None), cache.get_or_set("none", 1)] == [None, None]
    assert [cache.get_or_set("n", "other", version=2), cache.get("n", version=2)] == ["other", "other"]
    assert [cache.get_or_set("zero", 1, timeout=0), cache.has_key("zero")] == [1, False]
    cache.get_or_set("forever", 1, timeout=None)
    assert (CLIENT.ttl(":1:forever"), 280 < CLIENT.ttl(":1:none") <= 300) == (-1, True)
    assert cache.get_or_set("raced", lambda: cache.set("raced", "set") or "computed") == "set"
    assert [cache.get_or_set("deleted", lambda: cache.delete("deleted") or "outdated"), cache.get("deleted")] == ["outdated", None]


def threads_compute_once() -> None:
    calls = []

    def render() -> str:
        calls.append(1)
        while not has_waiter():
            time.sleep(0.01)
        return "page"

    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(lambda _: cache.get_or_set("page", render), range(8))) == ["page"] * 8
    assert len(calls) == 1


def threads_share_an_exception() -> None:
    calls = []

    def render() -> str:
        calls.append(1)
        while not (has_waiter() and CLIENT.info("commandstats")["cmdstat_hypercache.fetch"]["calls"] > 8):
            time.sleep(0.01)
        raise LookupError

    CLIENT.config_resetstat()
    with ThreadPoolExecutor(8) as pool:
        futures = [pool.submit(lambda: cache.get_or_set("broken", render)) for _ in range(8)]
    assert ([repr(each.exception()) for each in futures], calls) == (["LookupError()"] * 8, [1])


def tags_belong_to_the_key_prefix() -> None:
    for each in (cache, caches["other"]):
        each.get_or_set("article", "old", stale=60, tags=["articles"])
    assert (cache.invalidate_tags("articles", stale=60), caches["other"].get_or_set("article", "new", stale=60)) == (1, "old")
    assert cache.get_or_set("article", lambda: cache.get_or_set("article", "", stale=60) + " and new", stale=60) == "old and new"


def tags_survive_increments() -> None:
    for name in ("incr", "aincr", "incr_version", "aincr_version"):
        cache.get_or_set(name, 1, tags="counters")
        result = getattr(cache, name)(name)
        assert (asyncio.run(result) if name.startswith("a") else result) == 2
        assert cache.invalidate_tags("counters") == 1, name


def overtaken_refresh_returns_the_newest_value() -> None:
    for get_or_set in (cache.get_or_set, async_to_sync(cache.aget_or_set)):
        cache.set("story", "old", 10)
        assert get_or_set("story", lambda: cache.invalidate_tags("news", stale=60) or "new", stale=60, tags="news") == "new"
        assert get_or_set("story", lambda: cache.set("story", "set") or "new", stale=60) == "set"


async def tasks_compute_once() -> None:
    calls = []

    async def render() -> str:
        calls.append(1)
        while not has_waiter():
            await asyncio.sleep(0.01)
        return "page"

    assert await asyncio.gather(*[cache.aget_or_set("async", render, tags="t") for _ in range(50)]) == ["page"] * 50
    assert (len(calls), await cache.ainvalidate_tags("t"), await cache.aget_or_set("async", "new", 0)) == (1, 1, "new")


def sentinel_url_finds_the_primary() -> None:
    for alias in ("sentinel", "sentinel_list"):
        assert (caches[alias].get_or_set(alias, 1, tags="s"), cache.get(alias), caches[alias].invalidate_tags("s")) == (1, 1, 1)
    assert (
        caches.create_connection("sentinel")._cache.get_client().connection_pool
        is caches["sentinel"]._cache.get_client().connection_pool
    )


def outage_is_raised_unless_the_backend_fails_open() -> None:
    assert [caches["tolerant"].get_or_set("k", 1), asyncio.run(caches["tolerant"].aget_or_set("k", 2))] == [1, 2]
    with suppress(redis.ConnectionError):
        raise AssertionError(caches["down"].get_or_set("k", 1))


async def failed_delete_detaches_a_running_computation() -> None:
    tolerant = caches["tolerant"]
    for delete in (lambda: tolerant.delete("row"), lambda: tolerant.delete_many(["row"])):
        started = asyncio.Event()
        early = asyncio.ensure_future(tolerant.aget_or_set("row", lambda started=started: started.set() or asyncio.Future()))
        await started.wait()
        with suppress(redis.ConnectionError):
            delete()
        assert await asyncio.wait_for(tolerant.aget_or_set("row", "new"), 10) == "new"
        early.cancel()


if __name__ == "__main__":
    settings.configure(CACHES=CACHES)
    cache.clear()
    behaves_like_the_built_in_backend()
    threads_compute_once()
    threads_share_an_exception()
    tags_belong_to_the_key_prefix()
    tags_survive_increments()
    overtaken_refresh_returns_the_newest_value()
    asyncio.run(tasks_compute_once())
    sentinel_url_finds_the_primary()
    outage_is_raised_unless_the_backend_fails_open()
    asyncio.run(failed_delete_detaches_a_running_computation())
    assert "twisted" not in sys.modules
