"""A live majority serves after the ring has shrunk to an even number of replicas, and half of them have failed."""

from typing import TYPE_CHECKING

import pytest

from tests.cluster.loaded import ALWAYS, LEVELS, ask, assert_serve, key_of, send, start, wait_ready

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = pytest.mark.medium
OUT_AFTER_SECONDS = 12
OUT_AFTER = f"raft.out_after={OUT_AFTER_SECONDS}"


def shrink(nodes: list[Node], keys: list[bytes]) -> None:
    """Kill the last node, and set the keys to 1 once it has left the ring."""
    nodes.pop().kill()
    wait_ready(nodes)
    nodes[0].net.until(lambda: len(nodes[0].cluster_state.ring) == len(nodes), 30)
    assert {ask(nodes[0], level, "SET", key, 1) for level in LEVELS for key in keys} == {b"OK"}
    nodes[0].net.run(0.1)


def assert_complete(nodes: list[Node], keys: list[bytes]) -> None:
    assert {ask(node, level, "GET", key) for node in nodes for level in LEVELS for key in keys} == {b"1"}
    assert_serve(nodes, keys)
    assert not nodes[0].cluster_state.data_losses


@pytest.mark.parametrize(
    ("size", "settings"), [(3, ()), (3, ALWAYS), (3, ("cluster.sharding=off",)), (3, ("replication.replicas=2",)), (5, ())]
)
def test_the_surviving_half_serves_as_soon_as_a_returning_node_restores_the_majority(
    net: Network, size: int, settings: tuple[str, ...]
) -> None:
    settings = (OUT_AFTER, f"replication.replicas={size}", *settings)
    nodes, keys = start(net, size, *settings)
    shrink(nodes, keys)
    failed, nodes = nodes[: size // 2], nodes[size // 2 :]
    for node in failed:
        node.kill()
    # These writes cannot be committed.
    for key in keys:
        send(nodes[0], "quorum", "SET", key, 1)
    net.run(3)
    for key in keys:
        send(nodes[0], "async", "SET", key, 1)
    nodes.append(net.node(size, join=(nodes[0],), overrides=settings))
    net.run(OUT_AFTER_SECONDS / 2)
    assert_complete(nodes, keys)
    assert all(nodes[0].cluster_state.in_ring(each.identity.node_id) for each in failed)
    wait_ready(nodes)
    nodes += [net.node(each.number, join=(nodes[0],), overrides=settings) for each in failed]
    wait_ready(nodes)
    assert {ask(node, "quorum", "GET", key) for node in nodes for key in keys} == {b"0"}


def test_a_failed_node_with_the_only_copy_of_a_store_keeps_its_slots_until_the_loss_is_accepted(net: Network) -> None:
    nodes, keys = start(net, 3, OUT_AFTER)
    shrink(nodes, keys)
    assert ask(nodes[0], "default", "HYPERCACHE.STORE", "CREATE", "single", "REPLICAS", 1) == b"OK"
    failed = nodes.pop()
    key = key_of(failed)
    failed.kill()
    nodes.append(net.node(3, join=(nodes[0],), overrides=(OUT_AFTER,)))
    net.run(OUT_AFTER_SECONDS + 8)
    assert nodes[0].cluster_state.in_ring(failed.identity.node_id)
    assert "RECOVER single ACCEPT-LOSS" in str(ask(nodes[0], "single", "GET", key))
    assert ask(nodes[0], "default", "HYPERCACHE.STORE", "RECOVER", "single", "ACCEPT-LOSS") == b"OK"
    wait_ready(nodes)
    assert {ask(nodes[1], "quorum", "GET", key) for key in keys} == {b"1"}


def test_one_of_two_replicas_may_restart_without_its_data(net: Network) -> None:
    nodes, keys = start(net, 3, OUT_AFTER)
    shrink(nodes, keys)
    nodes.pop().kill()
    nodes.append(net.node(2, join=(nodes[0],), overrides=(OUT_AFTER,)))
    net.run(0.5)
    wait_ready(nodes)
    assert_complete(nodes, keys)


def test_an_emptied_survivor_does_not_replace_the_replica_that_has_the_writes(net: Network) -> None:
    nodes, keys = start(net, 3, OUT_AFTER)
    shrink(nodes, keys)
    holder = nodes[1]
    nodes[0].kill()
    nodes = [net.node(number, join=(nodes[0],), overrides=(OUT_AFTER,)) for number in (1, 3)]
    for node in nodes:
        net.cut(node, holder)
    net.run(OUT_AFTER_SECONDS + 8)
    assert str(ask(nodes[0], "quorum", "GET", keys[0])).startswith("CLUSTERDOWN")
    net.heal()
    wait_ready([*nodes, holder])
    assert {ask(nodes[0], "quorum", "GET", key) for key in keys} == {b"1"}
