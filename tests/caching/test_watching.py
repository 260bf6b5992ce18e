"""A function that is observed looks and works as before."""

from __future__ import annotations

import asyncio
import cProfile
import inspect
import marshal
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from types import FunctionType
from typing import TYPE_CHECKING, Any

import pytest

from hypercache import cached
from hypercache.caching.identity._watching import watching
from tests.caching.test_identity import wrapping

if TYPE_CHECKING:
    from collections.abc import Iterator

    import redis

    from tests.conftest import NodeProcess


def in_new_thread(work: Any) -> Any:
    results = []
    thread = threading.Thread(target=lambda: results.append(work()))
    thread.start()
    thread.join()
    return results[0]


@pytest.fixture(params=["same thread", "new thread", "executor", "queue"])
def observed(request: pytest.FixtureRequest, client: redis.Redis) -> Iterator[Any]:
    """Return a function that caches another above a decorator, which calls what ``prepare`` makes of it."""
    with ThreadPoolExecutor(1) as executor, ThreadPool(1) as pool:
        executor.submit(int).result()
        run = {
            "same thread": lambda work: work(),
            "new thread": in_new_thread,
            "executor": lambda work: executor.submit(work).result(),
            "queue": pool.apply,
        }[request.param]

        def decorate(function: Any, prepare: Any = lambda function: function) -> Any:
            wrap = wrapping(lambda f: lambda *args: run(lambda: prepare(f)(*args)))
            return cached(client, ttl=60, name="f", ignore="request")(wrap(function))

        yield decorate


def depth(request: str, levels: int, step: int = 1) -> int:
    return levels and step + depth(request, levels - 1)


def test_recursion_keeps_its_depth_and_its_hit(observed: Any) -> None:
    function, levels = observed(depth), sys.getrecursionlimit() - 200
    assert (function("r1", levels), function("r2", levels), function.cache_stats().hits) == (levels, levels, 1)


@pytest.mark.medium
@pytest.mark.usefixtures("client")
def test_recursion_with_a_raised_limit_does_not_crash(node: NodeProcess) -> None:
    program = f"""
import functools, sys, redis
from hypercache.caching import cached
{inspect.getsource(depth)}
sys.setrecursionlimit(200_000)
wrapper = functools.wraps(depth)(lambda *args: [depth][0](*args))
assert cached(redis.Redis(port={node.resp_port}), ttl=60)(wrapper)("r1", 100_000) == 100_000
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_code_can_be_marshalled(observed: Any) -> None:
    assert observed(depth, lambda f: FunctionType(marshal.loads(marshal.dumps(f.__code__)), globals(), None, (1,)))("r1", 3) == 3


def test_compiler_gets_the_code_of_the_function(observed: Any) -> None:
    assert observed(depth, lambda f: lambda *_: f.__code__.co_code)("r1", 3) == depth.__code__.co_code


@pytest.mark.parametrize("observed", ["same thread", "new thread", "executor"], indirect=True)
def test_code_is_not_replaced(observed: Any) -> None:
    seen = []
    observed(depth, lambda f: seen.append(f.__code__) or f)("r1", 3)
    assert seen == [depth.__code__]


def test_function_runs_without_a_profiler(observed: Any) -> None:
    function = observed(lambda request, user, page=1: sys.getprofile() is None)
    assert (function("r1", "ann"), function("r2", "bob"), sys.getprofile()) == (True, True, None)


def test_hot_reload_lasts(observed: Any) -> None:
    def reload(function: Any) -> Any:
        function.__code__ = (lambda request, user, page=1: "new").__code__
        return function

    function = observed(lambda request, user, page=1: "old", reload)
    assert (function("r1", "ann"), inspect.unwrap(function)("r2", "bob")) == ("new", "new")


def test_function_of_any_kind_is_observed_beside_a_profiler() -> None:
    held, seen = 7, []

    def plain(a: int, /, b: int = 2, *rest: int, c: int = 3, **more: int) -> Any:
        return a, b, rest, c, more, held

    async def coroutine(a: int, *, c: int = 3) -> Any:
        return a, c, held

    def generator(a: int) -> Any:
        yield a, held

    for function, run in ((plain, tuple), (coroutine, asyncio.run), (generator, list)):
        code, before = function.__code__, (inspect.signature(function), inspect.getsource(function), run(function(1)))
        with cProfile.Profile(), watching(function, lambda received, is_own: seen.append((received, is_own))):
            assert inspect.iscoroutinefunction(function) is (function is coroutine)
            assert (inspect.signature(function), inspect.getsource(function), run(function(1))) == before
            assert function.__code__ is code
    assert seen == [({"a": 1, "b": 2, "c": 3}, True), ({"a": 1, "c": 3}, True), ({"a": 1}, True)]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_process_has_the_code_of_a_watched_function() -> None:
    code = depth.__code__
    with cProfile.Profile(), watching(depth, lambda received, is_own: None):
        if (pid := os.fork()) == 0:
            os._exit(0 if depth.__code__ is code else 1)
    assert (os.waitpid(pid, 0)[1], depth.__code__) == (0, code)
