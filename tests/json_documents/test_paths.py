"""Path syntax and what each path selects, in decoded and in stored documents."""

import itertools
import json
import random
from typing import Any

import pytest

from hypercache.errors import CommandError
from hypercache.json_documents import conditions
from hypercache.json_documents.paths import compile_path
from tests.fuzz.json_paths import TOKENS, check_path
from tests.json_documents.clients import JSONClient

BIKES = [
    {"model": "A", "price": 1920, "specs": {"material": "carbon", "weight": 13.1}, "colors": ["black"], "new": True},
    {"model": "B", "price": 2072, "specs": {"material": "aluminium", "weight": 7.9}, "pattern": "(?i)AL", "new": 1},
    {"model": "C", "price": 3264.0, "specs": {"material": "alloy", "weight": 13.8}, "pattern": "(", "new": None},
]
# The padding makes it large enough to be decoded level by level.
DOCUMENT = {"shop": {"bikes": BIKES, "limit": 2000}, "n": [0, 1, 2, 3, 4], "a b": 1, "é😀'\"": 2, "$id": 3, "x-y:z": "." * 300}


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("$.shop.bikes[*].model", ["A", "B", "C"]),
        ('$.shop["bikes"][-1].model', ["C"]),
        ("$..bikes[0:2].model", ["A", "B"]),
        ("$..weight", [13.1, 7.9, 13.8]),
        ("$..[*].colors", [["black"]]),
        ("$.n[3:]", [3, 4]),
        ("$.n[:4:2]", [0, 2]),
        ("$.n[::-2]", [4, 2, 0]),
        ("$.n[::0]", []),
        ("$.n.[ 4 , 0, 9, -9, 'x' ]", [4, 0]),
        ("$.n.0", []),
        ("$.shop[0]", []),
        ("$.shop.bikes[0].model[0]", []),
        ("$['a b','$id']", [1, 3]),
        ("$.a b", [1]),
        (r"""$['\u00e9\ud83d\ude00\'"']""", [2]),
        ("$..bikes[?(@.price < 3000 && @.specs.weight < 10)].model", ["B"]),
        ('$..[?(@.specs.material == "alloy")].model', ["C"]),
        ("$..[?(@.specs.material =~ '(?i)AL')].model", ["B", "C"]),
        (r'$..[?(@.specs.material =~ "^\w{5}\b")].model', ["C"]),
        ("$..[?(@.specs.material =~ @.pattern)].model", ["B"]),
        ("$..bikes[?(@.price =~ '1')]", []),
        ("$.shop.bikes[?(@.price>$.shop.limit)].model", ["B", "C"]),
        ("$.shop.*[?@.price==3264].model", ["C"]),
        ("$..bikes[?(@.new == true)].model", ["A"]),
        ("$..bikes[?(@.new >= 1)].model", ["B"]),
        ("$..bikes[?(@.new == null)].model", ["C"]),
        ("$..bikes[?(@.pattern)].model", ["B", "C"]),
        ("$..bikes[?(!@.pattern)].model", ["A"]),
        ("$..bikes[?(@.pattern != '(')].model", ["A", "B"]),
        ("$..bikes[?(@.colors[*] == 'black')].model", ["A"]),
        ("$..bikes[?(@.model > 'A')].model", ["B", "C"]),
        ("$..bikes[?(@.model > 1)].model", []),
        ("$.n[?(@ == 0 || @ > 1 && @ < 3)]", [0, 2]),
        ("$.n[?((@ == 0 || @ > 1) && 3e0 <= @)]", [3, 4]),
        ("$.shop.bikes[0][?(@.weight)].material", ["carbon"]),
    ],
)
def test_jsonpath_selects(path: str, found: list[Any]) -> None:
    assert compile_path(path.encode()).find(DOCUMENT) == found
    assert json.loads(JSONClient(json.dumps(DOCUMENT)).call("JSON.GET", "k", path)) == found


@pytest.mark.parametrize(
    ("path", "found"),
    [(".", DOCUMENT), ("shop.limit", 2000), ('["n"][1]', 1), (".n[-1]", 4), ("$id", 3), ("x-y:z", "." * 300)],
    ids=range(6),
)
def test_legacy_path_selects(path: str, found: Any) -> None:
    compiled = compile_path(path.encode())
    assert (compiled.is_legacy, compiled.find(DOCUMENT)) == (True, [found])


@pytest.mark.parametrize(
    "path",
    [
        *(b"$.", b"$..", b"$...a", b"$[", b"$[]", b"$[a]", b"$['a", b"$[1,]", b"$.a]", b"$.\xff", b"$[?()]", b"$[?(@.a = 1)]"),
        *(b"$[?(@.a == b)]", b"$.a.length()", b"$[?" + b"(" * 1000, b"$[?" + b"!" * 1000, b"$" + b"[?@" * 1000, b"a" * 70_000),
    ],
    ids=lambda path: repr(path[:16]),
)
def test_invalid_path_is_refused(path: bytes) -> None:
    with pytest.raises(CommandError, match="ERR invalid JSONPath"):
        compile_path(path)


@pytest.mark.medium
def test_random_paths_are_refused_or_agree_on_stored_and_decoded_documents() -> None:
    rng = random.Random(1)
    valid = sum(check_path(b"$" + b"".join(rng.choices(TOKENS, k=rng.randrange(1, 5)))) for _ in range(10_000))
    assert valid > 500


@pytest.mark.parametrize("symbol", ["==", "!=", "<", "<=", ">", ">="])
def test_sets_of_values_compare_like_their_pairs(symbol: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(1)
    values = [0, 1, 1.0, 2.5, True, False, None, "", "a", [], {}, [1], [1.0], [True], {"a": 1, "b": [0]}, {"b": [0], "a": 1}]
    document = [[rng.sample(values, rng.randrange(4)) for _ in range(2)] for _ in range(500)]
    path = compile_path(f"$[?(@[0][*] {symbol} @[1][*])]".encode())
    by_pairs = path.find(document)
    monkeypatch.setattr(conditions, "_PAIRS_MAX", 0)
    assert list(map(id, path.find(document))) == list(map(id, by_pairs))


def random_paths(rng: random.Random, count: int) -> list[bytes]:
    paths = (b"$" + b"".join(rng.choices(TOKENS, k=rng.randrange(1, 4))) for _ in itertools.count())
    return list(itertools.islice((each for each in paths if each[1] in b".[" and check_path(each)), count))


@pytest.mark.medium
def test_several_paths_in_one_command_act_like_one_command_each() -> None:
    rng = random.Random(2)
    value = json.dumps({"a": [1, {"a": 1, "b": "x" * 300}], "b": {"a": [2, "y" * 300]}})
    together, apart = JSONClient(), JSONClient()
    for _ in range(150):
        paths = random_paths(rng, 4)
        for client in (together, apart):
            client.call("JSON.SET", "k", "$", value)
        found = {path.decode(): json.loads(apart.call("JSON.GET", "k", path)) for path in [b"$", *paths]}
        assert json.loads(together.call("JSON.GET", "k", *paths, "$")) == found
        changes = [word for path in paths if apart.call("JSON.SET", "k", path, value) == b"OK" for word in ("k", path, value)]
        assert not changes or together.call("JSON.MSET", *changes) == b"OK"
        assert together.call("JSON.GET", "k") == apart.call("JSON.GET", "k")
