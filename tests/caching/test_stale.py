"""Old results after errors and during refreshes, and the options for TTLs."""

import asyncio
import json
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
import redis
import redis.asyncio

from hypercache import cached
from hypercache.caching import fill, limits
from tests.caching.support import Application, active_leases, commands, server_tag, store, stored
from tests.conftest import NodeProcess, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.process]


class Source:
    """A function that returns its version, or raises while it is broken."""

    def __init__(self) -> None:
        self.runs = 0
        self.is_broken = False
        self.before: Any = lambda: None

    def read(self, number: int = 0) -> int:
        self.runs += 1
        self.before()
        if self.is_broken:
            raise LookupError
        return self.runs


@pytest.fixture
def source(monkeypatch: pytest.MonkeyPatch) -> Source:
    monkeypatch.setattr(fill, "REFRESH_RETRY_SECONDS", 600)
    return Source()


@pytest.mark.parametrize("stale", [0, 100])
def test_old_result_is_returned_only_if_the_function_raises(
    client: redis.Redis, app: Application, source: Source, stale: int
) -> None:
    function = app.cached(ttl=100, stale=stale, stale_if_error=300)(source.read)
    assert (function(), client.ttl(function.key()) in range(390 + stale, 401 + stale)) == (1, True)
    client.expire(function.key(), 300)
    assert function() == 2
    client.expire(function.key(), 300)
    source.is_broken = True
    assert [function(), function(), source.runs, active_leases(client)] == [2, 2, 3, 0]
    assert client.ttl(function.key()) <= 300
    client.pexpire(function.key(), 0)
    with pytest.raises(LookupError):
        function()


def test_function_is_tried_again_after_the_pause(
    client: redis.Redis, app: Application, source: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fill, "REFRESH_RETRY_SECONDS", 0.05)
    function = app.cached(ttl=100, stale_if_error=300)(source.read)
    function()
    client.expire(function.key(), 300)
    source.is_broken = True
    assert function() == 1
    source.is_broken = False
    wait_until(lambda: function() == 3)


@pytest.mark.parametrize("moment", ["before", "during", "after"])
@pytest.mark.parametrize("command", ["DEL {key}", "HYPERCACHE.TAG INVALIDATE {tag}"])
def test_invalidated_result_is_not_returned_after_an_error(
    client: redis.Redis, app: Application, source: Source, moment: str, command: str
) -> None:
    function = app.cached(ttl=100, stale_if_error=300, tags="t")(source.read)
    function()
    client.expire(function.key(), 300)
    source.is_broken = True

    def invalidate() -> None:
        client.execute_command(*command.format(key=function.key(), tag=server_tag("t")).split())

    if moment == "after":
        assert function() == 1
    source.before = invalidate if moment == "during" else invalidate() or source.before
    with pytest.raises(LookupError):
        function()


@pytest.mark.parametrize(("seconds_left", "expected"), [(350, 1), (250, 2)])
def test_others_get_a_stale_result_but_wait_instead_of_getting_an_expired_one(
    client: redis.Redis, app: Application, source: Source, seconds_left: int, expected: int
) -> None:
    function = app.cached(ttl=100, stale=100, stale_if_error=300)(source.read)
    function()
    client.expire(function.key(), seconds_left)
    with ThreadPoolExecutor(1) as pool:
        others = []

        def let_another_call() -> None:
            client.config_resetstat()
            others.append(pool.submit(function))
            wait_until(lambda: others[0].done() or commands(client).get("hypercache.fetch", 0) > 4)

        source.before = let_another_call
        assert (function(), others[0].result(), source.runs) == (2, expected, 2)


def test_background_refresh_returns_at_once_and_runs_once_in_the_callers_context(
    client: redis.Redis, app: Application, source: Source
) -> None:
    request, seen, finish = ContextVar[str]("request"), [], threading.Event()
    function = app.cached(ttl=100, stale=100, background=True, tags="t")(source.read)
    function()
    function.invalidate_tags("t", stale=100)
    source.before = lambda: (seen.append(request.get()), finish.wait(20))
    request.set("first")
    assert [function(), function(), function.cache_stats().stale] == [1, 1, 2]
    finish.set()
    wait_until(lambda: function() == 2)
    assert (seen, function.invalidate_tags("t")) == (["first"], 1)


def test_failed_background_refresh_is_logged_and_not_repeated_at_once(
    client: redis.Redis, app: Application, source: Source, caplog: pytest.LogCaptureFixture
) -> None:
    function = app.cached(ttl=100, stale=100, background=True)(source.read)
    function()
    client.expire(function.key(), 100)
    source.is_broken = True
    assert function() == 1
    wait_until(lambda: "has failed: LookupError" in caplog.text)
    assert (function(), active_leases(client), source.runs) == (1, 0, 2)


def test_background_refreshes_are_limited(client: redis.Redis, app: Application, source: Source) -> None:
    limit, finish = limits.REFRESH_TASKS_MAX_COUNT if app.is_async else limits.REFRESH_THREADS_MAX_COUNT, threading.Event()
    function = app.cached(ttl=100, stale=100, background=True, tags="t", lease=60)(source.read)
    old = [function(number) for number in range(limit + 3)]
    function.invalidate_tags("t", stale=100)
    source.before = finish.wait
    try:
        assert ([function(number) for number in range(limit + 3)], active_leases(client)) == (old, limit)
    finally:
        finish.set()
    wait_until(lambda: function(limit + 2) != old[-1] and not active_leases(client))


@pytest.mark.parametrize("ending", ["run", "close"])
@pytest.mark.parametrize("module", [redis, redis.asyncio])
def test_refresh_outlives_its_event_loop(node: NodeProcess, client: redis.Redis, module: Any, ending: str) -> None:
    own, request, finish = ContextVar[Any]("client"), ContextVar[int]("request"), threading.Event()

    @cached(own.get, ttl=100, stale=100, background=True, serializer=json, name="f", lease=60)
    async def version() -> int:
        while not finish.is_set():
            await asyncio.sleep(0.01)
        return request.get()

    async def main(number: int) -> int:
        request.set(number), own.set(connected := module.Redis(port=node.resp_port))
        try:
            return await version()
        finally:
            connected.close() if module is redis else await connected.aclose()

    def call(number: int) -> int:
        if ending == "run":
            return asyncio.run(main(number))
        with closing(asyncio.new_event_loop()) as loop:
            loop.set_exception_handler(lambda *_: None)  # the task is destroyed while it is pending
            return loop.run_until_complete(main(number))

    store(client, version.key(), b"0", ex=100)
    assert call(1) == 0
    if ending == "close":
        assert call(2) == 0
    finish.set()
    wait_until(lambda: stored(client, version.key()) == b"1" and not active_leases(client), 30)
    for thread in threading.enumerate():
        if thread.name == "hypercache-refresh":
            thread.join()


PROGRAM = """
import asyncio, json, sys, threading, redis
from hypercache.caching import cached

@cached(redis.Redis(port=int(sys.argv[1])), ttl=100, stale=100, background=True, serializer=json, name="f")
async def version():
    while not threading._SHUTTING_DOWN:
        await asyncio.sleep(0.01)
    await asyncio.sleep(0.01)
    return await asyncio.to_thread(int, "1")

print(asyncio.run(version()))
"""


def test_refresh_finishes_before_the_process_exits(node: NodeProcess, client: redis.Redis) -> None:
    store(client, key := cached(ttl=1, name="f")(lambda: 0).key(), b"0", ex=100)
    done = subprocess.run([sys.executable, "-c", PROGRAM, str(node.resp_port)], capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr, stored(client, key)) == ("0\n", "", b"1")


def test_caller_refreshes_if_the_function_needs_its_event_loop(client: redis.Redis, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fill, "REFRESH_RETRY_SECONDS", 0)

    @cached(client, ttl=100, stale=100, background=True, serializer=json, ignore="loop", name="version")
    async def version(loop: Any) -> int:
        await asyncio.sleep(0.01)
        assert loop is asyncio.get_running_loop()
        return 1

    async def main() -> int:
        return await version(asyncio.get_running_loop())

    store(client, version.key(None), b"0", ex=100)
    wait_until(lambda: asyncio.run(main()) == 1, 30)


@dataclass
class Query:
    filters: dict[str, int]


class Cursor:
    def __init__(self, filters: dict[str, int]) -> None:
        self.filters = filters

    def __cache_key__(self) -> object:
        return self.filters


@pytest.mark.parametrize("options", [{}, {"key": lambda ids, query, session: (ids, query)}], ids=["arguments", "key"])
@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize(
    "wrap", [lambda filters: filters, lambda filters: [Query(filters)], Cursor], ids=["dict", "nested", "object"]
)
def test_refresh_does_not_store_the_result_of_changed_arguments(
    client: redis.Redis, app: Application, wrap: Any, is_batch: bool, options: dict[str, Any]
) -> None:
    changed, filters, own_session = threading.Event(), {"page": 1}, [threading.Lock()]

    @(app.cached_batch if is_batch else app.cached)(ttl=100, stale=100, background=True, **{"ignore": "session"} | options)
    def search(ids: list[int], query: Any, session: Any) -> dict[int, int]:
        changed.wait(20)
        assert session is own_session
        query = query[0] if isinstance(query, list) else query
        return {0: getattr(query, "filters", query)["page"]}

    (key,) = search.keys([0], wrap(filters), None) if is_batch else [search.key([0], wrap(filters), None)]
    store(client, key, pickle.dumps("old"), ex=100)
    search([0], wrap(filters), own_session)
    filters["page"] += 1
    changed.set()
    wait_until(lambda: not active_leases(client))
    # Other objects than collections and dataclasses are not copied.
    assert pickle.loads(stored(client, key)) == ("old" if wrap is Cursor else 1 if is_batch else {0: 1})


def test_call_does_not_store_the_result_of_arguments_that_change_while_it_runs(client: redis.Redis, app: Application) -> None:
    started, changed, query = threading.Event(), threading.Event(), {"page": 1}

    @app.cached(ttl=100)
    def search(query: dict[str, int]) -> int:
        started.set()
        changed.wait(20)
        return query["page"]

    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(search, query)
        started.wait(20)
        query["page"] += 1
        changed.set()
    assert (result.result(), active_leases(client), search({"page": 1})) == (2, 0, 1)


def test_function_that_modifies_its_arguments_is_cached(app: Application) -> None:
    search = app.cached(ttl=100)(lambda query: query.pop("page"))
    assert ([search({"page": 1}) for _ in range(4)], search.cache_stats().hits) == ([1] * 4, 2)


def test_jitter_shortens_ttls_by_up_to_its_share(client: redis.Redis, source: Source) -> None:
    function = cached(client, ttl=100_000, stale=500_000, jitter=0.2, name="f", ignore="self")(source.read)
    ttls = sorted(function(number) and client.ttl(function.key(number)) - 500_000 for number in range(200))
    assert 79_000 < ttls[0] < 85_000 < 95_000 < ttls[-1] <= 100_000


def test_ttl_may_depend_on_the_result(client: redis.Redis, app: Application) -> None:
    ttls = {"short": 1000, "long": timedelta(seconds=5000), "forever": None, "never": 0, "past": -5}
    function = app.cached(ttl=ttls.get, stale=1000)(lambda kind: kind)
    store(client, function.key("never"), pickle.dumps("older"), ex=10)
    assert [function(kind) for kind in ttls] == list(ttls)
    assert [round(ttl, -3) or ttl for kind in ttls for ttl in [client.ttl(function.key(kind))]] == [2000, 6000, -1, -2, -2]
    assert (function.cache_stats().errors, active_leases(client)) == (0, 0)


def test_waiters_do_not_compute_an_uncached_result_one_after_the_other(
    client: redis.Redis, app: Application, source: Source
) -> None:
    function = app.cached(ttl=lambda result: 0)(source.read)
    source.before = lambda: wait_until(lambda: commands(client)["hypercache.fetch"] > 20)
    with ThreadPoolExecutor(20) as pool:
        list(pool.map(lambda _: function(), range(20)))
    runs = source.runs
    assert (runs < 10, function()) == (True, runs + 1)
