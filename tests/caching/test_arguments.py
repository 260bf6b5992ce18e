"""Two arguments that a function can tell apart never share a key."""

import asyncio
import dataclasses
import enum
import functools
import os
import pickle
import queue
import random
import re
import subprocess
import sys
import time as clock
from array import array
from collections import ChainMap, Counter, OrderedDict, defaultdict, deque, namedtuple
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from fractions import Fraction
from functools import partial
from pathlib import Path, PurePosixPath
from types import MappingProxyType, SimpleNamespace
from typing import Any, NamedTuple, Protocol
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from hypercache import cached, cached_batch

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


def importable(kind: type, monkeypatch: pytest.MonkeyPatch) -> Any:
    kind.__module__ = __name__
    monkeypatch.setitem(globals(), kind.__qualname__, kind)
    return kind


BASES: list[tuple[Any, tuple[Any, ...]]] = [
    *((str, ("a",)), (bytes, (b"a",)), (bytearray, (b"a",)), (tuple, ((1,),)), (list, ([1],)), (set, ({1},)), (frozenset, ({1},))),
    *((dict, ({1: 2},)), (OrderedDict, ({1: 2},)), (Counter, ("a",)), (defaultdict, ()), (Pair, (1, 2)), (Query, ("a",))),
    *((date, (2020, 1, 1)), (datetime, (2020, 1, 1)), (time, (1,)), (timedelta, (1,)), (Decimal, (1,)), (Fraction, (1, 2))),
    *((complex, (1,)), (UUID, ("0" * 32,)), (PurePosixPath, ("a",)), (Box, (1,))),
]
NESTINGS: list[Callable[[Any], Any]] = [lambda x: [x], lambda x: (0, x), lambda x: {"a": x}, Query, Box, lambda x: Pair(x, 0)]


@pytest.mark.parametrize("storage", ["__dict__", "__slots__"])
@pytest.mark.parametrize(("base", "arguments"), BASES, ids=lambda each: getattr(each, "__name__", ""))
def test_extra_attribute_of_a_subclass_counts_at_any_depth(
    base: Any, arguments: tuple[Any, ...], storage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_slots = storage == "__slots__" and not issubclass(base, tuple | bytes)  # which cannot have slots
    kind = importable(type("Leaf", (type("Scoped", (base,), {"__slots__": ("tenant",)} if has_slots else {}),), {}), monkeypatch)

    def scoped(tenant: Any) -> Any:
        value = kind(*arguments)
        object.__setattr__(value, "tenant", tenant)
        return value

    rng = random.Random(1)
    for depth in range(4):
        nest = partial(functools.reduce, lambda value, outer: outer(value), rng.choices(NESTINGS, k=depth))
        keys = [key_of(nest(each)) for each in (kind(*arguments), *map(scoped, ("ann", "bob", None, scoped(1), scoped(2))))]
        assert (len(set(keys)), key_of(nest(scoped("ann")))) == (6, keys[1])
    with pytest.raises(TypeError, match="from a object; use key="):
        key_of(scoped(object()))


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


class LastValues(dict[str, list[int]]):
    """Like Django's `QueryDict`, it shows only the last value of a name."""

    def items(self) -> Any:
        return [(name, values[-1]) for name, values in super().items()]


class Offset(tzinfo):
    def __init__(self, label: str = "") -> None:
        self.label = label

    def utcoffset(self, _: object) -> timedelta:
        return timedelta(0)


class Color(enum.IntEnum):
    RED = 1


class Row:
    def __cache_key__(self) -> int:
        return 1


def lookalikes() -> list[Any]:
    rows, label, moved = Rows(), Label("a"), OrderedDict(a=1, b=2)
    rows.append(1)
    label.language = "de"
    moved.move_to_end("a")
    zones = (None, UTC, timezone(timedelta(0), "Z"), ZoneInfo("UTC"), ZoneInfo("Europe/London"), Offset("a"), Offset("b"))
    return [
        *(None, "None", 1, 1.0, True, "1", b"1", bytearray(b"1"), Text("1"), 1 + 0j, Fraction(1), Color.RED, Row(), Row, "\udc80"),
        *(0, False, 0.0, -0.0, float("nan"), -float("nan"), Decimal(1), Decimal("1.0"), Decimal(0), Decimal("-0")),
        *(UUID(int=1), PurePosixPath("1"), Path("1"), range(0), range(1, 1), Level.LOW, Level.LOW | Level.HIGH, Level(0)),
        *(
            (1,),
            [1],
            {1},
            {True},
            frozenset({1}),
            {1: 1},
            {1.0: 1},
            (1, 2),
            Pair(1, 2),
            ((1,), 2),
            ("1,2",),
            ("1", "2"),
            ("1','2",),
        ),
        *({"a": 1, "b": 2}, {"b": 2, "a": 1}, [("a", 1), ("b", 2)], OrderedDict(a=1, b=2), moved, Counter("ab"), Counter("ba")),
        *({}, defaultdict(list), defaultdict(int), defaultdict(), LastValues(id=[1, 2]), LastValues(id=[2])),
        *(datetime(2020, 1, 1, fold=fold, tzinfo=zone) for zone in zones for fold in (0, 1)),
        *(time(1, fold=fold, tzinfo=zone) for zone in zones for fold in (0, 1)),
        *(date(2020, 1, 1), timedelta(1), Day(2020, 1, 1), Day(2020, 1, 2), Money("1.001"), Money("1.002")),
        *(
            Visible([1, 2]),
            Visible([1, 3]),
            Rows(),
            rows,
            label,
            Label("a"),
            Query(1),
            Box(1),
            Page(1),
            Query,
            queue.Queue,
            asyncio.Queue,
        ),
        *(memoryview(b"abcd"), memoryview(array("i", b"abcd")), re.compile("a"), re.compile("b"), re.compile("a", re.IGNORECASE)),
    ]


def test_values_that_look_alike_have_different_keys() -> None:
    keys = list(map(key_of, lookalikes()))
    assert (len(set(keys)), list(map(key_of, lookalikes()))) == (len(keys), keys)


def test_order_of_a_dict_and_of_variadic_keywords_counts() -> None:
    assert key_of({"name": 1, "price": 1}) != key_of({"price": 1, "name": 1})
    key = cached(ttl=1, name="f")(lambda a=0, b=0, **order: 0).key
    assert key(name=1, price=1) != key(price=1, name=1)
    assert key(a=1, b=2, name=1) == key(name=1, b=2, a=1)


def test_default_is_in_the_key() -> None:
    assert len({cached(ttl=1, name="f")(lambda page=page: 0).key() for page in (1, 2, 1.0)}) == 3


def test_type_arguments_of_a_dataclass_do_not_count() -> None:
    assert key_of(Page[int](1)) == key_of(Page(1))


def random_value(rng: random.Random, depth: int) -> Any:
    if not depth or rng.random() < 0.3:
        return rng.choice([None, 0, 1, 1.0, True, 0.0, -0.0, "", "1", b"1", ",", "'", "(", "list()", Decimal(1), Decimal("1.0")])
    parts = [random_value(rng, depth - 1) for _ in range(rng.randrange(3))]
    mapping = dict(zip(rng.sample(["a", "b", 1, b"a"], len(parts)), parts, strict=True))
    return rng.choice([parts, tuple(parts), mapping, OrderedDict(mapping), defaultdict(list, mapping), Query(parts), Box(parts)])


def test_random_values_share_a_key_exactly_if_they_print_alike() -> None:
    rng = random.Random(1)
    pairs = {(repr(value), key_of(value)) for value in (random_value(rng, 3) for _ in range(1500))}
    assert len(pairs) == len(dict(pairs)) == len({key for _, key in pairs}) > 300


@pytest.mark.slow
def test_keys_do_not_depend_on_the_process_or_its_hash_seed() -> None:
    program = f"from {__name__} import *; print(key_of([lookalikes(), set('abcdef'), frozenset([(1, 'a'), b'b', None])]), end='')"
    expected = key_of([lookalikes(), set("fedcba"), frozenset([None, b"b", (1, "a")])])
    for seed in "12":
        assert (
            subprocess.check_output([sys.executable, "-c", program], env=os.environ | {"PYTHONHASHSEED": seed}, text=True)
            == expected
        )


@dataclasses.dataclass
class Backlog(deque[int]): ...


def cycle() -> list[Any]:
    value: list[Any] = []
    value.append(value)
    return value


UNCOVERED: dict[str, Callable[[], Any]] = {
    "plain object": lambda: SimpleNamespace(user="ann"),
    "function": lambda: echo,
    "factory that is no class": lambda: defaultdict(lambda: 0),
    "other mapping": lambda: ChainMap({1: 2}),
    "view of any mapping": lambda: MappingProxyType({1: 2}),
    "iterator": lambda: iter([1]),
    "tuple with hidden fields": clock.gmtime,
    "dataclass with hidden content": Backlog,
    "class from a factory": lambda: type("Model", (), {}),
    "class with the name of another": lambda: namedtuple("Pair", "y x")(1, 2),  # noqa: PYI024
    "enum from a factory": lambda: enum.Enum("State", "OPEN")(1),
    "cycle": cycle,
}


@pytest.mark.parametrize("kind", UNCOVERED)
def test_what_the_rule_does_not_cover_is_refused(kind: str) -> None:
    with pytest.raises(TypeError, match=r"^cannot derive a cache key from .*; use key= or ignore=, or define __cache_key__$"):
        key_of([UNCOVERED[kind]()])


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


def test_class_of_a_class_method_is_in_the_key() -> None:
    unbound = vars(Users)["name"].__func__
    assert Users.name.key(7, "de") == Users().name.key(7, "de") == unbound.key(Users, 7, "de") != Admins.name.key(7, "de")
    assert Users.names.keys([7], "de") == vars(Users)["names"].__func__.keys(Users, [7], "de") != Admins.names.keys([7], "de")
    assert cached(ttl=1, name="f")(Admins.plain).key(7) != cached(ttl=1, name="f")(Users.plain).key(7)
    assert (pickle.loads(pickle.dumps(Admins.name)).key(7), [name for name in vars(Users) if "cache" in name]) == (
        Admins.name.key(7),
        [],
    )


@pytest.mark.parametrize("base", [NamedTuple, enum.Enum, Protocol])
def test_class_method_of_a_special_class_knows_its_class(base: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    class Special(base):
        @classmethod
        @cached(ttl=1, name="find")
        def find(cls, number: int, language: str = "en") -> None: ...

    Special.__qualname__ = "Special"
    importable(Special, monkeypatch)
    assert Special.find.key(7, "de") == vars(Special)["find"].__func__.key(Special, 7, "de")


def test_class_method_that_is_added_later_never_derives_a_wrong_key() -> None:
    class Late: ...

    function = cached(ttl=1, name="f")(lambda cls, number, language="en": 0)
    Late.name = classmethod(function)  # type: ignore[attr-defined]
    with pytest.raises(TypeError, match="pass the class as the first argument"):
        Late.name.key(7, "de")
