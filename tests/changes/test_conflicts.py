"""Stores with version vectors: nodes converge, and no write is lost without reaching the resolver."""

import random
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from hypercache.changes.merge import ConflictResolver
from hypercache.changes.version_vectors import LaterStamp, Resolver, Version
from tests.changes.pipes import Pipe, PureNode, settle
from tests.changes.schedules import converge, steps

TRAFFIC = ("produce", "apply", "apply", "answer", "answer", "lose")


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


def additions(nodes: int) -> st.SearchStrategy[list[tuple[Any, ...]]]:
    pipe = st.integers(0, nodes * (nodes - 1) - 1)
    add = st.tuples(st.just("add"), st.integers(0, nodes - 1), st.sampled_from([b"a", b"b"]), st.just(0))
    wait = st.tuples(st.just("wait"), st.integers(0, nodes - 1))
    drawn = st.lists(st.one_of(add, add, wait, *[st.tuples(st.just(what), pipe) for what in TRAFFIC]), max_size=70)
    # Make each added value unique.
    return drawn.map(lambda script: [(*step[:3], at) if step[0] == "add" else step for at, step in enumerate(script)])


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(additions(3), st.sampled_from([2, 1000]))
def test_no_write_is_lost_that_the_resolver_has_not_seen(script: list[tuple[Any, ...]], outbox: int) -> None:
    nodes = converge(script, 3, outbox=outbox, arbiter=lambda number: resolver_of(Union()))
    for key in (b"a", b"b"):
        written = {b"%d" % step[3] for step in script if step[0] == "add" and step[2] == key}
        for node in nodes:
            assert set((node.store().get(key) or b"").split(b",")) - {b""} == written


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(steps(3), st.sampled_from([2, 1000]))
def test_nodes_converge_after_any_operations_flushes_and_deletions_included(script: list[tuple[Any, ...]], outbox: int) -> None:
    converge(script, 3, outbox=outbox, arbiter=lambda number: resolver_of(LaterStamp()))


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(steps(3))
def test_nodes_converge_despite_inconsistent_or_failing_resolvers(script: list[tuple[Any, ...]]) -> None:
    converge(script, 3, outbox=1000, arbiter=lambda number: resolver_of(Unreliable(number) if number < 3 else None))


def linked(*arbiters: ConflictResolver) -> tuple[list[PureNode], list[Pipe]]:
    nodes = [PureNode(origin) for origin in range(1, len(arbiters) + 1)]
    for node, arbiter in zip(nodes, arbiters, strict=True):
        node.store().conflict_resolver = arbiter
    pipes = [Pipe(one, other) for one in nodes for other in nodes if one is not other]
    for pipe in pipes:
        pipe.source.link(pipe.target.origin)
    settle(pipes)
    return nodes, pipes


def contend(nodes: list[PureNode]) -> None:
    """Write the same key concurrently on every node."""
    for node in nodes:
        node.now_ms += node.origin
        node.store().put(b"k", b"%d" % node.origin)


def test_concurrent_writes_are_counted_and_merged_once_and_cause_no_endless_exchange() -> None:
    resolvers = [Union(), Union()]
    nodes, pipes = linked(*[resolver_of(each) for each in resolvers])
    contend(nodes)
    for pipe in pipes:
        pipe.produce()
    settle(pipes)
    assert [node.store().get(b"k") for node in nodes] == [b"1,2"] * 2
    assert [resolver.asked for resolver in resolvers] == [1, 1]
    assert [node.store().conflict_resolver.conflicts for node in nodes] == [1, 1]
    sent = [len(pipe.source.feeds[pipe.target.origin].window) for pipe in pipes]
    for pipe in pipes:
        pipe.produce()
    assert sent == [0, 0]
    assert not any(pipe.waiting for pipe in pipes)
    assert nodes[0].store().slot_digest(slot := next(iter(nodes[0].store().slots_in_use()))) == nodes[1].store().slot_digest(slot)


def test_later_write_replaces_a_merged_value_without_a_conflict() -> None:
    nodes, pipes = linked(*[resolver_of(Union()) for _ in range(3)])
    contend(nodes)
    settle(pipes)
    before = [node.store().conflict_resolver.conflicts for node in nodes]
    nodes[2].store().put(b"k", b"new")
    settle(pipes)
    nodes[0].store().delete(b"k")
    settle(pipes)
    assert [node.contents() for node in nodes] == [{}] * 3
    assert [node.store().conflict_resolver.conflicts for node in nodes] == before


def test_concurrent_deletion_and_write_both_reach_the_resolver() -> None:
    seen: list[tuple[bytes | None, bytes | None]] = []

    class Watching:
        def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
            seen.append((earlier.value, later.value))
            return earlier

    nodes, pipes = linked(resolver_of(Watching()), resolver_of(Watching()))
    nodes[0].store().put(b"k", b"old")
    settle(pipes)
    nodes[0].now_ms += 1
    nodes[0].store().put(b"k", b"new")
    nodes[1].now_ms += 2
    nodes[1].store().delete(b"k")
    for pipe in pipes:
        pipe.produce()
    settle(pipes)
    assert seen == [(b"new", None)] * 2
    assert [node.store().get(b"k") for node in nodes] == [b"new"] * 2


def test_node_without_the_resolver_uses_the_later_stamp_until_it_gets_the_merge() -> None:
    nodes, pipes = linked(resolver_of(Union()), resolver_of(None))
    contend(nodes)
    to_second = next(pipe for pipe in pipes if pipe.target is nodes[1])
    to_second.produce()
    to_second.apply()
    assert nodes[1].store().get(b"k") == b"2"
    assert nodes[1].store().conflict_resolver.lacks_resolver
    settle(pipes)
    assert [node.store().get(b"k") for node in nodes] == [b"1,2"] * 2


@pytest.mark.parametrize("queued", [True, False], ids=["queued", "outbox overflowed"])
def test_node_without_the_resolver_passes_on_its_write_that_a_later_one_has_replaced(queued: bool) -> None:
    nodes, pipes = linked(resolver_of(None), resolver_of(Union()))
    contend(nodes)
    nodes[0].drain()
    if not queued:
        nodes[0].feeds[2].outbox.clear()
    to_first = next(pipe for pipe in pipes if pipe.target is nodes[0])
    to_first.produce()
    to_first.apply()
    assert nodes[0].store().get(b"k") == b"2"
    settle(pipes)
    assert [node.store().get(b"k") for node in nodes] == [b"1,2"] * 2
    assert not nodes[0].store().conflict_resolver.displaced


@pytest.mark.medium
@settings(max_examples=50, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(steps(3), st.sampled_from([2, 1000]))
def test_nodes_converge_if_none_has_the_resolver(script: list[tuple[Any, ...]], outbox: int) -> None:
    converge(script, 3, outbox=outbox, arbiter=lambda number: resolver_of(None))


def test_resolver_exception_is_reported_and_the_later_stamp_wins() -> None:
    class Broken:
        def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
            raise RecursionError("too deep")

    told: list[str] = []
    nodes, pipes = linked(resolver_of(Broken(), told), resolver_of(Broken()))
    contend(nodes)
    settle(pipes)
    assert [node.store().get(b"k") for node in nodes] == [b"2"] * 2
    assert told == ["RecursionError: too deep"]
    assert nodes[0].store().conflict_resolver.failures == 1


def test_merge_does_not_resurrect_a_flushed_key() -> None:
    nodes, pipes = linked(*[resolver_of(Union()) for _ in range(3)])
    contend(nodes)
    to_second = next(pipe for pipe in pipes if (pipe.source, pipe.target) == (nodes[0], nodes[1]))
    to_second.produce()
    to_second.apply()
    assert nodes[1].store().get(b"k") == b"1,2"
    nodes[2].now_ms += 1000
    nodes[2].store().flush()
    settle(pipes)
    assert [node.contents() for node in nodes] == [{}] * 3


def test_versioned_change_is_deferred_until_the_store_definition_arrives() -> None:
    nodes, pipes = linked(resolver_of(Union()), resolver_of(Union()))
    third = PureNode(3)
    for node in nodes:
        node.now_ms += node.origin
        node.store().put(b"k", b"%d" % node.origin)
        settle(pipes)
    late = Pipe(nodes[0], third)
    nodes[0].link(3)
    late.produce()
    late.apply()
    late.answer()
    assert third.contents() == {}
    third.store().conflict_resolver = resolver_of(Union())
    settle([late])
    assert third.contents() == nodes[0].contents()
