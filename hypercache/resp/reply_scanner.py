"""Finds the boundaries of encoded replies without decoding them."""

from collections.abc import Iterator
from typing import Final

from hypercache.errors import MalformedMessageError
from hypercache.resp.replies import OK, error

NO_ROOM: Final = b"-NOROOM\r\n"
"""Node-to-node placeholder for the reply to a command that ran, but whose reply did not fit in the frame."""

_LINES: Final = frozenset(b"+-:_,#(")
_BULK: Final = ord("$")
_BLOBS: Final = frozenset(b"$=!")
_LISTS: Final = frozenset(b"*~>")
_PAIRS: Final = frozenset(b"%|")
_HEADS_COUNT: Final = 1024
_HEADS: Final = tuple([b"$%d" % size for size in range(_HEADS_COUNT)])


def reply_end(data: bytes, pos: int) -> int:
    """Return the end of the reply that starts at the given offset. Raises MalformedMessageError if it is incomplete."""
    missing = 1
    try:
        while missing:
            missing -= 1
            kind = data[pos]
            end = data.index(b"\r\n", pos)
            if kind in _LINES:
                pos = end + 2
                continue
            count = int(data[pos + 1 : end])
            pos = end + 2
            if kind in _BLOBS:
                if count >= 0:
                    pos += count + 2
            elif kind in _LISTS:
                missing += max(count, 0)
            elif kind in _PAIRS:
                missing += 2 * count + (kind == 0x7C)
            else:
                raise MalformedMessageError(f"invalid reply type {kind:#x}")
            if pos > len(data):
                break
    except ValueError, IndexError:
        raise MalformedMessageError("incomplete or malformed reply") from None
    if pos > len(data):
        raise MalformedMessageError("truncated reply")
    return pos


def _short_strings(data: bytes, count: int) -> Iterator[tuple[bytes, bytes]] | None:
    """Fast path: return header-value pairs if all replies are short bulk strings without line breaks, otherwise None."""
    if len(data) > count * _HEADS_COUNT:
        return None
    pieces = data.split(b"\r\n")
    if len(pieces) != 2 * count + 1:
        return None
    heads, values = pieces[:-1:2], pieces[1::2]
    try:
        # If every header matches the length of its value, no part of a value was mistaken for a header.
        valid = heads == [_HEADS[len(value)] for value in values] and not pieces[-1]
    except IndexError:
        return None
    return zip(heads, values, strict=True) if valid else None


def split_replies(data: bytes, count: int) -> list[bytes]:
    """Split data into exactly ``count`` replies. Raises MalformedMessageError if it has fewer or more."""
    if len(data) == len(OK) * count and data == OK * count:
        return [OK] * count
    if count == 1:
        if reply_end(data, 0) != len(data):
            raise MalformedMessageError("trailing data after the reply")
        return [data]
    strings = _short_strings(data, count)
    if strings is not None:
        return [b"%b\r\n%b\r\n" % string for string in strings]
    replies = []
    pos = 0
    index = data.index
    try:
        for _ in range(count):
            # Handle the common reply types inline, without a call per reply.
            kind = data[pos]
            end = index(b"\r\n", pos) + 2
            if kind == _BULK:
                size = int(data[pos + 1 : end - 2])
                if size >= 0:
                    end += size + 2
            elif kind not in _LINES:
                end = reply_end(data, pos)
            replies.append(data[pos:end])
            pos = end
    except ValueError, IndexError:
        raise MalformedMessageError("incomplete or malformed replies") from None
    if pos != len(data):
        raise MalformedMessageError("trailing data after the replies")
    return replies


def split_all_replies(data: bytes) -> list[bytes]:
    """Split data into replies. Raises MalformedMessageError if the last one is incomplete."""
    replies = []
    pos = 0
    while pos < len(data):
        end = reply_end(data, pos)
        replies.append(data[pos:end])
        pos = end
    return replies


def fitting(data: bytes, room: int, longest: int, *, first: bool) -> bytes:
    """Replace the replies that do not fit in a message with errors.

    ``room`` is the size limit for all replies together, and ``longest`` that for a single one. The ``first`` reply of a message is
    subject only to ``longest``.
    """
    refusal = error(
        f"ERR a reply of more than {longest} bytes cannot be forwarded between nodes; connect to the node that owns the key"
    )
    kept: list[bytes] = []
    for reply in split_all_replies(data):
        if len(reply) > longest:
            reply = refusal
        elif len(reply) > max(room, len(NO_ROOM)) and (kept or not first):
            reply = NO_ROOM
        room -= len(reply)
        kept.append(reply)
    return b"".join(kept)


def elements(reply: bytes) -> list[bytes]:
    """Return the encoded elements of an array reply. Raises MalformedMessageError if it is not an array."""
    try:
        begin = reply.index(b"\r\n") + 2
        if reply[:1] != b"*":
            raise MalformedMessageError("the reply is not an array")
        count = int(reply[1 : begin - 2])
    except ValueError:
        raise MalformedMessageError("the reply is not an array") from None
    return split_replies(reply[begin:], count) if count > 0 else []


def text_of(reply: bytes) -> bytes:
    """Return the payload of a bulk string reply."""
    return reply[reply.index(b"\n") + 1 : -2]
