"""Nothing of a dropped store reaches a later store with its name."""

from typing import TYPE_CHECKING

import pytest

from tests.cluster.loaded import ALWAYS, LEVELS, ask, extend_leases, start, wait_ready

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = pytest.mark.medium
NAME = "async"


def recreate_without_last(nodes: list[Node], level: str, keys: list[bytes]) -> None:
    for node in nodes[:2]:
        node.net.cut(node, nodes[2])
    recreate(nodes[0], level, keys)


def recreate(node: Node, level: str, keys: list[bytes]) -> None:
    assert ask(node, "default", "HYPERCACHE.STORE", "DROP", NAME) == b"OK"
    assert ask(node, "default", "HYPERCACHE.STORE", "CREATE", NAME, "LEVEL", level) == b"OK"
    node.net.run(3)
    # With a long `cluster.failover_after`, a node that is cut off is still in sync.
    extend_leases(node.net)
    assert {ask(node, NAME, "SET", key, 1) for key in keys} == {b"OK"}
    node.net.run(0.1)


def change(node: Node, kind: str, keys: list[bytes]) -> None:
    store = node.store(NAME)
    if kind == "flush":
        store.flush()
    else:
        store.delete(keys[0])
        store.put(keys[1], b"old")
        store.put(b"other", b"old")
    node.net.run(0.1)


def assert_only(nodes: list[Node], keys: list[bytes]) -> None:
    nodes[0].net.run(5)
    wait_ready(nodes)
    assert {ask(node, NAME, "GET", key) for node in nodes for key in keys} == {b"1"}
    assert [sorted(node.keyspace.named(NAME).keys()) for node in nodes] == [sorted(keys)] * 3


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("kind", ["flush", "keys"])
@pytest.mark.parametrize("level", LEVELS)
def test_the_changes_of_a_cut_off_node_end_with_their_store(net: Network, level: str, kind: str, restarts: bool) -> None:
    nodes, keys = start(net, 3, *ALWAYS, levels=(NAME,))
    recreate_without_last(nodes, level, keys)
    change(nodes[2], kind, keys)
    if restarts:
        nodes[2].kill()
        nodes[2] = net.node(3, overrides=ALWAYS)
    net.heal()
    assert_only(nodes, keys)
    # The log of the last node has both stores.
    for node in nodes:
        node.kill()
    assert_only([net.node(node.number, overrides=ALWAYS) for node in nodes], keys)


@pytest.mark.parametrize("kind", ["flush", "keys"])
def test_a_live_member_that_has_not_applied_the_drop_cannot_change_the_new_store(net: Network, kind: str) -> None:
    nodes, keys = start(net, 3, "cluster.failover_after=30", "cluster.sharding=on", levels=(NAME,))
    recreate_without_last(nodes, "async", keys[:2])
    change(nodes[2], kind, keys)
    # It reaches the follower before it gets the log.
    net.heal()
    net.cut(nodes[0], nodes[2])
    net.reset(nodes[1], nodes[2])
    net.run(8)
    net.heal()
    net.reset(nodes[0], nodes[2])
    assert_only(nodes, keys[:2])


def test_a_member_that_lacks_only_the_log_cannot_change_the_new_store(net: Network) -> None:
    """Its units are in sequence, so the compiled core would apply them."""
    nodes, keys = start(net, 3, "cluster.failover_after=30", "cluster.sharding=on", levels=(NAME,))
    assert ask(nodes[2], NAME, "SET", keys[2], 0) == b"OK"
    net.run(0.1)
    net.cut(nodes[0], nodes[2])
    recreate(nodes[0], "async", keys[:2])
    assert ask(nodes[2], NAME, "SET", keys[2], "old") == b"OK"
    net.run(1)
    net.heal()
    net.reset(nodes[0], nodes[2])
    assert_only(nodes, keys[:2])
