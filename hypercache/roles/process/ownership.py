"""Ownership of the data directory under ``twistd --uid``.

A role is constructed before twistd drops its privileges, so that it can read keys that only root may read. The files that it
creates meanwhile belong to root, and must be given to the user that it runs as.
"""

import os
import pwd
import stat
from typing import TYPE_CHECKING

from hypercache.errors import ConfigurationError
from hypercache.persistence.data_directory import is_own

if TYPE_CHECKING:
    from pathlib import Path


class DataDirectoryOwner:
    """Gives a data directory to a user. Create it before the role, so that it knows which directories did not exist."""

    def __init__(self, directory: Path, uid: int, gid: int | None) -> None:
        self._directory = directory = directory.absolute()
        self._uid = uid
        self._gid = pwd.getpwuid(uid).pw_gid if gid is None else gid  # as twistd chooses it
        self._missing = [path for path in (directory, *directory.parents) if not path.exists()]

    def transfer(self) -> None:
        """Change the owner of the role's files that belong to root, also from earlier runs. Raises ConfigurationError on failure.

        Other files are left alone, and so is a directory that contains any.
        """
        try:
            for path in self._missing:
                self._chown(os.fspath(path))
            for top, directories, files, descriptor in os.fwalk(self._directory.resolve()):
                if top == os.fspath(self._directory.resolve()):
                    foreign = {name for name in (*directories, *files) if not is_own(name)}
                    if foreign <= {"lost+found"}:
                        self._chown(".", descriptor)
                    directories[:] = set(directories) - foreign
                    files[:] = set(files) - foreign
                for name in (*directories, *files):
                    self._chown(name, descriptor)
        except OSError as error:
            raise ConfigurationError(f"cannot give {self._directory} to user {self._uid}: {error.strerror}") from None

    def _chown(self, name: str, directory: int | None = None) -> None:
        # The user can write here, so a symbolic or hard link must not lead to a file elsewhere.
        found = os.stat(name, dir_fd=directory, follow_symlinks=False)
        if found.st_uid == 0 and (stat.S_ISDIR(found.st_mode) or (stat.S_ISREG(found.st_mode) and found.st_nlink == 1)):
            os.chown(name, self._uid, self._gid, dir_fd=directory, follow_symlinks=False)
