"""`cached` with the decorators and the collections of real libraries. The argument is the URL of an empty server."""

from __future__ import annotations

import asyncio
import inspect
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from operator import neg
from types import SimpleNamespace
from typing import Any

import decorator
import deprecated
import django
import pybreaker
import redis
import tenacity
import wrapt
from asgiref.sync import sync_to_async
from django.conf import settings
from sortedcontainers import SortedDict

from hypercache.caching import cached

os.environ["HYPERCACHE_SECRET"] = "test"
client = redis.Redis.from_url(sys.argv[1])


@wrapt.decorator
def traced(wrapped: Any, instance: Any, args: Any, kwargs: Any) -> Any:
    return wrapped(*args, **kwargs)


@wrapt.decorator
def with_database(wrapped: Any, instance: Any, args: Any, kwargs: Any) -> Any:
    return wrapped("db", *args, **kwargs)


def as_coroutine(function: Any) -> Any:
    async def orders(request_id: Any, user: str, page: int = 1) -> Any:
        return function(request_id, user, page)

    return orders


PASSING: dict[str, Callable[[Any], Any]] = {
    "tenacity": tenacity.retry(stop=tenacity.stop_after_attempt(2)),
    "tenacity with asyncio": lambda function: tenacity.retry(stop=tenacity.stop_after_attempt(2))(as_coroutine(function)),
    "wrapt": traced,
    "wrapt.synchronized": wrapt.synchronized,
    "sync_to_async": sync_to_async,
    "pybreaker": pybreaker.CircuitBreaker(),
    "Deprecated": deprecated.deprecated(reason="old", action="ignore"),
    "decorator": decorator.decorator(lambda function, *args, **kwargs: function(*args, **kwargs)),
    "several": lambda function: traced(pybreaker.CircuitBreaker()(tenacity.retry(function))),
}


def call(function: Any, *args: Any, **kwargs: Any) -> Any:
    result = function(*args, **kwargs)
    return asyncio.run(asyncio.wait_for(result, None)) if inspect.isawaitable(result) else result


def check_passing_decorator(name: str, options: dict[str, Any]) -> None:
    runs = []

    def orders(request_id: Any, user: str, page: int = 1) -> Any:
        runs.append(request_id)
        return user, page

    function = cached(client, ttl=60, name=f"{name} {[*options]}", tags="user:{user}", supplied=(), **options)(
        PASSING[name](orders)
    )
    keys = [function.key("r1", "ann"), function.key("r2", "ann", 1), function.key(object(), user="ann")]
    assert len(set(keys)) == 1, name
    assert len({keys[0], function.key("r1", "bob"), function.key("r1", "ann", 2)}) == 3, name
    assert [call(function, each, "ann") for each in ("r1", "r2")] == [("ann", 1)] * 2, name
    assert (runs, call(function.invalidate_tags, "user:ann")) == (["r1"], 1), (name, runs)
    assert {call(function, "r3", "bob", page=1), call(function, "r4", "bob"), call(function, 5, "bob")} == {("bob", 1)}
    assert runs == ["r1", "r3"], (name, runs)


def check_supplying_decorator() -> None:
    @cached(client, ttl=60, name="orders", supplied="db")
    @tenacity.retry
    @with_database
    def orders(db: Any, user: Any = None) -> Any:
        return user

    assert [orders("ann"), orders("bob"), orders(user="bob"), orders.cache_stats().hits] == ["ann", "bob", "bob", 1]


def check_arguments() -> None:
    settings.configure()
    django.setup()
    from django.http import QueryDict
    from django.utils.safestring import mark_safe
    from rest_framework import serializers

    class User(serializers.Serializer):
        name = serializers.CharField()

    def values() -> list[Any]:
        return ["a", mark_safe("a"), QueryDict("a=1&a=2"), QueryDict("a=2"), QueryDict("a=2", mutable=True)]

    key = cached(ttl=1, name="echo")(lambda value: value).key
    keys = list(map(key, values()))
    assert (list(map(key, values())), len(set(keys))) == (keys, len(keys))
    for value in (User(SimpleNamespace(name="ann")).data, SortedDict(neg, {1: 1})):
        with suppress(TypeError):
            raise AssertionError(key(value))


if __name__ == "__main__":
    for library in PASSING:
        check_passing_decorator(library, {"ignore": "request_id"})
        check_passing_decorator(library, {"key": lambda request_id, user, page: (user, page)})
    check_supplying_decorator()
    check_arguments()
