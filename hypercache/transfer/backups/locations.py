"""Where backups and exports are kept: a file, standard output or input, or an S3 object."""

import os
import secrets
import shutil
import sys
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from hypercache.errors import TransferError
from hypercache.transfer.backups.s3 import s3_object

if TYPE_CHECKING:
    from collections.abc import Iterator

Location = Path | str
"""A path, ``-`` or ``s3://BUCKET/KEY``. A `Path` is always a file."""

STANDARD_STREAM: Final = "-"
_DESCRIPTORS: Final = Path("/proc/self/fd")


def source_name(location: Location) -> str:
    """Return the name of a location that is read, for messages."""
    return "standard input" if location == STANDARD_STREAM else str(location)


def size_of(location: Location) -> int:
    """Return the size of a file or an object; 0 if it is not seen to exist. Raises TransferError or OSError."""
    if location == STANDARD_STREAM:
        return 0
    if isinstance(location, str) and "://" in location:
        with s3_object(location) as existing:
            return existing.size()
    return Path(location).stat().st_size if Path(location).is_file() else 0


@contextmanager
def writing(location: Location, *, replace: bool = True) -> Iterator[BinaryIO]:
    """Open a location for writing. A file or an object is replaced only if the block succeeds.

    Raises TransferError or OSError; FileExistsError if the location exists and ``replace`` is false.
    """
    if location == STANDARD_STREAM:
        if sys.stdout.isatty():
            raise TransferError("standard output is a terminal; redirect it to a file or a pipe")
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    elif isinstance(location, str) and "://" in location:
        with s3_object(location) as destination, tempfile.TemporaryFile() as file:
            if not replace:
                destination.require_new()
            yield file
            destination.upload(file, replace=replace)
    elif not replace and Path(location).exists():
        raise FileExistsError(location)
    else:
        with _new_file(Path(location)) as new:
            yield new


@contextmanager
def reading(location: Location) -> Iterator[BinaryIO]:
    """Open a location as a seekable file. Pipes and objects are copied to a temporary file. Raises TransferError or OSError."""
    if location == STANDARD_STREAM:
        if sys.stdin.isatty():
            raise TransferError("standard input is a terminal; redirect it from a file or a pipe")
        with _copy_of(sys.stdin.buffer) as copy:
            yield copy
    elif isinstance(location, str) and "://" in location:
        with tempfile.TemporaryFile() as download:
            with s3_object(location) as source:
                source.download(download)
            download.seek(0)
            yield download
    else:
        with Path(location).open("rb") as file:
            if file.seekable():
                yield file
            else:
                with _copy_of(file) as copy:
                    yield copy


@contextmanager
def _copy_of(stream: BinaryIO) -> Iterator[BinaryIO]:
    with tempfile.TemporaryFile() as file:
        shutil.copyfileobj(stream, file)
        file.seek(0)
        yield file


@contextmanager
def _new_file(path: Path) -> Iterator[BinaryIO]:
    """Write a file that only its owner can read. It replaces ``path`` once it is complete and on disk."""
    if path.exists() and not path.is_file():
        raise TransferError(f"{path} is not a regular file")
    # The name is chosen first, so that no signal can come between creating the file and knowing what to remove.
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        unnamed = _unnamed_file(path.parent)
        with os.fdopen(
            os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600) if unnamed is None else unnamed, "wb"
        ) as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
            if unnamed is not None:
                # With a descriptor, which an absolute path does not use, Python calls linkat(2) and so follows the link.
                os.link(_DESCRIPTORS / str(unnamed), temporary, src_dir_fd=unnamed)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


def _unnamed_file(directory: Path) -> int | None:
    """Open a file that disappears even if the process is killed. Return None if the system has no such files."""
    if hasattr(os, "O_TMPFILE") and _DESCRIPTORS.is_dir():
        with suppress(OSError):
            return os.open(directory, os.O_TMPFILE | os.O_WRONLY, 0o600)
    return None
