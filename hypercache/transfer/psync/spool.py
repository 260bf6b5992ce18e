"""A limited queue of bytes between two threads, which overflows from memory into a temporary file."""

import os
import shutil
import tempfile
import threading
from collections import deque
from typing import IO


class Spool:
    """Keeps bytes in order. The file is a ring buffer. It has no name, and takes at most half of the free disk space."""

    def __init__(self, memory_max_bytes: int, file_max_bytes: int) -> None:
        self._memory_max_bytes = memory_max_bytes
        self._file_max_bytes = file_max_bytes
        self._lock = threading.Lock()
        self._memory: deque[bytes] = deque()  # older than the bytes in the file
        self._memory_bytes = 0
        self._file: IO[bytes] | None = None
        self._begin = self._end = 0  # of the unread bytes in the file, before they wrap around

    def __len__(self) -> int:
        with self._lock:
            return self._memory_bytes + self._end - self._begin

    def put(self, data: bytes) -> int:
        """Append bytes, and return how many of them fit. Without a usable file, only the memory is used."""
        with self._lock:
            if self._begin == self._end and self._memory_bytes < self._memory_max_bytes:
                self._memory.append(data)
                self._memory_bytes += len(data)
                return len(data)
            try:
                return self._write(data)
            except OSError:
                return 0

    def take(self, size: int) -> bytes:
        """Remove and return up to ``size`` bytes."""
        with self._lock:
            if not self._memory:
                return self._read(size)
            parts = []
            while self._memory and size:
                part = self._memory.popleft()
                if len(part) > size:
                    self._memory.appendleft(part[size:])
                parts.append(part[:size])
                size -= len(parts[-1])
            data = b"".join(parts)
            self._memory_bytes -= len(data)
            return data

    def close(self) -> None:
        """Free the file, and accept no more bytes."""
        with self._lock:
            self._memory_max_bytes = self._file_max_bytes = 0
            self._close_file()

    def _write(self, data: bytes) -> int:
        if self._file is None:
            self._file_max_bytes = min(self._file_max_bytes, shutil.disk_usage(tempfile.gettempdir()).free // 2)
            if not self._file_max_bytes:
                return 0
            self._file = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115 - `_close_file` closes it
        at = self._end % self._file_max_bytes
        room = self._file_max_bytes - max(at, self._end - self._begin)
        count = os.pwrite(self._file.fileno(), data[:room], at)
        self._end += count
        return count

    def _read(self, size: int) -> bytes:
        if self._file is None:
            return b""
        at = self._begin % self._file_max_bytes
        data = os.pread(self._file.fileno(), min(size, self._end - self._begin, self._file_max_bytes - at), at)
        self._begin += len(data)
        if self._begin == self._end:
            self._close_file()
        return data

    def _close_file(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file, self._begin, self._end = None, 0, 0
