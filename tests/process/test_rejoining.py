"""A removed member follows the advice in its log, and returns with an empty data directory."""

import shutil
from typing import TYPE_CHECKING

import pytest

from tests.conftest import PATIENCE_SECONDS, wait_until

if TYPE_CHECKING:
    from tests.harness.processes import ProcessCluster

pytestmark = [pytest.mark.process, pytest.mark.trial]


@pytest.mark.parametrize("role", ["node", "proxy"])
def test_removed_member_rejoins_with_its_fixed_id(cluster: ProcessCluster, role: str) -> None:
    first, _ = cluster.add("persistence.mode=log"), cluster.add("persistence.mode=log")
    member, keys = cluster.add(role=role), [f"key:{number}" for number in range(50)]
    first.client().mset(dict.fromkeys(keys, "value"))
    first.client().execute_command("HYPERCACHE.NODE", "REMOVE", member.number)
    assert member.process.wait(PATIENCE_SECONDS) == 0
    wait_until(lambda: len(first.page("/status")["members"]) == 2, what="the removal")
    shutil.rmtree(member.directory / "data")
    # The second start replays the same log.
    for _ in range(2):
        cluster.start(member.number)
        cluster.wait_ready(member.number)
        if role == "node":
            wait_until(lambda: len(member.page("/status")["voters"]) == 3, what="three voters")
        assert member.client().mget(keys) == [b"value"] * len(keys)
        assert member.is_alive
        member.terminate()


@pytest.mark.parametrize("role", ["node", "proxy", "storage"])
def test_removed_member_fails_to_start_with_its_old_directory(cluster: ProcessCluster, role: str) -> None:
    first, member = cluster.add(), cluster.add(role=role)
    first.client().execute_command("HYPERCACHE.NODE", "REMOVE", member.number)
    assert member.process.wait(PATIENCE_SECONDS) == 0
    member.start()
    assert member.process.wait(PATIENCE_SECONDS) == 1
    assert "this node was removed from the cluster" in member.log.read_text()


@pytest.mark.parametrize("is_alive", [True, False], ids=["removed while running", "removed while down"])
def test_only_a_new_pod_joins_with_the_volume_of_a_removed_member(
    cluster: ProcessCluster, monkeypatch: pytest.MonkeyPatch, is_alive: bool
) -> None:
    monkeypatch.setenv("POD_UID", "first")
    first, _, member = cluster.form("persistence.mode=log", "node.replace_former_self=true")
    first.client().mset({"kept": "value", "deleted": "value"})
    if not is_alive:
        member.terminate()
    first.client().execute_command("HYPERCACHE.NODE", "REMOVE", member.number)
    member.process.wait(PATIENCE_SECONDS)
    wait_until(lambda: len(first.page("/status")["members"]) == 2, what="the removal")
    first.client().delete("deleted")
    for _ in range(2 if is_alive else 0):
        member.start()
        assert member.process.wait(PATIENCE_SECONDS) == 1
        assert "lower replicas, or delete the pod" in member.log.read_text()
    monkeypatch.setenv("POD_UID", "second")
    member.start()
    assert member.process.wait(PATIENCE_SECONDS) == 1
    member.start()
    cluster.wait_ready(member.number)
    assert member.client().mget("kept", "deleted") == [b"value", None]
    (old,) = (member.directory / "data").glob("removed-2*")
    assert {"identity.json", "raft", "stores"} <= {each.name for each in old.iterdir()}
