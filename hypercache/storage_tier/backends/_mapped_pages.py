"""Limits the pages of LMDB's file that count as resident memory of the process."""

import ctypes
import mmap
import threading
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from hypercache.storage_tier.backends._limits import MAPPED_RECORD_BYTES, MAPPED_UNCHECKED_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.memory_share import MemoryShare

_madvise: Final = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)(("madvise", ctypes.CDLL(None)))


class MappedPages:
    """The pages that reads have mapped. After a release they stay in the kernel's cache, and a later read maps them again.

    Any thread may call it, also during a transaction.
    """

    def __init__(self, path: Path, memory: MemoryShare) -> None:
        self._path = path
        self._memory = memory
        self._lock = threading.Lock()
        self._ranges: list[tuple[int, int]] = []  # the addresses of the map; empty while they are unknown
        self._unchecked_bytes = 0
        memory.purging.subscribe(self.release)

    def visited(self, size: int = 0) -> None:
        """Count a record, and the part of it that was read. Release the pages if the process has used half of its space."""
        self._unchecked_bytes += MAPPED_RECORD_BYTES + size
        if self._unchecked_bytes >= MAPPED_UNCHECKED_BYTES:
            self._unchecked_bytes = 0
            if self._memory.room() < self._memory.space_bytes // 2:
                self.release()

    def release(self) -> None:
        """Remove the pages from the resident memory."""
        with self._lock:
            self._ranges = self._ranges or self._find_ranges()
            for start, end in self._ranges:
                _madvise(start, end - start, mmap.MADV_DONTNEED)

    @contextmanager
    def unmapping(self) -> Iterator[None]:
        """Allow the map to move or end in the block. A release at its former address would erase other memory."""
        with self._lock:
            self._ranges = []
            yield

    def _find_ranges(self) -> list[tuple[int, int]]:
        try:
            lines = Path("/proc/self/maps").read_bytes().splitlines()
        except OSError:
            return []
        name = b" " + bytes(self._path.resolve())
        found = [line.split()[0].split(b"-") for line in lines if line.endswith(name)]
        return [(int(start, 16), int(end, 16)) for start, end in found]
