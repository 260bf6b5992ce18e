"""An invalid argument of the plug-in API fails where it is passed, and changes nothing on any node."""

from array import array
from collections.abc import Iterator
from math import inf, nan
from typing import Any

import pytest
from msgspec.structs import replace

from hypercache.changes.merge import ConflictResolver
from hypercache.changes.version_vectors import Version
from hypercache.limits import RAFT_BLOB_MAX_BYTES
from hypercache.resp.blobs import Blob, blob_changed
from hypercache.resp.murmur import murmur64
from hypercache.resp.replies import simple
from hypercache.resp.typed import changed
from hypercache.storage_tier.records import StoredRecord, pack, unpack
from hypercache.values import BLOB, Encoded, register
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from tests.plugins.careless_plugin import LEVELS, TABLE, Level, levels, request_for
from tests.resp.exchange import EngineClient

KEYS: list[Any] = ["k", 5, None, bytearray(b"k"), memoryview(b"k")]
DEADLINES: list[Any] = [1 << 63, 1 << 64, 10**5000, 1e30, inf, nan, "5", b"5", None, 1j]
VALUES: list[Any] = [
    *("text", 5, None, bytearray(b"v"), Encoded(b"\x04junk"), [b"v"], Blob("sheet"), Hash(), List()),
    *(Hash([("f", "v")]), List(["v"]), Set(["v"]), SortedSet([(b"m", nan)]), Hash([(b"f", [b"v"])])),  # type: ignore[list-item]
]
CALLS: list[Any] = [
    *(lambda store, _, key=key, name=name: getattr(store, name)(key) for key in KEYS for name in ("get", "deadline", "delete")),
    *(lambda store, _, key=key, name=name: getattr(store, name)(key, b"v") for key in KEYS for name in ("put", "replace")),
    *(lambda store, _, key=key: store.set_deadline(key, 0) for key in KEYS),
    *(lambda store, key, deadline=deadline: store.put(key, b"new", deadline) for deadline in [*DEADLINES, -1, -(1 << 70)]),
    *(lambda store, key, deadline=deadline: store.set_deadline(key, deadline) for deadline in DEADLINES),
    *(
        lambda store, key, value=value, name=name: getattr(store, name)(key, value)
        for value in VALUES
        for name in ("put", "replace")
    ),
]


@pytest.fixture(scope="module")
def all_levels() -> Iterator[dict[str, Level]]:
    with levels() as found:
        yield found


@pytest.mark.medium
@pytest.mark.parametrize("name", LEVELS)
def test_store_refuses_invalid_arguments(all_levels: dict[str, Level], name: str) -> None:
    level = all_levels[name]
    level.ask("SET", "{k}", "old")
    for number, call in enumerate(CALLS):
        assert "ERR a plug-in " in str(level.run(lambda session, key, call=call: call(session.store, key), b"{k}")), number  # type: ignore[misc]
    assert level.held(b"{k}") == (b"old", 0)


@pytest.mark.medium
@pytest.mark.parametrize("name", LEVELS)
def test_deadline_may_be_a_float_the_highest_or_in_the_past(all_levels: dict[str, Level], name: str) -> None:
    level = all_levels[name]
    for given, deadline in ((4e12 + 0.5, 4 * 10**12), ((1 << 63) - 1, (1 << 63) - 1)):
        level.run(lambda session, key, given=given: session.store.put(key, b"v", given), b"{k}")  # type: ignore[misc]
        assert level.held(b"{k}") == (b"v", deadline)
    level.run(lambda session, key: session.store.set_deadline(key, -(1 << 70)), b"{k}")
    assert level.held(b"{k}") is None


@pytest.mark.parametrize("name", LEVELS)
def test_large_collection_refuses_an_element_of_the_wrong_type(all_levels: dict[str, Level], name: str) -> None:
    def action(session: Any, key: bytes) -> None:
        value = session.store.own(key)
        value.put(b"new", "text")
        session.store.replace(key, value)

    level = all_levels[name]
    level.ask("HSET", "{k}h", *range(2000))
    before = level.held(b"{k}h")
    assert "an invalid hash" in str(level.run(action, b"{k}h"))
    assert level.held(b"{k}h") == before


def test_raft_store_refuses_a_blob_that_does_not_fit_into_a_snapshot(all_levels: dict[str, Level]) -> None:
    level = all_levels["raft"]
    reply = level.run(lambda session, key: blob_changed(session, key, Blob("sheet", RAFT_BLOB_MAX_BYTES + 1)), b"{k}b")
    assert f"the limit is {RAFT_BLOB_MAX_BYTES}" in str(reply)
    assert level.held(b"{k}b") is None


@pytest.mark.parametrize(
    "action",
    [
        lambda session, key: changed(session, key, b"v", "g", 5, None),  # type: ignore[arg-type]
        lambda session, key: changed(session, key, b"v", ["g"], "event", None),  # type: ignore[arg-type]
        lambda session, key: blob_changed(session, key, b"v"),  # type: ignore[arg-type]
    ],
)
def test_helpers_check_their_arguments_before_they_write(action: Any) -> None:
    client = EngineClient(table=TABLE)
    assert client.run(*request_for(action, b"k")).startswith(b"-ERR a plug-in passed ")
    assert client.run("EXISTS", "k") == b":0\r\n"


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        *(("write", each) for each in ((1.0, b"x"), (0, "x"), (0, [1]), (0, 1), (-1, b"x"), (6, array("I", [1])))),
        *(("splice", each) for each in ((0, 8, "x"), (0, 8, 5), (0.0, 8, b"x"), (1, 2.0, b"x"), (1, -1, b"x"))),
        *(("resize", (each,)) for each in (8.0, "9", None, -1, 1 << 32, 1 << 70)),
        ("__setattr__", ("type_name", "no name")),
    ],
)
def test_blob_is_unchanged_after_an_invalid_call(method: str, arguments: tuple[Any, ...]) -> None:
    blob = Blob("sheet", 8)
    blob.take_patch()
    with pytest.raises((TypeError, ValueError, IndexError, AttributeError)):
        getattr(blob, method)(*arguments)
    assert (bytes(blob), len(blob), blob.take_patch()) == (bytes(8), 8, blob.copy().take_patch())


def test_blob_takes_the_bytes_of_any_buffer() -> None:
    blob = Blob("sheet", 8)
    blob.write(0, array("H", [0x6161]))  # type: ignore[arg-type]
    blob.splice(2, 1, memoryview(array("H", [0x6262])))  # type: ignore[arg-type]
    assert (bytes(blob), len(blob)) == (b"aabb" + bytes(5), 9)


@pytest.mark.parametrize("change", [{"name": b"x"}, {"name": "a\r\nb"}, {"code": 204.0}, {"values": "class"}])
def test_invalid_type_is_not_registered(change: dict[str, Any]) -> None:
    with pytest.raises(AssertionError):
        register(replace(BLOB, **{"name": "odd", "code": 204, "values": type("Odd", (), {}), **change}))


@pytest.mark.parametrize("value", [Encoded(b""), Encoded(b"\x04junk"), type("Text", (bytes,), {})(b"v")])
def test_resolver_cannot_return_a_value_that_no_node_can_store(value: bytes) -> None:
    problems: list[str] = []
    plugin: Any = type("Resolver", (), {"resolve": lambda *_: Version(value)})()
    assert ConflictResolver("odd", plugin, problems.append).resolve("default", b"k", Version(b"a"), Version(b"b")) is None
    assert problems == ["its value must be plain bytes or a valid Encoded"]


@pytest.mark.parametrize("kind", [bytearray, memoryview])
def test_buffer_from_a_backend_is_a_string(kind: Any) -> None:
    value = unpack("default", b"k", pack(StoredRecord("default", b"k", kind(b"\x04text"), 0, 1))).value
    assert (type(value), value) == (bytes, b"\x04text")


@pytest.mark.parametrize("seed", [-1, 1 << 64])
def test_hash_refuses_a_seed_that_is_not_an_unsigned_64_bit_integer(seed: int) -> None:
    with pytest.raises(OverflowError):
        murmur64(b"data", seed)


def test_line_break_does_not_end_a_simple_string() -> None:
    assert simple(b"a\r\n+b") == b"+a  +b\r\n"
