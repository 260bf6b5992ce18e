"""An array of strings as a reply, made bit by bit, however long it becomes."""

from __future__ import annotations

from collections.abc import Iterable

from hypercache.limits import OUTPUT_PIECE_BYTES
from hypercache.resp.replies import Pieces, bulk


class Listing:
    """The strings that were found so far."""

    def __init__(self) -> None:
        self._count = 0
        # What fills a piece, and what does not yet.
        self._pieces: list[bytes] = []
        self._parts: list[bytes] = []
        self._size = 0

    def add(self, strings: Iterable[bytes]) -> None:
        """Add strings."""
        parts = list(map(bulk, strings))
        self._count += len(parts)
        self._add(b"".join(parts))

    def add_reply(self, reply: bytes) -> None:
        """Add all strings of an array that is a reply."""
        begin = reply.index(b"\r\n")
        self._count += int(reply[1:begin])
        self._add(reply[begin + 2 :])

    def _add(self, part: bytes) -> None:
        self._parts.append(part)
        self._size += len(part)
        if self._size > OUTPUT_PIECE_BYTES:
            self._pieces.append(b"".join(self._parts))
            self._parts = []
            self._size = 0

    def reply(self, before: bytes = b"") -> bytes | Pieces:
        """Return the array, behind what comes before it; in pieces where it is long."""
        head = b"%b*%d\r\n" % (before, self._count)
        if not self._pieces:
            return b"".join((head, *self._parts))
        return Pieces((head, *self._pieces, b"".join(self._parts)))
