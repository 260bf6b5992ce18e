"""Tombstones stay while a member that is down, or its snapshot, may have their keys (consistency.md, rule 11)."""

from unittest.mock import patch

import pytest

from hypercache.changes.stamps import make_stamp
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster

pytestmark = [pytest.mark.few_slots, pytest.mark.slow]

KEYS = [b"key:%d" % number for number in range(200)]
SETTLE_SECONDS = 6.0


class Deleting(SimulatedCluster):
    """Five nodes with two copies of `KEYS`. They collect tombstones within seconds."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *settings: str) -> None:
        module = "hypercache.replication.sync.deletion_horizon"
        monkeypatch.setattr(f"{module}._SETTLE_MS", int(SETTLE_SECONDS * 1000))
        monkeypatch.setattr(f"{module}.TOMBSTONE_SETTLE_SECONDS", SETTLE_SECONDS)
        monkeypatch.setattr(f"{module}.CLOCK_SKEW_MAX_SECONDS", 1.0)
        settings = ("replication.replicas=2", "replication.repair_interval=2", "raft.out_after=5", *settings)
        super().__init__(5, *settings, vnodes=16)
        self.wait(lambda: not self.state.former_rings, step=0.5)
        assert self.ask(1, "MSET", *(part for key in KEYS for part in (key, "v"))) == b"OK"
        self.run(1.0)

    def held(self, number: int) -> set[bytes]:
        return set(filter(self.node(number).keyspace.stores["default"].contains, KEYS))

    def buried(self) -> set[bytes]:
        return {key for number in self.running() for key, _ in self.node(number).keyspace.stores["default"].buried()}

    def delete_while_out(self, number: int) -> None:
        """Delete all keys once a node has left the ring, and wait until the tombstones may be collected."""
        self.wait(lambda: not self.state.in_ring(number), step=0.5)
        assert self.ask(1, "DEL", *KEYS) == len(KEYS)
        self.run(4 * SETTLE_SECONDS)

    def assert_stays_deleted(self, number: int) -> None:
        """Start a node again, and wait until all tombstones are collected."""
        self.start(number)
        self.wait(lambda: self.state.in_ring(number) and not self.state.former_rings and not self.buried(), 90, step=0.5)
        assert not any(map(self.held, self.running()))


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


def test_a_node_that_is_down_holds_back_only_the_tombstones_of_its_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Deleting(monkeypatch)
    held = cluster.held(5)
    assert 0 < len(held) < len(KEYS)
    cluster.kill(5, durable=True)
    cluster.delete_while_out(5)
    assert cluster.buried() == held
    cluster.assert_stays_deleted(5)


def test_a_deleted_key_stays_deleted_if_its_slot_moves_again_before_the_node_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Deleting(monkeypatch)
    held = cluster.held(5)
    cluster.kill(5, durable=True)
    cluster.wait(lambda: not cluster.state.in_ring(5), step=0.5)
    cluster.world.add(0.0)
    cluster.wait_ready(6)
    assert cluster.ask(1, "HYPERCACHE.NODE", "DRAIN", 4) == b"OK"
    cluster.wait(lambda: not cluster.state.in_ring(4) and len(cluster.state.former_rings) == 1, step=0.5)
    cluster.delete_while_out(5)
    assert cluster.buried() == held
    cluster.assert_stays_deleted(5)


def test_a_deleted_key_stays_deleted_if_the_node_failed_before_it_dropped_the_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Deleting(monkeypatch)
    with patch.object(cluster.node(5).sharding.replication.repair, "_drop_slots"):
        cluster.world.add(0.0)
        cluster.wait_ready(6)
        cluster.run(15.0)
    held, lists = cluster.held(5), cluster.world.table().lists
    assert any(5 not in lists[slot_of(key)] for key in held)
    cluster.kill(5, durable=True)
    cluster.delete_while_out(5)
    assert held <= cluster.buried() < set(KEYS)
    cluster.assert_stays_deleted(5)


def test_a_deleted_key_of_an_unsharded_store_stays_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Deleting(monkeypatch)
    cluster.set_sharding("off")
    cluster.wait(lambda: cluster.state.layout.unsharded and not cluster.state.former_rings, step=0.5)
    number = max(cluster.world.table().lists[0])
    assert cluster.held(number) == set(KEYS)
    cluster.kill(number, durable=True)
    cluster.delete_while_out(number)
    assert cluster.buried() == set(KEYS)
    cluster.assert_stays_deleted(number)


@pytest.mark.parametrize("copy", ["snapshot", "write-behind queue"])
def test_a_dropped_slot_counts_until_the_copies_on_disk_are_later_by_any_clock(copy: str) -> None:
    cluster = SimulatedCluster(2, "replication.replicas=1", "replication.repair_interval=1", vnodes=16)
    cluster.fill()
    assert cluster.ask(1, "HYPERCACHE.NODE", "DRAIN", 2) == b"OK"
    repair = cluster.node(2).sharding.replication.repair
    cluster.wait(lambda: repair.dropped, step=0.1)
    dropped_ms = int(cluster.world.hosts[2].wall() * 1000)
    cluster.wait(lambda: not repair.has_former_slots(0), step=0.5)

    def counts(since_ms: int) -> bool:
        repair.stored_until = lambda store: None if copy == "snapshot" else make_stamp(since_ms, 0)
        return repair.has_former_slots(since_ms if copy == "snapshot" else 0)

    # A copy with a later time precedes the drop if the clock has stepped back.
    assert [counts(dropped_ms + later_ms) for later_ms in (-1000, 30_000, 90_000)] == [True, True, False]
