"""A restart brings back nothing that a replaced copy has dropped, and keeps the older records that it has got instead."""

import random

import pytest

from tests.conftest import seeds
from tests.harness.relocations import DATABASES_COUNT, contents, random_command
from tests.persistence.stores.test_relocations import restarted, started


def floors(node):
    return [node.keyspace.by_index(number).floor for number in range(DATABASES_COUNT)]


def let_the_disk_work(node, rng):
    while rng.random() < 0.5:
        rng.choice((node.journal.work, node.own_journal.work, node.turn, lambda: node.clock.advance(0.1)))()
    if rng.random() < 0.08:
        node.kept.save(lambda _: None, hurried=True)


def write(node, client, rng):
    for _ in range(15):
        client.now_ms = node.now_ms
        client.run(*random_command(rng))
        let_the_disk_work(node, rng)


@pytest.mark.parametrize("seed", seeds(6, 40, pytest.mark.medium))
def test_random_writes_are_rolled_back_on_disk_too(seed):
    rng = random.Random(seed)
    node, client = started()
    node.keyspace.alone = False
    for _ in range(3):
        write(node, client, rng)
        of_primary = list(zip(contents(node.keyspace), floors(node), strict=True))
        write(node, client, rng)
        for number, (records, floor) in enumerate(of_primary):
            store = node.keyspace.by_index(number)
            if store.floor > floor:
                node.changes.reset(store, floor)
            held = [*store.keys(), *dict(store.buried())]
            node.changes.forget_keys(store, [key for key in held if key not in records or store.last_stamp(key) > records[key][2]])
            for key, record in records.items():
                let_the_disk_work(node, rng)
                store.apply_put(key, *record)
        again = restarted(node)
        node.keyspace.advance(now_ms := again.keyspace.now_ms)
        live = [{key: each for key, each in records.items() if not 0 < each[1] <= now_ms} for records, _ in of_primary]
        assert contents(again.keyspace) == contents(node.keyspace) == live
        assert floors(again) == floors(node)


def test_a_received_deletion_is_logged_although_its_tombstone_is_gone():
    node, _ = started()
    node.keyspace.alone = False
    store = node.keyspace.by_index(0)
    store._tombstones.limit = 1
    keys = [b"a", b"b", b"c"]
    for key in keys:
        store.apply_put(key, b"v", 0, store.next_stamp())
    node.changes.schedule_dispatch()
    node.turn()
    for key in keys:
        store.apply_delete(key, store.next_stamp())
    node.changes.schedule_dispatch()
    node.turn()
    assert not list(restarted(node).keyspace.by_index(0).keys())
