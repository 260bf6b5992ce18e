"""Real nodes whose disks have keys that were deleted since: a restart does not bring them back (consistency.md, rule 11)."""

import time

import pytest

from hypercache.limits import TOMBSTONE_SETTLE_SECONDS
from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.process.test_second_faults import KEYS, restart, start_three

pytestmark = [pytest.mark.process, pytest.mark.trial]
QUICK_REPAIR = "replication.repair_interval=1"


def total(nodes: list[Member], counter: str) -> int:
    return sum(node.page("/stats")["stores"]["default"][counter] for node in nodes)


def delete_keys_and_restart(nodes: list[Member], restarted: Member, *, graceful: bool) -> None:
    with nodes[0].client() as client:
        assert client.delete(*KEYS) == len(KEYS)
        assert client.wait(2, int(PATIENCE_SECONDS * 1000)) == 2
    # Outlast the usual life of the tombstones.
    time.sleep(TOMBSTONE_SETTLE_SECONDS + 8)
    restart(restarted, graceful=graceful)
    wait_until(lambda: total(nodes, "keys") == 0, what="nodes without keys")


def test_deleted_keys_do_not_return_from_an_older_snapshot(cluster: ProcessCluster) -> None:
    nodes = start_three(cluster, QUICK_REPAIR, "persistence.mode=snapshot")
    with nodes[1].client() as client:
        client.save()
    delete_keys_and_restart(nodes, nodes[1], graceful=False)


@pytest.mark.parametrize("mode", ["log", "snapshot"])
def test_deleted_keys_do_not_return_from_a_former_holder_of_their_slots(cluster: ProcessCluster, mode: str) -> None:
    settings = (QUICK_REPAIR, f"persistence.mode={mode}")
    nodes = start_three(cluster, *settings)
    with nodes[1].client() as client:
        client.save()
    nodes.append(cluster.add(*settings))
    wait_until(lambda: total(nodes[1:2], "keys") < len(KEYS) and total(nodes, "keys") == 3 * len(KEYS), what="moved slots")
    delete_keys_and_restart(nodes, nodes[1], graceful=mode == "log")
