"""The vector types that an index holds as FLOAT32, and the options of FT.CREATE that describe every index."""

import json
import struct
from typing import Any

import pytest

from tests.search.nodes import apply, keys, pairs, simulated

pytestmark = pytest.mark.few_slots

FORMATS = {"FLOAT16": "<2e", "INT8": "2b", "UINT8": "2B"}


def vector_field(data_type: str) -> str:
    return f"VECTOR FLAT 6 TYPE {data_type} DIM 2 DISTANCE_METRIC L2"


def created(definition: str) -> Any:
    client = simulated(1).client(1)
    apply(client, [["FT.CREATE", "idx", *definition.split()]])
    return client


def distances(client: Any, blob: bytes) -> dict[str, float]:
    reply = client.ask("FT.SEARCH", "idx", "*=>[KNN 5 @v $v AS d]", "RETURN", 1, "d", "PARAMS", 2, "v", blob, "DIALECT", 2)
    return {key.decode(): float(fields[1]) for key, fields in pairs(reply[1:]).items()}


@pytest.mark.parametrize("key_type", ["HASH", "JSON"])
@pytest.mark.parametrize(
    ("data_type", "near", "far"),
    [("INT8", [127, 126], [-128, -128]), ("UINT8", [255, 254], [0, 0]), ("FLOAT16", [65504, 0.1], [-65504, -0.3])],
)
def test_distances_of_small_types_do_not_overflow(key_type: str, data_type: str, near: list[Any], far: list[Any]) -> None:
    layout = struct.Struct(FORMATS[data_type])
    client = created(f"ON {key_type} SCHEMA {'v' if key_type == 'HASH' else '$ AS v'} {vector_field(data_type)}")
    for key, vector in (("near", near), ("far", far)):
        write = ["HSET", key, "v", layout.pack(*vector)] if key_type == "HASH" else ["JSON.SET", key, "$", json.dumps(vector)]
        apply(client, [write])
    rounded = [layout.unpack(layout.pack(*each)) for each in (near, far)]
    square = sum((one - other) ** 2 for one, other in zip(*rounded, strict=True))
    assert distances(client, layout.pack(*near)) == {"near": 0, "far": pytest.approx(square, rel=1e-11)}
    assert f"8 bytes instead of {layout.size}" in str(keys(client, "*=>[KNN 1 @v $v]", "PARAMS", 2, "v", bytes(8), "DIALECT", 2))


@pytest.mark.parametrize(
    ("data_type", "element"), [("INT8", 128), ("INT8", 1.5), ("UINT8", -1), ("UINT8", 1e300), ("FLOAT16", 1e5)]
)
def test_json_number_that_does_not_fit_the_type_is_an_indexing_failure(data_type: str, element: float) -> None:
    client = created(f"ON JSON SCHEMA $ AS v {vector_field(data_type)}")
    apply(client, [["JSON.SET", "bad", "$", json.dumps([1, element])], ["JSON.SET", "good", "$", "[1, 2.0]"]])
    assert (keys(client, "*"), pairs(client.ask("FT.INFO", "idx"))[b"hash_indexing_failures"]) == ("good", 1)


def test_options_that_describe_every_index_are_reported() -> None:
    client = created("NOHL MAXTEXTFIELDS NOHL SCHEMA t TEXT")
    assert pairs(client.ask("FT.INFO", "idx"))[b"index_options"] == [b"MAXTEXTFIELDS", b"NOHL"]
