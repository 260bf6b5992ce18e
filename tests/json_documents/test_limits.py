"""The limits for depth, size and time, and damaged documents."""

import itertools
import json
import random
import threading
import tracemalloc

import pytest
import regex

from hypercache.config import Settings
from hypercache.config.sections import JSONSettings
from hypercache.core.dumps import dump
from hypercache.errors import CommandError
from hypercache.json_documents import conditions, selectors
from hypercache.json_documents import text as json_text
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


def refusal_and_memory(client: JSONClient, words: str, value: bytes) -> tuple[str, int]:
    """Run a command with a value in place of ``_``. Return its error, and the most bytes that it has allocated."""
    args = [value if word == "_" else word.encode() for word in f"JSON.{words}".split()]
    function = client.server.table.resolve(args).function
    tracemalloc.start()
    try:
        with pytest.raises(CommandError) as refusal:
            function(client.session, args)
        return refusal.value.line, tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def objects(size: int) -> bytes:
    """Return an array that takes over 20 times its size when it is decoded."""
    return b"[%b0]" % (b'{"a":1},' * (size // 8))


@pytest.mark.medium
def test_value_of_60_mb_is_refused_without_decoding_it() -> None:
    line, allocated = refusal_and_memory(JSONClient(), "SET k $ _", objects(60_000_000))
    assert "json.document_max is 16777216" in line
    assert allocated < 4_000_000


@pytest.mark.parametrize(
    ("words", "error"),
    [
        *((words, "json.document_max") for words in ("SET k $ _", "SET k $[0] _ XX", "SET k $ _ FPHA FP32", "MERGE k $ _")),
        *((words, "json.document_max") for words in ("MSET k $ _", "ARRAPPEND k $ _", "ARRINSERT k $ 0 _", "ARRINDEX k $ _")),
        ("STRAPPEND k $ _", "json.document_max"),
        ("NUMINCRBY k $ _", "bad input number"),
    ],
)
def test_every_command_checks_the_size_of_a_value_before_decoding_it(words: str, error: str) -> None:
    client = JSONClient("[1]")
    client.server.config.settings = Settings(json=JSONSettings(500_000))
    line, allocated = refusal_and_memory(client, words, objects(1_000_000))
    assert error in line
    assert allocated < 2_000_000


@pytest.mark.parametrize(
    ("words", "end", "error"),
    [
        ("ARRAPPEND k $ _ _ _", b"0]", "json.document_max"),
        ("SET k $ _ NX NX", b"0]", "syntax error"),
        ("MSET k $ _ k " + "a" * 70_000 + " 1", b"0]", "longer than 65536"),
        ("ARRINDEX k " + "a" * 70_000 + " _", b"0]", "longer than 65536"),
        ("STRAPPEND k $ _", b"0]", "expected a JSON string"),
        ("SET k $ _", b"0", "invalid JSON"),
        ("SET k $ _", nested(128).encode() + b"]", "recursion limit"),
    ],
    ids=range(7),
)
def test_other_limits_are_checked_before_a_value_is_decoded(words: str, end: bytes, error: str) -> None:
    client = JSONClient("[1]")
    client.server.config.settings = Settings(json=JSONSettings(1_000_000))
    line, allocated = refusal_and_memory(client, words, objects(400_000)[:-2] + end)
    assert error in line
    assert allocated < 3_000_000


def test_memory_limits_are_checked_before_a_value_is_decoded() -> None:
    client = JSONClient()
    client.keyspace.maxmemory = 500_000
    line, allocated = refusal_and_memory(client, "SET k $ _", objects(1_000_000))
    assert (line[:3], allocated < 2_000_000) == ("OOM", True)


@pytest.mark.parametrize("chunk_bytes", [5, 6, 7, 64])
def test_measured_size_ignores_only_whitespace_and_escapes(chunk_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_text, "_CHUNK_BYTES", chunk_bytes)
    rng = random.Random(chunk_bytes)
    for _ in range(200):
        value = ["".join(rng.choices('  "\\/u0\n\u0416\u4e2d\U0001f600', k=rng.randrange(6))) for _ in range(8)]
        argument = json.dumps({"a b": value}, indent=rng.choice([None, 2]), ensure_ascii=rng.random() < 0.7).replace("/", "\\/")
        assert json_text.least_size(argument.encode(), 10_000) == len(json_text.compact(argument.encode())), argument


def test_whitespace_and_escapes_do_not_count_towards_the_limit() -> None:
    client = JSONClient()
    client.server.config.settings = Settings(json=JSONSettings(2000))
    assert client.call("JSON.SET", "k", "$", '[ "%s" ]' % ("\\u00e9" * 998)) == b"OK"
    assert client.call("JSON.DEBUG", "MEMORY", "k") == 2000


def test_series_of_changes_cannot_grow_far_beyond_the_limit() -> None:
    client = JSONClient(json.dumps([0] * 10))
    client.server.config.settings = Settings(json=JSONSettings(2000))
    # The last change would make the document small again.
    changes = [word for path in ("$[*]", "$[*][*]", "$[0][*][*]") for word in ("k", path, "[0,0,0,0,0,0,0,0]")]
    assert "json.document_max" in str(client.call("JSON.MSET", *changes, "k", "$[1][*][*]", "[0,0,0,0,0,0,0,0]", "k", "$", 1))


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


@pytest.mark.parametrize("condition", ["1 == 2", "@.a == 1", "@ == $.a", "@.a"])
def test_every_kind_of_condition_checks_the_time_limit(condition: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client = JSONClient(json.dumps([0] * 100))
    monkeypatch.setattr(selectors, "monotonic", itertools.count(0, 0.1).__next__)
    assert "took longer" in str(client.call("JSON.GET", "k", f"$[?({condition})]"))


def test_matches_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(selectors, "MATCHES_MAX", 100)
    assert "more than 100 values" in str(JSONClient(nested(10)).call("JSON.GET", "k", "$" + "[0,0]" * 7))


@pytest.mark.parametrize("path", ["$[*][*]", "$[*][1:]", "$[0][0:,0:,0:,0:,0:,0:]"])
def test_wildcards_and_slices_are_counted_before_their_matches_are_created(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client, created, child = JSONClient(json.dumps([[0] * 20] * 10)), [], selectors.Match.child
    monkeypatch.setattr(selectors, "MATCHES_MAX", 100)
    monkeypatch.setattr(selectors.Match, "child", lambda match, key: created.append(key) or child(match, key))
    assert "more than 100 values" in str(client.call("JSON.GET", "k", path))
    assert len(created) <= 10


def test_regular_expression_is_checked_before_the_document_is_read() -> None:
    assert "longer than 1024" in str(JSONClient().call("JSON.GET", "missing", "$[?(@ =~ '%s')]" % ("a" * 2000)))


def test_time_limit_holds_if_a_search_gets_no_cpu_time(monkeypatch: pytest.MonkeyPatch) -> None:
    has_reply, ended = threading.Event(), []

    class StarvedPattern:
        def search(self, text: str, timeout: float, **options: object) -> None:
            if timeout > 0.02:
                ended.append(has_reply.wait(20))
            raise TimeoutError

    client = JSONClient('["a"]')
    monkeypatch.setattr(selectors, "SECONDS_MAX", 0.05)
    monkeypatch.setattr(selectors, "monotonic", lambda: 0.0)
    monkeypatch.setattr(conditions, "_compiled", lambda pattern: StarvedPattern())
    assert "took longer" in str(client.call("JSON.GET", "k", "$[?(@ =~ 'a')]"))
    assert not ended
    has_reply.set()


def test_long_text_is_searched_too() -> None:
    client = JSONClient(json.dumps([{"n": number, "s": "a" * 100_000 + end} for number, end in enumerate("bc")]))
    assert client.call("JSON.GET", "k", "$[?(@.s =~ 'c$')].n") == b"[1]"


def test_regular_expressions_do_not_accumulate() -> None:
    client = JSONClient('["a"]')
    for number in range(50):
        assert client.call("JSON.GET", "k", f"$[?(@ =~ 'a|{number}')]") == b'["a"]'
    assert len(regex._main._locale_sensitive) < 50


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


COMMANDS_ON_A_DOCUMENT = (
    "GET k",
    "GET k $..a",
    "MGET k .",
    "RESP k",
    "TYPE k",
    "SET k $.a 1",
    "MERGE k $ {}",
    "DEL k $.a",
    "CLEAR k",
)


@pytest.mark.parametrize("words", COMMANDS_ON_A_DOCUMENT)
@pytest.mark.parametrize("levels", [2_000, 20_000])
def test_restored_document_that_only_the_decoder_can_descend_gives_no_other_error(levels: int, words: str, monkeypatch) -> None:
    """The recursion limit applies to Python code. C code may go on until the stack is full."""
    monkeypatch.setattr(selectors, "monotonic", lambda: 0.0)
    client, text = JSONClient(), nested(levels).encode()
    blob = Blob("ReJSON-RL", len(text))
    blob.write(0, text)
    assert client.call("RESTORE", "k", 0, dump(blob)) == b"OK"
    reply = client.call(*f"JSON.{words}".split())
    assert not isinstance(reply, Exception) or str(reply) == "ERR the JSON document is damaged"


@pytest.mark.parametrize(
    "text",
    [b"x", b'{"a":', b'"\xff"', b'{"a":"%b","b":[}' % (b"x" * 300), nested(500_000).encode()],
    ids=["garbage", "truncated", "not UTF-8", "large", "deep"],
)
def test_damaged_document_gives_errors_and_can_be_replaced(text: bytes) -> None:
    client, blob = JSONClient(), Blob("ReJSON-RL", len(text))
    blob.write(0, text)
    assert client.call("RESTORE", "k", 0, dump(blob)) == b"OK"
    for words in COMMANDS_ON_A_DOCUMENT:
        assert str(client.call(*f"JSON.{words}".split())) == "ERR the JSON document is damaged", words
    assert client.call("JSON.SET", "k", "$", "1") == b"OK"
    assert client.call("JSON.GET", "k") == b"1"
