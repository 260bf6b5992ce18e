"""Replicas converge on their primary after any operations, whatever happens to the messages."""

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from hypercache.resp.replies import bulks
from hypercache.slots import SLOTS
from hypercache.wire.messages import ReplicateData
from tests.changes.pipes import NOW_MS, Pipe, PureNode, commands, settle
from tests.changes.schedules import changes_of_a_long_value, converge, steps

MOVES = ("write", "write", "produce", "apply", "answer", "lose", "double", "reorder")


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(steps(2))
def test_two_nodes_converge_after_any_operations_and_any_lost_links(script: list[tuple[Any, ...]]) -> None:
    converge(script, 2, outbox=1000)


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(steps(3))
def test_two_replicas_converge_independently(script: list[tuple[Any, ...]]) -> None:
    converge(script, 3, outbox=1000)


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(steps(2))
def test_nodes_converge_though_an_outbox_of_two_keys_overflows(script: list[tuple[Any, ...]]) -> None:
    converge(script, 2, outbox=2)


@pytest.mark.medium
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.integers(2, 3).flatmap(lambda nodes: st.tuples(st.just(nodes), changes_of_a_long_value(nodes))))
def test_large_value_converges_despite_lost_duplicated_and_reordered_deltas(
    schedule: tuple[int, list[tuple[Any, ...]]],
) -> None:
    nodes, script = schedule
    converge(script, nodes, outbox=1000)


def test_field_expiry_in_a_large_hash_is_replicated_as_commands() -> None:
    nodes = [PureNode(1), PureNode(2)]
    pipe = Pipe(*nodes)
    store, copy = (node.store() for node in nodes)
    store.owned, copy.owned = bytearray(b"\1") * SLOTS, bytearray(SLOTS)
    nodes[0].link(2)
    fields = [text for number in range(2000) for text in (b"f%d" % number, b"value")]
    for command in ([b"HSET", b"h", *fields], [b"HPEXPIREAT", b"h", b"%d" % (NOW_MS + 5000), b"FIELDS", b"2", b"f1", b"f2"]):
        commands.run(store, 2, [command])
        settle([pipe])
    assert copy.soonest == NOW_MS + 5000
    for node in nodes:
        node.now_ms += 6000
    nodes[1].store().maintain(lambda: False)
    nodes[0].store().maintain(lambda: False)
    commands.run(store, 2, [[b"HINCRBY", b"h", b"f1", b"1"]])
    pipe.produce()
    event, _ = pipe.waiting
    assert isinstance(event.message, ReplicateData)
    told = ([b"HDEL", b"h", b"f1", b"f2"], [b"HINCRBY", b"h", b"f1", b"1"])
    assert event.message.value == b"".join(map(bulks, told))
    settle([pipe])
    assert nodes[0].contents() == nodes[1].contents()


def test_a_key_that_was_deleted_while_the_link_was_down_does_not_come_back() -> None:
    nodes = converge([("put", 0, b"a", 1)], 2, outbox=1000)
    nodes[0].store().delete(b"a")
    pipes = [Pipe(*nodes)]
    for pipe in pipes:
        pipe.lose()
    settle(pipes)
    assert nodes[0].contents() == nodes[1].contents() == {}


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(MOVES), st.integers(0, 30))))
def test_batches_converge_despite_lost_duplicated_and_reordered_messages(script: list[tuple[str, int]]) -> None:
    nodes = converge([], 2, outbox=1000)
    pipe = Pipe(*nodes)
    for what, number in script:
        if what == "write":
            for key in range(number, number + 12):
                nodes[0].store().put(b"%d" % key, b"%d" % number)
            nodes[0].store().delete(b"%d" % number)
        else:
            getattr(pipe, what)()
    settle([pipe])
    assert nodes[0].contents() == nodes[1].contents()
