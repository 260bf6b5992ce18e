"""Stores with version vectors: merged copies converge, and no write is lost without reaching the resolver."""

import random
from itertools import permutations
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from hypercache.changes.apply import DONE, RETRY_LATER
from hypercache.changes.merge import ConflictResolver, receive
from hypercache.changes.version_vectors import LaterStamp, Resolver, Version
from tests.changes.pipes import Pipe, PureNode, settle
from tests.changes.schedules import converge, steps

KEYS = (b"a", b"b")


class Union:
    """Resolver that returns the union of both values."""

    name = "union"

    def __init__(self) -> None:
        self.asked = 0

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        self.asked += 1
        parts = {part for each in (earlier, later) for part in (each.value or b"").split(b",") if part}
        return Version(b",".join(sorted(parts)))


class Unreliable:
    """Faulty resolver that raises or returns random results, different on each node and call."""

    name = "unreliable"

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Any:
        what = self._rng.randrange(7)
        if what == 0:
            raise RuntimeError("no")
        if what == 1:
            raise SystemExit(3)
        chance = b"%d" % self._rng.randrange(1000)
        made = (None, Version(7), Version(b"", -1), Version(chance), earlier)  # type: ignore[arg-type]
        return made[what - 2]


def resolver_of(resolver: Resolver | None, told: list[str] | None = None) -> ConflictResolver:
    return ConflictResolver("some", resolver, (told if told is not None else []).append)


def nodes_with(*resolvers: ConflictResolver) -> list[PureNode]:
    nodes = [PureNode(origin) for origin in range(1, len(resolvers) + 1)]
    for node, resolver in zip(nodes, resolvers, strict=True):
        node.store().conflict_resolver = resolver
    return nodes


def merge(source: PureNode, target: PureNode, key: bytes = b"k") -> bool:
    """Give one node the other's version of a key, as a versioned write or a merge of copies does."""
    known = source.store().version(key)
    return known is None or receive(
        target.store(), key, Version(known.value, known.deadline, known.stamp, known.vector), relay=False
    )


def merge_all(nodes: list[PureNode], key: bytes = b"k") -> None:
    for _ in range(20):
        for source, target in permutations(nodes, 2):
            merge(source, target, key)
        versions = [node.store().version(key) for node in nodes]
        if len({each and (each.value, each.deadline, each.stamp) for each in versions}) == 1:
            return
    raise AssertionError("the nodes did not converge")


def contend(nodes: list[PureNode]) -> None:
    """Write the same key concurrently on every node."""
    for node in nodes:
        node.now_ms += node.origin
        node.store().put(b"k", b"%d" % node.origin)


def scripts(*writes: str) -> st.SearchStrategy[list[tuple[Any, ...]]]:
    node = st.integers(0, 2)
    return st.lists(st.tuples(st.sampled_from((*writes, "wait", "merge", "merge")), node, node, st.sampled_from(KEYS)), max_size=50)


def run(script: list[tuple[Any, ...]], nodes: list[PureNode]) -> None:
    for at, (what, number, other, key) in enumerate(script):
        store = nodes[number].store()
        if what == "add":
            store.put(key, b",".join(filter(None, (store.get(key), b"%d" % at))))
        elif what == "delete":
            store.delete(key)
        elif what == "merge":
            merge(nodes[other], nodes[number], key)
        else:
            nodes[number].now_ms += 1
    for key in KEYS:
        merge_all(nodes, key)


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(scripts("add", "add"))
def test_no_write_is_lost_that_the_resolver_has_not_seen(script: list[tuple[Any, ...]]) -> None:
    nodes = nodes_with(*(resolver_of(Union()) for _ in range(3)))
    run(script, nodes)
    for key in KEYS:
        written = {b"%d" % at for at, step in enumerate(script) if step[0] == "add" and step[3] == key}
        assert set((nodes[0].store().get(key) or b"").split(b",")) - {b""} == written


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(scripts("add", "delete"))
def test_copies_converge_despite_inconsistent_or_failing_resolvers(script: list[tuple[Any, ...]]) -> None:
    run(script, nodes_with(resolver_of(Unreliable(1)), resolver_of(Unreliable(2)), resolver_of(LaterStamp())))


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(steps(3), st.sampled_from([2, 1000]))
def test_replicas_converge_without_calling_the_resolver(script: list[tuple[Any, ...]], outbox: int) -> None:
    nodes = converge(script, 3, outbox=outbox, arbiter=lambda number: resolver_of(Union() if number == 1 else None))
    assert [node.store().conflict_resolver.conflicts for node in nodes] == [0] * 3


def test_concurrent_writes_are_counted_and_merged_once() -> None:
    resolvers = [Union(), Union()]
    nodes = nodes_with(*map(resolver_of, resolvers))
    contend(nodes)
    merge_all(nodes)
    assert [node.store().get(b"k") for node in nodes] == [b"1,2"] * 2
    assert [resolver.asked for resolver in resolvers] == [node.store().conflict_resolver.conflicts for node in nodes] == [0, 1]
    assert nodes[0].store().slot_digest(slot := next(iter(nodes[0].store().slots_in_use()))) == nodes[1].store().slot_digest(slot)


def test_later_write_replaces_a_merged_value_without_a_conflict() -> None:
    nodes = nodes_with(*(resolver_of(Union()) for _ in range(3)))
    contend(nodes)
    merge_all(nodes)
    before = [node.store().conflict_resolver.conflicts for node in nodes]
    nodes[2].store().put(b"k", b"new")
    merge_all(nodes)
    nodes[0].store().delete(b"k")
    merge_all(nodes)
    assert [node.contents() for node in nodes] == [{}] * 3
    assert [node.store().conflict_resolver.conflicts for node in nodes] == before


def test_concurrent_deletion_and_write_both_reach_the_resolver() -> None:
    seen: list[tuple[bytes | None, bytes | None]] = []

    class Watching:
        def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
            seen.append((earlier.value, later.value))
            return earlier

    nodes = nodes_with(resolver_of(Watching()), resolver_of(Watching()))
    nodes[0].store().put(b"k", b"old")
    merge_all(nodes)
    nodes[0].now_ms += 1
    nodes[0].store().put(b"k", b"new")
    nodes[1].now_ms += 2
    nodes[1].store().delete(b"k")
    merge_all(nodes)
    assert seen == [(b"new", None)]
    assert [node.store().get(b"k") for node in nodes] == [b"new"] * 2


def test_node_without_the_resolver_refuses_a_concurrent_version_and_takes_a_merged_one() -> None:
    lacking, other = nodes = nodes_with(resolver_of(None), resolver_of(Union()))
    contend(nodes)
    assert not merge(other, lacking)
    assert lacking.store().get(b"k") == b"1"
    assert merge(lacking, other)
    assert merge(other, lacking)
    assert lacking.store().get(b"k") == b"1,2"


@pytest.mark.parametrize(("resolver", "value", "is_accepted"), [(Union(), b"1,2", True), (None, b"1", False)])
def test_node_that_merges_copies_needs_the_resolver(resolver: Resolver | None, value: bytes, is_accepted: bool) -> None:
    target, source = nodes = nodes_with(resolver_of(resolver), resolver_of(None))
    contend(nodes)
    target.applier.is_merging = lambda: True
    source.link(1)
    pipe = Pipe(source, target)
    pipe.produce()
    pipe.apply()
    assert (target.store().get(b"k"), pipe.answers[0][1]) == (value, DONE if is_accepted else RETRY_LATER)


def test_resolver_exception_is_reported_and_the_later_stamp_wins() -> None:
    class Broken:
        def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
            raise RecursionError("too deep")

    told: list[str] = []
    nodes = nodes_with(resolver_of(Broken(), told), resolver_of(Broken()))
    contend(nodes)
    merge(nodes[1], nodes[0])
    assert nodes[0].store().get(b"k") == b"2"
    assert told == ["RecursionError: too deep"]
    assert nodes[0].store().conflict_resolver.failures == 1


def test_merge_does_not_resurrect_a_flushed_key() -> None:
    nodes = nodes_with(*(resolver_of(Union()) for _ in range(3)))
    contend(nodes)
    merge(nodes[0], nodes[1])
    nodes[2].now_ms += 1000
    nodes[2].store().flush()
    merge(nodes[1], nodes[2])
    assert nodes[2].contents() == {}


def test_versioned_change_is_deferred_until_the_store_definition_arrives() -> None:
    nodes = nodes_with(resolver_of(Union()), resolver_of(Union()))
    contend(nodes)
    merge_all(nodes)
    third = PureNode(3)
    late = Pipe(nodes[0], third)
    nodes[0].link(3)
    late.produce()
    late.apply()
    late.answer()
    assert third.contents() == {}
    third.store().conflict_resolver = resolver_of(Union())
    settle([late])
    assert third.contents() == nodes[0].contents()
