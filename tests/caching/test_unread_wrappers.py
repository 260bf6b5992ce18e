"""What unread code does with the arguments is observed. It never causes a wrong result, and costs no hit if it passes them on."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import logging
import marshal
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache, partial, update_wrapper, wraps
from itertools import cycle, product
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from hypercache import cached, cached_batch
from tests.caching.support import active_leases, commands
from tests.caching.test_identity import HIDDEN, OBSCURE, PASSING_ON, Proxy, Supplying, history, passing, wrapping
from tests.conftest import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

    import redis


def with_db(function: Any, *args: Any) -> Any:
    return function("db", *args)


class Pool:
    run = staticmethod(with_db)
    found = property(lambda self: with_db)

    def bind(self, function: Any) -> Any:
        return partial(function, "db")


class Slotted:
    __slots__ = ("run",)

    def __init__(self, run: Any) -> None:
        self.run = run


class Inheriting(Supplying):
    def __call__(self, /, *args: Any) -> Any:
        return super().__call__(*args)


class WithProperty(Supplying):
    bound = property(lambda self: partial(self.function, "db"))

    def __call__(self, /, *args: Any) -> Any:
        return self.function(*args) if len(args) > 2 else self.bound(*args)


def compiled(function: Any) -> Any:
    call = staticmethod(partial(lambda *args: function("db", *args)))
    return update_wrapper(type("Compiled", (), {"__call__": call})(), function)


def in_context(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any) -> Any:
        with contextlib.nullcontext(POOL) as pool:
            return pool.run(function, *args)

    return wrapper


def with_local_function(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any) -> Any:
        def attempt(*args: Any) -> Any:
            return function(*args)

        return Pool().run(attempt, *args)

    return wrapper


POOL, SLOTTED, EXECUTOR = Pool(), Slotted(with_db), ThreadPoolExecutor(1)
DECORATED, MEMOIZED, PARTIAL = passing(with_db), lru_cache(with_db), partial(with_db)
UNREAD = {
    "result of a call": wrapping(lambda f: lambda *args: Pool().run(f, *args)),
    "context manager": in_context,
    "property": wrapping(lambda f: lambda *args: POOL.found(f, *args)),
    "own property": WithProperty,
    "slot": wrapping(lambda f: lambda *args: SLOTTED.run(f, *args)),
    "super": Inheriting,
    "decorated helper": wrapping(lambda f: lambda *args: DECORATED(f, *args)),
    "executor": wrapping(lambda f: lambda *args: EXECUTOR.submit(with_db, f, *args).result()),
    "to_thread": wrapping(lambda f: lambda *args: asyncio.run(asyncio.to_thread(with_db, f, *args))),
    "helper in C": wrapping(lambda f: lambda *args: MEMOIZED(f, *args)),
    "wrapper in C": compiled,
    "partial": wrapping(lambda f: lambda *args: PARTIAL(f, *args)),
    "partial of a helper": wrapping(lambda f: lambda *args: partial(with_db, f, *args)()),
    "bound": wrapping(lambda f: lambda *args: Pool().bind(f)(*args)),
    "one branch": wrapping(lambda f: lambda *args: f(*args) if len(args) > 2 else Pool().bind(f)(*args)),
    "local function": with_local_function,
    "attribute named args": wrapping(lambda f: lambda *args: f(*SimpleNamespace(args=("db", *args)).args)),
    "proxy": partial(Proxy, lambda wrapped, instance, args, kwargs: Pool().run(wrapped, *args)),
    "within": lambda function: passing(in_context(passing(function))),
}
OPTIONS = pytest.mark.parametrize(
    "options", [{"ignore": "db"}, {"key": lambda db, user, page: (user, page)}], ids=["ignore", "key"]
)
unread_passing = wrapping(lambda f: lambda *args, **kwargs: Slotted(lambda g, *a, **k: g(*a, **k)).run(f, *args, **kwargs))


def invoices(db: Any, user: Any, page: int = 1) -> Any:
    return user, page


@OPTIONS
@pytest.mark.parametrize("wrap", UNREAD.values(), ids=UNREAD)
def test_argument_that_unread_code_supplies_hides_no_other(
    client: redis.Redis, caplog: pytest.LogCaptureFixture, wrap: Any, options: dict[str, Any]
) -> None:
    function = cached(client, ttl=60, name="f", **options)(wrap(invoices))
    assert [function("u", 1), function("v", 1), function("u"), function("v")] == [("u", 1), ("v", 1)] * 2
    assert (len(caplog.records), "supplied=" in caplog.text) == (1, True)


def in_library(body: str, module: str = "library.retry") -> Any:
    scope = {"__name__": module, "__file__": "/venv/site-packages/library/retry.py", "unread": unread}
    exec(f"make = lambda f: lambda *args, **kwargs: {body}", scope)
    return wrapping(scope["make"])


def unread(function: Any) -> Any:
    return function


def binding_default(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        bound = inspect.signature(function).bind(*args, **kwargs)
        bound.arguments.setdefault("page", 7)
        return function(*bound.args, **bound.kwargs)

    return wrapper


CHANGING = {
    **{f"hidden {name}": each for name, each in HIDDEN.items()},
    **OBSCURE,
    "library": in_library("unread(f)('db', *args, **kwargs)"),
    "converting": in_library("unread(f)('db', *map(float, args), **kwargs)"),
    "reordering": in_library("unread(f)(*args[:2][::-1], *args[2:], **kwargs)"),
    "seen reordering": wrapping(lambda f: lambda *args, **kwargs: f(*args[:2][::-1], *args[2:], **kwargs)),
    "by type": in_library("unread(f)(*['db'] * (type(args[0]) is int), *args, **kwargs)"),
    "by count": in_library("unread(f)(*['db'] * (len(args) < 3), *args, **kwargs)"),
    "default": in_library("unread(f)(*args, **({'page': 7} if len(args) < 3 else {}) | kwargs)"),
    "bound default": binding_default,
    "thread": wrapping(lambda f: lambda *args: EXECUTOR.submit(with_db, f, *args).result()),
    "never called": in_library("unread(lambda db, user=None, page=1: (user, page))(*['db'] * bool(args), *args, **kwargs)"),
}
CALLS: list[tuple[tuple[Any, ...], dict[str, Any]]] = [
    ((), {"db": "r0", "user": 2, "page": 1}),
    ((), {"db": "r0", "user": 2}),
    *((args, {}) for args in (("r1", 2, 1), ("r2", 2), (5, 2), (6, 2), (5,), (6,), (), (5, 3), (3, 2, 1))),
    (("r1",), {"user": 3}),
    (("r3", 2), {"page": 1}),
]


def crossed() -> Iterator[Any]:
    """Cross each wrapper with all options and serializers. One combination per wrapper is not a trial, and they take turns."""
    options = {"all": {}, "ignore": {"ignore": "db"}, "key": {"key": lambda db, user, page: (user, page)}}
    serializers = {"trailer": pickle, "tag": marshal}
    combinations = list(product(options, serializers))
    for (name, wrap), quick in zip(CHANGING.items(), cycle(combinations)):
        for option, serializer in combinations:
            marks = () if (option, serializer) == quick else pytest.mark.deterministic
            yield pytest.param(wrap, options[option], serializers[serializer], id=f"{name}-{option}-{serializer}", marks=marks)


@pytest.mark.parametrize(("wrap", "options", "serializer"), list(crossed()))
def test_no_call_gets_the_result_of_another(client: redis.Redis, wrap: Any, options: dict[str, Any], serializer: Any) -> None:
    wrapped, expected = wrap(history), []
    for args, kwargs in CALLS:
        with contextlib.suppress(TypeError, IndexError, ValueError):
            expected.append((args, kwargs, wrapped(*args, **kwargs)))
    create = partial(cached(client, ttl=60, name="f", serializer=serializer, fail_open=False, **options), wrapped)
    for calls in (expected, expected[::-1]):
        client.flushall()
        function = create()
        for args, kwargs, result in calls * 2:
            # A new function knows as little as another process.
            assert (create()(*args, **kwargs), function(*args, **kwargs)) == (result, result), (args, kwargs)
    assert (len(expected) > 3, active_leases(client)) == (True, 0)


@OPTIONS
@pytest.mark.parametrize("wrap", HIDDEN.values(), ids=HIDDEN)
def test_observed_move_gives_each_call_its_own_key(client: redis.Redis, wrap: Any, options: dict[str, Any]) -> None:
    function, calls = cached(client, ttl=60, **options)(wrap(history)), [("ann",), ("bob",), ("ann", 2), ("bob", 2)]
    assert [function(*each) for each in calls] == [("ann", 1), ("bob", 1), ("ann", 2), ("bob", 2)]
    assert {function.key(*each).encode() for each in calls} == set(client.keys())
    assert client.dbsize() == 4


@OPTIONS
@pytest.mark.parametrize("name", ["library", "reassigning", "default"])
def test_first_result_of_a_changed_call_is_stored_and_invalidated_for_all_processes(
    client: redis.Redis, name: str, options: dict[str, Any]
) -> None:
    first, second, third = (cached(client, ttl=60, name="f", **options)(CHANGING[name](history)) for _ in range(3))
    assert first(5, 2) == first(5, 2) == second(5, 2)
    client.config_resetstat()
    second(5, 2)
    assert commands(client) == {"hypercache.fetch": 1}
    assert [each.cache_stats().computations for each in (first, second)] == [1, 0]
    assert (third.invalidate(5, 2), client.dbsize()) == (True, 0)


def test_invalidation_during_the_first_computation_wins(client: redis.Redis) -> None:
    function = cached(client, ttl=60, name="f", ignore="db")(in_context(lambda db, user=None: function.invalidate(user)))
    assert (function("ann"), client.dbsize()) == (False, 0)


def test_calls_that_wait_for_the_first_do_not_get_its_exception_or_wait_for_each_other(client: redis.Redis) -> None:
    together = threading.Barrier(2, timeout=20)

    def load(db: Any, user: Any = None) -> Any:
        if user == "ann":
            waiting.extend(pool.submit(function, each) for each in ("bob", "cat"))
            wait_until(lambda: client.info("clients")["blocked_clients"], 20)
            raise LookupError
        together.wait()
        return user

    function, waiting = cached(client, ttl=60, name="f", ignore="db")(in_context(load)), []
    with ThreadPoolExecutor(2) as pool, pytest.raises(LookupError):
        function("ann")
    assert [each.result() for each in waiting] == ["bob", "cat"]


def test_key_function_with_other_names_hides_no_argument(client: redis.Redis) -> None:
    function = cached(client, ttl=60, key=lambda _, user, page=1: (user, page))(in_context(invoices))
    assert [function("u", 1), function("v", 1)] == [("u", 1), ("v", 1)]
    assert function.key("u", 1) != function.key("v", 1)


def test_key_function_may_leave_out_a_parameter_that_unread_code_supplies(client: redis.Redis) -> None:
    function = cached(client, ttl=60, key=lambda user, page=1: (user, page))(in_context(invoices))
    assert ([function("u", 1), function("v", 1), function("u")], function.cache_stats().hits) == ([("u", 1), ("v", 1), ("u", 1)], 1)


def test_equal_arguments_do_not_show_that_their_order_is_kept(client: redis.Redis) -> None:
    function = cached(client, ttl=60, ignore="db")(CHANGING["reordering"](history))
    assert [function(1, 1), function(2, 3), function(4, 3)] == [(1, 1), (2, 1), (4, 1)]


@OPTIONS
def test_argument_that_equals_a_default_does_not_conceal_its_move(client: redis.Redis, options: dict[str, Any]) -> None:
    function = cached(client, ttl=60, **options)(in_context(invoices))
    assert [function(1, 1), function(2, 1)] == [(1, 1), (2, 1)]


def test_ignored_argument_that_a_validator_converts_stays_ignored(client: redis.Redis, caplog: pytest.LogCaptureFixture) -> None:
    function = cached(client, ttl=60, ignore="db")(in_library("unread(f)(int(args[0]), *args[1:])")(invoices))
    assert (function("11", "ann"), function("12", "ann"), function.cache_stats().hits) == (("ann", 1), ("ann", 1), 1)
    assert caplog.text == ""


@OPTIONS
def test_retry_library_costs_no_computation_for_another_form_of_call(client: redis.Redis, options: dict[str, Any]) -> None:
    function = cached(client, ttl=60, **options)(in_library("unread(f)(*args, **kwargs)", "tenacity")(invoices))
    assert {function("r1", 7, page=1), function("r2", 7), function(3, 7)} == {(7, 1)}
    assert function.cache_stats().computations == 1


def test_compiler_below_gets_the_code_of_the_function(client: redis.Redis) -> None:
    code = invoices.__code__
    compiler = in_library("unread(f).__code__.co_code", "numba.core.dispatcher")
    for wrapped in (compiler(invoices), unread_passing(compiler(invoices))):
        client.flushall()
        assert cached(client, ttl=60, name="f")(wrapped)("db", "ann") == code.co_code


def test_single_positional_argument_does_not_show_that_the_order_is_kept(client: redis.Redis) -> None:
    function = cached(client, ttl=60, ignore="db")(CHANGING["reordering"](history))
    assert [function("r1", user=2), function("r2", 2)] == [(2, 1), ("r2", 1)]


def stripping(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        args = tuple(each.strip() if isinstance(each, str) else each for each in args)
        return function(*args, **kwargs)

    return wrapper


PASSING = {
    **{name: each for name, each in PASSING_ON.items() if name not in ("coroutine", "lru_cache")},
    "unread": unread_passing,
    "library": in_library("unread(f)(*args, **kwargs)"),
    "stripping": stripping,
    "copying": wrapping(lambda f: lambda *args, **kwargs: f(*list(args), **kwargs)),
    "naming": wrapping(lambda f: lambda *args, **kwargs: f(**dict(zip(("db", "user", "page"), args, strict=False)), **kwargs)),
    "converting": in_library("unread(f)(*(each.upper() if each == 'ann' else each for each in args), **kwargs)"),
    "thread": wrapping(lambda f: lambda *args, **kwargs: EXECUTOR.submit(unread_passing(f), *args, **kwargs).result()),
}


@OPTIONS
@pytest.mark.parametrize("serializer", [json, marshal], ids=["trailer", "tag"])
@pytest.mark.parametrize("wrap", PASSING.values(), ids=PASSING)
def test_wrapper_that_passes_the_arguments_on_costs_no_miss(
    client: redis.Redis, caplog: pytest.LogCaptureFixture, wrap: Any, options: dict[str, Any], serializer: Any
) -> None:
    first, second = (cached(client, ttl=60, name="f", serializer=serializer, **options)(wrap(history)) for _ in range(2))
    for function in (first, second):
        function("r1", "ann"), function("r2", "ann"), function("r3", "ann", 1), function(object(), user="ann")
    assert (first.cache_stats().misses, second.cache_stats().misses, client.dbsize(), caplog.text) == (1, 0, 1, "")
    client.config_resetstat()
    assert (second("r4", "ann")[1], commands(client)) == (1, {"hypercache.fetch": 1})


@OPTIONS
def test_call_without_room_for_another_argument_is_not_doubted(caplog: pytest.LogCaptureFixture, options: dict[str, Any]) -> None:
    key = cached(ttl=1, **options)(unread_passing(invoices)).key
    assert key("r1", "u", 2) == key(object(), "u", 2) != key("r1", "v", 2)
    assert (key("r1", user="u") == key("r2", user="u"), caplog.text) == (True, "")


def test_spellings_of_a_call_share_its_first_result(client: redis.Redis) -> None:
    first, second = (cached(client, ttl=60, name="f")(unread_passing(lambda user, page=1: user)) for _ in range(2))
    assert [first(7), first(7, 1), first(user=7), second(7, page=1), second(7)] == [7] * 5
    assert (first.cache_stats().misses, second.cache_stats().misses, client.get(first.key(7))) == (1, 0, pickle.dumps(7))


def test_argument_that_is_also_passed_to_an_ignored_parameter_has_not_moved(client: redis.Redis) -> None:
    wrapped = in_library("unread(f)(*args, trace=args[0])")(lambda db, user, page=1, trace=None: user)
    function = cached(client, ttl=60, name="f", ignore=["db", "trace"])(wrapped)
    assert (function("r1", "ann"), function("r2", "ann"), function.cache_stats().hits) == ("ann", "ann", 1)


def test_open_circuit_breaker_below_does_not_hide_the_old_result(client: redis.Redis) -> None:
    create = cached(client, ttl=100, stale_if_error=100, name="f", ignore="db")
    working = create(unread_passing(invoices))
    client.expire(working("r1", "u") and working.key("r1", "u"), 100)
    assert create(in_library("unread(1 / 0)(*args)")(invoices))("r2", "u") == ("u", 1)


def test_value_of_an_earlier_release_is_not_used_by_a_call_that_may_be_moved(client: redis.Redis, released: Any) -> None:
    released.cached(client, ttl=60, name="f", ignore="db")(in_context(history))("ann")
    assert cached(client, ttl=60, name="f", ignore="db")(in_context(history))("bob") == ("bob", 1)


def test_invalidation_with_missing_arguments_is_refused_once_calls_are_known_to_be_passed_on(client: redis.Redis) -> None:
    function = cached(client, ttl=60, ignore="db")(unread_passing(invoices))
    function("r1", "u")
    with pytest.raises(TypeError, match="missing a required argument: 'user'"):
        function.invalidate("u")


@OPTIONS
def test_doubtful_argument_without_a_key_bypasses_the_cache(client: redis.Redis, options: dict[str, Any]) -> None:
    async def later(db: Any, user: Any, page: int = 1) -> Any:
        return user

    ann, bob = object(), object()
    function = cached(client, ttl=60, **options)(in_context(invoices))
    assert [function(ann, 1), function(bob, 1)] == [(ann, 1), (bob, 1)]
    function.invalidate(ann, 1)
    wrapped = in_library("unread(f)('db', *args)")(lambda db, user, page=1: {page[0]: user})
    batch = cached_batch(client, ttl=60, name="f", ids="user", **options)(wrapped)
    assert [batch(ann, [7]), batch(bob, [7])] == [{7: ann}, {7: bob}]

    @cached(client, ttl=60, **options)
    @wraps(later)
    async def waiting(*args: Any) -> Any:
        return await Pool().run(later, *args)

    assert (asyncio.run(waiting(ann, 1)), client.dbsize()) == (ann, 0)


def first(*values: Any) -> Any:
    return values[0]


def describing(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        text = "{} {}".format(function, args)  # noqa: UP032
        logging.getLogger().debug(text, function, *args)
        return Slotted(first).run(function(*args, **kwargs), *args)

    return wrapper


PLAIN = Slotted(lambda function, *args: function(*args))
READ = {
    "logging": describing,
    "slot": wrapping(lambda f: lambda *args: PLAIN.run(f, *args)),
    "executor": wrapping(lambda f: lambda *args: EXECUTOR.submit(f, *args).result()),
    "event loop": wrapping(lambda f: lambda *args: asyncio.get_running_loop().run_in_executor(None, f, *args)),
}


@OPTIONS
@pytest.mark.parametrize("wrap", READ.values(), ids=READ)
def test_wrapper_that_is_seen_to_pass_its_arguments_on_is_not_doubted(wrap: Any, options: dict[str, Any]) -> None:
    key = cached(ttl=1, **options)(wrap(invoices)).key
    assert key("r1", "u") == key(object(), "u") != key("r1", "v")


# Decorators that supply an argument unless the caller has passed it

DATABASES = ("main", "replica")


def completed(args: Any) -> Any:
    return args if args[0] in DATABASES else ("main", *args)


class Chooser:
    def run(self, function: Any, args: Any) -> Any:
        if args[0] not in DATABASES:
            args = ("main", *args)
        return function(*args)


def written(body: str, parameters: str = "*args") -> Any:
    scope = {**globals(), "CHOOSER": Chooser()}
    exec(f"def make(f):\n def wrapper({parameters}):\n  " + body.replace("\n", "\n  ") + "\n return wrapper", scope)
    return wrapping(scope["make"])


CHOOSING = {
    "assigning": written("if args[0] not in DATABASES: args = ('main', *args)\nreturn f(*args)"),
    "adding": written("if not any(each in DATABASES for each in args): args = ('main',) + args\nreturn f(*args)"),
    "two calls": written("return f(*args) if args[0] in DATABASES else f('main', *args)"),
    "expression": written("return f(*(('main', *args) if args[0] not in DATABASES else args))"),
    "prefix": written("first = [] if set(args) & set(DATABASES) else ['main']\nreturn f(*first, *args)"),
    "list": written("given = list(args)\nif given[0] not in DATABASES: given.insert(0, 'main')\nreturn f(*given)"),
    "partial": written("call = f if args[0] in DATABASES else partial(f, 'main')\nreturn call(*args)"),
    "helper": written("return f(*completed(args))"),
    "method": written("return CHOOSER.run(f, args)"),
    "handed on": written("if args[0] not in DATABASES: args = ('main', *args)\nreturn PLAIN.run(f, *args)"),
    "named": written("return f(db, *args) if db in DATABASES else f('main', db, *args)", "db, *args"),
    "same signature": written("return f(db, user, page) if db in DATABASES else f('main', db, user)", "db, user=None, page=1"),
}


@OPTIONS
@pytest.mark.parametrize("wrap", CHOOSING.values(), ids=CHOOSING)
def test_call_that_was_passed_on_does_not_vouch_for_other_values(client: redis.Redis, wrap: Any, options: dict[str, Any]) -> None:
    first, second = (cached(client, ttl=60, name="f", **options)(passing(wrap(history))) for _ in range(2))
    assert [first("main", 7), first("main", 7), second("main", 7)] == [(7, 1)] * 3
    assert (first.cache_stats().hits, second.cache_stats().hits) == (1, 1)
    assert [first("ann", 7), second("bob", 7), first("bob", 7)] == [("ann", 7), ("bob", 7), ("bob", 7)]
    assert first.invalidate("replica", 7)


@OPTIONS
def test_connections_share_results_above_a_decorator_that_chooses(client: redis.Redis, options: dict[str, Any]) -> None:
    wrap = written("return f(*args) if type(args[0]) is object else f('main', *args)")
    function = cached(client, ttl=60, name="f", **options)(wrap(history))
    assert [function(object(), 7), function(object(), 7), function("ann", 7)] == [(7, 1), (7, 1), ("ann", 7)]
    assert function.cache_stats().hits == 1


@OPTIONS
def test_move_by_unread_code_overrules_earlier_calls(client: redis.Redis, options: dict[str, Any]) -> None:
    function = cached(client, ttl=60, name="f", **options)(written("return Chooser().run(f, args)")(history))
    assert [function("main", "cy"), function("ann", 2), function("bob", 2)] == [("cy", 1), ("ann", 2), ("bob", 2)]


@pytest.mark.parametrize(
    "body",
    [
        "args = [each.strip() if each else each for each in args]\nreturn f(*args)",
        "return f(*[each.strip() if each else each for each in args])",
        "return f(*map(str.strip, args))",
        "return f(args[0], args[1].strip(), *args[2:])",
    ],
)
def test_conversion_is_no_choice(client: redis.Redis, body: str) -> None:
    function = cached(client, ttl=60, name="f", ignore="db")(written(body)(history))
    assert (function("r1", "ann"), function("r2", "ann"), function.cache_stats().hits) == (("ann", 1), ("ann", 1), 1)


# Values that a call cannot use yet


def rates(client: redis.Redis, wrap: Any, **options: Any) -> list[Any]:
    """Return a function as two processes have it. The first has stored a value, and then the source has failed."""
    source = {"USD": 1.1, "GBP": 0.9}
    functions = [cached(client, ttl=100, name="f", **options)(wrap(lambda currency, to="USD": source[to])) for _ in range(2)]
    functions[0]("EUR", to="USD")
    source.clear()
    return functions


@pytest.mark.parametrize("serializer", [pickle, marshal], ids=["trailer", "tag"])
@pytest.mark.parametrize(
    ("options", "seconds_left"),
    [({}, 100), *(({"stale": 100, "stale_if_error": 100, "background": True}, each) for each in (300, 200, 100))],
)
def test_failed_call_of_another_form_gets_the_old_value(
    client: redis.Redis, serializer: Any, options: Any, seconds_left: int
) -> None:
    first, second = rates(client, unread_passing, serializer=serializer, **options)
    client.expire(first.key("EUR"), seconds_left)
    assert (second("EUR"), active_leases(client), client.exists(first.key("EUR"))) == (1.1, 0, 1)


def test_failed_call_with_another_default_neither_gets_nor_deletes_the_old_value(client: redis.Redis) -> None:
    first, second = rates(client, in_library("unread(f)(*args, **{'to': 'GBP'} | kwargs)"), stale_if_error=100)
    with pytest.raises(KeyError):
        second("EUR")
    assert (first("EUR", to="USD"), active_leases(client)) == (1.1, 0)


def test_logging_the_arguments_raises_no_doubt(client: redis.Redis) -> None:
    _, second = rates(client, passing)
    assert (second("EUR"), second.cache_stats().computations) == (1.1, 0)
