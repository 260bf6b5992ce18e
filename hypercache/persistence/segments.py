"""The files of a log: one is appended to, those before it are whole (docs/internals/durability.md).

Raft's log and that of a node's own stores have this in common. What is in their files differs, and what is promised of it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NoReturn

from hypercache.persistence.disk import AppendFile, DeniedError, Disk, refusal

_NAME: Final = re.compile(r"log-(\d{10,})\.hc")


def segment_name(number: int) -> str:
    """Return a segment's file name."""
    return f"log-{number:010d}.hc"


def segment_numbers(names: Iterable[str]) -> list[int]:
    """Return the numbers of the segments among file names, ascending."""
    return sorted(int(found[1]) for name in names if (found := _NAME.fullmatch(name)))


class SegmentedLog:
    """The segments of a log. What raises OSError leaves the disk in a state that is not known."""

    def __init__(self, disk: Disk, segment_bytes: int, found: Iterable[tuple[int, int]]) -> None:
        self._disk = disk
        self._segment_bytes = segment_bytes  # a batch that is longer gets a segment of its own
        # By number, ascending, what the log must know of each.
        self._segments = dict(found)
        self._file: AppendFile | None = None
        # Where the head of the last one ends, and where its next batch goes.
        self._head_end = self.end = 0

    @property
    def number(self) -> int:
        """The number of the last one; 0 for none."""
        return next(reversed(self._segments), 0)

    @property
    def name(self) -> str:
        """The file name of the last one."""
        return segment_name(self.number)

    @property
    def count(self) -> int:
        """How many there are."""
        return len(self._segments)

    def has_room(self, size: int) -> bool:
        """Whether a batch of so many bytes, its end included, belongs into the last one."""
        return self.end + size <= self._segment_bytes or self.end == self._head_end

    def drop_before(self, number: int) -> None:
        """Remove the segments before the one of that number; what is denied now is done next time."""
        gone = [each for each in self._segments if each < number]
        if not gone:
            return
        with suppress(DeniedError):
            for each in gone:
                self._disk.remove(segment_name(each))
                del self._segments[each]
        self._disk.sync()

    # For the logs

    def _follow(self, number: int, head: bytes, known: int) -> None:
        """Begin another one with a head, durably; the one before is whole then.

        Raises DiskFullError: it does not fit, or is denied (NoFileError); the one before remains the last.
        """
        name = segment_name(number)
        try:
            # First there is another file, empty: only then may the one before end where its last batch does.
            file = self._disk.create(name, self._segment_bytes)
            self._disk.sync()
        except OSError as error:
            self._refuse(error, f"{name} cannot be made")
        self._finish()
        try:
            file.append(head)
            file.sync()
        except OSError as error:
            if refusal(error, name) is not None:
                # It stays, and is none: it is begun anew when there is room.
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
        """Make the last segment end where its last batch does, durably."""
        if self._file is not None:
            self._file.truncate(self.end)
            self._file.sync()

    @property
    def _opened(self) -> AppendFile:
        """The file of the last one."""
        assert self._file is not None, "a log is begun or resumed first"
        return self._file

    def _add(self, data: bytes) -> OSError | None:
        """Append all of it, or nothing where the disk is full; return that error then. Nothing is made durable."""
        file = self._opened
        try:
            file.append(data)
        except OSError as error:
            if refusal(error, self.name) is None:
                raise
            file.withdraw(self.end)
            return error
        self.end += len(data)
        return None

    def _refuse(self, error: OSError, what: str) -> NoReturn:
        """Raise what is told of an error that has changed nothing, or else the error."""
        refused = refusal(error, f"{self._disk.path}/{what}")
        if refused is None:
            raise error
        raise refused from error
