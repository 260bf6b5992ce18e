"""EVAL, SCRIPT and FCALL: replies and resulting state compared with redis-server."""

import hashlib
from typing import TYPE_CHECKING

import pytest

from tests.resp.cluster_state import AgreedLibraries
from tests.resp.commands.types.test_strings_against_redis import Pair

if TYPE_CHECKING:
    from collections.abc import Iterator

KNOWN = "return {KEYS, ARGV}"
DIGEST = hashlib.sha1(KNOWN.encode()).hexdigest()
ABSENT = "f" * 40
LIBRARY = """#!lua name=lib
redis.register_function('plain', function(keys, args) return {keys, args, redis.call('set', keys[1], args[1])} end)
redis.register_function{function_name='reads', flags={'no-writes'}, callback=function(keys) return redis.call('get', keys[1]) end}
redis.register_function{function_name='lies', flags={'no-writes'}, callback=function(keys) return redis.call('del', keys[1]) end}
redis.register_function('fails', function() return nothing end)"""

# K is a string, H a hash, L a list, Z a sorted set.
REQUESTS = (
    ("eval", "return {KEYS[1], KEYS[2], ARGV[1], #KEYS, #ARGV}", 2, "a", "b", "c", "d"),
    ("eval", "return {KEYS, ARGV}", 0),
    ("eval", "return 1", "x"),
    ("eval", "return 1", -1),
    ("eval", "return 1", 1),
    ("eval", "return 1"),
    ("eval", "return 1", " 0"),
    ("EVAL", "return redis.call('get', KEYS[1])", 1, "K"),
    ("eval", "return redis.call('get', 'nokey')", 0),
    ("eval", "return redis.call('hgetall', 'H')", 0),
    ("eval", "redis.setresp(3) return redis.call('hgetall', 'H')", 0),
    ("eval", "redis.setresp(3) return redis.call('hgetall', 'H').map.a", 0),
    ("eval", "redis.setresp(3) return redis.call('zscore', 'Z', 'm').double == 1.5", 0),
    ("eval", "redis.setresp(3) return {redis.call('get', 'nokey') == nil, redis.call('zscore', 'Z', 'm')}", 0),
    ("eval", "return redis.call('zrange', 'Z', 0, -1, 'withscores')", 0),
    ("eval", "return redis.call('lrange', 'L', 0, -1)", 0),
    ("eval", "return {redis.call('incrby', 'K', 2^40), redis.call('incrbyfloat', 'K', 0.5)}", 0),
    ("eval", "return redis.call('set', 'K', 9007199254740991) and redis.call('get', 'K')", 0),
    ("eval", "return redis.call('set', 'K', 1e16) and redis.call('get', 'K')", 0),
    ("eval", "return redis.call('set', 'K', 0.125) and redis.call('get', 'K')", 0),
    ("eval", "return redis.call('set', 'K', 'x', 'nx')", 0),
    ("eval", "return redis.call('incr', 'H')", 0),
    ("eval", "return redis.pcall('incr', 'H')", 0),
    ("eval", "return redis.pcall('incr', 'H').err", 0),
    ("eval", "local r = redis.pcall('incr', 'H') r.more = 1 return r", 0),
    ("eval", "local ok, e = pcall(redis.call, 'incr', 'H') return e", 0),
    ("eval", "redis.call('set', 'K', 1) error('behind') ", 0),
    ("eval", "return redis.call('select', 1) and redis.call('get', 'K')", 0),
    ("eval", "return redis.call('rpush', 'L', unpack({1, 2, 3}))", 0),
    ("eval", "local t = {} for i = 1, 5000 do t[i] = i end return redis.call('rpush', 'L', unpack(t))", 0),
    ("eval", "return redis.call('sort', 'L', 'by', 'x')", 0),
    ("eval", "return redis.call('eval', 'return 1', 0)", 0),
    ("eval", "return redis.call('multi')", 0),
    ("eval", "return redis.call('CONFIG', 'get', 'nothing')", 0),
    ("eval", "return redis.call('ping', 'x')", 0),
    ("eval", "return redis.call('echo', 'a\\0b')", 0),
    ("eval", "#!lua\nreturn 1", 0),
    ("eval", "#!lua flags=no-writes\nreturn redis.call('set', 'K', 1)", 0),
    ("eval", "#!lua flags=no-writes,allow-stale\nreturn redis.call('get', 'K')", 0),
    ("eval", "#!lua flags=\nreturn 1", 0),
    ("eval", "#!lua flags=bogus\nreturn 1", 0),
    ("eval", "#!lua name=x\nreturn 1", 0),
    ("eval", "#!python\nreturn 1", 0),
    ("eval", "#!lua", 0),
    ("eval", '#!lua "x\nreturn 1', 0),
    ("eval", "#!lua\nreturn nothing", 0),
    ("eval_ro", "return redis.call('get', 'K')", 0),
    ("eval_ro", "return redis.call('set', 'K', 1)", 0),
    ("eval_ro", "#!lua\nreturn 1", 0),
    ("eval_ro", "#!lua flags=no-writes\nreturn 1", 0),
    ("evalsha", DIGEST, 1, "a", "b"),
    ("evalsha", DIGEST.upper(), 1, "a", "b"),
    ("evalsha_ro", DIGEST, 0),
    ("evalsha", ABSENT, 0),
    ("evalsha", "short", 0),
    ("evalsha", "short", "x"),
    ("evalsha", DIGEST, "x"),
    ("evalsha", DIGEST, 5),
    ("script", "load", "return 'loaded'"),
    ("script", "load", "bad script"),
    ("script", "load", "#!lua flags=x\nreturn 1"),
    ("script", "load"),
    ("script", "exists", DIGEST, ABSENT, DIGEST.upper()),
    ("script", "exists"),
    ("script", "flush", "bad"),
    ("script", "flush", "sync", "more"),
    ("script", "flush", "ASYNC"),
    ("script", "kill"),
    ("script", "debug", "no"),
    ("script", "debug", "bad"),
    ("script", "bad"),
    ("function", "kill"),
    ("function", "stats"),
    ("function", "stats", "x"),
    ("fcall", "plain", 1, "K", "new", "more"),
    ("fcall", "PLAIN", 1, "K", "new"),
    ("fcall", "plain", 0),
    ("fcall", "plain", "x"),
    ("fcall", "plain", 5, "K"),
    ("fcall", "plain", -1),
    ("fcall", "nothing", 0),
    ("fcall", "nothing", "x"),
    ("fcall", "fails", 0),
    ("fcall", "reads", 1, "K"),
    ("fcall", "lies", 1, "K"),
    ("fcall_ro", "reads", 1, "K"),
    ("fcall_ro", "plain", 1, "K", "new"),
    ("function", "restore", "bad"),
    ("function", "restore", "bad", "policy"),
    ("function", "restore", "bad", "flush", "more"),
)
READS = (("get", "K"), ("lrange", "L", 0, -1), ("hgetall", "H"), ("script", "exists", DIGEST), ("exists", "K", "L", "H", "Z"))


@pytest.fixture(params=[2, 3], ids=["RESP2", "RESP3"])
def pair(redis_port: int, request: pytest.FixtureRequest) -> Iterator[Pair]:
    pair = Pair(redis_port, request.param)
    pair.ours.server.cluster.libraries = AgreedLibraries()
    pair.both("function", "flush")
    pair.both("function", "load", LIBRARY)
    yield pair
    pair.clear()
    pair.redis.run("function", "flush")
    pair.redis.close()


@pytest.mark.medium
def test_scripts_and_functions_answer_as_redis_does(pair: Pair) -> None:
    differences = []
    for each in REQUESTS:
        pair.clear()
        pair.both("script", "flush")
        pair.both("script", "load", KNOWN)
        pair.both("set", "K", 5)
        pair.both("hset", "H", "a", "1")
        pair.both("rpush", "L", "x", "y")
        pair.both("zadd", "Z", "1.5", "m")
        for asked in (each, *READS):
            expected, got = pair.both(*asked)
            if expected != got:
                differences.append(f"{each} → {asked}: {got!r} is not {expected!r}")
                break
    assert not differences, "\n".join(differences)
    assert not pair.ours.failures


def test_function_dump_and_restore_interoperate_with_redis(pair: Pair) -> None:
    expected, got = pair.both("function", "dump")
    for dump in (expected, got):
        payload = dump[dump.index(b"\n") + 1 : -2]
        for policy in ("flush", "replace", "append"):
            expected_reply, reply = pair.both("function", "restore", payload, policy)
            assert reply == expected_reply
        listed = [sorted(each.split(b"\r\n")) for each in pair.both("function", "list", "withcode")]
        assert listed[0] == listed[1]
        assert b"plain" in listed[0]
    assert not pair.ours.failures


@pytest.mark.parametrize(
    "script",
    [
        "return redis.call('incr', KEYS[1])",
        "return redis.pcall('incr', KEYS[1])",
        "return redis.pcall('incr', KEYS[1]).err",
        "redis.pcall('incr', KEYS[1]) return redis.error_reply('MINE it is')",
        "return redis.call('nosuch')",
        "return redis.error_reply('MINE it is')",
    ],
)
def test_error_propagated_by_a_script_is_counted_once(pair: Pair, script: str) -> None:
    pair.both("hset", "H", "a", 1)
    pair.both("config", "resetstat")
    pair.both("eval", script, 1, "H")
    assert not pair.differences([b"info", b"errorstats"])


@pytest.mark.parametrize("call", ["call", "pcall"])
def test_oom_error_in_a_script_is_counted_once(pair: Pair, call: str) -> None:
    pair.both("set", "held", "already")
    pair.redis.run("config", "set", "maxmemory", 1)
    pair.ours.keyspace.maxmemory = 1
    pair.both("config", "resetstat")
    pair.both("eval", f"return redis.{call}('set', KEYS[1], 1)", 1, "k")
    differences = pair.differences([b"info", b"errorstats"])
    pair.redis.run("config", "set", "maxmemory", 0)
    assert not differences
