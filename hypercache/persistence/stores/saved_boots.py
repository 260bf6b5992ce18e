"""Records which boots' changes the files of the stores hold, so that a node knows whether it has restarted with its data."""

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.persistence.disk import replace_durably

if TYPE_CHECKING:
    from hypercache.persistence.disk import Disk
    from hypercache.persistence.manifest import Manifest

FILE_NAME: Final = "boots.json"
_READ_BYTES: Final = 4096


class _Stored(msgspec.Struct, frozen=True):
    """A range of boots, each of which has loaded the data of the previous one and has saved its own changes."""

    first: int
    last: int
    has_files: bool  # whether the manifest listed any


class SavedBoots:
    """The record in a data directory. Create it before recovery changes the manifest.

    Disk errors are ignored: without a record of the previous boot, a node only reports that it may have lost its data.
    """

    def __init__(self, disk: Disk, manifest: Manifest, boot: int) -> None:
        self._disk = disk
        self._manifest = manifest
        self._boot = boot
        self._is_recorded = False
        self.first = boot  # the first boot whose data this one has
        with suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
            if FILE_NAME in disk.names():
                stored = msgspec.json.decode(disk.read(FILE_NAME, 0, _READ_BYTES), type=_Stored)
                # Files can be deleted only together with the manifest.
                if stored.last == boot - 1 and not (stored.has_files and manifest.is_empty):
                    self.first = stored.first

    def update(self, *, is_saved: bool) -> None:
        """Record whether the files have this boot's changes. The record can be withdrawn on a full disk too."""
        if is_saved == self._is_recorded:
            return
        with suppress(OSError):
            if is_saved:
                stored = _Stored(self.first, self._boot, not self._manifest.is_empty)
                replace_durably(self._disk, FILE_NAME, msgspec.json.encode(stored))
            elif FILE_NAME in self._disk.names():
                self._disk.remove(FILE_NAME)
                self._disk.sync()
            self._is_recorded = is_saved
