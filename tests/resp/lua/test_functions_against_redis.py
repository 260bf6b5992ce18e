"""FUNCTION LOAD, LIST and DELETE, compared byte for byte with redis-server."""

from typing import TYPE_CHECKING

import pytest

from tests.resp.cluster_state import AgreedLibraries
from tests.resp.commands.types.test_strings_against_redis import Pair

if TYPE_CHECKING:
    from collections.abc import Iterator

LIBRARY = "#!lua name={}\nredis.register_function('{}', function(keys, args) {} end)"
BASE = LIBRARY.format("base", "f", "return 1")
NAMED = """#!lua name=named
local version = redis.REDIS_VERSION
redis.register_function{{{}}}"""
CALLBACK = "callback=function() return 1 end"

LOADS = (
    BASE,
    LIBRARY.format("other", "f", "return 1"),
    LIBRARY.format("other", "F", "return 1"),
    LIBRARY.format("other", "g", "bad script"),
    LIBRARY.format("Base", "g", "return 1"),
    "return 1",
    "#!lua name=x",
    "#!lua\nx",
    "#! name=x\nx",
    "#!LUA name=x\nredis.register_function('y', function() end)",
    "#!lua name=x foo=bar\nx",
    "#!lua name=x name=y\nx",
    '#!lua name="x"\nredis.register_function("y", function() end)',
    '#!lua name="x\nx',
    "#!python name=x\nx",
    "#!lua name=b\0d\nx",
    "#!lua name=a-b\nx",
    "#!lua name=x\nreturn 1",
    "#!lua name=x\nx = 1",
    "#!lua name=x\nreturn math.random()",
    "#!lua name=x\nredis.call('ping')",
    "#!lua name=x\nlocal t = getmetatable(_G)",
    "#!lua name=x\nerror('mine')",
    "#!lua name=x\nerror({err='MINE it is'})",
    "#!lua name=x\nredis.register_function()",
    "#!lua name=x\nredis.register_function('g')",
    "#!lua name=x\nredis.register_function('g', 1)",
    "#!lua name=x\nredis.register_function(nil, function() end)",
    "#!lua name=x\nredis.register_function('', function() end)",
    "#!lua name=x\nredis.register_function('a b', function() end)",
    "#!lua name=x\nredis.register_function('g', function() end, 1)",
    "#!lua name=x\nredis.register_function('g', function() end) redis.register_function('g', function() end)",
    "#!lua name=x\nredis.register_function('g', function() end) redis.register_function('h', function() end)",
    NAMED.format(f"function_name='g', {CALLBACK}"),
    NAMED.format(f"FUNCTION_NAME='g', {CALLBACK}, description='some text', flags={{'allow-oom', 'NO-writes', 'allow-oom'}}"),
    NAMED.format(f"function_name='g', {CALLBACK}, flags='allow-oom'"),
    NAMED.format(f"function_name='g', {CALLBACK}, flags={{'bogus'}}"),
    NAMED.format(f"function_name='g', {CALLBACK}, flags={{function() end}}"),
    NAMED.format(f"function_name='g', {CALLBACK}, more=1"),
    NAMED.format("function_name='g'"),
    NAMED.format(CALLBACK),
    NAMED.format(f"function_name=function() end, {CALLBACK}"),
    NAMED.format("function_name='g', callback='x'"),
    NAMED.format(f"function_name='g', {CALLBACK}, description={{}}"),
    NAMED.format("1"),
)
"""Libraries to load while a library with a function `f` already exists."""

REQUESTS = (
    ("list",),
    ("list", "withcode"),
    ("list", "libraryname", "BA*"),
    ("list", "libraryname", "x*", "withcode"),
    ("list", "libraryname"),
    ("list", "withcode", "withcode"),
    ("list", "bad"),
    ("delete", "base"),
    ("delete", "BASE"),
    ("delete", "x"),
    ("delete",),
    ("flush",),
    ("flush", "sync"),
    ("flush", "ASYNC"),
    ("flush", "bad"),
    ("load",),
    ("load", "bad", BASE),
    ("load", "replace", BASE),
    ("load", "REPLACE", "replace", LIBRARY.format("base", "g", "return 2")),
    ("help",),
    ("bad",),
)


@pytest.fixture(params=[2, 3], ids=["RESP2", "RESP3"])
def pair(redis_port: int, request: pytest.FixtureRequest) -> Iterator[Pair]:
    pair = Pair(redis_port, request.param)
    pair.ours.server.cluster.libraries = AgreedLibraries()
    yield pair
    pair.redis.run("function", "flush")
    pair.redis.close()


def differences(pair: Pair, *requests: tuple[str, ...]) -> list[str]:
    """Start with one library, run the requests and return the differences in the replies."""
    pair.both("function", "flush")
    pair.both("function", "load", BASE)
    found = []
    for each in requests:
        expected, got = pair.both("function", *each)
        # The order of libraries and functions is arbitrary.
        if sorted(expected.split(b"\r\n")) != sorted(got.split(b"\r\n")):
            found.append(f"{each}: {got!r} is not {expected!r}")
    return found


@pytest.mark.medium
def test_function_load_matches_redis(pair: Pair) -> None:
    found = [line for code in LOADS for line in differences(pair, ("load", code), ("list", "libraryname", "[^b]*"))]
    assert not found, "\n".join(found)
    assert not pair.ours.failures


def test_function_list_and_delete_match_redis(pair: Pair) -> None:
    found = [line for each in REQUESTS for line in differences(pair, each, ("list", "withcode"))]
    assert not found, "\n".join(found)
    assert not pair.ours.failures
