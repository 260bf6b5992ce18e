"""The values of JSON documents in the steps of an aggregation, and in the fields of a search."""

import json
import shlex
from typing import Any

import pytest

from hypercache.search import documents
from tests.search.nodes import apply, keys, simulated
from tests.search.test_aggregation import aggregate, text

pytestmark = [pytest.mark.few_slots, pytest.mark.medium]

CREATE = (
    "FT.CREATE idx ON JSON SCHEMA $.paid AS paid TAG $.paid AS sorted TAG SORTABLE $.word AS word TAG "
    "$.city AS city TAG SORTABLE $.city AS name TEXT SORTABLE"
)
DOCUMENTS = {
    "a": {"paid": False, "word": "false", "city": "Oslo", "id": 10**17},
    "b": {"paid": True, "word": True, "city": "lima", "id": 9 * 10**16},
    "c": {"paid": True, "word": "true", "city": "OSLO", "id": -(10**17)},
}
REPLIES = {
    "FILTER @paid": "[2 [paid 1] [paid 1]]",
    "FILTER !@paid": "[1 [paid 0]]",
    "FILTER '@paid == 1' LOAD 1 @paid": "[2 [paid 1] [paid 1]]",
    "LOAD 3 $.paid AS p FILTER '@p == 0'": "[1 [p 0]]",
    "LOAD * FILTER @paid GROUPBY 0 REDUCE COUNT 0 AS n": "[1 [n 2]]",
    "APPLY '@paid * 5' AS x SORTBY 2 @x DESC MAX 1": "[3 [paid 1 x 5]]",
    "GROUPBY 1 @paid REDUCE SUM 1 @paid AS n": "[2 [paid 0 n 0] [paid 1 n 2]]",
    "GROUPBY 1 @word": "[3 [word 1] [word false] [word true]]",
    "GROUPBY 1 @sorted": "[2 [sorted false] [sorted true]]",
    "LOAD 1 @sorted FILTER \"@sorted == 'false'\"": "[1 [sorted false]]",
    "GROUPBY 1 @city": "[3 [city OSLO] [city Oslo] [city lima]]",
    "FILTER \"@name == 'Oslo'\"": "[1 [name Oslo]]",
    "GROUPBY 0 REDUCE TOLIST 1 @name AS l": "[1 [l [OSLO Oslo lima]]]",
    "LOAD 3 $.id AS id SORTBY 1 @id": f"[3 [id {-(10**17)}] [id {9 * 10**16}] [id {10**17}]]",
}


@pytest.fixture(params=["one node", "three nodes", "large documents"])
def client(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Any:
    if request.param == "large documents":
        monkeypatch.setattr(documents, "SMALL_JSON_BYTES", 1)
    client = simulated(3 if request.param == "three nodes" else 1).client(1)
    apply(client, [CREATE.split(), *(["JSON.SET", key, "$", json.dumps(each)] for key, each in DOCUMENTS.items())])
    return client


def test_values_keep_their_meaning_in_each_step(client: Any) -> None:
    assert {line: aggregate(client, f"idx * {line}") for line in REPLIES} == REPLIES


def test_a_search_returns_booleans_as_numbers_and_sorts_with_case(client: Any) -> None:
    def search(line: str) -> str:
        return text(client.ask("FT.SEARCH", "idx", *shlex.split(line)))

    assert search("@paid:{false} RETURN 4 paid $.paid sorted word") == "[1 a [paid 0 $.paid 0 sorted false word false]]"
    assert search("* SORTBY paid DESC LIMIT 0 1").startswith("[3 b [paid 1 $ ")
    assert keys(client, "*", "SORTBY", "city") == keys(client, "*", "SORTBY", "name") == "c a b"
    assert keys(client, "@city:{oslo}") == "a c"


def test_the_dot_after_the_root_is_optional_in_search_but_not_in_json_commands(client: Any) -> None:
    paths = {"$t": "a", "$o.t": "b", "$l[*]": "c", "$*.t": "b", "$ .t": "a", "$$t": "d", "$.$t": "d"}
    client.ask("JSON.SET", "p:1", "$", json.dumps({"t": "a", "o": {"t": "b"}, "l": ["c"], "$t": "d"}))
    fields = [word for i, path in enumerate(paths) for word in (path, "AS", f"f{i}", "TAG")]
    apply(client, [["FT.CREATE", "paths", "ON", "JSON", "PREFIX", "1", "p:", "SCHEMA", *fields]])
    for i, (path, value) in enumerate(paths.items()):
        assert text(client.ask("FT.SEARCH", "paths", f"@f{i}:{{{value}}}", "RETURN", 1, path)) == f"[1 p:1 [{path} {value}]]"
    assert aggregate(client, "paths * LOAD 3 $o.t AS x") == "[1 [x b]]"
    assert client.ask("JSON.GET", "p:1", "$t") == b'"d"'
