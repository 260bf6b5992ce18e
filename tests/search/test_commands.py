"""The ``FT.*`` commands on one node: definitions, replies, errors and limits."""

import json
import subprocess
import sys
from typing import Any

import pytest

from hypercache.errors import CommandError
from hypercache.resp.execution.incremental import StepScheduler
from hypercache.search import matching, shard_queries
from hypercache.search.schema import decode_definition, encode_definition
from hypercache.search.vector_support import require_numpy
from hypercache.store_plugins import Subscription
from tests.search.model import packed
from tests.search.nodes import apply, keys, pairs, simulated

pytestmark = pytest.mark.few_slots

VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
SCHEMA = f"title TEXT INDEXEMPTY body TEXT tags TAG INDEXEMPTY INDEXMISSING n NUMERIC rank NUMERIC SORTABLE NOINDEX v {VECTOR}"
DOCUMENTS = {
    "a": {"title": "The quick fox", "body": "ann@example.org", "tags": "Red, dark-blue", "n": 1, "rank": 3, "v": packed([0, 0])},
    "b": {"title": "quick brown dogs", "body": "fox", "tags": "new york", "n": 2.5, "rank": 1, "v": packed([1, 0])},
    "c": {"title": r"memories\.ann", "body": "ΟΔΟΣ", "tags": "", "n": "-inf", "v": packed([3, 4])},
    "d": {"title": "", "body": "a", "rank": 2},
}
PARAMETERS = ("PARAMS", 10, "v", packed([1, 0]), "word", "Quick", "tag", "dark-blue", "two", 2, "short", "abc")


def create(client: Any, definition: str, name: str = "idx") -> Any:
    return client.ask("FT.CREATE", name, *definition.split())


def filled() -> Any:
    client = simulated(1).client(1)
    assert create(client, f"SCHEMA {SCHEMA}") == b"OK"
    apply(client, [["HSET", key, *(word for pair in fields.items() for word in pair)] for key, fields in DOCUMENTS.items()])
    return client


@pytest.fixture(scope="module")
def shared() -> Any:
    """For tests that change nothing."""
    return filled()


@pytest.fixture
def client() -> Any:
    return simulated(1).client(1)


@pytest.mark.parametrize(
    ("definition", "error"),
    [
        ("SCHEMA a GEOSHAPE", "the type GEOSHAPE of field 'a' is not supported"),
        ("LANGUAGE chinese SCHEMA a TEXT", "LANGUAGE 'chinese' is not supported"),
        ("SCHEMA a TEXT PHONETIC dm:en", "PHONETIC of TEXT fields is not supported"),
        ("FILTER @a>1 SCHEMA a TAG", "FILTER is not supported"),
        ("NOOFFSETS SCHEMA a TEXT", "NOOFFSETS is not supported"),
        ("SKIPINITIALSCAN SCHEMA a TAG", "SKIPINITIALSCAN is not supported"),
        (f"SCHEMA a {VECTOR.replace('FLAT', 'SVS-VAMANA')}", "SVS-VAMANA is not supported"),
        (f"SCHEMA a {VECTOR.replace('FLOAT32', 'BFLOAT16')}", "BFLOAT16 is not supported"),
        (f"SCHEMA a {VECTOR.replace('DIM 2', 'DIM 32769')}", "between 1 and 32768"),
        ("SCHEMA a VECTOR FLAT 4 TYPE FLOAT32 DIM 2", "needs the parameter DISTANCE_METRIC"),
        ("SCHEMA a TAG a TEXT", "Duplicate field"),
        ("SCHEMA a TAG b", "field 'b' has no type"),
        ("SCHEMA a TAG SEPARATOR ab", "single character"),
        ("ON JSON SCHEMA $[ TAG", "JSONPath"),
        ("ON SET SCHEMA a TAG", "HASH or JSON"),
        ("PREFIX 1 a:", "needs SCHEMA"),
    ],
)
def test_definition_is_refused_with_the_cause(shared: Any, definition: str, error: str) -> None:
    assert error in str(create(shared, definition, "new"))
    assert shared.ask("FT._LIST") == [b"idx"]


def test_an_empty_path_is_refused(shared: Any) -> None:
    assert "it is empty" in str(shared.ask("FT.CREATE", "new", "ON", "JSON", "SCHEMA", "", "AS", "a", "TAG"))


def test_errors_that_clients_recognize(shared: Any) -> None:
    assert str(create(shared, "SCHEMA a TAG")) == "Index already exists"
    for command in ("FT.SEARCH nope *", "FT.INFO nope"):
        assert "no such index" in str(shared.ask(*command.split()))
    for name in ("FT.HYBRID", "FT.ALTER", "FT.CONFIG", "FT.SUGADD"):
        assert str(shared.ask(name, "idx", "*")) == f"ERR {name} is not supported"
    (module,) = (pairs(each) for each in shared.ask("MODULE", "LIST") if b"search" in each)
    assert module[b"ver"] >= 20810


@pytest.mark.parametrize("is_proxy", [False, True])
def test_dropping_a_missing_index_gives_the_exact_error_of_redis(is_proxy: bool) -> None:
    cluster = simulated(1)
    client = cluster.client(cluster.add_proxy() if is_proxy else 1)
    assert str(client.ask("FT.DROPINDEX", "nope")) == str(client.ask("FT.DROPINDEX", "nope", "DD")) == "Unknown Index name"
    assert str(client.ask("FT.INFO", "nope")) == "ERR no such index 'nope': Unknown index name"
    assert create(client, "SCHEMA a TAG") == b"OK"
    assert "the only option" in str(client.ask("FT.DROPINDEX", "idx", "KEEP"))
    assert client.ask("FT.DROPINDEX", "idx") == b"OK"


@pytest.mark.parametrize("size", [1, 3])
def test_key_and_sort_field_are_returned(size: int) -> None:
    client = simulated(size).client(1)
    assert create(client, "SCHEMA n AS m NUMERIC t TAG") == create(client, "ON JSON SCHEMA $.n AS m NUMERIC", "json") == b"OK"
    apply(client, [["HSET", "a", "n", 1, "t", "x"], ["HSET", "b", "__key", "own"]])
    apply(client, [["JSON.SET", "c", "$", '{"n":1}'], ["JSON.SET", "d", "$", "{}"]])

    def fields(arguments: str) -> Any:
        return [b" ".join(each).decode() for each in client.ask("FT.SEARCH", *arguments.split())[2::2]]

    assert fields("idx * RETURN 1 __key") == ["__key a", "__key own"]
    assert fields("json * RETURN 4 m __key AS id SORTBY m") == ["m 1 id c", "id d"]
    assert fields("json * SORTBY m") == ['m 1 $ {"n":1}', "$ {}"]
    assert (fields("idx * SORTBY m"), fields("idx * SORTBY t")) == (["m 1 n 1 t x", "__key own"], ["n 1 t x", "__key own"])


@pytest.mark.parametrize("size", [1, 3])
def test_info_counts_terms_records_and_cursors_once_with_replicas(size: int) -> None:
    client = simulated(size).client(1)
    assert create(client, "SCHEMA t TEXT g TAG") == b"OK"
    apply(client, [["HSET", number, "t", f"same w{number}", "g", "x"] for number in range(12)])
    assert create(client, "SCHEMA g TAG", "other") == b"OK"
    apply(client, [["FT.AGGREGATE", name, "*", "LOAD", 1, "g", "WITHCURSOR", "COUNT", 1] for name in ("idx", "other")])
    info = pairs(client.ask("FT.INFO", "idx"))
    assert info[b"cursor_stats"][1::2] == [2, 2, 128 * size, 1]
    assert [info[name] for name in (b"num_terms", b"num_records", b"records_per_doc_avg")] == [13, 36, b"3"]
    assert 0 < float(info[b"inverted_sz_mb"]) < float(info[b"total_index_memory_sz_mb"])


def test_returned_fields_sorting_and_paging(shared: Any) -> None:
    def search(options: str, query: str = "*") -> Any:
        return shared.ask("FT.SEARCH", "idx", query, *options.split(), *PARAMETERS)

    assert search("return 6 n n nope rank AS r sortby rank desc limit 1 2") == [
        *(4, b"d", [b"r", b"2"]),
        *(b"b", [b"n", b"2.5", b"r", b"1"]),
    ]
    assert search("RETURN 0 SORTBY rank") == [4, b"b", b"d", b"a", b"c"]
    assert search("LIMIT 0 0") == search("LIMIT 9 9") == [4]
    assert search("NOSTOPWORDS NOCONTENT VERBATIM", "the quick") == [1, b"a"]
    total, key, fields = search("", "*=>[KNN 1 @v $v]")
    assert (total, key, fields[:2], len(fields)) == (1, b"b", [b"__v_score", b"0"], 14)
    ranged = search("SORTBY d DESC RETURN 1 d", "@v:[VECTOR_RANGE 20 $v]=>{$yield_distance_as: d}")
    assert ranged == [3, b"c", [b"d", b"20"], b"a", [b"d", b"1"], b"b", [b"d", b"0"]]


def test_resp3_replies() -> None:
    client = filled()
    client.ask("HELLO", 3)
    assert client.ask("FT.SEARCH", "idx", "dogs", "RETURN", 1, "n") == {
        b"attributes": [],
        b"format": b"STRING",
        b"results": [{b"id": b"b", b"extra_attributes": {b"n": b"2.5"}, b"values": []}],
        b"total_results": 1,
        b"warning": [],
    }
    assert client.ask("FT.SEARCH", "idx", "dogs", "NOCONTENT")[b"results"] == [{b"id": b"b", b"values": []}]
    info = client.ask("FT.INFO", "idx")
    assert info[b"index_definition"] == {b"key_type": b"HASH", b"prefixes": [b""], b"default_score": 1.0}
    assert (info[b"num_docs"], info[b"percent_indexed"], info[b"attributes"][4][b"flags"]) == (4, 1.0, [b"SORTABLE", b"NOINDEX"])


def test_info_repeats_the_definition(client: Any) -> None:
    vector = "VECTOR hnsw 10 dim 2 type float64 distance_metric ip M 8 EPSILON 0.1"
    fields = f"t AS u TAG SORTABLE SEPARATOR | CASESENSITIVE t TEXT NOSTEM WEIGHT 2 weight NUMERIC v {vector}"
    assert create(client, f"on hash prefix 2 a: b: score 0.5 stopwords 1 Foo schema {fields}") == b"OK"
    info = pairs(client.ask("FT.INFO", "idx"))
    assert info[b"index_definition"] == [b"key_type", b"HASH", b"prefixes", [b"a:", b"b:"], b"default_score", b"0.5"]
    assert [
        " ".join(each.decode() if isinstance(each, bytes) else str(each) for each in field) for field in info[b"attributes"]
    ] == [
        "identifier t attribute u type TAG SEPARATOR | CASESENSITIVE SORTABLE",
        "identifier t attribute t type TEXT WEIGHT 2 NOSTEM",
        "identifier weight attribute weight type NUMERIC",
        "identifier v attribute v type VECTOR algorithm HNSW data_type FLOAT64 dim 2 distance_metric IP M 8 ef_construction 200",
    ]
    apply(client, [["HSET", "b:1", "t", "the x"], ["HSET", "a:1", "t", "x"], ["HSET", "c:1", "t", "the x"], ["SET", "a:2", "x"]])
    assert (info[b"stopwords_list"], keys(client, "foo x"), keys(client, "the x")) == ([b"foo"], "a:1 b:1", "b:1")


def test_info_has_the_positions_that_node_redis_reads(client: Any) -> None:
    assert create(client, "LANGUAGE German STOPWORDS 1 x SCHEMA t TEXT at GEO") == b"OK"
    reply = client.ask("FT.INFO", "idx")
    names = {8: b"num_docs", 18: b"vector_index_sz_mb", 28: b"key_table_size_mb", 38: b"hash_indexing_failures"}
    names |= {40: b"indexing", 42: b"percent_indexed", 44: b"gc_stats", 46: b"cursor_stats", 48: b"stopwords_list"}
    assert {position: reply[position] for position in names} == names
    assert (len(reply[45]), len(reply[47]), pairs(reply[5])[b"default_language"]) == (14, 8, b"german")
    assert reply[7][1] == [b"identifier", b"at", b"attribute", b"at", b"type", b"GEO"]


def test_json_values_and_paths(client: Any) -> None:
    fields = f"$.ok AS ok TAG $.list[*] AS list TAG $.list AS text TEXT $.n AS n NUMERIC INDEXMISSING $.vs AS vs {VECTOR}"
    assert create(client, f"ON JSON SCHEMA {fields}") == b"OK"
    first = {"ok": True, "list": ["a,b", "x y", None], "n": [1, 5], "vs": [[9, 9], [1, 0]], "deep": {"x": [1]}}
    apply(client, [["JSON.SET", "a", "$", json.dumps(first)], ["JSON.SET", "b", "$", '{"ok":false,"n":null,"vs":[2,0]}']])
    queries = ["@ok:{True}", r"@list:{a\,b}", "@list:{b}", '"x y"', '"b x"', "@n:[4 6]", "@n:[2 4]", "ismissing(@n)"]
    assert [keys(client, each) for each in queries] == ["a", "a", "", "a", "", "a", "", "b"]
    assert keys(client, "*=>[KNN 5 @vs $v]", *PARAMETERS) == "a b"
    assert client.ask("FT.SEARCH", "idx", "@ok:{false}") == [1, b"b", [b"$", b'{"ok":false,"n":null,"vs":[2,0]}']]
    reply = client.ask("FT.SEARCH", "idx", "@ok:{true}", "RETURN", 7, "ok", "list", "$.deep", "$.n[1]", "AS", "m", "deep")
    assert reply[2] == [b"ok", b"1", b"list", b"a,b", b"$.deep", b'{"x":[1]}', b"m", b"5"]


@pytest.mark.parametrize(
    ("write", "reason"),
    [
        (["HSET", "k", "n", "nan"], "field 'n': the value is not a number"),
        (["HSET", "k", "v", "abc"], "field 'v': the vector has 3 bytes instead of 8"),
        (["HSET", "k", "v", b"\xff" * 8], "field 'v': the vector has an element that is infinite or not a number"),
        (["JSON.SET", "k", "$", '{"n": true}'], "field 'n': the value is not a number"),
        (["JSON.SET", "k", "$", '{"t": {}}'], "field 't': the value is not a string"),
        (["JSON.SET", "k", "$", '{"v": [1, "2"]}'], "field 'v': the value is not an array of 2 numbers"),
    ],
)
def test_value_that_does_not_fit_is_an_indexing_failure(client: Any, write: list[Any], reason: str) -> None:
    on_json = f"ON JSON SCHEMA $.n AS n NUMERIC $.t AS t TAG $.v AS v {VECTOR}"
    assert create(client, f"SCHEMA n NUMERIC v {VECTOR}" if write[0] == "HSET" else on_json) == b"OK"
    apply(client, [write])
    info = pairs(client.ask("FT.INFO", "idx"))
    assert (info[b"num_docs"], info[b"hash_indexing_failures"], keys(client, "*")) == (0, 1, "")
    assert info[b"Index Errors"][1::2] == [1, reason.encode(), b"k"]
    client.ask("DEL", "k")
    assert pairs(client.ask("FT.INFO", "idx"))[b"hash_indexing_failures"] == 0


def test_dropping_keeps_the_documents_unless_dd_is_given() -> None:
    client = filled()
    assert "syntax error" in str(client.ask("FT.DROPINDEX", "idx", "KEEP"))
    assert (client.ask("FT.DROPINDEX", "idx"), client.ask("FT._LIST"), client.ask("DBSIZE")) == (b"OK", [], 4)
    assert create(client, "PREFIX 2 a b SCHEMA n NUMERIC") == b"OK"
    assert (client.ask("FT.DROPINDEX", "idx", "dd"), sorted(client.ask("KEYS", "*"))) == (b"OK", [b"c", b"d"])


def test_transactions_and_scripts_see_their_own_writes() -> None:
    client = filled()
    apply(
        client, [["MULTI"], ["HSET", "e", "n", 7], ["FT.SEARCH", "idx", "@n:[7 7]"], ["DEL", "e"], ["FT.SEARCH", "idx", "@n:[7 7]"]]
    )
    assert client.ask("EXEC") == [1, [1, b"e", [b"n", b"7"]], 1, [0]]
    script = "redis.call('HSET', KEYS[1], 'n', 8) return redis.call('FT.SEARCH', 'idx', '@n:[8 8]', 'NOCONTENT')"
    assert client.ask("EVAL", script, 1, "f") == [1, b"f"]


def test_timeout(shared: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    readings = iter(range(1000))
    monkeypatch.setattr(matching, "STEP_COMPARISONS_COUNT", 1)
    monkeypatch.setattr(shard_queries, "monotonic", lambda: next(readings) / 100)
    assert "Timeout limit was reached" in str(keys(shared, "*", "TIMEOUT", 5))
    assert keys(shared, "*", "TIMEOUT", 0) == "a b c d"


def test_search_waits_for_a_scan_and_info_reports_its_progress(client: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert create(client, "SCHEMA t TAG") == b"OK"

    def time_out(self: Subscription, seconds: float) -> Any:
        raise CommandError("TRYAGAIN still indexing")

    monkeypatch.setattr(Subscription, "catch_up", time_out)
    monkeypatch.setattr(Subscription, "progress", 0.25)
    info = pairs(client.ask("FT.INFO", "idx"))
    assert (str(keys(client, "*")), info[b"indexing"], info[b"percent_indexed"]) == ("TRYAGAIN still indexing", 1, b"0.25")


def test_reply_is_limited_by_output_max() -> None:
    client = simulated(1, "resp.output_max=2mb").client(1)
    assert create(client, "SCHEMA t TAG") == b"OK"
    apply(client, [["HSET", key, "large", "x" * 800_000] for key in "abc"])
    assert "resp.output_max" in str(client.ask("FT.SEARCH", "idx", "*"))
    assert len(client.ask("FT.SEARCH", "idx", "*", "LIMIT", 0, 2)) == 5


@pytest.mark.slow
def test_number_of_indexes_is_limited(client: Any) -> None:
    replies = [create(client, "SCHEMA t TAG", str(number)) for number in range(257)]
    assert replies[:-1] == [b"OK"] * 256 and "at most 256" in str(replies[-1])


def test_stored_definition_has_a_version() -> None:
    entry = b"\x01\x93\xc4\x06SCHEMA\xc4\x01t\xc4\x03TAG"
    assert (encode_definition([b"SCHEMA", b"t", b"TAG"]), list(decode_definition(entry).fields)) == (entry, [b"t"])
    for other, error in ((b"\x02" + entry[1:], "newer release"), (entry[:-1], "damaged")):
        with pytest.raises(CommandError, match=error):
            decode_definition(other)


def test_without_numpy_only_vector_fields_are_refused(client: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "numpy", None)
    assert "hypercache-server[search]" in str(create(client, f"SCHEMA v {VECTOR}"))
    assert create(client, "SCHEMA t TAG") == b"OK"


@pytest.mark.parametrize("other_field", ["t TAG", "g GEO"])
def test_numpy_is_imported_in_a_thread(client: Any, monkeypatch: pytest.MonkeyPatch, other_field: str) -> None:
    in_thread, run = [], StepScheduler._work
    monkeypatch.setattr(StepScheduler, "_work", lambda *args: (in_thread.append(args[-1]), run(*args)))
    assert create(client, f"SCHEMA {other_field} v {VECTOR}") == b"OK"
    assert in_thread == [require_numpy]


@pytest.mark.slow
def test_numpy_is_imported_late_and_starts_no_threads() -> None:
    program = """
import os, sys, psutil, hypercache.plugins.bundled_search
from hypercache.search.vector_support import require_numpy
assert "numpy" not in sys.modules
require_numpy()
assert "numpy" in sys.modules and psutil.Process().num_threads() == 1 and "OPENBLAS_NUM_THREADS" not in os.environ
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False, env={})
    assert done.returncode == 0, done.stderr
