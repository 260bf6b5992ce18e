"""The data directory under ``twistd --uid``."""

import os
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.testing import MemoryReactorClock

from hypercache.config import load_settings
from hypercache.roles.process.launch import Launch

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")

USER = 65534


def launch(directory: Path, *, daemon: bool = False) -> None:
    """Construct a role that creates the files of a node, as twistd does before it drops its privileges."""

    def make(_: object) -> Any:
        (directory / "raft").mkdir(parents=True, exist_ok=True)
        for name in ("lock", "identity.json", "raft.json", "raft/log-0000000001.hc"):
            (directory / name).touch()

    settings = load_settings("", [f"node.data_dir={directory}"])
    service = Launch(make, settings, lambda: settings, MemoryReactorClock(), {"nodaemon": not daemon, "uid": USER, "gid": None})
    service.privilegedStartService()
    service._report_start("")


def owned_by_root(directory: Path) -> set[str]:
    return {
        str(path.relative_to(directory))
        for path in (directory, *directory.rglob("*"))
        if 0 in (path.lstat().st_uid, path.lstat().st_gid)
    }


@pytest.mark.parametrize("daemon", [False, True])
def test_files_and_new_parent_directories_go_to_the_user(tmp_path: Path, daemon: bool) -> None:
    launch(tmp_path / "new" / "data", daemon=daemon)
    assert owned_by_root(tmp_path) == {"."}


def test_other_files_and_link_targets_keep_their_owner(tmp_path: Path) -> None:
    data = tmp_path / "data"
    (data / "raft").mkdir(parents=True)
    for name in ("data/server.key", "linked", "hard"):
        (tmp_path / name).touch()
    (data / "raft" / "symbolic").symlink_to(tmp_path / "linked")
    (data / "raft" / "hard").hardlink_to(tmp_path / "hard")
    launch(data)
    assert owned_by_root(tmp_path) == {".", "data", "data/server.key", "linked", "hard", "data/raft/symbolic", "data/raft/hard"}
