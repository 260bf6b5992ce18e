"""A second fault in a simulated cluster of three: two nodes still serve, and the probes of a node that does not serve say so."""

from unittest.mock import patch

import pytest

from hypercache.cluster_state.commands import SetWeight
from hypercache.limits import READY_NO_LEADER_SECONDS
from hypercache.testing.cluster.raft_log import SimulatedLog
from tests.harness.simulated import SimulatedCluster


def probes(cluster: SimulatedCluster, number: int) -> tuple[bool, bool]:
    """Return whether a node is ready, and whether it passes SENTINEL CKQUORUM."""
    node, reply = cluster.node(number), cluster.ask(number, "SENTINEL", "CKQUORUM", "mymaster")
    assert isinstance(reply, bytes) or str(reply).startswith("NOQUORUM")
    return not node.sharding.not_ready_reason(has_leader=bool(node.control.leader)), isinstance(reply, bytes)


@pytest.mark.parametrize("sharding", ["on", "off"])
@pytest.mark.parametrize("stop", ["graceful", "kill"])
def test_two_nodes_serve_after_one_of_them_restarts_while_the_third_is_down(sharding: str, stop: str) -> None:
    cluster = SimulatedCluster(3)
    cluster.set_sharding(sharding)
    cluster.fill()
    cluster.run(0.1)
    hosts = cluster.world.hosts
    hosts[3].die()
    cluster.wait(lambda: not cluster.state.members[3].is_alive, step=0.1)
    if stop == "graceful":
        stepped_back = cluster.node(2).control.step_back()
        cluster.wait(lambda: stepped_back.called)
    hosts[2].die()
    hosts[2].start()
    cluster.wait(lambda: probes(cluster, 2) == (True, True), step=0.1)
    assert cluster.is_filled(1)
    assert cluster.is_filled(2)


@pytest.mark.medium
@pytest.mark.parametrize("command", ["SET default SHARDING on", "SET default SHARDING off", "CREATE locks LEVEL quorum"])
def test_the_last_of_three_nodes_is_not_ready(command: str) -> None:
    cluster = SimulatedCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", *command.split()) == b"OK"
    cluster.run(3.0)
    assert probes(cluster, 1) == (True, True)
    for number in (2, 3):
        cluster.kill(number)
    cluster.run(3.0)
    assert probes(cluster, 1) == (False, False)
    cluster.start(2)
    cluster.wait(lambda: probes(cluster, 1) == (True, True), step=0.1)


@pytest.mark.medium
def test_a_node_that_gains_its_first_slots_names_the_failed_node_for_which_it_waits() -> None:
    cluster = SimulatedCluster(4)
    cluster.world.log.append(SetWeight(4, 0))
    cluster.wait(lambda: not cluster.state.in_ring(4))
    cluster.world.log.append(SetWeight(4, 128))
    cluster.wait(lambda: cluster.state.plan, step=0.001)
    cluster.kill(2)
    cluster.run(5.0)
    assert "; the rebalancing waits for node n2 (2) to return" in cluster.node(4).sharding.not_ready_reason(has_leader=True)
    cluster.start(2)
    cluster.wait(lambda: probes(cluster, 4) == (True, True), step=0.1)


@pytest.mark.medium
def test_a_restarted_node_that_knows_no_members_passes_no_probe() -> None:
    cluster = SimulatedCluster(3)
    host = cluster.world.hosts[2]
    host.die()
    host.applied = 0
    cluster.world.log.lagging.add(2)
    host.start()
    cluster.run(0.5)
    assert probes(cluster, 2) == (False, False)


@pytest.mark.medium
@pytest.mark.parametrize("level", ["async", "quorum", "raft"])
def test_probes_tolerate_an_election_but_not_one_without_end(level: str) -> None:
    cluster = SimulatedCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "locks", "LEVEL", level) == b"OK"
    cluster.run(1.0)
    with patch.object(SimulatedLog, "_elect", lambda self: None):
        cluster.world.log.depose()
        cluster.run(3.0)
        assert probes(cluster, 2) == (True, True)
        cluster.run(READY_NO_LEADER_SECONDS)
        assert probes(cluster, 2) == (level != "raft", False)
    cluster.wait(lambda: probes(cluster, 2) == (True, True), step=0.1)
