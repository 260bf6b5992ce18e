"""File system abstraction for persistence: one directory of append-only files.

Appended data is durable once the file is synced. Creating, removing or renaming a file is durable once the directory is synced.
Until then a crash may keep any subset of the sectors; a lost sector reads as zeros if the file was preallocated or later sectors
were kept. `hypercache.testing` has an in-memory directory that simulates this.
"""

import errno
import os
import weakref
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, Protocol

from hypercache.errors import DiskFullError, NoFileError
from hypercache.private_files import FILE_MODE, make_directory

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_CREATE: Final = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
_CONTINUE: Final = os.O_WRONLY | os.O_CLOEXEC

_FULL: Final = frozenset((errno.ENOSPC, errno.EDQUOT))

SECTOR_BYTES: Final = 512
"""The unit that a disk writes atomically."""


class DeniedError(OSError):
    """The OS denied access to a file (too many open files, read-only directory). Nothing changed, and open files still work."""


def translate_error(error: OSError, what: str) -> DiskFullError | None:
    """Translate an error that changed nothing and may be transient. Return None for any other error."""
    if isinstance(error, DeniedError):
        return NoFileError(f"{what}: {error.strerror}")
    return DiskFullError(f"{what}: the disk is full") if error.errno in _FULL else None


class AppendFile(Protocol):
    """A file open for appending. Every call may raise OSError."""

    def append(self, data: bytes) -> None:
        """Append data. After an error, any part of it may have been written."""

    def sync(self) -> None:
        """Make the content durable. After an error, the content on disk is unknown."""

    def descriptor(self) -> int | None:
        """Return a descriptor for calling fdatasync(2) instead of `sync`, or None if there is none."""

    def truncate(self, size: int) -> None:
        """Truncate the file to ``size`` bytes and continue appending there. Durable after the next sync."""

    def reserve(self, size: int) -> None:
        """Extend the file to ``size`` bytes of zeros, which appends overwrite, and allocate the space if possible.

        A sync then need not update the file size, which halves its time.
        """

    def withdraw(self, size: int) -> None:
        """Discard the data after ``size`` bytes like `truncate`, but keep the preallocated length."""

    def close(self) -> None:
        """Close the file without syncing."""


class Disk(Protocol):
    """A flat directory. Every call may raise OSError; a missing file raises FileNotFoundError.

    Methods that take a file name raise `DeniedError` if the OS denies access. Several threads may call them concurrently for
    different files.
    """

    @property
    def path(self) -> str:
        """The path, for messages."""

    def names(self) -> list[str]:
        """Return the names of the files, in any order."""

    def size(self, name: str) -> int:
        """Return a file's size in bytes."""

    def read(self, name: str, offset: int, max_bytes: int) -> bytes:
        """Read ``max_bytes`` at ``offset``; fewer only at the end of the file."""

    def create(self, name: str, reserve_bytes: int = 0) -> AppendFile:
        """Create a file, truncating any existing one."""

    def open(self, name: str) -> AppendFile:
        """Open an existing file for appending."""

    def replace(self, old: str, new: str) -> None:
        """Rename a file atomically, replacing any existing one."""

    def remove(self, name: str) -> None:
        """Remove a file."""

    def sync(self) -> None:
        """Make creations, renames and removals durable."""


def replace_durably(disk: Disk, name: str, data: bytes) -> None:
    """Replace a small file, so that a crash leaves either the old or the new content. Raises OSError."""
    temporary = name + ".part"
    file = disk.create(temporary)
    try:
        file.append(data)
        file.sync()
    finally:
        file.close()
    disk.replace(temporary, name)
    disk.sync()


class DirectoryDisk:
    """A `Disk` on a real directory. Raises OSError if the directory cannot be created."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        if not directory.is_dir():
            make_directory(directory)
            parent = _open_directory(directory.parent)
            try:
                os.fsync(parent)
            finally:
                os.close(parent)
        # Kept open so that the directory can be synced even at the file descriptor limit.
        self._descriptor = _open_directory(directory)
        weakref.finalize(self, os.close, self._descriptor)

    @property
    def path(self) -> str:
        """The directory's path."""
        return str(self._directory)

    def names(self) -> list[str]:
        """Return the names of the files, in any order."""
        with _translate_denials(), os.scandir(self._directory) as found:
            return [entry.name for entry in found if entry.is_file(follow_symlinks=False)]

    def size(self, name: str) -> int:
        """Return a file's size in bytes."""
        return (self._directory / name).stat().st_size

    def read(self, name: str, offset: int, max_bytes: int) -> bytes:
        """Read ``max_bytes`` at ``offset``; fewer only at the end of the file."""
        with _translate_denials():
            descriptor = os.open(self._directory / name, os.O_RDONLY | os.O_CLOEXEC)
        try:
            data = os.pread(descriptor, max_bytes, offset)
            if len(data) == max_bytes or not data:
                return data
            chunks = [data]
            missing = max_bytes - len(data)
            while missing and data:
                data = os.pread(descriptor, missing, offset + max_bytes - missing)
                chunks.append(data)
                missing -= len(data)
            return b"".join(chunks)
        finally:
            os.close(descriptor)

    def create(self, name: str, reserve_bytes: int = 0) -> AppendFile:
        """Create a file, truncating any existing one, and preallocate ``reserve_bytes`` if possible."""
        with _translate_denials():
            file = _DescriptorFile(os.open(self._directory / name, _CREATE, FILE_MODE), 0)
        file.reserve(reserve_bytes)
        return file

    def open(self, name: str) -> AppendFile:
        """Open an existing file for appending."""
        with _translate_denials():
            descriptor = os.open(self._directory / name, _CONTINUE)
        return _DescriptorFile(descriptor, os.fstat(descriptor).st_size)

    def replace(self, old: str, new: str) -> None:
        """Rename a file atomically, replacing any existing one."""
        with _translate_denials():
            (self._directory / old).replace(self._directory / new)

    def remove(self, name: str) -> None:
        """Remove a file."""
        with _translate_denials():
            (self._directory / name).unlink()

    def sync(self) -> None:
        """Make creations, renames and removals durable."""
        os.fsync(self._descriptor)


class _DescriptorFile:
    def __init__(self, descriptor: int, end: int) -> None:
        self._descriptor = descriptor
        self._end = end
        # The preallocated length.
        self._length = end

    def append(self, data: bytes) -> None:
        written = os.pwrite(self._descriptor, data, self._end)
        self._end += written
        if written == len(data):
            return
        remaining = memoryview(data)[written:]
        while remaining:
            written = os.pwrite(self._descriptor, remaining, self._end)
            self._end += written
            remaining = remaining[written:]

    def sync(self) -> None:
        os.fdatasync(self._descriptor)

    def descriptor(self) -> int:
        return self._descriptor

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)
        self._end = self._length = size

    def reserve(self, size: int) -> None:
        if size <= self._end:
            return
        # Ignore an unsupported call or a full disk: appends will report that. The length can still be set.
        with suppress(OSError):
            os.posix_fallocate(self._descriptor, self._end, size - self._end)
        with suppress(OSError):
            os.ftruncate(self._descriptor, size)
        self._length = os.fstat(self._descriptor).st_size

    def withdraw(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)
        if size < self._length:
            # Restore the length as a hole, which needs no disk space.
            os.ftruncate(self._descriptor, self._length)
        self._end = size

    def close(self) -> None:
        os.close(self._descriptor)


def _open_directory(directory: Path) -> int:
    return os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


@contextmanager
def _translate_denials() -> Iterator[None]:
    """Raise `DeniedError` for OS errors other than a missing file, an I/O error or a full disk."""
    try:
        yield
    except FileNotFoundError:
        raise
    except OSError as error:
        if error.errno == errno.EIO or error.errno in _FULL:
            raise
        raise DeniedError(error.errno, error.strerror, error.filename) from error
