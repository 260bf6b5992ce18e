"""Fragmentation and reassembly of messages that exceed a frame (MORE tag 6; docs/reference/wire-protocol.md).

Each fragment is a frame of the message's type with a slice of its body. The first also carries the message's extension. A message's
fragments are sent in order and without interleaving on one stream; a new message on that stream replaces an aborted one.
"""

import ctypes
from collections.abc import Iterable, Iterator
from io import BytesIO
from itertools import chain
from typing import Final

from msgspec.structs import replace

from hypercache.errors import MalformedMessageError
from hypercache.limits import TRANSFER_MAX_BYTES
from hypercache.wire.extension import Extension, More, Part, encode_extension, read_extension
from hypercache.wire.header import CUSTOM_TYPES

PART_HEAD_MAX_BYTES: Final = 512
"""Space reserved for the first fragment's extension. Only a version vector of very many nodes exceeds it."""

STREAM_ITEM: Final = 0
"""The transfer number of a message that belongs to the stream on which its fragments are sent."""

# Unlike `bytes(size)`, this does not touch the pages, so an announced size takes no memory until the data arrives.
_uninitialized_bytes: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_char_p, ctypes.c_ssize_t)(
    ("PyBytes_FromStringAndSize", ctypes.pythonapi)
)


class Pieces:
    """A payload as several buffers, because copying a large one would block. The first holds the whole extension.

    With ``is_slow``, it is fragmented even if it fits into a frame, so that its receiver may take several steps for it.
    """

    __slots__ = ("_size", "is_slow", "pieces")

    def __init__(self, *pieces: bytes, is_slow: bool = False) -> None:
        self.pieces = pieces
        self.is_slow = is_slow
        self._size = sum(map(len, pieces))

    def __len__(self) -> int:
        return self._size


Payload = bytes | Pieces
"""A version 0x02 payload: extension and body."""


def joined(payload: Payload) -> bytes:
    """Return a payload as one buffer."""
    return b"".join(payload.pieces) if isinstance(payload, Pieces) else payload


def needs_fragments(payload: Payload, frame_bytes: int) -> bool:
    """Return whether a payload is fragmented on a link whose frames have at most ``frame_bytes``."""
    return len(payload) > frame_bytes or (type(payload) is Pieces and payload.is_slow)


def cut(payload: Pieces, transfer: int, stream: int, part_bytes: int) -> Iterator[bytes]:
    """Split a payload, and yield the payloads of its fragments.

    The payload must be neither compressed nor signed. The fragments are sent on ``stream`` instead of its own stream, with
    ``part_bytes`` of the body in each.
    """
    extension, start, _ = read_extension(payload.pieces[0])
    total = len(payload) - start
    own = extension.more or More()
    offset = 0
    pieces: list[bytes | memoryview] = [memoryview(payload.pieces[0])[start:], *payload.pieces[1:]]
    # Start the large last field in a new fragment, so that the receiver writes it only once, to its final buffer.
    apart = 0 < sum(map(len, pieces[:-1])) <= part_bytes
    runs = (pieces[:-1], pieces[-1:]) if apart else (pieces,)
    for slices in chain.from_iterable(_slices(run, part_bytes) for run in runs):
        part = Part(transfer, offset, total)
        if offset:
            head = Extension(stream=stream, more=More(part=part))
        else:
            more = replace(own, part=part)
            head = Extension(extension.exchange, extension.reply, stream, extension.stamp, extension.trace, None, False, more)
        yield b"".join((encode_extension(head, b""), *slices))
        offset += sum(map(len, slices))


class FragmentedItem:
    """A large message of a stream, which is split as it is sent.

    Attributes:
        next: the payload of the next fragment; None after the last.
    """

    __slots__ = ("_fragments", "_size", "next")

    def __init__(self, payload: Payload, stream: int, part_bytes: int) -> None:
        self._size = len(payload)
        self._fragments = cut(payload if isinstance(payload, Pieces) else Pieces(payload), STREAM_ITEM, stream, part_bytes)
        self.next = next(self._fragments, None)

    def __len__(self) -> int:
        return self._size

    def pop(self) -> bytes:
        """Return the next fragment, and advance."""
        fragment, self.next = self.next, next(self._fragments, None)
        assert fragment is not None
        return fragment


def _slices(pieces: Iterable[bytes | memoryview], size: int) -> Iterator[list[bytes | memoryview]]:
    """Regroup buffers into lists of slices of ``size`` bytes in total. The last list may be shorter."""
    found: list[bytes | memoryview] = []
    remaining = size
    for piece in pieces:
        view = memoryview(piece)
        while view:
            found.append(view[:remaining])
            view = view[remaining:]
            remaining -= len(found[-1])
            if not remaining:
                yield found
                found, remaining = [], size
    if found:
        yield found


def is_stream_item(message_type: int, extension: Extension) -> bool:
    """Return whether a fragment belongs to a message of the stream on which it has arrived."""
    part = extension.more.part if extension.more is not None else None
    return message_type in CUSTOM_TYPES and part is not None and part.transfer == STREAM_ITEM and bool(extension.stream)


class Assembly:
    """Reassembles one message. Raises MalformedMessageError if the first fragment is not at offset 0 or the total is too large."""

    __slots__ = ("_first", "_received", "_rest", "extension", "is_item", "message_type", "total", "transfer", "wanted")

    def __init__(self, message_type: int, first: Extension) -> None:
        more = first.more
        assert more is not None
        assert more.part is not None
        if more.part.offset or not 0 < more.part.total <= TRANSFER_MAX_BYTES:
            raise MalformedMessageError(f"a transfer of {more.part.total} bytes that begins at {more.part.offset}")
        rest = replace(more, part=None)
        self.message_type = message_type
        self.is_item = is_stream_item(message_type, first)
        # The message's own extension, without the fragment tag, and without a stream that only carries the fragments.
        stream = first.stream if self.is_item else 0
        self.extension = Extension(
            first.exchange, first.reply, stream, first.stamp, first.trace, None, False, None if rest == More() else rest
        )
        self.transfer = more.part.transfer
        self.total = more.part.total  # body size in bytes
        self.wanted = True  # if False, fragments are only counted, not stored
        self._first = b""
        self._rest = BytesIO()
        self._received = 0

    def add(self, message_type: int, part: Part, body: bytes) -> list[bytes] | None:
        """Add the next fragment. Raises MalformedMessageError if it is out of order.

        Returns None until the message is complete. Then returns the first fragment's body and the rest as one buffer, or an empty
        list if the message is not wanted.
        """
        if (message_type, part.transfer, part.offset, part.total) != (self.message_type, self.transfer, self._received, self.total):
            raise MalformedMessageError(f"a part at {part.offset} of transfer {part.transfer}, where {self._received} is next")
        self._received += len(body)
        if not body or self._received > self.total:
            raise MalformedMessageError(f"a part of {len(body)} bytes at {part.offset} of {self.total}")
        if self.wanted and not part.offset:
            # A buffer that grows may move, and leave a resident copy behind. Every byte is written before it is read.
            self._first, self._rest = body, BytesIO(_uninitialized_bytes(None, self.total - len(body)))
        elif self.wanted:
            # Copying each fragment as it arrives avoids one long copy at the end: `getvalue` does not copy.
            self._rest.write(body)
        if self._received < self.total:
            return None
        pieces = [self._first, self._rest.getvalue()] if self.wanted else []
        self._first, self._rest = b"", BytesIO()
        return pieces
