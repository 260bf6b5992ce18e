"""Version vectors: detection and resolution of concurrent writes."""

from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.changes.merge import received_vector
from hypercache.changes.stamps import hlc_of
from hypercache.changes.version_vectors import Version, decide
from hypercache.limits import VECTOR_NODES_MAX_COUNT
from hypercache.wire import Extension, More
from hypercache.wire.extension import decode_extended, encode_extension

if TYPE_CHECKING:
    from collections.abc import Callable

A, B, C = 1 << 40, 2 << 40, 3 << 40


def written(node: int, clock: int, *, seen: Version | None = None, value: bytes | None = None) -> Version:
    """Return a version written by ``node`` on top of ``seen``."""
    vector = {**(seen.vector if seen is not None else {}), node: clock}
    return Version(b"%d@%d" % (clock, node) if value is None else value, 0, clock << 64 | node, vector)


def later(earlier: Version, later: Version) -> Version:
    return later


def joined(earlier: Version, later: Version) -> Version:
    parts = {part for each in (earlier, later) for part in (each.value or b"").split(b"+")}
    return Version(b"+".join(sorted(parts)))


def unasked(earlier: Version, later: Version) -> Version:
    raise AssertionError("these are in no conflict")


def test_write_replaces_its_ancestors_without_the_resolver() -> None:
    first = written(A, 1)
    second = written(B, 2, seen=first)
    third = written(A, 3, seen=second)
    for held, told in ((first, second), (second, first), (first, third), (third, first), (third, second)):
        assert decide(held, told, unasked) is max(held, told, key=lambda version: version.stamp)


def test_ancestor_is_recognized_even_with_a_pruned_vector() -> None:
    old = written(B, 2, seen=written(C, 1))
    assert written(B, 3).has_seen(old)
    assert not written(A, 3).has_seen(old)


@pytest.mark.parametrize("resolve", [later, joined])
def test_both_nodes_merge_concurrent_writes_identically(resolve: Callable[[Version, Version], Version | None]) -> None:
    one, other = written(A, 5), written(B, 9)
    here, there = decide(one, other, resolve), decide(other, one, resolve)
    assert here == there
    assert here.vector == {A: 5, B: 9}
    assert here.stamp > other.stamp
    assert hlc_of(here.stamp) == 9, "what was made of two writes is no later than a flush after them"
    for each in (one, other):
        assert decide(each, here, unasked) is here


def test_merged_version_loses_to_a_descendant_and_conflicts_with_concurrent_writes() -> None:
    made = decide(written(A, 5), written(B, 9), joined)
    assert decide(made, written(A, 10, seen=made), unasked).value == b"10@%d" % A
    third = written(C, 7)
    assert set((decide(made, third, joined).value or b"").split(b"+")) == {b"5@%d" % A, b"9@%d" % B, b"7@%d" % C}


def test_later_of_two_merges_of_the_same_writes_wins_without_the_resolver() -> None:
    one, other = written(A, 5), written(B, 9)
    here, there = decide(one, other, lambda *_: Version(b"x")), decide(one, other, lambda *_: Version(b"y"))
    assert decide(here, there, unasked) == decide(there, here, unasked) == max(here, there, key=lambda version: version.stamp)


def test_unresolved_conflict_keeps_the_later_write_unchanged() -> None:
    one, other = written(A, 5), written(B, 9)
    assert decide(one, other, lambda *_: None) is decide(other, one, lambda *_: None) is other
    assert decide(one, other, joined).value == b"5@%d+9@%d" % (A, B)


def test_dominating_vector_wins_despite_an_earlier_stamp_and_is_restamped() -> None:
    # A merged version's stamp depends on its value, not on how many writes it covers.
    one, other, third = written(A, 5), written(B, 9), written(C, 7)
    wide = decide(decide(one, third, joined), other, joined)
    for number in range(40):
        narrow = decide(one, other, lambda *_, number=number: Version(b"%d" % number))
        kept = decide(narrow, wide, unasked)
        assert kept.value == wide.value
        assert kept.stamp >= max(narrow.stamp, wide.stamp)


CLOCKS = st.dictionaries(st.integers(1, 1 << 63), st.integers(1, 1 << 63), min_size=1, max_size=5)


@given(CLOCKS)
def test_a_vector_travels_in_the_extension(vector: dict[int, int]) -> None:
    stamp = max(vector.values()) << 64 | 1
    payload = encode_extension(Extension(1, stamp=stamp, more=More(version_vector=vector)), b"body")
    extension, _ = decode_extended(payload, 1 << 20)
    assert extension.more is not None
    assert received_vector(stamp, extension.more.version_vector) == vector


def test_change_without_a_vector_covers_only_itself() -> None:
    assert received_vector(7 << 64 | A, None) == {A: 7}


@pytest.mark.parametrize("vector", [{}, {A: 8}, {A: 7, B: 8}, {A: 6}, dict.fromkeys(range(VECTOR_NODES_MAX_COUNT + 1), 7)])
def test_impossible_vector_is_rejected(vector: dict[int, int]) -> None:
    assert received_vector(7 << 64 | A, vector) is None
