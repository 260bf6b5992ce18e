"""Manifests: missing, emptied or truncated data files are rejected by name, while crash remnants are accepted."""

import errno
from typing import TYPE_CHECKING

import pytest

from hypercache.errors import DiskFullError, LogDamagedError, NoFileError
from hypercache.persistence.manifest import Manifest
from hypercache.persistence.raft.log import open_raft_storage
from hypercache.raft import SnapshotMeta
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.raft_disk import CLUSTER, MEMBERS, NODE, entry, ready
from tests.persistence.stores.nodes import StoreNode, copied, log_files, snapshot_files

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.persistence.raft.log import RaftStorage, Recovered

LOG = ("mode=log", "fsync=always", "segment=4096")
SNAPSHOT = ("mode=snapshot", "snapshot_after=")


def emptied(disk: SimulatedDisk, name: str) -> None:
    disk.open(name).truncate(0)


def shortened(disk: SimulatedDisk, name: str) -> None:
    size = len(disk.read(name, 0, disk.size(name)).rstrip(b"\0"))
    disk.open(name).truncate(size - 1000)


HARM = [SimulatedDisk.remove, emptied, shortened]


def filled(*settings: str, saved: bool = False, stopped: bool = False) -> StoreNode:
    node = StoreNode(SimulatedDisk(), *settings)
    for number in range(9):
        if saved and number == 5:
            assert node.save() is None
        node.store.put(b"key%d" % number, b"v" * 1000)
        node.settle()
    if stopped:
        node.stop()
    return node


@pytest.mark.parametrize("harm", HARM)
@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize("saved", [False, True])
def test_missing_empty_or_truncated_store_file_is_rejected_by_name(
    harm: Callable[[SimulatedDisk, str], None], stopped: bool, saved: bool
) -> None:
    node = filled(*LOG, saved=saved, stopped=stopped)
    names = [*log_files(node.disk), *snapshot_files(node.disk)]
    assert len(names) >= 2 + saved
    for name in names:
        disk = copied(node.disk)
        harm(disk, name)
        with pytest.raises(LogDamagedError, match=name) as refused:
            node.again(*LOG, disk=disk)
        assert "restore" in str(refused.value)
    disk = copied(node.disk)
    assert node.again(*LOG, disk=disk).held() == node.held()


def test_missing_snapshot_is_rejected_by_name() -> None:
    node = filled(*SNAPSHOT, stopped=False)
    assert node.save() is None
    (name,) = snapshot_files(node.disk)
    disk = copied(node.disk)
    disk.remove(name)
    with pytest.raises(LogDamagedError, match=f"{name}.*missing.*remove simulated/stores.json"):
        node.again(*SNAPSHOT, disk=disk)


def test_without_a_manifest_the_remaining_data_loads_as_incomplete() -> None:
    node = filled(*LOG)
    disk = copied(node.disk)
    disk.remove(log_files(disk)[-1])
    with pytest.raises(LogDamagedError):
        node.again(*LOG, disk=disk)
    disk.remove("stores.json")
    again = node.again(*LOG, disk=disk, boot=3)
    assert 0 < len(again.held()) < len(node.held())
    assert not again.kept.complete


def test_changing_the_mode_loses_no_data() -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    for boot, settings in enumerate((SNAPSHOT, LOG, LOG, SNAPSHOT, SNAPSHOT, LOG), 2):
        for number in range(3):
            node.store.put(b"%d in %d" % (number, boot), b"v" * 3000)
            node.settle()
        assert node.save() is None
        node.stop()
        again = node.again(*settings, boot=boot)
        assert again.held() == node.held()
        node = again


def test_manifest_is_discarded_after_an_older_version_ran() -> None:
    disk = SimulatedDisk()
    Manifest(disk, "stores.json").keep(log={"log-0000000001.hc": 4096})
    assert not Manifest(disk, "stores.json").is_empty
    assert Manifest(disk, "stores.json", current=False).is_empty
    assert Manifest(disk, "stores.json").is_empty


def test_a_manifest_that_cannot_be_read_is_refused_by_name() -> None:
    disk = SimulatedDisk()
    disk.create("stores.json").append(b"")
    with pytest.raises(LogDamagedError, match=r"stores\.json .*restore it, or remove it"):
        Manifest(disk, "stores.json")


def test_failed_manifest_update_keeps_the_old_contents() -> None:
    disk = SimulatedDisk()
    manifest = Manifest(disk, "stores.json")
    assert manifest.keep(log={"log-0000000001.hc": 10})
    disk.full = True
    assert not manifest.keep(log={"log-0000000002.hc": 10})
    disk.full, disk.denied = False, errno.EROFS
    assert not manifest.keep(log={"log-0000000002.hc": 10})
    disk.denied = 0
    with pytest.raises(LogDamagedError, match="log-0000000001"):
        Manifest(disk, "stores.json").require(disk)
    disk.fail_syncs = 1
    with pytest.raises(OSError, match="Input/output"):
        manifest.keep(log={"log-0000000002.hc": 10})


def test_crash_repair_fails_safely_on_a_full_disk() -> None:
    node = filled(*LOG)
    disk = copied(node.disk)
    disk.full = True
    with pytest.raises(DiskFullError):
        node.again(*LOG, disk=disk)
    disk.full = False
    assert node.again(*LOG, disk=disk, boot=3).held() == node.held()


# The Raft log


def reopen(disk: SimulatedDisk) -> tuple[RaftStorage, Recovered]:
    return open_raft_storage(disk, CLUSTER, NODE, segment_bytes=4096, manifest=Manifest(disk, "raft.json"))


def written(*, founded: bool = True, stopped: bool = False) -> SimulatedDisk:
    disk = SimulatedDisk()
    storage, _ = reopen(disk)
    if founded:
        storage.found(MEMBERS)
    for index in range(1, 10):
        storage.write([ready(index, entry(1, "x" * 1000), state=(1, 7, index - 1))])
    if stopped:
        storage.close()
    return disk


@pytest.mark.parametrize("harm", HARM)
@pytest.mark.parametrize("stopped", [False, True])
def test_missing_empty_or_truncated_last_raft_segment_is_rejected_by_name(
    harm: Callable[[SimulatedDisk, str], None], stopped: bool
) -> None:
    disk = written(stopped=stopped)
    name = log_files(disk)[-1]
    harm(disk, name)
    with pytest.raises(LogDamagedError, match=name):
        reopen(disk)


def test_last_segment_is_still_checked_after_a_restart() -> None:
    disk = copied(written())
    storage, recovered = reopen(disk)
    assert len(recovered.entries) == 9
    storage.write([ready(10, entry(1, "y" * 500), entry(1, "y" * 500), state=(1, 7, 9))])
    shortened(disk, log_files(disk)[-1])
    with pytest.raises(LogDamagedError, match=log_files(disk)[-1]):
        reopen(disk)


def test_missing_initial_configuration_is_rejected_by_name() -> None:
    disk = written()
    disk.remove("snapshot-0-0.hc")
    with pytest.raises(LogDamagedError, match=r"snapshot-0-0\.hc"):
        reopen(disk)


def test_joined_node_needs_no_initial_or_superseded_snapshot() -> None:
    disk = written(founded=False)
    storage, _ = reopen(disk)
    storage.save_snapshot(SnapshotMeta(5, 1, MEMBERS), [b"state"])
    storage.save_snapshot(SnapshotMeta(9, 1, MEMBERS), [b"state"])
    storage.compact(9)
    assert snapshot_files(disk) == ["snapshot-9-1.hc"]
    assert reopen(copied(disk))[1].snapshot.index == 9


def test_raft_log_continues_in_the_current_segment_if_a_new_file_is_denied(log_lines: list[str]) -> None:
    disk = SimulatedDisk()
    storage, _ = reopen(disk)
    storage.found(MEMBERS)
    disk.denied = errno.EMFILE
    for index in range(1, 10):
        storage.write([ready(index, entry(1, "x" * 1000), state=(1, 7, index - 1))])
    assert log_files(disk) == ["log-0000000001.hc"]
    assert storage.denied == "simulated/log-0000000002.hc cannot be made: Too many open files"
    assert len([line for line in log_lines if storage.denied in line]) == 1
    # Saving a snapshot is deferred, and a follower must request its chunk again.
    with pytest.raises(NoFileError):
        storage.save_snapshot(SnapshotMeta(5, 1, MEMBERS), [b"state"])
    assert storage.read(0, 0, 100) is None
    disk.denied = 0
    assert storage.read(0, 0, 100) is not None
    storage.write([ready(10, entry(1, "x" * 1000), state=(1, 7, 9))])
    assert (len(log_files(disk)), storage.denied) == (2, "")
    assert len(reopen(copied(disk))[1].entries) == 10
