"""Graceful stops in a cluster with two voters, with real Raft and real files in virtual time."""

from itertools import product
from typing import TYPE_CHECKING, Any

import pytest

from tests.cluster.loaded import ALWAYS, ask, assert_serve, not_ready, send, start, wait_ready
from tests.cluster.test_consensus import leader_of

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = [pytest.mark.medium, pytest.mark.few_slots]
SETTINGS = (*ALWAYS, "cluster.sharding=on")
STORES = ("async", "raft", "unsharded")


def start_with_stores(net: Network, size: int = 2, *settings: str) -> tuple[list[Node], list[bytes]]:
    nodes, keys = start(net, size, *SETTINGS, *settings, levels=STORES[:2])
    assert ask(nodes[0], "default", "HYPERCACHE.STORE", "CREATE", "unsharded", "LEVEL", "async", "SHARDING", "off") == b"OK"
    net.until(lambda: all("unsharded" in each.cluster_state.layout.unsharded for each in nodes))
    assert_serve(nodes, keys, STORES)
    return nodes, keys


def begin_stop(node: Node) -> None:
    node.parts.services.stopService().addCallback(lambda _: node.kill())


def stop(*nodes: Node) -> None:
    for node in nodes:
        begin_stop(node)
    nodes[0].net.until(lambda: not any(node.clock.alive for node in nodes), 4)


def restart(node: Node) -> Node:
    return node.net.node(node.number, overrides=SETTINGS)


def voters(node: Node) -> set[str]:
    return set(map(node.cluster_state.name_of, node.cluster_state.voters))


def wait_whole(*nodes: Node) -> None:
    wait_ready(list(nodes))
    nodes[0].net.until(lambda: all(len(voters(each)) == 2 for each in nodes))
    assert not any(each.failures for each in nodes)


def values(node: Node, keys: list[bytes]) -> set[Any]:
    return {ask(node, store, "GET", key) for store, key in product(STORES, keys)}


def write(node: Node, keys: list[bytes], value: str) -> None:
    assert {ask(node, store, "SET", key, value) for store, key in product(STORES, keys)} == {b"OK"}


class Counters:
    """Increments each key of each store through one node."""

    def __init__(self, keys: list[bytes]) -> None:
        self._keys = keys
        self.rounds = 0

    def run(self, node: Node, seconds: float) -> None:
        replies = []
        for _ in range(round(seconds / 0.1)):
            replies += [send(node, store, "INCR", key) for store, key in product(STORES, self._keys)]
            self.rounds += 1
            node.net.run(0.1)
        node.net.until(lambda: all(replies))
        assert [each for (each,) in replies if not isinstance(each, int)] == []


@pytest.mark.parametrize("first", [0, 1], ids=["leader", "follower"])
def test_a_rolling_restart_fails_no_command(net: Network, first: int) -> None:
    nodes, keys = start_with_stores(net)
    counters = Counters(keys)
    for position in (first, 1 - first):
        survivor = nodes[1 - position]
        begin_stop(nodes[position])
        counters.run(survivor, 4)
        assert not nodes[position].clock.alive
        assert (voters(survivor), not_ready(survivor)) == ({f"n{survivor.number}"}, "")
        nodes[position] = restart(nodes[position])
        while not_ready(nodes[position]):
            assert counters.rounds < 300
            counters.run(survivor, 0.1)
    wait_whole(*nodes)
    assert values(nodes[0], keys) == {b"%d" % counters.rounds}


def test_a_node_that_has_given_up_its_vote_does_not_serve_alone(net: Network) -> None:
    (stale, last), keys = start_with_stores(net)
    stop(stale)
    write(last, keys, "new")
    stop(last)
    stale = restart(stale)
    net.run(8)
    assert not stale.control.leader
    assert all(isinstance(each, Exception) for each in values(stale, keys))
    wait_whole(stale, restart(last))
    assert values(stale, keys) == {b"new"}


def test_the_only_voter_serves_again_after_its_own_restart(net: Network) -> None:
    (other, last), keys = start_with_stores(net)
    stop(other)
    write(last, keys, "new")
    stop(last)
    last = restart(last)
    net.until(lambda: not not_ready(last))
    assert values(last, keys) == {b"new"}


@pytest.mark.parametrize("stop_order", [1, -1])
@pytest.mark.parametrize("start_order", [1, -1])
def test_both_stop_at_once_and_start_in_any_order(net: Network, stop_order: int, start_order: int) -> None:
    nodes, keys = start_with_stores(net)
    write(nodes[0], keys, "last")
    stop(*nodes[::stop_order])
    first, second = nodes[::start_order]
    first = restart(first)
    net.run(4)
    second = restart(second)
    wait_whole(first, second)
    assert values(first, keys) == {b"last"}


@pytest.mark.parametrize("position", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("step", ["mark cleared", "joint", "learner"])
def test_a_kill_during_the_stop_needs_only_a_restart(net: Network, position: int, step: str) -> None:
    nodes, keys = start_with_stores(net)
    victim, raft = nodes[position], nodes[position].control.consensus.raft
    has_reached = {
        "mark cleared": lambda: not victim.control.is_marked_in_sync,
        "joint": lambda: raft.configuration.joint,
        "learner": lambda: raft.configuration.learners,
    }[step]
    write(victim, keys, "last")

    def kill_if_due(*_: object) -> None:
        if has_reached():
            victim.clock.callLater(0, victim.kill)

    victim.control.consensus.changed.subscribe(kill_if_due)
    victim.control.machine.on_control.subscribe(kill_if_due)
    victim.control.step_back()
    net.until(lambda: not victim.clock.alive)
    net.run(3)
    nodes[position] = restart(victim)
    wait_whole(*nodes)
    assert values(nodes[position], keys) == {b"last"}


def test_a_node_that_is_still_stopping_gets_no_vote(net: Network) -> None:
    (slow, other), _ = start_with_stores(net)
    slow.control.step_back()
    net.until(lambda: voters(other) == {"n2"})
    other.kill()
    other = restart(other)
    for _ in range(400):
        net.run(0.02)
        assert other.control.consensus.raft.configuration.voters == (other.identity.node_id,)
    assert other.control.is_marked_in_sync


def test_the_last_node_in_sync_keeps_its_vote(net: Network) -> None:
    (one, two), _ = start_with_stores(net)
    one.control.step_back()
    two.control.step_back()
    net.run(4)
    (last,) = (each for each in (one, two) if each.control.is_marked_in_sync)
    assert voters(one) == {f"n{last.number}"}


def test_three_voters_do_not_shrink_while_one_is_down(net: Network) -> None:
    nodes, keys = start_with_stores(net, 3, "raft.out_after=5")
    nodes[2].kill()
    net.until(lambda: len(nodes[0].cluster_state.ring) == 2, 20)
    stop(nodes[1])
    net.run(3)
    assert len(nodes[0].control.consensus.raft.configuration.voters) == 3
    assert isinstance(ask(nodes[0], "raft", "GET", keys[0]), Exception)


@pytest.mark.parametrize("is_third_down", [False, True])
def test_of_three_nodes_with_two_voters_none_votes_alone(net: Network, is_third_down: bool) -> None:
    nodes = [net.node(1, overrides=("raft.voters=2",))]
    nodes += [net.node(number, join=nodes[:1], overrides=("raft.voters=2",)) for number in (2, 3)]
    wait_whole(*nodes)
    (learner,) = (each for each in nodes if f"n{each.number}" not in voters(nodes[0]))
    leader = leader_of(net, nodes)
    (stopping,) = set(nodes) - {leader, learner}
    if is_third_down:
        learner.kill()
        net.run(3)
    stop(stopping)
    net.run(1)
    assert voters(leader) == {f"n{each.number}" for each in (leader, stopping if is_third_down else learner)}
