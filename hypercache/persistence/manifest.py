"""What must be in a directory of logs and snapshots, kept beside it: no log can tell that its end, or all of it, is missing.

It names files and how long each is at least. What is appended to has its length from the beginning (`AppendFile.reserve`), so that
a write costs nothing here. After a crash what it says is true; after a file was taken away, emptied or cut short it is not.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from hypercache.errors import LogDamagedError
from hypercache.persistence.disk import Disk, refusal

_READ_BYTES: Final = 1 << 30
_NUMBER: Final = re.compile(r"\d+")


class _Files(msgspec.Struct, frozen=True):
    """The least length of each file, bytes, by name."""

    snapshot: dict[str, int] = {}
    log: dict[str, int] = {}


class Manifest:
    """The files of one directory. Several threads may write it.

    ``current``: whether it tells of the files as they are (`Identity.manifests_count`); else it is removed. Raises LogDamagedError
    where it cannot be read, OSError where the disk failed.
    """

    def __init__(self, disk: Disk, name: str, advice: str | None = None, *, current: bool = True) -> None:
        self._disk = disk
        self._name = name
        # What the operator can do where a file is missing; None for going on without.
        self._advice = advice or f"restore it from a copy, or remove {self.path} to go on with what is left"
        self._lock = threading.Lock()
        self._files = _Files()
        if not current:
            self.forget()
        if name not in disk.names():
            return
        try:
            self._files = msgspec.json.decode(disk.read(name, 0, _READ_BYTES), type=_Files)
        except msgspec.DecodeError as error:
            reason = f"it names the files that must be there ({error}); restore it, or remove it to go on with those that are"
            raise LogDamagedError(self.path, 0, reason) from None

    @property
    def path(self) -> str:
        """Where it is."""
        return f"{self._disk.path}/{self._name}"

    @property
    def is_empty(self) -> bool:
        """Whether nothing must be there."""
        return not (self._files.log or self._files.snapshot)

    def require(self, disk: Disk, *, since: int = 0) -> None:
        """Hold the directory against what must be in it.

        Raises LogDamagedError where a file is missing, or shorter than it was, OSError where the disk failed.
        """
        names = disk.names()
        for kind, files in (("snapshot-", self._files.snapshot), ("log-", self._files.log)):
            last = max((_rank(name) for name in names if name.startswith(kind) and name.endswith(".hc")), default=())
            for name, least_bytes in files.items():
                rank = _rank(name)
                if kind == "log-" and rank[0] < since:
                    continue
                if last > rank == max(map(_rank, files)):
                    # Another one took its place, and a crash came before that was written down.
                    continue
                size = disk.size(name) if name in names else 0
                if size < least_bytes:
                    what = f"it had {least_bytes} bytes and has {size}" if name in names else "the file is missing"
                    raise LogDamagedError(f"{disk.path}/{name}", size, f"{what}; {self._advice}")

    def keep(self, *, snapshot: Mapping[str, int] | None = None, log: Mapping[str, int] | None = None) -> bool:
        """Name other files from now on, durably. They are so long durably, and the last one is cut to less only when this says so.

        ``snapshot``: the least length of each snapshot by name; None for those that are named now. Returns whether it does; False
        where the disk is full or denies a file: then it says what it said before, which does no harm. Raises OSError where the disk
        failed.
        """
        with self._lock:
            files = self._files
            changed = _Files(files.snapshot if snapshot is None else dict(snapshot), files.log if log is None else dict(log))
            try:
                if changed != files:
                    self._write(changed)
            except OSError as error:
                if refusal(error, self.path) is None:
                    raise
                return False
            self._files = changed
            return True

    def forget(self) -> None:
        """Remove it: nothing must be there. Raises OSError where it cannot be removed."""
        with self._lock:
            if self._name in self._disk.names():
                self._disk.remove(self._name)
                self._disk.sync()
            self._files = _Files()

    def _write(self, files: _Files) -> None:
        # Beside and renamed, both durable, so that a crash leaves the old or the new one, whole.
        beside = self._name + ".part"
        file = self._disk.create(beside)
        try:
            file.append(msgspec.json.encode(files))
            file.sync()
        finally:
            file.close()
        self._disk.replace(beside, self._name)
        self._disk.sync()


def _rank(name: str) -> tuple[Any, ...]:
    """Return the numbers in a file's name: the later file has the higher ones."""
    return tuple(map(int, _NUMBER.findall(name)))
