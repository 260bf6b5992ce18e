"""A lost write does not run again on a copy that may have got it by a merge."""

from types import SimpleNamespace
from typing import Any

import pytest

from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster

pytestmark = [pytest.mark.few_slots, pytest.mark.medium]


@pytest.mark.parametrize("source", ["the failed node", "another replica"])
def test_a_lost_write_does_not_run_again_after_a_merge(source: str) -> None:
    cluster = SimulatedCluster(3)
    slot, ring = slot_of(cluster.key_of(3)), cluster.node(1).sharding.ring
    lost: Any = SimpleNamespace(node_id=3, version=ring.view.version, number=1)
    cluster.kill(3)
    cluster.wait(lambda: ring.view.primaries[slot] != 3)
    cluster.run(2.0)
    successor = ring.view.primaries[slot]
    other, replication = 3 - successor, cluster.node(successor).sharding.replication
    assert replication.lost_writes.may_run_again(other, lost) is True
    if source == "the failed node":
        replication.gate.on_merge()
    else:
        replication.inbound.outside_unit(other)
    assert replication.lost_writes.may_run_again(other, lost) is False
