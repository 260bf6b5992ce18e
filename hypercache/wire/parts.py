"""Messages that exceed a frame: cut into parts, and put together again (MORE tag 6; docs/reference/wire-protocol.md).

Each part is a frame of the message's type whose body is a slice of the message's. The first carries the message's extension too.
The parts of a message come in their order, one behind the other, on one stream; the next message there takes the place of one that
was broken off.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from io import BytesIO
from itertools import chain
from typing import Final

from hypercache.errors import MalformedMessageError
from hypercache.limits import TRANSFER_MAX_BYTES
from hypercache.wire.extension import Extension, More, Part, encode_extension, read_extension

PART_HEAD_MAX_BYTES: Final = 512
"""What a frame keeps free for the extension of the first part; one that is longer is a version vector of very many nodes."""


class Pieces:
    """A payload in pieces, for copying a long one may block for long. The first piece holds the whole extension."""

    __slots__ = ("_size", "pieces")

    def __init__(self, *pieces: bytes) -> None:
        self.pieces = pieces
        self._size = sum(map(len, pieces))

    def __len__(self) -> int:
        return self._size


Payload = bytes | Pieces
"""A payload of version 0x02, extension and body."""


def joined(payload: Payload) -> bytes:
    """Return a payload as it is sent in one frame."""
    return b"".join(payload.pieces) if isinstance(payload, Pieces) else payload


def cut(payload: Pieces, transfer: int, stream: int, part_bytes: int) -> Iterator[bytes]:
    """Yield the payloads of the frames that carry a longer one.

    The payload must be neither compressed nor signed. Its parts travel on ``stream`` instead of its own, with ``part_bytes`` of the
    body in each.
    """
    extension, start, _ = read_extension(payload.pieces[0])
    total = len(payload) - start
    own = extension.more or More()
    offset = 0
    pieces: list[bytes | memoryview] = [memoryview(payload.pieces[0])[start:], *payload.pieces[1:]]
    # What is long begins a part of its own: where it arrives it is written once, to where it stays.
    apart = 0 < sum(map(len, pieces[:-1])) <= part_bytes
    runs = (pieces[:-1], pieces[-1:]) if apart else (pieces,)
    for slices in chain.from_iterable(_slices(run, part_bytes) for run in runs):
        part = Part(transfer, offset, total)
        if offset:
            head = Extension(stream=stream, more=More(part=part))
        else:
            more = More(own.version_vector, own.retry_after, own.view, own.follows, part)
            head = Extension(extension.exchange, extension.reply, stream, extension.stamp, extension.trace, None, False, more)
        yield b"".join((encode_extension(head, b""), *slices))
        offset += sum(map(len, slices))


def _slices(pieces: Iterable[bytes | memoryview], size: int) -> Iterator[list[bytes | memoryview]]:
    """Yield slices of pieces, ``size`` bytes together, and what is left at the end."""
    found: list[bytes | memoryview] = []
    room = size
    for piece in pieces:
        view = memoryview(piece)
        while view:
            found.append(view[:room])
            view = view[room:]
            room -= len(found[-1])
            if not room:
                yield found
                found, room = [], size
    if found:
        yield found


class Assembly:
    """A message that arrives in parts. Raises MalformedMessageError if the first part is not its beginning, or it is too long."""

    __slots__ = ("_first", "_held", "_rest", "extension", "message_type", "total", "transfer", "wanted")

    def __init__(self, message_type: int, first: Extension) -> None:
        more = first.more
        assert more is not None
        assert more.part is not None
        if more.part.offset or not 0 < more.part.total <= TRANSFER_MAX_BYTES:
            raise MalformedMessageError(f"a transfer of {more.part.total} bytes that begins at {more.part.offset}")
        rest = More(more.version_vector, more.retry_after, more.view, more.follows)
        self.message_type = message_type
        # The message's own: without the part, and without the stream, which has counted the parts.
        self.extension = Extension(
            first.exchange, first.reply, 0, first.stamp, first.trace, None, False, None if rest == More() else rest
        )
        self.transfer = more.part.transfer
        self.total = more.part.total  # how long the body is, in bytes
        self.wanted = True  # whether what comes is kept; else it is only counted
        self._first = b""
        self._rest = BytesIO()
        self._held = 0

    def add(self, message_type: int, part: Part, body: bytes) -> list[bytes] | None:
        """Take the next part.

        When all parts are there, it returns the first part of the body, and all others as one; an empty list if the message is not
        wanted. Before that it returns None. Raises MalformedMessageError if it is not the next part.
        """
        if (message_type, part.transfer, part.offset, part.total) != (self.message_type, self.transfer, self._held, self.total):
            raise MalformedMessageError(f"a part at {part.offset} of transfer {part.transfer}, where {self._held} is next")
        self._held += len(body)
        if not body or self._held > self.total:
            raise MalformedMessageError(f"a part of {len(body)} bytes at {part.offset} of {self.total}")
        if self.wanted and not part.offset:
            self._first = body
        elif self.wanted:
            # What gigabytes would cost in the end is spent with each part: the buffer is handed over without a copy.
            self._rest.write(body)
        if self._held < self.total:
            return None
        pieces = [self._first, self._rest.getvalue()] if self.wanted else []
        self._first, self._rest = b"", BytesIO()
        return pieces
