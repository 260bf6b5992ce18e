"""Function libraries in the control plane."""

from hypercache.cluster_state._limits import LIBRARIES_MAX_BYTES
from hypercache.cluster_state.commands import ChangeLibraries, Code
from hypercache.cluster_state.state import decode_state, encode_state
from hypercache.scripting.libraries import Library, LibraryFunction
from tests.cluster_state.plane import Plane, founded


def library(name: str, *functions: str, code: bytes = b"") -> Library:
    return Library(name, code or name.encode(), tuple(LibraryFunction(each, b"what it does", ("no-writes",)) for each in functions))


def names(plane: Plane) -> list[str]:
    return sorted(plane.state.libraries)


def test_library_changes_are_atomic() -> None:
    plane = founded()
    assert plane.code(ChangeLibraries(add=(library("a", "f"), library("b", "g")))) is Code.OK
    assert plane.code(ChangeLibraries(add=(library("c", "h"), library("a", "k")))) is Code.EXISTS
    assert plane.code(ChangeLibraries(drop=("a", "nothing"))) is Code.UNKNOWN
    assert names(plane) == ["a", "b"]
    assert plane.code(ChangeLibraries(drop=("a",))) is Code.OK
    assert names(plane) == ["b"]
    assert plane.code(ChangeLibraries(add=(library("c", "h"),), clear=True)) is Code.OK
    assert names(plane) == ["c"]


def test_library_is_replaced_on_request() -> None:
    plane = founded()
    plane.apply(ChangeLibraries(add=(library("a", "f"),)))
    assert plane.code(ChangeLibraries(add=(library("a", "f", code=b"new"),), replace=True)) is Code.OK
    assert plane.state.libraries["a"].code == b"new"


def test_function_names_are_unique_ignoring_case() -> None:
    plane = founded()
    plane.apply(ChangeLibraries(add=(library("a", "f"),)))
    refused = plane.apply(ChangeLibraries(add=(library("b", "F"),))).outcome
    assert (refused.code, refused.text) == (Code.EXISTS, "Function F already exists")
    assert plane.code(ChangeLibraries(add=(library("b", "F"),), drop=("a",))) is Code.OK


def test_total_library_size_is_limited() -> None:
    plane = founded()
    half = b"x" * (LIBRARIES_MAX_BYTES // 2)
    assert plane.code(ChangeLibraries(add=(library("a", "f", code=half), library("b", "g", code=half)))) is Code.OK
    assert plane.code(ChangeLibraries(add=(library("c", "h"),))) is Code.FULL


def test_no_op_change_keeps_the_version() -> None:
    plane = founded()
    version = plane.state.version
    assert plane.code(ChangeLibraries(clear=True)) is Code.OK
    assert plane.state.version == version


def test_snapshot_is_independent_of_library_load_order() -> None:
    one, other = founded(), founded()
    one.apply(ChangeLibraries(add=(library("a", "f"),)))
    one.apply(ChangeLibraries(add=(library("b", "g"),)))
    other.apply(ChangeLibraries(add=(library("b", "g"),)))
    other.apply(ChangeLibraries(add=(library("a", "f"),)))
    assert encode_state(one.state) == encode_state(other.state)
    assert decode_state(encode_state(one.state)) == one.state
