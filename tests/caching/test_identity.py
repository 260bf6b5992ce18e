"""Two different calls never share a key, and the keys that were unambiguous in a release stay."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import enum
import functools
import inspect
import itertools
import logging
import operator
import pickle
import queue
import random
import re
import threading
from array import array
from collections import ChainMap, Counter, OrderedDict, defaultdict, namedtuple
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from functools import partial, wraps
from pathlib import Path, PurePosixPath
from types import MappingProxyType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple, Protocol
from uuid import UUID

import pytest

from hypercache import cached, cached_batch
from hypercache.caching import AsyncCachedFunction

Pair = namedtuple("Pair", "x y")  # noqa: PYI024


def echo(value: Any) -> Any:
    return value


key_of = cached(ttl=1)(echo).key


@dataclasses.dataclass
class Query:
    text: Any = ""

    @functools.cached_property
    def words(self) -> list[str]:
        return self.text.split()


@dataclasses.dataclass(frozen=True, slots=True)
class Box:
    content: Any


@dataclasses.dataclass
class Page[T]:
    content: T


class Level(enum.Flag):
    LOW = 1
    HIGH = 2


class Text(str): ...


# Values

BASES: list[tuple[Any, tuple[Any, ...]]] = [
    *((str, ("a",)), (bytes, (b"a",)), (bytearray, (b"a",)), (tuple, ((1,),)), (list, ([1],)), (set, ({1},)), (frozenset, ({1},))),
    *((dict, ({1: 2},)), (OrderedDict, ({1: 2},)), (Counter, ("a",)), (defaultdict, ()), (Pair, (1, 2)), (Query, ("a",))),
    *((date, (2020, 1, 1)), (datetime, (2020, 1, 1)), (time, (1,)), (timedelta, (1,)), (Decimal, (1,)), (Fraction, (1, 2))),
    *((complex, (1,)), (UUID, ("0" * 32,)), (PurePosixPath, ("a",)), (Box, (1,))),
]
NESTINGS: list[Callable[[Any], Any]] = [lambda x: [x], lambda x: (0, x), lambda x: {"a": x}, Query, Box, lambda x: Pair(x, 0)]


@pytest.mark.parametrize("storage", ["__dict__", "__slots__"])
@pytest.mark.parametrize(("base", "arguments"), BASES, ids=lambda each: getattr(each, "__name__", ""))
def test_extra_attribute_of_a_subclass_counts_at_any_depth(base: Any, arguments: tuple[Any, ...], storage: str) -> None:
    has_slots = storage == "__slots__" and not issubclass(base, tuple | bytes)  # which cannot have slots
    kind = type("Leaf", (type("Scoped", (base,), {"__slots__": ("tenant",)} if has_slots else {}),), {})

    def scoped(tenant: Any) -> Any:
        value = kind(*arguments)
        object.__setattr__(value, "tenant", tenant)
        return value

    rng = random.Random(1)
    for depth in range(4):
        nest = partial(functools.reduce, lambda value, outer: outer(value), rng.choices(NESTINGS, k=depth))
        keys = [key_of(nest(each)) for each in (kind(*arguments), *map(scoped, ("ann", "bob", None, scoped(1), scoped(2))))]
        assert (len(set(keys)), key_of(nest(scoped("ann")))) == (6, keys[1])
    with pytest.raises(TypeError, match=r"from the attribute 'tenant' of a \S*Leaf.*; use key="):
        key_of(scoped(object()))


def test_values_that_look_alike_have_different_keys() -> None:
    class Money(Decimal):
        def __str__(self) -> str:
            return f"{self:.2f}"

    class Day(datetime):
        def isoformat(self, *args: Any) -> str:
            return "today"

    class Visible(list[int]):
        def __iter__(self) -> Iterator[int]:
            return iter(self[:1])

    @dataclasses.dataclass
    class Rows(list[int]):
        page: int = 1

    @dataclasses.dataclass(init=False)
    class Label(str):
        language: str

    rows, label = Rows(), Label("a")
    rows.append(1)
    label.language = "de"
    values = [
        *(Money("1.001"), Money("1.002"), Day(2020, 1, 1), Day(2020, 1, 2), Visible([1, 2]), Visible([1, 3]), Rows(), rows),
        *(label, Label("a"), datetime(2020, 1, 1), datetime(2020, 1, 1, fold=1), time(1), time(1, fold=1), 0.0, -0.0, 0, False),
        *(defaultdict(list), defaultdict(int), defaultdict(), memoryview(b"abcd"), memoryview(array("i", b"abcd"))),
        *(defaultdict(lambda: 0), defaultdict(lambda: 1), defaultdict(lambda: defaultdict(int)), defaultdict(lambda: {})),  # noqa: PIE807
        *map(defaultdict, (lambda: True, lambda: False, lambda: None, lambda: "", lambda: -1)),
        *(defaultdict(lambda: []), *(defaultdict((lambda held: lambda: held)(each)) for each in "ab")),  # noqa: PIE807
        *(re.compile("a"), re.compile("b"), re.compile("a", re.IGNORECASE)),
        *(namedtuple("Row", "price")(1), namedtuple("Row", "stock")(1), queue.Queue, asyncio.Queue),  # noqa: PYI024
        *(dataclasses.make_dataclass("Filter", [field])(1) for field in ("user", "team")),
        *(enum.Enum("State", names)(1) for names in ("OPEN", "CLOSED")),
        *(type("Model", (), {"table": table}) for table in ("ann", "bob")),
    ]
    assert len(set(map(key_of, values))) == len(values)


def test_memoized_attributes_do_not_change_a_key() -> None:
    query = Query("a b")
    before = key_of(query)
    assert (query.words, key_of(query)) == (["a", "b"], before)


def test_locks_and_loggers_do_not_change_a_key() -> None:
    query = Query("a")
    vars(query).update(lock=threading.Lock(), reentrant=threading.RLock(), log=logging.getLogger())
    assert key_of(query) == key_of(Query("a"))


class Serialized(dict[str, int]):
    """Like the `serializer.data` of Django REST Framework."""

    def __init__(self, **content: int) -> None:
        super().__init__(content)
        self.serializer = object()

    def __reduce__(self) -> Any:
        return dict, (dict(self),)


class Sorted(dict[int, int]):
    """Like a `SortedDict`."""

    def __init__(self, order: Any, content: Any) -> None:
        super().__init__(content)
        self.order, self.index = order, iter(sorted(self, key=order))

    def __reduce__(self) -> Any:
        return type(self), (self.order, dict(self))


def test_what_a_class_rebuilds_or_drops_in_a_pickle_needs_no_key() -> None:
    assert key_of(Serialized(a=1)) == key_of(Serialized(a=1)) != key_of(Serialized(a=2))
    assert key_of(Sorted(None, {1: 1})) == key_of(Sorted(None, {1: 1})) != key_of(Sorted(operator.neg, {1: 1}))
    vars(scoped := Sorted(None, {})).update(tenant=object())
    with pytest.raises(TypeError, match="attribute 'tenant'"):
        key_of(scoped)


def test_copy_for_a_refresh_keeps_the_key_of_a_class_that_pickles_as_a_dict() -> None:
    value = [Serialized(a=1), Sorted(None, {1: 1})]
    args, _ = cached(ttl=1)(echo)._cache.keys.snapshot((value,), {})
    assert key_of(*args) == key_of(value)


def test_functions_and_plain_objects_within_a_value_count_by_their_state() -> None:
    def values() -> list[Any]:
        factories: list[Any] = [partial(defaultdict, int), partial(defaultdict, list), partial(int, "7", base=8)]
        factories += [globals, locals, itertools.count().__next__, itertools.count(1).__next__, [1].copy, [2].copy]
        factories += [itertools.repeat(*each).__next__ for each in ((1,), (2,), (1, 3), (None,), ([1],))]
        held = [lambda x: x, lambda x: -x, str.lower, str.upper, operator.itemgetter(0), operator.itemgetter(1)]
        held += [SimpleNamespace(user="ann"), SimpleNamespace(user="bob"), {"all": [Retry()]}, RETRY.attempt, RETRY.with_db]
        queries = [Query() for _ in held]
        for query, each in zip(queries, held, strict=True):
            vars(query).update(held=each, child=SimpleNamespace(parent=query))
        numbering: Any = defaultdict()
        numbering.default_factory = numbering.__len__
        return [*map(defaultdict, factories), *queries, numbering]

    keys = list(map(key_of, values()))
    assert (list(map(key_of, values())), len(set(keys))) == (keys, len(keys))


def test_attribute_may_refer_to_the_value_that_holds_it() -> None:
    def tree(*texts: str) -> Query:
        root = Query([Query(each) for each in texts])
        for child in root.text:
            child.parent = root
        return root

    assert key_of(tree("a", "b")) == key_of(tree("a", "b")) != key_of(tree("a", "c"))
    assert key_of(tree("a", "b").text[0]) != key_of(tree("a", "c").text[0])


def test_graph_with_too_many_paths_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.caching.identity.values.STATE_OBJECTS_MAX_COUNT", 100)
    queries = [Query() for _ in range(20)]
    for query in queries:
        vars(query).update(peers=queries)
    with pytest.raises(TypeError, match="attribute 'peers'"):
        key_of(queries[0])


# Bound methods


class Api:
    def __init__(self, user: str, **options: Any) -> None:
        self.get = cached(ttl=60, **options)(self.get)  # type: ignore[method-assign]
        self.user = user

    def get(self, path: str) -> str:
        return f"{path} of {self.user}"


class KeyedApi(Api):
    def __cache_key__(self) -> str:
        return self.user


@dataclasses.dataclass
class DataApi(Api):
    __init__ = Api.__init__
    user: str


@pytest.mark.parametrize("options", [{}, {"key": lambda path: path}], ids=["arguments", "key"])
@pytest.mark.parametrize("kind", [KeyedApi, DataApi])
def test_instance_of_a_bound_method_is_in_the_key(kind: Any, options: dict[str, Any]) -> None:
    ann, bob = kind("ann", **options), kind("bob", **options)
    assert kind("ann", **options).get.key("/me") == ann.get.key("/me") != bob.get.key("/me")
    ann.user = "bob"
    assert ann.get.key("/me") == bob.get.key("/me")


def test_bound_method_of_an_object_without_a_key_keeps_its_released_key(released: ModuleType) -> None:
    method = Api.get.__get__(object.__new__(Api))
    for function in (method, passing(method), functools.cache(method), queue.Queue().get, Api.get.__get__(Query(object()))):
        assert cached(ttl=1)(function).key("/") == released.cached(ttl=1)(function).key("/")
    assert Api("ann", ignore="self").get.key("/") == released.cached(ttl=1)(method).key("/")
    assert Api("ann", name="ann").get.key("/") == released.cached(ttl=1, name="ann")(method).key("/")


def test_partials_and_callable_objects_need_a_name() -> None:
    for function in (partial(divmod, 1), type("Loader", (), {"__call__": echo})()):
        with pytest.raises(ValueError, match="pass name="):
            cached(ttl=1)(function)


class Users:
    @classmethod
    def plain(cls, number: int) -> None: ...

    @classmethod
    @cached(ttl=1)
    def name(cls, number: int, language: str = "en") -> None: ...

    @classmethod
    @cached_batch(ttl=1)
    async def names(cls, ids: list[int], language: str = "en") -> Any: ...


class Admins(Users): ...


def test_class_of_a_class_method_is_in_the_key(released: ModuleType) -> None:
    unbound = vars(Users)["name"].__func__
    assert Users.name.key(7, "de") == Users().name.key(7, "de") == unbound.key(Users, 7, "de") != Admins.name.key(7, "de")
    assert Users.names.keys([7], "de") == vars(Users)["names"].__func__.keys(Users, [7], "de") != Admins.names.keys([7], "de")
    assert cached(ttl=1)(Admins.plain).key(7) != cached(ttl=1)(Users.plain).key(7) == released.cached(ttl=1)(Users.plain).key(7)
    assert (pickle.loads(pickle.dumps(Admins.name)).key(7), [name for name in vars(Users) if "cache" in name]) == (
        Admins.name.key(7),
        [],
    )


@pytest.mark.parametrize("base", [NamedTuple, enum.Enum, Protocol])
def test_class_method_of_a_special_class_knows_its_class(base: Any) -> None:
    class Special(base):
        @classmethod
        @cached(ttl=1)
        def find(cls, number: int, language: str = "en") -> None: ...

    assert Special.find.key(7, "de") == vars(Special)["find"].__func__.key(Special, 7, "de")


def test_class_method_that_is_added_later_never_derives_a_wrong_key() -> None:
    class Late: ...

    function = cached(ttl=1, name="f")(lambda cls, number, language="en": 0)
    Late.name = classmethod(function)  # type: ignore[attr-defined]
    with pytest.raises(TypeError, match="pass the class as the first argument"):
        Late.name.key(7, "de")


# Wrappers


def passing(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        logging.getLogger().debug("%s %s %s", function, function.__name__, args, extra={"id": kwargs.get("id")})
        try:
            return function(*args, **kwargs)
        except LookupError:
            return (lambda: function(*args, **kwargs))()

    return wrapper


def through_a_helper(function: Any) -> Any:
    return wraps(function)(lambda *args, **kwargs: partial(function, *args, **kwargs)())


class Passing:
    def __init__(self, function: Any) -> None:
        self.function = function
        functools.update_wrapper(self, function)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self.function(*args, **kwargs)


class Supplying(Passing):
    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self.function("db", *args, **kwargs)


def supplying(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        with contextlib.nullcontext("db") as db:
            return function(db, *args, **kwargs)

    return wrapper


def with_default(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        kwargs.setdefault("c", 7)
        return function(*args, **kwargs)

    return wrapper


def reassigning(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        args = ("db", *args)
        return function(*args, **kwargs)

    return wrapper


def wrapping(make: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda function: wraps(function)(make(function))


@contextlib.contextmanager
def timed() -> Iterator[None]:
    yield


TRANSPARENT = {
    "none": echo,
    "function": passing,
    "object": Passing,
    "helper": through_a_helper,
    "context manager": timed(),
    "two": lambda function: passing(Passing(function)),
}
SUPPLYING = {
    "function": supplying,
    "object": Supplying,
    "call": wrapping(lambda f: lambda *args, **kwargs: f("DB".lower(), *args, **kwargs)),
    "helper": wrapping(lambda f: lambda *args, **kwargs: partial(f, "db", *args, **kwargs)()),
    "partial": wrapping(lambda f: partial(f, "db")),
    "within": lambda function: passing(supplying(passing(function))),
}
OBSCURE = {
    "reassigning": reassigning,
    "concatenating": wrapping(lambda f: lambda *args, **kwargs: f(*(("db",) + args), **kwargs)),  # noqa: RUF005
    "conditional": wrapping(lambda f: lambda *args, **kwargs: f(*args, **kwargs) if len(args) > 2 else f("db", *args, **kwargs)),
    "prepared": wrapping(lambda f: (lambda g: lambda *args, **kwargs: g(*args, **kwargs))(partial(f, "db"))),
}
CHANGING = {
    "default": with_default,
    "merging": wrapping(lambda f: lambda *args, **kwargs: f(*args, **{"c": 7, **kwargs})),
    "overriding": wrapping(lambda f: lambda *args, **kwargs: f(*args, **{**kwargs, "c": 7})),
    "adding": wrapping(lambda f: lambda *args, **kwargs: f(*args, **kwargs, c=7)),
    "appending": wrapping(lambda f: lambda *args, **kwargs: f(*args, 7, **kwargs)),
    "reversing": wrapping(lambda f: lambda *args, **kwargs: f(*reversed(args), **kwargs)),
    "dropping": wrapping(lambda f: lambda *args, **kwargs: (args[:1], f(*args[1:], **kwargs))),
    "swapping": wrapping(lambda f: lambda b, a, *args, **kwargs: f(a, b, *args, **kwargs)),
    "fixed": wrapping(lambda f: lambda b=1, a=0: f(a, b)),
    "own default": wrapping(lambda f: lambda a=7, *args, **kwargs: f(a, *args, **kwargs)),
    "own keyword": wrapping(lambda f: lambda *args, c=7, **kwargs: f(*args, c=c, **kwargs)),
    "twice": lambda function: supplying(supplying(function)),
}


def generated_functions(seed: int, count: int) -> Iterator[Any]:
    """Yield functions with parameters of all kinds, which return their arguments."""
    rng = random.Random(seed)
    for _ in range(count):
        names, required = ["a", "b", "c"][: rng.randint(1, 3)], rng.randint(0, 2)
        parts = [name if index < required else f"{name}={rng.randint(0, 1)}" for index, name in enumerate(names)]
        if rng.random() < 0.2:
            parts.insert(rng.randint(1, len(parts)), "/")
        parts += rng.choice([[], [], ["*rest"], ["*", "d=0"], ["*rest", "d=1"]])
        parts += ["**more"] * (rng.random() < 0.4)
        scope: dict[str, Any] = {"__name__": __name__}
        exec(f"def function({', '.join(parts)}): return locals()", scope)
        yield scope["function"]


def calls_of(function: Any) -> Iterator[tuple[tuple[Any, ...], dict[str, Any], Any]]:
    """Yield the valid calls with up to four arguments, and their results."""
    for count, names in itertools.product(range(4), ("", "a", "b", "c", "d", "ba", "bc")):
        for values in itertools.product((0, 1), repeat=count + len(names)) if count + len(names) < 5 else ():
            args, kwargs = values[:count], dict(zip(names, values[count:], strict=True))
            with contextlib.suppress(TypeError):
                yield args, kwargs, function(*args, **kwargs)


def assert_keys_identify_results(function: Any, decorated: Any) -> int:
    results: dict[str, Any] = {}
    for args, kwargs, result in calls_of(function):
        assert results.setdefault(decorated.key(*args, **kwargs), result) == result, (inspect.signature(function), args, kwargs)
    return len(results)


ALL = {
    f"{index} {name}": each
    for index, group in enumerate((TRANSPARENT, SUPPLYING, OBSCURE, CHANGING))
    for name, each in group.items()
}


@pytest.mark.parametrize("wrap", ALL.values(), ids=ALL)
def test_generated_calls_with_different_results_have_different_keys(wrap: Any) -> None:
    functions = [wrap(each) for each in generated_functions(1, 12)]
    assert sum(assert_keys_identify_results(each, cached(ttl=1, name="f")(each)) for each in functions) > 12


@pytest.mark.parametrize("wrap", [*SUPPLYING.values(), *OBSCURE.values()], ids=[*SUPPLYING, *OBSCURE])
def test_ignoring_a_supplied_parameter_does_not_hide_another(wrap: Any) -> None:
    def orders(db: Any, user: Any = None) -> Any:
        return user

    function = cached(ttl=1, ignore="db")(wrap(orders))
    assert len({function.key("ann"), function.key("bob"), function.key()}) == 3
    for each in generated_functions(2, 12):
        if "a" in inspect.signature(each).parameters and wrap is not OBSCURE["conditional"]:
            accepted = [kwargs for _, kwargs, _ in calls_of(wrap(each))]
            if not any("a" in kwargs for kwargs in accepted):
                assert_keys_identify_results(wrap(each), cached(ttl=1, name="f", ignore="a")(wrap(each)))


@pytest.mark.parametrize("wrap", SUPPLYING.values(), ids=SUPPLYING)
def test_keys_tags_and_ids_follow_the_arguments_behind_a_supplied_one(wrap: Any) -> None:
    @wrap
    def orders(db: Any, user: Any = None, page: int = 1) -> Any: ...

    for options in ({}, {"ignore": "db"}, {"key": lambda db, user, page: user}, {"key": lambda user, page: user}):
        function = cached(ttl=1, tags="user:{user}", **options)(orders)
        assert function.key("ann") == function.key(user="ann") == function.key("ann", 1) != function.key("bob")
        assert function._cache.keys.tags(("ann",), {}) == ["user:ann"]
        assert cached_batch(ttl=1, **options)(orders).keys(["ann"]) == [function.key("ann")]


def setting_keyword(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        kwargs.setdefault("db", "db")
        return function(*args, **kwargs)

    return wrapper


KEYWORD_SUPPLYING = {
    "passing": wrapping(lambda f: lambda *args, **kwargs: f(*args, db="db", **kwargs)),
    "last": wrapping(lambda f: lambda *args, **kwargs: f(*args, **kwargs, db="db")),
    "several": wrapping(lambda f: lambda *args, **kwargs: f(*args, **kwargs, db="db", page=1)),
    "setting": setting_keyword,
}


@pytest.mark.parametrize("options", [{}, {"ignore": "db"}, {"key": lambda user, db, page: user}, {"key": lambda user, page: user}])
@pytest.mark.parametrize("wrap", KEYWORD_SUPPLYING.values(), ids=KEYWORD_SUPPLYING)
def test_a_call_may_leave_out_what_a_wrapper_supplies_by_keyword(wrap: Any, options: dict[str, Any]) -> None:
    @wrap
    def orders(user: Any, db: Any, page: int = 1) -> Any: ...

    function = cached(ttl=1, tags="user:{user}", **options)(orders)
    assert function.key("ann") != function.key("bob")
    assert function.key(user="ann") in function._cache.keys.all_keys(("ann",), {})
    assert function._cache.keys.tags(("ann",), {}) == ["user:ann"]
    assert cached_batch(ttl=1, **options)(orders).keys(["ann"]) == [function.key("ann")]


def test_a_call_that_leaves_out_another_argument_is_refused() -> None:
    with pytest.raises(TypeError, match="missing a required argument: 'user'"):
        cached(ttl=1, name="orders")(setting_keyword(lambda user, db: None)).key()


def test_key_function_that_may_get_the_wrong_arguments_does_not_hide_them(caplog: pytest.LogCaptureFixture) -> None:
    @reassigning
    def orders(db: Any, user: Any = None) -> Any: ...

    function = cached(ttl=1, key=lambda user: user)(orders)
    assert (function.key("ann") != function.key("bob"), caplog.text) == (True, "")
    function = cached(ttl=1, key=lambda db, user=None: user)(orders)
    assert (function.key("ann") != function.key("bob"), caplog.text.count("with supplied=")) == (True, 1)
    with pytest.raises(TypeError, match="needs supplied="):
        function.key(object())


def run(function: Any, args: Any, kwargs: Any) -> Any:
    return function(*args, **kwargs)


def test_wrapper_that_passes_the_arguments_as_two_values_is_understood(released: ModuleType) -> None:
    function = wrapping(lambda f: lambda *args, **kwargs: run(f, args, kwargs))(lambda db, user, language="en": 0)
    for options in ({"ignore": "db"}, {"key": lambda db, user, language: user}):
        ours, theirs = (each(ttl=1, name="f", **options)(function).key for each in (cached, released.cached))
        assert ours(object(), 7) == theirs(object(), 7)


@pytest.mark.parametrize("options", [{"ignore": "db"}, {"key": lambda db, user: user}], ids=["ignore", "key"])
def test_complete_call_of_an_unknown_wrapper_keeps_its_released_key(released: ModuleType, options: dict[str, Any]) -> None:
    function = functools.singledispatch(lambda db, user: 0)
    ours, theirs = (each(ttl=1, name="f", **options)(function).key for each in (cached, released.cached))
    assert ours(object(), 7) == theirs(object(), 7) != ours(object(), 8)


def test_object_that_an_unknown_wrapper_may_move_is_not_ignored() -> None:
    with pytest.raises(TypeError, match="cannot derive a cache key"):
        cached(ttl=1, name="f", ignore="db")(reassigning(lambda db, user=None: user)).key(object())


def test_helper_that_supplies_the_ignored_parameter_does_not_hide_another() -> None:
    def with_db(function: Any, *args: Any) -> Any:
        return function("db", *args)

    function = cached(ttl=1, name="f", ignore="db")(wrapping(lambda f: lambda *args: with_db(f, *args))(lambda db, user=None: user))
    assert function.key("ann") != function.key("bob")


class Retry:
    """Passes a function on as tenacity and pybreaker do."""

    def __call__(self, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        return self.attempt(function, 3, *args, **kwargs)

    def attempt(self, function: Any, tries: int, /, *args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    def with_db(self, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        return self(function, "db", *args, **kwargs)

    @staticmethod
    def static_with_db(function: Any, /, *args: Any, **kwargs: Any) -> Any:
        return function("db", *args, **kwargs)

    @classmethod
    def class_with_db(cls, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        return cls.static_with_db(function, *args, **kwargs)


RETRY = Retry()


class Proxy:
    """Calls a hook as wrapt does."""

    __class__ = property(lambda self: type(self.__wrapped__))  # type: ignore[assignment]

    def __init__(self, hook: Any, function: Any) -> None:
        self.__wrapped__, self._self_wrapper = function, hook

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._self_wrapper(self.__wrapped__, None, args, kwargs)


class InThread(Passing):
    async def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return await asyncio.get_running_loop().run_in_executor(None, functools.partial(self.function, *args, **kwargs))


def binding(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        bound = inspect.signature(function).bind(*args, **kwargs)
        bound.apply_defaults()
        return function(*bound.args, **bound.kwargs)

    return wrapper


def binding_names(function: Any) -> Any:
    signature = inspect.signature(function)
    return wraps(function)(lambda *args, **kwargs: function(**signature.bind(*args, **kwargs).arguments))


def binding_the_rest(function: Any) -> Any:
    signature = inspect.signature(partial(function, "db"))
    return wraps(function)(lambda *args, **kwargs: function(db="db", **signature.bind(*args, **kwargs).arguments))


PASSING_ON = {
    **TRANSPARENT,
    "callable": wrapping(lambda f: lambda *args, **kwargs: RETRY(f, *args, **kwargs)),
    "option": wrapping(lambda f: lambda *args, **kwargs: RETRY.attempt(f, 3, *args, **kwargs)),
    "two values": wrapping(lambda f: lambda *args, **kwargs: run(f, args, kwargs)),
    "to_thread": wrapping(lambda f: lambda *args, **kwargs: asyncio.run(asyncio.to_thread(f, *args, **kwargs))),
    "coroutine": InThread,
    "proxy": partial(Proxy, lambda wrapped, instance, args, kwargs: wrapped(*args, **kwargs)),
    "lru_cache": functools.lru_cache,
    "bind": binding,
    "bind names": binding_names,
    "bind values": wrapping(lambda f: lambda *args, **kwargs: f(*inspect.signature(f).bind(*args, **kwargs).arguments.values())),
}
OTHER_DEFAULTS = {
    "singledispatch": functools.singledispatch,
    "merging": wrapping(lambda f: lambda *args, **kwargs: f(*args, **{"page": 7, **kwargs})),
    "own keyword": wrapping(lambda f: lambda *args, page=7, **kwargs: f(*args, page=page, **kwargs)),
}
HIDDEN = {
    "method": wrapping(lambda f: lambda *args, **kwargs: RETRY.with_db(f, *args, **kwargs)),
    "static method": wrapping(lambda f: lambda *args, **kwargs: Retry.static_with_db(f, *args, **kwargs)),
    "class method": wrapping(lambda f: lambda *args, **kwargs: Retry.class_with_db(f, *args, **kwargs)),
    "partial": wrapping(lambda f: lambda *args, **kwargs: partial(f, "db")(*args, **kwargs)),
    "argument": wrapping(lambda f: lambda *args, **kwargs: RETRY(f, "db", *args, **kwargs)),
    "closure": wrapping(lambda f: (lambda g: lambda *args: g(*args))(lambda *args: f("db", *args))),
    "proxy": partial(Proxy, lambda wrapped, instance, args, kwargs: wrapped("db", *args, **kwargs)),
    "bind": binding_the_rest,
}
WITHOUT_FIRST = pytest.mark.parametrize(
    "options", [{"ignore": "db"}, {"key": lambda db, user, page: (user, page)}], ids=["ignore", "key"]
)


def history(db: Any, user: Any = None, page: int = 1) -> Any:
    return user, page


@WITHOUT_FIRST
@pytest.mark.parametrize("wrap", PASSING_ON.values(), ids=PASSING_ON)
def test_wrapper_that_passes_the_arguments_on_changes_no_key(released: ModuleType, wrap: Any, options: dict[str, Any]) -> None:
    ours, theirs = cached(ttl=1, **options)(wrap(history)).key, released.cached(ttl=1, **options)(history).key
    assert {ours("r1", "ann"), ours("r2", "ann", 1), ours(object(), user="ann")} == {theirs("r3", "ann")}


@WITHOUT_FIRST
@pytest.mark.parametrize("wrap", OTHER_DEFAULTS.values(), ids=OTHER_DEFAULTS)
def test_wrapper_with_other_defaults_moves_no_argument(released: ModuleType, wrap: Any, options: dict[str, Any]) -> None:
    function, theirs = cached(ttl=1, **options)(wrap(history)), released.cached(ttl=1, **options)(history).key
    assert function.key("r1", "ann") == function.key(object(), "ann") == theirs("r2", "ann") != function.key("r1", "ann", page=1)
    assert function.key("r1", user="ann", page=1) in function._cache.keys.all_keys(("r2", "ann"), {})


@WITHOUT_FIRST
@pytest.mark.parametrize("wrap", OBSCURE.values(), ids=OBSCURE)
def test_argument_that_a_wrapper_moves_is_not_left_out(wrap: Any, options: dict[str, Any]) -> None:
    key = cached(ttl=1, **options)(wrap(history)).key
    assert len({key("ann"), key("bob"), key("ann", 2), key("bob", 2)}) == 4


@WITHOUT_FIRST
def test_supplied_names_what_no_code_shows(options: dict[str, Any]) -> None:
    wrapped = wrapping(lambda f: lambda *args, **kwargs: Retry().with_db(f, *args, **kwargs))(history)
    function = cached(ttl=1, supplied="db", tags="user:{user}", **options)(wrapped)
    assert function.key("ann") == function.key(user="ann", page=1) != function.key("bob")
    assert function.key("ann") == cached(ttl=1, **options)(supplying(history)).key("ann")
    assert function._cache.keys.tags(("ann",), {}) == ["user:ann"]
    assert cached_batch(ttl=1, supplied=["db"], **options)(wrapped).keys(["ann"]) == [function.key("ann")]


@WITHOUT_FIRST
def test_empty_supplied_overrides_what_the_code_shows(options: dict[str, Any]) -> None:
    wrapped = wrapping(lambda f: lambda *args, **kwargs: f(*map(echo, args), **kwargs))(history)
    key = cached(ttl=1, supplied=(), **options)(wrapped).key
    assert key("r1", "ann") == key(object(), user="ann") == cached(ttl=1, **options)(history).key("r2", "ann")


def test_ignored_parameter_may_have_another_name_in_a_wrapper() -> None:
    key = cached(ttl=1, ignore="db")(wrapping(lambda f: lambda first, name: f(first, name))(history)).key
    assert key("r1", "ann") == key(object(), "ann") != key("r1", "bob")
    assert key("r1", name="ann") != key("r1", name="bob")


def test_supplied_parameter_counts_if_the_caller_passes_it() -> None:
    key = cached(ttl=1, supplied="page")(history).key
    assert len({key("db", "ann"), key("db", "ann", page=1), key("db", "ann", page=2)}) == 3
    with pytest.raises(ValueError, match="has no parameter 'session'"):
        cached(ttl=1, supplied="session")(history)


def test_object_with_an_asynchronous_call_is_cached_as_a_coroutine_function() -> None:
    assert isinstance(cached(ttl=1)(InThread(history)), AsyncCachedFunction)


def test_wrappers_of_methods_and_coroutines_are_understood(released: ModuleType) -> None:
    def logged(method: Any) -> Any:
        @wraps(method)
        async def wrapper(self: Any, *args: Any, **kwargs: Any) -> Any:
            kwargs["session"] = object()
            return await method(self, *args, trace=None, **kwargs)

        return wrapper

    def in_session(method: Any) -> Any:
        return wraps(method)(lambda self, *args, **kwargs: method(self, self.open(), *args, **kwargs))

    async def load(self: Any, number: int, page: int = 1, session: Any = None, trace: Any = None) -> None: ...

    ours, theirs = (each(ttl=1, ignore=["self", "session"])(logged(load)) for each in (cached, released.cached))
    assert ours.key(object(), 7) == ours.key(object(), number=7, page=1) == theirs.key(object(), 7)
    function = cached(ttl=1, name="f", ignore=["self", "db"])(in_session(lambda self, db, user=None: 0))
    assert function.key(object(), "ann") == function.key(object(), user="ann") != function.key(object(), "bob")


# Released keys


def generated_value(rng: random.Random, depth: int = 0) -> Any:
    scalars = [
        *(None, True, 1, -0.0, 1e100, "", "é'\"%s", b"\xff", bytearray(b"a"), memoryview(b"a"), 1j, range(3), Decimal("1.50")),
        *(Fraction(1, 3), UUID(int=5), Path("/a"), PurePosixPath("a"), timedelta(1, 2), date(2020, 2, 29), time(1, tzinfo=UTC)),
        *(datetime(2020, 1, 1), datetime(2020, 1, 1, tzinfo=timezone(timedelta(hours=1))), Level.LOW, Level(3), Text("a")),
        *(int, Query, Level, KeyedApi("ann"), Page[int](1), frozenset("ab"), {1, "a"}, Counter("aab"), {1: 2}.keys()),
    ]
    if depth > 2 or rng.random() < 0.4:
        return rng.choice(scalars)
    inner = [generated_value(rng, depth + 1) for _ in range(rng.randint(0, 3))]
    named = dict(zip("zay", inner, strict=False))
    mappings = (named, OrderedDict(named), MappingProxyType(named), ChainMap(named))
    return rng.choice([inner, tuple(inner), Query(inner), Box(named), Pair(inner, 1), *mappings])


@pytest.mark.medium
def test_generated_values_keep_their_released_keys(released: ModuleType) -> None:
    rng, theirs = random.Random(1), released.cached(ttl=1)(echo).key
    values = [generated_value(rng) for _ in range(300)]
    assert list(map(key_of, values)) == list(map(theirs, values))
    for base, arguments in BASES:
        value = type(f"Plain{base.__name__}", (base,), {})(*arguments)
        assert key_of(value) == theirs(value)


@pytest.mark.parametrize("wrap", TRANSPARENT.values(), ids=TRANSPARENT)
def test_generated_calls_keep_their_released_keys(released: ModuleType, wrap: Any) -> None:
    ignored = "b" if wrap is through_a_helper else "a"
    for function in map(wrap, generated_functions(3, 8)):
        ignore = {ignored} & inspect.signature(function).parameters.keys()
        for options in ({}, {"ignore": ignore}, {"key": lambda *args, **kwargs: (args, kwargs)}):
            ours, theirs = (each(ttl=1, **options)(function).key for each in (cached, released.cached))
            for args, kwargs, _ in calls_of(function):
                assert ours(*args, **kwargs) == theirs(*args, **kwargs), (inspect.signature(function), args, kwargs)


@pytest.mark.parametrize("wrap", [*SUPPLYING.values(), *OBSCURE.values(), with_default], ids=[*SUPPLYING, *OBSCURE, "default"])
def test_shortest_call_of_a_changing_wrapper_keeps_its_released_key(released: ModuleType, wrap: Any) -> None:
    function = wrap(lambda a, b=None, c=1: 0)
    ours, theirs = (each(ttl=1, name="f")(function).key for each in (cached, released.cached))
    assert (ours("x"), ours("x", "y")) == (theirs("x"), theirs("x", "y"))
