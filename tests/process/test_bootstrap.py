"""Real nodes with identical settings form one cluster, and recover it from one survivor."""

import json
import shutil
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest
import redis
from click.testing import CliRunner

from hypercache.cli import main
from tests.conftest import NodeProcess, free_port, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]


class IdenticalNodes:
    """Starts three nodes that differ only in their ports and directories."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory = directory
        self._stack = stack
        self._ports = [free_port() for _ in range(3)]
        assert CliRunner().invoke(main, ["keygen", str(directory / "keys")]).exit_code == 0

    def start(self, number: int) -> NodeProcess:
        settings = [
            "cluster.bootstrap_expect=3",
            f"cluster.join={','.join(f'localhost:{port}' for port in self._ports)}",
            "security.auth=hmac",
            f"security.key_file={self._directory / 'keys'}",
            "persistence.mode=log",
        ]
        options = ["--resp", "0", "--admin", "0", "--listen", str(self._ports[number])]
        node = NodeProcess(self._directory / str(number), *options, *(part for each in settings for part in ("--set", each)))
        self._stack.callback(node.kill)
        return node


@pytest.fixture
def identical(tmp_path: Path) -> Iterator[IdenticalNodes]:
    with ExitStack() as stack:
        yield IdenticalNodes(tmp_path, stack)


def client(node: NodeProcess) -> redis.Redis:
    return redis.Redis(port=node.wait_ready().resp_port, protocol=2)


def wait_for_voters(nodes: list[NodeProcess]) -> None:
    """Wait until each node knows these and no other members, all of which vote and hold slots."""

    def is_complete(node: NodeProcess) -> bool:
        try:
            rows = client(node).execute_command("HYPERCACHE.NODE", "LIST")
        except redis.exceptions.ClusterDownError:
            return False
        members = [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]
        return len(members) == len(nodes) and all(each[b"slots"] and each[b"role"] not in (b"learner", b"none") for each in members)

    wait_until(lambda: all(map(is_complete, nodes)))


def test_identical_nodes_form_a_cluster_that_a_wiped_founder_joins(identical: IdenticalNodes) -> None:
    nodes = [identical.start(0), identical.start(1)]
    assert client(nodes[0]).info()["hypercache_cluster_id"] == 0
    assert "waiting to form a cluster: every address in cluster.join must respond" in nodes[0].log.read_text()
    nodes.append(identical.start(2))
    wait_for_voters(nodes)
    (cluster_id,) = {client(node).info()["hypercache_cluster_id"] for node in nodes}
    (founder,) = (node for node in nodes if "] founded cluster" in node.log.read_text())
    assert client(founder).execute_command("HYPERCACHE.STORE", "CREATE", "accounts", "LEVEL", "raft") == b"OK"
    founder.terminate()
    shutil.rmtree(founder.directory / "data")
    founder.start()
    wait_until(lambda: f"joined cluster {cluster_id} " in founder.log.read_text())
    assert not any("Traceback" in node.log.read_text() for node in nodes)


def test_recovered_node_keeps_all_levels_and_refuses_the_former_majority(identical: IdenticalNodes) -> None:
    def store(node: NodeProcess, level: str) -> redis.Redis:
        connection = redis.Redis(port=node.wait_ready().resp_port, protocol=2, single_connection_client=True)
        connection.execute_command("SELECT", f"{level}-store")
        return connection

    def has_value(node: NodeProcess, level: str, value: bytes) -> bool:
        try:
            return store(node, level).get("key") == value
        except redis.ResponseError, redis.ConnectionError, redis.exceptions.ClusterError:
            return False

    levels = ("async", "quorum", "raft")
    survivor, *former = nodes = [identical.start(number) for number in range(3)]
    wait_for_voters(nodes)
    for level in levels:
        client(survivor).execute_command("HYPERCACHE.STORE", "CREATE", f"{level}-store", "LEVEL", level)
        assert store(survivor, level).set("key", "kept")
    wait_until(lambda: all(has_value(survivor, level, b"kept") for level in levels))
    survivor.terminate()
    assert store(former[0], "async").set("key", "of the former majority")
    done = CliRunner().invoke(main, ["recover", "--data-dir", str(survivor.directory / "data"), "--yes", "--json"])
    assert json.loads(done.stdout)["raft_keys"] == {"raft-store": 1}
    survivor.start()
    wait_until(lambda: "two clusters" in survivor.log.read_text())
    wait_until(lambda: all(has_value(survivor, level, b"kept") for level in levels))
    for node in former:
        node.kill()
        shutil.rmtree(node.directory / "data")
        node.start()
    wait_for_voters(nodes)
    wait_until(lambda: all(has_value(former[1], level, b"kept") for level in levels))
    assert all(store(former[0], level).set("key", "new") for level in levels)
    assert not any("Traceback" in node.log.read_text() for node in nodes)
