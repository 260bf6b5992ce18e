import contextlib
import errno
import os
import stat
import time
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from twisted.logger import LogLevel, capturedLogs, formatEvent

from hypercache.errors import ConfigurationError
from hypercache.net.auth import keyfile
from hypercache.net.auth.credentials import key_line
from hypercache.net.auth.keyfile import KeyFile, add_key, read_keys
from tests.net.auth.handshakes import key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Logged = Callable[[], list[tuple[LogLevel, str]]]


class Wall:
    """Manually set wall clock."""

    now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def wall() -> Wall:
    return Wall()


@pytest.fixture
def path(tmp_path: Path) -> Path:
    file = tmp_path / "keys"
    file.touch(0o600)
    file.write_bytes(key_line(key("a")))
    return file


@pytest.fixture
def logged() -> Iterator[Logged]:
    """Return a function that lists the logged (level, text) pairs."""
    with capturedLogs() as events:
        yield lambda: [(event["log_level"], formatEvent(event)) for event in events]


def ids(file: KeyFile) -> list[str]:
    return [each.key_id for each in file.current()]


def test_changed_file_is_reloaded_after_a_second(path: Path, wall: Wall, logged: Logged) -> None:
    file = KeyFile(path, wall)
    add_key(path, key("b"))
    wall.now += 0.9
    assert ids(file) == ["a"]
    wall.now += 0.1
    assert ids(file) == ["a", "b"]
    assert logged() == [(LogLevel.info, f"reloaded 2 keys from {path}")]


def test_file_is_polled_once_a_second_and_read_only_if_changed(path: Path, wall: Wall, monkeypatch: pytest.MonkeyPatch) -> None:
    file = KeyFile(path, wall)
    looked, real = [0], keyfile._state

    def counted(path: Path) -> object:
        looked[0] += 1
        return real(path)

    monkeypatch.setattr(keyfile, "_state", counted)
    monkeypatch.setattr(keyfile, "read_keys", lambda path: pytest.fail("it was read"))
    for _ in range(101):
        file.current()
        wall.now += 0.03125
    assert looked == [3]


def test_clock_stepping_back_does_not_prevent_reload(path: Path, wall: Wall) -> None:
    file = KeyFile(path, wall)
    add_key(path, key("b"))
    wall.now -= 5000
    assert ids(file) == ["a", "b"]


def test_a_broken_file_is_logged_once_and_the_old_keys_stay(path: Path, wall: Wall, logged: Logged) -> None:
    file = KeyFile(path, wall)
    good = path.read_bytes()
    path.write_bytes(good + b"oops\n")
    for _ in range(5):
        wall.now += 1
        assert ids(file) == ["a"]
    ((level, text),) = logged()
    assert level is LogLevel.error
    assert text.startswith(f"keeping the current keys: {path}, line 2: ")
    path.write_bytes(good + b"oops again\n")
    wall.now += 1
    assert ids(file) == ["a"]
    assert len(logged()) == 2
    path.write_bytes(good + key_line(key("b")))
    wall.now += 1
    assert ids(file) == ["a", "b"]


def test_missing_file_is_logged_once_and_the_old_keys_stay(path: Path, wall: Wall, logged: Logged) -> None:
    file = KeyFile(path, wall)
    path.unlink()
    for _ in range(5):
        wall.now += 1
        assert ids(file) == ["a"]
    ((_, text),) = logged()
    assert f"{path} is missing; make it with: hypercache keygen {path}" in text
    add_key(path, key("b"))
    wall.now += 1
    assert ids(file) == ["b"]


def test_reload_is_retried_after_emfile(path: Path, wall: Wall, monkeypatch: pytest.MonkeyPatch) -> None:
    file = KeyFile(path, wall)
    add_key(path, key("b"))

    def no_descriptor(*_: object) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    wall.now += 1
    with monkeypatch.context() as patched:
        patched.setattr(os, "open", no_descriptor)
        assert ids(file) == ["a"]
    wall.now += 1
    assert ids(file) == ["a", "b"]


def test_retargeted_symlink_triggers_reload(path: Path, wall: Wall, tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to(path)
    file = KeyFile(link, wall)
    other = tmp_path / "other"
    add_key(other, key("b"))
    link.unlink()
    link.symlink_to(other)
    wall.now += 1
    assert ids(file) == ["b"]


@pytest.mark.parametrize("mode", [0o604, 0o602, 0o666, 0o777])
def test_world_accessible_file_is_refused(path: Path, wall: Wall, mode: int) -> None:
    path.chmod(mode)
    with pytest.raises(ConfigurationError, match=f"^{path} is accessible to all users.*chmod 600 {path}$"):
        KeyFile(path, wall)


def test_permissions_are_checked_again_on_reload(path: Path, wall: Wall, logged: Logged) -> None:
    file = KeyFile(path, wall)
    path.chmod(0o644)
    wall.now += 1
    assert ids(file) == ["a"]
    assert "is accessible to all users" in logged()[0][1]


@pytest.mark.parametrize("mode", [0o640, 0o660])
def test_group_accessible_file_logs_a_warning(path: Path, wall: Wall, mode: int, logged: Logged) -> None:
    path.chmod(mode)
    assert ids(KeyFile(path, wall)) == ["a"]
    ((level, text),) = logged()
    assert level is LogLevel.warn
    assert f"{path} is accessible to its group" in text


def test_unreadable_or_special_file_is_refused_immediately(tmp_path: Path, wall: Wall) -> None:
    os.mkfifo(tmp_path / "pipe", 0o600)
    for name, told in {"": "is no file", "none": "is missing", "pipe/x": "cannot be read: Not a dir"}.items():
        with pytest.raises(ConfigurationError, match=told):
            KeyFile(tmp_path / name, wall)


@pytest.mark.parametrize("data", [b"", b"\n# nothing\n"])
def test_a_file_without_a_key_is_refused(path: Path, data: bytes) -> None:
    path.write_bytes(data)
    with pytest.raises(ConfigurationError, match=rf"^{path} holds no key; make one with: hypercache keygen {path}$"):
        read_keys(path)


def test_a_file_that_is_too_long_is_refused(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyfile, "CREDENTIALS_FILE_MAX_BYTES", path.stat().st_size)
    read_keys(path)
    monkeypatch.setattr(keyfile, "CREDENTIALS_FILE_MAX_BYTES", path.stat().st_size - 1)
    with pytest.raises(ConfigurationError, match="is longer than"):
        read_keys(path)


def test_no_file_descriptor_leaks(path: Path, tmp_path: Path) -> None:
    before = len(list(Path("/proc/self/fd").iterdir()))
    for each in (path, tmp_path):
        for _ in range(3):
            with contextlib.suppress(ConfigurationError):
                read_keys(each)
    assert len(list(Path("/proc/self/fd").iterdir())) == before


class TestAdding:
    def test_new_file_has_mode_600_regardless_of_umask(self, tmp_path: Path) -> None:
        old = os.umask(0)
        try:
            add_key(tmp_path / "new", key("a"))
        finally:
            os.umask(old)
        assert stat.S_IMODE((tmp_path / "new").stat().st_mode) == 0o600

    @pytest.mark.parametrize("before", [b"", b"# mine\n", b"# mine", b"# mine\n" + key_line(key("x")).rstrip()])
    def test_existing_content_and_mode_are_preserved(self, tmp_path: Path, before: bytes) -> None:
        path = tmp_path / "keys"
        path.touch(0o640)
        path.write_bytes(before)
        add_key(path, key("a"))
        assert path.read_bytes() == (before.rstrip(b"\n") + b"\n").lstrip(b"\n") + key_line(key("a"))
        assert stat.S_IMODE(path.stat().st_mode) == 0o640
        assert [each.name for each in tmp_path.iterdir()] == ["keys"]

    def test_broken_file_is_not_modified(self, path: Path) -> None:
        path.write_bytes(b"oops\n")
        with pytest.raises(ConfigurationError, match="line 1"):
            add_key(path, key("a"))
        assert path.read_bytes() == b"oops\n"

    def test_duplicate_id_is_refused(self, path: Path) -> None:
        with pytest.raises(ConfigurationError, match="has the id 'a' too"):
            add_key(path, key("a"))
        assert len(read_keys(path)[0]) == 1

    def test_full_disk_keeps_the_old_file_and_leaves_no_temporary_file(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        def full(fd: int) -> None:
            raise OSError(28, "No space left on device")

        monkeypatch.setattr(os, "fsync", full)
        with pytest.raises(ConfigurationError, match="cannot be written: No space left on device"):
            add_key(path, key("b"))
        assert path.read_bytes() == key_line(key("a"))
        assert list(path.parent.iterdir()) == [path]

    def test_new_file_is_fsynced_before_the_rename(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        done: list[str] = []
        real = os.fsync

        def noted(fd: int) -> None:
            done.append("directory" if stat.S_ISDIR(os.fstat(fd).st_mode) else str(len(read_keys(path)[0])))
            real(fd)

        monkeypatch.setattr(os, "fsync", noted)
        add_key(path, key("b"))
        assert done == ["1", "directory"]

    def test_symlink_target_is_replaced_and_the_symlink_stays(self, path: Path, tmp_path: Path) -> None:
        link = tmp_path / "link"
        link.symlink_to(path)
        add_key(link, key("b"))
        assert link.is_symlink()
        assert len(read_keys(path)[0]) == 2

    @pytest.mark.skipif(os.getuid() != 0, reason="only root can give files away")
    def test_ownership_is_preserved(self, path: Path) -> None:
        os.chown(path, 12345, 23456)
        add_key(path, key("b"))
        assert (path.stat().st_uid, path.stat().st_gid) == (12345, 23456)


@pytest.mark.trial
def test_a_hundred_thousand_keys_are_read_in_bounded_time(path: Path) -> None:
    line = key_line(key("a"))
    path.write_bytes(b"".join(line.replace(b'"a"', b'"%d"' % number) for number in range(100_000)))
    began = time.process_time()
    assert len(read_keys(path)[0]) == 100_000
    assert time.process_time() - began < 5
