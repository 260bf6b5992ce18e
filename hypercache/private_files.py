"""Files and directories that only their owner can access, regardless of the umask."""

import os
import stat
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path

FILE_MODE: Final = 0o600
DIRECTORY_MODE: Final = 0o700
_GROUP_AND_OTHERS: Final = 0o077


def private_opener(path: str | os.PathLike[str], flags: int) -> int:
    """Open a file, which is private if this creates it. This is an ``opener`` for `open`."""
    return os.open(path, flags, FILE_MODE)


def write_private(path: Path, data: bytes) -> None:
    """Create or overwrite a file, which is private before it has the data. Raises OSError."""
    with open(path, "wb", opener=private_opener) as file:
        make_private(file.fileno())
        file.write(data)


def make_directory(path: Path) -> None:
    """Create a directory and its parents. Those that exist keep their modes. Raises OSError."""
    if not path.parent.exists():
        make_directory(path.parent)
    path.mkdir(DIRECTORY_MODE, exist_ok=True)


def make_private(file: Path | int) -> None:
    """Take all permissions from the group and from others, for a regular file or a directory. A symbolic link is not followed.

    Nothing happens if the file is missing or belongs to another user, or if its file system has no modes.
    """
    with suppress(OSError):
        mode = (os.fstat(file) if isinstance(file, int) else file.lstat()).st_mode
        if mode & _GROUP_AND_OTHERS and (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
            os.chmod(file, stat.S_IMODE(mode) & ~_GROUP_AND_OTHERS)  # noqa: PTH101 - may be a descriptor


def make_log_private(path: Path) -> None:
    """Apply `make_private` to a log file and to its rotated files, ``NAME.1`` and so on."""
    with suppress(OSError):
        for each in path.parent.iterdir():
            if each == path or (each.stem == path.name and each.suffix[1:].isdecimal()):
                make_private(each)
