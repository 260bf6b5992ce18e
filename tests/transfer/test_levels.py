"""The levels of stores in backups."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.transfer.backups.backup import backup
from hypercache.transfer.backups.restore import restore
from hypercache.transfer.connection import CommandParser, Connection
from hypercache.transfer.rdb_file import BACKUP_HEADER, STORE_FIELD, RdbWriter
from hypercache.transfer.report import Report
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from pathlib import Path

STORE = "HYPERCACHE.STORE"
NAMES = ("default", "db1", "fast", "sure", "bank")


class SimulatedConnection(Connection):
    """A connection to the first node of a simulated cluster."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.name, self.user = "n1", "default"
        self._cluster, self._client = cluster, cluster.client(1)

    def send(self, data: bytes) -> None:
        self._client.send_all(*CommandParser().parse(data))

    def replies(self, count: int) -> list[Any]:
        replies = self._client.replies
        self._cluster.wait(lambda: len(replies) >= count)
        return [replies.pop(0) for _ in range(count)]


def saved(path: Path, *settings: str) -> Path:
    source = SimulatedConnection(SimulatedCluster(1, *settings))
    for arguments in (("sure",), ("fast", "LEVEL", "async"), ("bank", "LEVEL", "raft")):
        source.call(STORE, "CREATE", *arguments)
    source.attempt(STORE, "SET", 1, "LEVEL", "async")
    backup(source, path / "backup", Report())
    return path / "backup"


def restored(path: Path, *created: str, stores: tuple[str, ...] = ()) -> tuple[SimulatedCluster, Report]:
    target, report = SimulatedCluster(1, sharded=False), Report()
    for name in created:
        assert target.ask(1, STORE, "CREATE", name) == b"OK"
    restore(path, SimulatedConnection(target), report, merge=False, stores=stores)
    assert not report.omitted
    return target, report


@pytest.mark.parametrize(("hold", "chosen"), [(0, "async"), (7, "quorum")])
def test_a_level_survives_a_backup_if_it_was_a_choice(tmp_path: Path, hold: int, chosen: str) -> None:
    target, _ = restored(saved(tmp_path, f"cluster.max_feature_level={hold}"))
    assert [target.state.level_of(name) for name in NAMES] == ["quorum", chosen, chosen, "quorum", "raft"]


def test_a_restore_changes_the_level_of_no_existing_or_omitted_store(tmp_path: Path) -> None:
    path = saved(tmp_path)
    target, report = restored(path, "fast")
    assert target.state.level_of("fast") == "quorum"
    assert "store fast already exists and keeps its level; the backup has async" in report.notes
    target, _ = restored(path, stores=("fast",))
    assert [target.state.level_of(name) for name in ("db1", "fast")] == ["quorum", "async"]


def test_the_stores_of_an_old_backup_are_restored_as_the_upgrade_leaves_them(tmp_path: Path) -> None:
    with (tmp_path / "backup").open("wb") as file:
        writer = RdbWriter(file, BACKUP_HEADER)
        writer.field(STORE_FIELD, b"fast LEVEL async EVICTION lru CONFLICT later-stamp SHARDING auto")
        writer.field(STORE_FIELD, b"sure LEVEL quorum EVICTION none CONFLICT later-stamp")
        writer.finish()
    state = restored(tmp_path / "backup")[0].state
    found = {name: (each.level, each.eviction, name in state.layout.unsharded) for name, each in state.stores.items()}
    assert found == {"fast": ("quorum", "lru", True), "sure": ("quorum", "none", False)}
