"""Long commands that both ends of a link keep for a moment, so that a value need not travel back to the replica that forwarded it.

The node that forwards them keeps the message. The primary then tells it a *reference* in the place of a value that it finds there:
the number of the exchange, and where in its commands the value stands. Whatever either side no longer has travels whole.
"""

from __future__ import annotations

import re
import struct
from collections import deque
from typing import TYPE_CHECKING, Any, Final

import msgspec
from xxhash import xxh3_64_intdigest

from hypercache.limits import KEPT_COMMANDS_MAX_BYTES, KEPT_COMMANDS_SECONDS, KEPT_VALUE_MIN_BYTES
from hypercache.wire.codes import CommandFlag

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.net.peers.pending_requests import Sink
    from hypercache.net.peers.sender import SendingLink
    from hypercache.wire.messages import Command

_REFERENCE: Final = struct.Struct(">III")
_HEAD: Final = re.compile(rb"([*$])(\d{1,10})\r\n")
_HEADS_COUNT: Final = 16
"""So many heads of arrays and strings are read for each long value that a message has room for: the rest is not worth the time."""


class _Sent(msgspec.Struct):
    commands: bytes
    unnamed_bytes: int  # how much of them no reference has named yet


class KeptCommands:
    """Those of one link: what this node has sent over it, and what its peer says that it keeps."""

    def __init__(self, link: SendingLink) -> None:
        self._link = link
        self._clock = link.factory.clock
        self._sent: dict[int, _Sent] = {}
        self._sent_bytes = 0
        # By the hash of a value: exchange, commands and place of each that has it.
        self._received: dict[int, deque[tuple[int, bytes, int]]] = {}
        self._forgetting = False

    # At the node that forwards

    def ask(self, message: Command, sink: Sink, **options: Any) -> None:
        """Send commands as `SendingLink.ask` does, and keep them where there is room."""
        size = len(message.commands)
        if self._sent and self._sent_bytes + size > KEPT_COMMANDS_MAX_BYTES:
            self._link.ask(message, sink, **options)
            return

        def answered(number: int, answer: Any) -> None:
            if number in self._sent:
                # For longer than the primary refers to them.
                self._clock.callLater(2 * KEPT_COMMANDS_SECONDS, self._drop, number)
            sink(number, answer)

        flagged = msgspec.structs.replace(message, flags=message.flags | CommandFlag.KEPT)
        self._sent[self._link.ask(flagged, answered, **options)] = _Sent(message.commands, size)
        self._sent_bytes += size

    def value_at(self, reference: bytes) -> bytes | None:
        """Return the value that a reference names; None where that is kept no longer, or never was."""
        if len(reference) != _REFERENCE.size:
            return None
        number, begin, size = _REFERENCE.unpack(reference)
        sent = self._sent.get(number)
        if sent is None or begin + size > len(sent.commands):
            return None
        sent.unnamed_bytes -= size
        if sent.unnamed_bytes < KEPT_VALUE_MIN_BYTES:
            self._drop(number)
        return sent.commands[begin : begin + size]

    def _drop(self, number: int) -> None:
        sent = self._sent.pop(number, None)
        if sent is not None:
            self._sent_bytes -= len(sent.commands)

    # At the primary

    def received(self, number: int, commands: bytes) -> None:
        """Take note of commands that the peer keeps; its bound on them holds here, too."""
        view = memoryview(commands)
        for begin, size in _long_strings(commands):
            self._received.setdefault(xxh3_64_intdigest(view[begin : begin + size]), deque()).append((number, commands, begin))
        if not self._forgetting:
            self._forgetting = True
            self._clock.callLater(KEPT_COMMANDS_SECONDS, self._forget)

    def reference_to(self, value: bytes) -> bytes | None:
        """Return what names a value to the peer, once for each time that it has sent it; None where it must get the value."""
        if not self._received or len(value) < KEPT_VALUE_MIN_BYTES:
            return None
        places = self._received.get(xxh3_64_intdigest(value))
        if not places:
            return None
        number, commands, begin = places.popleft()
        # Clients choose values, and so their hashes.
        return _REFERENCE.pack(number, begin, len(value)) if commands.startswith(value, begin) else None

    def _forget(self) -> None:
        self._forgetting = False
        self._received.clear()


def _long_strings(commands: bytes) -> Iterator[tuple[int, int]]:
    """Yield where long arguments begin, and their lengths."""
    at = 0
    for _ in range(len(commands) // KEPT_VALUE_MIN_BYTES * _HEADS_COUNT):
        head = _HEAD.match(commands, at)
        if head is None:
            return
        at = head.end()
        if head[1] == b"$":
            size = int(head[2])
            if size >= KEPT_VALUE_MIN_BYTES:
                yield at, size
            at += size + 2
