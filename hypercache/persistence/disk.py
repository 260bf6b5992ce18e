"""One directory as the durable parts see it: files that are appended to, and what makes them durable.

What is appended is durable once the file is synced; that a file exists, is gone or has another name, once the directory is. Until
then a crash may keep any part of it, in any order, by whole sectors: one that did not reach the disk reads as zeros where the file
was longer before, or what follows it was kept. `hypercache.testing` has a directory in memory that does just that.
"""

from __future__ import annotations

import errno
import os
import weakref
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, Protocol

from hypercache.errors import DiskFullError, NoFileError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

# macOS has neither.
_sync_data: Final = getattr(os, "fdatasync", os.fsync)
_reserve: Final = getattr(os, "posix_fallocate", None)
_CREATE: Final = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
_CONTINUE: Final = os.O_WRONLY | os.O_CLOEXEC

_FULL: Final = frozenset((errno.ENOSPC, errno.EDQUOT))

SECTOR_BYTES: Final = 512
"""What a disk writes whole or not at all."""


class DeniedError(OSError):
    """The system denies a file (too many are open, the directory is read-only): nothing has changed, and what is open goes on."""


def refusal(error: OSError, what: str) -> DiskFullError | None:
    """Return what is told where an error has changed nothing, and the same may succeed later; None for any other one."""
    if isinstance(error, DeniedError):
        return NoFileError(f"{what}: {error.strerror}")
    return DiskFullError(f"{what}: the disk is full") if error.errno in _FULL else None


class AppendFile(Protocol):
    """A file open for appending. Every call may raise OSError."""

    def append(self, data: bytes) -> None:
        """Add data at the end; where it raises, any part of the data may be there."""

    def sync(self) -> None:
        """Make the content durable; where it raises, nothing is known of what the disk holds of it."""

    def descriptor(self) -> int | None:
        """Return what fdatasync(2) can be called with in the place of `sync`; None where there is no such thing."""

    def truncate(self, size: int) -> None:
        """Cut the file to ``size`` bytes, durable with the next sync; what is appended next follows there."""

    def reserve(self, size: int) -> None:
        """Make the file ``size`` bytes long, of zeros that appending replaces, and have the room for it where that can be had.

        A sync then need not write the file's length, which takes half its time.
        """

    def withdraw(self, size: int) -> None:
        """Take back what was appended behind ``size`` bytes, as `truncate` does; the file stays as long as it was made."""

    def close(self) -> None:
        """Let go of it, without a sync."""


class Disk(Protocol):
    """A directory whose subdirectories do not count. Every call may raise OSError; a file that is missing raises FileNotFoundError.

    What takes a file's name raises `DeniedError` where the system denies it. Several threads may call it at once, for different
    files.
    """

    @property
    def path(self) -> str:
        """What an operator knows it by."""

    def names(self) -> list[str]:
        """Return the names of the files, in any order."""

    def size(self, name: str) -> int:
        """Return a file's length, bytes."""

    def read(self, name: str, offset: int, max_bytes: int) -> bytes:
        """Return up to ``max_bytes`` from ``offset`` on; fewer only at the end of the file."""

    def create(self, name: str, reserve_bytes: int = 0) -> AppendFile:
        """Open a new file; one of that name is emptied."""

    def open(self, name: str) -> AppendFile:
        """Open a file to append behind what it holds."""

    def replace(self, old: str, new: str) -> None:
        """Give a file another name at once; one of that name is gone."""

    def remove(self, name: str) -> None:
        """Remove a file."""

    def sync(self) -> None:
        """Make names durable: what was created, replaced and removed."""


class DirectoryDisk:
    """A directory of the file system. Raises OSError where it cannot be made."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        if not directory.is_dir():
            directory.mkdir(parents=True, exist_ok=True)
            parent = _opened_directory(directory.parent)
            try:
                os.fsync(parent)
            finally:
                os.close(parent)
        # Held: a name that was changed must be made durable, however many files are open then.
        self._descriptor = _opened_directory(directory)
        weakref.finalize(self, os.close, self._descriptor)

    @property
    def path(self) -> str:
        """The directory's path."""
        return str(self._directory)

    def names(self) -> list[str]:
        """Return the names of the files, in any order."""
        with _denials(), os.scandir(self._directory) as found:
            return [entry.name for entry in found if entry.is_file(follow_symlinks=False)]

    def size(self, name: str) -> int:
        """Return a file's length, bytes."""
        return (self._directory / name).stat().st_size

    def read(self, name: str, offset: int, max_bytes: int) -> bytes:
        """Return up to ``max_bytes`` from ``offset`` on; fewer only at the end of the file."""
        with _denials():
            descriptor = os.open(self._directory / name, os.O_RDONLY | os.O_CLOEXEC)
        try:
            data = os.pread(descriptor, max_bytes, offset)
            if len(data) == max_bytes or not data:
                return data
            pieces = [data]
            missing = max_bytes - len(data)
            while missing and data:
                data = os.pread(descriptor, missing, offset + max_bytes - missing)
                pieces.append(data)
                missing -= len(data)
            return b"".join(pieces)
        finally:
            os.close(descriptor)

    def create(self, name: str, reserve_bytes: int = 0) -> AppendFile:
        """Open a new file, as long as ``reserve_bytes`` where that can be had; one of that name is emptied."""
        with _denials():
            file = _DescriptorFile(os.open(self._directory / name, _CREATE, 0o600), 0)
        file.reserve(reserve_bytes)
        return file

    def open(self, name: str) -> AppendFile:
        """Open a file to append behind what it holds."""
        with _denials():
            descriptor = os.open(self._directory / name, _CONTINUE)
        return _DescriptorFile(descriptor, os.fstat(descriptor).st_size)

    def replace(self, old: str, new: str) -> None:
        """Give a file another name at once; one of that name is gone."""
        with _denials():
            (self._directory / old).replace(self._directory / new)

    def remove(self, name: str) -> None:
        """Remove a file."""
        with _denials():
            (self._directory / name).unlink()

    def sync(self) -> None:
        """Make names durable: what was created, replaced and removed."""
        os.fsync(self._descriptor)


class _DescriptorFile:
    def __init__(self, descriptor: int, end: int) -> None:
        self._descriptor = descriptor
        self._end = end
        # How long it was made.
        self._length = end

    def append(self, data: bytes) -> None:
        written = os.pwrite(self._descriptor, data, self._end)
        self._end += written
        if written == len(data):
            return
        rest = memoryview(data)[written:]
        while rest:
            written = os.pwrite(self._descriptor, rest, self._end)
            self._end += written
            rest = rest[written:]

    def sync(self) -> None:
        _sync_data(self._descriptor)

    def descriptor(self) -> int:
        return self._descriptor

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)
        self._end = self._length = size

    def reserve(self, size: int) -> None:
        if size <= self._end:
            return
        # A file system that cannot, or a full disk: appending will tell. The length can be had all the same.
        with suppress(OSError):
            if _reserve is not None:
                _reserve(self._descriptor, self._end, size - self._end)
        with suppress(OSError):
            os.ftruncate(self._descriptor, size)
        self._length = os.fstat(self._descriptor).st_size

    def withdraw(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)
        if size < self._length:
            # A hole takes no room.
            os.ftruncate(self._descriptor, self._length)
        self._end = size

    def close(self) -> None:
        os.close(self._descriptor)


def _opened_directory(directory: Path) -> int:
    return os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


@contextmanager
def _denials() -> Iterator[None]:
    """Tell what the system denies from what the disk cannot."""
    try:
        yield
    except FileNotFoundError:
        raise
    except OSError as error:
        if error.errno == errno.EIO or error.errno in _FULL:
            raise
        raise DeniedError(error.errno, error.strerror, error.filename) from error
