"""Whether a node knows that it has restarted with its data."""

from contextlib import suppress

import pytest

from hypercache.errors import LogDamagedError
from hypercache.persistence.stores.saved_boots import FILE_NAME
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import Identity, StoreNode, copied

LOG = ("mode=log", "fsync=everysec", "segment=4096")
SNAPSHOT = ("mode=snapshot", "snapshot_after=3600 1")


def written(*settings):
    node = StoreNode(SimulatedDisk(), *settings)
    node.store.put(b"key", b"value")
    node.settle()
    return node


def test_a_log_keeps_the_data_through_crashes_and_compactions():
    second = written(*LOG).again(*LOG)
    second.save()
    assert second.again(*LOG, boot=3).kept.data_since() == 1


def test_snapshots_keep_the_data_through_graceful_stops_with_and_without_changes():
    node = written(*SNAPSHOT)
    for boot in (2, 3):
        node.stop()
        node = node.again(*SNAPSHOT, boot=boot)
        assert (node.kept.data_since(), node.kept.stats()["rdb_saves"]) == (1, 0)


@pytest.mark.parametrize("end", ["crash", "nosave", "full disk"])
def test_a_snapshot_that_lacks_the_last_changes_does_not_count(end):
    node = written(*SNAPSHOT)
    node.save()
    node.store.put(b"later", b"value")
    node.settle()
    if end == "nosave":
        node.kept.shutdown(save=False)
    node.disk.full = end == "full disk"
    if end != "crash":
        node.stop()
    node.disk.full = False
    second = node.again(*SNAPSHOT)
    second.stop()
    assert second.again(*SNAPSHOT, boot=3).kept.data_since() == 2


@pytest.mark.parametrize("settings", [LOG, SNAPSHOT])
def test_deleted_files_are_noticed(settings):
    node = written(*settings)
    node.stop()
    for name in set(node.disk.names()) - {FILE_NAME}:
        node.disk.remove(name)
    assert node.again(*settings).kept.data_since() == 2


def test_the_files_of_an_earlier_boot_do_not_count():
    node = written(*LOG)
    older = copied(node.disk)
    assert node.again(*LOG).again(*LOG, boot=3, disk=older).kept.data_since() == 3


@pytest.mark.parametrize("has_restarted", [False, True])
@pytest.mark.parametrize("has_manifest", [False, True])
@pytest.mark.parametrize(("settings", "crashes"), [(LOG, False), (LOG, True), (SNAPSHOT, False)])
def test_older_files_are_noticed_once(settings, crashes, has_manifest, has_restarted):
    node = written(*settings)
    node.save()
    older, boot = copied(node.disk), 2 + has_restarted
    if has_restarted:
        node.stop()
        node = node.again(*settings)
    node.store.put(b"later", b"value")
    node.settle()
    node.pass_time(1.5)
    if not crashes:
        node.stop()
    for name in node.disk.names():
        if not name.endswith(".hc") and name != "stores.json":
            older.create(name).append(node.disk.read(name, 0, 4096))
    if not has_manifest:
        older.remove("stores.json")
    for number in (boot, boot + 1):
        node = node.again(*settings, boot=number, disk=older)
        assert (list(node.held()), node.kept.data_since()) == ([b"key"], boot)
        node.stop()


@pytest.mark.parametrize(
    ("fsync", "stops", "machine_boot", "since"),
    [
        ("everysec", False, "first", 1),
        ("everysec", False, "second", 2),
        ("no", False, "second", 2),
        ("everysec", True, "second", 1),
        ("always", False, "second", 1),
    ],
)
def test_after_a_reboot_only_a_log_that_was_synced_counts(fsync, stops, machine_boot, since):
    settings = ("mode=log", f"fsync={fsync}", "segment=4096")
    node = written(*settings)
    if stops:
        node.stop()
    assert node.again(*settings, machine_boot=machine_boot).kept.data_since() == since


def test_without_a_boot_id_a_crash_counts_as_a_power_loss():
    node = StoreNode(SimulatedDisk(), *LOG, machine_boot="")
    assert node.again(*LOG, machine_boot="").kept.data_since() == 2


def test_a_log_ceases_to_count_as_soon_as_its_disk_is_full():
    node = written(*LOG)
    node.disk.full = True
    node.store.put(b"large", bytes(10_000))
    node.settle()
    node.disk.full = False
    assert node.again(*LOG).kept.data_since() == 2


def set_suspended(node, is_suspended):
    node.changes.script_suspended = lambda: is_suspended
    node.changes.on_suspension_changed()


@pytest.mark.parametrize("end", ["crash", "crash after a check", "stop"])
@pytest.mark.parametrize(("is_clustered", "fsync", "since"), [(True, "everysec", 2), (False, "everysec", 1), (True, "always", 1)])
def test_a_log_does_not_count_while_a_script_lets_acks_overtake_it(is_clustered, fsync, since, end, monkeypatch):
    monkeypatch.setattr(Identity, "clustered", is_clustered)
    settings = ("mode=log", f"fsync={fsync}", "segment=4096")
    node = written(*settings)
    node.store.put(b"forwarded", b"value")
    set_suspended(node, True)
    if end == "stop":
        node.stop()
    elif end == "crash after a check":
        node.pass_time(2)
    again = node.again(*settings)
    assert (again.kept.data_since(), list(again.held())) == (since, [b"key"])


def test_a_log_counts_again_once_it_has_the_changes_that_a_script_has_held_back(monkeypatch):
    monkeypatch.setattr(Identity, "clustered", True)
    node = written(*LOG)
    syncs = node.disk.syncs
    node.store.put(b"forwarded", b"value")
    set_suspended(node, True)
    set_suspended(node, False)
    node.kept._save_if_due()
    assert node.disk.syncs == syncs
    again = node.again(*LOG)
    assert (again.kept.data_since(), set(again.held())) == (1, {b"key", b"forwarded"})


def test_a_node_without_persistence_starts_without_its_data():
    assert written(*LOG).again("mode=none").kept.data_since() == 2


@pytest.mark.parametrize(("is_freed", "since"), [(False, 2), (True, 1)])
def test_a_log_does_not_count_while_its_disk_is_full(is_freed, since):
    node = written(*LOG)
    node.disk.full = True
    node.store.put(b"large", bytes(10_000))
    node.settle()
    node.pass_time(2)
    node.disk.full = False
    if is_freed:
        node.pass_time(3)
    assert node.again(*LOG).kept.data_since() == since


@pytest.mark.parametrize(("name", "since"), [(FILE_NAME, 2), ("position.json", 1)])
def test_a_damaged_record_does_not_prevent_the_start(name, since):
    node = written(*LOG)
    node.disk.create(name).append(b"\xff{")
    again = node.again(*LOG)
    assert (again.kept.data_since(), list(again.held())) == (since, [b"key"])


@pytest.mark.parametrize(("fsync", "stops"), [("everysec", False), ("everysec", True), ("always", False)])
def test_no_bit_flip_in_the_last_batch_drops_it_unnoticed(fsync, stops):
    settings = ("mode=log", f"fsync={fsync}", "segment=4096")
    node = written(*settings)
    name, begin = node.kept._segments.name, node.kept._segments.end
    # The value has a sector of zeros, as a torn write does.
    node.store.put(b"last", bytes(1100))
    node.settle()
    end = node.kept._segments.end
    if stops:
        node.stop()
    for offset in (*range(begin, begin + 80), *range(end - 40, end)):
        for bit in range(8):
            disk = copied(node.disk)
            disk.damage(name, offset, 1 << bit)
            with suppress(LogDamagedError):
                again = node.again(*settings, disk=disk)
                is_intact = again.kept.data_since() == 1 or again.kept.complete
                assert b"last" in again.held() or not is_intact, (offset - end, bit)


@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_a_batch_that_a_kill_has_interrupted_is_no_loss(fsync):
    settings = ("mode=log", f"fsync={fsync}", "segment=4096")
    node = written(*settings)
    node.store.put(b"last", bytes(1100) + b"end")
    node.settle()
    name = node.kept._segments.name
    written_part = node.disk.read(name, 0, 4096).partition(b"end")[0]
    node.disk.create(name, 4096).append(written_part)
    again = node.again(*settings)
    assert (again.kept.data_since(), list(again.held())) == (1, [b"key"])
