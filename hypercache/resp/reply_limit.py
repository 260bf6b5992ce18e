"""Applies the client output limit to a reply before the reply is built.

A reply may exceed ``resp.output_max`` by the stored data that it returns: a client that requests a large value gets it. The limit
applies to repetition, as in ``MGET k k k …`` or ``SRANDMEMBER s -100000``, with which a short request could otherwise allocate any
amount of memory.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.limits import OUTPUT_BUFFER_MAX_BYTES, REPLY_UNCHECKED_BYTES
from hypercache.resp.replies import error
from hypercache.resp.state._reply_limits import REPLY_DOES_NOT_FIT

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable, Sequence

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command


_TOO_LARGE: Final = "ERR the reply would exceed the output limit (resp.output_max)"
_FRAMING_BYTES: Final = len(b"$0\r\n\r\n")
_DRAWS_PER_BATCH: Final = 1 << 16


class Repeats:
    """Counts the bytes that one reply repeats.

    A command that ``writes`` always uses the default limit, because replicas replay it and must reach the same result.
    """

    def __init__(self, session: Session, *, writes: bool = False) -> None:
        self._remaining, self._error = (OUTPUT_BUFFER_MAX_BYTES, _TOO_LARGE) if writes else _limit(session)
        self._seen: set[Hashable] = set()

    def add(self, size: int, times: int = 1) -> None:
        """Count repetitions of an element of ``size`` bytes. Raises CommandError above the limit."""
        self._remaining -= times * (size + _FRAMING_BYTES)
        if self._remaining < 0:
            raise CommandError(self._error)

    def note(self, name: Hashable, size: int) -> None:
        """Count an element if its name was noted before. Raises CommandError above the limit."""
        if name in self._seen:
            self.add(size)
        else:
            self._seen.add(name)


def check_repeats[Name: Hashable](
    session: Session, names: Sequence[Name], size_of: Callable[[Name], int], *, writes: bool = False
) -> None:
    """Raise CommandError if a reply with one element per name would repeat too many bytes."""
    if len(set(names)) < len(names):
        repeats = Repeats(session, writes=writes)
        for name, count in Counter(names).items():
            if count > 1:
                repeats.add(size_of(name), count - 1)


def random_reply[Item](
    session: Session, items: Sequence[Item], count: int, encode: Callable[[Item], bytes], width: int = 1
) -> bytes:
    """Return an array of ``count`` random items, drawn with replacement. ``encode`` returns ``width`` elements for an item.

    Raises CommandError if the reply would repeat too many bytes.
    """
    repeats = Repeats(session)
    encoded: dict[int, bytes] = {}
    chunks = [b"*%d\r\n" % (count * width)]
    for done in range(0, count, _DRAWS_PER_BATCH):
        indexes = session.server.rng.choices(range(len(items)), k=min(_DRAWS_PER_BATCH, count - done))
        for index, times in Counter(indexes).items():
            is_new = index not in encoded
            if is_new:
                encoded[index] = encode(items[index])
            repeats.add(len(encoded[index]) - _FRAMING_BYTES, times - is_new)
        chunks.append(b"".join(map(encoded.__getitem__, indexes)))
    return b"".join(chunks)


def read_refusal(session: Session, entry: Command, size: int) -> bytes | None:
    """Return the error that replaces the next command of a transaction whose replies have ``size`` bytes so far, or None.

    Only reads are refused, and only when the replies exceed the limit by the size of the whole store, or the free memory.
    """
    is_read = "readonly" in entry.flags and not entry.runs_script
    if is_read and size > session.server.admission.reply_limits.reply_max:
        return error(REPLY_DOES_NOT_FIT)
    return error(_TOO_LARGE) if is_read and size > _output_max(session) + session.store.used_bytes() else None


def transaction_replies(
    session: Session, queued: Iterable[tuple[Command, list[bytes]]], run: Callable[[Session, Command, list[bytes]], bytes | None]
) -> list[bytes]:
    """Run the commands of a transaction and return their replies (see `read_refusal`)."""
    replies, size = [], 0
    for entry, request in queued:
        refusal = read_refusal(session, entry, size) if size > REPLY_UNCHECKED_BYTES else None
        replies.append(refusal or run(session, entry, request) or b"")
        size += len(replies[-1])
    return replies


def check_reply_size(session: Session, size: int) -> None:
    """Raise CommandError if a reply that has ``size`` bytes so far exceeds the current ``resp.output_max``."""
    if size > REPLY_UNCHECKED_BYTES:
        limit, line = _limit(session)
        if size > limit:
            raise CommandError(line)


def _limit(session: Session) -> tuple[int, str]:
    """Return the lower of the output limit and what the free memory allows, with its error."""
    return min((_output_max(session), _TOO_LARGE), (session.server.admission.reply_limits.reply_max, REPLY_DOES_NOT_FIT))


def _output_max(session: Session) -> int:
    return max(session.server.config.output_max(), REPLY_UNCHECKED_BYTES)
