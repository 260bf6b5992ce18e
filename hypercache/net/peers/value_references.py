"""Value references, which avoid sending a large value back to the replica that forwarded the write.

The forwarding node briefly retains the Command message. When the primary replicates a value that it finds in that message, it sends
a *reference* instead: the request number and the value's offset and size. If either side has already dropped the message, the full
value is sent.
"""

import re
import struct
from collections import deque
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final

import msgspec
from xxhash import xxh3_64_intdigest

from hypercache.limits import KEPT_VALUE_MIN_BYTES
from hypercache.net.peers._limits import KEPT_COMMANDS_MAX_BYTES, KEPT_COMMANDS_SECONDS
from hypercache.wire.codes import CommandFlag

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.net.peers.pending_requests import Sink
    from hypercache.net.peers.sender import SendingLink
    from hypercache.wire.messages import Command

_REFERENCE: Final = struct.Struct(">III")
_RESP_HEADER: Final = re.compile(rb"([*$])(\d{1,10})\r\n")
_HEADERS_PER_VALUE: Final = 16
"""Limits parsing time: the number of RESP headers scanned for each large value that could fit in the message."""


class _Sent(msgspec.Struct):
    size: int
    pieces: dict[int, bytes]  # by offset, the parts of the commands that can hold a large value
    unnamed_bytes: int  # bytes not yet covered by a reference


class RetainedCommands:
    """The retained commands of one link: those that this node sent, and those that the peer flagged as retained."""

    def __init__(self, link: SendingLink) -> None:
        self._link = link
        self._clock = link.factory.clock
        self._sent: dict[int, _Sent] = {}
        self._sent_bytes = 0
        # Maps a value's hash to the (request number, commands, offset) of each occurrence.
        self._received: dict[int, deque[tuple[int, bytes, int]]] = {}
        self._expiry_scheduled = False

    # On the forwarding node

    def ask(self, message: Command, sink: Sink, *, pieces: Sequence[bytes] = (), **options: Any) -> None:
        """Send commands with `SendingLink.ask`, and retain them if `KEPT_COMMANDS_MAX_BYTES` allows.

        If the commands were joined from ``pieces``, those are retained instead, so that a value is not in memory twice.
        """
        size = len(message.commands)
        if self._sent and self._sent_bytes + size > KEPT_COMMANDS_MAX_BYTES:
            self._link.ask(message, sink, **options)
            return

        def on_response(number: int, answer: Any) -> None:
            if number in self._sent:
                # Retain them for longer than the primary may refer to them.
                self._clock.callLater(2 * KEPT_COMMANDS_SECONDS, self._drop, number)
            sink(number, answer)

        on_response.sender = sink  # type: ignore[attr-defined]  # for `hypercache.routing._origins`
        flagged = msgspec.structs.replace(message, flags=message.flags | CommandFlag.KEPT)
        self._sent[self._link.ask(flagged, on_response, **options)] = _Sent(size, _large_pieces(pieces or [message.commands]), size)
        self._sent_bytes += size

    def value_at(self, reference: bytes) -> bytes | None:
        """Resolve a reference. Return None if it is invalid or the commands are no longer retained."""
        if len(reference) != _REFERENCE.size:
            return None
        number, offset, size = _REFERENCE.unpack(reference)
        sent = self._sent.get(number)
        if sent is None:
            return None
        for start, piece in sent.pieces.items():
            if start <= offset <= start + len(piece) - size:
                sent.unnamed_bytes -= size
                if sent.unnamed_bytes < KEPT_VALUE_MIN_BYTES:
                    self._drop(number)
                return piece[offset - start : offset - start + size]
        return None

    def _drop(self, number: int) -> None:
        sent = self._sent.pop(number, None)
        if sent is not None:
            self._sent_bytes -= sent.size

    # On the primary

    def received(self, number: int, commands: bytes) -> None:
        """Index the large values in commands that the peer retains. The peer's size limit also limits this index."""
        view = memoryview(commands)
        for offset, size in _large_arguments(commands):
            self._received.setdefault(xxh3_64_intdigest(view[offset : offset + size]), deque()).append((number, commands, offset))
        if not self._expiry_scheduled:
            self._expiry_scheduled = True
            self._clock.callLater(KEPT_COMMANDS_SECONDS, self._expire_received)

    def reference_to(self, value: bytes) -> bytes | None:
        """Return a reference to a value, or None if it must be sent in full. Each received copy is referenced once."""
        if not self._received or len(value) < KEPT_VALUE_MIN_BYTES:
            return None
        occurrences = self._received.get(xxh3_64_intdigest(value))
        if not occurrences:
            return None
        number, commands, offset = occurrences.popleft()
        # Compare the bytes, because a client can craft hash collisions.
        return _REFERENCE.pack(number, offset, len(value)) if commands.startswith(value, offset) else None

    def _expire_received(self) -> None:
        self._expiry_scheduled = False
        self._received.clear()


def _large_pieces(pieces: Sequence[bytes]) -> dict[int, bytes]:
    offsets = accumulate(map(len, pieces), initial=0)
    return {offset: piece for offset, piece in zip(offsets, pieces, strict=False) if len(piece) >= KEPT_VALUE_MIN_BYTES}


def _large_arguments(commands: bytes) -> Iterator[tuple[int, int]]:
    """Yield the offset and length of each large argument."""
    pos = 0
    for _ in range(len(commands) // KEPT_VALUE_MIN_BYTES * _HEADERS_PER_VALUE):
        head = _RESP_HEADER.match(commands, pos)
        if head is None:
            return
        pos = head.end()
        if head[1] == b"$":
            size = int(head[2])
            if size >= KEPT_VALUE_MIN_BYTES:
                yield pos, size
            pos += size + 2
