"""The decorator `cached` with redis-py and a real node."""

import asyncio
import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from functools import wraps
from types import SimpleNamespace
from typing import Any

import pytest
import redis
import redis.asyncio

from hypercache import cached, cached_batch, invalidate_tags
from hypercache.caching import fill
from tests.caching.support import Application, active_leases, commands, copy_locally, store, stored
from tests.conftest import PATIENCE_SECONDS, NodeProcess, free_port, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.process]


def connect(module: Any, node: NodeProcess, kind: str) -> Any:
    if kind == "cluster":
        return module.RedisCluster(host="127.0.0.1", port=node.cluster_clients_port)
    return module.Redis(port=node.resp_port, protocol=3 if kind == "resp3" else 2, decode_responses=kind != "resp2")


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize("kind", ["resp2", "resp3", "decoding", "cluster"])
def test_results_are_cached_and_invalidated(node: NodeProcess, kind: str) -> None:
    calls = []
    with closing(connect(redis, node, kind)) as client:

        @cached(client, ttl=timedelta(minutes=1), stale=30, tags=["all", "user:{number}"], name="find")
        def find(number: int) -> bytes | None:
            calls.append(number)
            return b"\xff" if number else None

        assert [find(0), find(1), find(0), find(number=1), calls] == [None, b"\xff", None, b"\xff", [0, 1]]
        assert 60_000 < client.pttl(find.key(1)) <= 90_000
        assert [find.invalidate(0), find.invalidate(0), find.invalidate_tags("user:1")] == [True, False, 1]
        assert [find(0), find(1), calls] == [None, b"\xff", [0, 1, 0, 1]]
        assert invalidate_tags("all", client=client) == 2


@pytest.mark.parametrize("kind", ["resp2", "resp3", "cluster", "default"])
def test_concurrent_tasks_compute_once(node: NodeProcess, client: redis.Redis, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HYPERCACHE_URL", f"redis://{node.resp}")
    calls = []

    async def main() -> None:
        own = None if kind == "default" else connect(redis.asyncio, node, kind)

        @cached(own, ttl=60, tags=lambda number: f"n:{number}", serializer=json, name="square")
        async def square(number: int) -> int:
            calls.append(number)
            while not client.info("clients")["blocked_clients"]:
                await asyncio.sleep(0.01)
            return number * number

        # More tasks than the client's pool has connections.
        assert await asyncio.wait_for(asyncio.gather(*[square(3) for _ in range(150)]), PATIENCE_SECONDS) == [9] * 150
        assert (calls, stored(client, square.key(3))) == ([3], b"9")
        assert [await square.invalidate_tags("n:3"), await square.invalidate(3)] == [1, False]
        if own is not None:
            assert await invalidate_tags("n:3", client=own) == 0
            await own.aclose()

    asyncio.run(main())


def test_threads_wait_on_one_connection_and_take_over_after_an_interruption(client: redis.Redis) -> None:
    calls = []

    @cached(client, ttl=60, name="report")
    def report() -> str:
        calls.append(threading.get_ident())
        wait_until(lambda: client.info("clients")["blocked_clients"] == 1, what="a waiter")
        if len(calls) == 1:
            raise SystemExit
        return "done"

    with ThreadPoolExecutor(8) as pool:
        futures = [pool.submit(report) for _ in range(8)]
    assert sorted(repr(each.exception() or each.result()) for each in futures) == [*["'done'"] * 7, "SystemExit()"]
    assert len(calls) == 2


@pytest.mark.parametrize("scarce", ["threads", "connections", "single connection"])
def test_waiting_tasks_leave_threads_and_connections_to_other_calls(
    node: NodeProcess, client: redis.Redis, scarce: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fill, "CACHED_BLOCK_SECONDS", 60)

    async def main() -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2))
        module: Any = redis if scarce == "threads" else redis.asyncio
        options = {"connections": {"max_connections": 4}, "single connection": {"single_connection_client": True}}.get(scarce, {})
        own = module.Redis(port=node.resp_port, socket_timeout=None, **options)

        @cached(own, ttl=60, serializer=json, name="find")
        async def find(number: int) -> int:
            return number

        for number in range(8):
            client.execute_command("HYPERCACHE.FETCH", find.key(number), 60_000)
        client.config_resetstat()
        waiters = asyncio.gather(*map(find, range(8)))
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                while client.info("commandstats").get("cmdstat_hypercache.fetch", {}).get("calls", 0) <= 8:
                    await asyncio.sleep(0.01)
                assert await find(8) == 8
        finally:
            for number in range(8):
                store(client, find.key(number), b"%d" % -number)
        assert await waiters == [-number for number in range(8)]
        own.close() if scarce == "threads" else await own.aclose()

    asyncio.run(main())


def test_stop_iteration_reaches_the_caller(client: redis.Redis) -> None:
    with pytest.raises(StopIteration):
        cached(client, ttl=60, name="f")(lambda: next(iter(())))()
    assert active_leases(client) == 0


def test_stale_result_is_served_while_one_caller_recomputes(client: redis.Redis) -> None:
    seen = []

    @cached(client, ttl=60, stale=60, tags="t", name="version")
    def version() -> int:
        seen.append(version() if seen else None)
        return len(seen)

    assert version() == 1
    assert version.invalidate_tags("t", stale=60) == 1
    assert [version(), version(), seen] == [2, 2, [None, 1]]


@pytest.mark.parametrize("by", ["arguments", "tag"])
def test_result_that_was_invalidated_while_it_was_computed_is_not_stored(client: redis.Redis, by: str) -> None:
    @cached(client, ttl=None, tags="t", name="read")
    def read() -> str:
        read.invalidate() if by == "arguments" else read.invalidate_tags("t")
        return "outdated"

    assert (read(), client.exists(read.key()), active_leases(client)) == ("outdated", 0, 0)


@pytest.mark.parametrize("moment", ["fetching", "computing"])
def test_cancellation_releases_the_lease(node: NodeProcess, client: redis.Redis, moment: str) -> None:
    async def main() -> None:
        async with redis.asyncio.Redis(port=node.resp_port) as own:
            computing = asyncio.Event()

            @cached(own, ttl=60, lease=60, name="slow")
            async def slow() -> None:
                computing.set()
                await asyncio.Future()

            released = client.info("stats")["fill_leases_released"]
            task = asyncio.ensure_future(slow())
            await (computing.wait() if moment == "computing" else asyncio.sleep(0))
            task.cancel()
            await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
            assert (task.cancelled(), client.info("stats")["fill_leases_released"]) == (True, released + 1)

    asyncio.run(main())


def test_undecodable_value_is_recomputed(client: redis.Redis) -> None:
    function = cached(client, ttl=60, name="f", serializer=json)(lambda: 1)
    store(client, function.key(), b"garbage")
    assert (function(), stored(client, function.key())) == (1, b"1")


def test_caller_stops_waiting_for_a_lease_that_does_not_end(client: redis.Redis) -> None:
    function = cached(client, ttl=60, lease=0.1, name="f")(lambda: 1)
    client.execute_command("HYPERCACHE.FETCH", function.key(), 60_000)
    assert (function(), client.exists(function.key())) == (1, 0)


def test_recursive_call_for_the_same_key_does_not_wait_for_itself(client: redis.Redis, app: Application) -> None:
    depths = []

    @app.cached(ttl=60, lease=60)
    def walk() -> int:
        depths.append(len(depths))
        return walk() + 1 if len(depths) < 3 else 0

    assert (walk(), walk(), depths) == (2, 2, [0, 1, 2])
    assert "cmdstat_hypercache.release" not in client.info("commandstats")


def test_hit_is_one_command(client: redis.Redis, app: Application) -> None:
    function = app.cached(ttl=60, stale=60, stale_if_error=60, tags="t")(lambda: 1)
    function()
    client.config_resetstat()
    assert (function(), commands(client)) == (1, {"hypercache.fetch": 1})


def test_several_event_loops_share_a_computation_through_the_server(node: NodeProcess, client: redis.Redis) -> None:
    calls, own = [], threading.local()

    @cached(lambda: own.client, ttl=60, name="report")
    async def report() -> str:
        calls.append(1)
        await asyncio.to_thread(wait_until, lambda: client.info("clients")["blocked_clients"] == 3)
        return "done"

    async def main() -> list[str]:
        async with redis.asyncio.Redis(port=node.resp_port) as own.client:
            return await asyncio.gather(report(), report())

    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(lambda _: asyncio.run(main()), range(3))) == [["done"] * 2] * 3
    assert calls == [1]


def test_sentinel_url_in_the_environment(node: NodeProcess, client: redis.Redis, monkeypatch: pytest.MonkeyPatch) -> None:
    client.acl_setuser("app", enabled=True, passwords=["+p@ss/w,rd"], commands=["+@all"], keys=["*"])
    url = f"redis+sentinel://app:p%40ss%2Fw%2Crd@127.0.0.1:{free_port()},{node.resp}/mymaster/3?client_name=by-url"
    monkeypatch.setenv("HYPERCACHE_URL", url)
    function = cached(ttl=60, name="f", tags="t", fail_open=False)(lambda: 1)
    with redis.Redis(port=node.resp_port, db=3) as third:
        assert (function(), third.exists(function.key()), invalidate_tags("t")) == (1, 1, 1)
    assert {each["user"] for each in client.client_list() if each["name"] == "by-url"} == {"app"}


@pytest.mark.parametrize("rest", ["", "one:port/mymaster", "one,,two/mymaster", "one/0", "one/mymaster/zero"])
def test_malformed_sentinel_url_is_refused_without_its_password(rest: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HYPERCACHE_URL", f"redis+sentinel://:secret@{rest}")
    with pytest.raises(ValueError, match=r"^a Sentinel URL must have the form \S+$") as caught:
        cached(ttl=60, name="f")(lambda: 1)()
    assert "secret" not in str(caught.value)


class Users:
    @classmethod
    @cached(ttl=60)
    def name(cls, id: int, language: str = "en") -> str:  # noqa: A002
        return cls.__name__

    @classmethod
    @cached_batch(ttl=60)
    async def names(cls, ids: list[int], language: str = "en") -> dict[int, str]:
        return dict.fromkeys(ids, cls.__name__)

    @staticmethod
    @cached(ttl=60)
    def rate(currency: str) -> int:
        return 1


class Admins(Users): ...


def test_class_and_static_methods_are_invalidated(node: NodeProcess, client: redis.Redis, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HYPERCACHE_URL", f"redis://{node.resp}")
    assert (Users.name(7, "de"), Admins.name(7, "de"), Users().rate("EUR")) == ("Users", "Admins", 1)
    assert (Users.name.invalidate(7, "de"), Admins().name.invalidate(7, "de"), Users.rate.invalidate("EUR")) == (True,) * 3
    assert (asyncio.run(Admins.names([7], "de")), asyncio.run(Admins.names.invalidate([7], "de"))) == ({7: "Admins"}, 1)
    assert client.dbsize() == 0


def test_invalidation_finds_each_spelling_of_a_call_through_an_obscure_wrapper(client: redis.Redis) -> None:
    def name(number: int, language: str = "en") -> None: ...

    function = cached(client, ttl=60, name="f")(wraps(name)(lambda *args, **kwargs: name(*list(args), **kwargs)))
    function(7), function(7, "en"), function(number=7), function(7, language="en"), function(language="en", number=7), function(8)
    assert (function.invalidate(7), client.keys()) == (True, [function.key(8).encode()])


class Extension:
    """Forwards to a client that is bound later, as the extensions of Flask do."""

    target: Any = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self.target, name)


class LocalProxy(Extension):
    """Like Werkzeug's, it is callable, raises while it is unbound, and has the class of its target."""

    def __getattr__(self, name: str) -> Any:
        if self.target is None:
            raise RuntimeError("working outside of an application context")
        return getattr(self.target, name)

    def __call__(self) -> Any:
        return self.target()

    __class__ = property(lambda self: self.__getattr__("__class__"))  # type: ignore[assignment]


@pytest.mark.parametrize("kind", [Extension, LocalProxy])
def test_client_and_serializer_may_be_bound_after_decoration(client: redis.Redis, app: Application, kind: Any) -> None:
    lazy, serializer, runs = kind(), kind(), itertools.count()
    function = app.cached(lazy, ttl=60, serializer=serializer, local=10, fail_open=False)(lambda: next(runs))
    batch = app.cached_batch(lazy, ttl=60, fail_open=False)(lambda ids: dict.fromkeys(ids))
    lazy.target, serializer.target = app.connect(), json
    copy_locally(function)
    assert (function(), batch([1]), client.dbsize()) == (0, {1: None}, 2)
    lazy.target = app.connect(db=1)
    assert (function(), function.invalidate(), client.dbsize()) == (1, True, 2)


def test_result_is_not_stored_if_the_arguments_change_before_the_function_runs(
    client: redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    @cached(client, ttl=60, name="search")
    async def search(query: dict[str, int]) -> int:
        return query["page"]

    query, execute = {"page": 1}, client.execute_command

    def change_and_execute(*args: Any, **options: Any) -> Any:
        query["page"] = 2
        return execute(*args, **options)

    async def main() -> list[int]:
        return [await search(query), await search({"page": 1})]

    monkeypatch.setattr(client, "execute_command", change_and_execute)
    assert asyncio.run(main()) == [2, 1]


def test_caller_gets_the_iterator_that_the_serializer_has_consumed(client: redis.Redis, app: Application) -> None:
    serializer = SimpleNamespace(dumps=lambda value: json.dumps(list(value)), loads=lambda data: iter(json.loads(data)))
    function = app.cached(ttl=60, serializer=serializer)(lambda: iter([1]))
    assert [list(function()), list(function())] == [[1], [1]]


def test_a_cluster_client_invalidates_tags_at_a_node_that_has_answered_a_ping(node: NodeProcess) -> None:
    def with_two_nodes(client: Any) -> Any:
        client.get_nodes = lambda get_nodes=client.get_nodes: get_nodes() * 2
        return client

    async def invalidate() -> int:
        async with connect(redis.asyncio, node, "cluster") as client:
            return await invalidate_tags("t", client=with_two_nodes(client))

    with closing(connect(redis, node, "cluster")) as client:
        assert invalidate_tags("t", client=with_two_nodes(client)) == asyncio.run(invalidate()) == 0
