"""Tombstones last a short time, and comparisons need them only in some stores (consistency.md, rule 11)."""

from unittest.mock import patch

import pytest

from hypercache.cluster_state.commands import MemberLevel
from hypercache.replication.sync.anti_entropy import AntiEntropy
from tests.harness.simulated import SimulatedCluster
from tests.replication.outages import settle
from tests.store.test_backing import Tier

pytestmark = pytest.mark.few_slots

SETTLE_SECONDS = 2.0


class Trio(SimulatedCluster):
    """Three nodes with two keys in an unsharded store."""

    def __init__(self, *settings: str) -> None:
        super().__init__(3, *settings, sharded=False)
        assert self.ask(1, "MSET", "{t}key", "v", "{t}other", "v") == b"OK"
        self.first = self.primary()
        self.last = max({2, 3} - {self.first})

    def store(self, number, name="default"):
        return self.node(number).keyspace.stores[name]

    def tombstones(self, name="default"):
        return [self.store(number, name).tombstones for number in self.running()]

    def delete(self):
        assert self.ask(self.first, "DEL", "{t}key") == 1

    def step_down(self):
        """Keep the last node out of sync until the returned patch is stopped."""
        kept_out = patch.object(self.node(self.last).sharding, "is_in_sync", bool)
        kept_out.start()
        self.world.log.append(MemberLevel(self.last, 1, level=False))
        self.run(0.5)
        return kept_out

    def catch_up(self):
        self.step_down().stop()
        settle(self)


@pytest.fixture
def short_lived(monkeypatch):
    monkeypatch.setattr("hypercache.replication.sync.retention.TOMBSTONE_SETTLE_SECONDS", SETTLE_SECONDS)


def test_no_tombstone_waits_for_a_node_that_is_down(short_lived):
    trio = Trio()
    trio.kill(trio.last, durable=True)
    trio.delete()
    trio.run(SETTLE_SECONDS / 2)
    assert trio.tombstones() == [1, 1]
    trio.run(SETTLE_SECONDS)
    assert trio.tombstones() == [0, 0]
    trio.start(trio.last)
    settle(trio)
    assert trio.counts() == [1, 1, 1]


def test_a_node_that_is_not_in_sync_keeps_its_tombstones(short_lived):
    trio = Trio()
    kept_out = trio.step_down()
    trio.delete()
    trio.run(2 * SETTLE_SECONDS)
    assert (sum(trio.tombstones()), trio.store(trio.last).tombstones) == (1, 1)
    kept_out.stop()
    trio.wait(lambda: not any(trio.tombstones()), step=0.1)


def test_tombstones_stay_below_feature_level_8(short_lived):
    trio = Trio("cluster.max_feature_level=7")
    trio.delete()
    trio.run(2 * SETTLE_SECONDS)
    assert trio.tombstones() == [1, 1, 1]


def test_a_store_with_a_resolver_keeps_them_as_long_as_its_vectors(short_lived):
    trio = Trio(f"replication.tombstone_ttl={3 * SETTLE_SECONDS}")
    assert trio.ask(1, "HYPERCACHE.STORE", "CREATE", "versioned", "CONFLICT", "version-vector") == b"OK"
    client = trio.client(1, "versioned")
    assert (client.ask("SET", "key", "v"), client.ask("DEL", "key")) == (b"OK", 1)
    trio.run(2 * SETTLE_SECONDS)
    assert trio.tombstones("versioned") == [1, 1, 1]
    trio.run(2 * SETTLE_SECONDS)
    assert trio.tombstones("versioned") == [0, 0, 0]


def test_replicas_keep_them_until_the_storage_tier_has_the_deletion_from_the_primary(short_lived):
    trio = Trio("replication.repair_interval=1")
    trio.delete()
    stored = dict.fromkeys(trio.running(), 1 << 127) | {trio.first: trio.store(trio.first).tombstone(b"{t}key") - 1}
    for number in trio.running():
        trio.store(number).backing = Tier()
        trio.node(number).sharding.replication.retention.stored_until = lambda store, number=number: stored[number]
    trio.run(2 * SETTLE_SECONDS)
    assert trio.tombstones() == [1, 1, 1]
    stored[trio.first] += 1
    trio.wait(lambda: not any(trio.tombstones()), 3.0, step=0.1)


def test_a_deletion_from_before_the_start_gets_the_whole_limit_to_reach_the_storage_tier():
    trio = Trio("replication.tombstone_ttl=10")
    store = trio.store(trio.first)
    store.backing = Tier()
    store.apply_delete(b"{t}old", store.stamp - (3_600_000 << 80))
    trio.run(3)
    assert store.tombstones == 1
    trio.wait(lambda: not store.tombstones, 15.0, step=0.1)


@pytest.mark.parametrize("is_needed", [False, True])
def test_a_slot_with_equal_records_is_pulled_only_if_the_store_needs_its_tombstones(is_needed):
    trio = Trio()
    trio.delete()
    trio.store(trio.first).pin_tombstones(is_pinned=is_needed)
    with patch.object(AntiEntropy, "serve_pull", autospec=True, side_effect=AntiEntropy.serve_pull) as serve_pull:
        trio.catch_up()
    assert serve_pull.called == is_needed


def test_a_stale_tombstone_in_an_equal_slot_does_not_keep_out_a_later_write():
    trio = Trio()
    store = trio.store(trio.last)
    store.apply_delete(b"{t}new", store.next_stamp() + (30_000 << 80))
    trio.catch_up()
    assert trio.ask(trio.first, "SET", "{t}new", "v") == b"OK"
    assert trio.counts() == [3, 3, 3]


@pytest.mark.parametrize("place", ["memory", "log", "recent removals"])
def test_a_stale_deletion_is_forgotten_before_the_older_record_arrives(place):
    trio = Trio()
    store, changes = trio.store(trio.last), trio.node(trio.last).sharding.replication.changes
    stamp = store.next_stamp()
    store.apply_delete(b"{t}key", stamp)
    if place != "memory":
        store._tombstones.collect(stamp, bool)
    if place == "recent removals":
        store._tombstones.latest_dropped = 0
        store._tombstones.begin_removals(stamp)
        store._tombstones.add_removal(b"{t}key", stamp)
    with patch.object(changes, "forget_keys", wraps=changes.forget_keys) as forget_keys:
        trio.catch_up()
    assert ([each.args[1] for each in forget_keys.call_args_list], trio.counts()) == ([[b"{t}key"]], [2, 2, 2])


def test_a_copy_without_the_tombstones_cannot_confirm_that_a_watched_key_has_stayed_missing():
    trio = Trio()
    source, copy = trio.store(trio.first), trio.store(trio.last)
    mark = source.mark(b"{t}new")
    assert (trio.ask(trio.first, "SET", "{t}new", "v"), trio.ask(trio.first, "DEL", "{t}new")) == (b"OK", 1)
    trio.catch_up()
    assert (copy.tombstone(b"{t}new"), copy.is_unchanged(b"{t}new", mark)) == (0, False)
    assert copy.is_unchanged(b"{t}new", source.mark(b"{t}new"))
