"""Manifest of the files that a log directory must contain. A log alone cannot reveal that its tail or all of it is lost.

The manifest lists files with their minimum sizes. Active segments are preallocated (`AppendFile.reserve`), so appends never update
it. It still holds after a crash, but not after a file was deleted, emptied or truncated.
"""

import re
import threading
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from hypercache.errors import LogDamagedError
from hypercache.persistence.disk import Disk, replace_durably, translate_error

_READ_BYTES: Final = 1 << 30
_NUMBER: Final = re.compile(r"\d+")


class _Files(msgspec.Struct, frozen=True):
    """Minimum size in bytes of each file, by name."""

    snapshot: dict[str, int] = {}
    log: dict[str, int] = {}


class Manifest:
    """The manifest of one directory. Thread-safe.

    If ``current`` is False (`Identity.manifests_count`), an existing manifest is outdated and is removed. Raises LogDamagedError if
    it is corrupt, and OSError on a disk error.
    """

    def __init__(self, disk: Disk, name: str, advice: str | None = None, *, current: bool = True) -> None:
        self._disk = disk
        self._name = name
        self.advice = advice  # what the operator of a cluster member does about a damaged file; None on a single node
        self._lock = threading.Lock()
        self._files = _Files()
        if not current:
            self.forget()
        if name not in disk.names():
            return
        try:
            self._files = msgspec.json.decode(disk.read(name, 0, _READ_BYTES), type=_Files)
        except msgspec.DecodeError as error:
            remedy = advice or "restore it, or remove it to continue with the existing files"
            raise LogDamagedError(self.path, 0, f"it lists the required files ({error}); {remedy}") from None

    @property
    def path(self) -> str:
        """The manifest's path."""
        return f"{self._disk.path}/{self._name}"

    @property
    def is_empty(self) -> bool:
        """Whether it lists no files."""
        return not (self._files.log or self._files.snapshot)

    def require(self, disk: Disk, *, since: int = 0) -> None:
        """Check a directory against the manifest.

        Raises LogDamagedError if a file is missing or too short, and OSError on a disk error.
        """
        names = disk.names()
        for kind, files in (("snapshot-", self._files.snapshot), ("log-", self._files.log)):
            last = max((_rank(name) for name in names if name.startswith(kind) and name.endswith(".hc")), default=())
            for name, min_bytes in files.items():
                rank = _rank(name)
                if kind == "log-" and rank[0] < since:
                    continue
                if last > rank == max(map(_rank, files)):
                    # A newer file replaced this one, and the process crashed before updating the manifest.
                    continue
                size = disk.size(name) if name in names else 0
                if size < min_bytes:
                    what = f"it had {min_bytes} bytes and has {size}" if name in names else "the file is missing"
                    advice = self.advice or f"restore it from a copy, or remove {self.path} to continue with the remaining files"
                    raise LogDamagedError(f"{disk.path}/{name}", size, f"{what}; {advice}")

    def keep(self, *, snapshot: Mapping[str, int] | None = None, log: Mapping[str, int] | None = None) -> bool:
        """Durably replace the listed files. They must already have these sizes on disk, and may shrink only after an update.

        ``snapshot`` and ``log`` map file names to minimum sizes; None keeps the current list. Returns False if the disk is full or
        access is denied, in which case the old manifest remains, which is harmless. Raises OSError on a disk error.
        """
        with self._lock:
            files = self._files
            changed = _Files(files.snapshot if snapshot is None else dict(snapshot), files.log if log is None else dict(log))
            try:
                if changed != files:
                    self._write(changed)
            except OSError as error:
                if translate_error(error, self.path) is None:
                    raise
                return False
            self._files = changed
            return True

    def forget(self) -> None:
        """Remove the manifest. Raises OSError on failure."""
        with self._lock:
            if self._name in self._disk.names():
                self._disk.remove(self._name)
                self._disk.sync()
            self._files = _Files()

    def _write(self, files: _Files) -> None:
        replace_durably(self._disk, self._name, msgspec.json.encode(files))


def _rank(name: str) -> tuple[Any, ...]:
    """Return the numbers in a file name, as a key that sorts newer files last."""
    return tuple(map(int, _NUMBER.findall(name)))
