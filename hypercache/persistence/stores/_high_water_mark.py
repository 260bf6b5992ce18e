"""Records how far the files of the stores have come, so that a node notices if it gets older ones back."""

from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from hypercache.persistence.disk import Disk
    from hypercache.persistence.io_worker import JournalThread, KernelJournal

FILE_NAME: Final = "position.json"
_PART_NAME: Final = f"{FILE_NAME}.part"
_READ_BYTES: Final = 4096

Position = tuple[int, int, int]
"""The boot that has written the newest file, the file's number, and the size of a segment or the clock reading of a snapshot."""
NO_FILES: Final[Position] = (0, 0, 0)


class HighWaterMark:
    """The record in a data directory. It is separate from the manifest, which an operator restores or deletes with the files.

    It is not synced, and disk errors are ignored: an outdated or damaged record only notices less.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._is_queued = False
        self.position = NO_FILES
        with suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
            if FILE_NAME in disk.names():
                self.position = msgspec.json.decode(disk.read(FILE_NAME, 0, _READ_BYTES), type=Position)

    def record(self, position: Position) -> None:
        """Replace the record. It may block."""
        if position != self.position:
            with suppress(OSError):
                with closing(self._disk.create(_PART_NAME)) as file:
                    file.append(msgspec.json.encode(position))
                self._disk.replace(_PART_NAME, FILE_NAME)
                self.position = position

    def record_on(self, journal: JournalThread | KernelJournal, position: Position) -> None:
        """Call `record` on a thread, unless an earlier call is still queued."""
        if position != self.position and not self._is_queued:
            self._is_queued = True
            journal.run(partial(self.record, position), self._on_recorded)

    def _on_recorded(self, *_: object) -> None:
        self._is_queued = False
