"""Keeps the reads of a storage node within its memory limit. A request names keys, and the sizes of their values are unknown."""

import time
from typing import TYPE_CHECKING

from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.storage_tier.backends._limits import (
    READ_COPIES_COUNT,
    READ_FRAME_COPIES_COUNT,
    READ_POLL_SECONDS,
    READ_SHARE,
    READ_UNCHECKED_BYTES,
    READ_WAIT_SECONDS,
)

if TYPE_CHECKING:
    from hypercache.memory_share import MemoryShare


class ReadTooLargeError(BackendRefusedError):
    """The values of a read do not fit into memory together. The caller must ask for fewer."""


class ReadBudget:
    """The memory of one read. It blocks the reader thread while the replies to earlier reads fill the memory.

    Attributes:
        max_bytes: the limit on the values of a read, unless it has only one.
    """

    def __init__(self, memory: MemoryShare) -> None:
        self.max_bytes = max(memory.buffer_bytes // READ_SHARE, READ_UNCHECKED_BYTES)
        self._memory = memory
        self._bytes = self._checked_bytes = self._count = 0

    def add(self, size: int) -> None:
        """Count a value, if possible before it is loaded. Raises ReadTooLargeError or BackendUnavailableError."""
        self._count += 1
        self._bytes += size
        if self._count > 1 and self._bytes > self.max_bytes:
            raise ReadTooLargeError(f"{self._count} values have {self._bytes} bytes")
        if self._bytes >= self._checked_bytes:
            self._checked_bytes = self._bytes + READ_UNCHECKED_BYTES
            self._wait_for_room()

    def _wait_for_room(self) -> None:
        memory, size, end = self._memory, self._bytes, time.monotonic() + READ_WAIT_SECONDS
        # The largest values, and reads that have waited in vain, may go beyond the room.
        while memory.room() < READ_FRAME_COPIES_COUNT * size:
            is_late = time.monotonic() >= end
            if (is_late or READ_FRAME_COPIES_COUNT * size > memory.space_bytes // 2) and memory.fits(READ_COPIES_COUNT * size):
                return
            if is_late:
                raise BackendUnavailableError(f"{size} bytes of values do not fit into the free memory (memory.limit)")
            time.sleep(READ_POLL_SECONDS)
