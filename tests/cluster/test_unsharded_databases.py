"""A cluster whose stores are unsharded by default, with real Raft in virtual time."""

from typing import TYPE_CHECKING

import pytest

from hypercache.slots import SLOTS
from tests.cluster.loaded import ask, not_ready
from tests.cluster.test_consensus import cluster, leader_of

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = [pytest.mark.medium, pytest.mark.few_slots]


def wait_unsharded(node: Node) -> None:
    node.net.until(lambda: not not_ready(node) and "db1" in node.cluster_state.layout.unsharded)


def test_new_databases_are_unsharded_before_the_leader_has_them(net: Network) -> None:
    nodes = cluster(net, 3, overrides=("cluster.sharding=off", "resp.databases=1"))
    net.until(lambda: not any(map(not_ready, nodes)), 30)
    leader = leader_of(net, nodes)
    for node in sorted(nodes, key=lambda each: each is leader):
        node.kill()
        restarted = net.node(node.number, overrides=("cluster.sharding=off", "resp.databases=2"))
        wait_unsharded(restarted)
        assert node is leader or leader.control.leads
    assert ask(restarted, "1", "MSET", "a", 1, "b", 2) == ask(restarted, "1", "RENAME", "a", "b") == b"OK"
    assert ask(restarted, "1", "MGET", "a", "b") == [None, b"1"]


def test_the_statistics_count_all_slots_at_the_primary(net: Network) -> None:
    nodes = cluster(net, 3, overrides=("cluster.sharding=off",))
    net.until(lambda: all(len(each.cluster_state.ring) == 3 and not not_ready(each) for each in nodes), 30)
    slots = [each.parts.server.stats.all()["slots"] for each in nodes]
    assert sorted((each["primary"], each["unserved"]) for each in slots) == [(0, 0), (0, 0), (SLOTS, 0)]
