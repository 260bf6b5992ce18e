"""The limits of the ``FT.*`` commands hold in every dialect, and are checked before the work that they limit."""

import sys
import tracemalloc
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.errors import CommandError
from hypercache.search import commands
from hypercache.search.query_parser import parse_query
from hypercache.search.request import parse_request
from hypercache.search.schema import parse_schema
from hypercache.search.syntax import scanner
from tests.search.nodes import apply, keys, simulated

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.few_slots

SCHEMA = parse_schema(b"SCHEMA t TEXT u TEXT g TAG n NUMERIC".split())
MIB = 2**20
# Queries with at least the given number of terms.
QUERIES: dict[str, Callable[[int], str]] = {
    "words": lambda count: "x " * count,
    "words in a field": lambda count: "@t:(" + "x " * count + ")",
    "stop words in a field": lambda count: "@t:(" + "a " * count + ")",
    "negated words": lambda count: "-" + "x " * count,
    "joined words": lambda count: "x-" * count + "x",
    "alternatives": lambda count: "@t:" + "x|" * count + "x",
    "phrase": lambda count: '"' + "x " * count + '"',
    "parameters": lambda count: "$p " * (count // 2),
    "tags": lambda count: "@g:{" + "x|" * count + "x}",
    "quoted words": lambda count: "'" + "x , " * count + "'",
    "optional words": lambda count: "~x " * (count // 2),
    "attributes": lambda count: "x=>{" + "$weight: 1;" * count + "}",
    "negative numbers": lambda count: "-1 " * count,
    "parameters in a tag": lambda count: "@g:{" + "$p " * count + "}",
    "fields": lambda count: "@" + "t|" * count + "t:x",
}


def parse(query: str, *options: bytes) -> None:
    parse_query(SCHEMA, parse_request([b"idx", query.encode(), b"PARAMS", b"2", b"p", b"x y", *options], 2))


def calls_of(function: Callable[[], object]) -> int:
    count = 0

    def profile(*_: object) -> None:
        nonlocal count
        count += 1

    sys.setprofile(profile)
    try:
        function()
    finally:
        sys.setprofile(None)
    return count


@pytest.mark.parametrize("dialect", [b"1", b"2"])
@pytest.mark.parametrize("shape", QUERIES)
def test_parsing_is_linear_and_stops_at_the_limit_on_terms(shape: str, dialect: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scanner, "QUERY_TERMS_MAX_COUNT", 500)

    def accept(count: int) -> None:
        parse(QUERIES[shape](count), b"VERBATIM", b"DIALECT", dialect)

    def refuse(count: int) -> None:
        with pytest.raises(CommandError, match="at most 500 terms"):
            accept(count)

    assert calls_of(lambda: accept(200)) < 11 * calls_of(lambda: accept(20))
    assert calls_of(lambda: refuse(20_000)) < 2 * calls_of(lambda: refuse(501)) + 5000


def test_stop_words_in_a_field_count_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scanner, "QUERY_TERMS_MAX_COUNT", 500)
    parse("@t:(" + "a " * 498 + ")", b"VERBATIM", b"DIALECT", b"2")
    with pytest.raises(CommandError, match="terms"):
        parse("@t:(" + "a " * 499 + ")", b"VERBATIM", b"DIALECT", b"2")


@pytest.mark.parametrize(
    ("operand", "options", "count"),
    [("x", [], 83), ("x", [b"VERBATIM"], 250), ("%x%", [], 14), ("@g:{w'x'}", [], 14)],
)
def test_stems_and_patterns_count_as_terms(operand: str, options: list[bytes], count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scanner, "QUERY_TERMS_MAX_COUNT", 500)
    parse(f"{operand} " * count, b"DIALECT", b"2", *options)
    with pytest.raises(CommandError, match="terms"):
        parse(f"{operand} " * (count + 1), b"DIALECT", b"2", *options)


def test_long_parameter_is_not_split_beyond_the_limit() -> None:
    request = parse_request([b"idx", b"$p", b"PARAMS", b"2", b"p", b"xy " * (MIB // 4)], 2)
    tracemalloc.start()
    try:
        with pytest.raises(CommandError, match="terms"):
            parse_query(SCHEMA, request)
        assert tracemalloc.get_traced_memory()[1] < 4 * MIB
    finally:
        tracemalloc.stop()


@pytest.fixture(scope="module")
def client() -> Any:
    client = simulated(1).client(1)
    assert client.ask("FT.CREATE", "idx", "SCHEMA", "t", "TEXT", "g", "TAG") == b"OK"
    assert client.ask("FT.CREATE", "wide", "SCHEMA", *(word for number in range(1000) for word in (number, "TEXT"))) == b"OK"
    return client


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (lambda: ["idx", "x " * 500_000], "at most 16384 terms"),
        (lambda: ["idx", "@g:{$p|$p}", "PARAMS", 2, "p", "x" * (MIB // 2)], "including the values of its parameters"),
        (lambda: ["wide", "x" * 100_000], "at most 16384 terms"),
        (lambda: ["wide", '"" ' * 20], "at most 16384 terms"),
    ],
)
def test_query_beyond_a_limit_is_refused(client: Any, arguments: Callable[[], list[Any]], error: str) -> None:
    assert error in str(client.ask("FT.SEARCH", *arguments()))


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (lambda: ["FT.SEARCH", "idx", "$p", "PARAMS", 2, "p", "x " * 10_000_000], "at most 16777216 bytes"),
        (lambda: ["FT.SEARCH", "idx", "*", "PARAMS", 2, "p", "x" * (MIB + 1)], "a parameter can have at most 1048576 bytes"),
        (lambda: ["FT.SEARCH", "idx", "x" * (MIB + 1)], "a query can have at most 1048576 bytes"),
        (lambda: ["FT.SEARCH", "idx", "*", *["VERBATIM"] * 65_535], "at most 65536 arguments"),
        (lambda: ["FT.SEARCH", "idx", "*", "RETURN", 3, "t", "AS", "x" * 2**18], "RETURN can have at most 262144 bytes"),
        (lambda: ["FT.SEARCH", "x" * 1025, "*"], "no such index"),
        (lambda: ["FT.CREATE", "x" * 1025, "SCHEMA", "t", "TAG"], "at most 1024 bytes"),
        (lambda: ["FT.CREATE", "new", "STOPWORDS", 1, "x" * 2**18, "SCHEMA", "t", "TAG"], "at most 262144 bytes"),
        (lambda: ["FT.CREATE", "new", "SCHEMA", "t", "TAG", *["SORTABLE"] * 30_000], "at most 262144 bytes"),
    ],
)
def test_size_is_checked_before_parsing_or_asking_a_primary(
    client: Any, command: Callable[[], list[Any]], error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(commands, "find_matches")
    monkeypatch.delattr(commands, "parse_schema")
    assert error in str(client.ask(*command()))


def test_concurrent_clients_cannot_exceed_the_number_of_indexes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commands, "INDEXES_MAX_COUNT", 2)
    cluster = simulated(3)
    sent = {b"%d" % number: cluster.send(number, "FT.CREATE", number, "SCHEMA", "t", "TAG") for number in (1, 2, 3)}
    created = [name for name, replies in sent.items() if cluster.wait_reply(replies) == b"OK"]
    assert cluster.ask(1, "FT._LIST") == created
    assert len(created) <= 2


@pytest.mark.parametrize("size", [1, 3])
def test_page_is_refused_only_if_it_reaches_beyond_the_limit_into_the_matches(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.search.request.PAGED_MAX_COUNT", 5)
    client = simulated(size).client(1)
    apply(client, [["FT.CREATE", "idx", "SCHEMA", "n", "NUMERIC"], *(["HSET", number, "n", number] for number in range(6))])
    assert (keys(client, "*", "LIMIT", 3, 2), keys(client, "@n:[1 5]", "LIMIT", 3, 10**9)) == ("3 4", "4 5")
    assert "exceeds maximum of 5 results; use FT.AGGREGATE" in str(keys(client, "*", "LIMIT", 3, 3))
