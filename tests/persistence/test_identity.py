import os
import random
import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from hypercache.errors import ConfigurationError
from hypercache.persistence.disk import DirectoryDisk
from hypercache.persistence.identity import FILE_NAME, Identity
from hypercache.persistence.raft.log import open_raft_storage

if TYPE_CHECKING:
    from pathlib import Path


def open_identity(directory: Path) -> Identity:
    return Identity(directory, random.Random(1))


def test_an_identity_is_made_once_and_each_start_has_a_higher_boot_number(tmp_path: Path) -> None:
    first = open_identity(tmp_path / "a" / "b")
    assert (first.is_new, first.boot, first.cluster_id, first.clustered) == (True, 1, 0, False)
    assert 0 < first.node_id < 1 << 64
    first.adopt_cluster(7)
    first.record_clustered()
    first.close()
    for boot in (2, 3):
        again = open_identity(tmp_path / "a" / "b")
        assert (again.is_new, again.node_id, again.boot) == (False, first.node_id, boot)
        assert (again.cluster_id, again.clustered) == (7, True)
        again.close()


def test_boot_number_is_durable_before_startup_continues(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[int] = []
    real = os.fsync

    def noted(fd: int) -> None:
        synced.append(fd)
        real(fd)

    monkeypatch.setattr(os, "fsync", noted)
    open_identity(tmp_path).close()
    # One fsync each for the copy, the file and their directory.
    assert len(synced) == 3


@pytest.mark.medium
def test_two_processes_cannot_share_a_data_directory(tmp_path: Path) -> None:
    program = (
        "import random, sys, pathlib; from hypercache.persistence.identity import Identity;"
        "held = Identity(pathlib.Path(sys.argv[1]), random.Random()); print('held', flush=True); sys.stdin.read()"
    )
    command = [sys.executable, "-c", program, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        assert other.stdin is not None
        assert other.stdout.readline() == b"held\n"
        with pytest.raises(ConfigurationError, match=r"in use by another node.*--data-dir"):
            open_identity(tmp_path)
        other.kill()
    open_identity(tmp_path).close()


def test_copied_data_directory_is_detected_while_the_original_runs(tmp_path: Path, log_lines: list[str]) -> None:
    first, copy, new = tmp_path / "first", tmp_path / "copy", tmp_path / "new"
    original = open_identity(first)
    for place in (copy, new):
        shutil.copytree(first, place)
    second = open_identity(copy)
    assert (original.write_refusal, second.write_refusal) == (
        "",
        "READONLY another process is running with this node id: writes here would not be replicated",
    )
    assert [line for line in log_lines if f"another process runs as node {original.node_id} (known from this machine)" in line]
    # Without the identity files, the copy is a new node.
    for name in (FILE_NAME, "identity.copy"):
        (new / name).unlink()
    other = open_identity(new)
    assert not other.duplicate
    for each in (original, second, other):
        each.close()
    moved = open_identity(copy)
    assert not moved.duplicate
    moved.close()


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"{",
        b"[]",
        b'{"node_id": 0, "boot": 1, "cluster_id": 0}',
        b'{"node_id": 1, "boot": -1, "cluster_id": 0}',
        b'{"node_id": 1}',
    ],
)
def test_damaged_identity_is_rejected_by_name_and_left_unchanged(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / FILE_NAME
    path.write_bytes(content)
    for _ in range(2):
        with pytest.raises(ConfigurationError, match=f"{path} is damaged"):
            open_identity(tmp_path)
    assert path.read_bytes() == content


def test_full_disk_is_reported_and_keeps_the_old_identity(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    open_identity(tmp_path).close()
    before = (tmp_path / FILE_NAME).read_bytes()

    def full(fd: int) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", full)
        with pytest.raises(ConfigurationError, match="cannot be written: No space left on device"):
            open_identity(tmp_path)
    assert (tmp_path / FILE_NAME).read_bytes() == before
    again = open_identity(tmp_path)
    assert again.boot == 2
    again.close()


def test_data_directory_that_is_a_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"")
    with pytest.raises(ConfigurationError, match="cannot be used"):
        open_identity(path)


def test_configured_node_id_is_used_and_persisted(tmp_path: Path) -> None:
    made = Identity(tmp_path, random.Random(1), node_id=77, expected_cluster=5)
    assert (made.node_id, made.cluster_id, made.expected_cluster) == (77, 0, 5)
    made.adopt_cluster(5)
    made.close()
    again = open_identity(tmp_path)
    assert (again.node_id, again.cluster_id) == (77, 5)
    again.close()


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        ({"node_id": 78}, r"node\.id = 78, but .* belongs to 77; correct the setting"),
        ({"expected_cluster": 6}, r"cluster\.id = 6, but .* belongs to 5; correct the setting"),
        ({"node_id": 1 << 64}, r"node\.id = \d+ is not a valid id"),
    ],
)
def test_id_that_conflicts_with_the_data_directory_is_rejected_and_the_lock_released(
    tmp_path: Path, options: dict[str, int], complaint: str
) -> None:
    made = Identity(tmp_path, random.Random(1), node_id=77)
    made.adopt_cluster(5)
    made.close()
    with pytest.raises(ConfigurationError, match=complaint):
        Identity(tmp_path, random.Random(1), **options)
    open_identity(tmp_path).close()


def test_damaged_identity_is_restored_from_its_copy_and_logged(tmp_path: Path, log_lines: list[str]) -> None:
    first = open_identity(tmp_path)
    first.adopt_cluster(5)
    first.close()
    for content in (b"", b"{"):
        (tmp_path / FILE_NAME).write_bytes(content)
        again = open_identity(tmp_path)
        assert (again.node_id, again.cluster_id, again.is_new) == (first.node_id, 5, False)
        assert again.boot > first.boot
        again.close()
        first = again
    assert len([line for line in log_lines if f"{tmp_path / FILE_NAME} is damaged" in line]) == 2


def kept_log(tmp_path: Path) -> None:
    """Create a Raft log as left by a version that wrote no identity copy."""
    open_raft_storage(DirectoryDisk(tmp_path / "raft"), 5, 77)[0].close()


@pytest.mark.parametrize("content", [None, b""])
def test_lost_identity_error_explains_how_to_restore_it_from_existing_data(tmp_path: Path, content: bytes | None) -> None:
    kept_log(tmp_path)
    path = tmp_path / FILE_NAME
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(ConfigurationError, match=rf"{path} is .*; have it hold (\{{.*\}})") as refused:
        open_identity(tmp_path)
    path.write_text(str(refused.value).partition("have it hold ")[2])
    again = open_identity(tmp_path)
    assert (again.node_id, again.cluster_id, again.clustered) == (77, 5, True)
    again.close()
    path.unlink()
    with pytest.raises(ConfigurationError, match=rf"{path} is missing, .* node 77; copy {path.with_suffix('.copy')} to it"):
        open_identity(tmp_path)


def test_boot_of_a_version_without_identity_copies_is_detected(tmp_path: Path) -> None:
    first = open_identity(tmp_path)
    assert first.manifests_count
    first.close()
    path = tmp_path / FILE_NAME
    path.write_bytes(path.read_bytes().replace(b'"boot":1', b'"boot":2'))
    for counts in (False, True):
        again = open_identity(tmp_path)
        assert again.manifests_count is counts
        again.close()
