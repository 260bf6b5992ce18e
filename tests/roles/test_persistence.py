"""Starting on an existing data directory: data is never silently ignored or recreated."""

import os
import random
import shutil
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.changes.dispatcher import Changes
from hypercache.config import load_settings
from hypercache.errors import ConfigurationError, LogDamagedError
from hypercache.persistence.disk import DirectoryDisk
from hypercache.persistence.identity import Identity
from hypercache.persistence.raft.log import open_raft_storage
from hypercache.roles.wiring.persistence import LocalPersistence
from hypercache.store import Keyspace
from tests.persistence.raft_disk import entry, ready
from tests.persistence.stores.nodes import Jobs, StoreNode
from tests.roles.opened_node import OpenedNode

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from twisted.internet.defer import Deferred

    from hypercache.store import Store


def start(tmp_path: Path, mode: str) -> tuple[Store, Callable[[], None]]:
    rng, clock = random.Random(1), Clock()
    identity = Identity(tmp_path, rng)
    keyspace = Keyspace(origin=identity.node_id, rng=rng)
    keyspace.advance(1_700_000_000_000)
    jobs = Jobs()
    persistence = LocalPersistence(
        load_settings(overrides=[f"persistence.mode={mode}", "persistence.segment=4096"]).persistence,
        identity,
        keyspace,
        Changes(keyspace, clock),
        data_dir=tmp_path,
        reactor=clock,
        failed=pytest.fail,
        stop=lambda: None,
        machine_boot="",
        make_journals=lambda _: (jobs, jobs),
    )

    def finish(done: Deferred[None]) -> None:
        while not done.called:
            clock.advance(0.01)
            jobs.work()

    def stop() -> None:
        finish(persistence.stop())
        identity.close()

    finish(persistence.start())
    return keyspace.by_index(0), stop


@pytest.mark.parametrize("kept", ["log", "snapshot"])
@pytest.mark.parametrize("mode", ["none", "storage"])
def test_saved_keys_are_set_aside_when_persistence_is_turned_off_and_never_return(
    tmp_path: Path, log_lines: list[str], kept: str, mode: str
) -> None:
    store, stop = start(tmp_path, kept)
    store.put(b"key", b"value")
    stop()
    for each in (kept, mode, kept):
        store, stop = start(tmp_path, each)
        assert store.peek(b"key") == (None if (tmp_path / "stores.unused-3").exists() else b"value")
        stop()
    assert list((tmp_path / "stores.unused-3").glob("*.hc"))
    assert len([line for line in log_lines if f"moved to {tmp_path}/stores.unused-3" in line]) == 1


def test_logged_size_of_a_loaded_log_excludes_its_preallocated_space(tmp_path: Path, log_lines: list[str]) -> None:
    store, stop = start(tmp_path, "log")
    store.put(b"key", b"value")
    stop()
    (segment,) = (tmp_path / "stores").glob("log-*.hc")
    size = segment.stat().st_size
    os.truncate(segment, 4096)
    start(tmp_path, "log")[1]()
    assert size < 4096
    assert [line for line in log_lines if f"1 records of {size} bytes" in line]


def test_deliberately_removed_files_are_not_reported_missing_later(tmp_path: Path) -> None:
    node = StoreNode(DirectoryDisk(tmp_path), "mode=log", "segment=4096")
    node.store.put(b"key", b"value")
    node.settle()
    node.stop()
    for path in tmp_path.glob("*.hc"):
        path.unlink()
    with pytest.raises(LogDamagedError):
        node.again("mode=log")
    without = node.again("mode=none", boot=3)
    without.stop()
    assert without.again("mode=log", boot=4).held() == {}


def begun(directory: Path, *, clustered: bool = False) -> Any:
    """Found a cluster, and return the node id and the cluster id."""
    node = OpenedNode(directory)
    if clustered:
        node.identity.record_clustered()
    node.stop()
    return node.identity.node_id, node.identity.cluster_id


@pytest.mark.parametrize("gone", ["raft", "raft/snapshot-0-0.hc", "raft/log-0000000001.hc"])
@pytest.mark.parametrize("clustered", [False, True])
def test_missing_raft_files_are_refused_by_name(tmp_path: Path, gone: str, clustered: bool) -> None:
    begun(tmp_path, clustered=clustered)
    path = tmp_path / gone
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()
    if clustered and gone == "raft":
        with pytest.raises(ConfigurationError, match="its log is gone; give --join"):
            OpenedNode(tmp_path)
        return
    advice = "move raft and raft.json out .* --join" if clustered else f"restore .*remove {tmp_path}/raft.json"
    with pytest.raises(LogDamagedError, match=rf"{path}.* is missing; {advice}"):
        OpenedNode(tmp_path)


@pytest.mark.medium
def test_single_node_starts_without_missing_files_after_raft_json_is_removed(tmp_path: Path, log_lines: list[str]) -> None:
    who = node_id, cluster_id = begun(tmp_path)
    storage, _ = open_raft_storage(DirectoryDisk(tmp_path / "raft"), cluster_id, node_id)
    storage.write([ready(1, entry(1, "x"), state=(1, node_id, 0))])
    storage.close()
    (tmp_path / "raft/snapshot-0-0.hc").unlink()
    (tmp_path / "raft.json").unlink()
    assert begun(tmp_path) == who
    assert (tmp_path / "raft/snapshot-0-0.hc").exists()
    assert [line for line in log_lines if "recreating the cluster's initial snapshot" in line]
    shutil.rmtree(tmp_path / "raft")
    (tmp_path / "raft.json").unlink()
    assert begun(tmp_path) == who


def test_member_that_lost_its_log_rejoins_and_logs_it(tmp_path: Path, log_lines: list[str]) -> None:
    begun(tmp_path, clustered=True)
    shutil.rmtree(tmp_path / "raft")
    node = OpenedNode(tmp_path, "cluster.join=127.0.0.1:1")
    assert (node.identity.cluster_id, node.identity.expected_cluster != 0) == (0, True)
    assert [line for line in log_lines if f"{tmp_path}/raft is empty" in line]
    node.stop()
