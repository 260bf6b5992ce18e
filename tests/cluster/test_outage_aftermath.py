"""The state that a node has from a time without a majority does no harm afterwards."""

from itertools import pairwise, product
from unittest.mock import patch

import pytest

from hypercache.cluster_state.commands import MemberLevel
from hypercache.routing.scatter_gather import ScatterGather
from tests.harness.simulated import KEYS, SimulatedCluster
from tests.replication.outages import cut_off, settle

pytestmark = pytest.mark.medium


def with_quorum_store(*settings):
    cluster = SimulatedCluster(3, *settings)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "quorum") == b"OK"
    cluster.run(1.0)
    cluster.fill("safe")
    return cluster


@pytest.mark.parametrize("fault", ["none", "restart", "closed ports", "silence"])
def test_a_node_does_not_step_down_for_members_whose_failure_is_not_recorded(fault):
    cluster = SimulatedCluster(3)
    reconciler, state = cluster.node(1).control._reconciler, cluster.state
    if fault == "restart":
        cluster.kill(3)
        cluster.start(3)
        cluster.wait(lambda: cluster.node(1).sharding.links.link_to(3) and cluster.state.members[3].boot == 2)
    elif fault == "closed ports":
        reconciler._closed_ports = lambda: (2, 3)
    elif fault == "silence":
        reconciler.suspects = frozenset((2, 3))
    reconciler.is_fit = bool
    assert reconciler._own_update(state) == (
        MemberLevel(1, 1, level=False, version=state.ring_version) if fault == "none" else None
    )


def test_the_last_reachable_member_in_sync_does_not_step_down():
    cluster = SimulatedCluster(3)
    cluster.node(2).sharding.is_in_sync = bool
    cluster.world.log.append(MemberLevel(2, 1, level=False))
    cluster.run(0.1)
    reconciler = cluster.node(1).control._reconciler
    reconciler.is_fit = bool
    assert reconciler._own_update(cluster.state) == MemberLevel(1, 1, level=False, version=cluster.state.ring_version)
    reconciler.suspects = frozenset((3,))
    assert reconciler._own_update(cluster.state) is None


@pytest.mark.parametrize("store", ["default", "safe"])
def test_a_flush_that_has_begun_is_not_reported_as_refused(store):
    cluster = with_quorum_store("cluster.sharding=on", "cluster.forward_timeout=0.5")
    cluster.fill()
    gather = ScatterGather._gather

    def refuse_at_the_last_node(self, session, task, nodes, entry, request, callback, failed):
        if 3 in nodes and not entry.name.endswith("|clock"):
            failed(b"-CLUSTERDOWN not now\r\n")
        else:
            gather(self, session, task, nodes, entry, request, callback, failed)

    client = cluster.client(1, store)
    with patch.object(ScatterGather, "_gather", refuse_at_the_last_node):
        replies = client.send("FLUSHDB")
        assert str(cluster.wait_reply(replies)).startswith("UNKNOWN ")
    assert (client.is_closed, cluster.node(1).keyspace.stores[store].peek(KEYS[0].encode())) == (False, None)


@pytest.mark.parametrize(("count", "expected"), [(1, 1), (2, 0)])
def test_a_leader_without_a_majority_marks_no_member_down(count, expected):
    cluster = SimulatedCluster(3)
    leader = cluster.world.log.leader
    reconciler = cluster.node(leader).control._reconciler
    reconciler.suspects = frozenset(sorted({1, 2, 3} - {leader})[:count])
    assert len(reconciler.view().suspects) == expected


def test_the_last_two_members_in_sync_do_not_step_down_for_each_other():
    cluster = SimulatedCluster(3)
    cluster.stop(1)
    cluster.run(5.0)
    for number in (2, 3):
        cluster.node(number).control._reconciler.is_fit = bool
        cluster.node(number).control.report_fitness()
    cluster.run(2.0)
    assert sum(cluster.state.members[number].may_be_primary for number in (2, 3)) == 1


def test_slots_may_move_during_the_sweep_of_blocked_clients():
    cluster = SimulatedCluster(1)
    waiting, checked = cluster.node(1).server.waiting, []
    replies = cluster.send(1, "BLPOP", "jobs", 0)

    def check(*_):
        checked.append(cluster.world.clock.seconds())
        if len(checked) == 1:
            waiting.moved()

    with patch.object(type(waiting), "_check", check):
        cluster.wait(lambda: len(checked) >= 4, 60, step=0.1)
    # One sweep follows at once, and then they are periodic again.
    assert [later - earlier > 0.1 for earlier, later in pairwise(checked)] == [False, True, True]
    assert (cluster.ask(1, "RPUSH", "jobs", "a"), cluster.wait_reply(replies)) == (1, [b"jobs", b"a"])


def test_a_quorum_replica_that_has_missed_deletions_brings_no_key_back_in_a_takeover():
    cluster = with_quorum_store("replication.tombstones_max=2")
    store = cluster.node(2).keyspace.stores["safe"]
    cluster.run(15.0)
    cut_off(cluster, 3)
    cluster.wait(lambda: not cluster.state.members[3].is_alive)
    assert [cluster.client(2, "safe").ask("DEL", key) for key in KEYS] == [1] * len(KEYS)
    cluster.run(15.0)
    cluster.kill(1)
    cluster.heal()
    cluster.wait(lambda: cluster.state.members[3].may_be_primary)
    assert cluster.client(2, "safe").ask("MGET", *KEYS) == [None] * len(KEYS)
    # As in a full memory.
    assert store.shed_tombstones()
    cluster.start(1)
    settle(cluster)
    assert cluster.counts("safe") == [0, 0, 0]


def test_healthy_nodes_do_not_step_down_for_two_failed_replicas_of_a_quorum_store():
    cluster = SimulatedCluster(5)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "quorum") == b"OK"
    cluster.run(1.0)
    cluster.partition([4, 5], [1, 2, 3])
    for healthy, failed in product((1, 2, 3), (4, 5)):
        cluster.world.wires.reset(healthy, failed)
    version = cluster.state.ring_version
    cluster.run(5.0)
    assert (cluster.node(1).sharding.ring.view.live, cluster.state.ring_version) == ({1, 2, 3}, version + 2)
