"""The metadata of store plug-ins in the control plane."""

import pytest

from hypercache.cluster_state._limits import (
    METADATA_ENTRIES_MAX_COUNT,
    METADATA_MAX_BYTES,
    METADATA_NAME_MAX_BYTES,
    METADATA_VALUE_MAX_BYTES,
)
from hypercache.cluster_state.commands import ChangeMetadata, Code, CreateStore, DropStore, EmptyStore, FlushMetadata
from hypercache.cluster_state.state import decode_state, encode_state
from tests.cluster_state.plane import Plane, founded


def create(plane: Plane, name: bytes, value: bytes = b"v", store: str = "default", plugin: str = "p", **more: bool) -> Code:
    return plane.code(ChangeMetadata(store, plugin, name, None, value, **more))


def test_an_entry_changes_only_if_it_has_the_expected_value() -> None:
    plane = founded()
    steps = [(b"", b"a", False), (None, b"", True), (None, b"b", False), (b"", b"b", True), (b"a", None, False)]
    for expected, value, is_applied in steps:
        assert plane.code(ChangeMetadata("default", "p", b"n", expected, value)) is (Code.OK if is_applied else Code.STALE)
    assert plane.state.metadata["default", "p"].entries == {b"n": b"b"}
    assert plane.code(ChangeMetadata("default", "p", b"n", b"b", None)) is Code.OK
    assert plane.state.metadata == {}


@pytest.mark.parametrize(("store", "code"), [("db15", Code.OK), ("db2000", Code.OK), ("db0", Code.UNKNOWN), ("x", Code.UNKNOWN)])
def test_the_store_must_exist(store: str, code: Code) -> None:
    assert create(founded(), b"n", store=store) is code


def test_names_and_values_are_limited() -> None:
    plane, name, value = founded(), bytes(METADATA_NAME_MAX_BYTES), bytes(METADATA_VALUE_MAX_BYTES)
    assert create(plane, name + b"x") is create(plane, b"n", value + b"x") is Code.INVALID
    assert create(plane, name, value) is Code.OK


def test_the_number_of_entries_is_limited_per_store_and_plugin() -> None:
    plane = founded()
    assert {create(plane, b"%d" % i) for i in range(METADATA_ENTRIES_MAX_COUNT)} == {Code.OK}
    assert create(plane, b"more") is Code.FULL
    assert plane.code(ChangeMetadata("default", "p", b"0", b"v", b"w")) is Code.OK
    assert create(plane, b"more", store="db1") is create(plane, b"more", plugin="q") is Code.OK


def test_the_total_is_limited_and_deleting_frees_it() -> None:
    plane, value = founded(), bytes(METADATA_VALUE_MAX_BYTES)
    codes = [create(plane, b"n", value, f"db{i + 1}") for i in range(METADATA_MAX_BYTES // len(value))]
    assert (set(codes[:-1]), codes[-1]) == ({Code.OK}, Code.FULL)
    assert plane.code(ChangeMetadata("db1", "p", b"n", value, None)) is create(plane, b"n", value) is Code.OK


@pytest.mark.parametrize("flush", [FlushMetadata(("q", "db2")), EmptyStore("q")])
def test_a_flush_spares_other_stores_and_plugins_that_opt_out(flush: FlushMetadata | EmptyStore) -> None:
    plane = founded()
    plane.apply(CreateStore("q", "quorum"))
    create(plane, b"n")
    create(plane, b"n", store="q")
    for name in (b"n", b"deleted"):
        create(plane, name, store="q", plugin="kept", survives_flush=True)
    # A node that lacks the plug-in does not know that it opts out.
    plane.apply(ChangeMetadata("q", "kept", b"deleted", b"v", None))
    plane.apply(flush)
    assert sorted(plane.state.metadata) == [("default", "p"), ("q", "kept")]
    plane.apply(DropStore("q"))
    assert sorted(plane.state.metadata) == [("default", "p")]


def test_snapshots_have_the_entries_whatever_their_order() -> None:
    one, other, entries = founded(), founded(), [(b"\xff", "db1"), (b"a", "db1"), (b"a", "default")]
    for plane, order in ((one, entries), (other, entries[::-1])):
        for name, store in order:
            create(plane, name, store=store)
    assert encode_state(one.state) == encode_state(other.state)
    assert decode_state(encode_state(one.state)) == one.state
