"""A collection of 100 MB passes through backup and restore on three nodes, at every level."""

import pytest

from tests.process.conftest import cluster  # noqa: F401 - a fixture
from tests.process.test_second_faults import start_three
from tests.transfer.data import connect, hypercache

pytestmark = [pytest.mark.process, pytest.mark.trial]


@pytest.mark.parametrize("level", ["async", "quorum", "raft"])
def test_a_list_of_100_mb_is_restored_through_a_proxy(cluster, tmp_path, level):  # noqa: F811
    nodes = start_three(cluster, "resp.stores=")
    port = cluster.add("resp.stores=", role="proxy").resp_port
    connect(port).execute_command("HYPERCACHE.STORE", "CREATE", "large", "LEVEL", level)
    run = connect(port, "large").execute_command
    batches = {first: [b"%010000d" % i for i in range(first, first + 100)] for first in range(0, 10_000, 100)}
    for batch in batches.values():
        run("RPUSH", "list", *batch)
    hypercache(port, "backup", tmp_path / "backup")
    assert run("DEL", "list") == 1
    assert hypercache(port, "restore", "--store", "large", tmp_path / "backup")["keys"] == 1
    run = connect(nodes[1].resp_port, "large").execute_command
    assert (run("DBSIZE"), run("LLEN", "list")) == (1, 10_000)
    for first, batch in batches.items():
        assert run("LRANGE", "list", first, first + 99) == batch
