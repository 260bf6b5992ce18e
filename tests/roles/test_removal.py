"""Moving the files of a removed member out of the way."""

import random
from pathlib import Path

import pytest

from hypercache.errors import ConfigurationError
from hypercache.persistence.identity import Identity, Removal
from hypercache.roles.process._removal import move_old_files, record_removal


def names(folder: Path) -> set[str]:
    return {each.name for each in folder.iterdir()}


@pytest.mark.parametrize("moved", [[], ["identity.copy"], ["identity.copy", "notes", "identity.json"]])
def test_an_interrupted_move_is_completed_and_nothing_is_deleted(tmp_path: Path, moved: list[str]) -> None:
    Identity(tmp_path, random.Random(1)).close()
    for name in ("lost+found", "removed-earlier", "notes"):
        (tmp_path / name).mkdir()
    record_removal(tmp_path, Removal.AT_START, "pod")
    for name in moved:
        (tmp_path / name).rename(tmp_path / "removed-pending" / name)
    move_old_files(tmp_path)
    (kept,) = tmp_path.glob("removed-2*")
    assert names(tmp_path) == {"lock", "lost+found", "removed-earlier", kept.name}
    assert names(kept) == {"identity.copy", "identity.json", "notes"}


def test_the_files_of_a_running_process_are_not_moved(tmp_path: Path) -> None:
    identity = Identity(tmp_path, random.Random(1))
    record_removal(tmp_path, Removal.AT_START, "pod")
    with pytest.raises(ConfigurationError, match="in use"):
        move_old_files(tmp_path)
    identity.close()
    assert not names(tmp_path / "removed-pending")
