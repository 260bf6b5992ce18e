"""Persistence of synced epochs together with the records (consistency.md, rule 3)."""

from typing import TYPE_CHECKING

import pytest

from hypercache.replication.quorum.model.views import SlotViews
from hypercache.slots import slot_of
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import StoreNode, copied

if TYPE_CHECKING:
    from hypercache.store import Store

ALWAYS = ("mode=log", "fsync=always", "segment=65536")
EVERYSEC = ("mode=log", "fsync=everysec", "segment=65536")
NAME = "sure"
CREATED = 9


def defined(node: StoreNode, created: int = CREATED) -> Store:
    policy = node.keyspace.policy
    assert node.keyspace.define(NAME, maxmemory=0, policy=policy, ttl_ms=0, level="quorum", created=created)
    store = node.keyspace.stores[NAME]
    assert store.created == created
    return store


def synced(node: StoreNode, created: int = CREATED) -> tuple[Store, SlotViews]:
    """Return a persistent quorum store and its recovered synced epochs."""
    store, views = defined(node, created), SlotViews()
    for slot, level in node.kept.levels.epochs_of(NAME, created).items():
        views.reach(slot, level)
    node.kept.levels.keep(NAME, views)
    return store, views


def found(node: StoreNode, created: int = CREATED) -> dict[int, int]:
    return {slot: level for slot, level in node.kept.levels.epochs_of(NAME, created).items() if level}


def test_synced_epochs_survive_a_crash_with_fsync_always() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    _, views = synced(node)
    views.reach(1, 5)
    views.reach(2, 5)
    node.settle()
    views.reach(2, 8)
    views.discard(1)
    node.settle()
    again = node.again(*ALWAYS, disk=copied(node.disk))
    assert found(again) == {2: 8}
    # They are also recovered from a snapshot and the log after it.
    _, views = synced(again)
    views.reach(3, 8)
    assert again.save() is None
    views.reach(4, 9)
    again.settle()
    third = again.again(*ALWAYS, boot=3, disk=copied(again.disk))
    assert found(third) == {2: 8, 3: 8, 4: 9}
    assert found(third, CREATED + 1) == {}


@pytest.mark.parametrize("ended", [False, True])
def test_synced_epochs_survive_only_a_clean_stop_with_everysec(ended: bool) -> None:
    node = StoreNode(SimulatedDisk(), *EVERYSEC)
    _, views = synced(node)
    views.reach(1, 5)
    node.settle()
    node.pass_time(2)
    if ended:
        node.stop()
    again = node.again(*EVERYSEC, disk=copied(node.disk))
    assert found(again) == ({1: 5} if ended else {})
    assert not again.kept.levels.waits


def test_lost_synced_epochs_do_not_reappear_at_a_later_boot() -> None:
    node = StoreNode(SimulatedDisk(), *EVERYSEC)
    _, views = synced(node)
    views.reach(1, 5)
    node.settle()
    second = node.again(*ALWAYS, disk=copied(node.disk))
    _, views = synced(second)
    views.reach(2, 6)
    second.settle()
    third = second.again(*ALWAYS, boot=3, disk=copied(second.disk))
    assert third.kept.complete
    assert found(third) == {2: 6}


@pytest.mark.slow
def test_synced_epoch_is_never_durable_before_its_records() -> None:
    node = StoreNode(SimulatedDisk(), "mode=log", "fsync=always")
    store, views = synced(node)
    keys = [b"{x}%d" % number for number in range(60)]
    for key in keys:
        store.put(key, bytes(50_000))
    views.reach(slot_of(keys[0]), 5)
    node.turn()
    seen = []
    while node.journal.work():
        node.clock.advance(0)
        again = node.again("mode=log", "fsync=always", disk=copied(node.disk))
        levels, held = found(again), defined(again)
        seen.append((len(held), bool(levels)))
        assert not levels or len(held) == len(keys)
    assert seen == [(len(keys), True)]


def test_ack_waits_for_the_disk_or_fails_if_it_is_full() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *ALWAYS)
    store, _ = synced(node)
    store.put(b"k", b"v")
    told: list[bool] = []
    assert node.kept.levels.wait(told.append)
    node.turn()
    assert told == []
    node.work()
    assert told == [True]
    disk.full = True
    store.put(b"k", b"w")
    assert node.kept.levels.wait(told.append)
    node.settle()
    assert told == [True, False]


def test_store_keeps_its_data_when_an_earlier_definition_is_replayed() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    defined(node, 3).put(b"old", b"1")
    node.settle()
    node.keyspace.drop(NAME, None, created=3)
    defined(node, 7).put(b"new", b"2")
    node.settle()
    for boot in (2, 3):
        node = node.again(*ALWAYS, boot=boot, disk=copied(node.disk))
        assert defined(node, 3).get(b"old") is None
        node.keyspace.drop(NAME, None, created=3)
        store = defined(node, 7)
        assert (store.get(b"old"), store.get(b"new")) == (None, b"2")
        node.settle()


def test_store_recreated_while_the_node_was_down_starts_empty() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    defined(node, 3).put(b"old", b"1")
    node.settle()
    again = node.again(*ALWAYS, disk=copied(node.disk))
    assert defined(again, 7).get(b"old") is None
