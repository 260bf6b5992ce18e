"""A removed member follows the advice in its log, and returns with an empty data directory."""

from __future__ import annotations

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
