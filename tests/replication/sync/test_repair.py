"""The background repair during changes of the ring."""

from math import inf
from unittest.mock import patch

import pytest

from hypercache.slots import SLOTS
from tests.harness.simulated import KEYS, SimulatedCluster


@pytest.mark.medium
def test_round_of_a_former_ring_copies_nothing_to_the_former_replicas():
    cluster = SimulatedCluster(5, "replication.repair_interval=4")
    cluster.set_sharding("off")
    cluster.fill()
    for _ in range(16):
        cluster.run(0.25)
        assert cluster.counts() == [0, 0, len(KEYS), len(KEYS), len(KEYS)]


def test_former_slot_is_kept_if_its_primary_did_not_hold_it_during_the_sync():
    cluster = SimulatedCluster(2, "replication.replicas=1", "replication.repair_interval=1")
    key, replication = cluster.key_of(2), cluster.node(1).sharding.replication
    with patch.object(replication.anti_entropy, "held_by", lambda *arguments: []):
        store = cluster.node(1).keyspace.stores["default"]
        store.put(key, b"only copy")
        store.dirty.clear()
        cluster.run(3.0)
        assert (cluster.counts(), replication.repair.dropped) == ([0, 1], 0)
    cluster.run(3.0)
    assert (cluster.ask(2, "GET", key), replication.repair.dropped) == (b"only copy", 1)


def test_node_gets_no_records_of_a_former_slot_that_would_tear_its_other_slots():
    cluster = SimulatedCluster(2, "replication.replicas=1", "replication.repair_interval=1")
    key, replication = cluster.key_of(2), cluster.node(1).sharding.replication
    store = cluster.node(1).keyspace.stores["default"]
    store.put(key, b"old")
    store.dirty.clear()
    cluster.run(0.01)
    cluster.ask(2, "SET", key, "new")
    cluster.wait(lambda: replication.repair.dropped)
    assert (cluster.counts(), cluster.ask(1, "GET", key), replication.anti_entropy.records) == ([0, 1], b"new", 0)


def repair_of_many_stores():
    """Return the repair of a primary of several stores, once it has planned a round."""
    cluster = SimulatedCluster(2, "cluster.sharding=off", "resp.databases=9", "replication.repair_interval=1")
    for index in range(9):
        assert cluster.client(1, index).ask("SET", "key", 1) == b"OK"
    repairs = [cluster.node(number).sharding.replication.repair for number in (1, 2)]
    cluster.wait(lambda: any(each._queued > 4 * SLOTS for each in repairs))
    repair = max(repairs, key=lambda each: each._queued)
    cluster.wait(lambda: repair._planning is None)
    return repair


@pytest.mark.parametrize(("is_idle", "slots"), [(True, SLOTS), (False, SLOTS // 4)])
def test_slice_of_an_overdue_round_is_limited(monkeypatch, is_idle, slots):
    monkeypatch.setattr("hypercache.replication.sync.repair.REPAIR_JOINT_SLOTS_COUNT", SLOTS // 16)
    repair = repair_of_many_stores()
    repair._rest.is_on = is_idle
    repair._began, queued = repair._began - 1, repair._queued
    assert repair._do_some()
    assert queued - repair._queued == slots


def test_mismatch_does_not_make_equal_slots_settle_one_by_one():
    cluster = SimulatedCluster(2, "cluster.sharding=on", "replication.repair_interval=1")
    cluster.fill()
    cluster.run(2.0)
    sharding = cluster.node(1).sharding
    repair, slot = sharding.replication.repair, sharding.ring.view.owned.index(1)
    repair._mismatches = {(2, "other", 0): (inf, 0, 1), (2, "default", slot): (inf, 0, 1)}
    repair._settled["default"].clear()
    with patch.object(repair, "_seen_in_sync") as one_by_one:
        cluster.run(2.0)
    assert not one_by_one.called
    assert slot in repair._settled["default"]
    assert list(repair._mismatches) == [(2, "other", 0)]


def test_round_plans_few_stores_per_slice():
    repair = repair_of_many_stores()
    repair._chunks.clear()
    repair._began, repair._queued = -inf, 0
    assert repair._do_some()
    assert repair._planning is not None
    assert 0 < repair._queued <= 4 * SLOTS
