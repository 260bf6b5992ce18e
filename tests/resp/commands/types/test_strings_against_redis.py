"""Key, expiry, string and bit commands: replies and resulting state compared with redis-server."""

import random
import re
import time
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.store.eviction import LeastFrequentlyUsed
from tests.resp.data_commands import COMMAND, COMMANDS, STATES
from tests.resp.exchange import EngineClient, SocketClient, request, with_current_scores
from tests.resp.families.newer import has_changed_since_7_0
from tests.store.counters import Counter

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

KEYS = (b"K", b"L", b"M", b"N", b"d")
CLOCKED = {b"ttl": 5, b"pttl": 5000, b"expiretime": 5, b"pexpiretime": 5000, b"object idletime": 5}
"""Tolerances for replies that depend on the current time, which differs between the two servers."""

NAMING_TYPES = ([b"type", b"K"], [b"object", b"encoding", b"K"], [b"object", b"ENCODING", b"K"])
"""Their replies name the type."""


class Pair:
    """Redis and HyperCache, side by side."""

    def __init__(self, port: int, resp: int) -> None:
        self.redis = SocketClient(port)
        self.ours = EngineClient()
        self.ours.now_ms = int(time.time() * 1000)
        if resp == 3:
            self.redis.run("hello", 3)
            self.ours.run("hello", 3)

    def both(self, *args: bytes | str | int) -> tuple[bytes, bytes]:
        expected = with_current_scores(args[0], self.redis.run(*args))
        self.ours.now_ms = int(time.time() * 1000)
        return expected, self.ours.run(*args)

    def clear(self) -> None:
        self.both("flushall")

    def differences(self, args: list[bytes]) -> list[str]:
        return unlike(args, *self.both(*args))

    def all(self, commands: Sequence[list[bytes]]) -> list[tuple[list[bytes], bytes, bytes]]:
        """Run commands and return both replies to each.

        The commands are pipelined to Redis, because round trips would dominate the test time.
        """
        self.redis.socket.sendall(b"".join(request(*args) for args in commands))
        expected = [with_current_scores(args[0], self.redis.reply()) for args in commands]
        self.ours.now_ms = int(time.time() * 1000)
        return [(args, reply, self.ours.run(*args)) for args, reply in zip(commands, expected, strict=True)]

    def after(self, preparations: Sequence[Sequence[bytes | str | int]], args: list[bytes]) -> list[str]:
        """Return the differences in a command's reply and in the resulting values and expiry times."""
        before = [
            [b"flushall"],
            *([each if isinstance(each, bytes) else str(each).encode() for each in words] for words in preparations),
        ]
        replies = self.all([*before, args, *LEFT_BEHIND])[len(before) :]
        return [line for reply in replies for line in unlike(*reply)]


LEFT_BEHIND = [[name, key] for key in KEYS for name in (b"get", b"pexpiretime")]


def unlike(args: list[bytes], expected: bytes, got: bytes) -> list[str]:
    """Return the difference between Redis' reply to a command and ours, if there is one."""
    if got == expected or has_changed_since_7_0(args, args, got):
        return []
    clocked = CLOCKED.get(args[0], CLOCKED.get(b" ".join(args[:2]), 0))
    if normal(args, expected) == normal(args, got) or (clocked and close(expected, got, clocked)):
        return []
    return [f"{args}: {got!r} is not {expected!r}"]


def normal(args: list[bytes], reply: bytes) -> bytes | list[bytes]:
    """Normalize a reply whose key order is arbitrary."""
    return sorted(reply.split(b"\r\n")) if args[0] in (b"keys", b"scan") else reply


def close(expected: bytes, got: bytes, tolerance: int) -> bool:
    values = [int(reply[1:]) if reply[:1] == b":" else -1 for reply in (expected, got)]
    return min(values) >= 0 and abs(values[0] - values[1]) <= tolerance


@pytest.fixture(params=[2, pytest.param(3, marks=pytest.mark.deterministic)], ids=["RESP2", "RESP3"])
def pair(redis_port: int, request: pytest.FixtureRequest) -> Iterator[Pair]:
    pair = Pair(redis_port, request.param)
    pair.clear()
    yield pair
    pair.redis.run("select", 0)
    pair.clear()
    pair.redis.close()


@pytest.mark.medium
@pytest.mark.parametrize("state", STATES)
def test_every_command_in_every_state_of_its_key_answers_as_redis_does(pair: Pair, state: str) -> None:
    differences = []
    for args in COMMANDS:
        differences += [f"{args} → {line}" for line in pair.after(STATES[state], args)]
    assert not differences, "\n".join(differences)
    assert not pair.ours.failures


@pytest.mark.medium
def test_every_command_on_a_key_of_another_type_answers_as_redis_does(pair: Pair) -> None:
    differences = []
    # So that GET runs as any other command does.
    pair.ours.session.no_touch = True
    for args in COMMANDS:
        if args in NAMING_TYPES:
            continue
        pair.clear()
        pair.redis.run("rpush", "K", "x")
        pair.ours.session.store.put(b"K", Counter(3, 1))  # type: ignore[arg-type]
        pair.both("set", "L", "w")
        found = [line for reply in pair.all([args, *LEFT_BEHIND]) for line in unlike(*reply)]
        differences += [f"{args} → {line}" for line in found]
    assert not differences, "\n".join(differences)
    assert not pair.ours.failures


def test_several_hundred_commands_are_compared() -> None:
    assert len(COMMANDS) > 500
    assert len({args[0] for args in COMMANDS}) > 50


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(st.lists(COMMAND, max_size=25), st.sampled_from([2, 3]))
def test_any_sequence_of_commands_answers_as_redis_does(redis_port: int, commands: list[list[bytes]], resp: int) -> None:
    pair = Pair(redis_port, resp)
    try:
        pair.clear()
        for args in commands:
            assert not pair.differences(args)
        for key in (b"a", b"b", b"c", b""):
            assert not pair.differences([b"get", key]) + pair.differences([b"pexpiretime", key])
        assert not pair.ours.failures
    finally:
        pair.redis.close()


UNLIKE = {b"keys", b"scan", b"object", b"bitcount", b"bitpos", *CLOCKED}
"""Compared separately, because their replies have an arbitrary order, depend on the time or have changed since Redis 7.0."""


@pytest.mark.parametrize("seed", range(8))
def test_pipeline_split_at_any_offset_matches_redis(pair: Pair, seed: int) -> None:
    rng = random.Random(seed)
    commands = rng.sample([args for args in COMMANDS if args[0] not in UNLIKE], 200)
    data = b"".join(request(*args) for args in commands)
    cuts = sorted(rng.randrange(len(data)) for _ in range(20))
    pair.redis.socket.sendall(data)
    expected = [pair.redis.reply() for _ in commands]
    got = b"".join(pair.ours.raw(data[begin:end]) for begin, end in zip([0, *cuts], [*cuts, None], strict=True))
    for args, reply in zip(commands, expected, strict=True):
        assert got.startswith(reply), args
        got = got[len(reply) :]
    assert got == b""


@pytest.mark.medium
def test_every_command_counts_hits_and_misses_as_redis_does(redis_port: int) -> None:
    pair = Pair(redis_port, 2)
    differences = []
    for state in ("missing", "integer"):
        for args in COMMANDS:
            if args[0] == b"scan":
                # Redis looks each key up to check its type, which counts as a hit.
                continue
            pair.clear()
            for preparation in STATES[state]:
                pair.both(*preparation)
            store = pair.ours.session.store
            before, ours_before = statistics(pair.redis), (store.hits, store.misses)
            if has_changed_since_7_0(args, args, pair.both(*args)[1]):
                continue
            after, ours_after = statistics(pair.redis), (store.hits, store.misses)
            expected = (after[0] - before[0], after[1] - before[1])
            got = (ours_after[0] - ours_before[0], ours_after[1] - ours_before[1])
            if got != expected:
                differences.append(f"{state}: {args} counts {got}, not {expected}")
    pair.redis.close()
    assert not differences, "\n".join(differences)


def statistics(redis: SocketClient) -> tuple[int, int]:
    text = redis.run("info", "stats")
    hits, misses = (re.search(rb"keyspace_%b:(\d+)" % name, text) for name in (b"hits", b"misses"))
    assert hits
    assert misses
    return int(hits[1]), int(misses[1])


def test_value_length_limit_matches_redis(pair: Pair) -> None:
    limit = 1 << 20
    pair.ours.server.value_max_bytes = limit
    pair.redis.run("config", "set", "proto-max-bulk-len", limit)
    try:
        pair.both("set", "K", b"x" * (limit - 1))
        differences = []
        for args in (
            ["append", "K", "y"],
            ["append", "K", "y"],
            ["setrange", "K", limit - 1, "zz"],
            ["setrange", "K", limit - 1, "z"],
            ["setrange", "N", limit, "z"],
            ["setrange", "N", limit, ""],
            ["setbit", "K", limit * 8 - 1, 1],
            ["setbit", "K", limit * 8, 1],
            ["getbit", "K", limit * 8],
            ["bitfield", "K", "get", "u8", limit * 8],
            ["bitfield", "K", "get", "u8", f"#{limit}"],
            ["bitfield", "K", "set", "u8", f"#{limit - 1}", 7],
            ["lcs", "K", "K"],
            ["strlen", "K"],
        ):
            differences += pair.differences([str(arg).encode() for arg in args])
        assert not differences, "\n".join(differences)
    finally:
        pair.redis.run("config", "set", "proto-max-bulk-len", 512 << 20)


def test_object_freq_and_idletime_follow_the_policy_as_redis_does(pair: Pair) -> None:
    pair.redis.run("config", "set", "maxmemory-policy", "allkeys-lfu")
    pair.ours.keyspace.policy = LeastFrequentlyUsed("lfu")
    try:
        pair.both("set", "K", "v")
        for args in (["object", "freq", "K"], ["object", "idletime", "K"], ["object", "idletime", "N"], ["object", "freq", "N"]):
            assert not pair.differences([arg.encode() for arg in args])
    finally:
        pair.redis.run("config", "set", "maxmemory-policy", "noeviction")


def test_refcount_of_shared_integers_matches_redis(pair: Pair) -> None:
    for value in ("0", "9999", "10000", "-1", "007", "x"):
        pair.both("set", "K", value)
        assert not pair.differences([b"object", b"refcount", b"K"]), value


def test_randomkey_returns_an_existing_key(pair: Pair) -> None:
    assert not pair.differences([b"randomkey"])
    names = {b"$1\r\n%b\r\n" % name for name in (b"a", b"b", b"c")}
    pair.both("mset", "a", 1, "b", 2, "c", 3)
    assert {reply for _ in range(20) for reply in pair.both("randomkey")} <= names


def test_full_scan_returns_every_key_once(pair: Pair) -> None:
    names = {b"key:%d" % number for number in range(3000)}
    pair.both("mset", *(word for name in names for word in (name, b"v")))
    for client in (pair.redis, pair.ours):
        cursor, found = b"0", []
        while True:
            words = client.run("scan", cursor, "match", "key:*[0-4]", "count", 100).split(b"\r\n")
            cursor = words[2]
            found += words[5::2]
            if cursor == b"0":
                break
        assert len(found) == len(set(found))
        assert set(found) == {name for name in names if name[-1:] in b"01234"}


@pytest.mark.parametrize("value", [b"1", b"x" * 44, b"x" * 45, b"01", b"", b"9223372036854775808", b"-9223372036854775808"])
def test_string_encoding_matches_redis(pair: Pair, value: bytes) -> None:
    pair.both("set", "K", value)
    assert not pair.differences([b"object", b"encoding", b"K"])
