"""`cached` with the decorators and the collections of real libraries. The argument is the URL of an empty server."""

from __future__ import annotations

import asyncio
import inspect
import subprocess
import sys
import tempfile
from collections.abc import Callable
from operator import neg
from pathlib import Path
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
from sortedcontainers import SortedDict, SortedSet

from hypercache.caching import cached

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

    function = cached(client, ttl=60, name=f"{name} {[*options]}", tags="user:{user}", **options)(PASSING[name](orders))
    keys = [function.key("r1", "ann"), function.key("r2", "ann", 1), function.key(object(), user="ann")]
    assert len(set(keys)) == 1, name
    assert len({keys[0], function.key("r1", "bob"), function.key("r1", "ann", 2)}) == 3, name
    assert [call(function, each, "ann") for each in ("r1", "r2")] == [("ann", 1)] * 2, name
    assert (runs, call(function.invalidate_tags, "user:ann")) == (["r1"], 1), (name, runs)
    if name.startswith(("tenacity", "pybreaker")):
        assert {call(function, "r3", "bob", page=1), call(function, "r4", "bob"), call(function, 5, "bob")} == {("bob", 1)}
        assert runs == ["r1", "r3"], (name, runs)


def check_supplying_decorator() -> None:
    @cached(client, ttl=60, ignore="db")
    @tenacity.retry
    @with_database
    def orders(db: Any, user: Any = None) -> Any:
        return user

    assert [orders("ann"), orders("bob"), orders(user="bob"), orders.cache_stats().hits] == ["ann", "bob", "bob", 1]


def check_unseen_supplying_decorator() -> None:
    @cached(client, ttl=60, ignore="db")
    @sync_to_async
    @wrapt.decorator(lambda wrapped, instance, args, kwargs: tenacity.Retrying()(wrapped, "db", *args, **kwargs))
    def invoices(db: Any, user: Any = None) -> Any:
        return user

    assert [*(call(invoices, each) for each in ("ann", "bob", "ann")), invoices.cache_stats().hits] == ["ann", "bob", "ann", 1]


def check_django_settings() -> None:
    program = """
import os, sys, django, redis
from django.conf import settings
from hypercache.caching import cached
os.environ["DJANGO_SETTINGS_MODULE"], runs = "local_settings", []
if sys.argv[2] == "setup":
    django.setup()

@cached(redis.Redis.from_url(sys.argv[1]), ttl=60)
def owner():
    runs.append(1)
    return settings.OWNER

print(owner(), len(runs), end="")
"""

    def deploy(owner: str, start: str = "setup") -> str:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "main.py").write_text(program)
            Path(directory, "local_settings.py").write_text(f"BASE_DIR, OWNER = __file__, {owner!r}")
            return subprocess.check_output([sys.executable, Path(directory, "main.py"), sys.argv[1], start], text=True)

    assert list(map(deploy, ("shop", "shop", "billing"))) == ["shop 1", "shop 0", "billing 1"]
    assert [deploy(each, "lazily") for each in ("shop", "billing")] == ["shop 1", "billing 1"]


def check_arguments() -> None:
    settings.configure()
    django.setup()
    from rest_framework import relations, serializers

    class User(serializers.Serializer):
        name = serializers.CharField()

    class Prices(SortedDict): ...

    def values() -> list[Any]:
        ann, bob, own = SimpleNamespace(name="ann"), SimpleNamespace(name="bob"), Prices(a=1)
        own.owner = ann
        invalid = User(data={})
        invalid.is_valid()
        return [
            *(User(ann).data, User(bob).data, User([ann], many=True).data, User([ann, bob], many=True).data, invalid.errors),
            *(SortedDict({1: 1}), SortedDict({1: 2}), SortedDict(neg, {1: 1}), SortedDict(lambda each: -each, {1: 1})),
            *(SortedDict(lambda each: each, {1: 1}), SortedSet([1]), SortedSet([1], key=neg), Prices(a=1), own),
            relations.Hyperlink("/users/1", ann),
        ]

    key = cached(ttl=1, name="echo")(lambda value: value).key
    keys = list(map(key, values()))
    assert (list(map(key, values())), len(set(keys))) == (keys, len(keys))


if __name__ == "__main__":
    for library in PASSING:
        check_passing_decorator(library, {"ignore": "request_id"})
        check_passing_decorator(library, {"key": lambda request_id, user, page: (user, page)})
    check_supplying_decorator()
    check_unseen_supplying_decorator()
    check_django_settings()
    check_arguments()
