"""Calls while the cache fails."""

import asyncio
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis
import redis.asyncio

from hypercache import cached, cached_batch
from tests.caching.support import Application, active_leases, commands, frozen
from tests.conftest import NodeProcess, free_port, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.process]


TIMEOUT_SECONDS = 1.0


def wait_for_waiters(function: Any, count: int) -> None:
    """Wait until this many calls have found that the cache fails."""
    wait_until(lambda: function.cache_stats().errors >= count)


def test_frozen_node_causes_one_computation_and_is_then_skipped(node: NodeProcess, client: redis.Redis, app: Application) -> None:
    calls, together = [], threading.Barrier(20)
    function = app.cached(app.connect(socket_timeout=TIMEOUT_SECONDS), ttl=60, lease=60)(lambda key: calls.append(key) or [key])
    with ThreadPoolExecutor(20) as pool, frozen(node):
        results = list(pool.map(lambda _: (together.wait(), function("a"))[1], range(20)))
        assert (results, calls, len(set(map(id, results)))) == ([["a"]] * 20, ["a"], 20)
        assert [function("b"), function("b"), calls] == [["b"], ["b"], ["a", "b", "b"]]
    wait_until(lambda: function("c") and client.exists(function.key("c")))


def test_calls_do_not_wait_for_a_skipped_node_and_neither_do_other_functions(
    node: NodeProcess, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = (app.cached(app.connect(socket_timeout=TIMEOUT_SECONDS), ttl=60)(lambda: 1) for _ in range(2))
    batch = app.cached_batch(app.connect(socket_timeout=TIMEOUT_SECONDS), ttl=60)(lambda ids: dict.fromkeys(ids))
    fetches, pack = [], {}
    for kind in (redis.Connection, redis.asyncio.Connection):
        pack[kind] = kind.send_packed_command

        def send(self: Any, *args: Any, kind: Any = kind, **kwargs: Any) -> Any:
            fetches.extend(part for part in args[0] if b"FETCH" in part)
            return pack[kind](self, *args, **kwargs)

        monkeypatch.setattr(kind, "send_packed_command", send)
    assert (first(), second(), batch([1])) == (1, 1, {1: None})
    with frozen(node):
        assert (first(), first(), second(), batch([1, 2])) == (1, 1, 1, {1: None, 2: None})
    assert len(fetches) == 4


@pytest.mark.parametrize("retries", [0, 100])
def test_lease_of_a_request_that_has_timed_out_is_ended(
    node: NodeProcess, client: redis.Redis, app: Application, retries: int
) -> None:
    function = app.cached(app.connect(socket_timeout=TIMEOUT_SECONDS, retries=retries), ttl=60, lease=60)(lambda key: key)
    function("connect")
    with ThreadPoolExecutor(1) as pool:
        with frozen(node):
            call = pool.submit(function, "lost")
            time.sleep(1.5 * TIMEOUT_SECONDS)
        assert call.result(20) == "lost"
    if retries:
        # The node does not run the request that was given up, so the retry gets the lease and fills the key.
        assert (client.exists(function.key("lost")), active_leases(client)) == (1, 0)
    else:
        wait_until(lambda: function("connect") and "pexpire" in commands(client) and not active_leases(client), 20)


def test_waiters_join_the_holder_of_the_lease_when_the_node_freezes(
    node: NodeProcess, client: redis.Redis, app: Application
) -> None:
    calls, finish = [], threading.Event()
    function = app.cached(app.connect(socket_timeout=TIMEOUT_SECONDS), ttl=60)(lambda: calls.append(1) or finish.wait())
    with ThreadPoolExecutor(8) as pool:
        futures = [pool.submit(function) for _ in range(8)]
        wait_until(lambda: calls and client.info("clients")["blocked_clients"])
        with frozen(node):
            wait_for_waiters(function, 7)
            finish.set()
            assert ([each.result() for each in futures], calls) == ([True] * 8, [1])


@pytest.mark.parametrize("by", ["arguments", "tag"])
def test_call_does_not_join_a_computation_that_its_process_has_invalidated(app: Application, by: str) -> None:
    database, has_read, finish = ["old"], threading.Event(), threading.Event()

    @app.cached(app.connect(port=free_port()), ttl=60, tags="t")
    def read() -> str:
        value = database[0]
        has_read.set()
        return value if value == "new" or finish.wait() else ""

    with ThreadPoolExecutor(2) as pool:
        early = pool.submit(read)
        has_read.wait()
        database[0] = "new"
        try:
            with pytest.raises(redis.ConnectionError):
                read.invalidate() if by == "arguments" else read.invalidate_tags("t")
            assert pool.submit(read).result(20) == "new"
        finally:
            finish.set()
    assert early.result() == "old"


def test_waiters_share_an_exception(app: Application) -> None:
    calls = []

    @app.cached(app.connect(port=free_port()), ttl=60)
    def report() -> str:
        calls.append(1)
        wait_for_waiters(report, 8)
        raise LookupError

    with ThreadPoolExecutor(8) as pool:
        futures = [pool.submit(report) for _ in range(8)]
    assert ([repr(each.exception()) for each in futures], calls) == (["LookupError()"] * 8, [1])


def test_cancelled_tasks_do_not_affect_the_others() -> None:
    async def main() -> None:
        calls, finish = [], asyncio.Event()

        @cached(redis.Redis(port=free_port(), retry=None), ttl=60, name="report")
        async def report() -> bool:
            calls.append(1)
            return await finish.wait()

        tasks = []
        for count in range(1, 5):
            tasks.append(asyncio.ensure_future(report()))
            while report.cache_stats().errors < count:
                await asyncio.sleep(0.01)
        for task in (tasks[1], tasks[0]):
            task.cancel()
            await asyncio.wait([task])
        finish.set()
        assert (await asyncio.wait_for(asyncio.gather(*tasks[2:]), 20), calls) == ([True, True], [1, 1])

    asyncio.run(main())


def test_recursion_does_not_join_itself(app: Application) -> None:
    calls = []
    function = app.cached(app.connect(port=free_port()), ttl=60, lease=60)(lambda: calls.append(1) or len(calls) == 3 or function())
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(function).result(20)


FAULTS = {
    "long tag": ({"tags": "x" * 300}, redis.ResponseError, "tag"),
    "tag function": ({"tags": lambda: 1 / 0}, ZeroDivisionError, "division"),
    "serializer": ({"serializer": json}, TypeError, "not JSON serializable"),
    "ttl function": ({"ttl": lambda result: "soon"}, TypeError, "ttl must be a number"),
    "password": ({"username": "nobody", "password": "wrong"}, redis.AuthenticationError, "invalid"),
    "permission": ({"username": "reader", "password": "secret"}, redis.exceptions.NoPermissionError, "permission"),
    "closed port": ({"port": 0}, redis.ConnectionError, "127.0.0.1"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_error_of_the_cache_is_logged_once_or_raised(
    client: redis.Redis, app: Application, fault: str, caplog: pytest.LogCaptureFixture
) -> None:
    client.execute_command("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@all", "-@write")
    options, error, text = FAULTS[fault]
    if fault in ("password", "permission", "closed port"):
        options = {"client": app.connect(**{name: value or free_port() for name, value in options.items()})}
    tolerant, strict = (app.cached(**{"ttl": 60} | options, fail_open=each)(lambda: {1}) for each in (True, False))
    assert (tolerant(), tolerant(), tolerant.cache_stats().errors) == ({1}, {1}, 2)
    assert [text in each.message for each in caplog.records if tolerant.key() in each.message] == [True]
    with pytest.raises(error, match=text):
        strict()
    assert (client.dbsize(), active_leases(client)) == (0, 0)


def test_warning_for_a_returned_coroutine_names_the_cause(client: redis.Redis, caplog: pytest.LogCaptureFixture) -> None:
    cached(client, ttl=60, name="wrapper")(lambda: asyncio.sleep(0))().close()
    assert "put @cached directly above the async def" in caplog.text


def test_waiters_share_a_result_that_cannot_be_stored(client: redis.Redis, app: Application) -> None:
    calls = []

    @app.cached(ttl=60, tags="x" * 300)
    def report() -> str:
        calls.append(1)
        wait_until(lambda: commands(client)["hypercache.fetch"] > 8)
        return "done"

    with ThreadPoolExecutor(8) as pool:
        assert (list(pool.map(lambda _: report(), range(8))), calls) == (["done"] * 8, [1])
    assert (report(), calls, active_leases(client)) == ("done", [1, 1], 0)


def test_client_factory_that_cannot_connect_is_tolerated() -> None:
    def connect() -> redis.RedisCluster:
        return redis.RedisCluster("127.0.0.1", free_port())

    assert cached(connect, ttl=60, name="f")(lambda: 1)() == 1
    assert cached_batch(connect, ttl=60, name="f")(lambda ids: {1: 2})([1, 3]) == {1: 2}
    with pytest.raises(redis.exceptions.RedisClusterException):
        cached(connect, ttl=60, name="f", fail_open=False)(lambda: 1)()


def test_probe_that_ends_with_its_event_loop_does_not_keep_the_breaker_open(node: NodeProcess, client: redis.Redis) -> None:
    own = threading.local()

    @cached(lambda: own.client, ttl=60, name="find")
    async def find(number: int) -> int:
        return number

    async def main(number: int) -> int:
        async with redis.asyncio.Redis(port=node.resp_port, socket_timeout=TIMEOUT_SECONDS, retry=None) as own.client:
            return await find(number)

    with frozen(node):
        assert asyncio.run(main(1)) == 1
    assert (asyncio.run(main(2)), client.exists(find.key(2))) == (2, 1)


def test_internal_error_of_the_client_is_tolerated_but_an_interruption_is_not(
    client: redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    class TimeLimitError(Exception):
        """Stands for what a signal handler raises."""

    errors = [TimeLimitError(), AttributeError("'NoneType' object has no attribute 'writelines'")]
    function, execute = cached(client, ttl=60, name="f")(lambda: 1), client.execute_command

    def fail(*args: Any, **options: Any) -> Any:
        if errors:
            raise errors.pop(0)
        return execute(*args, **options)

    monkeypatch.setattr(client, "execute_command", fail)
    with pytest.raises(TimeLimitError):
        function()
    assert (function(), function.cache_stats().errors) == (1, 1)
    wait_until(lambda: function() and client.exists(function.key()))
