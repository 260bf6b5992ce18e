"""A reply that repeats more data than the output limit allows is refused before it is built."""

import tracemalloc

import pytest

from hypercache.limits import KIB, MIB
from hypercache.resp.replies import bulk, bulks
from hypercache.resp.reply_scanner import elements
from tests.resp.exchange import EngineClient, request

LIMIT = 2 * MIB
TOO_LARGE = b"-ERR the reply would exceed the output limit (resp.output_max)\r\n"


def client_with(value: bytes) -> EngineClient:
    client = EngineClient()
    client.server.config.output_max = lambda: LIMIT
    client.run("SET", "string", value)
    client.run("SADD", "set", value)
    client.run("HSET", "hash", "f", value)
    client.run("ZADD", "zset", 1, value)
    client.run("RPUSH", "list", *["string"] * 120)
    client.run("XADD", "stream", "1-1", "f", value)
    client.run("XGROUP", "CREATE", "stream", "g", 0)
    client.run("XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">")
    return client


# Small values are packed in the record, and the compiled core has other code for them.
@pytest.mark.parametrize("size", [3 * KIB, MIB])
@pytest.mark.parametrize(
    "command",
    [
        ("SRANDMEMBER", "set", -100_000),
        ("SRANDMEMBER", "set", -5000),
        ("HRANDFIELD", "hash", -5000, "WITHVALUES"),
        ("ZRANDMEMBER", "zset", -5000),
        ("ZRANDMEMBER", "zset", -5000, "WITHSCORES"),
        ("MGET", *["string"] * 5000),
        ("HMGET", "hash", *["f"] * 5000),
        ("SORT", "list", "BY", "nosort", *["GET", "*"] * 8),
        ("XREAD", "STREAMS", *["stream"] * 1000, *[0] * 1000),
    ],
    ids=lambda command: " ".join(map(str, command[:4])),
)
def test_a_read_that_repeats_a_value_is_refused(command: tuple[str | int, ...], size: int) -> None:
    client = client_with(b"x" * size)
    tracemalloc.start()
    try:
        assert client.run(*command) == TOO_LARGE
        assert tracemalloc.get_traced_memory()[1] < 4 * LIMIT
    finally:
        tracemalloc.stop()
    assert client.run("PING") == b"+PONG\r\n"


@pytest.mark.parametrize(
    "command",
    [
        ("HGETEX", "hash", "EX", 100, "FIELDS", 300, *["f"] * 300),
        ("XCLAIM", "stream", "g", "other", 0, *["1-1"] * 300),
        ("XREADGROUP", "GROUP", "g", "c", "STREAMS", *["stream"] * 300, *[0] * 300),
    ],
    ids=lambda command: command[0],
)
def test_a_write_that_repeats_a_value_is_refused_and_changes_nothing(command: tuple[str | int, ...]) -> None:
    client = client_with(b"x" * MIB)
    state = request("HTTL", "hash", "FIELDS", 1, "f") + request("XPENDING", "stream", "g", "-", "+", 9)
    before = client.raw(state)
    assert client.run(*command) == TOO_LARGE
    assert client.raw(state) == before


@pytest.mark.parametrize("subcommand", ["DOCS", "INFO"])
def test_repeated_command_descriptions_are_refused(subcommand: str) -> None:
    assert client_with(b"x").run("COMMAND", subcommand, *["client"] * 5000) == TOO_LARGE


def test_a_transaction_runs_its_writes_and_refuses_the_reads_above_the_limit() -> None:
    value = b"x" * (100 * KIB)
    client = client_with(value)
    client.raw(request("MULTI") + request("GET", "string") * 200 + request("INCR", "n"))
    replies = elements(client.run("EXEC"))
    assert replies[:20] == [bulk(value)] * 20
    assert replies[40:] == [TOO_LARGE] * 160 + [b":1\r\n"]


@pytest.mark.medium
def test_data_that_is_not_repeated_may_exceed_the_limit() -> None:
    value = b"x" * (LIMIT + MIB)
    client = client_with(value)
    client.run("SET", "other", value)
    client.run("HSET", "hash", "g", value)
    assert client.run("MGET", "string", "other") == bulks([value] * 2)
    assert client.run("HMGET", "hash", "f", "g") == bulks([value] * 2)
    assert client.run("SRANDMEMBER", "set", -1) == bulks([value])


@pytest.mark.medium
def test_repeats_within_the_limit_are_answered() -> None:
    value = b"x" * 10
    client = client_with(value)
    assert client.run("SRANDMEMBER", "set", -100_000) == bulks([value] * 100_000)
    assert client.run("HRANDFIELD", "hash", -60_000, "WITHVALUES") == bulks([b"f", value] * 60_000)
