"""A large document takes many small steps, gives the same results as a small one, and has limits."""

import json
import sys
from random import Random
from typing import Any

import pytest

from hypercache.json_documents.paths import Meter, StepwiseReader, compile_path
from hypercache.search import large_documents, matching
from hypercache.search.documents import Projection, extract
from hypercache.search.execution import Search
from hypercache.search.index import Index
from hypercache.search.query_parser import parse_query
from hypercache.search.replies import encode_fields
from hypercache.search.request import parse_request
from hypercache.search.schema import parse_schema
from hypercache.search.text import split_words
from tests.search.nodes import apply, keys, pairs, simulated
from tests.search.test_against_scan import use_tiny_steps

COUNT = 30_000
STEP_CALLS_MAX = 40_000
WORDS = " ".join(f"w{number}" for number in range(COUNT))
ITEMS = {"n": 1, "items": [{"i": number, "s": f"w{number}"} for number in range(COUNT // 2)]}
VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"


def index_of(definition: str) -> Index:
    return Index(parse_schema(definition.encode().split()))


def text_of(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def finish(steps: Any) -> Any:
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value


def calls_per_step(steps: Any) -> list[int]:
    """Run a generator, and count the calls of Python and C functions in each of its steps."""
    calls = [0]

    def count(frame: Any, event: str, argument: Any) -> None:
        calls[-1] += event in ("call", "c_call")

    sys.setprofile(count)
    try:
        calls.extend(0 for _ in steps)
    finally:
        sys.setprofile(None)
    return calls


def search(index: Index, query: str) -> Any:
    request = parse_request([b"idx", query.encode(), b"DIALECT", b"2"], 2)
    return Search(index, request, parse_query(index.schema, request)).run(None)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("definition", "content", "query"),
    [
        ("SCHEMA f TEXT", {b"f": WORDS.encode()}, "w777"),
        ("SCHEMA f TAG", {b"f": WORDS.replace(" ", ",").encode()}, "@f:{*29999}"),
        ("ON JSON SCHEMA $.items[*].s AS f TAG", text_of(ITEMS), "@f:{w777}"),
        ("ON JSON SCHEMA $..i AS f NUMERIC", text_of(ITEMS), "@f:[777 777]"),
        ("ON JSON SCHEMA $.items[?(@.i>5)].s AS f TEXT", text_of(ITEMS), "w777"),
        (f"ON JSON SCHEMA $.v AS f {VECTOR}", text_of({"v": [[1]] * 5000}), "*"),
    ],
    ids=["words", "tags", "wildcard", "recursive", "filter", "vectors"],
)
def test_each_step_does_limited_work(definition: str, content: Any, query: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(matching, "STEP_COMPARISONS_COUNT", 256)  # these documents are far below the limits
    index = index_of(definition)
    calls = calls_per_step(index.update(b"k", content))
    assert finish(search(index, query)).total == 1
    calls += calls_per_step(search(index, query)) + calls_per_step(index.update(b"k", None))
    assert max(calls) < STEP_CALLS_MAX < sum(calls) / 3
    assert index.used_bytes == 0


@pytest.mark.medium
def test_each_condition_on_a_large_text_has_its_own_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(matching, "STEP_COMPARISONS_COUNT", 256)  # less than one of these texts
    index = index_of("SCHEMA f TEXT")
    for key in (b"a", b"b"):
        finish(index.update(key, {b"f": b"x" * 1_000_000 + b" y z"}))
    assert len(list(search(index, '-"z y" ' * 50))) >= 100


@pytest.mark.medium
def test_returning_does_limited_work_in_each_step() -> None:
    projection = Projection(index_of("ON JSON SCHEMA $.n NUMERIC").schema, {b"s": b"$.items[?(@.i==14000)].s"})
    assert finish(projection.fields(text_of(ITEMS), {}, lambda size: None)) == [(b"s", b"w14000")]
    assert max(calls_per_step(projection.fields(text_of(ITEMS), {}, lambda size: None))) < STEP_CALLS_MAX
    assert max(calls_per_step(encode_fields(2, [(b"a", b"b")] * COUNT * 2, lambda size: None))) < 2 * STEP_CALLS_MAX


@pytest.mark.medium
def test_unchanged_values_are_not_processed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    index = index_of("ON JSON SCHEMA $.items[*].s AS s TEXT $.m AS m NUMERIC")
    finish(index.update(b"k", text_of(ITEMS)))
    monkeypatch.delattr(large_documents, "split_words")
    for change in ({"n": 2}, {"m": 5}):
        assert sum(calls_per_step(index.update(b"k", text_of(ITEMS | change)))) < 1000
    finish(index.update(b"k", text_of({"m": 6, "items": [*ITEMS["items"], {"i": 0}]})))
    assert finish(search(index, "@s:w777 @m:[6 6]")).total == 1


@pytest.mark.medium
def test_limits_count_unchanged_fields_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_documents, "DOCUMENT_TERMS_MAX_COUNT", COUNT + 3)
    index = index_of("SCHEMA f TEXT g TAG")
    for tags, failures in ((b"a,b", 0), (b"a,b,c", 1), (b"a", 0)):
        finish(index.update(b"k", {b"f": WORDS.encode(), b"g": tags}))
        assert (index.count_failures(None), index.count_documents(None)) == (failures, 1 - failures)


@pytest.mark.parametrize("path", ["$..*..*..*..*..*", "$[?(@..*..*..*..*)]"])
def test_expensive_path_on_a_small_document_is_a_failure(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_documents, "PATH_OPERATIONS_MAX_COUNT", 60_000)
    index = index_of(f"ON JSON SCHEMA {path} AS f TAG")
    finish(index.update(b"k", b"[" * 100 + b"]" * 100))
    assert " operations" in index.last_failure(None)[1]


@pytest.mark.few_slots
def test_info_names_the_limit_that_a_document_exceeds() -> None:
    client = simulated(1).client(1)
    apply(client, [["FT.CREATE", "idx", "SCHEMA", "a", "TEXT", "b", "TAG"], ["HSET", "k", "a", "x" * (16 << 20), "b", "y"]])
    errors = pairs(pairs(client.ask("FT.INFO", "idx"))[b"Index Errors"])
    assert errors[b"last indexing error"] == b"the indexed values of the document exceed the limit of 16777216 bytes"
    apply(client, [["HSET", "k", "a", "x"]])
    assert keys(client, "x") == "k"
    assert "regular expression" in str(client.ask("FT.CREATE", "j", "ON", "JSON", "SCHEMA", '$[?(@=~"a")]', "TAG"))


@pytest.mark.medium
def test_text_in_pieces_gives_the_same_values(monkeypatch: pytest.MonkeyPatch) -> None:
    rng, index = Random(1), index_of("SCHEMA f TEXT SORTABLE f AS g TAG INDEXEMPTY f AS h TAG SEPARATOR A CASESENSITIVE")
    alphabet = [*(each.encode() for each in "aA\\\\ ,\0\1Σİ😀"), b"\xff", b"\xf0\x9f"]
    contents = [{b"f": b"".join(rng.choices(alphabet, k=rng.randrange(14)))} for _ in range(1500)]
    expected = [extract(index.schema, b"k", 0, each, Meter(100)) for each in contents]
    use_tiny_steps(monkeypatch, 0)
    for content, small in zip(contents, expected, strict=True):
        finish(index.update(b"k", content))
        large = index.documents[b"k"]
        assert (large.values[0], large.sort_values) == (small.values[0], small.sort_values), content
        assert list(map(set, large.values[1:])) == list(map(set, small.values[1:])), content


def test_ascii_text_is_split_like_any_other() -> None:
    text = "".join(f"aB{chr(code)}" for code in range(128) if chr(code) != "\\")
    assert split_words(text) == split_words(text + " é")[:-1]


def test_paths_in_steps_find_the_same_values(monkeypatch: pytest.MonkeyPatch) -> None:
    rng = Random(1)

    def value(depth: int) -> Any:
        if not depth or rng.random() < 0.25:
            return rng.choice([1, -2.5e30, None, True, "", 'a\\"],{' * 3, "é", [[[[[[[[[[1]]]]]]]]]]])
        children = {name: value(depth - 1) for name in rng.sample(["a", "b", 'c"', "é"], rng.randrange(5))}
        return children if rng.random() < 0.7 else list(children.values())

    texts = "$ $.a $.a.b $.é[0] $['c\"'].a $..a $..* $.a[*].b $.*[1:] $['b','a'][-1] $..[?(@.a==1)] $.a[?(@==$.b)] $.b..[0]"
    paths = [compile_path(each.encode()) for each in texts.split()]
    use_tiny_steps(monkeypatch)
    for number in range(120):
        document = value(4)
        reader = StepwiseReader(json.dumps(document, indent=number % 2 or None, ensure_ascii=False).encode(), paths)
        for path in paths:
            assert finish(reader.find(path, Meter(1 << 30))) == path.find(document), (path.text, document)
