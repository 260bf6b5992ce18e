"""Incremental builder for large array replies."""

from collections.abc import Iterable

from hypercache.errors import CommandError
from hypercache.limits import OUTPUT_PIECE_BYTES
from hypercache.resp.replies import Pieces, bulks
from hypercache.resp.session import Session
from hypercache.resp.state._reply_limits import REPLY_DOES_NOT_FIT


class ArrayBuilder:
    """Accumulates the bulk strings of an array reply. With a ``session``, it raises CommandError if they do not fit."""

    def __init__(self, session: Session | None = None) -> None:
        self._session = session
        self._total = 0
        self._count = 0
        # Completed chunks, and the parts of the current chunk.
        self._chunks: list[bytes] = []
        self._parts: list[bytes] = []
        self._size = 0

    def add(self, strings: Iterable[bytes]) -> None:
        """Append strings."""
        self.add_reply(bulks(list(strings)))

    def add_reply(self, reply: bytes) -> None:
        """Append all elements of an encoded array reply."""
        begin = reply.index(b"\r\n")
        self._count += int(reply[1:begin])
        part = reply[begin + 2 :]
        self._parts.append(part)
        self._size += len(part)
        if self._size > OUTPUT_PIECE_BYTES:
            self._total += self._size
            if self._session is not None and self._total > self._session.server.admission.reply_limits.reply_max:
                raise CommandError(REPLY_DOES_NOT_FIT)
            self._chunks.append(b"".join(self._parts))
            self._parts = []
            self._size = 0

    def reply(self, before: bytes = b"") -> bytes | Pieces:
        """Return the encoded array, prefixed with ``before``. A large reply is returned as `Pieces`."""
        head = b"%b*%d\r\n" % (before, self._count)
        if not self._chunks:
            return b"".join((head, *self._parts))
        return Pieces((head, *self._chunks, b"".join(self._parts)))
