"""A worker waits at a real node that freezes and is then killed."""

from typing import TYPE_CHECKING

import pytest

from tests.conftest import wait_until

if TYPE_CHECKING:
    from tests.harness.processes import ProcessCluster

pytestmark = [pytest.mark.process, pytest.mark.trial]


def test_a_job_that_is_pushed_while_the_node_of_its_worker_is_frozen_stays(cluster: ProcessCluster) -> None:
    nodes = cluster.form()
    nodes[0].client().execute_command("HYPERCACHE.STORE", "SET", "default", "SHARDING", "off")
    # Only the primary runs the command, and so counts the miss.
    nodes[0].client().get("jobs")
    primary, frozen, _ = sorted(nodes, key=lambda node: -node.client().info("stats")["keyspace_misses"])
    producer, worker = primary.client(), cluster.client(frozen.number)
    worker.send("BLPOP", "jobs", 0)
    wait_until(lambda: primary.client().info("clients")["total_blocking_keys"], what="the subscription")
    cluster.pause(frozen.number)
    assert producer.rpush("jobs", "job") == 1
    cluster.kill(frozen.number)
    assert producer.lrange("jobs", 0, -1) == [b"job"]
