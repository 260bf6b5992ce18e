"""FT.AGGREGATE: replies, errors, limits and costs."""

import json
import shlex
import struct
from typing import Any

import msgspec
import pytest

from hypercache.errors import CommandError
from hypercache.search.aggregation import commands, loading, plan, replies, shard_queries, values, workspace
from hypercache.store_plugins import StoreView
from tests.resp.exchange import EngineClient
from tests.search.nodes import apply, pairs, simulated
from tests.search.test_aggregation_scan import read_all

pytestmark = pytest.mark.few_slots

SETUP = [
    "FT.CREATE idx PREFIX 1 doc: SCHEMA name TEXT SORTABLE kind TAG n NUMERIC place GEO",
    "HSET doc:1 name Socks kind a n 1.50 place 1,2 extra 'x,y'",
    "HSET doc:2 name 'Sock sock' kind b n 20 extra y",
    "HSET doc:3 name Scarf kind a",
    "FT.CREATE json ON JSON PREFIX 1 json: SCHEMA $.tags AS tags TAG $.n AS n NUMERIC",
    """JSON.SET json:1 $ '{"tags":["p","q"],"n":10,"m":10,"id":9007199254740993}'""",
    """JSON.SET json:2 $ '{"n":9,"m":9,"id":null}'""",
]


def with_documents(size: int = 1, *settings: str) -> Any:
    client = simulated(size, *settings).client(size)
    apply(client, list(map(shlex.split, SETUP)))
    return client


def text(reply: Any) -> str:
    if isinstance(reply, list):
        return f"[{' '.join(map(text, reply))}]"
    return reply.decode() if isinstance(reply, bytes) else str(reply)


def aggregate(client: Any, line: str, *more: Any) -> str:
    return text(client.ask("FT.AGGREGATE", *shlex.split(line), *more))


REPLIES = {
    "idx *": "[3 [] [] []]",
    "idx * LIMIT 0 0": "[3]",
    "idx * LIMIT 4 1": "[3]",
    "idx nothing GROUPBY 0 REDUCE COUNT 0": "[0]",
    "idx * LOAD 4 @__key n AS m LIMIT 0 1": "[3 [__key doc:1 m 1.5]]",
    "idx @kind:{b} LOAD *": "[1 [name Sock sock kind b n 20 extra y]]",
    "idx * LOAD * FILTER \"@extra == 'y' && @name == 'Sock sock'\" GROUPBY 1 @n": "[1 [n 20]]",
    "idx * SORTBY 1 @name": "[3 [name scarf] [name sock sock] [name socks]]",
    "idx * SORTBY 2 @name DESC MAX 1 LOAD 1 @name": "[3 [name Socks]]",
    "idx * LIMIT 0 1 SORTBY 2 @n DESC": "[3 [n 20]]",
    "idx * SORTBY 1 @n APPLY @n*2 AS m LIMIT 1 2": "[3 [n 20 m 40] [m None]]",
    "idx * FILTER @n>2 SORTBY 1 @n LIMIT 0 1": "[1 [n 20]]",
    "idx * SORTBY 1 @n FILTER @n>2 LIMIT 0 1": "[0]",
    "idx * SORTBY 1 @n FILTER @n>2 LIMIT 0 0": "[3]",
    "idx * LIMIT 0 1 FILTER @n<2 SORTBY 2 @n DESC": "[0]",
    "idx * SORTBY 1 @n MAX 1 LIMIT 1 1": "[3 [n 20]]",
    "idx * SORTBY 1 @n MAX 1 LIMIT 0 2": "[3 [n 1.5] [n 20]]",
    "idx * LIMIT 1 5 SORTBY 1 @n MAX 1": "[3 [n 20]]",
    "idx * LIMIT 0 0 SORTBY 1 @n MAX 1": "[3]",
    "idx * LOAD 1 @n LIMIT 0 1 LIMIT 1 1": "[3 [n 20]]",
    "idx * LIMIT 0 1 APPLY -@n AS m SORTBY 1 @m": "[3 [n 20 m -20]]",
    "idx * GROUPBY 1 @kind SORTBY 1 @kind MAX 1 LIMIT 1 1": "[2 [kind b]]",
    "idx * LIMIT 0 1 GROUPBY 1 @kind LIMIT 0 5": "[1 [kind a]]",
    "idx * SORTBY 0": "[3 [] [] []]",
    "idx * SORTBY 0 MAX 2": "[3 [] []]",
    "idx * SORTBY 0 FILTER @n>2 SORTBY 1 @n SORTBY 0 LIMIT 0 1": "[1 [n 20]]",
    "idx * FILTER '!@n == 20' LOAD 1 __key": "[2 [__key doc:1 n 1.5] [__key doc:3]]",
    "idx @kind:{b} APPLY @n+$p PARAMS 2 p 1": "[1 [n 20 @n+$p 21]]",
    "idx * FILTER 'geodistance(@place, 1, 2) < 1'": "[1 [place 1,2]]",
    "idx * GROUPBY 1 @n": "[3 [n 1.5] [n 20] [n None]]",
    "idx * GROUPBY 0 REDUCE count 0 REDUCE QUANTILE 2 @n 0.5": "[1 [__generated_aliascount 3 __generated_aliasquantilen,0.5 1.5]]",
    "idx * LOAD 1 extra APPLY split(@extra) AS e GROUPBY 1 @e REDUCE COUNT 0 AS c": "[3 [e x c 1] [e y c 2] [e None c 1]]",
    "idx * LOAD 1 extra APPLY split(@extra) AS e GROUPBY 0 REDUCE TOLIST 1 e AS l": "[1 [l [x y]]]",
    "idx * LOAD 1 extra APPLY split(@extra) AS e GROUPBY 0 REDUCE FIRST_VALUE 3 e BY n AS l": "[1 [l [x y]]]",
    "idx * GROUPBY 1 @kind REDUCE COUNT 0 AS c GROUPBY 0 REDUCE MAX 1 @c AS m REDUCE SUM 1 @kind AS s": "[1 [m 2 s 0]]",
    "idx * GROUPBY 0 REDUCE FIRST_VALUE 1 @__key AS k REDUCE FIRST_VALUE 1 @name AS f": "[1 [k doc:1 f socks]]",
    "idx * SORTBY 2 @n DESC GROUPBY 0 REDUCE FIRST_VALUE 1 @__key AS k": "[1 [k doc:2]]",
    "idx @kind:{a} GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @kind 1 AS a REDUCE RANDOM_SAMPLE 2 @kind 5 AS b": "[1 [a [a] b [a a]]]",
    "idx * APPLY 0/0 AS x GROUPBY 1 @x REDUCE COUNT_DISTINCT 1 @x AS c": "[1 [x nan c 1]]",
    "idx * APPLY 1e308 AS x GROUPBY 0 REDUCE SUM 1 @x AS s REDUCE AVG 1 @x AS a": "[1 [s inf a 1e+308]]",
    "idx sock LOAD 1 __key": "[2 [__key doc:1] [__key doc:2]]",
    "idx sock VERBATIM LOAD 1 __key": "[1 [__key doc:2]]",
    "idx sock SCORER DISMAX LOAD 1 __key": "[2 [__key doc:1] [__key doc:2]]",
    "idx sock ADDSCORES SCORER DISMAX VERBATIM": "[1 [__score 2]]",
    "json * LOAD 3 $.m $.id @tags SORTBY 1 $.m": '[2 [$.m 9] [$.m 10 $.id 9007199254740993 tags ["p","q"]]]',
    "json * LOAD * SORTBY 1 @n MAX 1": '[2 [n 9 $ {"n":9,"m":9,"id":null}]]',
}
ERRORS = {
    "absent *": "no such index",
    "idx * SORTBY 1 @extra": "Property 'extra' not loaded nor in schema",
    "idx nothing APPLY @__score AS s": "Property '__score' not loaded nor in schema",
    "idx * GROUPBY 1 @kind FILTER @n": "Property 'n' not loaded nor in pipeline",
    "idx * GROUPBY 1 @kind LOAD 1 n": "LOAD cannot follow GROUPBY",
    "idx * APPLY 1 AS n LOAD 1 n": "LOAD cannot follow the APPLY that sets 'n'",
    "idx * GROUPBY 1 @kind REDUCE COUNT 0 AS kind": "specified more than once",
    "idx * GROUPBY 2 @kind": "announces 2 arguments",
    "idx * GROUPBY 0 REDUCE COLLECT 0": "the reducer COLLECT is not supported",
    "idx * GROUPBY 0 REDUCE SUM 0": "SUM needs a value",
    "idx * GROUPBY 0 REDUCE COUNT 1 @n": "Bad arguments for COUNT",
    "idx * GROUPBY 0 REDUCE QUANTILE 2 @n 2": "between 0 and 1",
    "idx * REDUCE COUNT 0": "REDUCE must follow GROUPBY",
    "idx * SORTBY 1 @n SORTBY 1 @kind": "Multiple SORTBY",
    "idx * LIMIT 5 0": "must be 0",
    "idx * WITHSCHEMA": "the FT.AGGREGATE option WITHSCHEMA is not supported",
    "idx * NOCONTENT": "the FT.AGGREGATE option NOCONTENT is not supported",
    "idx * APPLY \"format('%d')\" AS x": "Unknown format specifier",
    "json * LOAD 1 $[": "JSONPath",
    "idx * GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @n 1001": "at most 1000 values",
    "idx *" + " FILTER 1" * 257: "at most 256 steps",
    "idx *" + " LOAD 1 n" * 257: "at most 256 steps",
    "idx *" + " GROUPBY 0 REDUCE COUNT 0" * 129: "at most 256 steps",
    "idx * GROUPBY 65" + " @n" * 65: "at most 64 properties",
    "idx * SORTBY 65" + " @n" * 65: "at most 64 properties",
    "idx * LOAD 1025 " + " ".join(map(str, range(1025))): "at most 1024 fields",
    "idx *" + f" FILTER {'1+' * 5000}1" * 2: "at most 16384 tokens",
    f"idx * APPLY \"split('{'a,' * 300}')\" AS l GROUPBY 2 @l @l": "at most 65536 groups",
}


@pytest.mark.parametrize("size", [1, 3])
def test_replies_and_errors(size: int) -> None:
    client = with_documents(size)
    assert {line: aggregate(client, line) for line in REPLIES} == REPLIES
    for line, error in ERRORS.items():
        assert error in aggregate(client, line), line[:100]
    assert "at most 262144 bytes" in aggregate(client, "idx * FILTER", "1" + " " * 2**18)


def test_resp3() -> None:
    client = with_documents()
    client.ask("HELLO", 3)
    rows = [{b"extra_attributes": {b"n": None, b"l": [b"a"]}, b"values": []}]
    expected = {b"attributes": [], b"format": b"STRING", b"results": rows, b"total_results": 1, b"warning": []}
    command = shlex.split("FT.AGGREGATE idx scarf GROUPBY 1 @n REDUCE TOLIST 1 @kind AS l")
    assert (client.ask(*command), client.ask(*command, "WITHCURSOR")) == (expected, [expected, 0])


@pytest.mark.parametrize("size", [1, 3])
def test_scores_are_those_of_a_search(size: int) -> None:
    client = with_documents(size)
    _, *found = client.ask("FT.SEARCH", "idx", "sock|scarf", "NOCONTENT", "WITHSCORES")
    _, *rows = client.ask(*shlex.split("FT.AGGREGATE idx sock|scarf ADDSCORES LOAD 2 __key extra SORTBY 2 @__score DESC MAX 2"))
    assert [(row[b"__key"], float(row[b"__score"])) for row in map(pairs, rows)] == [
        (key, pytest.approx(float(score))) for key, score in list(pairs(found).items())[:2]
    ]
    assert aggregate(client, "idx sock LIMIT 0 0") == "[2]"
    command = shlex.split("FT.AGGREGATE idx sock|scarf ADDSCORES")
    assert read_all([client], command, 1) == list(map(pairs, client.ask(*command)[1:]))


@pytest.mark.parametrize("size", [1, 3])
def test_distances_of_ranges_are_properties(size: int) -> None:
    client = simulated(size).client(1)
    apply(
        client,
        [shlex.split("FT.CREATE idx SCHEMA route TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2")],
    )
    apply(client, [["HSET", number, "route", "ab"[number % 2], "v", struct.pack("<f", number)] for number in range(9)])
    line = "idx '@v:[VECTOR_RANGE 9 $v]=>{$yield_distance_as: d}' GROUPBY 1 @route REDUCE AVG 1 d AS d DIALECT 2 PARAMS 2 v"
    assert aggregate(client, line, bytes(4)) == "[2 [route a d 2] [route b d 5]]"


@pytest.mark.parametrize("size", [1, 3])
def test_hybrid_query_scores_only_the_nearest(size: int) -> None:
    client = simulated(size).client(1)
    apply(client, [shlex.split("FT.CREATE idx SCHEMA t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2")])
    apply(client, [["HSET", number, "t", "x " + "cat " * number, "v", struct.pack("<f", number)] for number in range(9)])
    steps = "SCORER DISMAX ADDSCORES APPLY 4*@__score-@d AS h SORTBY 2 @h DESC DIALECT 2 PARAMS 2 v"
    expected = "[3 [d 4 __score 2 h 4] [d 1 __score 1 h 3] [d 0 __score 0 h 0]]"
    assert aggregate(client, f"idx '(~@t:(cat))=>[KNN 3 @v $v AS d]' {steps}", bytes(4)) == expected


def test_long_strings_are_whole() -> None:
    client = with_documents()
    apply(client, [["HSET", "doc:4", "name", "É" * 5000 + "X", "kind", "K" * 5000]])
    line = "idx * APPLY 'substr(@name, -3, 3)' AS end APPLY strlen(@kind) AS k FILTER @k>1 GROUPBY 2 @end @k"
    assert aggregate(client, line) == "[1 [end éx k 5000]]"


@pytest.mark.parametrize(("line", "reads"), [("GROUPBY 2 @kind @name REDUCE SUM 1 @n", 0), ("LOAD * SORTBY 1 @n MAX 2", 2)])
def test_keys_are_read_only_if_the_index_lacks_a_value(line: str, reads: int, monkeypatch: pytest.MonkeyPatch) -> None:
    client, keys, read = with_documents(), [], StoreView.read_hash
    assert aggregate(client, "idx * LIMIT 0 0") == "[3]"
    monkeypatch.setattr(StoreView, "read_hash", lambda view, key, fields: keys.append(key) or read(view, key, fields))
    assert aggregate(client, f"idx * {line}").startswith("[3 [")
    assert len(keys) == reads


def test_key_that_changes_before_it_is_read_does_not_contradict_the_query(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = simulated(1)
    client, writer, rows = cluster.client(1), cluster.node(1).keyspace.stores["default"], loading.Loader.rows
    apply(client, [shlex.split("FT.CREATE idx SCHEMA kind TAG n NUMERIC"), ["HSET", "new", "kind", "b"]])
    apply(client, [["HSET", key, "kind", "a", "n", 1, "other", 1] for key in "123"])
    apply(client, [["HSET", "newer", "kind", "a", "n", 2, "other", 2]])

    def change_first(loader: Any, *arguments: Any) -> Any:
        for source, key in ((b"new", b"2"), (b"newer", b"3")):
            writer.put(key, writer.get(source))
            writer.delete(source)
        writer.delete(b"1")
        return rows(loader, *arguments)

    monkeypatch.setattr(loading.Loader, "rows", change_first)
    assert aggregate(client, "idx @kind:{a} LOAD 3 __key n other") == "[1 [__key 3 n 2 other 2]]"


def with_many(count: int, *settings: str) -> Any:
    cluster = simulated(1, *settings)
    apply(cluster.client(1), [shlex.split("FT.CREATE idx ON JSON SCHEMA $.n AS n NUMERIC")])
    apply(cluster.client(1), [["JSON.SET", number, "$", json.dumps({"n": number})] for number in range(count)])
    return cluster


@pytest.mark.parametrize(
    ("limit", "value", "error"), [("ROWS_MAX_COUNT", 100, "100 rows or groups"), ("AGGREGATION_MAX_BYTES", 150_000, "150000 bytes")]
)
def test_rows_and_groups_are_limited(limit: str, value: int, error: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client = with_many(1000).client(1)
    monkeypatch.setattr(workspace, limit, value)
    for steps in ("", "GROUPBY 1 @n", "SORTBY 1 @n MAX 1000"):
        assert f"at most {error}" in aggregate(client, f"idx * {steps}")
    assert aggregate(client, "idx * SORTBY 1 @n MAX 1") == "[1000 [n 0]]"
    assert aggregate(client, "idx * GROUPBY 0 REDUCE SUM 1 @n AS s") == "[1 [s 499500]]"


def test_collected_values_computed_strings_and_replies_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    client = with_many(200, "resp.output_max=1mb").client(1)
    large = ("APPLY", f"format('%s{'x' * 10_000}', @n)", "AS", "s")
    assert "resp.output_max" in aggregate(client, "idx *", *large)
    monkeypatch.setattr(workspace, "AGGREGATION_MAX_BYTES", 3_000_000)
    assert "at most 3000000 bytes" in aggregate(client, "idx *", *large, *large, "GROUPBY", 0)
    assert "at most 3000000 bytes" in aggregate(
        client, "idx *", *large, "GROUPBY", 0, *shlex.split("REDUCE TOLIST 1 s AS a REDUCE TOLIST 1 s")
    )


def test_work_is_done_in_steps_and_counts_towards_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    client, within, sizes = with_many(300).client(1), shard_queries.within, []

    def counted(seconds: float, steps: Any) -> Any:
        space = steps.gi_frame.f_locals["self"]._indexer.workspace
        try:
            while True:
                yield next(steps)
                sizes.append(space.used_bytes())
        except StopIteration as end:
            return end.value

    monkeypatch.setattr(shard_queries, "within", lambda seconds, steps: within(seconds, counted(seconds, steps)))
    assert aggregate(client, f"idx * FILTER {'@n+' * 500}1 SORTBY 1 @n MAX 300").startswith("[300 [n 0]")
    assert len(sizes) >= 300 * 1000 // 5000
    assert max(sizes) > 256 * 300


def test_long_names_count_towards_the_size_of_the_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    client, encoded, scalar = with_many(200, "resp.output_max=1mb").client(1), [], replies._scalar
    monkeypatch.setattr(replies, "_scalar", lambda *given: encoded.append(1) or scalar(*given))
    assert "resp.output_max" in aggregate(client, "idx * GROUPBY 1 @n REDUCE COUNT 0 AS", "x" * 2**18)
    assert len(encoded) <= 10


@pytest.mark.parametrize(
    "steps",
    [
        "SORTBY 3 @l @l @l",
        "SORTBY 3 @s @s @s",
        "GROUPBY 3 @s @s @s",
        *(
            "GROUPBY 0" + "".join(f" REDUCE {reducer} AS {name}" for name in "abc")
            for reducer in ("TOLIST 1 l", "QUANTILE 2 l 1", "RANDOM_SAMPLE 2 l 1", "FIRST_VALUE 1 l", "FIRST_VALUE 3 n BY s")
        ),
    ],
)
def test_strings_and_lists_of_one_row_are_limited_in_each_step(steps: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client = with_many(5).client(1)
    line = f"idx * APPLY \"split('{'a,' * 60}')\" AS l APPLY \"format('%s{'x' * 4000}', @n)\" AS s {steps}"
    monkeypatch.setattr(workspace, "PROCESSED_MAX_BYTES", 15_000)
    assert aggregate(client, line).startswith("[")
    monkeypatch.setattr(workspace, "PROCESSED_MAX_BYTES", 10_000)
    assert "at most 10000 bytes of strings and lists" in aggregate(client, line)


@pytest.mark.parametrize("steps", ["APPLY @s AS t", "GROUPBY 0 REDUCE MIN 1 s REDUCE FIRST_VALUE 1 s"])
def test_row_that_repeats_a_large_value_is_limited(steps: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client = with_many(3).client(1)
    line = f"idx * APPLY $p AS s {steps} PARAMS 2 p"
    monkeypatch.setattr(shard_queries, "CHUNK_BYTES", 1000)
    monkeypatch.setattr(workspace, "ROW_MAX_BYTES", 500_000)
    assert aggregate(client, line, "x" * 200_000).startswith("[")
    assert "can have at most 500000 bytes" in aggregate(client, line, "x" * 300_000)


def test_concurrent_aggregations_share_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    client, line = with_many(300).client(1), "idx * SORTBY 1 @n MAX 300"
    monkeypatch.setattr(workspace, "AGGREGATIONS_MAX_BYTES", 200_000)
    monkeypatch.setattr(workspace, "_POOL", workspace.Pool())
    other = workspace.Workspace().run(EngineClient().session, lambda budget: (budget.keep(size) for size in (100_000, 100_000)))
    next(other)
    assert "concurrent aggregations can hold at most 200000 bytes" in aggregate(client, line)
    with pytest.raises(CommandError, match="concurrent aggregations"):
        next(other)
    assert [aggregate(client, line)[:10] for _ in range(2)] == ["[300 [n 0]"] * 2


def test_merge_counts_the_answers_of_the_primaries() -> None:
    budget, chunk = workspace.Budget(), msgspec.msgpack.encode([values.Row(b"", {b"s": bytes(10_000)})])
    aggregation = plan.parse_aggregation(b"idx * LIMIT 0 0".split(), 2)
    list(commands.combine(aggregation, [commands.Part((), [chunk])] * 3, budget))
    assert budget.reserved_bytes > 30_000


@pytest.mark.parametrize(
    "steps",
    [
        "LOAD * SORTBY 1 @n LIMIT 790 5",
        "GROUPBY 1 @n LIMIT 0 1",
        "GROUPBY 1 @n SORTBY 1 @n",
        "GROUPBY 1 @n FILTER @n==1",
        "GROUPBY 1 @n GROUPBY 0",
        "GROUPBY 1 @n APPLY format('%d') AS x",
    ],
)
def test_rows_are_freed_in_steps(steps: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client, run, freed = with_many(800).client(1), workspace.Workspace.run, [0]

    class Counted(values.Row):
        def __del__(self) -> None:
            freed[-1] += 1

    def counted(*given: Any) -> Any:
        running = run(*given)
        try:
            while True:
                freed.append(0)
                yield next(running)
        except StopIteration as end:
            return end.value

    for name in ("grouping", "loading"):
        monkeypatch.setattr(f"hypercache.search.aggregation.{name}.Row", Counted)
    monkeypatch.setattr(workspace, "STEP_COMPARISONS_COUNT", 100)
    monkeypatch.setattr(workspace, "STEP_KEYS_COUNT", 50)
    monkeypatch.setattr("hypercache.search.aggregation.steps.CHUNK_COUNT", 50)
    monkeypatch.setattr(workspace.Workspace, "run", counted)
    client.ask("FT.AGGREGATE", "idx", "*", *steps.split())
    assert max(freed) < 400 < 1500 < sum(freed)


@pytest.mark.parametrize(("option", "seconds"), [("", 30), ("TIMEOUT 100", 0.1), ("TIMEOUT 20000", 20), ("TIMEOUT 99000", 30)])
@pytest.mark.parametrize("steps", ["FILTER {}", "GROUPBY 1 @n FILTER {}"])
def test_timeout(steps: str, option: str, seconds: float, monkeypatch: pytest.MonkeyPatch) -> None:
    client, clock = with_many(200).client(1), iter(range(10**6))
    monkeypatch.setattr("hypercache.search.shard_queries.monotonic", lambda: next(clock) * seconds / 20)
    assert f"took more than {seconds} s" in aggregate(client, f"idx * {steps.format('@n+' * 500 + '1')} {option}")
