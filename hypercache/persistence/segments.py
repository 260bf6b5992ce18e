"""Segmented log files: only the last segment is appended to (docs/internals/durability.md).

Base of the Raft log and the store log, which differ in their records and durability guarantees.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NoReturn

from hypercache.persistence.disk import AppendFile, DeniedError, Disk, translate_error

_NAME: Final = re.compile(r"log-(\d{10,})\.hc")


def segment_name(number: int) -> str:
    """Return a segment's file name."""
    return f"log-{number:010d}.hc"


def segment_numbers(names: Iterable[str]) -> list[int]:
    """Return the segment numbers found in a list of file names, ascending."""
    return sorted(int(found[1]) for name in names if (found := _NAME.fullmatch(name)))


class SegmentedLog:
    """The segments of a log. After an OSError the state of the disk is unknown."""

    def __init__(self, disk: Disk, segment_bytes: int, found: Iterable[tuple[int, int]]) -> None:
        self._disk = disk
        self._segment_bytes = segment_bytes  # a larger batch gets its own segment
        # One subclass-defined value per segment number, ascending.
        self._segments = dict(found)
        self._file: AppendFile | None = None
        # Offsets in the last segment: the end of its header, and the position of the next batch.
        self._head_end = self.end = 0

    @property
    def number(self) -> int:
        """The number of the last segment; 0 for none."""
        return next(reversed(self._segments), 0)

    @property
    def name(self) -> str:
        """The file name of the last segment."""
        return segment_name(self.number)

    @property
    def count(self) -> int:
        """The number of segments."""
        return len(self._segments)

    def has_room(self, size: int) -> bool:
        """Return whether a batch of ``size`` bytes, including its end marker, goes into the last segment."""
        return self.end + size <= self._segment_bytes or self.end == self._head_end

    def drop_before(self, number: int) -> None:
        """Remove the segments before ``number``. If access is denied, the next call retries."""
        gone = [each for each in self._segments if each < number]
        if not gone:
            return
        with suppress(DeniedError):
            for each in gone:
                self._disk.remove(segment_name(each))
                del self._segments[each]
        self._disk.sync()

    # For subclasses

    def _follow(self, number: int, head: bytes, known: int) -> None:
        """Finish the current segment and durably start a new one with the header ``head``.

        Raises DiskFullError, or NoFileError if access is denied; the current segment then remains the last.
        """
        self._switch(self._create(number), number, head, known, syncs=True)

    def _create(self, number: int) -> AppendFile:
        """Durably create the empty file of the next segment. It must exist before the previous one may be trimmed."""
        name = segment_name(number)
        try:
            file = self._disk.create(name, self._segment_bytes)
            self._disk.sync()
        except OSError as error:
            self._refuse(error, f"{name} cannot be made")
        return file

    def _switch(self, file: AppendFile, number: int, head: bytes, known: int, *, syncs: bool) -> None:
        """Finish the current segment and continue in the file from `_create`. ``syncs`` makes the header durable."""
        name = segment_name(number)
        self._finish()
        try:
            file.append(head)
            if syncs:
                file.sync()
        except OSError as error:
            if translate_error(error, name) is not None:
                # Leave an empty file, which does not count as a segment and is reused once there is space.
                file.truncate(0)
                file.sync()
                file.close()
            self._refuse(error, f"{name} cannot be begun")
        if self._file is not None:
            self._file.close()
        self._file = file
        self._segments[number] = known
        self._head_end = self.end = len(head)

    def _finish(self) -> None:
        """Durably trim the last segment to the end of its last batch."""
        if self._file is not None:
            self._file.truncate(self.end)
            self._file.sync()

    @property
    def _opened(self) -> AppendFile:
        """The open file of the last segment."""
        assert self._file is not None, "a log is begun or resumed first"
        return self._file

    def _add(self, *buffers: bytes) -> OSError | None:
        """Append data without syncing. If the disk is full, append nothing and return the error."""
        file, end = self._opened, self.end
        try:
            for data in buffers:
                file.append(data)
                end += len(data)
        except OSError as error:
            if translate_error(error, self.name) is None:
                raise
            file.withdraw(self.end)
            return error
        self.end = end
        return None

    def _refuse(self, error: OSError, what: str) -> NoReturn:
        """Raise the translation of a harmless error (see `translate_error`), or else the error itself."""
        refused = translate_error(error, f"{self._disk.path}/{what}")
        if refused is None:
            raise error
        raise refused from error
