"""Where one reply ends and the next begins, without decoding them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from hypercache.errors import MalformedMessageError
from hypercache.resp.replies import OK, error

NO_ROOM: Final = b"-NOROOM\r\n"
"""Stands between nodes for the reply to a command that was run, and did not fit into a frame with those before it."""

_LINES: Final = frozenset(b"+-:_,#(")
_BULK: Final = ord("$")
_BLOBS: Final = frozenset(b"$=!")
_LISTS: Final = frozenset(b"*~>")
_PAIRS: Final = frozenset(b"%|")
_HEADS_COUNT: Final = 1024
_HEADS: Final = tuple([b"$%d" % size for size in range(_HEADS_COUNT)])


def reply_end(data: bytes, at: int) -> int:
    """Return where the reply ends that begins at ``at``. Raises MalformedMessageError where there is no whole reply there."""
    missing = 1
    try:
        while missing:
            missing -= 1
            kind = data[at]
            end = data.index(b"\r\n", at)
            if kind in _LINES:
                at = end + 2
                continue
            count = int(data[at + 1 : end])
            at = end + 2
            if kind in _BLOBS:
                if count >= 0:
                    at += count + 2
            elif kind in _LISTS:
                missing += max(count, 0)
            elif kind in _PAIRS:
                missing += 2 * count + (kind == 0x7C)
            else:
                raise MalformedMessageError(f"{kind:#x} begins no reply")
            if at > len(data):
                break
    except (ValueError, IndexError):
        raise MalformedMessageError("the bytes are no whole reply") from None
    if at > len(data):
        raise MalformedMessageError("a reply is cut short")
    return at


def are_replies(data: bytes, count: int) -> bool:
    """Say whether there are ``count`` replies, and nothing else."""
    if (len(data) == len(OK) * count and data == OK * count) or _short_strings(data, count) is not None:
        return True
    try:
        split_replies(data, count)
    except MalformedMessageError:
        return False
    return True


def _short_strings(data: bytes, count: int) -> Iterator[tuple[bytes, bytes]] | None:
    """Return the heads and values of ``count`` replies that all are short strings without a line break, as most are, else None."""
    if len(data) > count * _HEADS_COUNT:
        return None
    pieces = data.split(b"\r\n")
    if len(pieces) != 2 * count + 1:
        return None
    heads, values = pieces[:-1:2], pieces[1::2]
    try:
        # Where each head is that of the value behind it, nothing of a value was taken for a head.
        sound = heads == [_HEADS[len(value)] for value in values] and not pieces[-1]
    except IndexError:
        return None
    return zip(heads, values, strict=True) if sound else None


def split_replies(data: bytes, count: int) -> list[bytes]:
    """Return ``count`` replies, each by itself. Raises MalformedMessageError where there are not so many, or more."""
    if len(data) == len(OK) * count and data == OK * count:
        return [OK] * count
    if count == 1:
        if reply_end(data, 0) != len(data):
            raise MalformedMessageError("something follows the reply")
        return [data]
    strings = _short_strings(data, count)
    if strings is not None:
        return [b"%b\r\n%b\r\n" % string for string in strings]
    replies = []
    at = 0
    index = data.index
    try:
        for _ in range(count):
            # What nearly all replies are, without a call for each.
            kind = data[at]
            end = index(b"\r\n", at) + 2
            if kind == _BULK:
                size = int(data[at + 1 : end - 2])
                if size >= 0:
                    end += size + 2
            elif kind not in _LINES:
                end = reply_end(data, at)
            replies.append(data[at:end])
            at = end
    except (ValueError, IndexError):
        raise MalformedMessageError("the bytes are no whole replies") from None
    if at != len(data):
        raise MalformedMessageError("something follows the replies")
    return replies


def whole_replies(data: bytes) -> list[bytes]:
    """Return all replies there are, each by itself. Raises MalformedMessageError where the last one is not whole."""
    replies = []
    at = 0
    while at < len(data):
        end = reply_end(data, at)
        replies.append(data[at:end])
        at = end
    return replies


def fitting(data: bytes, room: int, longest: int, *, first: bool) -> bytes:
    """Return replies as far as they fit; an error replaces each of the others.

    ``room`` is the number of bytes for all of them, ``longest`` that for a single one. The ``first`` reply of a message may have
    ``longest``, too.
    """
    refusal = error(f"ERR a reply of more than {longest} bytes is not carried between nodes; ask the node that holds the key")
    kept: list[bytes] = []
    for reply in whole_replies(data):
        if len(reply) > longest:
            reply = refusal
        elif len(reply) > max(room, len(NO_ROOM)) and (kept or not first):
            reply = NO_ROOM
        room -= len(reply)
        kept.append(reply)
    return b"".join(kept)


def elements(reply: bytes) -> list[bytes]:
    """Return the elements of an array, each a reply by itself. Raises MalformedMessageError where it is no array."""
    try:
        begin = reply.index(b"\r\n") + 2
        if reply[:1] != b"*":
            raise MalformedMessageError("the reply is no array")
        count = int(reply[1 : begin - 2])
    except ValueError:
        raise MalformedMessageError("the reply is no array") from None
    return split_replies(reply[begin:], count) if count > 0 else []


def text_of(reply: bytes) -> bytes:
    """Return what a bulk string holds."""
    return reply[reply.index(b"\n") + 1 : -2]
