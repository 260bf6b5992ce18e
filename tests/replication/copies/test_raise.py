"""A node that fails while the cluster begins to keep histories."""

from __future__ import annotations

import pytest

from hypercache.cluster_state.commands import RaiseFeatureLevel, proposal
from tests.harness.simulated import SimulatedCluster


@pytest.mark.medium
@pytest.mark.parametrize("level", [6, 7])
@pytest.mark.parametrize("gets_snapshot", [False, True])
def test_a_node_that_is_cut_off_during_the_raise_keeps_only_its_plain_keys(level: int, gets_snapshot: bool) -> None:
    cluster = SimulatedCluster(3, "cluster.max_feature_level=5")
    cluster.run(2.0)
    log = cluster.world.log
    leader, old = log.leader, log.leader % 3 + 1
    a, b, c = (b"{%s}%d" % (cluster.key_of(old), each) for each in range(3))
    plain = cluster.key_of(leader)
    assert cluster.ask(old, "MSET", a, 100, b, 100, c, 100) == cluster.ask(old, "SET", plain, "old") == b"OK"
    cluster.run(0.2)
    cluster.partition([old], {1, 2, 3} - {old})
    assert cluster.ask(old, "MSET", a, 70, b, 130) == b"OK"
    members = tuple((each.node_id, each.boot, each.capabilities) for each in cluster.state.members.values())
    log.members[leader].propose(proposal(RaiseFeatureLevel(level, members)))
    cluster.wait(lambda: not cluster.state.members[old].is_alive)
    cluster.run(3.0)
    assert cluster.state.feature_level == level
    assert cluster.ask(leader, "MSET", a, 95, c, 105) == cluster.ask(old, "SET", plain, "new") == b"OK"
    if gets_snapshot:
        log.members[old].applied = log.last - 1
    cluster.heal()
    cluster.wait(cluster.world.is_healthy, 60.0)
    cluster.run(2.0)
    assert cluster.ask(old, "MGET", a, b, c, plain) == [b"95", b"100", b"105", b"new"]
