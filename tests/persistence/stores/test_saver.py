"""Snapshots of a node's stores: point-in-time, incremental, and replacing the log."""

from itertools import pairwise
from unittest.mock import patch

import pytest

from hypercache.errors import ConfigurationError
from hypercache.persistence.stores._limits import PERSIST_REST_SECONDS
from hypercache.persistence.stores.saver import SavePoint, save_points
from hypercache.persistence.stores.snapshot import frozen_chunks
from hypercache.releases import FEATURE_LEVEL
from hypercache.slots import SLOTS, slot_of
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import StoreNode, copied, log_files, snapshot_files

SNAPSHOT = ("mode=snapshot", "snapshot_after=")
LOG = ("mode=log", "fsync=always", "segment=65536")


def test_snapshot_captures_the_state_at_its_start() -> None:
    node = StoreNode(SimulatedDisk(), *SNAPSHOT)
    for number in range(300):
        node.store.put(b"%d" % number, b"before", node.now_ms + 1_000_000 if number % 3 else 0)
    node.store.delete(b"7")
    node.turn()
    before, tombstone = node.held(), node.store.tombstone(b"7")
    node.kept.save()
    # Change everything before and while the snapshot is written.
    for number in range(0, 300, 2):
        node.store.put(b"%d" % number, b"behind")
    node.store.put(b"7", b"again")
    node.store.set_deadline(b"1", node.now_ms + 5)
    node.store.delete(b"3")
    node.turn()
    node.own_journal.work()
    node.store.flush()
    node.store.put(b"new", b"behind")
    node.settle()
    again = node.again(*SNAPSHOT)
    assert again.held() == before
    assert tombstone
    assert node.kept.stats()["rdb_last_bgsave_status"] == "ok"


def test_tombstones_below_the_floor_are_skipped_in_steps() -> None:
    node = StoreNode(SimulatedDisk(), *SNAPSHOT)
    node.keyspace.alone = False
    for number in range(2560):
        node.store.apply_delete(b"%d" % number, node.store.next_stamp())
    node.store.flush()
    assert not list(node.store.buried())
    assert list(frozen_chunks([node.store], b"", FEATURE_LEVEL)).count(None) >= 10


@pytest.mark.parametrize("ends", [True, False])
def test_a_snapshot_does_not_hold_half_of_a_script(ends: bool) -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    node.store.put(b"before", b"1")
    node.settle()
    before = node.held()
    node.kept.save()
    # The script starts while the log is rotated.
    node.changes.script_suspended = lambda: True
    node.store.put(b"first half", b"1")
    node.pass_time(1)
    node.settle()
    if ends:
        node.store.put(b"second half", b"1")
        node.changes.script_suspended = lambda: False
        node.settle()
    assert node.again(*LOG, disk=copied(node.disk)).held() == (node.held() if ends else before)
    assert node.kept.saving != ends


def test_snapshot_during_a_backup_scans_for_the_backup_in_slices() -> None:
    node = StoreNode(SimulatedDisk(), *SNAPSHOT, tick=0.0005)
    for number in range(5000):
        node.store.put(b"%d" % number, b"x")
    node.turn()
    backup = node.store.open_snapshot(b"\1" * SLOTS, node.now_ms)
    with patch.object(backup, "_scan", wraps=backup._scan) as scan:
        node.kept.save()
        scans = [0, scan.call_count]
        node.store.put(b"later", b"x")
        while node.kept.saving:
            node.clock.advance(PERSIST_REST_SECONDS)
            node.own_journal.work()
            scans.append(scan.call_count)
    assert max(after - before for before, after in pairwise(scans)) < scans[-1] / 3
    assert node.again(*SNAPSHOT).held() == node.held()
    assert backup.read(1 << 20)[0] == 5000


@pytest.mark.medium
def test_snapshot_is_written_in_slices_without_blocking_the_loop() -> None:
    node = StoreNode(SimulatedDisk(), *SNAPSHOT, tick=0.0005)
    for number in range(20_000):
        node.store.put(b"%d" % number, b"x" * 100)
    node.turn()
    node.kept.save()
    turns = 0
    while node.kept.saving:
        node.clock.advance(0.005)
        node.own_journal.work()
        turns += 1
    assert turns > 20
    assert node.again(*SNAPSHOT).held() == node.held()


def test_snapshot_removes_the_earlier_log_and_the_later_log_is_replayed() -> None:
    node = StoreNode(SimulatedDisk(), "mode=log", "fsync=always", "segment=4096")
    for number in range(30):
        node.store.put(b"%d" % number, b"x" * 500)
        node.settle()
    assert len(log_files(node.disk)) > 4
    assert node.save() is None
    node.work()
    assert len(log_files(node.disk)) == 1
    assert len(snapshot_files(node.disk)) == 1
    node.store.put(b"behind", b"y")
    node.store.delete(b"3")
    node.settle()
    again = node.again(*LOG)
    assert again.held() == node.held()
    assert again.save() is None
    assert again.again(*LOG, boot=3).held() == node.held()


def test_changes_during_a_snapshot_are_in_the_following_log() -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    for number in range(50):
        node.store.put(b"%d" % number, b"before")
    node.settle()
    node.kept.save()
    for number in range(40):
        node.store.put(b"%d" % number, b"while %d" % number)
        node.store.delete(b"%d" % (number + 5))
        node.turn()
        node.journal.work()
        node.own_journal.work()
    node.settle()
    node.pass_time(1)
    assert not node.kept.saving
    assert len(snapshot_files(node.disk)) == 1
    assert node.again(*LOG).held() == node.held()


def test_the_log_is_replaced_when_it_has_outgrown_the_snapshot() -> None:
    node = StoreNode(SimulatedDisk(), "mode=log", "fsync=always", "segment=65536", "rewrite_after=20000", "rewrite_growth=100")

    def saves() -> object:
        return node.kept.stats()["aof_rewrites"]

    for _ in range(15):
        node.store.put(b"key", b"x" * 1000)
        node.settle()
    node.pass_time(3)
    assert saves() == 0
    for _ in range(10):
        node.store.put(b"key", b"x" * 1000)
        node.settle()
    node.pass_time(3)
    assert saves() == 1
    assert int(node.kept.stats()["aof_current_size"]) < 3000
    # After a 40 KB snapshot, the log must grow by as much before the next rewrite.
    for number in range(40):
        node.store.put(b"%d" % number, b"x" * 1000)
        node.settle()
    node.pass_time(3)
    assert saves() == 2
    for number in range(30):
        node.store.put(b"%d" % number, b"x" * 1000)
        node.settle()
    node.pass_time(3)
    assert saves() == 2


def test_snapshots_are_due_by_time_and_changes() -> None:
    node = StoreNode(SimulatedDisk(), "mode=snapshot", "snapshot_after=60 1,10 100")

    def saves() -> object:
        return node.kept.stats()["rdb_saves"]

    node.pass_time(100)
    assert saves() == 0
    node.store.put(b"key", b"value")
    node.settle()
    node.pass_time(2)
    assert saves() == 1
    for number in range(150):
        node.store.put(b"%d" % number, b"value")
    assert node.kept.stats()["rdb_changes_since_last_save"] == 150
    node.settle()
    assert node.kept.stats()["rdb_changes_since_last_save"] == 150
    node.pass_time(5)
    assert saves() == 1
    node.pass_time(8)
    assert saves() == 2
    assert node.kept.stats()["rdb_changes_since_last_save"] == 0
    node.store.put(b"key", b"value")
    node.pass_time(50)
    assert saves() == 2
    node.pass_time(15)
    assert saves() == 3


def test_a_snapshot_that_does_not_fit_leaves_the_one_before_and_is_tried_again() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, "mode=snapshot", "snapshot_after=1 1")
    node.store.put(b"key", b"before")
    node.settle()
    assert node.save() is None
    before = node.held()
    node.store.put(b"key", b"x" * 5000)
    disk.full = True
    fault = node.save()
    assert fault is not None
    assert "full" in fault
    assert node.kept.stats()["rdb_last_bgsave_status"] == "err"
    assert "snapshot.part" not in disk.names()
    assert node.again("mode=snapshot", disk=copied(disk)).held() == before
    node.pass_time(3)
    disk.full = False
    node.pass_time(8)
    assert node.kept.stats()["rdb_last_bgsave_status"] == "ok"
    assert node.again("mode=snapshot").held() == node.held()
    assert node.failures == []


def test_a_snapshot_whose_sync_fails_does_not_end_the_process() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *SNAPSHOT)
    node.store.put(b"key", b"value")
    node.settle()
    disk.fail_syncs = 1
    assert node.save() is not None
    assert node.failures == []
    assert node.save() is None


def test_snapshot_requested_during_another_is_scheduled_after_it() -> None:
    node = StoreNode(SimulatedDisk(), *SNAPSHOT)
    node.store.put(b"key", b"first")
    told: list[str] = []
    node.kept.save(lambda _: told.append("first"))
    node.store.put(b"key", b"second")
    node.kept.save(lambda _: told.append("second"))
    assert node.kept.stats()["aof_rewrite_scheduled"] == 1
    node.settle()
    node.pass_time(1)
    assert told == ["first", "second"]
    assert node.again(*SNAPSHOT).held() == node.held()


def test_an_orderly_stop_makes_a_snapshot_of_what_has_changed() -> None:
    node = StoreNode(SimulatedDisk(), "mode=snapshot")
    node.store.put(b"key", b"value")
    node.stop()
    again = node.again("mode=snapshot")
    assert again.held() == node.held()
    again.store.put(b"key", b"other")
    again.kept.shutdown(save=False)
    again.clock.advance(0)
    assert again.stops == 1
    again.stop()
    third = again.again("mode=snapshot", boot=3)
    assert third.held() == node.held()
    third.store.put(b"key", b"third")
    third.kept.shutdown(save=True)
    third.stop()
    assert third.again(*SNAPSHOT, boot=4).held() == third.held()


def test_save_points_are_seconds_and_changes() -> None:
    assert save_points(("3600 1", "60 10000")) == (SavePoint(3600, 1), SavePoint(60, 10000))
    for wrong in ("3600", "1 2 3", "a 1", "0 1", "1 0", "-1 1"):
        with pytest.raises(ConfigurationError, match="snapshot_after"):
            save_points((wrong,))


def test_mode_none_creates_no_files_and_no_journal() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, "mode=none")
    node.store.put(b"key", b"value")
    node.settle()
    assert node.store.dirty is None
    node.stop()
    assert disk.names() == []


def test_a_dropped_slot_is_compacted_out_of_the_log() -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    node.store.put(b"moved", b"1")
    node.settle()
    node.changes.drop_slot(node.store, slot_of(b"moved"))
    node.pass_time(5)
    assert node.kept.stats()["rdb_saves"] == 1
    assert not node.again(*LOG).held()


def test_a_backup_delays_a_rewrite_only_until_the_log_has_twice_the_size() -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    node.store.put(b"k", bytes(15_000))
    node.settle()
    backup = node.store.open_snapshot(b"\1" * SLOTS, node.now_ms)
    assert [node.kept.saver.has_outgrown(size, 100) for size in (7000, 10_000)] == [True, False]
    del backup
    assert node.kept.saver.has_outgrown(10_000, 100)


def test_a_cancelled_snapshot_frees_the_old_records_and_keeps_the_log() -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    for number in range(100):
        node.store.put(b"%d" % number, bytes(1000))
    node.settle()
    node.kept.save()
    while node.kept.saver._file is None:
        node.journal.work()
        node.turn()
    for number in range(100):
        node.store.put(b"%d" % number, b"new")
    assert node.kept.saver.held_bytes >= 100_000
    node.kept.saver.cancel("no memory")
    assert node.kept.saver.held_bytes == 0
    node.settle()
    assert node.kept.saver.last_error == "no memory"
    assert node.kept.saver.lacked_bytes >= 100_000
    assert (node.save(), node.kept.saver.lacked_bytes) == (None, 0)
    assert node.again(*LOG).held() == node.held()
