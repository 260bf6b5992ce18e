"""Records which boots' changes the files of the stores hold, so that a node knows whether it has restarted with its data."""

from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.persistence.disk import replace_durably

if TYPE_CHECKING:
    from hypercache.persistence.disk import Disk
    from hypercache.persistence.manifest import Manifest

FILE_NAME: Final = "boots.json"
_READ_BYTES: Final = 4096
_BOOT_ID_FILE: Final = Path("/proc/sys/kernel/random/boot_id")
_UNKNOWN_MACHINE_BOOT: Final = "unknown"


def read_machine_boot() -> str:
    """Return the identifier that Linux draws when the machine starts; empty if there is none."""
    try:
        return _BOOT_ID_FILE.read_text().strip()
    except OSError:
        return ""


class _Stored(msgspec.Struct, frozen=True):
    """A range of boots, each of which has loaded the data of the previous one and has saved its own changes."""

    first: int
    last: int
    has_files: bool  # whether the manifest listed any
    machine_boot: str = ""  # the files may lack the last changes after any other start of the machine; empty if they are synced
    written_in: str = ""  # the start of the machine in which the last boot ran, even if they are synced


class SavedBoots:
    """The record in a data directory. Create it before recovery changes the manifest.

    Disk errors are ignored: without a record of the previous boot, a node only reports that it may have lost its data.
    ``machine_boot`` is as from `read_machine_boot`.
    """

    def __init__(self, disk: Disk, manifest: Manifest, boot: int, machine_boot: str) -> None:
        self._disk = disk
        self._manifest = manifest
        self._boot = boot
        self._machine_boot = machine_boot or _UNKNOWN_MACHINE_BOOT
        self._recorded = (False, True)  # the arguments of the last `update` that has succeeded
        self.first = boot  # the first boot whose data this one has
        self.is_same_machine_boot = False  # whether it is certain that no power loss has followed the previous boot
        with suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
            if FILE_NAME in disk.names():
                stored = msgspec.json.decode(disk.read(FILE_NAME, 0, _READ_BYTES), type=_Stored)
                # Files can be deleted only together with the manifest.
                has_files = not (stored.has_files and manifest.is_empty)
                if stored.last == boot - 1 and has_files and stored.machine_boot in ("", machine_boot):
                    self.first = stored.first
                    self.is_same_machine_boot = machine_boot != "" and machine_boot in (stored.machine_boot, stored.written_in)

    def update(self, *, is_saved: bool, is_synced: bool = True) -> None:
        """Record whether the files have this boot's changes, and whether they would after a power loss.

        The record can be withdrawn on a full disk too.
        A record of unsynced files is void after a power loss, so it is never synced.
        """
        if (is_saved, is_synced) == self._recorded:
            return
        with suppress(OSError):
            valid_in = "" if is_synced else self._machine_boot
            stored = _Stored(self.first, self._boot, not self._manifest.is_empty, valid_in, self._machine_boot)
            if is_saved and is_synced:
                replace_durably(self._disk, FILE_NAME, msgspec.json.encode(stored))
            elif is_saved:
                with closing(self._disk.create(FILE_NAME)) as file:
                    file.append(msgspec.json.encode(stored))
            elif FILE_NAME in self._disk.names():
                self._disk.remove(FILE_NAME)
                if is_synced:
                    self._disk.sync()
            self._recorded = is_saved, is_synced
