"""The replication stream of one replica. An *offset* counts its bytes."""

from collections import deque


class Backlog:
    """The bytes that were not sent yet, and at least the last ``size`` of those that were. Offsets begin at ``start``."""

    def __init__(self, size: int, start: int = 0) -> None:
        self.end = start  # the offset after the last byte
        self.sent = start  # the offset after the last byte that was sent
        self._size = size
        self._start = start
        self._kept: deque[bytes] = deque()
        self._unsent: deque[bytes] = deque()

    @property
    def has_room(self) -> bool:
        """Whether fewer than ``size`` bytes wait."""
        return self.end - self.sent < self._size

    def append(self, data: bytes) -> None:
        """Add bytes at the end."""
        self._unsent.append(data)
        self.end += len(data)

    def take(self, max_bytes: int) -> bytes:
        """Return the next bytes to send. They exceed ``max_bytes`` by at most one `append`."""
        pieces, limit = [], self.sent + max_bytes
        while self._unsent and self.sent < limit:
            pieces.append(self._unsent.popleft())
            self.sent += len(pieces[-1])
        data = b"".join(pieces)
        self._kept.append(data)
        while self._kept and self.sent - self._start - len(self._kept[0]) >= self._size:
            self._start += len(self._kept.popleft())
        return data

    def reaches(self, offset: int) -> bool:
        """Return whether the stream can continue from an offset."""
        return self._start <= offset <= self.sent

    def rewind(self, offset: int) -> None:
        """Send again from an offset that the backlog `reaches`."""
        while self.sent > offset:
            data = self._kept.pop()
            if (keep := len(data) - (self.sent - offset)) > 0:
                self._kept.append(data[:keep])
                data = data[keep:]
            self._unsent.appendleft(data)
            self.sent -= len(data)
