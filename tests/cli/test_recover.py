"""``hypercache recover`` on the directories of in-process nodes."""

import json
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner, Result

from hypercache.admin.health import assess
from hypercache.cli import main
from hypercache.cluster.nodes.history import History
from hypercache.cluster_state.commands import CreateStore

if TYPE_CHECKING:
    from pathlib import Path

    from tests.cluster.network import Network
    from tests.cluster.nodes import Node


def recover(directory: Path, *options: str) -> Result:
    return CliRunner().invoke(main, ["recover", "--data-dir", str(directory), *options])


def start(net: Network, number: int) -> Node:
    return net.node(number, join=(f"10.0.0.{1 if number > 1 else 2}:7379",), node_id=number)


def stopped_cluster(net: Network) -> None:
    nodes = [net.node(1, node_id=1), start(net, 2), start(net, 3)]
    net.until(lambda: all(len(node.cluster_state.voters) == 3 for node in nodes))
    assert nodes[0].propose(CreateStore("accounts", "raft")).ok
    net.close()


@pytest.mark.medium
@pytest.mark.parametrize("has_history", [True, False])
def test_survivor_leads_and_the_former_majority_stays_out(net: Network, monkeypatch: pytest.MonkeyPatch, has_history: bool) -> None:
    if not has_history:
        # As in a cluster that an earlier release has founded.
        monkeypatch.setattr(History, "differs_from", lambda *_: False)
    stopped_cluster(net)
    report = json.loads(recover(net.directory / "node1", "--yes", "--json").stdout)
    assert (report["recovered"], report["raft_keys"]) == (True, {"accounts": 0})
    assert [each["name"] for each in report["removes"]] == ["n2", "n3"]
    former = [start(net, 2), start(net, 3)]
    net.until(lambda: any(node.leads for node in former))
    assert former[0].propose(CreateStore("stale", "raft")).ok
    survivor, new = start(net, 1), start(net, 4)
    net.until(lambda: new.cluster_state.voters == (1, 4))
    net.run(2)
    assert survivor.linked() == {4}
    assert not survivor.left
    assert new.propose(CreateStore("orders", "raft")).ok
    assert (set(new.cluster_state.members), set(new.cluster_state.stores)) == ({1, 4}, {"accounts", "orders"})


@pytest.mark.medium
def test_former_member_is_told_to_join_the_survivor(net: Network) -> None:
    def advice() -> list[str]:
        status = former.control.status()
        members = [{**each, "report": None, "report_error": "", "lag_seconds": 0} for each in status["members"]]
        return [reason["advice"] for reason in assess({**status, "members": members})["reasons"]]

    stopped_cluster(net)
    former = start(net, 2)
    net.until(lambda: "run hypercache recover" in str(advice()))
    recover(net.directory / "node1", "--yes")
    start(net, 1)
    net.until(lambda: advice() == ["stop this node, move its data directory away, and join n1"])


@pytest.mark.medium
def test_nothing_changes_without_confirmation(net: Network) -> None:
    stopped_cluster(net)
    directory = net.directory / "node1"
    identity = (directory / "identity.json").read_bytes()
    refused = recover(directory)
    assert refused.exit_code == 1
    assert "may be lost" in refused.stdout
    assert "pass --yes" in refused.stderr
    for _ in range(2):
        report = json.loads(recover(directory, "--dry-run", "--yes", "--json").stdout)
        assert (report["recovered"], len(report["removes"])) == (False, 2)
    assert (directory / "identity.json").read_bytes() == identity


def test_unsuitable_directories_are_refused(net: Network) -> None:
    assert "has no identity.json" in recover(net.directory, "--yes").stderr
    node = start(net, 2)
    assert "stop that node first" in recover(net.directory / "node2", "--yes").stderr
    node.kill()
    assert "has no Raft log" in recover(net.directory / "node2", "--yes").stderr


def test_a_running_and_a_stopped_survivor_exclude_each_other(tmp_path: Path) -> None:
    assert "either --url or --data-dir" in recover(tmp_path, "--url", "redis://127.0.0.1:1").stderr
    assert "give --url for a running node" in recover(tmp_path / "missing").stderr
