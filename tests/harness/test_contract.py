"""Both implementations of `Cluster` behave alike."""

from typing import TYPE_CHECKING

import hiredis
import pytest

from tests.harness.processes import ProcessCluster
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.harness.cluster import Cluster


@pytest.fixture(params=["simulated", pytest.param("processes", marks=[pytest.mark.process, pytest.mark.trial])])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    if request.param == "simulated":
        yield SimulatedCluster(3)
        return
    with ProcessCluster(tmp_path, relayed=True) as cluster:
        cluster.form()
        cluster.wait_ready(1, 2, 3)
        yield cluster


def links(cluster: Cluster, *numbers: int) -> list[int]:
    """Return how many members each node has a link to."""
    return [int(cluster.ask(each, "INFO", "replication").split(b"linked_members:")[1].split()[0]) for each in numbers]


def test_a_client_keeps_its_connection_and_returns_error_replies(cluster: Cluster) -> None:
    client = cluster.client(1)
    assert [client.ask(*each) for each in (["MULTI"], ["INCRBY", b"\xff", 7], ["EXEC"])] == [b"OK", b"QUEUED", [7]]
    assert cluster.ask(2, "MGET", b"\xff", "missing") == [b"7", None]
    assert isinstance(client.ask("EXEC"), hiredis.ReplyError)


def test_a_node_returns_after_a_stop_and_after_a_kill(cluster: Cluster) -> None:
    assert cluster.ask(3, "SET", "k", "v") == b"OK"
    for end in (cluster.stop, cluster.kill):
        end(3)
        assert not cluster.is_ready(3)
        cluster.wait(lambda: links(cluster, 1, 2) == [1, 1])
        cluster.start(3)
        cluster.wait_ready(3)
        assert cluster.ask(3, "GET", "k") == b"v"


@pytest.mark.medium
def test_a_partition_and_a_pause_cut_a_node_off_until_they_end(cluster: Cluster) -> None:
    cluster.partition([3], [1, 2])
    cluster.wait(lambda: links(cluster, 1, 2, 3) == [1, 1, 0])
    cluster.heal()
    cluster.wait(lambda: links(cluster, 1, 2, 3) == [2, 2, 2])
    cluster.pause(3)
    cluster.wait(lambda: links(cluster, 1, 2) == [1, 1])
    cluster.resume(3)
    cluster.wait(lambda: links(cluster, 1, 2, 3) == [2, 2, 2])
