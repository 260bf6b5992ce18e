import errno
import os
from typing import TYPE_CHECKING

import pytest

from hypercache.persistence.disk import DeniedError, DirectoryDisk

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture
def disk(tmp_path: Path) -> DirectoryDisk:
    return DirectoryDisk(tmp_path / "made" / "too")


def test_appended_data_is_readable(disk: DirectoryDisk) -> None:
    file = disk.create("a")
    file.append(b"one")
    file.append(b"two")
    file.sync()
    disk.sync()
    assert disk.read("a", 0, 100) == b"onetwo"
    assert disk.read("a", 2, 2) == b"et"
    assert disk.read("a", 6, 2) == b""
    assert disk.size("a") == 6
    file.close()


def test_preallocated_space_reads_as_zeros(disk: DirectoryDisk) -> None:
    file = disk.create("a", 100)
    file.append(b"one")
    assert disk.read("a", 0, 1000).rstrip(b"\0") == b"one"
    file.truncate(3)
    file.append(b"two")
    assert disk.read("a", 0, 1000) == b"onetwo"
    file.close()


def test_appends_continue_at_the_end_after_reopen_or_truncate(disk: DirectoryDisk) -> None:
    disk.create("a").close()
    file = disk.open("a")
    file.append(b"one")
    file.close()
    file = disk.open("a")
    file.append(b"two")
    file.truncate(4)
    file.append(b"!")
    assert disk.read("a", 0, 100) == b"onet!"
    file.close()


def test_creating_empties_and_replacing_replaces(disk: DirectoryDisk) -> None:
    for name in ("a", "b", "a"):
        file = disk.create(name)
        file.append(name.encode() * 2)
        file.close()
    disk.replace("a", "b")
    assert disk.names() == ["b"]
    assert disk.read("b", 0, 100) == b"aa"
    disk.remove("b")
    assert disk.names() == []


def test_subdirectories_are_not_listed(disk: DirectoryDisk, tmp_path: Path) -> None:
    (tmp_path / "made" / "too" / "lost+found").mkdir()
    assert disk.names() == []


@pytest.mark.parametrize("call", ["open", "size", "remove"])
def test_a_missing_file_is_an_error(disk: DirectoryDisk, call: str) -> None:
    with pytest.raises(FileNotFoundError):
        getattr(disk, call)("missing")


def test_short_write_is_continued(disk: DirectoryDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda descriptor, data, at: pwrite(descriptor, bytes(data)[:7], at))
    file = disk.create("a")
    file.append(b"0123456789" * 3)
    assert disk.read("a", 0, 100) == b"0123456789" * 3
    file.close()


def test_short_read_is_continued(disk: DirectoryDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    file = disk.create("a")
    file.append(b"0123456789" * 3)
    pread = os.pread
    monkeypatch.setattr(os, "pread", lambda descriptor, size, at: pread(descriptor, min(size, 7), at))
    assert disk.read("a", 1, 100) == (b"0123456789" * 3)[1:]
    assert disk.read("a", 1, 20) == (b"0123456789" * 3)[1:21]
    file.close()


def test_file_is_extended_if_preallocation_is_unsupported(disk: DirectoryDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: int) -> None:
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))

    monkeypatch.setattr(os, "posix_fallocate", refuse)
    file = disk.create("a", 100)
    file.append(b"abc")
    assert disk.read("a", 0, 200) == b"abc" + bytes(97)
    file.close()


def test_withdrawn_data_reads_as_zeros_and_the_preallocated_size_remains(disk: DirectoryDisk) -> None:
    file = disk.create("a", 8)
    file.append(b"abc")
    file.append(b"defghijkl")
    file.withdraw(3)
    assert disk.read("a", 0, 20) == b"abc" + bytes(5)
    file.append(b"d")
    assert disk.read("a", 0, 20) == b"abcd" + bytes(4)
    file.close()


def test_os_denials_are_distinguished_from_disk_errors(disk: DirectoryDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    disk.create("a").close()
    opened = os.open
    for number, kind in ((errno.EMFILE, DeniedError), (errno.EROFS, DeniedError), (errno.EIO, OSError), (errno.ENOSPC, OSError)):

        def refuse(*_: object, number: int = number, **__: object) -> int:
            raise OSError(number, os.strerror(number))

        monkeypatch.setattr(os, "open", refuse)
        for call in (lambda: disk.create("b"), lambda: disk.open("a"), lambda: disk.read("a", 0, 1)):
            with pytest.raises(OSError, match=os.strerror(number)) as raised:
                call()
            assert type(raised.value) is kind
        # Syncing the directory still works, so earlier renames can become durable.
        disk.sync()
        monkeypatch.setattr(os, "open", opened)
    with pytest.raises(FileNotFoundError):
        disk.open("b")
