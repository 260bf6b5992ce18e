"""A backup's snapshot keeps its instant, whatever happens to the store while it is read."""

from functools import partial
from itertools import count

import pytest
from twisted.internet.task import Clock

from hypercache.errors import CommandError
from hypercache.resp._limits import BACKUP_LEASE_SECONDS, BACKUPS_MAX_COUNT
from hypercache.resp.snapshots import Pages, Snapshots
from hypercache.slots import SLOTS, slot_of
from hypercache.store._relocation import Swap
from hypercache.store.table import ORIGIN_MASK
from hypercache.transfer.rdb_file import parse_entries
from hypercache.values import rdb
from hypercache.values.sets import Set
from hypercache.values.tags import Tagged, pack_tags
from tests.harness.simulated import SimulatedCluster
from tests.store.stores import NOW, make

ALL = b"\1" * SLOTS
MEMBERS = [b"%d" % i for i in range(200)]


def filled():
    store = make()
    for i in range(600):
        store.put(b"%d" % i, b"v" if i % 50 else Set(MEMBERS), NOW + 1 + i % 2)
    store.put(b"tagged", Tagged(b"v", pack_tags([b"tag"])))
    return store


def saved(snapshot, *pages):
    while not snapshot.is_finished:
        pages += (snapshot.read(100),)
    keys = list(parse_entries(b"", [data for _, data in pages if data]))
    assert max(len(data) for _, data in pages) <= 100
    assert sum(count for count, _ in pages) == len(keys)
    return sorted((key.name, key.deadline, sorted(rdb.restore(key.dump())), list(key.tags)) for key in keys)


@pytest.mark.parametrize("events", ["", "flush", "save", "swap", "save swap"])
def test_snapshot_does_not_see_later_changes(events):
    store, other = filled(), make()
    expected = saved(store.open_snapshot(ALL, NOW))
    assert (len(expected), expected[-1][3]) == (601, [b"tag"])
    snapshot = store.open_snapshot(ALL, NOW)
    first = snapshot.read(100)
    if "save" in events:
        assert type(store.freeze()).__name__ != "EagerSnapshot"
    if "swap" in events:
        store.exchange(other)
        store = other
    for i in range(900):
        value = store.own(b"%d" % i)
        if value is None or value == b"v":
            store.put(b"%d" % i, b"new")
        else:
            value.put(b"new")
            store.replace(b"%d" % i, value)
    if "flush" in events:
        store.flush()
    assert saved(snapshot, first) == expected


def test_snapshot_has_only_live_keys_of_its_slots():
    owned = bytes(slot % 2 for slot in range(SLOTS))
    live = [b"tagged", *(b"%d" % i for i in range(1, 600, 2))]
    assert {key for key, *_ in saved(filled().open_snapshot(owned, NOW + 1))} == {key for key in live if slot_of(key) % 2}


def test_only_other_snapshots_count_as_a_save():
    store = filled()
    held = [store.open_snapshot(ALL, NOW), store.open_snapshot(ALL, NOW)]
    assert not store.is_being_saved()
    held.append(store.freeze())
    assert store.is_being_saved()


def test_only_the_latest_page_can_be_read_again():
    pages = Pages(filled(), None, NOW)
    assert pages.covers(ALL)
    assert not pages.covers(b"\0" + ALL[1:])
    assert pages.reply(0, 50) == pages.reply(0, 50) != pages.reply(1, 50)
    assert not pages.covers(ALL)
    for number in (0, 3):
        with pytest.raises(CommandError, match="NOSNAPSHOT"):
            pages.reply(number, 50)


def test_snapshots_are_limited_and_expire_unless_renewed():
    store, clock = filled(), Clock()
    snapshots = Snapshots(clock)
    for i in range(BACKUPS_MAX_COUNT):
        snapshots.lease(b"%d" % i).stores["default"] = Pages(store, None, NOW)
    with pytest.raises(CommandError, match="already running"):
        snapshots.lease(b"another")
    clock.advance(BACKUP_LEASE_SECONDS - 1)
    snapshots.renew(b"0")
    clock.advance(1)
    assert len(store.open_snapshots()) == 1
    snapshots.release(b"0")
    assert (store.table.copies, clock.getDelayedCalls()) == (0, [])


@pytest.mark.parametrize("tick", [0.001, 1.0])
def test_page_ends_with_its_time_slice_but_always_makes_progress(tick):
    store, ticks = make(), count()
    for i in range(100):
        store.put(b"%d" % i, Tagged(b"v", pack_tags([b"tag"])))
    snapshot, counts = store.open_snapshot(ALL, NOW), []
    for _ in range(200):
        counts.append(snapshot.read(1 << 20, lambda: next(ticks) * tick)[0])
    assert snapshot.is_finished
    assert sum(counts) == 100
    assert max(counts) <= 10


def test_second_backup_is_refused_until_the_first_is_scanned_in_the_background():
    cluster = SimulatedCluster(1)
    cluster.ask(1, "MSET", *range(20_000))
    first, second = cluster.client(1), cluster.client(1)
    assert first.ask("HYPERCACHE.SNAPSHOT", "OPEN") == b"OK"
    assert "SAVING" in str(second.ask("HYPERCACHE.SNAPSHOT", "OPEN"))
    cluster.ask(1, "MSET", *range(1, 2001))
    cluster.run(0.1)
    assert second.ask("HYPERCACHE.SNAPSHOT", "OPEN") == b"OK"
    for client, count_ in ((first, 10_000), (second, 11_000)):
        assert sum(page[0] for page in iter(partial(client.ask, "HYPERCACHE.SNAPSHOT", "READ"), None)) == count_


def test_swap_neither_reads_nor_copies_the_records_of_a_backup():
    store, other = filled(), make()
    expected = saved(store.open_snapshot(ALL, NOW))
    snapshot, address = store.open_snapshot(ALL, NOW), store.table.address_of(b"1")
    Swap((store, other), store.next_stamp() | ORIGIN_MASK).run()
    assert (other.table.address_of(b"1"), len(snapshot._encoded)) == (address, 0)
    assert (store.open_snapshots(), other.open_snapshots()) == ([], [snapshot])
    assert not (store.is_being_saved() or other.is_being_saved())
    assert type(other.freeze()).__name__ != "EagerSnapshot"
    assert saved(snapshot) == expected


def test_snapshot_for_an_external_replica_keeps_its_stamps_after_a_swap():
    store, stamps = make(), []
    store.put(b"k", Tagged(b"v", pack_tags([b"tag"])))
    snapshot, stamp = store.open_snapshot(ALL, NOW, lambda row: stamps.append(row[3]) or b""), store.stamp
    Swap((store, make()), store.next_stamp() | ORIGIN_MASK).run()
    snapshot.read(100)
    assert stamps == [stamp]


@pytest.mark.parametrize("has_tags", [False, True])
def test_partly_read_snapshot_keeps_its_stamps_after_a_swap(has_tags):
    store, other = filled() if has_tags else make(), make()
    for i in range(600):
        store.put(b"%d" % i, b"v" if i % 50 else Set(MEMBERS), i % 2 * (NOW + 1))
    expected = {key: store.table.stamp_of(key) for key in store.keys()}  # noqa: SIM118
    frozen = store.freeze()
    rows = frozen.take(300)
    store.put(b"new", b"v")
    size, swap = store.table.used_bytes, Swap((store, other), store.next_stamp() | ORIGIN_MASK)
    swap.run()
    assert other.table.used_bytes == size
    assert all(other.table.stamp_of(key) == swap.restamped(stamp) for key, stamp in expected.items())
    assert sorted((row[0], row[3]) for row in rows + frozen.take(1000)) == sorted(expected.items())
    del frozen
    assert len(list(other.freeze().records())) == len(expected) + 1
    assert len(other.get(b"50")) == len(MEMBERS)


@pytest.mark.parametrize("is_backup", [False, True])
def test_flushed_records_that_a_snapshot_reads_are_accounted_for_after_a_swap(is_backup):
    store, other = filled(), make()
    snapshot = store.open_snapshot(ALL, NOW) if is_backup else store.freeze()
    store.flush()
    for is_read in (False, True):
        if is_read:
            Swap((store, other), store.next_stamp() | ORIGIN_MASK).run()
            assert saved(snapshot) if is_backup else list(snapshot.records())
            del snapshot
        while store.table.release(1000) or other.table.release(1000):
            pass
    assert [(each.used_bytes(), each.table.copies) for each in (store, other)] == [(make().used_bytes(), 0)] * 2
