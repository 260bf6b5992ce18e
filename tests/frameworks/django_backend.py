"""The Django backend `hypercache.caching.django.HyperCache`, in the frameworks' environment: ``django_backend.py URL``."""

import asyncio
import json
import pickle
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
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings

URL = sys.argv[1]
CLIENT = redis.Redis.from_url(URL)
BACKEND = {"BACKEND": "hypercache.caching.django.HyperCache", "LOCATION": URL, "OPTIONS": {"lease": 20, "socket_timeout": 20}}
UNUSED = socket.socket()
UNUSED.bind(("127.0.0.1", 0))
DOWN = f"127.0.0.1:{UNUSED.getsockname()[1]}"
SENTINELS = f"redis+sentinel://{DOWN},{urlsplit(URL).netloc}/mymaster/0"
CACHES = {
    "default": BACKEND,
    "other": {**BACKEND, "KEY_PREFIX": "other"},
    "staging": {**BACKEND, "OPTIONS": {"secret": "staging"}},
    "json": {**BACKEND, "OPTIONS": {"serializer": json, "decode_responses": True}},
    "empty": {**BACKEND, "OPTIONS": {"secret": ""}},
    "sentinel": {**BACKEND, "LOCATION": SENTINELS},
    "sentinel_list": {**BACKEND, "LOCATION": [SENTINELS]},
    "down": {**BACKEND, "LOCATION": f"redis://{DOWN}"},
    "tolerant": {**BACKEND, "LOCATION": f"redis://{DOWN}", "OPTIONS": {"fail_open": True}},
}


def has_waiter() -> bool:
    return bool(CLIENT.info("clients")["blocked_clients"])


def behaves_like_the_built_in_backend() -> None:
    assert [cache.get_or_set("n", 41), cache.get_or_set("n", 0), cache.incr("n"), cache.get("n")] == [41, 41, 42, 42]
    assert [cache.get_or_set("none", lambda: None), cache.get_or_set("none", 1)] == [None, None]
    assert [cache.get_or_set("n", "other", version=2), cache.get("n", version=2)] == ["other", "other"]
    assert [cache.get_or_set("zero", 1, timeout=0), cache.has_key("zero")] == [1, False]
    cache.get_or_set("forever", 1, timeout=None)
    assert (CLIENT.ttl(cache.make_key("forever")), 280 < CLIENT.ttl(cache.make_key("none")) <= 300) == (-1, True)
    assert cache.get_or_set("raced", lambda: cache.set("raced", "set") or "computed") == "set"
    assert [cache.get_or_set("deleted", lambda: cache.delete("deleted") or "outdated"), cache.get("deleted")] == ["outdated", None]


def secret_is_required() -> None:
    for alias, key in (("empty", "production"), ("default", "")):
        with override_settings(SECRET_KEY=key):
            try:
                raise AssertionError(caches.create_connection(alias))
            except ImproperlyConfigured as error:
                message = str(error)
        assert message.endswith('set SECRET_KEY or OPTIONS["secret"]')


def secrets_separate_keys_tags_and_clear() -> None:
    staging = caches["staging"]
    CLIENT.set(":1:user", earlier := pickle.dumps("of 0.7.0"))
    assert [staging.get_or_set("user", "test", tags="users"), cache.get_or_set("user", "real", tags="users")] == ["test", "real"]
    assert (staging.invalidate_tags("users"), staging.get("user"), cache.get("user")) == (1, None, "real")
    staging.set_many(many := {f"k{number}": number for number in range(1100)})
    assert (staging.get_many(many) == many, cache.get_many(many), staging.get_many([])) == (True, {}, {})
    assert (staging.clear(), staging.get_many(many), cache.get("user"), CLIENT.get(":1:user")) == (True, {}, "real", earlier)


def value_without_its_signature_is_a_miss() -> None:
    key = cache.make_key("row")
    cache.set("other-row", "other")
    for plant in (
        lambda: CLIENT.set(key, b"cbuiltins\nexit\n(S'unpickled'\ntR."),
        lambda: CLIENT.set(key, 7, ex=100),
        lambda: CLIENT.set(key, b""),
        lambda: CLIENT.copy(cache.make_key("other-row"), key, replace=True),
    ):
        plant()
        assert (cache.get("row", "none"), cache.get_many(["row", "other-row"])) == ("none", {"other-row": "other"})
        assert ("row" in cache, asyncio.run(cache.aget("row")), asyncio.run(cache.aget_many(["row"]))) == (False, None, {})
        for change in (cache.incr, cache.incr_version):
            with suppress(ValueError):
                raise AssertionError(change("row"))
        assert (cache.add("row", "added"), cache.add("row", "again"), cache.get("row")) == (True, False, "added")
        for get_or_set in (cache.get_or_set, async_to_sync(cache.aget_or_set)):
            plant()
            assert (get_or_set("row", "new"), cache.get("row")) == ("new", "new")
        cache.delete("row")
        assert cache.get_or_set("row", lambda plant=plant: plant() and "computed") == "computed"
    CLIENT.delete(key), CLIENT.rpush(key, "a list")
    assert (cache.get("row"), cache.get_many(["row"]), cache.get_or_set("row", "new"), cache.get("row")) == (None, {}, "new", "new")


def increments_are_atomic() -> None:
    for alias in ("default", "json"):
        caches[alias].set("count", -50, 1000)
        with ThreadPoolExecutor(8) as pool:
            assert sorted(pool.map(lambda _, alias=alias: caches[alias].incr("count"), range(200))) == list(range(-49, 151))
        assert (caches[alias].decr("count", 50), 900 < CLIENT.ttl(cache.make_key("count")) <= 1000) == (100, True)


def clear_ends_a_running_computation() -> None:
    assert (cache.get_or_set("cleared", lambda: cache.clear() and "outdated"), cache.get("cleared")) == ("outdated", None)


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
    settings.configure(CACHES=CACHES, SECRET_KEY="production")
    cache.clear()
    behaves_like_the_built_in_backend()
    secret_is_required()
    secrets_separate_keys_tags_and_clear()
    value_without_its_signature_is_a_miss()
    increments_are_atomic()
    clear_ends_a_running_computation()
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
