"""Tombstones stay while a member's snapshot has their keys (consistency.md, rule 11)."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from tests.harness.simulated import SimulatedCluster

pytestmark = [pytest.mark.few_slots, pytest.mark.slow]


@pytest.mark.parametrize("end", ["snapshot", "tombstone_ttl"])
def test_a_tombstone_stays_until_the_next_snapshot_or_its_ttl(end: str) -> None:
    cluster = SimulatedCluster(3, "replication.tombstone_ttl=150")
    host, persistence = cluster.world.hosts[2], cluster.node(2).parts.data.persistence

    def tombstones() -> int:
        return sum(cluster.node(number).keyspace.stores["default"].tombstones for number in cluster.running())

    assert cluster.ask(1, "SET", "key", "value") == b"OK"
    with patch.object(persistence, "unsaved_since", return_value=int(host.wall() * 1000)) as unsaved_since:
        assert cluster.ask(1, "DEL", "key") == 1
        cluster.run(89.0)
        assert tombstones() == 3
        if end == "snapshot":
            unsaved_since.return_value = 0
        cluster.wait(lambda: not tombstones(), seconds=30 if end == "snapshot" else 100, step=1.0)
