"""The decorator `cached_batch`."""

import asyncio
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis
import redis.asyncio

from hypercache import cached_batch
from tests.caching.support import Application, active_leases, commands, copy_locally, store, stored
from tests.conftest import free_port, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.process]


def squares(app: Application, calls: list[Any], client: Any = None, **options: Any) -> Any:
    @app.cached_batch(client, **{"ttl": 600} | options)
    def function(numbers: list[int], factor: int = 1) -> dict[int, int]:
        calls.append(numbers)
        return {number: number * number * factor for number in [*numbers, 99] if number >= 0}

    return function


@pytest.mark.parametrize("options", [{}, {"protocol": 3, "decode_responses": True}, {"kind": "RedisCluster"}], ids=str)
def test_function_gets_only_the_missing_ids(app: Application, options: dict[str, Any]) -> None:
    calls: list[Any] = []
    function = squares(app, calls, app.connect(**options), tags="number:{numbers}", fail_open=False)
    assert function([2, 1, -1]) == {2: 4, 1: 1}
    assert list(function(numbers=iter([3, 1, 3, -1, 2, 4])).items()) == [(3, 9), (1, 1), (2, 4), (4, 16)]
    assert (function([]), function({1}, 10)) == ({}, {1: 10})
    assert (function.invalidate([1, -1, 7]), function.invalidate([]), function.invalidate_tags("number:4")) == (2, 0, 1)
    assert function([1, 2, 3, 4, -1]) == {1: 1, 2: 4, 3: 9, 4: 16}
    assert calls == [[2, 1, -1], [3, 4], [1], [1, 4, -1]]


def test_hits_take_one_round_trip(client: redis.Redis, app: Application, monkeypatch: pytest.MonkeyPatch) -> None:
    function = squares(app, [])
    expected, writes = function(range(50)), []
    kind = redis.asyncio.Connection if app.is_async else redis.Connection
    send = kind.send_packed_command
    monkeypatch.setattr(kind, "send_packed_command", lambda *args, **kwargs: writes.append(1) or send(*args, **kwargs))
    assert (function(range(50)), writes) == (expected, [1])


def test_overlapping_batches_compute_each_id_once_and_do_not_deadlock(client: redis.Redis, app: Application) -> None:
    calls: list[Any] = []
    function = squares(app, calls, serializer=json, lease=60)
    held = function.keys([1, 2])
    tokens = [client.execute_command("HYPERCACHE.FETCH", key, 60_000)[2] for key in held]
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(function, [1, 2, 3])
        # The other holder needs this call's id before it stores one of its own, and gives up the other.
        wait_until(lambda: stored(client, function.keys([3])[0]) == b"9" and client.info("clients")["blocked_clients"], 20)
        client.execute_command("HYPERCACHE.RELEASE", held[1], tokens[1])
        store(client, held[0], b"-1")
        assert (call.result(), calls) == ({1: -1, 2: 4, 3: 9}, [[3], [2]])


def test_id_that_is_invalidated_during_the_call_is_not_stored(client: redis.Redis, app: Application) -> None:
    function = app.cached_batch(ttl=60)(lambda ids: dict.fromkeys(ids, function.invalidate([1])))
    assert (function([1, 2]), [client.exists(key) for key in function.keys([1, 2])]) == ({1: 0, 2: 0}, [0, 1])


def test_exception_and_wrong_result_release_all_leases(client: redis.Redis, app: Application) -> None:
    with pytest.raises(ZeroDivisionError):
        app.cached_batch(ttl=60)(lambda ids: 1 / 0)([1, 2])
    with pytest.raises(TypeError, match="must return a mapping from id to result, not a list"):
        app.cached_batch(ttl=60)(lambda ids: ids)([1, 2])
    assert active_leases(client) == 0


def test_cancellation_during_the_fetch_releases_all_leases(client: redis.Redis) -> None:
    @cached_batch(client, ttl=60, lease=60, name="never")
    async def never(ids: list[int]) -> Any:
        await asyncio.Future()

    async def main() -> None:
        task = asyncio.ensure_future(never([1, 2, 3]))
        await asyncio.sleep(0)
        task.cancel()
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(others)

    asyncio.run(main())
    assert commands(client) == {"hypercache.fetch": 3, "hypercache.release": 3}


def test_one_unreadable_or_unstorable_id_does_not_affect_the_others(client: redis.Redis, app: Application) -> None:
    calls: list[Any] = []
    function = squares(app, calls, tags=lambda numbers, factor: "x" * 100 * numbers)
    client.set(function.keys([1])[0], "garbage")
    assert [function([1, 2, 3]), function([1, 2, 3]), calls] == [{1: 1, 2: 4, 3: 9}] * 2 + [[[1, 2, 3], [3]]]


def test_stale_ids_are_refreshed_together_in_the_background(client: redis.Redis, app: Application) -> None:
    calls: list[Any] = []
    function = squares(app, calls, stale=100, background=True, serializer=json)
    for key in function.keys([1, 2]):
        store(client, key, b"0", ex=100)
    assert function([1, 2, 3]) == {1: 0, 2: 0, 3: 9}
    wait_until(lambda: function([1, 2, 3]) == {1: 1, 2: 4, 3: 9})
    assert sorted(calls) == [[1, 2], [3]]


def test_old_results_replace_an_exception_only_if_every_id_has_one(client: redis.Redis, app: Application) -> None:
    function = app.cached_batch(ttl=100, stale_if_error=100, serializer=json)(lambda ids: 1 / 0)
    for key in function.keys([1, 2, 3]):
        store(client, key, b"0", ex=100)
    assert function([1, 2]) == {1: 0, 2: 0}
    with pytest.raises(ZeroDivisionError):
        function([3, 4])


def test_local_tier_serves_present_and_absent_ids(app: Application) -> None:
    calls: list[Any] = []
    function = squares(app, calls, local=10)
    for number in (2, -1):
        copy_locally(function, [number])
    before = function.cache_stats().local_hits
    assert (function([2, -1, 3]), function.cache_stats().local_hits - before, calls) == ({2: 4, 3: 9}, 2, [[2], [-1], [3]])


def test_ids_may_be_any_parameter_of_a_method(client: redis.Redis) -> None:
    class Shop:
        @cached_batch(client, ttl=60, ignore="self", name="first")
        def first(self, ids: list[int]) -> dict[int, Any]:
            return dict.fromkeys(ids, "first")

        @cached_batch(client, ttl=60, ids="skus", key=lambda self, currency, *, skus: (currency, skus), name="named")
        def named(self, currency: str, *, skus: list[str]) -> dict[str, str]:
            return {sku: sku + currency for sku in skus}

    assert (Shop().first([1]), Shop().first.invalidate([1])) == ({1: "first"}, 1)
    assert (Shop().named("€", skus=["a", "b"]), Shop().named("$", skus=["a"])) == ({"a": "a€", "b": "b€"}, {"a": "a$"})
    with pytest.raises(TypeError, match="skus must be a list of ids, not a str"):
        Shop().named("€", skus="ab")
    with pytest.raises(ValueError, match="no parameter 'keys' that takes a list"):
        cached_batch(ttl=60, ids="keys", name="f")(lambda ids: {})
    with pytest.raises(ValueError, match="cannot ignore 'session'"):
        cached_batch(ttl=60, ignore="session", name="f")(lambda session, ids: {})


def test_ids_that_the_function_has_converted_are_not_cached_as_absent(client: redis.Redis, app: Application) -> None:
    function = app.cached_batch(ttl=60)(lambda ids: {7: 0} | {int(each): 0 for each in ids if each})
    assert function([0, 1]) == {1: 0}
    with pytest.raises(TypeError, match="has returned the id 2 instead of '2'"):
        function(["2"])
    assert client.dbsize() == 2


def test_overlapping_batches_share_their_computations_during_an_outage(app: Application) -> None:
    calls, finish = [], threading.Event()

    @app.cached_batch(app.connect(port=free_port()), ttl=60)
    def function(ids: list[int]) -> dict[int, int]:
        calls.append(ids)
        finish.wait() if len(calls) == 1 else finish.set()
        return {each: -each for each in ids if each}

    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(function, [0, 1, 2])
        wait_until(lambda: calls)
        assert (function([3, 2, 1, 0]), first.result(), calls) == ({3: -3, 2: -2, 1: -1}, {1: -1, 2: -2}, [[0, 1, 2], [3]])
