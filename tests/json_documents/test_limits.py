"""The limits for depth, size and time, and damaged documents."""

from __future__ import annotations

import itertools

import pytest

from hypercache.config import Settings
from hypercache.config.sections import JSONSettings
from hypercache.core.dumps import dump
from hypercache.json_documents import selectors
from hypercache.resp.blobs import Blob
from tests.json_documents.clients import JSONClient


def nested(depth: int, inner: str = "") -> str:
    return "[" * depth + inner + "]" * depth


def test_depth_counts_the_path_and_ignores_brackets_in_strings() -> None:
    client = JSONClient(nested(128, '"[[\\"[\\\\","[{"'))
    assert client.call("JSON.SET", "k", "$[0]", nested(127)) == b"OK"
    assert client.call("JSON.SET", "o", "$", "{}") == b"OK"
    refused = [
        *(("SET", "k", "$", nested(depth)) for depth in (129, 100_000)),
        *((name, "k", "$[0]", nested(128)) for name in ("SET", "MSET", "MERGE")),
        ("SET", "o", "$.new", nested(128)),
        ("ARRAPPEND", "k", "$" + "[0]" * 127, "[]"),
        ("ARRINSERT", "k", "$..*", 0, "{}"),
    ]
    for name, *arguments in refused:
        assert "recursion limit exceeded" in str(client.call(f"JSON.{name}", *arguments)), name
    assert client.call("JSON.GET", "k").decode() == nested(128)


@pytest.mark.parametrize(
    "text", [b"", b"nan", b"1e999", b"9" * 400, b"9" * 5000, b'"\xff"', b'"\\ud800"', b"1 2", b"{'a':1}"], ids=range(9)
)
def test_invalid_text_is_refused(text: bytes) -> None:
    assert str(JSONClient().call("JSON.SET", "k", "$", text)).startswith("ERR invalid JSON: ")


@pytest.mark.parametrize(
    "words", ["SET k $", "SET k $[0]", "MERGE k $[*]", "ARRAPPEND k $", "STRAPPEND k $[0]", "MSET x $ 1 k $[0]"]
)
def test_document_may_not_grow_beyond_the_setting(words: str) -> None:
    document = '["","%s"]' % ("x" * 3000)
    client = JSONClient(document)
    client.server.config.settings = Settings(json=JSONSettings(2000))
    value = '"%s"' % ("y" * (4000 if words == "SET k $" else 1600))
    assert "json.document_max is 2000" in str(client.call(*f"JSON.{words}".split(), value))
    assert client.call("JSON.MGET", "k", "x", ".") == [document.encode(), None]
    assert client.call("JSON.DEL", "k", "$[0]") == 1


def test_huge_argument_is_refused_before_it_is_decoded() -> None:
    client = JSONClient()
    client.server.config.settings = Settings(json=JSONSettings(2000))
    assert client.call("JSON.SET", "k", "$", "1".ljust(8000)) == b"OK"
    assert "has 8001 bytes" in str(client.call("JSON.SET", "k", "$", "1".ljust(8001)))


def test_document_may_not_exceed_maxmemory() -> None:
    client = JSONClient()
    client.keyspace.maxmemory = 100_000
    assert client.run("JSON.SET", "k", "$", '"%s"' % ("x" * 200_000)).startswith(b"-OOM")


@pytest.mark.parametrize(
    "words", ["GET k $..*", "RESP k $..*", "MGET" + " k" * 100 + " $", "GET k INDENT " + "x" * 200], ids=range(4)
)
def test_reply_may_not_exceed_the_output_limit(words: str) -> None:
    client = JSONClient(nested(100, '"%s"' % ("x" * 20_000)))
    client.server.config.output_max = lambda: 1 << 20
    assert "resp.output_max" in str(client.call(*f"JSON.{words}".split()))


@pytest.mark.parametrize("path", ["$" + "..*" * 30, "$" + "[0,0]" * 60, "$" + "..[?@" * 20 + "]" * 20], ids=range(3))
def test_expensive_path_ends_at_the_time_limit(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client = JSONClient(nested(100))
    monkeypatch.setattr(selectors, "monotonic", itertools.count(0, 0.001).__next__)
    assert "took longer than 5 seconds" in str(client.call("JSON.DEL", "k", path))
    assert client.call("JSON.GET", "k").decode() == nested(100)


def test_matches_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(selectors, "MATCHES_MAX", 100)
    assert "more than 100 values" in str(JSONClient(nested(10)).call("JSON.GET", "k", "$" + "[0,0]" * 7))


@pytest.mark.parametrize(
    ("pattern", "error"),
    [
        ("^(a|aa)+(a|aa)+$", "took longer"),
        ("((a{999}){999}){999}", "too many repetitions"),
        ("(" * 40 + "a" + ")+" * 40, "too many repetitions"),
        ("(?R)", "unsupported group"),
        ("(?x)(a){9 9 9 9 9}", "unsupported group"),
        ("a" * 2000, "longer than 1024"),
    ],
    ids=range(6),
)
def test_expensive_regular_expression_is_stopped(pattern: str, error: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client = JSONClient('["%sb"]' % ("a" * 200))
    monkeypatch.setattr(selectors, "SECONDS_MAX", 0.05)
    monkeypatch.setattr(selectors, "monotonic", lambda: 0.0)
    assert error in str(client.call("JSON.GET", "k", f"$[?(@ =~ '{pattern}')]"))


@pytest.mark.parametrize(
    "text",
    [b"x", b'{"a":', b'"\xff"', b'{"a":"%b","b":[}' % (b"x" * 300), nested(50_000).encode()],
    ids=["garbage", "truncated", "not UTF-8", "large", "deep"],
)
def test_damaged_document_gives_errors_and_can_be_replaced(text: bytes) -> None:
    client, blob = JSONClient(), Blob("ReJSON-RL", len(text))
    blob.write(0, text)
    assert client.call("RESTORE", "k", 0, dump(blob)) == b"OK"
    for words in ("GET k", "GET k $..a", "MGET k .", "RESP k", "TYPE k", "SET k $.a 1", "MERGE k $ {}", "DEL k $.a", "CLEAR k"):
        assert str(client.call(*f"JSON.{words}".split())) == "ERR the JSON document is damaged", words
    assert client.call("JSON.SET", "k", "$", "1") == b"OK"
    assert client.call("JSON.GET", "k") == b"1"
