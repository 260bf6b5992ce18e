"""The decorator `cached` without a server: keys, arguments and introspection."""

import dataclasses
import inspect
import os
import pickle
import random
import re
import subprocess
import sys
import typing
from datetime import date, timedelta
from typing import Any

import pytest
import redis.asyncio

from hypercache import cached, invalidate_tags
from hypercache.caching import keys
from hypercache.caching.statistics import describe


@cached(ttl=1)
def lookup(value: Any, page: int = 1, **filters: Any) -> str:
    """Look it up."""
    return "found"


@dataclasses.dataclass
class Shop:
    name: str

    @cached(ttl=1)
    async def price(self, item: int = 0) -> int:
        return item


def test_key_does_not_depend_on_how_arguments_are_passed() -> None:
    assert lookup.key(1) == lookup.key(1, 1) == lookup.key(page=1, value=1) != lookup.key(1, 2)
    assert lookup.key(1).startswith(f"{__name__}.lookup:")


@pytest.mark.medium
def test_keys_are_equal_in_another_process_which_imports_no_reactor() -> None:
    program = (
        "import sys, hypercache, hypercache.caching.django\n"
        "print(hypercache.cached(ttl=1, name='f')(lambda value: 0).key({'a', 'b', 'c', 'd', 'e'}))\n"
        "assert 'twisted' not in sys.modules\n"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "1"}
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, env=environment).stdout
    assert output.strip() == cached(ttl=1, name="f")(lambda value: 0).key(set("edcba"))


def test_object_without_a_stable_identity_needs_key_or_ignore() -> None:
    def query(session: object, number: int = 1) -> None: ...

    with pytest.raises(TypeError, match="cannot derive a cache key from a object; use key= or ignore="):
        cached(ttl=1, name="f")(query).key(object())
    for function in (
        cached(ttl=1, name="f", ignore="session")(query),
        cached(ttl=1, name="f", key=lambda session, number: number)(query),
    ):
        assert function.key(object()) == function.key(object(), 1) != function.key(object(), 2)


def test_methods_bind_their_instance() -> None:
    assert Shop("a").price.key(1) == Shop.price.key(Shop("a"), 1) != Shop("b").price.key(1)
    assert list(inspect.signature(Shop("a").price).parameters) == ["item"]


def test_wrapper_looks_like_the_function() -> None:
    assert (lookup.__name__, lookup.__doc__, lookup.__module__) == ("lookup", "Look it up.", __name__)
    assert typing.get_type_hints(lookup) == {"value": Any, "page": int, "filters": Any, "return": str}
    assert [inspect.iscoroutinefunction(each) for each in (lookup, Shop.price, Shop("a").price)] == [False, True, True]
    assert pickle.loads(pickle.dumps(lookup)) is lookup
    assert pickle.loads(pickle.dumps(Shop("a").price)).key() == Shop("a").price.key()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"ttl": 0}, "ttl must be a positive number of seconds, not 0"),
        ({"ttl": float("nan")}, "ttl must be a positive"),
        ({"ttl": 1, "stale": timedelta(seconds=-1)}, "stale must be a non-negative"),
        ({"ttl": None, "stale": 1}, "stale requires a ttl"),
        ({"ttl": None, "stale_if_error": 1}, "stale_if_error requires a ttl"),
        ({"ttl": 1, "stale_if_error": True}, "stale_if_error must be a number of seconds"),
        ({"ttl": 1, "jitter": "0.1"}, "jitter must be a share of the ttl"),
        ({"ttl": 1, "background": True}, "background requires stale"),
        ({"ttl": 1, "jitter": 10}, "jitter must be a share of the ttl"),
        ({"ttl": 1, "local": True}, "local must be the number of results"),
        ({"ttl": 1, "local": -1}, "local must be the number of results"),
        ({"ttl": 1, "lease": 61}, "lease must be at most 60 seconds"),
        ({"ttl": 1, "tags": ["user:{user.id}"]}, "has no parameter 'user'"),
        ({"ttl": 1, "ignore": ["self"]}, "has no parameter 'self'"),
    ],
)
def test_invalid_arguments_are_refused_at_decoration(arguments: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        cached(**arguments)(lookup.__wrapped__)


def test_misuse_is_refused() -> None:
    with pytest.raises(TypeError, match="ttl must be a number of seconds or a timedelta, not '60'"):
        cached(ttl="60")  # type: ignore[arg-type]
    for name, value in (("client", redis.ConnectionPool()), ("key", "user:{id}"), ("serializer", "json"), ("secret", 7)):
        with pytest.raises(TypeError, match=f"{name} must"):
            cached(ttl=1, **{name: value})
    with pytest.raises(TypeError, match="is a generator"):
        cached(ttl=1, name="f")(lambda: (yield))
    with pytest.raises(ValueError, match="pass name="):
        cached(ttl=1)(lambda: 0)
    with pytest.raises(TypeError, match="needs a synchronous client"):
        cached(redis.asyncio.Redis(), ttl=1, name="f")(lambda: 0)()
    with pytest.raises(ValueError, match="at least one tag"):
        invalidate_tags()
    with pytest.raises(TypeError, match="a tag must be a str or bytes, not a list"):
        invalidate_tags(["a", "b"])  # type: ignore[call-overload]


def test_a_long_error_is_logged_with_its_start_and_its_cause() -> None:
    text = describe(redis.ConnectionError("No master found " + "<client> " * 500 + "invalid password"))
    assert re.fullmatch(r"ConnectionError: No master found .{,300} invalid password", text)


@pytest.mark.parametrize("options", [{}, {"ignore": ["a", "é"]}, {"key": lambda *args, **kwargs: (args, kwargs)}])
def test_precomputed_call_shapes_give_the_keys_of_the_general_binding(
    options: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def function(b: Any, /, a: Any, a1: Any = 1.0, *, é: Any = (), a_: Any = None) -> None: ...

    rng, calls = random.Random(1), []
    values = [None, True, 1, 1.0, -0.0, "%s é'", b"\xff", (1,), (), [1], {"a": 1}, date(2020, 1, 1)]
    for _ in range(500):
        count = rng.randint(1, 3)
        names = ["a"] * (count < 2) + rng.sample(["é", "a_"] + ["a1"] * (count < 3), rng.randint(0, 2))
        calls.append((rng.choices(values, k=count), {name: rng.choice(values) for name in rng.sample(names, len(names))}))

    def all_keys() -> list[str]:
        decorated = cached(ttl=1, name="f", **options)(function)
        for args, kwargs in [((), {}), ((1, 2), {"a": 1}), ((1, 2), {"other": 1}), ((1, 2, 3, 4), {})]:
            with pytest.raises(TypeError, match="argument"):
                decorated.key(*args, **kwargs)
        return [decorated.key(*args, **kwargs) for args, kwargs in calls]

    precomputed = all_keys()
    monkeypatch.setattr(keys, "CALL_SHAPES_MAX_COUNT", 0)
    assert precomputed == all_keys()
